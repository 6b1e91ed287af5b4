//! Decides whether a store is sharded.

use crate::{configuration::Division, ids::GroupId};

/// A store's sharding stage. It only advances, so [`Ord::max`] combines two observations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ShardingStage {
    /// One group has all keys. Its members are the cluster's nodes.
    #[default]
    Unsharded,
    /// A shardmaster assigns the keys to groups.
    Sharded,
    /// The store also places its groups automatically. The members of the shardmaster's group are
    /// the cluster's nodes.
    Placed,
}

impl ShardingStage {
    /// The stage implied by a node's settings, depending on whether they list shard groups.
    pub fn of_settings(lists_groups: bool) -> Self {
        if lists_groups { Self::Sharded } else { Self::Unsharded }
    }

    /// The stage implied by the shardmaster's configuration with this number.
    pub fn of_configuration(number: u64) -> Self {
        if number > 0 { Self::Sharded } else { Self::Unsharded }
    }

    /// The stage implied by a replica's status. Group 0 is the shardmaster's.
    pub fn of_replica(group: GroupId, reports_shards: bool) -> Self {
        if group == GroupId(0) || reports_shards { Self::Sharded } else { Self::Unsharded }
    }

    /// The stage implied by a committed `Division`.
    pub fn of_division(division: Option<&Division>) -> Self {
        if division.is_some() { Self::Placed } else { Self::Unsharded }
    }

    /// Whether a node may hold only a part of the keys.
    pub fn is_sharded(self) -> bool {
        self >= Self::Sharded
    }

    /// Whether the placement actor manages the groups and their members.
    pub fn is_placed(self) -> bool {
        self >= Self::Placed
    }
}
