//! A node that serves Redis clients without sockets or threads. The simulator runs it.

use std::{rc::Rc, sync::Arc};

use quorate_archiver::Message as ToArchiver;
use quorate_clerk::Clerk;
use quorate_gateway::{
    Counts, Gateway, MembershipOutcome, Message as ToGateway, Pipe, Totals, connect, gateway,
};
use quorate_persistence::ColdTier;
use quorate_protocol::{Name, NodeId, Role};
use quorate_runtime::{Mailbox, PendingActor, Sender};
use quorate_shardmaster::Site;
use tokio::task::AbortHandle;

use crate::{
    config::NodeConfig,
    error::HostingError,
    frontend::{
        clients::describe,
        command_path::{CommandPath, Machine, report_busy},
    },
    group::{
        actors::{Facilities, Services},
        settings::first_stage,
        watchdog,
    },
    members::{
        peer_directory::PeerDirectory,
        reachable,
        tracker::{self, Subscribers},
    },
    published::Publisher,
    replicas::{
        hosting::{Hosted, HostingConfig, NodeState, spawn_in_node},
        list::ReplicaList,
    },
};

pub use quorate_dashboard::GroupStatus;

/// What a node reports of its replicas.
pub async fn status(replicas: &crate::Replicas, node: NodeId) -> Option<Vec<GroupStatus>> {
    crate::replicas::status::collect(replicas, Name::of_node(node, Role::Outside)).await
}

/// The gateway and the clerk of a simulated node.
pub struct Frontend {
    gateway: Mailbox<ToGateway>,
    totals: Arc<Totals>,
    /// Takes the news that a peer is up or down.
    pub peer_events: Sender<(NodeId, bool)>,
    /// They stop its actors and tasks.
    pub aborts: Vec<AbortHandle>,
}

impl Frontend {
    /// Opens a client's connection.
    pub fn connect(&self) -> Pipe {
        connect(&self.gateway, &self.totals)
    }

    /// Ends the connections, as in a planned stop.
    pub fn stop(&self) {
        self.gateway.send(self.gateway.name(), ToGateway::Stop);
    }
}

/// Like [`crate::hosting::spawn`], and also starts a clerk and a gateway with these settings.
///
/// # Errors
/// A file of the directory is unreadable, or a replica cannot start.
pub fn spawn(
    settings: NodeConfig,
    site: Site,
    archiver: Option<Mailbox<ToArchiver>>,
    cold: Option<ColdTier>,
    mut services: Services,
    mut config: HostingConfig,
) -> Result<(Hosted, Frontend), HostingError> {
    let Services { node, transport, files, directories, .. } = services.clone();
    let named = |role| Name::of_node(node.id(), role);
    let pending_clerk = PendingActor::<Clerk>::new(&node, named(Role::Clerk));
    let pending_gateway = PendingActor::<Gateway>::new(&node, named(Role::Gateway));
    let (name, clerk, mailbox) =
        (named(Role::Outside), pending_clerk.mailbox(), pending_gateway.mailbox());
    (config.open)([(clerk.name(), clerk.inbox()), (mailbox.name(), mailbox.inbox())].into());

    let (link_events, reachable) = reachable::track();
    let subscribers = Subscribers {
        links: Arc::new(|| None),
        gateway: mailbox.clone(),
        clerk: clerk.clone(),
        files,
        file: config.dir.join("members"),
        describe: describe(&settings, &reachable),
    };
    let list = ReplicaList::load(config.disk.as_ref(), &config.dir)?;
    let division = list.as_ref().and_then(|list| list.division.as_ref());
    let peers = PeerDirectory::new(&settings, None);
    let members = tracker::start(peers, first_stage(&settings), division, subscribers, name);

    directories.watch_links(reachable.clone());
    services.clerk = Some(clerk.clone());
    (config.heard, config.divided) = (members.configurations(), members.divisions());
    let listener = Publisher::default();
    let state = NodeState {
        members: Some(members.clone()),
        reachable: reachable.clone(),
        listener: listener.reader(),
        site,
        archiver,
        facilities: Facilities { cold: cold.clone(), consensus: None },
    };
    let hosted = spawn_in_node(services, config, list, state)?;

    let report = watchdog::report(node.clone(), report_busy(transport.clone(), members.clone()));
    let report = node.command_time().get().map(|_| actix_rt::spawn(report).abort_handle());
    let path = CommandPath {
        settings,
        name,
        clerk,
        gateway: mailbox.clone(),
        transport,
        directories,
        replicas: hosted.replicas.clone(),
        members,
        reachable: reachable.clone(),
    };
    let (counts, peer_events) = (Counts::default(), path.peer_events(link_events));
    let totals = counts.totals();
    let (newest, clerk) = path.start_clerk(pending_clerk, cold);
    let machine = machine(&path.settings, path.look(&newest));
    let wiring = Rc::new(path.wire_gateway(machine, listener, counts)());
    let actor = pending_gateway.spawn(move |_| gateway(wiring.clone(), None, &reachable.get()));
    Ok((
        hosted,
        Frontend {
            gateway: mailbox,
            totals,
            peer_events,
            aborts: [clerk, actor].into_iter().chain(report).collect(),
        },
    ))
}

fn machine(settings: &NodeConfig, look: Sender<()>) -> Machine {
    let refuse = |from, (_, reply): (_, Sender<MembershipOutcome>)| {
        reply.send(from, MembershipOutcome::Refused("the simulator changes the members".into()));
    };
    Machine {
        users: Arc::default(),
        remember_users: Sender::from_fn(|_, _| {}),
        encryption: None,
        clients_max: settings.clients_max,
        clock: None,
        usage: None,
        on_input: drop,
        memory_bytes: 0,
        zone: None,
        look,
        admin: Sender::from_fn(refuse),
    }
}
