//! Decides when streams may send bundles. A bundle locks its keys, so bundles that overlap run one after the other, and
//! waves are faster on hot keys.

use std::{collections::BTreeMap, time::Duration};

use crate::messages::Stream;

/// A stream sends no bundle for this many times as long as its last one has wasted.
const PAUSE_FACTOR: u32 = 8;
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The number of operations in bundles on several groups from which further streams use waves: for writes, and for reads.
/// It keeps the queues for locks far shorter than a deadline. Reads lock only after a conflict.
const BUNDLED_MAX: [usize; 2] = [256, 512];
/// A shorter bundle counts as this many operations, since it holds its locks for as many rounds.
const LENGTH_MIN: usize = 24;

#[derive(Default)]
pub(super) struct Pacing {
    /// The moving average of a wave's duration: for writes, and for reads.
    wave_times: [Duration; 2],
    /// See [`BUNDLED_MAX`].
    bundled: [usize; 2],
    paused_until: BTreeMap<Stream, Duration>,
    swept_at: Duration,
}

impl Pacing {
    pub(super) fn on_wave(&mut self, is_read: bool, took: Duration) {
        let average = &mut self.wave_times[usize::from(is_read)];
        *average = (*average * 7 + took) / 8;
    }

    /// The expected duration of this many waves.
    pub(super) fn time_of(&self, waves: usize, is_read: bool) -> Duration {
        self.wave_times[usize::from(is_read)] * waves as u32
    }

    /// Notes that a bundle has delayed its stream by `waste`.
    pub(super) fn on_waste(&mut self, stream: Stream, waste: Duration, now: Duration) {
        if now >= self.swept_at + PAUSE_MAX {
            self.swept_at = now;
            self.paused_until.retain(|_, until| now < *until);
        }
        if !waste.is_zero() {
            self.paused_until.insert(stream, now + (waste * PAUSE_FACTOR).min(PAUSE_MAX));
        }
    }

    pub(super) fn on_bundle_started(&mut self, length: usize, is_read: bool) {
        self.bundled[usize::from(is_read)] += length.max(LENGTH_MIN);
    }

    pub(super) fn on_bundle_ended(&mut self, length: usize, is_read: bool) {
        self.bundled[usize::from(is_read)] -= length.max(LENGTH_MIN);
    }

    pub(super) fn allows_bundle(&self, stream: Stream, is_read: bool, now: Duration) -> bool {
        self.bundled[usize::from(is_read)] < BUNDLED_MAX[usize::from(is_read)]
            && self.paused_until.get(&stream).is_none_or(|until| *until <= now)
    }
}
