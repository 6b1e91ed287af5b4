//! Metrics of a node's replicas.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate_runtime::Timings;

/// Latencies of the stages of a write, each measured once per batch. Stored outside the actor to
/// survive restarts. Used only for monitoring.
#[derive(Debug, Default)]
pub struct Stages {
    /// Time from the arrival of a batch's oldest command until the batch is proposed.
    pub queued: Timings,
    /// Time from proposing a local batch until it is delivered as chosen.
    pub chosen: Timings,
    /// Time from the delivery of chosen batches, from any node, until they are applied and
    /// answered.
    pub applied: Timings,
    /// Time from starting a snapshot until it is durable.
    pub snapshots: Timings,
    leader_changes: AtomicU64,
}

impl Stages {
    /// Number of times that a leader became known or changed.
    pub fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Relaxed)
    }

    pub(crate) fn leader_changed(&self) {
        self.leader_changes.fetch_add(1, Relaxed);
    }
}
