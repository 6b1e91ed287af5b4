//! How the slots of a group are used, and how long a learner waits.

use std::time::Duration;

/// How slots are used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// A log: slots from 1 on, in order; a hole is filled with a no-op.
    Log,
    /// The labs' library: independent instances from 0 on; a hole may stay one.
    Instances,
}

/// How long a learner waits.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Before asking for slots that are chosen and have not come: they may be on their way.
    pub fetch_after: Duration,
    /// Longest pause between two such questions, and before our acceptor is asked again for what
    /// it remembers.
    pub fetch_after_max: Duration,
    /// Before telling the others what is done here: more may be done soon.
    pub done_after: Duration,
    /// The longest pause before it is repeated to peers that have not answered.
    pub done_after_max: Duration,
}
