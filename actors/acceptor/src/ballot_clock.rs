//! An acceptor's copy of the leader's log clock. The next leader continues from it.

use std::time::Duration;

use quorate_protocol::LeaderClock;

use crate::messages::Ballot;

/// Follows the clock of the latest ballot that has asked for a vote. It never runs ahead of the original.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BallotClock(Option<(Ballot, LeaderClock)>);

impl BallotClock {
    /// Takes a timestamp of a ballot, or 0 for none. A new ballot starts anew, because its clock may lag the former one.
    pub(crate) fn follow(&mut self, ballot: Ballot, time_ms: u64, now: Duration) {
        self.0.take_if(|(former, _)| *former != ballot);
        if time_ms > 0 {
            self.0.get_or_insert((ballot, LeaderClock::default())).1.keep_time(time_ms, now);
        }
    }

    /// A log time that shortens no time to live among the acceptor's votes.
    pub(crate) fn now_ms(&self, now: Duration) -> Option<u64> {
        self.0.map(|(_, clock)| clock.timestamp_ms(now))
    }
}
