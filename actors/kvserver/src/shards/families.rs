//! Applies the changes of the [`Families`].
//!
//! A change locks the whole store while no shard moves. It transfers keys only between hash slots of one group, so no
//! data travels. A family reaches the keys of other groups because its home shard moves to each in turn (KV-9).

use std::{collections::BTreeSet, sync::Arc};

use quorate_protocol::{
    families::{Families, FamilyReport},
    planted_bugs::{Bug, is_planted},
};
use quorate_rsm::{Scopes, machine::Policy};
use quorate_shardmaster::{Configuration, ShardId};

use super::{Chunk, Machine, table::ShardState};
use crate::{Reply, loans::Parts, long_replies};

impl Machine {
    /// Moves the keys and sessions, if the entry has committed a change of the families.
    pub(super) fn follow_families(&mut self, scopes: &mut Scopes<Reply>) {
        let Machine { store, table: Some(table), loans, outputs, .. } = self else { return };
        if loans.sharing.families().epoch() == table.families.epoch() {
            return;
        }
        loans.withdraw_all(Parts { store, table, scopes, outputs });
        let next = loans.sharing.families().clone();
        let shard = |slot| ShardId::of_slot(slot, table.shards()).0;
        let transfers = table.families.transfers(&next).into_iter();
        let ways = transfers.map(|way| (way.is_gathering, shard(way.from), shard(way.to)));
        let ways = BTreeSet::from_iter(ways.filter(|_| !is_planted(Bug::FamilyForgetsSessions)));
        store.regroup(next.clone());
        table.families = next;
        long_replies::follow(scopes, table, |scopes| {
            ways.into_iter().for_each(|(_, from, to)| scopes.copy(from, to, Machine::is_deferred));
        });
        loans.follow_families(table, scopes, store.time_ms());
    }

    /// Whether the table and the store have the committed families.
    pub(super) fn has_followed_families(&self) -> bool {
        let epochs = [self.loans.sharing.families().epoch(), self.store.families().epoch()];
        self.table.as_ref().is_none_or(|table| epochs == [table.families.epoch(); 2])
    }

    /// Adopts the families that come with an awaited shard. A group without shards may have missed changes. Returns
    /// false if the chunk has to wait.
    pub(super) fn receive_families(&mut self, chunk: &Chunk) -> bool {
        let Some(table) = &self.table else { return false };
        let is_first = matches!(
            table.state(chunk.shard),
            ShardState::Awaited(arrival) if arrival.way.number == chunk.number && arrival.total.is_none()
        );
        let is_readable = chunk.extras.families.epoch() == 0 || self.store.rules().is_one_store();
        !is_first
            || chunk.after != super::Cursor::Start
            || is_planted(Bug::FamiliesStayBehind)
            || is_readable && self.replace_families(chunk.extras.families.clone())
    }

    /// Drops the families if the next configuration starts an empty store, because its groups may know different ones.
    /// Returns false if the configuration has to wait.
    pub(super) fn reset_families_for(&mut self, next: &Configuration) -> bool {
        let Some(table) = &self.table else { return true };
        let is_new = |shard| table.configuration.owner(shard).is_none();
        let restarts = table.may_adopt(next) && next.shards_of(table.group).any(is_new);
        !restarts || self.replace_families(Arc::default())
    }

    /// Fails if the group still has keys that the former families have placed.
    fn replace_families(&mut self, families: Arc<Families>) -> bool {
        let Some(table) = self.table.as_mut().filter(|table| table.families != families) else {
            return true;
        };
        let has_no_keys = |state: &_| matches!(state, ShardState::Absent | ShardState::Awaited(_));
        let is_free =
            table.states.iter().all(has_no_keys) && self.store.is_empty() && families.is_valid();
        if is_free {
            self.loans.sharing.set_families(families.clone());
            self.store.set_families(families.clone());
            table.families = families;
        }
        is_free
    }

    pub(super) fn family_report(&self) -> FamilyReport {
        let mut report = FamilyReport::default();
        (report.families, report.wishes) =
            (self.store.families().clone(), self.loans.sharing.wishes().clone());
        if let Some(table) = &self.table {
            let serves = |home: &u16| table.serves(ShardId::of_slot(*home, table.shards())).is_ok();
            let homes = report.families.homes().into_iter().filter(serves);
            report.sizes = homes.map(|home| (home, self.store.load(home..=home))).collect();
        }
        report
    }
}
