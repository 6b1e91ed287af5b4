//! A node as a process of its own: real disk, real sockets, real threads.
//!
//! ```text
//!   main thread      consensus, rsm, kvserver, clerk, gateway, cluster links
//!   http thread      debug endpoints
//!   others           those of every node, see `host`
//! ```

use std::{
    collections::BTreeSet,
    net::{SocketAddr, TcpListener},
    process::exit,
    rc::Rc,
    sync::{Arc, Mutex},
    time::Duration,
};

use actix_rt::System;
use quorate_clerk::{Clerk, Config as ClerkConfig, Layout, Message as ToClerk, Servers};
use quorate_cluster::{Faults, Inboxes};
use quorate_dashboard::{
    BackupOf, GroupStatus, Measured, Message as ToMonitor, Monitor, NodeStatus, Sources,
};
use quorate_gateway::{
    Config as GatewayConfig, Counts, Gateway, Message as ToGateway, NodeInfo,
    Redirect as GatewayRedirect,
};
use quorate_persistence::JournalSubscribers;
use quorate_protocol::{GroupId, Name, NodeId, Role};
use quorate_rsm::Stages;
use quorate_runtime::{Mailbox, Node, Peers, PendingActor, Sender, Transport};
use quorate_shardmaster::Configuration;
use tokio::{
    runtime::Handle,
    signal::unix::{Signal, SignalKind, signal},
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
};

use crate::{
    admin_service::{self, AdminService, Shared, Subscribers},
    ask::ask,
    clients::{Newest, changes, describe, look, node_info},
    config::{NodeConfig, Redirect},
    damage::{heal_if_damaged, say},
    group::{Directories, Services},
    group_config::GroupConfig,
    groups::{GROUP, form, group_configs, groups, masters},
    host::{Host, wall_ms, wall_us},
    links::{self, Links},
    membership::{self, GroupReplica},
    monitor::{self, Meters},
    peer_directory::PeerDirectory,
    protection::remember_users,
    reachable::Reachable,
    replicas::Replicas,
    resources::{ClientPorts, Resources, open},
    usage::{host_usage, usage},
};

/// Exit code of a node that cannot go on: see what it said last.
pub const EXIT_FATAL: i32 = 70;

/// Why a node has ended that was not told to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// It could not start, or go on; the text says what to do next.
    Failed(String),
    /// It is a member no more: removed, or another has taken its place. It would say so again.
    Removed(String),
}

impl From<String> for Ended {
    fn from(text: String) -> Self {
        Ended::Failed(text)
    }
}

/// How long clients get their last answers when the node stops.
const GOODBYE: Duration = Duration::from_millis(50);

/// A node that runs.
#[derive(Clone, Debug)]
pub struct Ready {
    /// Its number.
    pub node: u32,
    /// Where clients reach it.
    pub resp: SocketAddr,
    /// Where other nodes reach it.
    pub peer: SocketAddr,
    /// Its debug endpoints.
    pub debug: SocketAddr,
    /// Whether its directory was made just now.
    pub new: bool,
    /// The groups that have to take it in before it serves their keys: its directory was empty, and the
    /// cluster had been formed.
    pub awaited: Vec<u32>,
}

fn address_of(listener: &TcpListener) -> Result<SocketAddr, String> {
    listener.local_addr().map_err(|error| error.to_string())
}

/// Runs a node on this thread until SIGINT or SIGTERM comes, or `stop` resolves. `on_ready` is
/// called once its sockets are open and its state has been recovered. A node that cannot go on
/// says why on standard error and ends the process with [`EXIT_FATAL`].
///
/// # Errors
/// Why it could not start, or has ended without being told to. It cannot start in async code, which it would block.
pub fn run(
    config: NodeConfig,
    on_ready: impl FnOnce(Ready) + 'static,
    stop: impl Future<Output = ()> + 'static,
) -> Result<(), Ended> {
    if Handle::try_current().is_ok() {
        let text =
            "a node takes a thread for itself: in async code, run it in `std::thread::spawn`";
        return Err(Ended::Failed(text.into()));
    }
    config.check().map_err(|error| error.to_string())?;
    let system = System::new();
    system.block_on(serve(config, on_ready, stop))
}

async fn serve(
    config: NodeConfig,
    on_ready: impl FnOnce(Ready),
    stop: impl Future<Output = ()>,
) -> Result<(), Ended> {
    let (version, cluster) = (env!("CARGO_PKG_VERSION"), &config.cluster_id);
    tracing::info!(node = config.node, %cluster, version, pid = std::process::id(), "the node starts");
    let resources = open(config)?;
    let ports = ClientPorts::open(&resources)?;
    let me = resources.me.node;
    let (disk, dir) = (resources.disk.clone(), resources.config.dir.clone());
    let (ends, expulsion) = (Mutex::new(()), resources.expulsion.clone());
    let on_fatal = move |fatal: quorate_runtime::Fatal| {
        // One at a time, and the first one ends the process: the others may only miss what it has set
        // aside.
        let _first = ends.lock();
        tracing::error!("{fatal}");
        say(&format!("the node stops: {fatal}"));
        heal_if_damaged(disk.as_ref(), &dir, expulsion.get());
        exit(EXIT_FATAL);
    };
    let host = Host::start(&resources, on_fatal)?;
    let Host { node, journal, files, subscribers, .. } = &host;
    let name = Name::of_node(me, Role::Outside);

    let clerk_actor = PendingActor::<Clerk>::new(node, Name::of_node(me, Role::Clerk));
    let gateway_actor = PendingActor::<Gateway>::new(node, Name::of_node(me, Role::Gateway));
    let monitor_actor = PendingActor::<Monitor>::new(node, Name::of_node(me, Role::Monitor));
    let (clerk, gateway) = (clerk_actor.mailbox(), gateway_actor.mailbox());
    let monitor = monitor_actor.mailbox();
    let links = Links::default();
    let transport: Arc<dyn Transport> = Arc::new(links.clone());
    let directories = Directories::new(me, &transport);
    let services_transport = transport.clone();
    let services = Services {
        node: node.clone(),
        transport,
        journal: journal.clone(),
        files: files.clone(),
        clerk: Some(clerk.clone()),
        directories: directories.clone(),
    };
    let inboxes = Inboxes::default();
    let (begin, begun) = unbounded_channel();
    let (removed, told_removed) = unbounded_channel();
    let gone = Sender::from_fn(move |_, (group, why): (GroupId, String)| {
        tracing::error!(%group, "{why}");
        // Nobody listens only if the node ends already.
        let _ = removed.send(why);
    });
    let founder = resources.dir.identity().founder;
    let reachable = Reachable::default();
    let peer_directory = PeerDirectory::new(&resources.config, resources.members.clone())
        .without(resources.dir.identity().foreign.clone());
    let describe = describe(&resources.config, &reachable);
    let info = NodeInfo {
        users: ports.users.clone(),
        is_protected: resources.config.protected_mode == Some(true),
        ..node_info(&peer_directory, &describe)
    };
    let late = links.clone();
    let shared = Shared::new(
        peer_directory,
        Subscribers {
            links: Arc::new(move || late.get().cloned()),
            gateway: gateway.clone(),
            clerk: clerk.clone(),
            files: files.clone(),
            file: resources.dir.members(),
            describe,
        },
    );
    let (stages, counts) = (Arc::new(Stages::default()), Rc::new(Counts::default()));
    let configs = group_configs(&resources, &shared.peer_directory());
    let own_replicas = configs.into_iter().map(|mut config| {
        config.rsm.stages = stages.clone();
        if admin_service::watched(&resources.config, config.group) {
            config.configured = Some(shared.configured());
        }
        let record = (resources.disk.as_ref(), resources.dir.member(config.group.0));
        GroupReplica::take(&services, record, founder, config, (&begin, &gone))
    });
    let own_replicas: Vec<GroupReplica> = own_replicas.collect::<Result<_, String>>()?;
    inboxes.open(own_replicas.iter().map(GroupReplica::inbox));
    let memberships: Vec<_> = own_replicas.iter().map(GroupReplica::links).collect();
    let replicas = Replicas::new(resources.config.group_threads, &own_replicas);
    let awaited = replicas.awaited();
    let (beginning, opened) = (replicas.clone(), inboxes.clone());
    let mut start = move |config: GroupConfig| {
        let (own, replica) = beginning.begin(&services, config)?;
        opened.open(own);
        Ok(replica)
    };
    let waiting = membership::begin(own_replicas, &mut start)?;
    actix_rt::spawn(membership::wait(waiting, begun, Box::new(start)));

    let newest = Newest::default();
    let clerk_config = ClerkConfig {
        retry: Duration::from_millis(if resources.config.lossy_network { 100 } else { 500 }),
        deadline: Some(Duration::from_millis(resources.config.request_deadline_ms)),
        under_way_max: 8192,
        sessions: true,
    };
    let (users, known) = (gateway.clone(), shared.clone());
    let started = Sender::from_fn(move |from, ()| {
        users.send(from, ToGateway::ClerkStarted);
        known.tell_clerk(from);
    });
    let (users, known) = (gateway.clone(), newest.clone());
    let configured = Sender::from_fn(move |from, configuration: Arc<Configuration>| {
        known.set(configuration.clone());
        users.send(from, ToGateway::Configured(configuration));
    });
    let masters: Vec<NodeId> = masters(&resources.config);
    // A node without a replica asks the others, until its group has taken it in.
    let all = shared.peer_directory().machines().into_iter();
    let servers: Vec<NodeId> =
        all.filter(|node| (*node == me) != awaited.contains(&GROUP)).collect();
    clerk_actor.spawn(move |ctx| {
        let layout = match masters.is_empty() {
            true => Layout::Whole { group: GROUP, nodes: servers.clone() },
            false => {
                let (nodes, masters) = (masters.clone(), directories.masters.clone());
                Layout::Sharded { nodes, masters }
            }
        };
        let servers = Servers {
            layout,
            servers: directories.servers.clone(),
            started: Some(started.clone()),
            configured: Some(configured.clone()),
        };
        Clerk::new(clerk_config, servers, ctx)
    });
    let admin = AdminService {
        me: name,
        config: resources.config.clone(),
        clerk: clerk.clone(),
        memberships: directories.memberships.clone(),
        replicas: replicas.clone(),
        reachable: reachable.clone(),
        shared: shared.clone(),
    };
    let (members, calls) = admin_service::calls();
    actix_rt::spawn(admin.serve(calls));
    let (others, peers) = (shared.clone(), Peers::new(gateway.clone(), services_transport));
    let others = Sender::from_fn(move |from, (to, message): (Option<NodeId>, ToGateway)| {
        let machines = others.peer_directory().machines().into_iter();
        let is_meant = |node: &NodeId| *node != me && to.is_none_or(|to| to == *node);
        let machines: Vec<NodeId> = machines.filter(is_meant).collect();
        peers.send_all(from, &machines, message);
    });
    let gateway_config = Rc::new(GatewayConfig {
        others,
        listen: ports.resp.try_clone().map_err(|error| error.to_string())?,
        listen_sentinel: match &ports.sentinel {
            Some(listen) => Some(listen.try_clone().map_err(|error| error.to_string())?),
            None => None,
        },
        clerk: clerk.clone(),
        encryption: resources.encryptions.as_ref().map(|both| both.clients.clone()),
        info,
        redirect: match resources.config.redirect {
            Redirect::Never => GatewayRedirect::Never,
            Redirect::Always => GatewayRedirect::Always,
        },
        groups: groups(resources.config.sharding.as_ref()),
        clients_max: resources.clients_max,
        login_deadline: Duration::from_millis(resources.config.login_deadline_ms),
        clock: Some(wall_us),
        usage: Some(usage),
        look: look(&replicas, &newest, &gateway, (name, &shared)),
        remember_users: remember_users(files.clone(), &resources.dir.users()),
        changes: changes(&replicas, &gateway, name),
        members,
        counts: counts.clone(),
    });
    let known = reachable.clone();
    gateway_actor.spawn(move |_| Gateway::new(gateway_config.clone(), &known.all()));
    let meters = Meters {
        node: node.clone(),
        replicas: replicas.clone(),
        journal: journal.clone(),
        subscribers: subscribers.clone(),
        counts: counts.clone(),
    };
    let monitor_config = monitor::config(monitor.clone(), (&links, &shared), meters);
    monitor_actor.spawn(move |_| Monitor::new(monitor_config.clone()));
    inboxes.open([
        (clerk.name(), clerk.inbox()),
        (gateway.name(), gateway.inbox()),
        (monitor.name(), monitor.inbox()),
    ]);
    let (engines, users, routes) = (replicas.links(), gateway.clone(), clerk.clone());
    let peer_events = Sender::from_fn(move |from, (node, up)| {
        engines.send(from, (node, up));
        reachable.set(node, up);
        memberships.iter().for_each(|membership| membership.send(from, (node, up)));
        users.send(from, ToGateway::Peer(node, up));
        routes.send(from, ToClerk::Peer(node, up));
    });
    let peers = shared.peer_directory().peers();
    links::start(&resources, &host, &links, &inboxes, peers, peer_events)?;
    // What was learned before they were there.
    shared.tell(name);

    let measured = Measured { gateway: counts.totals(), stages, host: host_usage(&resources) };
    let counted = (subscribers.clone(), measured);
    let http = dashboard((&resources, &ports), node, &links, counted, &replicas, &monitor)?;
    let status = replicas.ask(name);
    let own = |group: &GroupStatus| !awaited.contains(&GroupId(group.group));
    let ready = |groups: Vec<GroupStatus>| {
        groups.iter().filter(|group| own(group)).all(|group| group.status.ready)
    };
    let recovered = async {
        while !ask(|reply| status.send(name, reply)).await.is_some_and(ready) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    // From here on, so that none is lost of those that come as soon as the node says that it is ready.
    let mut signals = Signals::new()?;
    tokio::select! {
        biased;
        signal = signals.next() => {
            tracing::info!("the node stops before it was ready: {signal}");
            return Ok(());
        }
        () = recovered => {}
    }
    if let Some(sharding) = &resources.config.sharding {
        actix_rt::spawn(form(clerk.clone(), sharding.clone(), name));
    }
    on_ready(Ready {
        node: me.0,
        resp: address_of(&ports.resp)?,
        peer: address_of(&resources.peer)?,
        debug: address_of(&ports.debug)?,
        new: resources.dir.is_new(),
        awaited: awaited.iter().map(|group| group.0).collect(),
    });
    let removed = wait_for_end(signals, stop, told_removed).await?;
    gateway.send(name, ToGateway::Stop);
    clerk.send(name, ToClerk::Stop);
    replicas.stop(name);
    tokio::time::sleep(GOODBYE).await;
    http.stop();
    removed.map_or(Ok(()), |why| Err(Ended::Removed(why)))
}

/// The names that the configuration gives to nodes.
fn names(config: &NodeConfig) -> Vec<String> {
    let addresses = config.nodes.iter().flat_map(|node| [&node.peer, &node.resp]);
    let hosts = addresses.filter_map(|address| Some(address.rsplit_once(':')?.0.to_string()));
    hosts.collect::<BTreeSet<String>>().into_iter().collect()
}

fn dashboard(
    (resources, ports): (&Resources, &ClientPorts),
    node: &Node,
    links: &Links,
    (journal, measured): (JournalSubscribers, Measured),
    replicas: &Replicas,
    monitor: &Mailbox<ToMonitor>,
) -> Result<quorate_dashboard::Handle, String> {
    let name = Name::of_node(node.id(), Role::Outside);
    let ask = replicas.ask(name);
    let sources = Sources {
        node: node.clone(),
        cluster: links.get().cloned(),
        journal,
        measured,
        ask_status: Sender::from_fn(move |from, reply: Sender<NodeStatus>| {
            let reply = Sender::from_fn(move |from, groups| {
                reply.send(from, NodeStatus::of(groups));
            });
            ask.send(from, reply);
        }),
        look: monitor.sender(),
        take_checkpoint: replicas.take_checkpoint(name),
        backup: BackupOf {
            cluster_id: resources.config.cluster_id.clone(),
            engine: resources.config.engine.to_string(),
            wall_ms,
            capture: replicas.capture(name),
        },
        faults: Faults::none(),
        full_disk: resources.full_disk.clone(),
        faults_allowed: resources.config.allow_fault_injection,
        version: env!("CARGO_PKG_VERSION").to_string(),
        names: names(&resources.config),
        token: resources.config.debug_token.clone(),
    };
    let listener = ports.debug.try_clone().map_err(|error| error.to_string())?;
    quorate_dashboard::spawn_thread(listener, sources).map_err(|error| error.to_string())
}

/// What the system sends to end a node.
struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// It ends no node, as in Redis: a terminal has closed, or somebody wants settings to be read again.
    _hang_up: Signal,
}

impl Signals {
    fn new() -> Result<Self, String> {
        let listen = |kind| signal(kind).map_err(|error| error.to_string());
        Ok(Signals {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            _hang_up: listen(SignalKind::hangup())?,
        })
    }

    /// The name of the next one that ends the node.
    async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.terminate.recv() => "SIGTERM",
        }
    }
}

/// Until somebody wants the node to end, or it is a member no more: then why.
async fn wait_for_end(
    mut signals: Signals,
    stop: impl Future<Output = ()>,
    mut removed: UnboundedReceiver<String>,
) -> Result<Option<String>, String> {
    let (why, removed) = tokio::select! {
        biased;
        signal = signals.next() => (signal, None),
        () = stop => ("it was told to", None),
        Some(why) = removed.recv() => ("it is a member no more", Some(why)),
    };
    tracing::info!("the node stops: {why}");
    Ok(removed)
}
