//! Tracks recently deleted keys, so that WATCH notices a key that was created and deleted again.
//!
//! A new key's version starts above the highest deleted version of its hash slot. WATCH reads that
//! version. If the key is later deleted at a higher version, it has existed in between. Each slot
//! remembers its latest deletions, so deleting another key does not abort the transaction. A
//! forgotten deletion counts as a deletion of every key in the slot.

use std::{
    collections::{BTreeSet, VecDeque},
    ops::RangeInclusive,
};

use quorate_protocol::FeatureLevel;
use serde::{Deserialize, Serialize};

use super::{Address, Entry, Slot, Store, hash};
use crate::{Database, HashSlot, Version, Watched};

/// The most deletions that one hash slot remembers. A script copies them, and EXEC searches them.
const SLOT_DELETIONS_MAX: usize = 1024;
/// When a group exceeds this many deletions, each hash slot forgets its older half.
const GROUP_DELETIONS_MAX: u64 = 64 * 1024;
/// The encoded size of a deletion in a message, at most.
const DELETION_BYTES: usize = 16;

/// A deleted key, by its hash, and its last version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Deletion {
    pub(crate) database: Database,
    pub(crate) hash: u32,
    pub(crate) version: Version,
}

impl Deletion {
    pub(super) fn of(entry: &Entry) -> Deletion {
        Deletion { database: entry.database(), hash: hash(entry.key()), version: entry.version() }
    }
}

/// The recently deleted keys of one hash slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Deletions {
    /// The highest version among the deletions that are not in `recent`.
    pub(crate) forgotten: Version,
    /// The oldest is first. Empty below feature level 5.
    pub(crate) recent: VecDeque<Deletion>,
}

impl Deletions {
    /// The approximate size in a message.
    pub(super) fn weight(&self) -> usize {
        DELETION_BYTES * (1 + self.recent.len())
    }

    /// Returns only the deletions of keys with these hashes.
    pub(super) fn of_hashes(&self, hashes: &BTreeSet<u32>) -> Deletions {
        let recent = self.recent.iter().filter(|one| hashes.contains(&one.hash));
        Deletions { forgotten: self.forgotten, recent: recent.copied().collect() }
    }

    /// Returns the deletions that `before` lacks.
    pub(super) fn without(&self, before: &Deletions) -> Deletions {
        let recent = self.recent.iter().filter(|one| !before.recent.contains(one));
        Deletions { forgotten: self.forgotten, recent: recent.copied().collect() }
    }

    fn keep_newest(&mut self, count: usize) {
        let oldest = self.recent.drain(..self.recent.len().saturating_sub(count));
        self.forgotten = oldest.map(|one| one.version).fold(self.forgotten, Version::max);
    }

    /// Whether a key may have been deleted at a version above `lost`.
    fn may_include(&self, Address { database, key }: Address<'_>, lost: Version) -> bool {
        let name = (database, hash(key));
        self.forgotten > lost
            || self.recent.iter().any(|one| one.version > lost && (one.database, one.hash) == name)
    }
}

impl Slot {
    /// Makes new keys start above the version of a removed entry.
    pub(super) fn note_deleted(&mut self, entry: &Entry, level: FeatureLevel) {
        match level >= FeatureLevel::ONE_STORE && entry.version() > self.deleted.forgotten {
            true => self.remember(Deletion::of(entry)),
            false => self.raise_lost(entry.version()),
        }
    }

    /// Makes new keys start above `lost`, as if any key may have been deleted at that version.
    pub(super) fn raise_lost(&mut self, lost: Version) {
        self.lost = self.lost.max(lost);
        self.deleted.forgotten = self.deleted.forgotten.max(lost);
    }

    fn remember(&mut self, deletion: Deletion) {
        self.lost = self.lost.max(deletion.version);
        self.deleted.keep_newest(SLOT_DELETIONS_MAX - 1);
        self.deleted.recent.push_back(deletion);
    }
}

impl Store {
    /// Whether a condition of a transaction holds.
    pub fn is_unchanged(&self, Watched { database, key, version }: &Watched) -> bool {
        let address = Address { database: *database, key };
        let since = version.as_absent_since().filter(|_| self.level >= FeatureLevel::ONE_STORE);
        let Some(lost) = since else { return self.version(address) == *version };
        let Some(slot) = &self.slots[HashSlot::of(key).index()] else { return true };
        // An expired entry counts as deleted even before it is removed.
        let is_new = |entry: &Entry| !entry.has_expired(self.now()) || entry.version() > lost;
        !slot.get(address).is_some_and(is_new)
            && (slot.lost <= lost || !slot.deleted.may_include(address, lost))
    }

    /// Adds a deletion from a snapshot.
    pub(crate) fn restore_deletion(&mut self, slot: HashSlot, deletion: Deletion) {
        self.change(slot.index(), |slot| slot.remember(deletion));
    }

    /// Merges another group's record of a hash slot: its highest deleted version and, if given, its
    /// deleted keys.
    pub fn merge_deletions(
        &mut self,
        slot: HashSlot,
        lost: Version,
        deletions: Option<&Deletions>,
    ) {
        self.change(slot.index(), |slot| {
            if let Some(Deletions { forgotten, recent }) = deletions {
                slot.raise_lost(*forgotten);
                recent.iter().for_each(|one| slot.remember(*one));
            }
            if deletions.is_none() || lost > slot.lost {
                slot.raise_lost(lost);
            }
        });
    }

    /// Returns the deletions of each of these hash slots that remembers some.
    pub fn deletions(&self, slots: RangeInclusive<u16>) -> impl Iterator<Item = (u16, &Deletions)> {
        let of = |number: u16| Some((number, &self.slots[usize::from(number)].as_ref()?.deleted));
        slots.filter_map(of).filter(|(_, deletions)| !deletions.recent.is_empty())
    }

    /// Bounds the memory of deletions. A busy hash slot keeps more of them than a quiet one.
    pub fn forget_old_deletions(&mut self) {
        if self.totals.deletions <= GROUP_DELETIONS_MAX {
            return;
        }
        for at in 0..self.slots.len() {
            if self.slots[at].as_ref().is_some_and(|slot| !slot.deleted.recent.is_empty()) {
                self.change(at, |Slot { deleted, .. }| {
                    deleted.keep_newest(deleted.recent.len() / 2);
                    deleted.recent.shrink_to(2 * deleted.recent.len());
                });
            }
        }
    }
}
