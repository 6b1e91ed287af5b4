//! What a command sees of the store: a [`Reader`] or a [`Writer`].

use bytes::Bytes;

use super::{
    errors,
    floats::{ReadFloat, read_float},
};
use crate::{
    CollectionPart, Database, HASH_SLOT_COUNT, KEY_BYTES_MAX, MemoryLimit, Store, Value, Version,
    number::mix,
    store::{
        Address, Collection, Content, Deadline, Entry, FunctionLibraries, Loads, Now, PutBackError,
        Room, SortedSet, Stream, Text, Typed, Unix, View,
    },
};

/// A command's reply, or a human-readable error.
pub(crate) type Answer = Result<Value, Value>;

/// The execution context of a read-only command.
pub(crate) struct Reader<'a> {
    pub(super) store: &'a Store,
    pub(super) call: &'a crate::RedisCall,
    /// As it is stored.
    pub(super) database: Database,
    /// The time of execution.
    pub(super) now: Now,
    /// Unix time of the request.
    pub(super) unix_us: u64,
    /// The hash slots that a keyless command covers.
    pub(super) slots: &'a [(u16, u16)],
    /// Whether only one replica executes the command, so that the reply may expose local state.
    pub(super) is_alone: bool,
    pub(super) loads: Loads,
}

/// All hash slots, from the first through the last.
pub(super) const ALL_SLOTS: &[(u16, u16)] = &[(0, HASH_SLOT_COUNT - 1)];

/// Returns the entry's string. Fails for other types.
pub(super) fn string(entry: Option<&Entry>) -> Result<Option<Text>, Value> {
    let text = |entry: &Entry| entry.text().ok_or_else(|| Value::error(errors::WRONG_TYPE));
    entry.map(text).transpose()
}

/// Returns a key's collection, or an empty one for an absent key. Fails for other types.
fn typed<C: Typed>(value: Option<View<'_>>) -> Result<&C, Value> {
    let collection = match value {
        None => Some(C::none()),
        Some(View::Collection(collection)) => C::of(collection),
        Some(View::String(_)) => None,
    };
    collection.ok_or_else(|| Value::error(errors::WRONG_TYPE))
}

/// Defines the methods that readers and writers share.
macro_rules! reading_methods {
    () => {
        pub(crate) fn entry(&self, key: &[u8]) -> Option<&Entry> {
            self.store.entry(Address { database: self.database, key })
        }

        /// Returns a key's value.
        pub(super) fn view(&self, key: &[u8]) -> Option<View<'_>> {
            self.entry(key).map(|entry| self.loads.view(entry))
        }

        /// See [`string`].
        pub(crate) fn string(&self, key: &[u8]) -> Result<Option<Text>, Value> {
            string(self.entry(key))
        }

        /// See [`typed`].
        pub(super) fn typed<C: Typed>(&self, key: &[u8]) -> Result<&C, Value> {
            typed(self.view(key))
        }

        /// Like `typed`, but returns `None` for an absent key.
        pub(super) fn present<C: Typed>(&self, key: &[u8]) -> Result<Option<&C>, Value> {
            self.view(key).map(|value| typed(Some(value))).transpose()
        }

        /// Whether the bug fixes of feature level 2 are active.
        pub(super) fn is_corrected(&self) -> bool {
            self.store.rules().has_corrections()
        }

        /// Whether commands behave as in Redis 8.
        pub(super) fn is_redis_8(&self) -> bool {
            self.store.rules().is_redis_8()
        }

        /// Returns the float parser for the current feature level.
        pub(super) fn float(&self) -> ReadFloat {
            read_float(self.store.level())
        }

        pub(super) fn functions(&self) -> &FunctionLibraries {
            self.store.functions()
        }

        /// Whether the command can access all hash slots.
        pub(super) fn has_all_keys(&self) -> bool {
            self.store.records_access() || self.store.served() == (0..=HASH_SLOT_COUNT - 1)
        }
    };
}

impl Reader<'_> {
    reading_methods!();

    /// Iterates over the database's entries from `place`, ordered by hash slot and key hash.
    pub(super) fn entries_from(&self, place: (u16, u32)) -> impl Iterator<Item = (u16, &Entry)> {
        self.slots.iter().flat_map(move |(first, last)| {
            self.store.entries_of(self.database, *first..=*last, place)
        })
    }

    /// How many keys the database has.
    pub(super) fn len(&self) -> u64 {
        let is_counted = self.slots == ALL_SLOTS
            || self.database == Database::FIRST
            || self.store.rules().numbers_databases();
        match is_counted {
            true => self
                .slots
                .iter()
                .map(|it| {
                    self.store.count(self.database, it.0..=it.1)
                        + self.store.unlisted_count(self.database, *it)
                })
                .sum(),
            false => self.entries_from((0, 0)).count() as u64,
        }
    }

    /// Returns the slot after the last covered one, if any.
    pub(super) fn slot_behind(&self) -> Option<u16> {
        self.slots.last().map(|(_, last)| last + 1).filter(|slot| *slot < HASH_SLOT_COUNT)
    }

    pub(super) fn limit(&self) -> MemoryLimit {
        self.store.limit()
    }

    /// Returns a key's local access frequency. Returns `None` if all replicas execute the command,
    /// because their values differ.
    pub(super) fn frequency(&self, key: &[u8]) -> Option<u8> {
        let frequency = self.store.frequency(Address { database: self.database, key });
        frequency.filter(|_| self.is_alone)
    }

    /// Whether a sorted set counts as small. One that has shrunk keeps its index until a restore, so replicas differ in that.
    pub(super) fn is_small(&self, set: &SortedSet) -> bool {
        set.is_small() || self.is_redis_8() && !self.is_alone && !set.needs_index()
    }

    /// Returns a seed for random replies that clients cannot predict.
    pub(super) fn chance(&self) -> u64 {
        mix(self.unix_us)
    }

    pub(crate) fn time_ms(&self) -> u64 {
        self.now.time_ms
    }

    pub(crate) fn unix(&self) -> Unix {
        self.now.unix
    }
}

/// The execution context of a write command.
pub(crate) struct Writer<'a> {
    pub(super) store: &'a mut Store,
    /// As it is stored.
    pub(super) database: Database,
    /// Unix time of the request.
    pub(super) unix_us: u64,
    /// The hash slots that a keyless command covers.
    pub(super) slots: &'a [(u16, u16)],
    /// The user whose ACL rules apply to a script's commands. Empty means unrestricted.
    pub(super) user: &'a Bytes,
    pub(super) attachment: Option<&'a crate::attachment::Attachment>,
    /// Whether the command arrived as a legacy operation.
    pub(super) is_old: bool,
    pub(super) loads: Loads,
}

impl Writer<'_> {
    reading_methods!();

    /// Like `string`, but treats other types as an empty string below feature level 2.
    pub(super) fn string_to_change(&self, key: &[u8]) -> Result<Option<Text>, Value> {
        match self.is_corrected() || self.is_old {
            true => self.string(key),
            false => Ok(self.entry(key).map(Entry::taken_for_text)),
        }
    }

    /// Modifies a key's collection, creating it if needed. Removes the key if the result is empty.
    pub(super) fn change<C: Typed, T>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut C) -> T,
    ) -> Result<T, Value> {
        self.change_to(key, Version::next, change)
    }

    /// Modifies a stream's metadata. As in Redis, this does not affect WATCH.
    pub(super) fn change_unwatched<T>(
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
        // What was read shares its leaves with the store, which would have to copy them.
        self.loads = Loads::default();
        let changed = self.store.change_collection(address, next, change);
        changed.ok_or_else(|| Value::error(errors::WRONG_TYPE))
    }

    /// Overwrites a key with a collection. An empty collection removes the key.
    pub(super) fn put_collection(&mut self, key: &[u8], mut collection: Collection) -> Answer {
        collection.unpin();
        if collection.is_empty() {
            self.remove(key);
            return Ok(Value::OK);
        }
        self.room_at(key).check(collection.bytes()).map_err(Value::error)?;
        self.keep(key, Content::Collection(&triomphe::Arc::new(collection)), None)
    }

    /// The room for a value that overwrites this key.
    pub(super) fn room_at(&self, key: &[u8]) -> Room {
        match self.store.capacity() {
            Some(_) => self.store.room(self.entry(key).map_or(0, Entry::weight)),
            None => Room::UNLIMITED,
        }
    }

    /// Fails if the key is too long.
    pub(super) fn check_key(&self, key: &[u8]) -> Result<(), Value> {
        match key.len() > KEY_BYTES_MAX {
            true => Err(Value::error(errors::STRING_TOO_LONG)),
            false => Ok(()),
        }
    }

    /// Whether any client listens for changes.
    pub(super) fn notes_changes(&self) -> bool {
        self.store.notes_changes()
    }

    /// Sets the keyspace event names for subsequent writes and removals.
    pub(super) fn name_changes(&mut self, stored: &'static str, removed: &'static str) {
        self.store.name_changes(stored, removed);
    }

    /// Records an additional keyspace event.
    pub(super) fn note(&mut self, key: &[u8], name: &'static str) {
        self.store.note(Address { database: self.database, key }, name);
    }

    /// Records an `expire` event in addition to the event for the value.
    pub(super) fn note_deadline(&mut self, key: &[u8]) {
        if self.notes_changes() && self.entry(key).is_some() {
            self.note(key, "expire");
        }
    }

    /// Signals that blocked clients may find data now.
    pub(super) fn wake_blocked_clients(&mut self) {
        self.store.note_data_ready();
    }

    /// The database as clients number it.
    pub(super) fn database(&self) -> Database {
        self.store.numbering().number(self.database)
    }

    /// Returns a writer for the database with this number.
    pub(super) fn among(&mut self, database: Database) -> Writer<'_> {
        let database = self.store.numbering().stored(database);
        Writer { store: self.store, database, loads: Loads::default(), ..*self }
    }

    /// Whether the command covers all hash slots.
    pub(super) fn is_about_all(&self) -> bool {
        self.slots.starts_with(ALL_SLOTS)
    }

    pub(super) fn functions_mut(&mut self) -> &mut FunctionLibraries {
        self.store.functions_mut()
    }

    pub(super) fn limit(&mut self) -> &mut MemoryLimit {
        self.store.limit_mut()
    }

    /// Returns all unexpired entries of the database.
    pub(super) fn all(&self) -> Vec<Entry> {
        let slots = self.slots.iter();
        let entries = slots
            .flat_map(|(first, last)| self.store.entries_of(self.database, *first..=*last, (0, 0)));
        entries.map(|(_, entry)| entry.clone()).collect()
    }

    /// Removes all keys of this database, or of all databases.
    pub(super) fn flush(&mut self, all: bool) {
        for (first, last) in self.slots {
            self.store.flush((!all).then_some(self.database), *first..=*last);
        }
    }

    /// Stores a string with an optional deadline. Fails if it is too long.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8], deadline: Option<Deadline>) -> Answer {
        self.keep(key, Content::String(value), deadline)
    }

    /// Like `put`, for content of any type.
    pub(super) fn keep(
        &mut self,
        key: &[u8],
        content: Content<'_>,
        deadline: Option<Deadline>,
    ) -> Answer {
        let address = Address { database: self.database, key };
        match self.store.put_checked(address, content, deadline) {
            true => Ok(Value::OK),
            false => Err(Value::error(errors::STRING_TOO_LONG)),
        }
    }

    /// Restores a backup entry, or part of its collection. Returns its version.
    pub(super) fn put_back(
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
            Err(PutBackError::NoKey) => {
                Err(Value::error("TRYAGAIN the part before this one is missing"))
            }
            Err(PutBackError::Version { stored }) => Err(errors::other_version(stored)),
            Err(PutBackError::TooLong) => Err(Value::error(errors::STRING_TOO_LONG)),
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
