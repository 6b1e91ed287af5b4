//! Rolls back a script or transaction that exceeds its limits, or an attempt that missed a key.

use std::{collections::BTreeMap, sync::Arc};

use super::{Address, Deletions, Entry, Slot, Store, Users, listing::Unlisted};
use crate::{Database, Key, Version};

/// The state to roll back to. Scripts run within attempts, so these records form a stack.
#[derive(Clone, Debug)]
pub(super) struct Undo {
    contents: Contents,
    events: usize,
    /// They include the numbers of the databases, which a script may swap.
    users: Arc<Users>,
    /// The place of each edit that was added to an edit list.
    pub(super) edits: Vec<(u16, u32)>,
    /// The other groups' keys before the first flush, which those groups would otherwise carry out.
    pub(super) unlisted: Option<Unlisted>,
}

/// What the hash slots have held. Most changes keep only their entry, since a change to a shared hash slot copies a hundred
/// pointers if that has a family.
#[derive(Clone, Debug, Default)]
struct Contents {
    entries: BTreeMap<(usize, Database, Key), Option<Entry>>,
    /// Those of the hash slots of `entries`.
    marks: BTreeMap<usize, Marks>,
    /// Each is newer than the entries and marks of its hash slot.
    slots: BTreeMap<usize, Option<Arc<Slot>>>,
}

/// What a hash slot has besides its entries.
type Marks = (Version, Deletions, Version);

impl Slot {
    fn marks(&self) -> Marks {
        (self.lost, self.deleted.clone(), self.highest)
    }
}

impl Contents {
    /// Adds what a later recording has kept, unless this one has something older.
    fn extend(&mut self, later: Contents) {
        if self.marks.is_empty() && self.slots.is_empty() {
            *self = later;
            return;
        }
        for (place, entry) in
            later.entries.into_iter().filter(|((at, ..), _)| !self.slots.contains_key(at))
        {
            self.entries.entry(place).or_insert(entry);
        }
        for (at, marks) in later.marks.into_iter().filter(|(at, _)| !self.slots.contains_key(at)) {
            self.marks.entry(at).or_insert(marks);
        }
        later.slots.into_iter().for_each(|(at, slot)| _ = self.slots.entry(at).or_insert(slot));
    }
}

impl Store {
    /// Runs commands, and rolls back all their effects if `run` returns `None`.
    pub fn all_or_nothing<R>(&mut self, run: impl FnOnce(&mut Store) -> Option<R>) -> Option<R> {
        let before = (self.unix, self.limit, self.functions.clone());
        self.keep_undo();
        let result = run(self);
        self.end_undo(result.is_none());
        if result.is_none() {
            (self.unix, self.limit, self.functions) = before;
        }
        result
    }

    /// Starts recording changes for rollback.
    pub(crate) fn keep_undo(&mut self) {
        let (events, users) = (self.events(), self.users.clone());
        self.undo.push(Undo {
            contents: Contents::default(),
            events,
            users,
            edits: vec![],
            unlisted: None,
        });
    }

    /// Must precede a change to one entry of hash slot `at`, or to its deletions.
    pub(super) fn keep_entry(&mut self, at: usize, address: Address<'_>) {
        let Some(Undo { contents, .. }) = self.undo.last_mut() else { return };
        let slot = self.slots[at].as_deref();
        if !contents.slots.contains_key(&at) {
            contents.marks.entry(at).or_insert_with(|| slot.map(Slot::marks).unwrap_or_default());
            let place = (at, address.database, Key::copy_from_slice(address.key));
            contents.entries.entry(place).or_insert_with(|| slot?.get(address).cloned());
        }
    }

    /// Must precede any other change to a hash slot.
    pub(super) fn keep_slot(&mut self, at: usize) {
        if let Some(Undo { contents, .. }) = self.undo.last_mut() {
            contents.slots.entry(at).or_insert_with(|| self.slots[at].clone());
        }
    }

    /// Stops the last recording, and rolls its changes back if `is_undone` is set.
    pub(crate) fn end_undo(&mut self, is_undone: bool) {
        let Some(Undo { contents, events, users, edits, unlisted }) = self.undo.pop() else {
            return;
        };
        self.indexes.end_undo(is_undone);
        if is_undone {
            self.users = users;
            self.truncate_events(events);
            edits.into_iter().for_each(|place| self.undo_edit(place));
            self.bring_back(contents);
            if let (Some(access), Some(unlisted)) = (&mut self.access, unlisted) {
                access.listing.unlisted = unlisted;
            }
            self.withdraw_remote_calls();
        } else if let Some(outer) = self.undo.last_mut() {
            outer.contents.extend(contents);
            outer.edits.extend(edits);
            outer.unlisted = outer.unlisted.take().or(unlisted);
        }
    }

    fn bring_back(&mut self, Contents { entries, marks, slots }: Contents) {
        for (at, former) in slots {
            self.change_kept(at, |slot| {
                *slot = former.map(Arc::unwrap_or_clone).unwrap_or_default()
            });
        }
        for ((at, database, key), former) in entries {
            self.change_kept(at, |slot| match former {
                Some(entry) => slot.insert(entry),
                None => slot.remove(Address::new(database, &key)),
            });
        }
        for (at, marks) in marks {
            self.change_kept(at, |slot| (slot.lost, slot.deleted, slot.highest) = marks);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::FeatureLevel;
    use rand::{RngExt, SeedableRng, seq::IndexedRandom};
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::{RedisCall, commands};

    /// Runs random commands and recordings within one recording, and checks each rollback against a copy of the store.
    fn record(store: &mut Store, depth: u32, rng: &mut ChaCha8Rng) {
        let lines = [
            "set # 1",
            "set # 2 px 900",
            "append # x",
            "del #",
            "rpush # a",
            "lpop #",
            "hset # f v",
            "pexpire # 500",
            "persist #",
            "rename # #",
            "copy # # db 1 replace",
            "move # 1",
            "flushdb",
            "swapdb 0 1",
        ];
        let before = store.clone();
        store.keep_undo();
        for _ in 0..rng.random_range(0..8) {
            if depth > 0 && rng.random_bool(0.3) {
                record(store, depth - 1, rng);
                continue;
            }
            let words = lines.choose(rng).unwrap().split(' ').map(|word| match word {
                "#" => format!("{{{}}}{}", rng.random_range(0..2), rng.random_range(0..4)).into(),
                word => word.into(),
            });
            let call = RedisCall::new(words.collect());
            let slots = Vec::from_iter(call.keys().next().is_none().then_some((0, u16::MAX >> 2)));
            commands::apply(store, &RedisCall { slots, ..call });
        }
        let is_undone = rng.random_bool(0.4);
        store.end_undo(is_undone);
        let marks =
            |store: &Store| Vec::from_iter(store.slots.iter().flatten().map(|it| it.marks()));
        assert!(
            !is_undone
                || *store == before
                    && marks(store) == marks(&before)
                    && store.totals == before.totals
        );
    }

    #[test]
    fn rollback_restores_the_store_at_any_depth() {
        let (mut store, mut rng) = (Store::new(), ChaCha8Rng::seed_from_u64(1));
        store.set_level(FeatureLevel::NEWEST);
        (0..300).for_each(|_| record(&mut store, 2, &mut rng));
    }
}
