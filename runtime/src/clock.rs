//! A hybrid logical clock (Kulkarni et al., 2014): wall time that never runs behind a cause.
//!
//! Links carry each node's latest stamp ahead of its messages. So an event that follows from another never has the lower
//! stamp, however the machines' clocks differ. A stamp never goes back, so one from a wrong clock would stop the time of all
//! nodes. A node therefore uses its wall clock only while that is near the time on which the nodes agree.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

/// A node's hybrid logical clock, in Unix milliseconds. While it is off, it follows the wall clock and costs the links nothing.
#[derive(Debug, Default)]
pub struct HybridClock {
    is_on: AtomicBool,
    latest_ms: AtomicU64,
    /// The agreed time at which this node started; 0 if there is none yet.
    started_ms: AtomicU64,
    /// The wall time of the last [`HybridClock::step`].
    stepped_ms: AtomicU64,
}

impl HybridClock {
    /// A wall clock that differs from the agreed time by more than this is wrong.
    pub const SKEW_MS_MAX: u64 = 5000;

    /// Turns the clock on or off. Either change forgets its stamps, and with them a time far in the future.
    pub fn set_on(&self, is_on: bool) {
        if self.is_on.load(SeqCst) != is_on {
            self.latest_ms.store(0, SeqCst);
            self.is_on.store(is_on, SeqCst);
        }
    }

    /// Agrees on the median of the times at which this node started, as the clocks of a majority tell them.
    pub fn agree(&self, mut started_ms: Vec<u64>) {
        started_ms.sort_unstable();
        let Some(upper) = started_ms.get(started_ms.len() / 2) else { return };
        let lower = started_ms[(started_ms.len() - 1) / 2];
        // A tie does not tell which half is wrong.
        if upper - lower <= Self::SKEW_MS_MAX || self.latest_ms() == 0 {
            self.started_ms.store(lower.max(1), SeqCst);
        }
    }

    /// The agreed time at this uptime.
    pub fn agreed_ms(&self, uptime_ms: u64) -> Option<u64> {
        Some(self.started_ms.load(SeqCst)).filter(|ms| *ms > 0).map(|ms| ms + uptime_ms)
    }

    /// Returns the stamp for an event at this wall time and uptime. It is 0 until the node has heard from another.
    pub fn stamp(&self, wall_ms: u64, uptime_ms: impl FnOnce() -> u64) -> u64 {
        if !self.is_on.load(SeqCst) {
            return wall_ms;
        }
        let known_ms = self.agreed_ms(uptime_ms()).unwrap_or_else(|| self.latest_ms());
        let is_right = known_ms > 0 && wall_ms.abs_diff(known_ms) <= Self::SKEW_MS_MAX;
        self.observe(if is_right { wall_ms } else { known_ms });
        self.latest_ms()
    }

    /// Gives the next events a later stamp than `stamp_ms`, which is the present one. Constant steps must not let the clock
    /// run away, so it takes one in a millisecond, and none if it is far ahead.
    pub fn step(&self, stamp_ms: u64, wall_ms: u64) {
        if self.stepped_ms.swap(wall_ms, SeqCst) != wall_ms
            && stamp_ms < wall_ms + Self::SKEW_MS_MAX / 2
        {
            self.observe(stamp_ms + 1);
        }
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
        clock.agree(vec![50]);
        assert_eq!((clock.stamp(50, || 0), clock.latest_ms()), (50, 0));
        clock.set_on(true);
        clock.observe(70);
        assert_eq!([60, 80, 10].map(|wall_ms| clock.stamp(wall_ms, || 0)), [70, 80, 80]);
        clock.set_on(false);
        clock.set_on(true);
        assert_eq!(clock.stamp(10, || 0), 10);
    }

    #[test]
    fn step_separates_two_events_of_one_millisecond_and_stays_near_the_wall_clock() {
        let clock = HybridClock::default();
        clock.set_on(true);
        clock.agree(vec![50]);
        (0..9).for_each(|_| clock.step(clock.stamp(50, || 0), 50));
        assert_eq!(clock.stamp(50, || 0), 51);
        clock.observe(4000);
        clock.step(4000, 51);
        assert_eq!(clock.latest_ms(), 4000);
    }

    #[test]
    fn wrong_wall_clock_gives_no_stamp() {
        const NOW: u64 = 100_000;
        const AHEAD: u64 = 900_000;
        let clock = HybridClock::default();
        clock.set_on(true);
        assert_eq!(clock.stamp(AHEAD, || 0), 0);
        clock.observe(NOW);
        clock.agree(vec![AHEAD, NOW]);
        assert_eq!([AHEAD, NOW + 5].map(|wall_ms| clock.stamp(wall_ms, || 9)), [NOW, NOW + 5]);
        clock.agree(vec![AHEAD, NOW + 1, NOW]);
        assert_eq!(clock.stamp(AHEAD, || 20), NOW + 21);
        assert_eq!(clock.stamp(1, || 30), NOW + 31);
    }
}
