//! The retry schedule of a node's join requests.

/// Maximum number of unanswered requests that a founder sends to check that it is still a member.
const MEMBERSHIP_CHECKS_MAX: u32 = 8;

/// The progress of this node's join requests.
#[derive(Clone, Debug, Default)]
pub(crate) struct JoinRequests {
    /// Whether join requests can stop: this node is a voter, or its membership is confirmed.
    settled: bool,
    attempts: u32,
}

impl JoinRequests {
    /// Counts an attempt. Returns how many retry intervals to wait after it, or `None` if no
    /// request should be sent.
    pub(crate) fn attempt(&mut self, is_joiner: bool) -> Option<u32> {
        if self.settled {
            return None;
        }
        self.attempts += 1;
        if is_joiner {
            return Some(1);
        }
        // If no peer answers, a founder stops checking its membership.
        (self.attempts <= MEMBERSHIP_CHECKS_MAX).then(|| 1 << self.attempts)
    }

    pub(crate) fn attempts(&self) -> u32 {
        self.attempts
    }

    pub(crate) fn settle(&mut self) {
        self.settled = true;
    }
}
