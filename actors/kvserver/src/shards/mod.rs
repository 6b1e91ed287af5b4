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
mod deltas;
mod divide;
mod families;
mod fragments;
mod memory;
mod messages;
mod moves;
mod operations;
mod rescue;
mod rounds;
pub(crate) mod table;
mod view;
mod waiting;

use std::{any::Any, collections::BTreeMap, sync::Arc};

use quorate_protocol::{
    FeatureLevel, GroupId,
    log::Index,
    planted_bugs::{Bug, is_planted},
};
use quorate_redis::{CORRECTIONS, Slots, snapshot_parts};
use quorate_rsm::{
    At, Caller, Garbage, Part, Restore, Scopes, StateMachine, Writer,
    machine::{ColdValues, Plan},
};
use quorate_shardmaster::{Configuration, ShardId};

pub use self::messages::{Chunk, ChunkError, ChunkExtras, ChunkRound, Command, KEY_COST};
pub use self::rounds::{LARGE_KEY_BYTES, ROUNDS_MAX};
pub use self::view::{
    Cursor, Holdings, HoldingsExtras, LargeKey, Load, MemoryUse, Moving, Phase, View,
};
use self::{checkpoint::MachineRestore, deltas::MergeBudget, rounds::Round, table::Table};
use crate::{
    Key, KvError, Op, RedisCall, Reply, Store, Value,
    backup::Capture,
    loans::{Loans, Outputs, Parts},
    long_replies::may_have_long_reply,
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

impl StateMachine for Machine {
    type Command = Command;
    type Reply = Reply;

    fn is_read(command: &Command) -> bool {
        match command {
            Command::Op(op) => op.is_read(),
            Command::View | Command::Piece { .. } | Command::Capture => true,
            Command::Unsettled | Command::CaptureOf(_) | Command::Holdings | Command::Partners => {
                true
            }
            _ => false,
        }
    }

    fn is_awaited(command: &Command, reply: &Reply) -> bool {
        let is_blocking = |op: &Op| matches!(op, Op::Redis(call) if call.is_read);
        matches!(command, Command::Op(op) if is_blocking(op))
            && *reply == Reply::Redis(Value::Boolean(false))
    }

    fn fulfilled(&self) -> u64 {
        self.store.filled() + self.loans.waiters().changes()
    }

    fn scope(&self, command: &Command) -> u16 {
        match (&self.table, command) {
            (None, Command::Op(_)) => 0,
            (Some(table), Command::Op(op)) => {
                self.shard(op, table).map_or(NO_SHARD, |shard| shard.0)
            }
            _ => NO_SHARD,
        }
    }

    fn weight(command: &Command) -> usize {
        match command {
            Command::Op(op) => op.weight(),
            Command::Receive { piece: chunk, .. } => chunk.len(),
            Command::Loan { message, .. } => message.weight(),
            _ => 0,
        }
    }

    fn reply_weigher(command: &Command) -> Option<fn(&Reply) -> usize> {
        let may_be_long = matches!(command, Command::Op(op) if may_have_long_reply(op));
        may_be_long.then_some(Reply::weight)
    }

    fn moves_data(command: &Command) -> bool {
        matches!(command, Command::Piece { .. })
    }

    fn frees_room(command: &Command) -> bool {
        match command {
            Command::Op(op) => !op.calls().any(adds_data),
            // It would rewrite the keys that it moves.
            Command::Regroup { .. } => false,
            // Lent keys must come back, a backup must be possible, and shards must move to further nodes.
            _ => true,
        }
    }

    fn needs(command: &Command) -> Option<(FeatureLevel, Reply)> {
        let needed = match command {
            Command::Op(op) => op.feature_level(),
            Command::Loan { message, .. } => message.feature_level(),
            Command::Cut(_) | Command::CaptureOf(_) => Op::LOANS,
            Command::Round { .. } | Command::Skip { .. } => FeatureLevel::GROWTH,
            Command::Share { .. }
            | Command::Regroup { .. }
            | Command::Wish(_)
            | Command::Storage { .. } => FeatureLevel::ONE_STORE,
            _ => return None,
        };
        (!needed.is_first()).then_some((needed, Reply::Error(KvError::FeatureLevel { needed })))
    }

    fn enter_log(command: &mut Command, level: FeatureLevel) {
        if let Command::Op(op) = command {
            op.enter_log(level);
        }
    }

    fn abbreviate(&self, command: &mut Command) {
        if let Command::Op(op) = command {
            self.loans.sharing.scripts.abbreviate(op);
        }
    }

    fn can_expand(&self, command: &Command) -> bool {
        !matches!(command, Command::Op(op) if !self.loans.sharing.scripts.can_expand(op))
    }

    fn on_time(&mut self, at: At) {
        self.store.at(at.index, at.time_ms);
        // A machine that was just restored has yet to tell its store that there are waiters.
        self.loans.waiters().watch(&mut self.store);
        self.store.remove_expired(EXPIRED_KEYS_MAX);
        self.loans.waiters_mut().expire(at.time_ms);
        self.serve_waiters();
        self.store.forget_old_deletions();
        self.store.page_out();
        self.loans.consistent_snapshots.expire(at.time_ms);
    }

    fn due(&self) -> Option<u64> {
        self.store.due().into_iter().chain(self.loans.waiters().due()).min()
    }

    fn read(&self, at: At, command: &Command) -> Option<Reply> {
        let Command::Op(op) = command else { return Some(self.inspect(at, command)) };
        match self.refuse(op) {
            Some(error) => Some(Reply::Error(error)),
            None if self.awaits_keys(op) => None,
            None if op.call().is_some_and(|call| self.store.may_have_expired(call, at.time_ms)) => {
                is_planted(Bug::ReplicaDecidesWhatIsDue).then_some(Reply::Redis(Value::NullArray))
            }
            None => Some(self.query_op(op, at.time_ms)),
        }
    }

    fn before_logged_read(&mut self, command: &Command) {
        if let Command::Op(Op::Redis(call) | Op::Fetch { call, .. }) = command
            && self.store.level() >= CORRECTIONS
            && self.refusal(command).is_none()
        {
            let unix = self.store.unix_origin_ms();
            self.store.expire_for(call);
            if self.store.unix_origin_ms() != unix {
                self.store.remove_expired(EXPIRED_KEYS_MAX);
            }
            self.serve_waiters();
        }
    }

    fn on_feature_level(&mut self, level: FeatureLevel) {
        self.store.set_level(level);
        self.greet();
    }

    fn is_provisional(refusal: &Reply) -> bool {
        matches!(refusal, Reply::Error(KvError::CrossShard))
    }

    fn is_deferred(reply: &Reply) -> bool {
        matches!(reply, Reply::Deferred)
    }

    fn must_defer(&self, read: &Command) -> bool {
        matches!(read, Command::Op(op) if self.refuse(op).is_none() && self.awaits_keys(op))
    }

    fn take_completed(&mut self) -> Vec<(Caller, Reply)> {
        std::mem::take(&mut self.outputs.completed)
    }

    /// The messages are a `Vec` of [`Envelope`](crate::Envelope).
    fn take_outbox(&mut self) -> Option<Box<dyn Any + Send>> {
        self.outputs.lent_bytes = 0;
        self.outputs.outbox.take().map(|outbox| -> Box<dyn Any + Send> { Box::new(outbox) })
    }

    fn refusal(&self, command: &Command) -> Option<Reply> {
        match command {
            Command::Op(op)
                if is_planted(Bug::DoneAndRefusedForMemory)
                    && self.store.is_full()
                    && op.may_grow() =>
            {
                Some(Reply::Error(KvError::OutOfMemory))
            }
            Command::Op(op) => self.refuse(op).map(Reply::Error),
            _ => None,
        }
    }

    fn initiative(&self, chance: u64) -> Option<Command> {
        let mut surplus = self.store.surplus(chance);
        surplus.retain(|watched| self.has_free(&watched.key));
        (!surplus.is_empty()).then_some(Command::Evict(surplus))
    }

    fn prefetch<'a>(&self, commands: impl ExactSizeIterator<Item = &'a Command>) {
        let is_alone = commands.len() == 1;
        let ops = commands.filter_map(|command| match command {
            Command::Op(op) if !is_alone || op.call().is_none() => Some(op),
            _ => None,
        });
        self.store.prefetch(ops.flat_map(Op::calls).filter_map(RedisCall::only_key));
    }

    fn apply(&mut self, at: At, command: Command) -> Reply {
        self.apply_among(at, command, &mut Scopes::default())
    }

    fn apply_among(&mut self, at: At, command: Command, scopes: &mut Scopes<Reply>) -> Reply {
        let caller = Caller { scope: self.scope(&command), ..Caller::default() };
        self.apply_for(at, caller, command, scopes)
    }

    fn apply_for(
        &mut self,
        at: At,
        caller: Caller,
        command: Command,
        scopes: &mut Scopes<Reply>,
    ) -> Reply {
        self.store.at(at.index, at.time_ms);
        self.store.page_out();
        self.store.allow_edit_lists(self.loans.is_one_store());
        self.store.limit_edit_lists(self.loans.sharing.storage.edit_bytes_max());
        let reply = match command {
            Command::Op(mut op) => {
                if self.store.level() >= FeatureLevel::LOW_COSTS {
                    self.loans.sharing.scripts.expand(&mut op);
                }
                self.apply_op(caller, op, scopes)
            }
            Command::Loan { from, message } => {
                self.with_loans(scopes, |loans, parts| loans.receive(&from, message, parts))
            }
            Command::Cut(id) => self.with_loans(scopes, |loans, parts| {
                loans.begin_consistent_snapshot(caller, id, parts)
            }),
            Command::Regroup { number, families } => self.with_loans(scopes, |loans, parts| {
                loans.begin_regrouping(caller, number, families, parts)
            }),
            Command::Storage { node, is_on_disk, gone, is_unanimous, loan_bytes_max } => {
                self.loans.sharing.storage.record(
                    (node, is_on_disk, loan_bytes_max),
                    &gone,
                    is_unanimous,
                );
                self.store.set_on_disk(self.loans.sharing.storage.is_on_disk());
                Reply::Count(1)
            }
            Command::Wish(wishes) => {
                self.loans.sharing.merge_wishes(&wishes);
                Reply::Count(1)
            }
            Command::Configure(next) => {
                let number = self.configuration().map_or(0, |present| present.number);
                if self.loans.pins(number) || !self.reset_families_for(&next) {
                    return Reply::Count(number);
                }
                self.split_for(&next, scopes);
                self.configure(next, scopes)
            }
            Command::Skip { from, to } => self.skip(from, to, scopes),
            Command::Share { number, neighbours } => self.share_memory(number, neighbours),
            Command::GiveUp { shard, number } => self.give_up(shard, number, scopes),
            Command::Round { shard, number, round, bytes_max } => {
                self.begin_round((shard, number), round, bytes_max, scopes)
            }
            Command::Receive { shard, number, piece: chunk } => {
                self.receive(at, (shard, number), &chunk, scopes)
            }
            Command::Delete { shard, number } => self.delete(shard, number),
            Command::Evict(mut chosen) => {
                // Skip keys that are lent, or that have migrated and count towards their new group's limit.
                chosen.retain(|watched| self.has_free(&watched.key));
                Reply::Count(self.store.evict(&chosen))
            }
            read => self.query_at(at.index, &read),
        };
        self.serve_waiters();
        reply
    }

    fn query(&self, command: &Command) -> Reply {
        match command {
            Command::Op(op) => match self.refuse(op) {
                Some(error) => Reply::Error(error),
                None => self.query_op(op, self.store.time_ms()),
            },
            Command::Piece { .. } | Command::Capture => self.query_at(Index(0), command),
            Command::View => Reply::View(self.view()),
            Command::Holdings => Reply::Holdings(self.holdings()),
            Command::Partners => Reply::Each(
                self.partners().iter().map(|group| Reply::Count(group.0.into())).collect(),
            ),
            Command::CaptureOf(id) => self
                .loans
                .consistent_snapshots
                .capture(*id)
                .map_or(Reply::Count(0), Reply::Captured),
            Command::Unsettled => {
                let unsettled = |table| self.loans.unsettled(&self.store, table);
                Reply::Unsettled(self.table.as_ref().map(unsettled).unwrap_or_default())
            }
            // KV-1. A query must not execute a write.
            _ => Reply::Count(0),
        }
    }

    fn query_at(&self, index: Index, command: &Command) -> Reply {
        self.inspect(At { index, time_ms: 0 }, command)
    }

    fn note_changes(&mut self, wanted: bool) {
        self.store.note_changes(wanted);
    }

    fn take_changes(&mut self) -> Option<Box<dyn Any + Send>> {
        self.store.take_changes().map(|changes| -> Box<dyn Any + Send> { Box::new(changes) })
    }

    fn change_count(&self) -> u64 {
        self.table.as_ref().map_or(0, |table| table.changes)
    }

    fn take_garbage(&mut self) -> Option<Garbage> {
        let flushed = self.store.take_garbage();
        let unsaved = self.store.take_unsaved_memory(UNSAVED_STEP_BYTES) / UNSAVED_PART
            + self.store.take_script_steps(UNSAVED_STEP_BYTES * STEPS_PER_BYTE) / STEPS_PER_BYTE;
        if self.garbage.is_none() && flushed.is_empty() && unsaved == 0 {
            return None;
        }
        let (slots, bytes) = self.garbage.take().unwrap_or_default();
        let flushed_bytes = flushed.iter().map(|slot| slot.totals().bytes).sum::<u64>();
        Some(Garbage { what: Box::new((slots, flushed)), bytes: bytes + flushed_bytes + unsaved })
    }

    fn size(&self) -> (u64, u64) {
        (self.store.len(), self.store.bytes())
    }

    fn figures(&self) -> Vec<(&'static str, u64)> {
        let loans = self.loans.is_enabled().then(|| self.loans.figures());
        let is_ahead = self.table.is_some()
            && self.store.level() >= FeatureLevel::ONE_STORE
            && !self.loans.is_one_store();
        let figures = self.store.figures().into_iter().chain(loans.into_iter().flatten());
        let waiters = Some(self.loans.waiters()).filter(|it| !it.is_unused());
        let figures = figures.chain(waiters.into_iter().flat_map(|it| it.figures()));
        figures.chain(is_ahead.then_some(("ahead_of_other_groups", 1))).collect()
    }

    fn snapshot(&self) -> Writer {
        self.written_with(self.store.snapshot())
    }

    /// Writes a snapshot with an empty store. The pairs are in the parts.
    fn head(&self) -> Writer {
        self.written_with(self.store.part(0..0))
    }

    fn parts(&self, bytes_max: u64) -> Vec<Part> {
        snapshot_parts::cut(&self.store.units(), bytes_max)
    }

    fn image(&self, part: u32) -> Writer {
        let units = snapshot_parts::units_of(part).unwrap_or(0..0);
        Writer::new(self.store.part(units).encode_chunks())
    }

    fn revise(&mut self, plan: &mut Plan) {
        self.store.forget_placed();
        self.plan_deltas(plan);
        self.plan_cold_parts(plan);
    }

    fn cold_values(&mut self) -> Option<&mut dyn ColdValues<Command, Reply>> {
        Some(self)
    }

    fn marks(&self) -> Vec<(u32, Index)> {
        let marks = (0..).zip(self.store.changed().iter().copied());
        marks.filter(|(_, changed)| *changed > Index(0)).collect()
    }

    fn restore() -> Restore<Self> {
        MachineRestore::decoder().into()
    }
}

/// Whether a command may need more disk space. Those that only move an element do not, and workers take their jobs with them.
fn adds_data(call: &RedisCall) -> bool {
    const MOVES: [&str; 4] = ["blmove", "brpoplpush", "lmove", "rpoplpush"];
    let name = call.command().map_or("", |command| command.name);
    call.may_grow() && !MOVES.contains(&name) || call.is_script() && !call.is_read
}
