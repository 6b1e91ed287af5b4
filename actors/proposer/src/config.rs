//! The proposer's settings: its identity, bounds and time-outs.

use std::time::Duration;

use quorate_learner::Mode;
use quorate_protocol::{Configuration, Member};

/// What bounds a proposer.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Accept messages under way at one time. What arrives meanwhile forms the next one.
    pub rounds_in_flight_max: usize,
    /// ... and bytes of their values, unless they are few.
    pub bytes_in_flight_max: usize,
    /// Slots in one Accept message.
    pub entries_per_round_max: usize,
    /// Bytes of values in one Accept message, unless a single value is longer.
    pub bytes_per_round_max: usize,
    /// Rounds kept for members that have not accepted them; beyond, they ask for what they miss.
    pub rounds_kept_max: usize,
    /// The rounds that a voter skips when it testifies (PROPOSER-8). A silent proposer may have begun that many
    /// meanwhile.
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

/// How long a proposer waits.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// For the leader to get a proposal chosen, before it is asked again, and deposed if it is silent for half as long.
    pub retry: Duration,
    /// For promises, before asking again.
    pub campaign: Duration,
    /// Longest such pause, and longest back-off after a lost campaign.
    pub backoff_max: Duration,
    /// Before what is chosen is announced by itself; it rides on the next Accept if there is one.
    pub linger: Duration,
    /// For an acknowledgement, before a message is repeated.
    pub resend: Duration,
    /// When the leader's link is known to be down: how long each voter waits for the one before it to campaign.
    pub hurry: Duration,
}

/// What a proposer is, from its first to its last day.
#[derive(Clone, Debug)]
pub struct Config {
    /// Its identity.
    pub me: Member,
    /// The founders. The labs' library keeps them; for a log, the learner reports the configurations.
    pub formation: Configuration,
    /// How slots are used.
    pub mode: Mode,
    /// Its bounds.
    pub limits: Limits,
    /// Its patience.
    pub timing: Timing,
}
