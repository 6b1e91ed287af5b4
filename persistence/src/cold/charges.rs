//! The cold tier's side of the node's ledger: its cache takes what the others leave.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use quorate_protocol::cold::Transit;

use super::{ColdTier, STEPS, TESTING_BYTES, lock};

/// A smaller budget counts as this, so that a value of the maximum size fits into a log.
const BUDGET_BYTES_MIN: u64 = 256 << 20;
const LOGGED_PART: u64 = 15;
/// The cache gets its memory back this long after the last need of that size.
const LENT_FOR: Duration = Duration::from_secs(10);
/// The system is asked for its free memory at most this often.
const PROBED_EVERY: Duration = Duration::from_millis(250);

/// Whether the system is short of memory, and until when that is known. A long checkpoint copies keys, which no account holds.
pub(super) type Pressure = (fn() -> bool, bool, Duration);

pub(super) fn limits(budget_bytes: u64) -> Transit {
    let budget = budget_bytes.max(BUDGET_BYTES_MIN);
    match budget_bytes < TESTING_BYTES {
        // In a test, most operations are large.
        true => Transit::new(48, 64 << 10, u64::MAX),
        false => Transit::new(Transit::UNLIMITED.large_bytes, budget / STEPS, budget / LOGGED_PART),
    }
}

impl ColdTier {
    /// Makes logs stop growing earlier while `probe` says that the system is short of memory.
    pub fn watch_pressure(&self, probe: fn() -> bool) {
        *lock(&self.0.pressure) = Some((probe, false, Duration::ZERO));
    }

    fn is_under_pressure(&self) -> bool {
        let (mut pressure, now) = (lock(&self.0.pressure), self.0.node.uptime());
        let Some((probe, is_high, known_until)) = &mut *pressure else { return false };
        if now >= *known_until {
            (*is_high, *known_until) = (probe(), now + PROBED_EVERY);
        }
        *is_high
    }

    /// Makes room for a log that waits for a checkpoint, and returns whether the system has none left for it.
    pub fn is_exhausted_by(&self, log_bytes: u64) -> bool {
        let is_pressed = log_bytes > self.log_bytes_max() && self.is_under_pressure();
        // The cache goes first.
        let is_exhausted = is_pressed && self.cache_bytes() <= self.0.budget_bytes / STEPS;
        self.lend(if is_pressed { self.0.budget_bytes } else { 0 });
        is_exhausted
    }

    /// Keeps the cache below its share for a while: by the ledger's overdraft, and by this much for a moment's work.
    pub(super) fn lend(&self, bytes: u64) {
        let step = (self.0.budget_bytes / STEPS).max(1);
        let bytes = (bytes + self.0.node.ledger().overdraft() + step / 2) / step * step;
        let lent = self.0.lent_bytes.load(Relaxed);
        if bytes == 0 && lent == 0 {
            return;
        }
        let now_ms = self.0.node.uptime().as_millis() as u64;
        let is_over = now_ms >= self.0.lent_until_ms.load(Relaxed);
        if is_over || bytes > lent / 2 {
            self.0.lent_until_ms.store(now_ms + LENT_FOR.as_millis() as u64, Relaxed);
        }
        if is_over || bytes > lent {
            let replicas = lock(&self.0.replicas);
            self.0.lent_bytes.store(bytes, Relaxed);
            self.share_out(&replicas);
        }
    }
}
