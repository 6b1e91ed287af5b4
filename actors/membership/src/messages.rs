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
    /// Sends requests to the engine.
    pub engine: Sender<Request>,
    /// Reports disk space to the rsm, which accepts writes only while there is space.
    pub room: Sender<Room>,
    /// Asks the rsm to report and raise the group's feature level.
    pub raise: Sender<Raise>,
}

/// A request to an rsm: raise the group to this feature level if it is lower, and report the
/// current level.
pub type Raise = (FeatureLevel, Sender<FeatureLevel>);

/// A message to the membership actor of a group on a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Message {
    /// From another node: it asks for the members, and may ask to join them. Answered by Members.
    #[serde(rename = "Petition")]
    JoinRequest {
        /// The incarnation of the sender's data directory.
        incarnation: Incarnation,
        /// `None` only asks for the members. Otherwise the directory wants to replace its machine's member, and this is
        /// the last generation that it knows. The request is stale if the group knows a later one.
        wants: Option<u16>,
    },
    /// The answer to JoinRequest: the last configuration that the sender knows to be chosen.
    #[serde(rename = "Told")]
    Members {
        /// The chosen configuration.
        configuration: Configuration,
    },
    /// From the local engine: the current members.
    #[serde(skip)]
    Configured(Configuration),
    /// From the node: the replica has started.
    #[serde(skip)]
    Begun(Replica),
    /// From the files actor: the membership record is durable.
    #[serde(skip)]
    Recorded,
    /// From an operator: change the members, and answer with the outcome.
    #[serde(skip)]
    Manage {
        /// The change.
        change: Change,
        /// Receives one reply, or none if this actor crashes first. In that case the change may
        /// have been made.
        reply: Sender<ChangeOutcome>,
    },
    /// From the cluster: whether a machine is reachable.
    #[serde(skip)]
    Reached(NodeId, bool),
    /// From another node: an operator's change, which the receiver proposes if it is the leader.
    /// The sender retries until `Configured` includes the change.
    #[serde(rename = "Wish")]
    ChangeRequest {
        /// The change.
        change: Change,
    },
    /// From a machine that has lost its disk and cannot join yet: requests a testimony for the
    /// members that the receiver cannot reach. The reply, if any, is `Testimony`.
    Testify {
        /// The incarnation of the sender's data directory.
        incarnation: Incarnation,
        /// The latest generation of its machine that the sender knows.
        life: u16,
    },
    /// A voter's state. The voter sends it to the newcomer that replaces a lost voter, and the
    /// newcomer relays it to the third voter.
    Testimony(Testimony),
    /// From the local engine: a testimony to send to a newcomer.
    #[serde(skip)]
    Testified(Testimony),
    /// From the local journal: whether the disk has free space. Repeated every second while it is
    /// full.
    #[serde(skip)]
    Room(Room),
    /// From another node: whether its disk is full.
    Short {
        /// True if the disk is full.
        short: bool,
    },
    /// From another node: the feature level that it supports.
    Supports {
        /// The highest feature level.
        level: FeatureLevel,
        /// Identifies the run of the reporting process.
        life: u64,
        /// The id of the `AskSupport` that this answers, or 0 for an unsolicited report.
        question: u64,
    },
    /// From the node that raises the level: asks whether the receiver still supports a higher one.
    /// The reply is `Supports`.
    AskSupport {
        /// The request id, echoed in the reply.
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
    /// A majority has agreed on the change. Holds the new configuration.
    Done(Configuration),
    /// The change was already in effect. Holds the current configuration.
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
