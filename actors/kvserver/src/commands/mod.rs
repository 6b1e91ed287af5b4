//! The Redis commands: one table, and one function per command.
//!
//! The functions run when a log entry is applied, or after a read barrier. Every replica must give
//! the same reply, so they use no randomness and no clock except log time.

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

/// A parser for floating-point numbers.
type ReadFloat = fn(&[u8]) -> Option<f64>;

/// A command's reply, or a human-readable error.
pub(crate) type Answer = Result<Value, Value>;

/// A command's handler.
#[derive(Clone, Copy)]
pub(crate) enum Run {
    /// Only reads the store.
    Read(fn(&Reader<'_>, &[Bytes]) -> Answer),
    /// Only reads the store, but the client may block if there is no data.
    ReadOrWait(fn(&Reader<'_>, &[Bytes]) -> Answer),
    /// May modify the store.
    Write(fn(&mut Writer<'_>, &[Bytes]) -> Answer),
}

/// The execution context of a read-only command.
pub(crate) struct Reader<'a> {
    store: &'a Store,
    database: Database,
    /// The time of execution.
    now: Now,
    /// Unix time of the request.
    unix_us: u64,
    /// The hash slots that a keyless command covers.
    slots: &'a [(u16, u16)],
    /// Whether only one replica executes the command, so that the reply may expose local state.
    is_alone: bool,
}

/// All hash slots, from the first through the last.
const ALL_SLOTS: &[(u16, u16)] = &[(0, HASH_SLOT_COUNT - 1)];

/// Returns the hash slots that a keyless command covers.
fn slots_of(call: &RedisCall) -> &[(u16, u16)] {
    if call.slots.is_empty() { ALL_SLOTS } else { &call.slots }
}

/// Returns the entry's string. Fails for other types.
fn string(entry: Option<&Entry>) -> Result<Option<Text>, Value> {
    let text = |entry: &Entry| entry.text().ok_or_else(|| Value::error(errors::WRONG_TYPE));
    entry.map(text).transpose()
}

/// Returns the entry's collection, or an empty one for an absent key. Fails for other types.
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

    /// Like `typed`, but returns `None` for an absent key.
    fn present<C: Typed>(&self, key: &[u8]) -> Result<Option<&C>, Value> {
        self.entry(key).map(|entry| typed(Some(entry))).transpose()
    }

    /// Iterates over the database's entries from `place`, ordered by hash slot and key hash.
    fn entries_from(&self, place: (u16, u32)) -> impl Iterator<Item = (u16, &Entry)> {
        let slots = self.slots.iter();
        let entries =
            slots.flat_map(move |(first, last)| self.store.entries_from(*first..=*last, place));
        entries.filter(|(_, entry)| keys::is_visible(entry, self.database, self.store.now()))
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

    /// Returns the slot after the last covered one, if any.
    fn slot_behind(&self) -> Option<u16> {
        self.slots.last().map(|(_, last)| last + 1).filter(|slot| *slot < HASH_SLOT_COUNT)
    }

    fn functions(&self) -> &FunctionLibraries {
        self.store.functions()
    }

    fn limit(&self) -> MemoryLimit {
        self.store.limit()
    }

    /// Whether the bug fixes of [`CORRECTIONS`] are active.
    fn is_corrected(&self) -> bool {
        self.store.level() >= CORRECTIONS
    }

    /// Returns the float parser for the current feature level.
    fn float(&self) -> ReadFloat {
        sorted_sets::read_float(self.is_corrected())
    }

    /// Returns a key's local access frequency. Returns `None` if all replicas execute the command,
    /// because their values differ.
    fn frequency(&self, key: &[u8]) -> Option<u8> {
        let frequency = self.store.frequency(Address { database: self.database, key });
        frequency.filter(|_| self.is_alone)
    }

    /// Returns a seed for random replies that clients cannot predict.
    fn chance(&self) -> u64 {
        mix(self.unix_us)
    }

    /// Whether the command can access all hash slots.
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

/// Mixes the bits of a number with the steps of SplitMix64.
pub(crate) fn mix(number: u64) -> u64 {
    let mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb)
}

/// The execution context of a write command.
pub(crate) struct Writer<'a> {
    store: &'a mut Store,
    database: Database,
    /// Unix time of the request.
    unix_us: u64,
    /// The hash slots that a keyless command covers.
    slots: &'a [(u16, u16)],
    /// The user whose ACL rules apply to a script's commands. Empty means unrestricted.
    user: &'a Bytes,
    /// Whether the command arrived as a legacy operation.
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

    /// Like `string`, but treats other types as an empty string below [`CORRECTIONS`].
    fn string_to_change(&self, key: &[u8]) -> Result<Option<Text>, Value> {
        match self.is_corrected() || self.is_old {
            true => self.string(key),
            false => Ok(self.entry(key).map(Entry::taken_for_text)),
        }
    }

    /// Whether the bug fixes of [`CORRECTIONS`] are active.
    fn is_corrected(&self) -> bool {
        self.store.level() >= CORRECTIONS
    }

    /// Returns the float parser for the current feature level.
    fn float(&self) -> ReadFloat {
        sorted_sets::read_float(self.is_corrected())
    }

    /// See [`typed`].
    fn typed<C: Typed>(&self, key: &[u8]) -> Result<&C, Value> {
        typed(self.entry(key))
    }

    /// Like `typed`, but returns `None` for an absent key.
    fn present<C: Typed>(&self, key: &[u8]) -> Result<Option<&C>, Value> {
        self.entry(key).map(|entry| typed(Some(entry))).transpose()
    }

    /// Modifies a key's collection, creating it if needed. Removes the key if the result is empty.
    fn change<C: Typed, T>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut C) -> T,
    ) -> Result<T, Value> {
        self.change_to(key, Version::next, change)
    }

    /// Modifies a stream's metadata. As in Redis, this does not affect WATCH.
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

    /// Overwrites a key with a collection. An empty collection removes the key.
    fn put_collection(&mut self, key: &[u8], collection: Collection) -> Answer {
        if collection.is_empty() {
            self.remove(key);
            return Ok(Value::OK);
        }
        self.keep(key, Content::Collection(&triomphe::Arc::new(collection)), None)
    }

    /// Whether the command can access all hash slots.
    fn has_all_keys(&self) -> bool {
        self.store.served() == (0..=HASH_SLOT_COUNT - 1)
    }

    /// Fails if the key is too long.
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

    /// Sets the keyspace event names for subsequent writes and removals.
    fn name_changes(&mut self, stored: &'static str, removed: &'static str) {
        self.store.name_changes(stored, removed);
    }

    /// Records an additional keyspace event.
    fn note(&mut self, key: &[u8], name: &'static str) {
        self.store.note(Address { database: self.database, key }, name);
    }

    /// Notes that blocked clients may find something now.
    fn wake_blocked_clients(&mut self) {
        self.store.note_data_ready();
    }

    fn database(&self) -> Database {
        self.database
    }

    /// Returns a writer for another database.
    fn among(&mut self, database: Database) -> Writer<'_> {
        Writer { store: self.store, database, ..*self }
    }

    /// Whether the command covers all hash slots.
    fn is_about_all(&self) -> bool {
        self.slots == ALL_SLOTS
    }

    fn functions(&self) -> &FunctionLibraries {
        self.store.functions()
    }

    fn functions_mut(&mut self) -> &mut FunctionLibraries {
        self.store.functions_mut()
    }

    fn limit(&mut self) -> &mut MemoryLimit {
        self.store.limit_mut()
    }

    /// Returns all unexpired entries of the database.
    fn all(&self) -> Vec<Entry> {
        let slots = self.slots.iter();
        let entries =
            slots.flat_map(|(first, last)| self.store.entries_from(*first..=*last, (0, 0)));
        let is_visible = |entry: &&Entry| keys::is_visible(entry, self.database, self.store.now());
        entries.map(|(_, entry)| entry).filter(is_visible).cloned().collect()
    }

    /// Removes all keys of this database, or of all databases.
    fn flush(&mut self, all: bool) {
        for (first, last) in self.slots {
            self.store.flush((!all).then_some(self.database), *first..=*last);
        }
    }

    /// Stores a string with an optional deadline. Fails if it is too long.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8], deadline: Option<Deadline>) -> Answer {
        self.keep(key, Content::String(value), deadline)
    }

    /// Like `put`, for a value given in parts.
    fn put_parts(&mut self, key: &[u8], value: &[&[u8]], deadline: Option<Deadline>) -> Answer {
        self.keep(key, Content::Parts(value), deadline)
    }

    /// Like `put`, for content of any type.
    fn keep(&mut self, key: &[u8], content: Content<'_>, deadline: Option<Deadline>) -> Answer {
        let address = Address { database: self.database, key };
        match self.store.put_checked(address, content, deadline) {
            true => Ok(Value::OK),
            false => Err(Value::error(errors::STRING_TOO_LONG)),
        }
    }

    /// Restores a backup entry, or part of its collection. Returns its version.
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

/// Executes a command.
pub(crate) fn apply(store: &mut Store, call: &RedisCall) -> Value {
    let (time_ms, is_old) = (store.time_ms(), call.form == Form::Old);
    if !is_old || call.unix_us > 0 {
        store.expire_for(call);
    }
    let command = match command_of(call) {
        // Reply like the older replicas, which do not know the command.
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

/// Executes a command of a transaction or script, without blocking.
pub(crate) fn apply_at_once(store: &mut Store, call: &RedisCall) -> Value {
    match apply(store, call) {
        // A push holds the stream ids that the command would block on.
        Value::Push(_) => NOTHING,
        answer => answer,
    }
}

/// Executes a read-only command at log time `time_ms`.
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
                // A blocked client is polling for data.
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
