//! The memory for large requests and replies. The cache gives it up while they come.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use quorate_protocol::cold::Transit;

use super::{ColdTier, TESTING_BYTES, lock};

/// A smaller budget counts as this, so that a value of the maximum size fits into a log.
pub(super) const BUDGET_BYTES_MIN: u64 = 256 << 20;
const RUNNING_PART: u64 = 16;
const LOGGED_PART: u64 = 15;
/// The unread replies and the next large one may take this part of the budget.
const UNREAD_PART: u64 = 3;
/// In a test, most operations are large.
const TESTING: Transit = Transit::new(48, 64 << 10, u64::MAX);
/// The cache gets its memory back this long after the last need of that size.
const LENT_FOR: Duration = Duration::from_secs(10);

pub(super) fn limits(budget_bytes: u64) -> Transit {
    let budget = budget_bytes.max(BUDGET_BYTES_MIN);
    match budget_bytes < TESTING_BYTES {
        true => TESTING,
        false => Transit::new(
            Transit::UNLIMITED.large_bytes,
            budget / RUNNING_PART,
            budget / LOGGED_PART,
        ),
    }
}

impl ColdTier {
    /// Returns whether large operations of `bytes` may run beside the replies that clients have yet to read, and makes room if so.
    pub fn reserve(&self, bytes: u64, unread_bytes: u64) -> bool {
        let budget = self.0.budget_bytes.max(BUDGET_BYTES_MIN);
        let needed = unread_bytes + Transit::COPIES * bytes;
        let fits = unread_bytes <= budget / RUNNING_PART || needed <= budget / UNREAD_PART;
        if fits {
            self.lend(needed);
        }
        fits
    }

    /// Keeps the cache at least this much below its share for a while. It takes back what is no longer needed.
    pub(super) fn lend(&self, bytes: u64) {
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
