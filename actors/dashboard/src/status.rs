//! The status of a node and its replicas.

use quorate_rsm::Status;
use serde::{Deserialize, Serialize};

/// A node's status, aggregated and per replica.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The aggregate. It is ready if all replicas are, and has the first known leader. The other
    /// fields are sums.
    #[serde(flatten)]
    pub whole: Status,
    /// Each replica.
    #[serde(default)]
    pub groups: Vec<GroupStatus>,
}

/// The status of one replica.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupStatus {
    /// The group; 0 is the shardmaster's.
    pub group: u32,
    /// Its rsm.
    #[serde(flatten)]
    pub status: Status,
    /// Its shards, if the store is sharded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shards: Option<Shards>,
    /// The latest membership that this replica knows to be chosen, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members: Option<Members>,
}

/// The members of a group, named by number and generation: `n3` is an original member, `n3.1` has
/// rejoined once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// This node's member name; `None` if it is not a member.
    pub me: Option<String>,
    /// Whether this node is a voter and has finished joining.
    pub voter: bool,
    /// The voting members.
    pub voters: Vec<String>,
    /// Members that receive the log but do not vote yet.
    pub learners: Vec<String>,
    /// Members of the previous configuration, while it is still in force too.
    pub outgoing: Vec<String>,
    /// Numbers of the nodes that are allowed to join.
    pub expected: Vec<u32>,
    /// Whether this node can reach a majority of the voters, counting itself.
    pub majority: bool,
}

/// A group's shards, according to the replica's applied state.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Shards {
    /// The number of the last adopted configuration.
    pub configuration: u64,
    /// The number of shards served.
    pub serving: u16,
    /// The migrating shards.
    pub moving: Vec<MovingShard>,
}

/// A migrating shard.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MovingShard {
    /// Its number.
    pub shard: u16,
    /// "leaving" (still served here), "given-up" or "awaited".
    pub phase: String,
    /// The other group.
    pub other: u32,
    /// Bytes received so far, or bytes still retained.
    pub bytes: u64,
    /// The total size in bytes, once known.
    pub total: Option<u64>,
}

impl GroupStatus {
    /// Whether the node's own disk is too full for more data.
    pub fn is_disk_full(&self) -> bool {
        self.status.figures.contains_key("disk_lacking_bytes")
    }
}

impl NodeStatus {
    /// Aggregates the status of these replicas.
    pub fn of(groups: Vec<GroupStatus>) -> Self {
        let mut all = groups.iter().map(|group| &group.status);
        let Some(mut whole) = all.next().cloned() else { return NodeStatus::default() };
        for status in all {
            whole.ready &= status.ready;
            whole.leader = whole.leader.or(status.leader);
            whole.applied += status.applied;
            whole.checkpointed += status.checkpointed;
            whole.commands += status.commands;
            whole.duplicates += status.duplicates;
            whole.waiting += status.waiting;
            whole.size = (whole.size.0 + status.size.0, whole.size.1 + status.size.1);
            whole.log_bytes += status.log_bytes;
            whole.taken += status.taken;
            whole.installed += status.installed;
            whole.fetched = whole.fetched.or(status.fetched);
            whole.full |= status.full;
            whole.feature_level = whole.feature_level.min(status.feature_level);
        }
        NodeStatus { whole, groups }
    }
}
