//! Decides when to repeat the operations that a server has put off (CLERK-12).
//!
//! Replicas keep the reply to a write until they hear that it and all older operations have ended. So the writes that may have
//! long replies go together with the oldest one that was put off. While the replicas keep much, only the older ones go on.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_kvserver::{Op, may_have_long_reply};
use quorate_rsm::REPLY_BYTES_MAX;

use super::Operations;
use crate::{
    routes::Routes,
    session::PAUSE,
    submission::{Submission, UNORDERED},
};

/// A longer reply to a write is counted.
pub(super) const SHORT_BYTES_MAX: usize = 16 << 10;

/// The pending operations that were put off, and the writes that wait with them.
#[derive(Default)]
pub(super) struct PutOff {
    /// The writes that were put off, until they end.
    pub(super) writes: BTreeSet<u64>,
    /// The writes that wait to be sent, and the reads that do.
    pub(super) held: [BTreeSet<u64>; 2],
    /// The bytes of the replies in [`Kept`].
    pub(super) kept_bytes: usize,
    /// Whether the node's clients have much to read.
    pub(super) awaits_readers: bool,
}

/// The writes whose long replies the replicas must keep, by serial, with the bytes of those.
pub(super) type Kept<U> = BTreeMap<u64, (Submission<U>, usize)>;

impl PutOff {
    pub(super) fn is_empty(&self) -> bool {
        self.held.iter().chain([&self.writes]).all(BTreeSet::is_empty)
            && self.kept_bytes <= REPLY_BYTES_MAX
    }
}

impl<U: Clone + PartialEq> Operations<U> {
    /// Tells the replicas that they can drop very long replies. Any further write would, but none may come.
    pub(super) fn send_receipts(&mut self, routes: &Routes, now: Duration) {
        while let Some(first) = self.kept.first_entry()
            && self.pending.keys().next().is_none_or(|oldest| first.key() < oldest)
        {
            let (Submission { op, mut header }, bytes) = first.remove();
            self.put_off.kept_bytes -= bytes;
            if bytes > REPLY_BYTES_MAX / 8 {
                let ops = op.keys().take(1).map(|key| Op::command(["exists".into(), key.clone()]));
                let op = Op::Atomic { conditions: vec![], ops: ops.collect() };
                (header.stream, header.since) = (UNORDERED, now);
                (header.is_receipt, header.may_bundle) = (true, false);
                self.add(Submission { op, header }, routes);
            }
        }
    }

    /// Returns those of these serials and of the held ones that may be sent now. No deadline counts the wait of the others.
    pub(super) fn hold_back(&mut self, serials: &[u64], now: Duration) -> Vec<u64> {
        let PutOff { writes, held, kept_bytes, awaits_readers } = &mut self.put_off;
        let first_kept = self.kept.keys().next().copied().filter(|_| *kept_bytes > REPLY_BYTES_MAX);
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
                    && may_have_long_reply(&pending.op)
                    && !pending.header.is_receipt;
            if waits {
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
