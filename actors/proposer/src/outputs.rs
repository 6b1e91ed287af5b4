//! The outputs of a proposer's step: messages and timers.

use quorate_acceptor::Message as ToAcceptor;
use quorate_learner::Message as ToLearner;
use quorate_protocol::{Core, NodeId, log::Event};

use crate::messages::Message;

/// A core with a proposer's output types. The leader uses this bound for `Out`, so it does not
/// depend on `Proposer` itself.
pub(crate) trait ProposerCore: Core<Outbound = Outbound, Timer = Timer> {}

/// The proposer's timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// Requests are still pending.
    Retry,
    /// Promises are still missing.
    Campaign,
    /// A chosen round has not been announced.
    Linger,
    /// A message has not been acknowledged.
    Resend,
}

/// The proposer's outgoing messages, by receiver.
#[derive(Clone, Debug, PartialEq)]
pub enum Outbound {
    /// To the acceptors on these nodes.
    Acceptors(Vec<NodeId>, ToAcceptor),
    /// To the learner on that node.
    Learner(NodeId, ToLearner),
    /// To the proposer on that node.
    Proposer(NodeId, Message),
    /// To the rsm of this node.
    Log(Event),
}
