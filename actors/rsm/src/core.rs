//! The rules of the rsm: it batches requests, applies the log, and answers clients.

mod installing;
mod reading;

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use bytes::Bytes;
use quorate_persistence::Room;
use quorate_protocol::{
    Core, FeatureLevel, Name, Never, NodeId, Out, WallTime,
    log::{Chosen, Event, Index, Position, Proposal, ProposalId, Request as ToEngine},
    planted_bugs::{Bug, is_planted},
};

use crate::{
    agenda::Agenda,
    batch::{OwnBatch, Read, RequestId, Waiter},
    credit::Credit,
    deferred::Deferred,
    log_time::LogTime,
    machine::{
        Admission, ColdValues, Effects, Input, NodeCapacity, NodeMemory, Policy, ReplicatedMachine,
        Section, Statistics,
    },
    messages::{Changed, Outbox, Outcome, Placing, Request, StateChanged, Status},
    offers::Offers,
    own_batches::OwnBatches,
    reads::WaitingReads,
    wall_clock::WallClock,
};
pub use crate::{
    batch::Batch,
    io::{Inbound, Outbound},
    limits::Limits,
    replica::{ApplyError, BatchResult, InFlight, Ownership, Replica},
};

/// Minimum timeout of a blocking read. The maximum is twice as long.
pub const AWAITED_FOR: Duration = Duration::from_millis(400);

/// A replica whose commands wait for credit for this long is busy. That is well within a deadline.
const UNPAID_MAX: Duration = Duration::from_millis(200);

/// Estimated size of a log entry without its command: id, index, and term or ballot.
const ENTRY_BYTES: u64 = 48;

/// The estimated size of a log entry.
pub(crate) fn entry_bytes(proposal: Option<&Proposal>) -> u64 {
    ENTRY_BYTES + proposal.map_or(0, |proposal| proposal.command.len() as u64)
}

/// The rsm's timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// The batching delay has expired.
    Gathered,
    /// Retry requests that may have been lost.
    Again,
    /// Retry a checkpoint that did not fit on the disk.
    Save,
    /// The state machine's next deadline has arrived.
    Due,
    /// The group may be idle.
    Idle,
    /// Blocking reads have timed out, or the clients of long reads need a notice.
    Awaited,
    /// Check that requests for files and snapshots are still running.
    Files,
}

#[derive(Default)]
struct Counts {
    commands: u64,
    duplicates: u64,
    /// The machine's change count when the watcher was last notified.
    changes: u64,
}

/// An rsm as a pure state machine. `A` is the address of a client.
pub struct RsmCore<M: ReplicatedMachine, A> {
    limits: Limits,
    node: NodeId,
    replica: Replica<M>,
    /// The last position that the engine reported for an applied entry.
    position: Position,
    leader: Option<NodeId>,
    time: LogTime,
    wall: WallClock,
    /// The stamp of new batches.
    stamp_ms: u64,
    /// Requests that are retried until applied.
    own: OwnBatches<M, A>,
    /// The last request that the machine made on its own initiative.
    own_request: Option<RequestId>,
    /// Requests that are offered once and never retried.
    offers: Offers<M, A>,
    reads: WaitingReads<M, A>,
    deferred: Deferred<A>,
    agenda: Agenda,
    pub(crate) credit: Credit,
    /// Since when the next command has waited for credit.
    unpaid_since: Option<Duration>,
    timers: BTreeSet<Timer>,
    counts: Counts,
    /// The commands so far. The core only writes it: another thread sees there that a long step advances.
    pub(crate) executed: Arc<AtomicU64>,
    tracks_changes: bool,
    /// The first index that was committed after the replica began to follow its leader. The
    /// listener gets no changes from earlier entries. The first read barrier supplies the index.
    live_from: Option<Index>,
    is_stopped: bool,
    /// Whether further entries wait in the spool of a peer.
    is_replaying: bool,
    /// Whether this node's journal is short of disk space.
    is_full: bool,
    memory: NodeMemory,
}

impl<M: ReplicatedMachine, A: Clone + PartialEq> RsmCore<M, A> {
    /// Creates an rsm with an empty log. Both epochs must be random, so that a restart never reuses
    /// one.
    pub fn new(limits: Limits, node: NodeId, machine: M, epochs: [u64; 2], now: Duration) -> Self {
        RsmCore {
            limits,
            node,
            replica: Replica::new(machine, limits.supports),
            position: Position::default(),
            leader: None,
            time: LogTime::new(now),
            wall: WallClock::new(now),
            stamp_ms: 0,
            own: OwnBatches::new(node, epochs[0]),
            own_request: None,
            offers: Offers::new(node, epochs[1]),
            reads: WaitingReads::default(),
            deferred: Deferred::default(),
            agenda: Agenda::default(),
            credit: Credit::default(),
            unpaid_since: None,
            timers: BTreeSet::new(),
            counts: Counts::default(),
            executed: Arc::default(),
            tracks_changes: false,
            live_from: None,
            is_stopped: false,
            is_replaying: false,
            is_full: false,
            memory: NodeMemory::default(),
        }
    }

    /// The replicated state.
    pub fn replica(&self) -> &Replica<M> {
        &self.replica
    }

    /// The replicated state and its last known position, for a checkpoint.
    pub(crate) fn state_mut(&mut self) -> (&mut Replica<M>, &Position) {
        (&mut self.replica, &self.position)
    }

    /// Makes reads of cold values wait for [`RsmCore::on_fetched`].
    pub(crate) fn use_cold_tier(&mut self) {
        self.memory.is_on_disk = true;
    }

    /// The machine, if it may have cold values.
    pub(crate) fn cold_values(&mut self) -> Option<&mut dyn ColdValues<M::Command, M::Reply>> {
        self.replica.cold_values().filter(|_| self.memory.is_on_disk)
    }

    /// Charges the machine's memory through `charge`, which returns its capacity. Returns whether that has changed.
    pub(crate) fn update_capacity(
        &mut self,
        charge: impl FnOnce(u64) -> Option<NodeCapacity>,
    ) -> bool {
        let is_on_disk = self.memory.is_on_disk;
        let capacity = (self.replica.cold_values())
            .and_then(|it| charge(if is_on_disk { it.fixed_bytes() } else { it.resident_bytes() }));
        std::mem::replace(&mut self.memory.capacity, capacity) != capacity
    }

    /// The number of writes that were applied.
    pub(crate) fn commands(&self) -> u64 {
        self.counts.commands
    }

    /// Whether commands have long waited for credit.
    pub(crate) fn lacks_credit(&self, now: Duration) -> bool {
        self.unpaid_since.is_some_and(|since| now >= since + UNPAID_MAX)
    }

    /// The credit to announce, if one is due.
    fn credit_news(&self, now: Duration) -> Option<u64> {
        self.credit.news(now).filter(|_| !self.is_stopped)
    }

    pub(crate) fn set_replaying(&mut self, is_replaying: bool) {
        self.is_replaying = is_replaying;
    }

    /// The state machine.
    pub fn machine(&self) -> &M {
        self.replica.machine()
    }

    /// The index of the next entry to apply.
    pub fn next(&self) -> Index {
        self.replica.next()
    }

    /// The last known position. It lags behind the state until the engine reports a newer one.
    pub fn position(&self) -> &Position {
        &self.position
    }

    /// Sets the stamp of the batches that the next step makes.
    pub fn set_stamp(&mut self, stamp_ms: u64) {
        self.stamp_ms = stamp_ms;
    }

    /// Sets the agreed time for the next step. Without the clock of any peer, only a group's sole voter trusts it.
    pub(crate) fn set_wall_time(&mut self, time: WallTime, later_ms: u64, has_peers: bool) {
        let is_alone = || {
            self.position.index > Index(0)
                && self.position.configuration.has_quorum(|it| it.machine() == self.node.machine())
        };
        self.wall.now = (has_peers || is_alone()).then_some(time);
        self.wall.later_ms = later_ms;
    }

    /// Proposes an empty batch, unless a batch is under way.
    pub(crate) fn request_entry(&mut self, out: &mut Out<Self>) {
        if self.own.under_way() == 0 {
            self.agenda.stamp = true;
            self.pump(out);
        }
    }

    /// Proposes a batch for its stamp.
    pub fn request_stamp(&mut self, out: &mut Out<Self>) {
        self.agenda.stamp = !self.is_full;
        out.want_drained();
    }

    /// The group's feature level, as far as the log is applied.
    pub fn level(&self) -> FeatureLevel {
        self.replica.level()
    }

    /// The leader, if one is known.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// Whether the journal is short of disk space.
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// How many commands and reads wait for an answer.
    pub fn waiting(&self) -> usize {
        self.own.waiting() + self.offers.waiting() + self.reads.len() + self.deferred.len()
    }

    /// The status, without the fields about checkpoints.
    pub fn status(&self) -> Status {
        let Statistics { size, figures } = self.machine().statistics();
        Status {
            leader: self.leader.map(|node| node.0),
            applied: self.next().0 - 1,
            commands: self.counts.commands,
            duplicates: self.counts.duplicates,
            waiting: self.waiting() as u64,
            ready: true,
            has_caught_up: self.has_caught_up(),
            size,
            figures: figures.into_iter().map(|(name, figure)| (name.to_string(), figure)).collect(),
            full: self.is_full,
            feature_level: self.level(),
            ..Status::default()
        }
    }

    fn on_submit(
        &mut self,
        requests: Vec<(u64, Request<M::Command>)>,
        (placing, expires_ms): (Placing, u64),
        reply: A,
        out: &mut Out<Self>,
    ) {
        let queued = self.own.queued() + self.offers.waiting();
        let refusal = if self.is_stopped {
            Some(Outcome::Stopped)
        } else if queued + requests.len() > self.limits.waiting_max {
            Some(Outcome::Busy)
        } else {
            None
        };
        if let Some(refusal) = refusal {
            let answers = requests.iter().map(|(token, _)| (*token, refusal.clone())).collect();
            return out.send(Outbound::Answers(reply, answers));
        }
        let since = out.now;
        let mut refused = vec![];
        for (token, mut request) in requests {
            // A command that the local state refuses would probably be refused when applied. Not
            // proposing it guarantees that it has no effect.
            let is_doubtful = match M::Policy::admit(self.machine(), &request.command) {
                Admission::Accepted { .. } => false,
                Admission::Provisional(_) => true,
                Admission::Refused(refusal) => {
                    refused.push((token, Outcome::Done(refusal)));
                    continue;
                }
            };
            // A rejected write is never proposed, so it has no effect. Proposals from other nodes
            // are accepted while they fit.
            let is_read = M::is_read(&request.command);
            if self.is_full && !is_read && !M::Policy::frees_room(&request.command) {
                refused.push((token, Outcome::Full));
                continue;
            }
            if self.lacks_credit(out.now)
                && self.replica.cold_values().is_some_and(|it| it.can_wait(&request.command))
            {
                refused.push((token, Outcome::Busy));
                continue;
            }
            let skips_log = is_read && !self.limits.reads_in_log;
            let waiter = Waiter { token, reply: Some(reply.clone()), since, expires_ms };
            if is_doubtful || self.lacks_level(&request.command).is_some() {
                // This replica may lag. It must pass a read barrier before it can refuse the
                // command.
                self.reads.push(Read { request, waiter });
            } else if skips_log {
                let read = Read { request, waiter };
                match is_planted(Bug::ReadServedLocally) {
                    true => self.reads.push_at_index(self.next(), read),
                    false => self.reads.push(read),
                }
            } else {
                // A batch is bounded by what enters the log.
                M::Policy::abbreviate(self.machine(), &mut request.command);
                match placing {
                    Placing::UntilApplied => self.own.push(request, waiter),
                    Placing::Once => self.offers.push(request, waiter),
                }
            }
        }
        if !refused.is_empty() {
            out.send(Outbound::Answers(reply, refused));
        }
        // Reads pile up while no majority answers. Drop the oldest, whose clients have given up or
        // retried.
        let oldest = self.reads.shed(self.limits.waiting_max).into_iter();
        Self::answer_all(oldest.map(|read| read.waiter), &Outcome::Busy, out);
        if is_planted(Bug::ReadServedLocally) {
            self.answer_reads(false, out);
        }
        out.want_drained();
    }

    /// RSM-8. Returns a refusal if a command may not enter the log yet, because some members cannot
    /// decode it.
    fn lacks_level(&self, command: &M::Command) -> Option<M::Reply> {
        if self.level() >= FeatureLevel::NEWEST {
            return None;
        }
        M::Policy::needs(command)
            .filter(|(level, _)| *level > self.level().max(FeatureLevel::OLDEST))
            .map(|(_, refusal)| refusal)
    }

    /// Proposes queued commands, and requests a barrier for new reads.
    fn pump(&mut self, out: &mut Out<Self>) {
        while self.own.has_room(&self.limits) {
            let due = self.own.batch_deadline(&self.limits);
            let credit = self.credit.available(out.now);
            self.unpaid_since = due.and(credit.err()).and(self.unpaid_since.or(Some(out.now)));
            match due.map(|at| at.max(credit.err().unwrap_or_default())) {
                _ if self.agenda.needs_batch(self.level()) => {}
                _ if self.credit_news(out.now).is_some() => {}
                Some(at) if at <= out.now => {}
                Some(at) => {
                    self.arm(Timer::Gathered, at - out.now, out);
                    break;
                }
                None => break,
            }
            self.propose(credit.ok(), out);
        }
        // Without room, they wait for the group, which may have lost its majority.
        self.unpaid_since.take_if(|_| !self.own.has_room(&self.limits));
        if let Some((requests, waiters)) = self.offers.take(&self.limits) {
            let command =
                self.encode(Batch { once: true, ..Batch::of(requests) }, &waiters, out.now);
            out.send(Outbound::Engine(self.offers.offer(command, waiters)));
        }
        if let Some(seq) = self.reads.next_barrier() {
            out.send(Outbound::Engine(ToEngine::ReadBarrier { id: self.own.in_flight().id(seq) }));
        }
        let is_waiting = self.own.under_way() > 0 || self.reads.last_pending_barrier().is_some();
        if is_waiting && self.arm(Timer::Again, self.limits.propose_again, out) {
            self.own.mark_old();
        }
    }

    fn propose(&mut self, credit: Option<usize>, out: &mut Out<Self>) {
        let (mut requests, waiters) = credit.map_or_else(Default::default, |credit| {
            let batch_bytes_max = self.limits.batch_bytes_max.min(credit);
            self.own.take_next(&Limits { batch_bytes_max, ..self.limits })
        });
        if let Some(oldest) = waiters.first() {
            out.send(Outbound::QueueTime(out.now.saturating_sub(oldest.since)));
        }
        let ids = requests.iter().map(Request::id).collect();
        let foreseen = M::Policy::foresee(self.machine(), requests.iter().map(|it| &it.command));
        if !foreseen.is_empty() {
            M::Policy::omit_acknowledged(self.machine(), &mut requests);
        }
        let Agenda { level, checksum, tick, stamp: _ } = std::mem::take(&mut self.agenda);
        let sets_time_at = tick.then(|| self.next());
        let credit = self.credit_news(out.now);
        let batch = Batch { level, checksum, sets_time_at, credit, ..Batch::of(requests) };
        let command = self.encode(batch, &waiters, out.now);
        let bytes = if waiters.is_empty() { 0 } else { command.len() };
        self.credit.on_proposed(bytes, credit.is_some(), out.now);
        let id = self.own.propose(OwnBatch {
            command: command.clone(),
            requests: ids,
            waiters,
            proposed: out.now,
            old: false,
            former_ids: vec![],
        });
        out.send(Outbound::Engine(ToEngine::Propose(Proposal::new(id, command))));
        self.answer_deferred(foreseen, out);
    }

    /// Answers deferred commands before their replies are in the log.
    pub(crate) fn answer_deferred(
        &mut self,
        foreseen: Vec<(crate::Caller, M::Reply)>,
        out: &mut Out<Self>,
    ) {
        Self::answer(self.deferred.complete(foreseen), out);
    }

    fn encode(&self, mut batch: Batch<M::Command>, waiters: &[Waiter<A>], now: Duration) -> Bytes {
        if self.level().rules().has_wall_clock() {
            let expiries = waiters.iter().map(|waiter| waiter.expires_ms);
            batch.wall =
                self.wall.stamp((self.replica.origin(), self.replica.time_ms()), expiries, now);
        }
        batch.is_disk_full = self.is_full && self.level().rules().asks_all_groups();
        batch.time_ms = self.time.now_ms(now);
        batch.stamp_ms = self.stamp_ms;
        // RSM-8. The entry raises its group before its requests run.
        if !self.level().is_served() {
            batch.level = batch.level.max(FeatureLevel::OLDEST);
        }
        for request in &mut batch.requests {
            M::Policy::abbreviate(self.replica.machine(), &mut request.command);
            M::Policy::enter_log(&mut request.command, self.level().max(batch.level));
        }
        quorate_protocol::encode(&batch)
    }

    fn propose_again(&self, old_only: bool, out: &mut Out<Self>) {
        for (id, batch) in self.own.in_flight().iter().filter(|(_, batch)| batch.old || !old_only) {
            let proposal = Proposal::new(id, batch.command.clone());
            out.send(Outbound::Engine(ToEngine::Propose(proposal)));
        }
        if let Some(seq) = self.reads.last_pending_barrier() {
            let id = self.own.in_flight().id(seq);
            out.send(Outbound::Engine(ToEngine::ReadBarrier { id }));
        }
    }

    /// Proposes the pending batches again, in order, in a new epoch. Sessions prevent their writes
    /// from applying twice.
    fn begin_epoch(&mut self, out: &mut Out<Self>) {
        self.own.renumber(self.own.in_flight().epoch().wrapping_add(1));
        self.reads.reset_barriers();
        self.propose_again(false, out);
        out.want_drained();
    }

    fn on_engine(&mut self, event: Event, out: &mut Out<Self>) {
        match event {
            Event::Chosen { entries, position } => self.on_chosen(entries, position, out),
            Event::Offered { id, at: None } => self.give_up_offer(id, &Outcome::NotPlaced, out),
            Event::Dropped { id } => self.give_up_offer(id, &Outcome::Displaced, out),
            Event::Barrier { id, from } if id.life == self.own.in_flight().epoch() => {
                self.live_from.get_or_insert(from);
                self.reads.on_barrier(id.seq, from);
                self.answer_reads(false, out);
            }
            Event::ProposeAgain => {
                // Each checkpoint of a replay causes this event, and the copies could outgrow the replay. The timer repeats
                // what was really lost.
                if !self.is_replaying {
                    self.propose_again(false, out);
                }
                Self::answer_all(self.offers.abandon(), &Outcome::Displaced, out);
            }
            Event::Role { leader } => {
                self.leader = leader;
                if leader.is_some() {
                    self.find_live_entries(out);
                }
                self.time.on_leader();
                self.keep_time(out);
                out.send(Outbound::Outbox(Outbox {
                    messages: None,
                    is_leader: leader == Some(self.node),
                }));
                return self.notify_watcher(out);
            }
            // An accepted offer stays pending until it is applied or dropped. A barrier from
            // another epoch is stale.
            Event::Offered { .. } | Event::Barrier { .. } => return,
            // These concern checkpoints or membership.
            Event::Behind { .. }
            | Event::Save
            | Event::SubscribeAgain
            | Event::Configured { .. }
            | Event::Testified(_) => return,
        }
        self.pump(out);
    }

    fn on_chosen(&mut self, entries: Vec<Chosen>, position: Position, out: &mut Out<Self>) {
        if let Some(values) = self.replica.cold_values().filter(|_| self.memory.is_on_disk) {
            values.set_leading(self.leader == Some(self.node));
        }
        let (mut bytes, mut has_missed) = (0, false);
        let effects = &mut Effects::default();
        for Chosen { index, proposal } in entries {
            // RSM-1. Later entries belong to the subscription before a restart. They will come again.
            if index != self.next() && !(index > self.next() && is_planted(Bug::GapApplied)) {
                continue;
            }
            bytes += entry_bytes(proposal.as_ref());
            match proposal {
                Some(proposal) => self.apply(index, &proposal, effects, out),
                None => self.replica.pass(index),
            }
            if self.tracks_changes && self.live_from.is_none_or(|from| index < from) {
                has_missed |= self.take_changes(effects).is_some();
            }
        }
        out.send(Outbound::LogBytes(bytes));
        if position.index.next() == self.next() {
            self.position = position;
        }
        if has_missed {
            out.send(Outbound::Changes(Changed(None)));
        }
        if self.tracks_changes
            && let Some(changes) = self.take_changes(effects)
        {
            out.send(Outbound::Changes(Changed(Some(changes))));
        }
        if self.machine().signals().changes != self.counts.changes {
            self.notify_watcher(out);
        }
        self.send_outbox(effects, out);
        self.keep_time(out);
        self.answer_reads(false, out);
        self.take_initiative(effects, out);
    }

    fn take_changes(&mut self, effects: &mut Effects<M>) -> Option<M::Changes> {
        self.replica.notify(Input::Report, effects);
        effects.changes.take()
    }

    fn send_outbox(&mut self, effects: &mut Effects<M>, out: &mut Out<Self>) {
        self.replica.notify(Input::Flush, effects);
        if let messages @ Some(_) = effects.outbox.take() {
            out.send(Outbound::Outbox(Outbox {
                messages,
                is_leader: self.leader == Some(self.node),
            }));
        }
    }

    fn apply(
        &mut self,
        index: Index,
        proposal: &Proposal,
        effects: &mut Effects<M>,
        out: &mut Out<Self>,
    ) {
        let id = proposal.id;
        let is_offered = self.offers.is_offered(id);
        let ownership =
            if is_offered { Ownership::Own } else { self.own.in_flight().ownership(id) };
        let result = self.replica.apply_with(index, proposal, ownership, (effects, &self.executed));
        self.time.learn(self.replica.time_ms(), self.replica.last_requests() == index, out.now);
        self.wall.learn(self.replica.wall_ms(), out.now);
        match result {
            Ok(Some(result)) => {
                out.sends.extend(effects.garbage.take().map(Outbound::Garbage));
                self.on_applied(index, id, result, out);
            }
            // The batch was chosen after its successor, so it will never be applied.
            Ok(None) if is_offered => self.give_up_offer(id, &Outcome::NotPlaced, out),
            // The batch was chosen before its predecessor.
            Ok(None) if ownership != Ownership::Foreign => self.begin_epoch(out),
            Ok(None) => {}
            Err(error) => out.send(Outbound::Failure(error)),
        }
    }

    fn on_applied(
        &mut self,
        index: Index,
        id: ProposalId,
        result: BatchResult<M::Reply>,
        out: &mut Out<Self>,
    ) {
        self.counts.commands += result.writes;
        // While the clocks are tied, the group's time never reaches the later one.
        self.wall.has_counted_downtime |= result.has_stamp
            && self.wall.now.is_some_and(|now| !now.is_exact())
            && self.own.in_flight().ownership(id) != Ownership::Foreign;
        self.counts.duplicates += result.duplicates;
        if let Some(credit) = self.replica.credit().filter(|_| id.node != self.node) {
            self.credit.learn(id.node, credit, out.now);
        }
        if result.wants_checksum {
            out.send(Outbound::Checksum(index, self.machine().snapshot(Section::Whole)));
        }
        let (requests, waiters) = match self.own.take(id) {
            Some(own) => {
                out.send(Outbound::CommitTime(out.now.saturating_sub(own.proposed)));
                (own.requests, own.waiters)
            }
            None => (vec![], self.offers.settle(id).unwrap_or_default()),
        };
        Self::answer(
            self.deferred.sift::<M>(requests, waiters.into_iter().zip(result.outcomes)),
            out,
        );
        Self::answer(self.deferred.complete(result.completed), out);
        // No timer sends these notices, so a replica that is cut off does not keep its clients.
        if let Some(values) = self.replica.cold_values() {
            let notified = self.deferred.take_notified(out.now, || values.long_requests());
            Self::answer_all(notified, &Outcome::Done(values.progress_notice()), out);
        }
    }

    /// Proposes the machine's own commands, one at a time: its announcement, and any other if this node is the leader.
    fn take_initiative(&mut self, effects: &mut Effects<M>, out: &Out<Self>) {
        if !self.level().is_served()
            || self.own_request.is_some_and(|own_request| self.own.is_open(own_request))
        {
            return;
        }
        let members =
            || self.position.configuration.members().into_iter().map(NodeId::machine).collect();
        let values = self.replica.cold_values();
        effects.proposal =
            values.and_then(|it| it.announcement(self.node.machine(), self.memory, &members));
        if effects.proposal.is_none() && self.leader == Some(self.node) {
            // The epoch is random.
            let chance = self.own.in_flight().epoch() ^ self.next().0;
            self.replica.notify(Input::Initiative { chance }, effects);
        }
        let Some(command) = effects.proposal.take() else {
            return;
        };
        // Use a separate client id, and discard the reply.
        let (client_id, serial) =
            (!self.own.in_flight().epoch(), self.own_request.map_or(1, |(_, serial)| serial + 1));
        let request = Request { client_id, serial, acked_below: serial, after: 0, command };
        self.own_request = Some(request.id());
        self.own.push(request, Waiter { token: 0, reply: None, since: out.now, expires_ms: 0 });
    }

    /// Keeps the engine's clock current, and schedules an entry for the machine's next deadline.
    fn keep_time(&mut self, out: &mut Out<Self>) {
        if !self.level().is_served() {
            return;
        }
        let is_leader = self.leader == Some(self.node);
        if is_leader {
            out.sends.extend(
                self.time.update_engine(self.replica.time_ms(), out.now).map(Outbound::Engine),
            );
        }
        let Some(deadline) = self.machine().signals().due else {
            return out.cancel_timer(Timer::Due);
        };
        let corrects =
            self.own.under_way() == 0 && self.time.is_ahead_of(self.replica.time_ms(), out.now);
        let delay = match corrects {
            true => Duration::ZERO,
            false => self.time.delay(deadline, is_leader, self.is_full, out.now),
        };
        out.set_timer(Timer::Due, delay, delay);
    }

    /// A new listener first learns that it has missed earlier changes.
    fn track_changes(&mut self, is_wanted: bool, out: &mut Out<Self>) {
        self.replica.notify(Input::Listener(is_wanted), &mut Effects::default());
        if !std::mem::replace(&mut self.tracks_changes, is_wanted) && is_wanted {
            out.send(Outbound::Changes(Changed(None)));
        }
        // The node repeats its request, so this also replaces a barrier that was lost.
        if is_wanted {
            self.find_live_entries(out);
        }
    }

    fn has_caught_up(&self) -> bool {
        self.leader.is_some() && self.live_from.is_some_and(|from| self.next() >= from)
    }

    /// Whether the barrier that a new leader has caused may be lost.
    pub(crate) fn lacks_barrier(&self) -> bool {
        self.leader.is_some() && self.live_from.is_none()
    }

    /// Requests a read barrier, unless one has completed or is pending.
    pub(crate) fn find_live_entries(&mut self, out: &mut Out<Self>) {
        if self.live_from.is_none() && self.reads.last_pending_barrier().is_none() {
            let id = self.own.in_flight().id(self.reads.unused_barrier());
            out.send(Outbound::Engine(ToEngine::ReadBarrier { id }));
        }
    }

    /// Tells the watcher to look at the state.
    pub fn notify_watcher(&mut self, out: &mut Out<Self>) {
        self.counts.changes = self.machine().signals().changes;
        out.send(Outbound::Watcher(StateChanged { leader: self.leader }));
    }

    fn give_up_offer(&mut self, id: ProposalId, outcome: &Outcome<M::Reply>, out: &mut Out<Self>) {
        Self::answer_all(self.offers.settle(id).unwrap_or_default(), outcome, out);
    }

    fn answer_all(
        waiters: impl IntoIterator<Item = Waiter<A>>,
        outcome: &Outcome<M::Reply>,
        out: &mut Out<Self>,
    ) {
        Self::answer(waiters.into_iter().map(|waiter| (waiter, outcome.clone())), out);
    }

    /// Consecutive outcomes for one client share a message.
    fn answer(outcomes: impl Iterator<Item = (Waiter<A>, Outcome<M::Reply>)>, out: &mut Out<Self>) {
        for (Waiter { token, reply, .. }, outcome) in outcomes {
            let Some(client) = reply else { continue };
            match out.sends.last_mut() {
                Some(Outbound::Answers(last, list)) if *last == client => {
                    list.push((token, outcome))
                }
                _ => out.send(Outbound::Answers(client, vec![(token, outcome)])),
            }
        }
    }

    /// Sets a timer unless it is running. Returns whether it set it.
    fn arm(&mut self, timer: Timer, delay: Duration, out: &mut Out<Self>) -> bool {
        let is_new = self.timers.insert(timer);
        if is_new {
            out.set_timer(timer, delay, delay);
        }
        is_new
    }
}

impl<M: ReplicatedMachine, A: Clone + PartialEq> Core for RsmCore<M, A> {
    type Inbound = Inbound<M, A>;
    type Outbound = Outbound<M, A>;
    type Timer = Timer;
    type Record = Never;

    fn on_message(&mut self, _: Name, message: Inbound<M, A>, out: &mut Out<Self>) {
        match message {
            Inbound::Submit { requests, placing, expires_ms, reply } => {
                self.on_submit(requests, (placing, expires_ms), reply, out)
            }
            Inbound::Engine(event) => self.on_engine(event, out),
            Inbound::Install(state) => self.on_install(*state, out),
            Inbound::Room(room) => {
                self.is_full = room == Room::Full;
                if self.is_full {
                    Self::answer_all(self.own.withdraw(M::Policy::frees_room), &Outcome::Full, out);
                }
            }
            Inbound::CapacityChanged => {
                self.take_initiative(&mut Effects::default(), out);
                out.want_drained();
            }
            Inbound::Raise(level) if level <= self.level() => {}
            Inbound::Raise(level) => {
                self.agenda.level = level;
                self.pump(out);
            }
            Inbound::RequestChecksum => {
                self.agenda.checksum = true;
                out.want_drained();
            }
            Inbound::TrackChanges(is_wanted) => self.track_changes(is_wanted, out),
            Inbound::Stop => {
                self.is_stopped = true;
                let waiters =
                    self.own.release().chain(self.offers.release()).chain(self.reads.release());
                Self::answer_all(waiters.chain(self.deferred.release()), &Outcome::Stopped, out);
            }
        }
    }

    fn on_timer(&mut self, timer: Timer, out: &mut Out<Self>) {
        self.timers.remove(&timer);
        match timer {
            Timer::Gathered => {}
            Timer::Again => self.propose_again(true, out),
            Timer::Due => self.agenda.tick = true,
            Timer::Awaited => self.answer_reads(true, out),
            // The actor sets and handles these.
            Timer::Save | Timer::Idle | Timer::Files => return,
        }
        self.pump(out);
    }

    fn on_drained(&mut self, out: &mut Out<Self>) {
        self.pump(out);
    }

    fn summary(&self) -> String {
        let (applied, level) = (self.position.index, self.replica.level());
        match self.leader {
            Some(leader) => format!("applied through {applied}, level {level}, leader {leader}"),
            None => format!("applied through {applied}, level {level}, no leader"),
        }
    }

    fn invariants(&self) {
        assert!(self.position.index < self.next(), "RSM-1: the position is ahead of the state");
    }
}
