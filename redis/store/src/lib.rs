//! The Redis data model: values, commands, users, scripts and protocol. This crate has no actor and
//! does no IO.
//!
//! A [`Store`] holds the keys. [`commands`] executes a [`RedisCall`] on it, and returns a [`Value`], which [`resp`] encodes.
//! The same calls in the same order give the same state: there is no clock, no randomness, and only ordered iteration.
//!
//! An [`OfflineStore`] executes commands on a store of its own:
//!
//! ```
//! use quorate_redis::{Database, OfflineStore, Value};
//!
//! let mut store = OfflineStore::new(0);
//! let mut execute = |line: &'static str| {
//!     store.execute(Database::default(), line.split(' ').map(Into::into).collect())
//! };
//! assert_eq!(execute("RPUSH queue a b"), Value::Integer(2));
//! assert_eq!(execute("LPOP queue"), Value::Bulk("a".into()));
//! ```
//!
//! # Invariants
//! STORE-1. No stored key is longer than [`KEY_BYTES_MAX`], no item or flat string longer than [`VALUE_BYTES_MAX`], and
//!     no rope longer than [`STRING_BYTES_MAX`]. Held by `oversized_write_changes_nothing` and
//!     `edits_grow_a_string_to_512_mib_and_no_further`.
//! STORE-2. A snapshot never changes, whatever is applied after it was taken. Held by
//!     `snapshot_preserves_collections_despite_later_writes`.
//! STORE-3. Stored data never keeps the buffer that it arrived in alive. Held by
//!     `stored_values_do_not_retain_their_batch_buffer`.
//! STORE-4. Collection items are accessed only at valid indexes. Held by `items::child_at`.
//! STORE-5. A collection is modified only as its own type, and an empty collection is removed. Held by `entry::change`
//!     and `random_collection_commands_match_redis`.
//! STORE-6. Every change since the last checkpoint is in its region's [`Unsaved`], or the region has none. Held by
//!     `images_and_deltas_restore_the_state_after_random_commands`.
//! STORE-7. No result depends on which values are cold, and neither do the bytes of a snapshot. Held by
//!     `cold_values_give_the_replies_and_snapshots_of_values_in_memory`.
//! STORE-8. A value is dropped from memory only if a durable file or the pager holds it, and its key has not changed
//!     since. Held by `cold_values_give_the_replies_and_snapshots_of_values_in_memory` and
//!     `value_stays_in_memory_until_its_file_is_durable`.
//! STORE-9. A search gives what a scan of the keys would, however far its replica had built the index. Held by
//!     `random_queries_equal_a_plain_scan`.
//! STORE-10. In a group with a capacity, a command that would take the data far beyond it has no effect, and gives up before it
//!     has taken that memory. Held by `commands_that_multiply_their_input_stay_within_the_capacity`.
//! STORE-11. From level 14, the indexes stay within their group's part of the room that data leaves. A search in the log is refused
//!     exactly if its index alone exceeds that, however far its replica had built any. Held by
//!     `replicas_refuse_the_same_searches_however_far_they_have_built_their_indexes`.

mod attachment;
mod call;
mod catalog;
pub mod commands;
mod delta;
mod event_classes;
mod hash_slot;
mod keyspace;
mod legacy;
mod limits;
mod number;
mod numbering;
mod object;
mod offline;
mod pair;
mod probing;
pub mod resp;
mod server;
mod settings;
mod snapshot;
mod snapshot_layout;
pub mod snapshot_parts;
mod snapshot_restore;
mod store;
pub mod users;
mod value;

pub use crate::{
    attachment::{Attachment, Owner, RosterId, Subscribers, Ticket, Tracker, Waiting},
    commands::waiters,
    event_classes::{EventClassError, EventClasses},
    probing::{Probing, Progress},
    store::{
        PREFETCH_KEYS_MAX,
        changes::{Mark, Touched},
        key_hash::hash,
    },
    value::take_reads,
};
pub use call::{Form, RedisCall, Row};
pub use commands::dump::Flavor;
pub use delta::{Delta, DeltaError, DeltaRestore};
pub use hash_slot::{HASH_SLOT_COUNT, HashSlot};
pub use keyspace::{Database, Key, Version, Versioned, Watched};
pub use limits::*;
pub use number::canonical_i64;
pub use numbering::Numbering;
pub use object::Object;
pub use offline::{KeyRecord, OfflineStore};
pub use pair::{Pair, PairExtras};
pub use server::Server;
pub use snapshot::{CHUNK_BYTES_MAX, Chunks, Entries, FORMAT, Snapshot};
pub use snapshot_layout::is_plain;
pub use snapshot_restore::{DecodeError, Restore};
pub use store::{
    ANSWER_BYTES_MAX, Access, Address, Attempt, Borrowed, Capacity, Changes, CollectionPart,
    Copier, Copies, Deadline, Deletions, Dirty, DirtySlot, ENTRY_BYTES, EditList, Entry,
    EvictionPolicy, Forecast, Frozen, Function, FunctionLibraries, IndexCapacity, KeyEvent, Kind,
    LIBRARIES_BYTES_MAX, Listed, MemoryLimit, Need, Neighbours, Placer, RemoteCalls, Share, Slot,
    Slots, Store, Stretches, Text, Totals, Unsaved,
};
pub use value::{Publication, Value};
