//! The key/value store: 16384 hash slots, and the rules of every operation.
//!
//! Each key is one [`Entry`], and each hash slot an ordered set of them ([`Slot`]) behind an `Arc`. A snapshot
//! copies only the row of pointers; the first write to a slot after that copies references to its entries,
//! and nothing else (copy-on-write). Entries own their memory: what arrives is a slice of a whole batch,
//! which must not live as long as its smallest value.

mod changes;
mod collection;
mod deadline;
mod due;
mod entry;
mod expiry;
mod fields;
mod functions;
mod hash;
mod items;
mod limit;
mod operations;
mod part;
mod put_back;
mod slot;
mod sorted_set;
mod stream;
mod unix;

use std::{
    collections::BTreeMap,
    ops::{Range, RangeInclusive},
    sync::{Arc, LazyLock},
};

use quorate_protocol::{
    FeatureLevel,
    log::Index,
    planted_bugs::{Bug, is_planted},
};

pub(crate) use self::functions::Collision;
use self::{changes::Notes, due::Due, limit::Uses};
pub use self::{
    changes::{Changes, KeyEvent},
    collection::Kind,
    deadline::Deadline,
    part::CollectionPart,
};
pub(crate) use self::{
    collection::{Collection, List, Set, Typed},
    deadline::{Earliest, Now},
    entry::{Address, Content, Entry, Text},
    fields::{Fields, Order},
    hash::Hash,
    items::Items,
    limit::ENTRY_BYTES,
    slot::{Slot, Totals, hash},
    sorted_set::SortedSet,
    stream::{Consumer, Group, Head, Id, Pending, Stream, fields},
    unix::Unix,
};
pub use self::{
    functions::{Function, FunctionLibraries, LIBRARIES_BYTES_MAX},
    limit::{EvictionPolicy, MemoryLimit},
};
use crate::{
    Database, HASH_SLOT_COUNT, HashSlot, KEY_BYTES_MAX, Key, Snapshot, VALUE_BYTES_MAX, Version,
    Versioned,
    snapshot_parts::{UNITS, Unit, slots_of, unit_of},
    users::Users,
};

/// Most bytes that the values of one answer may have together, and 8 for each: almost 64 MiB, so that they fit into a
/// message. A short request that names one big key many times is refused.
pub const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024 - 64 * 1024;

/// From this feature level on a version never comes back, and keys may have deadlines.
pub(crate) const LASTING_VERSIONS: FeatureLevel = FeatureLevel(1);

/// From this feature level on commands are right that commit `008dd5c` has wrong. Below it they stay wrong: nodes of that
/// version may be in the group, and every replica must do the same.
pub(crate) const CORRECTIONS: FeatureLevel = FeatureLevel(2);

/// What [`Store::figures`] calls the keys of each database, and those of them with a deadline.
static DATABASES: LazyLock<Vec<String>> = LazyLock::new(|| {
    let names = |number| [format!("db{number}_keys"), format!("db{number}_expires")];
    (0..Database::COUNT).flat_map(names).collect()
});

/// One row per hash slot; a slot of which nothing is known has no map.
pub(crate) type Slots = Vec<Option<Arc<Slot>>>;

/// The deterministic key/value store.
#[derive(Clone, Debug)]
pub struct Store {
    slots: Slots,
    /// Of all slots.
    totals: Totals,
    /// The earliest deadline of each slot that has one.
    due: Due,
    /// The entry of the log that is being applied, and by unit the one that has changed it last.
    index: Index,
    changed: Vec<Index>,
    /// Log time, in milliseconds, as of the last entry.
    time_ms: u64,
    unix: Unix,
    garbage: Vec<Arc<Slot>>,
    /// The feature level of the group.
    level: FeatureLevel,
    /// The hash slots that the operation may be about which is being applied.
    served: RangeInclusive<u16>,
    /// What the hash slots held that a script has changed, while it runs.
    undo: Option<BTreeMap<usize, Option<Arc<Slot>>>>,
    /// How much it may hold.
    limit: MemoryLimit,
    /// A clone shares them.
    functions: Arc<FunctionLibraries>,
    users: Arc<Users>,
    /// How many groups share that on a node.
    sharers: u64,
    uses: Uses,
    /// Keys that were removed because they were due, or to make room, since this replica has begun.
    expired: u64,
    evicted: u64,
    /// Collections that keys have got since then: somebody may wait for one.
    filled: u64,
    /// What has changed; `None`: nobody listens.
    notes: Option<Notes>,
}

/// Whether they hold the same: not, whether by the same entries.
impl PartialEq for Store {
    fn eq(&self, other: &Store) -> bool {
        self.totals == other.totals && self.slots == other.slots
    }
}

impl Eq for Store {}

impl Default for Store {
    fn default() -> Store {
        Store::new()
    }
}

impl Store {
    /// An empty store.
    pub fn new() -> Store {
        Store {
            slots: vec![None; usize::from(HASH_SLOT_COUNT)],
            totals: Totals::default(),
            due: Due::default(),
            index: Index(0),
            changed: vec![Index(0); UNITS],
            time_ms: 0,
            unix: Unix::default(),
            garbage: vec![],
            level: FeatureLevel::FIRST,
            served: 0..=HASH_SLOT_COUNT - 1,
            undo: None,
            limit: MemoryLimit::default(),
            functions: Arc::default(),
            users: Arc::default(),
            sharers: 1,
            uses: Uses::default(),
            expired: 0,
            evicted: 0,
            filled: 0,
            notes: None,
        }
    }

    /// What is applied from now on stands in this entry of the log, of this log time.
    pub(crate) fn at(&mut self, index: Index, time_ms: u64) {
        (self.index, self.time_ms) = (index, time_ms);
    }

    /// Log time as of the last entry, in milliseconds.
    pub(crate) fn time_ms(&self) -> u64 {
        self.time_ms
    }

    pub(crate) fn unix(&self) -> Unix {
        self.unix
    }

    /// For a store that was restored.
    pub(crate) fn set_unix(&mut self, began: i64) {
        self.unix = Unix(began);
    }

    /// What is applied next may be about these hash slots.
    pub(crate) fn serve(&mut self, slots: RangeInclusive<u16>) {
        self.served = slots;
    }

    pub(crate) fn served(&self) -> RangeInclusive<u16> {
        self.served.clone()
    }

    /// Remembers what is changed from now on.
    pub(crate) fn keep_undo(&mut self) {
        self.undo = Some(BTreeMap::new());
        self.note_script();
    }

    /// Forgets it, and brings it back if it is to be undone.
    pub(crate) fn end_undo(&mut self, is_undone: bool) {
        if is_undone {
            self.forget_script();
        }
        for (at, former) in self.undo.take().into_iter().flatten().filter(|_| is_undone) {
            self.change(at, |slot| *slot = former.map(Arc::unwrap_or_clone).unwrap_or_default());
        }
    }

    /// The feature level of the group.
    pub(crate) fn level(&self) -> FeatureLevel {
        self.level
    }

    /// The group is at this feature level.
    pub fn set_level(&mut self, level: FeatureLevel) {
        self.level = level;
    }

    pub(crate) fn functions(&self) -> &Arc<FunctionLibraries> {
        &self.functions
    }

    pub(crate) fn functions_mut(&mut self) -> &mut FunctionLibraries {
        Arc::make_mut(&mut self.functions)
    }

    pub(crate) fn users(&self) -> &Arc<Users> {
        &self.users
    }

    pub(crate) fn users_mut(&mut self) -> &mut Users {
        Arc::make_mut(&mut self.users)
    }

    pub(crate) fn limit(&self) -> MemoryLimit {
        self.limit
    }

    pub(crate) fn limit_mut(&mut self) -> &mut MemoryLimit {
        &mut self.limit
    }

    /// Statistics, under Redis' names where it has them.
    pub(crate) fn figures(&self) -> Vec<(&'static str, u64)> {
        let kinds = Kind::ALL.iter().map(|kind| (kind.plural(), self.totals.kinds[*kind as usize]));
        let others = [
            ("expires", self.totals.deadlines),
            ("expired_keys", self.expired),
            ("evicted_keys", self.evicted),
            ("maxmemory", self.limit.bytes),
            ("maxmemory_used", self.limited_bytes()),
            ("users", self.users.fingerprint()),
            ("maxmemory_policy", self.limit.policy.place() as u64),
        ];
        let databases = self.totals.databases();
        let databases = DATABASES.iter().zip(databases.as_flattened());
        let databases = databases.map(|(name, count)| (name.as_str(), *count));
        kinds.chain(others).chain(databases.filter(|(_, count)| *count > 0)).collect()
    }

    /// Counts the collections that keys have got.
    pub(crate) fn filled(&self) -> u64 {
        self.filled
    }

    /// Notes that blocked clients may find more in a key.
    pub(crate) fn more_came(&mut self) {
        self.filled += 1;
    }

    /// The entry that has changed each unit last.
    pub(crate) fn changed(&self) -> &[Index] {
        &self.changed
    }

    /// For a store that was restored: those of the one that was written.
    pub(crate) fn set_changed(&mut self, changed: Vec<Index>) {
        self.changed = changed;
    }

    fn totals(&self, slots: Range<usize>) -> Totals {
        let mut totals = Totals::default();
        self.slots[slots].iter().flatten().for_each(|slot| totals.add(&slot.totals()));
        totals
    }

    /// What each unit holds.
    pub(crate) fn units(&self) -> Vec<Unit> {
        let unit = |(unit, changed): (usize, &Index)| Unit {
            totals: self.totals(slots_of(unit..unit + 1)),
            changed: *changed,
        };
        self.changed.iter().enumerate().map(unit).collect()
    }

    /// The entries of some units as they are now. Copies one pointer per hash slot.
    pub(crate) fn part(&self, units: Range<usize>) -> Snapshot {
        let slots = slots_of(units);
        let totals = self.totals(slots.clone());
        Snapshot { first: slots.start, slots: self.slots[slots].to_vec(), totals }
    }

    /// The state as it is now. Copies one pointer per hash slot.
    pub fn snapshot(&self) -> Snapshot {
        self.part(0..UNITS)
    }

    /// The string that is stored under a key of database 0.
    pub fn get(&self, key: &[u8]) -> Option<Versioned> {
        let entry = self.entry(Address { database: Database::FIRST, key });
        let text = entry.and_then(Entry::text)?;
        Some(Versioned { version: text.version(), value: text.into_bytes() })
    }

    /// What is stored under a key, unless it is due.
    pub(crate) fn entry(&self, address: Address<'_>) -> Option<&Entry> {
        let slot = self.slots[HashSlot::of(address.key).index()].as_ref()?;
        let (entry, used) = slot.find(address)?;
        if self.counts_uses() {
            self.uses.note(used, self.totals.keys);
        }
        (!entry.has_expired(self.now())).then_some(entry)
    }

    fn version(&self, address: Address<'_>) -> Version {
        self.entry(address).map_or(Version(0), Entry::version)
    }

    /// How many keys database 0 has in these hash slots.
    pub(crate) fn count(&self, first: u16, last: u16) -> u64 {
        let totals = match (first, last) {
            (0, last) if last >= HASH_SLOT_COUNT - 1 => self.totals.clone(),
            (first, last) if first > last => Totals::default(),
            (first, last) => {
                self.totals(usize::from(first)..usize::from(last.min(HASH_SLOT_COUNT - 1)) + 1)
            }
        };
        totals.keys - totals.elsewhere
    }

    /// How many keys are present.
    pub fn len(&self) -> u64 {
        self.totals.keys
    }

    /// Whether there is no key.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes of all keys and values together, without what it costs to keep them.
    pub fn bytes(&self) -> u64 {
        self.totals.bytes
    }

    /// Stores something unless key or value are too long.
    pub(crate) fn put_checked(
        &mut self,
        address: Address<'_>,
        content: Content<'_>,
        deadline: Option<Deadline>,
    ) -> bool {
        let fits = fits(address.key, content.len());
        if fits {
            self.store(address, content, deadline);
        }
        fits
    }

    /// Changes the collection of a type that a key holds, or a new one. What is empty then is removed. `None`: the key
    /// holds something else, which stays. `next` says which version comes after the former one.
    pub(crate) fn change_collection<C: Typed, T>(
        &mut self,
        address: Address<'_>,
        next: fn(Version) -> Version,
        change: impl FnOnce(&mut C) -> T,
    ) -> Option<T> {
        if self.counts_uses() {
            // It counts as used.
            let _ = self.entry(address);
        }
        let at = HashSlot::of(address.key).index();
        let found = self.slots[at].as_ref().and_then(|slot| {
            let place = slot.place(address);
            let entry = slot.entry_at(place)?;
            let is_there = !entry.has_expired(self.now());
            is_there.then(|| (place, entry.collection().and_then(|held| C::of(held)).is_some()))
        });
        let Some((place, is_of_type)) = found else {
            let mut collection = C::default();
            let answer = change(&mut collection);
            let collection = collection.into_collection();
            if !collection.is_empty() {
                self.store(address, Content::Collection(&triomphe::Arc::new(collection)), None);
            }
            return Some(answer);
        };
        if !is_of_type {
            return None;
        }
        let (answer, is_empty) = self.change(at, |slot| {
            slot.change_collection(place, next, |collection| {
                let answer = C::of_mut(collection).map(change);
                (answer, collection.is_empty())
            })
        })?;
        self.note_stored(address);
        if is_empty {
            self.remove(address);
        }
        answer
    }

    /// Changes a hash slot, and keeps what is known of all of them.
    fn change<T>(&mut self, at: usize, change: impl FnOnce(&mut Slot) -> T) -> T {
        self.changed[unit_of(at)] = self.index;
        if let Some(undo) = &mut self.undo {
            undo.entry(at).or_insert_with(|| self.slots[at].clone());
        }
        let slot = Arc::make_mut(self.slots[at].get_or_insert_default());
        let (totals, due) = (slot.totals(), slot.due());
        let answer = change(slot);
        self.totals.replace(&totals, &slot.totals());
        let next = slot.due();
        if next != due {
            self.due.set(at, next);
        }
        if slot.is_forgotten() {
            self.slots[at] = None;
        }
        answer
    }

    /// Stores something, and gives the key's new version.
    fn store(
        &mut self,
        address: Address<'_>,
        content: Content<'_>,
        deadline: Option<Deadline>,
    ) -> Version {
        let now = self.now();
        self.filled += u64::from(matches!(content, Content::Collection(_)));
        let version = self.change(HashSlot::of(address.key).index(), |slot| {
            let lost = slot.lost;
            slot.put(address, content, deadline, |former| match former {
                Some(former) if !former.has_expired(now) => former.version().next(),
                // What is due is gone, though nobody has removed it yet.
                Some(former) => former.version().max(lost).next(),
                None => lost.next(),
            })
        });
        self.note_stored(address);
        if self.counts_uses() {
            // New keys count as used.
            let _ = self.entry(address);
        }
        version
    }

    /// Removes a key and gives what it held. An absent key costs no copy of its slot.
    pub(crate) fn remove(&mut self, address: Address<'_>) -> Option<Entry> {
        let at = HashSlot::of(address.key).index();
        self.slots[at].as_ref()?.get(address)?;
        let lasts = self.level >= LASTING_VERSIONS && !is_planted(Bug::LostVersionForgotten);
        let now = self.now();
        let removed = self.change(at, |slot| {
            let removed = slot.remove(address)?;
            if lasts {
                slot.lost = slot.lost.max(removed.version());
            }
            Some(removed)
        });
        let removed = removed.filter(|entry| !entry.has_expired(now));
        match &removed {
            Some(_) => self.note_removed(address),
            None => self.note(address, "expired"),
        }
        removed
    }

    /// Whether an entry is there, due or not.
    pub(crate) fn has(&self, address: Address<'_>) -> bool {
        let slot = self.slots[HashSlot::of(address.key).index()].as_ref();
        slot.is_some_and(|slot| slot.get(address).is_some())
    }

    /// Puts back an entry of a snapshot or of another group, which must not be present.
    pub(crate) fn restore(&mut self, entry: Entry) {
        let at = HashSlot::of(entry.key()).index();
        let former = self.change(at, |slot| slot.insert(entry));
        assert!(former.is_none(), "a snapshot names each key once");
    }

    /// Keys of these hash slots begin above this version.
    pub(crate) fn raise_lost(&mut self, slot: HashSlot, lost: Version) {
        self.change(slot.index(), |slot| slot.lost = slot.lost.max(lost));
    }

    /// The highest versions that these hash slots have lost, where there are any.
    pub(crate) fn lost(&self, slots: RangeInclusive<u16>) -> impl Iterator<Item = (u16, Version)> {
        let of = |number: u16| Some((number, self.slots[usize::from(number)].as_ref()?.lost));
        slots.filter_map(of).filter(|(_, lost)| *lost > Version(0))
    }

    /// Keys in these hash slots, and the bytes of these pairs.
    pub(crate) fn load(&self, slots: RangeInclusive<u16>) -> (u64, u64) {
        let totals = self.totals(usize::from(*slots.start())..usize::from(*slots.end()) + 1);
        (totals.keys, totals.bytes)
    }

    /// Entries of these hash slots that come after a place, by slot and hash: those of one hash stay together.
    pub(crate) fn entries_from(
        &self,
        slots: RangeInclusive<u16>,
        (slot, hash): (u16, u32),
    ) -> impl Iterator<Item = (u16, &Entry)> {
        let from = move |number| if number == slot { hash } else { 0 };
        let held = |number: u16| Some((number, self.slots[usize::from(number)].as_ref()?));
        let slots = (slot.max(*slots.start())..=*slots.end()).filter_map(held);
        slots.flat_map(move |(number, slot)| {
            slot.since_hash(from(number)).map(move |entry| (number, entry))
        })
    }

    /// Entries of these hash slots that come after a key, by slot and key. Each slot is put in order first.
    pub(crate) fn entries_by_key<'a>(
        &'a self,
        slots: RangeInclusive<u16>,
        last: Option<&'a Key>,
    ) -> impl Iterator<Item = Entry> + use<'a> {
        let first = last.map_or(*slots.start(), |last| HashSlot::of(last).number());
        let slots = (first.max(*slots.start())..=*slots.end()).map(usize::from);
        let entries = slots.filter_map(|slot| self.slots[slot].as_ref()).flat_map(|s| s.by_key());
        let is_before = move |entry: &Entry| last.is_some_and(|last| entry.key() <= &last[..]);
        let is_first = move |entry: &Entry| HashSlot::of(entry.key()).number() == first;
        entries.skip_while(move |entry| is_before(entry) && is_first(entry))
    }

    /// Removes all keys of a database, or of all, in these hash slots. What takes long to free is kept until somebody
    /// takes it.
    pub(crate) fn flush(&mut self, database: Option<Database>, slots: RangeInclusive<u16>) {
        let slots = usize::from(*slots.start())..=usize::from(*slots.end());
        let is_only = database == Some(Database::FIRST) && self.totals.elsewhere == 0;
        if database.is_some() && !is_only {
            let slots = self.slots[slots].iter().flatten().flat_map(|slot| slot.iter());
            let held = slots.filter(|entry| Some(entry.address().database) == database);
            let held: Vec<Entry> = held.cloned().collect();
            self.name_changes("", "");
            held.iter().for_each(|entry| drop(self.remove(entry.address())));
            return;
        }
        for at in slots {
            if let Some(slot) = self.slots[at].clone().filter(|slot| slot.totals().keys > 0) {
                self.note_many();
                self.change(at, |here| *here = slot.flushed());
                self.garbage.push(slot);
            }
        }
    }

    /// What was removed and takes long to free.
    pub(crate) fn take_garbage(&mut self) -> Vec<Arc<Slot>> {
        std::mem::take(&mut self.garbage)
    }

    /// How many keys a database has.
    pub(crate) fn len_of(&self, database: Database) -> u64 {
        self.totals.databases()[usize::from(database.number())][0]
    }

    /// Removes all that is in these hash slots. It is given back, since to free it may take long.
    pub(crate) fn cut(&mut self, slots: RangeInclusive<u16>) -> Slots {
        self.note_many();
        let cut = |at: usize| {
            let slot = self.slots[at].take()?;
            self.changed[unit_of(at)] = self.index;
            self.totals.subtract(&slot.totals());
            self.due.set(at, Earliest::NEVER);
            Some(slot)
        };
        slots.map(usize::from).map(cut).collect()
    }
}

/// KV-2: whether a key and the length of its value are within the bounds.
fn fits(key: &[u8], value_len: usize) -> bool {
    key.len() <= KEY_BYTES_MAX && value_len <= VALUE_BYTES_MAX
}
