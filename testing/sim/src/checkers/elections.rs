//! Checks that elections terminate after all faults are healed.
//!
//! Dueling candidates usually stop by chance, long before a client gives up. The check therefore
//! counts campaigns. A removed Paxos node may campaign at each start, before it hears of its removal.
//! Such a campaign counts once a member promises it, because only then can it depose a leader.

use quorate_protocol::log::Index;

use super::violation::{Checked, broken};

/// Maximum number of campaigns in a healed group without a new entry.
const CAMPAIGNS_MAX: u32 = 16;

/// The campaigns of one group.
#[derive(Default)]
pub(super) struct Elections {
    is_healed: bool,
    /// The highest term, or round of a ballot.
    round: u64,
    /// The highest index delivered to any replica.
    handed: Index,
    campaigns: u32,
}

impl Elections {
    pub(super) fn on_healed(&mut self) {
        (self.is_healed, self.campaigns) = (true, 0);
    }

    pub(super) fn on_handed(&mut self, index: Index) {
        if index > self.handed {
            (self.handed, self.campaigns) = (index, 0);
        }
    }

    pub(super) fn on_campaign(&mut self, round: u64) -> Checked {
        self.campaigns += u32::from(round > self.round);
        self.round = self.round.max(round);
        if self.is_healed && self.campaigns > CAMPAIGNS_MAX {
            let text = format!("{} campaigns after healing produced no entry", self.campaigns);
            return broken("elections-end", text);
        }
        Ok(())
    }
}
