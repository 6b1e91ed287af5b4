//! Keeps the large collections of a replica within their memory.
//!
//! Their items in memory are *warm*. While there are too many, a hand goes round the keys and turns leaves into pages. A
//! change brings its page back, so the parts in use, such as the ends of a queue, are warm nearly all the time.

use std::{ops::Range, sync::Arc};

use quorate_protocol::cold::Pager;

use super::{
    Address, Collection, Entry, Items, Json, Kind, List, Set, Store, cold::is_large, hash,
};
use crate::Key;

/// The number of keys that the hand passes for one command, unless memory is short.
const PASSED_MAX: usize = 1024;

impl Collection {
    /// The sequences that can be paged. The deadlines of fields stay in memory.
    #[inline]
    pub(super) fn trees(&self) -> impl Iterator<Item = &Items> {
        let index = if let Collection::SortedSet(set) = self { set.scores() } else { None };
        [self.items()].into_iter().chain(index.map(|index| index.items()))
    }

    fn trees_mut(&mut self) -> impl Iterator<Item = &mut Items> {
        let trees = match self {
            Collection::Hash(hash) => [Some(hash.tree_mut()), None],
            Collection::List(List(items)) | Collection::Json(Json(items)) => [Some(items), None],
            Collection::Set(Set(members)) => [Some(members.tree_mut()), None],
            Collection::SortedSet(set) => set.trees_mut(),
            Collection::Stream(stream) => [Some(stream.tree_mut()), None],
            Collection::Rope(rope) => [Some(rope.tree_mut()), None],
        };
        trees.into_iter().flatten()
    }

    /// Whether some items may be in pages.
    #[inline]
    pub(crate) fn is_paged(&self) -> bool {
        self.trees().any(Items::is_paged)
    }

    /// The bytes that could become pages.
    pub(super) fn warm_bytes(&self) -> u64 {
        self.trees().map(Items::warm_bytes).sum()
    }

    /// See [`Items::unpin`].
    pub(crate) fn unpin(&mut self) {
        self.trees_mut().for_each(Items::unpin);
    }

    /// Writes some leaves as pages. The index goes last, since its changes are the most scattered.
    fn page_out(&mut self, pager: &Arc<dyn Pager>) {
        if let Some(tree) = self.trees_mut().find(|tree| tree.warm_bytes() > 0) {
            tree.page_out(pager);
        }
    }

    /// Writes leaves as pages while this collection alone has too many.
    #[inline]
    pub(crate) fn fit(&mut self, pager: Option<&Arc<dyn Pager>>) {
        while let Some(pager) = pager.filter(|pager| self.warm_bytes() > pager.warm_bytes_max()) {
            self.page_out(pager);
        }
    }

    fn lacks_index(&self) -> bool {
        matches!(self, Collection::SortedSet(set) if set.lacks_index())
    }
}

/// Where the search for warm items goes on.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Hand {
    slot: usize,
    hash: u32,
    /// The bytes that it has written there. It moves on after a whole budget, even if the key keeps changing.
    written: u64,
}

impl Store {
    /// Lets large collections leave memory in pages.
    pub fn use_pager(&mut self, pager: Arc<dyn Pager>) {
        self.cold.pager = Some(pager);
    }

    pub(crate) fn pager(&self) -> Option<&Arc<dyn Pager>> {
        self.cold.pager.as_ref()
    }

    /// Gives the pager what exceeds its budgets.
    #[inline]
    pub fn page_out(&mut self) {
        let Some(pager) = self.pager() else { return };
        if self.totals.cold.warm > pager.warm_bytes_max() {
            self.turn_hand(&pager.clone());
        }
        self.spill();
    }

    fn turn_hand(&mut self, pager: &Arc<dyn Pager>) {
        let copied = self.access.as_ref().map_or(0, |access| access.borrowed_warm_bytes);
        let (budget, mut passed) = (pager.warm_bytes_max() + copied, 0);
        while self.totals.cold.warm > budget + if passed < PASSED_MAX { 0 } else { budget / 4 } {
            let Hand { slot: at, hash: from, written } = self.cold.hand;
            let slot = self.slots[at].as_ref().filter(|slot| slot.warm_bytes() > 0);
            let is_warm = |entry: &Entry| {
                entry.resident().is_some_and(|found| is_large(found) && found.warm_bytes() > 0)
                    && !self.is_unchanged_copy(at, entry)
            };
            let mut entries = slot.into_iter().flat_map(|slot| slot.since_hash(from));
            let found = entries.find(|entry| {
                passed += 1;
                passed == PASSED_MAX || is_warm(entry)
            });
            drop(entries);
            let next_slot = Hand { slot: (at + 1) % self.slots.len(), ..Hand::default() };
            let Some(entry) = found else {
                self.cold.hand = next_slot;
                continue;
            };
            let (hash, before) = (hash(entry.key()), self.totals.cold.warm);
            if is_warm(entry) {
                self.rearrange(at, entry.clone(), |collection| collection.page_out(pager));
            }
            let written = before - self.totals.cold.warm + if hash == from { written } else { 0 };
            self.cold.hand = match hash.checked_add(1) {
                _ if written <= budget => Hand { slot: at, hash, written },
                Some(hash) => Hand { slot: at, hash, written: 0 },
                None => next_slot,
            };
        }
    }

    /// Changes how a collection is kept. Its data stays the same, so this is no change for deltas or moves.
    fn rearrange<T>(
        &mut self,
        at: usize,
        entry: Entry,
        change: impl FnOnce(&mut Collection) -> T,
    ) -> Option<T> {
        let (database, key) = (entry.database(), Key::copy_from_slice(entry.key()));
        // A shared entry would be copied.
        drop(entry);
        let slot = Arc::make_mut(self.slots[at].as_mut()?);
        let before = slot.totals();
        let answer = slot.change_collection(Address::new(database, &key), |same| same, change);
        self.totals.replace(&before, &slot.totals());
        answer
    }

    /// Finishes a collection of an image or a delta. With a pager, an index is left to [`Store::build_indexes`], since each
    /// delta would change pages all over it.
    pub(crate) fn complete(&self, collection: &mut Collection) -> bool {
        let is_valid = self.pager().is_some() && collection.lacks_index() || collection.complete();
        collection.unpin();
        is_valid
    }

    /// Builds the indexes that a restore has put off in these hash slots. Returns `false` if a member is there twice.
    pub(crate) fn build_indexes(&mut self, slots: Range<usize>) -> bool {
        let Some(pager) = self.pager().cloned() else { return true };
        for at in slots {
            let mut from = 0;
            while let Some(entry) = self.next_without_index(at, from) {
                from = hash(entry.key());
                let is_valid = self.rearrange(at, entry, |collection| match collection {
                    Collection::SortedSet(set) => set.complete_within(&pager),
                    _ => false,
                });
                if is_valid != Some(true) {
                    return false;
                }
                self.page_out();
            }
        }
        true
    }

    fn next_without_index(&self, at: usize, from: u32) -> Option<Entry> {
        let slot = self.slots[at].as_ref();
        let slot = slot.filter(|slot| slot.totals().kinds[Kind::SortedSet as usize] > 0)?;
        slot.since_hash(from).find(|it| it.resident().is_some_and(Collection::lacks_index)).cloned()
    }
}
