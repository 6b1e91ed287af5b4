//! The sizes and flags of a snapshot's fields.

use crate::store::Totals;

pub(crate) const MAGIC: &[u8; 10] = b"quorate-kv";

pub(crate) const HEADER_BYTES: usize = MAGIC.len() + 2 + 8;

/// Size of an entry's two lengths and version.
pub(crate) const LENGTHS_BYTES: usize = 4 + 4 + 8;

/// Size of a hash slot number and its highest deleted version.
pub(crate) const LOST_BYTES: usize = 2 + 8;

/// Size of a deletion: hash slot, database, hash of the key, and version.
pub(crate) const DELETION_BYTES: usize = 2 + 1 + 4 + 8;

/// Flags of an entry, from format 2.
pub(crate) const DATABASE: u8 = 0x0f;
pub(crate) const HAS_DEADLINE: u8 = 0x10;
pub(crate) const TYPE_SHIFT: u32 = 5;
/// The type of a rope, from format 4.
pub(crate) const ROPE_TYPE: u8 = 6;

/// The format that these entries need.
pub(crate) fn format_of(totals: &Totals) -> u16 {
    match totals.deletions {
        _ if is_plain(totals) => 1,
        _ if totals.need_level_7() => 4,
        0 => 2,
        _ => 3,
    }
}

/// The size of an entry's flags and database.
pub(crate) fn flags_bytes(format: u16) -> usize {
    usize::from(format > 1) + usize::from(format > 3)
}

/// Whether format 1 can represent the data.
pub fn is_plain(totals: &Totals) -> bool {
    totals.deadlines == 0
        && totals.elsewhere == 0
        && !totals.may_have_collections()
        && totals.lost == 0
}

/// Returns the snapshot size for `totals`. It is approximate if there are collections.
pub(crate) fn encoded_len(totals: &Totals) -> u64 {
    let plain = HEADER_BYTES as u64 + totals.keys * LENGTHS_BYTES as u64 + totals.bytes;
    let format = format_of(totals);
    let lost = if format > 1 { 4 + totals.lost * LOST_BYTES as u64 } else { 0 };
    let deletions = if format > 2 { 4 + totals.deletions * DELETION_BYTES as u64 } else { 0 };
    plain + lost + deletions + totals.keys * flags_bytes(format) as u64 + 8 * totals.deadlines
}
