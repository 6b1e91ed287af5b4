//! Messages between monitors, and the node reports that they carry. Plain data.

use derive_more::{Display, From};
use quorate_protocol::NodeId;
use quorate_runtime::{Class, Sender, WireMessage};
use serde::{Deserialize, Serialize};

/// A message to the monitor of a node.
#[derive(Clone, Debug, Serialize, Deserialize, Display, From)]
pub enum Message {
    /// From any node's monitor: requests this node's report.
    Ask,
    /// The answer to Ask.
    #[display("Told")]
    Told(Figures),
    /// From this node: the measurements for the reply to Ask.
    #[serde(skip)]
    #[display("Measured")]
    #[from]
    Measured(Figures),
    /// From the debug endpoints: requests the state of all nodes. At most one is in flight.
    #[serde(skip)]
    #[display("Look")]
    #[from]
    Look(Sender<Vec<NodeView>>),
}

quorate_runtime::kinds!(Message { Ask, Told, Measured, Look });

impl WireMessage for Message {
    fn class(&self) -> Class {
        match self {
            Message::Told(_) => Class::Answer,
            _ => Class::Request,
        }
    }
}

/// A node's report on its own state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Figures {
    /// The version of the program.
    pub version: String,
    /// Seconds since the node started.
    pub uptime_s: u64,
    /// Its replicas; empty if they do not respond.
    pub groups: Vec<GroupFigures>,
    /// The recent rate of completed client commands.
    pub operations_per_s: u64,
    /// The recent rate of error replies.
    pub errors_per_s: u64,
    /// Median command latency in microseconds; `None` if there were no commands.
    pub latency_median_us: Option<u64>,
    /// The 99th percentile of command latency.
    pub latency_p99_us: Option<u64>,
    /// Median duration of recent journal syncs in microseconds; `None` before the first sync.
    pub sync_median_us: Option<u64>,
    /// Maximum duration of recent journal syncs.
    pub sync_longest_us: Option<u64>,
    /// Free disk space.
    pub disk_free_bytes: Option<u64>,
    /// Memory of the process.
    pub memory_bytes: u64,
    /// Client load in the last few minutes.
    pub history: History,
}

/// The state of a node's replica of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupFigures {
    /// The group; 0 is the shardmaster's.
    pub group: u32,
    /// The leader, if the replica knows it.
    pub leader: Option<u32>,
    /// Whether the replica can reach a majority of the voters.
    pub majority: bool,
    /// Whether the node has recovered its state.
    pub ready: bool,
    /// Whether writes are refused because a majority of the disks are full.
    pub full: bool,
    /// The last applied log index.
    pub applied: u64,
}

/// A node's client load: one sample per interval, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The length of an interval.
    pub interval_ms: u64,
    /// As [`Figures::operations_per_s`].
    pub operations_per_s: Vec<u64>,
    /// As [`Figures::errors_per_s`].
    pub errors_per_s: Vec<u64>,
    /// As [`Figures::latency_median_us`].
    pub latency_median_us: Vec<Option<u64>>,
    /// As [`Figures::latency_p99_us`].
    pub latency_p99_us: Vec<Option<u64>>,
}

/// The state of a node, as seen by another node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct NodeView {
    /// The node's id.
    pub node: NodeId,
    /// Whether the node answers.
    pub reachable: bool,
    /// Always false. The manual shows this field of `/debug/cluster`.
    pub older: bool,
    /// How many applied log entries it lags behind the leader, in the group with the largest lag.
    pub behind: Option<u64>,
    /// Its own report, if it responded.
    #[serde(flatten)]
    pub figures: Option<Figures>,
}
