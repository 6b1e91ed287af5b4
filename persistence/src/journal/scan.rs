//! Reads the blocks of one segment, and finds a torn tail or damage.

use std::path::Path;

use bytes::Bytes;

use super::{
    error::JournalError,
    segment::{self, BadHeader, BlockScan, HEADER_BYTES, SegmentHeader, sequence_of},
};
use crate::disk::Disk;

/// Blocks up to this size count as small.
pub(super) const SMALL_BLOCK_BYTES: usize = 8 * 1024;

pub(super) struct Segment {
    pub(super) first_sequence: u64,
    /// Length of the file in bytes.
    pub(super) len: u64,
    /// Bytes of its synced blocks.
    pub(super) live: u64,
    /// The part of `live` that is in small blocks.
    small: u64,
    /// Highest mark of any record in it.
    pub(super) mark: u64,
    /// Whether this process has made the file, and it holds only zeros and sealed sectors (JOURNAL-6).
    pub(super) is_reusable: bool,
}

impl Segment {
    /// Describes a file of `len` bytes without blocks.
    pub(super) fn new(first_sequence: u64, len: u64) -> Segment {
        Segment { first_sequence, len, live: 0, small: 0, mark: 0, is_reusable: false }
    }

    pub(super) fn count_block(&mut self, bytes: usize) {
        self.live += bytes as u64;
        self.small += if bytes <= SMALL_BLOCK_BYTES { bytes as u64 } else { 0 };
    }

    /// Whether small blocks hold at least half of its bytes.
    pub(super) fn has_small_blocks(&self) -> bool {
        2 * self.small >= self.live
    }
}

/// The result of scanning a segment.
pub(super) struct SegmentScan {
    pub(super) segment: Segment,
    pub(super) sequence_next: u64,
    /// Where the last good block ends.
    pub(super) end: u64,
    /// Whether a torn tail follows and must be truncated.
    pub(super) torn: bool,
}

/// Reads one segment and appends its records to `records`, if given.
///
/// `below` is the first sequence number of the next segment, if any. When that segment was created,
/// exactly the blocks before `below` had been synced or read, and this segment was never written
/// again (`begin_segment`). Any later data here was therefore never durable. It may still exist,
/// whole or in part, if a failed sync also lost the truncation meant to undo it.
pub(super) fn scan(
    file: &Path,
    bytes: &[u8],
    first_sequence: u64,
    below: Option<u64>,
    mut records: Option<&mut Vec<Bytes>>,
) -> Result<SegmentScan, JournalError> {
    let corrupt_at = |offset: usize, what| JournalError::Corrupt {
        file: file.to_path_buf(),
        offset: offset as u64,
        what,
    };
    let damaged_header = || corrupt_at(0, "the header of the segment is damaged");
    let header = SegmentHeader::decode(bytes).map_err(|bad| match bad {
        BadHeader::Damaged => damaged_header(),
        BadHeader::Newer(found) => {
            JournalError::NewerFormat { file: file.to_path_buf(), found, known: segment::FORMAT }
        }
    })?;
    let (format, content) = (header.format, &*header.content(bytes));
    let corrupt = |offset, what| corrupt_at(format.in_file(offset), what);
    if !content.starts_with(&bytes[..HEADER_BYTES]) || content.len() < format.unit() {
        return Err(damaged_header());
    }
    if header.first_sequence != first_sequence {
        return Err(corrupt(0, "the segment's name does not match its header"));
    }
    let (mut offset, mut sequence) = (format.unit(), first_sequence);
    let mut segment = Segment::new(first_sequence, bytes.len() as u64);
    let torn = loop {
        if Some(sequence) == below {
            break false;
        }
        match segment::read_block(content, offset, &header, sequence) {
            BlockScan::Block { payload, end } => {
                let payload = &content[payload];
                let frames = segment::records(payload)
                    .ok_or_else(|| corrupt(offset, "the records do not fill their block"))?;
                // Copy each block, so that a record does not keep its whole segment in memory.
                let mut kept =
                    records.as_mut().map(|records| (records, Bytes::copy_from_slice(payload)));
                for (range, mark) in frames {
                    if let Some((records, payload)) = &mut kept {
                        records.push(payload.slice(range));
                    }
                    segment.mark = mark.max(segment.mark);
                }
                segment.count_block(format.in_file(end - offset));
                (offset, sequence) = (end, sequence + 1);
            }
            BlockScan::End => break false,
            BlockScan::Damaged(what) => return Err(corrupt(offset, what)),
            BlockScan::Torn if below.is_some() => {
                return Err(corrupt(offset, "a closed segment ends in a torn block"));
            }
            BlockScan::Torn => {
                let above = sequence.saturating_sub(1);
                match segment::later_block(content, offset, &header, above) {
                    Some(_) => return Err(corrupt(offset, "a bad block before a good one")),
                    None => break true,
                }
            }
        }
    };
    Ok(SegmentScan { segment, sequence_next: sequence, end: format.in_file(offset) as u64, torn })
}

/// Verifies a closed segment whose successor starts with block `below`. Returns its size in bytes.
pub(crate) fn verify(disk: &dyn Disk, file: &Path, below: u64) -> Result<u64, JournalError> {
    let name = file.file_name().and_then(|name| name.to_str());
    let first = name.and_then(sequence_of).unwrap_or_default();
    let content = disk.read(file)?;
    let scanned = scan(file, &content, first, Some(below), None)?;
    match scanned.sequence_next == below {
        true => Ok(content.len() as u64),
        false => {
            let (file, offset) = (file.to_path_buf(), scanned.end);
            Err(JournalError::Corrupt { file, offset, what: "blocks are missing at its end" })
        }
    }
}
