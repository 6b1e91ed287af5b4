//! Remembers the node that a leader has last told about its forwarded command.

use std::time::Duration;

use crate::NodeId;

/// How long a command is expected to need further entries.
const FOLLOW_UP: Duration = Duration::from_millis(50);

/// The node whose forwarded command was committed last.
///
/// Such a command may end only with entries of other nodes, as a transaction on several groups does. So a leader that falls
/// idle tells this node of its commits at once.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct LastForwarder(Option<(NodeId, Duration)>);

impl LastForwarder {
    /// Records that a command of `node` was committed at `now`.
    pub fn set(&mut self, node: NodeId, now: Duration) {
        self.0 = Some((node, now));
    }

    /// Returns the node, if its command may still be waiting.
    pub fn get(&self, now: Duration) -> Option<NodeId> {
        self.0.filter(|(_, at)| now < *at + FOLLOW_UP).map(|(node, _)| node)
    }
}
