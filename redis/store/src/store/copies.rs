//! Copies of entries, which travel between groups while their keys are lent.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use bytes::Bytes;
use quorate_protocol::families::Families;
use serde::{Deserialize, Serialize, Serializer};

use super::{
    Address, Collection, CollectionPart, Content, Deadline, Deletion, Deletions, Entry, Frozen,
    Kind, Loaded, Need, RemoteCalls, Store, Stretches, hash, listing::Unlisted,
};
use crate::{Database, HashSlot, Key, OPERATION_BYTES_MAX, Version, Watched};

/// The encoded size of an entry without its key and value.
const HEADER_BYTES: usize = 40;
/// Under a limit, the values that are sent only because they are small take at most this part of it.
const SMALL_PART: usize = 32;

/// Some entries of a store, with deadlines relative to the time of the copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Copies {
    pub(super) entries: Vec<EntryCopy>,
    /// The highest deleted version in the hash slots of the entries.
    pub(super) lost: BTreeMap<u16, Version>,
    /// The recent deletions of lent keys, by hash slot.
    #[serde(default)]
    pub(super) deleted: BTreeMap<u16, Deletions>,
    /// From a lender: the calls that it has tried. To a lender: the calls to commit.
    #[serde(default)]
    pub(super) calls: RemoteCalls,
    /// The highest version that the lender has given out, if it lends the shared state.
    #[serde(default)]
    pub(super) highest: Option<Version>,
    #[serde(default)]
    pub(super) unlisted: Unlisted,
}

/// Fields are encoded by position, so only the last ones can be left out.
impl Serialize for Copies {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Copies { entries, lost, deleted, calls, highest, unlisted } = self;
        match (deleted.is_empty(), calls.is_empty()) {
            _ if !unlisted.is_empty() => {
                (entries, lost, deleted, calls, highest, unlisted).serialize(serializer)
            }
            _ if highest.is_some() => {
                (entries, lost, deleted, calls, highest).serialize(serializer)
            }
            (true, true) => (entries, lost).serialize(serializer),
            (false, true) => (entries, lost, deleted).serialize(serializer),
            (_, false) => (entries, lost, deleted, calls).serialize(serializer),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EntryCopy {
    database: Database,
    pub(super) key: Key,
    version: Version,
    deadline: Option<Deadline>,
    value: ValueCopy,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum ValueCopy {
    Absent,
    /// The value was not copied. The form is the collection's form, or 0 for a string.
    Omitted {
        form: u8,
        bytes: u64,
    },
    String(Bytes),
    Collection(Vec<(CollectionPart, Bytes)>),
}

impl EntryCopy {
    pub(super) fn absent(Address { database, key }: Address<'_>) -> EntryCopy {
        let (key, value) = (Key::copy_from_slice(key), ValueCopy::Absent);
        EntryCopy { database, key, version: Version(0), deadline: None, value }
    }

    /// Copies an entry at log time `since`.
    pub(super) fn of(entry: &Entry, with_value: bool, since: u64) -> EntryCopy {
        let value = match with_value.then(|| entry.load()) {
            Some(Loaded::Collection(collection)) => {
                ValueCopy::Collection(parts(&collection, since))
            }
            Some(Loaded::String(text)) => ValueCopy::String(text.into_bytes()),
            None => ValueCopy::Omitted { form: entry.form(), bytes: entry.weight() },
        };
        let (version, deadline) = (entry.version(), entry.deadline().map(|at| at.since(since)));
        EntryCopy { version, deadline, value, ..EntryCopy::absent(entry.address()) }
    }

    pub(super) fn address(&self) -> Address<'_> {
        Address { database: self.database, key: &self.key }
    }

    pub(super) fn is_omitted(&self) -> bool {
        matches!(self.value, ValueCopy::Omitted { .. })
    }

    pub(super) fn is_string(&self) -> bool {
        matches!(self.value, ValueCopy::String(_) | ValueCopy::Omitted { form: 0, .. })
    }

    /// Builds the entry at log time `since`. An omitted value becomes an empty one of its type.
    pub(super) fn entry(&self, since: u64) -> Option<Entry> {
        let since = since as i64;
        let (text, collection) = match &self.value {
            ValueCopy::Absent => return None,
            ValueCopy::Omitted { form, .. } => (&[][..], Collection::of_form(*form)),
            ValueCopy::String(text) => (&text[..], None),
            ValueCopy::Collection(parts) => (&[][..], Some(joined(parts, since)?)),
        };
        let collection = collection.map(triomphe::Arc::new);
        let content = collection.as_ref().map_or(Content::String(text), Content::Collection);
        let deadline = self.deadline.map(|at| at.shifted(since));
        Some(Entry::new(self.address(), content, self.version, deadline))
    }

    fn value_bytes(&self) -> usize {
        match &self.value {
            ValueCopy::Absent | ValueCopy::Omitted { .. } => 0,
            ValueCopy::String(text) => text.len(),
            ValueCopy::Collection(parts) => parts.iter().map(|(_, items)| items.len()).sum(),
        }
    }

    fn weight(&self) -> usize {
        HEADER_BYTES + self.key.len() + self.value_bytes()
    }
}

fn parts(collection: &Collection, since: u64) -> Vec<(CollectionPart, Bytes)> {
    let (mut parts, mut from) = (vec![], 0);
    while from < collection.carried_len() {
        let (part, items, to) = collection.part(from, usize::MAX, since);
        parts.push((part, items));
        from = to;
    }
    parts
}

fn joined(parts: &[(CollectionPart, Bytes)], since: i64) -> Option<Collection> {
    let ((part, items), rest) = parts.split_first()?;
    let mut collection = Collection::begin(*part, items, since)?;
    rest.iter().all(|(part, items)| collection.extend(*part, items, since)).then_some(collection)
}

impl Copies {
    /// The approximate size in a message.
    pub fn weight(&self) -> usize {
        let deleted: usize = self.deleted.values().map(Deletions::weight).sum();
        let entries: usize = self.entries.iter().map(EntryCopy::weight).sum();
        entries + 12 * self.lost.len() + deleted + self.calls.weight() + self.unlisted.weight()
    }

    /// Returns the WATCH conditions that hold while none of the copied keys changes.
    pub fn conditions(&self) -> Vec<Watched> {
        let condition = |EntryCopy { database, key, version, .. }: &EntryCopy| {
            let lost = || self.lost.get(&HashSlot::of(key).number()).copied().unwrap_or_default();
            let version =
                if *version > Version(0) { *version } else { Version::absent_since(lost()) };
            Watched { database: *database, key: key.clone(), version }
        };
        self.entries.iter().map(condition).collect()
    }

    /// Whether no key has changed between two copies of the same keys. Comparing versions suffices,
    /// because they are never reused. A key that was created and deleted in between raises its
    /// slot's highest deleted version.
    pub fn has_versions_of(&self, other: &Copies) -> bool {
        let is_same = |(one, another): (&EntryCopy, &EntryCopy)| {
            let slot = || HashSlot::of(&one.key).number();
            one.version == another.version
                && (one.version > Version(0) || self.lost.get(&slot()) == other.lost.get(&slot()))
        };
        self.entries.len() == other.entries.len()
            && self.entries.iter().zip(&other.entries).all(is_same)
    }

    /// Returns each key, the size of its value, and whether the value was omitted.
    pub fn sizes(&self) -> impl Iterator<Item = (&Key, u64, bool)> {
        self.entries.iter().map(|copy| match copy.value {
            ValueCopy::Omitted { bytes, .. } => (&copy.key, bytes, true),
            _ => (&copy.key, copy.value_bytes() as u64, false),
        })
    }

    /// Takes over the flushes among all changes, as far as they concern these sorted hash slots.
    pub fn add_flushes(&mut self, changes: &Copies, slots: impl FnOnce() -> Vec<(u16, u16)>) {
        let flushed = &changes.unlisted.flushed;
        for (first, last) in if flushed.is_empty() { vec![] } else { slots() } {
            let parts = flushed.iter().map(|(one, it)| (*one, (it.0.max(first), it.1.min(last))));
            self.unlisted.flushed.extend(parts.filter(|(_, (first, last))| first <= last));
        }
    }

    /// Splits the copies by the `owner` of their hash slots.
    pub fn split<K: Ord>(
        &self,
        families: &Families,
        owner: impl Fn(u16) -> K,
    ) -> BTreeMap<K, Copies> {
        let mut parts: BTreeMap<K, Copies> = BTreeMap::new();
        for copy in &self.entries {
            let part =
                parts.entry(owner(HashSlot::among(families, &copy.key).number())).or_default();
            part.entries.push(copy.clone());
        }
        for (slot, lost) in &self.lost {
            parts.entry(owner(*slot)).or_default().lost.insert(*slot, *lost);
        }
        for (slot, deletions) in &self.deleted {
            parts.entry(owner(*slot)).or_default().deleted.insert(*slot, deletions.clone());
        }
        for (key, calls) in &self.calls.by_key {
            let part = parts.entry(owner(HashSlot::among(families, key).number())).or_default();
            part.calls.by_key.insert(key.clone(), calls.clone());
        }
        parts
    }
}

/// Collects copies of a store's entries, up to the size of one message.
pub struct Copier<'a> {
    store: &'a Store,
    /// The log time that deadlines are relative to.
    since: u64,
    copies: Copies,
    bytes: usize,
    bytes_max: usize,
    /// What is left for values of [`Need::Small`].
    small_room: u64,
}

impl<'a> Copier<'a> {
    /// Starts without copies. Deadlines in log time count from `since`.
    pub fn new(store: &'a Store, since: u64) -> Self {
        Copier {
            store,
            since,
            copies: Copies::default(),
            bytes: 0,
            bytes_max: OPERATION_BYTES_MAX,
            small_room: u64::MAX,
        }
    }

    /// Lowers the size of a message. Small values then come unasked only while they are few.
    pub fn limit(&mut self, bytes_max: usize) {
        if bytes_max < self.bytes_max {
            (self.bytes_max, self.small_room) = (bytes_max, (bytes_max / SMALL_PART) as u64);
        }
    }

    /// Copies a key in one database, or in all. Omits a value that does not fit.
    pub fn add(&mut self, key: &[u8], only: Option<Database>, need: Need) {
        self.add_as(self.store.slot_of(key).number(), key, only, need);
    }

    /// Like [`Copier::add`], for a receiver that knows no families, and sees databases and versions as clients do.
    pub fn add_by_name(&mut self, key: &[u8], database: Database, need: Need) {
        let (number, numbering) = (HashSlot::of(key).number(), self.store.numbering());
        let (stored, first) = (numbering.stored(database), self.copies.entries.len());
        self.add_as(number, key, Some(stored), need);
        self.raise_lost(number, numbering.floor(stored));
        for copy in &mut self.copies.entries[first..] {
            copy.database = database;
            if copy.version > Version(0) {
                copy.version = copy.version.max(numbering.floor(stored));
            }
        }
    }

    /// Adds the store's highest version, which a `SWAPDB` needs.
    pub fn add_highest_version(&mut self) {
        self.copies.highest = self.store.highest;
    }

    /// `number` is the hash slot that the receiver takes the key to be in.
    fn add_as(&mut self, number: u16, key: &[u8], only: Option<Database>, need: Need) {
        let before = self.copies.entries.len();
        if let Some(slot) = &self.store.slots[self.store.slot_of(key).index()] {
            let databases = slot.databases().map(|(database, _)| database);
            let databases = databases.filter(|one| only.is_none_or(|only| only == *one));
            self.raise_lost(number, slot.lost);
            for entry in databases.filter_map(|database| slot.get(Address { database, key })) {
                self.add_entry(number, entry, need);
            }
        }
        if self.copies.entries.len() == before {
            self.push(EntryCopy::absent(Address { database: only.unwrap_or_default(), key }));
        }
    }

    /// Copies all keys of these hash slots.
    pub fn add_all(&mut self, slots: RangeInclusive<u16>, need: impl Fn(&[u8]) -> Need) {
        self.store.lost(slots.clone()).for_each(|(slot, lost)| self.raise_lost(slot, lost));
        for (slot, entry) in self.store.entries_from(slots, (0, 0)) {
            self.add_entry(slot, entry, need(entry.key()));
        }
    }

    /// Copies the keys of some stretches of these sorted shards, and describes all others. Call it after the named keys.
    /// Returns `false` if that would list more than `keys_max`.
    pub fn add_stretches(
        &mut self,
        stretches: &Stretches,
        shards: &[(u16, u16)],
        (need, keys_max): (Need, u64),
    ) -> bool {
        let Some(listed) = self.store.list(stretches, shards, keys_max) else { return false };
        let named = Vec::from_iter(self.copies.entries.iter().map(|copy| copy.key.clone()));
        let mut known = BTreeSet::from_iter(named.iter().map(|key| &key[..]));
        let keys = listed.entries.iter().map(|entry| entry.key());
        keys.filter(|key| known.insert(key)).for_each(|key| self.add(key, None, need));
        let copied = self.copies.entries.iter().filter(|it| it.value != ValueCopy::Absent);
        self.copies.unlisted = self.store.unlisted(shards, &listed, copied.map(EntryCopy::address));
        let answer = |question: &Bytes| {
            let keys = self.store.matching_keys(question, shards);
            (question.clone(), keys.unwrap_or_else(|| self.store.answer(question, shards)))
        };
        self.copies.unlisted.answers = stretches.questions.iter().map(answer).collect();
        true
    }

    /// Copies the recent deletions of these keys, in all databases.
    pub fn add_deletions<'k>(&mut self, keys: impl Iterator<Item = &'k Key>) {
        let mut hashes: BTreeMap<u16, BTreeSet<u32>> = BTreeMap::new();
        for key in keys {
            hashes.entry(self.store.slot_of(key).number()).or_default().insert(hash(key));
        }
        let store = self.store;
        for (number, hashes) in hashes {
            let slot = store.slots[usize::from(number)].as_ref();
            let mut deletions =
                slot.map(|slot| slot.deleted.of_hashes(&hashes)).unwrap_or_default();
            let entries = hashes.iter().flat_map(|hash| store.entries_at((number, *hash)));
            let expired = entries.filter(|entry| entry.has_expired(store.now()));
            deletions.recent.extend(expired.map(|entry| Deletion::of(entry, store.numbering())));
            self.copies.deleted.insert(number, deletions);
        }
    }

    /// Tries calls on their frozen keys, and adds as many replies as fit. Call it last.
    pub fn add_replies(&mut self, calls: &RemoteCalls, frozen: &Frozen) {
        if !calls.is_empty() {
            let room = self.bytes_max.saturating_sub(self.copies.weight());
            self.copies.calls = frozen.try_calls(
                self.store.scratch(),
                calls,
                room,
                self.bytes_max < OPERATION_BYTES_MAX,
            );
        }
    }

    /// Returns the copies, or `None` if they exceed one message even with values omitted.
    pub fn finish(self) -> Option<Copies> {
        (self.copies.weight() <= self.bytes_max).then_some(self.copies)
    }

    fn add_entry(&mut self, slot: u16, entry: &Entry, need: Need) {
        if entry.has_expired(self.store.now()) {
            return self.raise_lost(slot, entry.version());
        }
        let mut is_wanted = self.store.copies_value(entry, need);
        if is_wanted && need == Need::Small {
            is_wanted = entry.weight() <= self.small_room;
            self.small_room = self.small_room.saturating_sub(entry.weight());
        }
        let fits = self.bytes as u64 + entry.weight() <= self.bytes_max as u64;
        if is_wanted && self.store.counts_uses() {
            // Record the access.
            let _ = self.store.entry(entry.address());
        }
        self.push(EntryCopy::of(entry, is_wanted && fits, self.since));
    }

    fn push(&mut self, copy: EntryCopy) {
        self.bytes += copy.weight();
        self.copies.entries.push(copy);
    }

    fn raise_lost(&mut self, slot: u16, version: Version) {
        if version > Version(0) {
            let lost = self.copies.lost.entry(slot).or_default();
            *lost = version.max(*lost);
        }
    }
}

impl Store {
    /// Returns a key's version as a condition of `WATCH` has it, and its value if that is a string of up to `bytes_max`.
    pub fn glance(
        &self,
        database: Database,
        key: &[u8],
        bytes_max: u64,
    ) -> (Version, Option<Bytes>) {
        let (address, slot) = (self.address(database, key), &self.slots[self.slot_of(key).index()]);
        let floor = self.numbering().floor(address.database);
        let found = slot.as_ref().and_then(|slot| slot.get(address));
        let Some(entry) = found.filter(|entry| !entry.has_expired(self.now())) else {
            let lost = slot.iter().map(|slot| slot.lost).chain(found.map(Entry::version));
            return (Version::absent_since(lost.fold(floor, Version::max)), None);
        };
        let is_wanted =
            bytes_max > 0 && entry.kind() == Kind::String && entry.weight() <= bytes_max;
        if is_wanted && self.counts_uses() {
            // Record the access.
            let _ = self.entry(address);
        }
        let value = match is_wanted.then(|| entry.load()) {
            Some(Loaded::String(text)) => Some(text.into_bytes()),
            _ => None,
        };
        (entry.version().max(floor), value)
    }

    /// Whether a copy for this need has the entry's value.
    pub(super) fn copies_value(&self, entry: &Entry, need: Need) -> bool {
        match need {
            Need::Version => false,
            Need::String if entry.kind() == Kind::String => true,
            Need::Small | Need::String => entry.weight() <= self.small_bytes_max,
            Need::Whole => true,
        }
    }

    /// Sets the size up to which a value counts as [`Need::Small`].
    pub fn set_small_bytes_max(&mut self, bytes: u64) {
        self.small_bytes_max = bytes;
    }

    /// The size up to which a value counts as [`Need::Small`].
    pub fn small_bytes_max(&self) -> u64 {
        self.small_bytes_max
    }

    /// Stores the changes that another group has made to lent keys, and commits its remote calls. The deadlines are relative
    /// to log time `since`.
    pub fn take_back(
        &mut self,
        changes: &Copies,
        (since, frozen): (u64, &Frozen),
        serves: impl Fn(u16) -> bool,
    ) {
        // The executing group already published the keyspace events. These unnamed events only
        // invalidate client caches.
        self.name_changes("", "");
        for (database, (first, last)) in &changes.unlisted.flushed {
            self.flush(*database, *first..=*last);
        }
        // A key that was created and then deleted shows only in `lost`. The loop below removes the
        // other deleted keys.
        for (slot, lost) in changes.lost.iter().filter(|(slot, _)| serves(**slot)) {
            self.merge_deletions(HashSlot::numbered(*slot), *lost, changes.deleted.get(slot));
        }
        let families = self.families.clone();
        let is_served = |key: &Key| serves(HashSlot::among(&families, key).number());
        for copy in changes.entries.iter().filter(|it| !it.is_omitted() && is_served(&it.key)) {
            self.put_returned(copy.address(), copy.entry(since));
        }
        self.commit_calls(&changes.calls.on_keys(is_served), frozen);
    }

    /// Replaces or removes a lent key.
    pub(super) fn put_returned(&mut self, address: Address<'_>, entry: Option<Entry>) {
        let Some(entry) = entry else { return drop(self.remove(address)) };
        self.filled += u64::from(entry.kind() != Kind::String);
        self.change_key(self.slot_of(address.key).index(), address, |slot| slot.insert(entry));
        self.note_stored(address);
        if self.counts_uses() {
            // Record the access, or eviction would take the key for the least used one.
            let _ = self.entry(address);
        }
    }
}
