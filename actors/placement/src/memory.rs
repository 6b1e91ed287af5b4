//! Accounts for each node's memory: how much its groups may use, and which moves fit.
//!
//! A shard counts against its destination nodes from the start of its move, which reserves the
//! space. It counts only once on a node that hosts both groups. No node is therefore charged for
//! more than the whole store, and adding a node never reduces capacity.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::{GroupId, NodeId};

use crate::{disks::Disks, messages::MemoryReport, overview::Overview};

/// The amount of memory that clients may fill between two idle surveys.
const TIGHT_BYTES: u64 = 256 * 1024 * 1024;
/// A group gets an update when its neighbours' memory use has changed by more than its free memory
/// divided by this number.
const ROOM_PARTS: u64 = 8;

#[derive(Clone, Debug, Default)]
struct Shard {
    bytes: u64,
    /// Whether its group can evict a key.
    can_evict: bool,
    /// The groups that hold or are receiving the shard, and their nodes.
    groups: BTreeSet<GroupId>,
    nodes: BTreeSet<NodeId>,
}

/// The shards on each node, as the reports show them. Without a limit, it knows only the disks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Memory {
    /// The limit of each node; 0 means unlimited.
    pub(crate) limit: u64,
    /// Whether moves may evict keys (PLACEMENT-7).
    may_evict: bool,
    shards: Vec<Shard>,
    hosts: BTreeMap<GroupId, Vec<NodeId>>,
    used: BTreeMap<NodeId, u64>,
    pub(crate) disks: Disks,
}

fn sum(bytes: impl IntoIterator<Item = u64>) -> u64 {
    bytes.into_iter().fold(0, u64::saturating_add)
}

impl Memory {
    pub(crate) fn of(view: Overview<'_>) -> Memory {
        let reported = |group: &GroupId| {
            Some((*group, view.furthest(*group)?.shards.as_ref()?.memory.as_ref()?))
        };
        let reports: Vec<(GroupId, &MemoryReport)> =
            view.plan.groups.keys().filter_map(reported).collect();
        // A group without shards may have an older limit.
        let holders = || reports.iter().map(|(_, one)| one).filter(|one| !one.shards.is_empty());
        let (limit, disks) = (holders().map(|one| one.limit).max().unwrap_or(0), Disks::of(view));
        if limit == 0 {
            return Memory { disks, ..Memory::default() };
        }
        let has_lost_node = view.plan.leaving.iter().any(|node| !view.is_live(*node));
        let hosts = view.plan.groups.iter().map(|(group, at)| (*group, at.hosts().collect()));
        let mut memory = Memory {
            limit,
            may_evict: has_lost_node && holders().all(|one| one.is_cache),
            shards: vec![Shard::default(); view.configuration.owners.len()],
            hosts: hosts.collect(),
            used: BTreeMap::new(),
            disks: Disks::default(),
        };
        let mut holdings: Vec<(usize, GroupId)> =
            view.configuration.owners.iter().copied().enumerate().collect();
        for (group, report) in &reports {
            for (shard, bytes) in &report.shards {
                let Some(known) = memory.shards.get_mut(usize::from(shard.0)) else { continue };
                known.bytes = known.bytes.max(*bytes);
                known.can_evict |= report.can_evict;
                holdings.push((shard.0.into(), *group));
            }
        }
        holdings.into_iter().for_each(|(shard, group)| memory.reserve(shard, group));
        Memory { disks, ..memory }
    }

    /// The bytes of the whole store.
    pub(crate) fn total(&self) -> u64 {
        sum(self.shards.iter().map(|shard| shard.bytes))
    }

    /// Whether a node may fill up before the next idle survey.
    pub(crate) fn is_tight(&self) -> bool {
        let is_near = |used: &u64| used.saturating_add(TIGHT_BYTES) > self.limit;
        self.limit > 0 && self.hosts.len() > 1 && self.used.values().any(is_near)
    }

    /// Whether a shard may not fit somewhere.
    pub(crate) fn may_refuse(&self) -> bool {
        self.limit > 0 || self.disks.are_tight()
    }

    /// Whether the nodes are more than half full on average, or their disks are full.
    pub(crate) fn is_crowded(&self) -> bool {
        self.disks.refuse_writes()
            || sum(self.used.values().copied()) / self.used.len().max(1) as u64 > self.limit / 2
    }

    /// Keeps a tenth of each node free. A move that only gains speed must leave room for the clients' writes.
    pub(crate) fn with_reserve(&self) -> Memory {
        Memory { limit: self.limit - self.limit / 10, may_evict: false, ..self.clone() }
    }

    fn hosts(&self, group: GroupId) -> impl Iterator<Item = NodeId> {
        self.hosts.get(&group).into_iter().flatten().copied()
    }

    fn has_room(&self, node: NodeId, bytes: u64) -> bool {
        let used = self.used.get(&node).copied().unwrap_or_default();
        // An empty node accepts any size, because the write that fills a node may exceed the limit,
        // and so may a single key.
        bytes == 0 || used == 0 || self.may_evict || used.saturating_add(bytes) <= self.limit
    }

    /// Whether a shard fits on the nodes of a group.
    pub(crate) fn admits_shard(&self, shard: usize, group: GroupId) -> bool {
        self.disks.admit(shard, group)
            && self.shards.get(shard).is_none_or(|Shard { bytes, nodes, .. }| {
                self.hosts(group).all(|node| nodes.contains(&node) || self.has_room(node, *bytes))
            })
    }

    /// Whether a replica of a group fits on a node.
    pub(crate) fn admits_replica(&self, group: GroupId, node: NodeId) -> bool {
        let is_new = |shard: &&Shard| shard.groups.contains(&group) && !shard.nodes.contains(&node);
        !self.disks.is_full(node)
            && self.has_room(node, sum(self.shards.iter().filter(is_new).map(|shard| shard.bytes)))
    }

    /// Counts a shard on the nodes of a group.
    pub(crate) fn reserve(&mut self, shard: usize, group: GroupId) {
        self.disks.reserve(shard, group);
        let Some(shard) = self.shards.get_mut(shard) else { return };
        shard.groups.insert(group);
        for node in self.hosts.get(&group).into_iter().flatten() {
            if shard.nodes.insert(*node) {
                let used = self.used.entry(*node).or_default();
                *used = used.saturating_add(shard.bytes);
            }
        }
    }

    /// Returns an update on the memory use of a group's neighbours, if one is due. `own` is the
    /// group's latest report. `may_repeat` means that the neighbours have had time to evict their
    /// share.
    pub(crate) fn news_for(
        &self,
        group: GroupId,
        own: &MemoryReport,
        may_repeat: bool,
    ) -> Option<(u64, u64)> {
        let here: BTreeSet<usize> = own.shards.iter().map(|(shard, _)| shard.0.into()).collect();
        let others = self.shards.iter().enumerate().filter(|(number, _)| !here.contains(number));
        let on_fullest = |counts: fn(&Shard) -> bool| {
            let on = |node: NodeId| {
                let there = others.clone().filter(|(_, one)| one.nodes.contains(&node));
                sum(there.filter(|(_, one)| counts(one)).map(|(_, one)| one.bytes))
            };
            self.hosts(group).map(on).max().unwrap_or_default()
        };
        let now = match own.limit {
            0 => (0, 0),
            // The neighbours' reports may predate a change of the eviction policy.
            _ if own.is_cache => (on_fullest(|_| true), 0),
            _ => (on_fullest(|_| true), on_fullest(|shard| !shard.can_evict)),
        };
        let Some(known) = own.neighbours else { return Some(now) };
        let own_bytes = sum(own.shards.iter().map(|(_, bytes)| *bytes));
        let room = own.limit.checked_sub(own_bytes.saturating_add(now.0.max(known.0)));
        let change = now.0.abs_diff(known.0).max(now.1.abs_diff(known.1));
        let is_news = match room {
            Some(room) => change > room / ROOM_PARTS,
            // Each update above the limit makes the group evict its share of the excess. Repeating
            // it too early would make the group evict its neighbours' share too.
            None => change > 0 || own.can_evict && may_repeat,
        };
        is_news.then_some(now)
    }
}
