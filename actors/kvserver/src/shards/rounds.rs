//! The rounds in which a shard is copied while its old owner serves it.
//!
//! An entry of the old owner's log begins each round. The first round carries the whole shard. Each
//! later one carries the keys and sessions that changed during the round before it. A round leaves
//! out the keys that have changed since it began, because the next one carries them. Every replica
//! therefore supplies the same data, even if some have applied more of the log.
//!
//! A collection with an [`EditList`](quorate_redis::EditList) is an exception. A round carries it as it was when the round began, and
//! the next one carries only its edits.
//!
//! The entry that gives the shard up begins the last round. If there was no earlier round, the
//! whole shard is sent at once.

use std::{cmp::Reverse, collections::BTreeSet, ops::RangeInclusive, sync::Arc};

use quorate_protocol::planted_bugs::{Bug, is_planted};
use quorate_redis::{Dirty, DirtySlot, Entry};
use quorate_rsm::{Scopes, Sessions, machine::Policy};
use quorate_shardmaster::ShardId;
use serde::{Deserialize, Serialize};

use super::{
    Machine,
    messages::{KEY_COST, session_bytes},
    table::ShardState,
    view::LargeKey,
};
use crate::{Key, Reply, Store};

/// The maximum number of rounds. It ensures that a migration ends under any write load.
pub const ROUNDS_MAX: u32 = 12;
/// A changed key of this size is reported, because it alone may hold up the last round.
pub const LARGE_KEY_BYTES: u64 = 1024 * 1024;
/// The maximum number of large keys reported per shard.
const LARGE_KEYS_MAX: usize = 8;
/// The maximum number of keys examined per log entry in the search for large keys.
const SEARCHED_MAX: usize = 16 * 1024;

/// The current round of an outgoing shard.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Round {
    /// Rounds count from 1.
    pub(super) number: u32,
    /// The keys that changed during the round before.
    pub(super) keys: Dirty,
    /// The shard's sessions when this round began.
    pub(super) sessions: Sessions<Reply>,
    /// The clients whose sessions changed during the round before.
    pub(super) clients: BTreeSet<u64>,
    /// The largest of `keys`.
    pub(super) large_keys: Vec<LargeKey>,
}

impl Round {
    /// Whether the round carries at most `bytes_max`. Stops counting there.
    fn fits(&self, store: &Store, bytes_max: u64) -> bool {
        let mut left = bytes_max;
        let mut take = |bytes: u64| left.checked_sub(bytes).map(|rest| left = rest).is_some();
        let keys_fit = self.keys.iter().all(|(slot, dirty)| match dirty.hashes() {
            Some(hashes) => hashes.iter().all(|hash| {
                let bytes = match dirty.edit_list(*hash) {
                    Some(edit_list) => edit_list.cost() as u64,
                    None => store.entries_at((*slot, *hash)).map(Entry::weight).sum(),
                };
                take(bytes + KEY_COST as u64)
            }),
            None => {
                let (keys, bytes) = store.load(*slot..=*slot);
                take(bytes + keys * KEY_COST as u64)
            }
        });
        let sessions = self.sessions.after(None);
        let mut sessions = sessions.filter(|(client_id, _)| self.clients.contains(client_id));
        keys_fit && sessions.all(|(_, image)| take(session_bytes(&image) as u64))
    }
}

impl Machine {
    /// Begins round `round` of an outgoing shard. It is the last one if at most `bytes_max` is left.
    pub(super) fn begin_round(
        &mut self,
        (shard, number): (ShardId, u64),
        round: u32,
        bytes_max: u32,
        scopes: &mut Scopes<Reply>,
    ) -> Reply {
        let is_leaving = self.table.as_ref().is_some_and(
            |table| matches!(table.state(shard), ShardState::Leaving(way) if way.number == number),
        );
        if !is_leaving {
            // This changes nothing. It tells whether the last round has begun.
            return self.give_up(shard, number, scopes);
        }
        let current = self.rounds.get(&shard).map_or(0, |round| round.number);
        if round != current + 1 {
            return Reply::Count(u64::from(round <= current));
        }
        let next = self.next_round(shard, scopes.get(shard.0).cloned().unwrap_or_default());
        let is_last = round >= ROUNDS_MAX || next.fits(&self.store, bytes_max.into());
        if is_last || self.loans.is_closing(shard) {
            return self.give_up(shard, number, scopes);
        }
        self.enter(shard, next);
        let slots = self.slots(shard);
        self.store.record_dirty(slots);
        self.table.iter_mut().for_each(|table| table.changes += 1);
        Reply::Count(1)
    }

    /// Begins the last round of a shard that was just given up, if it has had a round.
    pub(super) fn begin_last_round(&mut self, shard: ShardId, sessions: Sessions<Reply>) {
        if self.rounds.contains_key(&shard) {
            self.enter(shard, self.next_round(shard, sessions));
            let slots = self.slots(shard);
            self.store.forget_dirty(slots);
        }
    }

    /// Returns the round that would begin now.
    fn next_round(&self, shard: ShardId, sessions: Sessions<Reply>) -> Round {
        let (slots, none) = (self.slots(shard), Arc::default());
        let former = self.rounds.get(&shard).unwrap_or(&none);
        let keys = match former.number {
            0 => slots.map(|slot| (slot, DirtySlot::All)).collect(),
            _ => self.store.dirty(slots),
        };
        let is_handed_over = |_: &u64| !is_planted(Bug::SessionNotHandedOver);
        let clients = sessions.changed_since(&former.sessions, Machine::is_deferred);
        let clients = clients.filter(is_handed_over).collect();
        Round { number: former.number + 1, keys, sessions, clients, large_keys: vec![] }
    }

    fn enter(&mut self, shard: ShardId, mut round: Round) {
        match round.number {
            // The first round sends the whole shard, so it needs no list of changes.
            1 => (round.keys, round.clients) = Default::default(),
            _ => round.large_keys = large_keys(&self.store, &round.keys),
        }
        self.rounds.insert(shard, Arc::new(round));
    }

    /// The hash slots of the shards that are served while they are copied.
    pub(super) fn copied_slots(&self) -> Vec<RangeInclusive<u16>> {
        let Some(table) = &self.table else { return vec![] };
        let is_leaving = |shard: &&ShardId| matches!(table.state(**shard), ShardState::Leaving(_));
        self.rounds.keys().filter(is_leaving).map(|shard| self.slots(*shard)).collect()
    }
}

/// Returns the largest of the keys that are sent whole, if they are large.
fn large_keys(store: &Store, keys: &Dirty) -> Vec<LargeKey> {
    let slots = keys.iter().filter(|(slot, _)| store.load(**slot..=**slot).1 >= LARGE_KEY_BYTES);
    let entries = slots.flat_map(|(slot, dirty)| -> Box<dyn Iterator<Item = &Entry>> {
        match dirty.hashes() {
            Some(hashes) => {
                let whole = hashes.iter().filter(|hash| dirty.edit_list(**hash).is_none());
                Box::new(whole.flat_map(|hash| store.entries_at((*slot, *hash))))
            }
            None => Box::new(store.entries_from(*slot..=*slot, (0, 0)).map(|(_, entry)| entry)),
        }
    });
    let large = entries.take(SEARCHED_MAX).filter(|entry| entry.weight() >= LARGE_KEY_BYTES);
    let mut large: Vec<&Entry> = large.collect();
    large.sort_by_key(|entry| Reverse(entry.weight()));
    let name = |entry: &Entry| LargeKey {
        database: store.numbering().number(entry.database()),
        key: Key::copy_from_slice(entry.key()),
        bytes: entry.weight(),
    };
    large.into_iter().take(LARGE_KEYS_MAX).map(name).collect()
}
