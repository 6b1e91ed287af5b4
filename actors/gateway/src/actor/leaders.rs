//! Tracks the current leader of each group.

use std::{collections::BTreeMap, time::Duration};

use quorate_clerk::{Message as ToClerk, Order, Outcomes};
use quorate_kvserver::Op;
use quorate_runtime::Sender;
use tokio::time::Instant;

use crate::Topology;

/// The shortest pause between two probes.
const PROBE_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct LeaderWatch {
    /// A leader may have changed since the replicas were last asked.
    is_stale: bool,
    last_probe: Option<Instant>,
}

impl LeaderWatch {
    /// Marks the known leaders as stale. Returns false if they already were.
    pub(super) fn mark_stale(&mut self) -> bool {
        !std::mem::replace(&mut self.is_stale, true)
    }

    /// Notes that the replicas were asked.
    pub(super) fn on_look(&mut self) {
        self.is_stale = false;
    }

    /// Returns a probe read for each leader that clients are redirected to. A group detects a
    /// frozen leader only when it gets a request, and a redirecting node would otherwise send none.
    pub(super) fn probe(&mut self, topology: &Topology, now: Instant) -> Option<ToClerk> {
        if self.last_probe.is_some_and(|last_probe| now - last_probe < PROBE_PAUSE) {
            return None;
        }
        self.last_probe = Some(now);
        let mut firsts: BTreeMap<usize, u16> = BTreeMap::new();
        for range in topology.map().ranges().iter().filter(|range| range.row.first != 0) {
            firsts.entry(range.row.first).or_insert(*range.slots.start());
        }
        let read = |slot: &u16| (u64::from(*slot), Order::NONE, Op::count((*slot, *slot)));
        let reply = Sender::from_fn(|_, _: Outcomes| {});
        Some(ToClerk::Submit { ops: firsts.values().map(read).collect(), reply })
    }
}
