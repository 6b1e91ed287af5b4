//! What the gateway must know about its node to answer for it. Plain data, filled in by the shell.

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
    /// 40 lower-case hexadecimal digits, different for each node and the same for ever.
    pub id: String,
    /// Where clients reach it. Empty: the host that the client has asked.
    pub host: String,
    /// Its Redis port.
    pub port: u16,
    /// Its port for other nodes.
    pub peer_port: u16,
    /// Whether it answers other nodes.
    pub alive: bool,
}

/// What a client is told whose key another node leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Redirect {
    /// Nothing: the operation is forwarded. Any node answers any key, and several at once.
    #[default]
    Never,
    /// MOVED, and where to, as Redis Cluster does; the keys of one command must share a hash slot.
    Always,
}

/// How what a node knows of the users stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UsersCopy {
    /// Nobody counts on a change that is not known here.
    #[default]
    Fresh,
    /// The store is asked before a request is carried out.
    Old,
    /// The store was asked, and has not answered.
    Lost,
}

/// What the process takes of the machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Bytes of memory now.
    pub memory: u64,
    /// At most, since it began.
    pub memory_peak: u64,
    /// Bytes of memory that the machine has.
    pub memory_of_machine: u64,
    /// So little memory is left that nothing may be stored which takes more.
    pub is_memory_short: bool,
    /// Time of the processors, in its own code.
    pub user: Duration,
    /// The same, in the system's.
    pub system: Duration,
}

/// The node and what it knows of the others, at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeInfo {
    /// This node.
    pub own: Member,
    /// Which of its clients listen to what.
    pub channels: Channels,
    /// The others.
    pub peers: Vec<Member>,
    /// Version of this program.
    pub version: String,
    /// The machine's system and its version.
    pub system: String,
    /// Process that it runs in.
    pub process_id: u32,
    /// Microseconds since 1970, by the shell's clock, which never jumps.
    pub now_us: u64,
    /// The same by the machine's clock, as it is set now.
    pub clock_us: u64,
    /// Seconds since the node began.
    pub uptime_s: u64,
    /// Whether it is still recovering, or already stopping.
    pub loading: bool,
    /// Whether clients are redirected to the leader.
    pub redirect: Redirect,
    /// The groups that there may be, with their nodes. Empty where the store is not divided.
    pub groups: BTreeMap<GroupId, Vec<NodeId>>,
    /// The newest configuration; the empty one until there is one, if the store is divided.
    pub configuration: Arc<Configuration>,
    /// The leaders of the groups that have a replica here, as far as is known.
    pub leaders: BTreeMap<GroupId, NodeId>,
    /// So many clients may be connected.
    pub clients_max: u64,
    /// Clients that wait for something to take.
    pub blocked_clients: u64,
    /// Clients that are told when what they have read changes, and the keys that are remembered for them.
    pub tracking_clients: u64,
    /// See [`NodeInfo::tracking_clients`].
    pub tracked_keys: u64,
    /// See [`NodeInfo::tracking_clients`]: how many of them read these keys, all keys together.
    pub tracking_readers: u64,
    /// See [`NodeInfo::tracking_clients`]: the beginnings of keys of which some want to hear.
    pub tracking_prefixes: u64,
    /// Bytes that clients have sent and that are not done with, and answers that they have not read.
    pub client_bytes: u64,
    /// The most that one client had sent when the gateway looked last.
    pub client_input_max: u64,
    /// The most that one had left unread then.
    pub client_output_max: u64,
    /// Clients that are shown what others ask.
    pub monitors: BTreeSet<u64>,
    /// The feature levels of these groups.
    pub levels: BTreeMap<GroupId, FeatureLevel>,
    /// The node that clients of Sentinel are led to.
    pub master: NodeId,
    /// The node for each hash slot. [`NodeInfo::remap`] derives it from the other fields.
    pub map: SlotMap,
    /// Bytes of the keys and values in this node's replicas.
    pub bytes: u64,
    /// More of what they hold.
    pub held: Held,
    /// What of that is on disk.
    pub persistence: Persistence,
    /// When a snapshot was written last, in microseconds since 1970; before the first one, when the node began.
    pub snapshot_us: u64,
    /// What the process takes.
    pub usage: Usage,
    /// What happens in a second.
    pub rates: Rates,
    /// What has happened since the node began.
    pub counters: Counters,
    /// How often each command was called, and how long it took.
    pub commands: CommandStats,
    /// The scripts that it knows.
    pub scripts: Scripts,
    /// What CONFIG SET has said.
    pub settings: Settings,
    /// Operations wait.
    pub pause: Option<Pause>,
    /// Clients of other machines are refused while anybody may do anything without a password.
    pub is_protected: bool,
    /// The users, and what each may do.
    pub users: Arc<Users>,
    /// The users are not known yet, so no request is read.
    pub awaits_users: bool,
    /// Whether that is what they are now.
    pub users_copy: UsersCopy,
    /// Too many logins have failed lately.
    pub refuses_logins: bool,
}

impl NodeInfo {
    /// Every node, this one first: the places of [`crate::Row`].
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        std::iter::once(&self.own).chain(&self.peers)
    }

    /// The node at a place.
    pub(crate) fn member(&self, place: usize) -> &Member {
        place.checked_sub(1).and_then(|peer| self.peers.get(peer)).unwrap_or(&self.own)
    }

    /// Whether clients are sent to the node that leads, as in Redis Cluster.
    pub(crate) fn redirects(&self) -> bool {
        self.redirect == Redirect::Always
    }

    /// What this is, in Redis' words. Clients of a cluster choose the node for each key themselves, and use no other
    /// database than the first: nobody needs that where any node answers any key.
    pub(crate) fn mode(&self) -> &'static str {
        if self.redirects() { "cluster" } else { "standalone" }
    }

    /// Whether the store is divided into shards.
    pub fn is_divided(&self) -> bool {
        !self.groups.is_empty()
    }

    /// Another node answers, or does not. One that does not is no leader any more, as far as is known: when
    /// it comes back others may lead.
    pub fn on_peer(&mut self, node: NodeId, up: bool) {
        if let Some(member) = self.peers.iter_mut().find(|member| member.node == node)
            && std::mem::replace(&mut member.alive, up) != up
        {
            self.leaders.retain(|_, leader| up || *leader != node);
            self.remap();
        }
    }

    /// These are the other nodes from now on, and this one as they see it.
    pub fn on_members(&mut self, own: Member, peers: Vec<Member>) {
        if (&self.own, &self.peers) != (&own, &peers) {
            (self.own, self.peers) = (own, peers);
            self.remap();
        }
    }

    fn is_alive(&self, node: NodeId) -> bool {
        node == self.own.node || self.peers.iter().any(|peer| peer.node == node && peer.alive)
    }

    /// Where the replicas of this node stand. A leader that does not answer is old news.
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
        // At first it is not known when those were written that are there.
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

    /// A configuration; one that is older than what is known is ignored.
    pub fn on_configured(&mut self, configuration: Arc<Configuration>) {
        let older = configuration.number < self.configuration.number;
        if !older && configuration != self.configuration {
            self.configuration = configuration;
            self.remap();
        }
    }

    /// Makes the map anew. To be called when nodes, groups, leaders or the configuration have been set
    /// from outside.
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

    /// The node that clients of Sentinel are led to. Any would do, but all nodes must name the same one: that which leads
    /// the first hash slot.
    pub(crate) fn master(&self) -> &Member {
        self.members().find(|member| member.node == self.master).unwrap_or(&self.own)
    }

    /// Whether every group that an operation needs can be reached. What nobody serves is the clerk's to
    /// find out about.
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

    /// Whether the machine has no memory left for an operation. A script is let through: it may be what frees some.
    pub(crate) fn lacks_memory_for(&self, op: &Op) -> bool {
        self.usage.is_memory_short && op.may_grow()
    }

    /// Whether a read may go through the log, behind the writes that were sent before it: its group is at the
    /// feature level for that, and its keys are of one hash slot.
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

    /// Whether a replica of this node applies what is changed in a hash slot.
    pub(crate) fn has_replica_of(&self, slot: HashSlot) -> bool {
        self.group_of(slot).is_some_and(|group| self.levels.contains_key(&group))
    }

    /// Whether an operation waits, because of CLIENT PAUSE.
    pub(crate) fn pauses(&self, is_read: bool) -> bool {
        let pause = self.pause.filter(|pause| pause.until_us > self.now_us);
        pause.is_some_and(|pause| pause.is_for_all || !is_read)
    }

    /// How many other nodes answer and have replicas of what this one has.
    pub(crate) fn connected_replicas(&self) -> u64 {
        let rows = self.map.ranges().iter().map(|range| &range.row).filter(|row| row.owned);
        let nodes = |row: &Row| -> BTreeSet<usize> {
            row.replicas.iter().copied().chain([row.first]).collect()
        };
        let shared = rows.map(nodes).filter(|nodes| nodes.contains(&0)).flatten();
        let others: BTreeSet<usize> = shared.filter(|place| *place != 0).collect();
        others.into_iter().filter(|place| self.member(*place).alive).count() as u64
    }

    /// How many other nodes hold a write when it is acknowledged, whatever its key: a majority without
    /// one.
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
