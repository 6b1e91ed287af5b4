//! The key/value machine: what is stored, and what each operation does to it.
//!
//! Every replica applies the same operations in the same order and must come to the same state, so
//! the machine is a pure function of them: no clock, no randomness, ordered iteration only.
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
//! Where the store is divided (6.824 2015, Lab 4B), the machine of a group is the store and a table of
//! which shards of it are the group's (`shards/`). Configurations are taken over one by one, as entries
//! of the log; a shard is given up when the other group asks for it, travels in pieces with the
//! sessions of its clients, and is deleted when it has arrived. `actors/migrator` does the asking.
//!
//! # Backups
//! A backup is the state behind a read barrier: [`Machine::capture`] keeps what was, by copy-on-write, and
//! [`backup`] has its form in bytes and says which group's copy of a shard counts while shards move.
//!
//! # Clerks without sessions
//! The clerk of 6.5840 2026 keeps no session: it may only read and put at a version, and says
//! ErrMaybe where it cannot tell. For such a clerk the kvserver submits under a session of its own,
//! so that an engine which repeats a proposal does not carry it out twice, and nothing is kept of
//! any client: neither in the log's state nor here, once it is answered. The price: such a clerk
//! must not share its keys with a Delete, after which a key can be created again, and leans on a network
//! that does not repeat its messages (TCP does not): a Put that arrives twice meets its own version.
//!
//! # Invariants
//! KV-1. The same operations in the same order give the same replies and the same snapshot bytes.
//! KV-2. No stored key is longer than [`KEY_BYTES_MAX`], no value longer than [`VALUE_BYTES_MAX`].
//! KV-3. An operation that answers an error has changed nothing.
//! KV-4. A snapshot never changes, whatever is applied after it was taken.
//! KV-5. Nothing that is stored keeps the buffer alive that it arrived in.
//! KV-6. A serial of the server's session names one transmission of one clerk for ever, and its answer goes only to
//!     that clerk.
//! KV-7. A group executes operations on a shard only between two entries: the one that completes the shard with its
//!     sessions, and the one that gives it up.
//! KV-8. An operation that is answered with ErrWrongGroup leaves no trace, neither in the store nor in a session.
//! KV-9. The content of a part is a function of its number and of the last entry that has changed it.
//! KV-10. An operation that a client names by its session is carried out once, through whichever node it comes, as long
//!     as the client is remembered: an hour after its last one.
//! KV-11. Items of a collection are asked for at places that it has.
//! KV-12. A collection is changed as what it is, and none that is empty stays.

mod actor;
pub mod backup;
mod call;
pub mod commands;
mod hash_slot;
mod legacy;
mod limits;
mod messages;
mod number;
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
pub use hash_slot::{HASH_SLOT_COUNT, HashSlot};
pub use legacy::translated;
pub use limits::*;
pub use messages::*;
pub use number::canonical_i64;
pub use once::{KEPT_ANSWER_BYTES_MAX, client_id};
pub use request::{Message, Served};
pub use shards::{
    Command, Cursor, Load, Machine, Moving, Pair, PairExtras, Phase, Piece, PieceExtras, View,
};
pub use snapshot::{CHUNK_BYTES_MAX, Chunks, DecodeError, FORMAT, Restore, Snapshot};
pub use store::{
    ANSWER_BYTES_MAX, Changes, CollectionPart, Deadline, EvictionPolicy, Function,
    FunctionLibraries, KeyEvent, Kind, LIBRARIES_BYTES_MAX, MemoryLimit, Store,
};
pub use value::{Publication, Value};
