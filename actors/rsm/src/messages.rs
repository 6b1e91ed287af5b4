//! What an rsm hears and answers. Plain data.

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

/// A command, and whose it is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request<C> {
    /// The client, by a number drawn at random.
    pub client_id: u64,
    /// Which of its commands; never used for another one.
    pub serial: u64,
    /// The client waits for nothing below this serial.
    pub acked_below: u64,
    /// To be applied only if this serial of the client has been, in the same scope; 0: whenever it comes.
    pub after: u64,
    /// The command.
    pub command: C,
}

/// Commands submitted together. They are answered one by one.
pub struct Submit<M: StateMachine> {
    /// Each with a token that comes back in its answer.
    pub requests: Vec<(u64, Request<M::Command>)>,
    /// How hard to try.
    pub placing: Placing,
    /// Where the answers go.
    pub reply: Sender<Answers<M::Reply>>,
}

/// How hard an rsm tries to have a command applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Placing {
    /// From any node, and again until it is applied.
    #[default]
    UntilApplied,
    /// From the node that leads, and at most one time: 6.5840 2026, Lab 4A. Reads that need no
    /// entry in the log are answered as ever.
    Once,
}

/// Answers, each with the token of its request.
pub type Answers<R> = Vec<(u64, Outcome<R>)>;

/// What became of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome<R> {
    /// It was applied, once, and this is the answer.
    Done(R),
    /// It was applied before, once; the answer is not kept any more.
    Forgotten,
    /// It was not carried out: the command that it is to follow has not been. It can be sent again.
    Early,
    /// It was not, and will not be, carried out: too much is under way here.
    Busy,
    /// The node stops. A command that changes something may still be carried out.
    Stopped,
    /// It was to be placed once, and this node does not lead: it was not, and will not be, carried
    /// out.
    NotPlaced,
    /// It was placed once, and this node leads no longer; or what it is about has gone to another machine
    /// while this node lagged. It may have been, or may still be, carried out, and nobody here waits for
    /// it any more.
    Displaced,
    /// It was not, and will not be, carried out: the disk here has no room to spare.
    Full,
}

/// What an rsm can be told.
pub enum Message<M: StateMachine> {
    /// From a service: carry these out.
    Submit(Submit<M>),
    /// From a service: answer these from what is applied here, at once. What was true, not what is.
    Peek {
        /// Commands that change nothing, each with a token that comes back in its answer.
        commands: Vec<(u64, M::Command)>,
        /// Where the answers go.
        reply: Sender<Answers<M::Reply>>,
    },
    /// From the engine.
    Engine(Event),
    /// From the files.
    File(FileEvent),
    /// From the files: what a checkpoint holds.
    Restored(Box<Restored<M>>),
    /// From the snapshot transfer.
    Snapshots(SnapshotsEvent),
    /// From the journal of its group: whether there is room.
    Room(Room),
    /// From an operator: make a checkpoint now, however little the log has grown.
    TakeCheckpoint,
    /// From the membership actor: at which feature level is the group? If lower than `to`, raise it: all members
    /// support that.
    Raise {
        /// The level that is wanted.
        to: FeatureLevel,
        /// Where the answer goes: the level as of what is applied here.
        reply: Sender<FeatureLevel>,
    },
    /// From the node: clients listen to what commands change; or none does any more. To be said again now and then:
    /// a replica that begins anew has forgotten it.
    Listen(Option<Sender<Changed>>),
    /// From the node: it stops, so all waiters get an answer.
    Stop,
    /// A status query.
    AskStatus(Sender<Status>),
    /// From an operator: what is the checksum of the state?
    AskChecksum {
        /// Wait for one of this index or a later one. `None`: have all replicas take one, unless they just have.
        from: Option<Index>,
        /// Gets `None` where the log cannot ask for one: below feature level 2, or with full disks.
        reply: Sender<Option<Checksum>>,
    },
    /// From the files: it is computed.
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

/// To the listener: the result of [`StateMachine::take_changes`]. `None` means that anything may have changed, since
/// noting has just begun or a snapshot was installed.
pub struct Changed(pub Option<Box<dyn Any + Send>>);

/// To the watcher: the machine ([`StateMachine::stirred`]) or the leader has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stirred {
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
}

/// Where a replica stands.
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
    /// Commands and reads that wait.
    pub waiting: u64,
    /// Whether the state has been recovered.
    pub ready: bool,
    /// How much the machine holds: things, and bytes.
    pub size: (u64, u64),
    /// More numbers of the machine, by name.
    #[serde(default)]
    pub figures: BTreeMap<String, u64>,
    /// Bytes of the log since the last checkpoint was begun.
    #[serde(default)]
    pub log_bytes: u64,
    /// Checkpoints made here since the start.
    #[serde(default)]
    pub taken: u64,
    /// Checkpoints of other replicas taken over since the start.
    #[serde(default)]
    pub installed: u64,
    /// Of a checkpoint that is being fetched: bytes that are here, and in all.
    #[serde(default)]
    pub fetched: Option<(u64, u64)>,
    /// Whether writes are refused, because a majority has no room on its disks.
    #[serde(default)]
    pub full: bool,
    /// The feature level of the group, as of what is applied here.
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
