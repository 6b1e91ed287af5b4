//! The entries by which a group adopts configurations, gives up shards and receives them.

use std::{ops::RangeInclusive, sync::Arc};

use quorate_protocol::planted_bugs::{Bug, is_planted};
use quorate_rsm::{At, Scopes, Sessions};
use quorate_shardmaster::{Configuration, ShardId};

use super::{
    Cursor, Load, Machine, Pair, Piece, PieceExtras,
    piece_builder::PieceBuilder,
    table::{ShardState, Table},
};
use crate::{
    FunctionLibraries, HashSlot, Reply,
    store::{Address, CORRECTIONS, Content, Entry},
    users::Users,
};

impl Machine {
    fn slots(&self, shard: ShardId) -> RangeInclusive<u16> {
        shard.slots(self.table.as_ref().map_or(1, Table::shards))
    }

    pub(super) fn configure(
        &mut self,
        next: Arc<Configuration>,
        scopes: &mut Scopes<Reply>,
    ) -> Reply {
        let Some(table) = &mut self.table else { return Reply::Count(0) };
        if table.may_adopt(&next) {
            let turn = table.take_over(next);
            self.store.share(table.neighbours());
            for shard in turn.dropped {
                scopes.take(shard.0);
                self.discard(shard);
            }
            self.greet();
        }
        Reply::Count(self.table.as_ref().map_or(0, |table| table.configuration.number))
    }

    pub(super) fn give_up(
        &mut self,
        shard: ShardId,
        number: u64,
        scopes: &mut Scopes<Reply>,
    ) -> Reply {
        let slots = self.slots(shard);
        let Some(table) = &mut self.table else { return Reply::Count(0) };
        match table.state(shard) {
            ShardState::GivenUp(given) => Reply::Count(u64::from(given.0.number == number)),
            ShardState::Leaving(way) if way.number == number => {
                if !self.loans.close(shard, number, table) {
                    return Reply::Count(0);
                }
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

    pub(super) fn receive(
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

    pub(super) fn delete(&mut self, shard: ShardId, number: u64) -> Reply {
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

    pub(super) fn piece(
        &self,
        shard: ShardId,
        number: u64,
        after: &Cursor,
        bytes_max: u32,
    ) -> Option<Piece> {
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
