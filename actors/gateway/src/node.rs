//! The node state that commands need. The actor keeps it current.

mod access;
mod gauges;
mod replicas;
mod topology;

use std::{collections::BTreeSet, sync::Arc};

use quorate_kvserver::{HashSlot, Op};
use quorate_protocol::{GroupId, NodeId};
use quorate_shardmaster::Configuration;

pub use self::{
    access::{AccessControl, UsersCopy},
    gauges::{ClientGauges, Program, Usage},
    replicas::ReplicaSummary,
    topology::{Member, Topology},
};
use crate::channels::Census;
use crate::{Channels, ClusterStatus, CommandStats, Counters, Pause, Rates, Scripts, Settings};
use quorate_kvserver::Owner;

/// The Redis version reported to clients, which use it to choose their commands.
pub(crate) const REDIS_VERSION: &str = "8.8.0";

/// How to handle a key whose leader is another node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Redirect {
    /// Forward the operation. Any node serves any key, and a command may span hash slots.
    #[default]
    Never,
    /// Reply with MOVED, as Redis Cluster does, unless the keys of a command span hash slots.
    Always,
}

/// The node's current state and its view of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeInfo {
    /// The nodes, groups and leaders.
    pub topology: Topology,
    /// The local replicas.
    pub replicas: ReplicaSummary,
    /// The users.
    pub access: AccessControl,
    /// The running program.
    pub program: Program,
    /// Measurements of its clients.
    pub gauges: ClientGauges,
    /// Its clients' subscriptions.
    pub channels: Channels,
    /// Microseconds since 1970, by the actor's monotonic clock.
    pub now_us: u64,
    /// Microseconds since 1970, by the wall clock on which most nodes agree.
    pub clock_us: u64,
    /// The same by this node's wall clock, which also counts a suspension at once.
    pub own_clock_us: u64,
    /// Seconds since the node started.
    pub uptime_s: u64,
    /// Whether clients are redirected to the leader.
    pub redirect: Redirect,
    /// Maximum number of connected clients.
    pub clients_max: u64,
    /// The clients in MONITOR mode.
    pub monitors: BTreeSet<u64>,
    /// The other machines whose clients have used plaintext. `None` if they cannot, or if the network is private.
    pub plaintext_clients: Option<BTreeSet<std::net::IpAddr>>,
    /// The process's resource usage.
    pub usage: Usage,
    /// Throughput per second.
    pub rates: Rates,
    /// Counters since the node started, or since CONFIG RESETSTAT.
    pub counters: Counters,
    /// How often each command was called, and how long it took.
    pub commands: CommandStats,
    /// The script cache.
    pub scripts: Scripts,
    /// The settings from CONFIG SET.
    pub settings: Settings,
    /// The active CLIENT PAUSE, if any.
    pub pause: Option<Pause>,
}

impl NodeInfo {
    /// Updates the status of the local replicas. An unreachable leader is ignored as stale.
    pub fn on_status(&mut self, status: &ClusterStatus) {
        let mut status = status.clone();
        status.groups.remove(&GroupId(0));
        self.replicas.on_status(&status, self.now_us);
        let leaders = status.groups.iter().filter_map(|(id, group)| Some((*id, group.leader?)));
        self.topology.note_led(self.now_us);
        self.topology.on_leaders(leaders.collect());
    }

    /// See [`Topology::on_peer`].
    pub fn on_peer(&mut self, node: NodeId, up: bool) {
        self.topology.on_peer(node, up);
    }

    /// See [`Topology::on_members`].
    pub fn on_members(&mut self, own: Member, peers: Vec<Member>) {
        let known: BTreeSet<NodeId> = self.members().map(|member| member.node).collect();
        let new = peers.iter().filter(|peer| !known.contains(&peer.node));
        self.topology.expect_links(new, self.now_us);
        self.topology.on_members(own, peers);
    }

    /// See [`Topology::on_configured`].
    pub fn on_configured(&mut self, configuration: Arc<Configuration>) {
        self.topology.note_led(self.now_us);
        self.topology.on_configured(configuration);
    }

    /// See [`Topology::remap`].
    pub fn remap(&mut self) {
        self.topology.remap();
    }

    /// See [`Topology::members`].
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.topology.members()
    }

    /// See [`Topology::is_sharded`].
    pub fn is_sharded(&self) -> bool {
        self.topology.is_sharded()
    }

    /// Whether all keys are in one shard, so that any commands may share an operation.
    pub(crate) fn has_one_shard(&self) -> bool {
        self.shards().is_none_or(|shards| shards == 1)
    }

    /// Like [`Topology::reaches`], but a new peer counts as reachable while its first link is still
    /// expected.
    pub fn reaches(&self, op: &Op) -> bool {
        self.topology.reaches_or(op, |slot| self.topology.awaits_links(slot, self.now_us))
    }

    /// The group that has all keys of an operation, if there is one.
    pub(crate) fn only_group(&self, op: &Op) -> Option<GroupId> {
        let slots = op.hash_slots_among(&self.topology.families);
        let mut groups = slots.map(|slot| self.group_of(slot));
        let first = groups.next()?;
        first.filter(|_| groups.all(|other| other == first))
    }

    /// This gateway's name in attachments, once it has started.
    pub(crate) fn owner(&self) -> Option<Owner> {
        Some(Owner { node: self.topology.own().node.0, life: self.topology.life? })
    }

    /// The subscribers that clients count. A node of Redis Cluster counts only its own.
    pub(crate) fn subscribers(&self) -> Census<'_> {
        self.channels.census(!self.redirects())
    }

    /// Whether a client of this node may get a keyspace event.
    pub(crate) fn hears_key_events(&self) -> bool {
        match self.access.users().event_classes() {
            Some(classes) => classes.sends_any() && self.channels.may_match_key_events(),
            None => self.channels.hear_key_events(),
        }
    }

    /// The seconds after which an idle connection is closed, or 0.
    pub(crate) fn idle_s_max(&self) -> u64 {
        self.settings.idle_s_max.max(self.access.users().idle_s_max())
    }

    /// The local groups that have no known leader.
    pub(crate) fn cut_off(&self) -> impl Iterator<Item = GroupId> {
        self.replicas.groups().filter(|group| self.topology.leader(*group).is_none())
    }

    /// Whether clients are redirected to the leader, as in Redis Cluster.
    pub(crate) fn redirects(&self) -> bool {
        self.redirect == Redirect::Always
    }

    /// The Redis server mode. Cluster clients route each key themselves and use only database 0.
    /// That is unnecessary when any node serves any key.
    pub(crate) fn mode(&self) -> &'static str {
        if self.redirects() { "cluster" } else { "standalone" }
    }

    /// Whether the machine lacks memory for an operation. Scripts are allowed, because they may
    /// free memory.
    pub(crate) fn lacks_memory_for(&self, op: &Op) -> bool {
        self.usage.is_memory_short && op.may_grow()
    }

    /// Whether a read may follow earlier writes through the log. With several shards, its keys must share a hash slot.
    pub(crate) fn orders(&self, read: &Op) -> bool {
        if read.keys().next().is_none() {
            // A search in the log would hold up its group until the index is built.
            return self.has_one_shard() && !read.calls().any(|call| call.is_search());
        }
        let mut slots = read.hash_slots();
        let Some(first) = slots.next().filter(|_| self.is_sharded()) else { return true };
        self.group_of(first).is_some() && (self.has_one_shard() || slots.all(|slot| slot == first))
    }

    /// The number of shards, or `None` if the store is unsharded. It is 0 until the configuration is known.
    pub(crate) fn shards(&self) -> Option<u16> {
        self.is_sharded().then(|| self.topology.configuration().shards())
    }

    /// The group that owns a hash slot.
    pub(crate) fn group_of(&self, slot: HashSlot) -> Option<GroupId> {
        self.topology.group_of(slot)
    }

    /// Whether this node has a replica of the group.
    pub(crate) fn has_replica(&self, group: GroupId) -> bool {
        self.replicas.groups().any(|own| own == group)
    }

    /// The groups whose local replica runs and has a leader.
    pub(crate) fn followed(&self) -> impl Iterator<Item = GroupId> {
        self.replicas
            .groups()
            .filter(|group| !self.replicas.hang() && self.topology.leader(*group).is_some())
    }

    /// Whether an operation waits, because of CLIENT PAUSE.
    pub(crate) fn pauses(&self, is_read: bool) -> bool {
        let pause = self.pause.filter(|pause| pause.until_us > self.now_us);
        pause.is_some_and(|pause| pause.is_for_all || !is_read)
    }
}

#[cfg(test)]
mod tests {
    use quorate_kvserver::RedisCall;

    use super::*;

    fn member(node: u32, alive: bool) -> Member {
        Member { node: NodeId(node), alive, ..Member::default() }
    }

    /// Node 4 knows only node 1, and hears that the only group is on these nodes.
    fn node_4_with_group(nodes: [u32; 3]) -> (NodeInfo, Op) {
        let topology = Topology::new(member(4, true), vec![member(1, true)]);
        let mut node = NodeInfo { topology, ..NodeInfo::default() };
        let groups = [(GroupId(2), nodes.map(NodeId).into())].into();
        let owners = vec![GroupId(2)];
        node.on_configured(Arc::new(Configuration { number: 1, owners, groups, splits: 0 }));
        (node, Op::Redis(RedisCall { slots: vec![(0, 0)], ..RedisCall::default() }))
    }

    #[test]
    fn new_peers_count_as_down_only_when_their_links_are_overdue() {
        let (mut node, op) = node_4_with_group([4, 5, 6]);
        node.on_members(member(4, true), vec![member(1, true), member(5, false), member(6, false)]);
        assert!(node.reaches(&op));
        node.now_us += 2_000_000;
        assert!(!node.reaches(&op));
    }

    #[test]
    fn new_peers_count_as_down_as_soon_as_their_links_break() {
        let (mut node, op) = node_4_with_group([4, 5, 6]);
        node.on_members(member(4, true), vec![member(1, true), member(5, false), member(6, false)]);
        for (peer, up) in [(5, true), (6, true), (5, false), (6, false)] {
            node.on_peer(NodeId(peer), up);
        }
        assert!(!node.reaches(&op));
    }

    #[test]
    fn gateway_assumes_that_a_group_on_unknown_nodes_is_reachable() {
        let (node, op) = node_4_with_group([5, 6, 7]);
        assert!(node.reaches(&op));
    }

    #[test]
    fn group_that_is_down_is_refused_while_another_group_has_new_nodes() {
        let peers = vec![member(1, true), member(2, false), member(3, false)];
        let topology = Topology::new(member(4, true), peers);
        let mut node = NodeInfo { topology, ..NodeInfo::default() };
        let on = |group: u32, nodes: [u32; 3]| (GroupId(group), nodes.map(NodeId).into());
        let groups = [on(1, [2, 3, 4]), on(2, [5, 6, 7])].into();
        let owners = vec![GroupId(1), GroupId(2)];
        node.on_configured(Arc::new(Configuration { number: 1, owners, groups, splits: 0 }));
        let op = |slot| Op::Redis(RedisCall { slots: vec![(slot, slot)], ..RedisCall::default() });
        assert!(!node.reaches(&op(0)));
        assert!(node.reaches(&op(16_383)));
    }
}
