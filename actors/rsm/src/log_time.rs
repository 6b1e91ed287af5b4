//! Tracks log time on this replica, reports it to the engine, and wakes the machine at its
//! deadlines.

use std::time::Duration;

use quorate_protocol::{
    LogClock,
    log::Request as ToEngine,
    planted_bugs::{Bug, is_planted},
};

/// Extra delay before a follower wakes the machine, in case the leader does not.
const SUBSTITUTE_AFTER: Duration = Duration::from_secs(1);
/// While the machine has a deadline, an entry records the time at this interval. A replica that
/// restarts or catches up knows only the time of the last entry.
const RECORDED_EVERY: Duration = Duration::from_secs(1);
/// The interval that applies instead while disk space is low.
const RECORDED_EVERY_IF_FULL: Duration = Duration::from_secs(60);
/// If a new entry's time lags a replica's clock by this much, the replica proposes a correction.
const LAG_MS_MAX: u64 = 250;
/// Delay before waking a machine again whose deadline has already passed.
const PAUSE: Duration = Duration::from_millis(2);

/// Log time between entries. Durations are uptimes of the node.
pub(crate) struct LogTime {
    clock: LogClock,
    /// The engine's clock, while this node leads.
    engine_clock: Option<LogClock>,
}

impl LogTime {
    pub(crate) fn new(now: Duration) -> Self {
        LogTime { clock: LogClock::new(now), engine_clock: None }
    }

    pub(crate) fn now_ms(&self, now: Duration) -> u64 {
        self.clock.now_ms(now)
    }

    /// Advances the clock to the time of the applied state. With `restarts`, that time replaces the
    /// local estimate (RSM-9).
    pub(crate) fn learn(&mut self, ms: u64, restarts: bool, now: Duration) {
        if restarts {
            self.clock = LogClock::new(now);
        }
        self.clock.learn(ms, now);
    }

    /// Resets the engine's clock, because each leader starts its own.
    pub(crate) fn on_leader(&mut self) {
        self.engine_clock = None;
    }

    /// Returns the log time for the leader's engine if its clock lags. The engine then advances the
    /// time by itself.
    pub(crate) fn update_engine(&mut self, applied_ms: u64, now: Duration) -> Option<ToEngine> {
        if self.engine_clock.is_some_and(|clock| clock.now_ms(now) >= applied_ms) {
            return None;
        }
        self.engine_clock.get_or_insert_with(|| LogClock::new(now)).learn(applied_ms, now);
        let extra =
            if is_planted(Bug::LeaderCountsBeforeItsTime) { now.as_millis() as u64 } else { 0 };
        Some(ToEngine::KeepTime { ms: applied_ms + extra })
    }

    /// Whether log time lags this replica's clock, as it does after a leader change.
    pub(crate) fn is_ahead_of(&self, applied_ms: u64, now: Duration) -> bool {
        self.now_ms(now) > applied_ms.saturating_add(LAG_MS_MAX)
    }

    /// How long to wait before proposing an entry for a deadline of the machine.
    pub(crate) fn delay(
        &self,
        deadline_ms: u64,
        is_leader: bool,
        is_full: bool,
        now: Duration,
    ) -> Duration {
        let left = Duration::from_millis(deadline_ms.saturating_sub(self.now_ms(now))) + PAUSE;
        let delay = left.min(if is_full { RECORDED_EVERY_IF_FULL } else { RECORDED_EVERY });
        if is_leader { delay } else { delay + SUBSTITUTE_AFTER }
    }
}
