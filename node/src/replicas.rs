//! All replicas of one node: those of the groups that may serve shards, and the shardmaster's.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc},
};

use actix_rt::{Arbiter, ArbiterHandle};
use quorate_dashboard::{AskCapture, Captured, GroupStatus, Members, MovingShard, Shards};
use quorate_kvserver::{Command, Phase, Reply, View};
use quorate_membership::Replica;
use quorate_protocol::{Configuration, GroupId, Name, NodeId, log::Index};
use quorate_rsm::{Answers, Changed, Checksum, Message as ToRsm, Outcome, Status};
use quorate_runtime::Sender;
use quorate_shardmaster::ShardMaster;

use crate::{
    capture,
    group::{Group, KvGroup, Services, kv_group, master_group},
    group_config::{GroupConfig, NamedInboxes},
    groups::MASTERS,
    membership::{GroupReplica, MembershipView},
};

/// The replicas of a node. More start as groups admit the node.
#[derive(Clone, Default)]
pub(crate) struct Replicas(Arc<Mutex<ReplicaSet>>);

#[derive(Default)]
struct ReplicaSet {
    stores: BTreeMap<GroupId, KvGroup>,
    master: Option<Group<ShardMaster>>,
    /// Groups that have not admitted the node yet.
    awaited: BTreeSet<GroupId>,
    /// The members of each group.
    memberships: BTreeMap<GroupId, MembershipView>,
    /// The threads that run the groups, assigned round-robin. If empty, the groups run on the main
    /// thread.
    threads: Vec<ArbiterHandle>,
}

/// Runs `make` on an arbiter's thread.
fn on<T: Send + 'static>(
    arbiter: &ArbiterHandle,
    make: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    let (made, result) = mpsc::channel();
    let begun = arbiter.spawn_fn(move || {
        // The receiver is gone only if the node has stopped.
        let _ = made.send(make());
    });
    result.recv().ok().filter(|_| begun).ok_or_else(|| "a thread could not be started".into())
}

impl Replicas {
    /// Creates an empty set. Replicas will run round-robin on `threads` threads, or on this thread
    /// if that is 0. A replica that awaits admission is not ready until it starts.
    pub(crate) fn new(threads: usize, replicas: &[GroupReplica]) -> Replicas {
        let threads = (0..threads).map(|_| Arbiter::new().handle()).collect();
        let awaited = replicas
            .iter()
            .filter(|replica| replica.is_awaited())
            .map(GroupReplica::group)
            .collect();
        let memberships =
            replicas.iter().map(|replica| (replica.group(), replica.view())).collect();
        Replicas(Arc::new(Mutex::new(ReplicaSet {
            threads,
            awaited,
            memberships,
            ..ReplicaSet::default()
        })))
    }

    /// Returns the groups that have not admitted the node yet.
    pub(crate) fn awaited(&self) -> BTreeSet<GroupId> {
        self.all().awaited.clone()
    }

    /// For each group: this node's name in it, and its configuration.
    pub(crate) fn members(&self) -> BTreeMap<GroupId, (Option<NodeId>, Configuration)> {
        self.all().memberships.iter().map(|(group, view)| (*group, view.members())).collect()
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
    ) -> Result<(NamedInboxes, Replica), String> {
        let group = config.group;
        if group == MASTERS {
            let (master, _) = master_group(services, &config);
            let begun = (master.inboxes.clone(), master.replica.clone());
            let mut all = self.all();
            all.awaited.remove(&group);
            all.master = Some(master);
            return Ok(begun);
        }
        let thread = {
            let all = self.all();
            all.threads.get(group.0 as usize % all.threads.len().max(1)).cloned()
        };
        let replica = match thread {
            None => kv_group(services, &config),
            Some(thread) => {
                let services = services.clone();
                on(&thread, move || kv_group(&services, &config))?
            }
        };
        let begun = (replica.group.inboxes.clone(), replica.group.replica.clone());
        let mut all = self.all();
        all.awaited.remove(&group);
        all.stores.insert(group, replica);
        Ok(begun)
    }

    /// Tells all engines whether a node can be reached.
    pub(crate) fn links(&self) -> Sender<(NodeId, bool)> {
        let replicas = self.clone();
        Sender::from_fn(move |from, event| {
            let links: Vec<Sender<(NodeId, bool)>> = {
                let all = replicas.all();
                let stores = all.stores.values().map(|replica| replica.group.links.clone());
                stores.chain(all.master.iter().map(|group| group.links.clone())).collect()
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
            let Some(replica) = all.stores.get(&GroupId(group)) else {
                let here = all.stores.keys().map(|group| group.0).collect();
                return reply.send(me, Captured::NoReplica(here));
            };
            let cut = cut.filter(|_| replica.migrator.is_some());
            capture::ask(&replica.group.rsm, cut, reply, me);
        })
    }

    /// Sets or clears the change listener of every key/value replica.
    pub(crate) fn listen(&self, listener: Option<Sender<Changed>>, me: Name) {
        for replica in self.all().stores.values() {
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
            let questions =
                all.stores.values().map(|replica| 1 + usize::from(replica.migrator.is_some()));
            let missing = questions.sum::<usize>() + usize::from(all.master.is_some());
            // A group that awaits admission has no replica to query.
            let nobody = |group: &GroupId| {
                (group.0, GroupStatus { group: group.0, ..GroupStatus::default() })
            };
            let groups = all.awaited.iter().map(nobody).collect();
            let memberships = all.memberships.clone();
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
            for (group, replica) in &all.stores {
                let rsm = &replica.group.rsm;
                rsm.send(me, ToRsm::AskStatus(status(group.0)));
                if replica.migrator.is_some() {
                    let (gathering, group) = (gathering.clone(), group.0);
                    let reply = Sender::from_fn(move |_, answers: Answers<Reply>| {
                        take(&gathering, me, group, |known| known.shards = shards(&answers));
                    });
                    rsm.send(me, ToRsm::Peek { commands: vec![(0, Command::View)], reply });
                }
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
    let View { number, serving, moving, .. } = view;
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
