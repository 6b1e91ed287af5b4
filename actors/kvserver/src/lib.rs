//! The key/value state machine: a Redis store (`redis/store`) that is replicated and sharded.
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
//! It keeps serving an outgoing shard while it sends the keys and client sessions in chunks. It
//! then stops serving the shard, sends the remaining changes, and deletes the shard once the new
//! owner has it. `actors/migrator` drives the transfer.
//!
//! # Keys of several groups
//! An operation may access keys of any group. If it falls into parts, a sequencer runs those in batches (`divisible.rs`).
//! Otherwise its own group locks and copies ("borrows") the keys of other groups (`loans/`). A clerk reads keys of several groups without locks, by comparing
//! their versions ([`Op::Fetch`]).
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
//! KV-1. The same operations in the same order give the same replies and the same snapshot bytes. Held by
//!     `replicas-are-the-same`.
//! KV-2. A part's content is a function of its number and of the last entry that changed it. Held by
//!     `images_with_the_same_name_are_identical_on_every_replica` and
//!     `images_and_deltas_restore_the_state_after_random_commands`.
//! KV-3. An operation that returns a [`KvError`] has written no key. A script that fails keeps its earlier writes, as
//!     in Redis. Held by `legacy_operations_match_the_model`, `oversized_write_changes_nothing`,
//!     `operation_that_would_borrow_too_much_data_is_refused_without_effect` and
//!     `operation_with_an_unresponsive_lender_aborts_and_unlocks_its_keys`.
//! KV-4. An operation in a client's session executes once, whichever node receives it, until the session expires an
//!     hour after its last operation. The session keeps its reply, or refuses it beforehand. Held by `once::record` and
//!     `retried_serial_executes_once_and_gets_the_same_reply`.
//! KV-5. A key or session that changes during one round of a shard copy is sent in the next round. Held by
//!     `shard_arrives_intact_despite_writes_during_the_copy`.
//! KV-6. A serial of the server's session permanently identifies one transmission of one clerk, and its reply goes only
//!     to that clerk. Held by `sessionless::admit`, `sessionless_replies_reach_their_clerks_and_leave_no_state` and
//!     `restarted_server_reuses_no_serial_of_its_session`.
//! KV-7. A group executes operations on a shard only between two entries: the one that completes the shard with its
//!     sessions, and the one that gives it up. Held by `moves::discard` and `one-owner-per-shard`.
//! KV-8. An operation that returns ErrWrongGroup writes no key, and no session keeps that reply. So a retry executes
//!     it. Held by `operations::apply_op`, `source_serves_a_shard_until_handover_and_keeps_it_until_confirmation` and
//!     `shard_moves_at_once_although_its_operation_waits_for_another_moving_shard`.
//! KV-9. A group that serves a shard has the latest families, unless it is locked by a change to them. Such a change
//!     moves keys and sessions only within a group, and no loan of keys outlasts it. Held by `commands::execute`,
//!     `family_gathers_and_spreads_only_within_its_group` and
//!     `cross_group_operations_are_atomic_and_terminate_in_every_run`.
//! KV-10. In a group with a capacity, a transaction whose replies or data would not fit has no effect. No transaction of any
//!     log keeps replies without a bound. Held by `transaction_with_replies_beyond_the_capacity_has_no_effect` and
//!     `transaction_of_an_older_log_takes_effect_and_drops_its_last_replies`.
//! KV-11. Once a group has a wall clock, no command brings a time of its own, and no two get the same one. Held by
//!     `wrong_clock_of_one_node_ends_no_key` and `scripts_of_one_group_never_see_the_same_time`.

mod actor;
pub mod backup;
mod bundle;
mod capacity;
mod chain;
mod clock;
mod divisible;
mod encoding;
mod glance;
mod legacy;
mod limits;
mod loans;
mod long_replies;
mod messages;
mod once;
mod op;
mod replay_window;
mod request;
mod scripts;
mod sessionless;
mod shards;
mod storage;
mod store;
mod transaction;
mod waiters;

pub use crate::{
    chain::chain,
    divisible::{anchor, are_divisible, gatherer, has_anchor, runs_in_parts},
    glance::{Sight, Sights, glance, is_glance},
    loans::{Division, JoinError, divide, divide_joint, undivided},
    long_replies::may_have_long_reply,
    waiters::Notice,
};
pub use actor::KvServer;
pub use capacity::Memory;
pub use legacy::replies::translated;
pub use limits::{KEPT_ANSWER_BYTES_MAX, LISTED_KEYS_MAX};
pub use loans::{Envelope, LoanMessage, Peer, RelayConfig};
pub use messages::{DISK_FULL, KvError, Reply};
pub use once::client_id;
pub use op::Op;
pub use quorate_redis::{
    ANSWER_BYTES_MAX, CHUNK_BYTES_MAX, CURSOR_CARRY, CURSOR_POSITION, Changes, Chunks,
    CollectionPart, Copies, Database, Deadline, DecodeError, Deletions, EvictionPolicy, FORMAT,
    Flavor, Form, Function, FunctionLibraries, HASH_SLOT_COUNT, HashSlot, KEY_BYTES_MAX, Key,
    KeyEvent, KeyRecord, Kind, LIBRARIES_BYTES_MAX, MemoryLimit, Need, Neighbours,
    OPERATION_BYTES_MAX, Object, OfflineStore, Pair, PairExtras, Publication, RedisCall, Row,
    STRING_BYTES_MAX, Server, Snapshot, VALUE_BYTES_MAX, Value, Version, Versioned, Watched,
    canonical_i64, commands, users,
};
pub use quorate_redis::{
    Attachment, EventClasses, Mark, Owner, RosterId, Subscribers, Ticket, Tracker, Waiting,
    take_reads,
};
pub use quorate_redis::{Probing, Progress};
pub use request::{Message, Served};
pub use shards::{
    Chunk, ChunkError, ChunkExtras, ChunkRound, Command, Cursor, Holdings, KEY_COST,
    LARGE_KEY_BYTES, LargeKey, Load, Machine, MemoryUse, Moving, Phase, ROUNDS_MAX, View,
};
pub use store::{Restore, Store};
