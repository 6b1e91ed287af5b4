//! The proposer's settings: its identity, limits and timeouts.

use std::time::Duration;

use quorate_learner::Mode;
use quorate_protocol::{Configuration, Member};

/// The proposer's limits.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum Accept messages in flight. Proposals that arrive meanwhile are batched into the next
    /// one.
    pub rounds_in_flight_max: usize,
    /// Maximum bytes of values in flight. It does not apply while only a few rounds are in flight.
    pub bytes_in_flight_max: usize,
    /// Maximum slots in one Accept message.
    pub entries_per_round_max: usize,
    /// Maximum bytes of values in one Accept message, unless a single value is larger.
    pub bytes_per_round_max: usize,
    /// Maximum rounds retained for members that have not accepted them. Members that lag further
    /// fetch the missing slots.
    pub rounds_kept_max: usize,
    /// The number of ballot rounds that a voter skips when it testifies (PROPOSER-8). It must
    /// exceed the number of ballots that the unreachable proposer may have begun meanwhile.
    pub rounds_left_free: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            rounds_in_flight_max: 64,
            bytes_in_flight_max: 16 * 1024 * 1024,
            entries_per_round_max: 1024,
            bytes_per_round_max: 1024 * 1024,
            rounds_kept_max: 256,
            rounds_left_free: 1_000_000,
        }
    }
}

/// The proposer's timeouts.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Time for the leader to get a proposal chosen before the request is retried. If the leader
    /// then stays silent for half this time, this node campaigns.
    pub retry: Duration,
    /// Time to wait for promises before retrying Prepare.
    pub campaign: Duration,
    /// Maximum Prepare retry interval, and maximum backoff after a lost campaign.
    pub backoff_max: Duration,
    /// Delay before chosen rounds are announced separately. An Accept sent meanwhile carries the
    /// announcement instead.
    pub linger: Duration,
    /// Time to wait for an acknowledgement before resending a message.
    pub resend: Duration,
    /// The delay between the campaigns of successive voters when the link to the leader is down.
    pub hurry: Duration,
}

/// A proposer's immutable settings.
#[derive(Clone, Debug)]
pub struct Config {
    /// Its identity.
    pub me: Member,
    /// The founders. The labs' library keeps them; for a log, the learner reports the configurations.
    pub formation: Configuration,
    /// How slots are used.
    pub mode: Mode,
    /// Its size limits.
    pub limits: Limits,
    /// Its timeouts.
    pub timing: Timing,
}
