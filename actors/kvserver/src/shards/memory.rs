//! Reports the memory use of a group's shards to the placement actor, and records how much the
//! other groups use.

use quorate_protocol::planted_bugs::{Bug, is_planted};
use quorate_shardmaster::ShardId;

use super::{
    Machine,
    table::{ShardState, Table},
    view::MemoryUse,
};
use crate::{EvictionPolicy, MemoryLimit, Neighbours, Reply};

impl Machine {
    pub(super) fn share_memory(&mut self, number: u64, neighbours: Neighbours) -> Reply {
        let table = self.table.as_mut().filter(|table| table.configuration.number == number);
        let Some(table) = table else { return Reply::Count(0) };
        table.neighbours = Some(neighbours);
        if !is_planted(Bug::MemoryInEqualParts) {
            self.store.share_with(neighbours);
        }
        Reply::Count(1)
    }

    pub(super) fn memory_use(&self, table: &Table) -> MemoryUse {
        let MemoryLimit { bytes: limit, policy } = self.store.limit();
        let is_here = |shard: &ShardId| !matches!(table.state(*shard), ShardState::Absent);
        let size =
            |shard: ShardId| (shard, self.store.counted_bytes(self.store.load(self.slots(shard))));
        MemoryUse {
            limit,
            can_evict: self.store.can_evict(),
            is_cache: policy != EvictionPolicy::Noeviction && !policy.is_volatile(),
            shards: table.all().filter(|shard| limit > 0 && is_here(shard)).map(size).collect(),
            neighbours: table.neighbours,
        }
    }
}
