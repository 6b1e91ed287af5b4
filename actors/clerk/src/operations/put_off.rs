//! Decides when to repeat the operations that a server has put off (CLERK-12).
//!
//! Replicas keep the reply to a write until all older operations have ended. So the writes that may have long replies go
//! together with the oldest one that was put off, in their order. While the replicas keep much, only the older ones go on.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_kvserver::{Reply, internal::may_have_long_reply};
use quorate_rsm::internal::REPLY_BYTES_MAX;

use super::{Operations, admission::Size};
use crate::session::PAUSE;

/// The pending operations that were put off, and the writes that wait with them.
#[derive(Default)]
pub(super) struct PutOff {
    /// The writes that were put off, until they end.
    writes: BTreeSet<u64>,
    /// The writes that wait to be sent, and the reads that do.
    held: [BTreeSet<u64>; 2],
    /// The bytes of the replies that the replicas keep, by serial, while writes are put off.
    kept: BTreeMap<u64, usize>,
    kept_bytes: usize,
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

    /// Notes the reply to a write.
    pub(super) fn on_written(&mut self, serial: u64, reply: &Reply) {
        if !self.writes.is_empty() {
            self.kept_bytes += *self.kept.entry(serial).or_insert(reply.weight());
        }
    }

    fn forget_below(&mut self, oldest: u64) {
        while let Some(first) = self.kept.first_entry().filter(|first| *first.key() < oldest) {
            self.kept_bytes -= first.remove();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.iter().chain([&self.writes]).all(BTreeSet::is_empty) && self.kept.is_empty()
    }
}

impl<U: Clone + PartialEq> Operations<U> {
    pub(crate) fn await_readers(&mut self, awaits_readers: bool) {
        self.put_off.awaits_readers = awaits_readers;
    }

    /// Returns those of these serials and of the held ones that may be sent now. No deadline counts the wait of the others.
    pub(super) fn hold_back(&mut self, serials: &[u64], now: Duration) -> Vec<u64> {
        self.put_off.forget_below(self.pending.keys().next().copied().unwrap_or(u64::MAX));
        let PutOff { writes, held, kept, kept_bytes, awaits_readers } = &mut self.put_off;
        let first_kept = kept.keys().next().copied().filter(|_| *kept_bytes > REPLY_BYTES_MAX);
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
            let is_unsent = !is_read && !pending.attempts.is_last_in_doubt();
            let overtakes = |older: Option<u64>| is_unsent && older.is_some_and(|it| it < serial);
            let is_new = pending.attempts.count() == 0;
            let waits = is_new && overtakes(oldest) && crowded_shard == Some(pending.shard)
                || was_held && !is_open[kind]
                || (overtakes(first_kept) || overtakes(oldest) && !is_open[kind])
                    && may_have_long_reply(&pending.op);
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
