//! The messages of the placement actor. Plain data.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use derive_more::Display;
use quorate_protocol::{
    Class, Configuration as Members, Division, FeatureLevel, GroupId, NodeId, WireMessage,
    families::{Families, FamilyReport, Wishes},
    log::Request,
};
use quorate_shardmaster::{Command, Configuration, Plan, ShardId, Site};
use serde::{Deserialize, Serialize};

/// A message to the placement actor.
#[derive(Clone, Debug, Serialize, Deserialize, Display)]
pub enum Message {
    /// From another node's placement actor, at least once a second.
    #[display("Report plan={}", _0.plan)]
    Report(Arc<Report>),
    /// From the node: it has recorded the switch to sharding, which starts automatic placement.
    #[serde(skip)]
    #[display("Divided {}", _0.members())]
    Divided(Division),
    /// From the node: the answer to [`Outbound::Survey`].
    #[serde(skip)]
    #[display("Surveyed plan={}", _0.plan.number)]
    Surveyed(Box<Survey>),
    /// From the node: the plan may have changed.
    #[serde(skip)]
    Revised,
}

quorate_protocol::kinds!(Message { Report, Divided, Surveyed, Revised });

impl WireMessage for Message {
    fn class(&self) -> Class {
        Class::Request
    }

    fn is_urgent(&self) -> bool {
        true
    }
}

/// The state of one node's replicas.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The plan in the node's replica of the shardmaster. Its number is 0 if there is none.
    pub plan: Arc<Plan>,
    /// The newest configuration there.
    pub configuration: Arc<Configuration>,
    /// The replicas, including the shardmaster's and those that await admission.
    pub replicas: BTreeMap<GroupId, ReplicaReport>,
    /// The operations of the node's clients on each hash slot so far. The counters wrap.
    pub load: Vec<u32>,
}

/// A node's report to the other nodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// The switch to sharding, for nodes that have missed it.
    pub division: Division,
    /// The number of the plan that the node has.
    pub plan: u64,
    /// Its replicas.
    pub replicas: BTreeMap<GroupId, ReplicaReport>,
    /// The operations per second of its clients, by shard.
    pub load: Vec<Size>,
    /// The nodes that it has not heard from for the plan's `lost_after_s`.
    pub lost: BTreeSet<NodeId>,
    /// Its zone and memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<Site>,
}

/// The state of one replica.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// The replica epoch: how often the node has left this group before.
    pub stay: u32,
    /// Its member id; `None` while it awaits admission.
    pub name: Option<NodeId>,
    /// The group's members, as it knows them.
    pub members: Members,
    /// Whether it believes that it leads.
    pub leads: bool,
    /// Whether it has recovered its state.
    pub is_ready: bool,
    /// The last index that it has applied.
    pub applied: u64,
    /// The group's feature level at that index.
    pub level: FeatureLevel,
    /// The bytes of its keys and values, or of the snapshot that it has fetched so far.
    pub bytes: u64,
    /// Its shards. The shardmaster has none.
    pub shards: Option<ShardsReport>,
}

/// The shards of one replica.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ShardsReport {
    /// The configuration that it has adopted.
    pub configuration: u64,
    /// The number of shards on their way from or to this group.
    pub moving: u32,
    /// The bytes of each shard that it serves.
    pub sizes: Vec<(ShardId, Size)>,
    /// The groups that it has open loans with.
    pub partners: BTreeSet<GroupId>,
    /// Readable descriptions of the keys that delay a move because they are large and keep
    /// changing.
    pub large_keys: Vec<String>,
    /// Whether the group knows that it may borrow keys.
    pub may_borrow: bool,
    /// Its memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<MemoryReport>,
    /// For each database, the keys that it serves, and how many of them expire. Reports omit it together with `memory`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<[u64; 2]>,
    /// What it knows about families. Reports omit it if they omit `keys`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub families: Option<FamilyReport>,
}

/// The memory of one replica.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemoryReport {
    /// The limit of each node in bytes; 0 means unlimited.
    pub limit: u64,
    /// Whether the policy lets the group evict one of its keys.
    pub can_evict: bool,
    /// Whether the policy may evict any key.
    pub is_cache: bool,
    /// The bytes that count towards the limit, for each shard that is here or on its way.
    pub shards: Vec<(ShardId, u64)>,
    /// The last update that the group received: its neighbours' bytes, and how many of them cannot
    /// be evicted.
    pub neighbours: Option<(u64, u64)>,
    /// What the node has left.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,
}

/// The disk and the processor of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Resources {
    /// The disk space that moves may take.
    pub room_bytes: u64,
    /// Whether the data on the disk must stop growing.
    pub is_full: bool,
    /// How much of a core the replicas of keys have taken in about the last minute.
    pub busy_percent: u8,
}

/// The bytes or the load of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    /// Of the whole shard.
    pub total: u64,
    /// Of its heaviest hash slot, which no split can divide.
    pub heaviest: u64,
}

/// An instruction that changes a node's set of replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Record the switch to sharding, and start a replica of the shardmaster's group.
    Divide(Division),
    /// Start a replica of a group with these initial members.
    Add(GroupId, Members),
    /// Stop the replica that has this replica epoch, and delete its files.
    Drop(GroupId, u32),
    /// Like `Drop`, unless the group has admitted the node meanwhile.
    Withdraw(GroupId, u32),
}

/// A message from the placement actor, and its receiver.
#[derive(Clone, Debug)]
pub enum Outbound {
    /// To the placement actors of these nodes.
    Peers(Vec<NodeId>, Arc<Report>),
    /// To the node: survey the replicas. The replicas of these groups lag, so they should catch up by a read.
    Survey(BTreeSet<GroupId>),
    /// To the node.
    Order(Order),
    /// To the local engine of a group.
    Engine(GroupId, Request),
    /// To the local membership actor of a group: this node reports these members.
    Members(GroupId, NodeId, Members),
    /// To the local replica of a group: all nodes support this feature level.
    Raise(GroupId, FeatureLevel),
    /// To the local replica of a group: the memory that other groups use on its fullest node.
    Share {
        /// The group.
        group: GroupId,
        /// The number of the configuration that determines the group's own shards.
        number: u64,
        /// The bytes of the other shards, and how many of them cannot be evicted.
        neighbours: (u64, u64),
    },
    /// To the local replica of a group: have the store adopt these families, if it rests at this configuration.
    Regroup(GroupId, u64, Arc<Families>),
    /// To the local replica of a group: merge these wishes.
    Wish(GroupId, Arc<Wishes>),
    /// To the node: the latest families.
    Families(Arc<Families>),
    /// To the local shardmaster: a revision of the plan, with a description to log.
    Revise(Command, String),
    /// To the node: the latest [`ShardsReport::keys`] of each group.
    Counted(BTreeMap<GroupId, Vec<[u64; 2]>>),
    /// To the node: where the groups are.
    Located {
        /// The nodes that serve each group.
        nodes: BTreeMap<GroupId, Vec<NodeId>>,
        /// The groups whose clients this node's replicas serve.
        serving: BTreeSet<GroupId>,
    },
}
