//! What the cluster actor hears and says.

use std::fmt;

use quorate_protocol::{Member, NodeId};
use quorate_runtime::{Envelope, Message as RuntimeMessage};

use crate::faults::Faults;

/// What the cluster actor can be told.
#[derive(Debug)]
pub enum Message {
    /// Any actor of this node: carry this. It may get lost.
    Send(Envelope),
    /// The files actor: these pins, as asked for by `save_pins`, are durable.
    PinsSaved(Vec<Member>),
    /// From the node: these are other nodes, and where they are. Those that are not named stay as they are.
    Peers(Vec<Peer>),
    /// An operator or a test: from now on these faults, and no others.
    SetFaults(Faults),
    /// A task of this actor: a handshake is complete.
    Connected(LinkEvent),
    /// From a task of this actor: an established connection is gone.
    Disconnected(LinkEvent),
    /// A task of this actor panicked, and so does the actor.
    TaskPanicked(TaskPanic),
}

/// Another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its number.
    pub node: NodeId,
    /// Where it may be: `host:port`, tried by turns, each resolved anew when it is dialled.
    pub addresses: Vec<String>,
    /// It is no member of anything any more: it is not looked for, but when it comes it is heard, so
    /// that it can be told.
    pub removed: bool,
}

/// Which way the envelopes of a connection go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    Out,
    In,
}

/// Something happened to a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkEvent {
    /// Which life of the actor made the task that says so. An earlier life's tasks are dead, and
    /// what they have said is void.
    pub(crate) life: u64,
    pub(crate) peer: NodeId,
    pub(crate) way: Way,
    /// Which connection of that life.
    pub(crate) connection: u64,
}

/// A task ended as it must not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskPanic {
    pub(crate) life: u64,
    pub(crate) text: String,
}

impl RuntimeMessage for Message {
    const KINDS: &'static [&'static str] =
        &["Send", "PinsSaved", "SetFaults", "Connected", "Disconnected", "TaskPanicked", "Peers"];

    fn kind(&self) -> usize {
        match self {
            Message::Send(_) => 0,
            Message::PinsSaved(_) => 1,
            Message::SetFaults(_) => 2,
            Message::Connected(_) => 3,
            Message::Disconnected(_) => 4,
            Message::TaskPanicked(_) => 5,
            Message::Peers(_) => 6,
        }
    }
}

impl fmt::Display for LinkEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let arrow = match self.way {
            Way::Out => "to",
            Way::In => "from",
        };
        write!(f, "{arrow} {}", self.peer)
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Message::Send(envelope) => write!(f, "Send {} to {}", envelope.kind, envelope.to),
            Message::PinsSaved(members) => {
                f.write_str("PinsSaved")?;
                members.iter().try_for_each(|member| write!(f, " {member}"))
            }
            Message::Peers(peers) => {
                f.write_str("Peers")?;
                peers.iter().try_for_each(|peer| {
                    let gone = if peer.removed { " removed" } else { "" };
                    write!(f, " {} at {}{gone}", peer.node, peer.addresses.join(" or "))
                })
            }
            Message::SetFaults(faults) if faults.is_none() => f.write_str("SetFaults none"),
            Message::SetFaults(_) => f.write_str("SetFaults"),
            Message::Connected(event) => write!(f, "Connected {event}"),
            Message::Disconnected(event) => write!(f, "Disconnected {event}"),
            Message::TaskPanicked(panic) => write!(f, "TaskPanicked {}", panic.text),
        }
    }
}

impl From<Envelope> for Message {
    fn from(envelope: Envelope) -> Message {
        Message::Send(envelope)
    }
}

impl From<Vec<Member>> for Message {
    fn from(saved: Vec<Member>) -> Message {
        Message::PinsSaved(saved)
    }
}

impl From<Faults> for Message {
    fn from(faults: Faults) -> Message {
        Message::SetFaults(faults)
    }
}

/// What the cluster actor tells about its peers. It says nothing twice in a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerEvent {
    /// Both directions are connected, and no fault cuts either. Until `Down`, messages are likely to arrive.
    Up(NodeId),
    /// A connection, in either direction, was reset or replaced, or a fault cuts it, or this
    /// node's cluster actor restarted: what was under way may be lost.
    Down(NodeId),
}

impl fmt::Display for PeerEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerEvent::Up(node) => write!(f, "Up {node}"),
            PeerEvent::Down(node) => write!(f, "Down {node}"),
        }
    }
}
