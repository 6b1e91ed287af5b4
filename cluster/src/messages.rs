//! Messages that the cluster actor receives and sends.

use std::fmt;

use derive_more::{Display, From};
use quorate_protocol::spaced;
use quorate_protocol::{Member, NodeId};
use quorate_runtime::{Envelope, Message as RuntimeMessage};

use crate::faults::Faults;

/// A message to the cluster actor.
#[derive(Debug, From)]
pub enum Message {
    /// From any local actor: sends an envelope. Delivery is not guaranteed.
    #[from]
    Send(Envelope),
    /// From the files actor: the pins passed to `save_pins` are durable.
    #[from]
    PinsSaved(Vec<Member>),
    /// From the node: adds or updates these peers. Other peers are unchanged.
    Peers(Vec<Peer>),
    /// From an operator or a test: replaces the injected faults.
    #[from]
    SetFaults(Faults),
    /// From a task of this actor: a handshake is complete.
    Connected(LinkEvent),
    /// From a task of this actor: an established connection is gone.
    Disconnected(LinkEvent),
    /// A task of this actor panicked. The actor then panics too.
    TaskPanicked(TaskPanic),
}

/// Another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The node id.
    pub node: NodeId,
    /// Candidate `host:port` addresses, tried in turn and resolved on every dial.
    pub addresses: Vec<String>,
    /// Whether the node has left all groups. It is not dialled unprompted, but it may connect to
    /// learn of its removal.
    pub removed: bool,
}

/// The direction of a connection's envelopes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Out,
    In,
}

/// Identifies a connection that was established or closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display)]
#[display("{} {peer}", if matches!(way, Direction::Out) { "to" } else { "from" })]
pub struct LinkEvent {
    /// The run of the actor that spawned the reporting task. Events from earlier runs are ignored.
    pub(crate) epoch: u64,
    pub(crate) peer: NodeId,
    pub(crate) way: Direction,
    /// The connection number within that run.
    pub(crate) connection: u64,
}

/// A panic in one of the actor's tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskPanic {
    pub(crate) epoch: u64,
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

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Message::Send(envelope) => write!(f, "Send {} to {}", envelope.kind, envelope.to),
            Message::PinsSaved(members) => {
                write!(f, "PinsSaved{}", spaced(members))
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

/// A change in a peer's connectivity. The same event is never sent twice in a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display)]
pub enum PeerEvent {
    /// Both directions are connected, and no fault cuts either. Until `Down`, messages are likely to arrive.
    #[display("Up {_0}")]
    Up(NodeId),
    /// A connection in either direction was reset, replaced or cut by a fault, or the local cluster
    /// actor restarted. In-flight messages may be lost.
    #[display("Down {_0}")]
    Down(NodeId),
}
