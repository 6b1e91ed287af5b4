//! An operation on its way through the clerk.

use std::time::Duration;

use quorate_kvserver::Op;
use quorate_protocol::{GroupId, NodeId};

use crate::messages::{Outbound, Outcome, Stream};

/// The stream whose writes are ordered only within each shard.
pub const UNORDERED: Stream = 0;

/// The kvserver of a group on a node.
pub(crate) type Server = (GroupId, NodeId);

/// An operation and its sender.
pub(crate) struct Submission<U> {
    pub(crate) op: Op,
    pub(crate) header: Header<U>,
}

/// What the clerk keeps of a submission besides its operation.
#[derive(Clone)]
pub(crate) struct Header<U> {
    pub(crate) token: u64,
    pub(crate) user: U,
    pub(crate) stream: Stream,
    /// The number of operations before it in its wave.
    pub(crate) position: u64,
    /// The time from which its deadline counts.
    pub(crate) since: Duration,
    pub(crate) may_bundle: bool,
    /// Whether its stream has nothing else in flight until it ends.
    pub(crate) is_alone: bool,
    /// The serial of its first part, once it has one.
    pub(crate) first_serial: u64,
    /// Whether it only acknowledges a reply, so nobody waits for it.
    pub(crate) is_receipt: bool,
}

/// A submission that has its outcome.
pub(crate) struct Completion<U> {
    pub(crate) submission: Submission<U>,
    pub(crate) outcome: Outcome,
    /// The server that answered, if it is known, was the only one, and has answered in the order of execution.
    pub(crate) server: Option<Server>,
}

impl<U: PartialEq> Header<U> {
    /// Reports the outcome. Consecutive outcomes for one user share a message.
    pub(crate) fn report<A>(self, outcome: Outcome, sends: &mut Vec<Outbound<U, A>>) {
        match sends.last_mut() {
            _ if self.is_receipt => {}
            Some(Outbound::Outcomes(user, list)) if *user == self.user => {
                list.push((self.token, outcome))
            }
            _ => sends.push(Outbound::Outcomes(self.user, vec![(self.token, outcome)])),
        }
    }
}
