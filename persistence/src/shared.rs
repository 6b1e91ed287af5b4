//! The shared journal, in which several groups commit with one write and one sync.
//!
//! A group's records are stored long-term in its own journal. The shared journal holds only the
//! group's *tail*: the records that will form the next block of its own journal. That block is
//! written when the group makes a commit of its own, or when the shared journal has grown too large. An idle
//! group therefore never blocks trimming here.
//!
//! ```text
//! shared   | g1:8 g2:5 | g1:8 g3:2 | g2:6 g3:2 |     an entry names a group and its next block
//! g1       ... 7                                     recovers blocks to 7, then two entries
//! g2       ... 4 5                                   block 5 has replaced the entry g2:5
//!
//! entry    group u32 | block u64 | the preamble, then the records, framed as in a block
//! ```
//!
//! # Invariants
//! SHARED-1. A group's records are those in its own journal, followed by those in the shared entries that refer to its
//!     next block. Once written, that block starts with the same records, so none is recovered twice. Held by
//!     `no_record_is_lost_or_repeated_after_crashes_at_any_operation`.
//! SHARED-2. An entry is dropped only when the block that it names is durable, or its group's journal was discarded.
//!     Held by `no_record_is_lost_or_repeated_after_crashes_at_any_operation`.
//! SHARED-3. A group adds entries only after it has committed to its own journal since opening it. Before that, a block
//!     from an earlier run whose sync failed could still appear under the block number that the entries refer to
//!     (DISK-4). Held by `first_commit_after_each_open_goes_to_the_groups_own_journal`.
//! SHARED-4. The directory's identity format is raised before the first entry is written, which locks out older
//!     versions. Held by `no_record_is_lost_or_repeated_after_crashes_at_any_operation`.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use quorate_protocol::{
    GroupId,
    planted_bugs::{Bug, is_planted},
};

use crate::{
    disk::Disk,
    extent::{self, Owner},
    files::FileError,
    journal::{self, JournalError, JournalOptions, JournalSummary},
    layout::{DataDir, Identity},
    tracked::{Marked, TrackedJournal},
};

/// A group's records that belong in the next block of its own journal.
pub(crate) struct Tail {
    /// The sequence number of that block.
    pub(crate) block: u64,
    /// The preamble, in case that block begins a segment.
    pub(crate) preamble: Bytes,
    pub(crate) records: Vec<Marked>,
}

impl Tail {
    fn encode(&self, group: GroupId) -> Bytes {
        let mut entry = [&group.0.to_le_bytes()[..], &self.block.to_le_bytes()].concat();
        journal::put_record(&mut entry, &self.preamble, 0);
        for (record, mark) in &self.records {
            journal::put_record(&mut entry, record, *mark);
        }
        entry.into()
    }

    fn decode(entry: &Bytes) -> Option<(GroupId, Tail)> {
        let (group, rest) = entry.split_first_chunk()?;
        let (block, frames) = rest.split_first_chunk()?;
        let records = journal::records(frames)?.into_iter();
        let mut records = records.map(|(range, mark)| (entry.slice_ref(&frames[range]), mark));
        let (preamble, _) = records.next()?;
        let tail = Tail { block: u64::from_le_bytes(*block), preamble, records: records.collect() };
        Some((GroupId(u32::from_le_bytes(*group)), tail))
    }

    /// Returns whether this tail continues the journal in `dir`, which has `commits` blocks.
    ///
    /// # Errors
    /// The journal lacks blocks that it had when the tail was written.
    fn continues(&self, dir: &Path, commits: u64) -> Result<bool, JournalError> {
        let next = commits.saturating_add(1);
        if self.block > next {
            let what = "blocks are missing that the shared journal continues";
            return Err(JournalError::Corrupt { file: dir.into(), offset: 0, what });
        }
        Ok(self.block == next)
    }
}

/// The newest tail of each group, with the first shared block that holds a part of it.
#[derive(Default)]
struct Tails(BTreeMap<GroupId, (u64, Tail)>);

impl Tails {
    /// Collects the entries of the shared journal in `dir`. They count as older than any block.
    fn of(dir: &Path, entries: &[Bytes]) -> Result<Tails, JournalError> {
        let mut tails = Tails::default();
        for entry in entries {
            let what = "an entry of the shared journal cannot be read";
            let unreadable = || JournalError::Corrupt { file: dir.into(), offset: 0, what };
            let (group, tail) = Tail::decode(entry).ok_or_else(unreadable)?;
            tails.add(group, 0, tail);
        }
        Ok(tails)
    }

    /// Reads the tails in the data directory `home`, and changes nothing.
    fn look(disk: &dyn Disk, home: &Path) -> Result<(Tails, JournalSummary), JournalError> {
        let (dir, mut entries) = (DataDir::shared_journal_in(home), vec![]);
        let summary = journal::look(disk, &dir, |entry| entries.push(entry))?;
        Ok((Tails::of(&dir, &entries)?, summary))
    }

    fn add(&mut self, group: GroupId, since: u64, more: Tail) {
        match self.0.get_mut(&group) {
            Some((_, tail)) if tail.block == more.block => {
                tail.preamble = more.preamble;
                tail.records.extend(more.records);
            }
            _ => _ = self.0.insert(group, (since, more)),
        }
    }
}

/// The open shared journal of a node. Its files exist from the first commit on.
pub(crate) struct SharedJournal {
    disk: Arc<dyn Disk>,
    home: PathBuf,
    pub(crate) journal: TrackedJournal,
    tails: Tails,
    /// The entries of the block between `write` and `sync`.
    unsynced: Vec<(GroupId, Tail)>,
}

impl SharedJournal {
    /// Opens the shared journal of the data directory `home`.
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        home: &Path,
        options: JournalOptions,
    ) -> Result<SharedJournal, JournalError> {
        let dir = DataDir::shared_journal_in(home);
        let options = JournalOptions { seed: !options.seed, ..options };
        let (journal, entries) = TrackedJournal::open(disk, home, Owner::Shared, &dir, options)?;
        let (disk, tails) = (disk.clone(), Tails::of(&dir, &entries)?);
        Ok(SharedJournal { disk, home: home.into(), journal, tails, unsynced: vec![] })
    }

    /// Returns a group's durable tail. It is current only after [`SharedJournal::on_opened`].
    pub(crate) fn tail(&self, group: GroupId) -> Option<&Tail> {
        self.tails.0.get(&group).map(|(_, tail)| tail)
    }

    /// Returns the group with the oldest tail, which limits how far this journal can be trimmed.
    pub(crate) fn oldest(&self) -> Option<GroupId> {
        self.tails.0.iter().min_by_key(|(_, (since, _))| since).map(|(group, _)| *group)
    }

    /// Forgets a tail that the group's own journal has replaced. That journal is in `dir`, and has
    /// `commits` durable blocks.
    pub(crate) fn on_opened(
        &mut self,
        group: GroupId,
        dir: &Path,
        commits: u64,
    ) -> Result<(), JournalError> {
        if let Some(tail) = self.tail(group)
            && !tail.continues(dir, commits)?
        {
            self.release(group);
        }
        Ok(())
    }

    /// Forgets a group's tail, which is no longer needed (SHARED-2).
    pub(crate) fn release(&mut self, group: GroupId) {
        self.tails.0.remove(&group);
    }

    /// Writes additions to the tails as one block, and returns its size. If the disk is full,
    /// nothing has changed.
    pub(crate) fn write(&mut self, additions: Vec<(GroupId, Tail)>) -> Result<u64, JournalError> {
        if self.journal.commits() == 0 {
            self.keep_older_versions_out()?;
        }
        let block = self.journal.commits() + 1;
        let entry = |(group, tail): &(GroupId, Tail)| (tail.encode(*group), block);
        let entries: Vec<Marked> = additions.iter().map(entry).collect();
        let bytes = self.journal.write(&entries, &[])?;
        self.unsynced = additions;
        Ok(bytes)
    }

    /// Returns whether a block is written and not synced.
    pub(crate) fn is_unsynced(&self) -> bool {
        !self.unsynced.is_empty()
    }

    /// Makes the written block durable, and returns the groups in it.
    pub(crate) fn sync(&mut self) -> Result<Vec<GroupId>, JournalError> {
        self.journal.sync()?;
        let groups = self.unsynced.iter().map(|(group, _)| *group).collect();
        for (group, more) in self.unsynced.drain(..) {
            self.tails.add(group, self.journal.commits(), more);
        }
        Ok(groups)
    }

    /// Drops the leading segments that hold no part of any tail (SHARED-2).
    pub(crate) fn trim(&mut self) -> Result<(), JournalError> {
        let starts = self.tails.0.values().map(|(since, _)| *since);
        let needed = if is_planted(Bug::SharedTailLost) { starts.max() } else { starts.min() };
        self.journal.trim(needed.unwrap_or(u64::MAX))
    }

    /// SHARED-4.
    fn keep_older_versions_out(&self) -> Result<(), JournalError> {
        Identity::mark_shared(self.disk.as_ref(), &self.home).map_err(|error| match error {
            FileError::Disk(error) => JournalError::Disk(error),
            FileError::Corrupt { file, offset, what } => {
                JournalError::Corrupt { file, offset, what }
            }
            FileError::NewerFormat { file, found, known } => {
                JournalError::NewerFormat { file, found, known }
            }
        })
    }
}

/// Returns whether `tail` continues the journal of `group` in the data directory `home`.
fn is_current(
    disk: &dyn Disk,
    home: &Path,
    group: GroupId,
    tail: &Tail,
) -> Result<bool, JournalError> {
    let dir = DataDir::journal_in(home, group.0);
    let discarded = extent::discarded(disk, home)?.remove(&Owner::Group(group));
    tail.continues(&dir, journal::commits(disk, &dir)?.max(discarded.unwrap_or(0)))
}

/// Checks that there is no gap between any group's own journal and its tail, in the data directory
/// `home`.
pub(crate) fn check(disk: &dyn Disk, home: &Path) -> Result<(), JournalError> {
    let (Tails(tails), _) = Tails::look(disk, home)?;
    tails.iter().try_for_each(|(group, (_, tail))| is_current(disk, home, *group, tail).map(drop))
}

/// Passes all records of `group` in the data directory `home` to `record`, in order: those of its
/// own journal, then those in the shared one. Changes nothing. The summary counts the segments of
/// the group's own journal, and names a torn tail of either.
///
/// # Errors
/// See [`Journal::open`](crate::Journal::open).
pub fn look_group(
    disk: &dyn Disk,
    home: &Path,
    group: GroupId,
    mut record: impl FnMut(Bytes),
) -> Result<JournalSummary, JournalError> {
    let own = journal::look(disk, &DataDir::journal_in(home, group.0), &mut record)?;
    let (Tails(mut tails), shared) = Tails::look(disk, home)?;
    if let Some((_, tail)) = tails.remove(&group)
        && is_current(disk, home, group, &tail)?
    {
        tail.records.into_iter().for_each(|(bytes, _)| record(bytes));
    }
    Ok(JournalSummary { torn: own.torn.or(shared.torn), ..own })
}
