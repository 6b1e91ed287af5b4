//! Compacts an idle group's log into a checkpoint, to free memory and disk space.
//!
//! A busy group keeps one generation of the log before its checkpoint, for replicas that lag
//! slightly. After an idle period, every live replica has caught up.

use std::time::Duration;

use quorate_protocol::log::Index;

use super::checkpoints::Checkpoints;

/// A group is idle after this long with few writes.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// Maximum idle delay. The delay doubles after each idle compaction, so that bursty load does not
/// cause a checkpoint per burst. A checkpoint triggered by log size resets it.
const IDLE_AFTER_MAX: Duration = Duration::from_secs(10);
/// An idle group keeps at most `log_bytes_max` divided by this. A group counts as idle if it writes at most
/// a quarter of what it keeps per `IDLE_AFTER_MAX`.
const KEPT_PART: u64 = 16;
/// Its log is also no larger than its state or this. So many small groups keep no more than one large group.
const KEPT_BYTES_MIN: u64 = 256 << 10;

/// State for detecting an idle group.
pub(crate) struct IdleWatch {
    /// The log bytes that an idle group with a large state keeps.
    bytes_max: u64,
    /// The delay until the next check.
    after: Duration,
    /// Log progress at the last check: the index of the latest started checkpoint, and the bytes
    /// since.
    last_progress: (Index, u64),
}

impl IdleWatch {
    pub(crate) fn new(log_bytes_max: u64) -> Self {
        let bytes_max =
            if log_bytes_max == u64::MAX { u64::MAX } else { log_bytes_max / KEPT_PART };
        IdleWatch { bytes_max, after: IDLE_AFTER, last_progress: Default::default() }
    }

    fn kept_bytes(&self, checkpoints: &Checkpoints) -> u64 {
        match self.bytes_max {
            u64::MAX => u64::MAX,
            bytes_max => bytes_max.min(checkpoints.state_bytes().max(KEPT_BYTES_MIN)),
        }
    }

    /// Starts an observation period if the log is large. Returns the period's duration.
    pub(crate) fn observe(&mut self, checkpoints: &Checkpoints) -> Option<Duration> {
        self.last_progress = checkpoints.progress();
        (checkpoints.log_bytes() > self.kept_bytes(checkpoints)).then_some(self.after)
    }

    /// Ends the period. Returns whether the log should be compacted.
    pub(crate) fn conclude(&mut self, checkpoints: &Checkpoints) -> bool {
        let (before, now) = (self.last_progress, checkpoints.progress());
        let periods = (IDLE_AFTER_MAX.as_millis() / self.after.as_millis()) as u64;
        let kept = self.kept_bytes(checkpoints);
        let is_idle = before.0 == now.0 && now.1 <= before.1 + kept / 4 / periods;
        let compacts = is_idle && !checkpoints.is_busy() && checkpoints.log_bytes() > kept;
        if compacts {
            self.after = (self.after * 2).min(IDLE_AFTER_MAX);
        }
        compacts
    }

    /// Whether too much of the log lies after the last checkpoint.
    pub(crate) fn needs_checkpoint(&self, checkpoints: &Checkpoints) -> bool {
        checkpoints.progress().1 > self.kept_bytes(checkpoints) / 2
    }

    /// Resets the delay. Called when the log size triggers a checkpoint.
    pub(crate) fn reset_delay(&mut self) {
        self.after = IDLE_AFTER;
    }
}
