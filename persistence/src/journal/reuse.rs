//! Keeps the files of trimmed segments for later ones.
//!
//! A sync is cheapest within blocks that the file already has. A reused file has them without the zeros, which would
//! double the journal's writes. The kept files are temporary files, and never make the journal larger than it has been.

use std::path::{Path, PathBuf};

use quorate_protocol::planted_bugs::{Bug, is_planted};

use super::{
    Journal,
    error::JournalError,
    segment::{SegmentHeader, segment_name},
};
use crate::disk::{DiskError, DiskFile, TEMP_PREFIX};

/// The most files that a journal keeps. One trim of a busy group drops about half as many.
const KEPT_MAX: usize = 16;

/// The file of a dropped segment, and its length.
pub(super) struct Kept {
    pub(super) path: PathBuf,
    pub(super) len: u64,
}

/// Whether this is the name of a kept file.
pub(crate) fn is_kept(name: &str) -> bool {
    name.strip_prefix(TEMP_PREFIX).is_some_and(|rest| rest.starts_with("kept-"))
}

impl Journal {
    /// Returns the size of the files that are kept for reuse.
    pub fn kept_bytes(&self) -> u64 {
        self.kept.iter().map(|kept| kept.len).sum()
    }

    /// Removes the files that are kept for reuse.
    ///
    /// # Errors
    /// Any error poisons the journal.
    pub fn free_kept(&mut self) -> Result<(), JournalError> {
        self.check()?;
        while let Some(Kept { path, .. }) = self.kept.pop() {
            match self.disk.remove(&path) {
                Err(error) if !error.is_not_found() => return Err(self.poisoned_by(error)),
                _ => {}
            }
        }
        Ok(())
    }

    /// Durably drops the first segment, and keeps its file if that can be used again (JOURNAL-6).
    pub(super) fn drop_first(&mut self) -> Result<(), DiskError> {
        let Some(first) = self.segments.front() else { return Ok(()) };
        let path = self.dir.join(segment_name(first.first_sequence));
        // A file that got no zeros ends with its last block.
        let (len, usual) = (first.len, self.options.segment_bytes);
        let is_usual = (usual / 2..=usual).contains(&len);
        let kept = (first.is_reusable && is_usual && self.kept.len() < KEPT_MAX)
            .then(|| self.dir.join(format!("{TEMP_PREFIX}kept-{}", first.first_sequence)));
        let kept = match kept.map(|kept| self.disk.rename(&path, &kept).map(|()| kept)) {
            Some(Err(error)) if error.is_full() => None,
            renamed => renamed.transpose()?,
        };
        if kept.is_none() {
            self.disk.remove(&path)?;
        }
        // Sync each removal, because out-of-order removals would leave a gap.
        self.disk.sync_dir(&self.dir)?;
        self.counts.syncs += 1;
        self.kept.extend(kept.map(|path| Kept { path, len }));
        self.segments.pop_front();
        Ok(())
    }

    /// Makes a kept file the segment with this header. Returns `None` if somebody has removed the file, or made a hard link
    /// to it as a copy. A failure changes no segment.
    pub(super) fn reuse(
        &mut self,
        kept: &Path,
        header: SegmentHeader,
    ) -> Result<Option<Box<dyn DiskFile>>, DiskError> {
        let reused = match self.disk.open_existing(kept) {
            Ok(mut file) if !file.has_other_names() => {
                self.rename_with_header(kept, file.as_mut(), header).map(|()| Some(file))
            }
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(None),
        };
        if !matches!(reused, Ok(Some(_))) {
            // If this fails too, the next `open` removes the file.
            let _ = self.disk.remove(kept);
        }
        reused
    }

    fn rename_with_header(
        &mut self,
        kept: &Path,
        file: &mut dyn DiskFile,
        header: SegmentHeader,
    ) -> Result<(), DiskError> {
        header.write_header(file)?;
        self.counts.syncs += 1;
        if !is_planted(Bug::ReusedBeforeSync) {
            file.sync_data()?;
        }
        self.disk.rename(kept, &self.dir.join(segment_name(header.first_sequence)))
    }
}
