//! Cold values: those that a replica has dropped from memory, because a file of its checkpoint holds them.
//!
//! The store does no IO, so it reads them through [`BlockFile`].

use std::{fmt, sync::Arc};

use bytes::Bytes;

/// The bytes of one value in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Block {
    /// Where they begin in the file's content.
    pub offset: u64,
    /// Their number.
    pub bytes: u32,
    /// Their CRC-32.
    pub crc: u32,
}

impl Block {
    /// Creates a block from its fields.
    pub fn new(offset: u64, bytes: u32, crc: u32) -> Block {
        Block { offset, bytes, crc }
    }
}

/// An immutable file. It stays on the disk for as long as this handle exists.
pub trait BlockFile: fmt::Debug + Send + Sync {
    /// Returns a block from the cache, or else waits for the disk. A block that is missing or damaged is never returned:
    /// the call reports it, and unwinds.
    fn read(&self, block: Block) -> Bytes;

    /// Whether [`BlockFile::read`] would find a block in the cache.
    fn is_cached(&self, block: Block) -> bool;

    /// Says that a block will be fetched soon, without waiting for it.
    fn read_ahead(&self, block: Block);

    /// Reads a block into the cache. It leaves any error to [`BlockFile::read`].
    fn fetch(&self, block: Block);

    /// The size below which a value is not worth dropping.
    fn block_bytes_min(&self) -> u32;
}

/// A block that is not in the cache, and its file.
pub type MissingBlock = (Arc<dyn BlockFile>, Block);
