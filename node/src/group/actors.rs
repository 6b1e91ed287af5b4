//! Wires the actors of one replica together: its engine, snapshot transfer, rsm and server.

use std::sync::{Arc, atomic::AtomicU64};

use quorate_clerk::Message as ToClerk;
use quorate_kvserver::{KvServer, Machine, Message as ToKvServer, Peer, RelayConfig, Served};
use quorate_membership::{Message as ToMembership, Replica};
use quorate_migrator::{Message as ToMigrator, Migrator, MigratorActor, Wiring as MigratorWiring};
use quorate_persistence::{ColdTier, FilesMessage, Intake, JournalMessage};
use quorate_protocol::{
    Configuration, GroupId, NodeId, Role,
    log::{Event, Testimony},
};
use quorate_rsm::{
    Empty, Message as ToRsm, Outbox, RsmActor, StateChanged, Wiring as RsmWiring,
    machine::ReplicatedMachine,
};
use quorate_runtime::{
    Directory, Link, Mailbox, Node, PeerSender, Peers, PendingActor, Sender, Transport,
};
use quorate_shardmaster::{Askers, Message as ToMaster, ShardMaster, ShardMasterActor};
use quorate_snapshots::{
    Message as ToSnapshots, SnapshotTransfer, SnapshotTransferActor, Wiring as SnapshotsWiring,
};
use tokio::task::AbortHandle;

use crate::{
    group::{
        config::{Engine, GroupConfig, NamedInboxes},
        engine::engine,
        journal::follow_level,
        watchdog,
    },
    host::consensus::ConsensusThread,
    members::reachable::Reachable,
};

/// A running replica: its mailboxes, and handles that abort it as a kill would.
pub struct Group<M: ReplicatedMachine> {
    /// The rsm.
    pub rsm: Mailbox<ToRsm<M>>,
    /// The membership actor's targets: the rsm, and the engine, which handles membership changes.
    pub replica: Replica,
    /// Tells the engine whether a node can be reached.
    pub links: Sender<(NodeId, bool)>,
    /// Asks the engine how many bytes of log it keeps.
    pub log_bytes: Sender<Sender<u64>>,
    /// Inboxes for messages from other nodes.
    pub inboxes: NamedInboxes,
    /// Handles that abort the actors.
    pub aborts: Vec<AbortHandle>,
}

/// Routes engine events: state machine events to the rsm, membership events to the membership
/// actor.
fn route_events<M: ReplicatedMachine>(
    rsm: Mailbox<ToRsm<M>>,
    configured: Option<Sender<Configuration>>,
    testified: Option<Sender<Testimony>>,
) -> Sender<Event> {
    Sender::from_fn(move |from, event| {
        let event = match event {
            Event::Configured { configuration } => {
                if let Some(membership) = &configured {
                    membership.send(from, configuration);
                }
                return;
            }
            Event::Testified(testimony) => {
                if let Some(membership) = &testified {
                    membership.send(from, testimony);
                }
                return;
            }
            Event::Role { leader } => Event::Role { leader: leader.map(NodeId::machine) },
            Event::Behind { ask, index } => Event::Behind { ask: ask.machine(), index },
            event => event,
        };
        rsm.send(from, ToRsm::Engine(event));
    })
}

/// Starts a replica of any state machine on this node.
pub fn replicated<M: ReplicatedMachine>(
    node: &Node,
    config: &GroupConfig,
    empty: Empty<M>,
    watcher: Option<Sender<StateChanged>>,
    transport: &Arc<dyn Transport>,
    journal: &Mailbox<JournalMessage>,
    files: &Mailbox<FilesMessage>,
) -> Group<M> {
    let files = (files, Facilities::default());
    replica(node, config, empty, (watcher, None), transport, journal, files)
}

/// What a node may offer its replicas.
#[derive(Clone, Default)]
pub(crate) struct Facilities {
    /// Takes the values that leave memory.
    pub(crate) cold: Option<ColdTier>,
    /// Runs the engines. Without it, an engine shares its replica's thread.
    pub(crate) consensus: Option<ConsensusThread>,
}

/// The receiver of a machine's messages for other groups.
type Relay<M> = Sender<Outbox<<M as ReplicatedMachine>::Outbox>>;

/// Like [`replicated`], for a machine that may send messages to other groups, and leave its values on disk.
fn replica<M: ReplicatedMachine>(
    node: &Node,
    config: &GroupConfig,
    empty: Empty<M>,
    (watcher, outbox): (Option<Sender<StateChanged>>, Option<Relay<M>>),
    transport: &Arc<dyn Transport>,
    journal: &Mailbox<JournalMessage>,
    (files, Facilities { cold, consensus }): (&Mailbox<FilesMessage>, Facilities),
) -> Group<M> {
    let rsm_actor = PendingActor::<RsmActor<M>>::new(node, config.name(Role::Rsm));
    let snapshots_actor =
        PendingActor::<SnapshotTransferActor>::new(node, config.name(Role::Snapshots));
    let (rsm, snapshots) = (rsm_actor.mailbox(), snapshots_actor.mailbox());
    let reply = config.room.clone().unwrap_or_else(|| rsm.sender());
    journal.send(rsm.name(), JournalMessage::Watch { group: config.group, reply });
    let events = route_events(rsm.clone(), config.configured.clone(), config.testified.clone());
    let intake = cold.clone().map_or_else(|| Intake::of_node(node, 1), Intake::new);
    let (own, settings, shared) = (node.clone(), config.clone(), journal.clone());
    let guarded = intake.transport(transport.clone());
    let executed = Arc::<AtomicU64>::default();
    let is_watched = consensus.is_some() || node.command_time().get().is_some();
    let watch = is_watched.then(|| {
        watchdog::watch(node.clone(), (rsm.stats().clone(), executed.clone()), intake.clone())
    });
    let start = move || {
        let mut engine = engine(&own, &settings, &guarded, &shared, events);
        engine.aborts.extend(watch.map(|watch| actix_rt::spawn(watch).abort_handle()));
        engine
    };
    let Engine { proposals, log, links, bytes, mut inboxes, mut aborts, .. } = match consensus {
        Some(thread) => thread.run(start),
        None => start(),
    };
    inboxes.values_mut().for_each(|inbox| *inbox = intake.inbox(inbox.clone()));
    let (raised, shared) = (rsm.clone(), journal.clone());
    let raise = Sender::from_fn(move |from, (to, reply)| {
        let reply = follow_level(shared.clone(), reply);
        raised.send(from, ToRsm::Raise { to, reply });
    });
    let replica = Replica { engine: proposals.clone(), room: rsm.sender(), raise };
    inboxes.insert(snapshots.name(), snapshots.inbox());
    inboxes.insert(rsm.name(), RsmActor::inbox(rsm.clone()));
    let wiring = RsmWiring {
        proposals,
        log,
        files: files.sender(),
        snapshots: snapshots.sender::<ToSnapshots>(),
        watcher,
        outbox,
    };
    let snapshots_wiring = SnapshotsWiring {
        dir: config.rsm.checkpoints.clone(),
        files: cold.clone().map_or(files.sender(), |tier| tier.serving_parts(files.sender())),
        events: snapshots.sender(),
        peers: Peers::new(snapshots, transport.clone()),
        application: rsm.sender(),
    };
    let (me, nodes, bounds) = (config.me.node.machine(), config.machines(), config.snapshots);
    aborts.push(snapshots_actor.spawn(move |ctx| {
        let core = SnapshotTransfer::new(me, nodes.clone(), bounds, ctx.rng().number());
        SnapshotTransferActor::new(core, snapshots_wiring.clone())
    }));
    let (rsm_config, log_bytes) = (config.rsm.clone(), bytes.clone());
    let (transport, machines) = (transport.clone(), config.machines());
    aborts.push(rsm_actor.spawn(move |ctx| {
        RsmActor::new(rsm_config.clone(), wiring.clone(), empty.clone(), ctx)
            .counting(executed.clone())
            .with_cold_tier(cold.clone())
            .with_peers(transport.clone(), machines.clone())
            .with_intake(Some(intake.clone()), log_bytes.clone())
    }));
    Group { rsm, replica, links, log_bytes: bytes, inboxes, aborts }
}

/// Looks up, by group, the actors that other groups and nodes send requests to.
#[derive(Clone)]
pub struct Directories {
    /// The kvservers.
    pub servers: Directory<ToKvServer>,
    /// The migrators.
    pub migrators: Directory<ToMigrator>,
    /// The shardmasters.
    pub masters: Directory<ToMaster>,
    /// The membership actors.
    pub memberships: Directory<ToMembership>,
}

impl Directories {
    /// Creates directories with no local actors yet.
    pub fn new(node: NodeId, transport: &Arc<dyn Transport>) -> Self {
        Directories {
            servers: Directory::new(node, Role::KvServer, transport.clone()),
            migrators: Directory::new(node, Role::Migrator, transport.clone()),
            masters: Directory::new(node, Role::ShardMaster, transport.clone()),
            memberships: Directory::new(node, Role::Membership, transport.clone()),
        }
    }

    /// Makes messages for a group avoid its unreachable nodes.
    pub(crate) fn watch_links(&self, reachable: Reachable) {
        // Without any link nothing is known about the others.
        let reaches = move |node| {
            let nodes = reachable.get();
            nodes.is_empty() || nodes.contains(&node)
        };
        self.servers.watch_links(reaches.clone());
        self.migrators.watch_links(reaches.clone());
        self.masters.watch_links(reaches);
    }
}

/// Actors of a node that its replicas share.
#[derive(Clone)]
pub struct Services {
    /// The runtime.
    pub node: Node,
    /// The transport to other nodes.
    pub transport: Arc<dyn Transport>,
    /// The journal of the node.
    pub journal: Mailbox<JournalMessage>,
    /// The node's files actor.
    pub files: Mailbox<FilesMessage>,
    /// The local clerk, if any. Replies to other clerks go over the network.
    pub clerk: Option<Mailbox<ToClerk>>,
    /// The addresses of other groups' actors.
    pub directories: Directories,
}

/// A replica of the key/value store on this node, with its kvserver, and its migrator if there are shards.
pub struct KvGroup {
    /// The replica.
    pub group: Group<Machine>,
    /// Its kvserver.
    pub server: Mailbox<ToKvServer>,
    /// Its migrator.
    pub migrator: Option<Mailbox<ToMigrator>>,
}

/// Starts a replica of the key/value store on this node. With a shardmaster
/// ([`GroupConfig::migrator`] names its nodes), it serves its assigned shards. Otherwise it serves
/// all keys.
pub fn kv_group(services: &Services, config: &GroupConfig) -> KvGroup {
    kv_group_with(services, config, Facilities::default())
}

/// Like [`kv_group`], with the node's facilities.
pub(crate) fn kv_group_with(
    services: &Services,
    config: &GroupConfig,
    facilities: Facilities,
) -> KvGroup {
    let Services { node, transport, journal, files, clerk, directories } = services;
    let has_shardmaster = !config.migrator.masters.is_empty();
    let migrator_actor = has_shardmaster
        .then(|| PendingActor::<MigratorActor>::new(node, config.name(Role::Migrator)));
    let migrator = migrator_actor.as_ref().map(|pending| pending.mailbox());
    let id = config.group;
    let empty: Empty<Machine> = match has_shardmaster && !config.began_whole {
        true => Arc::new(move || Machine::of_group(id)),
        false => Arc::new(Machine::whole),
    };
    let watcher = migrator.as_ref().map(Mailbox::sender);
    let server_actor = PendingActor::<KvServer>::new(node, config.name(Role::KvServer));
    let server = server_actor.mailbox();
    let outbox = has_shardmaster.then(|| server.sender());
    let files = (files, facilities);
    let mut group = replica(node, config, empty, (watcher, outbox), transport, journal, files);
    group.inboxes.insert(server.name(), server.inbox());
    directories.servers.add(server.clone());
    let clerks: PeerSender<Served> = match clerk {
        Some(clerk) => Peers::new(clerk.clone(), transport.clone()).sender(),
        None => {
            let link = Link::<ToClerk>::new(GroupId(0), Role::Clerk, transport.clone());
            PeerSender::from_fn(move |from, node, served| {
                link.send(from, node, &ToClerk::Served(served));
            })
        }
    };
    let (rsm, servers) = (group.rsm.clone(), directories.servers.clone());
    let relay = has_shardmaster.then(|| RelayConfig {
        me: config.migrator.me,
        own: Peer { group: id, nodes: config.migrator.nodes.clone() },
        retry: config.migrator.retry,
        patience: config.loan_patience,
    });
    let make = move |ctx: &mut _| {
        let server = KvServer::new(rsm.clone(), clerks.clone(), ctx);
        match relay.clone() {
            Some(relay) => server.relaying(relay, servers.clone(), ctx),
            None => server,
        }
    };
    group.aborts.push(server_actor.spawn(make));
    if let (Some(pending), Some(mailbox)) = (migrator_actor, &migrator) {
        group.inboxes.insert(mailbox.name(), mailbox.inbox());
        directories.migrators.add(mailbox.clone());
        let (migrators, masters) = (directories.migrators.clone(), directories.masters.clone());
        let wiring = MigratorWiring::new(mailbox, group.rsm.clone(), migrators, masters);
        let config = config.migrator.clone();
        group.aborts.push(pending.spawn(move |ctx| {
            let rng = (ctx.rng().number(), ctx.rng().number());
            MigratorActor::new(Migrator::new(config.clone(), rng), wiring.clone())
        }));
    }
    KvGroup { group, server, migrator }
}

/// Starts a shardmaster replica and its service on this node.
pub fn master_group(
    services: &Services,
    config: &GroupConfig,
) -> (Group<ShardMaster>, Mailbox<ToMaster>) {
    master_group_with(services, config, None)
}

/// Like [`master_group`]. The engine runs on `consensus`.
pub(crate) fn master_group_with(
    services: &Services,
    config: &GroupConfig,
    consensus: Option<ConsensusThread>,
) -> (Group<ShardMaster>, Mailbox<ToMaster>) {
    let Services { node, transport, journal, files, clerk, directories } = services;
    let pending = PendingActor::<ShardMasterActor>::new(node, config.name(Role::ShardMaster));
    let service = pending.mailbox();
    let empty: Empty<ShardMaster> = Arc::new(ShardMaster::default);
    let (to, revised) = (service.sender(), config.revised.clone());
    let watcher = Some(Sender::from_fn(move |from, changed: StateChanged| {
        to.send(from, changed);
        revised.iter().for_each(|revised| revised.send(from, ()));
    }));
    let files = (files, Facilities { cold: None, consensus });
    let mut group = replica(node, config, empty, (watcher, None), transport, journal, files);
    group.inboxes.insert(service.name(), service.inbox());
    directories.masters.add(service.clone());
    let (migrators, own_clerk) = (directories.migrators.clone(), clerk.clone());
    let clerks = Link::<ToClerk>::new(GroupId(0), Role::Clerk, transport.clone());
    let askers: Askers = Arc::new(move |from, to, notice| match (&own_clerk, to.role) {
        (_, Role::Migrator) => {
            if let Some(message) = ToMigrator::of_notice(notice) {
                migrators.send(from, to.group, to.node, message);
            }
        }
        (Some(clerk), Role::Clerk) if clerk.name() == to => clerk.send(from, notice.into()),
        (_, Role::Clerk) => clerks.send(from, to.node, &notice.into()),
        _ => {}
    });
    let (migrators, own_clerk) = (directories.migrators.clone(), clerk.clone());
    let started = Sender::from_fn(move |from, ()| {
        for migrator in migrators.all_here() {
            migrator.send(from, ToMigrator::MasterStarted);
        }
        if let Some(clerk) = &own_clerk {
            clerk.send(from, ToClerk::MasterStarted);
        }
    });
    let rsm = group.rsm.clone();
    let make = move |_: &mut _| ShardMasterActor::new(rsm.clone(), askers.clone(), started.clone());
    group.aborts.push(pending.spawn(make));
    (group, service)
}
