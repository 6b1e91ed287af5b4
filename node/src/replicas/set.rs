//! Reads the published set of a node's replicas, and sends requests to them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use quorate_dashboard::{AskCapture, Captured};
use quorate_kvserver::{Changes, Machine};
use quorate_protocol::{
    Configuration, Division, FeatureLevel, GroupId, Name, NodeId, ShardingStage,
    families::Families,
    log::{Index, Request},
};
use quorate_rsm::{Changed, Checksum, Message as ToRsm};
use quorate_runtime::{Mailbox, Sender};
use quorate_shardmaster::ShardMaster;
use tokio::task::AbortHandle;

use crate::{
    group::{
        actors::{Group, KvGroup},
        settings::MASTERS,
    },
    published::Published,
    replicas::{capture, membership::MembershipView},
};

/// A node's replicas, which change with the placement plan. Clones read the same snapshots.
#[derive(Clone, Default)]
pub struct Replicas {
    set: Published<ReplicaSet>,
    routing: Published<Routing>,
    listener: Listener,
    /// The actors and tasks that serve all replicas.
    tasks: Vec<AbortHandle>,
    is_aborted: Arc<AtomicBool>,
    is_stopping: Arc<AtomicBool>,
}

/// The replicas that run. The hosting task owns it.
#[derive(Clone, Default)]
pub(super) struct ReplicaSet {
    pub(super) stores: BTreeMap<GroupId, Arc<KvGroup>>,
    pub(super) master: Option<Arc<Group<ShardMaster>>>,
    /// One per group, including groups that have not admitted the node yet.
    pub(super) memberships: BTreeMap<GroupId, Membership>,
    /// The switch to sharding, as recorded in the data directory.
    pub(super) division: Option<Division>,
    /// The sharding stage implied by the settings and `division`.
    pub(super) sharding: ShardingStage,
}

/// The membership actor of one group.
#[derive(Clone)]
pub(super) struct Membership {
    pub(super) view: MembershipView,
    pub(super) links: Sender<(NodeId, bool)>,
    pub(super) placer: Sender<FeatureLevel>,
    pub(super) abort: AbortHandle,
    /// How often the node has left the group before.
    pub(super) replica_epoch: u32,
}

/// The client routing derived from the plan. The placement actor owns it.
#[derive(Clone, Default)]
pub(super) struct Routing {
    /// The groups for which this node serves clients, once there is a plan. Its other replicas are
    /// joining or leaving.
    pub(super) serving: Option<BTreeSet<GroupId>>,
    /// The latest key counts of all groups, by database.
    pub(super) key_counts: BTreeMap<GroupId, Vec<[u64; 2]>>,
    pub(super) families: Arc<Families>,
}

/// Receives key changes while a client subscribes to them. The gateway owns it.
pub(crate) type Listener = Published<Option<Sender<Changed<Changes>>>>;

impl Routing {
    pub(super) fn serves(&self, group: GroupId) -> bool {
        group == MASTERS || self.serving.as_ref().is_none_or(|serving| serving.contains(&group))
    }
}

impl ReplicaSet {
    /// The groups that the node serves, and that have not admitted it yet.
    pub(super) fn awaited(&self, routing: &Routing) -> BTreeSet<GroupId> {
        let runs = |group: &GroupId| match *group {
            MASTERS => self.master.is_some(),
            group => self.stores.contains_key(&group),
        };
        let groups = self.memberships.keys().copied();
        groups.filter(|group| !runs(group) && routing.serves(*group)).collect()
    }
}

impl Replicas {
    pub(super) fn new(
        set: Published<ReplicaSet>,
        routing: Published<Routing>,
        listener: Listener,
    ) -> Replicas {
        Replicas { set, routing, listener, ..Replicas::default() }
    }

    /// Makes [`Replicas::abort`] end these tasks too, on this handle and its later clones.
    pub(super) fn adopt(&mut self, tasks: impl IntoIterator<Item = AbortHandle>) {
        self.tasks.extend(tasks);
    }

    pub(super) fn set(&self) -> Arc<ReplicaSet> {
        if self.is_aborted.load(Ordering::Relaxed) { Arc::default() } else { self.set.get() }
    }

    pub(super) fn routing(&self) -> Arc<Routing> {
        self.routing.get()
    }

    pub(crate) fn listener(&self) -> Option<Sender<Changed<Changes>>> {
        Option::clone(&self.listener.get())
    }

    /// The replicas of the store that have started.
    pub fn stores(&self) -> BTreeMap<GroupId, Arc<KvGroup>> {
        self.set().stores.clone()
    }

    /// The mailboxes of those replicas' rsms.
    pub fn rsms(&self) -> BTreeMap<GroupId, Mailbox<ToRsm<Machine>>> {
        self.set().stores.iter().map(|(group, store)| (*group, store.group.rsm.clone())).collect()
    }

    /// The replica of the shardmaster, if it has started.
    pub fn master(&self) -> Option<Arc<Group<ShardMaster>>> {
        self.set().master.clone()
    }

    /// Stops all actors and tasks at once, as a kill would. The set is empty from then on.
    pub fn abort(&self) {
        let set = self.set();
        self.is_aborted.store(true, Ordering::Relaxed);
        let stores = set.stores.values().flat_map(|store| &store.group.aborts);
        let memberships = set.memberships.values().map(|membership| &membership.abort);
        let master = set.master.iter().flat_map(|master| &master.aborts);
        memberships.chain(master).chain(stores).chain(&self.tasks).for_each(AbortHandle::abort);
    }

    /// The switch to sharding, if the data directory has recorded one.
    pub(super) fn division(&self) -> Option<Division> {
        self.set().division.clone()
    }

    /// The sharding stage that the data directory has recorded.
    pub(crate) fn sharding(&self) -> ShardingStage {
        self.set().sharding
    }

    /// Raises a group to a level that all nodes support.
    pub(super) fn raise(&self, group: GroupId, level: FeatureLevel, me: Name) {
        let set = self.set();
        match set.master.as_ref().filter(|_| group == MASTERS) {
            Some(master) => master.replica.raise.send(me, (level, Sender::from_fn(|_, _| {}))),
            None => _ = set.memberships.get(&group).inspect(|one| one.placer.send(me, level)),
        }
    }

    /// Returns the groups that have not admitted the node yet.
    pub(crate) fn awaited(&self) -> BTreeSet<GroupId> {
        self.set().awaited(&self.routing())
    }

    /// For each group that the node serves: its member id there, and the group's configuration.
    pub fn members(&self) -> BTreeMap<GroupId, (Option<NodeId>, Configuration)> {
        let (set, routing) = (self.set(), self.routing());
        let served = set.memberships.iter().filter(|(group, _)| routing.serves(**group));
        served.map(|(group, membership)| (*group, membership.view.members())).collect()
    }

    /// The engine of a replica that has started.
    pub fn engine(&self, group: GroupId) -> Option<Sender<Request>> {
        let set = self.set();
        match group {
            MASTERS => set.master.as_ref().map(|master| master.replica.engine.clone()),
            group => set.stores.get(&group).map(|store| store.group.replica.engine.clone()),
        }
    }

    /// The number of keys and of expiring keys, by group and database. Empty until automatic
    /// placement is on.
    pub(crate) fn key_counts(&self) -> BTreeMap<GroupId, Vec<[u64; 2]>> {
        self.routing().key_counts.clone()
    }

    /// Tells all engines and membership actors whether a node can be reached.
    pub(crate) fn tell_reachable(&self, event: (NodeId, bool), me: Name) {
        let set = self.set();
        let stores = set.stores.values().map(|store| &store.group.links);
        let engines = stores.chain(set.master.iter().map(|master| &master.links));
        let memberships = set.memberships.values().map(|one| &one.links);
        engines.chain(memberships).for_each(|links| links.send(me, event));
    }

    /// Gives every replica of the store a listener, or takes it away.
    pub(crate) fn tell_listener(
        &self,
        listener: impl Fn() -> Option<Sender<Changed<Changes>>>,
        me: Name,
    ) {
        self.rsms().values().for_each(|rsm| rsm.send(me, ToRsm::Listen(listener())));
    }

    /// Returns a sender that triggers a checkpoint on every replica.
    pub(crate) fn take_checkpoint(&self, me: Name) -> Sender<()> {
        let replicas = self.clone();
        Sender::from_fn(move |_, ()| {
            let set = replicas.set();
            set.stores.values().for_each(|store| store.group.rsm.send(me, ToRsm::TakeCheckpoint));
            set.master.iter().for_each(|master| master.rsm.send(me, ToRsm::TakeCheckpoint));
        })
    }

    /// Asks the replica of a group for a checksum, see [`ToRsm::AskChecksum`].
    pub(crate) fn checksum(
        &self,
        group: GroupId,
        from: Option<Index>,
        reply: Sender<Option<Checksum>>,
        me: Name,
    ) {
        let set = self.set();
        match (set.stores.get(&group), set.master.as_ref().filter(|_| group == MASTERS)) {
            (Some(store), _) => store.group.rsm.send(me, ToRsm::AskChecksum { from, reply }),
            (None, Some(master)) => master.rsm.send(me, ToRsm::AskChecksum { from, reply }),
            (None, None) => reply.send(me, None),
        }
    }

    /// Returns a sender that captures a group's data for a backup.
    pub(crate) fn capture(&self, me: Name) -> Sender<AskCapture> {
        let replicas = self.clone();
        Sender::from_fn(move |_, AskCapture { group, cut: snapshot_id, reply }| {
            let (set, routing, group) = (replicas.set(), replicas.routing(), GroupId(group));
            let Some(store) = set.stores.get(&group).filter(|_| routing.serves(group)) else {
                let here = set.stores.keys().filter(|group| routing.serves(**group));
                return reply.send(me, Captured::NoReplica(here.map(|group| group.0).collect()));
            };
            let snapshot_id = snapshot_id.filter(|_| set.sharding.is_sharded());
            capture::ask(&store.group.rsm, snapshot_id, reply, me);
        })
    }

    /// Makes the node tell others not to count on its replicas. They still work.
    pub(crate) fn begin_stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Makes every replica answer its pending requests, at shutdown.
    pub(crate) fn stop(&self, me: Name) {
        let set = self.set();
        set.stores.values().for_each(|store| store.group.rsm.send(me, ToRsm::Stop));
        set.master.iter().for_each(|master| master.rsm.send(me, ToRsm::Stop));
    }
}
