//! Accounts for each node's free disk space: which moves fit.

use std::collections::BTreeMap;

use quorate_protocol::{GroupId, NodeId};

use crate::{messages::Resources, overview::Overview};

/// A full disk is only sure to have room for moves of this part of its data: half of what it keeps for a rewrite.
const MOVED_PART: u64 = 16;

/// The disks as the reports show them, less the moves that are planned.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disks {
    nodes: BTreeMap<NodeId, Resources>,
    hosts: BTreeMap<GroupId, Vec<NodeId>>,
    /// The group and the bytes of each shard.
    shards: Vec<(GroupId, u64)>,
}

/// The room that a node needs for a shard. If it has the shard in another group, it then has to rewrite that group's files.
fn charge(bytes: u64, has_shard: bool) -> u64 {
    bytes.saturating_add(if has_shard { bytes / 2 } else { 0 })
}

impl Disks {
    pub(crate) fn of(view: Overview<'_>) -> Disks {
        let nodes = view.nodes.keys().filter_map(|node| Some((*node, view.resources(*node)?)));
        let hosts = view.plan.groups.iter().map(|(group, at)| (*group, at.hosts().collect()));
        let sizes = view.sizes().into_iter().map(|size| size.total);
        let shards = view.configuration.owners.iter().copied().zip(sizes).collect();
        Disks { nodes: nodes.collect(), hosts: hosts.collect(), shards }
    }

    pub(crate) fn is_full(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|disk| disk.is_full)
    }

    /// Whether a majority of some group's disks is full.
    pub(crate) fn refuse_writes(&self) -> bool {
        let full = |nodes: &[NodeId]| nodes.iter().filter(|node| self.is_full(**node)).count();
        self.hosts.values().any(|nodes| 2 * full(nodes) > nodes.len())
    }

    /// Whether some node is full, or has less room than `wanted` makes of the store's bytes.
    fn lack(&self, wanted: fn(u64) -> u64) -> bool {
        let bytes = self.shards.iter().fold(0, |sum: u64, (_, bytes)| sum.saturating_add(*bytes));
        self.nodes.values().any(|disk| disk.is_full || disk.room_bytes < wanted(bytes))
    }

    /// Whether some node has no room for a second copy of the store.
    pub(crate) fn are_tight(&self) -> bool {
        self.lack(|bytes| charge(bytes, true))
    }

    /// Whether making room is more urgent than any other move.
    pub(crate) fn are_nearly_full(&self) -> bool {
        self.lack(|bytes| bytes / 4)
    }

    /// The bytes of a group's shards.
    pub(crate) fn bytes_of(&self, group: GroupId) -> u64 {
        let own = self.shards.iter().filter(|(owner, _)| *owner == group);
        own.fold(0, |sum, (_, bytes)| sum.saturating_add(*bytes))
    }

    /// Whether a replica fits on a node with ease. Its files may change while they are copied.
    pub(crate) fn have_room_for(&self, group: GroupId, node: NodeId) -> bool {
        self.nodes.get(&node).is_none_or(|disk| self.bytes_of(group) <= disk.room_bytes / 2)
    }

    /// Each node of a group, with what it needs for a shard, and whether it has that shard.
    fn needs(&self, shard: usize, group: GroupId) -> Vec<(NodeId, u64, bool)> {
        let Some((owner, bytes)) = self.shards.get(shard) else { return vec![] };
        let need = |node: &NodeId| {
            let has_shard = self.hosts.get(owner).is_some_and(|nodes| nodes.contains(node));
            (*node, charge(*bytes, has_shard), has_shard)
        };
        self.hosts.get(&group).into_iter().flatten().map(need).collect()
    }

    /// Whether a shard fits on the nodes of a group. A full disk takes only a shard that it then frees elsewhere.
    pub(crate) fn admit(&self, shard: usize, group: GroupId) -> bool {
        self.needs(shard, group).into_iter().all(|(node, bytes, has_shard)| {
            let fits = |disk: &Resources| bytes <= disk.room_bytes && (has_shard || !disk.is_full);
            self.nodes.get(&node).is_none_or(fits)
        })
    }

    /// Whether a shard may find no room on the full disks of its nodes, even after all other moves have ended.
    pub(crate) fn is_too_large(&self, shard: usize) -> bool {
        let Some((owner, bytes)) = self.shards.get(shard) else { return false };
        let bytes_on = |node: &NodeId| {
            let groups = self.hosts.iter().filter(|(_, nodes)| nodes.contains(node));
            groups.fold(0, |sum: u64, (group, _)| sum.saturating_add(self.bytes_of(*group)))
        };
        let mut full = self.hosts.get(owner).into_iter().flatten().filter(|it| self.is_full(**it));
        full.any(|node| charge(*bytes, true) > bytes_on(node) / MOVED_PART)
    }

    /// Counts a shard on the nodes of a group.
    pub(crate) fn reserve(&mut self, shard: usize, group: GroupId) {
        for (node, bytes, _) in self.needs(shard, group) {
            self.nodes
                .entry(node)
                .and_modify(|it| it.room_bytes = it.room_bytes.saturating_sub(bytes));
        }
    }
}
