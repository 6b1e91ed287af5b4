//! Decides whether a sequencer's entry waits for the clients that its reports answer.
//!
//! Their next operations would miss it by a moment, and take a third round. Clients that pause make the wait fail, and each
//! failure makes it rarer.

use std::time::Duration;

/// A timer cannot end a shorter wait in time.
const WAIT_MIN: Duration = Duration::from_millis(2);
/// The longest time without a wait, after many have failed.
const REST_MAX: Duration = Duration::from_secs(1);

/// All sizes are the bytes of the operations that have come through this replica.
#[derive(Default)]
pub(super) struct Linger {
    /// Those that are held, in the log, reserved, and running. The next reports answer the last ones.
    stages: [usize; 4],
    dispatched_at: Duration,
    /// What is still expected, during a wait.
    missing: usize,
    /// The time without a wait after the last failure, and its end.
    rest: (Duration, Duration),
}

impl Linger {
    pub(super) fn on_arrival(&mut self, bytes: usize) {
        self.stages[0] += bytes;
        if (1..=bytes).contains(&self.missing) {
            self.rest.0 = self.rest.0 * 3 / 4;
        }
        self.missing = self.missing.saturating_sub(bytes);
    }

    pub(super) fn on_departure(&mut self) {
        self.stages[1] += std::mem::take(&mut self.stages[0]);
        self.missing = 0;
    }

    pub(super) fn on_dispatch(&mut self, now: Duration) {
        let [held, logged, reserved, _] = self.stages;
        (self.stages, self.dispatched_at) = ([held, 0, logged, reserved], now);
    }

    /// Begins a wait, once for the last dispatch. Returns its longest time, which is about a round.
    pub(super) fn begin(&mut self, now: Duration) -> Option<Duration> {
        // The slowest clients are not worth the wait, and the next operations may be smaller.
        let expected = std::mem::take(&mut self.stages[3]) * 3 / 4;
        let longest = 2 * now.saturating_sub(self.dispatched_at);
        (expected > 0 && longest >= WAIT_MIN && now >= self.rest.1).then(|| {
            self.missing = expected;
            longest
        })
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.missing > 0
    }

    pub(super) fn give_up(&mut self, now: Duration) {
        if std::mem::take(&mut self.missing) > 0 {
            let rest = (2 * self.rest.0).clamp(WAIT_MIN, REST_MAX);
            self.rest = (rest, now + rest);
        }
    }
}
