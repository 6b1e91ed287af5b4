//! How long a transfer may be silent before it restarts (MIGRATOR-6).
//!
//! A chunk can have megabytes, so a slow link or disk can need many timer rounds for it. With a fixed timeout
//! it would never arrive, and each restart would add a copy to the links and the log.

use std::collections::BTreeSet;

/// The most rounds that are added to a timeout.
const ROUNDS_MAX: u32 = 63;
/// The number of abandoned pull requests that are remembered.
const ABANDONED_MAX: usize = 1024;

/// The timeouts of all transfers. They grow only when chunks prove slow, so a dead source is still left quickly.
#[derive(Clone, Debug, Default)]
pub(crate) struct Patience {
    /// The further rounds for a pull request.
    pull_rounds: u32,
    /// The further rounds for a chunk that was submitted to the log.
    log_rounds: u32,
    /// The pull requests that timed out since their timeout last grew.
    abandoned: BTreeSet<u64>,
}

fn doubled(rounds: u32) -> u32 {
    (2 * rounds + 1).min(ROUNDS_MAX)
}

impl Patience {
    /// Whether a transfer that was silent for this many full rounds must restart.
    pub(crate) fn is_over(&self, silent_rounds: u32, awaits_log: bool) -> bool {
        silent_rounds > self.pull_rounds && (!awaits_log || silent_rounds > self.log_rounds)
    }

    /// Notes a pull request that has timed out.
    pub(crate) fn abandon(&mut self, question: u64) {
        self.abandoned.insert(question);
        if self.abandoned.len() > ABANDONED_MAX {
            self.abandoned.pop_first();
        }
    }

    /// Notes a chunk that no transfer awaits. If its request timed out, it was slow and not lost.
    pub(crate) fn on_late_chunk(&mut self, question: u64) {
        if self.abandoned.contains(&question) {
            self.pull_rounds = doubled(self.pull_rounds);
            self.abandoned.clear();
        }
    }

    /// Notes that a submitted chunk has timed out. The rsm probably still has it.
    pub(crate) fn on_slow_log(&mut self) {
        self.log_rounds = doubled(self.log_rounds);
    }

    /// Notes that a shard has arrived, and halves the timeouts.
    pub(crate) fn on_arrival(&mut self) {
        self.pull_rounds /= 2;
        self.log_rounds /= 2;
    }
}
