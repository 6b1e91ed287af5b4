//! Starts and stops the replicas' actors on their threads, and publishes the set of running
//! replicas.

use std::{
    collections::BTreeSet,
    sync::{Arc, mpsc},
};

use actix_rt::Arbiter;
use quorate_archiver::Message as ToArchiver;
use quorate_membership::Replica;
use quorate_protocol::{Division, FeatureLevel, GroupId, Name, ShardingStage};
use quorate_rsm::Message as ToRsm;
use quorate_runtime::Mailbox;
use tokio::task::AbortHandle;

use crate::{
    error::HostingError,
    group::{
        actors::{Directories, Facilities, Services, kv_group_with, master_group_with},
        config::{GroupConfig, NamedInboxes},
        settings::MASTERS,
    },
    host::threads::OwnedThread,
    members::reachable::Reachable,
    published::{Published, Publisher},
    replicas::{
        membership::GroupReplica,
        set::{Listener, Membership, ReplicaSet},
    },
};

/// The only writer of the [`ReplicaSet`]. It is a part of the hosting task.
///
/// A new replica misses no update of the links or the gateway. It either reads an update from `reachable` or `listener`, or is
/// already in the set when the update is announced.
pub(super) struct Runner {
    set: Publisher<ReplicaSet>,
    /// The threads for groups, and the groups of each. If empty, their commands run on this thread.
    threads: Vec<(OwnedThread, BTreeSet<GroupId>)>,
    reachable: Reachable,
    listener: Listener,
    archiver: Option<Mailbox<ToArchiver>>,
    facilities: Facilities,
}

impl Runner {
    /// Creates a runner without replicas. `sharding` is the stage implied by the node's settings.
    pub(super) fn new(
        threads: usize,
        sharding: ShardingStage,
        division: Option<Division>,
        reachable: Reachable,
        listener: Listener,
        archiver: Option<Mailbox<ToArchiver>>,
        facilities: Facilities,
    ) -> Runner {
        let sharding = sharding.max(ShardingStage::of_division(division.as_ref()));
        let set = Publisher::new(ReplicaSet { division, sharding, ..ReplicaSet::default() });
        let threads =
            (0..threads).map(|_| (OwnedThread(Some(Arbiter::new())), BTreeSet::new())).collect();
        Runner { set, threads, reachable, listener, archiver, facilities }
    }

    pub(super) fn reader(&self) -> Published<ReplicaSet> {
        self.set.reader()
    }

    pub(super) fn sharding(&self) -> ShardingStage {
        self.set.get().sharding
    }

    /// Puts the groups under automatic placement, once the switch to sharding is durable.
    pub(super) fn hand_to_placement(&mut self, division: Division, me: Name) {
        self.set.update(|set| {
            set.sharding = ShardingStage::of_division(Some(&division));
            set.division = Some(division);
        });
        let set = self.set.get();
        for (_, membership) in set.memberships.iter().filter(|(group, _)| **group != MASTERS) {
            membership.placer.send(me, FeatureLevel::FIRST);
        }
    }

    /// Adds a group whose membership actor runs. Its replica is not ready until it starts.
    pub(super) fn add(&mut self, replica: &GroupReplica, replica_epoch: u32, me: Name) {
        let (links, placer) = (replica.links(), replica.placer());
        self.reachable.get().iter().for_each(|node| links.send(me, (*node, true)));
        if self.sharding().is_placed() && replica.group() != MASTERS {
            placer.send(me, FeatureLevel::FIRST);
        }
        let (view, abort) = (replica.view(), replica.abort());
        let membership = Membership { view, links, placer, abort, replica_epoch };
        self.set.update(|set| _ = set.memberships.insert(replica.group(), membership));
    }

    /// Starts a replica. Returns its inboxes for peer messages, and the actors that its membership
    /// actor sends to.
    pub(super) fn start(
        &mut self,
        services: &Services,
        config: GroupConfig,
    ) -> Result<(NamedInboxes, Replica), HostingError> {
        let group = config.group;
        if group == MASTERS {
            let (master, _) =
                master_group_with(services, &config, self.facilities.consensus.clone());
            let started = (master.inboxes.clone(), master.replica.clone());
            self.set.update(|set| set.master = Some(Arc::new(master)));
            return Ok(started);
        }
        let (services, facilities) = (services.clone(), self.facilities.clone());
        let follow = self.archiver.as_ref().map(quorate_archiver::follow);
        let start = move || {
            let store = kv_group_with(&services, &config, facilities);
            // This comes before the replica's first step, so the archiver misses no entry.
            let rsm = &store.group.rsm;
            follow.into_iter().for_each(|follow| rsm.send(rsm.name(), ToRsm::Archiving(follow)));
            store
        };
        let threads = self.threads.iter_mut().map(|(_, groups)| groups);
        if let Some(groups) = threads.min_by_key(|groups| (!groups.contains(&group), groups.len()))
        {
            groups.insert(group);
        }
        let store = self.on_thread_of(group, start)?;
        let rsm = store.group.rsm.clone();
        let started = (store.group.inboxes.clone(), store.group.replica.clone());
        self.set.update(|set| _ = set.stores.insert(group, Arc::new(store)));
        if let Some(listener) = Option::clone(&self.listener.get()) {
            rsm.send(rsm.name(), ToRsm::Listen(Some(listener)));
        }
        Ok(started)
    }

    /// Stops all actors of a group. None of them takes another step.
    pub(super) fn remove(&mut self, services: &Services, group: GroupId) {
        let (mut membership, mut store) = (None, None);
        self.set.update(|set| {
            (membership, store) = (set.memberships.remove(&group), set.stores.remove(&group));
        });
        membership.inspect(|membership| membership.abort.abort());
        let aborts = store.map(|store| store.group.aborts.clone()).unwrap_or_default();
        // A thread that is gone runs no actors either.
        let _ = self.on_thread_of(group, move || aborts.iter().for_each(AbortHandle::abort));
        // The engine may be in the middle of a step.
        self.facilities.consensus.iter().for_each(|thread| thread.run(|| ()));
        self.threads.iter_mut().for_each(|(_, groups)| _ = groups.remove(&group));
        let Directories { servers, migrators, memberships, .. } = &services.directories;
        servers.remove(group);
        migrators.remove(group);
        memberships.remove(group);
        services.node.unregister(group);
    }

    /// Runs `work` on the thread of a group, and waits for its result.
    fn on_thread_of<T: Send + 'static>(
        &self,
        group: GroupId,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, HostingError> {
        let Some((OwnedThread(Some(thread)), _)) =
            self.threads.iter().find(|(_, groups)| groups.contains(&group))
        else {
            return Ok(work());
        };
        let (done, result) = mpsc::channel();
        // The receiver is gone only if the node has stopped.
        let is_running = thread.spawn_fn(move || _ = done.send(work()));
        result.recv().ok().filter(|_| is_running).ok_or(HostingError::NoThread)
    }
}
