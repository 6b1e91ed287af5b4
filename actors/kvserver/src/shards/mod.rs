//! The machine of a group: the store, and which shards of it are the group's.
//!
//! A group adopts configurations one by one, each as an entry of its log. It serves an outgoing shard until the new
//! group asks for it. Then an entry gives the shard up, and no more operations on it run here. Its keys and sessions
//! travel in pieces, each an entry of the other log. The new group serves it after the last piece, and confirms; then
//! it is deleted here. So a shard is unavailable only during its own transfer.

mod checkpoint;
mod messages;
mod piece_builder;
mod table;

use std::{any::Any, ops::RangeInclusive, sync::Arc};

use quorate_protocol::{
    FeatureLevel, GroupId,
    log::Index,
    planted_bugs::{Bug, is_planted},
};
use quorate_rsm::{At, Garbage, Part, Restore, Scopes, Sessions, StateMachine, Writer};
use quorate_shardmaster::{Configuration, ShardId};

pub use self::messages::{
    Command, Cursor, Load, Moving, Pair, PairExtras, Phase, Piece, PieceExtras, View,
};
use self::{
    checkpoint::MachineRestore,
    piece_builder::PieceBuilder,
    table::{ShardState, Table},
};
use crate::{
    FunctionLibraries, HashSlot, Key, KvError, Op, RedisCall, Reply, Store, Value,
    backup::Capture,
    snapshot_parts,
    store::{Address, CORRECTIONS, Content, Entry, Slots},
    users::Users,
};

/// The session scope for commands that belong to no shard.
const NO_SHARD: u16 = u16::MAX;

/// Maximum expired keys removed per log entry, which bounds the delay for other commands.
const EXPIRED_KEYS_MAX: usize = 1000;

/// The store of a group.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    store: Store,
    /// `None` if the store is unsharded: the group always serves all keys.
    table: Option<Table>,
    /// Slots waiting to be freed, and the size of their keys and values.
    garbage: Option<(Slots, u64)>,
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
        self.table.as_ref().map(Table::view).unwrap_or_default()
    }

    /// Returns the latest adopted configuration, or `None` if the store is unsharded.
    pub fn configuration(&self) -> Option<&Arc<Configuration>> {
        self.table.as_ref().map(|table| &table.configuration)
    }

    /// Returns the shards that this group serves.
    pub fn served(&self) -> impl Iterator<Item = ShardId> {
        let table = self.table.as_ref();
        let shards = table.map_or(0, Table::shards);
        (0..shards)
            .map(ShardId)
            .filter(move |shard| table.is_some_and(|table| table.serves(*shard).is_ok()))
    }

    /// The state as it is at this index. Copies one pointer per hash slot, and a word per shard.
    pub fn capture(&self, index: Index) -> Capture {
        let (configuration, owners, places) = match &self.table {
            None => (0, vec![], vec![]),
            Some(table) => {
                let owners = &table.configuration.owners;
                let owners = owners.iter().map(|owner| owner.0).collect();
                (table.configuration.number, owners, table.held())
            }
        };
        let (snapshot, time_ms) = (self.store.snapshot(), self.store.time_ms());
        let functions = self.store.functions().clone();
        Capture { index, configuration, owners, places, snapshot, functions, time_ms }
    }

    /// Returns an operation's shard, given the shard count.
    fn shard(op: &Op, shards: u16) -> Option<ShardId> {
        Some(ShardId::of_slot(op.hash_slots().next()?.number(), shards))
    }

    fn refuse(&self, op: &Op) -> Option<KvError> {
        let table = self.table.as_ref()?;
        let number = table.configuration.number;
        if table.shards() == 0 {
            return Some(KvError::WrongGroup { ask: GroupId(0), number });
        }
        let mut first = None;
        for slot in op.hash_slots() {
            let shard = ShardId::of_slot(slot.number(), table.shards());
            if *first.get_or_insert(shard) != shard {
                return Some(KvError::CrossShard);
            }
        }
        let ask = table.serves(first?).err()?;
        Some(KvError::WrongGroup { ask, number })
    }

    fn serves(&self, key: &Key) -> bool {
        self.table.as_ref().is_none_or(|table| {
            let shard = ShardId::of_slot(HashSlot::of(key).number(), table.shards());
            table.serves(shard).is_ok()
        })
    }

    fn slots(&self, shard: ShardId) -> RangeInclusive<u16> {
        shard.slots(self.table.as_ref().map_or(1, Table::shards))
    }

    fn configure(&mut self, next: Arc<Configuration>, scopes: &mut Scopes<Reply>) -> Reply {
        let Some(table) = &mut self.table else { return Reply::Count(0) };
        if table.may_adopt(&next) {
            let turn = table.take_over(next);
            self.store.share(table.neighbours());
            for shard in turn.dropped {
                scopes.take(shard.0);
                self.discard(shard);
            }
        }
        Reply::Count(self.table.as_ref().map_or(0, |table| table.configuration.number))
    }

    fn give_up(&mut self, shard: ShardId, number: u64, scopes: &mut Scopes<Reply>) -> Reply {
        let slots = self.slots(shard);
        let Some(table) = &mut self.table else { return Reply::Count(0) };
        match table.state(shard) {
            ShardState::GivenUp(given) => Reply::Count(u64::from(given.0.number == number)),
            ShardState::Leaving(way) if way.number == number => {
                let way = (**way).clone();
                let (keys, bytes) = self.store.load(slots.clone());
                self.store.suspend_expiry(slots);
                let sessions = match is_planted(Bug::SessionsStayBehind) {
                    true => Sessions::default(),
                    false => scopes.take(shard.0),
                };
                table.set(shard, ShardState::GivenUp((way, Load { keys, bytes }, sessions).into()));
                // Another group modifies these keys from now on, so invalidate client caches.
                self.store.note_many();
                table.changes += 1;
                Reply::Count(1)
            }
            _ => Reply::Count(0),
        }
    }

    fn receive(
        &mut self,
        at: At,
        (shard, number): (ShardId, u64),
        piece: &[u8],
        scopes: &mut Scopes<Reply>,
    ) -> Reply {
        let slots = self.slots(shard);
        let Some(table) = &mut self.table else { return Reply::Count(0) };
        // Cluster-wide changes reach only groups that serve a shard.
        let serves =
            |state: &ShardState| matches!(state, ShardState::Serving | ShardState::Leaving(_));
        let knows_nothing = !table.states.iter().any(serves);
        let Some(ShardState::Awaited(arrival)) = table.states.get_mut(usize::from(shard.0)) else {
            return Reply::Count(0);
        };
        let Ok(piece) = Piece::decode(piece) else { return Reply::Count(0) };
        let right = (piece.shard, piece.number) == (shard, arrival.way.number);
        let known = arrival.total.is_none_or(|total| total == piece.total);
        if arrival.way.number != number || !right || arrival.cursor != piece.after || !known {
            return Reply::Count(0);
        }
        let foreign = |pair: &Pair| !slots.contains(&HashSlot::of(&pair.key).number());
        let address = |pair: &Pair| (pair.extras.database, pair.key.clone());
        let twice = |pair: &Pair| {
            let (database, key) = address(pair);
            let is_first = pair.extras.part.is_none_or(|part| part.from == 0);
            is_first && self.store.has(Address { database, key: &key })
        };
        let PieceExtras { lost, limit, functions, users, has_calendar } = piece.extras;
        if has_calendar && self.store.level() < CORRECTIONS {
            // A replica of an older version refuses it too.
            return Reply::Count(0);
        }
        let foreign_lost = lost.iter().any(|(slot, _)| !slots.contains(slot));
        if foreign_lost || piece.pairs.iter().any(|pair| foreign(pair) || twice(pair)) {
            return Reply::Count(0);
        }
        table.changes += 1;
        arrival.total = Some(piece.total);
        for (client_id, image) in piece.sessions {
            arrival.sessions.adopt(client_id, image, at.time_ms);
        }
        for (slot, version) in lost {
            self.store.raise_lost(HashSlot::numbered(slot), version);
        }
        if knows_nothing && arrival.cursor == Cursor::Start {
            *self.store.limit_mut() = limit;
            *self.store.functions_mut() = functions;
            *self.store.users_mut() = users;
        }
        let (keys, bytes) = (self.store.len(), self.store.bytes());
        let (mut is_whole, since) = (true, at.time_ms as i64);
        for Pair { key, value, version, extras } in &piece.pairs {
            let deadline = extras.deadline.map(|deadline| deadline.shifted(since));
            let address = Address { database: extras.database, key };
            let Some(part) = extras.part else {
                let content = Content::String(value);
                self.store.restore(Entry::new(address, content, *version, deadline));
                continue;
            };
            is_whole &= self.store.restore_part(address, part, value, (*version, deadline), since);
        }
        arrival.here.keys += self.store.len() - keys;
        arrival.here.bytes += self.store.bytes() - bytes;
        if let Some(next) = piece.next.filter(|_| is_whole) {
            arrival.cursor = next;
            // Suspend expiry, because later parts of a collection need its first part.
            self.store.suspend_expiry(slots);
        } else if is_whole && arrival.here == piece.total {
            scopes.put(shard.0, std::mem::take(&mut arrival.sessions));
            table.set(shard, ShardState::Serving);
            self.store.resume_expiry(slots);
            self.store.note_many();
        } else {
            // The totals do not match. No client has seen the data, so restart the transfer.
            (arrival.cursor, arrival.here, arrival.total) = (Cursor::Start, Load::default(), None);
            arrival.sessions = Sessions::default();
            self.discard(shard);
            // The shard has not arrived, so its sender must keep it.
            return Reply::Count(0);
        }
        Reply::Count(1)
    }

    fn delete(&mut self, shard: ShardId, number: u64) -> Reply {
        let Some(table) = &mut self.table else { return Reply::Count(0) };
        match table.state(shard) {
            ShardState::GivenUp(given) if given.0.number == number => {
                table.set(shard, ShardState::Absent);
                table.changes += 1;
                self.discard(shard);
                Reply::Count(1)
            }
            _ => Reply::Count(0),
        }
    }

    fn discard(&mut self, shard: ShardId) {
        let former = self.store.bytes();
        let cut = self.store.cut(self.slots(shard));
        let (garbage, bytes) = self.garbage.get_or_insert_default();
        garbage.extend(cut);
        *bytes += former - self.store.bytes();
    }

    fn has_collections(&self, shard: ShardId) -> bool {
        let mut entries = self.store.entries_from(self.slots(shard), (0, 0));
        entries.any(|(_, entry)| entry.collection().is_some())
    }

    fn piece(&self, shard: ShardId, number: u64, after: &Cursor, bytes_max: u32) -> Option<Piece> {
        let Some(ShardState::GivenUp(given)) = self.table.as_ref().map(|table| table.state(shard))
        else {
            return None;
        };
        let (way, total, sessions) = &**given;
        if way.number != number {
            return None;
        }
        let mut piece = Piece {
            shard,
            number,
            after: after.clone(),
            sessions: vec![],
            pairs: vec![],
            next: None,
            total: *total,
            extras: match after {
                Cursor::Start => PieceExtras {
                    lost: self.store.lost(self.slots(shard)).collect(),
                    limit: self.store.limit(),
                    functions: FunctionLibraries::clone(self.store.functions()),
                    users: Users::clone(self.store.users()),
                    has_calendar: self.store.has_calendar(self.slots(shard)),
                },
                _ => PieceExtras::default(),
            },
        };
        // Another replica may have started the transfer at a different feature level.
        let by_key = || match after {
            Cursor::Key(key) => Some(Some(key)),
            Cursor::Hash(..) | Cursor::Items { .. } => None,
            // A new group may have received collections while still at the first feature level.
            _ => (self.store.level().is_first() && !self.has_collections(shard)).then_some(None),
        };
        let mut builder = PieceBuilder::new(&self.store, &mut piece, bytes_max as usize);
        let is_last = builder.add_sessions(sessions, after)
            && match by_key() {
                Some(last) => builder.add_by_key(self.slots(shard), last),
                None => builder.add_by_hash(self.slots(shard), after),
            };
        if is_last {
            piece.next = None;
        }
        Some(piece)
    }
}

impl StateMachine for Machine {
    type Command = Command;
    type Reply = Reply;

    fn is_read(command: &Command) -> bool {
        match command {
            Command::Op(op) => op.is_read(),
            Command::View | Command::Piece { .. } | Command::Capture => true,
            _ => false,
        }
    }

    fn is_awaited(command: &Command, reply: &Reply) -> bool {
        let is_blocking = |op: &Op| matches!(op, Op::Redis(call) if call.is_read);
        matches!(command, Command::Op(op) if is_blocking(op))
            && *reply == Reply::Redis(Value::Boolean(false))
    }

    fn fulfilled(&self) -> u64 {
        self.store.filled()
    }

    fn scope(&self, command: &Command) -> u16 {
        match (&self.table, command) {
            (None, Command::Op(_)) => 0,
            (Some(table), Command::Op(op)) => {
                Machine::shard(op, table.shards()).map_or(NO_SHARD, |shard| shard.0)
            }
            _ => NO_SHARD,
        }
    }

    fn weight(command: &Command) -> usize {
        match command {
            Command::Op(op) => op.weight(),
            Command::Receive { piece, .. } => piece.len(),
            _ => 0,
        }
    }

    fn frees_room(command: &Command) -> bool {
        match command {
            Command::Op(op) => op.call().is_some_and(RedisCall::only_removes),
            Command::Evict(_) => true,
            _ => false,
        }
    }

    fn needs(command: &Command) -> Option<(FeatureLevel, Reply)> {
        let Command::Op(op) = command else { return None };
        let needed = op.feature_level();
        (!needed.is_first()).then_some((needed, Reply::Error(KvError::FeatureLevel { needed })))
    }

    fn enter_log(command: &mut Command, level: FeatureLevel) {
        if let Command::Op(op) = command {
            op.enter_log(level);
        }
    }

    fn on_time(&mut self, at: At) {
        self.store.at(at.index, at.time_ms);
        self.store.remove_expired(EXPIRED_KEYS_MAX);
    }

    fn due(&self) -> Option<u64> {
        self.store.due()
    }

    fn read(&self, at: At, command: &Command) -> Option<Reply> {
        let Command::Op(op) = command else { return Some(self.query_at(at.index, command)) };
        match self.refuse(op) {
            Some(error) => Some(Reply::Error(error)),
            None if op.call().is_some_and(|call| self.store.may_have_expired(call, at.time_ms)) => {
                is_planted(Bug::ReplicaDecidesWhatIsDue).then_some(Reply::Redis(Value::NullArray))
            }
            None => Some(self.store.query_at(op, at.time_ms)),
        }
    }

    fn before_logged_read(&mut self, command: &Command) {
        if let Command::Op(Op::Redis(call)) = command
            && self.store.level() >= CORRECTIONS
            && self.refusal(command).is_none()
        {
            let unix = self.store.unix();
            self.store.expire_for(call);
            if self.store.unix() != unix {
                self.store.remove_expired(EXPIRED_KEYS_MAX);
            }
        }
    }

    fn on_feature_level(&mut self, level: FeatureLevel) {
        self.store.set_level(level);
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
        surplus.retain(|watched| self.serves(&watched.key));
        (!surplus.is_empty()).then_some(Command::Evict(surplus))
    }

    fn prefetch<'a>(&self, commands: impl ExactSizeIterator<Item = &'a Command>) {
        if commands.len() > 1 {
            self.store.prefetch(commands.filter_map(|command| match command {
                Command::Op(op) => op.key(),
                _ => None,
            }));
        }
    }

    fn apply(&mut self, at: At, command: Command) -> Reply {
        self.apply_among(at, command, &mut Scopes::default())
    }

    fn apply_among(&mut self, at: At, command: Command, scopes: &mut Scopes<Reply>) -> Reply {
        self.store.at(at.index, at.time_ms);
        match command {
            Command::Op(Op::Once { client_id, serial, op }) => {
                self.apply_once(at, (client_id, serial), (*op).into(), scopes)
            }
            // Check here rather than in `refusal`: a retry of the write that filled the store must
            // get its original reply.
            Command::Op(op) if self.store.is_full() && op.may_grow() => {
                Reply::Error(KvError::OutOfMemory)
            }
            Command::Op(op) => {
                if let Some(table) = &self.table {
                    let shard = Machine::shard(&op, table.shards());
                    // A script without keys may access no slot, regardless of the previous command.
                    #[expect(clippy::reversed_empty_ranges, reason = "it is empty")]
                    let slots = shard.map_or(1..=0, |shard| shard.slots(table.shards()));
                    self.store.serve(slots);
                }
                self.store.apply(&op)
            }
            Command::Configure(next) => self.configure(next, scopes),
            Command::GiveUp { shard, number } => self.give_up(shard, number, scopes),
            Command::Receive { shard, number, piece } => {
                self.receive(at, (shard, number), &piece, scopes)
            }
            Command::Delete { shard, number } => self.delete(shard, number),
            Command::Evict(mut chosen) => {
                // Skip keys that have migrated. They count towards their new group's limit.
                chosen.retain(|watched| self.serves(&watched.key));
                Reply::Count(self.store.evict(&chosen))
            }
            read @ (Command::View | Command::Piece { .. } | Command::Capture) => {
                self.query_at(at.index, &read)
            }
        }
    }

    fn query(&self, command: &Command) -> Reply {
        match command {
            Command::Op(op) => match self.refuse(op) {
                Some(error) => Reply::Error(error),
                None => self.store.query(op),
            },
            Command::Piece { shard, number, after, bytes_max } => {
                let piece = self.piece(*shard, *number, after, *bytes_max);
                Reply::Piece(piece.map(|piece| piece.encode()))
            }
            Command::View => Reply::View(self.view()),
            Command::Capture => self.query_at(Index(0), command),
            // KV-1. A query must not execute a write.
            _ => Reply::Count(0),
        }
    }

    fn query_at(&self, index: Index, command: &Command) -> Reply {
        match command {
            Command::Capture => Reply::Captured(Arc::new(self.capture(index))),
            command => self.query(command),
        }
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
        if self.garbage.is_none() && flushed.is_empty() {
            return None;
        }
        let (slots, bytes) = self.garbage.take().unwrap_or_default();
        let flushed_bytes = flushed.iter().map(|slot| slot.totals().bytes).sum::<u64>();
        Some(Garbage { what: Box::new((slots, flushed)), bytes: bytes + flushed_bytes })
    }

    fn size(&self) -> (u64, u64) {
        (self.store.len(), self.store.bytes())
    }

    fn figures(&self) -> Vec<(&'static str, u64)> {
        self.store.figures()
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

    fn marks(&self) -> Vec<(u32, Index)> {
        let marks = (0..).zip(self.store.changed().iter().copied());
        marks.filter(|(_, changed)| *changed > Index(0)).collect()
    }

    fn restore() -> Restore<Self> {
        Restore::streamed(MachineRestore::new())
    }
}
