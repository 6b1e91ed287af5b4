//! The outputs of a peer's step: messages and timers.

use quorate_protocol::{Core, NodeId, log::Event};

use crate::messages::{Message, Record};

/// A core with a peer's output types. The peer's components use this bound for `Out`, so they do
/// not depend on `Peer` itself.
pub(crate) trait RaftCore:
    Core<Outbound = Outbound, Timer = Timer, Record = Record>
{
}

/// A peer's timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// The journal has not answered: see `quorate_runtime::DurableActor`.
    Open,
    /// The leader is silent, or the candidate has too few votes.
    Election,
    /// Send heartbeats, or repeat unanswered requests for votes.
    Heartbeat,
    /// Send the commit index to followers that lack it.
    Linger,
    /// Check that a majority has replied since the timer was set.
    Quorum,
    /// The leadership transfer timed out.
    Transfer,
    /// Retry pending proposals and read barriers.
    Retry,
}

/// The peer's outgoing messages, by receiver.
#[derive(Clone, Debug, PartialEq)]
pub enum Outbound {
    /// To the peers on these nodes. A message to this peer itself signals that all earlier records
    /// are durable.
    Peers(Vec<NodeId>, Message),
    /// To the rsm of this node.
    Log(Event),
}

pub(crate) fn to(node: NodeId, message: Message) -> Outbound {
    Outbound::Peers(vec![node], message)
}
