//! A store in one process, for replaying a file of commands.

use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_protocol::FeatureLevel;

use crate::{
    Database, Deadline, HASH_SLOT_COUNT, RedisCall, Store, Value,
    commands::{self, dump::DumpValue},
    object::Object,
    store::{Earliest, Entry},
};
use crate::{VALUE_BYTES_MAX, settings::NUMBERS};

/// A key with its database, value and expiry time.
pub struct KeyRecord {
    /// The key's database.
    pub database: Database,
    /// The key.
    pub key: Bytes,
    /// Its value.
    pub object: Object,
    /// When it expires, as a Unix time in milliseconds.
    pub deadline_ms: Option<u64>,
}

/// A store whose clock stays at zero. No key expires, because a later command may extend its time
/// to live.
pub struct OfflineStore {
    store: Store,
    now_ms: u64,
}

impl OfflineStore {
    /// An empty store. Relative deadlines count from the Unix time `now_ms`.
    pub fn new(now_ms: u64) -> OfflineStore {
        let mut store = Store::new();
        store.set_level(FeatureLevel::NEWEST);
        let [databases, ..] = &mut store.users_mut().settings.numbers;
        *databases = NUMBERS[0].most;
        OfflineStore { store, now_ms }
    }

    /// Stores a key. Returns false if it exceeds the store's limits.
    pub fn insert(&mut self, record: &KeyRecord) -> bool {
        let address = self.store.address(record.database, &record.key);
        self.store.put_checked(
            address,
            record.object.0.content(),
            record.deadline_ms.map(Deadline::by_calendar),
        )
    }

    /// Executes a command, and returns its reply.
    pub fn execute(&mut self, database: Database, args: Vec<Bytes>) -> Value {
        let call = RedisCall { database, ..RedisCall::new(args) };
        // Streams cap delivery times at the current time. So set the clock as late as possible
        // without expiring the stream.
        if call.command().is_some_and(|command| command.group == "stream") {
            let entries =
                call.keys().filter_map(|key| self.store.entry(self.store.address(database, key)));
            let deadline = entries
                .map(Entry::due)
                .fold(Earliest::NEVER, Earliest::min)
                .time_ms(self.store.unix());
            self.store
                .set_unix(deadline.unwrap_or(u64::MAX).saturating_sub(1).min(self.now_ms) as i64);
        }
        let reply = commands::apply_at_once(&mut self.store, &call);
        self.store.set_unix(0);
        self.store.take_garbage();
        reply
    }

    /// Removes the keys of some hash slots.
    pub fn flush_slots(&mut self, slots: RangeInclusive<u16>) {
        self.store.flush(None, *slots.start()..=(*slots.end()).min(HASH_SLOT_COUNT - 1));
        self.store.take_garbage();
    }

    /// The sources of the function libraries.
    pub fn libraries(&self) -> impl Iterator<Item = &Bytes> {
        self.store.functions().texts().map(|(_, text)| text)
    }

    /// The commands that define its indexes.
    pub fn index_commands(&self) -> impl Iterator<Item = Vec<Bytes>> {
        self.store.users().index_commands()
    }

    /// The number of keys.
    pub fn key_count(&self) -> u64 {
        self.store.len()
    }

    /// All keys.
    pub fn records(&self) -> impl Iterator<Item = KeyRecord> {
        self.store.entries_from(0..=HASH_SLOT_COUNT - 1, (0, 0)).map(|(_, entry)| KeyRecord {
            database: self.store.numbering().number(entry.database()),
            key: Bytes::copy_from_slice(entry.key()),
            object: Object(match (entry.text(), entry.collection()) {
                // Stores of any feature level take a string in one piece.
                (Some(text), _) if text.len() <= VALUE_BYTES_MAX => {
                    DumpValue::String(text.value().to_vec())
                }
                (_, collection) => {
                    DumpValue::Collection(collection.expect("STORE-1: a flat string is too long"))
                }
            }),
            deadline_ms: entry.deadline().map(|at| at.shifted(self.now_ms as i64).ms()),
        })
    }
}
