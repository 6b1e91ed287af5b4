//! The files of the pages. They are temporary and never synced, since checkpoints and the log have all their items.
//!
//! Each file has places of one size, and a page takes the first free place that fits. So nothing is ever compacted. A page
//! stays in memory until the fetcher has written it.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use quorate_protocol::{
    Name, Role,
    cold::{Block, BlockFile, ColdImage, Hole, Pager, Transit},
    planted_bugs::{Bug, is_planted},
};

use super::{BLOCK_BYTES_MIN, ColdTier, Fetch, Key, Loaded, charges, lock};
use crate::{
    disk::{DiskError, DiskFile},
    files,
};

/// It begins like any temporary file, so the next start removes it.
pub(super) const FILE_PREFIX: &str = ".tmp-pages-";
/// Places are multiples of this size. The system would read a block before it writes a part of it.
pub(super) const UNIT_BYTES: u32 = 4096;
const TESTING_UNIT_BYTES: u32 = 64;
/// The units of a full page. A smaller page takes too much memory to find, and a larger one too long to change.
pub(super) const PAGE_UNITS: u32 = 2;
/// Beyond this many unwritten units, the maker of a page writes them itself.
const UNWRITTEN_UNITS_MAX: u64 = 2048;

/// The size of a file's places, and the index of one.
#[derive(Clone, Copy, Debug)]
struct Place {
    size: u32,
    index: u32,
}

impl Place {
    fn offset(self) -> u64 {
        u64::from(self.size) * u64::from(self.index)
    }
}

/// The places of one file. The last one is in use.
#[derive(Default)]
struct Places {
    len: u32,
    free: BTreeSet<u32>,
}

impl Places {
    fn take(&mut self) -> u32 {
        self.free.pop_first().unwrap_or_else(|| {
            self.len += 1;
            self.len - 1
        })
    }

    fn release(&mut self, index: u32) {
        self.free.insert(index);
        while self.len > 0 && self.free.remove(&(self.len - 1)) {
            self.len -= 1;
        }
    }
}

#[derive(Default)]
struct State {
    by_size: BTreeMap<u32, Places>,
    /// The pages to write, by their numbers.
    unwritten: BTreeMap<u64, (Place, Bytes)>,
    unwritten_bytes: u64,
}

impl State {
    /// Returns whether the page was still to be written.
    fn settle(&mut self, number: u64) -> bool {
        let page = self.unwritten.remove(&number);
        page.map(|(place, _)| self.unwritten_bytes -= u64::from(place.size)).is_some()
    }
}

pub(super) struct PageFiles {
    dir: PathBuf,
    unit_bytes: u32,
    state: Mutex<State>,
    /// By the size of their places. Its lock orders the writes, so an old page never overwrites a newer one.
    files: Mutex<BTreeMap<u32, Box<dyn DiskFile>>>,
}

impl PageFiles {
    pub(super) fn new(dir: &Path, is_testing: bool) -> PageFiles {
        let unit_bytes = if is_testing { TESTING_UNIT_BYTES } else { UNIT_BYTES };
        PageFiles { dir: dir.into(), unit_bytes, state: Mutex::default(), files: Mutex::default() }
    }

    pub(super) fn is_in_use(&self) -> bool {
        lock(&self.state).by_size.values().any(|places| places.len > 0)
    }

    fn path(&self, size: u32) -> PathBuf {
        self.dir.join(format!("{FILE_PREFIX}{size}"))
    }
}

impl ColdTier {
    fn at_fetcher(&self, work: fn(&ColdTier) -> Result<(), DiskError>) {
        let (tier, me) = (self.clone(), Name::of_node(self.0.node.id(), Role::Fetcher));
        self.0
            .fetcher
            .send(me, Fetch::new(vec![], || ()).with_chore(move || tier.report(work(&tier))));
    }

    /// On a full disk, pages wait in memory.
    fn report(&self, result: Result<(), DiskError>) {
        if let Some(error) = result.err().filter(|error| !error.is_full()) {
            self.0.fatal(error.to_string());
        }
    }

    /// Writes the oldest unwritten page. Returns whether there was one.
    fn write_page(&self) -> Result<bool, DiskError> {
        let (pages, mut files) = (&self.0.pages, lock(&self.0.pages.files));
        let first =
            lock(&pages.state).unwritten.first_key_value().map(|(n, page)| (*n, page.clone()));
        let Some((number, (place, page))) = first else { return Ok(false) };
        let file = match files.entry(place.size) {
            Entry::Occupied(file) => file.into_mut(),
            Entry::Vacant(none) => {
                none.insert(self.0.disk.create_temp(&pages.dir)?.persist(&pages.path(place.size))?)
            }
        };
        let mut padded = vec![0; page.len().next_multiple_of(pages.unit_bytes as usize)];
        padded[..page.len()].copy_from_slice(&page);
        file.write_at(place.offset(), &padded)?;
        let mut state = lock(&pages.state);
        if state.settle(number) && page.len() <= self.page_bytes() {
            lock(&self.0.cache).insert((number, 0), page);
        }
        Ok(true)
    }

    /// Writes the pages that wait now. Later ones come after the fetcher's other work.
    fn write_pages(&self) -> Result<(), DiskError> {
        let unwritten = || lock(&self.0.pages.state).unwritten.len();
        (0..unwritten()).try_for_each(|_| self.write_page().map(drop))?;
        if unwritten() > 0 {
            self.at_fetcher(ColdTier::write_pages);
        }
        Ok(())
    }

    /// Has the unused ends of the files cut off, and the pages written that a crash or a full disk has left.
    pub fn shrink_pages(&self) {
        if lock(&self.0.pages.state).by_size.is_empty() {
            return;
        }
        self.at_fetcher(|tier| {
            for (size, file) in lock(&tier.0.pages.files).iter_mut() {
                let index = lock(&tier.0.pages.state).by_size[size].len;
                let end = Place { size: *size, index }.offset();
                if file.len()? > end + end / 4 {
                    file.truncate(end)?;
                }
            }
            tier.write_pages()
        });
    }

    fn keep(&self, page: Bytes) -> Arc<Page> {
        let (pages, bytes) = (&self.0.pages, page.len() as u32);
        let size = bytes.next_multiple_of((bytes.next_power_of_two() / 4).max(pages.unit_bytes));
        let number = self.0.opened.fetch_add(1, Relaxed);
        let mut state = lock(&pages.state);
        let places = state.by_size.entry(size).or_default();
        let place = Place { size, index: places.take() };
        if is_planted(Bug::PageReusedEarly) {
            places.release(place.index);
        }
        state.unwritten.insert(number, (place, page));
        state.unwritten_bytes += u64::from(size);
        let is_first = state.unwritten.len() == 1;
        drop(state);
        let is_behind = || {
            lock(&pages.state).unwritten_bytes > UNWRITTEN_UNITS_MAX * u64::from(pages.unit_bytes)
        };
        while is_behind() && self.write_page().map_err(|error| self.report(Err(error))) == Ok(true)
        {
        }
        if is_first {
            self.at_fetcher(ColdTier::write_pages);
        }
        Arc::new(Page { tier: self.clone(), number, place, bytes })
    }
}

impl Pager for ColdTier {
    fn write(&self, page: Bytes) -> (Arc<dyn BlockFile>, Block) {
        let block = Block::new(0, page.len() as u32, crc32fast::hash(&page));
        (self.keep(page), block)
    }

    fn spill(&self, values: Bytes) -> Arc<dyn ColdImage> {
        self.keep(values)
    }

    fn unspilled_bytes_max(&self) -> u64 {
        self.0.unspilled_bytes_max.load(Relaxed)
    }

    fn make_room(&self, bytes: u64) {
        self.lend(bytes);
    }

    fn transit(&self) -> Transit {
        charges::limits(self.0.budget_bytes)
    }

    fn page_bytes(&self) -> usize {
        (PAGE_UNITS * self.0.pages.unit_bytes) as usize
    }

    fn warm_bytes_max(&self) -> u64 {
        self.0.warm_bytes_max.load(Relaxed)
    }
}

/// The handle of one page, or of spilled values. Dropping it frees the place.
#[derive(Debug)]
struct Page {
    tier: ColdTier,
    number: u64,
    place: Place,
    bytes: u32,
}

impl Page {
    /// The first of several values must not be taken for all.
    fn key(&self, block: Block) -> Key {
        (self.number, block.offset + u64::from(block.bytes < self.bytes))
    }

    fn load(&self, block: Block) -> Loaded {
        let (tier, offset) = (&self.tier.0, self.place.offset() + block.offset);
        if let Some((_, page)) = lock(&tier.pages.state).unwritten.get(&self.number) {
            return Ok(Bytes::copy_from_slice(
                &page[block.offset as usize..][..block.bytes as usize],
            ));
        }
        let path = tier.pages.path(self.place.size);
        let bytes = tier.disk.read_at(&path, offset, block.bytes as usize)?;
        files::checked(bytes, block, &path, offset).map(Bytes::from)
    }
}

impl BlockFile for Page {
    fn read(&self, block: Block) -> Bytes {
        self.tier.0.read(self.key(block), || self.load(block), || true)
    }

    fn is_cached(&self, block: Block) -> bool {
        lock(&self.tier.0.cache).get(&self.key(block)).is_some()
    }

    fn read_ahead(&self, block: Block) {
        let (tier, offset) = (&self.tier.0, self.place.offset() + block.offset);
        if !tier.has(self.key(block)) {
            tier.disk.read_ahead_at(
                &tier.pages.path(self.place.size),
                offset..offset + u64::from(block.bytes),
            );
        }
    }

    fn fetch(&self, block: Block) {
        self.tier.0.fetch(self.key(block), || self.load(block));
    }
}

impl ColdImage for Page {
    fn block_bytes_min(&self) -> u32 {
        BLOCK_BYTES_MIN
    }

    fn leave_out(&self, _: Hole) {}
}

impl Drop for Page {
    fn drop(&mut self) {
        let mut state = lock(&self.tier.0.pages.state);
        state.settle(self.number);
        state.by_size.entry(self.place.size).or_default().release(self.place.index);
        lock(&self.tier.0.cache).remove(&(self.number, 0));
    }
}
