//! Moments, as people write and read them.

use jiff::{SignedDuration, Span, SpanRelativeTo, Timestamp};

use crate::clock;

/// A moment from the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Time {
    /// Unix milliseconds.
    pub(crate) ms: u64,
    /// Whether the same words mean another moment later.
    pub(crate) is_relative: bool,
}

/// Reads RFC 3339, or a time before now.
pub(crate) fn parse(text: &str) -> Result<Time, String> {
    parse_at(text, clock::wall_ms()).ok_or_else(|| {
        "write a time with its zone, such as 2026-12-30T14:05:00Z or \"2026-12-30 15:05:00+01:00\", or such as \
         \"10 minutes ago\""
            .into()
    })
}

fn parse_at(text: &str, now_ms: u64) -> Option<Time> {
    let text = text.trim();
    if let Ok(time) = text.parse::<Timestamp>() {
        return Some(Time { ms: time.as_millisecond().try_into().ok()?, is_relative: false });
    }
    let span = text.parse::<Span>().ok().filter(|_| text.ends_with("ago"))?;
    let duration: SignedDuration = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    Some(Time {
        ms: now_ms.checked_add_signed(duration.as_millis().try_into().ok()?)?,
        is_relative: true,
    })
}

/// Writes a moment so that `--at` takes it.
pub(crate) fn show(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.map_or_else(|| format!("{ms} ms after 1970"), |time| format!("{time:.3}"))
}

/// Writes a length of time in its largest unit.
pub(crate) fn length(ms: u64) -> String {
    let units = [(86_400_000, "days"), (3_600_000, "hours"), (60_000, "minutes")];
    let (unit, name) = units.into_iter().find(|(unit, _)| ms >= 2 * unit).unwrap_or((1000, "s"));
    format!("{:.0} {name}", ms as f64 / unit as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moment_is_rfc_3339_or_a_time_ago() {
        const NOW: u64 = 1_798_639_500_000;
        let ago = |text| parse_at(text, NOW).map(|time| NOW - time.ms);
        assert_eq!(show(NOW), "2026-12-30T14:05:00.000Z");
        assert_eq!(ago("2026-12-30T14:04:59.750Z"), Some(250));
        assert_eq!(ago(" 2026-12-30 15:05:00+01:00"), Some(0));
        assert_eq!(ago("10 minutes ago"), Some(600_000));
        assert_eq!(ago("1 day 2h ago"), Some(93_600_000));
        for text in [
            "",
            "2026-12-30 14:05:00",
            "10 minutes",
            "1 month ago",
            "9999999 days ago",
            "1969-01-01T00:00:00Z",
        ] {
            assert_eq!(ago(text), None, "{text}");
        }
    }
}
