//! Command counts and latencies of the last few minutes.

use std::{collections::VecDeque, time::Duration};

use hdrhistogram::Histogram;

use crate::command_stats::Completion;

/// The length of one sampling interval.
pub const LOAD_INTERVAL: Duration = Duration::from_secs(2);
/// The number of intervals to keep: five minutes.
const INTERVALS_MAX: usize = 150;
/// Significant digits of reported latencies.
const DIGITS: u8 = 2;

/// The statistics of one interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoadInterval {
    /// Commands that were answered.
    pub commands: u64,
    /// Error replies.
    pub errors: u64,
    /// Median latency in microseconds; `None` if there were no commands.
    pub median_us: Option<u64>,
    /// The 99th percentile of the latency.
    pub p99_us: Option<u64>,
}

/// The recent intervals. Times are relative to the node's start.
#[derive(Clone, Debug)]
pub(crate) struct Load {
    past: VecDeque<LoadInterval>,
    /// The number and statistics of the current interval.
    current: u128,
    counted: LoadInterval,
    took_us: Histogram<u32>,
}

impl Default for Load {
    fn default() -> Load {
        let took_us = Histogram::new(DIGITS).expect("it can have 0 to 5 digits");
        let counted = LoadInterval::default();
        Load { past: VecDeque::new(), current: 0, counted, took_us }
    }
}

impl Load {
    /// Counts a command that completed at `now`.
    pub(crate) fn add(&mut self, answered: &Completion, now: Duration) {
        self.go_on(now);
        self.counted.commands += 1;
        self.counted.errors += u64::from(answered.has_failed || answered.is_rejected);
        if !answered.is_rejected {
            // Recording fails only for durations far beyond any real latency.
            let _ = self.took_us.record(answered.took_us);
        }
    }

    /// Returns the completed intervals, oldest first.
    pub(crate) fn past(&mut self, now: Duration) -> Vec<LoadInterval> {
        self.go_on(now);
        self.past.iter().copied().collect()
    }

    /// Ends the intervals that are over by now.
    fn go_on(&mut self, now: Duration) {
        let number = now.as_millis() / LOAD_INTERVAL.as_millis();
        let over = number.saturating_sub(self.current).min(INTERVALS_MAX as u128 + 1);
        for _ in 0..over {
            let at = |part: f64| {
                (!self.took_us.is_empty()).then(|| self.took_us.value_at_quantile(part))
            };
            let (median_us, p99_us) = (at(0.5), at(0.99));
            let counted = std::mem::take(&mut self.counted);
            self.past.push_back(LoadInterval { median_us, p99_us, ..counted });
            self.took_us.reset();
        }
        let surplus = self.past.len().saturating_sub(INTERVALS_MAX);
        self.past.drain(..surplus);
        self.current = self.current.max(number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answered(took_us: u64, has_failed: bool) -> Completion {
        Completion { command: "get", access: None, took_us, is_rejected: false, has_failed }
    }

    #[test]
    fn load_interval_is_reported_once_it_has_ended() {
        let mut load = Load::default();
        let at = Duration::from_millis;
        for took_us in 1..=100 {
            load.add(&answered(took_us, took_us == 7), at(100));
        }
        assert!(load.past(at(1999)).is_empty());
        let first =
            LoadInterval { commands: 100, errors: 1, median_us: Some(50), p99_us: Some(99) };
        assert_eq!(load.past(at(2000)), [first]);
        load.add(&answered(3, false), at(7000));
        let (silent, one) = (LoadInterval::default(), Some(3));
        let last = LoadInterval { commands: 1, errors: 0, median_us: one, p99_us: one };
        assert_eq!(load.past(at(8000)), [first, silent, silent, last]);
    }

    #[test]
    fn load_history_keeps_only_the_last_few_minutes() {
        let mut load = Load::default();
        load.add(&answered(3, false), Duration::ZERO);
        let day = Duration::from_secs(86_400);
        let past = load.past(day);
        assert_eq!(past, [LoadInterval::default(); INTERVALS_MAX]);
        assert_eq!(load.past(day), past);
    }
}
