//! A cold tier in memory, which counts what is read and written.

use std::sync::{
    Arc, Mutex, OnceLock,
    atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use bytes::Bytes;
use quorate_protocol::cold::{Block, BlockFile, ColdImage, Hole, Pager};

/// A disk that counts the reads of blocks which were not fetched.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    pub(crate) reads: Arc<AtomicUsize>,
    pub(crate) written_bytes: Arc<AtomicUsize>,
    pub(crate) page_bytes: usize,
    pub(crate) warm_bytes_max: u64,
}

/// An image or a page.
#[derive(Debug, Default)]
pub(crate) struct File {
    pub(crate) content: OnceLock<Bytes>,
    pub(crate) is_fetched: AtomicBool,
    pub(crate) holes: Mutex<Vec<Hole>>,
    pub(crate) disk: Disk,
}

impl BlockFile for File {
    fn read(&self, block: Block) -> Bytes {
        self.disk.reads.fetch_add((!self.is_cached(block)).into(), Relaxed);
        let content = self.content.get().expect("the file is written");
        content.slice(block.offset as usize..).slice(..block.bytes as usize)
    }

    fn is_cached(&self, _: Block) -> bool {
        self.is_fetched.load(Relaxed)
    }

    fn read_ahead(&self, _: Block) {}

    fn fetch(&self, _: Block) {
        self.is_fetched.store(true, Relaxed);
    }
}

impl ColdImage for File {
    fn block_bytes_min(&self) -> u32 {
        1
    }

    fn leave_out(&self, hole: Hole) {
        self.holes.lock().unwrap().push(hole);
    }
}

impl Pager for Disk {
    fn write(&self, page: Bytes) -> (Arc<dyn BlockFile>, Block) {
        self.written_bytes.fetch_add(page.len(), Relaxed);
        let block = Block::new(0, page.len() as u32, 0);
        (Arc::new(File { content: page.into(), disk: self.clone(), ..File::default() }), block)
    }

    fn spill(&self, values: Bytes) -> Arc<dyn ColdImage> {
        self.written_bytes.fetch_add(values.len(), Relaxed);
        Arc::new(File { content: values.into(), disk: self.clone(), ..File::default() })
    }

    fn unspilled_bytes_max(&self) -> u64 {
        self.warm_bytes_max.max(3000)
    }

    fn page_bytes(&self) -> usize {
        self.page_bytes
    }

    fn warm_bytes_max(&self) -> u64 {
        self.warm_bytes_max
    }
}
