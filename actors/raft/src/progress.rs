//! Tracks a follower's replication progress and decides which messages to send (sections 5.3 and
//! 7).

use std::collections::VecDeque;

use quorate_protocol::{AdaptiveTimeout, NodeId};

use crate::{
    config::Limits,
    messages::{LogIndex, Match, Message, Term},
    shared::Shared,
};

/// A follower's replication mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The leader searches for the point where the logs diverge, with one non-empty message at a
    /// time.
    Probe {
        /// The heartbeat count when the probe was sent.
        sent: Option<u64>,
    },
    /// The logs match through `match_index`, so messages are pipelined.
    Replicate,
    /// The follower needs compacted entries and fetches a snapshot.
    Snapshot {
        /// Whether InstallSnapshot was sent.
        notice_sent: bool,
    },
}

/// The kind of heartbeat that every follower must get, in addition to its missing entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Beat {
    /// Nothing.
    None,
    /// Any message.
    Any,
    /// A message without entries. The follower replies immediately, even while earlier entries wait
    /// for its disk.
    Light,
}

/// The replication progress of a follower or learner.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    /// The follower's log is durable and matches the leader's through this index (Figure 2).
    pub(crate) match_index: LogIndex,
    /// The next entry to send to it (Figure 2).
    pub(crate) next_index: LogIndex,
    pub(crate) mode: Mode,
    /// The last log index and entry bytes of each non-empty message in flight.
    pub(crate) in_flight: VecDeque<(LogIndex, u64)>,
    /// The heartbeat count when the match index last advanced, or when the oldest message in flight
    /// was sent. Later messages queue behind earlier ones on the link, so their own send times are
    /// meaningless.
    pub(crate) waits_since: u64,
    pub(crate) resend_timeout: AdaptiveTimeout,
    /// Entries through this index were resent. A reply could belong to any copy, so it does not
    /// indicate the round-trip time.
    pub(crate) resent_through: LogIndex,
    /// The highest acknowledged round.
    pub(crate) acked_round: u64,
    /// The follower has replied since the last quorum check.
    pub(crate) is_active: bool,
    /// The highest commit index sent to the follower.
    pub(crate) commit_sent: LogIndex,
    /// The follower is waiting for the commit index, so send it immediately.
    pub(crate) needs_commit: bool,
}

impl Progress {
    pub(crate) fn new(last: LogIndex) -> Self {
        Progress {
            match_index: LogIndex(0),
            next_index: last.next(),
            mode: Mode::Probe { sent: None },
            in_flight: VecDeque::new(),
            waits_since: 0,
            resend_timeout: AdaptiveTimeout::default(),
            resent_through: LogIndex(0),
            acked_round: 0,
            is_active: false,
            commit_sent: LogIndex(0),
            needs_commit: false,
        }
    }

    /// Restarts probing at `next_index`.
    pub(crate) fn probe(&mut self, next_index: LogIndex) {
        self.next_index = next_index.max(self.match_index.next());
        self.mode = Mode::Probe { sent: None };
        self.in_flight.clear();
    }

    /// Returns the index range of each AppendEntries to send now, and whether to send
    /// InstallSnapshot.
    pub(crate) fn next_messages(
        &mut self,
        shared: &Shared,
        beats: u64,
        (beat, commit): (Beat, LogIndex),
    ) -> (Vec<(LogIndex, LogIndex)>, bool) {
        let Limits { messages_in_flight_max, bytes_in_flight_max, .. } = shared.config.limits;
        let (base, last) = (shared.log.base_place(), shared.log.last());
        if self.next_index <= base && !matches!(self.mode, Mode::Snapshot { .. }) {
            // Section 7: the follower's next entry is compacted.
            self.in_flight.clear();
            self.mode = Mode::Snapshot { notice_sent: false };
        }
        let wants_commit = self.needs_commit && self.commit_sent < shared.commit;
        self.needs_commit = false;
        let mut batches = vec![];
        match &mut self.mode {
            Mode::Snapshot { notice_sent } => {
                let send_notice = beat > Beat::None || !*notice_sent;
                *notice_sent = true;
                return (batches, send_notice);
            }
            Mode::Probe { sent } => {
                let (prev, end) = (self.next_index.before(), batch_end(shared, self.next_index));
                let time = |beats: u64| shared.config.timing.heartbeat * beats as u32;
                let after = time(shared.config.timing.resend_after);
                let after = self.resend_timeout.time(after, shared.log.bytes_of(prev, end));
                if sent.is_none_or(|sent| time(beats - sent) >= after) {
                    if sent.replace(beats).is_some() {
                        self.resend_timeout.grow();
                        self.resent_through = end.max(self.resent_through);
                    }
                    batches.push((prev, end));
                } else if beat > Beat::None || wants_commit {
                    batches.push((prev, prev));
                }
            }
            Mode::Replicate => {
                if self.in_flight.is_empty() {
                    self.waits_since = beats;
                }
                let mut bytes = self.in_flight.iter().map(|(_, bytes)| bytes).sum::<u64>();
                while self.in_flight.len() < messages_in_flight_max
                    && bytes < bytes_in_flight_max
                    && self.next_index <= last
                {
                    let (prev, end) =
                        (self.next_index.before(), batch_end(shared, self.next_index));
                    let length = shared.log.bytes_of(prev, end);
                    batches.push((prev, end));
                    self.in_flight.push_back((end, length));
                    self.next_index = end.next();
                    bytes += length;
                }
                let is_silent = batches.is_empty() && (beat > Beat::None || wants_commit);
                if is_silent || beat == Beat::Light {
                    // This message may overtake those in flight, so base it on an acknowledged
                    // entry.
                    let prev = match self.in_flight.is_empty() {
                        true => self.next_index.before(),
                        false => self.match_index.max(base),
                    };
                    batches.push((prev, prev));
                }
            }
        }
        if !batches.is_empty() {
            self.commit_sent = commit;
        }
        (batches, false)
    }

    pub(crate) fn on_result(&mut self, shared: &Shared, beats: u64, result: Match) {
        match result {
            Match::Through(log_index) => {
                // Replies may be late or reordered. The match index never decreases.
                if log_index > self.match_index {
                    self.match_index = log_index;
                    self.waits_since = beats;
                    if log_index > self.resent_through {
                        self.resend_timeout.shrink();
                    }
                }
                let match_index = self.match_index;
                self.in_flight.retain(|(through, _)| *through > match_index);
                self.next_index = self.next_index.max(match_index.next());
                if match_index.next() == self.next_index && match_index >= shared.log.base_place() {
                    self.mode = Mode::Replicate;
                }
            }
            Match::Conflict { prev_log_index, conflict_term, conflict_index } => {
                let asked = match self.mode {
                    Mode::Probe { .. } => prev_log_index == self.next_index.before(),
                    Mode::Replicate => prev_log_index < self.next_index,
                    Mode::Snapshot { .. } => false,
                };
                if !asked || prev_log_index <= self.match_index {
                    return;
                }
                // End of section 5.3: continue after the leader's last entry of the conflicting
                // term. If it has none, continue where that term starts in the follower's log.
                let ours = conflict_term.and_then(|term: Term| shared.log.last_of_term(term));
                let next = ours.map_or(conflict_index, LogIndex::next).min(prev_log_index);
                self.probe(next.max(LogIndex(1)));
            }
            Match::Fetching => {}
        }
    }

    pub(crate) fn invariants(&self, node: NodeId, shared: &Shared) {
        let Progress { match_index, next_index, mode, .. } = *self;
        let last = shared.log.last();
        assert!(node != shared.me(), "RAFT-9: the leader is its own follower");
        assert!(
            match_index < next_index && next_index <= last.next(),
            "RAFT-9: {node} has match index {match_index}, next index {next_index}, and the log ends at {last}"
        );
        if let Some((through, _)) = self.in_flight.back() {
            assert!(
                mode == Mode::Replicate && *through < next_index,
                "RAFT-9: {through} is in flight to {node}, in {mode:?} with next index {next_index}"
            );
        }
    }
}

/// The last log index of a message that starts at `from`.
pub(crate) fn batch_end(shared: &Shared, from: LogIndex) -> LogIndex {
    let Limits { entries_per_message_max, bytes_per_message_max, .. } = shared.config.limits;
    shared.log.batch_end(from, entries_per_message_max, bytes_per_message_max)
}

/// The entries after `prev_log_index`, through `through`.
pub(crate) fn append_entries(
    shared: &Shared,
    (prev_log_index, through): (LogIndex, LogIndex),
    (leader_commit, round): (LogIndex, u64),
) -> Message {
    let Some(prev_log_term) = shared.log.term_at(prev_log_index) else {
        panic!("RAFT-12: entries would be sent after {prev_log_index}, which is not in the log");
    };
    assert!(
        through <= shared.log.last(),
        "RAFT-12: {through} would be sent, but is not in the log"
    );
    Message::AppendEntries {
        term: shared.term,
        prev_log_index,
        prev_log_term,
        entries: shared.log.slice(prev_log_index, through),
        leader_commit,
        round,
    }
}
