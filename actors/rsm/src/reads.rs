//! Reads on their way: they are answered here, once everything is applied that a read barrier names.
//!
//! ```text
//!   push -> fresh -- next_barrier --> asked -- on_barrier --> barred -- take_passed --> answered
//!                                                                            `-> awaiting -'
//! ```
//! Those that found nothing, and may find something soon, are kept for a while: [`StateMachine::is_awaited`].

use std::collections::BTreeMap;

use quorate_protocol::{
    log::Index,
    planted_bugs::{Bug, is_planted},
};

use crate::{
    batch::{Read, Waiter},
    machine::StateMachine,
};

/// Barriers under way at one time: reads that come meanwhile share the next one.
const BARRIERS_MAX: usize = 2;

/// The reads of an rsm that are not answered.
pub(crate) struct WaitingReads<M: StateMachine> {
    /// Those that came since the last barrier was asked for.
    fresh: Vec<Read<M>>,
    /// By the barrier that was asked for on their behalf.
    asked: BTreeMap<u64, Vec<Read<M>>>,
    /// By the index that has to be applied before.
    barred: BTreeMap<Index, Vec<Read<M>>>,
    last_barrier: u64,
    /// Those that found nothing yet, and what had been fulfilled by then.
    awaiting: Vec<Read<M>>,
    fulfilled: u64,
}

impl<M: StateMachine> Default for WaitingReads<M> {
    fn default() -> Self {
        let (asked, barred) = (BTreeMap::new(), BTreeMap::new());
        WaitingReads {
            fresh: vec![],
            asked,
            barred,
            last_barrier: 0,
            awaiting: vec![],
            fulfilled: 0,
        }
    }
}

impl<M: StateMachine> WaitingReads<M> {
    pub(crate) fn len(&self) -> usize {
        let later = self.asked.values().chain(self.barred.values());
        self.fresh.len() + later.map(Vec::len).sum::<usize>()
    }

    pub(crate) fn push(&mut self, read: Read<M>) {
        self.fresh.push(read);
    }

    /// Adds one that waits for an index only.
    pub(crate) fn push_barred(&mut self, from: Index, read: Read<M>) {
        self.barred.entry(from).or_default().push(read);
    }

    /// Takes the older half of those that no barrier was asked for, if there are more than so many.
    pub(crate) fn shed(&mut self, max: usize) -> Vec<Read<M>> {
        match self.fresh.len() > max {
            true => self.fresh.drain(..max / 2).collect(),
            false => vec![],
        }
    }

    /// The barrier to ask for now, on behalf of those that wait for one.
    pub(crate) fn next_barrier(&mut self) -> Option<u64> {
        if is_planted(Bug::ReadSharesOldBarrier)
            && let Some(mut asked) = self.asked.last_entry()
        {
            asked.get_mut().append(&mut self.fresh);
        }
        if self.fresh.is_empty() || self.asked.len() >= BARRIERS_MAX {
            return None;
        }
        self.last_barrier += 1;
        self.asked.insert(self.last_barrier, std::mem::take(&mut self.fresh));
        Some(self.last_barrier)
    }

    /// The last barrier that was asked for, unless it is answered.
    pub(crate) fn last_asked(&self) -> Option<u64> {
        self.asked.last_key_value().map(|(seq, _)| *seq)
    }

    /// A barrier is answered, and with it all before: their reads wait for the index before `from`.
    pub(crate) fn on_barrier(&mut self, seq: u64, from: Index) {
        let later = self.asked.split_off(&(seq + 1));
        for (_, reads) in std::mem::replace(&mut self.asked, later) {
            self.barred.entry(from).or_default().extend(reads);
        }
    }

    /// Takes those that wait for nothing from `next` on.
    pub(crate) fn take_passed(&mut self, next: Index) -> impl Iterator<Item = Read<M>> + use<M> {
        let later = self.barred.split_off(&Index(next.0.saturating_add(1)));
        std::mem::replace(&mut self.barred, later).into_values().flatten()
    }

    /// Keeps one that has found nothing yet.
    pub(crate) fn keep(&mut self, read: Read<M>) {
        self.awaiting.push(read);
    }

    /// Whether some are kept.
    pub(crate) fn is_awaiting(&self) -> bool {
        !self.awaiting.is_empty()
    }

    /// Takes those that may find something now: so much is fulfilled. `all`: their time may be over.
    pub(crate) fn take_awaiting(&mut self, fulfilled: u64, all: bool) -> Vec<Read<M>> {
        let has_changed = std::mem::replace(&mut self.fulfilled, fulfilled) != fulfilled;
        if has_changed || all { std::mem::take(&mut self.awaiting) } else { vec![] }
    }

    /// No barrier that was asked for will be answered: all of them wait for a new one.
    pub(crate) fn ask_anew(&mut self) {
        let asked = std::mem::take(&mut self.asked).into_values().flatten();
        self.fresh = asked.chain(std::mem::take(&mut self.fresh)).collect();
    }

    /// Removes all reads, and returns their waiters.
    pub(crate) fn release(&mut self) -> impl Iterator<Item = Waiter<M::Reply>> + use<M> {
        let WaitingReads { fresh, asked, barred, awaiting, .. } = std::mem::take(self);
        let reads = asked.into_values().chain(barred.into_values()).flatten();
        let reads = reads.chain(fresh).chain(awaiting);
        reads.map(|read| read.waiter)
    }
}
