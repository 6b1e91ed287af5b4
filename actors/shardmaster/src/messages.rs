//! The shardmaster's commands and replies. Plain data.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};

use derive_more::Display;
use quorate_protocol::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use crate::plan::{GROUPS_MAX, Plan, REPLICAS_MAX, Setting};

/// The maximum number of shards. Each shard covers at least one of Redis' 16384 hash slots.
pub const SHARDS_MAX: u16 = 16_384;

/// The number of hash slots in Redis Cluster. A shard is a range of them.
const HASH_SLOTS: u32 = 16_384;

/// A shard's number, from 0.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    Display,
)]
#[display("s{_0}")]
pub struct ShardId(pub u16);

impl ShardId {
    /// Returns the shard of a hash slot, given the shard count. Shards are contiguous ranges whose
    /// sizes differ by at most one.
    pub fn of_slot(slot: u16, shards: u16) -> ShardId {
        ShardId((u32::from(slot) * u32::from(shards) / HASH_SLOTS) as u16)
    }

    /// Returns this shard's hash slots, given the shard count.
    pub fn slots(self, shards: u16) -> RangeInclusive<u16> {
        let first = |shard: u32| (shard * HASH_SLOTS).div_ceil(u32::from(shards.max(1)));
        first(self.0.into()) as u16..=(first(u32::from(self.0) + 1).saturating_sub(1)) as u16
    }
}

/// The group of each shard, and the nodes of each group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// The configuration number, consecutive from 0.
    pub number: u64,
    /// The owner of each shard; group 0 if unassigned.
    pub owners: Vec<GroupId>,
    /// The nodes of each group, in the order in which they were named.
    pub groups: BTreeMap<GroupId, Vec<NodeId>>,
    /// The number of shard splits so far. Shard numbers are comparable only between groups with the
    /// same count.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub splits: u8,
}

fn is_zero(count: &u8) -> bool {
    *count == 0
}

impl Configuration {
    /// Returns the same assignment with each shard split into `parts`. The parts of shard `s` are
    /// numbered from `s * parts`.
    pub fn split(self, parts: u16) -> Configuration {
        let owners = self.owners.iter().flat_map(|owner| std::iter::repeat_n(*owner, parts.into()));
        Configuration { owners: owners.collect(), splits: self.splits + 1, ..self }
    }

    /// Returns a shard's group, or `None` if the shard is unassigned or does not exist.
    pub fn owner(&self, shard: ShardId) -> Option<GroupId> {
        self.owners.get(usize::from(shard.0)).copied().filter(|group| *group != GroupId(0))
    }

    /// The number of shards; 0 until it is set.
    pub fn shards(&self) -> u16 {
        self.owners.len() as u16
    }

    /// The shards of a group, in order.
    pub fn shards_of(&self, group: GroupId) -> impl Iterator<Item = ShardId> {
        let owners = self.owners.iter().enumerate();
        owners.filter(move |(_, owner)| **owner == group).map(|(shard, _)| ShardId(shard as u16))
    }

    /// Returns each group's shard count, including groups without shards.
    pub fn counts(&self) -> BTreeMap<GroupId, usize> {
        let mut counts: BTreeMap<GroupId, usize> =
            self.groups.keys().map(|group| (*group, 0)).collect();
        for owner in &self.owners {
            if let Some(count) = counts.get_mut(owner) {
                *count += 1;
            }
        }
        counts
    }
}

/// A shardmaster command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Sets the number of shards. It must be the first command. Repeating it has no effect.
    Form {
        /// From 1 to [`SHARDS_MAX`].
        shards: u16,
    },
    /// Adds groups and rebalances the shards.
    Join {
        /// The nodes of each new group.
        groups: BTreeMap<GroupId, Vec<NodeId>>,
    },
    /// Removes groups and rebalances the shards.
    Leave {
        /// The groups to remove.
        groups: Vec<GroupId>,
        /// Whether the last group may leave. All shards then become unassigned, and their data is
        /// lost.
        even_the_last: bool,
    },
    /// Assigns a shard to a group until the next Join, Leave or Rebalance.
    Move {
        /// The shard to move.
        shard: ShardId,
        /// The destination group.
        group: GroupId,
    },
    /// Rebalances the shards as after a Join. This may undo manual moves.
    Rebalance,
    /// Returns a configuration.
    Query {
        /// The configuration number. `None` or a future number selects the newest.
        number: Option<u64>,
    },
    /// Returns the plan and the newest configuration, as [`Reply::Plan`].
    Plan,
    /// Replaces the plan, unless the plan or the configuration has changed since they were read.
    Revise {
        /// The successor of the present plan.
        plan: Arc<Plan>,
        /// The newest configuration, or its successor.
        configuration: Arc<Configuration>,
    },
    /// Changes a setting of the plan.
    Set(Setting),
}

impl Command {
    /// Whether the command changes nothing.
    pub fn is_read(&self) -> bool {
        matches!(self, Command::Query { .. } | Command::Plan)
    }
}

/// The reply to a shardmaster command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The change was applied.
    Done {
        /// The number of the newest configuration.
        number: u64,
    },
    /// The configuration that was asked for.
    Configuration(Arc<Configuration>),
    /// Nothing was changed.
    Refused(Refusal),
    /// The plan, and the newest configuration.
    Plan(Arc<Plan>, Arc<Configuration>),
}

/// The reason why a command was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The number of shards has not been agreed on.
    #[error("the number of shards has not been agreed on yet")]
    NotFormed,
    /// The number of shards is already fixed at this value.
    #[error("this cluster has {0} shards; that cannot be changed")]
    FormedWith(u16),
    /// The shard count is not between 1 and [`SHARDS_MAX`].
    #[error("cannot create {0} shards; use 1 to {SHARDS_MAX}")]
    ShardCount(u16),
    /// No group was named.
    #[error("name a group")]
    NoGroup,
    /// The group is already a member.
    #[error("{0} is a member already")]
    Member(GroupId),
    /// Group 0 is reserved for unassigned shards.
    #[error("g0 is reserved; use g1 or higher")]
    GroupZero,
    /// The group has no nodes.
    #[error("name the nodes of {0}")]
    NoNodes(GroupId),
    /// There is no such group.
    #[error("{0} is not a member; `quorate shards query` lists them")]
    UnknownGroup(GroupId),
    /// There is no such shard.
    #[error("there is no {0}; `quorate shards query` lists them")]
    UnknownShard(ShardId),
    /// No group would remain to hold the data.
    #[error("nobody would be left to have the data: let another group join first")]
    LastGroup,
    /// The store has no plan, or its nodes do not all support one.
    #[error("this store does not place its groups yet: run `quorate shards divide`")]
    NoPlan,
    /// The revision does not follow from the present plan and configuration.
    #[error("the plan has changed meanwhile")]
    Outdated,
    /// The groups are splitting their shards.
    #[error("the shards are being split; try again in a moment")]
    Splitting,
    /// A setting is out of its range.
    #[error("use 1 to {REPLICAS_MAX} replicas, 0 to {GROUPS_MAX} groups, and at least 1 second")]
    OutOfRange,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splitting_a_shard_preserves_its_range_of_hash_slots() {
        for (shards, parts) in [(1, 64), (3, 2), (10, 2), (1000, 4)] {
            for slot in 0..HASH_SLOTS as u16 {
                let part = ShardId::of_slot(slot, shards * parts);
                assert_eq!(ShardId(part.0 / parts), ShardId::of_slot(slot, shards));
            }
        }
    }

    #[test]
    fn every_hash_slot_is_in_one_shard_and_shards_are_even() {
        for shards in [1, 2, 3, 10, 16, 64, 1000, 1024, 16_383, SHARDS_MAX] {
            let mut next = 0_u32;
            let mut sizes = vec![];
            for shard in (0..shards).map(ShardId) {
                let slots = shard.slots(shards);
                assert_eq!(u32::from(*slots.start()), next, "{shard} of {shards}");
                assert!(slots.clone().all(|slot| ShardId::of_slot(slot, shards) == shard));
                next = u32::from(*slots.end()) + 1;
                sizes.push(slots.len());
            }
            assert_eq!(next, HASH_SLOTS);
            assert!(sizes.iter().max().unwrap() - sizes.iter().min().unwrap() <= 1, "{shards}");
        }
    }
}
