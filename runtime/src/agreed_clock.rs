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
    /// It is at least this late if the earlier half of tied clocks is wrong. A node that ran before the tie knows better.
    pub later_ms: u64,
    /// The best guess within the bounds.
    pub now_ms: u64,
    /// How far that is ahead of the node's own clock.
    pub correction_ms: i64,
    /// Whether the node has read the clock of any other.
    pub has_peers: bool,
    /// Whether the best guess goes back to a moment at which most clocks agreed.
    pub is_confirmed: bool,
}

/// What a node tells the others about wall time, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockReading {
    /// Its own clock.
    pub wall_ms: u64,
    /// Its confirmed guess of the agreed time, which settles a tie for a node that has just started.
    pub agreed_ms: Option<u64>,
}

/// The earliest and the latest time at which this node started, by one clock.
type Start = (i64, i64);

/// The last reading of a peer.
#[derive(Debug)]
struct Peer {
    start: Start,
    /// The earliest time at which this node started, by the peer's confirmed guess.
    guess: Option<i64>,
    read_ms: u64,
}

/// The readings of one node.
#[derive(Debug, Default)]
pub(crate) struct AgreedClock {
    peers: BTreeMap<NodeId, Peer>,
    own: Option<i64>,
    /// Whether the own clock has jumped since the last reading. After a suspension it is right, and the readings are not.
    has_jumped: bool,
    agreed: Start,
    later: i64,
    best: i64,
    is_confirmed: bool,
}

impl AgreedClock {
    /// Notes what a peer's clock showed at some moment between two uptimes of this node.
    pub(crate) fn read(
        &mut self,
        peer: NodeId,
        reading: ClockReading,
        (asked_ms, now_ms): (u64, u64),
    ) {
        let started = |ms: u64, uptime_ms: u64| ms.cast_signed().saturating_sub_unsigned(uptime_ms);
        let earliest = |ms: u64| started(ms, now_ms).saturating_sub(ROUNDING_MS);
        let new = (earliest(reading.wall_ms), started(reading.wall_ms, asked_ms));
        let former = self.peers.get(&peer).map(|peer| peer.start);
        // A slow round trip is no reason to forget a quick one.
        let both = former.map(|former| (former.0.max(new.0), former.1.min(new.1)));
        let start = both.filter(|(earliest, latest)| earliest <= latest).unwrap_or(new);
        let guess = reading.agreed_ms.map(earliest);
        self.peers.insert(peer, Peer { start, guess, read_ms: now_ms });
        let count = self.peers.len();
        self.peers.retain(|_, peer| now_ms <= peer.read_ms + SILENCE_MS_MAX);
        let is_news = guess.is_some() && !self.is_confirmed;
        let has_changed = former != Some(start) || self.peers.len() < count || is_news;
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
            is_confirmed: self.is_confirmed,
        }
    }

    fn agree(&mut self, has_guess: bool) {
        let Some(own) = self.own else { return };
        let peers = self.peers.values().map(|peer| peer.start);
        let (mut earliest, mut latest): (Vec<i64>, Vec<i64>) =
            peers.chain([(own.saturating_sub(ROUNDING_MS), own)]).unzip();
        earliest.sort_unstable();
        latest.sort_unstable();
        self.later = earliest[earliest.len() / 2];
        let (earliest, latest) = (earliest[(earliest.len() - 1) / 2], latest[latest.len() / 2]);
        // A tie does not tell which half is wrong, so the former guess stands.
        let is_tied = latest.saturating_sub(earliest) > TOLERANCE_MS;
        let told = self.peers.values().filter_map(|peer| peer.guess).min();
        let confirmed = self.is_confirmed.then_some(self.best).or(told).filter(|_| is_tied);
        let guess = confirmed.unwrap_or(if is_tied && has_guess { self.best } else { own });
        self.best = guess.clamp(earliest, latest);
        if confirmed.is_some() {
            self.later = self.later.min(self.best);
        }
        self.is_confirmed |= confirmed.is_some() || !is_tied && !self.peers.is_empty();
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

    fn shows(wall_ms: u64) -> ClockReading {
        ClockReading { wall_ms, agreed_ms: None }
    }

    #[test]
    fn node_that_starts_into_a_tie_takes_the_time_of_one_that_ran_before() {
        for (own, peer) in [(NOW - DAY, NOW + DAY), (NOW + DAY, NOW - DAY)] {
            let mut clock = AgreedClock::default();
            clock.now(own, 0);
            clock.read(NodeId(2), shows(peer), (0, 0));
            let tied = clock.now(own, 0);
            assert_eq!((tied.later_ms, tied.is_confirmed), (NOW + DAY - 2, false));
            clock.read(NodeId(2), ClockReading { wall_ms: peer, agreed_ms: Some(NOW) }, (0, 0));
            let told = clock.now(own, 0);
            assert_eq!((told.later_ms, told.now_ms, told.is_confirmed), (NOW - 2, NOW - 2, true));
        }
    }

    #[test]
    fn two_clocks_outvote_a_third_and_a_tie_keeps_their_time() {
        for wrong in [NOW - DAY, NOW + DAY] {
            let mut clock = AgreedClock::default();
            assert!(!clock.now(wrong, 0).has_peers);
            clock.read(NodeId(2), shows(NOW), (0, 0));
            assert!(!clock.now(wrong, 0).bounds.is_exact());
            clock.read(NodeId(3), shows(NOW), (0, 0));
            assert_eq!(bounds(clock.now(wrong + 9, 9)), (NOW + 7, NOW + 9));
            clock.read(NodeId(2), shows(NOW + 20_000), (20_000, 20_000));
            let tied = clock.now(wrong + 20_000, 20_000);
            assert!(!tied.bounds.is_exact() && tied.now_ms.abs_diff(NOW + 20_000) <= 2);
        }
    }

    #[test]
    fn late_reading_does_not_set_the_time_back() {
        let mut clock = AgreedClock::default();
        for (asked_ms, now_ms) in [(0, 1), (500, 9000)] {
            for peer in [2, 3] {
                clock.read(NodeId(peer), shows(NOW + asked_ms), (asked_ms, now_ms));
            }
        }
        assert_eq!(bounds(clock.now(NOW + DAY, 9000)), (NOW + 8997, NOW + 9000));
    }

    #[test]
    fn time_is_uncertain_after_a_suspension_until_the_next_reading() {
        let mut clock = AgreedClock::default();
        [2, 3].into_iter().for_each(|peer| clock.read(NodeId(peer), shows(NOW), (0, 0)));
        assert!(clock.now(NOW, 0).bounds.is_exact());
        assert_eq!(bounds(clock.now(NOW + DAY, 0)), (NOW - 2, NOW + DAY));
        clock.read(NodeId(2), shows(NOW + DAY), (0, 0));
        assert_eq!(bounds(clock.now(NOW + DAY, 0)), (NOW + DAY - 2, NOW + DAY));
    }
}
