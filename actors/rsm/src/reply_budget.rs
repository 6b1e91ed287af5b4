//! Bounds the replies that one step builds (RSM-11). Nobody can foresee their size, so they are counted.

use crate::machine::{Policy, ReplicatedMachine};

/// The bytes of replies after which commands are put off. Since it decides which commands of an entry take effect, a new value needs a new feature level.
pub const REPLY_BYTES_MAX: usize = 8 << 20;

/// The bytes of the replies so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplyBudget(usize);

impl ReplyBudget {
    /// Whether a command has to come again in a later step.
    pub(crate) fn puts_off<M: ReplicatedMachine>(&self, command: &M::Command) -> bool {
        self.0 > REPLY_BYTES_MAX && M::Policy::reply_weigher(command).is_some()
    }

    /// Counts a reply with the weigher of its command.
    pub(crate) fn count<R>(&mut self, weigher: Option<fn(&R) -> usize>, reply: &R) {
        self.0 += weigher.map_or(0, |weigh| weigh(reply));
    }
}
