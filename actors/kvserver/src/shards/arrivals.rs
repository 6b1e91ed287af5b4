//! Applies the log entries that store an incoming shard, chunk by chunk.

use std::ops::RangeInclusive;

use quorate_protocol::planted_bugs::{Bug, is_planted};
use quorate_redis::Mark;
use quorate_redis::{Address, EditList, Entry};
use quorate_rsm::{At, Scopes};
use quorate_shardmaster::ShardId;

use super::{
    Chunk, ChunkExtras, ChunkRound, Cursor, Load, Machine,
    table::{Arrival, ClockLead, ShardState},
};
use crate::{HashSlot, Pair, Reply, Store, legacy::chunks::is_known, loans::SharedState};

/// A copy starts over if this group's log time has fallen this far behind the sender's. The copied
/// keys would otherwise outlive their deadlines by as much.
const CLOCK_LAG_MS_MAX: i64 = 5_000;

pub(crate) fn has_edits(pair: &Pair) -> bool {
    pair.extras.part.is_some_and(|part| part.form == EditList::FORM)
}

impl Machine {
    pub(super) fn receive(
        &mut self,
        at: At,
        (shard, number): (ShardId, u64),
        chunk: &[u8],
        scopes: &mut Scopes<Reply>,
    ) -> Reply {
        let Ok(chunk) = Chunk::parse(chunk) else { return Reply::Count(0) };
        if (chunk.shard, chunk.number) != (shard, number)
            || !self.receive_families(&chunk)
            || !self.expects(&chunk)
        {
            return Reply::Count(0);
        }
        let Some(table) = &mut self.table else { return Reply::Count(0) };
        let ShardState::Awaited(mut arrival) =
            std::mem::take(&mut table.states[usize::from(shard.0)])
        else {
            unreachable!("the group expects a chunk of the shard");
        };
        table.changes += 1;
        let (next, total, slots) = (chunk.next.clone(), chunk.total, self.slots(shard));
        let is_sound = self.store_chunk(at, chunk, &mut arrival);
        let next = next.filter(|next| !(next.is_between_rounds() && is_planted(Bug::CopyServed)));
        let is_unchecked = [Bug::WriteNotHandedOver, Bug::DeletionNotHandedOver];
        let is_complete = arrival.here == total || is_unchecked.into_iter().any(is_planted);
        let (state, count) = match next {
            Some(next) if is_sound => {
                arrival.cursor = next;
                // Suspend expiry, because later parts of a collection need its first part.
                self.store.suspend_expiry(slots);
                (ShardState::Awaited(arrival), 1)
            }
            None if is_sound && is_complete => {
                scopes.put(shard.0, arrival.sessions);
                self.unpack_waiters((shard, number), scopes);
                self.store.note_mark(Mark::Moved(*slots.start(), *slots.end()));
                self.store.resume_expiry(slots);
                (ShardState::Serving, 1)
            }
            // No client has seen the data, so restart the transfer. The sender must keep the shard.
            _ => {
                self.discard(shard);
                (ShardState::Awaited(Arrival::new(arrival.way).into()), 0)
            }
        };
        if let Some(table) = &mut self.table {
            table.set(shard, state);
        }
        Reply::Count(count)
    }

    /// Whether this is the next chunk of an awaited shard.
    fn expects(&self, chunk: &Chunk) -> bool {
        let state = self.table.as_ref().map(|table| table.state(chunk.shard));
        let Some(ShardState::Awaited(arrival)) = state else { return false };
        let (slots, level) = (self.slots(chunk.shard), self.store.level());
        let is_foreign = |pair: &Pair| !slots.contains(&self.store.slot_of(&pair.key).number());
        let is_here = |Pair { key, extras, .. }: &Pair| {
            let is_first = extras.part.is_none_or(|part| part.from == 0);
            is_first && self.store.has(Address::new(extras.database, key))
        };
        let fits = || match &chunk.round {
            Some(round) => {
                level.rules().reshapes_shards()
                    && round.replaced.iter().all(|(slot, _)| slots.contains(slot))
            }
            None => {
                arrival.total.is_none_or(|total| total == chunk.total)
                    && !chunk.pairs.iter().any(is_here)
            }
        };
        (arrival.way.number, &arrival.cursor) == (chunk.number, &chunk.after)
            && is_known(chunk, level.rules())
            && chunk.extras.lost.iter().all(|(slot, _)| slots.contains(slot))
            && !chunk.pairs.iter().any(is_foreign)
            && fits()
    }

    /// Returns false if the transfer has to start over.
    fn store_chunk(&mut self, at: At, mut chunk: Chunk, arrival: &mut Arrival) -> bool {
        let (slots, mut since) = (self.slots(chunk.shard), at.time_ms as i64);
        let mut has_extras = chunk.after == Cursor::Start;
        if let Some(round) = &chunk.round {
            let Some(lead) = self.clock_lead(at, round, arrival.lead, slots.clone()) else {
                return false;
            };
            (arrival.lead, since) = (Some(lead), lead.round_ms);
            has_extras = round.is_first && round.is_last;
            self.remove_replaced(round);
            if !arrival.fragments.join(&mut chunk) {
                return false;
            }
            self.store.make_room_for(arrival.fragments.bytes() as u64);
        }
        arrival.total = Some(chunk.total);
        let is_first = chunk.round.as_ref().is_some_and(|round| round.is_first);
        let begun = chunk.after.begun_session().filter(|_| !is_first);
        for (client_id, image) in chunk.sessions {
            match begun == Some(client_id) {
                true => arrival.sessions.adopt_part(client_id, image),
                false => arrival.sessions.adopt(client_id, image, at.time_ms),
            }
        }
        let ChunkExtras { lost, limit, functions, users, shared_version: version, deleted, .. } =
            chunk.extras;
        for (slot, version) in lost {
            self.store.merge_deletions(HashSlot::numbered(slot), version, deleted.get(&slot));
        }
        let serves =
            |state: &ShardState| matches!(state, ShardState::Serving | ShardState::Leaving(_));
        if has_extras {
            let serves_any = self.table.iter().any(|table| table.states.iter().any(serves));
            let state =
                SharedState { version, limit, functions: functions.into(), users: users.into() };
            self.loans.sharing.receive(&state, serves_any, &mut self.store);
        }
        let (keys, bytes) = (self.store.len(), self.store.bytes());
        let mut scratch = None;
        let is_sound = chunk.pairs.iter().all(|pair| self.store_pair(pair, since, &mut scratch));
        let (keys, bytes) = match chunk.round {
            Some(_) => self.store.load(slots),
            None => (
                arrival.here.keys + self.store.len() - keys,
                arrival.here.bytes + self.store.bytes() - bytes,
            ),
        };
        arrival.here = Load { keys, bytes };
        is_sound
    }

    /// Returns the clock offset for converting a chunk's deadlines. Returns `None` if the offset
    /// has drifted so far that keys from earlier chunks would expire late.
    fn clock_lead(
        &self,
        at: At,
        round: &ChunkRound,
        former: Option<ClockLead>,
        slots: RangeInclusive<u16>,
    ) -> Option<ClockLead> {
        let now_ms = (at.time_ms as i64).saturating_sub_unsigned(round.time_ms);
        let Some(former) = former else {
            return Some(ClockLead { round_ms: now_ms, greatest_ms: now_ms });
        };
        let lags = former.greatest_ms.saturating_sub(now_ms) > CLOCK_LAG_MS_MAX;
        // Clients wait during the last round, so it is too late to start over.
        if lags && !round.is_last && self.store.has_deadlines(slots) {
            return None;
        }
        // All keys of a round were written before its first chunk, so none expires early.
        let round_ms = if round.is_first { now_ms } else { former.round_ms };
        Some(ClockLead { round_ms, greatest_ms: former.greatest_ms.max(round_ms) })
    }

    fn remove_replaced(&mut self, round: &ChunkRound) {
        for (slot, hash) in round.replaced.iter().copied() {
            match hash {
                Some(hash) => self.store.remove_copied((slot, hash)),
                None if self.store.load(slot..=slot).0 > 0 => {
                    // An earlier chunk of the round may have brought the deletions.
                    let lost = self.store.lost(slot..=slot).next().unwrap_or_default().1;
                    let deleted =
                        self.store.deletions(slot..=slot).next().map(|(_, own)| own.clone());
                    self.discard_slots(slot..=slot);
                    self.store.merge_deletions(HashSlot::numbered(slot), lost, deleted.as_ref());
                }
                None => {}
            }
        }
    }

    /// Returns false if the pair is inconsistent with the preceding ones.
    fn store_pair(&mut self, pair: &Pair, since: i64, scratch: &mut Option<Store>) -> bool {
        let Pair { key, value, version, extras } = pair;
        let deadline = extras.deadline.map(|deadline| deadline.shifted(since));
        let address = Address::new(extras.database, key);
        match extras.part {
            Some(_) if has_edits(pair) => {
                let scratch = scratch.get_or_insert_default();
                self.store.repeat_edits((address, value), (*version, deadline), scratch)
            }
            Some(part) => {
                self.store.restore_part(address, part, value, (*version, deadline), since)
            }
            None if self.store.has(address) => false,
            None => {
                self.store.restore(Entry::of_string(address, value, *version, deadline));
                true
            }
        }
    }
}
