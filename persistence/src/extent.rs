//! Records, outside a journal, which of its segments must exist.
//!
//! Checksums detect changed bytes in a journal, and sequence numbers detect gaps. Neither detects a
//! missing end or a missing journal. A file name in the data directory does.
//!
//! ```text
//! journal-g<group>-<first>-<last>    an empty file; segments first through last must exist
//! journal-g<group>-<next>-0          the journal was discarded, and continues with block <next>
//! journal-shared-<first>-<last>      the same range for the shared journal
//! ```
//! An update is a rename, which is atomic and works on a full disk.
//!
//! # Invariants
//! EXTENT-1. Every segment in the recorded range exists, unless it was removed externally. The range grows after a
//!     segment's first block is durable, and shrinks before a segment is dropped. Held by
//!     `crash_at_any_operation_loses_no_record_and_reports_no_missing_segment`.
//! EXTENT-2. No block is reported durable before the range covers its segment. Held by
//!     `acknowledged_record_never_vanishes_unnoticed_with_the_last_segment`.
//! EXTENT-3. A journal never reuses a sequence number, even after it was discarded. A directory's commit count
//!     therefore never decreases. Held by `journal_discard_survives_a_crash_at_any_operation`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_protocol::GroupId;

use crate::disk::{Disk, DiskError, SECTOR_BYTES, list_or_empty};
use crate::journal::{JournalError, commits, is_aligned, is_kept, segment_name, sequence_of};

/// First and last segment, by their first sequence numbers. A last of 0 means none.
type Segments = (u64, u64);

/// Identifies one of a node's journals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Owner {
    Group(GroupId),
    Shared,
}

fn name_of(owner: Owner, (first, last): Segments) -> String {
    match owner {
        Owner::Group(group) => format!("journal-{group}-{first:020}-{last:020}"),
        Owner::Shared => format!("journal-shared-{first:020}-{last:020}"),
    }
}

/// Parses the name of an extent file. Returns `None` for any other file.
pub(crate) fn parse(name: &str) -> Option<(Owner, Segments)> {
    let mut parts = name.strip_prefix("journal-")?.splitn(3, '-');
    let owner = match parts.next()? {
        "shared" => Owner::Shared,
        group => Owner::Group(GroupId(group.strip_prefix('g')?.parse().ok()?)),
    };
    let segments = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    (name_of(owner, segments) == name).then_some((owner, segments))
}

/// Returns the journals that were discarded and not written since, with their commit counts.
pub(crate) fn discarded(disk: &dyn Disk, home: &Path) -> Result<BTreeMap<Owner, u64>, DiskError> {
    let names = list_or_empty(disk, home)?;
    let empty = names.iter().filter_map(|name| parse(name)).filter(|(_, (_, last))| *last == 0);
    Ok(empty.filter_map(|(owner, (next, _))| Some((owner, next.checked_sub(1)?))).collect())
}

/// Whether the last release could open the journals of `home`, of which there is at least one. `dir_of` finds them.
pub(crate) fn allows_rollback(
    disk: &dyn Disk,
    home: &Path,
    dir_of: impl Fn(Owner) -> PathBuf,
) -> Result<bool, DiskError> {
    let (names, mut has_journal) = (list_or_empty(disk, home)?, false);
    for (owner, (_, last)) in names.iter().filter_map(|name| parse(name)).filter(|it| it.1.1 > 0) {
        match disk.read_at(&dir_of(owner).join(segment_name(last)), 0, SECTOR_BYTES as usize) {
            Ok(header) if is_aligned(&header) => return Ok(false),
            Err(error) if !error.is_not_found() => return Err(error),
            _ => has_journal = true,
        }
    }
    Ok(has_journal)
}

/// Checks that the journal in `dir` has the recorded segments.
///
/// # Errors
/// [`JournalError::Corrupt`] names a missing segment.
pub(crate) fn check(
    disk: &dyn Disk,
    dir: &Path,
    (first, last): Segments,
) -> Result<(), JournalError> {
    let names = list_or_empty(disk, dir)?;
    let found = || names.iter().filter_map(|name| sequence_of(name));
    let missing = match last > 0 {
        true if found().next().is_none_or(|lowest| lowest > first) => first,
        true if found().next_back().is_none_or(|highest| highest < last) => last,
        _ => return Ok(()),
    };
    let (file, what) = (dir.join(segment_name(missing)), "the segment is missing");
    Err(JournalError::Corrupt { file, offset: 0, what })
}

/// The recorded segment range of one journal.
pub(crate) struct Extent {
    disk: Arc<dyn Disk>,
    home: PathBuf,
    owner: Owner,
    /// `None` until the extent file exists.
    recorded: Option<Segments>,
}

impl Extent {
    /// Loads the extent of `owner` from the data directory `home` and checks the journal in `dir`
    /// against it. Completes a discard that a crash interrupted.
    ///
    /// # Errors
    /// See [`check`].
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        home: &Path,
        owner: Owner,
        dir: &Path,
    ) -> Result<Extent, JournalError> {
        disk.create_dir_all(home)?;
        // A rename by a killed process may be visible but not durable.
        disk.sync_dir(home)?;
        let names = disk.list(home)?;
        let own = names.iter().filter_map(|name| parse(name)).filter(|(of, _)| *of == owner);
        let recorded = own.map(|(_, segments)| segments).max();
        check(disk.as_ref(), dir, recorded.unwrap_or_default())?;
        let extent = Extent { disk, home: home.into(), owner, recorded };
        extent.remove_discarded(dir)?;
        Ok(extent)
    }

    /// Returns the lowest sequence number that a block may have (EXTENT-3).
    pub(crate) fn sequence_min(&self) -> u64 {
        self.recorded.map_or(1, |(first, _)| first.max(1))
    }

    /// Durably forgets the journal in `dir`, which must be closed, and removes its segments.
    ///
    /// # Errors
    /// Fails if the last segment is unreadable, or with a disk error.
    pub(crate) fn discard(&mut self, dir: &Path) -> Result<(), JournalError> {
        let commits = commits(self.disk.as_ref(), dir)?;
        if commits > 0 || self.disk.exists(&dir.join(segment_name(1)))? {
            self.begin()?;
            // Skip the next block's number, because a segment may already be named after it.
            self.record_range((self.sequence_min().max(commits + 2), 0))?;
        }
        Ok(self.remove_discarded(dir)?)
    }

    fn remove_discarded(&self, dir: &Path) -> Result<(), DiskError> {
        let Some((next, 0)) = self.recorded else { return Ok(()) };
        let names = list_or_empty(self.disk.as_ref(), dir)?;
        let is_old = |name: &str| sequence_of(name).is_some_and(|first| first < next);
        for name in names.iter().filter(|name| is_old(name) || is_kept(name)) {
            // Sync each removal, because out-of-order removals would leave a gap.
            self.disk.remove(&dir.join(name))?;
            self.disk.sync_dir(dir)?;
        }
        Ok(())
    }

    /// Creates the extent file if it does not exist.
    ///
    /// # Errors
    /// Returns disk errors. If the disk is full, nothing has changed.
    pub(crate) fn begin(&mut self) -> Result<(), DiskError> {
        if self.recorded.is_none() {
            let mut file = self.disk.create_temp(&self.home)?;
            file.sync_data()?;
            file.persist(&self.home.join(name_of(self.owner, (0, 0))))?;
            self.disk.sync_dir(&self.home)?;
            self.recorded = Some((0, 0));
        }
        Ok(())
    }

    /// Durably records that these segments exist. Does nothing before `begin`.
    ///
    /// # Errors
    /// Returns disk errors. The journal must not be used afterwards.
    pub(crate) fn record_range(&mut self, segments: Segments) -> Result<(), DiskError> {
        if let Some(former) = self.recorded.filter(|former| *former != segments) {
            let path = |segments| self.home.join(name_of(self.owner, segments));
            self.disk.rename(&path(former), &path(segments))?;
            self.disk.sync_dir(&self.home)?;
            self.recorded = Some(segments);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extent_file_names_round_trip() {
        for segments in [(0, 0), (1, 1), (340, u64::MAX)] {
            for owner in [Owner::Group(GroupId(12)), Owner::Shared] {
                assert_eq!(parse(&name_of(owner, segments)), Some((owner, segments)));
            }
        }
        for other in ["journal", "journal-g1", "journal-g1-1-2", "journal-g01-0-0", "identity"] {
            assert_eq!(parse(other), None, "{other}");
        }
    }
}
