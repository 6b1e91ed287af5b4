//! The ballots that a proposer has seen, and the next one that it may use (PROPOSER-1).

use std::time::Duration;

use quorate_acceptor::Ballot;
use quorate_protocol::{
    Member, election_backoff,
    planted_bugs::{Bug, is_planted},
};

/// The highest ballot, and the count of ballots that produced no leader.
#[derive(Clone, Debug)]
pub(crate) struct Ballots {
    /// The highest ballot seen. Requests are forwarded to its proposer.
    highest: Ballot,
    /// Whether the local acceptor has reported its promise. No ballot that this proposer used
    /// before a restart exceeds that promise.
    promised_known: bool,
    /// The number of ballots seen, including this proposer's, since a leader was last known.
    failed_ballots: u32,
}

impl Ballots {
    pub(crate) fn new() -> Self {
        Ballots { highest: Ballot::NONE, promised_known: false, failed_ballots: 0 }
    }

    pub(crate) fn highest(&self) -> Ballot {
        self.highest
    }

    pub(crate) fn knows_local_promise(&self) -> bool {
        self.promised_known
    }

    /// Records that the local acceptor has reported its promise.
    pub(crate) fn on_local_promise(&mut self) {
        self.promised_known = true;
    }

    /// Records a ballot, and returns whether it exceeds all earlier ones.
    pub(crate) fn observe(&mut self, ballot: Ballot) -> bool {
        let is_higher = ballot > self.highest;
        if is_higher {
            self.highest = ballot;
            self.failed_ballots += 1;
        }
        is_higher
    }

    /// Begins a ballot of `me` above all earlier ones.
    pub(crate) fn begin(&mut self, me: Member) -> Ballot {
        assert!(
            self.promised_known,
            "PROPOSER-1: a ballot begins before the local promise is known"
        );
        let is_ours = self.highest.proposer == Some(me);
        let step = u64::from(!(is_ours && is_planted(Bug::BallotReused)));
        let ballot = Ballot::new(self.highest.round + step, me);
        // A faulty peer can break this assertion by using the maximum round number.
        debug_assert!(
            ballot > self.highest || is_planted(Bug::BallotReused),
            "PROPOSER-1: {ballot} begins after {}",
            self.highest
        );
        self.highest = ballot;
        self.failed_ballots += 1;
        self.highest
    }

    /// Records that some node leads, which ends the backoff.
    pub(crate) fn on_leader_known(&mut self) {
        self.failed_ballots = 0;
    }

    /// Returns `timeout`, extended for the ballots that produced no leader.
    pub(crate) fn backoff(&self, timeout: Duration) -> Duration {
        election_backoff(timeout, self.failed_ballots.into())
    }
}
