//! Records what has changed since the last checkpoint, so that the next one can write only that.
//!
//! The record belongs to one replica, and never affects a result. It may name keys that have not changed.

use std::collections::BTreeMap;

use super::{Entry, Slot, Store, hash};
use crate::snapshot_parts::{REGIONS, region_of};

/// A hash slot, and the hash of a key.
pub(crate) type Place = (u16, u32);

/// A smaller collection is written as a whole. Keeping an original takes about this much memory too.
const ORIGINAL_BYTES_MIN: u64 = 256;
/// The number of places whose repetitions a region notices.
const RECENT: usize = 16;
/// A write to a collection copies about one leaf, whose original stays in memory.
const COPIED_BYTES: u64 = 2048;
/// The part of such a leaf that the write is assumed to replace.
const REPLACED_PART: u64 = 16;

/// The collections at one place, before their first change. They share unchanged leaves with the store.
#[derive(Clone, Debug)]
struct Originals {
    entries: Vec<Entry>,
    /// The number of places that were recorded before. If this one is among them, the checkpoint has other entries.
    position: usize,
    /// An estimate of the bytes that are still shared.
    shared_bytes: u64,
}

/// The changes to one region since the last checkpoint.
#[derive(Clone, Debug, Default)]
pub struct Unsaved {
    /// The changed places, with repetitions. A set would cost each write several cache misses.
    places: Vec<Place>,
    recent: [Option<Place>; RECENT],
    originals: BTreeMap<Place, Originals>,
    /// The hash slots that have left the store with their deletions.
    pub(crate) cleared: Vec<u16>,
    obsolete_bytes: u64,
    is_changed: bool,
}

impl Unsaved {
    /// An estimate of the saved bytes that these changes replace.
    pub fn obsolete_bytes(&self) -> u64 {
        self.obsolete_bytes
    }

    /// Whether the region has changed at all.
    pub fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// Returns the changed places in order, each with those of its saved entries that are known.
    pub(crate) fn into_places(mut self) -> impl Iterator<Item = (Place, Vec<Entry>)> {
        let mut places: Vec<(Place, usize)> = self.places.into_iter().zip(0..).collect();
        places.sort_unstable();
        places.dedup_by_key(|(place, _)| *place);
        places.into_iter().map(move |(place, first)| {
            let saved =
                self.originals.remove(&place).filter(|originals| originals.position == first);
            (place, saved.map(|originals| originals.entries).unwrap_or_default())
        })
    }

    /// A copy that keeps no collection in memory.
    fn without_originals(&self) -> Unsaved {
        let (places, cleared) = (self.places.clone(), self.cleared.clone());
        Unsaved { places, cleared, originals: BTreeMap::new(), ..*self }
    }

    /// Appends the changes that came later.
    fn followed_by(mut self, mut later: Unsaved) -> Unsaved {
        later.originals.values_mut().for_each(|one| one.position += self.places.len());
        self.places.append(&mut later.places);
        self.cleared.append(&mut later.cleared);
        let obsolete_bytes = self.obsolete_bytes + later.obsolete_bytes;
        let is_changed = self.is_changed || later.is_changed;
        Unsaved { places: self.places, cleared: self.cleared, obsolete_bytes, is_changed, ..later }
    }

    /// Records a change to the collections at a place. Returns the memory that it takes, or `None` if none is worth it.
    fn edit(&mut self, place: Place, slot: &Slot) -> Option<u64> {
        let is_large =
            |one: &&Entry| one.resident().is_some() && one.weight() >= ORIGINAL_BYTES_MIN;
        let mut large = slot.with_hash(place.1).filter(is_large).peekable();
        large.peek()?;
        let originals = self.originals.entry(place).or_insert_with(|| {
            let entries: Vec<Entry> = large.cloned().collect();
            let shared_bytes = entries.iter().map(|one| one.weight() + ORIGINAL_BYTES_MIN).sum();
            Originals { entries, position: self.places.len(), shared_bytes }
        });
        let copied = originals.shared_bytes.min(COPIED_BYTES);
        originals.shared_bytes -= copied;
        self.obsolete_bytes += copied / REPLACED_PART;
        Some(copied)
    }

    /// Records a change to a place of this slot. Returns the memory that it takes.
    fn note(&mut self, place: Place, slot: Option<&Slot>) -> u64 {
        let (mut copied, mut replaced) = (None, 0);
        match slot.map(|slot| (slot, slot.mean_string_bytes())) {
            Some((_, Some(bytes))) => replaced = bytes,
            Some((slot, None)) => {
                copied = self.edit(place, slot);
                if copied.is_none() {
                    replaced = slot.with_hash(place.1).map(Entry::weight).sum();
                }
            }
            None => {}
        }
        if self.recent[place.1 as usize % RECENT].replace(place) != Some(place) {
            self.places.push(place);
            self.obsolete_bytes += replaced;
        }
        size_of::<Place>() as u64 + copied.unwrap_or(0)
    }
}

/// The changes to all regions.
#[derive(Clone, Debug, Default)]
pub(super) struct UnsavedRegions {
    /// Empty before the first checkpoint. `None` if a region's changes are unknown.
    regions: Vec<Option<Unsaved>>,
    /// The changes that were taken last, in case their checkpoint does not fit on the disk.
    taken: Vec<Option<Unsaved>>,
    /// The growth of the record that has not been reported yet.
    memory_bytes: u64,
}

impl UnsavedRegions {
    fn of(&mut self, slot: usize) -> Option<&mut Unsaved> {
        self.regions.get_mut(region_of(slot))?.as_mut()
    }

    /// Records a change of any kind to a hash slot.
    pub(super) fn touch(&mut self, slot: usize) {
        self.of(slot).into_iter().for_each(|region| region.is_changed = true);
    }

    /// Records that the keys of `gone` have left a hash slot. `is_cleared` says that its deletions have too.
    pub(super) fn note_removed(&mut self, slot: usize, gone: &Slot, is_cleared: bool) {
        let Some(region) = self.of(slot) else { return };
        let at = slot as u16;
        let places = region.originals.range((at, 0)..=(at, u32::MAX)).map(|(place, _)| *place);
        Vec::from_iter(places).iter().for_each(|place| drop(region.originals.remove(place)));
        region.cleared.extend(is_cleared.then_some(at));
        region.obsolete_bytes += gone.totals().bytes;
        region.is_changed = true;
        self.memory_bytes += gone.hashes().map(|hash| region.note((at, hash), None)).sum::<u64>();
    }

    /// Gives up on the region of a hash slot. The next checkpoint rewrites it.
    pub(super) fn forget(&mut self, slot: usize) {
        self.regions.get_mut(region_of(slot)).into_iter().for_each(|region| *region = None);
    }

    /// Gives up on all regions.
    pub(super) fn forget_all(&mut self) {
        self.regions.clear();
    }
}

impl Store {
    /// Returns each region's changes since the last call, or `None` where they are unknown.
    pub fn take_unsaved(&mut self) -> Vec<Option<Unsaved>> {
        let regions = vec![Some(Unsaved::default()); REGIONS];
        let mut taken = std::mem::replace(&mut self.unsaved.regions, regions);
        self.unsaved.memory_bytes = 0;
        taken.resize(REGIONS, None);
        let copy = |region: &Option<Unsaved>| region.as_ref().map(Unsaved::without_originals);
        self.unsaved.taken = taken.iter().map(copy).collect();
        taken
    }

    /// Adds the changes that were taken last, because they were not saved.
    pub fn put_back_unsaved(&mut self) {
        let UnsavedRegions { regions, taken, .. } = &mut self.unsaved;
        let both = std::mem::take(taken).into_iter().zip(std::mem::take(regions));
        *regions = both.map(|(former, later)| Some(former?.followed_by(later?))).collect();
    }

    /// Frees the changes that were taken last, because they are saved.
    pub fn drop_saved(&mut self) {
        self.unsaved.taken = vec![];
    }

    /// Returns how much memory the record has gained, once that is at least `bytes_min`. A checkpoint frees it.
    pub fn take_unsaved_memory(&mut self, bytes_min: u64) -> u64 {
        let bytes = &mut self.unsaved.memory_bytes;
        if *bytes >= bytes_min { std::mem::take(bytes) } else { 0 }
    }

    /// STORE-6. Records a key of hash slot `at` before it changes, or after it was removed.
    #[inline]
    pub(super) fn note_unsaved(&mut self, at: usize, key: &[u8]) {
        self.indexes.note(at, key);
        // No checkpoint has borrowed copies.
        let slot = self.slots[at].as_deref().filter(|_| !self.borrows(at));
        let Some(region) = self.unsaved.of(at) else { return };
        self.unsaved.memory_bytes += region.note((at as u16, hash(key)), slot);
    }

    /// Records that a collection was removed, so that the record does not keep it in memory.
    pub(super) fn drop_originals(&mut self, at: usize, key: &[u8]) {
        let Some(Unsaved { originals, obsolete_bytes, .. }) = self.unsaved.of(at) else { return };
        if let Some(originals) = originals.remove(&(at as u16, hash(key))) {
            *obsolete_bytes += originals.shared_bytes;
        }
    }
}
