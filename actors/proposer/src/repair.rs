//! When to campaign for a slot that is chosen and that no learner knows.
//!
//! Every learner misses such a slot, and says so again and again. If each notice began a campaign, the proposers would
//! depose each other for ever wherever the votes take longer to travel than the notices do to repeat.

use quorate_acceptor::{Ballot, Slot};

/// How often the time for another proposer's ballot is doubled at most.
const DOUBLED_MAX: u32 = 6;

/// The back-off between campaigns for one missing slot, counted in notices of the learner.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RepairBackoff {
    slot: Slot,
    campaigns: u32,
    /// The ballot that is at work, and the notices that have come since it began.
    ballot: Ballot,
    notices: u32,
}

impl RepairBackoff {
    pub(crate) fn new(slot: Slot) -> Self {
        RepairBackoff { slot, campaigns: 0, ballot: Ballot::NONE, notices: 0 }
    }

    /// The slot is still missing while another proposer has this ballot. True if that one has had its time.
    pub(crate) fn on_notice(&mut self, slot: Slot, ballot: Ballot) -> bool {
        if slot != self.slot {
            *self = RepairBackoff::new(slot);
        }
        if ballot != self.ballot {
            (self.ballot, self.notices) = (ballot, 0);
        }
        self.notices += 1;
        let is_over = self.notices >= 1 << self.campaigns.min(DOUBLED_MAX);
        self.campaigns += u32::from(is_over);
        is_over
    }
}
