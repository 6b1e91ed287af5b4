//! Drops the values that a checkpoint has written, and keeps only where they are.
//!
//! ```text
//!   in memory ── a checkpoint writes it ──▶ placed ── the checkpoint is durable ──▶ cold
//!       ▲                                                                            │
//!       └─────────────────────────── a command changes it ───────────────────────────┘
//! ```
//! A string or a small collection is one [`Block`]. Images and deltas both have it in one piece, so they need no format for
//! it. Other collections leave memory in pages: see `paging`. If values outrun the checkpoints, they are
//! spilled: see `spilling`.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use quorate_protocol::{
    cold::{Block, ColdImage, Hole, Pager},
    planted_bugs::{Bug, is_planted},
};

use super::{
    Collection, CollectionPart, ENTRY_BYTES, Entry, Items, Kind, Store, entry::Apart, fields::FEW,
    paging::Hand, spilling::Spilling,
};

/// The size of the largest collection that is one block. Each command on it decodes all of it.
const COLLECTION_BYTES_MAX: u64 = 16 * 1024;

/// A smaller collection would fill too little of a page.
const PAGED_BYTES_MIN: u64 = 1024;

/// The sizes of an encoded [`Stub`].
const STUB_BYTES: usize = 16;
const SHORT_STUB_BYTES: usize = 10;

/// What an entry keeps in place of a cold value.
///
/// ```text
/// crc u32 | offset, lower u32 | bytes, lower u16 | form u8 | items ^ 1 u8 | bytes, upper u16 | offset, upper u16
/// ```
/// The last six bytes are left out if they are zeros, as for most strings.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stub {
    /// The form of a collection, or 0 for a string.
    pub(super) form: u8,
    pub(super) items: u8,
    pub(super) block: Block,
}

impl Stub {
    /// Returns the encoding, and its length.
    pub(super) fn to_bytes(self) -> ([u8; STUB_BYTES], usize) {
        let (offset, length) = (self.block.offset.to_le_bytes(), self.block.bytes.to_le_bytes());
        let mut bytes = [0; STUB_BYTES];
        bytes[..4].copy_from_slice(&self.block.crc.to_le_bytes());
        bytes[4..8].copy_from_slice(&offset[..4]);
        bytes[8..10].copy_from_slice(&length[..2]);
        let rest = [self.form, self.items ^ 1, length[2], length[3], offset[4], offset[5]];
        bytes[SHORT_STUB_BYTES..].copy_from_slice(&rest);
        (bytes, if rest == [0; 6] { SHORT_STUB_BYTES } else { STUB_BYTES })
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Stub {
        let (short, rest) = bytes.split_first_chunk().expect("a stub has at least ten bytes");
        let [crc @ .., o0, o1, o2, o3, l0, l1]: [u8; SHORT_STUB_BYTES] = *short;
        let [form, items, l2, l3, o4, o5] = rest.try_into().unwrap_or([0; 6]);
        let offset = u64::from_le_bytes([o0, o1, o2, o3, o4, o5, 0, 0]);
        let block =
            Block::new(offset, u32::from_le_bytes([l0, l1, l2, l3]), u32::from_le_bytes(crc));
        Stub { form, items: items ^ 1, block }
    }

    fn hole(self) -> Hole {
        Hole::new(self.block, [self.form, self.items])
    }

    pub(super) fn kind(self) -> Kind {
        Kind::of_form(self.form)
    }

    /// Decodes the block of a collection.
    pub(super) fn collection(self, block: &[u8]) -> Option<Collection> {
        Collection::begin(CollectionPart { form: self.form, from: 0, is_last: true }, block, 0)
    }
}

fn fits_one_block(collection: &Collection) -> bool {
    let items = collection.items();
    collection.kind() != Kind::String
        && items.len() <= FEW
        && items.bytes() <= COLLECTION_BYTES_MAX
        && collection.carried_len() == items.len()
}

/// Whether a collection is small, and its items alone give the same collection again.
fn is_one_block(collection: &Collection) -> bool {
    // A set that has shrunk keeps its index, which shows in its encoding.
    fits_one_block(collection)
        && !matches!(collection, Collection::SortedSet(set) if set.is_small() == set.needs_index())
}

/// Whether an entry's value may leave memory in one block.
pub(super) fn has_one_block(entry: &Entry) -> bool {
    entry.resident().map_or_else(|| entry.fields_due() == super::Earliest::NEVER, is_one_block)
}

/// Whether a collection leaves memory in pages.
#[inline]
pub(super) fn is_large(collection: &Collection) -> bool {
    collection.items().bytes() >= PAGED_BYTES_MIN && !fits_one_block(collection)
        || collection.is_paged()
        || collection.kind() == Kind::String
}

/// A file that holds cold values. Each of their entries has one word that points here.
#[derive(Debug)]
pub(crate) struct ColdFile {
    image: Arc<dyn ColdImage>,
    pub(super) place: triomphe::Arc<Apart>,
}

impl ColdFile {
    pub(crate) fn new(file: Arc<dyn ColdImage>) -> triomphe::Arc<ColdFile> {
        let place = triomphe::Arc::new(Apart::File(file.clone()));
        triomphe::Arc::new(ColdFile { image: file, place })
    }

    /// Whether an entry's value is worth dropping once this file has it.
    pub(crate) fn takes(&self, entry: &Entry) -> bool {
        entry.value_bytes() >= self.image.block_bytes_min().max(1).into() && has_one_block(entry)
    }

    /// Like `stub`, and tells the file that a restart can skip the value.
    fn leave_out(&self, entry: &Entry, offset: u64) -> Option<Stub> {
        self.stub(entry, offset).inspect(|stub| self.image.leave_out(stub.hole()))
    }

    /// Describes an entry's value, which begins at `offset` of this file.
    fn stub(&self, entry: &Entry, offset: u64) -> Option<Stub> {
        if let Some((_, Stub { form, items, block })) = entry.stub() {
            return Some(Stub { form, items, block: Block::new(offset, block.bytes, block.crc) });
        }
        let block = |bytes: &[u8]| Block::new(offset, bytes.len() as u32, crc32fast::hash(bytes));
        match entry.flat() {
            _ if !self.takes(entry) => None,
            None => {
                let (part, bytes, items) = entry.part(0, usize::MAX, 0)?;
                let stub = Stub { form: part.form, items: items as u8, block: block(&bytes) };
                // A restore that is under way may have left items which form no valid collection yet.
                stub.collection(&bytes).map(|_| stub)
            }
            Some(value) => Some(Stub { form: 0, items: 1, block: block(value) }),
        }
    }
}

/// Returns an entry that was just read from a file, without its value if that is worth dropping. The value begins at `offset`.
pub(crate) fn restored(entry: Entry, file: Option<&triomphe::Arc<ColdFile>>, offset: u64) -> Entry {
    let cold = file.and_then(|file| Some(entry.with_stub(file, file.leave_out(&entry, offset)?)));
    cold.unwrap_or(entry)
}

/// Returns the entry with this head whose value a restore has skipped. Returns `None` if the hole has another form.
pub(crate) fn skipped(
    head: &Entry,
    form: u8,
    file: Option<&triomphe::Arc<ColdFile>>,
    hole: Hole,
) -> Option<Entry> {
    let stub = Stub { form, items: hole.tag[1], block: hole.block };
    file.filter(|_| stub.hole() == hole).map(|file| head.with_stub(file, stub))
}

/// An entry, and where a checkpoint has written its value.
#[derive(Debug)]
struct Placed {
    entry: Entry,
    file: triomphe::Arc<ColdFile>,
    stub: [u8; STUB_BYTES],
}

/// The values that one checkpoint has written. The thread of the files adds them.
#[derive(Clone, Debug, Default)]
pub(super) struct Placements(Arc<Mutex<VecDeque<Placed>>>);

impl Placements {
    fn lock(&self) -> MutexGuard<'_, VecDeque<Placed>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Notes the values that are written to one file of a checkpoint.
#[derive(Clone, Debug)]
pub struct Placer {
    file: triomphe::Arc<ColdFile>,
    placements: Placements,
}

impl Placer {
    /// See [`ColdFile::takes`].
    pub(crate) fn takes(&self, entry: &Entry) -> bool {
        self.file.takes(entry)
    }

    /// Notes that an entry's value is written in one piece, from `offset` on.
    pub(crate) fn place(&self, entry: &Entry, offset: u64) {
        if let Some(stub) = self.file.leave_out(entry, offset) {
            let (entry, file, stub) = (entry.clone(), self.file.clone(), stub.to_bytes().0);
            self.placements.lock().push_back(Placed { entry, file, stub });
        }
    }
}

/// Where the values are. Replicas differ in that, so comparisons ignore it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ColdTotals {
    /// The keys that have a stub or pages, and their bytes on disk.
    pub(super) keys: u64,
    bytes: u64,
    /// The memory that it takes to find those bytes.
    directory: u64,
    /// The bytes of large collections in memory.
    pub(super) warm: u64,
}

impl PartialEq for ColdTotals {
    fn eq(&self, _: &ColdTotals) -> bool {
        true
    }
}

impl Eq for ColdTotals {}

impl ColdTotals {
    #[inline]
    pub(super) fn of(entry: &Entry) -> ColdTotals {
        if let Some(collection) = entry.resident().filter(|found| is_large(found)) {
            let (items, warm) = (collection.items(), collection.warm_bytes());
            let directory = collection.trees().map(Items::directory_bytes).sum();
            // A sorted set's size includes an estimate of its index.
            let all =
                if collection.kind() == Kind::Hash { items.bytes() } else { collection.bytes() };
            return ColdTotals {
                keys: (directory > 0).into(),
                bytes: all.saturating_sub(warm),
                directory,
                warm,
            };
        }
        let directory = STUB_BYTES as u64;
        let of = |(_, stub): (_, Stub)| ColdTotals {
            keys: 1,
            bytes: stub.block.bytes.into(),
            directory,
            warm: 0,
        };
        entry.stub().map(of).unwrap_or_default()
    }

    pub(super) fn add(&mut self, other: ColdTotals) {
        (self.keys, self.bytes) = (self.keys + other.keys, self.bytes + other.bytes);
        (self.directory, self.warm) = (self.directory + other.directory, self.warm + other.warm);
    }

    pub(super) fn subtract(&mut self, other: ColdTotals) {
        (self.keys, self.bytes) = (self.keys - other.keys, self.bytes - other.bytes);
        (self.directory, self.warm) = (self.directory - other.directory, self.warm - other.warm);
    }
}

/// One replica's record of its cold values. It never affects a result.
#[derive(Clone, Debug, Default)]
pub(super) struct ColdState {
    /// Those of the last checkpoint that was planned.
    pub(super) placements: Option<Placements>,
    /// The cold values that commands have needed: those in the cache, and the others.
    pub(super) hits: u64,
    pub(super) misses: u64,
    pub(super) pager: Option<Arc<dyn Pager>>,
    pub(super) hand: Hand,
    pub(super) spilling: Spilling,
}

impl Store {
    /// Forgets the values that a checkpoint has placed. Call it when that one fails, and when the next one is planned.
    pub fn forget_placed(&mut self) {
        self.cold.placements = None;
    }

    /// Returns the placer for a file of the checkpoint that is being planned.
    pub fn placer(&mut self, file: Arc<dyn ColdImage>) -> Placer {
        let placements = self.cold.placements.get_or_insert_default().clone();
        Placer { file: ColdFile::new(file), placements }
    }

    /// Drops up to `most` of the placed values, and returns whether more remain. Their files must be durable (STORE-8).
    pub fn unload(&mut self, most: usize) -> bool {
        let Some(placements) = self.cold.placements.take() else { return false };
        let mut placed = placements.lock();
        let count = most.min(placed.len());
        for Placed { entry, file, stub } in placed.drain(..count) {
            let at = self.slot_of(entry.key()).index();
            let Some(slot) = &mut self.slots[at] else { continue };
            let is_same = |stored: &Entry| stored.is(&entry) || is_planted(Bug::StaleColdValue);
            if slot.get(entry.address()).is_some_and(is_same) {
                // The data stays the same, so this is no change for deltas or moves.
                let (before, slot) = (slot.totals(), Arc::make_mut(slot));
                slot.insert(entry.with_stub(&file, Stub::from_bytes(&stub)));
                self.totals.replace(&before, &slot.totals());
            }
        }
        self.cold.placements = (!placed.is_empty()).then(|| placements.clone());
        if placed.is_empty() {
            self.cold.spilling.settled_bytes = self.unpaged_bytes();
        }
        self.cold.placements.is_some()
    }

    /// An estimate of the memory that the keys and the other values take.
    pub fn resident_bytes(&self) -> u64 {
        let (totals, cold) = (&self.totals, self.totals.cold);
        totals.bytes - cold.bytes + totals.keys * ENTRY_BYTES + cold.directory + self.index_bytes()
    }

    /// The part of it that never goes to disk: the keys and the indexes.
    pub fn fixed_bytes(&self) -> u64 {
        self.resident_bytes() - (self.totals.bytes - self.totals.cold.bytes)
    }

    /// The part of it that is not in large collections or indexes. Only a checkpoint lowers it.
    pub fn unpaged_bytes(&self) -> u64 {
        self.resident_bytes().saturating_sub(self.totals.cold.warm + self.index_bytes())
    }

    /// The statistics that are not 0.
    pub(super) fn cold_figures(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        let figures = [
            ("cold_keys", self.totals.cold.keys),
            ("cold_bytes", self.totals.cold.bytes),
            ("cache_hits", self.cold.hits),
            ("cache_misses", self.cold.misses),
        ];
        figures.into_iter().filter(|(_, figure)| *figure > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stub_round_trips_through_its_bytes() {
        for (form, items, block, size) in [
            (0x24, 128, Block::new((1 << 48) - 2, u32::MAX - 1, 0x8765_4321), STUB_BYTES),
            (0, 1, Block::new(u32::MAX.into(), 65_535, 7), SHORT_STUB_BYTES),
            (0, 1, Block::new(1, 65_536, 7), STUB_BYTES),
        ] {
            let (bytes, len) = Stub { form, items, block }.to_bytes();
            let stub = Stub::from_bytes(&bytes[..len]);
            assert_eq!((stub.form, stub.items, stub.block, len), (form, items, block, size));
        }
    }
}
