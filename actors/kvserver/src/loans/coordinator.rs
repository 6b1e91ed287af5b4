//! The coordinator role of a group: it borrows an operation's keys, has the operation executed, and
//! returns the keys.

mod admission;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_protocol::{
    GroupId,
    planted_bugs::{Bug, is_planted},
};
use quorate_rsm::{Caller, Scopes};
use quorate_shardmaster::ShardId;
use serde::{Deserialize, Serialize};

use super::{
    claim::{Claim, Job, Span},
    messages::{Effect, Envelope, Execution, Peer, Step},
    operation::{Loan, LoanState, Operation, Phase},
    shared::Sharing,
    turn::Turn,
};
use crate::{
    DISK_FULL, KvError, OPERATION_BYTES_MAX, Op, Reply, Value,
    divisible::has_anchor,
    limits::{DEFERRED_BYTES_MAX, DEFERRED_MAX, REPEATED_RETURNS_MAX},
    shards::table::Table,
};

/// After this many detours, an operation yields only to a moving shard. So operations on all keys cannot starve it.
const YIELDS_MAX: u32 = 8;

/// A loan that its lender may still hold.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Unsettled {
    /// It belongs to this operation.
    InUse(u64),
    /// The coordinator resends `Return` until the lender confirms it.
    Returning(Peer, Arc<Effect>),
}

/// The deferred operations of a group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Coordinator {
    last_number: u64,
    operations: BTreeMap<u64, Operation>,
    bytes: usize,
    /// The operations by scope, client and serial.
    by_request: BTreeMap<(u16, u64, u64), u64>,
    /// The last operation of each client that has a session of its own, by scope and client.
    by_session: BTreeMap<(u16, u64), u64>,
    /// By lender and number.
    loans: BTreeMap<GroupId, BTreeMap<u64, Unsettled>>,
    /// The operations that have reserved bytes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    large: BTreeSet<u64>,
    /// Operations whose predecessors have just ended, or whose turn has come. It is empty between entries.
    #[serde(skip)]
    startable: Vec<u64>,
}

fn session_of(job: &Job) -> Option<(u64, u64)> {
    job.op().and_then(Op::session)
}

/// LOANS-11 and LOANS-12. Returns the reply that sends an operation back, if it has expired.
fn expired(operation: &Operation, turn: &Turn<'_>) -> Option<Reply> {
    let withdrawal = Reply::Error(KvError::withdrawn_by(turn.table.group));
    let clock = &turn.sharing.clock;
    (clock.has_expired(operation.caller)
        || operation.may_have_lapsed(turn.table.group, clock.now_us()))
    .then_some(withdrawal)
}

/// Moves a request to the scope of its first key, after every shard was split into `parts`.
pub(super) fn rescope(
    caller: &mut Caller,
    op: &Op,
    (parts, table): (u16, &Table),
    scopes: &mut Scopes<Reply>,
) {
    if caller.scope < table.shards() / parts {
        let slot = op.hash_slots_among(&table.families).next().map_or(0, |slot| slot.number());
        let own = ShardId::of_slot(slot, table.shards()).0;
        // A copy in another scope would mark the request as done, so the client's next write could overtake it.
        let others = (caller.scope * parts..(caller.scope + 1) * parts).filter(|s| *s != own);
        others.for_each(|scope| scopes.retract(Caller { scope, ..*caller }));
        caller.scope = own;
    }
}

impl Coordinator {
    pub(super) fn len(&self) -> usize {
        self.operations.len()
    }

    /// The number of loans that a lender may still hold for this group.
    pub(super) fn loans(&self) -> usize {
        self.loans.values().map(BTreeMap::len).sum()
    }

    pub(super) fn has(&self, number: u64) -> bool {
        self.operations.contains_key(&number)
    }

    /// Whether an operation is deferred in the scope of this shard.
    pub(super) fn has_any_in(&self, shard: ShardId) -> bool {
        let first = self.by_request.range((shard.0, 0, 0)..).next();
        first.is_some_and(|((scope, ..), _)| *scope == shard.0)
    }

    /// Whether the shards may split now.
    pub(super) fn may_split(&self) -> bool {
        !self.operations.values().any(Operation::locks_range)
    }

    /// Moves each operation to the scope of its first key, after every shard was split into `parts`.
    pub(super) fn split(&mut self, parts: u16, table: &Table, scopes: &mut Scopes<Reply>) {
        self.by_request.clear();
        self.by_session.clear();
        for (number, operation) in &mut self.operations {
            operation.split_routes(parts);
            let caller = &mut operation.caller;
            operation
                .job
                .op()
                .into_iter()
                .for_each(|op| rescope(caller, op, (parts, table), scopes));
            self.by_request.insert((caller.scope, caller.client_id, caller.serial), *number);
            let session = session_of(&operation.job);
            self.by_session.extend(session.map(|(id, _)| ((caller.scope, id), *number)));
        }
    }

    /// The groups that this coordinator has loans from, or may still ask.
    pub(super) fn partners(&self) -> impl Iterator<Item = GroupId> {
        let lenders = self.loans.iter().filter(|(_, loans)| !loans.is_empty());
        let asked = self.operations.values().flat_map(Operation::partners);
        lenders.map(|(group, _)| *group).chain(asked)
    }

    /// The deferred operations that a request must follow: the write before it, and an earlier request of its session.
    pub(super) fn predecessors(&self, caller: Caller, op: Option<&Op>) -> [Option<u64>; 2] {
        let before = self.by_request.get(&(caller.scope, caller.client_id, caller.after));
        let session = op.and_then(Op::session).map(|(client_id, _)| (caller.scope, client_id));
        let earlier = session.and_then(|session| self.by_session.get(&session));
        let follows = caller.after > 0 && !is_planted(Bug::DeferredWriteOvertaken);
        [before.filter(|_| follows).copied(), earlier.copied()]
    }

    /// Defers an operation. It may complete within the same entry.
    pub(super) fn begin(&mut self, caller: Caller, job: Job, claim: Claim, turn: &mut Turn<'_>) {
        if self.is_full() {
            return turn.outputs.completed.push((caller, Reply::Error(KvError::Unavailable)));
        }
        let number = self.next_number();
        self.insert((number, caller), job, claim, turn);
    }

    /// Takes over an operation from the sequencer.
    pub(super) fn adopt(&mut self, number: u64, caller: Caller, mut op: Op, turn: &mut Turn<'_>) {
        if self.is_full() {
            return turn.complete(caller, None, Reply::Error(KvError::Unavailable));
        }
        turn.sharing.clock.stamp(&mut op);
        let claim = Claim { epoch: turn.table.families.epoch(), ..Claim::of(&op, Span::None) };
        self.insert((number, caller), Job::Op(Arc::new(op)), claim, turn);
    }

    fn is_full(&self) -> bool {
        self.operations.len() >= DEFERRED_MAX || self.bytes > DEFERRED_BYTES_MAX
    }

    fn insert(
        &mut self,
        (number, caller): (u64, Caller),
        job: Job,
        claim: Claim,
        turn: &mut Turn<'_>,
    ) {
        let mut behind = 0;
        for predecessor in self.predecessors(caller, job.op()).into_iter().flatten() {
            self.operations.entry(predecessor).and_modify(|one| one.successors.push(number));
            behind += 1;
        }
        self.by_request.insert((caller.scope, caller.client_id, caller.serial), number);
        self.by_session.extend(session_of(&job).map(|(id, _)| ((caller.scope, id), number)));
        self.bytes += job.weight();
        let mut operation = Operation::new(caller, job, claim, turn.table.group);
        operation.phase = Phase::Behind(behind);
        self.operations.insert(number, operation);
        self.startable.extend((behind == 0).then_some(number));
        // Wake the relay, which tracks the timeout.
        turn.outputs.outbox.get_or_insert_default();
    }

    /// Starts the operations whose predecessors have all ended. Returns whether there were any.
    pub(super) fn start(&mut self, turn: &mut Turn<'_>) -> bool {
        let startable = std::mem::take(&mut self.startable);
        for number in &startable {
            self.with(*number, turn, |coordinator, operation, turn| {
                operation.phase = Phase::Borrowing;
                let (scope, op) = (operation.caller.scope, operation.job.op());
                let former = expired(operation, turn).or_else(|| turn.sessions().check(scope, op?));
                former.or_else(|| coordinator.advance(*number, operation, turn))
            });
        }
        !startable.is_empty()
    }

    /// Handles a lender's report on a loan.
    pub(super) fn on_report(
        &mut self,
        (lender, loan, round): (GroupId, u64, u32),
        state: LoanState,
        turn: &mut Turn<'_>,
    ) {
        let Some(number) = self.user_of(lender, loan) else { return };
        self.with(number, turn, |coordinator, operation, turn| {
            let loan = operation.loans.get_mut(&lender).filter(|loan| loan.round == round)?;
            let is_plain =
                matches!((&loan.state, &state), (LoanState::Requested, LoanState::Held(_)));
            match (&loan.state, &state) {
                (LoanState::Requested, _) | (LoanState::Queued, LoanState::Held(_)) => {
                    loan.state = state
                }
                _ => return None,
            }
            // Planning reads all keys, so it waits for the last of the lenders that were asked together.
            let is_asked = |loan: &Loan| matches!(loan.state, LoanState::Requested);
            let is_remote = lender != turn.table.group;
            if turn.sharing.is_enabled
                && is_plain
                && is_remote
                && operation.loans.values().any(is_asked)
                && !is_planted(Bug::CommitWithoutLender)
            {
                return None;
            }
            coordinator.advance(number, operation, turn)
        });
    }

    /// LOANS-5. An operation holds nothing while it waits for a shard, so other shards can move.
    pub(super) fn on_elsewhere(
        &mut self,
        (lender, loan, round): (GroupId, u64, u32),
        owners: Vec<(ShardId, Peer)>,
        turn: &mut Turn<'_>,
    ) {
        let Some(number) = self.user_of(lender, loan) else { return };
        self.with(number, turn, |coordinator, operation, turn| {
            let yields = turn.sharing.has_long_queues()
                && matches!(operation.phase, Phase::Borrowing)
                && (!owners.is_empty() || operation.detours < YIELDS_MAX);
            let is_open = |loan: &&Loan| {
                loan.round == round && (yields || matches!(loan.state, LoanState::Requested))
            };
            operation.loans.get(&lender).filter(is_open)?;
            coordinator.give_back_if(operation, |_| true, turn);
            operation.redirect(owners, turn.table);
            // The first redirection usually finds the shard.
            if operation.detours > 0 {
                return Coordinator::pause(number, operation, turn);
            }
            operation.detours += 1;
            coordinator.advance(number, operation, turn)
        });
    }

    pub(super) fn on_executed(
        &mut self,
        (lender, loan, attempt): (GroupId, u64, u32),
        result: &Execution,
        turn: &mut Turn<'_>,
    ) {
        let Some(number) = self.user_of(lender, loan) else { return };
        self.with(number, turn, |coordinator, operation, turn| {
            if !matches!(operation.phase, Phase::Executing(_)) || operation.attempts != attempt {
                return None;
            }
            operation.phase = Phase::Borrowing;
            match result {
                Execution::Done { reply, .. } => {
                    coordinator.commit(operation, result, turn);
                    Some(reply.clone())
                }
                Execution::Incomplete(needs) => {
                    match coordinator.reserve((number, operation), needs, turn) {
                        Ok(()) => coordinator.advance(number, operation, turn),
                        Err(refusal) => Some(Reply::Error(refusal)),
                    }
                }
                Execution::TooLarge => Some(Reply::Error(KvError::TooMuchToBorrow)),
            }
        });
    }

    pub(super) fn on_returned(&mut self, lender: GroupId, loan: u64) {
        let Some(loans) = self.loans.get_mut(&lender) else { return };
        if let Some(Unsettled::Returning(..)) = loans.get(&loan) {
            loans.remove(&loan);
        }
    }

    pub(super) fn on_resume(&mut self, number: u64, detours: u32, turn: &mut Turn<'_>) {
        self.with(number, turn, |coordinator, operation, turn| {
            if matches!(operation.phase, Phase::Paused) && operation.detours == detours {
                operation.phase = Phase::Borrowing;
                return coordinator.advance(number, operation, turn);
            }
            None
        });
    }

    pub(super) fn on_abort(&mut self, number: u64, turn: &mut Turn<'_>) {
        self.with(number, turn, |_, operation, _| {
            operation.is_overdue = true;
            let is_safe = match operation.phase {
                Phase::Borrowing | Phase::Paused | Phase::AwaitingTurn => true,
                Phase::Executing(_) => is_planted(Bug::AbortedWhileExecuting),
                Phase::Behind(_) => false,
            };
            is_safe.then_some(Reply::Error(KvError::Unavailable))
        });
    }

    /// Sends the clients' operations in the chosen scopes back to their clerks, unless they may have been committed.
    pub(super) fn withdraw(&mut self, is_chosen: impl Fn(ShardId) -> bool, turn: &mut Turn<'_>) {
        let may_go = |(_, one): &(&u64, &Operation)| {
            is_chosen(ShardId(one.caller.scope))
                && one.job.op().is_some()
                && (!matches!(one.phase, Phase::Executing(_))
                    || is_planted(Bug::WithdrawnWhileExecuting))
        };
        let chosen = self.operations.iter().filter(may_go);
        // Successors share the scope, so they go too.
        for number in Vec::from_iter(chosen.map(|(number, _)| *number)) {
            let refusal = Reply::Error(KvError::withdrawn_by(turn.table.group));
            self.with(number, turn, |_, _, _| Some(refusal));
        }
        // A retry must still wait for an earlier request of its session that is being executed.
        for (number, Operation { caller, job, .. }) in &self.operations {
            self.by_session.extend(session_of(job).map(|(id, _)| ((caller.scope, id), *number)));
        }
    }

    /// The messages that have no answer yet. Any replica may send them again.
    pub(super) fn unsettled(&self, table: &Table, sharing: &Sharing) -> Vec<Envelope> {
        let (own, mut all) = (&table.own(), vec![]);
        let groups: Option<Arc<[Peer]>> = sharing.is_enabled.then(|| table.owners().collect());
        for (number, operation) in &self.operations {
            let (bytes, awaits_turn) = (operation.weight(), operation.awaits_turn());
            let progress = operation.progress().filter(|_| sharing.is_enabled);
            let mut add = |to: &Peer, step| {
                let envelope = Envelope::new(to, step);
                let awaited_groups =
                    groups.clone().filter(|_| envelope.message.is_abort() && operation.is_queued());
                all.push(Envelope { bytes, awaits_turn, progress, awaited_groups, ..envelope })
            };
            if !operation.is_overdue {
                add(own, Step::Abort { operation: *number });
            }
            if let Phase::Paused = operation.phase {
                add(own, Step::Resume { operation: *number, detours: operation.detours });
            }
            for loan in operation.loans.values().filter(|loan| loan.lender.group != own.group) {
                match (&loan.state, &operation.phase) {
                    (LoanState::Requested | LoanState::Queued, _) => {
                        add(&loan.lender, self.lend(loan))
                    }
                    (_, Phase::Executing(order)) if loan.lender.group == operation.executor => {
                        let (attempt, order) = (operation.attempts, order.clone());
                        add(&loan.lender, Step::Execute { loan: loan.number, attempt, order });
                    }
                    _ => {}
                }
            }
        }
        for loans in self.loans.values() {
            let returning = loans.iter().filter_map(|(loan, unsettled)| match unsettled {
                Unsettled::Returning(lender, effect) => Some((*loan, lender, effect)),
                Unsettled::InUse(_) => None,
            });
            all.extend(returning.take(REPEATED_RETURNS_MAX).map(|(loan, lender, effect)| {
                let step = self.give_back_step(lender.group, loan, effect);
                Envelope { bytes: effect.weight(), ..Envelope::new(lender, step) }
            }));
        }
        all
    }

    /// Runs `step` on an operation. Ends the operation if `step` returns a reply.
    fn with(
        &mut self,
        number: u64,
        turn: &mut Turn<'_>,
        step: impl FnOnce(&mut Coordinator, &mut Operation, &mut Turn<'_>) -> Option<Reply>,
    ) {
        let Some(mut operation) = self.operations.remove(&number) else { return };
        let reply = step(self, &mut operation, turn);
        let is_clear = !operation.awaits_turn() || operation.loans.is_empty();
        debug_assert!(is_clear, "LOANS-8: an operation keeps keys while it waits for its turn");
        let is_large = operation.reserved_bytes.is_some();
        match reply {
            Some(reply) => self.finish(number, operation, reply, turn),
            None => _ = self.operations.insert(number, operation),
        }
        if is_large {
            self.grant_turns(turn);
        }
    }

    /// Requests all missing keys at once, and starts the execution when they have arrived. Returns
    /// a reply if the operation fails.
    fn advance(
        &mut self,
        number: u64,
        operation: &mut Operation,
        turn: &mut Turn<'_>,
    ) -> Option<Reply> {
        let me = turn.table.group;
        if operation.is_overdue {
            return Some(Reply::Error(KvError::Unavailable));
        }
        if !matches!(operation.phase, Phase::Borrowing) {
            return None;
        }
        let Some(mut plan) = operation.plan(turn.table, turn.sharing) else {
            self.give_back_if(operation, |_| true, turn);
            operation.redirect(vec![], turn.table);
            return Coordinator::pause(number, operation, turn);
        };
        // LOANS-4. While an operation waits in one group, it holds no keys in groups with higher ids.
        let queued =
            operation.loans.iter().find(|(_, loan)| matches!(loan.state, LoanState::Queued));
        if let Some(lowest) =
            queued.map(|(group, _)| *group).filter(|_| !is_planted(Bug::LoansDeadlock))
        {
            plan.retain(|group, _| *group <= lowest);
            operation.release_clock();
        }
        self.give_back_if(operation, |group| !plan.contains_key(&group), turn);
        plan.retain(|group, (_, claim)| {
            !operation.loans.get(group).is_some_and(|loan| loan.covers(claim))
        });
        // The coordinator's own loan is handled within this entry, which may make the other
        // requests unnecessary.
        if let Some(own) = plan.remove_entry(&me) {
            plan = BTreeMap::from([own]);
        }
        for (lender, claim) in plan.into_values() {
            if self.loans.get(&lender.group).is_some_and(|loans| loans.len() >= DEFERRED_MAX) {
                return Some(Reply::Error(KvError::Unavailable));
            }
            self.borrow(number, operation, lender, claim, turn);
        }
        let mut lower = operation.loans.values().rev().skip(1);
        debug_assert!(
            !lower.any(|it| matches!(it.state, LoanState::Queued))
                || is_planted(Bug::LoansDeadlock),
            "LOANS-4: an operation waits in one group, and has a loan in a higher one"
        );
        let mut loans = operation.loans.iter();
        let is_held = match is_planted(Bug::CommitWithoutLender) {
            true => loans.all(|(group, loan)| loan.grant().is_some() || *group > me),
            false => loans.all(|(_, loan)| loan.grant().is_some()),
        };
        if is_held { self.execute(number, operation, turn) } else { None }
    }

    fn borrow(
        &mut self,
        user: u64,
        operation: &mut Operation,
        lender: Peer,
        claim: Claim,
        turn: &mut Turn<'_>,
    ) {
        let group = lender.group;
        let former = operation.loans.get(&group).map(|loan| (loan.number, loan.round + 1));
        let (number, round) = former.unwrap_or_else(|| (self.next_number(), 0));
        self.loans.entry(group).or_default().insert(number, Unsettled::InUse(user));
        let loan =
            Loan { number, lender, round, claim: Arc::new(claim), state: LoanState::Requested };
        turn.send(&loan.lender, self.lend(&loan));
        operation.loans.insert(group, loan);
    }

    fn execute(
        &mut self,
        number: u64,
        operation: &mut Operation,
        turn: &mut Turn<'_>,
    ) -> Option<Reply> {
        if let Some(withdrawal) = expired(operation, turn) {
            return Some(withdrawal);
        }
        // SEQUENCER-6. A copy of the command may have run in a batch while this one has waited.
        if let Some(op) = operation.job.op()
            && turn.store.rules().has_batches()
            && !is_planted(Bug::SessionCheckedEarly)
            && let Some(reply) = turn.sessions().former_reply(operation.caller.scope, op)
        {
            return Some(reply);
        }
        if !operation.has_all_shards(turn.table) {
            // No more shards can leave while the loans are held, so only those already in transit
            // need to arrive.
            operation.loans.values_mut().for_each(|loan| loan.state = LoanState::Outdated);
            return Coordinator::pause(number, operation, turn);
        }
        let is_full = operation.loans.values().filter_map(Loan::grant).any(|grant| grant.is_full);
        let moves_in = || {
            turn.store.rules().asks_all_groups() && operation.destinations().any(|it| it.is_full)
        };
        if is_full
            && (operation.job.op().is_some_and(|op| op.may_grow_at(turn.store.level()))
                || moves_in())
        {
            return Some(Reply::Error(KvError::OutOfMemory));
        }
        if let Some(op) = operation.job.op()
            && operation.loans.values().filter_map(Loan::grant).any(|grant| grant.is_disk_full)
            && (op.adds_data() || operation.destinations().any(|grant| grant.is_disk_full))
        {
            return Some(match op {
                // Their commands then come one by one.
                Op::Bundle { .. } | Op::Chain { .. } => Reply::Error(KvError::Unavailable),
                _ => Reply::Redis(Value::error(DISK_FULL)),
            });
        }
        let bytes_max = turn.sharing.storage.loan_bytes_max();
        if let Some(bytes) = operation.ask_for_withheld() {
            if bytes > bytes_max && bytes_max < OPERATION_BYTES_MAX {
                return Some(Reply::Error(KvError::TooMuchToBorrow));
            }
            self.take_turn((number, operation), bytes, turn);
            return self.advance(number, operation, turn);
        }
        let Some(order) = operation.order(turn.table.group, bytes_max).map(Arc::new) else {
            return Some(Reply::Error(KvError::TooMuchToBorrow));
        };
        operation.attempts += 1;
        operation.phase = Phase::Executing(order.clone());
        let (executor, attempt) = (&operation.loans[&operation.executor], operation.attempts);
        turn.send(&executor.lender, Step::Execute { loan: executor.number, attempt, order });
        None
    }

    fn pause(number: u64, operation: &mut Operation, turn: &mut Turn<'_>) -> Option<Reply> {
        operation.detours += 1;
        operation.phase = Phase::Paused;
        let resume = Step::Resume { operation: number, detours: operation.detours };
        turn.post(Envelope::new(&turn.table.own(), resume));
        None
    }

    /// Returns each lender's keys with their changes.
    fn commit(&mut self, operation: &mut Operation, result: &Execution, turn: &mut Turn<'_>) {
        let Execution::Done { reply, changes, moves_deadlines, shared } = result else { return };
        let mut parts = operation.split(changes, turn.table);
        let job = Some(&operation.job).filter(|job| job.runs_everywhere());
        for (group, loan) in std::mem::take(&mut operation.loans) {
            let mut part = parts.remove(&Some(group)).unwrap_or_default();
            part.add_flushes(changes, || operation.slots_at(group, turn.table));
            let job = job.filter(|_| group != operation.executor).and_then(|job| {
                match turn.store.rules().is_one_store() {
                    true => job.within(operation.slots_at(group, turn.table)),
                    false => Some(job.clone()),
                }
            });
            let shared = shared.clone().filter(|_| group != operation.executor);
            let moves_deadlines = *moves_deadlines;
            self.give_back(&loan, Effect { changes: part, moves_deadlines, job, shared }, turn);
        }
        let scope = operation.caller.scope;
        // The shard is gone only if all groups have left the store.
        if let Some(op) = operation.job.op().filter(|_| turn.table.serves(ShardId(scope)).is_ok()) {
            turn.sessions().record(scope, op, reply);
        }
    }

    fn finish(&mut self, number: u64, mut operation: Operation, reply: Reply, turn: &mut Turn<'_>) {
        let bugs =
            [Bug::AbortedWhileExecuting, Bug::WithdrawnWhileExecuting, Bug::CommitWithoutLender];
        let may_commit = matches!(operation.phase, Phase::Executing(_));
        debug_assert!(!may_commit || bugs.into_iter().any(is_planted), "LOANS-2: an attempt runs");
        self.give_back_if(&mut operation, |_| true, turn);
        let Operation { caller, job, successors, .. } = operation;
        self.bytes -= job.weight();
        self.large.remove(&number);
        self.by_request.remove(&(caller.scope, caller.client_id, caller.serial));
        let session = session_of(&job).map(|(client_id, _)| (caller.scope, client_id));
        if let Some(session) =
            session.filter(|session| self.by_session.get(session) == Some(&number))
        {
            self.by_session.remove(&session);
        }
        let is_withdrawn = matches!(&reply, Reply::Error(error) if error.is_withdrawal());
        for successor in successors {
            if let Some(Operation { phase: Phase::Behind(left), caller, .. }) =
                self.operations.get_mut(&successor)
            {
                *left -= 1;
                self.startable.extend((*left == 0).then_some(successor));
                if is_withdrawn {
                    turn.sharing.clock.expire(*caller);
                }
            }
        }
        if is_withdrawn {
            return turn.withdraw(caller);
        }
        // A later write may name any other transaction as its predecessor.
        let is_read = |op: &Op| op.is_read() || has_anchor(op) && op.calls().all(|it| it.is_read);
        match turn.store.rules().has_batches() && job.op().is_some_and(is_read) {
            true => turn.complete_read(caller, reply),
            false => turn.complete(caller, job.op(), reply),
        }
    }

    /// Releases the keys of the selected lenders without changing them.
    fn give_back_if(
        &mut self,
        operation: &mut Operation,
        is_chosen: impl Fn(GroupId) -> bool,
        turn: &mut Turn<'_>,
    ) {
        let chosen: Vec<GroupId> =
            operation.loans.keys().copied().filter(|group| is_chosen(*group)).collect();
        if !chosen.is_empty() {
            operation.release_clock();
        }
        for loan in chosen.iter().filter_map(|group| operation.loans.remove(group)) {
            self.give_back(&loan, Effect::default(), turn);
        }
    }

    fn give_back(&mut self, loan: &Loan, effect: Effect, turn: &mut Turn<'_>) {
        let (lender, effect) = (&loan.lender, Arc::new(effect));
        turn.send(lender, self.give_back_step(lender.group, loan.number, &effect));
        let loans = self.loans.entry(lender.group).or_default();
        loans.insert(loan.number, Unsettled::Returning(lender.clone(), effect));
    }

    fn give_back_step(&self, lender: GroupId, loan: u64, effect: &Arc<Effect>) -> Step {
        Step::Return { loan, settled_below: self.settled_below(lender), effect: effect.clone() }
    }

    fn lend(&self, loan: &Loan) -> Step {
        let settled_below = self.settled_below(loan.lender.group);
        Step::Lend {
            loan: loan.number,
            round: loan.round,
            settled_below,
            claim: loan.claim.clone(),
        }
    }

    fn settled_below(&self, lender: GroupId) -> u64 {
        let first = self.loans.get(&lender).and_then(BTreeMap::first_key_value);
        first.map_or(self.last_number + 1, |(loan, _)| *loan)
    }

    fn user_of(&self, lender: GroupId, loan: u64) -> Option<u64> {
        match self.loans.get(&lender)?.get(&loan)? {
            Unsettled::InUse(operation) => Some(*operation),
            Unsettled::Returning(..) => None,
        }
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}
