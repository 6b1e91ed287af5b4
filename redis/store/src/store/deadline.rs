//! Deadlines of keys and fields.
//!
//! There are two clocks. A time to live (`EX`) uses log time, which never runs faster than real
//! time, so a lock never expires early. An absolute time (`EXAT`) uses the calendar (Unix time),
//! which advances even while all nodes are down.

use serde::{Deserialize, Serialize};

use super::Unix;

/// The bit that marks a Unix time.
const CALENDAR: u64 = 1 << 63;
/// The deadline value that means "never".
const NEVER: u64 = u64::MAX;

/// One moment, on both clocks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Now {
    pub(crate) time_ms: u64,
    pub(crate) unix: Unix,
}

impl Now {
    /// Returns the Unix time in milliseconds.
    pub(crate) fn unix_ms(self) -> u64 {
        self.unix.of_log(self.time_ms).max(0).unsigned_abs()
    }
}

/// The expiry time of a key or field, in milliseconds. The highest bit marks Unix time as opposed
/// to log time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Deadline(pub(crate) u64);

impl Deadline {
    /// Decodes a deadline from its file format.
    pub fn from_bits(bits: u64) -> Deadline {
        Deadline(bits)
    }

    /// Encodes the deadline in its file format.
    pub fn to_bits(self) -> u64 {
        self.0
    }

    pub(crate) fn in_log(time_ms: u64) -> Deadline {
        Deadline(time_ms.min(!CALENDAR))
    }

    /// Creates a deadline in Unix time.
    pub(crate) fn by_calendar(unix_ms: u64) -> Deadline {
        Deadline(unix_ms | CALENDAR)
    }

    /// Whether the deadline is a Unix time.
    pub fn is_calendar(self) -> bool {
        self.0 & CALENDAR != 0
    }

    /// The deadline in milliseconds, on the clock that it uses.
    pub fn ms(self) -> u64 {
        self.0 & !CALENDAR
    }

    /// Returns the remaining milliseconds.
    pub(crate) fn left_ms(self, now: Now) -> u64 {
        self.ms().saturating_sub(if self.is_calendar() { now.unix_ms() } else { now.time_ms })
    }

    pub(crate) fn has_passed(self, now: Now) -> bool {
        self.left_ms(now) == 0
    }

    /// Converts to Unix time, assuming that log time does not pause.
    pub(crate) fn unix_ms(self, unix: Unix) -> i64 {
        if self.is_calendar() { self.ms() as i64 } else { unix.of_log(self.ms()) }
    }

    /// Converts to a log whose time is `by_ms` ahead. Unix-time deadlines do not change.
    pub fn shifted(self, by_ms: i64) -> Deadline {
        match self.is_calendar() {
            true => self,
            false => Deadline::in_log(self.0.saturating_add_signed(by_ms)),
        }
    }

    /// Makes the deadline relative to `time_ms`, for transfer to a log with a different clock.
    pub fn since(self, time_ms: u64) -> Deadline {
        self.shifted(0_i64.saturating_sub_unsigned(time_ms))
    }
}

/// The earliest deadline on each clock. Both are needed, because either may pass first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Earliest {
    time_ms: u64,
    unix_ms: u64,
}

impl Earliest {
    /// No deadline on either clock.
    pub(crate) const NEVER: Earliest = Earliest { time_ms: NEVER, unix_ms: NEVER };

    pub(crate) fn of(deadline: Option<Deadline>) -> Earliest {
        match deadline {
            None => Earliest::NEVER,
            Some(at) if at.is_calendar() => Earliest { unix_ms: at.ms(), ..Earliest::NEVER },
            Some(at) => Earliest { time_ms: at.ms(), ..Earliest::NEVER },
        }
    }

    pub(crate) fn min(self, other: Earliest) -> Earliest {
        Earliest {
            time_ms: self.time_ms.min(other.time_ms),
            unix_ms: self.unix_ms.min(other.unix_ms),
        }
    }

    /// Whether `self` and `other` have the same deadline on at least one clock.
    pub(crate) fn meets(self, other: Earliest) -> bool {
        self.time_ms == other.time_ms && self.time_ms != NEVER
            || self.unix_ms == other.unix_ms && self.has_calendar()
    }

    /// Whether there is a Unix-time deadline.
    pub(crate) fn has_calendar(self) -> bool {
        self.unix_ms != NEVER
    }

    /// Returns the earlier deadline in log time, assuming that log time does not pause.
    pub(crate) fn time_ms(self, unix: Unix) -> Option<u64> {
        let calendar = match self.has_calendar() {
            true => unix.to_log(self.unix_ms as i64).unwrap_or(0),
            false => NEVER,
        };
        Some(self.time_ms.min(calendar)).filter(|first| *first != NEVER)
    }

    pub(crate) fn has_passed(self, now: Now) -> bool {
        self.time_ms(now.unix).is_some_and(|first| first <= now.time_ms)
    }
}
