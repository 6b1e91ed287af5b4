//! How long to wait for an answer before a retry.

use std::time::Duration;

/// Bytes in a microsecond that a busy machine sends, writes and syncs, as far as nothing else is known: 8 MB in a
/// second.
const BYTES_PER_US: u64 = 8;
/// What takes no time that counts.
const FREE_BYTES: u64 = 1024 * 1024;
/// How often the time for bytes is doubled at most.
const DOUBLED_MAX: u32 = 10;

/// How long to wait for an answer. What is said again too early takes the place of what it repeats: large values would
/// silence a group by their copies. So each time that nothing has come in time, links and disks are taken for half as
/// quick as before. A short message is repeated as soon as ever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AdaptiveTimeout {
    doubled: u32,
}

impl AdaptiveTimeout {
    /// Where a short message has so much time, and so many bytes are under way.
    pub fn time(self, short: Duration, bytes: u64) -> Duration {
        let bytes = bytes.saturating_mul(1 << self.doubled);
        short + Duration::from_micros(bytes.saturating_sub(FREE_BYTES) / BYTES_PER_US)
    }

    /// The time is over, and nothing has come.
    pub fn grow(&mut self) {
        self.doubled = (self.doubled + 1).min(DOUBLED_MAX);
    }

    /// Something has come in time.
    pub fn shrink(&mut self) {
        self.doubled = self.doubled.saturating_sub(1);
    }
}
