//! A cold tier for the tools that replay a store outside a node: one file without a name, which goes with the process.

use std::{
    collections::BTreeMap,
    fs::File,
    os::unix::fs::FileExt,
    path::PathBuf,
    sync::{Arc, Mutex, OnceLock},
};

use bytes::Bytes;
use quorate_protocol::cold::{Block, BlockFile, ColdImage, Hole, Pager};

use super::{
    BLOCK_BYTES_MIN, lock,
    pages::{PAGE_UNITS, UNIT_BYTES},
};

/// A pager without a cache. What it cannot write stays in memory.
#[derive(Clone, Debug)]
pub struct Scratch(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    dir: PathBuf,
    warm_bytes_max: u64,
    file: OnceLock<Option<File>>,
    /// The length of the file, and the offsets of its free places by their sizes.
    places: Mutex<(u64, BTreeMap<u64, Vec<u64>>)>,
}

impl Scratch {
    /// Each state then keeps up to about twice `warm_bytes_max` of its values in memory. The file is made in `dir` once it is needed.
    pub fn new(dir: PathBuf, warm_bytes_max: u64) -> Scratch {
        Scratch(Arc::new(Shared {
            dir,
            warm_bytes_max,
            file: OnceLock::new(),
            places: Mutex::default(),
        }))
    }

    fn file(&self) -> Option<&File> {
        self.0.file.get_or_init(|| tempfile::tempfile_in(&self.0.dir).ok()).as_ref()
    }

    fn keep(&self, bytes: &[u8]) -> Arc<Place> {
        let size = (bytes.len() as u64).next_multiple_of(UNIT_BYTES.into());
        let (end, free) = &mut *lock(&self.0.places);
        let offset = free
            .get_mut(&size)
            .and_then(Vec::pop)
            .unwrap_or_else(|| std::mem::replace(end, *end + size));
        let is_written = self.file().is_some_and(|file| file.write_all_at(bytes, offset).is_ok());
        let unwritten = (!is_written).then(|| Bytes::copy_from_slice(bytes));
        Arc::new(Place { scratch: self.clone(), offset, size, unwritten })
    }
}

impl Pager for Scratch {
    fn write(&self, page: Bytes) -> (Arc<dyn BlockFile>, Block) {
        (self.keep(&page), Block::new(0, page.len() as u32, crc32fast::hash(&page)))
    }

    fn page_bytes(&self) -> usize {
        (PAGE_UNITS * UNIT_BYTES) as usize
    }

    fn warm_bytes_max(&self) -> u64 {
        self.0.warm_bytes_max
    }

    fn spill(&self, values: Bytes) -> Arc<dyn ColdImage> {
        self.keep(&values)
    }

    fn unspilled_bytes_max(&self) -> u64 {
        self.0.warm_bytes_max
    }
}

/// A part of the file. Dropping it frees that.
#[derive(Debug)]
struct Place {
    scratch: Scratch,
    offset: u64,
    size: u64,
    unwritten: Option<Bytes>,
}

impl BlockFile for Place {
    fn read(&self, block: Block) -> Bytes {
        if let Some(all) = &self.unwritten {
            return all.slice(block.offset as usize..).slice(..block.bytes as usize);
        }
        let mut bytes = vec![0; block.bytes as usize];
        let read = self
            .scratch
            .file()
            .map(|file| file.read_exact_at(&mut bytes, self.offset + block.offset));
        let is_intact = matches!(read, Some(Ok(()))) && crc32fast::hash(&bytes) == block.crc;
        assert!(
            is_intact,
            "a temporary file in {} is damaged: set TMPDIR to another disk",
            self.scratch.0.dir.display()
        );
        bytes.into()
    }

    fn is_cached(&self, _: Block) -> bool {
        false
    }

    fn read_ahead(&self, _: Block) {}

    fn fetch(&self, _: Block) {}
}

impl ColdImage for Place {
    fn block_bytes_min(&self) -> u32 {
        BLOCK_BYTES_MIN
    }

    fn leave_out(&self, _: Hole) {}
}

impl Drop for Place {
    fn drop(&mut self) {
        lock(&self.scratch.0.places).1.entry(self.size).or_default().push(self.offset);
    }
}
