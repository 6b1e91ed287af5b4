//! The data that fits on each of a group's nodes. The smallest figure is the group's [capacity](quorate_redis::Store::capacity).

use std::collections::BTreeMap;

use quorate_protocol::NodeId;
use quorate_redis::{Capacity, IndexCapacity, Store};
use serde::{Deserialize, Serialize};

use crate::shards::Command;

/// A node's figure follows the sizes of its other groups. It is announced again once it has changed by this part, and this much.
const CHANGE_PART: u64 = 16;
const CHANGE_BYTES_MIN: u64 = 1 << 20;

/// What a node announces of its memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memory {
    /// The data and the indexes that fit beside its other replicas. If it keeps its values on disk, the indexes alone.
    pub bytes: u64,
    /// The size of its indexes. Replicas differ in that, so only they can tell.
    pub index_bytes: u64,
    /// The replicas that share the memory, with this one. A cache of values counts as one, since it yields only between entries.
    pub groups: u64,
    /// Whether it keeps its values on disk.
    pub is_on_disk: bool,
}

impl Memory {
    fn beside_indexes(&self) -> u64 {
        self.bytes.saturating_sub(self.index_bytes)
    }
}

/// What the nodes have announced. Requires feature level 14.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Capacities {
    nodes: BTreeMap<NodeId, Memory>,
    /// The size of the group's data at the last announcement. Any member's will do, so a dead one holds nobody up.
    data_bytes: u64,
}

impl Capacities {
    fn of_kind(&self, is_on_disk: bool) -> impl Iterator<Item = &Memory> {
        self.nodes.values().filter(move |it| it.is_on_disk == is_on_disk)
    }

    fn of_data(&self) -> Option<Capacity> {
        let bytes = self.of_kind(false).map(Memory::beside_indexes).min()?;
        let groups = self.of_kind(false).map(|it| it.groups).max()?;
        Some(Capacity { bytes, groups, data_bytes: self.data_bytes })
    }

    fn of_indexes(&self) -> Option<IndexCapacity> {
        let [with_data, alone] = [false, true].map(|it| self.of_kind(it).map(|it| it.bytes).min());
        let groups = self.nodes.values().map(|it| it.groups).max()?;
        let index_bytes = self.nodes.values().map(|it| it.index_bytes).max()?;
        Some(IndexCapacity { with_data, alone, groups, index_bytes })
    }

    /// Tells a store the group's capacities.
    pub(crate) fn bound(&self, store: &mut Store) {
        store.set_capacity(self.of_data());
        store.set_index_capacity(self.of_indexes());
    }

    /// Returns a member's announcement, if one is due. With `is_needed`, it repeats its figure.
    pub(crate) fn announcement(
        &self,
        (node, capacity): (NodeId, Option<Memory>),
        is_needed: bool,
        members: &dyn Fn() -> Vec<NodeId>,
    ) -> Option<Command> {
        let known = self.nodes.get(&node).copied();
        let is_known = match known.zip(capacity) {
            Some((known, now)) => {
                let is_near = |known: u64, now| {
                    known.abs_diff(now) <= CHANGE_BYTES_MIN.max(known / CHANGE_PART)
                };
                !is_needed
                    && (known.groups, known.is_on_disk) == (now.groups, now.is_on_disk)
                    && is_near(known.bytes, now.bytes)
                    && is_near(known.beside_indexes(), now.beside_indexes())
            }
            None => known == capacity,
        };
        // A node that has left matters only while its figure differs.
        if is_known && self.nodes.values().all(|other| Some(*other) == known) {
            return None;
        }
        let members = members();
        let gone = Vec::from_iter(self.nodes.keys().filter(|it| !members.contains(it)).copied());
        (members.contains(&node) && (!is_known || !gone.is_empty())).then_some(Command::Capacity {
            node,
            capacity,
            gone,
        })
    }

    /// Records an announcement. A member that is forgotten by mistake announces itself again.
    pub(crate) fn record(
        &mut self,
        (node, capacity): (NodeId, Option<Memory>),
        gone: &[NodeId],
        data_bytes: u64,
    ) {
        self.nodes.retain(|other, _| *other != node && !gone.contains(other));
        self.nodes.extend(capacity.map(|capacity| (node, capacity)));
        self.data_bytes = data_bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alone(bytes: u64) -> Memory {
        Memory { bytes, index_bytes: 0, groups: 1, is_on_disk: false }
    }

    /// Lets these members announce their MiB until all is said. Returns the number of announcements, and the capacity in MiB.
    fn settle(all: &mut Capacities, nodes: &[(u32, Option<u64>)]) -> (usize, Option<u64>) {
        let (members, mut count) = (|| nodes.iter().map(|(node, _)| NodeId(*node)).collect(), 0);
        for (node, mib) in nodes.repeat(3) {
            let own = (NodeId(node), mib.map(|mib| alone(mib << 20)));
            if let Some(Command::Capacity { gone, .. }) = all.announcement(own, false, &members) {
                all.record(own, &gone, 0);
                count += 1;
            }
        }
        (count, all.of_data().map(|capacity| capacity.bytes >> 20))
    }

    #[test]
    fn capacity_follows_the_smallest_member() {
        let all = &mut Capacities::default();
        for (nodes, wanted) in [
            (&[(1, None), (2, None)][..], (0, None)),
            (&[(1, Some(800)), (2, Some(500))], (2, Some(500))),
            (&[(1, Some(790)), (2, Some(490))], (0, Some(500))),
            (&[(1, Some(800)), (2, Some(400))], (1, Some(400))),
            (&[(1, Some(800)), (3, None)], (1, Some(800))),
            (&[(1, None), (3, None)], (1, None)),
        ] {
            assert_eq!(settle(all, nodes), wanted, "{nodes:?}");
        }
        let left = (NodeId(2), Some(alone(1)));
        assert!(all.announcement(left, false, &|| vec![NodeId(1)]).is_none());
    }
}
