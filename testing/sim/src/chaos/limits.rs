//! The time limit that all checks of a healed cluster share.

use std::time::Duration;

/// Maximum time to converge after the last fault.
pub const CONVERGE_MAX: Duration = Duration::from_secs(60);
