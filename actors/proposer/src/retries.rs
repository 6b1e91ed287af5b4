//! A follower's retries: when it gives up on the leader, and which voter it asks to campaign.

use quorate_protocol::NodeId;

/// The retry counters of a proposer that does not lead.
#[derive(Clone, Debug, Default)]
pub(crate) struct Retries {
    /// The number of retries to the leader without progress.
    attempts: u32,
    /// The number of requests to campaign sent so far. Used to rotate through the voters.
    appeals: usize,
    /// The number of the latest retries that no other voter has answered.
    pub(crate) unheard: u32,
}

impl Retries {
    /// Counts a retry, and returns the number of retries without progress.
    pub(crate) fn next_attempt(&mut self) -> u32 {
        self.attempts = self.attempts.saturating_add(1);
        self.attempts
    }

    /// Restarts the count, because the leader has made progress or has changed.
    pub(crate) fn reset(&mut self) {
        (self.attempts, self.unheard) = (0, 0);
    }

    /// Uses up all retries, so the next one becomes a campaign.
    pub(crate) fn exhaust(&mut self) {
        (self.attempts, self.unheard) = (u32::MAX, 0);
    }

    /// Whether a whole retry has passed without an answer from any voter.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.unheard > 1
    }

    /// Whether the leader was given up on.
    pub(crate) fn are_exhausted(&self) -> bool {
        self.attempts == u32::MAX
    }

    /// Returns the next of `voters` to ask for a campaign.
    pub(crate) fn next_appeal(&mut self, voters: &[NodeId]) -> Option<NodeId> {
        if voters.is_empty() {
            return None;
        }
        self.appeals = self.appeals.wrapping_add(1);
        Some(voters[self.appeals % voters.len()])
    }
}
