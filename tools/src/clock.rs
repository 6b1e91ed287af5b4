//! The system clock, used only for user-facing timing and benchmarks.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// Returns the current instant.
#[expect(clippy::disallowed_methods, reason = "the command line measures real time")]
pub fn now() -> Instant {
    Instant::now()
}

/// Blocks the current thread, which must not be an arbiter.
#[expect(clippy::disallowed_methods, reason = "no actor lives on a thread that calls this")]
pub fn pause(duration: std::time::Duration) {
    std::thread::sleep(duration);
}

/// The time of day, in milliseconds since 1970.
#[expect(clippy::disallowed_methods, reason = "people read the time of day")]
pub fn wall_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}
