//! Log time: the elapsed time as recorded in the log.
//!
//! Sessions and keys expire by log time, so it must not run faster than real time. Otherwise a
//! waiting client's session could expire and its retry would be applied twice, or a lock could
//! expire early. The wall clock is unsuitable because it can be changed. So the leader starts from
//! the highest timestamp known to be in the log, advances it with its monotonic clock, and stamps
//! new entries with the result.
//!
//! No key expires early. Its deadline is based on a timestamp assigned after its command was sent.
//! That leader's later timestamps advance only by elapsed time. The next leader starts from a
//! timestamp already in the log. So no leader adds more time than has passed.
//!
//! A new leader also counts the time during which the group had no leader. On Raft the leader has
//! all earlier entries, so it measures from the last timestamp that it received. On Paxos each
//! acceptor does the same, and the leader takes the lowest value from its majority. A restart loses
//! the measurement, so the rsm then counts the downtime by the nodes' agreed wall clock.
//!
//! In logs of feature level 0, each replica has timestamped its own batches.

use std::time::Duration;

/// One replica's log clock. Each `now` argument is the node's uptime.
#[derive(Clone, Copy, Debug)]
pub struct LogClock {
    ms: u64,
    since: Duration,
}

impl LogClock {
    /// Creates a clock at log time 0.
    pub fn new(now: Duration) -> Self {
        LogClock { ms: 0, since: now }
    }

    /// Returns the current log time in milliseconds. It is never below a learned timestamp.
    pub fn now_ms(&self, now: Duration) -> u64 {
        self.ms.saturating_add(now.saturating_sub(self.since).as_millis() as u64)
    }

    /// Advances the clock to at least `ms`, a timestamp from another replica.
    pub fn learn(&mut self, ms: u64, now: Duration) {
        // Never move back. Resetting to every timestamp would lose its delivery delay each time.
        if ms > self.now_ms(now) {
            (self.ms, self.since) = (ms, now);
        }
    }
}

/// The clock with which a leader of either engine timestamps new entries, once log time is enabled.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaderClock(Option<LogClock>);

impl LeaderClock {
    /// Starts the clock if necessary, and advances it to at least `ms`.
    #[inline]
    pub fn keep_time(&mut self, ms: u64, now: Duration) {
        self.0.get_or_insert_with(|| LogClock::new(now)).learn(ms, now);
    }

    /// Returns the timestamp for a new entry, or 0 if the clock has not started.
    #[inline]
    pub fn timestamp_ms(&self, now: Duration) -> u64 {
        self.0.map_or(0, |clock| clock.now_ms(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_clock_advances_with_real_time_and_never_lags_a_learned_timestamp() {
        let (begin, ms) = (Duration::from_secs(7), Duration::from_millis);
        let mut clock = LogClock::new(begin);
        assert_eq!(clock.now_ms(begin + ms(70)), 70);
        clock.learn(50, begin + ms(80));
        assert_eq!(clock.now_ms(begin + ms(80)), 80, "a stamp that is behind changes nothing");
        clock.learn(1_000_000, begin + ms(90));
        assert_eq!(clock.now_ms(begin + ms(95)), 1_000_005);
        assert_eq!(clock.now_ms(begin), 1_000_000, "it does not go back");
        clock.learn(u64::MAX, begin + ms(100));
        assert_eq!(clock.now_ms(begin + ms(200)), u64::MAX, "a stamp that lies ends nobody");
    }
}
