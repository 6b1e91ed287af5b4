//! Lock-free latency histograms.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// Base-2 logarithm of the first bucket's upper bound in microseconds: 16 µs.
const FIRST_BITS: u32 = 4;
/// Each bucket's upper bound is twice the previous one. The last is 16.8 s.
const BUCKETS: usize = 21;

/// A histogram with fixed, logarithmic buckets. Used only for monitoring.
#[derive(Debug, Default)]
pub struct Timings {
    /// The last element counts samples above the highest bound.
    counts: [AtomicU64; BUCKETS + 1],
    sum_ns: AtomicU64,
}

/// A snapshot of a histogram.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TimingsView {
    /// Each bucket's upper bound in seconds and its non-cumulative count. The last bound is
    /// [`f64::MAX`].
    pub buckets: Vec<(f64, u64)>,
    /// The sum of all samples, in seconds.
    pub sum: f64,
}

impl TimingsView {
    /// The number of samples.
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|(_, count)| count).sum()
    }
}

fn bucket(ns: u64) -> usize {
    // Upper bounds are inclusive.
    let us = ns.saturating_sub(1) / 1000;
    let bits = u64::BITS - us.leading_zeros();
    (bits.saturating_sub(FIRST_BITS) as usize).min(BUCKETS)
}

impl Timings {
    /// Records one sample.
    pub fn observe(&self, took: Duration) {
        let ns = took.as_nanos() as u64;
        self.counts[bucket(ns)].fetch_add(1, Relaxed);
        self.sum_ns.fetch_add(ns, Relaxed);
    }

    /// Returns a snapshot of the histogram.
    pub fn view(&self) -> TimingsView {
        let ends = (FIRST_BITS..).take(BUCKETS).map(|bits| (1_u64 << bits) as f64 / 1e6);
        let counts = self.counts.iter().map(|count| count.load(Relaxed));
        TimingsView {
            buckets: ends.chain([f64::MAX]).zip(counts).collect(),
            sum: Duration::from_nanos(self.sum_ns.load(Relaxed)).as_secs_f64(),
        }
    }
}
