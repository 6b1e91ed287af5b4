//! The other nodes whose clients listen to changes of keys.
//!
//! A node sees only the changes that its own replicas apply. For each other group, that group's first live node relays
//! them.

use std::collections::BTreeMap;

use quorate_protocol::{GroupId, NodeId};

use crate::node::Topology;

/// A request holds for this long. Its node repeats it every second.
const LEASE_US: u64 = 5_000_000;

/// When each node's request ends.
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
