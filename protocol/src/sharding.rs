//! Decides whether a store is sharded.

use crate::{configuration::Division, ids::GroupId};

/// How far a store is sharded. The stage only rises, so [`Ord::max`] combines two pieces of evidence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ShardingStage {
    /// One group has all keys. Its members are the cluster's nodes.
    #[default]
    Unsharded,
    /// A shardmaster assigns the keys to groups.
    Sharded,
    /// The store also places its groups by itself. The shardmaster's members are the cluster's nodes.
    Placed,
}

impl ShardingStage {
    /// The stage that a node's settings prove, depending on whether they list groups for shards.
    pub fn of_settings(lists_groups: bool) -> Self {
        if lists_groups { Self::Sharded } else { Self::Unsharded }
    }

    /// The stage that the shardmaster's configuration with this number proves.
    pub fn of_configuration(number: u64) -> Self {
        if number > 0 { Self::Sharded } else { Self::Unsharded }
    }

    /// The stage that a replica's status proves. Group 0 is the shardmaster's.
    pub fn of_replica(group: GroupId, reports_shards: bool) -> Self {
        if group == GroupId(0) || reports_shards { Self::Sharded } else { Self::Unsharded }
    }

    /// The stage that a chosen division proves.
    pub fn of_division(division: Option<&Division>) -> Self {
        if division.is_some() { Self::Placed } else { Self::Unsharded }
    }

    /// Whether a node may hold only a part of the keys.
    pub fn is_sharded(self) -> bool {
        self >= Self::Sharded
    }

    /// Whether the placement decides about groups and members.
    pub fn is_placed(self) -> bool {
        self >= Self::Placed
    }
}
