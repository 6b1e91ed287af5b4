//! The leader's proposal queue: first in, first out, without duplicates.

use std::collections::{BTreeSet, VecDeque};

use quorate_acceptor::Slot;
use quorate_protocol::{NodeId, log::ProposalId};

use crate::messages::PendingProposal;

/// Maximum chosen proposal ids retained to detect retried forwards.
const CHOSEN_MAX: usize = 8192;

/// A proposal, and the node that forwarded it and waits for the result.
pub(crate) type QueueEntry = (PendingProposal, Option<NodeId>);

/// Tracks queued, in-flight and recently chosen proposals.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProposalQueue {
    waiting: VecDeque<QueueEntry>,
    /// The ids of queued and in-flight proposals.
    active: BTreeSet<ProposalId>,
    chosen: BTreeSet<ProposalId>,
    /// The ids in `chosen`, oldest first.
    chosen_in_order: VecDeque<ProposalId>,
}

impl ProposalQueue {
    /// Creates an empty queue. The given proposals are already in flight.
    pub(crate) fn with_in_flight(active: BTreeSet<ProposalId>) -> Self {
        ProposalQueue { active, ..ProposalQueue::default() }
    }

    /// Whether a proposal is queued or in flight.
    pub(crate) fn holds(&self, id: ProposalId) -> bool {
        self.active.contains(&id)
    }

    /// Whether a proposal was chosen recently.
    pub(crate) fn has_chosen(&self, id: ProposalId) -> bool {
        self.chosen.contains(&id)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// The number of queued proposals.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Whether a proposal is queued for this instance of the labs' library.
    pub(crate) fn has_slot(&self, slot: Slot) -> bool {
        self.waiting.iter().any(|(wanted, _)| wanted.slot == Some(slot))
    }

    pub(crate) fn push(&mut self, wanted: PendingProposal, from: Option<NodeId>) {
        self.active.insert(wanted.proposal.id);
        self.waiting.push_back((wanted, from));
    }

    /// Adds a proposal at the front of the queue.
    pub(crate) fn push_first(&mut self, wanted: PendingProposal) {
        self.active.insert(wanted.proposal.id);
        self.waiting.push_front((wanted, None));
    }

    pub(crate) fn first(&self) -> Option<&PendingProposal> {
        self.waiting.front().map(|(wanted, _)| wanted)
    }

    /// Takes the next proposal, which then counts as in flight.
    pub(crate) fn take_first(&mut self) -> Option<QueueEntry> {
        self.waiting.pop_front()
    }

    /// Takes all queued proposals, for the next leader.
    pub(crate) fn take_all(&mut self) -> VecDeque<QueueEntry> {
        std::mem::take(&mut self.waiting)
    }

    /// Drops the queued proposals for slots before `below`.
    pub(crate) fn forget(&mut self, below: Slot) {
        self.waiting.retain(|(wanted, _)| wanted.slot.is_none_or(|slot| slot >= below));
    }

    /// Records a proposal as chosen.
    pub(crate) fn on_chosen(&mut self, id: ProposalId) {
        self.active.remove(&id);
        self.chosen.insert(id);
        self.chosen_in_order.push_back(id);
        if self.chosen_in_order.len() > CHOSEN_MAX
            && let Some(id) = self.chosen_in_order.pop_front()
        {
            self.chosen.remove(&id);
        }
    }
}
