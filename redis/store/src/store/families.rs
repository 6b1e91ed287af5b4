//! Keeps the keys of a family in its home, instead of the hash slots of their names.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use quorate_protocol::families::{Families, Transfer};

use super::{Entry, Store};
use crate::HashSlot;

impl Store {
    /// The rules by which the store places its keys.
    pub fn families(&self) -> &Arc<Families> {
        &self.families
    }

    /// The hash slot that holds a key.
    #[inline]
    pub fn slot_of(&self, key: &[u8]) -> HashSlot {
        HashSlot::among(&self.families, key)
    }

    /// The hash slot in which a file of these `slots` has a key. The key may have gone to its home since.
    pub(crate) fn slot_in_file(&self, key: &[u8], slots: &Range<usize>) -> HashSlot {
        Some(self.slot_of(key))
            .filter(|slot| slots.contains(&slot.index()))
            .unwrap_or_else(|| HashSlot::of(key))
    }

    /// Replaces the rules of a store that has no key which they affect.
    pub fn set_families(&mut self, families: Arc<Families>) {
        // An image may have deleted keys that the new rules would place elsewhere.
        self.unsaved.forget_all();
        self.families = families;
    }

    /// Replaces the rules, and moves the keys that they affect. No value is copied.
    ///
    /// The next checkpoint rewrites only the regions of their homes. Elsewhere, a file has a key in the hash slot of its name,
    /// until a delta removes it (STORE-6).
    pub fn regroup(&mut self, next: Arc<Families>) {
        let transfers = self.families.transfers(&next);
        self.families = next;
        for &Transfer { is_gathering, from, to, .. } in &transfers {
            self.unsaved.forget(if is_gathering { to } else { from }.into());
            // A deleted key must not get one of its former versions again.
            let lost = self.lost(from..=from).next();
            lost.into_iter().for_each(|(_, lost)| self.raise_lost(HashSlot::numbered(to), lost));
        }
        for from in BTreeSet::from_iter(transfers.iter().map(|way| usize::from(way.from))) {
            let entries = self.slots[from].iter().flat_map(|slot| slot.iter());
            let leaving = entries.filter(|entry| self.slot_of(entry.key()).index() != from);
            for entry in leaving.cloned().collect::<Vec<Entry>>() {
                self.change(from, |slot| slot.remove(entry.address()));
                self.note_unsaved(from, entry.key());
                self.drop_originals(from, entry.key());
                self.restore(entry.clone());
                if self.counts_uses() {
                    // Record an access, or eviction would take the key for the least used one.
                    let _ = self.entry(entry.address());
                }
            }
        }
    }
}
