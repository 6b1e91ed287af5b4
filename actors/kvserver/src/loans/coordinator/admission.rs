//! Lets the operations that move much between groups take turns (LOANS-8).

use super::{Caller, Coordinator, Operation, Phase, Sharing, Turn};
use crate::{KvError, OPERATION_BYTES_MAX, loans::messages::Needs};

/// An operation that moves up to this many small values needs no turn.
const FREE_VALUES: u64 = 16;
/// Many operations share this many instead, but each may move two.
const SHARED_FREE_VALUES: u64 = 256;
/// Larger ones run together while they move up to this many. More would only queue up in the logs, ahead of small commands.
const RUNNING_VALUES: u64 = 128;

/// The size of this many small values.
fn bytes_of(values: u64, turn: &Turn<'_>) -> usize {
    turn.store.small_bytes_max().saturating_mul(values) as usize
}

/// Whether an operation of `bytes` may join those that run.
fn fits(bytes: usize, running_bytes: usize, turn: &Turn<'_>) -> bool {
    running_bytes == 0 || running_bytes + bytes <= bytes_of(RUNNING_VALUES, turn)
}

impl Coordinator {
    /// Prepares the next attempt after an incomplete one. The operation may have to wait for its turn.
    pub(super) fn reserve(
        &mut self,
        (number, operation): (u64, &mut Operation),
        needs: &Needs,
        turn: &mut Turn<'_>,
    ) -> Result<(), KvError> {
        let bytes_max = turn.sharing.storage.loan_bytes_max();
        let limits = (turn.store.small_bytes_max(), bytes_max as u64);
        let copied = operation.learn(needs, turn.table.group, limits);
        let copied = copied.filter(|it| *it <= bytes_max).ok_or(KvError::TooMuchToBorrow)?;
        let is_counted = turn.store.rules().bounds_replies();
        let bytes = match is_counted {
            true => copied,
            false if bytes_max == OPERATION_BYTES_MAX && !turn.store.is_on_disk() => return Ok(()),
            false => operation.with_forecast(copied, needs, turn.table.group, bytes_max)?,
        };
        let free = (SHARED_FREE_VALUES / (1 + self.len() as u64)).clamp(2, FREE_VALUES);
        let allowed = operation.reserved_bytes.unwrap_or(bytes_of(free, turn));
        operation.limit_grants(if is_counted { bytes.max(allowed) } else { 0 });
        if bytes > allowed {
            self.take_turn((number, operation), bytes, turn);
        }
        Ok(())
    }

    /// Reserves this much for an operation, which gives its keys back if it has to wait.
    pub(super) fn take_turn(
        &mut self,
        (number, operation): (u64, &mut Operation),
        bytes: usize,
        turn: &mut Turn<'_>,
    ) {
        operation.reserved_bytes = Some(bytes);
        let is_new = self.large.insert(number);
        let would_overtake = is_new && self.large_operations().any(Operation::awaits_turn);
        if would_overtake || !fits(bytes, self.running_bytes(), turn) {
            self.give_back_if(operation, |_| true, turn);
            operation.phase = Phase::AwaitingTurn;
        }
    }

    /// Makes the oldest waiting operations startable, as far as they fit.
    pub(super) fn grant_turns(&mut self, turn: &Turn<'_>) {
        let mut running_bytes = self.running_bytes();
        for number in &self.large {
            let waiting = self.operations.get_mut(number).filter(|it| it.awaits_turn());
            let Some(operation) = waiting else { continue };
            let bytes = operation.reserved_bytes.unwrap_or_default();
            if !fits(bytes, running_bytes, turn) {
                return;
            }
            running_bytes += bytes;
            operation.phase = Phase::Behind(0);
            self.startable.push(*number);
        }
    }

    /// The requests that have a turn or wait for one, and in one store those with many attempts or in a queue.
    pub(in crate::loans) fn long_requests(&self, sharing: &Sharing) -> Vec<Caller> {
        let is_long = |it: &&Operation| {
            let goes_on = it.progress().is_some() || it.is_queued() && !it.is_overdue;
            it.reserved_bytes.is_some() || sharing.is_enabled && goes_on
        };
        self.operations.values().filter(is_long).map(|it| it.caller).collect()
    }

    fn large_operations(&self) -> impl Iterator<Item = &Operation> {
        self.large.iter().filter_map(|number| self.operations.get(number))
    }

    fn running_bytes(&self) -> usize {
        let running = self.large_operations().filter(|it| !it.awaits_turn());
        running.filter_map(|it| it.reserved_bytes).sum()
    }
}
