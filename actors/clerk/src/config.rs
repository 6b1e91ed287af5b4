//! The settings of a clerk.

use std::time::Duration;

use quorate_protocol::cold::Transit;

/// The settings of a clerk.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// How long to wait for an answer before asking the next server.
    pub retry: Duration,
    /// How long to wait for an outcome. `None` means the maximum, half an hour (CLERK-6).
    pub deadline: Option<Duration>,
    /// The maximum number of pending operations. It must be well below the number of replies that
    /// servers keep.
    pub under_way_max: usize,
    /// Whether the servers remember their replies. A clerk without sessions accepts only reads and
    /// versioned Puts. Its `retry` should far exceed an election, since a retried Put may end as
    /// [`Outcome::Maybe`](crate::Outcome::Maybe).
    pub sessions: bool,
}

/// The memory that a node has for one operation.
#[non_exhaustive]
pub struct MemoryBudget(pub(crate) u64);

impl MemoryBudget {}

impl From<Transit> for MemoryBudget {
    fn from(transit: Transit) -> Self {
        MemoryBudget(transit.logged_bytes_max)
    }
}
