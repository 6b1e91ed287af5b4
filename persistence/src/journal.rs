//! The journal: a write-ahead log that recovers records in commit order after any crash.
//!
//! Each group has one journal. Its owner appends records, and one `commit` makes all of them
//! durable with one write and one sync (group commit).
//!
//! ```text
//! append append append commit ----> one block: one write, one sync    (Committed)
//!                                    in the current segment, or in a new one that begins
//!                                    with the preamble: the owner's hard state
//! trim(through) ------------------> drops segments from the front
//! ```
//!
//! # Invariants
//! JOURNAL-1. Block sequence numbers start at 1, or above those of a discarded journal (EXTENT-3), and increase by one.
//!     Held by `blocks_are_numbered_from_one_across_restarts_and_trims`.
//! JOURNAL-2. A block is written only after the previous one was synced. At most one block is unsynced. Held by
//!     `journal::write`.
//! JOURNAL-3. A block is written only over what reads as zeros, or past the end of the file. Nothing is appended to a
//!     segment that existed at `open`. Held by `block_that_hits_a_full_disk_leaves_no_partial_data`,
//!     `an_idle_restart_writes_nothing_new` and `block_that_lacks_any_sector_is_torn_although_old_blocks_lie_there`.
//! JOURNAL-4. A segment gets its name only after its header (and zero fill) is durable, and its first block only after
//!     its name is durable. The name is that block's sequence number. Held by `crash_at_any_operation_loses_no_commit`
//!     and `blocks_are_numbered_from_one_across_restarts_and_trims`.
//! JOURNAL-5. A segment is dropped only when a later one holds a synced block, whose first record is the preamble.
//!     Segments are dropped one at a time, oldest first. Held by `segment_stays_until_a_later_one_has_a_synced_block`
//!     and `crash_at_any_operation_loses_no_commit`.
//! JOURNAL-6. A file is used again only if it holds nothing but zeros and sealed sectors, and its old name is durably
//!     gone. Held by `power_failure_while_a_file_is_reused_loses_no_commit` and
//!     `file_of_the_first_format_is_not_kept_for_reuse`.
//! JOURNAL-7. In format 3, nothing writes to a physical sector that holds a synced block or the header, not even `open`. Held by
//!     `segment::write` and `power_cut_that_tears_physical_sectors_loses_no_commit`.
//!
//! # Recovery
//! `open` reads blocks in order. An invalid block has one of two causes:
//!
//! - *A torn tail*: the block was being written when the machine or the process died. By JOURNAL-2
//!   nothing was written after it, so it is in the last segment and no valid block with a higher
//!   sequence number follows. By JOURNAL-3 its missing bytes read as zeros. It was never
//!   acknowledged, so `open` truncates it.
//! - *Damage*: any other case. A valid block follows, the segment is closed, a sequence number is
//!   missing, or bytes have changed in a way that no interrupted write explains. Acknowledged data
//!   is lost. [`JournalError::Corrupt`] names the file and offset, and the owner must stop using
//!   the journal.
//!
//! Under DISK-1 to DISK-3 (see [`disk`](crate::disk)) this distinction is exact: a torn tail is
//! never mistaken for damage, nor flipped bits for a torn tail, even in the last block. User data
//! cannot mislead recovery, because every checksum is salted per segment and bound to its position.
//! The only undetectable fault is a disk that loses the last synced sectors. A caller that
//! maintains the `extent`, as `JournalActor` does, also detects whole segments missing from either
//! end.
//!
//! `open` also syncs the data it has read, because a killed process may have left bytes that are
//! visible but not durable. It changes no content, except to truncate a torn tail. The first commit
//! after `open` starts a new segment.

mod allocation;
mod error;
mod look;
mod recovery;
mod reuse;
mod scan;
mod sectors;
mod segment;

use std::collections::VecDeque;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::planted_bugs::{Bug, is_planted};

use crate::disk::{Disk, DiskError, DiskFile, PHYSICAL_SECTOR_BYTES};
pub use error::JournalError;
pub use look::{JournalSummary, Torn, commits, look};
pub(crate) use reuse::is_kept;
use scan::Segment;
pub(crate) use scan::verify;
pub use segment::COMMIT_BYTES_MAX;
use segment::{FRAME_BYTES, Format, HEADER_BYTES, SegmentHeader};
pub(crate) use segment::{is_aligned, put_record, records, segment_name, sequence_of};

/// Buffer capacity retained between commits. Any excess is freed.
const BUFFER_BYTES_KEPT: usize = 256 * 1024;

/// How a journal lays out its files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JournalOptions {
    /// The segment file size in bytes. A larger commit gets a segment that fits it.
    pub segment_bytes: u64,
    /// Whether to zero-fill new segments while commits are small. This slows their creation, but makes each sync
    /// cheaper and reserves the disk space.
    pub zero_fill: bool,
    /// Whether [`Journal::align`] has an effect.
    pub may_align: bool,
    /// The seed for segment salts. It must be unique per journal and unknown to clients.
    pub seed: u64,
}

/// The result of a commit or of its write phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Committed {
    /// Bytes that the block takes on the disk; 0 when there was nothing to write.
    pub bytes: u64,
}

/// Journal statistics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct JournalStats {
    /// Total size of all segment files, including zeros and the files for later segments.
    pub bytes_on_disk: u64,
    /// Number of segment files.
    pub segments: usize,
    /// Syncs of files and directories since `open`, those of `open` included.
    pub syncs: u64,
    /// Blocks written since `open`.
    pub writes: u64,
    /// Bytes of those blocks.
    pub bytes_written: u64,
}

/// An open journal, the only one of its directory.
pub struct Journal {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: JournalOptions,
    segments: VecDeque<Segment>,
    current: Option<Current>,
    spare: Option<Spare>,
    /// That of the next block.
    format: Format,
    /// The files of dropped segments that later ones will use.
    kept: Vec<reuse::Kept>,
    /// Whether the next segment is short.
    begins_short: bool,
    /// See [`Journal::set_busy`].
    is_busy: bool,
    sequence_next: u64,
    /// Room for a block's header, then the records appended since the last `write`.
    buffer: Vec<u8>,
    /// The highest mark in `buffer`.
    buffer_mark: u64,
    unsynced: Option<Unsynced>,
    bytes_since_trim: u64,
    counts: JournalStats,
    poison: Option<JournalError>,
}

/// The last segment, open for writing.
struct Current {
    file: Box<dyn DiskFile>,
    header: SegmentHeader,
    /// Where the next block begins in the file.
    end: usize,
    capacity: usize,
    /// The number of small blocks since the last larger one.
    small_run: usize,
}

impl Current {
    fn is_empty(&self) -> bool {
        self.end == self.header.format.first_block()
    }
}

/// The file that becomes the next segment, while zeros are written to it.
struct Spare {
    file: Box<dyn DiskFile>,
    /// The end offset of the durable zeros that follow the header.
    filled: usize,
}

/// The block between `write` and `sync`.
struct Unsynced {
    bytes: usize,
    mark: u64,
}

impl Journal {
    /// Opens the journal in `dir` and returns all its records in order, including preambles. A
    /// missing or empty directory is an empty journal. Nothing is created before the first commit.
    ///
    /// # Errors
    /// [`JournalError::Corrupt`] if committed data is damaged or missing,
    /// [`JournalError::NewerFormat`], or a disk error.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: JournalOptions,
    ) -> Result<(Journal, Vec<Bytes>), JournalError> {
        let mut journal = Journal {
            disk,
            dir: dir.to_path_buf(),
            options,
            segments: VecDeque::new(),
            current: None,
            spare: None,
            format: Format::Plain,
            kept: Vec::new(),
            begins_short: false,
            is_busy: false,
            sequence_next: 1,
            buffer: vec![0; HEADER_BYTES],
            buffer_mark: 0,
            unsynced: None,
            bytes_since_trim: 0,
            counts: JournalStats::default(),
            poison: None,
        };
        let records = journal.recover()?;
        Ok((journal, records))
    }

    /// Gives each further block physical sectors of its own (JOURNAL-7), in format 3. The last release cannot read that.
    pub fn align(&mut self) {
        if self.options.may_align {
            self.format = Format::Aligned;
        }
    }

    /// Makes an empty journal continue the sequence numbers of a discarded one.
    pub(crate) fn continue_at(&mut self, sequence: u64) {
        if self.segments.is_empty() {
            self.sequence_next = sequence;
        }
    }

    /// Returns the number of commits since the journal's creation. All are durable after `open` and
    /// after `sync`.
    pub fn commits(&self) -> u64 {
        self.sequence_next.saturating_sub(1)
    }

    /// Buffers a record for the next commit. `mark` is the highest log slot in the record, or 0 for
    /// none. `trim` uses it.
    ///
    /// # Errors
    /// [`JournalError::TooLarge`] if the commit would exceed [`COMMIT_BYTES_MAX`] (the record is
    /// not added), or the error that poisoned the journal.
    pub fn append(&mut self, record: &[u8], mark: u64) -> Result<(), JournalError> {
        self.check()?;
        let payload = self.buffer.len() - HEADER_BYTES;
        let bytes = payload.saturating_add(FRAME_BYTES).saturating_add(record.len());
        if bytes > COMMIT_BYTES_MAX {
            return Err(JournalError::TooLarge { bytes });
        }
        segment::put_record(&mut self.buffer, record, mark);
        self.buffer_mark = self.buffer_mark.max(mark);
        Ok(())
    }

    /// Makes room for records of these lengths. A buffer that doubles is copied, and faults in twice their pages.
    pub(crate) fn reserve(&mut self, lengths: impl Iterator<Item = usize>) {
        let bytes: usize = lengths.map(|length| FRAME_BYTES + length).sum();
        self.buffer.reserve(bytes.min(COMMIT_BYTES_MAX) + PHYSICAL_SECTOR_BYTES as usize);
    }

    /// Drops the records that were appended and not written.
    pub(crate) fn clear_buffer(&mut self) {
        self.buffer.truncate(HEADER_BYTES);
        if self.buffer.capacity() > BUFFER_BYTES_KEPT {
            // The allocator can give it out again only if it is freed whole.
            self.buffer = vec![0; HEADER_BYTES];
        }
        self.buffer_mark = 0;
    }

    /// Makes everything appended so far durable: `write`, then `sync`.
    ///
    /// # Errors
    /// See [`Journal::write`] and [`Journal::sync`].
    pub fn commit(&mut self, preamble: &[u8]) -> Result<Committed, JournalError> {
        let committed = self.write(preamble)?;
        self.sync()?;
        Ok(committed)
    }

    /// Writes all appended records as one block: the first phase of a commit. The block is not
    /// durable, and must not be acknowledged, before [`Journal::sync`]. Records appended meanwhile
    /// belong to the next commit.
    ///
    /// If the block starts a new segment, a non-empty `preamble` becomes its first record, with
    /// mark 0. It must hold all state that the owner needs from earlier records with mark 0,
    /// because older segments may then be dropped. The commit's records follow it, so the owner
    /// must tolerate replaying them after a newer preamble.
    ///
    /// # Errors
    /// If the disk is full ([`JournalError::is_full`]), the records stay buffered and the commit
    /// may be retried. [`JournalError::TooLarge`] as in `append`. Any other error poisons the
    /// journal: every later call returns it.
    ///
    /// # Panics
    /// If the previous block was not synced (JOURNAL-2).
    pub fn write(&mut self, preamble: &[u8]) -> Result<Committed, JournalError> {
        self.check()?;
        assert!(self.unsynced.is_none(), "JOURNAL-2: the former block is not synced");
        let payload = self.buffer.len() - HEADER_BYTES;
        if payload == 0 {
            return Ok(Committed { bytes: 0 });
        }
        if payload.saturating_add(FRAME_BYTES).saturating_add(preamble.len()) > COMMIT_BYTES_MAX {
            return Err(JournalError::TooLarge { bytes: payload + FRAME_BYTES + preamble.len() });
        }
        match self.write_buffer(preamble) {
            Ok(bytes) => {
                self.unsynced = Some(Unsynced { bytes, mark: self.buffer_mark });
                self.clear_buffer();
                Ok(Committed { bytes: bytes as u64 })
            }
            Err(error) => {
                // Remove the padding from the block that did not fit.
                self.buffer.truncate(HEADER_BYTES + payload);
                Err(error)
            }
        }
    }

    /// Makes the written block durable, if there is one: the second phase of a commit.
    ///
    /// # Errors
    /// Any error poisons the journal. The state after a failed sync is unknown (DISK-4), so it is
    /// never retried.
    pub fn sync(&mut self) -> Result<(), JournalError> {
        self.check()?;
        let Some(unsynced) = self.unsynced.take() else {
            return Ok(());
        };
        let (Some(current), Some(segment)) = (&mut self.current, self.segments.back_mut()) else {
            unreachable!("an unsynced block lies in the current segment, the last one");
        };
        self.counts.syncs += 1;
        let synced = match is_planted(Bug::BlockNotSynced) {
            true => Ok(()),
            false => current.file.sync_data(),
        };
        let synced = match is_planted(Bug::FailedSyncTriedAgain) {
            true => synced.or_else(|_| current.file.sync_data()),
            false => synced,
        };
        if let Err(error) = synced {
            // Truncate, so that a later process does not mistake the visible bytes for durable
            // ones.
            let _ = current.file.truncate(current.end as u64);
            return Err(self.poisoned_by(error));
        }
        current.end += unsynced.bytes;
        current.small_run =
            if unsynced.bytes <= scan::SMALL_BLOCK_BYTES { current.small_run + 1 } else { 0 };
        segment.len = segment.len.max(current.end as u64);
        segment.count_block(unsynced.bytes);
        segment.mark = match is_planted(Bug::TrimByLastMark) {
            true => unsynced.mark,
            false => segment.mark.max(unsynced.mark),
        };
        self.sequence_next += 1;
        self.bytes_since_trim += unsynced.bytes as u64;
        Ok(())
    }

    /// Makes the next commit start a new segment, so that `trim` can drop the current one.
    ///
    /// # Panics
    /// When a written block was not synced.
    pub fn roll(&mut self) {
        assert!(self.unsynced.is_none(), "JOURNAL-2: the last block is not synced");
        if self.segments.back().is_some_and(|segment| segment.live > 0) {
            self.current = None;
        }
    }

    /// Drops leading segments whose marks are all at most `through`, and returns their count. A
    /// segment is dropped only if a later one holds a synced block (JOURNAL-5).
    ///
    /// # Errors
    /// Any error poisons the journal.
    pub fn trim(&mut self, through: u64) -> Result<usize, JournalError> {
        self.check()?;
        let mut dropped = 0;
        while let (Some(front), Some(next)) = (self.segments.front(), self.segments.get(1))
            && front.mark <= through
            && next.live > 0
        {
            self.drop_first().map_err(|error| self.poisoned_by(error))?;
            dropped += 1;
        }
        self.bytes_since_trim = 0;
        Ok(dropped)
    }

    /// The first and the last segment that hold synced blocks, by their first sequence numbers.
    pub(crate) fn extent(&self) -> Option<(u64, u64)> {
        let mut written = self.segments.iter().filter(|segment| segment.live > 0);
        let first = written.next()?.first_sequence;
        Some((first, written.next_back().map_or(first, |last| last.first_sequence)))
    }

    /// The highest mark in the first `count` segments, if more than one segment follows them.
    pub(crate) fn mark_of_first(&self, count: usize) -> Option<u64> {
        self.segments.get(count + 1)?;
        self.segments.iter().take(count).map(|segment| segment.mark).max()
    }

    /// The first segment that `trim` would leave.
    pub(crate) fn first_after_trim(&self, through: u64) -> Option<u64> {
        let nexts = self.segments.iter().skip(1);
        let mut pairs = self.segments.iter().zip(nexts);
        let left = pairs.find(|(front, next)| front.mark > through || next.live == 0);
        left.map(|(front, _)| front).or(self.segments.back()).map(|front| front.first_sequence)
    }

    /// Returns the journal's statistics.
    pub fn stats(&self) -> JournalStats {
        let spare = self.spare.as_ref().map_or(0, |spare| spare.filled as u64);
        let segments: u64 = self.segments.iter().map(|segment| segment.len).sum();
        let bytes_on_disk = segments + spare + self.kept_bytes();
        JournalStats { bytes_on_disk, segments: self.segments.len(), ..self.counts }
    }

    /// Returns the bytes of blocks synced since the last `trim`. Before the first `trim`, this
    /// includes the blocks that `open` found. The owner uses it to schedule checkpoints.
    pub fn bytes_since_trim(&self) -> u64 {
        self.bytes_since_trim
    }

    /// Bytes of all synced blocks that the journal still holds.
    pub fn live_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.live).sum()
    }

    /// Bytes of records appended and not yet written, frames included.
    pub fn buffered_bytes(&self) -> usize {
        self.buffer.len() - HEADER_BYTES
    }

    fn check(&self) -> Result<(), JournalError> {
        self.poison.clone().map_or(Ok(()), Err)
    }

    fn poisoned_by(&mut self, error: DiskError) -> JournalError {
        self.poison = Some(error.clone().into());
        error.into()
    }

    fn current_path(&self) -> PathBuf {
        let first = self.segments.back().map_or(0, |segment| segment.first_sequence);
        self.dir.join(segment_name(first))
    }

    /// Writes the buffer as the next block, in a new segment if necessary. Returns the block size.
    fn write_buffer(&mut self, preamble: &[u8]) -> Result<usize, JournalError> {
        let preamble = if is_planted(Bug::SegmentWithoutStanding) { &[] } else { preamble };
        let payload = self.buffer.len() - HEADER_BYTES;
        let first_payload = match preamble.is_empty() {
            true => payload,
            false => payload + FRAME_BYTES + preamble.len(),
        };
        let fits = self.current.as_ref().is_some_and(|current| {
            let payload = if current.is_empty() { first_payload } else { payload };
            current.header.format == self.format
                && current.end + self.format.block_bytes(payload) <= current.capacity
        });
        if !fits {
            self.begin_segment(first_payload)?;
        }
        let Some(current) = &mut self.current else {
            unreachable!("there is room in the current segment");
        };
        let mut first_block;
        let block = match current.is_empty() && !preamble.is_empty() {
            true => {
                first_block = vec![0; HEADER_BYTES];
                segment::put_record(&mut first_block, preamble, 0);
                first_block.extend_from_slice(&self.buffer[HEADER_BYTES..]);
                &mut first_block
            }
            false => &mut self.buffer,
        };
        segment::finish_block(block, &current.header, current.end, self.sequence_next);
        let bytes = current.header.format.in_file(block.len());
        self.counts.writes += 1;
        self.counts.bytes_written += bytes as u64;
        if let Err(error) = current.header.write(current.file.as_mut(), current.end, block) {
            return Err(self.on_write_error(error));
        }
        Ok(bytes)
    }

    /// Handles a failed block write. A full disk is recoverable once the block's range is restored
    /// (JOURNAL-3). Any other error poisons the journal.
    fn on_write_error(&mut self, error: DiskError) -> JournalError {
        let Some(current) = self.current.as_mut().filter(|_| error.is_full()) else {
            return self.poisoned_by(error);
        };
        let end = current.end as u64;
        self.counts.syncs += 1;
        match current.file.truncate(end).and_then(|()| current.file.sync_data()) {
            Ok(()) => {
                if let Some(segment) = self.segments.back_mut() {
                    segment.len = end;
                }
                JournalError::Disk(error)
            }
            Err(worse) => self.poisoned_by(worse),
        }
    }
}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Journal")
            .field("current", &self.current_path())
            .field("sequence_next", &self.sequence_next)
            .field("stats", &self.stats())
            .field("poison", &self.poison)
            .finish_non_exhaustive()
    }
}
