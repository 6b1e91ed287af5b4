//! Peer settings: identity, limits and timeouts.

use std::time::Duration;

use quorate_protocol::{Configuration, NodeId};

/// A peer's limits.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum number of non-empty AppendEntries in flight to one follower.
    pub messages_in_flight_max: usize,
    /// Maximum bytes of entries in flight to one follower. Sending pauses once this is reached.
    pub bytes_in_flight_max: u64,
    /// Maximum number of entries per AppendEntries.
    pub entries_per_message_max: usize,
    /// Maximum bytes of entries per AppendEntries. A single entry may exceed it.
    pub bytes_per_message_max: u64,
    /// Maximum number of uncommitted entries on a leader. At the limit, the leader rejects offers,
    /// drops forwarded proposals (followers retry them) and delays local proposals.
    pub uncommitted_max: u64,
    /// Maximum number of read barrier rounds in flight. Further barriers share the next round.
    pub read_rounds_max: usize,
    /// Maximum number of entries by which a new member may lag when it becomes a voter.
    pub newcomer_lag_max: u64,
    /// The number of terms that a voter skips when it testifies (RAFT-10). It must exceed the
    /// number of terms that the unreachable peer may have entered meanwhile.
    pub terms_left_free: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            messages_in_flight_max: 64,
            bytes_in_flight_max: 8 * 1024 * 1024,
            entries_per_message_max: 1024,
            bytes_per_message_max: 1024 * 1024,
            uncommitted_max: 64 * 1024,
            read_rounds_max: 2,
            newcomer_lag_max: 1024,
            terms_left_free: 1_000_000,
        }
    }
}

/// A peer's timeouts.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The time between heartbeats, and before a candidate repeats unanswered requests.
    pub heartbeat: Duration,
    /// Range of the randomized election timeout (section 5.2). The lower bound is also how long a
    /// follower ignores campaigns after a message from the leader.
    pub election: (Duration, Duration),
    /// How long a new commit index waits for the next AppendEntries before the leader sends it
    /// separately.
    pub linger: Duration,
    /// How long a follower waits for a proposal to commit before forwarding it again.
    pub retry: Duration,
    /// Number of heartbeats without a reply before entries are resent. A network that drops
    /// individual messages needs 1. TCP loses messages only when a connection fails, and the peer
    /// is notified of that.
    pub resend_after: u64,
    /// The range of the random delay before the first voter campaigns when the link to the leader
    /// is down. Each later voter waits longer than the previous one by the lower bound.
    pub hurry: (Duration, Duration),
}

/// A peer's fixed settings.
#[derive(Clone, Debug)]
pub struct Config {
    /// This peer's id.
    pub me: NodeId,
    /// The founders. Empty for a node that was added later, which learns the members from the leader.
    pub formation: Configuration,
    /// Size limits.
    pub limits: Limits,
    /// Timeouts.
    pub timing: Timing,
}
