//! Operations on keys of several groups: strict two-phase locking, with each step in a log.
//!
//! Divisible operations take their locks in batches (`sequencer.rs`). For any other, the group of its first key is its *coordinator*. The coordinator borrows the keys
//! from their groups, the *lenders*, and from itself. One lender executes the operation on its own
//! keys and on copies of the others. The executor is the coordinator, unless another group has
//! larger values. The coordinator then answers the client and returns the keys. A large value of any other lender is not
//! copied for commands on that key alone. The lender tries these *remote calls* instead, and commits them when the key returns.
//!
//! ```text
//!   clerk      coordinator                       lender
//!     | -- op -->   | locks its own keys           |
//!     |             | ----------- Lend ----------> | locks the keys, in the order of arrival
//!     |             | <---------- Lent ----------- | with copies
//!     | <- reply -- | executes: the commit point   |
//!     |             | ---------- Return ---------> | stores the changes, unlocks
//!     |             | <-------- Returned --------- |
//! ```
//!
//! Each arrow ends in a log entry of its receiver. The coordinator's state records which messages
//! are unanswered, so any of its replicas can resend them ([`Relay`]). An operation on one group's
//! keys runs at once, unless one of them is lent. In that case it is deferred in the same way, and
//! borrows only from its own group.
//!
//! # Invariants
//! LOANS-1. While a loan holds a key, no other operation reads or changes it, and its shard stays with the group. Held
//!     by `locks::grant` and `transfers-are-serializable`.
//! LOANS-2. An attempt takes effect only if every key that it accessed was locked for it, or was free at the executor.
//!     The coordinator aborts an operation only while no attempt is under way. Held by `coordinator::finish` and
//!     `transfers-are-serializable`.
//! LOANS-3. A loan takes effect once, however often its messages arrive. Held by `lender::on_return` and
//!     `transfers-are-serializable`.
//! LOANS-4. An operation that waits in one group holds no keys in that group or in one with a higher id. This prevents
//!     deadlocks. Held by `coordinator::advance`.
//! LOANS-5. A shard that is about to migrate first stops accepting operations, then loans. It moves once the open ones
//!     have ended. Its waiting operations return to their clerks, so it never waits for another shard. Held by
//!     `moves::give_up`.
//! LOANS-6. A group that serves a shard has the latest users, functions and settings, unless it is locked by a change
//!     to them. Held by `no_group_serves_stale_shared_state_after_an_acknowledged_change` and
//!     `new_group_gets_the_newest_shared_state_despite_late_chunks`.
//! LOANS-7. Remote calls give the same replies when they are committed as when they were tried. Held by
//!     `remote_calls_are_committed_although_their_key_expires_and_its_group_restarts`.
//! LOANS-8. An operation that waits for its turn holds no keys, and another one of its coordinator has a turn. Held by
//!     `coordinator::with`.
//! LOANS-9. An operation on single keys waits for its locks while all groups answer. With values on disk that may take
//!     long, so it yields its keys and its place to a shard that must move, and to an operation on a range. Held by
//!     `shard_moves_although_its_borrowers_wait_in_a_long_queue`, `consistent_snapshot_overtakes_a_long_queue` and
//!     `queued_operation_waits_only_while_all_groups_have_a_majority`.
//! LOANS-10. From feature level 6 on, a lender builds no further long reply for a coordinator that has yet to take one.
//!     It sends long replies to remote calls only to an operation that has a turn for them. Held by
//!     `lender_builds_one_long_reply_at_a_time_also_after_a_restart` and
//!     `operations_that_move_much_take_turns_in_their_order`.
//! LOANS-11. A write that has expired while it waited is not committed. It returns to its clerk, with those that follow it.
//!     Held by `write_on_several_groups_with_an_unknown_outcome_never_overwrites_a_later_one`.
//! LOANS-12. `DBSIZE` and `KEYS` lock a lender for a bounded time, whatever happens to their coordinator. They start again unless
//!     they have held all groups at one moment. Held by `dbsize_whose_coordinator_dies_holds_up_no_other_group` and
//!     `dbsize_and_keys_never_miss_a_key_that_is_renamed`.

mod boarding;
mod claim;
mod consistent_snapshots;
mod coordinator;
mod dispatch;
mod lender;
mod linger;
mod locks;
mod messages;
mod operation;
mod participant;
mod places;
mod relay;
mod sequencer;
mod shared;
mod shares;
mod turn;

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use quorate_protocol::{
    FeatureLevel, GroupId,
    families::Families,
    planted_bugs::{Bug, is_planted},
};
use quorate_redis::{Access, Borrowed};
use quorate_rsm::{Caller, Scopes};
use quorate_shardmaster::ShardId;
use serde::{Deserialize, Serialize};

pub(crate) use self::{
    boarding::Boarding,
    relay::{Deliveries, Relay},
    shared::SharedState,
    shares::Divided,
    turn::Outputs,
};
use self::{
    claim::{Claim, Job, SHARED_SLOT, Span},
    consistent_snapshots::ConsistentSnapshots,
    coordinator::Coordinator,
    lender::Lender,
    messages::Step,
    operation::LoanState,
    participant::Participant,
    sequencer::Sequencer,
    shared::{Sharing, Support},
    turn::Turn,
};
pub use self::{
    messages::{Envelope, LoanMessage, Peer},
    relay::RelayConfig,
    shares::{Division, JoinError, divide, divide_joint, undivided},
};
use crate::{
    Key, Op, Reply, Store, divisible, shards::table::Table, store::Attempt, waiters::Waiters,
};

/// The levels that bring loans, the shared state, numbered databases and batches. Each takes effect once all groups have told
/// each other that they have reached it.
const COMMON_LEVELS: [FeatureLevel; 4] = [LOANS, FeatureLevel(5), NUMBERING, BATCHES];
pub(super) const LOANS: FeatureLevel = FeatureLevel(3);
const NUMBERING: FeatureLevel = FeatureLevel(7);
const BATCHES: FeatureLevel = FeatureLevel(8);

/// The replicated state of a group's loans.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Loans {
    /// Whether all groups have reached the level of loans. It never turns false: a
    /// group that joins later reaches the level within seconds.
    is_enabled: bool,
    /// The groups that are known to have the level. It is cleared once all groups have it.
    able: BTreeSet<GroupId>,
    #[serde(rename = "home")]
    coordinator: Coordinator,
    lender: Lender,
    /// The shards that their new owners have requested, each with the number of the configuration
    /// that moves it.
    closing: BTreeSet<(ShardId, u64)>,
    #[serde(rename = "cuts")]
    pub(crate) consistent_snapshots: ConsistentSnapshots,
    #[serde(default, skip_serializing_if = "Sharing::is_unused")]
    pub(crate) sharing: Sharing,
    #[serde(default, skip_serializing_if = "Batches::is_unused")]
    batches: Batches,
}

/// The roles that require feature level 8. A checkpoint of that level always has the field before them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Batches {
    support: Support,
    sequencer: Sequencer,
    participant: Participant,
    /// They are served whenever a lock ends.
    #[serde(default, skip_serializing_if = "Waiters::is_unused")]
    waiters: Waiters,
}

impl Batches {
    fn is_unused(&self) -> bool {
        self.support == Support::default()
            && self.participant.is_unused()
            && self.waiters.is_unused()
    }
}

/// The parts of a machine that its loans work on.
pub(crate) struct Parts<'a> {
    pub(crate) store: &'a mut Store,
    pub(crate) table: &'a Table,
    pub(crate) scopes: &'a mut Scopes<Reply>,
    pub(crate) outputs: &'a mut Outputs,
}

impl Loans {
    /// Whether operations may span shards.
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Whether all groups share their users, functions and settings.
    pub(crate) fn is_one_store(&self) -> bool {
        self.sharing.is_enabled
    }

    /// Whether an operation borrows the whole store, in order to change its users, functions or settings.
    pub(crate) fn changes_shared_state(&self, op: &Op) -> bool {
        self.is_enabled && self.sharing.is_enabled && op.changes_shared_state()
    }

    /// Whether a checkpoint can leave the state out.
    pub(crate) fn is_unused(&self) -> bool {
        !self.is_enabled
            && self.able.is_empty()
            && self.sharing.is_unused()
            && self.batches.is_unused()
    }

    pub(crate) fn waiters(&self) -> &Waiters {
        &self.batches.waiters
    }

    pub(crate) fn waiters_mut(&mut self) -> &mut Waiters {
        &mut self.batches.waiters
    }

    /// Serves the waiters whose keys are free.
    pub(crate) fn serve_waiters(&mut self, store: &mut Store, table: Option<&Table>) {
        let is_free = |key: &Key| table.is_none_or(|table| self.lender.is_free(key, None, table));
        self.batches.waiters.serve(store, is_free);
    }

    /// Returns the state for a checkpoint that also has `store`.
    pub(crate) fn beside(&self, store: &Store) -> Loans {
        let mut loans = self.clone();
        loans.sharing.highest = store.highest_version();
        loans.lender.frozen_mut().for_each(|frozen| frozen.leave_to(store));
        loans
    }

    /// Completes the state of a checkpoint from that checkpoint's store.
    pub(crate) fn complete_from(&mut self, store: &mut Store) {
        store.set_highest_version(self.sharing.highest.take());
        if !is_planted(Bug::FrozenKeyForgotten) {
            self.lender.frozen_mut().for_each(|frozen| frozen.take_from(store));
        }
    }

    /// Statistics, by name.
    pub(crate) fn figures(&self) -> [(&'static str, u64); 5] {
        let sequencer = &self.batches.sequencer;
        [
            ("deferred_operations", (self.coordinator.len() + sequencer.len()) as u64),
            ("dispatches", sequencer.dispatches()),
            ("borrowed", self.coordinator.loans() as u64),
            ("loans", self.lender.len() as u64),
            ("lent_keys", self.lender.locks().held() as u64),
        ]
    }

    /// Enables each feature once all groups are known to have its level. Sends `Hello` to the
    /// groups whose level is unknown.
    pub(crate) fn greet(&mut self, store: &Store, table: &Table, outputs: &mut Outputs) {
        for level in COMMON_LEVELS {
            let hellos = self.hellos(level, store, table);
            let (is_enabled, able) = self.support_mut(level);
            *is_enabled |= hellos.as_ref().is_some_and(Vec::is_empty);
            if *is_enabled {
                able.clear();
            }
            if let Some(hellos) = hellos {
                outputs.outbox.get_or_insert_default().extend(hellos);
            }
        }
    }

    /// For a level: whether all groups have reached it, and which groups are known to have it so
    /// far.
    fn support_mut(&mut self, level: FeatureLevel) -> (&mut bool, &mut BTreeSet<GroupId>) {
        let Sharing { is_enabled, able, low_costs, .. } = &mut self.sharing;
        match level {
            LOANS => (&mut self.is_enabled, &mut self.able),
            NUMBERING => (&mut low_costs.is_common, &mut low_costs.able),
            BATCHES => (&mut self.batches.support.is_common, &mut self.batches.support.able),
            _ => (is_enabled, able),
        }
    }

    fn hellos(&self, level: FeatureLevel, store: &Store, table: &Table) -> Option<Vec<Envelope>> {
        let (is_enabled, able) = match level {
            LOANS => (self.is_enabled, &self.able),
            NUMBERING => (self.sharing.low_costs.is_common, &self.sharing.low_costs.able),
            BATCHES => (self.batches.support.is_common, &self.batches.support.able),
            _ => (self.sharing.is_enabled, &self.sharing.able),
        };
        let may_enable = !is_enabled && store.level() >= level && table.owners().next().is_some();
        let is_unknown = |peer: &Peer| peer.group != table.group && !able.contains(&peer.group);
        let hello = |peer| {
            Envelope::new(&peer, Step::Hello { are_all_able: false, is_answer: false, level })
        };
        may_enable.then(|| table.groups().filter(is_unknown).map(hello).collect())
    }

    /// The messages that have no answer yet.
    pub(crate) fn unsettled(&self, store: &Store, table: &Table) -> Vec<Envelope> {
        let mut all = self.coordinator.unsettled(table, &self.sharing);
        self.batches.sequencer.unsettled(&table.own(), &Vec::from_iter(table.owners()), &mut all);
        self.batches.participant.unsettled(&table.own(), &self.lender, &mut all);
        all.extend(self.lender.lapsing(&table.own()));
        let hellos = COMMON_LEVELS.into_iter().filter_map(|level| self.hellos(level, store, table));
        all.extend(hellos.flatten());
        all
    }

    /// Whether the shards may split now.
    pub(crate) fn may_split(&self) -> bool {
        self.coordinator.may_split()
    }

    /// Updates the loans after every shard was split into `parts`. `table` has the new shards.
    pub(crate) fn split(&mut self, parts: u16, table: &Table, scopes: &mut Scopes<Reply>) {
        self.coordinator.split(parts, table, scopes);
        let rescope =
            |caller: &mut _, op: &_| coordinator::rescope(caller, op, (parts, table), scopes);
        self.batches.sequencer.rescope(rescope);
    }

    /// Moves the committed operations to the scopes that new families give them, where their retries will arrive.
    pub(crate) fn follow_families(
        &mut self,
        table: &Table,
        scopes: &mut Scopes<Reply>,
        time_ms: u64,
    ) {
        self.batches.sequencer.rescope(|caller, op| {
            let scope = op.keys().next().map_or(caller.scope, |key| table.shard_of(key).0);
            if scope != caller.scope {
                scopes.retract(*caller);
                caller.scope = scope;
                let Caller { client_id, serial, .. } = *caller;
                scopes.get_mut(scope).applied(client_id, serial, 0, Reply::Deferred, time_ms);
            }
        });
    }

    /// The groups that are involved in open loans. Includes `own` while this group has lent keys or
    /// deferred operations.
    pub(crate) fn partners(&self, own: GroupId) -> BTreeSet<GroupId> {
        let Batches { sequencer, participant, .. } = &self.batches;
        let is_busy = self.coordinator.len() + self.coordinator.loans() + self.lender.len() > 0
            || sequencer.len() > 0
            || sequencer.partners().chain(participant.sequencers()).next().is_some();
        let others = self.coordinator.partners().chain(sequencer.partners());
        others.chain(is_busy.then_some(own)).collect()
    }

    /// The groups that borrow from this group, or lend to it.
    pub(crate) fn counterparts(&self) -> impl Iterator<Item = GroupId> {
        let batches =
            self.batches.sequencer.partners().chain(self.batches.participant.sequencers());
        self.coordinator.partners().chain(self.lender.coordinators()).chain(batches)
    }

    /// The deferred requests that may outlast their deadline, because they wait for others or take many attempts.
    pub(crate) fn long_requests(&self) -> Vec<Caller> {
        let mut all = self.coordinator.long_requests(&self.sharing);
        all.extend(self.batches.sequencer.long_requests());
        all
    }

    /// Whether a loan holds this key.
    pub(crate) fn is_lent(&self, key: &Key) -> bool {
        let locks = self.lender.locks();
        !locks.is_empty() && locks.holds(self.sharing.families(), key, None)
    }

    /// Whether another group may have applied an operation that this one has not.
    pub(crate) fn has_writers(&self) -> bool {
        self.lender.has_writers()
    }

    /// Whether an operation that may change the shared state holds it.
    pub(crate) fn is_shared_state_lent(&self) -> bool {
        self.lender.locks().holds_any((SHARED_SLOT, SHARED_SLOT)) && self.has_writers()
    }

    /// Whether the group serves all keys that an operation names, and has lent none of them. The
    /// caller has checked that the group serves the first key.
    pub(crate) fn reaches(&self, op: &Op, table: &Table) -> bool {
        let locks = self.lender.locks();
        let is_blind = locks.is_empty() || op.is_read() && is_planted(Bug::LentKeyRead);
        if let Some(key) = op.key() {
            return is_blind || !locks.holds(&table.families, key, None);
        }
        let is_free =
            |key| table.serves_key(key) && (is_blind || !locks.holds(&table.families, key, None));
        op.keys().all(is_free)
            && !self.changes_shared_state(op)
            && (is_blind || !locks.holds_any((SHARED_SLOT, SHARED_SLOT)))
            && match self.span(op, table) {
                Span::None => true,
                Span::Slots(first, last) => is_blind || !locks.holds_any((first, last)),
                Span::Store | Span::Listed => false,
            }
    }

    /// The span of an operation. A clerk's read of one shard may cover several after a split, but
    /// must not lock the whole store.
    fn span(&self, op: &Op, table: &Table) -> Span {
        let is_local_read = || {
            let slots = || op.hash_slots_among(&table.families).map(|slot| slot.number());
            let shard = |slot: Option<u16>| ShardId::of_slot(slot.unwrap_or(0), table.shards()).0;
            let mut shards = (shard(slots().min())..=shard(slots().max())).map(ShardId);
            self.sharing.is_enabled && op.is_read() && shards.all(|one| table.serves(one).is_ok())
        };
        Span::of(op, || table.is_in_one_shard(op) || is_local_read())
    }

    /// Whether an operation can start now, and need not be deferred.
    pub(crate) fn admits(&self, caller: Caller, op: &Op, table: &Table) -> bool {
        self.reaches(op, table)
            && !(self.batches.support.is_common && Divided::of(op).is_some())
            && (self.coordinator.len() == 0
                || self.coordinator.predecessors(caller, Some(op)) == [None, None])
    }

    /// Executes an admitted operation that may access keys which it does not name.
    ///
    /// # Errors
    /// The operation accessed a key that is lent or in another group, and was undone.
    pub(crate) fn attempt(
        &self,
        op: &Op,
        store: &mut Store,
        table: &Table,
    ) -> Result<Reply, Box<Access>> {
        // Accesses to the operation's own shard need no tracking, unless some of its keys are lent.
        if self.lender.locks().holds_any(store.served().into_inner()) {
            store.serve_nothing();
        }
        let is_free = |key: &Key| table.serves_key(key) && !self.is_lent(key);
        let keeps = |it: &Attempt| !it.access.is_about_all && it.access.keys.keys().all(is_free);
        match store.attempt(op, &Borrowed::default(), keeps) {
            (attempt, true) => Ok(attempt.reply),
            (attempt, false) => Err(Box::new(attempt.access)),
        }
    }

    /// Defers an operation until it has its keys. `access` comes from an attempt that was undone.
    pub(crate) fn defer(
        &mut self,
        caller: Caller,
        op: Op,
        access: Option<&Access>,
        parts: Parts<'_>,
    ) -> Reply {
        if self.batches.support.is_common && divisible::is_for_sequencer(&op) {
            return self.begin_with(caller, parts, |roles, turn| {
                roles.sequencer.begin((caller, op), roles.coordinator, turn)
            });
        }
        let mut claim = Claim::of(&op, self.span(&op, parts.table));
        claim.epoch = parts.table.families.epoch();
        claim.lapses = op.sums_all_keys() && self.sharing.clock.now_us().is_some();
        if self.changes_shared_state(&op) {
            claim.add_shared_state();
        }
        access.into_iter().for_each(|access| claim.extend(&access.keys, access.is_about_all));
        self.begin(caller, Job::Op(Arc::new(op)), claim, parts)
    }

    /// Has all groups capture their state at one moment.
    pub(crate) fn begin_consistent_snapshot(
        &mut self,
        caller: Caller,
        id: u64,
        parts: Parts<'_>,
    ) -> Reply {
        if !self.is_enabled || self.consistent_snapshots.has(id) {
            return Reply::Count(self.is_enabled.into());
        }
        self.begin(
            caller,
            Job::ConsistentSnapshot(id),
            Claim { span: Span::Store, ..Claim::default() },
            parts,
        )
    }

    /// Has all groups adopt the next families at one moment, if they rest at configuration `number`.
    pub(crate) fn begin_regrouping(
        &mut self,
        caller: Caller,
        number: u64,
        next: Arc<Families>,
        parts: Parts<'_>,
    ) -> Reply {
        if !self.is_one_store() || !parts.table.rests_at(number) || !parts.table.may_regroup(&next)
        {
            return Reply::Count(0);
        }
        let claim = Claim { span: Span::Store, pinned: Some(number), ..Claim::default() };
        self.begin(caller, Job::Regroup(next), claim, parts)
    }

    /// Whether a change of the families keeps the group at this configuration.
    pub(crate) fn pins(&self, number: u64) -> bool {
        self.lender.pins(number)
    }

    /// Ends everything that waits for keys, because their hash slots are about to change.
    pub(crate) fn withdraw_all(&mut self, mut parts: Parts<'_>) {
        self.run(&mut parts, |roles, turn| {
            roles.coordinator.withdraw(|_| true, turn);
            roles.sequencer.withdraw(|_| true, turn);
            roles.lender.drop_outdated(turn);
        });
    }

    fn begin(&mut self, caller: Caller, job: Job, claim: Claim, parts: Parts<'_>) -> Reply {
        self.begin_with(caller, parts, |roles, turn| {
            roles.coordinator.begin(caller, job, claim, turn)
        })
    }

    fn begin_with(
        &mut self,
        caller: Caller,
        mut parts: Parts<'_>,
        begin: impl FnOnce(&mut Roles<'_>, &mut Turn<'_>),
    ) -> Reply {
        let before = parts.outputs.completed.len();
        self.run(&mut parts, begin);
        let completed = &mut parts.outputs.completed;
        match completed[before..].iter().rposition(|(other, _)| *other == caller) {
            Some(at) => completed.remove(before + at).1,
            None => Reply::Deferred,
        }
    }

    /// Handles a message from another group, or from this group's relay.
    pub(crate) fn receive(
        &mut self,
        from: &Peer,
        LoanMessage(step): LoanMessage,
        mut parts: Parts<'_>,
    ) -> Reply {
        if let Step::Hello { are_all_able, is_answer, level } = step {
            let (is_enabled, able) = self.support_mut(level);
            able.insert(from.group);
            *is_enabled |= are_all_able;
            self.greet(parts.store, parts.table, &mut Outputs::default());
            let are_all_able = *self.support_mut(level).0;
            let answer = Step::Hello { are_all_able, is_answer: true, level };
            parts
                .outputs
                .outbox
                .get_or_insert_default()
                .extend((!is_answer).then(|| Envelope::new(from, answer)));
        } else if parts.table.shards() > 0 {
            // The sender knows that all groups have the level.
            self.is_enabled = true;
            self.run(&mut parts, |roles, turn| roles.receive(from, step, turn));
        }
        Reply::Count(1)
    }

    /// The operations that these messages will complete, as far as that is certain before they are in the log.
    pub(crate) fn foresee<'a>(
        &self,
        messages: impl Iterator<Item = (&'a Peer, &'a LoanMessage)>,
    ) -> Vec<(Caller, Reply)> {
        self.batches.sequencer.foresee(messages.filter_map(|(from, LoanMessage(step))| {
            if let Step::Report(report) = step { Some((from.group, report)) } else { None }
        }))
    }

    /// Empties the replies in a message that are for the chosen operations. Those then end with unreadable ones.
    pub(crate) fn omit_replies(
        &self,
        (from, LoanMessage(step)): (&Peer, &mut LoanMessage),
        is_chosen: impl Fn(Caller) -> bool,
    ) {
        if let Step::Report(report) = step {
            self.batches.sequencer.omit_replies((from.group, report), is_chosen);
        }
    }

    /// Runs `first`, and then all steps that follow from it within this group.
    fn run(&mut self, parts: &mut Parts<'_>, first: impl FnOnce(&mut Roles<'_>, &mut Turn<'_>)) {
        let Loans { coordinator, lender, closing, consistent_snapshots, sharing, batches, .. } =
            self;
        let Batches { sequencer, participant, waiters, .. } = batches;
        let Parts { store, table, scopes, outputs } = parts;
        let mut turn = Turn {
            store,
            table,
            scopes,
            consistent_snapshots,
            sharing,
            waiters,
            outputs,
            local: VecDeque::new(),
        };
        let (mut roles, own) =
            (Roles { coordinator, lender, sequencer, participant, closing }, table.own());
        first(&mut roles, &mut turn);
        loop {
            match turn.local.pop_front() {
                Some(step) => roles.receive(&own, step, &mut turn),
                None if roles.coordinator.start(&mut turn) => {}
                None if roles.participant.is_due(roles.lender) => {
                    let is_closing = |shard| is_closing(closing, shard);
                    roles.participant.reserve(roles.lender, is_closing, &mut turn);
                }
                None => {
                    roles.sequencer.advance(roles.coordinator, &mut turn);
                    if !roles.coordinator.start(&mut turn) && turn.local.is_empty() {
                        return;
                    }
                }
            }
        }
    }

    /// Whether a shard takes no new operations (LOANS-5).
    pub(crate) fn is_closing(&self, shard: ShardId) -> bool {
        is_closing(&self.closing, shard)
    }

    /// Returns whether a shard can migrate now. If not, marks it as closing, and
    /// [`Loans::take_drained`] reports it later.
    pub(crate) fn close(&mut self, shard: ShardId, number: u64, table: &Table) -> bool {
        // Pushes to their other keys could hold the shard up for ever.
        let is_in_it = |key: &Key| table.shard_of(key) == shard;
        self.batches.waiters.dismiss(|_, op| op.keys().any(is_in_it) && !op.keys().all(is_in_it));
        let is_drained = self.is_drained(shard, table);
        // Time alone may have drained it, by ending a roster.
        _ = if is_drained {
            self.closing.remove(&(shard, number))
        } else {
            self.closing.insert((shard, number))
        };
        is_drained
    }

    /// Withdraws the operations that would hold up a closing shard (LOANS-5).
    pub(crate) fn drain(&mut self, mut parts: Parts<'_>) {
        let is_held_up = |(shard, _): &(ShardId, u64)| self.has_any_in(*shard);
        if self.is_one_store() && self.closing.iter().any(is_held_up) {
            self.run(&mut parts, |Roles { coordinator, sequencer, closing, .. }, turn| {
                coordinator.withdraw(|shard| is_closing(closing, shard), turn);
                sequencer.withdraw(|shard| is_closing(closing, shard), turn);
            });
        }
    }

    /// Keeps long queues from holding up a closing shard (LOANS-9).
    pub(crate) fn clear_queues(&mut self, shard: ShardId, mut parts: Parts<'_>) {
        self.run(&mut parts, |roles, turn| roles.lender.ask_to_yield(Some(shard), turn));
    }

    /// Takes the closing shards that can leave now, with the configurations that move them.
    pub(crate) fn take_drained(&mut self, table: &Table) -> Vec<(ShardId, u64)> {
        let drained =
            self.closing.iter().copied().filter(|(shard, _)| self.is_drained(*shard, table));
        let drained: Vec<(ShardId, u64)> = drained.collect();
        self.closing.retain(|closing| !drained.contains(closing));
        drained
    }

    fn is_drained(&self, shard: ShardId, table: &Table) -> bool {
        let is_lent = self.lender.locks().wants_any(shard.slots(table.shards()).into_inner());
        let has_parcels = self.batches.waiters.has_parcels(|key| table.shard_of(key) == shard);
        !self.has_any_in(shard) && !has_parcels && (!is_lent || is_planted(Bug::LentShardMoves))
    }

    /// Whether an operation is deferred in the scope of this shard.
    pub(crate) fn has_any_in(&self, shard: ShardId) -> bool {
        self.coordinator.has_any_in(shard) || self.batches.sequencer.has_any_in(shard)
    }
}

fn is_closing(closing: &BTreeSet<(ShardId, u64)>, shard: ShardId) -> bool {
    closing.iter().any(|(other, _)| *other == shard)
}

/// The roles of a group.
struct Roles<'a> {
    coordinator: &'a mut Coordinator,
    lender: &'a mut Lender,
    sequencer: &'a mut Sequencer,
    participant: &'a mut Participant,
    closing: &'a BTreeSet<(ShardId, u64)>,
}

impl Roles<'_> {
    fn receive(&mut self, from: &Peer, step: Step, turn: &mut Turn<'_>) {
        let Roles { coordinator, lender, sequencer, participant, closing } = self;
        let group = from.group;
        match step {
            Step::Lend { loan, round, settled_below, claim } => {
                if claim.pinned.is_some() && round == 0 {
                    // A change of the families would withdraw them anyway, and the store must not wait for their queue.
                    coordinator.withdraw(|_| true, turn);
                }
                let is_closed =
                    |shard| is_closing(closing, shard) && !coordinator.has_any_in(shard);
                lender.on_lend(from, (loan, round, settled_below), claim, is_closed, turn);
            }
            Step::Queued { loan, round } => {
                coordinator.on_report((group, loan, round), LoanState::Queued, turn)
            }
            Step::Lent { loan, round, grant } => {
                coordinator.on_report((group, loan, round), LoanState::Held(grant), turn)
            }
            Step::Elsewhere { loan, round, mut owners } => {
                // A group that has left the configuration cannot list its own nodes. Take them from
                // the sender's address.
                let own = owners.iter_mut().filter(|(_, owner)| owner.group == group);
                own.for_each(|(_, owner)| owner.clone_from(from));
                coordinator.on_elsewhere((group, loan, round), owners, turn)
            }
            Step::Execute { loan, attempt, order } => {
                lender.on_execute((group, loan), attempt, &order, turn)
            }
            Step::Executed { loan, attempt, result } => {
                coordinator.on_executed((group, loan, attempt), &result, turn)
            }
            Step::Return { loan, settled_below, effect } => {
                lender.on_return(from, (loan, settled_below), &effect, turn)
            }
            Step::Returned { loan } => coordinator.on_returned(group, loan),
            Step::Resume { operation, detours } => {
                coordinator.on_resume(operation, detours, turn);
                sequencer.on_resume(operation);
            }
            Step::Abort { operation } => {
                coordinator.on_abort(operation, turn);
                sequencer.on_abort(operation, turn);
            }
            Step::Dispatch(dispatch) => participant.on_dispatch(from, &dispatch, lender, turn),
            Step::Report(report) => sequencer.on_report(from, report, turn),
            Step::Stalled { batch } => sequencer.on_stalled(batch),
            Step::Stuck { sequencer, dispatch } => {
                participant.on_stuck((sequencer, dispatch), lender, turn)
            }
            Step::Lapse { coordinator, loan } => lender.on_lapse((coordinator, loan), turn),
            Step::Hello { .. } => {}
        }
    }
}
