//! The cold tier: reads single values from the images of checkpoints, keeps the pages of large collections, and caches both.
//!
//! A replica holds a handle for each image that has one of its cold values. Sweeps leave such an image alone, also when
//! no manifest names it any more. Nothing here is durable: a restart finds the values in the newest checkpoint again.

mod charges;
mod fetcher;
mod intake;
pub(crate) mod outline;
mod pages;
mod pins;
pub(crate) mod scratch;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    hash::{BuildHasherDefault, DefaultHasher},
    panic::resume_unwind,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use quick_cache::{
    Weighter,
    unsync::{Cache, DefaultLifecycle},
};
use quorate_protocol::{
    Name, Role,
    cold::{Block, BlockFile, ColdImage, Hole, MissingBlock, Transit},
};
use quorate_runtime::{InjectedCrash, Mailbox, Node, Sender, lock};
use tokio::task::AbortHandle;

use self::{
    fetcher::{Fetch, Fetcher},
    pages::PageFiles,
    pins::Pinned,
};
pub use self::{intake::Intake, pins::Pins};
use crate::{
    disk::Disk,
    files::{self, FileError},
    messages::FilesMessage,
    numbered::Numbered,
    parts,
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
/// The large collections of all replicas keep this part of the free budget in memory, but at least that of all.
const WARM_PART: u64 = 8;
const WARM_PART_MIN: u64 = 32;
/// Once there are pages, the cache leaves room for this many further copies of that part. Deltas keep up to three older
/// versions, and leaves have spare capacity.
const WARM_COPIES: u64 = 4;
/// The values that await a checkpoint may take this part of the budget. That is above what the logs allow, so only commands
/// that are shorter than their values reach it.
const UNSPILLED_PART: u64 = 5;
const UNSPILLED_BYTES_MIN: u64 = 2048;
/// One request fetches at most this many bytes, or half of the cache. More would push each other out of it.
const FETCHED_BYTES_MIN: u64 = 16 << 20;
/// The states that are being replaced take at most this part of the budget.
const COPY_PART: u64 = 8;
/// The logs take at most this part of a memory limit.
const LOG_PART: u64 = 2;
/// A lower memory limit would leave no room to work.
const LIMIT_BYTES_MIN: u64 = 4 << 20;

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
    scanner: OnceLock<Mailbox<Fetch>>,
    /// The long reads that run or wait there.
    scans: AtomicU64,
    budget_bytes: u64,
    log_bytes: u64,
    cache: Mutex<Blocks>,
    pinned: Mutex<Pinned>,
    replicas: Mutex<Replicas>,
    pages: PageFiles,
    /// The number of handles so far.
    opened: AtomicU64,
    /// What follows from `replicas`, for the readers that cannot afford a lock.
    limit_bytes: AtomicU64,
    warm_bytes_max: AtomicU64,
    unspilled_bytes_max: AtomicU64,
    /// What the cache has given up for the ledger and for large operations, and the uptime until which it does.
    lent_bytes: AtomicU64,
    lent_until_ms: AtomicU64,
    pressure: Mutex<Option<charges::Pressure>>,
}

/// The replicas by their checkpoint directories.
type Replicas = BTreeMap<PathBuf, Replica>;

/// What one replica uses.
#[derive(Default)]
struct Replica {
    images: BTreeMap<Numbered, Weak<ImageFile>>,
    resident_bytes: u64,
    limit_bytes: u64,
    /// Whether it reads a checkpoint, whose size in memory is not known yet.
    is_loading: bool,
}

/// Whether a file with this name is an outline, or has pages.
pub(crate) fn is_cache(name: &str) -> bool {
    outline::image_of(name).is_some() || name.starts_with(pages::FILE_PREFIX)
}

impl ColdTier {
    /// Starts the fetcher on this thread. The cache gets what the replicas leave of `budget_bytes`. Their logs share `log_bytes`.
    /// The files of the pages go into `dir`.
    pub fn spawn(
        node: &Node,
        disk: Arc<dyn Disk>,
        dir: &Path,
        budget_bytes: u64,
        log_bytes: u64,
    ) -> (ColdTier, AbortHandle) {
        let (fetcher, abort) =
            Fetcher::spawn(node, Name::of_node(node.id(), Role::Fetcher), disk.clone());
        let (hasher, lifecycle) = (BuildHasherDefault::default(), DefaultLifecycle::default());
        let cache = Blocks::with(budget_bytes.max(1), Weight, hasher, lifecycle).into();
        // The budget is half of the memory.
        node.ledger().fit_logs(budget_bytes.saturating_mul(2));
        let (node, replicas) = (node.clone(), Mutex::default());
        let shared = Shared {
            node,
            disk,
            fetcher,
            scanner: OnceLock::new(),
            scans: 0.into(),
            budget_bytes,
            log_bytes,
            cache,
            pinned: Mutex::default(),
            replicas,
            pages: PageFiles::new(dir, budget_bytes < TESTING_BYTES),
            opened: 0.into(),
            lent_bytes: 0.into(),
            pressure: Mutex::default(),
            lent_until_ms: 0.into(),
            unspilled_bytes_max: UNSPILLED_BYTES_MIN.into(),
            limit_bytes: u64::MAX.into(),
            warm_bytes_max: (budget_bytes / WARM_PART).into(),
        };
        (ColdTier(Arc::new(shared)), abort)
    }

    /// Starts the scanner on this thread. Without one, the fetcher does its work.
    pub fn spawn_scanner(&self) -> AbortHandle {
        let Shared { node, disk, scanner, .. } = &*self.0;
        let (mailbox, abort) =
            Fetcher::spawn(node, Name::of_node(node.id(), Role::Scanner), disk.clone());
        scanner.get_or_init(|| mailbox);
        abort
    }

    /// Runs a long read on the scanner's thread, and then calls `done`, also after a failure.
    pub fn scan(
        &self,
        from: Name,
        read: impl FnOnce() + Send + 'static,
        done: impl FnOnce() + Send + 'static,
    ) {
        let scanner = self.0.scanner.get().unwrap_or(&self.0.fetcher);
        let shared = self.0.clone();
        shared.scans.fetch_add(1, Relaxed);
        let done = move || {
            shared.scans.fetch_sub(1, Relaxed);
            done();
        };
        scanner.send(from, Fetch::new(vec![], done).with_chore(read));
    }

    /// Runs a short read for another node, behind no long read and no checkpoint. A crash may lose it.
    pub fn serve(&self, from: Name, read: impl FnOnce() + Send + 'static) {
        let idle = self.0.scanner.get().filter(|_| self.0.scans.load(Relaxed) == 0);
        idle.unwrap_or(&self.0.fetcher).send(from, Fetch::new(vec![], || ()).with_chore(read));
    }

    /// Wraps the address of the files actor, so that the parts of files are [served](ColdTier::serve) beside it.
    pub fn serving_parts(self, files: Sender<FilesMessage>) -> Sender<FilesMessage> {
        Sender::from_fn(move |from, message| match message {
            FilesMessage::ReadPart { path, id, offset, bytes_max, reply } => {
                let (disk, me) =
                    (self.0.disk.clone(), Name::of_node(self.0.node.id(), Role::Scanner));
                self.serve(from, move || {
                    reply.send(me, parts::read(&*disk, &path, (offset, bytes_max), id, me))
                });
            }
            other => files.send(from, other),
        })
    }

    /// Returns the handle of an image in the checkpoint directory `dir`. The image need not exist yet.
    pub fn open(&self, dir: &Path, part: u32, index: u64) -> Arc<dyn ColdImage> {
        let (name, mut replicas) = (Numbered::Image { part, index }, lock(&self.0.replicas));
        let number = self.0.opened.fetch_add(1, Relaxed);
        let known = replicas.entry(dir.into()).or_default().images.entry(name).or_default();
        known.upgrade().unwrap_or_else(|| {
            let (tier, path, is_closed) = (self.0.clone(), name.path(dir), false.into());
            let file =
                Arc::new(ImageFile { tier, path, number, is_closed, holes: Mutex::default() });
            *known = Arc::downgrade(&file);
            file
        })
    }

    /// Returns the handle of an image, if a replica has one.
    fn handle(&self, dir: &Path, name: Numbered) -> Option<Arc<ImageFile>> {
        lock(&self.0.replicas).get(dir)?.images.get(&name)?.upgrade()
    }

    /// Reads blocks into the cache on the fetcher's thread, and then calls `done`, also after a failure.
    pub fn fetch(
        &self,
        from: Name,
        mut blocks: Vec<MissingBlock>,
        done: impl FnOnce(Pins) + Send + 'static,
    ) {
        let (most, mut bytes) = (FETCHED_BYTES_MIN.max(lock(&self.0.cache).capacity() / 2), 0);
        blocks.retain(|missing| {
            bytes += u64::from(missing.block.bytes);
            bytes <= most
        });
        // Even the smallest memory has some room to work.
        self.lend(Transit::COPIES * bytes.saturating_sub(LIMIT_BYTES_MIN));
        let tier = self.0.clone();
        self.0.fetcher.send(from, Fetch::new(blocks, move || done(Pins::claim(tier))));
    }

    /// Notes the memory that the replica with this checkpoint directory takes, and gives the cache the rest.
    pub fn set_resident(&self, dir: &Path, bytes: u64) {
        self.divide(dir, |replica| (replica.resident_bytes, replica.is_loading) = (bytes, false));
        self.shrink_pages();
    }

    /// Notes a replica's memory limit, or 0 for none. The highest one lowers the budget.
    pub fn set_limit(&self, dir: &Path, bytes: u64) {
        self.divide(dir, |replica| replica.limit_bytes = bytes);
    }

    /// Whether a replica may keep its state while it loads another of that size.
    pub fn has_room_for_copy(&self, dir: &Path) -> bool {
        let replicas = lock(&self.0.replicas);
        let share = self.0.budget_bytes / COPY_PART / replicas.len().max(1) as u64;
        replicas.get(dir).is_none_or(|replica| replica.resident_bytes <= share)
    }

    /// Keeps the cache small until the replica reports its memory again.
    pub(crate) fn begin_loading(&self, dir: &Path) {
        self.divide(dir, |replica| replica.is_loading = true);
    }

    fn budget_bytes(&self) -> u64 {
        self.0.budget_bytes.min(self.0.limit_bytes.load(Relaxed))
    }

    /// Divides the memory anew after a change of one replica.
    fn divide(&self, dir: &Path, change: impl FnOnce(&mut Replica)) {
        let mut replicas = lock(&self.0.replicas);
        change(replicas.entry(dir.into()).or_default());
        self.share_out(&replicas);
    }

    fn share_out(&self, replicas: &Replicas) {
        let count = replicas.len().max(1) as u64;
        let limit = replicas.values().map(|replica| replica.limit_bytes).max().filter(|it| *it > 0);
        self.0.limit_bytes.store(limit.unwrap_or(u64::MAX).max(LIMIT_BYTES_MIN), Relaxed);
        let budget = self.budget_bytes();
        let free = budget.saturating_sub(replicas.values().map(|it| it.resident_bytes).sum());
        let warm = (free / WARM_PART).max(budget / WARM_PART_MIN);
        self.0.warm_bytes_max.store(warm / count, Relaxed);
        let unspilled = self.0.budget_bytes / UNSPILLED_PART / count;
        self.0.unspilled_bytes_max.store(unspilled.max(UNSPILLED_BYTES_MIN), Relaxed);
        let reserved = match self.0.pages.is_in_use() {
            _ if replicas.values().any(|replica| replica.is_loading) => free,
            true => warm * WARM_COPIES,
            false => 0,
        };
        let step = (budget / STEPS).max(1);
        // A lower memory limit has left room already.
        let lent = self.0.lent_bytes.load(Relaxed).saturating_sub(self.0.budget_bytes - budget);
        let capacity = (free.saturating_sub(reserved + lent) / step).max(1) * step;
        let mut cache = lock(&self.0.cache);
        if cache.capacity() != capacity {
            cache.set_capacity(capacity);
        }
    }

    /// The number of replicas that use the tier, but at least 1.
    pub fn replicas(&self) -> u64 {
        lock(&self.0.replicas).len().max(1) as u64
    }

    /// The bytes of log that each of them may keep. `u64::MAX` means no limit.
    pub fn log_bytes_max(&self) -> u64 {
        match self.0.log_bytes {
            u64::MAX => u64::MAX,
            all => (all.min(self.0.limit_bytes.load(Relaxed) / LOG_PART) / self.replicas())
                .max(LOG_BYTES_MIN),
        }
    }

    /// The memory that the cache takes.
    pub fn cache_bytes(&self) -> u64 {
        lock(&self.0.cache).weight()
    }

    /// The tier's statistics, for the status of the replica with this checkpoint directory.
    pub fn figures(&self, dir: &Path) -> [(&'static str, u64); 3] {
        let resident = lock(&self.0.replicas).get(dir).map_or(0, |it| it.resident_bytes);
        [
            ("resident_bytes", resident),
            ("resident_bytes_max", self.budget_bytes()),
            ("cache_bytes", self.cache_bytes()),
        ]
    }

    /// Returns the images in `dir` that have a handle.
    pub(crate) fn in_use(&self, dir: &Path) -> BTreeSet<Numbered> {
        let mut replicas = lock(&self.0.replicas);
        let Some(Replica { images, .. }) = replicas.get_mut(dir) else { return [].into() };
        images.retain(|_, file| file.strong_count() > 0);
        images.keys().copied().collect()
    }

    /// Notes that a replica's files are about to be deleted, so that their absence is no damage.
    pub(crate) fn close(&self, dir: &Path) {
        let replica = lock(&self.0.replicas).remove(dir).unwrap_or_default();
        for file in replica.images.values().filter_map(Weak::upgrade) {
            file.is_closed.store(true, Relaxed);
        }
    }
}

impl fmt::Debug for ColdTier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a cold tier of {} bytes", self.0.budget_bytes)
    }
}

type Loaded = Result<Bytes, FileError>;

impl Shared {
    /// Snapshots and backups read all values this way, so it adds nothing to the cache.
    fn read(
        &self,
        key: Key,
        load: impl FnOnce() -> Loaded,
        is_needed: impl FnOnce() -> bool,
    ) -> Bytes {
        self.in_memory(key).map_or_else(load, Ok).unwrap_or_else(|error| {
            if is_needed() {
                self.fatal(format!("cannot read a value: {error}"));
            }
            // The node stops, or the replica is gone. The caller must not go on without the value.
            resume_unwind(Box::new(InjectedCrash))
        })
    }

    fn fatal(&self, why: String) {
        self.node.fatal(Name::of_node(self.node.id(), Role::Fetcher), why);
    }

    /// Whether the cache has a block. That counts as no use of it.
    fn has(&self, key: Key) -> bool {
        lock(&self.cache).contains_key(&key)
    }

    fn in_memory(&self, key: Key) -> Option<Bytes> {
        let cached = lock(&self.cache).peek(&key).cloned();
        cached.or_else(|| lock(&self.pinned).get(key))
    }

    fn fetch(&self, key: Key, load: impl FnOnce() -> Loaded) {
        let load = || load().ok().inspect(|block| lock(&self.cache).insert(key, block.clone()));
        if let Some(block) = self.in_memory(key).or_else(load) {
            lock(&self.pinned).add(key, block, self.budget_bytes);
        }
    }
}

struct ImageFile {
    tier: Arc<Shared>,
    path: PathBuf,
    number: u64,
    is_closed: AtomicBool,
    /// The holes that its outline has not taken yet.
    holes: Mutex<Vec<Hole>>,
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
    fn read(&self, block: Block) -> Bytes {
        self.tier.read(
            self.key(block),
            || self.read_from_disk(block),
            || !self.is_closed.load(Relaxed),
        )
    }

    fn is_cached(&self, block: Block) -> bool {
        lock(&self.tier.cache).get(&self.key(block)).is_some()
    }

    fn read_ahead(&self, block: Block) {
        if !self.tier.has(self.key(block)) {
            self.tier.disk.read_ahead_at(&self.path, files::range_of(block));
        }
    }

    fn fetch(&self, block: Block) {
        self.tier.fetch(self.key(block), || self.read_from_disk(block));
    }
}

impl ColdImage for ImageFile {
    fn leave_out(&self, hole: Hole) {
        lock(&self.holes).push(hole);
    }

    fn block_bytes_min(&self) -> u32 {
        if self.tier.budget_bytes < TESTING_BYTES { 1 } else { BLOCK_BYTES_MIN }
    }
}
