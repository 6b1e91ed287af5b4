//! The metrics of the store's archive.

use std::fmt;

use quorate_archive::{State, Status};

use super::families::Page;

pub(super) fn write(status: &Status, page: &mut Page<'_>) -> fmt::Result {
    let seconds = |ms: Option<u64>| ms.unwrap_or(0) as f64 / 1000.0;
    page.gauge(
        "archive_on",
        "1 if the store has an archive",
        f64::from(status.state != State::Off),
    )?;
    let help = "The oldest moment that can be restored, in seconds since 1970; 0 for none";
    page.gauge("archive_oldest_timestamp_seconds", help, seconds(status.oldest_ms))?;
    let help = "The newest moment that can be restored, in seconds since 1970; 0 for none";
    page.gauge("archive_newest_timestamp_seconds", help, seconds(status.newest_ms))?;
    let help = "When the archive's latest gap ended, in seconds since 1970; 0 for none";
    page.gauge(
        "archive_gap_end_timestamp_seconds",
        help,
        seconds(status.gaps().last().map(|gap| gap.1)),
    )?;
    page.gauge(
        "archive_problems",
        "Problems that `quorate archive status` lists",
        status.problems.len() as f64,
    )?;
    let help = "Log that this node keeps until the archive has it";
    page.gauge("archive_waiting_bytes", help, status.waiting_bytes as f64)?;
    page.counter(
        "archive_written_bytes",
        "Bytes that this node has written to the archive",
        status.written_bytes,
    )
}
