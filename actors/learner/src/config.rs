//! The learner's slot mode and timeouts.

use std::time::Duration;

/// How slots are used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// A log: slots from 1 on, in order; a hole is filled with a no-op.
    Log,
    /// The labs' library: independent instances numbered from 0. Holes may remain.
    Instances,
}

/// The learner's timeouts.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Delay before fetching missing chosen slots, which may still be in flight.
    pub fetch_after: Duration,
    /// Maximum delay between fetches. Also the retry interval for Recall to the local acceptor.
    pub fetch_after_max: Duration,
    /// Delay before sending Done to peers, so that one message covers several updates.
    pub done_after: Duration,
    /// Maximum delay before resending Done to peers that have not replied.
    pub done_after_max: Duration,
}
