//! Keeps a busy node from looking like a dead one.
//!
//! A command may run for seconds, and its replica answers nothing meanwhile. Its node reports that to all nodes, whose
//! deadlines then leave that time out.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use quorate_protocol::NodeId;

/// The nodes with a replica that lets commands wait, because it executes others or has no credit. Times are the local node's uptime.
#[derive(Debug, Default)]
pub struct BusyNodes {
    reported_at: Mutex<BTreeMap<NodeId, Duration>>,
    excused_us: AtomicU64,
}

impl BusyNodes {
    /// A report says that its node has been busy for this long.
    pub const REPORTED_AFTER: Duration = Duration::from_millis(200);

    /// Notes a report.
    pub fn note(&self, node: NodeId, now: Duration) {
        let mut nodes = self.lock();
        let last = nodes.values().max().copied().unwrap_or_default();
        let new = now.saturating_sub(last).min(BusyNodes::REPORTED_AFTER);
        self.excused_us.fetch_add(new.as_micros() as u64, Relaxed);
        nodes.insert(node, now.max(last));
    }

    /// The total time during which any node was busy.
    pub fn excused(&self) -> Duration {
        Duration::from_micros(self.excused_us.load(Relaxed))
    }

    /// Whether a node has been reported at this time or later.
    pub fn was_busy(&self, node: NodeId, since: Duration) -> bool {
        self.lock().get(&node).is_some_and(|at| *at >= since)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Duration>> {
        self.reported_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_is_excused_once_however_many_nodes_are_busy() {
        let (busy, ms) = (BusyNodes::default(), Duration::from_millis);
        for (node, at) in [(1, 1000), (2, 1000), (1, 1100), (2, 1150), (1, 9000)] {
            busy.note(NodeId(node), ms(at));
        }
        assert_eq!(busy.excused(), ms(200 + 150 + 200));
        assert_eq!([1, 2, 3].map(|it| busy.was_busy(NodeId(it), ms(2000))), [true, false, false]);
    }
}
