//! Maps hash slots to nodes.
//!
//! The map has a row for each of the 16384 slots, and is rebuilt at each change. So a lookup takes one step, however
//! many groups there are. A row names the shortest route; a missing or stale row only costs one more hop.

use std::{collections::BTreeMap, ops::RangeInclusive};

use quorate_kvserver::HASH_SLOT_COUNT;
use quorate_protocol::{GroupId, NodeId};
use quorate_shardmaster::{Configuration, ShardId};

const ALL: RangeInclusive<u16> = 0..=HASH_SLOT_COUNT - 1;

/// Adjacent slots with the same route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotRange {
    /// The slots.
    pub slots: RangeInclusive<u16>,
    /// Their route.
    pub row: Row,
}

/// The route of a slot. Nodes are indexes: 0 is this node, followed by its peers in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Row {
    /// The node to ask.
    pub first: usize,
    /// Whether `first` is the leader. Otherwise it is a guess, and this node is an equally good
    /// choice.
    pub leads: bool,
    /// The other nodes that answer reads.
    pub replicas: Vec<usize>,
    /// Whether a group serves the slot.
    pub owned: bool,
    /// Whether that group can be reached.
    pub reachable: bool,
}

/// The routes of all 16384 hash slots, without gaps or overlaps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotMap {
    /// Each slot's index into `ranges`. It fits a `u16`, because there are no more ranges than
    /// slots.
    places: Box<[u16]>,
    ranges: Vec<SlotRange>,
}

impl Default for SlotMap {
    /// Routes all slots to this node.
    fn default() -> Self {
        let row = Row { owned: true, reachable: true, ..Row::default() };
        SlotMap::of([(ALL, row)])
    }
}

/// The input for building a map.
pub(crate) struct View<'a> {
    /// The nodes, this one first, and whether each answers.
    pub(crate) nodes: &'a [(NodeId, bool)],
    /// The groups of the shards. `None` in an unsharded store, where g1 serves everything on all nodes.
    pub(crate) configuration: Option<&'a Configuration>,
    /// The leaders that are known.
    pub(crate) leaders: &'a BTreeMap<GroupId, NodeId>,
}

impl View<'_> {
    fn place(&self, node: NodeId) -> Option<usize> {
        self.nodes.iter().position(|(known, _)| *known == node)
    }

    fn is_alive(&self, place: usize) -> bool {
        self.nodes.get(place).is_some_and(|(_, alive)| *alive)
    }

    /// The row of all slots of a group that has replicas on these nodes.
    fn row(&self, group: GroupId, nodes: impl Iterator<Item = usize>) -> Row {
        let nodes: Vec<usize> = nodes.collect();
        let alive = |place: &usize| self.is_alive(*place);
        let leader = self.leaders.get(&group).and_then(|leader| self.place(*leader));
        let leader = leader.filter(alive);
        let here = nodes.contains(&0);
        let guess = || nodes.iter().copied().find(alive).filter(|_| !here).unwrap_or(0);
        let first = leader.unwrap_or_else(guess);
        let replicas = nodes.iter().copied().filter(|place| *place != first).filter(alive);
        let replicas: Vec<usize> = replicas.collect();
        let up = nodes.iter().filter(|place| alive(place)).count();
        // A local replica must reach a majority itself. For a remote group one live node suffices,
        // because this node cannot see whether it has a majority.
        let needed = if here { nodes.len() / 2 + 1 } else { 1 };
        let reachable = up >= needed;
        Row { first, leads: leader.is_some(), replicas, owned: true, reachable }
    }
}

impl SlotMap {
    /// The map for the current view. An unassigned slot keeps its node from the `former` map.
    pub(crate) fn new(view: &View<'_>, former: &SlotMap) -> SlotMap {
        let Some(configuration) = view.configuration else {
            return SlotMap::of([(ALL, view.row(GroupId(1), 0..view.nodes.len()))]);
        };
        let rows = configuration.groups.iter().map(|(group, nodes)| {
            let places = nodes.iter().filter_map(|node| view.place(*node));
            (*group, view.row(*group, places))
        });
        let rows: BTreeMap<GroupId, Row> = rows.collect();
        let unserved = |slots: RangeInclusive<u16>| {
            let (start, end) = slots.into_inner();
            let stays = |SlotRange { slots, row }: &SlotRange| {
                let first = if view.is_alive(row.first) { row.first } else { 0 };
                (start.max(*slots.start())..=end.min(*slots.end()), Row { first, ..Row::default() })
            };
            let place = |slot: u16| usize::from(former.places[usize::from(slot)]);
            former.ranges[place(start)..=place(end)].iter().map(stays).collect::<Vec<_>>()
        };
        let shards = configuration.shards();
        if shards == 0 {
            return SlotMap::of(unserved(ALL));
        }
        SlotMap::of((0..shards).map(ShardId).flat_map(|shard| {
            let owner = configuration.owner(shard);
            match owner.and_then(|group| rows.get(&group)) {
                Some(row) => vec![(shard.slots(shards), row.clone())],
                None => unserved(shard.slots(shards)),
            }
        }))
    }

    /// Builds a map from ordered ranges that cover all slots.
    fn of(rows: impl IntoIterator<Item = (RangeInclusive<u16>, Row)>) -> SlotMap {
        let mut places: Vec<u16> = Vec::with_capacity(usize::from(HASH_SLOT_COUNT));
        let mut ranges: Vec<SlotRange> = Vec::new();
        for (slots, row) in rows {
            let end = usize::from(*slots.end()) + 1;
            match ranges.last_mut().filter(|range| range.row == row) {
                Some(range) => range.slots = *range.slots.start()..=*slots.end(),
                None => ranges.push(SlotRange { slots, row }),
            }
            // The cast is safe: there are no more ranges than slots.
            places.resize(end, (ranges.len() - 1) as u16);
        }
        assert_eq!(places.len(), usize::from(HASH_SLOT_COUNT), "GATEWAY-6: a row for each slot");
        SlotMap { places: places.into(), ranges }
    }

    /// Returns the route of a slot.
    ///
    /// # Panics
    /// If `slot` is not below [`HASH_SLOT_COUNT`].
    pub fn row(&self, slot: u16) -> &Row {
        &self.ranges[usize::from(self.places[usize::from(slot)])].row
    }

    /// All slots in order, merged into as few ranges as possible.
    pub fn ranges(&self) -> &[SlotRange] {
        &self.ranges
    }

    /// All slots in order. Adjacent ranges are merged if `of` returns the same key.
    pub(crate) fn runs<'a, K: PartialEq>(
        &'a self,
        of: impl Fn(&'a Row) -> K,
    ) -> Vec<(RangeInclusive<u16>, K)> {
        let mut runs: Vec<(RangeInclusive<u16>, K)> = Vec::new();
        for SlotRange { slots, row } in &self.ranges {
            let key = of(row);
            match runs.last_mut().filter(|(_, last)| *last == key) {
                Some((run, _)) => *run = *run.start()..=*slots.end(),
                None => runs.push((slots.clone(), key)),
            }
        }
        runs
    }

    /// Counts the slots whose row matches the predicate.
    pub(crate) fn count(&self, is: impl Fn(&Row) -> bool) -> u16 {
        let ranges = self.ranges.iter().filter(|range| is(&range.row));
        // The sum is at most 16384.
        ranges.map(|range| range.slots.len() as u16).sum()
    }
}
