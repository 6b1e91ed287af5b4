//! The chosen values that a learner knows, and their prefix without gaps.

use std::collections::BTreeMap;

use quorate_acceptor::{Entry, Slot, Value};
use quorate_protocol::log::ProposalId;

/// The chosen values, by slot.
#[derive(Clone, Debug)]
pub(crate) struct ChosenValues {
    /// The known chosen values that are not yet forgotten.
    chosen: BTreeMap<Slot, Value>,
    /// Every slot below is known to be chosen.
    below: Slot,
    /// One past the highest slot seen.
    bound: Slot,
    forgotten: Slot,
}

impl ChosenValues {
    pub(crate) fn new(first: Slot) -> Self {
        ChosenValues { chosen: BTreeMap::new(), below: first, bound: Slot(0), forgotten: Slot(0) }
    }

    pub(crate) fn by_slot(&self) -> &BTreeMap<Slot, Value> {
        &self.chosen
    }

    pub(crate) fn below(&self) -> Slot {
        self.below
    }

    pub(crate) fn bound(&self) -> Slot {
        self.bound
    }

    pub(crate) fn forgotten(&self) -> Slot {
        self.forgotten
    }

    pub(crate) fn observe_slot(&mut self, slot: Slot) {
        self.bound = self.bound.max(slot.next());
    }

    /// Records `entries` as chosen, and returns the new slots with their proposal ids.
    pub(crate) fn insert(
        &mut self,
        entries: impl IntoIterator<Item = Entry>,
    ) -> Vec<(Slot, Option<ProposalId>)> {
        let mut new_slots = vec![];
        for (slot, value) in entries {
            self.observe_slot(slot);
            if slot < self.forgotten {
                continue;
            }
            if let Some(known) = self.chosen.get(&slot) {
                assert_eq!(
                    known.as_ref().map(|p| p.id),
                    value.as_ref().map(|p| p.id),
                    "LEARNER-1: two values chosen for slot {slot}"
                );
                continue;
            }
            new_slots.push((slot, value.as_ref().map(|proposal| proposal.id)));
            self.chosen.insert(slot, value);
        }
        if !new_slots.is_empty() {
            self.extend_prefix();
        }
        new_slots
    }

    /// Restarts the prefix at `from`, which may shorten it.
    pub(crate) fn resume_at(&mut self, from: Slot) {
        self.below = from.max(self.forgotten);
        self.extend_prefix();
        self.observe_slot(Slot(from.0.saturating_sub(1)));
    }

    /// Drops the values before `min`, and moves the prefix up to `min` but no further.
    pub(crate) fn drop_below(&mut self, min: Slot) {
        self.forgotten = self.forgotten.max(min);
        self.chosen = self.chosen.split_off(&self.forgotten);
        self.below = self.below.max(self.forgotten);
        self.observe_slot(Slot(min.0.saturating_sub(1)));
    }

    /// Drops the values before `min`. If that skips a gap, the prefix extends over the values after it.
    /// Returns `false` if the slots were forgotten already.
    pub(crate) fn forget(&mut self, min: Slot) -> bool {
        if min <= self.forgotten {
            return false;
        }
        let skips_gap = min > self.below;
        self.drop_below(min);
        if skips_gap {
            self.extend_prefix();
        }
        true
    }

    pub(crate) fn invariants(&self) {
        assert!(
            self.chosen.first_key_value().is_none_or(|(slot, _)| *slot >= self.forgotten),
            "LEARNER-3: a forgotten slot is kept"
        );
        let ChosenValues { below, forgotten, .. } = self;
        assert!(
            forgotten <= below,
            "LEARNER-3: forgotten below {forgotten}, but chosen only below {below}"
        );
    }

    fn extend_prefix(&mut self) {
        while self.chosen.contains_key(&self.below) {
            self.below = self.below.next();
        }
    }
}
