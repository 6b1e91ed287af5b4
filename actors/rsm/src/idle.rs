//! An idle group lets its log go: a checkpoint takes its place, in memory and on the disk.
//!
//! A busy group keeps one generation of the log before its checkpoint, for replicas that lag a little. After a quiet
//! while, every live replica has all of it.

use std::time::Duration;

use quorate_protocol::log::Position;
use quorate_runtime::Context;

use crate::{
    actor::{RsmActor, Timer},
    machine::StateMachine,
    saved_state::Checkpoints,
};

/// After so long, in which little has come, a group is idle.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// It waits twice as long after each time, and so long at most: work that comes in bursts must not have a checkpoint
/// written after each. A checkpoint that is due by the length of the log begins anew.
const IDLE_AFTER_MAX: Duration = Duration::from_secs(10);
/// An idle group keeps this part of the log that a working one may keep. In `IDLE_AFTER_MAX` a quarter of that is little.
const KEPT_PART: u64 = 16;

/// What makes a replica look whether its group is idle.
pub(crate) struct IdleWatch {
    /// How long it waits before it looks again.
    after: Duration,
    /// How much had come when it looked last: to the newest checkpoint that was begun, and since.
    seen: (Position, u64),
}

impl Default for IdleWatch {
    fn default() -> Self {
        IdleWatch { after: IDLE_AFTER, seen: Default::default() }
    }
}

impl IdleWatch {
    /// The group works: a checkpoint is due.
    pub(crate) fn works(&mut self) {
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
        let behind = if checkpoints.lets_go { 0 } else { checkpoints.generation_bytes };
        let bytes = checkpoints.bytes_since.saturating_add(behind);
        self.config.log_bytes_max < u64::MAX && bytes > self.idle_bytes_max()
    }

    fn reached(&self) -> (Position, u64) {
        let Checkpoints { saving, last, bytes_since, .. } = &self.checkpoints;
        (saving.as_ref().unwrap_or(last).clone(), *bytes_since)
    }

    /// To be called whenever the log has grown.
    pub(crate) fn look_whether_idle(&mut self, ctx: &mut Context<Self>) {
        if self.is_log_long() && !ctx.timer_is_set(&Timer::Idle) {
            self.idle.seen = self.reached();
            ctx.set_timer(Timer::Idle, self.idle.after);
        }
    }

    pub(crate) fn on_idle_timer(&mut self, ctx: &mut Context<Self>) {
        let (before, now) = (&self.idle.seen, self.reached());
        let parts = (IDLE_AFTER_MAX.as_millis() / self.idle.after.as_millis()) as u64;
        let little = self.idle_bytes_max() / 4 / parts;
        // If requests wait, the quiet means trouble, and the whole log may be needed. A replica that fetches a
        // checkpoint needs the log too, or it would have to fetch the next one.
        let is_useless = self.waiting() == 0 && !self.checkpoints.is_fetched;
        let is_idle = is_useless && before.0 == now.0 && now.1 <= before.1 + little;
        if is_idle && self.checkpoints.saving.is_none() && self.is_log_long() {
            if self.checkpoints.bytes_since > self.idle_bytes_max() / 2 {
                self.checkpoint_if(true, ctx);
            } else {
                self.let_log_go(ctx);
            }
            self.checkpoints.lets_go = true;
            self.idle.after = (self.idle.after * 2).min(IDLE_AFTER_MAX);
        }
        self.look_whether_idle(ctx);
    }
}
