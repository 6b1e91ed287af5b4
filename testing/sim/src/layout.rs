//! Which server has a replica of which group.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use quorate_protocol::{GroupId, NodeId};

use serde::{Deserialize, Serialize};

use crate::options::Options;

/// The one group of a world without shards.
pub(crate) const GROUP: GroupId = GroupId(1);
/// The shardmaster's group.
pub(crate) const MASTERS: GroupId = GroupId(0);

/// The layout of a sharded world.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sharding {
    /// The number of shards.
    pub shards: u16,
    /// The number of groups.
    pub groups: u32,
    /// The id of the first group.
    pub first: u32,
    /// The number of replicas of each group and of the shardmaster.
    pub replicas: u32,
    /// Whether each group has its own servers, with the shardmaster on the first ones. Otherwise
    /// all groups share the same servers.
    pub apart: bool,
}

impl Sharding {
    /// As in the labs: 10 shards, three servers each for the shardmaster and for groups 100, 101, 102.
    pub const LABS: Sharding =
        Sharding { shards: 10, groups: 3, first: 100, replicas: 3, apart: true };

    /// The number of servers that this layout needs.
    pub fn servers(self) -> u32 {
        if self.apart { (self.groups + 1) * self.replicas } else { self.replicas }
    }

    /// The groups that may serve shards.
    pub fn groups(self) -> Vec<GroupId> {
        (self.first..self.first + self.groups).map(GroupId).collect()
    }
}

/// The number of servers that a growing store starts with.
pub(crate) const FOUNDERS: u32 = 3;

/// A store that begins unsharded on the first three servers. The others wait until they are added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Growth {
    /// The initial number of shards, once the store is sharded. With 0, it makes shards and groups as it needs them, as a real node does.
    pub shards: u16,
}

/// The groups that a world begins with, and the servers of each.
pub(crate) fn members(options: &Options) -> BTreeMap<GroupId, Vec<NodeId>> {
    let nodes = |from: u32, count: u32| (from + 1..=from + count).map(NodeId).collect();
    let Some(sharding) = options.sharding else {
        let founders = options.growth.map_or(options.servers, |_| FOUNDERS.min(options.servers));
        return [(GROUP, nodes(0, founders))].into();
    };
    let all = std::iter::once(MASTERS).chain(sharding.groups());
    let place = |at: u32| if sharding.apart { at * sharding.replicas } else { 0 };
    let replicas = sharding.replicas;
    all.zip(0..).map(|(group, at)| (group, nodes(place(at), replicas))).collect()
}

/// The data directory of every server, on its disk.
pub(crate) const DATA: &str = "/data";

/// A group's directory on every disk.
pub(crate) fn group_dir(group: GroupId) -> PathBuf {
    Path::new(DATA).join("groups").join(group.to_string())
}

/// A group's checkpoint directory on every disk.
pub(crate) fn checkpoints(group: GroupId) -> PathBuf {
    group_dir(group).join("checkpoint")
}
