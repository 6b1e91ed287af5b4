//! The gateway's timers and polling intervals.

use std::time::Duration;

/// How often the replicas are asked for their leaders and sizes.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The polling delay when a leader may have changed: after a redirect, or when a node goes up or
/// down.
pub(super) const LOOK_SOON: Duration = Duration::from_millis(50);

/// How often a stopping node looks at its connections.
pub(super) const STOP_EVERY: Duration = Duration::from_millis(25);

/// The gateway's timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// Ask the replicas for their leaders and sizes.
    Look,
    /// CLIENT PAUSE has expired.
    Resume,
    /// A blocked client has timed out.
    Unblock,
    /// Resend user change notifications to other nodes, and hedge a slow query for the users.
    Change,
    /// End the connections of a stopping node whose pipelines have ended.
    Stop,
}
