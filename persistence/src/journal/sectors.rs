//! Sealed sectors, which let a segment's file be used again without filling it with zeros.
//!
//! ```text
//! sector    content (504 bytes) | tag u32 | crc of both u32
//! ```
//! The tag is the low half of the segment's first sequence number, so it differs from that of the file's earlier uses.
//! A sector is written atomically (DISK-3, DISK-7). It therefore holds zeros, or is sealed for this segment or for an earlier
//! one. Anything else is damage.

use quorate_protocol::planted_bugs::{Bug, is_planted};

use crate::disk::SECTOR_BYTES;

const SECTOR: usize = SECTOR_BYTES as usize;
/// The bytes of a sector before its seal.
pub(super) const CONTENT_BYTES: usize = SECTOR - 8;
const CRC_AT: usize = SECTOR - 4;

fn tag_of(first_sequence: u64) -> [u8; 4] {
    (first_sequence as u32).to_le_bytes()
}

/// Splits `content` into sealed sectors. The last one is padded with zeros.
pub(super) fn seal(content: &[u8], first_sequence: u64) -> Vec<u8> {
    let mut sectors = Vec::with_capacity(content.len().div_ceil(CONTENT_BYTES) * SECTOR);
    for part in content.chunks(CONTENT_BYTES) {
        let begin = sectors.len();
        sectors.extend_from_slice(part);
        sectors.resize(begin + CONTENT_BYTES, 0);
        sectors.extend_from_slice(&tag_of(first_sequence));
        let crc = crc32fast::hash(&sectors[begin..]);
        sectors.extend_from_slice(&crc.to_le_bytes());
    }
    sectors
}

/// Joins the content of a file's whole sectors. Those that this segment has not written become zeros. Damaged ones become
/// ones, so that no block counts as torn because of them.
pub(super) fn unseal(file: &[u8], first_sequence: u64) -> Vec<u8> {
    let mut content = Vec::with_capacity(file.len());
    for sector in file.as_chunks::<SECTOR>().0 {
        let is_sealed = sector[CRC_AT..] == crc32fast::hash(&sector[..CRC_AT]).to_le_bytes();
        let is_own = sector[CONTENT_BYTES..CRC_AT] == tag_of(first_sequence);
        if is_sealed && (is_own || is_planted(Bug::OldSectorRead)) {
            content.extend_from_slice(&sector[..CONTENT_BYTES]);
        } else {
            let is_unwritten = is_sealed || *sector == [0; SECTOR];
            content.resize(content.len() + CONTENT_BYTES, if is_unwritten { 0 } else { 0xff });
        }
    }
    content
}
