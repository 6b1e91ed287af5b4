//! A hybrid logical clock (Kulkarni et al., 2014): wall time that never runs behind a cause.
//!
//! Links carry each node's latest stamp ahead of its messages. So an event that follows from another never has the lower
//! stamp, however the machines' clocks differ.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

/// A node's hybrid logical clock, in Unix milliseconds. While it is off, it follows the wall clock and costs the links nothing.
#[derive(Debug, Default)]
pub struct HybridClock {
    is_on: AtomicBool,
    latest_ms: AtomicU64,
}

impl HybridClock {
    /// Turns the clock on or off. Either change forgets its stamps, and with them a time far in the future.
    pub fn set_on(&self, is_on: bool) {
        if self.is_on.load(SeqCst) != is_on {
            self.latest_ms.store(0, SeqCst);
            self.is_on.store(is_on, SeqCst);
        }
    }

    /// Returns the stamp for an event at this wall time.
    pub fn stamp(&self, wall_ms: u64) -> u64 {
        self.observe(wall_ms);
        wall_ms.max(self.latest_ms())
    }

    /// Notes the stamp of another node.
    pub fn observe(&self, stamp_ms: u64) {
        if self.is_on.load(SeqCst) && stamp_ms > self.latest_ms.load(SeqCst) {
            self.latest_ms.fetch_max(stamp_ms, SeqCst);
        }
    }

    /// The highest stamp that this node has given or seen; 0 while the clock is off.
    pub fn latest_ms(&self) -> u64 {
        if self.is_on.load(SeqCst) { self.latest_ms.load(SeqCst) } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_never_fall_behind_a_seen_one_until_the_clock_is_turned_off() {
        let clock = HybridClock::default();
        clock.observe(900);
        assert_eq!((clock.stamp(50), clock.latest_ms()), (50, 0));
        clock.set_on(true);
        clock.observe(70);
        assert_eq!([60, 80, 10].map(|wall_ms| clock.stamp(wall_ms)), [70, 80, 80]);
        clock.set_on(false);
        clock.set_on(true);
        assert_eq!(clock.stamp(10), 10);
    }
}
