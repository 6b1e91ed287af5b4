//! Gives the pager the values that outrun the checkpoints. Their stubs then point into its files.
//!
//! A hand goes round the hash slots, and takes only about as much as the last command has added. Spilling all at once would
//! pause the group for a time that grows with its memory.

use std::sync::Arc;

use quorate_protocol::cold::Pager;

use super::{Entry, Store, cold::has_one_block};

/// A spill takes the values of this size, in runs of that one.
const SPILLED_BYTES_MIN: u64 = 64;
const RUN_BYTES: usize = 256 * 1024;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Spilling {
    /// The unpaged bytes when little was left to spill, or any lower figure since. The budget counts from there.
    pub(super) settled_bytes: u64,
    /// The hand's next hash slot, and the bytes that it has freed since the first one.
    slot: usize,
    freed_bytes: u64,
}

fn can_spill(entry: &Entry) -> bool {
    entry.stub().is_none() && entry.value_bytes() >= SPILLED_BYTES_MIN && has_one_block(entry)
}

impl Store {
    /// Spills values while they exceed the pager's budget.
    pub(super) fn spill(&mut self) {
        loop {
            let bytes = self.unpaged_bytes();
            let settled = &mut self.cold.spilling.settled_bytes;
            *settled = bytes.min(*settled);
            let grown = bytes - *settled;
            let Some(pager) = self.pager().filter(|it| grown > it.unspilled_bytes_max()).cloned()
            else {
                return;
            };
            let entries = self.next_to_spill();
            self.spill_entries(entries, &pager);
            let (left, hand) = (self.unpaged_bytes(), &mut self.cold.spilling);
            hand.freed_bytes += bytes.saturating_sub(left);
            if hand.slot == self.slots.len() {
                // Then most of the growth is keys, or values that have to stay.
                if hand.freed_bytes <= pager.unspilled_bytes_max() / 2 {
                    hand.settled_bytes = left;
                }
                (hand.slot, hand.freed_bytes) = (0, 0);
            }
        }
    }

    /// Moves the hand until it has passed enough values for a run, or the last hash slot.
    fn next_to_spill(&mut self) -> Vec<Entry> {
        let (mut entries, mut bytes, mut at) = (vec![], 0, self.cold.spilling.slot);
        while at < self.slots.len() && bytes < RUN_BYTES as u64 / 2 {
            if let Some(slot) = &self.slots[at]
                && slot.totals().keys > slot.totals().cold.keys
            {
                let found =
                    slot.iter().filter(|it| can_spill(it) && !self.is_unchanged_copy(at, it));
                entries.extend(found.inspect(|it| bytes += it.weight()).cloned());
            }
            at += 1;
        }
        self.cold.spilling.slot = at;
        entries
    }

    fn spill_entries(&mut self, entries: Vec<Entry>, pager: &Arc<dyn Pager>) {
        // These belong to a checkpoint that is not durable yet.
        let of_checkpoint = (self.cold.placements.take(), self.cold.spilling);
        let mut entries = entries.into_iter();
        while entries.len() > 0 {
            let (mut run, mut placed) = (vec![], vec![]);
            while run.len() < RUN_BYTES
                && let Some(entry) = entries.next()
            {
                placed.push((entry.clone(), run.len() as u64));
                match entry.part(0, usize::MAX, 0) {
                    Some((_, items, _)) => run.extend_from_slice(&items),
                    None => run.extend_from_slice(entry.flat().unwrap_or_default()),
                }
            }
            let placer = self.placer(pager.spill(run.into()));
            placed.iter().for_each(|(entry, offset)| placer.place(entry, *offset));
            self.unload(usize::MAX);
        }
        (self.cold.placements, self.cold.spilling) = of_checkpoint;
    }
}
