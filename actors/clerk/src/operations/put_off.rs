//! Decides when to repeat the operations that a server has put off (CLERK-12).
//!
//! Replicas keep the reply to a write until all older operations have ended. So the writes that may have long replies go
//! together with the oldest one that was put off, in their order.

use std::{collections::BTreeSet, time::Duration};

use quorate_kvserver::internal::may_have_long_reply;

use super::{Operations, admission::Size};
use crate::session::PAUSE;

/// The pending operations that were put off, and the writes that wait with them.
#[derive(Default)]
pub(super) struct PutOff {
    /// The writes that were put off, until they end.
    writes: BTreeSet<u64>,
    /// The writes that wait to be sent, and the reads that do.
    held: [BTreeSet<u64>; 2],
    /// Whether the node's clients have much to read.
    awaits_readers: bool,
}

impl PutOff {
    pub(super) fn add(&mut self, serial: u64, is_read: bool) {
        self.held[usize::from(is_read)].insert(serial);
        self.writes.extend((!is_read).then_some(serial));
    }

    pub(super) fn remove(&mut self, serial: u64) {
        self.held.iter_mut().chain([&mut self.writes]).for_each(|set| _ = set.remove(&serial));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.iter().chain([&self.writes]).all(BTreeSet::is_empty)
    }
}

impl<U: Clone + PartialEq> Operations<U> {
    pub(crate) fn await_readers(&mut self, awaits_readers: bool) {
        self.put_off.awaits_readers = awaits_readers;
    }

    /// Returns those of these serials and of the held ones that may be sent now. No deadline counts the wait of the others.
    pub(super) fn hold_back(&mut self, serials: &[u64], now: Duration) -> Vec<u64> {
        let PutOff { writes, held, awaits_readers } = &mut self.put_off;
        let oldest = writes.first().copied();
        // A session would forget a write that too many others have overtaken.
        let crowded_shard = oldest.and_then(|it| {
            Some(self.pending[&it].shard).filter(|shard| !self.order.may_name(*shard, it))
        });
        let is_open = [
            oldest.is_none_or(|it| {
                held[0].contains(&it) && (!*awaits_readers || crowded_shard.is_some())
            }),
            !*awaits_readers,
        ];
        let released = held.iter().zip(is_open).filter(|(_, is_open)| *is_open).flat_map(|it| it.0);
        let (mut due, mut waited) = (vec![], vec![]);
        for serial in BTreeSet::from_iter(released.chain(serials).copied()) {
            let Some(pending) = self.pending.get_mut(&serial) else { continue };
            let (is_read, kind) = (pending.op.is_read(), usize::from(pending.op.is_read()));
            let was_held = held[kind].remove(&serial);
            let overtakes =
                !is_read && pending.attempts.count() == 0 && oldest.is_some_and(|it| it < serial);
            let waits = overtakes && crowded_shard == Some(pending.shard)
                || !is_open[kind] && (was_held || overtakes && may_have_long_reply(&pending.op));
            // The oldest may need the turn of one that has it.
            if waits && !matches!(pending.size, Size::Admitted(_)) {
                pending.retry_at = now + PAUSE;
                held[kind].insert(serial);
            } else {
                due.push(serial);
            }
            waited.extend((waits || was_held).then_some(serial));
        }
        self.prolong(waited, now);
        due
    }
}
