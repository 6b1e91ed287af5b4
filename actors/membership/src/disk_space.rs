//! Tracks whether a majority of the members has free disk space.

use std::{collections::BTreeMap, time::Duration};

use quorate_protocol::{Configuration, NodeId};

use crate::peers::Peers;

/// A full journal reports every second. After this time without a report, the node has free space
/// or is down.
pub(crate) const REPORT_TIMEOUT: Duration = Duration::from_secs(4);

/// Machines with a full disk, and whether each has reported that since the last expiry check.
#[derive(Clone, Debug, Default)]
pub(crate) struct FullDisks(BTreeMap<NodeId, bool>);

impl FullDisks {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn note(&mut self, node: NodeId, is_full: bool) {
        if is_full {
            self.0.insert(node.machine(), true);
        } else {
            self.0.remove(&node.machine());
        }
    }

    /// Forgets the reports that were not repeated since the last call.
    pub(crate) fn expire(&mut self) {
        self.0.retain(|_, is_new| std::mem::take(is_new));
    }

    pub(crate) fn majority_has_room(&self, now: &Configuration, peers: &Peers) -> bool {
        // An unreachable node counts as full, since it cannot be part of a majority with free
        // space.
        let all_count = peers.reachable().is_empty() || self.is_empty();
        let answers = |node: NodeId| all_count || peers.answers(node);
        let has_room =
            |node: NodeId| !self.0.contains_key(&node.machine()) && answers(node.machine());
        // An outgoing member may be gone for good.
        let voters = &now.voters;
        match voters.is_empty() {
            true => has_room(peers.me()),
            false => Configuration::of(voters.iter().copied()).has_quorum(has_room),
        }
    }
}
