//! The values that phase 1 found, which a leader proposes before any new value (PROPOSER-2).

use std::{collections::BTreeMap, ops::Range};

use quorate_acceptor::{Entry, Slot, Value};
use quorate_learner::Mode;

/// Values recovered in phase 1 and not yet assigned to a round, in `next..end`.
#[derive(Clone, Debug)]
pub(crate) struct RecoveredValues {
    values: BTreeMap<Slot, Value>,
    next: Slot,
    end: Slot,
}

impl RecoveredValues {
    pub(crate) fn new(values: BTreeMap<Slot, Value>, slots: Range<Slot>) -> Self {
        RecoveredValues { values, next: slots.start, end: slots.end }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.next >= self.end
    }

    /// Takes the next entry, until `limit` is reached. A hole in a log yields a no-op.
    pub(crate) fn take_next(&mut self, mode: Mode, limit: Slot) -> Option<Entry> {
        if self.next >= self.end.min(limit) {
            return None;
        }
        let slot = match mode {
            Mode::Log => self.next,
            Mode::Instances => *self.values.first_key_value()?.0,
        };
        self.next = slot.next();
        Some((slot, self.values.remove(&slot).flatten()))
    }

    /// Drops the slots below `known`, which the local learner has learned.
    pub(crate) fn skip_to(&mut self, known: Slot) {
        self.values = self.values.split_off(&known);
        self.next = self.next.max(known);
    }
}
