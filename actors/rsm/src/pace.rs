//! Slows a group's writes to the pace of its slowest replica with values on disk.
//!
//! Such a replica frees memory only by checkpoints, and it has to apply all that the group commits. So it announces its
//! pace in its batches. A pace is no replicated state: it only delays proposals, and lapses unless it is repeated.

use std::{collections::BTreeMap, time::Duration};

use quorate_protocol::NodeId;

/// Below this pace, many writes miss their deadlines. A replica asks for less only if it is far behind.
pub(crate) const PACE_MIN: u64 = 1 << 20;
/// The pace of a replica whose memory is full. All commands wait.
pub(crate) const HALT: u64 = 0;
/// The announcement that ends a pace.
const UNLIMITED: u64 = u64::MAX;
const REPEATED_AFTER: Duration = Duration::from_millis(100);
/// While a large command waits, the log may be silent. Only the retry timer repeats a pace then, once a second.
const LAPSES_AFTER: Duration = Duration::from_secs(2);
/// A halt has to outlast an election.
const HALT_LAPSES_AFTER: Duration = Duration::from_secs(5);
/// A halt that lasts longer refuses commands, since they would pile up, and end with an unknown outcome.
const HALT_REFUSES_AFTER: Duration = Duration::from_secs(8);
/// A batch has the bytes of at most this time. One larger command causes no longer pause for small ones.
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// Larger commands would exceed the lowest pace with such pauses. So they wait for the whole time of those before them.
const LARGE_BYTES: usize = 128 << 10;
/// They are refused after this time, which leaves the commands behind them enough of their deadline.
const WAIT_MAX: Duration = Duration::from_millis(1200);

/// The progress of a replica that catches up is judged over this time, which spans several of its checkpoints.
const PERIOD: Duration = Duration::from_secs(5);

/// The paces of a group's replicas, in bytes a second, as one of them knows them.
#[derive(Default)]
pub(crate) struct Pace {
    own: Option<u64>,
    /// When the own pace was last announced, unless its end was too.
    announced_at: Option<Duration>,
    /// The pace of each node, and when it lapses.
    learned: BTreeMap<NodeId, (u64, Duration)>,
    paused_until: Duration,
    /// When the present halt began.
    halted_at: Option<Duration>,
    /// When the pace will have allowed all proposed bytes.
    paid_at: Duration,
}

impl Pace {
    pub(crate) fn set_own(&mut self, bytes_per_s: Option<u64>) {
        self.own = bytes_per_s;
    }

    /// Returns the announcement that is due.
    pub(crate) fn news(&self, now: Duration) -> Option<u64> {
        match self.own {
            Some(_) if self.announced_at.is_some_and(|at| now < at + REPEATED_AFTER) => None,
            Some(own) => Some(own),
            None => self.announced_at.map(|_| UNLIMITED),
        }
    }

    /// Notes an own batch with requests of this size, and whether it has the announcement.
    pub(crate) fn on_proposed(&mut self, bytes: usize, has_news: bool, now: Duration) {
        if has_news {
            self.announced_at = self.own.map(|_| now);
        }
        if let Some(pace) = self.slowest(now) {
            let pause = Duration::from_micros(bytes as u64 * 1_000_000 / pace.max(1));
            self.paused_until = (self.paused_until.max(now) + pause).min(now + PAUSE_MAX);
            self.paid_at = self.paid_at.max(now) + pause;
        } else {
            self.paid_at = now;
        }
    }

    /// Notes the announcement in a batch that was applied.
    pub(crate) fn learn(&mut self, node: NodeId, pace: u64, now: Duration) {
        self.watch_halt(now);
        match pace {
            UNLIMITED => self.learned.remove(&node),
            HALT => self.learned.insert(node, (pace, now + HALT_LAPSES_AFTER)),
            _ => self.learned.insert(node, (pace, now + LAPSES_AFTER)),
        };
    }

    /// Notes whether a halt has begun or ended.
    pub(crate) fn watch_halt(&mut self, now: Duration) {
        self.halted_at = (self.slowest(now) == Some(HALT)).then(|| self.halted_at.unwrap_or(now));
    }

    /// The time before which a request of this size is not proposed. Ask again then.
    pub(crate) fn paused_until(&self, bytes: usize, now: Duration) -> Duration {
        match self.slowest(now) {
            None => Duration::ZERO,
            // The pace may end earlier.
            Some(HALT) => now + REPEATED_AFTER,
            Some(_) if bytes > LARGE_BYTES => self.paid_at.min(now + REPEATED_AFTER),
            Some(_) => self.paused_until,
        }
    }

    /// Whether a request of this size, which arrived at `since`, meets a long halt or has waited too long for a large one.
    pub(crate) fn refuses(&self, bytes: usize, since: Duration, now: Duration) -> bool {
        self.halted_at.is_some_and(|at| now >= at + HALT_REFUSES_AFTER)
            || bytes > LARGE_BYTES
                && now >= since + WAIT_MAX
                && (self.is_in_debt(now) || self.halted_at.is_some())
    }

    fn is_in_debt(&self, now: Duration) -> bool {
        self.paid_at > self.paused_until.max(now) && self.slowest(now).is_some()
    }

    /// The bytes that the next batch may have.
    pub(crate) fn batch_bytes_max(&self, now: Duration) -> usize {
        let of = |pace: u64| (pace as f64 * PAUSE_MAX.as_secs_f64()) as usize;
        self.slowest(now).map_or(usize::MAX, of)
    }

    /// Whether commands that can wait are refused. They would hold up the others, or fill the memory of a replica that is
    /// far behind.
    pub(crate) fn is_critical(&self, now: Duration) -> bool {
        self.is_in_debt(now) || self.slowest(now).is_some_and(|pace| pace < PACE_MIN)
    }

    /// Whether another replica is far behind with its checkpoint, or waits for a third that catches up.
    pub(crate) fn is_critical_elsewhere(&self, now: Duration) -> bool {
        self.learned.values().any(|(pace, lapses_at)| *pace < PACE_MIN && now < *lapses_at)
    }

    fn slowest(&self, now: Duration) -> Option<u64> {
        let valid = self.learned.values().filter(|(_, lapses_at)| now < *lapses_at);
        valid.map(|(pace, _)| *pace).chain(self.own).min()
    }
}

/// Finds a pace at which a replica that is behind gains on its group.
#[derive(Default)]
pub(crate) struct CatchUpPace {
    pace: Option<u64>,
    /// The start of the period, with the lag and the written bytes then.
    start: Option<(Duration, u64, u64)>,
}

impl CatchUpPace {
    /// Notes the bytes by which a replica lags, if any does, and all bytes that the group has written.
    pub(crate) fn observe(&mut self, lag: Option<u64>, written: u64, now: Duration) {
        let Some(lag) = lag else {
            *self = CatchUpPace::default();
            return;
        };
        let (since, former_lag, before) = *self.start.get_or_insert((now, lag, written));
        if now < since + PERIOD {
            return;
        }
        let (gained, new) = (former_lag.saturating_sub(lag), written - before);
        if gained < new / 4 {
            let rate = new / (now - since).as_secs();
            self.pace = Some((rate.min(self.pace.unwrap_or(rate)) / 2).max(PACE_MIN / 2));
        } else if gained > new {
            self.pace = self.pace.and_then(|pace| pace.checked_add(pace / 2));
        }
        self.start = Some((now, lag, written));
    }

    pub(crate) fn get(&self) -> Option<u64> {
        self.pace
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn pace_is_critical_while_any_replica_is_far_behind() {
        let mut pace = Pace::default();
        pace.set_own(Some(PACE_MIN));
        assert!(!pace.is_critical(ms(0)));
        pace.learn(NodeId(2), PACE_MIN / 2, ms(0));
        assert!(pace.is_critical(ms(1)) && !pace.is_critical(LAPSES_AFTER));
    }

    #[test]
    fn large_command_waits_for_the_bytes_before_it_or_is_refused() {
        let (mut pace, large) = (Pace::default(), 2 * PACE_MIN as usize);
        pace.learn(NodeId(2), PACE_MIN, ms(0));
        pace.on_proposed(large, false, ms(0));
        assert_eq!([1, large].map(|it| pace.paused_until(it, ms(1950))), [PAUSE_MAX, ms(2000)]);
        let refuses = |(bytes, now)| pace.refuses(bytes, ms(0), ms(now));
        let cases = [(large, 1000), (large, 1500), (1, 1500), (large, 2000)];
        assert_eq!(cases.map(refuses), [false, true, false, false]);
        assert!(pace.is_critical(ms(1999)) && !pace.is_critical(ms(2000)));
        pace.learn(NodeId(2), UNLIMITED, ms(1));
        assert_eq!(pace.paused_until(large, ms(1)), Duration::ZERO);
    }

    #[test]
    fn halt_holds_small_commands_back_and_refuses_them_only_if_it_lasts() {
        let mut pace = Pace::default();
        let fates =
            [(0, true), (4, true), (8, true), (13, false), (14, true)].map(|(second, is_told)| {
                let now = Duration::from_secs(second);
                if is_told {
                    pace.learn(NodeId(2), HALT, now);
                }
                pace.watch_halt(now);
                (pace.paused_until(1, now) > now, pace.refuses(1, ms(0), now))
            });
        assert_eq!(
            fates,
            [(true, false), (true, false), (true, true), (false, false), (true, false)]
        );
    }

    #[test]
    fn writes_are_slowed_only_for_a_replica_that_does_not_gain() {
        // Returns the seconds to close a lag of 1000 MiB beside 20 MiB of writes a second, and the slowest writes.
        let chase = |replayed_mib: u64| {
            let (mut pace, mut lag, mut written, mut slowest) =
                (CatchUpPace::default(), 1000 << 20, 0, 20);
            let seconds = (0..1000).find(|second| {
                pace.observe(Some(lag), written, Duration::from_secs(*second));
                let new = pace.get().unwrap_or(u64::MAX).min(20 << 20);
                (written, slowest) = (written + new, slowest.min(new >> 20));
                lag = (lag + new).saturating_sub(replayed_mib << 20);
                lag == 0
            });
            pace.observe(None, written, Duration::MAX);
            assert_eq!(pace.get(), None);
            (seconds, slowest)
        };
        assert_eq!([30, 20, 10].map(chase), [(Some(99), 20), (Some(104), 10), (Some(219), 5)]);
    }

    #[test]
    fn pace_is_announced_repeated_and_ended() {
        let mut pace = Pace::default();
        assert_eq!(pace.news(ms(0)), None);
        pace.set_own(Some(1000));
        assert_eq!(pace.news(ms(0)), Some(1000));
        pace.on_proposed(0, true, ms(0));
        assert_eq!((pace.news(ms(99)), pace.news(ms(100))), (None, Some(1000)));
        pace.set_own(None);
        assert_eq!(pace.news(ms(1)), Some(UNLIMITED));
        pace.on_proposed(0, true, ms(1));
        assert_eq!(pace.news(ms(500)), None);
    }

    #[test]
    fn slowest_pace_holds_until_it_ends_or_lapses() {
        let mut pace = Pace::default();
        pace.learn(NodeId(2), 4000, ms(0));
        pace.learn(NodeId(3), 1000, ms(0));
        pace.on_proposed(100, false, ms(0));
        pace.on_proposed(10, false, ms(50));
        assert_eq!((pace.paused_until(1, ms(50)), pace.batch_bytes_max(ms(50))), (ms(110), 250));
        pace.learn(NodeId(3), UNLIMITED, ms(60));
        assert_eq!(pace.batch_bytes_max(ms(60)), 1000);
        pace.on_proposed(1 << 20, false, ms(900));
        assert_eq!(pace.paused_until(1, ms(900)), ms(900) + PAUSE_MAX);
        assert_eq!(pace.paused_until(1, LAPSES_AFTER), Duration::ZERO);
    }
}
