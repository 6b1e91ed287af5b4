//! A group's wall clock: log time plus an origin, which the batches keep at the nodes' agreed time (RSM-12 and RSM-13).

use std::time::Duration;

use quorate_protocol::WallTime;
use serde::{Deserialize, Serialize};

/// The part of a lag that never counts as elapsed time. The origin and a stamp may each be off by one tolerance.
const MARGIN_MS: u64 = 2 * WallTime::TOLERANCE_MS;
/// An older entry may have waited for the majority to return.
const RECENT: Duration = Duration::from_secs(1);

/// After a start, clocks that differ by more than a second wait this long for a third one. Nodes dial each second.
const TIE_WAIT: Duration = Duration::from_secs(2);
/// A clock that is this far behind the log's time is wrong. No drift of the log explains that much.
const BEHIND_MS_MAX: u64 = 60_000;

/// What a batch says about wall time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WallStamp {
    /// When it was proposed.
    pub(crate) made: WallTime,
    /// Whether its proposer has applied no recent entry since its start, so that the group may have been down.
    follows_start: bool,
    /// An origin that is ahead of the agreed time, because most clocks were set back.
    wrong_origin_ms: Option<i64>,
    /// Runs of its requests, each with the wall time after which they expire, or 0.
    pub(crate) expiries: Vec<(u32, u64)>,
}

/// How log time maps to wall time. It is replicated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// The wall time at log time 0, in Unix milliseconds.
    unix_ms: i64,
    /// How much later it may be, because the clocks are tied. Keys have got their deadlines since, so this never counts as elapsed.
    doubt_ms: u64,
}

impl Origin {
    fn of(wall_ms: u64, time_ms: u64) -> Origin {
        Origin { unix_ms: wall_ms.cast_signed().saturating_sub_unsigned(time_ms), doubt_ms: 0 }
    }

    /// The wall time at a log time.
    pub(crate) fn wall_ms(self, time_ms: u64) -> u64 {
        time_ms.saturating_add_signed(self.unix_ms)
    }
}

impl WallStamp {
    /// Returns the origin and the log time after a batch. `measured_ms` is the log time by its proposer's monotonic clock.
    ///
    /// A lag is elapsed time if that clock says so too, or if it could not measure it. Otherwise the wall clocks were set forward.
    pub(crate) fn follow(
        &self,
        (origin, mut time_ms): (Option<Origin>, u64),
        measured_ms: u64,
    ) -> (Option<Origin>, u64) {
        let WallTime { earliest_ms, latest_ms } = self.made;
        let Some(mut origin) = origin else {
            return (self.made.is_exact().then(|| Origin::of(earliest_ms, time_ms)), time_ms);
        };
        if self.wrong_origin_ms == Some(origin.unix_ms) {
            return (Some(Origin::of(latest_ms, time_ms)), time_ms);
        }
        let lag_ms = earliest_ms.saturating_sub(origin.wall_ms(time_ms));
        if lag_ms > WallTime::TOLERANCE_MS {
            let most_ms =
                if self.follows_start { lag_ms } else { measured_ms.saturating_sub(time_ms) };
            let elapsed_ms = lag_ms.saturating_sub(MARGIN_MS).saturating_sub(origin.doubt_ms);
            time_ms = time_ms.saturating_add(elapsed_ms.min(most_ms));
            origin = Origin::of(earliest_ms, time_ms);
        }
        if !self.made.is_exact() {
            origin.doubt_ms =
                origin.doubt_ms.max(latest_ms.saturating_sub(origin.wall_ms(time_ms)));
        } else if origin.wall_ms(time_ms) <= latest_ms.saturating_add(MARGIN_MS) {
            origin.doubt_ms = 0;
        }
        (Some(origin), time_ms)
    }

    /// The expiry of each request.
    pub(crate) fn each_expiry(&self) -> impl Iterator<Item = u64> {
        self.expiries.iter().flat_map(|(count, at)| std::iter::repeat_n(*at, *count as usize))
    }
}

/// What one replica knows of wall time. Durations are uptimes of the node.
pub(crate) struct WallClock {
    /// The agreed time in this step. `None` while nothing shows that the node's own clock is right.
    pub(crate) now: Option<WallTime>,
    /// It is at least this late if the earlier half of tied clocks is wrong.
    pub(crate) later_ms: u64,
    started: Duration,
    /// Whether the log has counted the time before this replica's start.
    pub(crate) has_counted_downtime: bool,
}

impl WallClock {
    pub(crate) fn new(started: Duration) -> Self {
        WallClock { now: None, later_ms: 0, started, has_counted_downtime: false }
    }

    /// The time for a batch, given that of the applied state.
    fn break_tie(&self, applied_ms: Option<u64>, now: Duration) -> Option<WallTime> {
        let time = self.now?;
        let Some(applied_ms) = applied_ms else { return Some(time) };
        if (time.earliest_ms.saturating_add(BEHIND_MS_MAX)..=self.later_ms).contains(&applied_ms) {
            return Some(WallTime { earliest_ms: self.later_ms, ..time });
        }
        let is_tied = self.later_ms.saturating_sub(time.earliest_ms) > RECENT.as_millis() as u64;
        (self.has_counted_downtime || !is_tied || now >= self.started + TIE_WAIT).then_some(time)
    }

    /// Notes the wall time of the applied state.
    pub(crate) fn learn(&mut self, wall_ms: Option<u64>, now: Duration) {
        if let (false, Some((wall_ms, time))) = (self.has_counted_downtime, wall_ms.zip(self.now)) {
            let lived_ms = now.saturating_sub(self.started).min(RECENT).as_millis() as u64;
            self.has_counted_downtime = wall_ms.saturating_add(lived_ms) >= time.latest_ms;
        }
    }

    /// The stamp of a new batch, given the applied state's origin and log time.
    pub(crate) fn stamp(
        &self,
        (origin, time_ms): (Option<Origin>, u64),
        expiries: impl Iterator<Item = u64>,
        now: Duration,
    ) -> Option<WallStamp> {
        let made = self.break_tie(origin.map(|it| it.wall_ms(time_ms)), now)?;
        let is_ahead = |it: &Origin| it.wall_ms(time_ms).saturating_sub(MARGIN_MS) > made.latest_ms;
        let mut runs: Vec<(u32, u64)> = vec![];
        for expires_ms in expiries {
            match runs.last_mut() {
                Some((count, last)) if *last == expires_ms => *count += 1,
                _ => runs.push((1, expires_ms)),
            }
        }
        Some(WallStamp {
            made,
            follows_start: !self.has_counted_downtime,
            wrong_origin_ms: origin.filter(is_ahead).map(|it| it.unix_ms),
            expiries: runs,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_000_000;

    /// The wall time and the log time after a batch of this wall time, in a log that was at 500 when it was `NOW`.
    fn after(wall_ms: u64, measured_ms: u64, follows_start: bool) -> (u64, u64) {
        let state = (Some(Origin::of(NOW, 500)), 500);
        let clock = WallClock {
            now: Some(WallTime { earliest_ms: wall_ms, latest_ms: wall_ms }),
            later_ms: wall_ms,
            started: Duration::ZERO,
            has_counted_downtime: !follows_start,
        };
        let (origin, time_ms) =
            clock.stamp(state, [].into_iter(), Duration::ZERO).unwrap().follow(state, measured_ms);
        (origin.unwrap().wall_ms(time_ms), time_ms)
    }

    #[test]
    fn downtime_counts_as_log_time_and_a_step_of_the_clocks_does_not() {
        let later = NOW + 9000;
        assert_eq!(after(later, 0, true), (later, 9300), "all replicas were down");
        assert_eq!(after(later, 9500, false), (later, 9300), "this one has measured it");
        assert_eq!(after(later, 500, false), (later, 500), "the clocks were set forward");
        assert_eq!(after(NOW - 9000, 500, false), (NOW - 9000, 500), "they were set back");
        assert_eq!(after(NOW + 50, 900, true), (NOW, 500), "the origin stays within its tolerance");
    }
}
