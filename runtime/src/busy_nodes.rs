//! Keeps a busy node from looking like a dead one.
//!
//! A command may run for seconds, and its replica answers nothing meanwhile. Its node reports that to all nodes, whose
//! deadlines then leave that time out.

use std::{collections::BTreeMap, time::Duration};

use quorate_protocol::NodeId;

/// The nodes with a replica that lets commands wait, because it executes others or has no credit. Times are the local node's uptime.
#[derive(Debug, Default)]
pub struct BusyNodes {
    reported_at: BTreeMap<NodeId, Duration>,
    /// The total time during which any node was busy.
    pub excused: Duration,
}

impl BusyNodes {
    /// A report says that its node has been busy for this long.
    pub const REPORTED_AFTER: Duration = Duration::from_millis(200);

    /// Notes a report.
    pub fn note(&mut self, node: NodeId, now: Duration) {
        let last = self.reported_at.values().max().copied().unwrap_or_default();
        self.excused += now.saturating_sub(last).min(BusyNodes::REPORTED_AFTER);
        self.reported_at.insert(node, now.max(last));
    }

    /// Whether a node has been reported at this time or later.
    pub fn was_busy(&self, node: NodeId, since: Duration) -> bool {
        self.reported_at.get(&node).is_some_and(|at| *at >= since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_is_excused_once_however_many_nodes_are_busy() {
        let (mut busy, ms) = (BusyNodes::default(), Duration::from_millis);
        for (node, at) in [(1, 1000), (2, 1000), (1, 1100), (2, 1150), (1, 9000)] {
            busy.note(NodeId(node), ms(at));
        }
        assert_eq!(busy.excused, ms(200 + 150 + 200));
        assert_eq!([1, 2, 3].map(|it| busy.was_busy(NodeId(it), ms(2000))), [true, false, false]);
    }
}
