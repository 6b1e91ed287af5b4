//! The cold tier: reads single values from the images of checkpoints, and caches them.
//!
//! A replica holds a handle for each image that has one of its cold values. Sweeps leave such an image alone, also when
//! no manifest names it any more. Nothing here is durable: a restart finds the values in the newest checkpoint again.

mod fetcher;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    hash::{BuildHasherDefault, DefaultHasher},
    panic::resume_unwind,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use quick_cache::{
    Weighter,
    unsync::{Cache, DefaultLifecycle},
};
use quorate_protocol::{
    Name,
    cold::{Block, BlockFile, MissingBlock},
};
use quorate_runtime::{InjectedCrash, Mailbox, Node, PendingActor};
use tokio::task::AbortHandle;

use self::fetcher::{Fetch, Fetcher};
use crate::{
    disk::Disk,
    files::{self, FileError},
    numbered::Numbered,
};

/// A smaller value takes hardly more memory than its stub, and less than its place in the cache.
const BLOCK_BYTES_MIN: u32 = 64;
/// No node runs in less memory. So it is a test, which wants all values on disk.
const TESTING_BYTES: u64 = 1 << 20;
/// The memory that the cache takes for a block besides its bytes.
const CACHED_BYTES: u64 = 128;
/// The cache grows and shrinks in steps of this part of the budget, and keeps at least one.
const STEPS: u64 = 16;
const LOG_BYTES_MIN: u64 = 4096;

/// A file's number, and an offset in it.
type Key = (u64, u64);

#[derive(Clone)]
struct Weight;

impl Weighter<Key, Bytes> for Weight {
    fn weight(&self, _: &Key, block: &Bytes) -> u64 {
        block.len() as u64 + CACHED_BYTES
    }
}

/// A fixed hash keeps simulated runs repeatable. Clients cannot choose the keys.
type Blocks = Cache<Key, Bytes, Weight, BuildHasherDefault<DefaultHasher>>;

/// A node's access to its cold values. Clones share it.
#[derive(Clone)]
pub struct ColdTier(Arc<Shared>);

struct Shared {
    node: Node,
    disk: Arc<dyn Disk>,
    fetcher: Mailbox<Fetch>,
    budget_bytes: u64,
    log_bytes: u64,
    cache: Mutex<Blocks>,
    replicas: Mutex<Replicas>,
}

#[derive(Default)]
struct Replicas {
    by_dir: BTreeMap<PathBuf, Replica>,
    /// The number of handles so far.
    opened: u64,
}

/// What one replica uses.
#[derive(Default)]
struct Replica {
    images: BTreeMap<Numbered, Weak<ImageFile>>,
    resident_bytes: u64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ColdTier {
    /// Starts the fetcher on this thread. The cache gets what the replicas leave of `budget_bytes`. Their logs share `log_bytes`.
    pub fn spawn(
        node: &Node,
        disk: Arc<dyn Disk>,
        budget_bytes: u64,
        log_bytes: u64,
    ) -> (ColdTier, AbortHandle) {
        let pending = PendingActor::<Fetcher>::new(node, Name::fetcher(node.id()));
        let (fetcher, own) = (pending.mailbox(), disk.clone());
        let abort = pending.spawn(move |_| Fetcher::new(own.clone()));
        // This only sizes the record of evicted blocks, which tells the often used ones.
        let blocks = (budget_bytes / 4096).clamp(16, 1 << 20) as usize;
        let (hasher, lifecycle) = (BuildHasherDefault::default(), DefaultLifecycle::default());
        let cache = Blocks::with(blocks, budget_bytes.max(1), Weight, hasher, lifecycle).into();
        let (node, replicas) = (node.clone(), Mutex::default());
        let shared = Shared { node, disk, fetcher, budget_bytes, log_bytes, cache, replicas };
        (ColdTier(Arc::new(shared)), abort)
    }

    /// Returns the handle of an image in the checkpoint directory `dir`. The image need not exist yet.
    pub fn open(&self, dir: &Path, part: u32, index: u64) -> Arc<dyn BlockFile> {
        let (name, mut replicas) = (Numbered::Image { part, index }, lock(&self.0.replicas));
        replicas.opened += 1;
        let number = replicas.opened;
        let known = replicas.by_dir.entry(dir.into()).or_default().images.entry(name).or_default();
        known.upgrade().unwrap_or_else(|| {
            let (tier, path, is_closed) = (self.0.clone(), name.path(dir), false.into());
            let file = Arc::new(ImageFile { tier, path, number, is_closed });
            *known = Arc::downgrade(&file);
            file
        })
    }

    /// Reads blocks into the cache on the fetcher's thread, and then calls `done`, also after a failure.
    pub fn fetch(
        &self,
        from: Name,
        blocks: Vec<MissingBlock>,
        done: impl FnOnce() + Send + 'static,
    ) {
        self.0.fetcher.send(from, Fetch::new(blocks, done));
    }

    /// Notes the memory that the replica with this checkpoint directory takes, and gives the cache the rest.
    pub fn set_resident(&self, dir: &Path, bytes: u64) {
        let mut replicas = lock(&self.0.replicas);
        replicas.by_dir.entry(dir.into()).or_default().resident_bytes = bytes;
        let resident: u64 = replicas.by_dir.values().map(|replica| replica.resident_bytes).sum();
        let step = (self.0.budget_bytes / STEPS).max(1);
        let capacity = (self.0.budget_bytes.saturating_sub(resident) / step).max(1) * step;
        let mut cache = lock(&self.0.cache);
        if cache.capacity() != capacity {
            cache.set_capacity(capacity);
        }
    }

    /// The number of replicas that use the tier, but at least 1.
    pub fn replicas(&self) -> u64 {
        lock(&self.0.replicas).by_dir.len().max(1) as u64
    }

    /// The bytes of log that each of them may keep. `u64::MAX` means no limit.
    pub fn log_bytes_max(&self) -> u64 {
        match self.0.log_bytes {
            u64::MAX => u64::MAX,
            all => (all / self.replicas()).max(LOG_BYTES_MIN),
        }
    }

    /// The memory that the cache takes.
    pub fn cache_bytes(&self) -> u64 {
        lock(&self.0.cache).weight()
    }

    /// The tier's statistics, for the status of the replica with this checkpoint directory.
    pub fn figures(&self, dir: &Path) -> [(&'static str, u64); 3] {
        let resident = lock(&self.0.replicas).by_dir.get(dir).map_or(0, |it| it.resident_bytes);
        [
            ("resident_bytes", resident),
            ("resident_bytes_max", self.0.budget_bytes),
            ("cache_bytes", self.cache_bytes()),
        ]
    }

    /// Returns the images in `dir` that have a handle.
    pub(crate) fn in_use(&self, dir: &Path) -> BTreeSet<Numbered> {
        let mut replicas = lock(&self.0.replicas);
        let Some(Replica { images, .. }) = replicas.by_dir.get_mut(dir) else { return [].into() };
        images.retain(|_, file| file.strong_count() > 0);
        images.keys().copied().collect()
    }

    /// Notes that a replica's files are about to be deleted, so that their absence is no damage.
    pub(crate) fn close(&self, dir: &Path) {
        let replica = lock(&self.0.replicas).by_dir.remove(dir).unwrap_or_default();
        for file in replica.images.values().filter_map(Weak::upgrade) {
            file.is_closed.store(true, Relaxed);
        }
    }
}

struct ImageFile {
    tier: Arc<Shared>,
    path: PathBuf,
    number: u64,
    is_closed: AtomicBool,
}

impl ImageFile {
    fn key(&self, block: Block) -> Key {
        (self.number, block.offset)
    }

    fn read_from_disk(&self, block: Block) -> Result<Bytes, FileError> {
        files::read_block(self.tier.disk.as_ref(), &self.path, block).map(Bytes::from)
    }
}

impl fmt::Debug for ImageFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}

impl BlockFile for ImageFile {
    /// Snapshots and backups read all values this way, so it adds nothing to the cache.
    fn read(&self, block: Block) -> Bytes {
        let cached = lock(&self.tier.cache).peek(&self.key(block)).cloned();
        cached.map_or_else(|| self.read_from_disk(block), Ok).unwrap_or_else(|error| {
            if !self.is_closed.load(Relaxed) {
                let node = &self.tier.node;
                node.fatal(Name::fetcher(node.id()), format!("cannot read a value: {error}"));
            }
            // The node stops, or the replica is gone. The caller must not go on without the value.
            resume_unwind(Box::new(InjectedCrash))
        })
    }

    fn is_cached(&self, block: Block) -> bool {
        lock(&self.tier.cache).get(&self.key(block)).is_some()
    }

    fn read_ahead(&self, block: Block) {
        self.tier.disk.read_ahead_at(&self.path, files::range_of(block));
    }

    fn fetch(&self, block: Block) {
        let is_cached = lock(&self.tier.cache).contains_key(&self.key(block));
        if !is_cached && let Ok(bytes) = self.read_from_disk(block) {
            lock(&self.tier.cache).insert(self.key(block), bytes);
        }
    }

    fn block_bytes_min(&self) -> u32 {
        if self.tier.budget_bytes < TESTING_BYTES { 1 } else { BLOCK_BYTES_MIN }
    }
}
