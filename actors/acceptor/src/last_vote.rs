//! The log time that an acceptor has counted since its last vote. A new leader continues from it.

use std::time::Duration;

use crate::messages::{Ballot, Entry};

/// The highest timestamp among the votes of the latest ballot, and the node's uptime at the last of these votes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastVote {
    ballot: Ballot,
    time_ms: u64,
    at: Duration,
}

impl LastVote {
    /// The state after new votes. `None` if the ballot has shown no timestamp: its clock may lag that of a former one.
    pub(crate) fn after(
        former: Option<LastVote>,
        ballot: Ballot,
        entries: &[Entry],
        at: Duration,
    ) -> Option<LastVote> {
        let stamps = entries.iter().filter_map(|(_, value)| Some(value.as_ref()?.time_ms));
        let former = former.filter(|former| former.ballot == ballot).map(|former| former.time_ms);
        let time_ms = stamps.chain(former).max().filter(|time_ms| *time_ms > 0)?;
        Some(LastVote { ballot, time_ms, at })
    }

    /// A log time that shortens no time to live among the votes, because all were sent before the last one.
    pub(crate) fn now_ms(&self, now: Duration) -> u64 {
        self.time_ms.saturating_add(now.saturating_sub(self.at).as_millis() as u64)
    }
}
