//! The slots that a proposer knows to be chosen, forgotten or missing.

use std::collections::BTreeSet;

use quorate_acceptor::{Progress, Round, Slot};
use quorate_learner::Mode;
use quorate_protocol::log::{Position, ProposalId};

/// The state of the slots, as reported by the local learner and by leaders.
#[derive(Clone, Debug)]
pub(crate) struct KnownSlots {
    mode: Mode,
    /// Whether the local learner has reported its chosen slots.
    decided_known: bool,
    /// The local learner knows every slot below this one, or did before it restarted.
    below: Slot,
    /// A barrier reply showed that every slot below this one is chosen. Reads wait until the local
    /// learner has these slots.
    chosen: Slot,
    /// The first slot to propose again: it is chosen and needed here, but no learner knows its
    /// value.
    missing: Option<Slot>,
    /// The position before `missing`.
    missing_before: Option<Position>,
    forgotten: Slot,
    /// The labs' library only: decided instances that are not forgotten.
    decided: BTreeSet<Slot>,
}

impl KnownSlots {
    pub(crate) fn new(mode: Mode) -> Self {
        KnownSlots {
            mode,
            decided_known: false,
            below: Slot(0),
            chosen: Slot(0),
            missing: None,
            missing_before: None,
            forgotten: Slot(0),
            decided: BTreeSet::new(),
        }
    }

    /// Records a report of the local learner, and returns whether it is the first.
    pub(crate) fn on_decided(
        &mut self,
        slots: &[(Slot, Option<ProposalId>)],
        (below, known): (Slot, Slot),
    ) -> bool {
        self.below = self.below.max(below);
        self.drop_missing_below(known);
        if self.mode == Mode::Instances {
            self.decided.extend(slots.iter().map(|(slot, _)| *slot));
        }
        !std::mem::replace(&mut self.decided_known, true)
    }

    /// Records a barrier reply: every slot below `from` is chosen.
    pub(crate) fn on_barrier(&mut self, from: Slot) {
        self.chosen = self.chosen.max(from);
    }

    /// Records that `slot` must be proposed again.
    pub(crate) fn on_missing(&mut self, slot: Slot, before: Option<Position>) {
        (self.missing, self.missing_before) = (Some(slot), before);
    }

    /// Returns a new leader's first slot, and drops a missing slot before it. The campaign began at
    /// `prepared`, and some acceptor has forgotten the slots below `forgotten`.
    pub(crate) fn begin_leading(&mut self, prepared: Slot, forgotten: Slot) -> Slot {
        let known = if self.missing.is_some() { prepared } else { self.below };
        let first = known.max(self.forgotten).max(forgotten).max(prepared);
        self.drop_missing_below(first);
        first
    }

    /// Drops the state of the slots before `below`.
    pub(crate) fn forget(&mut self, below: Slot) {
        self.forgotten = self.forgotten.max(below);
        if self.mode == Mode::Log {
            self.below = self.below.max(self.forgotten);
            self.drop_missing_below(self.forgotten);
        }
        self.decided = self.decided.split_off(&self.forgotten);
    }

    pub(crate) fn has_learner_report(&self) -> bool {
        self.decided_known
    }

    pub(crate) fn below(&self) -> Slot {
        self.below
    }

    pub(crate) fn forgotten(&self) -> Slot {
        self.forgotten
    }

    pub(crate) fn has_missing(&self) -> bool {
        self.missing.is_some()
    }

    /// Returns the missing slot and the position just before it, if both are known.
    pub(crate) fn missing_with_position(&self) -> Option<(Slot, &Position)> {
        let (missing, before) = (self.missing?, self.missing_before.as_ref()?);
        (missing.0 == before.index.0 + 1).then_some((missing, before))
    }

    /// The first slot whose value the local learner needs.
    pub(crate) fn first_needed(&self) -> Slot {
        self.missing.map_or(self.below, |missing| missing.min(self.below))
    }

    /// Whether an instance of the labs' library is decided and not forgotten.
    pub(crate) fn is_decided(&self, slot: Slot) -> bool {
        self.decided.contains(&slot)
    }

    /// Whether an instance of the labs' library is decided or forgotten.
    pub(crate) fn is_settled(&self, slot: Slot) -> bool {
        slot < self.forgotten || self.is_decided(slot)
    }

    /// Returns the chosen prefix, as reported by the local learner or any leader.
    pub(crate) fn progress(&self) -> Progress {
        let below = match self.mode {
            Mode::Log => self.below.max(self.chosen),
            Mode::Instances => Slot(0),
        };
        Progress { through: Round(0), below }
    }

    fn drop_missing_below(&mut self, slot: Slot) {
        self.missing = self.missing.filter(|missing| *missing >= slot);
    }
}
