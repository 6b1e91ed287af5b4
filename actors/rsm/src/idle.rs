//! Compacts an idle group's log into a checkpoint, to free memory and disk space.
//!
//! A busy group keeps one generation of the log before its checkpoint, for replicas that lag
//! slightly. After an idle period, every live replica has caught up.

use std::time::Duration;

use quorate_protocol::log::Position;
use quorate_runtime::Context;

use crate::{
    actor::{RsmActor, Timer},
    machine::StateMachine,
    saved_state::Checkpoints,
};

/// A group is idle after this long with few writes.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// Maximum idle delay. The delay doubles after each idle compaction, so that bursty load does not
/// cause a checkpoint per burst. A checkpoint triggered by log size resets it.
const IDLE_AFTER_MAX: Duration = Duration::from_secs(10);
/// An idle group keeps `log_bytes_max` divided by this. A group counts as idle if it writes at most
/// a quarter of that amount per `IDLE_AFTER_MAX`.
const KEPT_PART: u64 = 16;

/// State for detecting an idle group.
pub(crate) struct IdleWatch {
    /// The delay until the next check.
    after: Duration,
    /// Log progress at the last check: the position of the latest started checkpoint, and the bytes
    /// since.
    last_progress: (Position, u64),
}

impl Default for IdleWatch {
    fn default() -> Self {
        IdleWatch { after: IDLE_AFTER, last_progress: Default::default() }
    }
}

impl IdleWatch {
    /// Resets the delay. Called when the log size triggers a checkpoint.
    pub(crate) fn reset_delay(&mut self) {
        self.after = IDLE_AFTER;
    }
}

impl<M: StateMachine> RsmActor<M> {
    /// Bytes of log that an idle group keeps.
    fn idle_bytes_max(&self) -> u64 {
        self.config.log_bytes_max / KEPT_PART
    }

    fn is_log_long(&self) -> bool {
        let checkpoints = &self.checkpoints;
        let behind = if checkpoints.discards_log { 0 } else { checkpoints.generation_bytes };
        let bytes = checkpoints.bytes_since.saturating_add(behind);
        self.config.log_bytes_max < u64::MAX && bytes > self.idle_bytes_max()
    }

    fn reached(&self) -> (Position, u64) {
        let Checkpoints { saving, last, bytes_since, .. } = &self.checkpoints;
        (saving.as_ref().unwrap_or(last).clone(), *bytes_since)
    }

    /// Sets the idle timer if the log is long. Call this whenever the log grows.
    pub(crate) fn arm_idle_timer(&mut self, ctx: &mut Context<Self>) {
        if self.is_log_long() && !ctx.timer_is_set(&Timer::Idle) {
            self.idle.last_progress = self.reached();
            ctx.set_timer(Timer::Idle, self.idle.after);
        }
    }

    pub(crate) fn on_idle_timer(&mut self, ctx: &mut Context<Self>) {
        let (before, now) = (&self.idle.last_progress, self.reached());
        let parts = (IDLE_AFTER_MAX.as_millis() / self.idle.after.as_millis()) as u64;
        let little = self.idle_bytes_max() / 4 / parts;
        // With pending requests, a quiet log indicates a fault, and the whole log may be needed. A
        // replica that is fetching a checkpoint also needs the log, or it would have to fetch the
        // next one.
        let is_useless = self.waiting() == 0 && !self.checkpoints.is_fetched;
        let is_idle = is_useless && before.0 == now.0 && now.1 <= before.1 + little;
        if is_idle && self.checkpoints.saving.is_none() && self.is_log_long() {
            if self.checkpoints.bytes_since > self.idle_bytes_max() / 2 {
                self.checkpoint_if(true, ctx);
            } else {
                self.discard_log(ctx);
            }
            self.checkpoints.discards_log = true;
            self.idle.after = (self.idle.after * 2).min(IDLE_AFTER_MAX);
        }
        self.arm_idle_timer(ctx);
    }
}
