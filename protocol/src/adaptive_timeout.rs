//! How long to wait for an answer before a retry.

use std::time::Duration;

/// The initial estimate of how fast a busy machine sends, writes and syncs, in bytes per
/// microsecond (8 MB/s).
const BYTES_PER_US: u64 = 8;
/// The number of bytes in flight that do not extend the timeout.
const FREE_BYTES: u64 = 1024 * 1024;
/// Maximum number of times that the time per byte doubles.
const DOUBLED_MAX: u32 = 10;

/// A retry timeout that grows with the bytes in flight.
///
/// An early retry competes with the original message, so copies of large values could stall a
/// group. Each timeout therefore halves the assumed speed of links and disks. Short messages keep
/// the base timeout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AdaptiveTimeout {
    doubled: u32,
}

impl AdaptiveTimeout {
    /// Returns the timeout with `bytes` in flight. `short` is the timeout for a short message.
    pub fn time(self, short: Duration, bytes: u64) -> Duration {
        let bytes = bytes.saturating_mul(1 << self.doubled);
        short + Duration::from_micros(bytes.saturating_sub(FREE_BYTES) / BYTES_PER_US)
    }

    /// Records that the timeout expired without a reply.
    pub fn grow(&mut self) {
        self.doubled = (self.doubled + 1).min(DOUBLED_MAX);
    }

    /// Records that a reply arrived in time.
    pub fn shrink(&mut self) {
        self.doubled = self.doubled.saturating_sub(1);
    }
}
