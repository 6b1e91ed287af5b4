//! The work that a connection hands to the gateway.

use std::fmt;

use quorate_kvserver::Op;
use quorate_shardmaster::Command;

use crate::{GatewayCall, Manage};

/// The ascending sequence number of a pending request within its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seq(pub u64);

impl fmt::Display for Seq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "q{}", self.0)
    }
}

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
