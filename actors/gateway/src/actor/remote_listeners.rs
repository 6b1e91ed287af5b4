//! Tracks the other nodes whose clients listen for key changes.
//!
//! A node sees only the changes that its own replicas apply. For any other group, the group's first
//! live node relays the changes.

use std::collections::BTreeMap;

use quorate_protocol::{GroupId, NodeId};

use crate::{messages::Feed, node::Topology};

/// How long a request to listen stays valid. The listening node renews it every second.
const LEASE_US: u64 = 5_000_000;

#[derive(Default)]
pub(super) struct RemoteListeners {
    /// The feed to each node, and the expiry time of its request.
    feeds: BTreeMap<NodeId, (Feed, u64)>,
    /// The last known nodes of each group. One that has left the configuration still serves its shards until they have moved.
    former: Groups,
}

type Groups = BTreeMap<GroupId, Vec<NodeId>>;

impl RemoteListeners {
    /// Remembers the groups of a configuration that is about to be replaced.
    pub(super) fn remember(&mut self, topology: &Topology) {
        self.former.extend(topology.configuration().groups.clone());
    }

    /// Adds or renews a request, and returns the node's feed. `followed` are the groups whose changes this node sees.
    pub(super) fn add(
        &mut self,
        node: NodeId,
        followed: impl Iterator<Item = GroupId>,
        (topology, now_us): (&Topology, u64),
    ) -> Feed {
        let new = || (Feed { since_us: now_us, ..Feed::default() }, 0);
        let (feed, end) = self.feeds.entry(node).or_insert_with(new);
        feed.groups =
            followed.filter(|group| relays(*group, node, topology, &self.former)).collect();
        *end = now_us + LEASE_US;
        feed.clone()
    }

    /// Forgets the requests that were not repeated. Returns whether any remains.
    pub(super) fn expire(&mut self, now_us: u64) -> bool {
        self.feeds.retain(|_, (_, end)| *end > now_us);
        !self.feeds.is_empty()
    }

    /// Returns the nodes to which this one relays the changes of a group, and counts that many messages to each.
    pub(super) fn count(
        &mut self,
        group: GroupId,
        messages: u64,
        topology: &Topology,
    ) -> Vec<NodeId> {
        let mut nodes = vec![];
        for (node, (feed, _)) in &mut self.feeds {
            let is_relayed = relays(group, *node, topology, &self.former);
            // If this node has promised the group and no longer relays it, the count shows the gap.
            if is_relayed || feed.groups.contains(&group) {
                feed.messages += messages;
            }
            nodes.extend(is_relayed.then_some(*node));
        }
        nodes
    }
}

/// Whether this node relays the changes of a group to another node.
fn relays(group: GroupId, to: NodeId, topology: &Topology, former: &Groups) -> bool {
    let nodes = topology.configuration().groups.get(&group).or(former.get(&group));
    nodes.is_some_and(|nodes| topology.relay(nodes, to) == Some(topology.own().node))
}
