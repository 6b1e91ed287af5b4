//! The tests of persistence, one module per claim.

mod cold;
mod commits;
mod crash_points;
mod damage;
mod discard;
mod files;
mod files_actor;
mod harness;
mod images;
mod journal;
mod journal_harness;
mod layout;
mod real;
mod reuse;
mod scripts;
mod scrub;
mod shared;
mod sim;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quorate_persistence::{Journal, JournalError, JournalOptions, SimDisk};

/// Small segments, so that a short script fills many.
const OPTIONS: JournalOptions =
    JournalOptions { segment_bytes: 2048, zero_fill: false, may_align: false, seed: 9 };
const ZERO_FILLED: JournalOptions = JournalOptions { zero_fill: true, ..OPTIONS };
/// Format 3, whose files are reused. A segment has its header and three small blocks.
const REUSED: JournalOptions =
    JournalOptions { segment_bytes: 4 * 4096, may_align: true, ..ZERO_FILLED };

fn dir() -> &'static Path {
    Path::new("/data/journal")
}

fn open_with(
    disk: &SimDisk,
    options: JournalOptions,
) -> Result<(Journal, Vec<Bytes>), JournalError> {
    let (mut journal, records) = Journal::open(Arc::new(disk.clone()), dir(), options)?;
    journal.align();
    Ok((journal, records))
}

fn open(disk: &SimDisk) -> Result<(Journal, Vec<Bytes>), JournalError> {
    open_with(disk, OPTIONS)
}

/// The segment files, oldest first.
fn segments(disk: &SimDisk) -> Vec<PathBuf> {
    let mut files = disk.files();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "seg"));
    files
}
