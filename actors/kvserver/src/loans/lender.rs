//! The lender role of a group: it locks keys, sends copies, may execute the operation, and stores
//! the changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_protocol::{
    GroupId,
    planted_bugs::{Bug, is_planted},
};
use quorate_redis::{Borrowed, Copier, Frozen, Listed};
use quorate_rsm::REPLY_BYTES_MAX;
use quorate_shardmaster::ShardId;
use serde::{Deserialize, Serialize};

use super::{
    claim::{Claim, Job, Span},
    locks::{Locks, Ticket},
    messages::{Effect, Envelope, Execution, Grant, Needs, Order, Peer, Step},
    places::Places,
    shared::SharedState,
    turn::Turn,
};
use crate::{
    Copies, Key, KvError, Need, OPERATION_BYTES_MAX, Op, Reply,
    limits::{LISTED_KEYS_MAX, READ_LOAN_MS},
    long_replies::may_have_long_reply,
    shards::table::Table,
    store::Attempt,
};

/// A group whose keys and values are no longer on average sends the values along with such a list.
const SHORT_PAIR_BYTES: u64 = 64;
/// Up to this attempt, a key that is not borrowed counts as absent, which is the better guess for most scripts.
const PLAIN_ATTEMPTS: u32 = 6;

/// A loan's coordinator, and the number that the coordinator gave it.
pub(super) type LoanId = (GroupId, u64);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Loan {
    #[serde(rename = "home")]
    coordinator: Peer,
    round: u32,
    claim: Arc<Claim>,
    state: State,
    /// The last attempt that this group has executed.
    executed: Option<(u32, Arc<Execution>)>,
    /// The keys of the claim's remote calls, while the loan is held.
    #[serde(default, skip_serializing_if = "Frozen::is_empty")]
    frozen: Frozen,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum State {
    Queued(Ticket),
    /// The copies were made at this log time.
    Held(Ticket, u64),
    /// This group has committed the operation. It keeps the result until the coordinator has it.
    Committed,
}

/// The loans of one coordinator that have ended. A late message about one of them has no effect (LOANS-3).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Settled {
    below: u64,
    above: BTreeSet<u64>,
}

impl Settled {
    fn raise(&mut self, below: u64) {
        if below > self.below {
            (self.below, self.above) = (below, self.above.split_off(&below));
        }
    }

    fn has(&self, loan: u64) -> bool {
        loan < self.below || self.above.contains(&loan)
    }
}

/// The loans that a group has granted or queued.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Lender {
    loans: BTreeMap<LoanId, Loan>,
    locks: Locks<LoanId>,
    settled: BTreeMap<GroupId, Settled>,
    /// The attempts that wait until their coordinators have taken long replies (LOANS-10).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    put_off: Vec<(LoanId, u32, Arc<Order>)>,
}

impl Lender {
    pub(super) fn locks(&self) -> &Locks<LoanId> {
        &self.locks
    }

    pub(super) fn len(&self) -> usize {
        self.loans.len()
    }

    /// Whether some keys are locked for an operation that may change them.
    pub(super) fn has_writers(&self) -> bool {
        self.locks
            .holders()
            .any(|id| self.loans.get(&id).is_none_or(|loan| !loan.claim.only_searches))
    }

    pub(super) fn coordinators(&self) -> impl Iterator<Item = GroupId> {
        self.loans.keys().map(|(group, _)| *group)
    }

    pub(super) fn frozen_mut(&mut self) -> impl Iterator<Item = &mut Frozen> {
        self.loans.values_mut().map(|loan| &mut loan.frozen)
    }

    /// Whether a loan keeps the group at this configuration.
    pub(super) fn pins(&self, number: u64) -> bool {
        let mut held = self.loans.values().filter(|loan| matches!(loan.state, State::Held(..)));
        held.any(|loan| loan.claim.pinned == Some(number))
            && !is_planted(Bug::FamilyGathersMovingKeys)
    }

    /// Drops the waiting loans of former families. Their coordinators withdraw the operations.
    pub(super) fn drop_outdated(&mut self, turn: &mut Turn<'_>) {
        let is_outdated = |(_, loan): &(&LoanId, &Loan)| {
            matches!(loan.state, State::Queued(_))
                && loan.claim.differs_from(turn.sharing.families())
        };
        let outdated = self.loans.iter().filter(is_outdated).map(|(id, loan)| (*id, loan.state));
        for (id, state) in Vec::from_iter(outdated) {
            self.loans.remove(&id);
            self.unlock(state, turn);
        }
    }

    /// LOANS-9. Asks the operations that hold or await keys of a shard to yield. `None` means all shards.
    pub(super) fn ask_to_yield(&self, shard: Option<ShardId>, turn: &mut Turn<'_>) {
        if !turn.sharing.has_long_queues() {
            return;
        }
        let table = turn.table;
        let owners = Vec::from_iter(shard.map(|shard| (shard, table.server_of(shard))));
        let is_wanted = |key: &Key| shard.is_none_or(|shard| table.shard_of(key) == shard);
        for id in self.locks.owners() {
            let Some(Loan { coordinator, round, claim, .. }) = self.loans.get(&id) else {
                continue;
            };
            if claim.span == Span::None && claim.keys.keys().any(is_wanted) {
                let step = Step::Elsewhere { loan: id.1, round: *round, owners: owners.clone() };
                turn.send(coordinator, step);
            }
        }
    }

    /// The timeouts of the loans that end by themselves.
    pub(super) fn lapsing(&self, own: &Peer) -> impl Iterator<Item = Envelope> {
        let lapses = |(id, loan): &(&LoanId, &Loan)| {
            loan.claim.lapses && id.0 != own.group && matches!(loan.state, State::Held(..))
        };
        let ids = self.loans.iter().filter(lapses).map(|(id, _)| *id);
        ids.map(|(coordinator, loan)| Envelope::new(own, Step::Lapse { coordinator, loan }))
    }

    /// LOANS-12.
    pub(super) fn on_lapse(&mut self, id: LoanId, turn: &mut Turn<'_>) {
        if let Some(Loan { state: state @ State::Held(_, since), .. }) = self.loans.get(&id)
            && turn.store.time_ms() >= since + READ_LOAN_MS
        {
            let state = *state;
            self.loans.remove(&id);
            self.settled.entry(id.0).or_default().above.insert(id.1);
            self.unlock(state, turn);
        }
    }

    /// `is_closed` says whether a shard takes no new loans, because it is about to move.
    pub(super) fn on_lend(
        &mut self,
        coordinator: &Peer,
        (loan, round, settled_below): (u64, u32, u64),
        claim: Arc<Claim>,
        is_closed: impl Fn(ShardId) -> bool,
        turn: &mut Turn<'_>,
    ) {
        let (id, settled) =
            ((coordinator.group, loan), self.settled.entry(coordinator.group).or_default());
        settled.raise(settled_below);
        let former = self.loans.get(&id);
        if settled.has(loan) || former.is_some_and(|former| former.round > round) {
            return;
        }
        if former.is_some_and(|former| former.round == round) {
            return self.report(id, true, turn);
        }
        if claim.differs_from(turn.sharing.families()) {
            return turn.send(coordinator, Step::Elsewhere { loan, round, owners: vec![] });
        }
        let is_new = |key: &&_| former.is_none_or(|former| !former.claim.keys.contains_key(*key));
        let keys = claim.keys.keys().filter(is_new).filter(|_| claim.span < Span::Store);
        let shards: BTreeSet<ShardId> = keys.map(|key| turn.table.shard_of(key)).collect();
        let refuses = |shard: &ShardId| turn.table.serves(*shard).is_err() || is_closed(*shard);
        let owner = |shard: ShardId| (shard, turn.table.server_of(shard));
        let owners: Vec<(ShardId, Peer)> = shards.into_iter().filter(refuses).map(owner).collect();
        if !owners.is_empty() {
            return turn.send(coordinator, Step::Elsewhere { loan, round, owners });
        }
        let mut former = self.loans.remove(&id);
        let (ticket, is_granted) = self.lock(id, former.as_mut(), &claim, turn);
        let (executed, frozen) = former.map(|it| (it.executed, it.frozen)).unwrap_or_default();
        let overtakes = !is_granted && claim.span > Span::None && self.locks.ranges() == 1;
        // The same clocks give the same replies, such as a stream id after which a script has named further keys.
        let frozen = if frozen.is_for(&claim.calls) { frozen } else { Frozen::default() };
        let (coordinator, state) = (coordinator.clone(), State::Queued(ticket));
        self.loans.insert(id, Loan { coordinator, round, claim, state, executed, frozen });
        match is_granted {
            true => self.on_granted(id, turn),
            false => self.report(id, false, turn),
        }
        if overtakes {
            self.ask_to_yield(None, turn);
        }
    }

    /// LOANS-4. A loan that must wait for more keys first releases the keys that it holds.
    fn lock(
        &mut self,
        id: LoanId,
        former: Option<&mut Loan>,
        claim: &Claim,
        turn: &mut Turn<'_>,
    ) -> (Ticket, bool) {
        let keys = || claim.keys.keys().filter(|_| claim.span < Span::Store);
        if let Some(former) = former {
            if let State::Held(ticket, _) = former.state
                && former.claim.slots() == claim.slots()
                && self.locks.extend(ticket, &turn.table.families, keys())
            {
                return (ticket, true);
            }
            // Other operations may change the keys now.
            former.frozen = Frozen::default();
            self.unlock(former.state, turn);
        }
        self.locks.request(id, &turn.table.families, keys(), claim.slots())
    }

    fn unlock(&mut self, state: State, turn: &mut Turn<'_>) {
        if let State::Queued(ticket) | State::Held(ticket, _) = state {
            self.release(ticket, turn);
        }
    }

    /// Queues a sequencer's reservation among the loans. No loan has the number 0.
    pub(super) fn reserve(&mut self, sequencer: GroupId, places: Arc<Places>) -> Ticket {
        self.locks.reserve((sequencer, 0), places)
    }

    /// Whether a key is served here, and held by nobody but `ticket`.
    pub(super) fn is_free(&self, key: &Key, ticket: Option<Ticket>, table: &Table) -> bool {
        table.serves_key(key) && !self.locks.holds(&table.families, key, ticket)
    }

    /// Ends a lock. The waiters of its keys come before the next one.
    pub(super) fn release(&mut self, ticket: Ticket, turn: &mut Turn<'_>) {
        turn.waiters.serve(turn.store, |key| self.is_free(key, Some(ticket), turn.table));
        self.locks.release(ticket).into_iter().for_each(|id| self.on_granted(id, turn));
    }

    fn on_granted(&mut self, id: LoanId, turn: &mut Turn<'_>) {
        let Some(loan) = self.loans.get_mut(&id) else { return };
        if let State::Queued(ticket) = loan.state
            && !loan.claim.differs_from(turn.sharing.families())
        {
            turn.store.expire_keys(loan.claim.keys.keys(), loan.claim.unix_us);
            loan.state = State::Held(ticket, turn.store.time_ms());
            if loan.frozen.is_empty() {
                loan.frozen = turn.store.freeze(&loan.claim.calls);
            }
            self.report(id, false, turn);
        }
    }

    /// Tells the coordinator the state of a loan.
    fn report(&self, id: LoanId, is_repeated: bool, turn: &mut Turn<'_>) {
        let Loan { coordinator, round, claim, state, frozen, .. } = &self.loans[&id];
        let (loan, round) = (id.1, *round);
        let (is_remote, bytes_max) =
            (id.0 != turn.table.group, turn.sharing.storage.loan_bytes_max());
        let step = match state {
            State::Queued(_) => Step::Queued { loan, round },
            // A replay may have many short requests for large copies. The coordinator asks again if it still needs one.
            State::Held(..)
                if is_remote
                    && (turn.outputs.is_muted || turn.outputs.lent_bytes > 2 * bytes_max) =>
            {
                return;
            }
            State::Held(_, since) => {
                let grant = grant(claim, (*since, frozen), turn);
                let counted =
                    grant.copies.as_ref().filter(|_| is_remote && bytes_max < OPERATION_BYTES_MAX);
                turn.outputs.lent_bytes += counted.map_or(0, |copies| copies.weight());
                Step::Lent { loan, round, grant }
            }
            State::Committed => return,
        };
        turn.answer(coordinator, step, is_repeated);
    }

    /// Whether another group has yet to take replies that exceed its share. Each has its own, since it may be down.
    fn awaits_receipt(&self, coordinator: GroupId, turn: &Turn<'_>) -> bool {
        let loans = self.loans.range((coordinator, 0)..=(coordinator, u64::MAX));
        let bytes = loans.map(|(_, loan)| match loan.executed.as_ref().map(|it| &*it.1) {
            Some(Execution::Done { reply, .. }) => reply.weight(),
            _ => 0,
        });
        coordinator != turn.table.group && bytes.sum::<usize>() > REPLY_BYTES_MAX / 8
    }

    pub(super) fn on_execute(
        &mut self,
        id: LoanId,
        attempt: u32,
        order: &Arc<Order>,
        turn: &mut Turn<'_>,
    ) {
        let is_new = self.loans.get(&id).is_some_and(|loan| matches!(loan.state, State::Held(..)));
        if is_new
            && turn.store.rules().bounds_replies()
            && order.job.op().is_some_and(may_have_long_reply)
            && self.awaits_receipt(id.0, turn)
        {
            let is_known = self.put_off.iter().any(|it| (it.0, it.1) == (id, attempt));
            return self.put_off.extend((!is_known).then(|| (id, attempt, order.clone())));
        }
        let Some(loan) = self.loans.get_mut(&id) else { return };
        let state = loan.state;
        let (result, is_repeated) = match (&loan.executed, state) {
            (Some((last, result)), _) if *last == attempt => (result.clone(), true),
            (Some((last, _)), _) if *last > attempt => return,
            (_, State::Held(ticket, _)) => {
                let is_remote = id.0 != turn.table.group;
                let held = (&self.locks, ticket, &*loan.claim);
                (Arc::new(execute((order, attempt), held, is_remote, turn)), false)
            }
            _ => return,
        };
        loan.executed = Some((attempt, result.clone()));
        let commits = !is_repeated && matches!(*result, Execution::Done { .. });
        turn.answer(&loan.coordinator, Step::Executed { loan: id.1, attempt, result }, is_repeated);
        if commits {
            loan.state = State::Committed;
            self.unlock(state, turn);
        }
    }

    pub(super) fn on_return(
        &mut self,
        coordinator: &Peer,
        (loan, settled_below): (u64, u64),
        effect: &Effect,
        turn: &mut Turn<'_>,
    ) {
        let settled = self.settled.entry(coordinator.group).or_default();
        settled.raise(settled_below);
        let is_repeated = settled.has(loan) || !settled.above.insert(loan);
        debug_assert!(settled.has(loan), "LOANS-3: a late message could reopen loan {loan}");
        let ended = self.loans.remove(&(coordinator.group, loan));
        let (state, frozen) = ended.map(|loan| (Some(loan.state), loan.frozen)).unwrap_or_default();
        match state {
            Some(State::Held(_, since)) => take_back(effect, (since, &frozen), turn),
            None if is_planted(Bug::KeyReturnedTwice) => take_back(effect, (0, &frozen), turn),
            _ => {}
        }
        turn.answer(coordinator, Step::Returned { loan }, is_repeated);
        state.into_iter().for_each(|state| self.unlock(state, turn));
        for (id, attempt, order) in std::mem::take(&mut self.put_off) {
            self.on_execute(id, attempt, &order, turn);
        }
    }
}

/// Copies the claimed keys, with deadlines relative to log time `since`, and tries the remote calls.
fn grant(claim: &Claim, (since, frozen): (u64, &Frozen), turn: &Turn<'_>) -> Grant {
    let (store, table, is_for_all) = (&*turn.store, turn.table, claim.span >= Span::Store);
    let shards: Vec<ShardId> = if is_for_all { table.served().collect() } else { vec![] };
    let slots = || shards.iter().map(|shard| shard.slots(table.shards()));
    let mut copier = Copier::new(store, since);
    let is_listed = claim.span == Span::Listed;
    // Short values cost little more than their names, and save a script that reads them a second round.
    let are_short = turn.sharing.is_enabled && store.bytes() <= store.len() * SHORT_PAIR_BYTES;
    let unnamed = if are_short { Need::Small } else { Need::Version };
    if !is_listed {
        copier.limit(turn.sharing.storage.loan_bytes_max());
    }
    if !is_listed || claim.stretches.is_some() {
        store.prefetch(claim.keys.keys());
        let served = claim.keys.iter().filter(|(key, _)| table.serves_key(key));
        served.for_each(|(key, need)| copier.add(key, None, *need));
    }
    let fits = match &claim.stretches {
        _ if !is_listed => true,
        Some(stretches) => {
            let shards = Vec::from_iter(slots().map(|slots| slots.into_inner()));
            copier.add_stretches(stretches, &shards, (unnamed, LISTED_KEYS_MAX))
        }
        None if slots().map(|slots| store.load(slots).0).sum::<u64>() > LISTED_KEYS_MAX => false,
        None => {
            let need = |key: &[u8]| claim.keys.get(key).copied().unwrap_or(unnamed);
            slots().for_each(|slots| copier.add_all(slots, need));
            true
        }
    };
    if turn.sharing.is_enabled {
        copier.add_deletions(claim.keys.keys().filter(|key| table.serves_key(key)));
    }
    if claim.has_shared_state {
        copier.add_highest_version();
    }
    copier.add_replies(&claim.calls, frozen);
    let rests = claim.pinned.is_none_or(|number| table.rests_at(number));
    let mut copies = copier.finish().filter(|_| fits && rests).map(Arc::new);
    let withheld = copies.take_if(|it| (1..it.weight() as u64).contains(&claim.grant_bytes_max));
    let neighbours = if is_for_all { table.partners() } else { vec![] };
    Grant {
        copies,
        is_full: store.is_full(),
        is_disk_full: turn.outputs.is_disk_full,
        shards,
        neighbours,
        splits: table.configuration.splits,
        withheld_bytes: withheld.map_or(0, |it| it.weight() as u64),
    }
}

/// Executes an operation. This is its commit point, unless it needed a key that was not available
/// (LOANS-2).
fn execute(
    (order, attempt): (&Order, u32),
    (locks, ticket, claim): (&Locks<LoanId>, Ticket, &Claim),
    is_remote: bool,
    turn: &mut Turn<'_>,
) -> Execution {
    let done = |reply| Execution::Done {
        reply,
        changes: Copies::default(),
        moves_deadlines: false,
        shared: None,
    };
    if let Job::Regroup(next) = &order.job {
        let rests = claim.pinned.is_some_and(|number| turn.table.rests_at(number));
        if !rests
            || *turn.sharing.families() != turn.table.families
            || !turn.table.may_regroup(next)
        {
            return Execution::TooLarge;
        }
    }
    let op: &Op = match order.job.op() {
        Some(op) if !order.job.runs_everywhere() => op,
        _ => return done(run_on_own_keys(&order.job, turn)),
    };
    if turn.store.is_full() && op.may_grow_at(turn.store.level()) {
        return done(Reply::Error(KvError::OutOfMemory));
    }
    let before = claim.has_shared_state.then(|| turn.sharing.state(turn.store));
    if let Some(reply) = before.as_ref().and_then(|_| turn.sharing.repeat(op)) {
        return done(reply);
    }
    let table = turn.table;
    let foreign_if = |is_wanted: bool| {
        let shards = table.all().filter(|shard| is_wanted && table.serves(*shard).is_err());
        shards.map(|shard| shard.slots(table.shards())).collect()
    };
    let may_call = turn.sharing.is_enabled && claim.span == Span::None && !order.is_listed;
    let bytes_max = turn.sharing.storage.loan_bytes_max();
    let listed = match (order.is_listed, &claim.stretches) {
        (false, _) => Listed::Named,
        (true, None) => Listed::All,
        (true, Some(_)) if claim.has_shared_state => Listed::StretchesAndSharedState,
        (true, Some(_)) => Listed::Stretches,
    };
    let borrowed = Borrowed::new(&order.copies, foreign_if(order.is_listed), bytes_max as u64)
        .with_remote_calls(may_call)
        .with_lookahead(foreign_if(attempt > PLAIN_ATTEMPTS))
        .with_listing(listed)
        .with_deletions(turn.sharing.is_enabled);
    let is_complete = |Attempt { access, .. }: &Attempt| {
        let is_in_reach = |key| match table.serves_key(key) {
            true => {
                !locks.holds(&table.families, key, Some(ticket)) || is_planted(Bug::KeyLentTwice)
            }
            false => listed == Listed::All || is_planted(Bug::CommitWithoutLender),
        };
        let has_all =
            (order.is_listed || !access.is_about_all) && access.lacking_stretches().is_none();
        has_all && !access.lacks_values() && access.not_borrowed().all(is_in_reach)
    };
    let shared_bytes = before.as_ref().map_or(0, |before| before.weight() + op.weight());
    // The reply to a single command is bounded. That of a transaction must still reach its clerk.
    let is_reply_bounded =
        !turn.sharing.is_enabled || op.call().is_some() || order.copies.is_empty();
    let fits = |Attempt { reply, changes, .. }: &Attempt| {
        let others = shared_bytes + if is_remote { reply.weight() } else { 0 };
        changes.as_ref().is_some_and(|changes| changes.weight() + others <= bytes_max)
            && (is_reply_bounded || reply.weight() <= OPERATION_BYTES_MAX)
    };
    // Most scripts need one further attempt at most, and that one reads the present time.
    let is_first = attempt == 1;
    turn.store.serve_nothing();
    let (attempt, is_kept) = turn.store.attempt(op, &borrowed, |it| is_complete(it) && fits(it));
    let is_too_large = !is_kept && is_complete(&attempt);
    let Attempt { reply, access, changes, .. } = attempt;
    let shared = before.and_then(|before| settle(&before, (op, &reply), is_kept, turn));
    match changes.filter(|_| is_kept) {
        Some(changes) => {
            Execution::Done { reply, changes, moves_deadlines: access.moves_deadlines, shared }
        }
        None => {
            let (mut calls, is_about_all) = (access.remote_calls(), access.is_about_all);
            if is_first {
                calls.release_clock();
            }
            let stretches = access.lacking_stretches().cloned();
            let needs = Needs { keys: access.keys, is_about_all, calls, stretches };
            match is_too_large || needs.weight() > OPERATION_BYTES_MAX {
                true => Execution::TooLarge,
                false => Execution::Incomplete(needs),
            }
        }
    }
}

/// Commits or undoes what an attempt has done to the shared state. Returns the state for the other groups.
fn settle(
    before: &SharedState,
    (op, reply): (&Op, &Reply),
    is_kept: bool,
    turn: &mut Turn<'_>,
) -> Option<SharedState> {
    if !is_kept {
        before.write_to(turn.store);
        return None;
    }
    let changed = turn.sharing.changed(before, turn.store);
    turn.sharing.commit(op, reply, changed.as_ref());
    changed
}

fn take_back(effect: &Effect, (lent_ms, frozen): (u64, &Frozen), turn: &mut Turn<'_>) {
    // A time to live keeps running while its key is lent. A time to live that was moved from
    // another group's key counts from now, because that key may have been copied later.
    let since = if effect.moves_deadlines { turn.store.time_ms() } else { lent_ms };
    let table = turn.table;
    let serves = |slot| table.serves(ShardId::of_slot(slot, table.shards())).is_ok();
    turn.store.take_back(&effect.changes, (since, frozen), serves);
    if let Some(state) = &effect.shared {
        turn.sharing.adopt(state, turn.store);
    }
    if let Some(job) = &effect.job {
        run_on_own_keys(job, turn);
    }
}

fn run_on_own_keys(job: &Job, turn: &mut Turn<'_>) -> Reply {
    let call = match job {
        Job::Op(op) => op.call(),
        Job::ConsistentSnapshot(id) => {
            turn.consistent_snapshots.take(*id, turn.store, turn.table);
            None
        }
        Job::Regroup(next) => {
            // A group without shards may have missed a change. It gets the families with its next shard.
            if turn.table.served().next().is_some() && next.is_valid() {
                turn.sharing.set_families(next.clone());
            }
            None
        }
    };
    let slots = turn.table.served().map(|shard| shard.slots(turn.table.shards()).into_inner());
    // Skip shards that arrived after the loan. Their former group has already run the command.
    let is_lent = |(slot, _): &(u16, u16)| {
        !turn.store.rules().is_one_store()
            || call.is_some_and(|call| {
                call.slots.iter().any(|(first, last)| (first..=last).contains(&slot))
            })
    };
    let slots: Vec<(u16, u16)> = slots.filter(is_lent).collect();
    // An empty list of hash slots would mean all slots.
    match call.filter(|_| !slots.is_empty()) {
        Some(call) => turn.store.apply(&Op::Redis(crate::RedisCall { slots, ..call.clone() })),
        None => Reply::Count(1),
    }
}
