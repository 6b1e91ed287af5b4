//! How much work may be in flight. The window follows the delay of the admitted work, as in FAST TCP.

use std::time::Duration;

/// The delay that admitted work may add by queueing.
const QUEUE_DELAY: Duration = Duration::from_millis(50);
/// A longer delay is never taken for that of an empty queue.
const BASE_DELAY_MAX: Duration = Duration::from_millis(500);
/// The cost that each round adds. So windows that share a bottleneck become equal, and none closes.
const STEP: u64 = 8 << 10;
/// A smaller window saves little delay, and makes poor batches.
const SMALL_SIZE: u64 = 8 * STEP;

/// The admitted work of one lane, in units of cost.
#[derive(Debug)]
pub(super) struct Window {
    size: u64,
    /// The delay of an empty queue.
    base: Option<Duration>,
    /// The mean delay of the last round.
    last_delay: Duration,
    /// The number of the present period, and when it began.
    period: (u64, Duration),
    /// The cost in flight that was admitted in this period, and in the one before. Older work is *overdue* and does not
    /// count: it waits for something else, such as a lock or a dead node.
    in_flight: [u64; 2],
    round: Round,
    /// Whether a replica has lagged in this period.
    is_held: bool,
}

/// What has happened since the size last changed.
#[derive(Debug, Default)]
struct Round {
    ended: u64,
    delay_sum: Duration,
    delays: u32,
    was_full: bool,
}

impl Default for Window {
    fn default() -> Window {
        let (base, last_delay, period, in_flight, round, is_held) = Default::default();
        Window { size: 2 * SMALL_SIZE, base, last_delay, period, in_flight, round, is_held }
    }
}

impl Window {
    pub(super) fn has_room(&self) -> bool {
        self.in_flight[0] + self.in_flight[1] < self.size
    }

    /// Counts admitted work. Returns its period.
    pub(super) fn begin(&mut self, cost: u64) -> u64 {
        self.in_flight[0] += cost;
        self.round.was_full |= !self.has_room();
        self.period.0
    }

    /// Notes the end of work, and its delay if that was measured. Returns whether it was overdue.
    pub(super) fn end(&mut self, cost: u64, period: u64, delay: Option<Duration>) -> bool {
        let counted = self.in_flight.get_mut((self.period.0 - period) as usize);
        let is_overdue = counted.map(|sum| *sum -= cost).is_none();
        self.round.ended += cost;
        if let Some(delay) = delay {
            self.base.get_or_insert(delay.min(BASE_DELAY_MAX));
            self.round.delay_sum += delay;
            self.round.delays += 1;
        }
        if self.round.ended >= self.size {
            self.adapt();
        }
        is_overdue
    }

    /// Slows down for a replica that lags. The delays at the other replicas do not show that.
    pub(super) fn on_lag(&mut self) {
        self.halve();
        self.is_held = true;
    }

    /// Ends the periods that are over.
    pub(super) fn on_time(&mut self, now: Duration) {
        let length = 2 * self.target();
        let passed = now.saturating_sub(self.period.1);
        if passed < length {
            return;
        }
        let periods = if passed < 2 * length { 1 } else { 2 };
        let before = std::mem::take(&mut self.in_flight);
        self.in_flight[1] = if periods == 1 { before[0] } else { 0 };
        self.period = (self.period.0 + periods, now);
        if self.round.ended == 0 && before[0] + before[1] > self.in_flight[1] {
            // Nothing ends, so more work would only pile up.
            self.halve();
        }
        self.adapt();
        self.is_held = false;
    }

    /// The time after which all work is overdue.
    pub(super) fn overdue_after(&self) -> Duration {
        4 * self.target()
    }

    fn halve(&mut self) {
        self.size = self.size / 2 + STEP;
    }

    fn target(&self) -> Duration {
        self.base.unwrap_or_default() + QUEUE_DELAY
    }

    fn adapt(&mut self) {
        let Round { delay_sum, delays, was_full, .. } = std::mem::take(&mut self.round);
        self.round.was_full = !self.has_room();
        let Some(delay) = delay_sum.checked_div(delays).filter(|_| !self.is_held) else { return };
        let ratio = self.target().as_secs_f64() / delay.as_secs_f64();
        if ratio < 1.0 || was_full {
            self.size = (self.size as f64 * ((1.0 + ratio) / 2.0).min(2.0)) as u64 + STEP;
        }
        let has_stayed = delay >= std::mem::replace(&mut self.last_delay, delay) * 7 / 8;
        let base = match ratio < 1.0 && self.size < SMALL_SIZE && has_stayed {
            // The delay has stayed although the window is nearly closed: the leader has moved away, or a disk has become
            // slower. It may also be the queue of other windows, so the target rises in small steps.
            true => self.base.unwrap_or_default() + QUEUE_DELAY / 4,
            false => self.base.map_or(delay, |base| base.min(delay)),
        };
        self.base = Some(base.min(BASE_DELAY_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fills windows that share a server, for some rounds. Each has its own base delay in milliseconds, and a byte takes 100 ns.
    /// Returns the time of the last round's queue in milliseconds.
    fn saturate(windows: &mut [(Window, u64)], rounds: usize) -> u128 {
        let mut queue = Duration::ZERO;
        for _ in 0..rounds {
            queue = Duration::from_nanos(100 * windows.iter().map(|it| it.0.size).sum::<u64>());
            for (window, base_ms) in &mut *windows {
                let (cost, base) = (window.size, Duration::from_millis(*base_ms));
                window.base.get_or_insert(base);
                let period = window.begin(cost);
                window.end(cost, period, Some(base + queue));
            }
        }
        queue.as_millis()
    }

    #[test]
    fn windows_keep_a_shared_queue_short_and_a_wide_one_starves_none() {
        let windows = &mut [1, 3, 20].map(|base_ms| (Window::default(), base_ms));
        windows[0].0.size *= 100;
        let queue = saturate(windows, 500);
        assert!((50..70).contains(&queue), "{queue} ms");
        let sizes = windows.each_ref().map(|(window, _)| window.size);
        assert!(sizes.iter().all(|size| (SMALL_SIZE..8 * SMALL_SIZE).contains(size)), "{sizes:?}");
    }

    #[test]
    fn window_opens_again_after_its_server_has_moved_away() {
        let windows = &mut [(Window::default(), 1)];
        saturate(windows, 50);
        windows[0].1 = 200;
        assert!((12..30).contains(&saturate(windows, 100)));
    }

    #[test]
    fn window_grows_only_while_it_is_full() {
        let mut window = Window::default();
        for _ in 0..1000 {
            let period = window.begin(STEP);
            window.end(STEP, period, Some(Duration::from_millis(1)));
        }
        assert_eq!(window.size, 2 * SMALL_SIZE);
    }

    #[test]
    fn lagging_replica_halves_the_window_until_the_next_period() {
        let mut window = Window::default();
        window.on_lag();
        let sizes = [0, 3].map(|delays| {
            window.on_time(QUEUE_DELAY * delays);
            let (cost, base) = (window.size, Duration::from_millis(1));
            let period = window.begin(cost);
            window.end(cost, period, Some(base));
            window.size
        });
        assert!(sizes[0] == 2 * SMALL_SIZE / 2 + STEP && sizes[1] > 2 * SMALL_SIZE, "{sizes:?}");
    }

    #[test]
    fn overdue_work_leaves_the_window_and_halves_it() {
        let mut window = Window::default();
        let period = window.begin(2 * SMALL_SIZE);
        let has_room = [1, 2, 4].map(|delays| {
            window.on_time(QUEUE_DELAY * delays);
            window.has_room()
        });
        assert_eq!((has_room, window.size), ([false, false, true], 2 * SMALL_SIZE / 2 + STEP));
        assert!(window.end(2 * SMALL_SIZE, period, None));
    }
}
