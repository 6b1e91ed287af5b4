//! Applies the log entries that adopt configurations, give up shards and delete them.

use std::{ops::RangeInclusive, sync::Arc};

use quorate_protocol::planted_bugs::{Bug, is_planted};
use quorate_redis::Mark;
use quorate_rsm::{Scopes, Sessions};
use quorate_shardmaster::{Configuration, ShardId};

use super::{
    Load, Machine,
    table::{ShardState, Table},
};
use crate::Reply;

impl Machine {
    pub(super) fn slots(&self, shard: ShardId) -> RangeInclusive<u16> {
        shard.slots(self.table.as_ref().map_or(1, Table::shards))
    }

    pub(super) fn configure(
        &mut self,
        next: Arc<Configuration>,
        scopes: &mut Scopes<Reply>,
    ) -> Reply {
        let Some(table) = &mut self.table else { return Reply::Count(0) };
        if table.may_adopt(&next) {
            if table.states.iter().all(|state| matches!(state, ShardState::Absent)) {
                self.loans.sharing.forget_version();
            }
            let turn = table.take_over(next);
            self.store.share(table.share());
            for shard in turn.dropped {
                scopes.take(shard.0);
                if let Some(table) = &self.table {
                    self.loans.waiters_mut().forget(|key| table.shard_of(key) == shard);
                }
                self.discard(shard);
                self.store.note_many();
            }
            self.greet();
        }
        Reply::Count(self.table.as_ref().map_or(0, |table| table.configuration.number))
    }

    pub(super) fn skip(
        &mut self,
        from: u64,
        to: Arc<Configuration>,
        scopes: &mut Scopes<Reply>,
    ) -> Reply {
        let Some(table) = &mut self.table else { return Reply::Count(0) };
        let before = table.shards();
        if table.skip(from, to) {
            if let Some(parts @ 2..) = table.shards().checked_div(before) {
                self.loans.split(parts, table, scopes);
            }
            self.store.share(table.share());
            self.greet();
        }
        Reply::Count(self.configuration().map_or(0, |configuration| configuration.number))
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
                    return self.with_loans(scopes, |loans, parts| {
                        loans.clear_queues(shard, parts);
                        Reply::Count(0)
                    });
                }
                debug_assert!(!self.loans.has_any_in(shard), "LOANS-5: {shard} has operations");
                let way = (**way).clone();
                let (keys, bytes) = self.store.load(slots.clone());
                self.store.suspend_expiry(slots.clone());
                let mut sessions = match is_planted(Bug::SessionsStayBehind) {
                    true => Sessions::default(),
                    false => scopes.take(shard.0),
                };
                self.pack_waiters((shard, number), &mut sessions);
                let Some(table) = &mut self.table else { return Reply::Count(0) };
                let given = (way, Load { keys, bytes }, sessions.clone());
                table.set(shard, ShardState::GivenUp(given.into()));
                // Another group modifies these keys from now on, so invalidate client caches.
                self.store.note_mark(Mark::Moved(*slots.start(), *slots.end()));
                table.changes += 1;
                self.begin_last_round(shard, sessions);
                Reply::Count(1)
            }
            _ => Reply::Count(0),
        }
    }

    pub(super) fn delete(&mut self, shard: ShardId, number: u64) -> Reply {
        let Some(table) = &mut self.table else { return Reply::Count(0) };
        match table.state(shard) {
            ShardState::GivenUp(given) if given.0.number == number => {
                table.set(shard, ShardState::Absent);
                table.changes += 1;
                self.rounds.remove(&shard);
                self.discard(shard);
                Reply::Count(1)
            }
            _ => Reply::Count(0),
        }
    }

    pub(super) fn discard(&mut self, shard: ShardId) {
        let is_served = self.table.as_ref().is_some_and(|table| table.serves(shard).is_ok());
        debug_assert!(!is_served, "KV-7: {shard} loses its keys while it is served");
        self.discard_slots(self.slots(shard));
    }

    pub(super) fn discard_slots(&mut self, slots: RangeInclusive<u16>) {
        let former = self.store.bytes();
        let cut = self.store.cut(slots);
        let (garbage, bytes) = self.garbage.get_or_insert_default();
        garbage.extend(cut);
        *bytes += former - self.store.bytes();
    }
}
