//! The cluster's nodes, groups and leaders, as this node knows them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_kvserver::{HashSlot, Op};
use quorate_protocol::{GroupId, NodeId, ShardingStage, families::Families};
use quorate_shardmaster::{Configuration, ShardId};

use crate::slots::{Row, SlotMap, View};

/// How long other nodes may still name a former leader, in microseconds. Nodes refresh the leaders
/// every second.
const HANDOVER_US: u64 = 2_000_000;

/// How long the first link to a peer may take, in microseconds. A node dials at least once a second.
const FIRST_LINK_US: u64 = 2_000_000;

/// A node as clients see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Its number.
    pub node: NodeId,
    /// A unique, permanent id of 40 lower-case hexadecimal digits.
    pub id: String,
    /// Its host for clients. Empty means the host that the client connected to.
    pub host: String,
    /// Its Redis port.
    pub port: u16,
    /// Its port for other nodes.
    pub peer_port: u16,
    /// Whether the node is reachable.
    pub alive: bool,
}

/// Says which node serves which hash slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// This node.
    own: Member,
    /// The other nodes.
    peers: Vec<Member>,
    /// All configured groups with their nodes. Empty if the store is not sharded.
    groups: BTreeMap<GroupId, Vec<NodeId>>,
    /// The most advanced sharding stage that this node knows the store to have reached.
    sharding: ShardingStage,
    /// The latest shard configuration. Empty until the first one arrives.
    configuration: Arc<Configuration>,
    pub(crate) families: Arc<Families>,
    /// A random number that names the running gateway.
    pub(crate) life: Option<u64>,
    pub(crate) zone: Option<String>,
    /// The known leaders of the groups with a local replica.
    leaders: BTreeMap<GroupId, NodeId>,
    /// The node that has last claimed to lead each group.
    claims: BTreeMap<GroupId, NodeId>,
    /// The hash slot ranges that this node led recently, each with the last time that it led them.
    led: BTreeMap<(u16, u16), u64>,
    /// The peers that have never had a link, each with the deadline for its first link.
    unlinked: BTreeMap<NodeId, u64>,
    /// The master reported to Sentinel clients.
    master: NodeId,
    /// The node for each hash slot. [`Topology::remap`] derives it from the other fields.
    map: SlotMap,
}

impl Topology {
    /// Creates the view of an unsharded cluster. Its map is not built until the first change.
    pub fn new(own: Member, peers: Vec<Member>) -> Topology {
        Topology { own, peers, ..Topology::default() }
    }

    /// Sets the zone that clients are told.
    pub fn set_zone(&mut self, zone: Option<String>) {
        self.zone = zone;
    }

    /// Sets the configured groups.
    pub fn on_groups(&mut self, groups: BTreeMap<GroupId, Vec<NodeId>>) {
        self.sharding = self.sharding.max(ShardingStage::of_settings(!groups.is_empty()));
        self.groups = groups;
        self.remap();
    }

    /// Notes that the store has shards, although no group is configured.
    pub fn on_sharded(&mut self) {
        self.sharding = ShardingStage::Placed;
        self.remap();
    }

    /// Sets the leaders of the local groups. An unreachable leader is ignored as stale.
    pub fn on_leaders(&mut self, mut leaders: BTreeMap<GroupId, NodeId>) {
        leaders.retain(|_, leader| self.is_alive(*leader));
        if leaders != self.leaders {
            self.leaders = leaders;
            self.remap();
        }
    }

    /// Notes the hash slots that this node leads. Call it before a change that may give them to another node.
    pub(super) fn note_led(&mut self, now_us: u64) {
        self.led.retain(|_, at_us| now_us < *at_us + HANDOVER_US);
        // Only a sharded store hands slots over while all its nodes run.
        if self.is_sharded() {
            let own = self.map.ranges().iter().filter(|one| one.row.first == 0 && one.row.leads);
            self.led.extend(own.map(|one| ((*one.slots.start(), *one.slots.end()), now_us)));
        }
    }

    /// Whether other nodes may still believe that this node leads a hash slot.
    pub(crate) fn has_just_led(&self, slot: u16, now_us: u64) -> bool {
        let is_recent = |at_us: u64| now_us < at_us + HANDOVER_US;
        self.led.iter().any(|((first, last), at)| (first..=last).contains(&&slot) && is_recent(*at))
    }

    /// Notes that a peer leads these groups.
    pub(crate) fn on_leading(&mut self, node: NodeId, groups: &[GroupId]) {
        let is_news = |group: &&GroupId| self.claims.insert(**group, node) != Some(node);
        if groups.iter().filter(is_news).count() > 0 {
            self.remap();
        }
    }

    /// The groups that this node leads and that some peer does not host.
    pub(crate) fn groups_to_claim(&self) -> Vec<GroupId> {
        let is_lacked =
            |nodes: &Vec<NodeId>| self.peers.iter().any(|one| !nodes.contains(&one.node));
        let groups = self.configuration.groups.iter();
        groups
            .filter(|(group, nodes)| {
                self.leader(**group) == Some(self.own.node) && is_lacked(nodes)
            })
            .map(|(group, _)| *group)
            .collect()
    }

    /// Marks a peer as up or down. A peer that is down no longer counts as a leader, since another
    /// node may lead when it returns.
    pub fn on_peer(&mut self, node: NodeId, up: bool) {
        self.unlinked.retain(|peer, _| !up || *peer != node);
        if let Some(member) = self.peers.iter_mut().find(|member| member.node == node)
            && std::mem::replace(&mut member.alive, up) != up
        {
            self.leaders.retain(|_, leader| up || *leader != node);
            self.claims.retain(|_, leader| up || *leader != node);
            self.remap();
        }
    }

    /// Sets the peers, and this node as they see it.
    pub fn on_members(&mut self, own: Member, peers: Vec<Member>) {
        if (&self.own, &self.peers) != (&own, &peers) {
            (self.own, self.peers) = (own, peers);
            self.remap();
        }
    }

    /// Starts the deadline for the first link to each of these peers that is down.
    pub(crate) fn expect_links<'a>(
        &mut self,
        peers: impl IntoIterator<Item = &'a Member>,
        now_us: u64,
    ) {
        self.unlinked.retain(|_, until_us| now_us < *until_us);
        let down = peers.into_iter().filter(|peer| !peer.alive);
        self.unlinked.extend(down.map(|peer| (peer.node, now_us + FIRST_LINK_US)));
    }

    /// Whether the group of a hash slot would have a majority if its new nodes counted as
    /// reachable. A node is new if it is unknown here, or if its first link is still expected. At
    /// least one peer must be reachable.
    pub(super) fn awaits_links(&self, slot: u16, now_us: u64) -> bool {
        let is_new = |node: NodeId| {
            self.unlinked.get(&node).is_some_and(|until_us| now_us < *until_us)
                || self.members().all(|member| member.node != node)
        };
        let group = self.group_of(HashSlot::numbered(slot));
        let nodes: Vec<NodeId> = match group.and_then(|one| self.configuration.groups.get(&one)) {
            Some(nodes) => nodes.clone(),
            None => self.members().map(|member| member.node).collect(),
        };
        let expected = nodes.iter().filter(|node| self.is_alive(**node) || is_new(**node));
        self.peers.iter().any(|peer| peer.alive) && expected.count() > nodes.len() / 2
    }

    /// Adopts a configuration, unless it is older than the current one.
    pub fn on_configured(&mut self, configuration: Arc<Configuration>) {
        let older = configuration.number < self.configuration.number;
        if !older && configuration != self.configuration {
            self.claims.retain(|group, _| configuration.groups.contains_key(group));
            self.sharding =
                self.sharding.max(ShardingStage::of_configuration(configuration.number));
            self.configuration = configuration;
            self.remap();
        }
    }

    /// Rebuilds the slot map.
    pub fn remap(&mut self) {
        self.own.alive = true;
        let nodes: Vec<(NodeId, bool)> = self.members().map(|m| (m.node, m.alive)).collect();
        let configuration = self.is_sharded().then_some(&*self.configuration);
        let is_credible = |(group, node): &(GroupId, NodeId)| {
            self.is_elsewhere(*group) && self.configuration.groups[group].contains(node)
        };
        let mut leaders = self.leaders.clone();
        leaders.extend(self.claims.clone().into_iter().filter(is_credible));
        let view = View { nodes: &nodes, configuration, leaders: &leaders };
        self.map = SlotMap::new(&view, &self.map);
        // Until the new leader is known, the last one is a good guess, unless it is gone.
        let row = self.map.row(0);
        if row.leads || !self.is_alive(self.master) {
            self.master = self.member(row.first).node;
        }
    }

    /// This node.
    pub fn own(&self) -> &Member {
        &self.own
    }

    /// The other nodes.
    pub fn peers(&self) -> &[Member] {
        &self.peers
    }

    /// All configured groups with their nodes.
    pub fn groups(&self) -> &BTreeMap<GroupId, Vec<NodeId>> {
        &self.groups
    }

    /// The latest shard configuration.
    pub fn configuration(&self) -> &Configuration {
        &self.configuration
    }

    /// The node for each hash slot.
    pub fn map(&self) -> &SlotMap {
        &self.map
    }

    /// The leader of a local group, if it is known.
    pub fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.leaders.get(&group).copied()
    }

    /// All nodes, this one first. [`crate::Row`] refers to nodes by their index in this order.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        std::iter::once(&self.own).chain(&self.peers)
    }

    /// The node at this index.
    pub(crate) fn member(&self, place: usize) -> &Member {
        place.checked_sub(1).and_then(|peer| self.peers.get(peer)).unwrap_or(&self.own)
    }

    /// Whether the store is sharded.
    pub fn is_sharded(&self) -> bool {
        self.sharding.is_sharded()
    }

    /// The master reported to Sentinel clients: the leader of the first hash slot. Any node would
    /// work, but all nodes must report the same one.
    pub(crate) fn master(&self) -> &Member {
        self.members().find(|member| member.node == self.master).unwrap_or(&self.own)
    }

    /// Whether every group that an operation needs is reachable. Unassigned slots are left to the
    /// clerk.
    pub fn reaches(&self, op: &Op) -> bool {
        self.reaches_or(op, |_| false)
    }

    /// Like [`Self::reaches`], but ignores the hash slots for which `is_excused` returns `true`.
    pub(super) fn reaches_or(&self, op: &Op, is_excused: impl Fn(u16) -> bool) -> bool {
        if let [only] = self.map.ranges()
            && only.row.reachable
        {
            return true;
        }
        let reaches = |slot: u16| self.may_answer(slot) || is_excused(slot);
        if let Some(key) = op.key() {
            return reaches(HashSlot::among(&self.families, key).number());
        }
        let reaches_all = |(first, last): (u16, u16)| {
            let asked = |range: &crate::SlotRange| {
                *range.slots.start() <= last && first <= *range.slots.end()
            };
            let ranges = self.map.ranges().iter().filter(|range| asked(range));
            ranges.map(|range| first.max(*range.slots.start())).all(reaches)
        };
        op.slots().all(reaches_all)
            && op.keys().all(|key| reaches(HashSlot::among(&self.families, key).number()))
    }

    /// In a sharded store, the number of hash slots whose group has no majority among the reachable
    /// nodes.
    pub(crate) fn slots_without_majority(&self) -> u16 {
        let Configuration { groups, .. } = &*self.configuration;
        let lacks = |nodes: &Vec<NodeId>| {
            nodes.iter().filter(|node| self.is_alive(**node)).count() <= nodes.len() / 2
        };
        let lacking = groups.iter().filter(|(_, nodes)| lacks(nodes));
        let shards = lacking.flat_map(|(group, _)| self.configuration.shards_of(*group));
        shards.map(|shard| shard.slots(self.configuration.shards()).len() as u16).sum()
    }

    /// Whether a query at this hash slot may get an answer. An unassigned slot is left to the clerk.
    pub(crate) fn may_answer(&self, slot: u16) -> bool {
        let row = self.map.row(slot);
        row.reachable || !row.owned
    }

    /// The first hash slot at which a query may get an answer.
    pub(crate) fn first_answering(&self) -> Option<u16> {
        let mut slots = self.map.ranges().iter().map(|range| *range.slots.start());
        slots.find(|slot| self.may_answer(*slot))
    }

    /// Returns a hash slot for each of about `count` shards, and at least one of each reachable group. Successive `round`s
    /// go through all shards.
    pub(crate) fn sample_shards(&self, count: usize, round: u64) -> Vec<u16> {
        // A prime, so that no regular assignment of shards hides some of them.
        const STRIDE: u64 = 2_654_435_761;
        let shards = self.configuration.shards();
        let mut by_group: BTreeMap<Option<GroupId>, Vec<u16>> = BTreeMap::new();
        for shard in (0..shards).map(ShardId) {
            let slot = *shard.slots(shards).start();
            if self.may_answer(slot) {
                by_group.entry(self.configuration.owner(shard)).or_default().push(slot);
            }
        }
        let each = count.div_ceil(by_group.len().max(1)) as u64;
        let sample = |slots: Vec<u16>| {
            let len = slots.len() as u64;
            (0..each.min(len))
                .map(move |i| slots[((round * each + i) % len * STRIDE % len) as usize])
        };
        by_group.into_values().flat_map(sample).collect()
    }

    /// The number of reachable peers that share a group with this node.
    pub(crate) fn connected_replicas(&self) -> u64 {
        let rows = self.map.ranges().iter().map(|range| &range.row).filter(|row| row.owned);
        let nodes = |row: &Row| -> BTreeSet<usize> {
            row.replicas.iter().copied().chain([row.first]).collect()
        };
        let shared = rows.map(nodes).filter(|nodes| nodes.contains(&0)).flatten();
        let others: BTreeSet<usize> = shared.filter(|place| *place != 0).collect();
        others.into_iter().filter(|place| self.member(*place).alive).count() as u64
    }

    /// The minimum number of other nodes that hold an acknowledged write, for any key: a majority
    /// minus one.
    pub(crate) fn copies_elsewhere(&self) -> u64 {
        let nodes = 1 + self.peers.len();
        let smallest = self.configuration.groups.values().map(Vec::len).min();
        (smallest.unwrap_or(nodes) / 2) as u64
    }

    /// The group that serves a hash slot, as far as is known.
    pub(super) fn group_of(&self, slot: HashSlot) -> Option<GroupId> {
        match self.configuration.shards() {
            _ if !self.is_sharded() => Some(GroupId(1)),
            0 => None,
            shards => self.configuration.owner(ShardId::of_slot(slot.number(), shards)),
        }
    }

    /// Whether the group is in the configuration but has no replica on this node.
    pub(crate) fn is_elsewhere(&self, group: GroupId) -> bool {
        self.configuration.groups.get(&group).is_some_and(|nodes| !nodes.contains(&self.own.node))
    }

    /// Whether some group has no replica on this node.
    pub(crate) fn has_groups_elsewhere(&self) -> bool {
        self.configuration.groups.keys().any(|group| self.is_elsewhere(*group))
    }

    /// The node that relays the changes of a group on `nodes` to the node `to`, if that one has no replica.
    pub(crate) fn relay(&self, nodes: &[NodeId], to: NodeId) -> Option<NodeId> {
        nodes.iter().copied().find(|node| self.is_alive(*node)).filter(|_| !nodes.contains(&to))
    }

    /// The nodes that relay changes to this one.
    pub(crate) fn relays(&self) -> impl Iterator<Item = NodeId> {
        self.configuration.groups.values().filter_map(|nodes| self.relay(nodes, self.own.node))
    }

    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        node == self.own.node || self.peers.iter().any(|peer| peer.node == node && peer.alive)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_replica_count_of_a_write_is_a_majority_minus_one() {
        for (nodes, elsewhere) in [(1, 0), (2, 1), (3, 1), (4, 2), (5, 2), (7, 3)] {
            let node =
                Topology { peers: vec![Member::default(); nodes - 1], ..Topology::default() };
            assert_eq!(node.copies_elsewhere(), elsewhere, "{nodes} nodes");
        }
    }

    #[test]
    fn samples_have_each_reachable_group_and_go_through_all_its_shards() {
        let member = |node| Member { node: NodeId(node), alive: node != 3, ..Member::default() };
        let mut topology = Topology::new(member(1), [2, 3].map(member).into());
        let groups = [1, 2, 3].map(|group| (GroupId(group), vec![NodeId(group)])).into();
        let mut owners = vec![GroupId(1); 1022];
        owners.extend([GroupId(2), GroupId(3)]);
        topology.on_configured(Arc::new(Configuration { number: 1, owners, groups, splits: 0 }));
        let samples = Vec::from_iter((0..32).map(|round| topology.sample_shards(64, round)));
        assert!(samples.iter().all(|slots| slots.len() <= 64 && slots.contains(&(1022 * 16))));
        let all = BTreeSet::from_iter(samples.concat());
        assert_eq!(all, (0..1023).map(|shard| shard * 16).collect());
    }

    #[test]
    fn remote_group_with_one_live_node_of_three_lacks_a_majority() {
        let member = |node| Member { node: NodeId(node), alive: true, ..Member::default() };
        let mut topology = Topology::new(member(1), [2, 3, 4].map(member).into());
        let groups = [(1, [1, 2, 4]), (2, [2, 3, 4])];
        let groups = groups.map(|(group, nodes)| (GroupId(group), nodes.map(NodeId).into())).into();
        let owners = vec![GroupId(1), GroupId(2)];
        topology.on_configured(Arc::new(Configuration { number: 1, owners, groups, splits: 0 }));
        topology.on_peer(NodeId(3), false);
        assert_eq!(topology.slots_without_majority(), 0);
        topology.on_peer(NodeId(4), false);
        assert_eq!(topology.slots_without_majority(), 8192);
    }
}
