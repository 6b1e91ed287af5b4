//! The peer's settings: its identity, bounds and time-outs.

use std::time::Duration;

use quorate_protocol::{Configuration, NodeId};

/// What bounds a peer.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// AppendEntries with entries that may be under way to one follower.
    pub messages_in_flight_max: usize,
    /// ... and bytes of their entries: once there are so many, no other message follows.
    pub bytes_in_flight_max: u64,
    /// Entries in one of them.
    pub entries_per_message_max: usize,
    /// Bytes of entries in one of them, unless a single entry is longer.
    pub bytes_per_message_max: u64,
    /// Entries of a leader that are not committed. Beyond, offers are refused, what is forwarded is
    /// left to be forwarded again, and what is wanted here waits.
    pub uncommitted_max: u64,
    /// Rounds of read barriers under way at one time: barriers that come meanwhile share the next.
    pub read_rounds_max: usize,
    /// How many entries a new voter may lack when its vote begins to count.
    pub newcomer_lag_max: u64,
    /// The terms that a voter skips when it testifies (RAFT-10). A silent peer may have entered that many meanwhile.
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

/// How long a peer waits.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The time between heartbeats, and before a candidate repeats unanswered requests.
    pub heartbeat: Duration,
    /// Without a word of a leader before campaigning: drawn between the two (section 5.2). The
    /// lower one is also how long others' campaigns are ignored after a word of the leader.
    pub election: (Duration, Duration),
    /// Before a commit is told by itself; it rides on the next AppendEntries if there is one.
    pub linger: Duration,
    /// For the leader to commit a proposal, before it is forwarded again.
    pub retry: Duration,
    /// Heartbeats without an answer before entries are sent again. A network that loses single
    /// messages needs 1; over TCP a message is lost only with its connection, which is told.
    pub resend_after: u64,
    /// When the leader's link is known to be down: how long before the first voter campaigns, and at most with
    /// what is drawn. The next ones wait that long once more for each before them.
    pub hurry: (Duration, Duration),
}

/// What a peer is, from its first to its last day.
#[derive(Clone, Debug)]
pub struct Config {
    /// Its identity.
    pub me: NodeId,
    /// The founders. Empty for a node that was added later, which learns the members from the leader.
    pub formation: Configuration,
    /// Its bounds.
    pub limits: Limits,
    /// Its patience.
    pub timing: Timing,
}
