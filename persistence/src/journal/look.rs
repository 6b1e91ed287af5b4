//! Reads the records of a journal that is not in use, and changes nothing.

use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::{
    error::JournalError,
    scan::scan,
    segment::{segment_name, sequence_of},
};
use crate::disk::{Disk, list_or_empty};

/// A block that was being written when the node went down. It was never acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Torn {
    /// The last segment.
    pub file: PathBuf,
    /// The byte offset of the block.
    pub offset: u64,
}

/// A summary of a journal's files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JournalSummary {
    /// Number of segment files.
    pub segments: u64,
    /// Their total size in bytes.
    pub bytes: u64,
    /// The torn tail that opening the journal would truncate.
    pub torn: Option<Torn>,
}

/// Reads the journal in `dir` like [`Journal::open`](super::Journal::open) and passes its records
/// to `record` in order. Does not truncate, write or sync.
///
/// # Errors
/// See [`Journal::open`](super::Journal::open).
pub fn look(
    disk: &dyn Disk,
    dir: &Path,
    mut record: impl FnMut(Bytes),
) -> Result<JournalSummary, JournalError> {
    let mut summary = JournalSummary::default();
    let names = match disk.list(dir) {
        Err(error) if error.is_not_found() => return Ok(summary),
        names => names?,
    };
    let firsts: Vec<u64> = names.iter().filter_map(|name| sequence_of(name)).collect();
    let mut next = None;
    for (at, first) in firsts.iter().enumerate() {
        let file = dir.join(segment_name(*first));
        if next.is_some_and(|next| next != *first) {
            let what = "blocks are missing before this segment";
            return Err(JournalError::Corrupt { file, offset: 0, what });
        }
        let content = disk.read(&file)?;
        let mut records = vec![];
        let scanned =
            scan(&file, &content, *first, firsts.get(at + 1).copied(), Some(&mut records))?;
        records.into_iter().for_each(&mut record);
        summary.segments += 1;
        summary.bytes += content.len() as u64;
        summary.torn = scanned.torn.then_some(Torn { file, offset: scanned.end });
        next = Some(scanned.sequence_next);
    }
    Ok(summary)
}

/// Returns the number of commits since the journal in `dir` was created. Reads only the last
/// segment.
///
/// # Errors
/// See [`Journal::open`](super::Journal::open).
pub fn commits(disk: &dyn Disk, dir: &Path) -> Result<u64, JournalError> {
    let names = list_or_empty(disk, dir)?;
    let Some(first) = names.iter().filter_map(|name| sequence_of(name)).max() else { return Ok(0) };
    let file = dir.join(segment_name(first));
    let scanned = scan(&file, &disk.read(&file)?, first, None, None)?;
    Ok(scanned.sequence_next.saturating_sub(1))
}
