//! Moments, as people write and read them.

use jiff::{
    SignedDuration, Span, SpanRelativeTo, Timestamp, civil::DateTime, fmt::rfc2822, tz::TimeZone,
};

use crate::clock;

/// What `date` prints in English, without the zone.
const DATE_FORMATS: [&str; 4] = [
    "%a %b %d %H:%M:%S %Y",
    "%a %b %d %I:%M:%S %p %Y",
    "%a %d %b %H:%M:%S %Y",
    "%a %d %b %Y %I:%M:%S %p",
];

/// A moment from the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Time {
    /// Unix milliseconds.
    pub(crate) ms: u64,
    /// Whether the same words mean another moment later.
    pub(crate) is_relative: bool,
}

/// Reads a moment with its zone, or a time before now.
pub(crate) fn parse(text: &str) -> Result<Time, String> {
    parse_at(text, clock::wall_ms()).ok_or_else(|| {
        "write a time with its zone, such as 2026-12-30T14:05:00Z or \"2026-12-30 15:05:00+01:00\", or such as \
         \"10 minutes ago\""
            .into()
    })
}

/// Reads RFC 3339 and 2822, Unix seconds and milliseconds, and what `date` prints.
fn moment(text: &str) -> Option<Timestamp> {
    if let Ok(number) = text.trim_start_matches('@').parse::<f64>() {
        let ms = if number < 1e11 { number * 1000.0 } else { number };
        // A smaller number is rather a date without dashes.
        return Timestamp::from_millisecond(ms.round() as i64)
            .ok()
            .filter(|_| (1e12..1e13).contains(&ms));
    }
    if let Some(time) = text.parse().ok().or_else(|| Some(rfc2822::parse(text).ok()?.timestamp())) {
        return Some(time);
    }
    let words = Vec::from_iter(text.split_whitespace());
    // The zone is the last word, or else precedes the year.
    (words.len().saturating_sub(2)..words.len()).find_map(|at| {
        let rest = [&words[..at], &words[at + 1..]].concat().join(" ");
        let dated =
            || DATE_FORMATS.iter().find_map(|format| DateTime::strptime(format, &rest).ok());
        let time: DateTime = rest
            .parse()
            .ok()
            .filter(|_| rest.contains(':') && !rest.contains('+') && rest.matches('-').count() == 2)
            .or_else(dated)?;
        let zone = if ["UTC", "GMT", "Z"].contains(&words[at]) { "+00" } else { words[at] };
        format!("{time}{zone}").parse().ok().filter(|_| zone.starts_with(['+', '-'])).or_else(
            || {
                // An abbreviation may stand for several zones, so only this machine's counts.
                let local = time.to_zoned_datetime(TimeZone::try_system().ok()?).ok()?;
                (local.strftime("%Z").to_string() == zone).then(|| local.timestamp())
            },
        )
    })
}

fn parse_at(text: &str, now_ms: u64) -> Option<Time> {
    let text = text.trim();
    if let Some(time) = moment(text) {
        return Some(Time { ms: time.as_millisecond().try_into().ok()?, is_relative: false });
    }
    let counted =
        text.strip_prefix("an ").or(text.strip_prefix("a ")).map(|rest| format!("1 {rest}"));
    let span = counted
        .as_deref()
        .unwrap_or(text)
        .parse::<Span>()
        .ok()
        .filter(|_| text.ends_with("ago"))?;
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
        assert_eq!(ago("an hour ago"), Some(3_600_000));
        for text in [
            "2026-12-30 14:05:00 UTC",
            "2026-12-30 09:05:00 -0500",
            "Wed Dec 30 14:05:00 UTC 2026",
            "Wed Dec 30 02:05:00 PM UTC 2026",
            "Wed 30 Dec 17:05:00 +03 2026",
            "Wed, 30 Dec 2026 15:05:00 +0100",
            "1798639500",
            "@1798639500",
            "1798639500000",
        ] {
            assert_eq!(ago(text), Some(0), "{text}");
        }
        for text in [
            "20261230",
            "2026-12-30 14:05:00 XYZ",
            "2026-12-30 14:05:00-01:00 UTC",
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
