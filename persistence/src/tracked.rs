//! A journal that keeps its extent up to date (EXTENT-1, EXTENT-2).

use std::{path::Path, sync::Arc, time::Duration};

use bytes::Bytes;

use crate::{
    disk::Disk,
    extent::{Extent, Owner},
    journal::{Journal, JournalError, JournalOptions},
};

/// Bytes of the next segment to preallocate after a commit. A whole segment would delay later
/// commits by milliseconds.
const PREPARE_BYTES: usize = 128 * 1024;

/// Each preallocation step costs a sync. If syncs take longer than this, preallocating the whole
/// segment at once delays fewer commits.
const PREPARE_SYNC_MAX: Duration = Duration::from_millis(10);

/// A journal is busy if it writes this many bytes within [`BUSY_TIME`].
const BUSY_BYTES: u64 = 3 << 20;
const BUSY_TIME: Duration = Duration::from_secs(1);

/// A journal is quiet if it has not written this part of a segment within [`QUIET_TIME`].
const QUIET_PART: u64 = 32;
const QUIET_TIME: Duration = Duration::from_secs(2);

/// The segments that one step of a trim drops. Each costs a sync, for which all commits wait. A
/// commit adds at most one segment, so trimming keeps up.
const TRIM_SEGMENTS: usize = 2;

/// A record, and the highest slot that it refers to.
pub(crate) type Marked = (Bytes, u64);

/// An open journal and its extent. The methods fail as those of [`Journal`] do.
pub(crate) struct TrackedJournal {
    journal: Journal,
    extent: Extent,
    /// The bound of the trim that is under way.
    trims_below: Option<u64>,
    /// When it was last judged whether the journal is busy, and the bytes written by then.
    judged: (Duration, u64),
    /// When the journal last proved not to be quiet, and the bytes written by then.
    active: (Duration, u64),
    segment_bytes: u64,
}

impl TrackedJournal {
    /// Opens the journal in `dir`, whose extent is in the data directory `home`.
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        home: &Path,
        owner: Owner,
        dir: &Path,
        options: JournalOptions,
    ) -> Result<(TrackedJournal, Vec<Bytes>), JournalError> {
        let extent = Extent::open(disk.clone(), home, owner, dir)?;
        let (mut journal, records) = Journal::open(disk.clone(), dir, options)?;
        journal.continue_at(extent.sequence_min());
        let (judged, active) = Default::default();
        let (trims_below, segment_bytes) = (None, options.segment_bytes);
        Ok((
            TrackedJournal { journal, extent, trims_below, judged, active, segment_bytes },
            records,
        ))
    }

    pub(crate) fn commits(&self) -> u64 {
        self.journal.commits()
    }

    /// The size of its files, without those that are kept for reuse.
    pub(crate) fn bytes_in_use(&self) -> u64 {
        self.journal.stats().bytes_on_disk - self.journal.kept_bytes()
    }

    /// See [`Journal::align`].
    pub(crate) fn align(&mut self) {
        self.journal.align();
    }

    /// Whether it keeps files for reuse.
    pub(crate) fn keeps_files(&self) -> bool {
        self.journal.kept_bytes() > 0
    }

    /// Whether it writes too little to need those files soon.
    pub(crate) fn is_quiet(&self, now: Duration) -> bool {
        now > self.active.0 + QUIET_TIME
    }

    /// See [`Journal::free_kept`].
    pub(crate) fn free_kept(&mut self) -> Result<(), JournalError> {
        self.journal.free_kept()
    }

    /// See [`Journal::begin_short`].
    pub(crate) fn begin_short(&mut self) {
        self.journal.begin_short();
    }

    /// Writes the records as one block, and returns its size. If the disk is full, nothing has
    /// changed.
    pub(crate) fn write<'a>(
        &mut self,
        records: impl IntoIterator<Item = &'a Marked> + Clone,
        preamble: &[u8],
    ) -> Result<u64, JournalError> {
        self.extent.begin()?;
        self.journal.reserve(records.clone().into_iter().map(|(record, _)| record.len()));
        for (record, mark) in records {
            self.journal.append(record, *mark)?;
        }
        let written = self.journal.write(preamble);
        self.journal.clear_buffer();
        Ok(written?.bytes)
    }

    /// Makes the written block durable.
    pub(crate) fn sync(&mut self) -> Result<(), JournalError> {
        self.journal.sync()?;
        match self.journal.extent() {
            Some(segments) => Ok(self.extent.record_range(segments)?),
            None => Ok(()),
        }
    }

    /// Preallocates a part of the next segment, after a sync that began at `begun` and `took` this long.
    pub(crate) fn prepare(&mut self, begun: Duration, took: Duration) -> Result<(), JournalError> {
        let (written, (since, before)) = (self.journal.stats().bytes_written, self.judged);
        let is_late = begun > since + BUSY_TIME;
        if is_late || written - before >= BUSY_BYTES {
            self.journal.set_busy(!is_late);
            self.judged = (begun, written);
        }
        if written - self.active.1 >= self.segment_bytes / QUIET_PART {
            self.active = (begun + took, written);
        }
        if took < PREPARE_SYNC_MAX { self.journal.prepare(PREPARE_BYTES) } else { Ok(()) }
    }

    /// Begins a trim, which [`TrackedJournal::trim_step`] carries out between commits.
    pub(crate) fn begin_trim(&mut self, below: u64) {
        self.trims_below = self.trims_below.max(Some(below));
    }

    /// Drops a few segments if a trim is under way. Returns whether it needs another step.
    pub(crate) fn trim_step(&mut self) -> Result<bool, JournalError> {
        let Some(below) = self.trims_below else { return Ok(false) };
        let mark = self.journal.mark_of_first(TRIM_SEGMENTS);
        let (step, before) =
            (mark.map_or(below, |mark| below.min(mark.saturating_add(1))), self.journal.extent());
        self.trim(step)?;
        self.trims_below.take_if(|_| step == below || self.journal.extent() == before);
        Ok(self.trims_below.is_some())
    }

    /// Drops leading segments whose marks are all below `below`.
    pub(crate) fn trim(&mut self, below: u64) -> Result<(), JournalError> {
        let through = below.saturating_sub(1);
        if let (Some((_, last)), Some(first)) =
            (self.journal.extent(), self.journal.first_after_trim(through))
        {
            self.extent.record_range((first, last))?;
        }
        self.journal.trim(through).map(drop)
    }
}
