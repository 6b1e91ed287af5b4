//! Makes the chunks of an outgoing shard.

use std::{cmp::Ordering, collections::BTreeSet, ops::RangeInclusive};

use bytes::Buf;
use quorate_redis::{Address, Dirty, DirtySlot, EditList, Entry, Text, hash};
use quorate_rsm::Sessions;
use quorate_shardmaster::ShardId;

use super::{
    Machine,
    fragments::{Offset, fragment_bytes},
    messages::{Chunk, ChunkExtras, ChunkRound, KEY_COST, session_bytes},
    table::ShardState,
    view::{Cursor, Load},
};
use crate::{
    FunctionLibraries, Key, Kind, Pair, PairExtras, Reply, Store, loans::SharedState, users::Users,
};

/// The encoded size of a pair without its key and value.
const PAIR_BYTES: usize = 16;
/// The same for a reply without its values.
const REPLY_BYTES: usize = 32;
/// The items of a large hash or set go all over the receiver's index, and each copies a leaf while a checkpoint shares it.
/// Clients wait behind a chunk, so it has only this many of them, or else this fraction of its bytes.
const SCATTERED_ITEMS: usize = 400;
const SCATTERED_FRACTION: usize = 6;
const SCATTERED_BYTES_MIN: u64 = 8 * 1024 * 1024;
/// On disk, each member of a sorted set changes another page of that index. With more than these, the receiver's thread would
/// have to write pages itself, and its groups would lose their leaders meanwhile.
const PAGED_MEMBERS: usize = 128;
/// A longer session goes in chunks of its own, of this size or of one reply.
const SESSION_BYTES_MAX: usize = 256 * 1024;

impl Machine {
    /// Returns the chunk that follows a cursor, or `None` if this replica cannot supply it.
    /// `time_ms` is the log time now.
    pub(super) fn chunk(
        &self,
        (shard, number): (ShardId, u64),
        after: &Cursor,
        bytes_max: u32,
        time_ms: u64,
    ) -> Option<Chunk> {
        let (state, round) = (self.table.as_ref()?.state(shard), self.rounds.get(&shard));
        let (way, total, sessions) = match state {
            ShardState::GivenUp(given) => (&given.0, given.1, &given.2),
            ShardState::Leaving(way) => {
                let (keys, bytes) = self.store.load(self.slots(shard));
                (&**way, Load { keys, bytes }, &round?.sessions)
            }
            _ => return None,
        };
        let current = round.map_or(0, |round| round.number);
        let (is_whole, within) = match after {
            _ if way.number != number => return None,
            Cursor::Round { round, .. } if *round > current => return None,
            Cursor::Round { round, is_whole, within } if *round == current => {
                (*is_whole, &**within)
            }
            // The receiver lacks an earlier round, so this one carries everything.
            _ if round.is_some() => (true, &Cursor::Start),
            _ => (true, after),
        };
        let (is_first, is_last) =
            (*within == Cursor::Start, matches!(state, ShardState::GivenUp(_)));
        let mut chunk = Chunk {
            shard,
            number,
            after: after.clone(),
            sessions: vec![],
            pairs: vec![],
            next: None,
            total,
            extras: if is_first && is_last { self.extras(shard) } else { ChunkExtras::default() },
            round: round.map(|_| ChunkRound { is_first, is_last, time_ms, replaced: vec![] }),
        };
        if *after == Cursor::Start {
            chunk.extras.families = self.store.families().clone();
        }
        // Another replica may have started the transfer at a different feature level.
        let by_key = || match within {
            _ if round.is_some() => None,
            Cursor::Key(key) => Some(Some(key)),
            Cursor::Hash(..) | Cursor::Items { .. } => None,
            // A new group may have received collections while still at the first feature level.
            _ => (self.store.level().is_first() && !self.has_collections(shard)).then_some(None),
        };
        let changes = round.filter(|_| !is_whole);
        let mut builder =
            ChunkBuilder::new((&self.store, time_ms), &mut chunk, within, bytes_max as usize);
        builder.may_fragment = round.is_some() && self.loans.is_one_store();
        let ends_round = builder.add_sessions(sessions, changes.map(|round| &round.clients))
            && match by_key() {
                Some(last) => builder.add_by_key(self.slots(shard), last),
                None => builder.add_by_hash(self.slots(shard), changes.map(|round| &round.keys)),
            };
        let of_round = |round, is_whole, within| Cursor::Round { round, is_whole, within };
        chunk.next = match chunk.next.take() {
            _ if ends_round => (!is_last).then(|| of_round(current + 1, false, Box::default())),
            Some(next) if round.is_some() => Some(of_round(current, is_whole, next.into())),
            next => next,
        };
        Some(chunk)
    }

    fn extras(&self, shard: ShardId) -> ChunkExtras {
        let SharedState { version, limit, functions, users } =
            self.loans.sharing.state(&self.store);
        let deleted = self.store.deletions(self.slots(shard)).filter(|_| self.loans.is_one_store());
        ChunkExtras {
            deleted: deleted.map(|(slot, deletions)| (slot, deletions.clone())).collect(),
            lost: self.store.lost(self.slots(shard)).collect(),
            limit,
            functions: FunctionLibraries::clone(&functions),
            users: Users::clone(&users),
            shared_version: version,
            has_calendar: self.store.has_calendar(self.slots(shard)),
            ..ChunkExtras::default()
        }
    }

    fn has_collections(&self, shard: ShardId) -> bool {
        let mut entries = self.store.entries_from(self.slots(shard), (0, 0));
        entries.any(|(_, entry)| entry.kind() != Kind::String || entry.item_count() > 1)
    }
}

/// Each `add_` method continues after the cursor, and returns whether all remaining items fit.
struct ChunkBuilder<'a> {
    store: &'a Store,
    chunk: &'a mut Chunk,
    after: &'a Cursor,
    bytes: usize,
    bytes_max: usize,
    /// The size overhead of a pair, beyond its key and value.
    pair_bytes: usize,
    /// The log time that deadlines are relative to.
    since: u64,
    /// Whether the receiver takes a value in fragments.
    may_fragment: bool,
}

impl<'a> ChunkBuilder<'a> {
    fn new(
        (store, time_ms): (&'a Store, u64),
        chunk: &'a mut Chunk,
        after: &'a Cursor,
        bytes_max: usize,
    ) -> Self {
        let (pair_bytes, since) = match chunk.round {
            Some(_) => (KEY_COST, 0),
            None => (PAIR_BYTES, time_ms),
        };
        ChunkBuilder {
            store,
            chunk,
            after,
            bytes: 0,
            bytes_max,
            pair_bytes,
            since,
            may_fragment: false,
        }
    }

    fn add_sessions(&mut self, sessions: &Sessions<Reply>, only: Option<&BTreeSet<u64>>) -> bool {
        let (client, begun) = match *self.after {
            Cursor::Start => (None, None),
            Cursor::Client(client_id) => (Some(client_id), None),
            Cursor::Reply { client_id, serial } => {
                (client_id.checked_sub(1), Some((client_id, serial)))
            }
            _ => return true,
        };
        let is_wanted = |client_id: &u64| only.is_none_or(|only| only.contains(client_id));
        for (client_id, image) in sessions.after(client).filter(|(id, _)| is_wanted(id)) {
            let sent = begun.filter(|it| it.0 == client_id).map(|it| it.1);
            let is_long = sent.is_some()
                || self.store.rules().cuts_sessions() && session_bytes(&image) > SESSION_BYTES_MAX;
            if self.is_full() || is_long && self.bytes > 0 {
                return false;
            }
            let mut bytes = 0;
            let fits = |reply: &Reply| {
                bytes += REPLY_BYTES + reply.weight();
                bytes <= SESSION_BYTES_MAX
            };
            let (image, last) = if is_long { image.part(sent, fits) } else { (image, None) };
            self.bytes += session_bytes(&image);
            self.chunk.sessions.push((client_id, image));
            if let Some(serial) = last {
                self.chunk.next = Some(Cursor::Reply { client_id, serial });
                return false;
            }
            self.chunk.next = Some(Cursor::Client(client_id));
        }
        true
    }

    fn add_by_key(&mut self, slots: RangeInclusive<u16>, last: Option<&Key>) -> bool {
        for entry in self.store.entries_by_key(slots, last) {
            if self.is_full() {
                return false;
            }
            self.bytes += entry.weight() as usize + self.pair_bytes;
            self.chunk.pairs.push(self.pair(&entry, true));
            self.chunk.next = self.chunk.pairs.last().map(|pair| Cursor::Key(pair.key.clone()));
        }
        true
    }

    fn add_by_hash(&mut self, slots: RangeInclusive<u16>, only: Option<&Dirty>) -> bool {
        // The hash slot that the cursor is in, and the first hash that remains there.
        let (begun, rest) = match self.after {
            Cursor::Hash(slot, hash) => (Some(*slot), hash.checked_add(1)),
            Cursor::Items { place: (slot, hash), .. } => (Some(*slot), Some(*hash)),
            _ => (None, None),
        };
        (begun.unwrap_or(0).max(*slots.start())..=*slots.end()).all(|slot| {
            let is_begun = begun == Some(slot);
            let dirty = only.map_or(Some(&DirtySlot::All), |only| only.get(&slot));
            match (dirty, if is_begun { rest } else { Some(0) }) {
                (None, _) | (_, None) => true,
                (Some(dirty), Some(from)) => match dirty.hashes() {
                    Some(hashes) => hashes.range(from..).all(|hash| match dirty.edit_list(*hash) {
                        Some(edit_list) => self.add_edits((slot, *hash), edit_list),
                        None => self.add_place((slot, *hash)),
                    }),
                    None => self.add_slot((slot, from), is_begun),
                },
            }
        })
    }

    fn add_slot(&mut self, from: (u16, u32), is_begun: bool) -> bool {
        if !is_begun {
            if self.is_full() && self.chunk.round.is_some() {
                return false;
            }
            self.replace(from.0, None);
        }
        let mut entries = self.store.entries_from(from.0..=from.0, from);
        entries.all(|(slot, entry)| self.add_entry((slot, hash(entry.key())), entry))
    }

    fn add_place(&mut self, place: (u16, u32)) -> bool {
        if self.is_full() {
            return false;
        }
        if !matches!(self.after, Cursor::Items { place: begun, .. } if *begun == place) {
            self.replace(place.0, Some(place.1));
        }
        self.store.entries_at(place).all(|entry| self.add_entry(place, entry))
            && self.pass(place, PAIR_BYTES)
    }

    fn add_edits(&mut self, place: (u16, u32), edit_list: &EditList) -> bool {
        if self.is_full() {
            return false;
        }
        let first = match self.after {
            Cursor::Items { place: begun, from, .. } if *begun == place => *from as usize,
            _ => 0,
        };
        let Some((pair, cost, next)) = edit_list.part(first, self.bytes_max - self.bytes) else {
            return self.pass(place, PAIR_BYTES);
        };
        let key = (pair.extras.database, pair.key.clone());
        self.chunk.pairs.push(pair);
        let Some(from) = next else { return self.pass(place, cost + self.pair_bytes) };
        self.chunk.next = Some(Cursor::Items { place, key, from: from as u64 });
        false
    }

    fn add_entry(&mut self, place: (u16, u32), entry: &Entry) -> bool {
        let Address { database, key, .. } = entry.address();
        let at = |items, bytes| {
            let key = (database, Key::copy_from_slice(key));
            Some(Cursor::Items { place, key, from: Offset { items, bytes }.encode() })
        };
        let original = self.store.original(place, entry);
        if self.is_full() {
            // The cursor must not pass over other keys with the same hash.
            if self.chunk.next == Some(Cursor::Hash(place.0, place.1)) && original.is_some() {
                self.chunk.next = at(0, 0);
            }
            return false;
        }
        let Some(entry) = original else { return self.pass(place, PAIR_BYTES) };
        let sent = match self.after {
            Cursor::Items { place: within, key: (database, key), .. } if *within == place => {
                match entry.address().cmp(&Address::new(*database, key)) {
                    Ordering::Less => return true,
                    Ordering::Equal => Offset::of(self.after),
                    Ordering::Greater => Offset::default(),
                }
            }
            _ => Offset::default(),
        };

        // A part that was begun ends with the item in which it was cut.
        let room = if sent.bytes > 0 { sent.bytes + 1 } else { self.room_for(entry) };
        let (part, mut rest) = (entry.part(sent.items, room, self.since), None);
        let mut pair = self.pair(entry, part.is_none());
        if let Some((part, items, to)) = part {
            (pair.value, pair.extras.part) = (items, Some(part));
            rest = (!part.is_last).then_some((to, 0));
        }
        let end = sent.bytes + fragment_bytes(pair.value.len(), self.bytes_max);
        if self.may_fragment && end < pair.value.len() {
            pair.value.truncate(end);
            rest = Some((sent.items, end));
        }
        pair.value.advance(sent.bytes.min(pair.value.len()));
        let bytes = pair.key.len() + pair.value.len() + self.pair_bytes;
        self.chunk.pairs.push(pair);
        let Some((items, bytes)) = rest else { return self.pass(place, bytes) };
        self.chunk.next = at(items, bytes);
        false
    }

    /// The bytes that the chunk takes of a collection's items.
    fn room_for(&self, entry: &Entry) -> usize {
        let room = self.bytes_max.saturating_sub(self.bytes);
        let is_scattered = matches!(entry.kind(), Kind::Hash | Kind::Set | Kind::SortedSet)
            && entry.weight() >= SCATTERED_BYTES_MIN;
        if !is_scattered {
            return room;
        }
        let item_bytes = entry.weight() as usize / entry.item_count().max(1);
        let room = (SCATTERED_ITEMS * item_bytes).clamp(room / SCATTERED_FRACTION, room);
        match entry.kind() == Kind::SortedSet && entry.is_paged() {
            // Half of its weight is the index, which is not sent.
            true => room.min(PAGED_MEMBERS * item_bytes / 2),
            false => room,
        }
    }

    /// Moves the cursor past a hash slot and hash. Always returns true.
    fn pass(&mut self, (slot, hash): (u16, u32), bytes: usize) -> bool {
        self.bytes += bytes;
        self.chunk.next = Some(Cursor::Hash(slot, hash));
        true
    }

    /// Tells the receiver to delete the keys that earlier rounds stored in a hash slot, or under
    /// one hash in it.
    fn replace(&mut self, slot: u16, hash: Option<u32>) {
        if let Some(round) = &mut self.chunk.round {
            round.replaced.push((slot, hash));
        }
    }

    fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max && self.bytes > 0
    }

    fn pair(&self, entry: &Entry, with_value: bool) -> Pair {
        let Address { database, key, .. } = entry.address();
        let value = entry.text().filter(|_| with_value).map(Text::into_bytes).unwrap_or_default();
        let key = Key::copy_from_slice(key);
        let deadline = entry.deadline().map(|at| at.since(self.since));
        let extras = PairExtras { database, deadline, part: None };
        Pair { key, value, version: entry.version(), extras }
    }
}
