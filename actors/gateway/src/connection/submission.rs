//! The work that a connection hands to the gateway.

use derive_more::Display;
use quorate_kvserver::Op;
use quorate_shardmaster::Command;

use crate::{GatewayCall, Manage};

/// The ascending sequence number of a pending request within its connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Display)]
#[display("q{_0}")]
pub struct Seq(pub u64);

/// A request to submit to the clerk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Submission {
    /// Identifies the request and its outcome.
    pub seq: Seq,
    /// The work to execute.
    pub work: Work,
}

/// The payload of a submission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    /// An operation on the store; see [`crate::Connection::complete`].
    Operate(Op),
    /// A call to the shardmaster; see [`crate::Connection::administered`].
    Administer(Command),
    /// A membership request; see [`crate::Connection::managed`].
    Manage(Manage),
    /// A call about this node and its clients; see [`crate::Connection::complete_call`].
    Gateway(GatewayCall),
}
