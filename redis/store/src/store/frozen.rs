//! Lent keys as they were when their loan was granted, on which the lender runs [`RemoteCalls`].
//!
//! The calls run once as a trial and once for good, and both runs must give the same replies. Time passes in between, and may
//! expire a key or its fields. So both runs begin with the same entry and clocks, in a store of their own.

use std::{collections::BTreeMap, sync::Arc};

use quorate_protocol::{FeatureLevel, log::Index};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{
    Address, Entry, RemoteCalls, Slot, Store, Unix,
    copies::EntryCopy,
    remote::{KeyCalls, RemoteCall},
};
use crate::{
    Database, Key, Value, Version,
    commands::{
        self,
        answers::{ELEMENT_BYTES, NO_ROOM},
    },
};

/// A trial goes on after this many replies that were too long. A script may have made such a call only after a wrong guess.
const MISSES_MAX: usize = 1;

/// Some entries of a store and its clocks, at one moment. The entries share their memory with the store's.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Frozen {
    time_ms: u64,
    unix_origin_ms: i64,
    level: FeatureLevel,
    keys: BTreeMap<Key, FrozenKey>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct FrozenKey {
    database: Database,
    /// The highest deleted version of its hash slot.
    lost: Version,
    /// `None` only in a checkpoint, whose store has the same entry.
    #[serde(serialize_with = "write_entry", deserialize_with = "read_entry")]
    entry: Option<Entry>,
}

fn write_entry<S: Serializer>(entry: &Option<Entry>, serializer: S) -> Result<S::Ok, S::Error> {
    entry.as_ref().map(|entry| EntryCopy::of(entry, true, 0)).serialize(serializer)
}

fn read_entry<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Entry>, D::Error> {
    Ok(Option::<EntryCopy>::deserialize(deserializer)?.and_then(|copy| copy.entry(0)))
}

impl Frozen {
    /// Whether it has no key.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Whether it has exactly the keys of these calls.
    pub fn is_for(&self, calls: &RemoteCalls) -> bool {
        let own = self.keys.iter().map(|(key, frozen)| (key, frozen.database));
        own.eq(calls.by_key.iter().map(|(key, calls)| (key, calls.database)))
    }

    /// Drops the entries that `store` still has, so that a checkpoint holds them only once.
    pub fn leave_to(&mut self, store: &Store) {
        for (key, FrozenKey { database, entry, .. }) in &mut self.keys {
            let stored = store.stored(Address::new(*database, key));
            entry.take_if(|entry| stored.is_some_and(|stored| stored.is_still(entry)));
        }
    }

    /// Reverses [`Frozen::leave_to`].
    pub fn take_from(&mut self, store: &Store) {
        for (key, FrozenKey { database, entry, .. }) in &mut self.keys {
            *entry = entry.take().or_else(|| store.stored(Address::new(*database, key)).cloned());
        }
    }

    /// Returns the calls with their replies. Leaves out those that exceed `room` bytes. If `is_tight`, the room also bounds
    /// the memory of the replies, and the work for those that are left out.
    pub(super) fn try_calls(
        &self,
        mut scratch: Store,
        wanted: &RemoteCalls,
        mut room: usize,
        is_tight: bool,
    ) -> RemoteCalls {
        let (mut all, mut misses) = (BTreeMap::new(), 0);
        for (key, calls) in &wanted.by_key {
            let mut tried = KeyCalls::new(calls.database);
            room = room.saturating_sub(key.len());
            scratch.reply_room = is_tight.then_some(room);
            self.run(&mut scratch, key, calls, |call, reply| {
                let memory = if is_tight { reply.elements() * ELEMENT_BYTES } else { 0 };
                let rest = room.checked_sub(call.weight() + reply.weight().max(memory));
                let Some(rest) = rest.filter(|_| reply != NO_ROOM) else {
                    misses += 1;
                    return false;
                };
                room = rest;
                tried.calls.push(call.clone());
                tried.replies.push(reply);
                true
            });
            all.extend((!tried.calls.is_empty()).then(|| (key.clone(), tried)));
            if is_tight && misses > MISSES_MAX {
                break;
            }
        }
        wanted.with(all)
    }

    /// Runs calls in an empty store for as long as `goes_on` says. Returns the key's hash slot afterwards.
    fn run(
        &self,
        scratch: &mut Store,
        key: &Key,
        KeyCalls { database, calls, .. }: &KeyCalls,
        mut goes_on: impl FnMut(&RemoteCall, Value) -> bool,
    ) -> Option<Arc<Slot>> {
        let FrozenKey { lost, entry, .. } = self.keys.get(key)?;
        let (entry, slot) = (entry.clone()?, scratch.slot_of(key));
        scratch.at(Index(0), self.time_ms);
        (scratch.unix, scratch.level) = (Unix(self.unix_origin_ms), self.level);
        scratch.change(slot.index(), |slot| {
            slot.insert(entry);
            slot.lost = *lost;
        });
        for call in calls {
            if !goes_on(call, commands::apply(scratch, &call.in_database(*database))) {
                break;
            }
        }
        Some(scratch.cut(slot.number()..=slot.number()).pop().flatten().unwrap_or_default())
    }
}

impl Store {
    /// Returns an empty store in which calls on stored databases have the same effect as here.
    pub(super) fn scratch(&self) -> Store {
        let mut scratch = Store { families: self.families.clone(), ..Store::new() };
        scratch.users_mut().settings.numbering = self.numbering().only_floors();
        scratch
    }

    /// Freezes the keys of these calls.
    pub fn freeze(&self, calls: &RemoteCalls) -> Frozen {
        let freeze = |(key, &KeyCalls { database, .. }): (&Key, &KeyCalls)| {
            let entry = Some(self.entry(Address::new(database, key))?.clone());
            let lost = self.slots[self.slot_of(key).index()].as_ref()?.lost;
            Some((key.clone(), FrozenKey { database, lost, entry }))
        };
        let keys = calls.by_key.iter().filter_map(freeze).collect();
        Frozen { time_ms: self.time_ms, unix_origin_ms: self.unix.0, level: self.level, keys }
    }

    /// Runs calls on their frozen keys, and stores the results.
    pub(super) fn commit_calls(&mut self, committed: &RemoteCalls, frozen: &Frozen) {
        let mut scratch = None;
        for (key, calls) in &committed.by_key {
            let scratch: &mut Store = scratch.get_or_insert_with(|| self.scratch());
            scratch.note_changes(self.notes_changes());
            let (address, slot) = (Address::new(calls.database, key), self.slot_of(key));
            let original = frozen.keys.get(key).and_then(|frozen| frozen.entry.as_ref());
            // If the key's shard is moving, the calls go into its edit list. A key that time has changed cannot have one.
            let is_unchanged =
                self.stored(address).zip(original).is_some_and(|(a, b)| a.is_still(b));
            let is_edit = self.keeps_edit_lists() && is_unchanged;
            scratch.allows_edit_lists = is_edit;
            std::mem::swap(&mut self.dirty, &mut scratch.dirty);
            std::mem::swap(&mut self.edit_budget, &mut scratch.edit_budget);
            let after = frozen.run(scratch, key, calls, |_, _| true);
            std::mem::swap(&mut self.dirty, &mut scratch.dirty);
            std::mem::swap(&mut self.edit_budget, &mut scratch.edit_budget);
            let Some(after) = after else { continue };
            if after.get(address).zip(original).is_some_and(|(entry, other)| entry.is(other)) {
                continue;
            }
            if !after.deleted.recent.is_empty() {
                self.merge_deletions(slot, after.lost, Some(&after.deleted));
            }
            self.is_editing = is_edit;
            self.put_returned(address, after.get(address).cloned());
            self.is_editing = false;
            self.note_all(scratch.take_changes().unwrap_or_default());
            // Short calls may have made many long values.
            self.page_out();
        }
    }
}
