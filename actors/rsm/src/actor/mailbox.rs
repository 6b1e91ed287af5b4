//! The messages in the rsm's mailbox: those for the core, and those about files.

use std::fmt;

use quorate_persistence::{FileEvent, Room};
use quorate_protocol::{
    FeatureLevel,
    log::{Event, Index},
};
use quorate_runtime::Sender;
use quorate_snapshots::Event as SnapshotsEvent;

use super::{archiving::Archiving, catch_up::FromPeer, fetching::Fetched};
use crate::{
    machine::ReplicatedMachine,
    messages::{Answers, Changed, Checksum, Placing, Request, Status},
    replica::Restored,
};

/// Commands submitted together. They are answered one by one.
pub struct Submit<M: ReplicatedMachine> {
    /// The requests, each with a token that is echoed in its reply.
    pub requests: Vec<(u64, Request<M::Command>)>,
    /// The retry policy.
    pub placing: Placing,
    /// The agreed wall time after which they must not take effect, in Unix milliseconds; 0 for never (RSM-13).
    pub expires_ms: u64,
    /// Where the answers go.
    pub reply: Sender<Answers<M::Reply>>,
}

/// A message to the rsm.
pub enum Message<M: ReplicatedMachine> {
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
    /// because a replica loses it on restart. A replica reports no changes while it replays its log.
    Listen(Option<Sender<Changed<M::Changes>>>),
    /// From the node: it is stopping, so answer all waiters.
    Stop,
    /// A status query.
    AskStatus(Sender<Status>),
    /// From an operator: requests the checksum of the state.
    AskChecksum {
        /// Wait for a checksum at this index or later. `None` makes all replicas compute one,
        /// unless a recent one exists.
        from: Option<Index>,
        /// Receives `None` if the request cannot be logged: before the group serves, or with
        /// full disks.
        reply: Sender<Option<Checksum>>,
    },
    /// From the files actor: the computed checksum.
    Checksum(Checksum),
    /// From the archiver.
    Archiving(Archiving),
    /// From the rsm of another node.
    Peer(FromPeer),
    /// From the cold tier.
    Fetched(Fetched<M>),
}

const KINDS: [&str; 17] = [
    "Submit",
    "Peek",
    "Engine",
    "File",
    "Restored",
    "Snapshots",
    "TakeCheckpoint",
    "Stop",
    "AskStatus",
    "Room",
    "Raise",
    "Listen",
    "AskChecksum",
    "Checksum",
    "Archiving",
    "Peer",
    "Fetched",
];

impl<M: ReplicatedMachine> quorate_runtime::Message for Message<M> {
    const KINDS: &'static [&'static str] = &{
        let mut kinds = KINDS;
        kinds[5] = "Courier";
        kinds
    };
    const NAMES: &'static [&'static str] = &KINDS;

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
            Message::Archiving(_) => 14,
            Message::Peer(_) => 15,
            Message::Fetched(_) => 16,
        }
    }
}

impl<M: ReplicatedMachine> From<Event> for Message<M> {
    fn from(event: Event) -> Self {
        Message::Engine(event)
    }
}

impl<M: ReplicatedMachine> From<FileEvent> for Message<M> {
    fn from(event: FileEvent) -> Self {
        Message::File(event)
    }
}

impl<M: ReplicatedMachine> From<Room> for Message<M> {
    fn from(room: Room) -> Self {
        Message::Room(room)
    }
}

impl<M: ReplicatedMachine> From<Restored<M>> for Message<M> {
    fn from(restored: Restored<M>) -> Self {
        Message::Restored(Box::new(restored))
    }
}

impl<M: ReplicatedMachine> From<SnapshotsEvent> for Message<M> {
    fn from(event: SnapshotsEvent) -> Self {
        Message::Snapshots(event)
    }
}

impl<M: ReplicatedMachine> fmt::Display for Message<M> {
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
            Message::Archiving(_) => f.write_str("Archiving"),
            Message::Peer(FromPeer(_, message)) => message.fmt(f),
            Message::Fetched(_) => f.write_str("Fetched"),
        }
    }
}
