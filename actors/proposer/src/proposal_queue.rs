//! What a leader has to propose: each proposal once, in the order in which it came.

use std::collections::{BTreeSet, VecDeque};

use quorate_acceptor::Slot;
use quorate_protocol::{NodeId, log::ProposalId};

use crate::messages::PendingProposal;

/// Chosen proposals remembered, so that one that is forwarded again is not proposed again.
const CHOSEN_MAX: usize = 8192;

/// A proposal, and the node that forwarded it and waits for the result.
pub(crate) type Waiting = (PendingProposal, Option<NodeId>);

/// What waits to be proposed, what is under way, and what was chosen last.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProposalQueue {
    waiting: VecDeque<Waiting>,
    /// Waiting or under way.
    held: BTreeSet<ProposalId>,
    chosen: BTreeSet<ProposalId>,
    /// The same, oldest first.
    chosen_in_order: VecDeque<ProposalId>,
}

impl ProposalQueue {
    /// An empty one, while these are under way already.
    pub(crate) fn with_held(held: BTreeSet<ProposalId>) -> Self {
        ProposalQueue { held, ..ProposalQueue::default() }
    }

    /// Whether a proposal waits or is under way.
    pub(crate) fn holds(&self, id: ProposalId) -> bool {
        self.held.contains(&id)
    }

    /// Whether a proposal was among the last that were chosen.
    pub(crate) fn has_chosen(&self, id: ProposalId) -> bool {
        self.chosen.contains(&id)
    }

    /// Whether nothing waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// How many wait.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Whether something waits for an instance of the labs' library.
    pub(crate) fn has_slot(&self, slot: Slot) -> bool {
        self.waiting.iter().any(|(wanted, _)| wanted.slot == Some(slot))
    }

    pub(crate) fn push(&mut self, wanted: PendingProposal, from: Option<NodeId>) {
        self.held.insert(wanted.proposal.id);
        self.waiting.push_back((wanted, from));
    }

    /// Adds what nothing may stand before.
    pub(crate) fn push_first(&mut self, wanted: PendingProposal) {
        self.held.insert(wanted.proposal.id);
        self.waiting.push_front((wanted, None));
    }

    /// What comes next.
    pub(crate) fn first(&self) -> Option<&PendingProposal> {
        self.waiting.front().map(|(wanted, _)| wanted)
    }

    /// Takes what comes next: it is under way from now on.
    pub(crate) fn take_first(&mut self) -> Option<Waiting> {
        self.waiting.pop_front()
    }

    /// Takes all that waits, for another leader.
    pub(crate) fn take_all(&mut self) -> VecDeque<Waiting> {
        std::mem::take(&mut self.waiting)
    }

    /// Nobody needs the slots below.
    pub(crate) fn forget(&mut self, below: Slot) {
        self.waiting.retain(|(wanted, _)| wanted.slot.is_none_or(|slot| slot >= below));
    }

    /// A proposal is chosen.
    pub(crate) fn on_chosen(&mut self, id: ProposalId) {
        self.held.remove(&id);
        self.chosen.insert(id);
        self.chosen_in_order.push_back(id);
        if self.chosen_in_order.len() > CHOSEN_MAX
            && let Some(id) = self.chosen_in_order.pop_front()
        {
            self.chosen.remove(&id);
        }
    }
}
