//! The key/value state machine: the stored data and the operations on it.
//!
//! Every replica applies the same operations in the same order and must reach the same state. The
//! machine is therefore deterministic: no clock, no randomness, and only ordered iteration.
//!
//!   rsm            machine                     another thread
//!    | -- apply -->   |     a chosen operation, in log order
//!    | <-- Reply --   |
//!    | -- query -->   |     a read, after its barrier
//!    | <-- Reply --   |
//!    | - snapshot ->  | --- Snapshot ---------> | encoded there, while applying goes on
//!    | -- image -->   | --- Snapshot ---------> | the same, of a part that has changed
//!
//! # Shards
//! In a sharded cluster (6.824 2015, Lab 4B), a group's machine consists of the store and a table
//! of the group's shards (`shards/`). The group adopts configurations one by one, as log entries.
//! It sends a shard in pieces with its client sessions while it serves it. It then gives the shard
//! up, sends what has changed, and deletes it after it has arrived. `actors/migrator` drives the
//! transfer.
//!
//! # Keys of several groups
//! An operation may have any keys. Its group borrows those of other groups (`loans/`). A clerk
//! reads keys of several groups without a loan, by comparing their versions ([`Op::Fetch`]).
//!
//! # Backups
//! A backup is the state after a read barrier. [`Machine::capture`] preserves that state by
//! copy-on-write. [`backup`] defines the file format and chooses which copy of a migrating shard to
//! use.
//!
//! # Clerks without sessions
//! The clerk of 6.5840 2026 has no session. It may only read and do versioned puts, and it returns
//! ErrMaybe if the outcome is unknown. The kvserver submits these operations under its own session,
//! so a proposal that the engine repeats executes only once. After the reply, neither the
//! replicated state nor the kvserver keeps anything per client. This has two costs. The clerk's
//! keys must not be deleted, because they could then be created again. The network must not
//! duplicate messages (TCP does not), because a duplicate Put conflicts with its own version.
//!
//! # Invariants
//! KV-1. The same operations in the same order give the same replies and the same snapshot bytes.
//! KV-2. No stored key is longer than [`KEY_BYTES_MAX`], no value longer than [`VALUE_BYTES_MAX`].
//! KV-3. An operation that returns an error has changed nothing.
//! KV-4. A snapshot never changes, whatever is applied after it was taken.
//! KV-5. Stored data never keeps the buffer that it arrived in alive.
//! KV-6. A serial of the server's session permanently identifies one transmission of one clerk,
//!     and its reply goes only to that clerk.
//! KV-7. A group executes operations on a shard only between two entries: the one that completes
//!     the shard with its sessions, and the one that gives it up.
//! KV-8. An operation that returns ErrWrongGroup changes neither the store nor a session.
//! KV-9. A part's content is a function of its number and of the last entry that changed it.
//! KV-10. An operation in a client's session executes once, whichever node receives it, until the
//!     session expires an hour after its last operation.
//! KV-11. Collection items are accessed only at valid indexes.
//! KV-12. A collection is modified only as its own type, and an empty collection is removed.
//! KV-13. A key or session that changes during a round of its shard's copy travels in the next one.

mod actor;
pub mod backup;
mod call;
pub mod commands;
mod hash_slot;
mod keyspace;
mod legacy;
mod limits;
mod loans;
mod messages;
mod number;
mod object;
mod offline;
mod once;
mod replay_window;
mod request;
mod sessionless;
mod shards;
mod snapshot;
mod snapshot_layout;
mod snapshot_parts;
mod store;
pub mod users;
mod value;
pub use actor::KvServer;
pub use call::{Form, RedisCall, Row};
pub use commands::dump::Flavor;
pub use hash_slot::{HASH_SLOT_COUNT, HashSlot};
pub use keyspace::{Database, Key, Version, Versioned, Watched};
pub use legacy::translated;
pub use limits::*;
pub use loans::{Envelope, LISTED_KEYS_MAX, LoanMessage, Peer, RelayConfig};
pub use messages::*;
pub use number::canonical_i64;
pub use object::Object;
pub use offline::{KeyRecord, OfflineStore};
pub use once::{KEPT_ANSWER_BYTES_MAX, client_id};
pub use request::{Message, Served};
pub use shards::{
    Command, Cursor, Holdings, KEY_COST, LARGE_KEY_BYTES, LargeKey, Load, Machine, MemoryUse,
    Moving, Pair, PairExtras, Phase, Piece, PieceExtras, PieceRound, ROUNDS_MAX, View,
};
pub use snapshot::{CHUNK_BYTES_MAX, Chunks, DecodeError, FORMAT, Restore, Snapshot};
pub use store::{
    ANSWER_BYTES_MAX, Changes, CollectionPart, Copies, Deadline, Deletions, EvictionPolicy,
    Function, FunctionLibraries, KeyEvent, Kind, LIBRARIES_BYTES_MAX, MemoryLimit, Need,
    Neighbours, Store,
};
pub use value::{Publication, Value};
