//! Starts the actors of a node, in stages. Each stage is built from the one before, so the types fix the order.
//!
//! ```text
//!   Wiring      every actor has an address; none of them runs
//!   Groups      the replicas run
//!   Frontend    the clerk, the gateway and the monitor run; every inbox is open
//!   LiveNode    other nodes and the debug endpoints reach them
//! ```

mod shards;

use std::{
    collections::BTreeSet,
    net::TcpListener,
    rc::Rc,
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use quorate_clerk::{Clerk, Message as ToClerk};
use quorate_cluster::{Faults, Inboxes};
use quorate_dashboard::{
    BackupOf, ClientPort, Exchange, GroupStatus, Kill, LatestUsers, Measured, Message as ToMonitor,
    Monitor, NodeStatus, Sources,
};
use quorate_gateway::{Counts, HttpSink, Message as ToGateway, Totals};
use quorate_placement::Message as ToPlacement;
use quorate_protocol::{Division, FeatureLevel, GroupId, Name, NodeId, Role};
use quorate_rsm::{Changed, Stages};
use quorate_runtime::{Mailbox, PendingActor, Sender, Transport};
use tokio::{
    sync::Semaphore,
    time::{sleep, timeout},
};

use crate::{
    ask::ask,
    config::NodeConfig,
    error::NodeError,
    frontend::{
        admin::{self, AdminService},
        archive::{ArchiveService, PendingArchiver},
        clients::{ConfigurationCache, describe},
        command_path::{CommandPath, Machine, report_busy},
        gateway_threads::{self, PendingGateway},
        log_windows,
        monitor::{self, Meters},
        upgrade,
    },
    group::{
        actors::{Directories, Facilities, Services},
        settings::{first_groups, first_stage, group_config},
        watchdog,
    },
    host::authority::has_key_on_its_disk,
    host::{
        busy_poll,
        consensus::ConsensusThread,
        links::{self, Links},
        protection::{local_token, remember_users},
        resources::{ClientPorts, Resources},
        threads::{Host, OwnedThread, giving_way, wall_ms, wall_us},
        usage::{host_usage, site, usage},
    },
    members::ca_holders::CaHolders,
    members::{
        peer_directory::PeerDirectory,
        reachable::{self, Reachable},
        tracker::{self, Members, Subscribers},
    },
    published::Publisher,
    replicas::{
        handover::hand_over,
        hosting::{self, Hosted, HostingConfig, NodeState},
        list::ReplicaList,
        placement,
        set::{Listener, Replicas},
        status,
    },
};

/// The grace period for sending final replies at shutdown.
const GOODBYE: Duration = Duration::from_millis(50);

/// Extra time beyond the request deadline that a stopping node waits for its clients' last
/// commands, which may start late.
const DRAIN_MARGIN: Duration = Duration::from_millis(700);
/// How long a removed node waits for its members file to be saved.
const LAST_SAVE: Duration = Duration::from_secs(10);
/// How long it then waits for the store, which may not reach it.
const LAST_WRITE: Duration = Duration::from_secs(3);
/// The interval at which a node checks whether it has recovered, or has closed all connections.
const LOOK: Duration = Duration::from_millis(2);

/// Starts a node. `removed` gets the reason if a group no longer has it as a member.
pub(crate) fn start<'a>(
    resources: &'a Resources,
    ports: &'a ClientPorts,
    host: &'a Host,
    removed: &Sender<(GroupId, String)>,
) -> Result<LiveNode<'a>, NodeError> {
    let list = ReplicaList::load(resources.disk.as_ref(), &resources.config.dir)?;
    let division = list.as_ref().and_then(|list| list.division.as_ref());
    let (wiring, actors) = Wiring::new(resources, ports, host, division)?;
    wiring.start_groups(list, actors.listener.reader(), removed)?.start_frontend(actors)?.connect()
}

/// The addresses of a node's actors, and the state that they read.
struct Wiring<'a> {
    resources: &'a Resources,
    ports: &'a ClientPorts,
    host: &'a Host,
    /// The sender name for messages from outside any actor.
    name: Name,
    clerk: Mailbox<ToClerk>,
    gateway: Mailbox<ToGateway>,
    monitor: Mailbox<ToMonitor>,
    archiver: ArchiveService,
    links: Links,
    inboxes: Inboxes,
    /// Owns `reachable`.
    link_events: Sender<(NodeId, bool)>,
    reachable: Reachable,
    members: Members,
    consensus: ConsensusThread,
    /// Those of the gateway and of consensus.
    _threads: [OwnedThread; 2],
}

/// Actors that have an address, and do not run yet.
struct PendingActors {
    clerk: PendingActor<Clerk>,
    gateway: PendingGateway,
    monitor: PendingActor<Monitor>,
    archiver: PendingArchiver,
    /// The gateway will own it.
    listener: Publisher<Option<Sender<Changed<quorate_kvserver::Changes>>>>,
}

/// A node whose replicas run.
struct Groups<'a> {
    wiring: Wiring<'a>,
    directories: Directories,
    replicas: Replicas,
    /// The groups that have not admitted this node yet.
    awaited: BTreeSet<GroupId>,
    placement: Mailbox<ToPlacement>,
    stages: Arc<Stages>,
}

/// A node whose actors all run.
struct Frontend<'a> {
    groups: Groups<'a>,
    totals: Arc<Totals>,
    client_port: ClientPort,
}

/// A node that accepts connections from clients, peers and debug tools.
pub(crate) struct LiveNode<'a> {
    groups: Groups<'a>,
    totals: Arc<Totals>,
    http: quorate_dashboard::Handle,
}

impl<'a> Wiring<'a> {
    fn new(
        resources: &'a Resources,
        ports: &'a ClientPorts,
        host: &'a Host,
        division: Option<&Division>,
    ) -> Result<(Self, PendingActors), NodeError> {
        let name = |role| Name::of_node(resources.me.node, role);
        let (gateway, gateway_thread) = PendingGateway::new(&host.node, gateway_threads::count()?)?;
        let actors = PendingActors {
            clerk: PendingActor::new(&host.node, name(Role::Clerk)),
            gateway,
            monitor: PendingActor::new(&host.node, name(Role::Monitor)),
            archiver: PendingArchiver::new(&host.node),
            listener: Publisher::default(),
        };
        let (links, (link_events, reachable)) = (Links::default(), reachable::track());
        let peer_directory = PeerDirectory::new(&resources.config, resources.members.clone())
            .without(resources.dir.identity().foreign.clone());
        let late = links.clone();
        let subscribers = Subscribers {
            links: Arc::new(move || late.get().cloned()),
            gateway: actors.gateway.mailbox(),
            clerk: actors.clerk.mailbox(),
            files: host.files.clone(),
            file: resources.dir.members(),
            describe: describe(&resources.config, &reachable),
        };
        let (stage, outside) = (first_stage(&resources.config), name(Role::Outside));
        let members = tracker::start(peer_directory, stage, division, subscribers, outside);
        let report = report_busy(Arc::new(links.clone()), members.clone());
        let ((consensus, consensus_thread), node) = (ConsensusThread::start(), host.node.clone());
        let memory_bytes = site(&resources.config).memory_bytes;
        node.ledger().fit_logs(memory_bytes);
        if memory_bytes > 0 {
            node.ledger().fit_data(memory_bytes);
        }
        consensus.run(move || _ = actix_rt::spawn(watchdog::report(node, report)));
        let wiring = Wiring {
            resources,
            ports,
            host,
            name: outside,
            clerk: actors.clerk.mailbox(),
            gateway: actors.gateway.mailbox(),
            monitor: actors.monitor.mailbox(),
            archiver: actors.archiver.service(resources),
            links,
            inboxes: Inboxes::default(),
            link_events,
            reachable,
            members,
            consensus,
            _threads: [gateway_thread, consensus_thread],
        };
        Ok((wiring, actors))
    }

    fn start_groups(
        self,
        list: Option<ReplicaList>,
        listener: Listener,
        removed: &Sender<(GroupId, String)>,
    ) -> Result<Groups<'a>, NodeError> {
        let Wiring { resources, host, members, inboxes, .. } = &self;
        let transport: Arc<dyn Transport> = Arc::new(self.links.clone());
        let directories = Directories::new(resources.me.node, &transport);
        directories.watch_links(self.reachable.clone());
        let services = Services {
            node: host.node.clone(),
            transport,
            journal: host.journal.clone(),
            files: host.files.clone(),
            clerk: Some(self.clerk.clone()),
            directories: directories.clone(),
        };
        let stages = Arc::new(Stages::default());
        let (settings, dir, me) = (resources.config.clone(), resources.dir.clone(), resources.me);
        let (known, timed) = (members.clone(), stages.clone());
        let config = move |group, founders| {
            let mut config = group_config((&settings, &dir, me), group, founders);
            config.rsm.stages = timed.clone();
            if known.cluster_group() == Some(group) {
                config.joined = known.peer_directory().machines();
            }
            config
        };
        let (opened, closed) = (inboxes.clone(), inboxes.clone());
        let config = HostingConfig {
            disk: resources.disk.clone(),
            dir: resources.config.dir.clone(),
            is_founder: resources.dir.identity().founder,
            groups: first_groups(&resources.config),
            shards: 0,
            threads: gateway_threads::for_groups(
                resources.config.group_threads,
                gateway_threads::count()?,
            ),
            config: Box::new(config),
            open: Box::new(move |own| opened.open(own)),
            close: Box::new(move |group| closed.close(group)),
            heard: members.configurations(),
            divided: members.divisions(),
            removed: removed.clone(),
        };
        let state = NodeState {
            members: Some(members.clone()),
            reachable: self.reachable.clone(),
            listener,
            site: site(&resources.config),
            archiver: Some(self.archiver.mailbox.clone()),
            facilities: Facilities {
                cold: host.cold.clone(),
                consensus: Some(self.consensus.clone()),
            },
        };
        let Hosted { replicas, placement } = hosting::spawn_in_node(services, config, list, state)?;
        let awaited = replicas.awaited();
        Ok(Groups { wiring: self, directories, replicas, placement, awaited, stages })
    }
}

impl<'a> Groups<'a> {
    fn start_frontend(self, actors: PendingActors) -> Result<Frontend<'a>, NodeError> {
        let Wiring { host, clerk, gateway, monitor, links, members, inboxes, .. } = &self.wiring;
        let counts = Counts::default();
        let totals = counts.totals();
        let (newest, _) = self.command_path().start_clerk(actors.clerk, host.cold.clone());
        let (http, connections) = tokio::sync::mpsc::channel(quorate_dashboard::CONNECTIONS_MAX);
        let saved = self.wiring.ports.users.clone();
        let latest_users = Publisher::new(LatestUsers { users: saved, is_confirmed: false });
        let latest = latest_users.reader();
        self.start_gateway((actors.gateway, http, latest_users), actors.listener, &newest, counts)?;
        let asked = gateway.clone();
        let users =
            Sender::from_fn(move |from, reply| asked.send(from, ToGateway::AskUsers(reply)));
        let client_port =
            ClientPort::new(self.wiring.name, connections, users, Box::new(move || latest.get()));
        let meters = Meters {
            node: host.node.clone(),
            replicas: self.replicas.clone(),
            journal: host.journal.clone(),
            subscribers: host.subscribers.clone(),
            totals: totals.clone(),
        };
        let config = monitor::config(monitor.clone(), (links, members), meters);
        actors.monitor.spawn(move |_| Monitor::new(config.clone()));
        actors.archiver.spawn(self.wiring.resources, links, members, &self.replicas);
        let archiver = &self.wiring.archiver.mailbox;
        inboxes.open([
            (archiver.name(), archiver.inbox()),
            (clerk.name(), clerk.inbox()),
            (gateway.name(), gateway.inbox()),
            (monitor.name(), monitor.inbox()),
        ]);
        Ok(Frontend { groups: self, totals, client_port })
    }

    fn command_path(&self) -> CommandPath {
        let Wiring { resources, name, clerk, gateway, links, reachable, members, .. } =
            &self.wiring;
        CommandPath {
            settings: resources.config.clone(),
            name: *name,
            clerk: clerk.clone(),
            gateway: gateway.clone(),
            transport: Arc::new(links.clone()),
            directories: self.directories.clone(),
            replicas: self.replicas.clone(),
            members: members.clone(),
            reachable: reachable.clone(),
        }
    }

    /// `None` unless the nodes have the CA's key on their disks.
    fn ca_holders(&self) -> Option<CaHolders> {
        let Wiring { name, resources, clerk, members, .. } = &self.wiring;
        has_key_on_its_disk(&resources.config).then_some(CaHolders {
            me: *name,
            tls: resources.encryptions.as_ref()?.clients.tls.clone(),
            clerk: clerk.clone(),
            replicas: self.replicas.clone(),
            members: members.clone(),
        })
    }

    fn start_gateway(
        &self,
        (actor, http, latest_users): (PendingGateway, HttpSink, Publisher<LatestUsers>),
        listener: Publisher<Option<Sender<Changed<quorate_kvserver::Changes>>>>,
        newest: &ConfigurationCache,
        counts: Counts,
    ) -> Result<(), NodeError> {
        let Groups { wiring, directories, replicas, .. } = self;
        let Wiring { resources, ports, host, clerk, reachable, members, .. } = wiring;
        let admin = AdminService {
            me: wiring.name,
            file: resources.config.clone(),
            tls: resources.encryptions.as_ref().map(|both| both.clients.tls.clone()),
            clerk: clerk.clone(),
            memberships: directories.memberships.clone(),
            replicas: replicas.clone(),
            placement: self.placement.clone(),
            archive: wiring.archiver.clone(),
            reachable: reachable.clone(),
            members: members.clone(),
            ca_holders: self.ca_holders(),
            join_turn: Rc::new(Semaphore::new(1)),
        };
        if let Some(holders) = self.ca_holders() {
            actix_rt::spawn(holders.follow());
        }
        let (admin_calls, calls) = admin::calls();
        actix_rt::spawn(admin.serve(calls));
        let sentinel = ports.sentinel.as_ref().map(duplicate).transpose()?;
        let listeners = Box::new((duplicate(&ports.resp)?, sentinel));
        let path = self.command_path();
        let machine = Machine {
            users: ports.users.clone(),
            remember_users: remember_users(
                host.files.clone(),
                &resources.dir.users(),
                latest_users,
            ),
            encryption: resources.encryptions.as_ref().map(|both| both.clients.clone()),
            clients_max: resources.clients_max,
            clock: Some(wall_us),
            usage: Some(usage),
            on_input: busy_poll::on_input,
            memory_bytes: site(&resources.config).memory_bytes,
            zone: resources.config.zone.clone(),
            look: gateway_threads::on_this_thread(path.look(newest)),
            admin: admin_calls,
        };
        actor.spawn(
            reachable.clone(),
            http,
            listeners,
            path.wire_gateway(machine, listener, counts),
        );
        Ok(())
    }
}

impl<'a> Frontend<'a> {
    fn connect(self) -> Result<LiveNode<'a>, NodeError> {
        let Groups { wiring, replicas, .. } = &self.groups;
        let Wiring { resources, host, links, inboxes, members, .. } = wiring;
        let is_pinned =
            resources.config.feature_level_max.is_some_and(|it| it < FeatureLevel::NEWEST);
        let (own, known) = (replicas.clone(), members.clone());
        actix_rt::spawn(upgrade::report(own, links.clone(), known, is_pinned, wiring.name));
        let peer_events = self.groups.command_path().peer_events(wiring.link_events.clone());
        let peer_events = gateway_threads::on_this_thread(peer_events);
        let peers = members.peer_directory().peers();
        let exchange = Arc::new(Exchange::new(wall_us()));
        inboxes.open([(wiring.name, exchange.clone() as _)]);
        links::start(
            resources,
            (host, Some(&wiring.consensus)),
            links,
            inboxes,
            peers,
            peer_events,
            status::ask_groups(replicas.clone(), wiring.name),
        )?;
        // The members may have changed while there were no links.
        members.tell(wiring.name);
        let listener = duplicate(&wiring.ports.debug)?;
        let token = local_token(resources.disk.as_ref(), &resources.dir, listener.local_addr()?)?;
        let sources = Sources { local_token: Some(token), ..self.sources(exchange)? };
        let port = Some(self.client_port);
        let http = giving_way(|| quorate_dashboard::spawn_thread(listener, sources, port))?;
        Ok(LiveNode { http, groups: self.groups, totals: self.totals })
    }

    fn sources(&self, exchange: Arc<Exchange>) -> Result<Sources, NodeError> {
        let Groups { wiring, replicas, stages, .. } = &self.groups;
        let Wiring { resources, ports, host, links, monitor, members, .. } = wiring;
        let measured = Measured {
            gateway: self.totals.clone(),
            stages: stages.clone(),
            host: host_usage(resources),
        };
        let (name, faults_allowed) = (wiring.name, resources.config.allow_fault_injection);
        let (members, own, archiver) = (members.clone(), replicas.clone(), wiring.archiver.clone());
        Ok(Sources {
            node: host.node.clone(),
            cluster: links.get().cloned(),
            exchange,
            clients: ports.resp.local_addr()?,
            wall_us,
            logs: log_windows::reader(host.node.clone()),
            kill: resources.kill.filter(|_| faults_allowed).map(on_own_thread).transpose()?,
            journal: host.subscribers.clone(),
            measured,
            ask_status: Sender::from_fn(move |_, reply: Sender<NodeStatus>| {
                let (is_member, stays) = (!is_removed(&members, &own), !own.is_stopping());
                let reply = Sender::from_fn(move |from, mut groups: Vec<GroupStatus>| {
                    groups.iter_mut().for_each(|group| group.status.ready &= stays);
                    let mut status = NodeStatus::of(groups);
                    status.whole.ready &= is_member;
                    reply.send(from, status);
                });
                status::request(&own, name, reply);
            }),
            look: monitor.sender(),
            placement: placement::progress(&self.groups.placement),
            pause: placement::pause(&wiring.clerk),
            take_checkpoint: replicas.take_checkpoint(name),
            backup: BackupOf {
                cluster_id: resources.config.cluster_id.clone(),
                engine: resources.config.engine.to_string(),
                wall_ms,
                capture: replicas.capture(name),
            },
            faults: Faults::none(),
            full_disk: resources.full_disk.clone(),
            faults_allowed,
            version: env!("CARGO_PKG_VERSION").to_string(),
            names: names(&resources.config),
            token: resources.config.debug_token.clone(),
            local_token: None,
            zone: resources.config.zone.clone(),
            values_on_disk: resources.config.values_on_disk,
            archive: Some(Arc::new(move || archiver.status())),
            authority: resources.encryptions.as_ref().map(|both| {
                crate::host::authority::changer(resources.config.clone(), both.nodes.tls.clone())
            }),
        })
    }
}

/// Gives `kill` a thread of normal priority, since the restarted process inherits that of the calling thread.
fn on_own_thread(kill: fn(Kill)) -> Result<mpsc::Sender<Kill>, NodeError> {
    let (orders, received) = mpsc::channel();
    let thread = thread::Builder::new().spawn(move || received.into_iter().for_each(kill));
    Ok(thread.map(|_| orders)?)
}

impl LiveNode<'_> {
    /// Returns the groups that have not admitted this node yet.
    pub(crate) fn awaited(&self) -> Vec<u32> {
        self.groups.awaited.iter().map(|group| group.0).collect()
    }

    /// Waits until all admitted replicas have recovered their state. A sharded store then starts to
    /// form its groups. A removed node waits until the remaining members confirm its removal.
    pub(crate) async fn recover(&self) {
        let Groups { wiring, replicas, .. } = &self.groups;
        let Wiring { name, members, .. } = wiring;
        let is_ready = |group: &GroupStatus| {
            group.status.ready || replicas.awaited().contains(&GroupId(group.group))
        };
        let are_ready = |groups: Vec<GroupStatus>| groups.iter().all(is_ready);
        if is_removed(members, replicas) {
            tracing::warn!("the node was removed, and stops when the other nodes confirm that");
        }
        loop {
            let is_recovered = status::collect(replicas, *name).await.is_some_and(are_ready);
            // The recovered log may hold the node's removal.
            members.flush(*name).await;
            if is_recovered && !is_removed(members, replicas) {
                break;
            }
            sleep(LOOK).await;
        }
        if let Some(archive) = wiring.resources.config.archive.clone() {
            actix_rt::spawn(wiring.archiver.clone().follow(archive, replicas.clone(), *name));
        }
        if let Some(sharding) = &wiring.resources.config.sharding {
            actix_rt::spawn(shards::form(wiring.clerk.clone(), sharding.clone(), *name));
        }
    }

    /// Saves the members, so that a later start knows of the node's removal.
    pub(crate) async fn record_removal(&self) {
        let Wiring { name, members, .. } = &self.groups.wiring;
        // If the save fails, the other nodes report the removal again.
        let _ = timeout(LAST_SAVE, ask(|reply| members.save(*name, reply))).await;
    }

    /// Tells the store that this node no longer has the CA's key. Otherwise the doctor asks for another CA.
    pub(crate) async fn confirm_deletion(&self) {
        if let Some(holders) = self.groups.ca_holders() {
            let _ = timeout(LAST_WRITE, holders.leave()).await;
        }
    }

    /// Hands over the leaders, serves the clients' last commands, and then stops the actors.
    pub(crate) async fn stop(self) {
        let Groups { wiring, replicas, placement, .. } = &self.groups;
        let Wiring { resources, name, gateway, clerk, reachable, .. } = wiring;
        replicas.begin_stop();
        placement.send(*name, ToPlacement::Revised);
        gateway.send(*name, ToGateway::Stop);
        let drained = async {
            while self.totals.counters().clients > 0 {
                sleep(LOOK).await;
            }
        };
        let drained = async { tokio::join!(drained, hand_over(replicas, reachable, *name)) };
        let deadline = Duration::from_millis(resources.config.request_deadline_ms);
        // The commands that remain get an error.
        let _ = timeout(deadline + DRAIN_MARGIN, drained).await;
        let pipelines = async {
            while self.totals.long_pipelines() > 0 {
                sleep(LOOK).await;
            }
        };
        let _ = timeout(quorate_gateway::LONG_PIPELINES, pipelines).await;
        wiring.archiver.catch_up().await;
        clerk.send(*name, ToClerk::Stop);
        replicas.stop(*name);
        sleep(GOODBYE).await;
        self.http.stop();
    }
}

/// Whether the cluster has removed this node. Its vote may still be needed.
fn is_removed(members: &Members, replicas: &Replicas) -> bool {
    let id = members.cluster_group().and_then(|group| replicas.members().get(&group)?.0);
    id.is_some_and(|id| members.peer_directory().newest().last_generation(id) > id.generation())
}

fn duplicate(listener: &TcpListener) -> Result<TcpListener, NodeError> {
    Ok(listener.try_clone()?)
}

/// Returns the host names of all configured nodes.
fn names(config: &NodeConfig) -> Vec<String> {
    let addresses = config.nodes.iter().flat_map(|node| [&node.peer, &node.resp]);
    let hosts = addresses.filter_map(|address| Some(address.rsplit_once(':')?.0.to_string()));
    hosts.collect::<BTreeSet<String>>().into_iter().collect()
}
