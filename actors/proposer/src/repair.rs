//! Decides when to campaign for a chosen slot that no learner knows.
//!
//! Every learner repeatedly reports such a slot as missing. If each notice started a campaign, the
//! proposers would depose each other forever whenever votes take longer to arrive than the notice
//! interval.

use quorate_acceptor::{Ballot, Slot};

/// Maximum number of times that the wait for another proposer's ballot doubles.
const DOUBLED_MAX: u32 = 6;

/// The back-off between campaigns for one missing slot, counted in notices of the learner.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RepairBackoff {
    slot: Slot,
    campaigns: u32,
    /// The active ballot. `notices` counts the notices received since it began.
    ballot: Ballot,
    notices: u32,
    /// Whether its campaign has made progress since the last notice.
    has_progressed: bool,
}

impl RepairBackoff {
    pub(crate) fn new(slot: Slot) -> Self {
        RepairBackoff {
            slot,
            campaigns: 0,
            ballot: Ballot::NONE,
            notices: 0,
            has_progressed: false,
        }
    }

    /// Records that the active ballot's campaign has made progress, which restarts the count.
    pub(crate) fn on_progress(&mut self) {
        self.has_progressed = true;
    }

    /// Records that `slot` is still missing under another proposer's `ballot`. Returns `true` if
    /// the backoff has expired.
    pub(crate) fn on_notice(&mut self, slot: Slot, ballot: Ballot) -> bool {
        let has_progressed = std::mem::take(&mut self.has_progressed);
        if slot != self.slot {
            *self = RepairBackoff::new(slot);
        }
        if ballot != self.ballot {
            (self.ballot, self.notices) = (ballot, 0);
        }
        self.notices = if has_progressed { 0 } else { self.notices + 1 };
        let is_over = self.notices >= 1 << self.campaigns.min(DOUBLED_MAX);
        self.campaigns += u32::from(is_over);
        is_over
    }
}
