//! The key/value store: 16384 hash slots and the operations on them.
//!
//! Each key is one [`Entry`]. Each hash slot is an ordered set of entries ([`Slot`]) behind an
//! `Arc`. A snapshot copies only the slot pointers. The next write to a slot copies only references
//! to its entries (copy-on-write). Entries own their memory, because an incoming value is a slice
//! that would keep its whole batch alive.

mod access;
mod attempt;
mod calling;
mod capacity;
pub(crate) mod changes;
pub(crate) mod cold;
mod collection;
mod copies;
mod databases;
mod deadline;
mod deletions;
mod dirty;
mod due;
mod edit_list;
mod editing;
mod entry;
mod eviction;
mod expiry;
mod families;
mod fetching;
mod fields;
mod forecast;
mod frozen;
mod functions;
mod hash;
mod indexes;
mod items;
mod json;
pub(crate) mod key_hash;
mod limit;
mod listing;
mod loaded;
mod lookahead;
mod packing;
mod paging;
mod part;
mod put_back;
mod remote;
mod rope;
mod searching;
mod slot;
mod sorted_set;
mod spilling;
mod stream;
mod undo;
mod unix;
mod unsaved;
mod watch;

use std::{
    ops::{Range, RangeInclusive},
    sync::Arc,
};

use quorate_protocol::{
    FeatureLevel, Rules,
    families::Families,
    log::Index,
    planted_bugs::{Bug, is_planted},
};

pub use self::{
    access::{Access, Need},
    attempt::{Attempt, Borrowed},
    capacity::{Capacity, IndexCapacity},
    changes::{Changes, KeyEvent},
    cold::Placer,
    collection::Kind,
    copies::{Copier, Copies},
    deadline::Deadline,
    deletions::Deletions,
    dirty::{Dirty, DirtySlot},
    edit_list::EditList,
    entry::{Address, Entry},
    forecast::Forecast,
    frozen::Frozen,
    functions::{Function, FunctionLibraries, LIBRARIES_BYTES_MAX},
    key_hash::hash,
    limit::{ENTRY_BYTES, EvictionPolicy, MemoryLimit, Neighbours, Share},
    listing::{Listed, Stretches},
    loaded::Text,
    part::CollectionPart,
    remote::RemoteCalls,
    slot::{Slot, Slots, Totals},
    unsaved::Unsaved,
};
pub(crate) use self::{
    capacity::{ELEMENTS_MIN, Room},
    collection::{Collection, JSON_FORM, List, Set, Typed},
    deadline::{Earliest, Now},
    deletions::Deletion,
    entry::Content,
    fields::{Fields, Order},
    functions::Collision,
    hash::Hash,
    items::{Item, Items, Splice, Wanted},
    json::Json,
    loaded::{Loaded, Loads, View},
    put_back::PutBackError,
    rope::Rope,
    sorted_set::{Scores, SortedSet},
    stream::{Consumer, Group, Head, Id, Idempotence, Message, Pending, Stream, fields},
    unix::Unix,
    unsaved::Place,
};
use self::{
    changes::ChangeTracker, cold::ColdState, databases::Databases, due::DeadlineTree,
    indexes::Indexes, limit::AccessClock, unsaved::UnsavedRegions,
};
use crate::{
    Database, HASH_SLOT_COUNT, HashSlot, KEY_BYTES_MAX, Key, Snapshot, VALUE_BYTES_MAX, Version,
    Versioned,
    snapshot_parts::{UNITS, Unit, slots_of, unit_of},
    users::Users,
};

/// Maximum total size of a reply's values, counting 8 extra bytes for each. It is just under 64
/// MiB, to fit one message. This rejects a short request that names a large key many times.
pub const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024 - 64 * 1024;

/// The maximum size of a value that is copied eagerly, before a command needs it.
const SMALL_BYTES_MAX: u64 = 16 * 1024;

/// How much of an entry is prefetched. The hardware prefetcher handles the rest.
const PREFETCH_BYTES: usize = 512;
/// Further entries would push the first ones out of the processor's cache.
pub const PREFETCH_KEYS_MAX: usize = 4096;

/// The deterministic key/value store.
#[derive(Clone, Debug)]
pub struct Store {
    slots: Slots,
    families: Arc<Families>,
    /// Totals over all slots.
    totals: Totals,
    databases: Databases,
    /// See [`Store::highest_version`].
    highest: Option<Version>,
    /// The earliest deadline of each slot that has one.
    due: DeadlineTree,
    /// The slots that are left out of `due`, because they hold a moving shard or borrowed keys.
    suspended: Vec<bool>,
    /// The keys that have changed in the hash slots that are being copied. Empty if none is.
    dirty: Vec<Option<DirtySlot>>,
    unsaved: UnsavedRegions,
    cold: ColdState,
    indexes: Indexes,
    allows_edit_lists: bool,
    edit_budget: editing::EditBudget,
    /// Whether the running command is recorded in its key's edit list.
    is_editing: bool,
    /// The log index being applied. `changed` holds the index of each unit's last change.
    index: Index,
    changed: Vec<Index>,
    /// Log time, in milliseconds, as of the last entry.
    time_ms: u64,
    unix: Unix,
    garbage: Vec<Arc<Slot>>,
    /// The feature level of the group.
    level: FeatureLevel,
    /// The hash slots that the current operation may access.
    served: RangeInclusive<u16>,
    /// The keys outside `served` that the running attempt has accessed.
    access: Option<Access>,
    undo: Vec<undo::Undo>,
    /// The maximum size of a value that a lender copies eagerly, before a command needs it.
    small_bytes_max: u64,
    /// The memory limit and eviction policy.
    limit: MemoryLimit,
    /// Shared between clones.
    functions: Arc<FunctionLibraries>,
    users: Arc<Users>,
    /// This group's part of the memory limit.
    share: Share,
    /// Whether the group counts its values as being on disk, so that the limit counts only keys.
    is_on_disk: bool,
    /// See [`Store::capacity`].
    capacity: Option<Capacity>,
    index_capacity: Option<IndexCapacity>,
    /// Whether the running command is in the log, so that every replica executes it.
    pub(crate) is_applying: bool,
    /// In the store that tries remote calls: the size at which a reply is given up.
    pub(crate) reply_room: Option<usize>,
    uses: AccessClock,
    /// Numbers of keys expired and evicted since this replica started.
    expired: u64,
    evicted: u64,
    /// Counts changes that may unblock a client, such as a new collection.
    filled: u64,
    /// The steps of scripts that have not been reported yet.
    pub(crate) script_steps: u64,
    /// Recorded changes; `None` if no client listens.
    notes: Option<ChangeTracker>,
    /// `None` if no client is queued for a key.
    touched: Option<changes::Touched>,
}

/// Compares the data, ignoring which log entries wrote it.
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
            families: Arc::default(),
            totals: Totals::default(),
            databases: Databases::default(),
            highest: None,
            due: DeadlineTree::default(),
            suspended: vec![false; usize::from(HASH_SLOT_COUNT)],
            dirty: vec![],
            unsaved: UnsavedRegions::default(),
            cold: ColdState::default(),
            indexes: Indexes::default(),
            allows_edit_lists: false,
            edit_budget: Default::default(),
            is_editing: false,
            index: Index(0),
            changed: vec![Index(0); UNITS],
            time_ms: 0,
            unix: Unix::default(),
            garbage: vec![],
            level: FeatureLevel::FIRST,
            served: 0..=HASH_SLOT_COUNT - 1,
            access: None,
            undo: vec![],
            small_bytes_max: SMALL_BYTES_MAX,
            limit: MemoryLimit::default(),
            functions: Arc::default(),
            users: Arc::default(),
            share: Share::OneOf(1),
            is_on_disk: false,
            capacity: None,
            index_capacity: None,
            is_applying: false,
            reply_room: None,
            uses: AccessClock::default(),
            expired: 0,
            evicted: 0,
            filled: 0,
            touched: None,
            script_steps: 0,
            notes: None,
        }
    }

    /// Sets the index and log time of the entry being applied.
    pub fn at(&mut self, index: Index, time_ms: u64) {
        (self.index, self.time_ms) = (index, time_ms);
    }

    /// The index of the last entry.
    pub fn index(&self) -> Index {
        self.index
    }

    /// Log time as of the last entry, in milliseconds.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    pub(crate) fn unix(&self) -> Unix {
        self.unix
    }

    /// The Unix time of log time 0, in milliseconds.
    pub fn unix_origin_ms(&self) -> i64 {
        self.unix.0
    }

    /// Sets the Unix time of log time 0 after a restore.
    pub fn set_unix(&mut self, began: i64) {
        self.unix = Unix(began);
    }

    /// Sets the hash slots that the next operation may access.
    pub fn serve(&mut self, slots: RangeInclusive<u16>) {
        self.served = slots;
    }

    /// Clears the hash slots that the next operation may access.
    #[expect(clippy::reversed_empty_ranges, reason = "it is empty")]
    pub fn serve_nothing(&mut self) {
        self.serve(1..=0);
    }

    /// The hash slots that the next operation may access.
    pub fn served(&self) -> RangeInclusive<u16> {
        self.served.clone()
    }

    /// The feature level of the group.
    pub fn level(&self) -> FeatureLevel {
        self.level
    }

    /// Sets the group's feature level.
    pub fn set_level(&mut self, level: FeatureLevel) {
        self.level = level;
        if level.rules().tracks_highest_version() && self.highest.is_none() {
            self.find_highest_version();
        }
    }

    /// The rules of its feature level.
    #[inline]
    pub fn rules(&self) -> Rules {
        self.level.rules()
    }

    /// The function libraries.
    pub fn functions(&self) -> &Arc<FunctionLibraries> {
        &self.functions
    }

    /// The function libraries, copied first if a snapshot shares them.
    pub fn functions_mut(&mut self) -> &mut FunctionLibraries {
        Arc::make_mut(&mut self.functions)
    }

    /// The users.
    pub fn users(&self) -> &Arc<Users> {
        &self.users
    }

    /// The users, copied first if a snapshot shares them.
    pub fn users_mut(&mut self) -> &mut Users {
        Arc::make_mut(&mut self.users)
    }

    /// Replaces the function libraries and the users.
    pub fn set_functions_and_users(
        &mut self,
        functions: Arc<FunctionLibraries>,
        users: Arc<Users>,
    ) {
        if users.numbering() != self.numbering() {
            self.note_swap();
        }
        (self.functions, self.users) = (functions, users);
    }

    /// The memory limit and the eviction policy.
    pub fn limit(&self) -> MemoryLimit {
        self.limit
    }

    /// The memory limit and the eviction policy, mutably.
    pub fn limit_mut(&mut self) -> &mut MemoryLimit {
        &mut self.limit
    }

    /// Statistics, under Redis' names where it has them.
    pub fn figures(&self) -> Vec<(&'static str, u64)> {
        let documents = self.totals.documents;
        let count = |kind| {
            self.totals.kinds[kind as usize] - if kind == Kind::List { documents } else { 0 }
        };
        let newer = [("documents", documents), ("index_bytes", self.index_bytes())]
            .into_iter()
            .filter(|it| it.1 > 0);
        let kinds = Kind::ALL.iter().map(|kind| (kind.plural(), count(*kind))).chain(newer);
        let others = [
            ("expires", self.totals.deadlines),
            ("expired_keys", self.expired),
            ("evicted_keys", self.evicted),
            ("maxmemory", self.limit.bytes),
            ("maxmemory_used", self.limited_bytes()),
            ("users", self.users.fingerprint()),
            ("maxmemory_policy", self.limit.policy.place() as u64),
        ];
        let is_beyond = ("beyond_capacity", self.is_beyond_capacity().into());
        let capacity =
            self.capacity().into_iter().flat_map(|bytes| [("capacity", bytes), is_beyond]);
        let others = others.into_iter().chain(capacity);
        kinds.chain(others).chain(self.database_figures()).chain(self.cold_figures()).collect()
    }

    /// Returns the number of changes that may have unblocked a client.
    pub fn filled(&self) -> u64 {
        self.filled
    }

    /// Signals that a key may have new data for blocked clients.
    pub(crate) fn note_data_ready(&mut self) {
        self.filled += 1;
    }

    /// Returns the log index of each unit's last change.
    pub fn changed(&self) -> &[Index] {
        &self.changed
    }

    /// Sets each unit's last-change index after a restore.
    pub fn set_changed(&mut self, changed: Vec<Index>) {
        self.changed = changed;
    }

    fn totals(&self, slots: Range<usize>) -> Totals {
        let mut totals = Totals::default();
        self.slots[slots].iter().flatten().for_each(|slot| totals.add(&slot.totals()));
        totals
    }

    /// Returns the totals and last change of each unit.
    pub fn units(&self) -> Vec<Unit> {
        let unit = |(unit, changed): (usize, &Index)| Unit {
            totals: self.totals(slots_of(unit..unit + 1)),
            changed: *changed,
        };
        self.changed.iter().enumerate().map(unit).collect()
    }

    /// Takes a snapshot of some units. Copies one pointer per hash slot.
    pub fn part(&self, units: Range<usize>) -> Snapshot {
        let slots = slots_of(units);
        let totals = self.totals(slots.clone());
        Snapshot { first: slots.start, slots: self.slots[slots].to_vec(), totals }
    }

    /// Takes a snapshot. Copies one pointer per hash slot.
    pub fn snapshot(&self) -> Snapshot {
        self.part(0..UNITS)
    }

    /// The string that is stored under a key of database 0.
    pub fn get(&self, key: &[u8]) -> Option<Versioned> {
        let entry = self.entry(self.address(Database::FIRST, key));
        let text = entry.and_then(Entry::text)?;
        Some(Versioned { version: self.shown_version(text.entry()), value: text.into_bytes() })
    }

    /// Loads the entries of these keys into the processor's cache. A lookup misses the cache three
    /// times in a row. Here each step runs for all keys before the next, so their misses overlap.
    pub fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a Key>) {
        self.prefetch_places(keys.map(|key| (self.slot_of(key), hash(key))), PREFETCH_BYTES);
    }

    /// Like `prefetch`, for the first `bytes` of the entries with these hash slots and hashes.
    pub fn prefetch_places(&self, places: impl Iterator<Item = (HashSlot, u32)>, bytes: usize) {
        let found =
            |(slot, hash): (HashSlot, u32)| Some((self.slots[slot.index()].as_ref()?, hash));
        let slots: Vec<(&Arc<Slot>, u32)> =
            places.take(PREFETCH_KEYS_MAX).filter_map(found).collect();
        slots.iter().for_each(|(slot, _)| Slot::touch(slot));
        slots.iter().for_each(|(slot, hash)| slot.touch_rows(*hash));
        let entries: Vec<&Entry> =
            slots.iter().filter_map(|(slot, hash)| slot.guess(*hash)).collect();
        entries.iter().for_each(|entry| entry.touch(1));
        entries.iter().for_each(|entry| entry.touch(bytes));
    }

    /// Returns a key's entry unless it has expired.
    pub(crate) fn entry(&self, address: Address<'_>) -> Option<&Entry> {
        let slot = self.slots[self.slot_of(address.key).index()].as_ref()?;
        let entry = match self.counts_uses() {
            true => {
                slot.find(address).inspect(|(_, used)| self.uses.note(used, self.totals.keys))?.0
            }
            false => slot.get(address)?,
        };
        (!entry.has_expired(self.now())).then_some(entry)
    }

    /// A key's version; 0 if it is absent. The database and the version are those that clients see.
    pub fn version(&self, Address { database, key }: Address<'_>) -> Version {
        self.entry(self.address(database, key))
            .map_or(Version(0), |entry| self.shown_version(entry))
    }

    /// How many keys are present.
    pub fn len(&self) -> u64 {
        self.totals.keys
    }

    /// Whether there is no key.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the total size of keys and values, excluding overhead.
    pub fn bytes(&self) -> u64 {
        self.totals.bytes
    }

    /// Stores a value. Returns `false` if the key or value is too long.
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

    /// Modifies a key's collection, creating it if needed and removing it if it becomes empty.
    /// `next` computes the new version. Returns `None` and changes nothing if the key has another
    /// type.
    pub(crate) fn change_collection<C: Typed, T>(
        &mut self,
        address: Address<'_>,
        next: fn(Version) -> Version,
        change: impl FnOnce(&mut C) -> T,
    ) -> Option<T> {
        if self.counts_uses() {
            // Record the access.
            let _ = self.entry(address);
        }
        let at = self.slot_of(address.key).index();
        let found = self.slots[at].as_ref().and_then(|slot| {
            let (place, entry) = slot.place(address)?;
            let is_of_type =
                entry.kind() == C::KIND && entry.is_collection() && entry.is_json() == C::IS_JSON;
            (!entry.has_expired(self.now())).then(|| (place, self.shown_version(entry), is_of_type))
        });
        let Some((place, version, is_of_type)) = found else {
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
        let pager = self.pager().cloned();
        let (answer, is_empty) = self.change_key(at, address, |slot| {
            slot.change_at(place, next(version), |collection| {
                let answer = C::of_mut(collection).map(change);
                collection.fit(pager.as_ref());
                (answer, collection.is_empty())
            })
        })?;
        self.note_stored(address);
        if is_empty {
            self.remove(address);
        }
        answer
    }

    /// Modifies one key of hash slot `at`.
    fn change_key<T>(
        &mut self,
        at: usize,
        address: Address<'_>,
        change: impl FnOnce(&mut Slot) -> T,
    ) -> T {
        self.mark_key(at, address.key);
        self.keep_entry(at, address);
        self.change_kept(at, change)
    }

    /// Modifies a hash slot and updates the store-wide bookkeeping. The caller marks the keys that
    /// it changes as dirty (KV-5, STORE-6).
    pub(crate) fn change<T>(&mut self, at: usize, change: impl FnOnce(&mut Slot) -> T) -> T {
        self.keep_slot(at);
        self.change_kept(at, change)
    }

    /// Like [`Store::change`], once a rollback has what it needs.
    fn change_kept<T>(&mut self, at: usize, change: impl FnOnce(&mut Slot) -> T) -> T {
        self.unsaved.touch(at);
        self.changed[unit_of(at)] = self.index;
        let slot = Arc::make_mut(self.slots[at].get_or_insert_default());
        let (totals, due) = (slot.totals(), slot.due());
        self.databases.subtract(at, slot);
        let answer = change(slot);
        self.databases.add(at, slot);
        self.highest = self.highest.map(|highest| highest.max(slot.highest).max(slot.lost));
        self.totals.replace(&totals, &slot.totals());
        let next = slot.due();
        if next != due && !self.suspended[at] {
            self.due.set(at, next);
        }
        if slot.is_forgotten() {
            self.slots[at] = None;
        }
        answer
    }

    /// Stores a value and returns the key's new version.
    fn store(
        &mut self,
        address: Address<'_>,
        content: Content<'_>,
        deadline: Option<Deadline>,
    ) -> Version {
        let (now, floor) = (self.now(), self.numbering().floor(address.database));
        self.filled += u64::from(content.is_collection());
        let at = self.slot_of(address.key).index();
        if !is_planted(Bug::WriteNotHandedOver) {
            self.mark_key(at, address.key);
        }
        self.note_if_new(address);
        self.keep_entry(at, address);
        let version = self.change_kept(at, |slot| {
            let lost = slot.lost.max(floor);
            slot.put(address, content, deadline, |former| match former {
                Some(former) if !former.has_expired(now) => former.version().max(floor).next(),
                // An expired entry counts as deleted even before it is removed.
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

    /// Removes and returns a key's entry. Does not copy the slot if the key is absent.
    pub(crate) fn remove(&mut self, address: Address<'_>) -> Option<Entry> {
        let at = self.slot_of(address.key).index();
        let deletion = Deletion::of(self.slots[at].as_ref()?.get(address)?, self.numbering());
        let lasts = self.rules().versions_last() && !is_planted(Bug::LostVersionForgotten);
        let (now, level) = (self.now(), self.level);
        if !is_planted(Bug::DeletionNotHandedOver) {
            self.mark_key(at, address.key);
        }
        self.keep_entry(at, address);
        let removed = self.change_kept(at, |slot| {
            let removed = slot.remove(address)?;
            if lasts {
                slot.note_deleted(deletion, level);
            }
            Some(removed)
        });
        if removed.as_ref().is_some_and(Entry::is_collection) {
            self.drop_originals(at, address.key);
        }
        let removed = removed.filter(|entry| !entry.has_expired(now));
        match &removed {
            Some(_) => self.note_removed(address),
            None => self.note_expired(address),
        }
        removed
    }

    /// Whether an entry exists, even an expired one.
    pub fn has(&self, address: Address<'_>) -> bool {
        self.stored(address).is_some()
    }

    /// Returns a key's entry, even an expired one.
    fn stored(&self, address: Address<'_>) -> Option<&Entry> {
        self.slots[self.slot_of(address.key).index()].as_ref()?.get(address)
    }

    /// Inserts an entry from a snapshot or another group. The key must be absent.
    pub fn restore(&mut self, entry: Entry) {
        let at = self.slot_of(entry.key()).index();
        self.mark_key(at, entry.key());
        let former = self.change(at, |slot| slot.insert(entry));
        assert!(former.is_none(), "a snapshot names each key once");
    }

    /// Makes new keys in this hash slot start above version `lost`.
    pub(crate) fn raise_lost(&mut self, slot: HashSlot, lost: Version) {
        self.change(slot.index(), |slot| slot.raise_lost(lost));
    }

    /// Returns the highest deleted version of each of these hash slots that has one.
    pub fn lost(&self, slots: RangeInclusive<u16>) -> impl Iterator<Item = (u16, Version)> {
        let of = |number: u16| Some((number, self.slots[usize::from(number)].as_ref()?.lost));
        slots.filter_map(of).filter(|(_, lost)| *lost > Version(0))
    }

    /// Returns the key count and byte size of these hash slots.
    pub fn load(&self, slots: RangeInclusive<u16>) -> (u64, u64) {
        let totals = self.totals(usize::from(*slots.start())..usize::from(*slots.end()) + 1);
        (totals.keys, totals.bytes)
    }

    /// Iterates over these hash slots from a position, ordered by slot and hash. Entries with the
    /// same hash are adjacent.
    pub fn entries_from(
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

    /// Iterates over the entries after `last`, ordered by slot and key. Sorts each slot first.
    pub fn entries_by_key<'a>(
        &'a self,
        slots: RangeInclusive<u16>,
        last: Option<&'a Key>,
    ) -> impl Iterator<Item = Entry> + use<'a> {
        let first = last.map_or(*slots.start(), |last| self.slot_of(last).number());
        let slots = (first.max(*slots.start())..=*slots.end()).map(usize::from);
        let entries = slots.filter_map(|slot| self.slots[slot].as_ref()).flat_map(|s| s.by_key());
        let is_before = move |entry: &Entry| last.is_some_and(|last| entry.key() <= &last[..]);
        let is_first = move |entry: &Entry| self.slot_of(entry.key()).number() == first;
        entries.skip_while(move |entry| is_before(entry) && is_first(entry))
    }

    /// Takes the removed data that is slow to free.
    pub fn take_garbage(&mut self) -> Vec<Arc<Slot>> {
        std::mem::take(&mut self.garbage)
    }

    /// Returns the steps that scripts have taken since the last such report, once they are at least `steps_min`.
    pub fn take_script_steps(&mut self, steps_min: u64) -> u64 {
        if self.script_steps >= steps_min { std::mem::take(&mut self.script_steps) } else { 0 }
    }

    /// Removes these hash slots and returns them, because freeing them may be slow.
    pub fn cut(&mut self, slots: RangeInclusive<u16>) -> Slots {
        let cut = |at: usize| {
            self.suspended[at] = false;
            let slot = self.slots[at].take()?;
            self.unsaved.note_removed(at, &slot, true);
            self.indexes.note_slot(at);
            self.changed[unit_of(at)] = self.index;
            self.totals.subtract(&slot.totals());
            self.databases.subtract(at, &slot);
            self.due.set(at, Earliest::NEVER);
            Some(slot)
        };
        slots.map(usize::from).map(cut).collect()
    }
}

/// STORE-1: whether a key and the length of its value are within the bounds.
fn fits(key: &[u8], value_len: usize) -> bool {
    key.len() <= KEY_BYTES_MAX && value_len <= VALUE_BYTES_MAX
}
