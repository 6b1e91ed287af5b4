//! The rsm's messages and replies. Plain data.

use std::{any::Any, collections::BTreeMap, fmt};

use quorate_persistence::{FileEvent, Room};
use quorate_protocol::{
    FeatureLevel, NodeId,
    log::{Event, Index},
};
use quorate_runtime::Sender;
use quorate_snapshots::Event as SnapshotsEvent;
use serde::{Deserialize, Serialize};

use crate::{checkpoint::Restored, machine::StateMachine};

/// A client's command.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request<C> {
    /// The client's random id.
    pub client_id: u64,
    /// The command's sequence number. The client never reuses it.
    pub serial: u64,
    /// The client has no pending commands below this serial.
    pub acked_below: u64,
    /// Apply only if this serial of the client was applied in the same scope. 0 means no
    /// dependency.
    pub after: u64,
    /// The command.
    pub command: C,
}

/// Commands submitted together. They are answered one by one.
pub struct Submit<M: StateMachine> {
    /// The requests, each with a token that is echoed in its reply.
    pub requests: Vec<(u64, Request<M::Command>)>,
    /// The retry policy.
    pub placing: Placing,
    /// Where the answers go.
    pub reply: Sender<Answers<M::Reply>>,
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
    /// Not executed, because its predecessor was not. The client can retry.
    Early,
    /// Rejected because too many requests are pending. It will never be executed.
    Busy,
    /// The node is stopping. A write may still be executed.
    Stopped,
    /// Rejected because it was to be placed once and this node is not the leader. It will never be
    /// executed.
    NotPlaced,
    /// The outcome is unknown. The command was placed once and this node lost leadership, or its
    /// data moved to another machine while this node lagged. It may have been or may still be
    /// executed, but this node no longer tracks it.
    Displaced,
    /// Rejected because the disk is full. It will never be executed.
    Full,
}

/// A message to the rsm.
pub enum Message<M: StateMachine> {
    /// From a service: execute these commands.
    Submit(Submit<M>),
    /// From a service: answer these reads immediately from local state, which may be stale.
    Peek {
        /// Read-only commands, each with a token that is echoed in its reply.
        commands: Vec<(u64, M::Command)>,
        /// Where the answers go.
        reply: Sender<Answers<M::Reply>>,
    },
    /// From the engine.
    Engine(Event),
    /// From the files actor.
    File(FileEvent),
    /// From the files actor: a decoded checkpoint.
    Restored(Box<Restored<M>>),
    /// From the snapshot transfer.
    Snapshots(SnapshotsEvent),
    /// From the group's journal: whether disk space is available.
    Room(Room),
    /// From an operator: make a checkpoint now, however little the log has grown.
    TakeCheckpoint,
    /// From the membership actor: report the group's feature level, and raise it to `to` if lower.
    /// All members support `to`.
    Raise {
        /// The target level.
        to: FeatureLevel,
        /// Receives the level of the locally applied state.
        reply: Sender<FeatureLevel>,
    },
    /// From the node: sets or removes the change listener. The node must resend it periodically,
    /// because a replica loses it on restart.
    Listen(Option<Sender<Changed>>),
    /// From the node: it is stopping, so answer all waiters.
    Stop,
    /// A status query.
    AskStatus(Sender<Status>),
    /// From an operator: requests the checksum of the state.
    AskChecksum {
        /// Wait for a checksum at this index or later. `None` makes all replicas compute one,
        /// unless a recent one exists.
        from: Option<Index>,
        /// Receives `None` if the request cannot be logged: below feature level 2, or with full
        /// disks.
        reply: Sender<Option<Checksum>>,
    },
    /// From the files actor: the computed checksum.
    Checksum(Checksum),
}

/// The checksum of a machine's snapshot. It is the same on all replicas (RSM-6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checksum {
    /// The last entry that was applied.
    pub index: Index,
    /// CRC-32.
    pub crc: u32,
}

/// To the listener: the result of [`StateMachine::take_changes`]. `None` means that anything may
/// have changed, because tracking has just started or a snapshot was installed.
pub struct Changed(pub Option<Box<dyn Any + Send>>);

/// To the watcher: the machine ([`StateMachine::stirred`]) or the leader has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stirred {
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
    /// Received and total bytes of the checkpoint being fetched.
    #[serde(default)]
    pub fetched: Option<(u64, u64)>,
    /// Whether writes are refused, because a majority has no room on its disks.
    #[serde(default)]
    pub full: bool,
    /// The group's feature level in the locally applied state.
    #[serde(default)]
    pub feature_level: FeatureLevel,
}

impl<M: StateMachine> quorate_runtime::Message for Message<M> {
    const KINDS: &'static [&'static str] = &[
        "Submit",
        "Peek",
        "Engine",
        "File",
        "Restored",
        "Courier",
        "TakeCheckpoint",
        "Stop",
        "AskStatus",
        "Room",
        "Raise",
        "Listen",
        "AskChecksum",
        "Checksum",
    ];

    fn kind(&self) -> usize {
        match self {
            Message::Submit(_) => 0,
            Message::Peek { .. } => 1,
            Message::Engine(_) => 2,
            Message::File(_) => 3,
            Message::Restored(_) => 4,
            Message::Snapshots(_) => 5,
            Message::TakeCheckpoint => 6,
            Message::Stop => 7,
            Message::AskStatus(_) => 8,
            Message::Room(_) => 9,
            Message::Raise { .. } => 10,
            Message::Listen(_) => 11,
            Message::AskChecksum { .. } => 12,
            Message::Checksum(_) => 13,
        }
    }
}

impl<M: StateMachine> From<Event> for Message<M> {
    fn from(event: Event) -> Self {
        Message::Engine(event)
    }
}

impl<M: StateMachine> From<FileEvent> for Message<M> {
    fn from(event: FileEvent) -> Self {
        Message::File(event)
    }
}

impl<M: StateMachine> From<Room> for Message<M> {
    fn from(room: Room) -> Self {
        Message::Room(room)
    }
}

impl<M: StateMachine> From<Restored<M>> for Message<M> {
    fn from(restored: Restored<M>) -> Self {
        Message::Restored(Box::new(restored))
    }
}

impl<M: StateMachine> From<SnapshotsEvent> for Message<M> {
    fn from(event: SnapshotsEvent) -> Self {
        Message::Snapshots(event)
    }
}

impl<M: StateMachine> fmt::Display for Message<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Message::Submit(submit) => {
                write!(f, "Submit")?;
                for (_, request) in submit.requests.iter().take(4) {
                    write!(f, " {:04x}.{}", request.client_id & 0xffff, request.serial)?;
                }
                match submit.requests.len() {
                    0..=4 => Ok(()),
                    n => write!(f, " and {} more", n - 4),
                }
            }
            Message::Peek { commands, .. } => write!(f, "Peek {}", commands.len()),
            Message::Engine(Event::Chosen { entries, .. }) => {
                match (entries.first(), entries.last()) {
                    (Some(first), Some(last)) => {
                        write!(f, "Chosen {}..{}", first.index, last.index)
                    }
                    _ => f.write_str("Chosen nothing"),
                }
            }
            Message::Engine(Event::Offered { id, at: Some((index, _)) }) => {
                write!(f, "Offered {id} at={index}")
            }
            Message::Engine(Event::Offered { id, at: None }) => write!(f, "Offered {id} no"),
            Message::Engine(Event::Dropped { id }) => write!(f, "Dropped {id}"),
            Message::Engine(Event::Behind { ask, index }) => {
                write!(f, "Behind ask={ask} index={index}")
            }
            Message::Engine(Event::Barrier { id, from }) => write!(f, "Barrier {id} from={from}"),
            Message::Engine(Event::Role { leader: Some(node) }) => write!(f, "Role leader={node}"),
            Message::Engine(Event::Role { leader: None }) => f.write_str("Role leader=?"),
            Message::Engine(Event::Configured { configuration }) => {
                write!(f, "Configured {configuration}")
            }
            Message::Engine(Event::Testified(testimony)) => write!(f, "Testified {testimony}"),
            Message::Engine(Event::Save) => f.write_str("Save"),
            Message::Engine(Event::SubscribeAgain) => f.write_str("SubscribeAgain"),
            Message::Engine(Event::ProposeAgain) => f.write_str("ProposeAgain"),
            Message::File(event) => write!(f, "{event}"),
            Message::Restored(restored) => write!(f, "Restored {}", restored.position),
            Message::Snapshots(event) => write!(f, "{event}"),
            Message::Room(room) => write!(f, "Room {room}"),
            Message::TakeCheckpoint => f.write_str("TakeCheckpoint"),
            Message::Raise { to, .. } => write!(f, "Raise to={to}"),
            Message::Listen(listener) => write!(f, "Listen {}", listener.is_some()),
            Message::Stop => f.write_str("Stop"),
            Message::AskStatus(_) => f.write_str("AskStatus"),
            Message::AskChecksum { .. } => f.write_str("AskChecksum"),
            Message::Checksum(Checksum { index, crc }) => write!(f, "Checksum {index} {crc:08x}"),
        }
    }
}
