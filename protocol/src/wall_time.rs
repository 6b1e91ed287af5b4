//! Wall time with its uncertainty.

use serde::{Deserialize, Serialize};

/// Bounds of the Unix time on which most nodes agree, in milliseconds. They are far apart while the clocks are tied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WallTime {
    /// It is at least this late.
    pub earliest_ms: u64,
    /// It is at most this late.
    pub latest_ms: u64,
}

impl WallTime {
    /// Clocks that differ by no more than this count as equal.
    pub const TOLERANCE_MS: u64 = 100;

    /// Whether the bounds are within the tolerance of each other.
    pub fn is_exact(self) -> bool {
        self.latest_ms.saturating_sub(self.earliest_ms) <= Self::TOLERANCE_MS
    }
}
