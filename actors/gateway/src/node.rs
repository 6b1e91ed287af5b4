//! The node state that commands need. Plain data, filled in by the actor.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quorate_kvserver::{HashSlot, Op, users::Users};
use quorate_protocol::{FeatureLevel, GroupId, NodeId};
use quorate_shardmaster::{Configuration, ShardId};

use crate::channels::Channels;
use crate::{
    ClusterStatus, CommandStats, Counters, Held, Pause, Persistence, Rates, Scripts, Settings,
    slots::{Row, SlotMap, View},
};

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
    /// Whether it answers other nodes.
    pub alive: bool,
}

/// How to handle a key whose leader is another node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Redirect {
    /// Forward the operation. Any node serves any key, and a command may span hash slots.
    #[default]
    Never,
    /// Reply with MOVED, as Redis Cluster does. The keys of one command must share a hash slot.
    Always,
}

/// The freshness of the node's copy of the users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UsersCopy {
    /// The copy includes every acknowledged change.
    #[default]
    Fresh,
    /// The copy has expired. The store is queried before a request is executed.
    Old,
    /// The store did not answer the query.
    Lost,
}

/// The process's resource usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Current memory usage in bytes.
    pub memory: u64,
    /// Peak memory usage since the process started.
    pub memory_peak: u64,
    /// The machine's total memory in bytes.
    pub memory_of_machine: u64,
    /// Memory is so low that writes which need more are refused.
    pub is_memory_short: bool,
    /// User CPU time.
    pub user: Duration,
    /// System CPU time.
    pub system: Duration,
}

/// The node's current state and its view of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeInfo {
    /// This node.
    pub own: Member,
    /// Its clients' subscriptions.
    pub channels: Channels,
    /// The other nodes.
    pub peers: Vec<Member>,
    /// Version of this program.
    pub version: String,
    /// The operating system and its version.
    pub system: String,
    /// The process id.
    pub process_id: u32,
    /// Microseconds since 1970, by the actor's monotonic clock.
    pub now_us: u64,
    /// Microseconds since 1970, by the wall clock.
    pub clock_us: u64,
    /// Seconds since the node started.
    pub uptime_s: u64,
    /// Whether it is still recovering, or already stopping.
    pub loading: bool,
    /// Whether clients are redirected to the leader.
    pub redirect: Redirect,
    /// All configured groups with their nodes. Empty if the store is not sharded.
    pub groups: BTreeMap<GroupId, Vec<NodeId>>,
    /// The latest shard configuration. Empty until the first one arrives.
    pub configuration: Arc<Configuration>,
    /// The known leaders of the groups with a local replica.
    pub leaders: BTreeMap<GroupId, NodeId>,
    /// Maximum number of connected clients.
    pub clients_max: u64,
    /// The number of blocked clients.
    pub blocked_clients: u64,
    /// The number of clients with CLIENT TRACKING enabled.
    pub tracking_clients: u64,
    /// The number of keys tracked for [`NodeInfo::tracking_clients`].
    pub tracked_keys: u64,
    /// The number of readers among [`NodeInfo::tracking_clients`], summed over all tracked keys.
    pub tracking_readers: u64,
    /// The number of key prefixes tracked for [`NodeInfo::tracking_clients`].
    pub tracking_prefixes: u64,
    /// Bytes of unfinished requests and unread replies.
    pub client_bytes: u64,
    /// The largest pending input of any client at the last sample.
    pub client_input_max: u64,
    /// The largest unread output of any client at the last sample.
    pub client_output_max: u64,
    /// The clients in MONITOR mode.
    pub monitors: BTreeSet<u64>,
    /// The feature levels of the groups with a local replica.
    pub levels: BTreeMap<GroupId, FeatureLevel>,
    /// The master reported to Sentinel clients.
    pub master: NodeId,
    /// The node for each hash slot. [`NodeInfo::remap`] derives it from the other fields.
    pub map: SlotMap,
    /// Bytes of the keys and values in this node's replicas.
    pub bytes: u64,
    /// The replicas' keyspace statistics.
    pub held: Held,
    /// The replicas' log and snapshot statistics.
    pub persistence: Persistence,
    /// The time of the last snapshot, in microseconds since 1970. Initially the node's start time.
    pub snapshot_us: u64,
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
    /// Protected mode: remote clients are refused while the default user needs no password.
    pub is_protected: bool,
    /// The users, and what each may do.
    pub users: Arc<Users>,
    /// The users are not known yet, so no request is read.
    pub awaits_users: bool,
    /// The freshness of `users`.
    pub users_copy: UsersCopy,
    /// Too many logins have failed lately.
    pub refuses_logins: bool,
}

impl NodeInfo {
    /// All nodes, this one first. [`crate::Row`] refers to nodes by their index in this order.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        std::iter::once(&self.own).chain(&self.peers)
    }

    /// The node at this index.
    pub(crate) fn member(&self, place: usize) -> &Member {
        place.checked_sub(1).and_then(|peer| self.peers.get(peer)).unwrap_or(&self.own)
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

    /// Whether the store is divided into shards.
    pub fn is_divided(&self) -> bool {
        !self.groups.is_empty()
    }

    /// Marks a peer as up or down. A peer that is down no longer counts as a leader, since another
    /// node may lead when it returns.
    pub fn on_peer(&mut self, node: NodeId, up: bool) {
        if let Some(member) = self.peers.iter_mut().find(|member| member.node == node)
            && std::mem::replace(&mut member.alive, up) != up
        {
            self.leaders.retain(|_, leader| up || *leader != node);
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

    fn is_alive(&self, node: NodeId) -> bool {
        node == self.own.node || self.peers.iter().any(|peer| peer.node == node && peer.alive)
    }

    /// Updates the status of the local replicas. An unreachable leader is ignored as stale.
    pub fn on_status(&mut self, status: &ClusterStatus) {
        let groups = &status.groups;
        self.bytes = groups.values().map(|group| group.bytes).sum();
        self.held = Held::default();
        for held in groups.values().map(|group| group.held) {
            for (keys, more) in self.held.databases.iter_mut().zip(held.databases) {
                keys.count += more.count;
                keys.expires += more.expires;
            }
            self.held.limited_bytes += held.limited_bytes;
            self.held.expired += held.expired;
            self.held.evicted += held.evicted;
            (self.held.limit, self.held.users) = (held.limit, held.users);
        }
        let mut persistence = Persistence::default();
        for Persistence { snapshots, entries, log_bytes, is_full } in
            groups.values().map(|group| group.persistence)
        {
            persistence.snapshots += snapshots;
            persistence.entries += entries;
            persistence.log_bytes += log_bytes;
            persistence.is_full |= is_full;
        }
        // In the first status, the age of existing snapshots is unknown.
        if persistence.snapshots > self.persistence.snapshots && !self.levels.is_empty() {
            self.snapshot_us = self.now_us;
        }
        self.persistence = persistence;
        self.loading = groups.values().any(|group| !group.ready);
        self.levels = groups.iter().map(|(id, group)| (*id, group.feature_level)).collect();
        let leaders = groups.iter().filter_map(|(id, group)| Some((*id, group.leader?)));
        let leaders = leaders.filter(|(_, leader)| self.is_alive(*leader));
        let leaders: BTreeMap<GroupId, NodeId> = leaders.collect();
        if leaders != self.leaders {
            self.leaders = leaders;
            self.remap();
        }
    }

    /// Adopts a configuration, unless it is older than the current one.
    pub fn on_configured(&mut self, configuration: Arc<Configuration>) {
        let older = configuration.number < self.configuration.number;
        if !older && configuration != self.configuration {
            self.configuration = configuration;
            self.remap();
        }
    }

    /// Rebuilds the slot map. Call it after setting nodes, groups, leaders or the configuration
    /// directly.
    pub fn remap(&mut self) {
        self.own.alive = true;
        let nodes: Vec<(NodeId, bool)> = self.members().map(|m| (m.node, m.alive)).collect();
        let configuration = self.is_divided().then_some(&*self.configuration);
        let view = View { nodes: &nodes, configuration, leaders: &self.leaders };
        self.map = SlotMap::new(&view, &self.map);
        // Until the new leader is known, the last one is a good guess, unless it is gone.
        let row = self.map.row(0);
        if row.leads || !self.is_alive(self.master) {
            self.master = self.member(row.first).node;
        }
    }

    /// The master reported to Sentinel clients: the leader of the first hash slot. Any node would
    /// work, but all nodes must report the same one.
    pub(crate) fn master(&self) -> &Member {
        self.members().find(|member| member.node == self.master).unwrap_or(&self.own)
    }

    /// Whether every group that an operation needs is reachable. Unassigned slots are left to the
    /// clerk.
    pub fn reaches(&self, op: &Op) -> bool {
        if let [only] = self.map.ranges()
            && only.row.reachable
        {
            return true;
        }
        let reaches = |slot: u16| {
            let row = self.map.row(slot);
            row.reachable || !row.owned
        };
        if let Some(key) = op.key() {
            return reaches(HashSlot::of(key).number());
        }
        let reaches_all = |(first, last): (u16, u16)| {
            let asked = |range: &crate::SlotRange| {
                *range.slots.start() <= last && first <= *range.slots.end()
            };
            let ranges = self.map.ranges().iter().filter(|range| asked(range));
            ranges.map(|range| *range.slots.start()).all(reaches)
        };
        op.slots().all(reaches_all) && op.keys().all(|key| reaches(HashSlot::of(key).number()))
    }

    /// A hash slot of a reachable group. Any group can be asked for the users.
    pub(crate) fn slot_of_users(&self, turn: u64) -> Option<u16> {
        let ranges = self.map.ranges().iter();
        let mut slots: BTreeMap<Option<GroupId>, u16> = BTreeMap::new();
        for range in ranges.filter(|range| range.row.reachable || !range.row.owned) {
            let first = *range.slots.start();
            let shard = ShardId::of_slot(first, self.configuration.shards().max(1));
            slots.entry(self.configuration.owner(shard)).or_insert(first);
        }
        slots.values().nth((turn % slots.len().max(1) as u64) as usize).copied()
    }

    /// Whether the machine lacks memory for an operation. Scripts are allowed, because they may
    /// free memory.
    pub(crate) fn lacks_memory_for(&self, op: &Op) -> bool {
        self.usage.is_memory_short && op.may_grow()
    }

    /// Whether a read may follow earlier writes through the log. Its group must have the required
    /// feature level, and its keys must share a hash slot.
    pub(crate) fn orders(&self, read: &Op) -> bool {
        let mut slots = read.hash_slots();
        let Some(first) = slots.next() else { return false };
        let level = self.group_of(first).and_then(|group| self.levels.get(&group));
        level.is_some_and(|level| *level >= Op::ATOMIC) && slots.all(|slot| slot == first)
    }

    /// The group that serves a hash slot, as far as is known.
    fn group_of(&self, slot: HashSlot) -> Option<GroupId> {
        match self.configuration.shards() {
            _ if !self.is_divided() => Some(GroupId(1)),
            0 => None,
            shards => self.configuration.owner(ShardId::of_slot(slot.number(), shards)),
        }
    }

    /// Whether this node has a replica of the hash slot.
    pub(crate) fn has_replica_of(&self, slot: HashSlot) -> bool {
        self.group_of(slot).is_some_and(|group| self.levels.contains_key(&group))
    }

    /// Whether an operation waits, because of CLIENT PAUSE.
    pub(crate) fn pauses(&self, is_read: bool) -> bool {
        let pause = self.pause.filter(|pause| pause.until_us > self.now_us);
        pause.is_some_and(|pause| pause.is_for_all || !is_read)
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acknowledged_write_is_on_a_majority() {
        for (nodes, elsewhere) in [(1, 0), (2, 1), (3, 1), (4, 2), (5, 2), (7, 3)] {
            let node =
                NodeInfo { peers: vec![Member::default(); nodes - 1], ..NodeInfo::default() };
            assert_eq!(node.copies_elsewhere(), elsewhere, "{nodes} nodes");
        }
    }
}
