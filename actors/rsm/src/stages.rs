//! The measurements and counts of a node's replicas.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate_runtime::Timings;

/// The stages of a write in an rsm, each measured once for a whole batch. Kept outside of the actor, so that it
/// survives restarts. No decision rests on it.
#[derive(Debug, Default)]
pub struct Stages {
    /// From when the oldest command of a batch has come until the batch is proposed.
    pub queued: Timings,
    /// From when a batch of this node is proposed until it is back as chosen.
    pub chosen: Timings,
    /// From when chosen batches have come, of any node, until they are applied and answered.
    pub applied: Timings,
    /// From when a snapshot is begun until it is durable.
    pub snapshots: Timings,
    leader_changes: AtomicU64,
}

impl Stages {
    /// How often a leader was found where none was known, or another one.
    pub fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Relaxed)
    }

    pub(crate) fn leader_changed(&self) {
        self.leader_changes.fetch_add(1, Relaxed);
    }
}
