//! Checks the conditions of WATCH, and maintains the store's deletions, on which they rely.

use std::ops::RangeInclusive;

use super::{Address, Deletion, Deletions, Entry, Slot, Store, hash};
use crate::{HashSlot, Version, Watched};

/// When a group exceeds this many deletions, each hash slot forgets its older half.
const GROUP_DELETIONS_MAX: u64 = 64 * 1024;

impl Store {
    /// Whether a condition of a transaction holds.
    pub fn is_unchanged(&self, Watched { database, key, version }: &Watched) -> bool {
        let address = self.address(*database, key);
        let since = version.as_absent_since().filter(|_| self.rules().remembers_deletions());
        let Some(lost) = since else {
            return self.version(Address::new(*database, key)) == *version;
        };
        let Some(slot) = &self.slots[self.slot_of(key).index()] else { return true };
        let was_swapped = |database| self.numbering().floor(database) > lost;
        if was_swapped(address.database) {
            // The key may have come with any database that was swapped since, and gone with it too.
            return !slot.with_hash(hash(key)).any(|entry| was_swapped(entry.database()))
                && !slot.deleted.may_include(key, was_swapped, lost);
        }
        // An expired entry counts as deleted even before it is removed.
        let is_new = |entry: &Entry| !entry.has_expired(self.now()) || entry.version() > lost;
        !slot.get(address).is_some_and(is_new)
            && (slot.lost <= lost
                || !slot.deleted.may_include(key, |it| it == address.database, lost))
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
