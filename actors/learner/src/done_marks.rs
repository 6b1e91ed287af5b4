//! The labs' library only: the slots that each member is done with.

use std::{collections::BTreeMap, time::Duration};

use quorate_acceptor::Slot;
use quorate_protocol::NodeId;

use crate::config::Timing;

/// The Done value of each node, and the delivery of this node's value.
#[derive(Clone, Debug, Default)]
pub(crate) struct DoneMarks {
    /// For each node, the first slot that it still needs.
    marks: BTreeMap<NodeId, Slot>,
    /// For each peer, the highest Done from this node that it has acknowledged.
    acks: BTreeMap<NodeId, Slot>,
    tries: u32,
}

impl DoneMarks {
    /// The first slot that `node` still needs.
    pub(crate) fn of(&self, node: NodeId) -> Slot {
        self.marks.get(&node).copied().unwrap_or_default()
    }

    /// Records that `node` needs no slot before `below`, and returns whether that is new.
    pub(crate) fn raise(&mut self, node: NodeId, below: Slot) -> bool {
        let mark = self.marks.entry(node).or_default();
        let is_new = below > *mark;
        *mark = below.max(*mark);
        is_new
    }

    pub(crate) fn on_ack(&mut self, node: NodeId, below: Slot) {
        let acked = self.acks.entry(node).or_default();
        *acked = below.max(*acked);
    }

    pub(crate) fn owes_ack(&self, node: NodeId, below: Slot) -> bool {
        self.acks.get(&node).is_none_or(|acked| *acked < below)
    }

    /// Restarts the backoff, and returns the delay before a new value is sent.
    pub(crate) fn first_delay(&mut self, timing: &Timing) -> Duration {
        self.tries = 0;
        timing.done_after
    }

    /// Counts a try, and returns the delay before the next.
    pub(crate) fn next_delay(&mut self, timing: &Timing) -> Duration {
        self.tries += 1;
        (timing.done_after * (1 << self.tries.min(12))).min(timing.done_after_max)
    }
}
