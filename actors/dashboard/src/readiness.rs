//! Decides whether a node can serve every key. The crate's documentation gives the rule.

use quorate_protocol::NodeId;
use quorate_rsm::Status;
use serde::Deserialize;

use crate::status::NodeStatus;

/// The part of the placement report that locates the keys.
#[derive(Default, Deserialize)]
pub(crate) struct Placement {
    groups: Vec<Group>,
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    node: u32,
    /// Whether the node sends reports. A suspended process does not, although its links stay up.
    live: bool,
}

#[derive(Deserialize)]
struct Group {
    group: u32,
    nodes: Vec<u32>,
    shards: u32,
}

/// Why a node cannot serve every key.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotReady {
    #[error(
        "no majority of the members can be reached, so no commands are served: start the nodes that are down"
    )]
    Members,
    #[error("no majority of g{group} can be reached, so its keys are not served: start {}", .down.join(" and "))]
    Group { group: u32, down: Vec<String> },
    #[error(
        "the state has not been recovered yet, or the node was removed; see its log, and \
         /debug/actors for the actor that recovers"
    )]
    Recovering,
    #[error(
        "commands wait and no leader is known: a majority of the nodes must be up and \
         reach each other; ask them for /healthz, and see /debug/faults for cut links"
    )]
    NoLeader,
    #[error("{0} is stuck, and blocks its thread; if that lasts, restart the node")]
    Stuck(String),
}

/// Returns why the node is not ready. `reaches` is true for this node and those that it is linked with.
pub(crate) fn check(
    status: &NodeStatus,
    placement: &Placement,
    reaches: impl Fn(NodeId) -> bool,
) -> Result<(), NotReady> {
    if status.groups.iter().flat_map(|group| &group.members).any(|members| !members.majority) {
        return Err(NotReady::Members);
    }
    let is_silent =
        |node: NodeId| placement.nodes.iter().any(|one| one.node == node.0 && !one.live);
    for Group { group, nodes, .. } in placement.groups.iter().filter(|group| group.shards > 0) {
        let down = nodes
            .iter()
            .map(|node| NodeId(*node))
            .filter(|node| !reaches(*node) || is_silent(*node));
        let down: Vec<String> = down.map(|node| node.to_string()).collect();
        if 2 * down.len() >= nodes.len() {
            return Err(NotReady::Group { group: *group, down });
        }
    }
    readiness(&status.whole)
}

fn readiness(status: &Status) -> Result<(), NotReady> {
    if !status.ready {
        return Err(NotReady::Recovering);
    }
    if status.leader.is_none() && status.waiting > 0 {
        return Err(NotReady::NoLeader);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_ready_only_if_it_reaches_a_majority_of_each_group_with_keys() {
        let whole = Status { ready: true, ..Status::default() };
        let status = NodeStatus { whole, groups: vec![] };
        let is_ready = |shards, up: u32| {
            let groups = vec![Group { group: 2, nodes: vec![4, 5, 6], shards }];
            check(&status, &Placement { groups, nodes: vec![] }, |node| node.0 <= up).is_ok()
        };
        assert_eq!([is_ready(8, 5), is_ready(8, 4), is_ready(0, 4)], [true, false, true]);
    }

    #[test]
    fn node_is_ready_when_recovered_and_its_group_has_a_leader_or_is_idle() {
        for (ready, leader, waiting, expected) in [
            (false, None, 0, false),
            (false, Some(2), 0, false),
            (true, None, 0, true),
            (true, None, 1, false),
            (true, Some(2), 0, true),
            (true, Some(2), 9, true),
        ] {
            let status = Status { ready, leader, waiting, ..Status::default() };
            assert_eq!(readiness(&status).is_ok(), expected, "{status:?}");
        }
    }
}
