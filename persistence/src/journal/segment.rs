//! The segment file format, and the rules that distinguish torn blocks from damaged ones.
//!
//! ```text
//! segment   header (32 bytes)  block  block  block  zeros or nothing
//! header    "QRJS" | format u32 | salt u64 | first sequence u64 | crc u32 | zeros
//! block     header (32 bytes) | payload | zeros | END        a multiple of 32 bytes
//!   header  "QRJB" | payload length u32 | sequence u64 | crc of the body u32
//!           | zero sectors u32 | crc of the header u32 | "End."
//! payload   records: length u32 | mark u64 | bytes
//! ```
//! All numbers are little-endian. Every checksum is seeded with the segment's salt, which clients
//! never see. A block header's checksum also covers its offset. Client data, even a copy of a
//! journal, is therefore never mistaken for blocks. A body's checksum includes its padding.
//!
//! In format 1, the file holds these bytes as they are. In formats 2 and 3, they are the content of its
//! [sealed sectors](super::sectors). A sector that the segment has not written then reads as zeros, whatever the file holds
//! there. The header and each block are padded to 512 bytes of the file in format 2, and to 4 KiB in format 3.
//!
//! # Torn or damaged
//! A block is written only over zeros or past the end of the file. An interrupted write therefore
//! leaves *zeros in place of data*: in whole sectors or, if only the process died, from some byte
//! on. A block header fits in one sector and ends in "End.", and a body ends in END. Neither marker
//! is zero. The header also records how many of the block's whole or partial sectors are
//! legitimately all zeros.
//! - A block is **torn** if its header or body lacks its last byte, or if it has more zero sectors
//!   than recorded.
//! - Any other checksum mismatch means that it is **damaged**, because no torn write causes one.
//!
//! These rules cannot detect a disk that zeroes synced sectors.

use std::{borrow::Cow, ops::Range};

use crc32fast::Hasher;
use quorate_protocol::planted_bugs::{Bug, is_planted};

use super::sectors;
use crate::disk::{DiskError, DiskFile, PHYSICAL_SECTOR_BYTES, SECTOR_BYTES};

/// Maximum size of one commit's records, including frames: 1 GiB.
pub const COMMIT_BYTES_MAX: usize = 1 << 30;

/// The newest format that this version reads.
pub(crate) const FORMAT: u32 = Format::Aligned as u32;
/// The size of a segment header and of a block header.
pub(crate) const HEADER_BYTES: usize = 32;
/// The size of a record header.
pub(crate) const FRAME_BYTES: usize = 12;

const SEGMENT_MAGIC: [u8; 4] = *b"QRJS";
const BLOCK_MAGIC: [u8; 4] = *b"QRJB";
const HEADER_END: [u8; 4] = *b"End.";
const BODY_END: u8 = b'.';

/// The physical sectors of one write. A longer block takes several, so that its sealed copy stays small.
const WRITE_SECTORS_MAX: usize = 256;

/// How a segment's content lies in its file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// Written while the last release must be able to open the journal.
    Plain = 1,
    /// Only read.
    Sealed = 2,
    Aligned = 3,
}

impl Format {
    /// Blocks begin at multiples of this in the content, after one such unit for the header.
    pub(crate) fn unit(self) -> usize {
        match self {
            Format::Plain => HEADER_BYTES,
            Format::Sealed => sectors::CONTENT_BYTES,
            Format::Aligned => {
                sectors::CONTENT_BYTES * (PHYSICAL_SECTOR_BYTES / SECTOR_BYTES) as usize
            }
        }
    }

    /// The content of one sector, in bytes.
    fn sector(self) -> usize {
        match self {
            Format::Plain => SECTOR_BYTES as usize,
            Format::Sealed | Format::Aligned => sectors::CONTENT_BYTES,
        }
    }

    /// Converts a multiple of the unit from bytes of content to bytes of the file.
    pub(crate) fn in_file(self, content: usize) -> usize {
        content / self.sector() * SECTOR_BYTES as usize + content % self.sector()
    }

    /// The inverse of [`Format::in_file`].
    fn in_content(self, file: usize) -> usize {
        file / SECTOR_BYTES as usize * self.sector() + file % SECTOR_BYTES as usize
    }

    /// The content of a block with this payload, in bytes.
    fn block_content(self, payload: usize) -> usize {
        (HEADER_BYTES + payload + 1).next_multiple_of(self.unit())
    }

    /// The bytes that a block with this payload takes in the file.
    pub(crate) fn block_bytes(self, payload: usize) -> usize {
        self.in_file(self.block_content(payload))
    }

    /// The offset of the first block in the file.
    pub(crate) fn first_block(self) -> usize {
        self.in_file(self.unit())
    }
}

/// The beginning of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) format: Format,
    pub(crate) salt: u64,
    pub(crate) first_sequence: u64,
}

/// Why a segment header cannot be used.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BadHeader {
    Damaged,
    Newer(u32),
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[0..4].copy_from_slice(&SEGMENT_MAGIC);
        bytes[4..8].copy_from_slice(&(self.format as u32).to_le_bytes());
        bytes[8..16].copy_from_slice(&self.salt.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.first_sequence.to_le_bytes());
        let crc = crc32fast::hash(&bytes[..24]);
        bytes[24..28].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    pub(crate) fn decode(segment: &[u8]) -> Result<SegmentHeader, BadHeader> {
        let bytes = segment.get(..HEADER_BYTES).ok_or(BadHeader::Damaged)?;
        let number = u32_at(bytes, 4);
        let format = [Format::Sealed, Format::Aligned].into_iter().find(|it| *it as u32 == number);
        let format = format.unwrap_or(Format::Plain);
        let (salt, first_sequence) = (u64_at(bytes, 8), u64_at(bytes, 16));
        let header = SegmentHeader { format, salt, first_sequence };
        // All formats keep the checksum at this offset, so damage is not mistaken for a newer
        // version.
        let is_whole = crc32fast::hash(&bytes[..24]) == u32_at(bytes, 24);
        match bytes[..4] == SEGMENT_MAGIC && is_whole {
            true if bytes == header.encode() => Ok(header),
            true if number > FORMAT => Err(BadHeader::Newer(number)),
            _ => Err(BadHeader::Damaged),
        }
    }

    /// Returns the content of this segment's file.
    pub(crate) fn content<'a>(&self, file: &'a [u8]) -> Cow<'a, [u8]> {
        match self.format {
            Format::Plain => file.into(),
            Format::Sealed | Format::Aligned => sectors::unseal(file, self.first_sequence).into(),
        }
    }

    /// Writes a block to this segment's file, at `offset` of the file.
    pub(crate) fn write(
        &self,
        file: &mut dyn DiskFile,
        offset: usize,
        content: &[u8],
    ) -> Result<(), DiskError> {
        if self.format == Format::Plain {
            return file.write_at(offset as u64, content);
        }
        let (mut offset, unit) = (offset as u64, self.format.unit());
        assert!(
            offset.is_multiple_of(PHYSICAL_SECTOR_BYTES),
            "JOURNAL-7: {offset} is within a sector"
        );
        for part in content.chunks(WRITE_SECTORS_MAX * unit) {
            let sectors = sectors::seal(part, self.first_sequence);
            file.write_sectors(offset, &sectors)?;
            offset += sectors.len() as u64;
        }
        Ok(())
    }

    /// Writes the header, and pads it to the first block.
    pub(crate) fn write_header(&self, file: &mut dyn DiskFile) -> Result<(), DiskError> {
        let mut content = self.encode().to_vec();
        content.resize(self.format.unit(), 0);
        self.write(file, 0, &content)
    }
}

/// Appends a record to a payload.
pub(crate) fn put_record(payload: &mut Vec<u8>, record: &[u8], mark: u64) {
    payload.extend_from_slice(&(record.len() as u32).to_le_bytes());
    payload.extend_from_slice(&mark.to_le_bytes());
    payload.extend_from_slice(record);
}

fn body_crc(salt: u64, sequence: u64, body: &[u8]) -> u32 {
    let mut hasher = Hasher::new();
    hasher.update(&salt.to_le_bytes());
    hasher.update(&sequence.to_le_bytes());
    hasher.update(body);
    hasher.finalize()
}

fn header_crc(salt: u64, offset: usize, header: &[u8]) -> u32 {
    let mut hasher = Hasher::new();
    hasher.update(&salt.to_le_bytes());
    hasher.update(&(offset as u64).to_le_bytes());
    hasher.update(&header[..24]);
    hasher.finalize()
}

/// Splits `block`, located at `offset`, at sector boundaries and counts the all-zero parts.
fn zero_sectors(format: Format, offset: usize, block: &[u8]) -> u32 {
    let sector = format.sector();
    let head = block.len().min(sector - offset % sector);
    let (head, rest) = block.split_at(head);
    let shares = std::iter::once(head).chain(rest.chunks(sector));
    shares.filter(|share| is_zero(share)).count() as u32
}

/// Pads `block` and fills in its header. It must hold [`HEADER_BYTES`] of reserved space followed
/// by the payload. `offset` is its place in the file.
pub(crate) fn finish_block(block: &mut Vec<u8>, of: &SegmentHeader, offset: usize, sequence: u64) {
    let (format, salt) = (of.format, of.salt);
    let (offset, payload) = (format.in_content(offset), block.len() - HEADER_BYTES);
    block.resize(format.block_content(payload), 0);
    if let Some(last) = block.last_mut() {
        *last = BODY_END;
    }
    let body_crc = body_crc(salt, sequence, &block[HEADER_BYTES..]);
    block[0..4].copy_from_slice(&BLOCK_MAGIC);
    block[4..8].copy_from_slice(&(payload as u32).to_le_bytes());
    block[8..16].copy_from_slice(&sequence.to_le_bytes());
    block[16..20].copy_from_slice(&body_crc.to_le_bytes());
    block[28..32].copy_from_slice(&HEADER_END);
    let zero_sectors = zero_sectors(format, offset, block);
    block[20..24].copy_from_slice(&zero_sectors.to_le_bytes());
    let header_crc = header_crc(salt, offset, block);
    block[24..28].copy_from_slice(&header_crc.to_le_bytes());
}

/// The result of reading at a block boundary.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BlockScan {
    /// A valid block, with its payload range and the offset of the next block.
    Block { payload: Range<usize>, end: usize },
    /// Zeros up to the end of the file, or the end itself.
    End,
    /// Data that an interrupted write could have left.
    Torn,
    /// Data that no interrupted write could have left, with a description.
    Damaged(&'static str),
}

/// Returns the payload length and sequence number of the block at `offset`, if its header checksum
/// is valid.
fn block_header(segment: &[u8], offset: usize, salt: u64) -> Option<(usize, u64)> {
    let header = segment.get(offset..offset + HEADER_BYTES)?;
    let framed = header[..4] == BLOCK_MAGIC && header[28..] == HEADER_END;
    let good = framed && u32_at(header, 24) == header_crc(salt, offset, header);
    good.then(|| (u32_at(header, 4) as usize, u64_at(header, 8)))
}

/// Reads the block at `offset` of a segment's content, which should have the number `sequence`.
pub(crate) fn read_block(
    segment: &[u8],
    offset: usize,
    of: &SegmentHeader,
    sequence: u64,
) -> BlockScan {
    let (format, salt, rest) = (of.format, of.salt, &segment[offset..]);
    if rest.len() < HEADER_BYTES || rest[HEADER_BYTES - 1] == 0 {
        return if is_zero(rest) { BlockScan::End } else { BlockScan::Torn };
    }
    let Some((payload, found)) = block_header(segment, offset, salt) else {
        return BlockScan::Damaged("the header of a block is damaged");
    };
    if found != sequence {
        return BlockScan::Damaged("a block has an unexpected sequence number");
    }
    // The length is untrusted, so check the bounds before using it.
    let planted = is_planted(Bug::TornTailTaken);
    let block = match rest.get(..format.block_content(payload)) {
        Some(block) => block,
        None if planted => rest,
        None => return BlockScan::Torn,
    };
    let body = &block[HEADER_BYTES..];
    if body.last() == Some(&0) && !planted {
        return BlockScan::Torn;
    }
    if u32_at(block, 16) == body_crc(salt, sequence, body) || planted {
        let (from, end) = (offset + HEADER_BYTES, offset + block.len());
        return BlockScan::Block { payload: from..end.min(from + payload), end };
    }
    match zero_sectors(format, offset, block) > u32_at(block, 20) {
        true => BlockScan::Torn,
        false => BlockScan::Damaged("the content of a block is damaged"),
    }
}

/// Finds a valid block after `offset` whose sequence number is above `sequence`.
pub(crate) fn later_block(
    segment: &[u8],
    offset: usize,
    of: &SegmentHeader,
    sequence: u64,
) -> Option<usize> {
    let mut places = (offset..segment.len()).step_by(of.format.unit()).skip(1);
    places.find(|place| match block_header(segment, *place, of.salt) {
        Some((_, found)) if found > sequence => {
            matches!(read_block(segment, *place, of, found), BlockScan::Block { .. })
        }
        _ => false,
    })
}

/// The records in a payload with their marks, or `None` when the frames do not fill it exactly.
pub(crate) fn records(payload: &[u8]) -> Option<Vec<(Range<usize>, u64)>> {
    let (mut found, mut at) = (Vec::new(), 0);
    while at < payload.len() {
        let frame = payload.get(at..at + FRAME_BYTES)?;
        let (from, len) = (at + FRAME_BYTES, u32_at(frame, 0) as usize);
        payload.get(from..from + len)?;
        found.push((from..from + len, u64_at(frame, 4)));
        at = from + len;
    }
    Some(found)
}

pub(crate) fn segment_name(first_sequence: u64) -> String {
    format!("{first_sequence:020}.seg")
}

/// Whether the segment in `file` has format 3.
pub(crate) fn is_aligned(file: &[u8]) -> bool {
    SegmentHeader::decode(file).is_ok_and(|header| header.format == Format::Aligned)
}

/// Parses the first sequence number from a segment's name. Returns `None` for any other file.
pub(crate) fn sequence_of(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".seg")?;
    let sequence = digits.parse().ok()?;
    (segment_name(sequence) == name).then_some(sequence)
}

/// The salt of the segment that begins with `first_sequence` (the mixer of SplitMix64).
pub(super) fn salt_of(seed: u64, first_sequence: u64) -> u64 {
    let mut salt = seed.wrapping_add(first_sequence.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    salt = (salt ^ (salt >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    salt = (salt ^ (salt >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    salt ^ (salt >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OF: SegmentHeader = SegmentHeader { format: Format::Plain, salt: 77, first_sequence: 1 };

    fn segment(payloads: &[&[u8]]) -> Vec<u8> {
        let mut segment = OF.encode().to_vec();
        for (index, payload) in payloads.iter().enumerate() {
            let mut block = vec![0; HEADER_BYTES];
            block.extend_from_slice(payload);
            finish_block(&mut block, &OF, segment.len(), index as u64 + 1);
            segment.extend_from_slice(&block);
        }
        segment
    }

    #[test]
    fn block_length_beyond_the_file_counts_as_torn_and_is_not_allocated() {
        let mut segment = segment(&[b"payload"]);
        let header = &mut segment[HEADER_BYTES..2 * HEADER_BYTES];
        header[4..8].copy_from_slice(&u32::MAX.to_le_bytes());
        let crc = header_crc(OF.salt, HEADER_BYTES, header);
        header[24..28].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(read_block(&segment, HEADER_BYTES, &OF, 1), BlockScan::Torn);
    }

    #[test]
    fn a_record_longer_than_its_payload_is_refused() {
        let mut payload = Vec::new();
        put_record(&mut payload, b"abc", 1);
        assert_eq!(records(&payload), Some(vec![(12..15, 1)]));
        payload[0..4].copy_from_slice(&u32::MAX.to_le_bytes());
        assert_eq!(records(&payload), None);
        assert_eq!(records(&[0; 5]), None);
    }

    #[test]
    fn block_at_another_offset_or_with_another_salt_is_invalid() {
        let mut segment = segment(&[b"one", b"two"]);
        let copy = segment[HEADER_BYTES..].to_vec();
        let at = segment.len();
        segment.extend_from_slice(&copy);
        assert!(matches!(read_block(&segment, at, &OF, 1), BlockScan::Damaged(_)));
        assert_eq!(later_block(&segment, at - HEADER_BYTES, &OF, 0), None);
        assert_eq!(later_block(&segment, 0, &OF, 1), Some(HEADER_BYTES + 64));
        assert_eq!(later_block(&segment, 0, &SegmentHeader { salt: 78, ..OF }, 0), None);
    }

    #[test]
    fn newer_segment_format_is_distinguished_from_a_flipped_bit() {
        let header = SegmentHeader { first_sequence: 5, ..OF };
        let mut bytes = header.encode();
        assert_eq!(SegmentHeader::decode(&bytes), Ok(header));
        bytes[4] = 4;
        assert_eq!(SegmentHeader::decode(&bytes), Err(BadHeader::Damaged));
        let crc = crc32fast::hash(&bytes[..24]);
        bytes[24..28].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(SegmentHeader::decode(&bytes), Err(BadHeader::Newer(4)));
        assert_eq!(SegmentHeader::decode(&bytes[..9]), Err(BadHeader::Damaged));
        bytes[4..20].fill(0xff);
        assert_eq!(SegmentHeader::decode(&bytes), Err(BadHeader::Damaged));
    }
}
