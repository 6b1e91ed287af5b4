//! Pending reads. Each is served locally once the log is applied up to its read barrier.
//!
//! ```text
//!   push -> fresh -- next_barrier --> asked -- on_barrier --> barred -- take_passed --> answered
//!                                                                            `-> awaiting -'
//! ```
//! Blocking reads that have no data yet are parked for a while: [`crate::machine::Answer::Blocked`].

use std::collections::BTreeMap;

use quorate_protocol::{
    log::Index,
    planted_bugs::{Bug, is_planted},
};

use crate::{
    batch::{Read, Waiter},
    cold_reads::ColdReads,
    machine::ReplicatedMachine,
};

/// Maximum number of barriers in flight. Further reads share the next barrier.
const BARRIERS_MAX: usize = 2;

/// An rsm's pending reads.
pub(crate) struct WaitingReads<M: ReplicatedMachine, A> {
    /// Reads that arrived after the last barrier request.
    fresh: Vec<Read<M, A>>,
    /// Reads by the barrier that they wait for.
    by_barrier: BTreeMap<u64, Vec<Read<M, A>>>,
    /// Reads by the index that the replica must reach first.
    by_index: BTreeMap<Index, Vec<Read<M, A>>>,
    last_barrier: u64,
    /// Blocking reads without data, and the machine's `fulfilled` count when they last ran.
    awaiting: Vec<Read<M, A>>,
    fulfilled: u64,
    pub(crate) cold: ColdReads<M, A>,
}

impl<M: ReplicatedMachine, A> Default for WaitingReads<M, A> {
    fn default() -> Self {
        let (by_barrier, by_index) = (BTreeMap::new(), BTreeMap::new());
        WaitingReads {
            fresh: vec![],
            by_barrier,
            by_index,
            last_barrier: 0,
            awaiting: vec![],
            fulfilled: 0,
            cold: ColdReads::default(),
        }
    }
}

impl<M: ReplicatedMachine, A> WaitingReads<M, A> {
    pub(crate) fn len(&self) -> usize {
        let later = self.by_barrier.values().chain(self.by_index.values());
        self.fresh.len() + self.cold.len() + later.map(Vec::len).sum::<usize>()
    }

    pub(crate) fn push(&mut self, read: Read<M, A>) {
        self.fresh.push(read);
    }

    /// Adds a read that waits only for an index.
    pub(crate) fn push_at_index(&mut self, from: Index, read: Read<M, A>) {
        self.by_index.entry(from).or_default().push(read);
    }

    /// If more than `max` reads have no barrier yet, takes the oldest `max / 2`.
    pub(crate) fn shed(&mut self, max: usize) -> Vec<Read<M, A>> {
        match self.fresh.len() > max {
            true => self.fresh.drain(..max / 2).collect(),
            false => vec![],
        }
    }

    /// Returns the barrier to request now for new reads, if any.
    pub(crate) fn next_barrier(&mut self) -> Option<u64> {
        if is_planted(Bug::ReadSharesOldBarrier)
            && let Some(mut by_barrier) = self.by_barrier.last_entry()
        {
            by_barrier.get_mut().append(&mut self.fresh);
        }
        if self.fresh.is_empty() || self.by_barrier.len() >= BARRIERS_MAX {
            return None;
        }
        self.last_barrier += 1;
        self.by_barrier.insert(self.last_barrier, std::mem::take(&mut self.fresh));
        Some(self.last_barrier)
    }

    /// Allocates a barrier number without attaching any reads to it.
    pub(crate) fn unused_barrier(&mut self) -> u64 {
        self.last_barrier += 1;
        self.last_barrier
    }

    /// The latest pending barrier.
    pub(crate) fn last_pending_barrier(&self) -> Option<u64> {
        self.by_barrier.last_key_value().map(|(seq, _)| *seq)
    }

    /// Completes barrier `seq` and all earlier ones. Their reads now wait for the entries before
    /// `from`.
    pub(crate) fn on_barrier(&mut self, seq: u64, from: Index) {
        while let Some(first) = self.by_barrier.first_entry().filter(|first| *first.key() <= seq) {
            join(self.by_index.entry(from).or_default(), first.remove());
        }
    }

    /// Takes the reads that need only entries before `next`.
    pub(crate) fn take_passed(&mut self, next: Index) -> Vec<Read<M, A>> {
        let mut passed = vec![];
        while let Some(first) = self.by_index.first_entry().filter(|first| *first.key() <= next) {
            join(&mut passed, first.remove());
        }
        passed
    }

    /// Parks a blocking read that has no data yet.
    pub(crate) fn keep(&mut self, read: Read<M, A>) {
        self.awaiting.push(read);
    }

    /// Whether any blocking reads are parked.
    pub(crate) fn is_awaiting(&self) -> bool {
        !self.awaiting.is_empty()
    }

    /// Takes the blocking reads if `fulfilled` has changed, or if `all` is set to check their
    /// timeouts.
    pub(crate) fn take_awaiting(&mut self, fulfilled: u64, all: bool) -> Vec<Read<M, A>> {
        let has_changed = std::mem::replace(&mut self.fulfilled, fulfilled) != fulfilled;
        if has_changed || all { std::mem::take(&mut self.awaiting) } else { vec![] }
    }

    /// Abandons all pending barriers. Their reads wait for a new one.
    pub(crate) fn reset_barriers(&mut self) {
        let by_barrier = std::mem::take(&mut self.by_barrier).into_values().flatten();
        self.fresh = by_barrier.chain(std::mem::take(&mut self.fresh)).collect();
    }

    /// Removes all reads, and returns their waiters.
    pub(crate) fn release(&mut self) -> impl Iterator<Item = Waiter<A>> + use<M, A> {
        let WaitingReads { fresh, by_barrier, by_index, awaiting, cold, .. } = std::mem::take(self);
        let reads = by_barrier.into_values().chain(by_index.into_values()).flatten();
        let reads = reads.chain(fresh).chain(awaiting).chain(cold.into_reads());
        reads.map(|read| read.waiter)
    }
}

/// Appends `more`. The usual case, an empty list, copies nothing.
fn join<T>(list: &mut Vec<T>, more: Vec<T>) {
    if list.is_empty() { *list = more } else { list.extend(more) }
}
