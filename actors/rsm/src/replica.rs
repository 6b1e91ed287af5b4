//! The replica's core: applies log entries and numbers the replica's own batches.
//!
//! The rsm's core, disaster recovery and the exactly-once model all use this code.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use quorate_persistence::Image;
use quorate_protocol::{
    FeatureLevel, NodeId,
    log::{Index, Position, Proposal, ProposalId},
    planted_bugs::{Bug, is_planted},
};

use crate::{
    batch::Batch,
    batch_sources::Origins,
    machine::{
        Admission, At, Caller, ColdValues, Context, Effects, Input, Plan, Policy, ReplicatedMachine,
    },
    messages::{Outcome, Request},
    reply_budget::ReplyBudget,
    sessions::{EXPIRY_MS, RecentScopes, STALE_MS, Scopes, Verdict},
    wall_clock::{Origin, WallStamp},
};

/// The replicated state: a function of the log below [`Replica::next`].
#[derive(Clone, Debug)]
pub struct Replica<M: ReplicatedMachine> {
    machine: M,
    scopes: Scopes<M::Reply>,
    /// Shared with a checkpoint that is being written.
    origins: Arc<Origins>,
    time_ms: u64,
    /// `None` until a batch has brought the wall time.
    origin: Option<Origin>,
    level: FeatureLevel,
    next: Index,
    /// The highest feature level that this replica may apply.
    level_max: FeatureLevel,
    /// Entries that were missing. Only a log that is recovered after a disaster has any.
    holes: u64,
    /// The last entry that this replica has applied with requests, or with another origin. It is not replicated.
    last_requests: Index,
    /// The credit that the last batch announced. It is not replicated.
    credit: Option<u64>,
    /// Speeds up the search for a predecessor. It is not replicated.
    recent: RecentScopes,
    /// The replies to the present entry's writes.
    written: ReplyBudget,
    /// Those to its reads, which may differ between replicas.
    read: ReplyBudget,
}

/// A replica's complete state at one log position.
pub struct Restored<M: ReplicatedMachine> {
    pub(crate) machine: M,
    pub(crate) scopes: Scopes<M::Reply>,
    pub(crate) origins: Arc<Origins>,
    pub(crate) time_ms: u64,
    pub(crate) origin: Option<Origin>,
    pub(crate) position: Position,
    /// The images that it was read from.
    pub(crate) images: Vec<Image>,
    /// The feature level of the group.
    pub(crate) level: FeatureLevel,
}

/// How a replica is related to a batch. This changes the outcomes that it reports, never the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ownership {
    /// No client waits for the batch here.
    Foreign,
    /// This replica has proposed it.
    Own,
    /// This replica has also proposed it in an earlier epoch. That proposal may be applied before or after this one.
    Renumbered,
}

impl Ownership {
    /// A refusal guarantees that a request has no effect. A renumbered batch was proposed twice,
    /// and the other proposal may still be applied, so its clerk must retry instead.
    fn refuse<R>(self, refusal: Outcome<R>) -> Outcome<R> {
        if self == Ownership::Renumbered { Outcome::Displaced } else { refusal }
    }
}

/// The result of a batch that was applied.
#[derive(Debug)]
pub struct BatchResult<R> {
    /// One for each request; none for a foreign batch.
    pub outcomes: Vec<Outcome<R>>,
    /// The deferred commands of any replica that the batch has completed.
    pub completed: Vec<(Caller, R)>,
    /// How many writes took effect.
    pub writes: u64,
    /// The number of duplicate writes that were skipped.
    pub duplicates: u64,
    /// The batch asks for a checksum of the state.
    pub wants_checksum: bool,
    /// The batch has brought the wall time.
    pub has_stamp: bool,
}

/// Whether a request comes in time.
#[derive(Clone, Copy)]
enum Timing {
    /// It may take effect until this wall time; 0 for ever.
    Valid(u64),
    /// RSM-13.
    Expired,
    /// The sessions of its batch may have expired.
    Stale,
}

/// Why a replica cannot continue. It must stop, or it would differ from the others.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// This version cannot decode an entry as a batch.
    #[error(
        "the command at index {index} cannot be read ({cause}); was it proposed by another version of quorate?"
    )]
    Unreadable {
        /// The entry.
        index: Index,
        /// The decoder's error.
        cause: String,
    },
    /// The group has a feature level that this version lacks.
    #[error(
        "the group is at feature level {level}, and this version of quorate supports levels up to {level_max}: \
        start the node with a newer version"
    )]
    LevelTooHigh {
        /// The group's level.
        level: FeatureLevel,
        /// The highest level of this version.
        level_max: FeatureLevel,
    },
}

/// RSM-8: whether a replica may take part in a group of this level.
pub(crate) fn check_level(level: FeatureLevel, level_max: FeatureLevel) -> Result<(), ApplyError> {
    if level > level_max { Err(ApplyError::LevelTooHigh { level, level_max }) } else { Ok(()) }
}

impl<M: ReplicatedMachine> Replica<M> {
    /// The state before the first entry.
    pub fn new(machine: M, level_max: FeatureLevel) -> Self {
        let (scopes, origins, level) = (Scopes::default(), Arc::default(), FeatureLevel::FIRST);
        let (time_ms, next, last_requests) = (0, Index(1), Index(0));
        Replica {
            machine,
            scopes,
            origins,
            time_ms,
            origin: None,
            level,
            next,
            level_max,
            holes: 0,
            last_requests,
            credit: None,
            recent: RecentScopes::default(),
            written: ReplyBudget::default(),
            read: ReplyBudget::default(),
        }
    }

    /// The state of a checkpoint.
    pub(crate) fn restore(
        restored: Restored<M>,
        level_max: FeatureLevel,
        effects: &mut Effects<M>,
    ) -> Self {
        let Restored { mut machine, scopes, origins, time_ms, origin, position, level, .. } =
            restored;
        machine.on_input(Input::Level(level), effects);
        let origins = if is_planted(Bug::OriginsNotRestored) { Arc::default() } else { origins };
        let next = position.index.next();
        Replica {
            scopes,
            origins,
            time_ms,
            origin,
            level,
            next,
            ..Replica::new(machine, level_max)
        }
    }

    /// The state machine.
    pub fn machine(&self) -> &M {
        &self.machine
    }

    pub(crate) fn into_machine(self) -> M {
        self.machine
    }

    /// Gives the machine an input that does not come from the log, and so leaves its state alone.
    pub(crate) fn notify(&mut self, input: Input, effects: &mut Effects<M>) {
        self.machine.on_input(input, effects);
    }

    pub(crate) fn revise(&mut self, plan: &mut Plan) {
        self.machine.revise(plan);
    }

    pub(crate) fn cold_values(&mut self) -> Option<&mut dyn ColdValues<M::Command, M::Reply>> {
        self.machine.cold_values()
    }

    /// The sessions of all clients.
    pub fn scopes(&self) -> &Scopes<M::Reply> {
        &self.scopes
    }

    pub(crate) fn origins(&self) -> &Arc<Origins> {
        &self.origins
    }

    /// The number of the last applied batch of a node's epoch; 0 for none.
    pub fn last_seq(&self, node: NodeId, epoch: u64) -> u64 {
        self.origins.last_seq(node, epoch)
    }

    /// The index of the next entry.
    pub fn next(&self) -> Index {
        self.next
    }

    pub(crate) fn time_ms(&self) -> u64 {
        self.time_ms
    }

    pub(crate) fn origin(&self) -> Option<Origin> {
        self.origin
    }

    /// The wall time of the last entry, once a batch has brought it.
    pub(crate) fn wall_ms(&self) -> Option<u64> {
        self.origin.map(|origin| origin.wall_ms(self.time_ms))
    }

    pub(crate) fn level(&self) -> FeatureLevel {
        self.level
    }

    pub(crate) fn last_requests(&self) -> Index {
        self.last_requests
    }

    pub(crate) fn credit(&self) -> Option<u64> {
        self.credit
    }

    pub(crate) fn holes(&self) -> u64 {
        self.holes
    }

    /// Skips an entry that has no batch. It must not be below [`Replica::next`].
    pub(crate) fn pass(&mut self, index: Index) {
        self.holes += index.0 - self.next.0;
        self.next = index.next();
    }

    /// Applies an entry that is not below [`Replica::next`]. Returns `None` if its batch is a
    /// duplicate or out of order (RSM-4).
    ///
    /// After a hole in the log, batches and writes are applied even if their predecessors are
    /// missing. Keeping acknowledged writes matters more than an order that is already broken.
    ///
    /// # Errors
    /// The replica cannot apply the entry and must stop.
    pub fn apply(
        &mut self,
        index: Index,
        proposal: &Proposal,
        ownership: Ownership,
    ) -> Result<Option<BatchResult<M::Reply>>, ApplyError> {
        self.apply_with(index, proposal, ownership, (&mut Effects::default(), &Arc::default()))
    }

    /// Like [`Replica::apply`], but keeps the machine's effects, and counts each request as it ends.
    pub(crate) fn apply_with(
        &mut self,
        index: Index,
        proposal: &Proposal,
        ownership: Ownership,
        (effects, executed): (&mut Effects<M>, &Arc<AtomicU64>),
    ) -> Result<Option<BatchResult<M::Reply>>, ApplyError> {
        self.pass(index);
        let batch: Batch<M::Command> = quorate_protocol::decode(&proposal.command)
            .map_err(|error| ApplyError::Unreadable { index, cause: error.to_string() })?;
        let entry_ms = if self.level.rules().leader_stamps_entries() {
            proposal.time_ms
        } else {
            batch.time_ms
        };
        let counted_ms = if batch.sets_time_at == Some(index) { batch.time_ms } else { 0 };
        self.time_ms = self.time_ms.max(entry_ms).max(counted_ms);
        if let Some(stamp) = &batch.wall {
            let (former, measured_ms) = (self.origin, self.time_ms.max(batch.time_ms));
            (self.origin, self.time_ms) = stamp.follow((former, self.time_ms), batch.time_ms);
            // RSM-2 must hold with wrong wall clocks, so a downtime that only they show ends no session.
            if self.time_ms > measured_ms {
                self.scopes.postpone(self.time_ms - measured_ms);
            }
            // An older measurement must not add what the origin has just taken.
            if self.origin.map(|it| it.wall_ms(self.time_ms))
                != former.map(|it| it.wall_ms(self.time_ms))
            {
                self.last_requests = index;
            }
        }
        let wall_ms = self.wall_ms();
        if let Some(wall_ms) = wall_ms {
            self.machine.on_input(Input::WallTime(wall_ms), effects);
        }
        let at = At { index, time_ms: self.time_ms };
        self.machine.on_input(Input::Time(at), effects);
        let may_skip = batch.once || self.holes > 0;
        if !Arc::make_mut(&mut self.origins).admit(proposal.id, may_skip, at.time_ms) {
            return Ok(None);
        }
        if batch.level > self.level {
            check_level(batch.level, self.level_max)?;
            self.level = batch.level;
            self.machine.on_input(Input::Level(batch.level), effects);
        }
        if !batch.requests.is_empty() {
            self.last_requests = index;
        }
        self.credit = batch.credit;
        self.machine.on_input(Input::DiskFull(batch.is_disk_full), effects);
        (self.written, self.read) = Default::default();
        let is_own = ownership != Ownership::Foreign;
        let outcomes = Vec::with_capacity(if is_own { batch.requests.len() } else { 0 });
        let mut result = BatchResult {
            outcomes,
            completed: vec![],
            writes: 0,
            duplicates: 0,
            wants_checksum: batch.checksum,
            has_stamp: batch.wall.is_some(),
        };
        // A proposer that has just restarted has an old log time.
        let is_stale = batch.time_ms.saturating_add(STALE_MS) < at.time_ms
            && (batch.wall.as_ref().zip(wall_ms))
                .is_none_or(|(it, now_ms)| it.made.latest_ms.saturating_add(STALE_MS) < now_ms);
        let mut expiries = batch.wall.iter().flat_map(WallStamp::each_expiry);
        M::Policy::prefetch(&self.machine, batch.requests.iter().map(|request| &request.command));
        quorate_protocol::pulse::count_in(executed);
        for request in batch.requests {
            let expires_ms =
                expiries.next().filter(|_| !is_planted(Bug::ExpiredWriteApplied)).unwrap_or(0);
            let has_expired = |now_ms| batch.wall.is_none() || (1..now_ms).contains(&expires_ms);
            let timing = match wall_ms {
                Some(now_ms) if has_expired(now_ms) && M::Policy::may_expire(&request.command) => {
                    Timing::Expired
                }
                _ if is_stale => Timing::Stale,
                Some(_) => Timing::Valid(expires_ms),
                None => Timing::Valid(0),
            };
            let outcome = self.execute(at, request, timing, ownership, &mut result, effects);
            executed.fetch_add(1, Relaxed);
            if is_own {
                result.outcomes.push(outcome);
            }
        }
        self.machine.on_input(Input::BatchApplied, effects);
        result.completed = std::mem::take(&mut effects.completed);
        Ok(Some(result))
    }

    /// Executes one request at most once (RSM-2), and not before its predecessor (RSM-7).
    fn execute(
        &mut self,
        at: At,
        request: Request<M::Command>,
        timing: Timing,
        ownership: Ownership,
        result: &mut BatchResult<M::Reply>,
        effects: &mut Effects<M>,
    ) -> Outcome<M::Reply> {
        let Request { client_id, serial, acked_below, after, command } = request;
        let Replica { machine, scopes, level, recent, written, read, .. } = self;
        let weigher = M::Policy::reply_weigher(&command);
        let (is_read, has_expired) = (M::is_read(&command), matches!(timing, Timing::Expired));
        if is_read && has_expired {
            return Outcome::Early;
        }
        if is_read && !M::Policy::must_defer(machine, &command) {
            // It may change the state, so it runs in any case.
            let reply = M::Policy::read_in_log(machine, at, &command);
            if read.puts_off::<M>(&command) {
                return Outcome::Early;
            }
            read.count(weigher, &reply);
            return Outcome::Done(reply);
        }
        let scope = match M::Policy::admit(machine, &command) {
            Admission::Accepted { scope } => scope,
            Admission::Refused(refusal) | Admission::Provisional(refusal) => {
                return ownership.refuse(Outcome::Done(refusal));
            }
        };
        if let Timing::Stale = timing {
            return Outcome::Forgotten;
        }
        let session = scopes.get(scope).and_then(|sessions| sessions.of(client_id));
        let verdict = match session {
            Some(session) if !is_planted(Bug::DuplicatesApplied) => session.check(serial),
            _ => Verdict::Apply,
        };
        // The predecessor may belong to another scope. In that case it must have completed.
        let is_done_elsewhere = || {
            let mut replies = scopes.replies_to(client_id, after, recent.guess(client_id, after));
            level.rules().orders_across_scopes()
                && replies.any(|reply| !M::Policy::is_deferred(reply))
        };
        let is_early = after > 0
            && self.holes == 0
            && session.is_none_or(|session| !session.has(after))
            && !is_done_elsewhere()
            || level.rules().bounds_replies() && written.puts_off::<M>(&command)
            || !M::Policy::can_expand(machine, &command)
            || has_expired;
        result.duplicates += u64::from(!matches!(verdict, Verdict::Apply));
        let caller = Caller { scope, client_id, serial, after };
        let outcome = match verdict {
            Verdict::Apply if is_early && is_planted(Bug::RenumberedBatchRefused) => Outcome::Early,
            Verdict::Apply if is_early => ownership.refuse(Outcome::Early),
            Verdict::Apply => {
                let reply = machine.apply(command, Context::new(at, caller, scopes, effects));
                written.count(weigher, &reply);
                scopes.get_mut(scope).applied(
                    client_id,
                    serial,
                    acked_below,
                    reply.clone(),
                    at.time_ms,
                );
                recent.note(client_id, serial, scope);
                result.writes += 1;
                Outcome::Done(reply)
            }
            Verdict::Replay(reply) => Outcome::Done(reply),
            Verdict::Forgotten => Outcome::Forgotten,
        };
        if let (Outcome::Done(reply), Timing::Valid(expires_ms @ 1..)) = (&outcome, timing)
            && !is_read
            && M::Policy::is_deferred(reply)
        {
            machine.on_input(Input::Expiry(caller, expires_ms), effects);
        }
        outcome
    }

    /// Looks up the outcomes of a local batch that an installed snapshot already contains.
    pub(crate) fn look_up(
        &self,
        batch: Batch<M::Command>,
        ownership: Ownership,
    ) -> Vec<Outcome<M::Reply>> {
        // A write that took effect is in its session until that expires. A batch that was offered once may have been skipped.
        let age_ms = self.time_ms.saturating_sub(batch.time_ms);
        let is_recorded = !batch.once && age_ms < EXPIRY_MS;
        let outcome = |Request { client_id, serial, command, .. }| {
            if M::is_read(&command) {
                return match M::Policy::must_defer(&self.machine, &command) {
                    true => Outcome::Early,
                    false => Outcome::Done(self.machine.query(&command)),
                };
            }
            // The shard has moved away with its sessions, possibly after the write.
            let Admission::Accepted { scope } = M::Policy::admit(&self.machine, &command) else {
                return Outcome::Displaced;
            };
            let sessions = self.scopes.get(scope);
            match sessions.map(|sessions| sessions.check(client_id, serial)) {
                Some(Verdict::Replay(reply)) => Outcome::Done(reply),
                // The write was refused at its index, because the shard was elsewhere. The shard
                // has since returned.
                Some(Verdict::Apply) | None if is_recorded => ownership.refuse(Outcome::Early),
                _ => Outcome::Forgotten,
            }
        };
        batch.requests.into_iter().map(outcome).collect()
    }
}

/// The batches that a replica has proposed and not yet applied, numbered in order within an epoch (RSM-4).
#[derive(Clone, Debug)]
pub struct InFlight<B> {
    node: NodeId,
    epoch: u64,
    last_seq: u64,
    /// Batches up to this number were proposed in an earlier epoch too.
    renumbered: u64,
    batches: BTreeMap<u64, B>,
}

impl<B> InFlight<B> {
    /// No batches yet. The node must never have used this epoch.
    pub fn new(node: NodeId, epoch: u64) -> Self {
        InFlight { node, epoch, last_seq: 0, renumbered: 0, batches: BTreeMap::new() }
    }

    /// The id of a batch or a read barrier in the current epoch.
    pub fn id(&self, seq: u64) -> ProposalId {
        ProposalId { node: self.node, life: self.epoch, seq }
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Adds a batch, and returns the id under which to propose it.
    pub fn push(&mut self, batch: B) -> ProposalId {
        self.last_seq += 1;
        self.batches.insert(self.last_seq, batch);
        self.id(self.last_seq)
    }

    /// The batches in their order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (ProposalId, &B)> {
        self.batches.iter().map(|(seq, batch)| (self.id(*seq), batch))
    }

    pub(crate) fn batches_mut(&mut self) -> impl Iterator<Item = &mut B> {
        self.batches.values_mut()
    }

    /// Whether a proposal is one of these batches.
    pub fn ownership(&self, id: ProposalId) -> Ownership {
        match id == self.id(id.seq) && self.batches.contains_key(&id.seq) {
            false => Ownership::Foreign,
            true if id.seq <= self.renumbered => Ownership::Renumbered,
            true => Ownership::Own,
        }
    }

    /// Removes a batch that was applied; `None` if it is foreign.
    pub fn remove(&mut self, id: ProposalId) -> Option<B> {
        (id == self.id(id.seq)).then(|| self.batches.remove(&id.seq))?
    }

    /// Renumbers the batches in a new epoch. This is needed when the log may have skipped one.
    pub fn renumber(&mut self, epoch: u64) {
        self.batches = (1..).zip(std::mem::take(&mut self.batches).into_values()).collect();
        self.last_seq = self.batches.len() as u64;
        (self.epoch, self.renumbered) = (epoch, self.last_seq);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::{Decoder, Section, Writer, decode_whole};

    /// Command 0 is a read. Its reply, and that to command 7, have 5 MiB.
    struct LongReplies;

    impl ReplicatedMachine for LongReplies {
        type Command = u8;
        type Reply = ();
        type Outbox = ();
        type Changes = ();
        type Policy = Self;

        fn is_read(command: &u8) -> bool {
            *command == 0
        }

        fn apply(&mut self, _: u8, _: Context<'_, Self>) {}

        fn query(&self, _: &u8) {}

        fn snapshot(&self, _: Section) -> Writer {
            Writer::of(bytes::Bytes::new())
        }

        fn restore() -> Box<dyn Decoder<Self>> {
            decode_whole(|_| Ok(LongReplies))
        }
    }

    impl Policy<Self> for LongReplies {
        fn reply_weigher(command: &u8) -> Option<fn(&()) -> usize> {
            matches!(command, 0 | 7).then_some(|()| 5 << 20)
        }
    }

    #[test]
    fn batch_raises_the_level_as_far_as_it_is_supported_and_never_lowers_it() {
        let mut replica = Replica::new(LongReplies, FeatureLevel(3));
        let levels = [(1, 2), (2, 1), (3, 4)].map(|(seq, level)| {
            let batch = Batch::<u8> { level: FeatureLevel(level), ..Batch::of(vec![]) };
            let id = ProposalId { node: NodeId(1), life: 5, seq };
            let proposal = Proposal::new(id, quorate_protocol::encode(&batch));
            (replica.apply(Index(seq), &proposal, Ownership::Own).is_ok(), replica.level().0)
        });
        assert_eq!(levels, [(true, 2), (true, 2), (false, 2)]);
    }

    #[test]
    fn entry_puts_commands_off_behind_long_replies_on_every_replica_but_only_from_its_level() {
        // Returns the places of the commands that are put off, and the number of writes.
        let apply = |level, ownership| {
            let request = |(serial, command)| Request {
                client_id: 7,
                serial,
                acked_below: 0,
                after: 0,
                command,
            };
            let requests = Vec::from_iter((1..).zip([0_u8, 0, 0, 7, 7, 7, 5]).map(request));
            let mut replica = Replica::new(LongReplies, FeatureLevel::NEWEST);
            [1, 2].map(|seq| {
                let batch = Batch { level, ..Batch::of(requests.clone()) };
                let id = ProposalId { node: NodeId(1), life: 5, seq };
                let proposal = Proposal::new(id, quorate_protocol::encode(&batch));
                let result = replica.apply(Index(seq), &proposal, ownership).unwrap().unwrap();
                let early = (0..).zip(result.outcomes).filter(|(_, it)| *it == Outcome::Early);
                (Vec::from_iter(early.map(|(place, _)| place)), result.writes)
            })
        };
        let (old, new) = (FeatureLevel(5), FeatureLevel(6));
        assert_eq!(apply(new, Ownership::Own), [(vec![2, 5], 3), (vec![2], 1)]);
        assert_eq!(apply(new, Ownership::Foreign), [(vec![], 3), (vec![], 1)]);
        assert_eq!(apply(old, Ownership::Own), [(vec![2], 4), (vec![2], 0)]);
    }
}
