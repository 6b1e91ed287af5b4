//! All replicas of one node: those of the groups that may serve shards, and the shardmaster's.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc},
};

use actix_rt::{Arbiter, ArbiterHandle};
use quorate_dashboard::{AskCapture, Captured, GroupStatus, Members, MovingShard, Shards};
use quorate_kvserver::{Command, Phase, Reply, View};
use quorate_membership::Replica;
use quorate_protocol::{
    Configuration, Division, FeatureLevel, GroupId, Name, NodeId,
    log::{Index, Request},
};
use quorate_rsm::{Answers, Changed, Checksum, Message as ToRsm, Outcome, Status};
use quorate_runtime::Sender;
use quorate_shardmaster::ShardMaster;
use tokio::task::AbortHandle;

use crate::{
    error::NodeError,
    group::{
        actors::{Directories, Group, KvGroup, Services, kv_group, master_group},
        config::{GroupConfig, NamedInboxes},
        settings::MASTERS,
    },
    replicas::{
        capture,
        membership::{GroupReplica, MembershipView},
    },
};

/// The replicas of a node. They come and go as the plan says. Clones share them.
#[derive(Clone, Default)]
pub struct Replicas(Arc<Mutex<ReplicaSet>>);

#[derive(Default)]
struct ReplicaSet {
    stores: BTreeMap<GroupId, Arc<KvGroup>>,
    master: Option<Arc<Group<ShardMaster>>>,
    /// One for each group, also while the node awaits admission.
    memberships: BTreeMap<GroupId, Membership>,
    /// The groups whose clients the replicas serve, once there is a plan. The others are arriving or leaving.
    serving: Option<BTreeSet<GroupId>>,
    /// The placement's latest key counts of all groups, by database.
    key_counts: BTreeMap<GroupId, Vec<[u64; 2]>>,
    division: Option<Division>,
    /// Whether the store began with shards.
    is_sharded: bool,
    /// The nodes that can be reached.
    up: BTreeSet<NodeId>,
    listener: Option<Sender<Changed>>,
    /// The actors and tasks that serve all replicas.
    shared: Vec<AbortHandle>,
    /// The threads that run the groups, assigned round-robin. If empty, the groups run on the main
    /// thread.
    threads: Vec<ArbiterHandle>,
}

/// The membership actor of one group.
struct Membership {
    view: MembershipView,
    links: Sender<(NodeId, bool)>,
    placer: Sender<FeatureLevel>,
    abort: AbortHandle,
    /// How often the node has left the group before.
    stay: u32,
}

impl ReplicaSet {
    fn serves(&self, group: GroupId) -> bool {
        group == MASTERS || self.serving.as_ref().is_none_or(|serving| serving.contains(&group))
    }

    fn serving_stores(&self) -> impl Iterator<Item = (&GroupId, &Arc<KvGroup>)> {
        self.stores.iter().filter(|(group, _)| self.serves(**group))
    }

    fn awaited(&self) -> BTreeSet<GroupId> {
        let runs = |group: &GroupId| match *group {
            MASTERS => self.master.is_some(),
            group => self.stores.contains_key(&group),
        };
        self.memberships
            .keys()
            .copied()
            .filter(|group| !runs(group) && self.serves(*group))
            .collect()
    }

    fn thread_of(&self, group: GroupId) -> Option<ArbiterHandle> {
        self.threads.get(group.0 as usize % self.threads.len().max(1)).cloned()
    }
}

/// Runs `make` on an arbiter's thread.
fn on<T: Send + 'static>(
    arbiter: &ArbiterHandle,
    make: impl FnOnce() -> T + Send + 'static,
) -> Result<T, NodeError> {
    let (made, result) = mpsc::channel();
    let begun = arbiter.spawn_fn(move || {
        // The receiver is gone only if the node has stopped.
        let _ = made.send(make());
    });
    result.recv().ok().filter(|_| begun).ok_or(NodeError::NoThread)
}

impl Replicas {
    /// Creates an empty set. Replicas will run round-robin on `threads` threads, or on this thread
    /// if that is 0.
    pub(crate) fn new(threads: usize, is_sharded: bool, division: Option<Division>) -> Replicas {
        let threads = (0..threads).map(|_| Arbiter::new().handle()).collect();
        Replicas(Arc::new(Mutex::new(ReplicaSet {
            threads,
            is_sharded,
            division,
            ..ReplicaSet::default()
        })))
    }

    /// The replicas of the store that have started.
    pub fn stores(&self) -> BTreeMap<GroupId, Arc<KvGroup>> {
        self.all().stores.clone()
    }

    /// The replica of the shardmaster, if it has started.
    pub fn master(&self) -> Option<Arc<Group<ShardMaster>>> {
        self.all().master.clone()
    }

    /// Stops all actors and tasks at once, as a kill would.
    pub fn abort(&self) {
        // The actors refer to this set, so it must let go of them.
        let all = std::mem::take(&mut *self.all());
        let stores = all.stores.values().flat_map(|store| &store.group.aborts);
        let memberships = all.memberships.values().map(|membership| &membership.abort);
        let master = all.master.iter().flat_map(|master| &master.aborts);
        memberships.chain(master).chain(stores).chain(&all.shared).for_each(AbortHandle::abort);
    }

    /// Has [`Replicas::abort`] end this task too.
    pub(crate) fn own(&self, task: AbortHandle) {
        self.all().shared.push(task);
    }

    /// The division that the node has recorded, if any.
    pub(crate) fn division(&self) -> Option<Division> {
        self.all().division.clone()
    }

    /// Hands the groups to the placement.
    pub(crate) fn divide(&self, division: Division, me: Name) {
        let mut all = self.all();
        all.division = Some(division);
        for (_, membership) in all.memberships.iter().filter(|(group, _)| **group != MASTERS) {
            membership.placer.send(me, FeatureLevel::FIRST);
        }
    }

    /// Raises a group to a level that all nodes support.
    pub(crate) fn raise(&self, group: GroupId, level: FeatureLevel, me: Name) {
        let all = self.all();
        match all.master.as_ref().filter(|_| group == MASTERS) {
            Some(master) => master.replica.raise.send(me, (level, Sender::from_fn(|_, _| {}))),
            None => _ = all.memberships.get(&group).inspect(|one| one.placer.send(me, level)),
        }
    }

    /// Returns the groups that have not admitted the node yet.
    pub(crate) fn awaited(&self) -> BTreeSet<GroupId> {
        self.all().awaited()
    }

    /// For each group that the node serves: its name in it, and the group's configuration.
    pub fn members(&self) -> BTreeMap<GroupId, (Option<NodeId>, Configuration)> {
        let all = self.all();
        let served = all.memberships.iter().filter(|(group, _)| all.serves(**group));
        served.map(|(group, membership)| (*group, membership.view.members())).collect()
    }

    /// Each group that the node takes part in, with the number of its stay.
    pub(crate) fn stays(&self) -> BTreeMap<GroupId, (u32, MembershipView)> {
        let all = self.all();
        all.memberships.iter().map(|(group, one)| (*group, (one.stay, one.view.clone()))).collect()
    }

    /// The engine of a replica that has started.
    pub fn engine(&self, group: GroupId) -> Option<Sender<Request>> {
        let all = self.all();
        match group {
            MASTERS => all.master.as_ref().map(|master| master.replica.engine.clone()),
            group => all.stores.get(&group).map(|store| store.group.replica.engine.clone()),
        }
    }

    /// Adds a group whose membership actor runs. Its replica is not ready until it starts.
    pub(crate) fn add(&self, replica: &GroupReplica, stay: u32, me: Name) {
        let (links, mut all) = (replica.links(), self.all());
        all.up.iter().for_each(|node| links.send(me, (*node, true)));
        let (view, placer, abort) = (replica.view(), replica.placer(), replica.abort());
        if all.division.is_some() && replica.group() != MASTERS {
            placer.send(me, FeatureLevel::FIRST);
        }
        let membership = Membership { view, links, placer, abort, stay };
        all.memberships.insert(replica.group(), membership);
    }

    /// Sets the groups whose clients the replicas serve. The status omits the others.
    pub(crate) fn serve(&self, groups: BTreeSet<GroupId>, me: Name) {
        let mut all = self.all();
        let before = all.serving.replace(groups.clone());
        if before.is_some_and(|before| !before.is_subset(&groups)) {
            // Clients may have cached keys whose changes this node no longer sees.
            all.listener.iter().for_each(|listener| listener.send(me, Changed(None)));
        }
    }

    pub(crate) fn set_key_counts(&self, counts: BTreeMap<GroupId, Vec<[u64; 2]>>) {
        self.all().key_counts = counts;
    }

    /// For each group and database, the keys, and how many of them expire. Empty until the store is divided.
    pub(crate) fn key_counts(&self) -> BTreeMap<GroupId, Vec<[u64; 2]>> {
        self.all().key_counts.clone()
    }

    /// Stops all actors of a group. None of them takes another step.
    pub(crate) fn remove(&self, services: &Services, group: GroupId) {
        let mut all = self.all();
        all.memberships.remove(&group).inspect(|membership| membership.abort.abort());
        let aborts =
            all.stores.remove(&group).map(|store| store.group.aborts.clone()).unwrap_or_default();
        let thread = all.thread_of(group);
        drop(all);
        let abort = move || aborts.iter().for_each(AbortHandle::abort);
        match thread {
            // A thread that is gone runs no actors either.
            Some(thread) => _ = on(&thread, abort),
            None => abort(),
        }
        let Directories { servers, migrators, memberships, .. } = &services.directories;
        servers.remove(group);
        migrators.remove(group);
        memberships.remove(group);
        services.node.unregister(group);
    }

    fn all(&self) -> MutexGuard<'_, ReplicaSet> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a replica. Returns its inboxes for peer messages, and the actors that its membership
    /// actor sends to.
    pub(crate) fn begin(
        &self,
        services: &Services,
        config: GroupConfig,
    ) -> Result<(NamedInboxes, Replica), NodeError> {
        let group = config.group;
        if group == MASTERS {
            let (master, _) = master_group(services, &config);
            let begun = (master.inboxes.clone(), master.replica.clone());
            self.all().master = Some(Arc::new(master));
            return Ok(begun);
        }
        let thread = self.all().thread_of(group);
        let replica = match thread {
            None => kv_group(services, &config),
            Some(thread) => {
                let services = services.clone();
                on(&thread, move || kv_group(&services, &config))?
            }
        };
        let begun = (replica.group.inboxes.clone(), replica.group.replica.clone());
        let mut all = self.all();
        if let Some(listener) = all.listener.clone() {
            let rsm = &replica.group.rsm;
            rsm.send(rsm.name(), ToRsm::Listen(Some(listener)));
        }
        all.stores.insert(group, Arc::new(replica));
        Ok(begun)
    }

    /// Tells all engines and membership actors whether a node can be reached.
    pub(crate) fn links(&self) -> Sender<(NodeId, bool)> {
        let replicas = self.clone();
        Sender::from_fn(move |from, event @ (node, is_up): (NodeId, bool)| {
            let links: Vec<Sender<(NodeId, bool)>> = {
                let mut all = replicas.all();
                _ = if is_up { all.up.insert(node) } else { all.up.remove(&node) };
                let stores = all.stores.values().map(|replica| replica.group.links.clone());
                let engines = stores.chain(all.master.iter().map(|group| group.links.clone()));
                engines.chain(all.memberships.values().map(|one| one.links.clone())).collect()
            };
            for links in &links {
                links.send(from, event);
            }
        })
    }

    /// Returns a sender that triggers a checkpoint on every replica.
    pub(crate) fn take_checkpoint(&self, me: Name) -> Sender<()> {
        let replicas = self.clone();
        Sender::from_fn(move |_, ()| {
            let all = replicas.all();
            for replica in all.stores.values() {
                replica.group.rsm.send(me, ToRsm::TakeCheckpoint);
            }
            if let Some(group) = &all.master {
                group.rsm.send(me, ToRsm::TakeCheckpoint);
            }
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
        let all = self.all();
        match (all.stores.get(&group), all.master.as_ref().filter(|_| group == MASTERS)) {
            (Some(store), _) => store.group.rsm.send(me, ToRsm::AskChecksum { from, reply }),
            (None, Some(master)) => master.rsm.send(me, ToRsm::AskChecksum { from, reply }),
            (None, None) => reply.send(me, None),
        }
    }

    /// Returns a sender that captures a group's data for a backup.
    pub(crate) fn capture(&self, me: Name) -> Sender<AskCapture> {
        let replicas = self.clone();
        Sender::from_fn(move |_, AskCapture { group, cut, reply }| {
            let all = replicas.all();
            let Some(replica) =
                all.stores.get(&GroupId(group)).filter(|_| all.serves(GroupId(group)))
            else {
                let here = all.serving_stores().map(|(group, _)| group.0).collect();
                return reply.send(me, Captured::NoReplica(here));
            };
            let cut = cut.filter(|_| all.is_sharded || all.division.is_some());
            capture::ask(&replica.group.rsm, cut, reply, me);
        })
    }

    /// Sets or clears the change listener of every key/value replica.
    pub(crate) fn listen(&self, listener: Option<Sender<Changed>>, me: Name) {
        let mut all = self.all();
        all.listener.clone_from(&listener);
        for replica in all.stores.values() {
            replica.group.rsm.send(me, ToRsm::Listen(listener.clone()));
        }
    }

    /// Replies to all pending requests at shutdown.
    pub(crate) fn stop(&self, me: Name) {
        let all = self.all();
        for replica in all.stores.values() {
            replica.group.rsm.send(me, ToRsm::Stop);
        }
        if let Some(group) = &all.master {
            group.rsm.send(me, ToRsm::Stop);
        }
    }

    /// Returns a sender that collects every replica's status. No reply arrives if any replica loses
    /// the request.
    pub(crate) fn ask(&self, me: Name) -> Sender<Sender<Vec<GroupStatus>>> {
        let replicas = self.clone();
        Sender::from_fn(move |_, reply| {
            let all = replicas.all();
            let missing = 2 * all.serving_stores().count() + usize::from(all.master.is_some());
            // A group that awaits admission has no replica to query.
            let nobody = |group: &GroupId| {
                (group.0, GroupStatus { group: group.0, ..GroupStatus::default() })
            };
            let groups = all.awaited().iter().map(nobody).collect();
            let memberships =
                all.memberships.iter().map(|(group, one)| (*group, one.view.clone())).collect();
            let gathering = StatusCollector { missing, groups, memberships, reply };
            let gathering = Arc::new(Mutex::new(gathering));
            settle(&gathering, me);
            let status = |group: u32| {
                let gathering = gathering.clone();
                Sender::from_fn(move |_, status: Status| {
                    take(&gathering, me, group, |known| known.status = status.clone());
                })
            };
            if let Some(master) = &all.master {
                master.rsm.send(me, ToRsm::AskStatus(status(MASTERS.0)));
            }
            for (group, replica) in all.serving_stores() {
                let rsm = &replica.group.rsm;
                rsm.send(me, ToRsm::AskStatus(status(group.0)));
                let (gathering, group) = (gathering.clone(), group.0);
                let reply = Sender::from_fn(move |_, answers: Answers<Reply>| {
                    take(&gathering, me, group, |known| known.shards = shards(&answers));
                });
                rsm.send(me, ToRsm::Peek { commands: vec![(0, Command::View)], reply });
            }
        })
    }
}

/// Collects the replicas' status replies.
struct StatusCollector {
    missing: usize,
    groups: BTreeMap<u32, GroupStatus>,
    memberships: BTreeMap<GroupId, MembershipView>,
    reply: Sender<Vec<GroupStatus>>,
}

fn take(of: &Mutex<StatusCollector>, me: Name, group: u32, note: impl FnOnce(&mut GroupStatus)) {
    let mut gathering = of.lock().unwrap_or_else(PoisonError::into_inner);
    let new = || GroupStatus { group, ..GroupStatus::default() };
    note(gathering.groups.entry(group).or_insert_with(new));
    gathering.missing = gathering.missing.saturating_sub(1);
    drop(gathering);
    settle(of, me);
}

/// Sends the result once all replies have arrived.
fn settle(gathering: &Mutex<StatusCollector>, me: Name) {
    let mut gathering = gathering.lock().unwrap_or_else(PoisonError::into_inner);
    if gathering.missing == 0 {
        let memberships = std::mem::take(&mut gathering.memberships);
        let members = |mut status: GroupStatus| {
            let view = memberships.get(&GroupId(status.group));
            status.members = view.and_then(|view| members(view.members(), view.reaches_majority()));
            status
        };
        let groups = std::mem::take(&mut gathering.groups).into_values().map(members).collect();
        gathering.reply.send(me, groups);
    }
}

fn members((me, now): (Option<NodeId>, Configuration), majority: bool) -> Option<Members> {
    let names = |nodes: &BTreeSet<NodeId>| nodes.iter().map(ToString::to_string).collect();
    let expected = now.lives.keys().filter(|node| now.is_expected(**node));
    (!now.voters.is_empty()).then(|| Members {
        me: me.filter(|me| now.members().contains(me)).map(|me| me.to_string()),
        voter: me.is_some_and(|me| now.voters.contains(&me)) && !now.is_joint(),
        voters: names(&now.voters),
        learners: names(&now.learners),
        outgoing: names(&now.outgoing),
        expected: expected.map(|node| node.0).collect(),
        majority,
    })
}

fn shards(answers: &Answers<Reply>) -> Option<Shards> {
    let (_, Outcome::Done(Reply::View(view))) = answers.first()? else { return None };
    // The view of an undivided store names no group.
    let View { number, serving, moving, .. } = Some(view).filter(|view| view.group != MASTERS)?;
    let moving = moving.iter().map(|moving| {
        let (phase, bytes, total) = match &moving.phase {
            Phase::Leaving => ("leaving", 0, None),
            Phase::GivenUp(load) => ("given-up", load.bytes, Some(load.bytes)),
            Phase::Awaited { here, total, .. } => {
                ("awaited", here.bytes, total.map(|total| total.bytes))
            }
        };
        let (shard, other) = (moving.shard.0, moving.other.0);
        MovingShard { shard, phase: phase.into(), other, bytes, total }
    });
    Some(Shards { configuration: *number, serving: *serving, moving: moving.collect() })
}
