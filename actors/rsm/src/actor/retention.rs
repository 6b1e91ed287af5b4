//! How much of the log is kept for replicas that fetch a checkpoint (RSM-5).
//!
//! Such a replica needs the log after that checkpoint. If the log is gone by then, the replica fetches a newer one, and
//! under steady writes it would do so forever. So each further fetch doubles the allowance.

use std::time::Duration;

/// The time allowed for a replica to load a fetched checkpoint and request the log after it.
const LOADING: Duration = Duration::from_secs(30);
/// A checkpoint below this size is fetched and loaded within a few round trips.
const QUICK_BYTES_MAX: u64 = 1 << 20;
const DOUBLINGS_MAX: u32 = 3;
/// The log is also in memory, so it is at most this many times the usual limit. A further fetch needs only the newer files.
const LOGS_MAX: u64 = 16;

#[derive(Default)]
pub(super) struct Retention {
    is_fetched: bool,
    /// Node uptime until which replicas may still be loading the checkpoint.
    loaded_by: Duration,
    doublings: u32,
}

impl Retention {
    pub(super) fn is_fetched(&self) -> bool {
        self.is_fetched
    }

    /// Notes that a fetch has begun, or that all have ended.
    pub(super) fn set_fetched(&mut self, is_fetched: bool, now: Duration) {
        if is_fetched {
            self.doublings =
                if self.is_awaited(now) { DOUBLINGS_MAX.min(self.doublings + 1) } else { 0 };
        }
        if std::mem::replace(&mut self.is_fetched, is_fetched) {
            self.loaded_by = now + LOADING * (1 << self.doublings);
        }
    }

    /// Notes that a replica has said that it still needs the log.
    pub(super) fn extend(&mut self, until: Duration) {
        self.loaded_by = self.loaded_by.max(until);
    }

    fn is_awaited(&self, now: Duration) -> bool {
        self.is_fetched || now < self.loaded_by
    }

    /// The log bytes to keep, given the usual limit and the size of a checkpoint.
    pub(super) fn bytes_max(&self, usual: u64, state: u64, now: Duration) -> u64 {
        if !self.is_awaited(now) || state < QUICK_BYTES_MAX {
            return usual;
        }
        usual.max(state).saturating_mul(1 << self.doublings).min(usual.saturating_mul(LOGS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The allowance in MiB after each of five fetches in a row.
    fn allowances(retention: &mut Retention, state_mib: u64, now: Duration) -> [u64; 5] {
        [(); 5].map(|()| {
            retention.set_fetched(true, now);
            retention.bytes_max(64 << 20, state_mib << 20, now) >> 20
        })
    }

    #[test]
    fn each_further_fetch_doubles_the_kept_log_up_to_a_bound() {
        let of = |state_mib| allowances(&mut Retention::default(), state_mib, Duration::ZERO);
        assert_eq!(of(0), [64; 5]);
        assert_eq!(of(70), [70, 140, 280, 560, 560]);
        assert_eq!(of(1000), [1000, 1024, 1024, 1024, 1024]);
        assert_eq!(of(50_000), [1024; 5]);
    }

    #[test]
    fn kept_log_returns_to_its_usual_size_after_the_fetches() {
        let (mut retention, later) = (Retention::default(), LOADING * 8);
        let first = allowances(&mut retention, 70, Duration::ZERO);
        retention.set_fetched(false, Duration::ZERO);
        assert_eq!(retention.bytes_max(64 << 20, 70 << 20, later), 64 << 20);
        assert_eq!(allowances(&mut retention, 70, later), first);
    }
}
