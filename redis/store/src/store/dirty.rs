//! Records which keys change while their shard is copied to another group.
//!
//! A key is recorded by its place: its hash slot and its hash. The record is replicated state. It
//! may name keys that have not changed, such as those of an attempt that was undone.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{Earliest, EditList, Entry, Store, hash};
use crate::{HASH_SLOT_COUNT, HashSlot};

/// If a hash slot's dirty hashes outnumber its keys by more than this, the whole slot becomes
/// dirty.
const SURPLUS_HASHES_MAX: u64 = 1024;

/// The changed keys of one hash slot.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum DirtySlot {
    /// The keys with these hashes, in any database. Checkpoints share the set.
    Hashes(Arc<BTreeSet<u32>>),
    /// All keys count as changed.
    All,
    /// Like `Hashes`, with the edit lists of some of those keys.
    Edited(Arc<BTreeSet<u32>>, Arc<BTreeMap<u32, EditList>>),
}

impl DirtySlot {
    /// The hashes of the changed keys, or `None` if all count as changed.
    pub fn hashes(&self) -> Option<&BTreeSet<u32>> {
        match self {
            DirtySlot::Hashes(hashes) | DirtySlot::Edited(hashes, _) => Some(hashes),
            DirtySlot::All => None,
        }
    }

    /// The edit list that holds all changes to the keys with this hash, if there is one.
    pub fn edit_list(&self, hash: u32) -> Option<&EditList> {
        match self {
            DirtySlot::Edited(_, edit_lists) => edit_lists.get(&hash),
            DirtySlot::Hashes(_) | DirtySlot::All => None,
        }
    }

    pub(super) fn edit_cost(&self) -> u64 {
        let DirtySlot::Edited(_, edit_lists) = self else { return 0 };
        edit_lists.values().map(|it| it.cost() as u64).sum()
    }

    pub(super) fn drop_edit_lists(&mut self) {
        if let DirtySlot::Edited(hashes, _) = self {
            *self = DirtySlot::Hashes(std::mem::take(hashes));
        }
    }

    pub(super) fn add_edit_list(&mut self, hash: u32, edit_list: EditList) {
        if let DirtySlot::Hashes(hashes) = self {
            *self = DirtySlot::Edited(std::mem::take(hashes), Arc::default());
        }
        if let DirtySlot::Edited(hashes, edit_lists) = self {
            Arc::make_mut(hashes).insert(hash);
            Arc::make_mut(edit_lists).insert(hash, edit_list);
        }
    }
}

/// The hash slots that have changed keys.
pub type Dirty = BTreeMap<u16, DirtySlot>;

impl Store {
    /// Starts tracking changes in these hash slots.
    pub fn record_dirty(&mut self, slots: RangeInclusive<u16>) {
        self.dirty.resize(usize::from(HASH_SLOT_COUNT), None);
        let clean = DirtySlot::Hashes(Arc::default());
        slots.for_each(|slot| self.dirty[usize::from(slot)] = Some(clean.clone()));
    }

    /// Stops tracking changes in these hash slots.
    pub fn forget_dirty(&mut self, slots: RangeInclusive<u16>) {
        let slots = usize::from(*slots.start())..=usize::from(*slots.end());
        self.dirty.get_mut(slots).into_iter().for_each(|slots| slots.fill(None));
        if self.dirty.iter().all(Option::is_none) {
            self.dirty = vec![];
        }
    }

    /// Returns the dirty keys of these hash slots. Copies one pointer per slot.
    pub fn dirty(&self, slots: RangeInclusive<u16>) -> Dirty {
        let of = |slot: u16| match self.dirty.get(usize::from(slot))?.as_ref()? {
            DirtySlot::Hashes(hashes) if hashes.is_empty() => None,
            dirty => Some((slot, dirty.clone())),
        };
        slots.filter_map(of).collect()
    }

    /// Restores the dirty keys from a checkpoint, in the hash slots that are tracked.
    pub fn restore_dirty(&mut self, dirty: Dirty) {
        self.edit_budget.estimate = None;
        for (slot, dirty) in dirty {
            if let Some(Some(record)) = self.dirty.get_mut(usize::from(slot)) {
                *record = dirty;
            }
        }
    }

    /// Whether a key with this slot and hash may have changed since tracking began.
    pub(super) fn is_dirty(&self, (slot, hash): (u16, u32)) -> bool {
        let dirty = self.dirty.get(usize::from(slot)).and_then(Option::as_ref);
        dirty.is_some_and(|dirty| dirty.hashes().is_none_or(|hashes| hashes.contains(&hash)))
    }

    /// Returns what the entry at a place was when tracking began, if this replica knows it.
    pub fn original<'a>(&'a self, place: (u16, u32), entry: &'a Entry) -> Option<&'a Entry> {
        match self.is_dirty(place) {
            true => self.dirty[usize::from(place.0)].as_ref()?.edit_list(place.1)?.original(entry),
            false => Some(entry),
        }
    }

    /// Records that a key of hash slot `at` changes.
    #[inline]
    pub(super) fn mark_key(&mut self, at: usize, key: &[u8]) {
        self.note_unsaved(at, key);
        let hashes = match self.dirty.get_mut(at) {
            Some(Some(DirtySlot::Hashes(hashes))) => hashes,
            Some(Some(DirtySlot::Edited(hashes, edit_lists))) => {
                if !self.is_editing && edit_lists.contains_key(&hash(key)) {
                    Arc::make_mut(edit_lists).remove(&hash(key));
                }
                hashes
            }
            _ => return,
        };
        Arc::make_mut(hashes).insert(hash(key));
        let keys = self.slots[at].as_ref().map_or(0, |slot| slot.totals().keys);
        if hashes.len() as u64 > keys + SURPLUS_HASHES_MAX && !self.is_editing {
            self.unsaved.forget(at);
            self.mark_slot_dirty(at);
        }
    }

    /// Marks all keys of hash slot `at` as changed.
    pub(super) fn mark_slot_dirty(&mut self, at: usize) {
        if let Some(Some(dirty)) = self.dirty.get_mut(at) {
            *dirty = DirtySlot::All;
        }
    }

    /// The entries with this hash slot and key hash.
    pub fn entries_at(&self, place: (u16, u32)) -> impl Iterator<Item = &Entry> {
        self.slots[usize::from(place.0)].iter().flat_map(move |slot| slot.with_hash(place.1))
    }

    /// Removes the entries with this slot and hash from an incoming shard. Emits no event, because
    /// no client has seen them here.
    pub fn remove_copied(&mut self, place: (u16, u32)) {
        let entries: Vec<Entry> = self.entries_at(place).cloned().collect();
        for entry in entries {
            self.note_unsaved(HashSlot::numbered(place.0).index(), entry.key());
            self.change(HashSlot::numbered(place.0).index(), |slot| slot.remove(entry.address()));
        }
    }

    /// Whether a key or field in these hash slots has a deadline.
    pub fn has_deadlines(&self, slots: RangeInclusive<u16>) -> bool {
        let mut slots = slots.filter_map(|slot| self.slots[usize::from(slot)].as_ref());
        slots.any(|slot| slot.due() != Earliest::NEVER)
    }
}
