//! The earliest deadline of each hash slot.

use super::{Earliest, Unix};
use crate::HASH_SLOT_COUNT;

const SLOTS: usize = HASH_SLOT_COUNT as usize;

/// An array-backed tree of minima: node `n` holds the minimum of `2n` and `2n + 1`, and the slots
/// are the leaves. Empty until the first deadline is set.
#[derive(Clone, Debug, Default)]
pub(super) struct DeadlineTree(Vec<Earliest>);

impl DeadlineTree {
    /// Returns the earliest deadline over all slots.
    pub(super) fn earliest(&self) -> Earliest {
        self.0.get(1).copied().unwrap_or(Earliest::NEVER)
    }

    /// The log time of the earliest deadline, and the first slot that has it.
    pub(super) fn first(&self, unix: Unix) -> Option<(u64, usize)> {
        let earliest = self.earliest().time_ms(unix)?;
        let mut node = 1;
        while node < SLOTS {
            node *= 2;
            node += usize::from(self.0[node].time_ms(unix) != Some(earliest));
        }
        Some((earliest, node - SLOTS))
    }

    /// The slots from `first` on that have a deadline.
    pub(super) fn slots_from(&self, first: usize) -> impl Iterator<Item = usize> {
        let has_any = |node: usize| self.0.get(node).is_some_and(|it| *it != Earliest::NEVER);
        let next = move |from: usize| {
            let mut node = (from < SLOTS).then_some(SLOTS + from)?;
            while !has_any(node) {
                // Go to the subtree that follows this one.
                node = Some((node + 1) >> (node + 1).trailing_zeros()).filter(|node| *node > 1)?;
            }
            while node < SLOTS {
                node = 2 * node + usize::from(!has_any(2 * node));
            }
            Some(node - SLOTS)
        };
        std::iter::successors(next(first), move |last| next(last + 1))
    }

    /// Updates a slot's earliest deadline.
    pub(super) fn set(&mut self, slot: usize, due: Earliest) {
        if self.0.is_empty() {
            if due == Earliest::NEVER {
                return;
            }
            self.0 = vec![Earliest::NEVER; 2 * SLOTS];
        }
        let mut node = SLOTS + slot;
        self.0[node] = due;
        while node > 1 {
            node /= 2;
            let least = self.0[2 * node].min(self.0[2 * node + 1]);
            if std::mem::replace(&mut self.0[node], least) == least {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::{super::Deadline, *};

    #[test]
    fn deadline_tree_returns_the_earliest_deadline() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let (mut due, mut model) = (DeadlineTree::default(), BTreeSet::new());
        for _ in 0..20_000 {
            let slot = match rng.random_bool(0.5) {
                true => rng.random_range(0..SLOTS),
                false => due.first(Unix(500)).map_or(SLOTS - 1, |(_, slot)| slot),
            };
            let next = rng.random_bool(0.5).then(|| rng.random_range(0..1000));
            model.retain(|(_, other)| *other != slot);
            model.extend(next.map(|next| (next, slot)));
            let deadline = next.map(|next| match rng.random_bool(0.5) {
                true => Deadline::in_log(next),
                false => Deadline::by_calendar(next + 500),
            });
            due.set(slot, Earliest::of(deadline));
            assert_eq!(due.first(Unix(500)), model.first().copied());
            let from = rng.random_range(0..SLOTS);
            let later = model.iter().map(|(_, slot)| *slot).filter(|slot| *slot >= from);
            assert_eq!(due.slots_from(from).next(), later.min());
        }
    }
}
