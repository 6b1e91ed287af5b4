//! The log positions that the local learner has reported, and the members at those positions.

use quorate_acceptor::{Slot, foreseen, is_former};
use quorate_protocol::{
    Configuration, NodeId,
    log::{Index, Position},
};

/// The positions from which a proposer derives the members.
#[derive(Clone, Debug, Default)]
pub(crate) struct Positions {
    /// Log mode only: the position that the local learner last reported.
    reported: Option<Position>,
    /// The furthest position that the local learner has reported, including before it restarted.
    view: Option<Position>,
    /// Promises showed that all earlier slots are chosen, and that different voters take over at
    /// this slot.
    campaign_from: Slot,
}

impl Positions {
    /// Records a position, and returns whether it is at least as far as all earlier ones.
    pub(crate) fn on_members(&mut self, position: &Position) -> bool {
        let is_furthest = self.view.as_ref().is_none_or(|view| view.index <= position.index);
        if is_furthest {
            self.view = Some(position.clone());
        }
        self.reported = Some(position.clone());
        is_furthest
    }

    /// Records that the slots before `below` hold no new configuration. Returns `false` if no position
    /// is known yet.
    pub(crate) fn advance(&mut self, below: Slot) -> bool {
        let Some(reported) = &mut self.reported else { return false };
        reported.index = Index(below.0.saturating_sub(1));
        if let Some(view) = &mut self.view
            && view.index < reported.index
        {
            (view.index, view.log_index) = (reported.index, reported.index.0);
        }
        true
    }

    /// Makes later campaigns begin at `slot` or after it.
    pub(crate) fn skip_to(&mut self, slot: Slot) {
        self.campaign_from = self.campaign_from.max(slot);
    }

    /// Returns a campaign's first slot, at least `below`, and the position that determines its
    /// configuration; `None` while that is unknown.
    pub(crate) fn campaign_start(&self, below: Slot) -> Option<(Slot, &Position)> {
        let view = self.view.as_ref()?;
        let first = below.max(slot_after(view)).max(self.campaign_from);
        (first < foreseen(view)).then_some((first, view))
    }

    pub(crate) fn reported(&self) -> Option<&Position> {
        self.reported.as_ref()
    }

    /// The first slot after the last reported position.
    pub(crate) fn reported_below(&self) -> Option<Slot> {
        self.reported().map(slot_after)
    }

    pub(crate) fn knows_members(&self) -> bool {
        self.view.is_some()
    }

    /// The configuration at the furthest position.
    pub(crate) fn configuration(&self) -> Option<&Configuration> {
        self.view.as_ref().map(|view| &view.configuration)
    }

    /// Whether a configuration is chosen but not yet in effect.
    pub(crate) fn is_change_pending(&self) -> bool {
        self.view.as_ref().is_some_and(|view| view.configuration.is_joint())
    }

    /// Whether `node` is a former member.
    pub(crate) fn has_left(&self, node: NodeId) -> bool {
        self.view.as_ref().is_some_and(|view| is_former(&view.configuration, node))
    }
}

fn slot_after(position: &Position) -> Slot {
    Slot(position.index.0 + 1)
}
