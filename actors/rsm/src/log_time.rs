//! Tracks log time on this replica, reports it to the engine, and wakes the machine at its
//! deadlines.

use std::time::Duration;

use quorate_protocol::{
    LogClock,
    log::Request as ToEngine,
    planted_bugs::{Bug, is_planted},
};
use quorate_runtime::Context;

use crate::{
    actor::{RsmActor, Timer},
    core::Replica,
    machine::StateMachine,
};

/// Extra delay before a follower wakes the machine, in case the leader does not.
const SUBSTITUTE_AFTER: Duration = Duration::from_secs(1);
/// If the deadline is further away than this, the machine is woken halfway. A leader change loses
/// the time elapsed since the last entry.
const HALVED_FROM: Duration = Duration::from_secs(10);
/// Delay before waking a machine again whose deadline has already passed.
const PAUSE: Duration = Duration::from_millis(2);

/// Log time between entries. Durations are uptimes of the node.
pub(crate) struct LogTime {
    clock: LogClock,
    /// The engine's clock, while this node leads.
    engine_clock: Option<LogClock>,
    /// The machine's deadline has passed, so a batch is needed even if it is empty.
    needs_entry: bool,
}

impl LogTime {
    pub(crate) fn new(now: Duration) -> Self {
        LogTime { clock: LogClock::new(now), engine_clock: None, needs_entry: false }
    }

    pub(crate) fn now_ms(&self, now: Duration) -> u64 {
        self.clock.now_ms(now)
    }

    /// Advances the clock to the time of the applied state. A new time from the leader replaces the
    /// local estimate.
    pub(crate) fn learn(&mut self, ms: u64, is_from_leader: bool, now: Duration) {
        if is_from_leader {
            self.clock = LogClock::new(now);
        }
        self.clock.learn(ms, now);
    }

    /// Resets the engine's clock, because each leader starts its own.
    pub(crate) fn on_leader(&mut self) {
        self.engine_clock = None;
    }

    pub(crate) fn needs_entry(&self) -> bool {
        self.needs_entry
    }

    pub(crate) fn set_needs_entry(&mut self, needs_entry: bool) {
        self.needs_entry = needs_entry;
    }
}

impl<M: StateMachine> RsmActor<M> {
    /// Reports the log time to the engine if this node is the leader. The engine then advances it
    /// by itself.
    pub(crate) fn keep_time(&mut self, ctx: &Context<Self>) {
        if self.level().is_first() || self.leader != Some(self.node) {
            self.time.engine_clock = None;
            return;
        }
        let (now, time_ms) = (ctx.uptime(), self.replica.as_ref().map_or(0, Replica::time_ms));
        if self.time.engine_clock.is_none_or(|clock| clock.now_ms(now) < time_ms) {
            self.time.engine_clock.get_or_insert_with(|| LogClock::new(now)).learn(time_ms, now);
            let extra = match is_planted(Bug::LeaderCountsBeforeItsTime) {
                true => now.as_millis() as u64,
                false => 0,
            };
            let ms = time_ms + extra;
            self.wiring.proposals.send(ctx.name(), ToEngine::KeepTime { ms });
        }
    }

    /// Schedules a log entry for the machine's next deadline, in case no client writes by then.
    pub(crate) fn wake_when_due(&mut self, ctx: &mut Context<Self>) {
        let due = self.machine().and_then(M::due).filter(|_| !self.level().is_first());
        let Some(due) = due else { return ctx.cancel_timer(&Timer::Due) };
        let left = due.saturating_sub(self.time.now_ms(ctx.uptime()));
        let left = match Duration::from_millis(left) {
            left if left > HALVED_FROM => left / 2,
            left => left + PAUSE,
        };
        let leads = self.leader == Some(self.node);
        ctx.set_timer(Timer::Due, if leads { left } else { left + SUBSTITUTE_AFTER });
    }
}
