//! A node's status, read from its debug endpoints.

use std::net::SocketAddr;

use quorate_dashboard::{GroupStatus, NodeStatus};
use quorate_protocol::{FeatureLevel, GroupId, ShardingStage};
use serde::Deserialize;

use crate::{http, tcp::reached};

/// The response to GET /debug/status. Unknown fields are ignored.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// The node's number.
    pub node: u32,
    /// The cluster id. A status that [`Status::of`] has summed up has none.
    #[serde(default)]
    pub cluster: Option<String>,
    /// The node that leads, if one is known.
    pub leader: Option<u32>,
    /// The applied log index.
    #[serde(default)]
    pub applied: u64,
    /// The log index of the last checkpoint.
    #[serde(default)]
    pub checkpointed: u64,
    /// The number of applied commands.
    #[serde(default)]
    pub commands: u64,
    /// The number of requests that await a result.
    #[serde(default)]
    pub waiting: u64,
    /// Whether the node has recovered, and serves.
    #[serde(default)]
    pub ready: bool,
    /// Whether the node refuses writes because disks are full.
    #[serde(default)]
    pub full: bool,
    /// The feature level in force.
    #[serde(default)]
    pub feature_level: FeatureLevel,
    /// The node's replicas.
    #[serde(default)]
    pub groups: Vec<GroupStatus>,
}

impl Status {
    /// Whether the store has a shardmaster. If so, a node may hold only a part of the data.
    pub fn is_sharded(&self) -> bool {
        let stage =
            |one: &GroupStatus| ShardingStage::of_replica(GroupId(one.group), one.shards.is_some());
        self.groups.iter().map(stage).any(ShardingStage::is_sharded)
    }

    /// Whether the node votes in every group that it serves.
    pub fn is_member(&self) -> bool {
        let votes =
            |group: &GroupStatus| group.members.as_ref().is_some_and(|members| members.voter);
        !self.groups.is_empty() && self.groups.iter().all(votes)
    }

    /// Sums up the replicas of a node.
    pub fn of(node: u32, groups: Vec<GroupStatus>) -> Status {
        let NodeStatus { whole, groups } = NodeStatus::of(groups);
        Status {
            node,
            cluster: None,
            leader: whole.leader,
            applied: whole.applied,
            checkpointed: whole.checkpointed,
            commands: whole.commands,
            waiting: whole.waiting,
            ready: whole.ready,
            full: whole.full,
            feature_level: whole.feature_level,
            groups,
        }
    }
}

/// Fetches the status of the node with this debug URL.
pub fn ask(url: &str) -> Result<Status, http::Error> {
    http::get(url, "/debug/status")
}

/// Fetches the status of a node of this machine, whose debug port listens at `listen`.
pub fn ask_local(listen: SocketAddr, token: Option<&str>) -> Result<Status, http::Error> {
    http::Server::debug(&reached(listen).to_string(), token).get("/debug/status")
}
