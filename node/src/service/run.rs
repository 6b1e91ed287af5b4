//! The node of a service, on a thread of its own.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use actix_rt::System;
use quorate_cluster::Inboxes;
use quorate_protocol::{GroupId, Name, NodeId, Role};
use quorate_rsm::{Empty, Message as ToRsm, Status, machine::ReplicatedMachine};
use quorate_runtime::{Fatal, Gate, Mailbox, Sender, Transport};
use tokio::sync::{
    mpsc::{UnboundedReceiver, unbounded_channel},
    oneshot,
};

use super::{
    Config,
    calls::{Calls, Order},
};
use crate::{
    ask::ask,
    error::NodeError,
    group::{
        actors::{Directories, Group, Services, replicated},
        config::GroupConfig,
        settings::{GROUP, group_config},
    },
    host::{
        damage::heal_if_damaged,
        links::{self, Links},
        resources::{Resources, open, random},
        threads::Host,
    },
    members::peer_directory::PeerDirectory,
    replicas::membership::{self, GroupReplica},
};

/// The poll interval while waiting for recovery.
const LOOK: Duration = Duration::from_millis(2);

/// The service's local replica, once started. A node that lost its disk must be readmitted first.
type Replica<M> = Arc<OnceLock<Group<M>>>;

/// Runs a node until it is stopped, all handles are dropped, or it fails. Stores the reason in
/// `ended`.
pub(super) fn run<M: ReplicatedMachine>(
    config: &Config,
    empty: Empty<M>,
    mut orders: UnboundedReceiver<Order<M>>,
    started: oneshot::Sender<()>,
    ended: &OnceLock<String>,
) {
    let system = System::new();
    let mut started = Some(started);
    let outcome = system.block_on(serve(config, empty, &mut orders, &mut started));
    let (why, _stopped) = match outcome {
        Ok(stopped) => ("it was stopped".to_string(), stopped),
        Err(why) => {
            tracing::error!("the node of service {} has ended: {why}", config.cluster_id);
            (why.to_string(), None)
        }
    };
    // This is the only writer.
    let _ = ended.set(why);
    // This closes its sockets before the end is reported.
    drop(system);
}

/// Runs the node. Returns the sender of the stop request, if any.
///
/// # Errors
/// The node could not start or continue.
async fn serve<M: ReplicatedMachine>(
    config: &Config,
    empty: Empty<M>,
    orders: &mut UnboundedReceiver<Order<M>>,
    started: &mut Option<oneshot::Sender<()>>,
) -> Result<Option<oneshot::Sender<()>>, NodeError> {
    let resources = open(config.to_node_config()?)?;
    let (failed, mut failure) = unbounded_channel();
    let gone = failed.clone();
    let gate = Arc::new(OnceLock::<Gate>::new());
    let own = gate.clone();
    let host = Host::start(&resources, move |fatal: Fatal| {
        // The host program keeps running, so the failed node must be prevented from sending.
        own.get().into_iter().for_each(Gate::close);
        // The receiver is gone only during shutdown.
        let _ = failed.send(NodeError::Fatal(fatal));
    })?;
    // This is the only writer.
    let _ = gate.set(host.node.gate().clone());
    // The receiver is gone only during shutdown.
    let gone = Sender::from_fn(move |_, (_, why): (GroupId, String)| {
        _ = gone.send(NodeError::Removed(why))
    });
    let work = async {
        let replica = begin(&resources, &host, empty, &gone)?;
        let me = Name::of_node(resources.me.node, Role::Outside);
        let Some(rsm) = ready(&replica, me, orders).await else { return Ok(None) };
        // The receiver is gone only if the handle was dropped.
        started.take().into_iter().for_each(|started| _ = started.send(()));
        let calls = Calls { me, rsm, client_id: random()?, deadline: config.deadline };
        Ok(calls.serve(orders).await)
    };
    let outcome = tokio::select! {
        biased;
        Some(why) = failure.recv() => Err(why),
        outcome = work => outcome,
    };
    host.stop();
    if outcome.is_err() {
        heal_if_damaged(resources.disk.as_ref(), &resources.config.dir, resources.expulsion.get());
    }
    outcome
}

/// Starts the actors of the service, and the links to the other nodes.
fn begin<M: ReplicatedMachine>(
    resources: &Resources,
    host: &Host,
    empty: Empty<M>,
    gone: &Sender<(GroupId, String)>,
) -> Result<Replica<M>, NodeError> {
    let (node, files) = (host.node.clone(), host.files.clone());
    let links = Links::default();
    let transport: Arc<dyn Transport> = Arc::new(links.clone());
    let directories = Directories::new(node.id(), &transport);
    let journal = host.journal.clone();
    let services = Services { node, transport, journal, files, clerk: None, directories };
    let peer_directory = PeerDirectory::new(&resources.config, None);
    let (taken_in, begun) = unbounded_channel();
    let take = |config: GroupConfig| {
        let record = (resources.disk.as_ref(), resources.dir.member(config.group.0));
        let founder = resources.dir.identity().founder;
        GroupReplica::open(&services, record, founder, config, (&taken_in, gone))
    };
    let node_parts = (&resources.config, &*resources.dir, resources.me);
    let mut config = group_config(node_parts, GROUP, peer_directory.founders());
    config.joined = peer_directory.machines();
    let own = vec![take(config)?];
    let inboxes = Inboxes::default();
    inboxes.open(own.iter().map(GroupReplica::inbox));
    let memberships: Vec<_> = own.iter().map(GroupReplica::links).collect();

    let replica = Replica::<M>::default();
    let (place, opened) = (replica.clone(), inboxes.clone());
    let mut start = move |config: GroupConfig| {
        let Services { node, transport, journal, files, .. } = &services;
        let group = replicated(node, &config, empty.clone(), None, transport, journal, files);
        opened.open(group.inboxes.clone());
        let begun = group.replica.clone();
        place.set(group).map_err(|_| NodeError::ReplicaStartedTwice)?;
        Ok::<_, NodeError>(begun)
    };
    let waiting = membership::start_members(own, &mut start)?;
    actix_rt::spawn(membership::start_on_admission(waiting, begun, start));

    let engine = replica.clone();
    let peer_events = Sender::from_fn(move |from, event: (NodeId, bool)| {
        engine.get().into_iter().for_each(|group| group.links.send(from, event));
        memberships.iter().for_each(|membership| membership.send(from, event));
    });
    let peers = peer_directory.peers();
    // A copied directory then waits for all members.
    let groups: quorate_cluster::AskGroups = Arc::new(|| Box::pin(async { Some(vec![]) }));
    links::start(resources, (host, None), &links, &inboxes, peers, peer_events, groups)?;
    Ok(replica)
}

/// Waits until the state is recovered. Returns `None` if all handles are dropped meanwhile.
async fn ready<M: ReplicatedMachine>(
    replica: &OnceLock<Group<M>>,
    me: Name,
    orders: &UnboundedReceiver<Order<M>>,
) -> Option<Mailbox<ToRsm<M>>> {
    while !orders.is_closed() {
        if let Some(Group { rsm, .. }) = replica.get() {
            let status: Option<Status> = ask(|reply| rsm.send(me, ToRsm::AskStatus(reply))).await;
            if status.is_some_and(|status| status.ready) {
                return Some(rsm.clone());
            }
        }
        tokio::time::sleep(LOOK).await;
    }
    None
}
