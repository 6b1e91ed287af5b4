//! Cold values: those that a replica has dropped from memory, because a file holds them.
//!
//! The store does no IO, so it reaches the files through these traits.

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

/// A value that an image's outline leaves out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Hole {
    /// Where the image has the value.
    pub block: Block,
    /// What the image's owner has to know of it.
    pub tag: [u8; 2],
}

impl Hole {
    /// Creates a hole from its fields.
    pub fn new(block: Block, tag: [u8; 2]) -> Hole {
        Hole { block, tag }
    }
}

/// The error of a reader that leaves no values out.
#[derive(Clone, Copy, Debug, Default, thiserror::Error)]
#[error("an outline lacks a value that is needed")]
#[non_exhaustive]
pub struct UnexpectedHole;

/// An immutable file, or a part of one. It stays on the disk for as long as this handle exists.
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
}

/// An image of a checkpoint, whose values may become cold.
pub trait ColdImage: BlockFile {
    /// The size below which a value is not worth dropping.
    fn block_bytes_min(&self) -> u32;

    /// Says that a restart need not read a value. Call it in order, while the image is written or read.
    fn leave_out(&self, hole: Hole);
}

/// Keeps pages: the parts of large collections that have left memory. They are not durable.
pub trait Pager: fmt::Debug + Send + Sync {
    /// Takes a page, and keeps it until the handle is dropped. It waits for the disk only if many pages are unwritten.
    fn write(&self, page: Bytes) -> (Arc<dyn BlockFile>, Block);

    /// The size of a full page.
    fn page_bytes(&self) -> usize;

    /// The bytes of large collections that one replica may keep in memory.
    fn warm_bytes_max(&self) -> u64;

    /// Keeps whole values that cannot wait for a checkpoint, and returns the file that consists of them.
    fn spill(&self, values: Bytes) -> Arc<dyn ColdImage>;

    /// The bytes of such values that one replica may keep in memory.
    fn unspilled_bytes_max(&self) -> u64;

    /// Says that a command needs this much memory for a moment.
    fn make_room(&self, _bytes: u64) {}

    /// The limits of its node for large operations.
    fn transit(&self) -> Transit {
        Transit::UNLIMITED
    }
}

/// A node's limits for requests and replies under way. Each of their bytes is in memory several times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Transit {
    /// An operation above this size is *large*.
    pub large_bytes: u64,
    /// The bytes of the large reads that run together, and those of the large writes. A larger operation runs alone.
    pub running_bytes_max: u64,
    /// The bytes that one operation may put into a log.
    pub logged_bytes_max: u64,
}

impl Transit {
    /// The limits of a node that keeps all values in memory.
    pub const UNLIMITED: Transit = Transit::new(256 << 10, u64::MAX, u64::MAX);
    /// A reply is in its blocks, in its values and in its encoding.
    pub const COPIES: u64 = 3;

    /// Creates limits from their fields.
    pub const fn new(large_bytes: u64, running_bytes_max: u64, logged_bytes_max: u64) -> Transit {
        Transit { large_bytes, running_bytes_max, logged_bytes_max }
    }
}

/// A block that is not in the cache.
#[non_exhaustive]
pub struct MissingBlock {
    /// Its file.
    pub file: Arc<dyn BlockFile>,
    /// Its place there.
    pub block: Block,
    /// Finds the further blocks that it points to, once it is in the cache.
    pub then: Option<Box<dyn FnOnce() -> Vec<MissingBlock> + Send + Sync>>,
}

impl MissingBlock {
    /// A block that points to no other.
    pub fn new(file: Arc<dyn BlockFile>, block: Block) -> MissingBlock {
        MissingBlock { file, block, then: None }
    }
}
