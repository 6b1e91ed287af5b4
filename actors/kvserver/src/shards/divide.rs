//! Converts an unsharded machine to a sharded one, and splits shards. No keys move; only the
//! sessions are reassigned to the new shards.

use std::sync::Arc;

use quorate_protocol::planted_bugs::{Bug, is_planted};
use quorate_rsm::Scopes;
use quorate_shardmaster::{Configuration, ShardId};

use super::{
    Machine,
    table::{ShardState, Table},
    view::Holdings,
};
use crate::{Op, Reply, long_replies};

impl Machine {
    /// Splits the shards to match the next configuration, if it has more shards and can be adopted
    /// now.
    pub(super) fn split_for(&mut self, next: &Configuration, scopes: &mut Scopes<Reply>) {
        if !self.store.rules().reshapes_shards() {
            return;
        }
        if self.table.is_none() {
            self.table = unsharded(next);
        }
        let Some(table) = &mut self.table else { return };
        let (before, after) = (table.shards(), next.shards());
        let is_due = next.number == table.configuration.number + 1;
        if !is_due || before == 0 || after <= before || after % before != 0 {
            return;
        }
        if !table.is_settled() || !self.loans.may_split() {
            return;
        }
        let parts = after / before;
        let configuration = Configuration::clone(&table.configuration);
        table.configuration = Arc::new(configuration.split(parts));
        let states = std::mem::take(&mut table.states).into_iter();
        table.states = states.flat_map(|state| std::iter::repeat_n(state, parts.into())).collect();
        match is_planted(Bug::SplitForgetsSessions) {
            true => (0..before).for_each(|scope| _ = scopes.take(scope)),
            false => long_replies::follow(scopes, table, |scopes| scopes.split(before, parts)),
        }
        self.loans.split(parts, table, scopes);
    }

    /// Whether an operation is keyspace-wide and names no hash slots. Only a node of an unsharded
    /// store sends such operations.
    pub(super) fn assumes_unsharded(&self, op: &Op, table: &Table) -> bool {
        self.store.rules().reshapes_shards()
            && op.key().is_none()
            && op.calls().any(|call| call.slots.is_empty() && call.concerns_all_groups())
            && table.served().count() < usize::from(table.shards())
    }

    pub(super) fn holdings(&self) -> Holdings {
        let families = Arc::new(self.family_report());
        let Some(table) = &self.table else { return Holdings { families, ..Holdings::default() } };
        let size = |shard: ShardId| {
            let slots = shard.slots(table.shards()).map(|slot| self.store.load(slot..=slot).1);
            let (bytes, most) = slots.fold((0, 0), |(sum, most), one| (sum + one, one.max(most)));
            (shard, bytes, most)
        };
        let shards = table.served().map(size).collect();
        let (partners, may_borrow) = (self.loans.partners(table.group), self.loans.is_enabled());
        let keys = self.store.databases(table.served().map(|shard| shard.slots(table.shards())));
        Holdings { shards, partners, may_borrow, memory: self.memory_use(table), keys, families }
    }
}

/// Returns the table of a group that holds all keys in one shard. Returns `None` unless `first` is
/// configuration 1 and assigns every shard to the same group.
fn unsharded(first: &Configuration) -> Option<Table> {
    let group = first.owner(ShardId(0))?;
    if first.number != 1 || first.owners.iter().any(|owner| *owner != group) {
        return None;
    }
    let configuration = Configuration { owners: vec![group], ..Configuration::default() };
    let (configuration, states) = (Arc::new(configuration), vec![ShardState::Serving]);
    Some(Table { configuration, states, ..Table::new(group) })
}
