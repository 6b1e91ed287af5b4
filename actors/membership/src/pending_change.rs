//! A change of members that an operator waits for.

use quorate_protocol::{Change, ChangeError, Configuration};

use crate::{messages::ChangeOutcome, peers::Peers};

/// Maximum number of attempts before a change's outcome is reported as unknown.
const CHANGE_TRIES_MAX: u32 = 60;

/// A change that was sent to the members, and the address of its operator.
#[derive(Clone, Debug)]
pub(crate) struct PendingChange<O> {
    change: Change,
    operator: O,
    tries: u32,
}

impl<O> PendingChange<O> {
    pub(crate) fn new(change: Change, operator: O) -> Self {
        PendingChange { change, operator, tries: 1 }
    }

    /// Counts another attempt and returns the change to send, unless the attempts are used up.
    pub(crate) fn retry(&mut self) -> Option<&Change> {
        if self.tries >= CHANGE_TRIES_MAX {
            return None;
        }
        self.tries += 1;
        Some(&self.change)
    }

    /// Returns the outcome, once there is one. `is_gone` means that this node has left the group.
    pub(crate) fn outcome(
        &self,
        now: &Configuration,
        peers: &Peers,
        is_gone: bool,
    ) -> Option<ChangeOutcome> {
        match now.after(&self.change) {
            // A joint configuration means that the change is still in progress.
            _ if now.is_joint() => None,
            // MEMBERSHIP-3. The operator may shut the machine down as soon as the reply
            // arrives.
            Err(ChangeError::AlreadySo) if peers.awaits_removal_notice(&self.change, now) => None,
            Err(ChangeError::AlreadySo) => Some(ChangeOutcome::Done(now.clone())),
            Err(ChangeError::Impossible(why)) => Some(ChangeOutcome::Refused(why.into())),
            Ok(_) => is_gone.then_some(ChangeOutcome::Unknown),
        }
    }

    pub(crate) fn into_operator(self) -> O {
        self.operator
    }
}
