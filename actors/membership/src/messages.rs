//! The messages of the membership actor. Plain data.

use std::fmt;

use quorate_persistence::Room;
use quorate_protocol::{
    Change, Configuration, FeatureLevel, Incarnation, NodeId, Protocol,
    log::{Request, Testimony},
};
use quorate_runtime::Sender;
use serde::{Deserialize, Serialize};

/// The actors of a running replica that the membership actor of its node sends to.
#[derive(Clone, Debug)]
pub struct Replica {
    /// Its engine takes requests here.
    pub engine: Sender<Request>,
    /// Its rsm takes writes as long as there is room for them.
    pub room: Sender<Room>,
    /// Its rsm says at which feature level the group is, and has it raised.
    pub raise: Sender<Raise>,
}

/// To an rsm: have the group raised to this feature level, if it is lower; say where it is.
pub type Raise = (FeatureLevel, Sender<FeatureLevel>);

/// A message to the membership actor of a group on a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Message {
    /// From another node: it asks for the members, and may ask to join them. Answered by Members.
    #[serde(rename = "Petition")]
    JoinRequest {
        /// The directory that asks.
        incarnation: Incarnation,
        /// `None` only asks for the members. Otherwise the directory wants to replace its machine's member, and this is
        /// the last generation that it knows. The request is stale if the group knows a later one.
        wants: Option<u16>,
    },
    /// The answer to JoinRequest: the last configuration that the sender knows to be chosen.
    #[serde(rename = "Told")]
    Members {
        /// That configuration.
        configuration: Configuration,
    },
    /// From the local engine: the current members.
    #[serde(skip)]
    Configured(Configuration),
    /// From the node: the replica has begun.
    #[serde(skip)]
    Begun(Replica),
    /// From the files: our name is on the disk.
    #[serde(skip)]
    Recorded,
    /// From an operator: change the members, and answer with the outcome.
    #[serde(skip)]
    Manage {
        /// The change.
        change: Change,
        /// Gets one answer. None if this actor crashes meanwhile: then the change may have been made.
        reply: Sender<ChangeOutcome>,
    },
    /// From the cluster: a machine can be reached, or cannot.
    #[serde(skip)]
    Reached(NodeId, bool),
    /// From another node, for its operator: change the members, if your engine leads. Repeated until the
    /// change is in Configured.
    #[serde(rename = "Wish")]
    ChangeRequest {
        /// The change.
        change: Change,
    },
    /// From a machine that has lost its disk and cannot join yet: write down what you know, for the members
    /// that you cannot reach. Answered by Testimony, or not at all.
    Testify {
        /// Which directory asks.
        incarnation: Incarnation,
        /// The last life of its machine that it knows of.
        life: u16,
    },
    /// What a voter knows: to the newcomer in the place of another one, and from that to the third.
    Testimony(Testimony),
    /// From the engine of this node, for a newcomer.
    #[serde(skip)]
    Testified(Testimony),
    /// From the journal of this node: whether it has room; while it has none, again every second.
    #[serde(skip)]
    Room(Room),
    /// From another node: whether its disk has room.
    Short {
        /// Whether it has none left.
        short: bool,
    },
    /// From another node: what it supports.
    Supports {
        /// The highest feature level.
        level: FeatureLevel,
        /// Which life of its process says so.
        life: u64,
        /// Of the AskSupport that this answers; 0: it was not asked.
        question: u64,
    },
    /// From another node, which may have the level raised: do you still support more? Answered by Supports.
    AskSupport {
        /// Comes back with the answer.
        question: u64,
    },
    /// From the rsm of this node: the feature level of the group.
    #[serde(skip)]
    Level(FeatureLevel),
}

impl From<FeatureLevel> for Message {
    fn from(level: FeatureLevel) -> Self {
        Message::Level(level)
    }
}

impl From<Room> for Message {
    fn from(room: Room) -> Self {
        Message::Room(room)
    }
}

/// The outcome of a change that an operator has asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeOutcome {
    /// The change is made, and a majority has agreed on it: these are the members.
    Done(Configuration),
    /// It had been made before: these are the members.
    AlreadySo(Configuration),
    /// It was not made and will not be, for this reason.
    Refused(String),
    /// It may have been made, or may still be made.
    Unknown,
}

quorate_runtime::kinds!(Message {
    JoinRequest as "Petition",
    Members as "Told",
    Configured,
    Begun,
    Recorded,
    Manage,
    Reached,
    ChangeRequest as "Wish",
    Testify,
    Testimony,
    Testified,
    Room,
    Short,
    Supports,
    AskSupport,
    Level
});

impl quorate_runtime::WireMessage for Message {
    fn class(&self) -> quorate_runtime::Class {
        match self {
            Message::Members { .. } => quorate_runtime::Class::Answer,
            _ => quorate_runtime::Class::Request,
        }
    }

    fn is_urgent(&self) -> bool {
        true
    }

    fn protocol(&self) -> Protocol {
        match self {
            Message::Supports { .. } | Message::AskSupport { .. } => Protocol(7),
            _ => Protocol::OLDEST,
        }
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Message::JoinRequest { incarnation, wants } => {
                write!(f, "JoinRequest {incarnation}")?;
                wants.map_or(Ok(()), |life| write!(f, " after life {life}"))
            }
            Message::Members { configuration } => write!(f, "Members {configuration}"),
            Message::Configured(configuration) => write!(f, "Configured {configuration}"),
            Message::Begun(_) => f.write_str("Begun"),
            Message::Recorded => f.write_str("Recorded"),
            Message::Manage { change, .. } => write!(f, "Manage {change}"),
            Message::Reached(node, up) => write!(f, "Reached {node} up={up}"),
            Message::ChangeRequest { change } => write!(f, "ChangeRequest {change}"),
            Message::Testify { incarnation, .. } => write!(f, "Testify {incarnation}"),
            Message::Testimony(testimony) => write!(f, "Testimony {testimony}"),
            Message::Testified(testimony) => write!(f, "Testified {testimony}"),
            Message::Room(room) => write!(f, "Room {room}"),
            Message::Short { short } => write!(f, "Short {short}"),
            Message::Supports { level, .. } => write!(f, "Supports {level}"),
            Message::AskSupport { .. } => f.write_str("AskSupport"),
            Message::Level(level) => write!(f, "Level {level}"),
        }
    }
}
