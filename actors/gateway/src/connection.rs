//! The state machine of one connection. It converts bytes to operations, and outcomes to replies.
//!
//! The actor runs this loop after every event:
//!
//! 1. If [`Connection::wants_input`], pass bytes to [`Connection::feed`].
//! 2. Call [`Connection::complete`] for each outcome received.
//! 3. Call [`Connection::advance`], and send its submissions to the clerk in order.
//! 4. Call [`Connection::drain_output`] once the previous output is written. If it drained
//!    anything, repeat from step 3.
//! 5. Close the socket when [`Connection::is_finished`].

mod blocking;
mod chains;
mod long_replies;
mod pending;
mod pipeline;
mod reply_queue;
mod side_effects;
mod submission;
mod tracked_reads;
mod watching;

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use quorate_clerk::Outcome;
use quorate_kvserver::{Key, Need, Op, RedisCall, Reply, Version, Watched, may_have_long_reply};
use quorate_shardmaster::Reply as ShardmasterReply;

pub use self::submission::{Seq, Submission, Work};
pub(crate) use self::tracked_reads::Read;
use self::{
    pending::{Pending, Responder, changes_users, lost, of_reads},
    reply_queue::ReplyQueue,
};
use crate::{
    MembershipOutcome, NodeInfo, Session, Tally, Transaction,
    admission::Demand,
    client_memory::ClientMemory,
    cmd::{self, Action, Shape, Tracking},
    command_stats::Completion,
    limits::WAITING_BYTES_MAX,
    order::Footprint,
    resp::{Decoder, ProtocolError, Value},
    session::{NO_COMMAND, Replies},
    slow_log::{CommandStart, SlowCommand},
    waiting::BlockingCall,
};

/// One connection of a client.
#[derive(Debug)]
pub struct Connection {
    session: Session,
    decoder: Decoder,
    /// Requests that have left the decoder before their turn.
    ahead: VecDeque<Result<Vec<Bytes>, ProtocolError>>,
    /// No `WATCH` begins a chain until this many more requests are read, because the last chain has returned them.
    unchained: usize,
    /// How many of them lead up to the `EXEC` of a `WATCH` that has not asked the store.
    until_exec: Option<usize>,
    replies: ReplyQueue,
    /// A request that has been decoded, but must wait for others (GATEWAY-2) or for admission (GATEWAY-10).
    held: Option<(Work, Pending)>,
    /// What the held request reads, if the client tracks that.
    held_reads: Vec<Read>,
    /// Further requests must wait for an outcome, such as that of EXEC after WATCH, or of CLIENT LIST.
    awaits: bool,
    /// The command in flight, if it blocks when it finds no data.
    may_wait: Option<BlockingCall>,
    /// A command that has blocked, until the gateway takes it.
    waiting: Option<(Seq, BlockingCall)>,
    /// The blocked command that the gateway has queued.
    is_waiting: Option<Seq>,
    /// The answer to a change of users. It waits until this gateway has the change, so the client's next command sees
    /// it.
    changed_users: Option<(Seq, Vec<Value>)>,
    /// Further requests must wait for the latest users.
    wants_users: bool,
    /// The request to retry after fetching the users or after a pause, and its original start time.
    again: Option<Vec<Bytes>>,
    again_since: Option<CommandStart>,
    /// The connection reads no more requests.
    ending: bool,
    /// Tracked reads that the gateway has not taken yet.
    reads: Vec<(Seq, Read)>,
    /// Completed commands for the gateway's statistics and slow log.
    answered: Vec<Completion>,
    slow: Vec<SlowCommand>,
}

impl Connection {
    /// Creates a connection.
    pub fn new(session: Session) -> Connection {
        Connection {
            session,
            decoder: Decoder::new(),
            ahead: VecDeque::new(),
            unchained: 0,
            until_exec: None,
            replies: ReplyQueue::new(),
            held: None,
            held_reads: vec![],
            awaits: false,
            may_wait: None,
            waiting: None,
            is_waiting: None,
            changed_users: None,
            wants_users: false,
            again: None,
            again_since: None,
            ending: false,
            reads: vec![],
            answered: vec![],
            slow: vec![],
        }
    }

    /// The connection's session state.
    pub fn session(&self) -> &Session {
        &self.session
    }

    pub(crate) fn session_mut(&mut self) -> &mut Session {
        &mut self.session
    }

    /// The connection's reply counters.
    pub fn tally(&self) -> &Tally {
        self.replies.tally()
    }

    /// Appends bytes to the input.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.buffer_for(bytes.len()).extend_from_slice(bytes);
    }

    /// Like [`Connection::feed`], without a copy if possible.
    pub(crate) fn take_input(&mut self, bytes: BytesMut) {
        match self.buffer_for(bytes.len()) {
            buffer if buffer.is_empty() => *buffer = bytes,
            buffer => buffer.extend_from_slice(&bytes),
        }
    }

    fn buffer_for(&mut self, bytes: usize) -> &mut BytesMut {
        if self.replies.is_empty() && self.is_idle() {
            self.replies.pipeline = Default::default();
        }
        let follows = self.has_requests();
        self.replies.pipeline.on_input(bytes, follows);
        self.session.knows_users = false;
        self.decoder.buffer()
    }

    /// Whether the client may be between two chunks of a pipeline, even if the connection is idle.
    pub(crate) fn has_long_pipeline(&self) -> bool {
        self.replies.pipeline.is_long()
    }

    /// Whether to read more from the socket. A full connection needs an outcome first, or the
    /// client must read its replies.
    pub fn wants_input(&self) -> bool {
        // Keep reading from a blocked client to detect a disconnect.
        let waits = (self.is_waiting.is_some() || self.replies.is_stalled()) && self.may_buffer();
        let is_held = self.held.is_some() || self.again.is_some();
        !self.ending && !is_held && (self.has_room() || waits)
    }

    /// Decodes buffered requests up to the limits, and returns their submissions in request order.
    /// Replies immediately where possible.
    pub fn advance(&mut self, node: &NodeInfo) -> Vec<Submission> {
        self.advance_while(node, &mut |_, _, _| true)
    }

    /// Like [`Connection::advance`], but stops at an operation that `admits` rejects. Its last argument says how many
    /// requests of that size have arrived behind it.
    pub(crate) fn advance_while(
        &mut self,
        node: &NodeInfo,
        admits: &mut dyn FnMut(&Op, Demand, usize) -> bool,
    ) -> Vec<Submission> {
        for (begun, access, has_failed) in self.replies.drain_ended() {
            let (command, took_us) = (begun.command, begun.took_us(node));
            let answered = Completion { command, access, took_us, is_rejected: false, has_failed };
            self.answered.push(answered);
            self.slow.extend(begun.end(node));
        }
        self.replies.long_replies.memory = ClientMemory::of(node);
        let mut submissions = Vec::new();
        loop {
            self.replies.release_messages(&mut self.session.outbox.published);
            if let Some((mut work, mut pending)) = self.held.take() {
                self.replies.put_in_order((&mut work, &mut pending), &mut submissions, node);
                let is_paused = node.pauses(true) && !matches!(work, Work::Gateway(_));
                let mut is_admitted = || match &work {
                    Work::Operate(op) => {
                        let reply = if pending.may_be_long {
                            self.replies.long_replies.expected()
                        } else {
                            0
                        };
                        let followers = self.decoder.buffered().div_ceil(pending.bytes.max(1));
                        // A guess for a whole pipeline would put a new connection far back in the queue.
                        let is_guess = reply > 0 && self.replies.long_replies.is_guess();
                        let followers = if is_guess { followers.min(1) } else { followers };
                        admits(op, demand(op, pending.bytes + reply, node), followers)
                    }
                    _ => true,
                };
                if is_paused || self.replies.conflicts(&pending) || !is_admitted() {
                    self.held = Some((work, pending));
                    break;
                }
                let seq = self.replies.push_pending(pending);
                self.reads.extend(self.held_reads.drain(..).map(|read| (seq, read)));
                submissions.push(Submission { seq, work });
            }
            self.pass_exec();
            if self.ending || !self.has_room() || node.pauses(true) || node.access.awaits_users() {
                break;
            }
            let request = self.again.take().map(Ok).or_else(|| {
                self.session.asked_users = None;
                self.unchained = self.unchained.saturating_sub(1);
                self.approach_exec();
                self.decoder.bound_stranger(self.session.needs_login(node));
                self.ahead.pop_front().or_else(|| self.decoder.decode().transpose())
            });
            match request {
                None => break,
                Some(Ok(args)) => self.on_request(args, node),
                Some(Err(error)) => self.on_error(error),
            }
            if self.again.is_some() {
                self.session.asked_users = None;
                break;
            }
        }
        // Joined reads of several groups would lock their keys.
        if node.has_one_shard() && self.replies.long_replies.may_join() {
            self.replies.join_reads(&mut submissions);
        }
        self.replies.pipeline.has_more = Some(self.held.is_some() || self.has_requests());
        self.replies.flush();
        submissions
    }

    /// The command and the operation that wait to be submitted.
    pub(crate) fn held_operation(&self) -> Option<(&'static str, &Op)> {
        let (Work::Operate(op), pending) = self.held.as_ref()? else { return None };
        Some((pending.begun.command, op))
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
            self.session.knows_users &= store_replied;
            self.session.asked_users = self.again.is_some().then_some(store_replied);
            if let Some((seq, answers)) = self.changed_users.take() {
                self.answer_each(seq, answers);
            }
        }
    }

    /// Handles the outcome of an operation. Ignores it if the request is not pending.
    pub fn complete(&mut self, seq: Seq, outcome: Outcome) {
        match self.replies.pending(seq).map(|pending| &pending.responder) {
            Some(&Responder::Ordered(_, count)) => (seq.0..)
                .zip(of_reads(outcome, count))
                .for_each(|(seq, outcome)| self.complete_one(Seq(seq), outcome)),
            _ => self.complete_one(seq, outcome),
        }
    }

    fn complete_one(&mut self, seq: Seq, outcome: Outcome) {
        let Some(pending) = self.replies.pending(seq) else { return };
        let (command, may_block) = (pending.begun.command, pending.may_block);
        let mut answer = match pending.responder.clone() {
            Responder::Clerk(shape @ Shape::Each(_)) => self.executed(seq, shape, outcome),
            Responder::Clerk(shape) | Responder::Ordered(shape, _) => shape.answer(outcome),
            Responder::Versions(call, token) if pending.footprint.is_read() => {
                self.watch(*call, token, outcome)
            }
            Responder::Versions(call, token) => {
                self.watch(*call, token, of_reads(outcome, 1).remove(0))
            }
            Responder::Chain(links) => {
                let answers = self.unchain(links, outcome);
                return self.answer_last(seq, answers);
            }
            _ => return,
        };
        self.replies.count_keys(command, &answer);
        if matches!(answer, Value::Telling(..)) {
            self.take_effects(seq, &mut answer);
        }
        // Earlier commands of the pipeline may complete while the blocking one is in flight.
        if let Some(mut waiting) = self.may_wait.take_if(|_| may_block) {
            if waiting.goes_on_after(&answer) {
                if !self.ending {
                    return self.waiting = Some((seq, waiting));
                }
                if matches!(answer, Value::Push(_)) {
                    answer = quorate_kvserver::commands::NOTHING;
                }
            }
            self.awaits = false;
        }
        if self.replies.pending(seq).is_some_and(|pending| pending.changes_users) {
            return self.answer_last(seq, vec![answer]);
        }
        self.replies.answer(seq, answer);
        self.replies.flush();
    }

    /// Answers the request that holds up the connection. After a change of users, it first waits for all nodes.
    fn answer_last(&mut self, seq: Seq, answers: Vec<Value>) {
        let has_effect = answers.iter().any(|answer| !matches!(answer, Value::Error(_)));
        if has_effect && self.replies.pending(seq).is_some_and(|pending| pending.changes_users) {
            (self.changed_users, self.wants_users) = (Some((seq, answers)), true);
            self.awaits = true;
        } else {
            self.answer_each(seq, answers);
        }
    }

    /// Sets the client's tracking options.
    pub(crate) fn track(&mut self, tracking: Option<Tracking>) {
        self.session.tracking = tracking;
    }

    /// Whether the replies to this request and all earlier ones have reached the output.
    pub(crate) fn is_answered(&self, seq: Seq) -> bool {
        self.replies.is_answered(seq)
    }

    /// Removes all subscriptions of a client that is gone.
    pub(crate) fn unsubscribe(&mut self) {
        self.session.subscriptions.clear();
        self.ending = true;
    }

    /// Queues a push message. RESP2 cannot distinguish it from a reply, so it must follow the
    /// replies to earlier requests, especially SUBSCRIBE.
    pub(crate) fn push(&mut self, message: &[u8]) {
        self.replies.push(message, self.session.protocol);
    }

    /// Handles the outcome of EXEC.
    fn executed(&mut self, seq: Seq, shape: Shape, outcome: Outcome) -> Value {
        let is_done = matches!(outcome, Outcome::Done(Reply::Each(_)));
        if let Some(before) = self.session.before_exec.take() {
            self.awaits = false;
            if !is_done {
                let session = &mut self.session;
                let subscriptions;
                (session.database, session.protocol, session.identity, subscriptions) = *before;
                session.subscriptions = subscriptions;
                session.outbox.own_calls.clear();
            }
        }
        let mut answer = shape.answer(outcome);
        self.take_effects(seq, &mut answer);
        answer
    }

    /// Handles the outcome of WATCH's query for key versions.
    fn watch(&mut self, call: RedisCall, token: u64, outcome: Outcome) -> Value {
        if let Outcome::Done(Reply::Copies(copies)) = &outcome {
            self.session.watched.arrived(token, Some(copies.conditions()));
            return Value::OK;
        }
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
        self.session.watched.arrived(token, found);
        if is_known { Value::OK } else { Shape::Whole.answer(outcome) }
    }

    /// Handles the outcome of a shardmaster call. Ignores it if the request is not pending.
    pub fn administered(&mut self, seq: Seq, outcome: Outcome<ShardmasterReply>) {
        if self.replies.pending(seq).is_some_and(|pending| pending.responder == Responder::Master) {
            self.replies.answer(seq, cmd::administered(outcome));
            self.replies.flush();
        }
    }

    /// Handles the outcome of a membership request. Ignores it if the request is not pending.
    pub fn managed(&mut self, seq: Seq, managed: MembershipOutcome) {
        if self
            .replies
            .pending(seq)
            .is_some_and(|pending| pending.responder == Responder::Membership)
        {
            self.replies.answer(seq, cmd::managed(managed));
            self.replies.flush();
        }
    }

    /// Handles the reply to a gateway call. Ignores it if the request is not pending.
    pub fn complete_call(&mut self, seq: Seq, answer: Value) {
        if self.replies.pending(seq).is_some_and(|pending| pending.responder == Responder::Gateway)
        {
            self.awaits = false;
            self.replies.answer(seq, answer);
            self.replies.flush();
        }
    }

    /// Fails the clerk's requests in flight, whose outcomes will never arrive. A write may or may
    /// not take effect.
    pub fn abandon(&mut self) {
        for seq in self.replies.seqs() {
            let Some(pending) = self.replies.pending(seq) else { continue };
            // The clerk has already replied to these.
            if self.is_waiting == Some(seq)
                || self.changed_users.as_ref().is_some_and(|(at, _)| *at == seq)
            {
                continue;
            }
            let (is_read, may_block) = (pending.footprint.is_read(), pending.may_block);
            // The gateway asks for the users again.
            self.wants_users |= pending.changes_users;
            let value = match pending.responder.clone() {
                Responder::Clerk(shape @ Shape::Each(_)) => {
                    self.executed(seq, shape, lost(is_read))
                }
                Responder::Clerk(shape) => shape.answer(lost(is_read)),
                Responder::Ordered(shape, _) => shape.answer(lost(true)),
                Responder::Versions(call, token) => self.watch(*call, token, lost(true)),
                Responder::Chain(links) => {
                    let answers = self.unchain(links, lost(false));
                    self.answer_each(seq, answers);
                    continue;
                }
                Responder::Master => cmd::administered(lost(is_read)),
                // These requests do not go through the clerk.
                Responder::Membership | Responder::Gateway => continue,
            };
            self.replies.answer(seq, value);
            self.awaits &= self.may_wait.take_if(|_| may_block).is_none();
        }
        self.replies.flush();
    }

    /// How many operations wait for their outcome.
    pub fn outstanding(&self) -> usize {
        self.replies.outstanding()
    }

    /// Moves the pending output to `out`. Keeps no spare capacity, because most connections are
    /// idle.
    pub fn drain_output(&mut self, out: &mut BytesMut) {
        self.replies.drain_output(out);
    }

    /// Sets the limit for unread replies, in bytes.
    pub fn allow_output(&mut self, bytes: usize) {
        self.replies.allow_output(bytes);
    }

    /// Bytes of unfinished input: incomplete requests and pending operations.
    pub fn input_bytes(&self) -> usize {
        let held = self.held.as_ref().map_or(0, |(_, pending)| pending.bytes);
        let queued = self.session.transaction.as_ref().map_or(0, Transaction::bytes);
        let ahead: usize = self.ahead.iter().flatten().map(|args| chains::bytes_of(args)).sum();
        self.decoder.buffered() + ahead + held + queued + self.replies.operation_bytes()
    }

    /// Whether further requests wait until the output is drained.
    pub(crate) fn awaits_reader(&self) -> bool {
        self.replies.awaits_reader()
    }

    /// Bytes of the pending operations, unless one is blocked.
    pub(crate) fn running_bytes(&self) -> usize {
        if self.is_waiting.is_some() { 0 } else { self.replies.operation_bytes() }
    }

    /// Bytes that wait for the client to read them.
    pub fn output_bytes(&self) -> usize {
        self.replies.output_bytes()
    }

    /// Bytes of the replies that are not encoded yet.
    pub(crate) fn outcome_bytes(&self) -> usize {
        self.replies.outcome_bytes
    }

    /// Whether there is something for the client to read.
    pub fn has_output(&self) -> bool {
        self.replies.has_output()
    }

    /// Stops reading requests. Requests in flight still get their replies.
    pub fn end(&mut self) {
        self.give_up_waiting();
        self.ending = true;
        self.held = None;
        self.pass_exec();
        self.replies.flush();
    }

    /// Whether it reads no more requests.
    pub(crate) fn is_ending(&self) -> bool {
        self.ending
    }

    /// Whether every request that has arrived has its reply, and no transaction is open.
    pub(crate) fn is_idle(&self) -> bool {
        let is_held = self.held.is_some() || self.again.is_some();
        let is_open = self.has_requests() || self.session.transaction.is_some();
        !is_held && !is_open && self.outstanding() == 0
    }

    /// Whether everything is answered and drained, and nothing more will be read.
    pub fn is_finished(&self) -> bool {
        self.ending && self.held.is_none() && self.replies.is_empty()
    }

    fn has_room(&self) -> bool {
        // Requests take less memory than their replies, so those of a client that only writes wait for as long as they fit.
        let is_forced = self.replies.is_stalled() && !self.may_buffer();
        !self.awaits && self.replies.has_room() && (!self.replies.awaits_reader() || is_forced)
    }

    fn may_buffer(&self) -> bool {
        self.decoder.buffered() < WAITING_BYTES_MAX
    }

    fn push_local(&mut self, value: &Value, silent: bool) {
        self.replies.push_local(value, self.session.protocol, silent);
    }

    /// Sends an immediate reply, and records the command for the statistics.
    fn answer_now(&mut self, command: &'static str, value: &Value, silent: bool) {
        if command != NO_COMMAND {
            let is_rejected = matches!(value, Value::Error(_));
            let (access, took_us, has_failed) = (None, 0, false);
            self.answered.push(Completion { command, access, took_us, is_rejected, has_failed });
        }
        self.push_local(value, silent);
    }

    fn on_error(&mut self, error: ProtocolError) {
        self.ending = error.is_fatal();
        self.session.transaction.iter_mut().for_each(Transaction::abort);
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
        let released = self.session.outbox.published.len();
        self.session.has_outstanding = self.replies.has_outstanding();
        let mut action = cmd::read(args, &mut self.session, node);
        let published = self.session.outbox.published.drain(released..).collect();
        self.replies.hold_messages(self.replies.next_seq(), published);
        begun.command = self.session.last_command;
        let silent = matches!(self.session.replies, Replies::Off | Replies::SkipThis);
        if self.session.replies == Replies::SkipThis {
            self.session.replies = Replies::On;
        }
        self.held_reads = self.tracked_reads(&mut action, node);
        let (work, responder, footprint, bytes) = match action {
            Action::Answer(value) => return self.answer_now(begun.command, &value, silent),
            Action::Each(values) => {
                // As in Redis, a subscription is confirmed even with CLIENT REPLY OFF.
                return values.iter().for_each(|value| self.push_local(value, false));
            }
            Action::AskUsers(args) => {
                self.session.knows_users = true;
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
            Action::Silence => return self.replies.count_silent(),
            Action::Quit => {
                self.push_local(&Value::OK, silent);
                return self.ending = true;
            }
            Action::Close => return self.ending = true,
            Action::Operate { mut op, shape } => {
                self.may_wait = BlockingCall::of(&op, &self.session, node);
                let awaits = changes_users(&op) || self.may_wait.is_some();
                self.awaits |= awaits || self.session.before_exec.is_some();
                let links = (awaits && !silent).then(|| self.chain(&mut op, node)).flatten();
                self.may_wait.take_if(|_| links.is_some());
                if let Some(join) = self.may_wait.as_ref().and_then(BlockingCall::join) {
                    op = join;
                }
                let (footprint, bytes) = (Footprint::of(&op), op.weight());
                (
                    Work::Operate(op),
                    links.map_or(Responder::Clerk(shape), Responder::Chain),
                    footprint,
                    bytes,
                )
            }
            Action::Watch(_) if self.joins_exec() => {
                return self.answer_now(begun.command, &Value::OK, silent);
            }
            Action::Watch(call)
                if !silent && let Some((op, links)) = self.chain_watch(&call, node) =>
            {
                self.awaits = true;
                let (footprint, bytes) = (Footprint::of(&op), op.weight());
                (Work::Operate(op), Responder::Chain(links), footprint, bytes)
            }
            Action::Watch(call) => {
                let token = self.replies.next_seq().0;
                self.session.watched.await_versions(token);
                let op = Op::Fetch { call: call.clone(), need: Need::Version };
                let (footprint, bytes) = (Footprint::of(&op), op.weight());
                (Work::Operate(op), Responder::Versions(Box::new(call), token), footprint, bytes)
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
        let pending = Pending {
            responder,
            protocol,
            silent,
            footprint,
            changes_users,
            may_block: self.may_wait.is_some(),
            may_be_long: matches!(&work, Work::Operate(op) if may_have_long_reply(op)),
            bytes,
            begun,
        };
        self.held = Some((work, pending));
    }
}

/// The demand of an operation whose request and expected reply have these bytes.
fn demand(op: &Op, bytes: usize, node: &NodeInfo) -> Demand {
    // A command on all keys runs once in each shard.
    let is_about_all = op.slots().any(|(first, last)| first < last);
    let shards = node.shards().filter(|_| is_about_all).map_or(0, usize::from);
    let scripts = op.calls().filter(|call| call.is_script()).count();
    let demand = Demand::new(bytes, op.items() + shards, scripts);
    let borrows =
        !node.has_one_shard() && op.keys().nth(1).is_some() && node.only_group(op).is_none();
    if borrows { demand.with_loans() } else { demand }
}
