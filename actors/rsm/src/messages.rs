//! The rsm's messages and replies. Plain data.

use std::collections::BTreeMap;

use quorate_protocol::{FeatureLevel, NodeId, log::Index};
use serde::{Deserialize, Serialize};

/// A client's command.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request<C> {
    /// The client's random id.
    pub client_id: u64,
    /// The command's sequence number. The client never reuses it.
    pub serial: u64,
    /// The client has no pending commands below this serial.
    pub acked_below: u64,
    /// The serial of a command from the same client that must be applied first, or 0 for none.
    pub after: u64,
    /// The command.
    pub command: C,
}

/// The retry policy for a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Placing {
    /// Propose from any node, and retry until applied.
    #[default]
    UntilApplied,
    /// Propose only on the leader, at most once (6.5840 2026, Lab 4A). Reads that need no log entry
    /// are served as usual.
    Once,
}

/// Answers, each with the token of its request.
pub type Answers<R> = Vec<(u64, Outcome<R>)>;

/// The outcome of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome<R> {
    /// Applied exactly once, with this reply.
    Done(R),
    /// Applied once earlier, but the reply is no longer cached.
    Forgotten,
    /// Not executed, because its predecessor was not, or because the replies before it were long. The client can retry.
    Early,
    /// Rejected because too many requests are pending. It will never be executed.
    Busy,
    /// The node is stopping. A write may still be executed.
    Stopped,
    /// Rejected because it may only be proposed on the leader, and this node is not the leader. It
    /// will never be executed.
    NotPlaced,
    /// The outcome is unknown. The command was proposed without retries and this node lost
    /// leadership, or its data moved to another machine while this node lagged. It may have been or
    /// may still be executed, but this node no longer tracks it.
    Displaced,
    /// Rejected because the disk is full. It will never be executed.
    Full,
}

/// The checksum of a machine's snapshot. It is the same on all replicas (RSM-6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checksum {
    /// The last entry that was applied.
    pub index: Index,
    /// CRC-32.
    pub crc: u32,
}

/// To the listener: the machine's [`changes`](crate::machine::Effects::changes). `None`
/// means that anything may have changed: tracking has just started, or a snapshot was installed.
pub struct Changed<C>(pub Option<C>);

/// The machine's [`outbox`](crate::machine::Effects::outbox). It has no messages if only the
/// leader has changed.
#[derive(Debug)]
pub struct Outbox<O> {
    /// The messages.
    pub messages: Option<O>,
    /// Whether this node leads the group.
    pub is_leader: bool,
}

/// To the watcher: the machine ([`changes`](crate::machine::Signals::changes)) or the leader
/// has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateChanged {
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
}

/// A replica's status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The leader, as far as this node knows.
    pub leader: Option<u32>,
    /// Last index applied.
    pub applied: u64,
    /// Last index in a durable checkpoint.
    pub checkpointed: u64,
    /// Commands applied here since the start, duplicates not counted.
    pub commands: u64,
    /// Duplicates found here since the start.
    pub duplicates: u64,
    /// Number of pending commands and reads.
    pub waiting: u64,
    /// Whether the state has been recovered.
    pub ready: bool,
    /// Whether it knows a leader, and has applied all that a majority had at some time since its start.
    #[serde(skip)]
    pub has_caught_up: bool,
    /// The machine's item count and size in bytes.
    pub size: (u64, u64),
    /// Further machine statistics, by name.
    #[serde(default)]
    pub figures: BTreeMap<String, u64>,
    /// Bytes of the log since the last checkpoint was begun.
    #[serde(default)]
    pub log_bytes: u64,
    /// Checkpoints made here since the start.
    #[serde(default)]
    pub taken: u64,
    /// Checkpoints installed from other replicas since the start.
    #[serde(default)]
    pub installed: u64,
    /// Received and total bytes of the checkpoint being fetched. They are equal while the log after it is replayed.
    #[serde(default)]
    pub fetched: Option<(u64, u64)>,
    /// Whether writes are refused, because a majority has no room on its disks.
    #[serde(default)]
    pub full: bool,
    /// The group's feature level in the locally applied state.
    #[serde(default)]
    pub feature_level: FeatureLevel,
}

/// A flag in a request's token. A command that would copy many bytes is then not executed, and its client gets their number
/// instead.
pub const ASKS_SIZE: u64 = 1 << 63;
