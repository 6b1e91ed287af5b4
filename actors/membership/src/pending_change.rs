//! Changes of members that an operator waits for, and removed machines that have yet to be notified.

use std::collections::BTreeMap;

use quorate_protocol::{Change, NodeId};
use quorate_runtime::Sender;

use crate::messages::ChangeOutcome;

/// A change that an operator waits for.
#[derive(Clone, Debug)]
pub(crate) struct PendingChange {
    pub(crate) change: Change,
    pub(crate) reply: Sender<ChangeOutcome>,
    pub(crate) tries: u32,
}

/// The number of notices sent to each removed machine.
pub(crate) type RemovalNotices = BTreeMap<NodeId, u32>;
