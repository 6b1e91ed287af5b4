//! Creates segment files, and fills the next one with zeros ahead of time.

use quorate_protocol::planted_bugs::{Bug, is_planted};

use super::{
    Current, Journal, Spare,
    error::JournalError,
    reuse::Kept,
    scan::Segment,
    segment::{Format, HEADER_BYTES, SegmentHeader, salt_of, segment_name},
};
use crate::disk::{DiskError, DiskFile};

/// Blocks above this size count as large.
const BULK_BYTES: usize = 256 * 1024;

/// Number of large blocks per segment, and the maximum factor by which a segment grows to fit them.
const BULK_BLOCKS: usize = 8;

/// The buffer for one write when zero-filling a new segment. Linux caches a larger write as one unit, and counts all of it
/// as written again with each block.
static ZEROS: [u8; 4096] = [0; 4096];

/// Blocks up to this size on average count as medium.
const MEDIUM_BLOCK_BYTES: u64 = 32 * 1024;

/// After this many small blocks in a row, a segment that began without zeros gets them.
const SMALL_RUN: usize = 32;

/// The size of a short segment: see [`Journal::begin_short`].
const SHORT_BYTES: usize = 256 * 1024;

impl Journal {
    /// Makes the next segment small, if zero-filling is on. A rarely used journal then takes little
    /// time and space.
    pub(crate) fn begin_short(&mut self) {
        self.begins_short = self.options.zero_fill;
    }

    /// Says whether commits come so fast that cheap syncs matter more than few writes.
    pub(crate) fn set_busy(&mut self, is_busy: bool) {
        self.is_busy = is_busy;
    }

    /// Zero-fills up to `bytes_max` of the next segment once the current one is half full. Call it
    /// between commits, so that no commit waits for a whole segment to be filled.
    ///
    /// # Errors
    /// Any error poisons the journal, except a full disk, which changes nothing.
    pub fn prepare(&mut self, bytes_max: usize) -> Result<(), JournalError> {
        self.check()?;
        match self.fill_current(bytes_max) {
            Err(error) if !error.is_full() => return Err(self.poisoned_by(error)),
            _ => {}
        }
        let half_full = |current: &Current| 2 * current.end >= current.capacity;
        let is_due = self.kept.is_empty() && self.current.as_ref().is_some_and(half_full);
        if !is_due || !self.wants_zeros() {
            return Ok(());
        }
        match self.fill_spare(bytes_max) {
            // The spare file was dropped, which freed its space.
            Err(error) if error.is_full() => Ok(()),
            filled => filled.map_err(|error| self.poisoned_by(error)),
        }
    }

    /// Keeps zeros ahead of the blocks when a light load follows a bulk load. Otherwise its syncs would stay slow until the
    /// segment is full. The next commit syncs the zeros.
    fn fill_current(&mut self, bytes_max: usize) -> Result<(), DiskError> {
        let (Some(current), Some(segment)) = (&mut self.current, self.segments.back_mut()) else {
            return Ok(());
        };
        let filled = segment.len as usize;
        let is_due = current.small_run >= SMALL_RUN && filled - current.end < bytes_max / 2;
        if self.options.zero_fill && self.unsynced.is_none() && is_due && filled < current.capacity
        {
            let end = current.capacity.min(filled.saturating_add(bytes_max));
            // On a full disk, the next attempt waits for another run.
            write_zeros(current.file.as_mut(), filled, end)
                .inspect_err(|_| current.small_run = 0)?;
            segment.len = end as u64;
        }
        Ok(())
    }

    /// Whether the next segment is filled with zeros, judging by the blocks of the last one. Zeros double the bytes of
    /// every block, which pays only for small ones, and for medium ones in a busy journal.
    fn wants_zeros(&self) -> bool {
        let pays = |last: &Segment| last.has_small_blocks() || self.is_busy && self.is_medium(last);
        self.options.zero_fill && self.segments.back().is_none_or(pays)
    }

    fn is_medium(&self, last: &Segment) -> bool {
        last.live <= self.sequence_next.saturating_sub(last.first_sequence) * MEDIUM_BLOCK_BYTES
    }

    fn fill_spare(&mut self, bytes_max: usize) -> Result<(), DiskError> {
        let capacity = self.options.segment_bytes as usize;
        let mut spare = match self.spare.take() {
            Some(spare) => spare,
            None => Spare { file: self.disk.create_temp(&self.dir)?, filled: HEADER_BYTES },
        };
        let end = capacity.min(spare.filled.saturating_add(bytes_max));
        if spare.filled < end {
            write_zeros(spare.file.as_mut(), spare.filled, end)?;
            spare.file.sync_data()?;
            self.counts.syncs += 1;
            spare.filled = end;
        }
        self.spare = Some(spare);
        Ok(())
    }

    /// Creates a segment for the next block, which has a payload of this size (JOURNAL-4).
    pub(super) fn begin_segment(&mut self, payload: usize) -> Result<(), JournalError> {
        let first_sequence = self.sequence_next;
        let usual = self.options.segment_bytes as usize;
        // For large blocks, zero-filling saves little and takes as long as the blocks themselves.
        // Each new segment also costs several syncs.
        let is_bulk = self.options.zero_fill && payload > BULK_BYTES;
        let format = self.format;
        let is_filled = !is_bulk && self.wants_zeros();
        if is_bulk {
            self.free_kept()?;
        }
        let bytes_min = format.first_block() + format.block_bytes(payload);
        let capacity = match is_bulk {
            true => (BULK_BLOCKS * bytes_min).min(BULK_BLOCKS * usual).max(bytes_min).max(usual),
            false if self.begins_short => bytes_min.max(usual.min(SHORT_BYTES)),
            false => bytes_min.max(usual),
        };
        let salt = salt_of(self.options.seed, first_sequence);
        let header = SegmentHeader { format, salt, first_sequence };
        self.current = None;
        // A last segment without blocks has the same name, so replace it.
        let unused = match self.segments.back() {
            Some(last) if last.first_sequence == first_sequence => self.segments.pop_back(),
            _ => None,
        };
        let end = format.first_block();
        let reused = self.kept.pop_if(|_| capacity == usual).and_then(|Kept { path, len }| {
            Some(self.reuse(&path, header).transpose()?.map(|file| (file, len)))
        });
        let made = reused.unwrap_or_else(|| {
            let filled = is_filled.then_some(capacity);
            Ok((self.make_segment(header, filled)?, filled.unwrap_or(end) as u64))
        });
        let (file, len) = match made {
            Ok(made) => made,
            Err(error) => {
                self.segments.extend(unused);
                return Err(match error.is_full() {
                    true => JournalError::Disk(error),
                    false => self.poisoned_by(error),
                });
            }
        };
        self.begins_short = false;
        let mut segment = Segment::new(first_sequence, len);
        segment.is_reusable = format == Format::Aligned && self.options.zero_fill;
        self.segments.push_back(segment);
        self.current = Some(Current { file, header, end, capacity, small_run: 0 });
        if !is_planted(Bug::SegmentNameNotSynced) {
            self.disk.sync_dir(&self.dir).map_err(|error| self.poisoned_by(error))?;
        }
        self.counts.syncs += 1;
        Ok(())
    }

    /// Creates a segment file and renames it into place. A failure changes nothing.
    fn make_segment(
        &mut self,
        header: SegmentHeader,
        zeros_until: Option<usize>,
    ) -> Result<Box<dyn DiskFile>, DiskError> {
        self.disk.create_dir_all(&self.dir)?;
        let spare = self.spare.take();
        let (mut file, filled) = match spare {
            Some(Spare { file, filled }) => (file, filled),
            None => (self.disk.create_temp(&self.dir)?, HEADER_BYTES),
        };
        header.write_header(file.as_mut())?;
        if let Some(end) = zeros_until {
            write_zeros(file.as_mut(), filled.max(header.format.first_block()), end)?;
        }
        self.counts.syncs += 1;
        file.sync_data()?;
        file.persist(&self.dir.join(segment_name(header.first_sequence)))
    }
}

fn write_zeros(file: &mut dyn DiskFile, from: usize, to: usize) -> Result<(), DiskError> {
    let mut at = from;
    while at < to {
        let bytes = ZEROS.len().min(to - at);
        file.write_at(at as u64, &ZEROS[..bytes])?;
        at += bytes;
    }
    Ok(())
}
