//! Conversion between log time and Unix time.

/// How far the calendar may lag before it is advanced. The tolerance absorbs command latency, so
/// that EXPIRETIME returns stable results.
const LATE_MS: i64 = 100;
/// A timestamp this far behind the calendar means that the clock was set back.
const SET_BACK_MS: i64 = 60_000;

/// The Unix time of log time 0, in milliseconds; 0 until a command supplies a timestamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Unix(pub(super) i64);

impl Unix {
    /// Converts log time to Unix time.
    pub(crate) fn of_log(self, time_ms: u64) -> i64 {
        self.0.saturating_add(i64::try_from(time_ms).unwrap_or(i64::MAX))
    }

    /// Converts Unix time to log time. Returns `None` before log time 0.
    pub(crate) fn to_log(self, unix_ms: i64) -> Option<u64> {
        u64::try_from(self.since(unix_ms)).ok()
    }

    /// Like `to_log`, but returns a negative value before log time 0.
    pub(crate) fn since(self, unix_ms: i64) -> i64 {
        unix_ms.saturating_sub(self.0)
    }

    /// Like [`Unix::adjusted`], but only moves forward. A read must not set the clock back.
    pub(super) fn advanced(self, unix_ms: u64, time_ms: u64) -> Unix {
        Unix(self.0.max(self.adjusted(unix_ms, time_ms).0))
    }

    /// Adjusts the offset for a timestamp taken at or before log time `time_ms`.
    pub(super) fn adjusted(self, unix_ms: u64, time_ms: u64) -> Unix {
        let began = i64::try_from(unix_ms).unwrap_or(i64::MAX);
        let began = began.saturating_sub(i64::try_from(time_ms).unwrap_or(i64::MAX));
        let is_new = began > self.0 + LATE_MS || began < self.0 - SET_BACK_MS;
        if is_new { Unix(began) } else { self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unix_time_follows_clock_changes_but_not_command_latency() {
        let unix = Unix::default().adjusted(1_000_000, 400);
        assert_eq!((unix.of_log(400), unix.to_log(1_000_050)), (1_000_000, Some(450)));
        assert_eq!(unix.to_log(0), None);
        assert_eq!(unix.adjusted(1_000_100, 5_400), unix, "a command that took five seconds");
        assert_eq!(unix.adjusted(1_009_000, 400).of_log(400), 1_009_000);
        assert_eq!(unix.adjusted(900_000, 400).of_log(400), 900_000);
        assert_eq!(unix.adjusted(u64::MAX, 0).of_log(1), i64::MAX);
    }
}
