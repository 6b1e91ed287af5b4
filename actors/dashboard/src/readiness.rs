//! Decides whether a node can serve every key. The crate's documentation gives the rule.

use std::collections::BTreeMap;

use quorate_protocol::NodeId;
use quorate_rsm::Status;
use serde::Deserialize;

use crate::{health::is_majority, status::NodeStatus};

/// The part of the placement report that locates the keys.
#[derive(Default, Deserialize)]
pub(crate) struct Placement {
    groups: Vec<Group>,
    nodes: Vec<Node>,
    #[serde(default)]
    pub(crate) zones: BTreeMap<u32, String>,
}

impl Placement {
    /// An unsharded store has none, and a node serves without its placement actor.
    pub(crate) fn of(json: Option<serde_json::Value>) -> Placement {
        json.and_then(|json| serde_json::from_value(json).ok()).unwrap_or_default()
    }

    pub(crate) fn with_keys(&self) -> impl Iterator<Item = &Group> {
        self.groups.iter().filter(|group| group.shards > 0)
    }
}

/// Which keys a node must serve in order to be ready.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keys {
    All,
    Any,
}

#[derive(Deserialize)]
struct Node {
    node: u32,
    /// Whether the node sends reports. A suspended process does not, although its links stay up.
    live: bool,
}

#[derive(Deserialize)]
pub(crate) struct Group {
    pub(crate) group: u32,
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
    (keys, reaches): (Keys, impl Fn(NodeId) -> bool),
) -> Result<(), NotReady> {
    let is_silent =
        |node: NodeId| placement.nodes.iter().any(|one| one.node == node.0 && !one.live);
    let served = |Group { group, nodes, .. }: &Group| {
        let down = nodes
            .iter()
            .map(|node| NodeId(*node))
            .filter(|node| !reaches(*node) || is_silent(*node));
        let down: Vec<String> = down.map(|node| node.to_string()).collect();
        match is_majority(nodes.len() - down.len(), nodes.len()) {
            true => Ok(()),
            false => Err(NotReady::Group { group: *group, down }),
        }
    };
    if keys == Keys::All || !placement.with_keys().any(|group| served(group).is_ok()) {
        if status.groups.iter().flat_map(|group| &group.members).any(|members| !members.majority) {
            return Err(NotReady::Members);
        }
        placement.with_keys().try_for_each(served)?;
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
            let first = Group { group: 1, nodes: vec![1, 2, 3], shards: 8 };
            let groups = vec![first, Group { group: 2, nodes: vec![4, 5, 6], shards }];
            let placement = Placement { groups, ..Placement::default() };
            [Keys::All, Keys::Any]
                .map(|keys| check(&status, &placement, (keys, |node: NodeId| node.0 <= up)).is_ok())
        };
        assert_eq!([is_ready(8, 5), is_ready(0, 4)], [[true; 2]; 2]);
        assert_eq!([is_ready(8, 4), is_ready(8, 1)], [[false, true], [false; 2]]);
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
