//! A delta: the changes to one region between two checkpoints.
//!
//! A region is restored from its images, and then from each of its deltas in order. Numbers are little-endian:
//!
//! ```text
//! delta        records, the last of which is `end`
//! record       kind u8 | length u32 | body
//! 0 end
//! 1 deletions  hash slot u16 | forgotten version u64 | any number of: database u8 | hash u32 | version u64
//! 2 place      hash slot u16 | hash u32           all keys at this place are gone, except those that follow
//! 3 string     head | value
//! 4 collection head | form u8 | is edited u8      it begins empty, or as the key was before this delta
//! 5 splice     sequence u8 | index u32 | removed u32 | any number of: length u32 | item
//! head         flags u8 | [database u8] | version u64 | [deadline u64] | key length u32 | key
//! ```
//! The flags, forms and items are those of a snapshot. Bit 5 of the flags says that the database follows, which is then 16 or
//! higher. A splice changes the preceding collection. Sequence 0 has its items,
//! and sequence 1 the deadlines of a hash's fields, as the items of a sorted set.

mod decode;
mod encode;

pub use self::{
    decode::{DeltaError, DeltaRestore},
    encode::Delta,
};

/// The size of a record's kind and length.
const RECORD_BYTES: usize = 5;
/// The size of a splice's record up to its first item.
const SPLICE_HEAD_BYTES: u64 = RECORD_BYTES as u64 + 1 + 4 + 4;
/// A splice ends after the item that exceeds this size.
const SPLICE_BYTES: usize = 32 * 1024;

/// A flag of a head.
const HAS_DATABASE: u8 = 0x20;

const END: u8 = 0;
const DELETIONS: u8 = 1;
const PLACE: u8 = 2;
const STRING: u8 = 3;
const COLLECTION: u8 = 4;
const SPLICE: u8 = 5;
