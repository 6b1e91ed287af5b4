//! Redis' commands on the store: one table, and a function for each.
//!
//! The functions run where an entry of the log is applied, or behind a read barrier. So they know no clock
//! but log time, and no randomness: every replica gives the same answer.

mod answers;
mod arguments;
mod bits;
mod blocking;
mod by_name;
mod combined_sets;
pub mod config;
mod decimal;
pub mod dump;
pub mod errors;
mod events;
mod expiry;
mod field_expiry;
mod geo;
mod geohash;
pub mod glob;
mod hashes;
mod hyperloglog;
mod keys;
mod lcs;
mod lists;
mod numbers;
mod packed;
mod packed_hashes;
mod packed_streams;
pub mod scripts;
mod sets;
pub(crate) mod sort;
mod sorted_sets;
mod stream_groups;
mod streams;
mod strings;
mod table;
mod users;
mod versions;

use bytes::Bytes;

pub use self::{
    blocking::{NOTHING, awaited, goes_on_waiting, narrowed, waits_us},
    by_name::ByName,
    sorted_sets::digits,
    table::{Keys, StoreCommand, all, find},
};
pub(crate) use self::{numbers::numbered, strings::part_of};
use crate::{
    CollectionPart, Database, Form, HASH_SLOT_COUNT, KEY_BYTES_MAX, KvError, MemoryLimit,
    RedisCall, Store, Value, Version,
    store::{
        Address, CORRECTIONS, Collection, Content, Deadline, Entry, FunctionLibraries, Now, Stream,
        Text, Typed, Unix,
    },
};

/// Reads a number that may have a point.
type ReadFloat = fn(&[u8]) -> Option<f64>;

/// The answer; an error is one that a person can read.
pub(crate) type Answer = Result<Value, Value>;

/// How a command is carried out.
#[derive(Clone, Copy)]
pub(crate) enum Run {
    /// It leaves the store as it is.
    Read(fn(&Reader<'_>, &[Bytes]) -> Answer),
    /// The same; where it finds nothing, its client may wait.
    ReadOrWait(fn(&Reader<'_>, &[Bytes]) -> Answer),
    /// It may change it.
    Write(fn(&mut Writer<'_>, &[Bytes]) -> Answer),
}

/// What a command sees that leaves the store as it is.
pub(crate) struct Reader<'a> {
    store: &'a Store,
    database: Database,
    /// When it is answered.
    now: Now,
    /// The time of day when it was asked.
    unix_us: u64,
    /// Which hash slots it is about, if it names no keys.
    slots: &'a [(u16, u16)],
    /// Whether it is carried out by one replica only, which may tell of itself.
    is_alone: bool,
}

/// All hash slots, from the first through the last.
const ALL_SLOTS: &[(u16, u16)] = &[(0, HASH_SLOT_COUNT - 1)];

/// Those that a command is about which names no keys.
fn slots_of(call: &RedisCall) -> &[(u16, u16)] {
    if call.slots.is_empty() { ALL_SLOTS } else { &call.slots }
}

/// What a key holds, if that is a string.
fn string(entry: Option<&Entry>) -> Result<Option<Text>, Value> {
    let text = |entry: &Entry| entry.text().ok_or_else(|| Value::error(errors::WRONG_TYPE));
    entry.map(text).transpose()
}

/// What a key holds, if that is of this type; one that is absent holds nothing of it.
fn typed<C: Typed>(entry: Option<&Entry>) -> Result<&C, Value> {
    let Some(entry) = entry else { return Ok(C::none()) };
    let collection = entry.collection().and_then(|collection| C::of(collection));
    collection.ok_or_else(|| Value::error(errors::WRONG_TYPE))
}

impl Reader<'_> {
    pub(crate) fn entry(&self, key: &[u8]) -> Option<&Entry> {
        self.store.entry(Address { database: self.database, key })
    }

    /// See [`string`].
    pub(crate) fn string(&self, key: &[u8]) -> Result<Option<Text>, Value> {
        string(self.entry(key))
    }

    /// See [`typed`].
    fn typed<C: Typed>(&self, key: &[u8]) -> Result<&C, Value> {
        typed(self.entry(key))
    }

    /// The same; `None`: the key is absent.
    fn present<C: Typed>(&self, key: &[u8]) -> Result<Option<&C>, Value> {
        self.entry(key).map(|entry| typed(Some(entry))).transpose()
    }

    /// Entries of the database that come after a place, by hash slot and hash of the key.
    fn entries_from(&self, place: (u16, u32)) -> impl Iterator<Item = (u16, &Entry)> {
        let slots = self.slots.iter();
        let entries =
            slots.flat_map(move |(first, last)| self.store.entries_from(*first..=*last, place));
        entries.filter(|(_, entry)| keys::is_seen(entry, self.database, self.store.now()))
    }

    /// How many keys the database has.
    fn len(&self) -> u64 {
        match self.slots {
            ALL_SLOTS => self.store.len_of(self.database),
            slots if self.database == Database::FIRST => {
                slots.iter().map(|(first, last)| self.store.count(*first, *last)).sum()
            }
            _ => self.entries_from((0, 0)).count() as u64,
        }
    }

    /// The slot behind the last one that this is about; `None` if there is no other one.
    fn slot_behind(&self) -> Option<u16> {
        self.slots.last().map(|(_, last)| last + 1).filter(|slot| *slot < HASH_SLOT_COUNT)
    }

    fn functions(&self) -> &FunctionLibraries {
        self.store.functions()
    }

    /// How much the store may hold.
    fn limit(&self) -> MemoryLimit {
        self.store.limit()
    }

    /// Whether commands are right that the former version has wrong: see [`CORRECTIONS`].
    fn is_corrected(&self) -> bool {
        self.store.level() >= CORRECTIONS
    }

    /// How scores and their like are read.
    fn float(&self) -> ReadFloat {
        sorted_sets::read_float(self.is_corrected())
    }

    /// How often a key was used here. `None`: all replicas answer, and would differ.
    fn frequency(&self, key: &[u8]) -> Option<u8> {
        let frequency = self.store.frequency(Address { database: self.database, key });
        frequency.filter(|_| self.is_alone)
    }

    /// A number that clients cannot foresee, for answers that are anybody's guess.
    fn chance(&self) -> u64 {
        mix(self.unix_us)
    }

    /// Whether no key is elsewhere.
    fn has_all_keys(&self) -> bool {
        self.store.served() == (0..=HASH_SLOT_COUNT - 1)
    }

    pub(crate) fn time_ms(&self) -> u64 {
        self.now.time_ms
    }

    pub(crate) fn unix(&self) -> Unix {
        self.now.unix
    }
}

/// Spreads what differs in few bits over all of them, by the steps of SplitMix64.
pub(crate) fn mix(number: u64) -> u64 {
    let mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb)
}

/// What a command sees that may change the store.
pub(crate) struct Writer<'a> {
    store: &'a mut Store,
    database: Database,
    /// The time of day when it was asked.
    unix_us: u64,
    /// Which hash slots it is about, if it names no keys.
    slots: &'a [(u16, u16)],
    /// Whose rules the commands of a script have to keep; empty: nobody's.
    user: &'a Bytes,
    /// Whether it was an operation before there were commands.
    is_old: bool,
}

impl Writer<'_> {
    pub(crate) fn entry(&self, key: &[u8]) -> Option<&Entry> {
        self.store.entry(Address { database: self.database, key })
    }

    /// See [`string`].
    pub(crate) fn string(&self, key: &[u8]) -> Result<Option<Text>, Value> {
        string(self.entry(key))
    }

    /// The same, for the commands that took a key of another type for an empty string below [`CORRECTIONS`].
    fn string_to_change(&self, key: &[u8]) -> Result<Option<Text>, Value> {
        match self.is_corrected() || self.is_old {
            true => self.string(key),
            false => Ok(self.entry(key).map(Entry::taken_for_text)),
        }
    }

    /// Whether commands are right that the former version has wrong: see [`CORRECTIONS`].
    fn is_corrected(&self) -> bool {
        self.store.level() >= CORRECTIONS
    }

    /// How scores and their like are read.
    fn float(&self) -> ReadFloat {
        sorted_sets::read_float(self.is_corrected())
    }

    /// See [`typed`].
    fn typed<C: Typed>(&self, key: &[u8]) -> Result<&C, Value> {
        typed(self.entry(key))
    }

    /// The same; `None`: the key is absent.
    fn present<C: Typed>(&self, key: &[u8]) -> Result<Option<&C>, Value> {
        self.entry(key).map(|entry| typed(Some(entry))).transpose()
    }

    /// Changes what a key holds of this type, or makes it. What is empty then is gone.
    fn change<C: Typed, T>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut C) -> T,
    ) -> Result<T, Value> {
        self.change_to(key, Version::next, change)
    }

    /// The same for a stream's metadata. In Redis such a change does not affect WATCH.
    fn change_unwatched<T>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut Stream) -> T,
    ) -> Result<T, Value> {
        let same = |version| version;
        self.change_to(key, if self.is_corrected() { same } else { Version::next }, change)
    }

    fn change_to<C: Typed, T>(
        &mut self,
        key: &[u8],
        next: fn(Version) -> Version,
        change: impl FnOnce(&mut C) -> T,
    ) -> Result<T, Value> {
        self.check_key(key)?;
        let address = Address { database: self.database, key };
        let changed = self.store.change_collection(address, next, change);
        changed.ok_or_else(|| Value::error(errors::WRONG_TYPE))
    }

    /// Stores a collection in the place of whatever a key holds; if it is empty, the key is gone.
    fn put_collection(&mut self, key: &[u8], collection: Collection) -> Answer {
        if collection.is_empty() {
            self.remove(key);
            return Ok(Value::OK);
        }
        self.keep(key, Content::Collection(&triomphe::Arc::new(collection)), None)
    }

    /// Whether no key is elsewhere.
    fn has_all_keys(&self) -> bool {
        self.store.served() == (0..=HASH_SLOT_COUNT - 1)
    }

    /// Whether there can be such a key.
    fn check_key(&self, key: &[u8]) -> Result<(), Value> {
        match key.len() > KEY_BYTES_MAX {
            true => Err(Value::error(errors::STRING_TOO_LONG)),
            false => Ok(()),
        }
    }

    /// Whether clients listen to changes.
    fn notes_changes(&self) -> bool {
        self.store.notes_changes()
    }

    /// What follows has these names for clients that listen: where a key is stored, and where it is removed.
    fn name_changes(&mut self, stored: &'static str, removed: &'static str) {
        self.store.name_changes(stored, removed);
    }

    /// Something more has happened to a key, for clients that listen.
    fn note(&mut self, key: &[u8], name: &'static str) {
        self.store.note(Address { database: self.database, key }, name);
    }

    /// Notes that blocked clients may find something now.
    fn tell_waiting(&mut self) {
        self.store.more_came();
    }

    fn database(&self) -> Database {
        self.database
    }

    /// The same store, with the keys of another database.
    fn among(&mut self, database: Database) -> Writer<'_> {
        Writer { store: self.store, database, ..*self }
    }

    /// Whether it is about all hash slots there are.
    fn is_about_all(&self) -> bool {
        self.slots == ALL_SLOTS
    }

    fn functions(&self) -> &FunctionLibraries {
        self.store.functions()
    }

    fn functions_mut(&mut self) -> &mut FunctionLibraries {
        self.store.functions_mut()
    }

    /// How much the store may hold, to be changed.
    fn limit(&mut self) -> &mut MemoryLimit {
        self.store.limit_mut()
    }

    /// All entries of the database that are not due.
    fn all(&self) -> Vec<Entry> {
        let slots = self.slots.iter();
        let entries =
            slots.flat_map(|(first, last)| self.store.entries_from(*first..=*last, (0, 0)));
        let is_seen = |entry: &&Entry| keys::is_seen(entry, self.database, self.store.now());
        entries.map(|(_, entry)| entry).filter(is_seen).cloned().collect()
    }

    /// Removes all keys of the database, or of all.
    fn flush(&mut self, all: bool) {
        for (first, last) in self.slots {
            self.store.flush((!all).then_some(self.database), *first..=*last);
        }
    }

    /// Stores a value that is not too long. Without a deadline it stays for ever.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8], deadline: Option<Deadline>) -> Answer {
        self.keep(key, Content::String(value), deadline)
    }

    /// The same, of a value that is given in parts.
    fn put_parts(&mut self, key: &[u8], value: &[&[u8]], deadline: Option<Deadline>) -> Answer {
        self.keep(key, Content::Parts(value), deadline)
    }

    /// The same, of anything.
    fn keep(&mut self, key: &[u8], content: Content<'_>, deadline: Option<Deadline>) -> Answer {
        let address = Address { database: self.database, key };
        match self.store.put_checked(address, content, deadline) {
            true => Ok(Value::OK),
            false => Err(Value::error(errors::STRING_TOO_LONG)),
        }
    }

    /// Stores an entry of a backup, or a part of its collection. Gives its version.
    fn put_back(
        &mut self,
        key: &[u8],
        (value, part): (&[u8], Option<CollectionPart>),
        version: Version,
        (at, since): (Option<Deadline>, i64),
    ) -> Answer {
        let address = Address { database: self.database, key };
        let stored = match part {
            None => self.store.put_back(address, Content::String(value), version, at),
            Some(part) => self.store.put_back_part(address, part, value, (version, at), since),
        };
        match stored {
            Ok(version) => Ok(Value::count(version.0)),
            Err(KvError::NoKey) => {
                Err(Value::error("TRYAGAIN the part before this one is missing"))
            }
            Err(KvError::Version { stored }) => Err(errors::other_version(stored)),
            Err(_) => Err(Value::error(errors::STRING_TOO_LONG)),
        }
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Entry> {
        self.store.remove(Address { database: self.database, key })
    }

    pub(crate) fn time_ms(&self) -> u64 {
        self.store.time_ms()
    }

    pub(crate) fn unix(&self) -> Unix {
        self.store.unix()
    }
}

/// Carries out a command.
pub(crate) fn apply(store: &mut Store, call: &RedisCall) -> Value {
    let (time_ms, is_old) = (store.time_ms(), call.form == Form::Old);
    if !is_old || call.unix_us > 0 {
        store.expire_for(call);
    }
    let command = match command_of(call) {
        // Replicas of a version that does not know it say so.
        Ok(command) if call.form == Form::Named && !command.is_known_at(store.level()) => {
            return unknown();
        }
        Ok(command) => command,
        Err(error) => return error,
    };
    match command.run {
        Run::Read(_) | Run::ReadOrWait(_) => read(store, call, time_ms, false),
        Run::Write(run) => {
            if !is_old {
                store.set_clock(call);
            }
            if store.notes_changes() {
                store.name_changes(events::name(command.name), "del");
            }
            let (database, unix_us, slots) = (call.database, call.unix_us, slots_of(call));
            let mut writer = Writer { store, database, unix_us, slots, user: &call.user, is_old };
            run(&mut writer, &call.args).unwrap_or_else(|error| error)
        }
    }
}

/// Executes a command without blocking, as one of several.
pub(crate) fn apply_at_once(store: &mut Store, call: &RedisCall) -> Value {
    match apply(store, call) {
        // What it would wait for.
        Value::Push(_) => NOTHING,
        answer => answer,
    }
}

/// Answers a command that leaves the store as it is, at this log time.
pub(crate) fn query(store: &Store, call: &RedisCall, time_ms: u64) -> Value {
    read(store, call, time_ms, true)
}

fn read(store: &Store, call: &RedisCall, time_ms: u64, is_alone: bool) -> Value {
    let (database, unix_us) = (call.database, call.unix_us);
    let now = store.now_of(call, time_ms);
    let reader = Reader { store, database, now, unix_us, slots: slots_of(call), is_alone };
    match command_of(call).map(|command| command.run) {
        Ok(Run::Read(run)) => run(&reader, &call.args).unwrap_or_else(|error| error),
        Ok(run) => {
            let readiness = blocking::readiness(&reader, &call.args).filter(|_| call.is_read);
            match (readiness, run) {
                // Its client waits for this.
                (Some(readiness), _) => readiness,
                (None, Run::ReadOrWait(run)) => {
                    run(&reader, &call.args).unwrap_or_else(|error| error)
                }
                _ => Value::error("ERR the command is a write and was sent as a read"),
            }
        }
        Err(error) => error,
    }
}

fn command_of(call: &RedisCall) -> Result<&'static StoreCommand, Value> {
    let command = call.command().ok_or_else(unknown)?;
    match command.takes(call.args.len()) {
        true => Ok(command),
        false => Err(errors::wrong_arity(command.name)),
    }
}

fn unknown() -> Value {
    Value::error("ERR this node does not know the command: run the newest version on all nodes")
}
