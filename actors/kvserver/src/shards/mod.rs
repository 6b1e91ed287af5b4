//! A group's state machine: the store, and the table of the shards that the group owns.
//!
//! A group adopts configurations one at a time, each as a log entry. It sends the keys and sessions
//! of an outgoing shard in chunks, and each chunk becomes an entry in the new owner's log. The
//! group keeps serving the shard meanwhile, and sends the changes in further rounds. When few
//! changes remain, a log entry gives the shard up: the group stops serving it. The new owner serves
//! the shard after the last chunk and confirms the transfer, and the old owner then deletes it. A
//! shard is thus unavailable only during its last round.

mod arrivals;
mod checkpoint;
mod chunk_builder;
mod cold;
mod commands;
mod deltas;
mod divide;
mod families;
mod fragments;
mod memory;
mod messages;
mod moves;
mod operations;
mod replicated;
mod rescue;
mod rounds;
pub(crate) mod table;
mod view;
mod waiting;

use std::{collections::BTreeMap, sync::Arc};

use quorate_protocol::{GroupId, log::Index};
use quorate_redis::Slots;
use quorate_rsm::{At, Scopes};
use quorate_shardmaster::{Configuration, ShardId};

pub(crate) use self::arrivals::has_edits;
pub use self::messages::{Chunk, ChunkError, ChunkExtras, ChunkRound, Command, KEY_COST};
pub use self::rounds::{LARGE_KEY_BYTES, ROUNDS_MAX};
pub use self::view::{Cursor, Holdings, LargeKey, Load, MemoryUse, Moving, Phase, View};
use self::{deltas::MergeBudget, rounds::Round, table::Table};
use crate::{
    Key, Reply, Store,
    backup::Capture,
    loans::{Loans, Outputs, Parts},
};

/// The session scope for commands that belong to no shard.
const NO_SHARD: u16 = u16::MAX;

/// Maximum expired keys removed per log entry, which bounds the delay for other commands.
const EXPIRED_KEYS_MAX: usize = 1000;

/// The record of unsaved changes counts as garbage in steps of this size, and with this divisor. So it causes a checkpoint
/// when it takes twice the memory of the log.
const UNSAVED_STEP_BYTES: u64 = 1 << 20;
const UNSAVED_PART: u64 = 4;
/// So do the steps of scripts, at this rate: they take a restart as long as a byte of the log. So a checkpoint follows a long one.
const STEPS_PER_BYTE: u64 = 8;

/// The store of a group.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    store: Store,
    /// `None` if the store is unsharded: the group always serves all keys.
    table: Option<Table>,
    /// The outgoing shards that move in rounds. Checkpoints share a round.
    rounds: BTreeMap<ShardId, Arc<Round>>,
    loans: Loans,
    outputs: Outputs,
    /// Slots waiting to be freed, and the size of their keys and values.
    garbage: Option<(Slots, u64)>,
    merge_budget: MergeBudget,
}

impl Machine {
    /// Creates an unsharded machine, which serves every key.
    pub fn whole() -> Self {
        Machine::default()
    }

    /// Creates a sharded machine, which serves the shards that configurations assign to `group`.
    pub fn of_group(group: GroupId) -> Self {
        Machine { table: Some(Table::new(group)), ..Machine::default() }
    }

    /// Returns the store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the served and migrating shards. The view of an unsharded machine is empty.
    pub fn view(&self) -> View {
        let Some(mut view) = self.table.as_ref().map(Table::view) else { return View::default() };
        for moving in &mut view.moving {
            if let Some(round) = self.rounds.get(&moving.shard) {
                (moving.round, moving.large_keys) = (round.number, round.large_keys.clone());
            }
        }
        View { level: self.store.level(), ..view }
    }

    /// Returns the latest adopted configuration, or `None` if the store is unsharded.
    pub fn configuration(&self) -> Option<&Arc<Configuration>> {
        self.table.as_ref().map(|table| &table.configuration)
    }

    /// Returns the shards that this group serves.
    pub fn served(&self) -> impl Iterator<Item = ShardId> {
        self.table.iter().flat_map(Table::served)
    }

    /// Captures the state at this index. Copies one pointer per hash slot, and one word per shard.
    pub fn capture(&self, index: Index) -> Capture {
        match &self.table {
            Some(table) => table.capture(&self.store, index),
            None => Capture::of(&self.store, index),
        }
    }

    /// Sets the maximum size of a value that a lender copies without being asked. Tests lower it,
    /// so that their values count as large. It is not replicated.
    pub fn set_small_bytes_max(&mut self, bytes: u64) {
        self.store.set_small_bytes_max(bytes);
    }

    /// Executes an internal read. Exported deadlines are relative to `at`, since the last entry may
    /// be old.
    fn inspect(&self, at: At, command: &Command) -> Reply {
        let time_ms = at.time_ms.max(self.store.time_ms());
        match command {
            Command::Capture => {
                Reply::Captured(Arc::new(Capture { time_ms, ..self.capture(at.index) }))
            }
            Command::Piece { shard, number, after, bytes_max } => {
                let chunk = self.chunk((*shard, *number), after, *bytes_max, time_ms);
                Reply::Piece(chunk.map(|chunk| chunk.encode()))
            }
            command => self.query(command),
        }
    }

    /// Whether a key is served here, and is not lent.
    fn has_free(&self, key: &Key) -> bool {
        self.table.as_ref().is_none_or(|table| table.serves_key(key) && !self.loans.is_lent(key))
    }

    fn greet(&mut self) {
        if let Some(table) = &self.table {
            self.loans.greet(&self.store, table, &mut self.outputs);
        }
    }

    /// Runs `step` on the loans, and then gives up the shards that were waiting for loans to end.
    /// An unsharded machine has no loans.
    fn with_loans(
        &mut self,
        scopes: &mut Scopes<Reply>,
        step: impl FnOnce(&mut Loans, Parts<'_>) -> Reply,
    ) -> Reply {
        let Machine { store, table: Some(table), loans, outputs, .. } = self else {
            return Reply::Count(0);
        };
        let reply = step(loans, Parts { store, table, scopes, outputs });
        loans.drain(Parts { store, table, scopes, outputs });
        for (shard, number) in loans.take_drained(table) {
            self.give_up(shard, number, scopes);
        }
        self.follow_families(scopes);
        reply
    }
}
