//! Reads the records of a journal that is not in use, and changes nothing.

use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::{JournalError, scan, segment_name, sequence_of};
use crate::disk::Disk;

/// A block that was being written when the node went down. Nobody was told that it is durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Torn {
    /// The last segment.
    pub file: PathBuf,
    /// Where it begins, in bytes.
    pub offset: u64,
}

/// What is in a journal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Looked {
    /// Segment files.
    pub segments: u64,
    /// Bytes of them.
    pub bytes: u64,
    /// What would be cut if the journal was opened.
    pub torn: Option<Torn>,
}

/// Reads the journal in `dir` as [`Journal::open`](super::Journal::open) does, and gives its records, in
/// order, to `record`. Nothing is cut, written or synced.
///
/// # Errors
/// As those of [`Journal::open`](super::Journal::open).
pub fn look(
    disk: &dyn Disk,
    dir: &Path,
    mut record: impl FnMut(Bytes),
) -> Result<Looked, JournalError> {
    let mut looked = Looked::default();
    let names = match disk.list(dir) {
        Err(error) if error.is_not_found() => return Ok(looked),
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
        looked.segments += 1;
        looked.bytes += content.len() as u64;
        looked.torn = scanned.torn.then_some(Torn { file, offset: scanned.end });
        next = Some(scanned.sequence_next);
    }
    Ok(looked)
}

/// How many commits the journal in `dir` has had since it was made. Reads its last segment only.
///
/// # Errors
/// As those of [`Journal::open`](super::Journal::open).
pub fn commits(disk: &dyn Disk, dir: &Path) -> Result<u64, JournalError> {
    let names = match disk.list(dir) {
        Err(error) if error.is_not_found() => vec![],
        names => names?,
    };
    let Some(first) = names.iter().filter_map(|name| sequence_of(name)).max() else { return Ok(0) };
    let file = dir.join(segment_name(first));
    let scanned = scan(&file, &disk.read(&file)?, first, None, None)?;
    Ok(scanned.sequence_next.saturating_sub(1))
}
