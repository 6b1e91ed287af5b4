//! Tracks the other nodes whose clients listen for key changes.
//!
//! A node sees only the changes that its own replicas apply. For any other group, the group's first
//! live node relays the changes.

use std::collections::BTreeMap;

use quorate_protocol::{GroupId, NodeId};

use crate::node::Topology;

/// How long a request to listen stays valid. The listening node renews it every second.
const LEASE_US: u64 = 5_000_000;

/// The expiry time of each node's request.
#[derive(Default)]
pub(super) struct RemoteListeners(BTreeMap<NodeId, u64>);

impl RemoteListeners {
    pub(super) fn add(&mut self, node: NodeId, now_us: u64) {
        self.0.insert(node, now_us + LEASE_US);
    }

    /// Forgets the requests that were not repeated. Returns whether any remains.
    pub(super) fn expire(&mut self, now_us: u64) -> bool {
        self.0.retain(|_, end| *end > now_us);
        !self.0.is_empty()
    }

    /// The nodes to which this one relays the changes of a group.
    pub(super) fn of(&self, group: GroupId, topology: &Topology) -> Vec<NodeId> {
        let Some(nodes) = topology.configuration().groups.get(&group) else { return vec![] };
        let relays =
            nodes.iter().find(|node| topology.is_alive(**node)) == Some(&topology.own().node);
        self.0.keys().copied().filter(|node| relays && !nodes.contains(node)).collect()
    }
}
