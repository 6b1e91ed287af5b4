//! The state machine of one connection. It converts bytes to operations, and outcomes to replies.
//!
//! The actor runs this loop after every event:
//!
//! 1. If [`Connection::wants_input`], read bytes into [`Connection::buffer`].
//! 2. Call [`Connection::complete`] for each outcome received.
//! 3. Call [`Connection::advance`], and send its submissions to the clerk in order.
//! 4. Call [`Connection::drain_output`] once the previous output is written. If it drained
//!    anything, repeat from step 3.
//! 5. Close the socket when [`Connection::is_finished`].

mod taken;

use std::collections::VecDeque;
use std::fmt;

use bytes::{Bytes, BytesMut};
use quorate_clerk::{Outcome, Refusal};
use quorate_kvserver::{Key, KvError, Op, RedisCall, Reply, Version, Watched, commands};
use quorate_shardmaster::{Command, Reply as Administered};

use crate::cmd::{self, Action, Shape, Tracking};
use crate::command_stats::{Access, Completion};
use crate::order::{Footprint, UnderWay};
use crate::resp::{self, Decoder, Protocol, ProtocolError, Value};
use crate::session::{NO_COMMAND, Replies};
use crate::slow_log::{CommandStart, SlowCommand};
use crate::{GatewayCall, Manage, Managed, NodeInfo, Session, Transaction};
use crate::{Tally, waiting::BlockingCall};

/// Maximum number of decoded, unanswered requests per connection. Further requests stay in the
/// socket.
pub const OUTSTANDING_MAX: usize = 1024;

/// Maximum number of items (keys, fields, members, values) in flight per connection. Each item
/// takes time on every replica and delays other clients. A single request may exceed the limit.
const ITEMS_MAX: usize = 8192;

/// Maximum request bytes in flight per connection (2 MiB). Other clients' writes queue behind them
/// in the log, on the links and on the disks. A single request may exceed the limit.
const UNDER_WAY_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Maximum bytes of unread replies (64 MiB). Above it, further requests stay in the socket. A
/// client that sends all its requests before reading needs more; see [`Connection::allow_output`].
pub const OUTPUT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A read goes through the log only while fewer bytes than this are in flight (1 MiB). Its reply is
/// stored with the session, and probably contains the data just written.
const ORDERED_BYTES_MAX: usize = 1024 * 1024;

/// Maximum input to buffer for a blocked client.
const WAITING_BYTES_MAX: usize = 64 * 1024;

/// The reply queue capacity that an idle connection keeps.
const ANSWERS_KEPT: usize = 8;

/// Maximum bytes of immediate replies queued behind pending operations (1 MiB).
const LOCAL_BYTES_MAX: usize = 1024 * 1024;

/// The ascending sequence number of a pending request within its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seq(pub u64);

impl fmt::Display for Seq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "q{}", self.0)
    }
}

/// A request to submit to the clerk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Submission {
    /// Identifies the request and its outcome.
    pub seq: Seq,
    /// The work to execute.
    pub work: Work,
}

/// The payload of a submission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    /// An operation on the store; see [`Connection::complete`].
    Operate(Op),
    /// A call to the shardmaster; see [`Connection::administered`].
    Administer(Command),
    /// A membership request; see [`Connection::managed`].
    Manage(Manage),
    /// A call about this node and its clients; see [`Connection::told`].
    Gateway(GatewayCall),
}

/// The source of a pending reply.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Responder {
    /// The clerk. Its outcome is converted with this shape.
    Clerk(Shape),
    /// The clerk, for a read that goes through the log.
    Ordered(Shape),
    /// The clerk, which returns the versions of these keys.
    Versions(Box<RedisCall>),
    /// The shardmaster.
    Master,
    /// The membership actor.
    Membership,
    /// The gateway itself.
    Gateway,
}

/// One connection of a client.
#[derive(Debug)]
pub struct Connection {
    session: Session,
    decoder: Decoder,
    /// A request that has been decoded, but must wait for others (GATEWAY-2).
    held: Option<(Work, Pending)>,
    /// The keys that the held request reads, if the client tracks them.
    held_reads: Vec<Key>,
    under_way: UnderWay,
    /// Pending requests, and the replies queued behind them.
    answers: VecDeque<Answer>,
    /// The sequence number of the first entry in `answers`.
    first: Seq,
    /// Bytes of the entries in `answers` that are already encoded.
    local_bytes: usize,
    /// The bytes and item count of the operations in flight.
    operation_bytes: usize,
    operation_items: usize,
    /// Encoded output for the client, in order.
    output: BytesMut,
    /// The size limit of `output`.
    output_bytes_max: usize,
    /// Further requests must wait for an outcome: of WATCH, of EXEC after WATCH, or of CLIENT LIST.
    awaits: bool,
    /// The command in flight, if it blocks when it finds no data.
    may_wait: Option<BlockingCall>,
    /// A command that has blocked, until the gateway takes it.
    waiting: Option<(Seq, BlockingCall)>,
    /// The blocked command that the gateway has queued.
    is_waiting: Option<Seq>,
    /// The answer to a change of users. It waits until this gateway has the change, so the client's next command sees
    /// it.
    changed_users: Option<(Seq, Value)>,
    /// Further requests must wait for the latest users.
    wants_users: bool,
    /// The request to retry after fetching the users or after a pause, and its original start time.
    again: Option<Vec<Bytes>>,
    again_since: Option<CommandStart>,
    /// The connection reads no more requests.
    ending: bool,
    tally: Tally,
    /// Completed requests whose latency is not recorded yet. The flag marks errors.
    ended: Vec<(CommandStart, Option<Access>, bool)>,
    /// Tracked reads that the gateway has not taken yet.
    reads: Vec<(Seq, Vec<Key>)>,
    /// Completed commands for the gateway's statistics and slow log.
    answered: Vec<Completion>,
    slow: Vec<SlowCommand>,
}

/// The state needed to reply to a request in flight.
#[derive(Debug)]
struct Pending {
    responder: Responder,
    protocol: Protocol,
    silent: bool,
    footprint: Footprint,
    /// It changes the users.
    changes_users: bool,
    /// The size of its keys and values.
    bytes: usize,
    /// The number of its items.
    items: usize,
    begun: CommandStart,
}

impl Pending {
    fn access(&self) -> Option<Access> {
        match &self.responder {
            Responder::Clerk(_) if !self.footprint.is_read() => Some(Access::Write),
            Responder::Clerk(_) | Responder::Ordered(_) | Responder::Versions(_) => {
                Some(Access::Read)
            }
            Responder::Master | Responder::Membership | Responder::Gateway => None,
        }
    }
}

#[derive(Debug)]
enum Answer {
    /// The request is in flight.
    Pending(Pending),
    /// Its outcome has arrived.
    Outcome(Value, Protocol),
    /// An encoded immediate reply. Empty if the reply is suppressed.
    Encoded(Bytes),
    /// A push message queued between replies.
    Pushed(Bytes),
}

impl Connection {
    /// Creates a connection.
    pub fn new(session: Session) -> Connection {
        Connection {
            session,
            decoder: Decoder::new(),
            held: None,
            held_reads: vec![],
            under_way: UnderWay::default(),
            answers: VecDeque::new(),
            first: Seq(0),
            local_bytes: 0,
            operation_bytes: 0,
            operation_items: 0,
            output: BytesMut::new(),
            output_bytes_max: OUTPUT_BYTES_MAX,
            awaits: false,
            may_wait: None,
            waiting: None,
            is_waiting: None,
            changed_users: None,
            wants_users: false,
            again: None,
            again_since: None,
            ending: false,
            tally: Tally::default(),
            ended: vec![],
            reads: vec![],
            answered: vec![],
            slow: vec![],
        }
    }

    /// The connection's session state.
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// The connection's reply counters.
    pub fn tally(&self) -> &Tally {
        &self.tally
    }

    /// The buffer for bytes read from the socket.
    pub fn buffer(&mut self) -> &mut BytesMut {
        self.decoder.buffer()
    }

    /// Appends bytes to the input buffer.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.buffer().extend_from_slice(bytes);
    }

    /// Whether to read more from the socket. A full connection needs an outcome first, or the
    /// client must read its replies.
    pub fn wants_input(&self) -> bool {
        // Keep reading from a blocked client to detect a disconnect.
        let waits = self.is_waiting.is_some() && self.decoder.buffered() < WAITING_BYTES_MAX;
        let is_held = self.held.is_some() || self.again.is_some();
        !self.ending && !is_held && (self.has_room() || waits)
    }

    /// Decodes buffered requests up to the limits, and returns their submissions in request order.
    /// Replies immediately where possible.
    pub fn advance(&mut self, node: &NodeInfo) -> Vec<Submission> {
        for (begun, access, has_failed) in self.ended.drain(..) {
            let (command, took_us) = (begun.command, begun.took_us(node));
            let answered = Completion { command, access, took_us, is_rejected: false, has_failed };
            self.answered.push(answered);
            self.slow.extend(begun.end(node));
        }
        let mut submissions = Vec::new();
        loop {
            if let Some((work, pending)) = self.held.take() {
                let (work, pending) = self.in_order(work, pending, node);
                let is_paused = node.pauses(true) && !matches!(work, Work::Gateway(_));
                if is_paused || self.under_way.conflicts(&pending.footprint) {
                    self.held = Some((work, pending));
                    break;
                }
                submissions.push(self.push_pending(work, pending));
            }
            if self.ending || !self.has_room() || node.pauses(true) || node.awaits_users {
                break;
            }
            if let Some(args) = self.again.take() {
                self.on_request(args, node);
                self.session.asked_users = None;
                if self.again.is_some() {
                    break;
                }
                continue;
            }
            self.decoder.bound_stranger(self.session.is_stranger(node));
            match self.decoder.decode() {
                Ok(None) => break,
                Ok(Some(args)) => {
                    self.on_request(args, node);
                    if self.again.is_some() {
                        break;
                    }
                }
                Err(error) => self.on_error(error),
            }
        }
        self.flush();
        submissions
    }

    /// Whether further requests wait for the latest users.
    pub fn wants_users(&self) -> bool {
        self.wants_users
    }

    /// Whether the connection waits because it changed the users. All nodes must have the change
    /// before the reply is sent.
    pub fn has_changed_users(&self) -> bool {
        self.changed_users.is_some()
    }

    /// Whether the current ACL lets the client stay connected.
    pub(crate) fn may_stay(&mut self, node: &NodeInfo) -> bool {
        self.session.may_stay(node)
    }

    /// Resumes after a query for the users. `store_replied` is whether the store replied.
    pub fn learned_users(&mut self, store_replied: bool) {
        if std::mem::take(&mut self.wants_users) {
            self.awaits = false;
            self.session.asked_users = self.again.is_some().then_some(store_replied);
            if let Some((seq, answer)) = self.changed_users.take() {
                self.answer(seq, answer);
                self.flush();
            }
        }
    }

    /// Handles the outcome of an operation. Ignores it if the request is not pending.
    pub fn complete(&mut self, seq: Seq, outcome: Outcome) {
        let Some(pending) = self.pending(seq) else { return };
        let command = pending.begun.command;
        let mut answer = match pending.responder.clone() {
            Responder::Clerk(shape @ Shape::Each(_)) => self.executed(shape, outcome),
            Responder::Clerk(shape) => shape.answer(outcome),
            Responder::Ordered(shape) => shape.answer(of_read(outcome)),
            Responder::Versions(call) => self.watch(*call, outcome),
            _ => return,
        };
        self.tally.count_keys(command, &answer);
        if matches!(answer, Value::Telling(..)) {
            self.session.published.extend(answer.take_published());
        }
        if let Some(mut waiting) = self.may_wait.take() {
            if !self.ending && commands::goes_on_waiting(&mut waiting.call, &answer) {
                return self.waiting = Some((seq, waiting));
            }
            self.awaits = false;
        }
        if self.pending(seq).is_some_and(|pending| pending.changes_users) {
            if !matches!(answer, Value::Error(_)) {
                (self.changed_users, self.wants_users) = (Some((seq, answer)), true);
                return;
            }
            self.awaits = false;
        }
        self.answer(seq, answer);
        self.flush();
    }

    /// Takes the command that has just blocked, if any.
    pub(crate) fn take_waiting(&mut self) -> Option<(Seq, BlockingCall)> {
        let waiting = self.waiting.take();
        self.is_waiting = waiting.as_ref().map_or(self.is_waiting, |(seq, _)| Some(*seq));
        waiting
    }

    /// Sets the client's tracking options.
    pub(crate) fn track(&mut self, tracking: Option<Tracking>) {
        self.session.tracking = tracking;
    }

    /// Whether the replies to this request and all earlier ones have reached the output.
    pub(crate) fn is_answered(&self, seq: Seq) -> bool {
        seq < self.first
    }

    /// The last request that waits for an answer, if any does.
    pub(crate) fn last_open(&self) -> Option<Seq> {
        let open = self.answers.len() as u64;
        (open > 0).then(|| Seq(self.first.0 + open - 1))
    }

    /// Removes all of the client's subscriptions.
    pub(crate) fn unsubscribe(&mut self) {
        self.session.subscriptions.clear();
    }

    /// Queues a push message. RESP2 cannot distinguish it from a reply, so it must follow the
    /// replies to earlier requests, especially SUBSCRIBE.
    pub(crate) fn push(&mut self, message: &[u8]) {
        if self.session.protocol == Protocol::Resp2 && !self.answers.is_empty() {
            self.local_bytes += message.len();
            self.answers.push_back(Answer::Pushed(Bytes::copy_from_slice(message)));
        } else {
            self.output.extend_from_slice(message);
        }
    }

    /// Whether a command has just blocked, so that [`Connection::take_waiting`] returns it.
    pub(crate) fn begins_to_wait(&self) -> bool {
        self.waiting.is_some()
    }

    /// Whether a command is blocked, or is in flight and may block.
    pub(crate) fn is_blocked(&self) -> bool {
        self.is_waiting.is_some() || self.may_wait.is_some()
    }

    /// Whether a command in flight will block if it finds no data.
    pub(crate) fn may_wait(&self) -> bool {
        self.may_wait.is_some()
    }

    /// Prepares to retry a blocked command. Returns `false` if it is no longer blocked.
    pub(crate) fn try_again(&mut self, seq: Seq, waiting: BlockingCall) -> bool {
        let waits = self.is_waiting.take_if(|is| *is == seq).is_some();
        self.may_wait = Some(waiting).filter(|_| waits);
        waits
    }

    /// Ends the blocked command with the timeout reply.
    pub(crate) fn give_up_waiting(&mut self) {
        self.end_waiting(commands::NOTHING);
    }

    /// Unblocks the client with this reply. Returns `false` if it is not blocked.
    pub(crate) fn end_waiting(&mut self, answer: Value) -> bool {
        let waiting = self.waiting.take().map(|(seq, _)| seq);
        let Some(seq) = self.is_waiting.take().or(waiting) else { return false };
        self.awaits = false;
        self.answer(seq, answer);
        self.flush();
        true
    }

    /// Handles the outcome of EXEC.
    fn executed(&mut self, shape: Shape, outcome: Outcome) -> Value {
        let is_done = matches!(outcome, Outcome::Done(Reply::Each(_)));
        if let Some(before) = self.session.before_exec.take() {
            self.awaits = false;
            if !is_done {
                let session = &mut self.session;
                (session.database, session.protocol, session.identity) = *before;
                session.own_calls.clear();
            }
        }
        let mut answer = shape.answer(outcome);
        self.session.published.extend(answer.take_published());
        answer
    }

    /// Handles the outcome of WATCH's query for key versions.
    fn watch(&mut self, call: RedisCall, outcome: Outcome) -> Value {
        self.awaits = false;
        let keys = call.args.into_iter().skip(1);
        let versions = match &outcome {
            Outcome::Done(Reply::Redis(Value::Array(versions))) => Some(versions),
            _ => None,
        };
        let watched = |(key, version): (Key, &Value)| match version {
            Value::Integer(version) => {
                let version = Version(u64::try_from(*version).ok()?);
                Some(Watched { database: call.database, key, version })
            }
            _ => None,
        };
        let found = versions.and_then(|versions| keys.zip(versions).map(watched).collect());
        let is_known = found.is_some();
        self.session.watched.add(found);
        if is_known { Value::OK } else { Shape::Whole.answer(outcome) }
    }

    /// Handles the outcome of a shardmaster call. Ignores it if the request is not pending.
    pub fn administered(&mut self, seq: Seq, outcome: Outcome<Administered>) {
        if self.pending(seq).is_some_and(|pending| pending.responder == Responder::Master) {
            self.answer(seq, cmd::administered(outcome));
            self.flush();
        }
    }

    /// Handles the outcome of a membership request. Ignores it if the request is not pending.
    pub fn managed(&mut self, seq: Seq, managed: Managed) {
        if self.pending(seq).is_some_and(|pending| pending.responder == Responder::Membership) {
            self.answer(seq, cmd::managed(managed));
            self.flush();
        }
    }

    /// Handles the reply to a gateway call. Ignores it if the request is not pending.
    pub fn told(&mut self, seq: Seq, answer: Value) {
        if self.pending(seq).is_some_and(|pending| pending.responder == Responder::Gateway) {
            self.awaits = false;
            self.answer(seq, answer);
            self.flush();
        }
    }

    /// Returns the pending request with this sequence number.
    fn pending(&self, seq: Seq) -> Option<&Pending> {
        let place = usize::try_from(seq.0.checked_sub(self.first.0)?).ok()?;
        match self.answers.get(place)? {
            Answer::Pending(pending) => Some(pending),
            Answer::Outcome(..) | Answer::Encoded(_) | Answer::Pushed(_) => None,
        }
    }

    fn answer(&mut self, seq: Seq, value: Value) {
        let place = (seq.0 - self.first.0) as usize;
        let Some(answer) = self.answers.get_mut(place) else { return };
        let Answer::Pending(pending) = answer else { return };
        let has_failed = matches!(value, Value::Error(_));
        self.ended.push((pending.begun.clone(), pending.access(), has_failed));
        self.under_way.end(&pending.footprint);
        self.operation_bytes -= pending.bytes;
        self.operation_items -= pending.items;
        self.tally.count(&value);
        *answer = match pending.silent {
            true => Answer::Encoded(Bytes::new()),
            false => Answer::Outcome(value, pending.protocol),
        };
    }

    /// Fails the clerk's requests in flight, whose outcomes will never arrive. A write may or may
    /// not take effect.
    pub fn abandon(&mut self) {
        for place in 0..self.answers.len() {
            let Some(Answer::Pending(pending)) = self.answers.get(place) else { continue };
            let seq = Some(Seq(self.first.0 + place as u64));
            // The clerk has already replied to these.
            if self.is_waiting == seq || self.changed_users.as_ref().map(|(seq, _)| *seq) == seq {
                continue;
            }
            let is_read = pending.footprint.is_read();
            // The gateway asks for the users again.
            self.wants_users |= pending.changes_users;
            let value = match pending.responder.clone() {
                Responder::Clerk(shape @ Shape::Each(_)) => self.executed(shape, lost(is_read)),
                Responder::Clerk(shape) => shape.answer(lost(is_read)),
                Responder::Ordered(shape) => shape.answer(lost(true)),
                Responder::Versions(call) => self.watch(*call, lost(true)),
                Responder::Master => cmd::administered(lost(is_read)),
                // These requests do not go through the clerk.
                Responder::Membership | Responder::Gateway => continue,
            };
            self.answer(Seq(self.first.0 + place as u64), value);
            self.awaits &= self.may_wait.take().is_none();
        }
        self.flush();
    }

    /// How many operations wait for their outcome.
    pub fn outstanding(&self) -> usize {
        self.answers.iter().filter(|answer| matches!(answer, Answer::Pending(_))).count()
    }

    /// Moves the pending output to `out`. Keeps no spare capacity, because most connections are
    /// idle.
    pub fn drain_output(&mut self, out: &mut BytesMut) {
        if out.is_empty() {
            *out = std::mem::take(&mut self.output);
        } else {
            out.extend_from_slice(&std::mem::take(&mut self.output));
        }
        self.flush();
    }

    /// Sets the limit for unread replies, in bytes.
    pub fn allow_output(&mut self, bytes: usize) {
        self.output_bytes_max = bytes;
    }

    /// Bytes of unfinished input: incomplete requests and pending operations.
    pub fn input_bytes(&self) -> usize {
        let held = self.held.as_ref().map_or(0, |(_, pending)| pending.bytes);
        let queued = self.session.transaction.as_ref().map_or(0, Transaction::bytes);
        self.decoder.buffered() + held + queued + self.operation_bytes
    }

    /// Bytes that wait for the client to read them.
    pub fn output_bytes(&self) -> usize {
        self.output.len() + self.local_bytes
    }

    /// Whether there is something for the client to read.
    pub fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    /// Stops reading requests. Requests in flight still get their replies.
    pub fn end(&mut self) {
        self.give_up_waiting();
        self.ending = true;
        self.held = None;
    }

    /// Whether everything is answered and drained, and nothing more will be read.
    pub fn is_finished(&self) -> bool {
        self.ending && self.held.is_none() && self.answers.is_empty() && self.output.is_empty()
    }

    fn has_room(&self) -> bool {
        !self.awaits
            && self.answers.len() < OUTSTANDING_MAX
            && self.operation_items < ITEMS_MAX
            && self.operation_bytes < UNDER_WAY_BYTES_MAX
            && self.local_bytes < LOCAL_BYTES_MAX
            && self.output.len() < self.output_bytes_max
    }

    fn on_error(&mut self, error: ProtocolError) {
        self.ending = error.is_fatal();
        let skipped = self.session.replies == Replies::SkipNext && !self.ending;
        if skipped {
            self.session.replies = Replies::On;
        }
        let silent = skipped || self.session.replies == Replies::Off;
        self.push_local(&Value::Error(error.answer()), silent);
    }

    fn on_request(&mut self, args: Vec<Bytes>, node: &NodeInfo) {
        let replies = self.session.replies;
        if self.session.replies == Replies::SkipNext {
            self.session.replies = Replies::SkipThis;
        }
        let begun = self.again_since.take();
        let mut begun = begun.unwrap_or_else(|| CommandStart::new(&args, node));
        let action = cmd::read(args, &mut self.session, node);
        begun.command = self.session.last_command;
        let silent = matches!(self.session.replies, Replies::Off | Replies::SkipThis);
        if self.session.replies == Replies::SkipThis {
            self.session.replies = Replies::On;
        }
        self.held_reads = self.tracked_reads(&action);
        let (work, responder, footprint, bytes) = match action {
            Action::Answer(value) => {
                if begun.command != NO_COMMAND {
                    let (command, is_rejected) = (begun.command, matches!(value, Value::Error(_)));
                    let (access, took_us, has_failed) = (None, 0, false);
                    let answered = Completion { command, access, took_us, is_rejected, has_failed };
                    self.answered.push(answered);
                }
                return self.push_local(&value, silent);
            }
            Action::Each(values) => {
                // As in Redis, a subscription is confirmed even with CLIENT REPLY OFF.
                return values.iter().for_each(|value| self.push_local(value, false));
            }
            Action::AskUsers(args) => {
                (self.session.replies, self.again) = (replies, Some(args));
                self.again_since = Some(begun);
                (self.awaits, self.wants_users) = (true, true);
                return;
            }
            Action::Hold(args) => {
                (self.session.replies, self.again) = (replies, Some(args));
                self.again_since = Some(begun);
                return;
            }
            Action::Silence => return self.tally.commands += 1,
            Action::Quit => {
                self.push_local(&Value::OK, silent);
                return self.ending = true;
            }
            Action::Close => return self.ending = true,
            Action::Operate { op, shape } => {
                self.may_wait = BlockingCall::of(&op, node);
                let awaits = changes_users(&op) || self.may_wait.is_some();
                self.awaits |= awaits || self.session.before_exec.is_some();
                let (footprint, bytes) = (Footprint::of(&op), op.weight());
                (Work::Operate(op), Responder::Clerk(shape), footprint, bytes)
            }
            Action::Watch(call) => {
                self.awaits = true;
                let op = Op::Redis(call.clone());
                let (footprint, bytes) = (Footprint::of(&op), op.weight());
                (Work::Operate(op), Responder::Versions(Box::new(call)), footprint, bytes)
            }
            Action::Administer(call) => {
                let footprint = Footprint::of_call(&call);
                (Work::Administer(call), Responder::Master, footprint, 0)
            }
            Action::Manage(call) => {
                let footprint = Footprint::of_members(&call);
                (Work::Manage(call), Responder::Membership, footprint, 0)
            }
            Action::Gateway(call) => {
                // Later requests could change the connection state that this call reports.
                self.awaits = true;
                (Work::Gateway(call), Responder::Gateway, Footprint::of_gateway(), 0)
            }
        };
        let protocol = self.session.protocol;
        let changes_users = matches!(&work, Work::Operate(op) if changes_users(op));
        let items = if let Work::Operate(op) = &work { op.items() } else { 0 };
        let pending =
            Pending { responder, protocol, silent, footprint, changes_users, bytes, items, begun };
        self.held = Some((work, pending));
    }

    /// Returns the keys to track for an action. CLIENT CACHING applies to one command or one
    /// transaction.
    fn tracked_reads(&mut self, action: &Action) -> Vec<Key> {
        let Some(tracking) = &mut self.session.tracking else { return vec![] };
        let reads = match action {
            Action::Operate { op, .. } if tracking.counts_reads() => {
                op.keys_read().cloned().collect()
            }
            _ => vec![],
        };
        tracking.is_exception &=
            self.session.last_command == "client|caching" || self.session.transaction.is_some();
        reads
    }

    /// Routes a read through the log, if possible, when it would otherwise wait for this
    /// connection's writes.
    fn in_order(&self, work: Work, pending: Pending, node: &NodeInfo) -> (Work, Pending) {
        match (work, &pending.responder) {
            (Work::Operate(read), Responder::Clerk(shape))
                if pending.footprint.is_read()
                    && self.operation_bytes < ORDERED_BYTES_MAX
                    && self.under_way.conflicts(&pending.footprint)
                    && node.orders(&read) =>
            {
                let op = Op::Atomic { conditions: vec![], ops: vec![read] };
                let (responder, footprint) =
                    (Responder::Ordered(shape.clone()), Footprint::of(&op));
                (Work::Operate(op), Pending { responder, footprint, ..pending })
            }
            (work, _) => (work, pending),
        }
    }

    fn push_pending(&mut self, work: Work, pending: Pending) -> Submission {
        let seq = Seq(self.first.0 + self.answers.len() as u64);
        if !self.held_reads.is_empty() {
            self.reads.push((seq, std::mem::take(&mut self.held_reads)));
        }
        self.under_way.begin(&pending.footprint);
        self.operation_bytes += pending.bytes;
        self.operation_items += pending.items;
        self.answers.push_back(Answer::Pending(pending));
        Submission { seq, work }
    }

    fn push_local(&mut self, value: &Value, silent: bool) {
        self.tally.count(value);
        if self.answers.is_empty() {
            self.tally.commands += 1;
            if !silent {
                resp::encode(value, self.session.protocol, &mut self.output);
            }
            return;
        }
        let mut bytes = BytesMut::new();
        if !silent {
            resp::encode(value, self.session.protocol, &mut bytes);
        }
        self.local_bytes += bytes.len();
        self.answers.push_back(Answer::Encoded(bytes.freeze()));
    }

    /// Moves completed replies from the front of the queue to the output, up to the output limit.
    fn flush(&mut self) {
        while self.output.len() < self.output_bytes_max {
            let is_answer = !matches!(self.answers.front(), Some(Answer::Pushed(_)));
            match self.answers.front() {
                None | Some(Answer::Pending(_)) => break,
                Some(Answer::Outcome(value, protocol)) => {
                    resp::encode(value, *protocol, &mut self.output);
                }
                Some(Answer::Encoded(bytes) | Answer::Pushed(bytes)) => {
                    self.local_bytes -= bytes.len();
                    self.output.extend_from_slice(bytes);
                }
            }
            self.answers.pop_front();
            self.first.0 += 1;
            self.tally.commands += u64::from(is_answer);
        }
        if self.answers.is_empty() && self.answers.capacity() > ANSWERS_KEPT {
            self.answers = VecDeque::new();
        }
    }
}

fn changes_users(op: &Op) -> bool {
    match op {
        Op::Redis(call) => !call.is_read && call.args[0].eq_ignore_ascii_case(b"acl"),
        Op::Atomic { ops, .. } => ops.iter().any(changes_users),
        _ => false,
    }
}

/// Converts the outcome of a read that went through the log. A read has no effects, so an unknown
/// outcome becomes a refusal.
fn of_read(outcome: Outcome) -> Outcome {
    match outcome {
        Outcome::Done(Reply::Each(mut replies)) if replies.len() == 1 => {
            replies.pop().map_or(Outcome::Refused(Refusal::Busy), Outcome::Done)
        }
        // The shard has moved to a group with a lower feature level.
        Outcome::Done(Reply::Error(KvError::FeatureLevel { .. })) => {
            Outcome::Refused(Refusal::Busy)
        }
        Outcome::Unknown | Outcome::Maybe => Outcome::Refused(Refusal::NoQuorum),
        other => other,
    }
}

/// The outcome of a request that was in flight when the clerk restarted.
fn lost<R>(is_read: bool) -> Outcome<R> {
    match is_read {
        true => Outcome::Refused(Refusal::NotReady),
        false => Outcome::Unknown,
    }
}
