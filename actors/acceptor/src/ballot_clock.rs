//! An acceptor's copy of the leader's log clock. The next leader continues from it.

use std::time::Duration;

use quorate_protocol::LeaderClock;

use crate::messages::Ballot;

/// A copy of the clock of the last leader that asked for a vote. The copy never runs ahead of the
/// original.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BallotClock(Option<(Ballot, LeaderClock)>);

impl BallotClock {
    /// Records a timestamp from the leader of `ballot`; 0 means none. A new ballot resets the copy,
    /// because its leader's clock may lag the former one.
    pub(crate) fn follow(&mut self, ballot: Ballot, time_ms: u64, now: Duration) {
        self.0.take_if(|(former, _)| *former != ballot);
        if time_ms > 0 {
            self.0.get_or_insert((ballot, LeaderClock::default())).1.keep_time(time_ms, now);
        }
    }

    /// Returns the log time. A leader that continues from it expires no key early.
    pub(crate) fn now_ms(&self, now: Duration) -> Option<u64> {
        self.0.map(|(_, clock)| clock.timestamp_ms(now))
    }
}
