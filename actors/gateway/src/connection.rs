//! One connection: bytes in, operations out, outcomes in, answers out.
//!
//! The shell's loop, whenever something has happened:
//!
//! 1. Bytes were read, if [`Connection::wants_input`]: they are in [`Connection::buffer`].
//! 2. Outcomes have come: [`Connection::complete`] for each.
//! 3. [`Connection::advance`]; all it gives goes to the clerk, in that order.
//! 4. [`Connection::drain_output`] once what was drained before has been written, and again from 3
//!    when something was drained.
//! 5. When [`Connection::is_finished`], the socket is closed.

mod taken;

use std::collections::VecDeque;
use std::fmt;

use bytes::{Bytes, BytesMut};
use quorate_clerk::{Outcome, Refusal};
use quorate_kvserver::{Key, KvError, Op, RedisCall, Reply, Version, Watched, commands};
use quorate_shardmaster::{Command, Reply as Administered};

use crate::cmd::{self, Action, Shape, Tracking};
use crate::command_stats::{Access, Answered};
use crate::order::{Footprint, UnderWay};
use crate::resp::{self, Decoder, Protocol, ProtocolError, Value};
use crate::session::{NO_COMMAND, Replies};
use crate::slow_log::{Begun, Slow};
use crate::{GatewayCall, Manage, Managed, NodeInfo, Session, Transaction};
use crate::{Tally, waiting::Waiting};

/// Most requests of one connection that are decoded and not answered yet. What lies beyond stays in
/// the socket.
pub const OUTSTANDING_MAX: usize = 1024;

/// Things that the requests of one connection name which are under way: keys, fields, members, values. Each takes time
/// on every replica, and other clients wait meanwhile. One request may name more.
const ITEMS_MAX: usize = 8192;

/// Bytes of the requests of one connection that are under way (2 MiB). The writes of other clients stand behind them in the
/// log, on the links and on the disks. One request may be longer.
const UNDER_WAY_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Bytes of answers that may wait for the client to read them (64 MiB), before its further requests
/// are left in the socket. A client that writes all its requests before it reads needs more, see
/// [`Connection::allow_output`].
pub const OUTPUT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Reads go through the log behind writes of so many bytes at most (1 MiB): their answers are kept with the session, and
/// what was just written is what they most likely read.
const ORDERED_BYTES_MAX: usize = 1024 * 1024;

/// Bytes that a client may send while it waits for something to take.
const WAITING_BYTES_MAX: usize = 64 * 1024;

/// Places for answers that an idle connection keeps.
const ANSWERS_KEPT: usize = 8;

/// Bytes of answers known at once that may wait behind operations (1 MiB).
const LOCAL_BYTES_MAX: usize = 1024 * 1024;

/// Number of a request of one connection that waits for an outcome, ascending.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seq(pub u64);

impl fmt::Display for Seq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "q{}", self.0)
    }
}

/// Something for the clerk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Submission {
    /// Which request it is; its outcome is told with this number.
    pub seq: Seq,
    /// What to do.
    pub work: Work,
}

/// What the clerk is asked to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    /// An operation on the store; see [`Connection::complete`].
    Operate(Op),
    /// A call to the shardmaster; see [`Connection::administered`].
    Administer(Command),
    /// A call about the members; see [`Connection::managed`].
    Manage(Manage),
    /// A call about this node and its clients; see [`Connection::told`].
    Gateway(GatewayCall),
}

/// Whose answer is waited for.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Responder {
    /// The clerk's, which is given this shape.
    Clerk(Shape),
    /// The same, of a read that goes through the log.
    Ordered(Shape),
    /// The clerk's, which says the versions of these keys.
    Versions(Box<RedisCall>),
    /// The shardmaster's.
    Master,
    /// The membership actor's.
    Membership,
    /// The gateway's own.
    Gateway,
}

/// One connection of a client.
#[derive(Debug)]
pub struct Connection {
    session: Session,
    decoder: Decoder,
    /// A request that has been decoded, but must wait for others (GATEWAY-2).
    held: Option<(Work, Pending)>,
    /// The keys that it reads, if the client wants to hear of their changes.
    held_reads: Vec<Key>,
    under_way: UnderWay,
    /// Requests that have no answer yet, or one that must wait for those before it.
    answers: VecDeque<Answer>,
    /// The number of the first of them.
    first: Seq,
    /// Bytes of those that are known already.
    local_bytes: usize,
    /// Bytes of the operations that are under way, and how many things they name.
    operation_bytes: usize,
    operation_items: usize,
    /// What the client is to read, in order.
    output: BytesMut,
    /// As much of it may wait.
    output_bytes_max: usize,
    /// What comes next must wait for an outcome: that of WATCH, of EXEC behind one, or of CLIENT LIST.
    awaits: bool,
    /// The command that is under way waits if it finds nothing.
    may_wait: Option<Waiting>,
    /// It has found nothing, and waits.
    waiting: Option<(Seq, Waiting)>,
    /// Somebody else knows of that.
    is_waiting: Option<Seq>,
    /// The answer to a change of users. It waits until this gateway has the change, so the client's next command sees
    /// it.
    changed_users: Option<(Seq, Value)>,
    /// What comes next must wait for the newest users.
    wants_users: bool,
    /// The request that is to be read again then, or after a pause, and when it was read first.
    again: Option<Vec<Bytes>>,
    again_since: Option<Begun>,
    /// Nothing more is read.
    ending: bool,
    tally: Tally,
    /// Requests that were answered since it was looked how long they took, and whether by an error.
    ended: Vec<(Begun, Option<Access>, bool)>,
    /// What was read since that was looked at, by clients that want to hear when it changes.
    reads: Vec<(Seq, Vec<Key>)>,
    /// Those for the statistics of the gateway, and those that took long.
    answered: Vec<Answered>,
    slow: Vec<Slow>,
}

/// How to answer what the clerk is at.
#[derive(Debug)]
struct Pending {
    asked: Responder,
    protocol: Protocol,
    silent: bool,
    footprint: Footprint,
    /// It changes the users.
    changes_users: bool,
    /// Of the keys and values.
    bytes: usize,
    /// How many things it names.
    items: usize,
    begun: Begun,
}

impl Pending {
    fn access(&self) -> Option<Access> {
        match &self.asked {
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
    /// The clerk is at it.
    Pending(Pending),
    /// Its outcome has come.
    Outcome(Value, Protocol),
    /// It was known at once, and has been encoded. Empty when it is silenced.
    Encoded(Bytes),
    /// No answer: a message that came meanwhile.
    Pushed(Bytes),
}

impl Connection {
    /// A connection that has just begun.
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

    /// What the connection remembers.
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// What the connection has answered.
    pub fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Where to put what was read from the socket.
    pub fn buffer(&mut self) -> &mut BytesMut {
        self.decoder.buffer()
    }

    /// Puts bytes that were read elsewhere.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.buffer().extend_from_slice(bytes);
    }

    /// Whether more should be read from the socket. Not while the connection is full: then some
    /// outcome has to come, or the client has to read its answers.
    pub fn wants_input(&self) -> bool {
        // One that waits may go: that is seen only by reading.
        let waits = self.is_waiting.is_some() && self.decoder.buffered() < WAITING_BYTES_MAX;
        let is_held = self.held.is_some() || self.again.is_some();
        !self.ending && !is_held && (self.has_room() || waits)
    }

    /// Decodes what has arrived, as far as there is room, and gives what it asks of the clerk, in the
    /// order of the requests. What can be answered at once is.
    pub fn advance(&mut self, node: &NodeInfo) -> Vec<Submission> {
        for (begun, access, has_failed) in self.ended.drain(..) {
            let (command, took_us) = (begun.command, begun.took_us(node));
            let answered = Answered { command, access, took_us, is_rejected: false, has_failed };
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

    /// Whether what comes next waits for the newest users.
    pub fn wants_users(&self) -> bool {
        self.wants_users
    }

    /// Whether that is because it has changed them: all nodes are to know that before it is answered.
    pub fn has_changed_users(&self) -> bool {
        self.changed_users.is_some()
    }

    /// Whether the client may stay connected, as the users are now.
    pub(crate) fn may_stay(&mut self, node: &NodeInfo) -> bool {
        self.session.may_stay(node)
    }

    /// Goes on with the newest users, if the store has told them.
    pub fn learned_users(&mut self, is_told: bool) {
        if std::mem::take(&mut self.wants_users) {
            self.awaits = false;
            self.session.asked_users = self.again.is_some().then_some(is_told);
            if let Some((seq, answer)) = self.changed_users.take() {
                self.answer(seq, answer);
                self.flush();
            }
        }
    }

    /// Takes the outcome of an operation. One that is not waited for is ignored.
    pub fn complete(&mut self, seq: Seq, outcome: Outcome) {
        let Some(pending) = self.pending(seq) else { return };
        let command = pending.begun.command;
        let mut answer = match pending.asked.clone() {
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

    /// What is under way and has found nothing, to wait for more.
    pub(crate) fn take_waiting(&mut self) -> Option<(Seq, Waiting)> {
        let waiting = self.waiting.take();
        self.is_waiting = waiting.as_ref().map_or(self.is_waiting, |(seq, _)| Some(*seq));
        waiting
    }

    /// How what the client caches is kept right from now on.
    pub(crate) fn track(&mut self, tracking: Option<Tracking>) {
        self.session.tracking = tracking;
    }

    /// Whether the answer to a request, and all before it, can be read.
    pub(crate) fn is_answered(&self, seq: Seq) -> bool {
        seq < self.first
    }

    /// The last request that waits for an answer, if any does.
    pub(crate) fn last_open(&self) -> Option<Seq> {
        let open = self.answers.len() as u64;
        (open > 0).then(|| Seq(self.first.0 + open - 1))
    }

    /// The client listens to nothing any more.
    pub(crate) fn unsubscribe(&mut self) {
        self.session.subscriptions.clear();
    }

    /// Gives the client a message that it has not asked for. In RESP2 nothing tells a message from an answer: it must
    /// come behind what the client has asked before, above all behind the answer to SUBSCRIBE.
    pub(crate) fn push(&mut self, message: &[u8]) {
        if self.session.protocol == Protocol::Resp2 && !self.answers.is_empty() {
            self.local_bytes += message.len();
            self.answers.push_back(Answer::Pushed(Bytes::copy_from_slice(message)));
        } else {
            self.output.extend_from_slice(message);
        }
    }

    /// Whether a command has found nothing, and [`Connection::take_waiting`] gives it.
    pub(crate) fn begins_to_wait(&self) -> bool {
        self.waiting.is_some()
    }

    /// Whether a command waits, or is under way that may wait.
    pub(crate) fn is_blocked(&self) -> bool {
        self.is_waiting.is_some() || self.may_wait.is_some()
    }

    /// Whether a command is under way that will wait if it finds nothing.
    pub(crate) fn may_wait(&self) -> bool {
        self.may_wait.is_some()
    }

    /// There may be something now. `false`: nobody waits for it any more.
    pub(crate) fn try_again(&mut self, seq: Seq, waiting: Waiting) -> bool {
        let waits = self.is_waiting.take_if(|is| *is == seq).is_some();
        self.may_wait = Some(waiting).filter(|_| waits);
        waits
    }

    /// Nothing has come in time.
    pub(crate) fn give_up_waiting(&mut self) {
        self.end_waiting(commands::NOTHING);
    }

    /// The client need not wait any more, and is answered this. `false`: it does not wait.
    pub(crate) fn end_waiting(&mut self, answer: Value) -> bool {
        let waiting = self.waiting.take().map(|(seq, _)| seq);
        let Some(seq) = self.is_waiting.take().or(waiting) else { return false };
        self.awaits = false;
        self.answer(seq, answer);
        self.flush();
        true
    }

    /// The outcome of EXEC has come.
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

    /// The versions of keys that are to be watched have come, or will not.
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

    /// Takes the outcome of a call to the shardmaster. One that is not waited for is ignored.
    pub fn administered(&mut self, seq: Seq, outcome: Outcome<Administered>) {
        if self.pending(seq).is_some_and(|pending| pending.asked == Responder::Master) {
            self.answer(seq, cmd::administered(outcome));
            self.flush();
        }
    }

    /// Takes what became of a call about the members. One that is not waited for is ignored.
    pub fn managed(&mut self, seq: Seq, managed: Managed) {
        if self.pending(seq).is_some_and(|pending| pending.asked == Responder::Membership) {
            self.answer(seq, cmd::managed(managed));
            self.flush();
        }
    }

    /// Takes the answer to a question about all connections. One that is not waited for is ignored.
    pub fn told(&mut self, seq: Seq, answer: Value) {
        if self.pending(seq).is_some_and(|pending| pending.asked == Responder::Gateway) {
            self.awaits = false;
            self.answer(seq, answer);
            self.flush();
        }
    }

    /// What is under way under a number.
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

    /// No outcome will come for what is under way: a write may or may not take effect.
    pub fn abandon(&mut self) {
        for place in 0..self.answers.len() {
            let Some(Answer::Pending(pending)) = self.answers.get(place) else { continue };
            let seq = Some(Seq(self.first.0 + place as u64));
            // The clerk has answered for these.
            if self.is_waiting == seq || self.changed_users.as_ref().map(|(seq, _)| *seq) == seq {
                continue;
            }
            let is_read = pending.footprint.is_read();
            // The gateway asks for the users again.
            self.wants_users |= pending.changes_users;
            let value = match pending.asked.clone() {
                Responder::Clerk(shape @ Shape::Each(_)) => self.executed(shape, lost(is_read)),
                Responder::Clerk(shape) => shape.answer(lost(is_read)),
                Responder::Ordered(shape) => shape.answer(lost(true)),
                Responder::Versions(call) => self.watch(*call, lost(true)),
                Responder::Master => cmd::administered(lost(is_read)),
                // The clerk has nothing to do with it.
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

    /// Moves to `out` what the client is to read next. No memory is kept for what comes later: most
    /// connections are idle.
    pub fn drain_output(&mut self, out: &mut BytesMut) {
        if out.is_empty() {
            *out = std::mem::take(&mut self.output);
        } else {
            out.extend_from_slice(&std::mem::take(&mut self.output));
        }
        self.flush();
    }

    /// So many bytes of answers may wait from now on.
    pub fn allow_output(&mut self, bytes: usize) {
        self.output_bytes_max = bytes;
    }

    /// Bytes that have come from the client and are not done with: requests that are not complete, and operations.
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

    /// Ends the connection: nothing more is read; what is under way is still answered.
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
        let mut begun = begun.unwrap_or_else(|| Begun::new(&args, node));
        let action = cmd::read(args, &mut self.session, node);
        begun.command = self.session.last_command;
        let silent = matches!(self.session.replies, Replies::Off | Replies::SkipThis);
        if self.session.replies == Replies::SkipThis {
            self.session.replies = Replies::On;
        }
        self.held_reads = self.tracked_reads(&action);
        let (work, asked, footprint, bytes) = match action {
            Action::Answer(value) => {
                if begun.command != NO_COMMAND {
                    let (command, is_rejected) = (begun.command, matches!(value, Value::Error(_)));
                    let (access, took_us, has_failed) = (None, 0, false);
                    let answered = Answered { command, access, took_us, is_rejected, has_failed };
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
                self.may_wait = Waiting::of(&op, node);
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
                // What comes next may change what is told of this connection.
                self.awaits = true;
                (Work::Gateway(call), Responder::Gateway, Footprint::of_gateway(), 0)
            }
        };
        let protocol = self.session.protocol;
        let changes_users = matches!(&work, Work::Operate(op) if changes_users(op));
        let items = if let Work::Operate(op) = &work { op.items() } else { 0 };
        let pending =
            Pending { asked, protocol, silent, footprint, changes_users, bytes, items, begun };
        self.held = Some((work, pending));
    }

    /// The keys of an action whose changes the client wants to hear of. What CLIENT CACHING has said is about one
    /// command, or one transaction.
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

    /// A read that would have to wait for writes of the same connection goes through the log behind them, where that
    /// can be done.
    fn in_order(&self, work: Work, pending: Pending, node: &NodeInfo) -> (Work, Pending) {
        match (work, &pending.asked) {
            (Work::Operate(read), Responder::Clerk(shape))
                if pending.footprint.is_read()
                    && self.operation_bytes < ORDERED_BYTES_MAX
                    && self.under_way.conflicts(&pending.footprint)
                    && node.orders(&read) =>
            {
                let op = Op::Atomic { conditions: vec![], ops: vec![read] };
                let (asked, footprint) = (Responder::Ordered(shape.clone()), Footprint::of(&op));
                (Work::Operate(op), Pending { asked, footprint, ..pending })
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

    /// Moves the answers that nothing stands before to the output, as far as there is room.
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

/// The outcome of a read that went through the log. Whatever has become of it, nothing has changed.
fn of_read(outcome: Outcome) -> Outcome {
    match outcome {
        Outcome::Done(Reply::Each(mut replies)) if replies.len() == 1 => {
            replies.pop().map_or(Outcome::Refused(Refusal::Busy), Outcome::Done)
        }
        // The shard has come to a group that is not as far.
        Outcome::Done(Reply::Error(KvError::FeatureLevel { .. })) => {
            Outcome::Refused(Refusal::Busy)
        }
        Outcome::Unknown | Outcome::Maybe => Outcome::Refused(Refusal::NoQuorum),
        other => other,
    }
}

/// The outcome of what was under way when the clerk began anew.
fn lost<R>(is_read: bool) -> Outcome<R> {
    match is_read {
        true => Outcome::Refused(Refusal::NotReady),
        false => Outcome::Unknown,
    }
}
