//! The plan of a sharded store: which groups exist, and on which nodes. Plain data.

use std::collections::{BTreeMap, BTreeSet};

use derive_more::Display;
use quorate_protocol::{Configuration as Members, GroupId, NodeId};
use serde::{Deserialize, Serialize};

use crate::messages::Refusal;

/// The maximum number of replicas per group.
pub const REPLICAS_MAX: u8 = 9;
/// The maximum number of groups in a plan.
pub const GROUPS_MAX: u16 = 256;
/// The default of [`Plan::lost_after_s`].
pub const LOST_AFTER_S: u32 = 30 * 60;

/// The placement of the groups, and the operators' settings. Nodes start and stop replicas
/// accordingly.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The plan's version, which increases with every change. 0 means that there is no plan yet.
    pub number: u64,
    /// The groups that may hold shards. The shardmaster's group is on every node, and is not listed.
    pub groups: BTreeMap<GroupId, Placement>,
    /// The highest group number so far. Any unlisted group up to this number was dissolved.
    pub last_group: GroupId,
    /// The nodes that are being drained of replicas before their removal.
    pub leaving: BTreeSet<NodeId>,
    /// How many nodes hold each key.
    pub replicas: u8,
    /// The number of groups that an operator has requested; 0 derives it from the number of nodes.
    pub groups_wanted: u16,
    /// A node that is unresponsive for this many seconds is removed.
    pub lost_after_s: u32,
    /// Whether new moves are suspended.
    pub is_paused: bool,
    /// Whether an operator assigns the shards. Replicas still move.
    pub is_manual: bool,
    /// Whether some group has not yet adopted the latest shard split. Clerks get the previous
    /// configuration until then.
    pub is_splitting: bool,
    /// Why the newest configuration has moved shards.
    pub reason: String,
    /// The zone and memory that each node has last reported. Empty below feature level 5.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sites: BTreeMap<NodeId, Site>,
}

/// Where a node is, and how large.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Site {
    /// Nodes of one zone may fail together.
    pub zone: Option<String>,
    /// The node's memory; 0 if it is unknown.
    pub memory_bytes: u64,
}

impl Site {
    /// Creates a site.
    pub fn new(zone: Option<String>, memory_bytes: u64) -> Site {
        Site { zone, memory_bytes }
    }
}

/// The nodes of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The group's initial members. Only their data directories may bootstrap its log.
    pub formation: Members,
    /// The nodes that clerks contact. The first is the preferred leader.
    pub nodes: Vec<NodeId>,
    /// A replica that is being copied to another node.
    pub moving: Option<ReplicaMove>,
    /// The group's stage.
    pub stage: Stage,
}

impl Placement {
    /// The nodes that should have a replica now.
    pub fn hosts(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().copied().chain(self.moving.map(|moving| moving.to))
    }
}

/// A new replica, which joins before the old one leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaMove {
    /// The node that loses its replica; `None` if the group grows.
    pub from: Option<NodeId>,
    /// The node that gets one.
    pub to: NodeId,
}

/// The stages of a group's lifecycle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// Its replicas are starting. It has never owned a shard.
    #[default]
    #[display("forming")]
    Forming,
    /// It may own shards.
    #[display("serving")]
    Serving,
    /// It gives its shards away, and is then deleted.
    #[display("dissolving")]
    Dissolving,
}

/// An operator's change of the plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Setting {
    /// Sets [`Plan::is_paused`].
    Pause,
    /// Clears [`Plan::is_paused`] and [`Plan::is_manual`].
    Resume,
    /// Sets [`Plan::replicas`].
    Replicas(u8),
    /// Sets [`Plan::groups_wanted`].
    Groups(u16),
    /// Sets [`Plan::lost_after_s`].
    LostAfter(u32),
    /// Adds a node to [`Plan::leaving`].
    Leave(NodeId),
}

impl Plan {
    /// Applies an operator's change.
    pub(crate) fn set(&mut self, setting: Setting) -> Result<(), Refusal> {
        match setting {
            _ if self.number == 0 => return Err(Refusal::NoPlan),
            Setting::Pause => self.is_paused = true,
            Setting::Resume => (self.is_paused, self.is_manual) = (false, false),
            Setting::Replicas(count @ 1..=REPLICAS_MAX) => self.replicas = count,
            Setting::Groups(count @ 0..=GROUPS_MAX) => self.groups_wanted = count,
            Setting::LostAfter(seconds @ 1..) => self.lost_after_s = seconds,
            Setting::Leave(node) => _ = self.leaving.insert(node.machine()),
            Setting::Replicas(_) | Setting::Groups(_) | Setting::LostAfter(_) => {
                return Err(Refusal::OutOfRange);
            }
        }
        self.number += 1;
        Ok(())
    }

    /// Whether a group was in an earlier plan, and is gone.
    pub fn has_dissolved(&self, group: GroupId) -> bool {
        group != GroupId(0) && group <= self.last_group && !self.groups.contains_key(&group)
    }
}
