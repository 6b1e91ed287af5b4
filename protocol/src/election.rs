//! The election backoff of both engines.

use std::time::Duration;

/// Maximum number of times that an election timeout doubles.
const DOUBLED_MAX: u64 = 4;

/// Returns the timeout after `elections` ballots or terms without a leader. Each one after the first
/// doubles it, because syncing a promise or a vote may take longer than any timeout so far.
pub fn election_backoff(timeout: Duration, elections: u64) -> Duration {
    timeout * (1 << elections.saturating_sub(1).min(DOUBLED_MAX))
}
