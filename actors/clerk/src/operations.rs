//! Pending operations: their serials, retries, deadlines and outcomes.

mod deadlines;
mod joint_reads;
mod joint_writes;
mod lockstep;
mod ordering;
mod put_off;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorate_kvserver::{
    HASH_SLOT_COUNT, KEY_BYTES_MAX, Message as ToServer, Op, Reply, VALUE_BYTES_MAX, Value,
    Watched, anchor, commands, has_anchor, is_glance, translated,
};
use quorate_protocol::{
    AdaptiveTimeout, GroupId,
    families::Families,
    pending::in_messages,
    planted_bugs::{Bug, is_planted},
};
use quorate_rsm::{ASKS_SIZE, AWAITED_FOR, Answers, Outcome as Answer, Request};
use quorate_shardmaster::ShardId;

use self::{
    joint_reads::JointReads,
    joint_writes::JointWrites,
    put_off::{Kept, PutOff, SHORT_BYTES_MAX},
};
use crate::{
    bundle,
    config::Config,
    gather,
    limits::{AGE_MAX, EXPIRY_GRACE, RENEWAL, SILENCE_MAX, WAIT_MAX},
    messages::{Outbound, Outcome, Refusal, Stream},
    order::{Order, Predecessor},
    retry_time::RetryTime,
    routes::{Lane, Routes, SEQUENCER_TAG},
    session::{AnswerContext, Attempts, BEFORE_SPLIT, Decision, Session, serial_of},
    spanning::{self, Next, Spanning},
    submission::{Completion, Header, Server, Submission, UNORDERED},
};

/// The cost of one key, field or member, expressed as an equivalent number of bytes.
const ITEM_COST: usize = 64;

/// How long after a shard split the clerk's users may still order operations by the old shard
/// boundaries.
const SPLIT_NOTICE: Duration = Duration::from_millis(500);

/// An operation on one shard that has no outcome yet.
struct Pending<U> {
    op: Op,
    shard: ShardId,
    /// The shard under which the session tracks the operation.
    scope: ShardId,
    header: Header<U>,
    /// The stream in which it is ordered. The parts of an operation need no order among themselves.
    stream: Stream,
    /// For a part of an operation on several shards: the serial of the first part.
    first_part: Option<u64>,
    /// Its time limit, which includes the work that was pending before it.
    limit: Duration,
    retry_at: Duration,
    /// When its last attempt expires.
    expires_at: Duration,
    /// Whether the next attempt only brings a later expiry to a server that is at work.
    is_renewed: bool,
    /// `Some` once it only asks for its outcome (CLERK-14).
    inquiry: Option<Inquiry>,
    /// The receiver of the last attempt.
    server: Option<Server>,
    attempts: Attempts,
    timeout: AdaptiveTimeout,
    /// Whether it fetches values whose size is not known yet (CLERK-10).
    asks_size: bool,
}

/// The attempts of a write beyond its deadline. They have expired, so they can only get the reply of an earlier one.
#[derive(Clone, Copy)]
struct Inquiry {
    /// From this time on, the earlier attempts have expired by every clock.
    certain_from: Duration,
    /// Whether the last attempt was sent that late.
    is_certain: bool,
}

impl<U> Pending<U> {
    fn lane(&self) -> Lane {
        if has_anchor(&self.op) { Lane::Sequencer } else { Lane::Operations }
    }

    /// CLERK-13.
    fn expiry(&self) -> Duration {
        match self.inquiry {
            Some(_) => self.header.since,
            None => self.header.since + self.limit + EXPIRY_GRACE,
        }
    }

    fn cost(&self) -> usize {
        self.op.weight() + ITEM_COST * self.op.items()
    }
}

/// An operation that is about to be sent.
struct Attempt {
    serial: u64,
    /// The serial of the preceding write, or 0.
    after: u64,
    weight: usize,
}

/// The work that remains after a server's answers.
#[derive(Default)]
pub(crate) struct FollowUp {
    /// A server has a newer configuration.
    pub(crate) needs_configuration: bool,
    /// The number of an older one that may list a group which a server has named.
    pub(crate) needs_older: Option<u64>,
    /// The serials to send again at once.
    pub(crate) redirects: Vec<u64>,
    /// The time until the first later retry.
    pub(crate) pause: Option<Duration>,
}

/// The operations whose shard is known.
pub(crate) struct Operations<U> {
    config: Config,
    retry: RetryTime,
    session: Session,
    order: Order,
    /// The lowest serial that each recent message has answered, with its server and its time.
    answered: Vec<(u64, Server, Duration)>,
    messages_sent: u64,
    /// It begins at a random number.
    last_anchor: u64,
    /// Boxed, because the map moves its values whenever one is removed.
    pending: BTreeMap<u64, Box<Pending<U>>>,
    /// The sum of their costs.
    cost: usize,
    /// How many of them are parts of operations on several shards.
    parts: usize,
    /// The serials that were added in this turn. They are sent together.
    fresh: Vec<u64>,
    /// The operations that have ended in this turn.
    completed: Vec<Completion<U>>,
    spanning: Spanning,
    reads: JointReads<U>,
    writes: JointWrites<U>,
    /// What decides the shards of the pending operations.
    families: Arc<Families>,
    shards: u16,
    /// The end of the last [`SPLIT_NOTICE`].
    split: Option<Duration>,
    /// The operations on each hash slot so far. The counters wrap. It is empty in an unsharded store.
    load: Vec<u32>,
    /// The size of the largest request.
    pub(crate) bytes_max: u64,
    /// The latest agreed wall time at which the node may have started.
    pub(crate) started_ms: Option<i64>,
    put_off: PutOff,
    kept: Kept<U>,
}

impl<U: Clone + PartialEq> Operations<U> {
    pub(crate) fn new(config: Config, client_id: u64) -> Self {
        Operations {
            config,
            retry: RetryTime::new(config.retry, config.deadline),
            session: Session::new(client_id),
            order: Order::default(),
            answered: vec![],
            messages_sent: 0,
            last_anchor: client_id,
            pending: BTreeMap::new(),
            cost: 0,
            parts: 0,
            fresh: vec![],
            completed: vec![],
            spanning: Spanning::default(),
            reads: JointReads::new(),
            writes: JointWrites::new(),
            families: Arc::default(),
            shards: 1,
            split: None,
            load: vec![],
            bytes_max: u64::MAX,
            started_ms: None,
            put_off: PutOff::default(),
            kept: Kept::new(),
        }
    }

    pub(crate) fn await_readers(&mut self, awaits_readers: bool) {
        self.put_off.awaits_readers = awaits_readers;
    }

    pub(crate) fn client_id(&self) -> u64 {
        self.session.client_id()
    }

    /// Their number. An operation on several shards counts once.
    pub(crate) fn len(&self) -> usize {
        self.pending.len() - self.parts + self.spanning.len() + self.reads.len() + self.writes.len()
    }

    /// Returns the error for a request that the node's memory cannot take.
    pub(crate) fn refuse_size(&self, op: &Op) -> Option<Reply> {
        let most = self.bytes_max;
        (most < u64::MAX && op.weight() as u64 > most).then(|| {
            Reply::Redis(Value::error(format!(
                "ERR the command or transaction exceeds {most} bytes, and was not executed: split it, or give the node more memory"
            )))
        })
    }

    /// Adds an operation. The routes must know the number of shards.
    pub(crate) fn add(&mut self, mut submission: Submission<U>, routes: &Routes) {
        submission.header.first_serial = self.session.next_serial();
        let shards = routes.shards().unwrap_or(1);
        self.shards = shards;
        let only = if shards == 1 {
            if !routes.is_unsharded() {
                self.count_in_whole(&submission);
            }
            Some(ShardId(0))
        } else {
            let (slot, shard) = spanning::only_shard(&submission.op, &self.families, shards);
            let mut count = |slot: u16| count(&mut self.load, slot, 1);
            match submission.op.bundled().is_some() {
                true => submission
                    .op
                    .hash_slots_among(&self.families)
                    .for_each(|slot| count(slot.number())),
                false => count(slot),
            }
            shard.filter(|_| !bundle::needs_batch(&submission.op))
        };
        let stream = submission.header.stream;
        let Header { may_bundle, is_alone, .. } = submission.header;
        if (is_alone || stream == UNORDERED)
            && let Some(tag) = spanning::substitute_for(&submission.op, routes, shards)
        {
            let next = spanning::anchored(submission.op, self.new_anchor(tag), shards);
            return self.follow(next, submission.header, None);
        }
        if let Some(shard) = only {
            return self.add_part(submission, stream, shard, None);
        }
        let own = spanning::shards_of(&submission.op, &self.families, shards);
        let tag = (may_bundle && is_alone).then(|| routes.sequencer_tag(own, shards)).flatten();
        let anchor = tag.map(|tag| self.new_anchor(tag));
        let rest = match &anchor {
            Some(anchor) => self.join_read(submission, anchor, routes),
            None => Some(submission),
        };
        let Some(Submission { op, header }) = rest else { return };
        let anchor = anchor.filter(|_| header.since >= self.spanning.lacks_sequencer_until);
        if let Some(anchor) = anchor.as_ref().filter(|_| tag == Some(SEQUENCER_TAG))
            && joint_writes::may_join(&op)
            && (spanning::spans_groups(&op, routes, shards) || bundle::needs_batch(&op))
        {
            return self.join_write((Submission { op, header }, anchor.clone()), routes);
        }
        let next = self.spanning.begin(op, anchor, (routes, shards));
        self.follow(next, header, None);
    }

    fn new_anchor(&mut self, tag: [u8; 1]) -> Watched {
        self.last_anchor = self.last_anchor.wrapping_add(1);
        anchor(&tag, self.last_anchor)
    }

    /// Counts an operation of a store that has one shard. Further groups would slow down one that is on several hash slots or in a
    /// pipeline, so all those count as one hot slot.
    fn count_in_whole(&mut self, Submission { op, header }: &Submission<U>) {
        let (slot, only) = spanning::only_shard(op, &self.families, HASH_SLOT_COUNT);
        let is_alone = only.is_some() && header.position == 0;
        let commands = op.bundled().map_or(1, <[Op]>::len);
        count(&mut self.load, if is_alone { slot } else { 0 }, commands);
    }

    /// Takes the operations that have ended.
    pub(crate) fn take_completed(&mut self, now: Duration) -> impl Iterator<Item = Completion<U>> {
        let streams = self.completed.iter().map(|one| one.submission.header.stream);
        self.writes.on_ended(streams, now);
        self.completed.drain(..)
    }

    pub(crate) fn load(&self) -> &[u32] {
        &self.load
    }

    /// Handles a split or a change of the families, after which keys belong to other shards.
    pub(crate) fn on_split(&mut self, routes: &Routes, now: Duration) {
        (self.families, self.shards) = (routes.families.clone(), routes.shards().unwrap_or(1));
        self.split = Some(now + SPLIT_NOTICE);
        self.session.on_split();
        for pending in self.pending.values_mut() {
            pending.shard = spanning::first_shard(&pending.op, &self.families, self.shards);
            pending.scope = BEFORE_SPLIT;
        }
    }

    /// Adds the parts of a round, or completes an operation on several shards.
    fn follow(&mut self, next: Next, header: Header<U>, server: Option<Server>) {
        let (round, parts) = match next {
            Next::Send(round, parts) => (round, parts),
            Next::Finish(op, outcome) => {
                let submission = Submission { op, header };
                return self.completed.push(Completion { submission, outcome, server });
            }
        };
        let stream = if parts.len() == 1 { header.stream } else { UNORDERED };
        let first = self.session.next_serial();
        self.spanning.insert(first, round);
        for op in parts {
            let shard = spanning::first_shard(&op, &self.families, self.shards);
            self.add_part(Submission { op, header: header.clone() }, stream, shard, Some(first));
        }
    }

    fn add_part(
        &mut self,
        Submission { op, header }: Submission<U>,
        stream: Stream,
        shard: ShardId,
        first_part: Option<u64>,
    ) {
        let since = header.since;
        // A later round of an old operation gets its serial after newer operations, so it must not
        // be ordered before them.
        let is_before_split =
            self.split.is_some_and(|end| since < end) && !self.session.has_shards();
        let scope = if is_before_split { BEFORE_SPLIT } else { shard };
        let serial = self.session.open_in(stream, scope, !op.is_read());
        if !op.is_read() {
            self.order.on_write(shard, serial);
        }
        let mut pending = Box::new(Pending {
            asks_size: first_part.is_some() && matches!(op, Op::Fetch { .. }) && !is_glance(&op),
            op,
            shard,
            scope,
            header,
            stream,
            first_part,
            limit: Duration::ZERO,
            retry_at: since,
            expires_at: Duration::MAX,
            is_renewed: false,
            inquiry: None,
            server: None,
            attempts: Attempts::default(),
            timeout: AdaptiveTimeout::default(),
        });
        self.cost += pending.cost();
        self.parts += usize::from(first_part.is_some());
        pending.limit = self.limit();
        self.pending.insert(serial, pending);
        self.fresh.push(serial);
    }

    /// Whether any operation is unsent, or can be unparked.
    pub(crate) fn has_fresh(&self) -> bool {
        let has_joints = self.reads.is_forming() || self.writes.may_be_due();
        !self.fresh.is_empty() || has_joints || self.order.has_advances()
    }

    /// Takes the serials of the unparked and the unsent operations.
    pub(crate) fn take_fresh(&mut self, routes: &Routes, now: Duration) -> Vec<u64> {
        self.close_joint_reads();
        self.close_due_write(routes, now);
        let mut fresh = std::mem::take(&mut self.fresh);
        // A timer or a new configuration may have ended, parked or sent some of these operations.
        let is_unsent = |p: &Pending<U>| p.attempts.count() == 0 && p.retry_at < Duration::MAX;
        fresh.retain(|serial| self.pending.get(serial).is_some_and(|p| is_unsent(p)));
        if self.order.has_advances() {
            fresh.splice(..0, self.release(routes));
        }
        fresh
    }

    /// Sends operations to the groups of their shards, in few messages.
    pub(crate) fn send<A>(
        &mut self,
        serials: &[u64],
        routes: &mut Routes,
        now: Duration,
        sends: &mut Vec<Outbound<U, A>>,
    ) {
        self.send_receipts(routes, now);
        let due = (!self.put_off.is_empty()).then(|| self.hold_back(serials, now));
        let serials = due.as_deref().unwrap_or(serials);
        // Usually there is only one server.
        let mut by_server: Vec<((Server, bool), Vec<Attempt>)> = vec![];
        let (retry, cost) = (self.retry.get(), self.cost as u64);
        for &serial in serials {
            let Some(&Pending { stream, shard, .. }) = self.pending.get(&serial).map(Box::as_ref)
            else {
                continue;
            };
            let predecessor = self.predecessor(serial, routes);
            if self.must_wait(stream, predecessor) {
                self.park(serial);
                continue;
            }
            self.order.unpark((stream, serial));
            let Some(pending) = self.pending.get_mut(&serial) else { continue };
            let is_renewed = std::mem::take(&mut pending.is_renewed);
            if !is_renewed {
                pending.retry_at = now + pending.timeout.time(retry, cost);
            }
            pending.server = routes.find(pending.lane(), shard, now);
            let Some(server) = pending.server else { continue };
            if pending.attempts.is_last_in_doubt() && !is_renewed {
                pending.timeout.grow();
            }
            pending.attempts.on_send();
            let after = if let Predecessor::One(after) = predecessor { after } else { 0 };
            let attempt = Attempt { serial, after, weight: pending.op.weight() };
            pending.inquiry.iter_mut().for_each(|it| it.is_certain = now >= it.certain_from);
            // A message has one expiry.
            let receiver = (server, pending.inquiry.is_some());
            match by_server.iter_mut().find(|(other, _)| *other == receiver) {
                Some((_, attempts)) => attempts.push(attempt),
                None => by_server.push((receiver, vec![attempt])),
            }
        }
        for (((group, node), _), attempts) in by_server {
            for attempts in in_messages(attempts, |attempt| attempt.weight) {
                sends.push(Outbound::Server(group, node, self.message(&attempts)));
            }
        }
    }

    fn message(&mut self, attempts: &[Attempt]) -> ToServer {
        let expires_ms = self.set_expiry(attempts.iter().map(|attempt| attempt.serial));
        let attempts = attempts.iter().map(|attempt| {
            let pending = &self.pending[&attempt.serial];
            (
                pending.attempts.token(attempt.serial)
                    | if pending.asks_size { ASKS_SIZE } else { 0 },
                attempt,
                pending,
            )
        });
        if !self.config.sessions {
            let ops = attempts.map(|(token, _, pending)| (token, pending.op.clone())).collect();
            return ToServer::ServeSessionless { client_id: self.session.client_id(), ops };
        }
        let requests = attempts.map(|(token, &Attempt { serial, after, .. }, pending)| {
            (token, self.session.request_after(pending.scope, serial, after, pending.op.clone()))
        });
        let mut requests: Vec<(u64, Request<Op>)> = requests.collect();
        if is_planted(Bug::PipelineReversed) {
            requests.reverse();
        }
        self.messages_sent += 1;
        ToServer::Serve { number: self.messages_sent, requests, expires_ms }
    }

    /// Records the outcomes that a server's answers prove, and schedules retries for the rest.
    pub(crate) fn on_answers(
        &mut self,
        answers: Answers<Reply>,
        routes: &mut Routes,
        now: Duration,
    ) -> FollowUp {
        let mut next = FollowUp::default();
        let limit = self.limit();
        for (token, answer) in answers {
            let serial = serial_of(token & !ASKS_SIZE);
            let Some(pending) = self.pending.get_mut(&serial) else { continue };
            if let Answer::Done(Reply::Size(bytes)) = answer {
                self.on_size((serial, token), bytes.into(), (routes, now), &mut next);
                continue;
            }
            let (op, age) = (&pending.op, now - pending.header.since);
            let may_detach = || matches!(op, Op::Redis(_)) && op.is_read();
            if matches!(answer, Answer::Done(Reply::UnderWay)) {
                if !may_detach() {
                    pending.retry_at = pending.retry_at.max(now + SILENCE_MAX);
                    let expires_at = pending.expires_at;
                    self.prolong([serial], now + 2 * SILENCE_MAX);
                    if now + RENEWAL >= expires_at
                        && self.pending[&serial].expiry() > expires_at + RENEWAL
                    {
                        self.pending.entry(serial).and_modify(|it| it.is_renewed = true);
                        next.redirects.push(serial);
                    }
                    continue;
                }
                pending.limit = pending.limit.max(age + limit).min(AGE_MAX);
                pending.retry_at = now + 2 * AWAITED_FOR;
                continue;
            }
            let has_other_server = pending.server.is_some_and(|(group, _)| routes.nodes(group) > 1);
            let case =
                AnswerContext { op, age, has_session: self.config.sessions, has_other_server };
            let mut is_detached = false;
            let answer = match answer {
                Answer::Done(reply) if op.reads_slots() => {
                    let (reply, epoch) = reply.without_epoch();
                    if let Some(first) =
                        pending.first_part.filter(|_| !matches!(reply, Reply::Error(_)))
                    {
                        self.spanning.note_epoch(first, epoch);
                    }
                    Answer::Done(translated(op, reply))
                }
                // CLERK-9. A long read has seen an earlier state than its place among the answers says.
                Answer::Done(Reply::Each(mut only)) if only.len() == 1 && may_detach() => {
                    is_detached = !is_planted(Bug::LongReadTakenInOrder);
                    Answer::Done(translated(op, only.remove(0)))
                }
                Answer::Done(reply) => Answer::Done(translated(op, reply)),
                other => other,
            };
            let is_early = matches!(answer, Answer::Early);
            if is_early && let Some(inquiry) = pending.inquiry {
                if inquiry.is_certain && pending.attempts.is_last(token) {
                    let outcome = match pending.op.call() {
                        // Its client goes on waiting.
                        Some(_) => Outcome::Done(Reply::Redis(commands::NOTHING)),
                        None => Outcome::Refused(Refusal::NoQuorum),
                    };
                    self.finish(serial, (outcome, None), (routes, now));
                }
                continue;
            }
            let is_withdrawn =
                matches!(&answer, Answer::Done(Reply::Error(it)) if it.is_withdrawal());
            // CLERK-13. The group works, but more slowly than the deadline allows.
            if (is_early || is_withdrawn) && pending.expires_at < now + EXPIRY_GRACE {
                pending.limit = pending.limit.max((3 * age).min(WAIT_MAX));
            }
            let decision = pending.attempts.on_answer(token, answer, case);
            let has_overtaken = is_early && matches!(decision, Decision::Retry(_));
            if has_overtaken && self.predecessor(serial, routes) != Predecessor::None {
                self.park(serial);
                continue;
            }
            let Some(pending) = self.pending.get_mut(&serial) else { continue };
            if has_overtaken {
                self.put_off.held[usize::from(pending.op.is_read())].insert(serial);
                self.put_off.writes.extend((!pending.op.is_read()).then_some(serial));
            }
            let pause = match decision {
                Decision::Wait => continue,
                Decision::Retry(pause) => pause,
                Decision::Redirect { ask, number, pause } => {
                    routes.hint(pending.shard, ask, now);
                    next.needs_older = next.needs_older.or(routes.search_for(ask, number));
                    next.needs_configuration |= number > routes.number() || ask == GroupId(0);
                    pause
                }
                Decision::Finish(outcome) => {
                    if let Outcome::Done(reply) = &outcome {
                        self.retry.on_answer(age, !pending.attempts.is_last(token));
                        // A replica answers a glance without its majority.
                        if !matches!(reply, Reply::Error(_)) && !is_glance(&pending.op) {
                            routes.hear_of(spanning::shards_of(
                                &pending.op,
                                &self.families,
                                self.shards,
                            ));
                        }
                        routes.confirm_hint(pending.shard, pending.server, now);
                        let answer = pending.server.map(|server| (serial, server, now));
                        let is_covered = |last: &(u64, Server, Duration)| {
                            last.0 < serial && (Some(last.1), last.2) == (pending.server, now)
                        };
                        if !self.answered.last().is_some_and(is_covered) {
                            self.answered.extend(answer);
                        }
                    }
                    if outcome == Outcome::Refused(Refusal::KeysUnavailable) {
                        // Any of its lenders may be down.
                        let groups = spanning::locked_groups(&pending.op, routes, self.shards);
                        let is_lender = |it: &GroupId| pending.server.is_some_and(|by| by.0 != *it);
                        groups.into_keys().filter(is_lender).for_each(|it| routes.suspect(it));
                    }
                    let server =
                        pending.server.filter(|_| pending.attempts.is_sole(token) && !is_detached);
                    self.finish(serial, (outcome, server), (routes, now));
                    continue;
                }
            };
            if pause.is_zero() {
                next.redirects.push(serial);
            } else {
                pending.retry_at = pending.retry_at.min(now + pause);
                next.pause = Some(next.pause.map_or(pause, |other| other.min(pause)));
            }
        }
        self.send_receipts(routes, now);
        next
    }

    /// Asks again for values whose size is known now, unless they are too large.
    fn on_size(
        &mut self,
        (serial, token): (u64, u64),
        bytes: u64,
        (routes, now): (&Routes, Duration),
        next: &mut FollowUp,
    ) {
        let Some(pending) = self.pending.get_mut(&serial).filter(|it| it.attempts.is_last(token))
        else {
            return;
        };
        // The size counts the keys too.
        let values = bytes.saturating_sub(pending.op.weight() as u64);
        if pending.first_part.is_some_and(|first| !self.spanning.accepts(first, values)) {
            return self.finish(serial, (gather::too_many_values(), None), (routes, now));
        }
        pending.asks_size = false;
        pending.attempts.on_refusal(Duration::ZERO);
        next.redirects.push(serial);
    }

    fn finish(
        &mut self,
        serial: u64,
        (outcome, server): (Outcome, Option<Server>),
        (routes, now): (&Routes, Duration),
    ) {
        let Some(pending) = self.remove(serial) else { return };
        let Pending { op, header, stream, first_part, .. } = *pending;
        if let (false, true, Outcome::Done(reply)) = (op.is_read(), self.config.sessions, &outcome)
            && let bytes @ SHORT_BYTES_MAX.. = reply.weight()
        {
            self.put_off.kept_bytes += bytes;
            self.kept
                .insert(serial, (Submission { op: op.clone(), header: header.clone() }, bytes));
        }
        self.order.on_ended(stream);
        let Some(first) = first_part else {
            return self.follow(Next::Finish(op, outcome), header, server);
        };
        if self.writes.has(first) {
            return self.on_joint_write(first, outcome, (routes, now));
        }
        if self.reads.has(first) {
            return self.on_glance(first, outcome, routes);
        }
        let server = server.filter(|_| self.spanning.is_whole(first));
        if let Some(next) =
            self.spanning.take((first, (serial - first) as usize, header.since), outcome, routes)
        {
            self.follow(next, header, server);
        }
    }

    fn remove(&mut self, serial: u64) -> Option<Box<Pending<U>>> {
        let pending = self.pending.remove(&serial)?;
        self.cost -= pending.cost();
        self.parts -= usize::from(pending.first_part.is_some());
        self.session.close(pending.scope, serial);
        self.order.unpark((pending.stream, serial));
        let PutOff { writes, held, .. } = &mut self.put_off;
        held.iter_mut().chain([writes]).for_each(|set| _ = set.remove(&serial));
        Some(pending)
    }
}

/// Whether a key or a value exceeds the store's limit.
pub(crate) fn too_long(op: &Op) -> bool {
    // Fast path: most operations are smaller than the maximum key size.
    if op.weight() <= KEY_BYTES_MAX {
        return false;
    }
    let has_long = op.calls().flat_map(|call| &call.args).any(|arg| arg.len() > VALUE_BYTES_MAX);
    has_long || op.is_too_long() || op.keys().any(|key| key.len() > KEY_BYTES_MAX)
}

/// Adds operations to the wrapping counter of a hash slot.
fn count(load: &mut Vec<u32>, slot: u16, operations: usize) {
    load.resize(HASH_SLOT_COUNT.into(), 0);
    let count = &mut load[usize::from(slot)];
    *count = count.wrapping_add(operations as u32);
}
