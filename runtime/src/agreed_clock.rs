//! The wall time on which most nodes agree: the median of their clocks.
//!
//! A node keeps each clock as the time at which this node started, so a reading stays valid while the uptime advances. A reading
//! takes a round trip, which bounds its error (Cristian, 1989).

use std::collections::BTreeMap;

use quorate_protocol::{NodeId, WallTime};

const TOLERANCE_MS: i64 = WallTime::TOLERANCE_MS as i64;
/// Wall time and uptime are both cut to milliseconds.
const ROUNDING_MS: i64 = 2;
/// A node that has been silent this long stops counting, unless all are silent.
const SILENCE_MS_MAX: u64 = 10_000;

/// What a node knows of the agreed time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgreedTime {
    /// Its bounds.
    pub bounds: WallTime,
    /// It is at least this late if the earlier half of tied clocks is wrong.
    pub later_ms: u64,
    /// The best guess within the bounds.
    pub now_ms: u64,
    /// How far that is ahead of the node's own clock.
    pub correction_ms: i64,
    /// Whether the node has read the clock of any other.
    pub has_peers: bool,
}

/// The earliest and the latest time at which this node started, by one clock.
type Start = (i64, i64);

/// The readings of one node.
#[derive(Debug, Default)]
pub(crate) struct AgreedClock {
    /// Each with the uptime of its last reading.
    peers: BTreeMap<NodeId, (Start, u64)>,
    own: Option<i64>,
    /// Whether the own clock has jumped since the last reading. After a suspension it is right, and the readings are not.
    has_jumped: bool,
    agreed: Start,
    later: i64,
    best: i64,
}

impl AgreedClock {
    /// Notes that a peer's clock showed `wall_ms` at some moment between two uptimes of this node.
    pub(crate) fn read(&mut self, peer: NodeId, wall_ms: u64, (asked_ms, now_ms): (u64, u64)) {
        let started = |uptime_ms: u64| wall_ms.cast_signed().saturating_sub_unsigned(uptime_ms);
        let new = (started(now_ms).saturating_sub(ROUNDING_MS), started(asked_ms));
        let former = self.peers.get(&peer).map(|(start, _)| *start);
        // A slow round trip is no reason to forget a quick one.
        let both = former.map(|former| (former.0.max(new.0), former.1.min(new.1)));
        let start = both.filter(|(earliest, latest)| earliest <= latest).unwrap_or(new);
        self.peers.insert(peer, (start, now_ms));
        let count = self.peers.len();
        self.peers.retain(|_, (_, read_ms)| now_ms <= *read_ms + SILENCE_MS_MAX);
        let has_changed = former != Some(start) || self.peers.len() < count;
        if std::mem::take(&mut self.has_jumped) || has_changed {
            self.agree(former.is_some() || count > 1);
        }
    }

    /// The agreed time, when the node's own clock shows `wall_ms` at this uptime.
    pub(crate) fn now(&mut self, wall_ms: u64, uptime_ms: u64) -> AgreedTime {
        let has_peers = !self.peers.is_empty();
        let started = wall_ms.cast_signed().saturating_sub_unsigned(uptime_ms);
        let moved = self.own.map(|own| own.saturating_sub(started).saturating_abs());
        if moved.is_none_or(|moved| moved > ROUNDING_MS) {
            self.has_jumped |= moved > Some(TOLERANCE_MS);
            self.own = Some(started);
            self.agree(moved.is_some());
        }
        let at = |started: i64| uptime_ms.saturating_add_signed(started);
        AgreedTime {
            bounds: WallTime { earliest_ms: at(self.agreed.0), latest_ms: at(self.agreed.1) },
            later_ms: at(self.later),
            now_ms: at(self.best),
            correction_ms: self.best.saturating_sub(self.own.unwrap_or(started)),
            has_peers,
        }
    }

    fn agree(&mut self, has_guess: bool) {
        let Some(own) = self.own else { return };
        let peers = self.peers.values().map(|(start, _)| *start);
        let (mut earliest, mut latest): (Vec<i64>, Vec<i64>) =
            peers.chain([(own.saturating_sub(ROUNDING_MS), own)]).unzip();
        earliest.sort_unstable();
        latest.sort_unstable();
        self.later = earliest[earliest.len() / 2];
        let (earliest, latest) = (earliest[(earliest.len() - 1) / 2], latest[latest.len() / 2]);
        // A tie does not tell which half is wrong, so the former guess stands.
        let is_tied = latest.saturating_sub(earliest) > TOLERANCE_MS;
        self.best = if is_tied && has_guess { self.best } else { own }.clamp(earliest, latest);
        self.agreed = match self.has_jumped && !self.peers.is_empty() {
            true => (earliest.min(own), latest.max(own)),
            false => (earliest, latest),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_000_000_000;
    const DAY: u64 = 86_400_000;

    fn bounds(time: AgreedTime) -> (u64, u64) {
        (time.bounds.earliest_ms, time.bounds.latest_ms)
    }

    #[test]
    fn two_clocks_outvote_a_third_and_a_tie_keeps_their_time() {
        for wrong in [NOW - DAY, NOW + DAY] {
            let mut clock = AgreedClock::default();
            assert!(!clock.now(wrong, 0).has_peers);
            clock.read(NodeId(2), NOW, (0, 0));
            assert!(!clock.now(wrong, 0).bounds.is_exact());
            clock.read(NodeId(3), NOW, (0, 0));
            assert_eq!(bounds(clock.now(wrong + 9, 9)), (NOW + 7, NOW + 9));
            clock.read(NodeId(2), NOW + 20_000, (20_000, 20_000));
            let tied = clock.now(wrong + 20_000, 20_000);
            assert!(!tied.bounds.is_exact() && tied.now_ms.abs_diff(NOW + 20_000) <= 2);
        }
    }

    #[test]
    fn late_reading_does_not_set_the_time_back() {
        let mut clock = AgreedClock::default();
        for (asked_ms, now_ms) in [(0, 1), (500, 9000)] {
            for peer in [2, 3] {
                clock.read(NodeId(peer), NOW + asked_ms, (asked_ms, now_ms));
            }
        }
        assert_eq!(bounds(clock.now(NOW + DAY, 9000)), (NOW + 8997, NOW + 9000));
    }

    #[test]
    fn time_is_uncertain_after_a_suspension_until_the_next_reading() {
        let mut clock = AgreedClock::default();
        [2, 3].into_iter().for_each(|peer| clock.read(NodeId(peer), NOW, (0, 0)));
        assert!(clock.now(NOW, 0).bounds.is_exact());
        assert_eq!(bounds(clock.now(NOW + DAY, 0)), (NOW - 2, NOW + DAY));
        clock.read(NodeId(2), NOW + DAY, (0, 0));
        assert_eq!(bounds(clock.now(NOW + DAY, 0)), (NOW + DAY - 2, NOW + DAY));
    }
}
