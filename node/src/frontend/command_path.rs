//! Connects the gateway and the clerk to the replicas, in a real node and in a simulated one.

use std::{
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use quorate_clerk::{
    Clerk, Config as ClerkConfig, Layout, MemoryBudget, Message as ToClerk, Servers,
};
use quorate_gateway::{
    AccessControl, ConnectionId, Counts, Manage, MembershipOutcome, Message as ToGateway, NodeInfo,
    OPERATIONS_MAX, Redirect as GatewayRedirect, Usage, Wiring,
};
use quorate_kvserver::users::Users;
use quorate_persistence::ColdTier;
use quorate_protocol::{GroupId, Name, NodeId, Role, cold::Pager};
use quorate_rsm::Changed;
use quorate_runtime::{Link, Mailbox, Peers, PendingActor, Sender, Transport};
use quorate_shardmaster::Configuration;
use quorate_tls::Encryption;
use tokio::task::AbortHandle;

use super::{
    clients::{ConfigurationCache, changes, describe, look, node_info},
    former_groups,
};
use crate::{
    config::{NodeConfig, Redirect},
    group::{
        actors::Directories,
        settings::{GROUP, groups, masters},
    },
    members::{reachable::Reachable, tracker::Members},
    published::Publisher,
    replicas::set::Replicas,
};

/// The actors that a client's command passes, and the state that they read.
pub(crate) struct CommandPath {
    pub(crate) settings: NodeConfig,
    /// The sender name for messages from outside any actor.
    pub(crate) name: Name,
    pub(crate) clerk: Mailbox<ToClerk>,
    pub(crate) gateway: Mailbox<ToGateway>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) directories: Directories,
    pub(crate) replicas: Replicas,
    pub(crate) members: Members,
    pub(crate) reachable: Reachable,
}

/// The parts of a gateway's [`Wiring`] that differ between a real machine and a simulated one.
pub(crate) struct Machine {
    /// The users that the node has saved last.
    pub(crate) users: Arc<Users>,
    pub(crate) remember_users: Sender<Arc<Users>>,
    pub(crate) encryption: Option<Encryption>,
    pub(crate) clients_max: usize,
    pub(crate) clock: Option<fn() -> u64>,
    pub(crate) usage: Option<fn() -> Usage>,
    pub(crate) on_input: fn(ConnectionId),
    pub(crate) memory_bytes: u64,
    pub(crate) zone: Option<String>,
    /// Calls [`CommandPath::look`] on the thread of the replicas.
    pub(crate) look: Sender<()>,
    pub(crate) admin: Sender<(Manage, Sender<MembershipOutcome>)>,
}

/// Returns the sender that tells the clerks of the other nodes that this one is busy.
pub(crate) fn report_busy(transport: Arc<dyn Transport>, members: Members) -> Sender<()> {
    let clerks = Link::<ToClerk>::new(GroupId(0), Role::Clerk, transport);
    Sender::from_fn(move |from, ()| {
        let report = ToClerk::Busy;
        let others = members.peer_directory().machines().into_iter();
        for node in others.filter(|node| *node != from.node.machine()) {
            clerks.send(from, node, &report);
        }
    })
}

impl CommandPath {
    pub(crate) fn start_clerk(
        &self,
        actor: PendingActor<Clerk>,
        tier: Option<ColdTier>,
    ) -> (ConfigurationCache, AbortHandle) {
        let CommandPath { settings, gateway, members, .. } = self;
        let (me, directories) = (self.name.node, self.directories.clone());
        let clerk_config = ClerkConfig {
            retry: Duration::from_millis(if settings.lossy_network { 100 } else { 500 }),
            deadline: Some(Duration::from_millis(settings.request_deadline_ms)),
            // That exceeds what the gateway admits.
            under_way_max: 2 * OPERATIONS_MAX,
            sessions: true,
        };
        let (users, known) = (gateway.clone(), members.clone());
        // The number of the last configuration that this run of the clerk has seen.
        let seen = Arc::new(AtomicU64::new(0));
        let forgotten = seen.clone();
        let started = Sender::from_fn(move |from, ()| {
            forgotten.store(0, Relaxed);
            users.send(from, ToGateway::ClerkStarted);
            known.tell_clerk(from);
        });
        let (users, newest) = (gateway.clone(), Publisher::new(None));
        let (cache, clerk) = (newest.reader(), actor.mailbox());
        let configured = Sender::from_fn(move |from, configuration: Arc<Configuration>| {
            newest.set(Some(configuration.clone()));
            let missed = seen.swap(configuration.number, Relaxed) + 1..configuration.number;
            former_groups::introduce(from, &clerk, &newest.reader(), missed);
            users.send(from, ToGateway::Configured(configuration));
        });
        let masters: Vec<NodeId> = masters(settings);
        // A node without a replica forwards to its peers until its group admits it.
        let is_awaited = self.replicas.awaited().contains(&GROUP);
        let all = members.peer_directory().machines().into_iter();
        let servers: Vec<NodeId> = all.filter(|node| (*node == me) != is_awaited).collect();
        let replicas = self.replicas.clone();
        // Clients that are redirected compute hash slots themselves, so their stores have no families.
        let finds_families = settings.redirect == Redirect::Never;
        let abort = actor.spawn(move |ctx| {
            let (nodes, masters) = (masters.clone(), directories.masters.clone());
            let layout = match replicas.sharding().is_sharded() {
                true => Layout::Sharded { nodes, masters },
                false => Layout::Divisible { group: GROUP, nodes: servers.clone(), masters },
            };
            let servers = Servers {
                layout,
                servers: directories.servers.clone(),
                started: Some(started.clone()),
                configured: Some(configured.clone()),
            };
            let budget = tier.as_ref().map(|tier| MemoryBudget::from(tier.transit()));
            let clerk = Clerk::new(clerk_config, servers, ctx).within(budget);
            if finds_families { clerk.sampling(ctx) } else { clerk }
        });
        (cache, abort)
    }

    /// Returns the sender that collects the replicas' status for the gateway.
    pub(crate) fn look(&self, newest: &ConfigurationCache) -> Sender<()> {
        look(&self.replicas, newest, &self.gateway, (self.name, &self.members))
    }

    /// Returns a function that makes the gateway's wiring on its thread.
    pub(crate) fn wire_gateway(
        self,
        machine: Machine,
        listener: Publisher<Option<Sender<Changed<quorate_kvserver::Changes>>>>,
        counts: Counts,
    ) -> impl FnOnce() -> Wiring + Send {
        let CommandPath { settings, name, clerk, gateway, replicas, members, .. } = self;
        let mut info = NodeInfo {
            access: AccessControl::new(machine.users, settings.protected_mode == Some(true)),
            ..node_info(&members.peer_directory(), &describe(&settings, &self.reachable))
        };
        info.topology.set_zone(machine.zone);
        info.plaintext_clients =
            crate::host::protection::risks_plaintext(&settings).then(Default::default);
        let peers = Peers::new(gateway.clone(), self.transport);
        let others = Sender::from_fn(move |from, (to, message): (Option<NodeId>, ToGateway)| {
            let machines = members.peer_directory().machines().into_iter();
            let is_meant = |node: &NodeId| *node != name.node && to.is_none_or(|to| to == *node);
            let machines: Vec<NodeId> = machines.filter(is_meant).collect();
            peers.send_all(from, &machines, message);
        });
        let changes = changes(listener, &replicas, &gateway, name);
        let is_divided = replicas.sharding().is_placed();
        move || Wiring {
            others,
            clerk,
            encryption: machine.encryption,
            info,
            redirect: match settings.redirect {
                Redirect::Never => GatewayRedirect::Never,
                Redirect::Always => GatewayRedirect::Always,
            },
            groups: groups(settings.sharding.as_ref()),
            is_divided,
            clients_max: machine.clients_max,
            login_deadline: Duration::from_millis(settings.login_deadline_ms),
            clock: machine.clock,
            usage: machine.usage,
            on_input: machine.on_input,
            memory_bytes: machine.memory_bytes,
            look: machine.look,
            remember_users: machine.remember_users,
            changes,
            members: machine.admin,
            counts: Rc::new(counts),
        }
    }

    /// Returns the sender on which the links report a peer as up or down. `tracker` owns the set of reachable nodes.
    pub(crate) fn peer_events(&self, tracker: Sender<(NodeId, bool)>) -> Sender<(NodeId, bool)> {
        let (replicas, gateway, clerk) =
            (self.replicas.clone(), self.gateway.clone(), self.clerk.clone());
        Sender::from_fn(move |from, (node, up)| {
            tracker.send(from, (node, up));
            replicas.tell_reachable((node, up), from);
            gateway.send(from, ToGateway::Peer(node, up));
            clerk.send(from, ToClerk::Peer(node, up));
        })
    }
}
