//! The task that decides which replicas a node has, and keeps their list durable. A node's process and the simulator both
//! run it.
//!
//! ```text
//!   placement ── Add ──▶ list saved ──▶ membership actor ── founder, or admitted ──▶ the replica starts
//!   placement ── Drop ─┐
//!   membership ─ Gone ─┴▶ actors stop ──▶ list saved ──▶ journal and files deleted ──▶ list saved
//! ```

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use quorate_archiver::Message as ToArchiver;
use quorate_persistence::{
    ColdTier, Disk, FileEvent, FilesMessage, JournalMessage, Writer, layout::REPLICAS_FILE,
};
use quorate_placement::{Config as PlacementConfig, Message as ToPlacement, Order};
use quorate_protocol::{
    Configuration, Division, GroupId, Incarnation, Name, NodeId, Role, ShardingStage,
    planted_bugs::{Bug, is_planted},
};
use quorate_runtime::{Mailbox, Sender};
use quorate_shardmaster::Site;
use tokio::{
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    time::{sleep, timeout},
};

use crate::{
    ask::ask,
    error::HostingError,
    group::{
        actors::{Facilities, Services},
        config::{GroupConfig, NamedInboxes},
        settings::MASTERS,
    },
    members::{reachable::Reachable, tracker::Members},
    published::Publisher,
    replicas::{
        list::ReplicaList,
        membership::{Begin, GroupReplica},
        placement,
        runner::Runner,
        set::{Listener, Replicas},
    },
};

/// A request to the journal or the files is repeated after this time, since a crash of the actor loses it.
const PATIENCE: Duration = Duration::from_secs(10);
/// The pause before a failed request is repeated.
const RETRY: Duration = Duration::from_millis(100);
/// The replica epoch occupies the bits of a replica's incarnation from this one upward.
pub const REPLICA_EPOCH_SHIFT: u32 = 48;

/// The disk, the settings and the callbacks that a node needs to host replicas.
pub struct HostingConfig {
    /// The disk of the data directory.
    pub disk: Arc<dyn Disk>,
    /// The data directory.
    pub dir: PathBuf,
    /// Whether the directory was made when the cluster was formed.
    pub is_founder: bool,
    /// The store's initial groups and their founders. They include group 0 if the store was created
    /// sharded.
    pub groups: BTreeMap<GroupId, Vec<NodeId>>,
    /// The number of shards that an unsharded store is split into.
    pub shards: u16,
    /// The number of threads for the groups; 0 runs them on this thread.
    pub threads: usize,
    /// Builds the configuration of a replica from its group and the founders' machines.
    pub config: Box<dyn Fn(GroupId, Vec<NodeId>) -> GroupConfig>,
    /// Lets other nodes reach these actors.
    pub open: Box<dyn Fn(NamedInboxes)>,
    /// Stops other nodes from reaching the actors of a group.
    pub close: Box<dyn Fn(GroupId)>,
    /// Receives each group's members, as reported by its engine and its peers.
    pub heard: Sender<(GroupId, Configuration)>,
    /// Receives the switch to sharding, once the data directory has recorded it.
    pub divided: Sender<Division>,
    /// Receives the reason when the node is no longer a member of the cluster.
    pub removed: Sender<(GroupId, String)>,
}

/// The running parts that [`spawn`] returns.
#[derive(Clone)]
pub struct Hosted {
    /// The node's replicas.
    pub replicas: Replicas,
    /// The node's placement actor.
    pub placement: Mailbox<ToPlacement>,
}

/// The node-wide state that the hosting task reads. The simulator omits most of it.
#[derive(Default)]
pub(crate) struct NodeState {
    pub(crate) members: Option<Members>,
    pub(crate) reachable: Reachable,
    pub(crate) listener: Listener,
    pub(crate) site: Site,
    pub(crate) archiver: Option<Mailbox<ToArchiver>>,
    pub(crate) facilities: Facilities,
}

enum Event {
    Order(Order),
    /// A group has removed the node in this replica epoch, for this reason.
    Gone(GroupId, u32, String),
}

struct Hosting {
    services: Services,
    settings: HostingConfig,
    members: Option<Members>,
    runner: Runner,
    placement: Mailbox<ToPlacement>,
    /// The list as it is on disk, or is about to be.
    list: ReplicaList,
    /// The replicas that await admission.
    awaited: BTreeMap<GroupId, GroupReplica>,
    events: UnboundedSender<Event>,
    admissions: UnboundedSender<Begin>,
}

/// Starts the replicas that the data directory lists, and a task that follows the plan from then on. Each replica gives its
/// entries to `archiver`, and leaves its values to `cold`.
///
/// # Errors
/// A file of the directory is unreadable, or a replica cannot start.
pub fn spawn(
    site: Site,
    archiver: Option<Mailbox<ToArchiver>>,
    cold: Option<ColdTier>,
    services: Services,
    config: HostingConfig,
) -> Result<Hosted, HostingError> {
    let list = ReplicaList::load(config.disk.as_ref(), &config.dir)?;
    spawn_in_node(
        services,
        config,
        list,
        NodeState {
            site,
            archiver,
            facilities: Facilities { cold, consensus: None },
            ..NodeState::default()
        },
    )
}

/// Like [`spawn`], with the list that the caller has read from the data directory.
pub(crate) fn spawn_in_node(
    services: Services,
    settings: HostingConfig,
    list: Option<ReplicaList>,
    NodeState { members, reachable, listener, site, archiver, facilities }: NodeState,
) -> Result<Hosted, HostingError> {
    let me = services.node.id();
    let sharding = ShardingStage::of_settings(settings.groups.contains_key(&MASTERS));
    let is_sharded = sharding.is_sharded();
    let list = list.unwrap_or_else(|| {
        let own = settings.groups.iter().filter(|(_, nodes)| !is_sharded || nodes.contains(&me));
        let groups = own.map(|(group, nodes)| (*group, Configuration::of(nodes.clone())));
        ReplicaList { groups: groups.collect(), ..ReplicaList::default() }
    });
    let ((events, pending), (admissions, admitted)) = (unbounded_channel(), unbounded_channel());
    let division = list.division.clone();
    let runner = Runner::new(
        settings.threads,
        sharding,
        division,
        reachable,
        listener.clone(),
        archiver,
        facilities,
    );
    let routing = Publisher::default();
    let mut replicas = Replicas::new(runner.reader(), routing.reader(), listener);
    let mut groups = settings.groups.clone();
    groups.remove(&MASTERS);
    let config = PlacementConfig { me, groups, is_sharded, shards: settings.shards };
    let orders = events.clone();
    // The receiver is gone only during shutdown.
    let orders = Sender::from_fn(move |_, order| _ = orders.send(Event::Order(order)));
    let (placement, tasks) =
        placement::start(&services, &replicas, routing, (config, site), orders);
    replicas.adopt(tasks);
    (settings.open)([(placement.name(), placement.inbox())].into());
    let mut hosting = Hosting {
        services,
        settings,
        members,
        runner,
        placement: placement.clone(),
        list,
        awaited: BTreeMap::new(),
        events,
        admissions,
    };
    hosting.resume().inspect_err(|_| replicas.abort())?;
    replicas.adopt([actix_rt::spawn(hosting.run(pending, admitted)).abort_handle()]);
    Ok(Hosted { replicas, placement })
}

impl Hosting {
    fn name(&self) -> Name {
        Name::of_node(self.services.node.id(), Role::Outside)
    }

    fn resume(&mut self) -> Result<(), HostingError> {
        if let Some(division) = &self.list.division {
            self.settings.divided.send(self.name(), division.clone());
        }
        let groups: Vec<GroupId> = self.list.groups.keys().copied().collect();
        let own: Result<Vec<GroupReplica>, HostingError> =
            groups.into_iter().map(|group| self.open(group)).collect();
        own?.into_iter().try_for_each(|replica| self.begin(replica))
    }

    async fn run(
        mut self,
        mut events: UnboundedReceiver<Event>,
        mut admitted: UnboundedReceiver<Begin>,
    ) {
        self.delete_discarded().await;
        loop {
            let done = tokio::select! {
                biased;
                Some(admission) = admitted.recv() => self.on_admitted(admission),
                Some(event) = events.recv() => self.on_event(event).await,
                else => return,
            };
            if let Err(why) = done {
                return self
                    .services
                    .node
                    .fatal(self.name(), format!("a replica cannot start: {why}"));
            }
        }
    }

    async fn on_event(&mut self, event: Event) -> Result<(), HostingError> {
        let is_placed = self.runner.sharding().is_placed();
        match event {
            Event::Order(Order::Divide(division)) if !is_placed => {
                return self.record_division(division).await;
            }
            Event::Order(Order::Add(group, formation))
                if !self.list.groups.contains_key(&group) =>
            {
                self.list.groups.insert(group, formation);
                self.save().await;
                return self.open(group).and_then(|replica| self.begin(replica));
            }
            Event::Gone(group, _, why) if group == MASTERS || !is_placed => {
                self.settings.removed.send(self.name(), (group, why));
            }
            Event::Order(Order::Withdraw(group, _)) if !self.awaited.contains_key(&group) => {}
            Event::Order(
                Order::Drop(group, replica_epoch) | Order::Withdraw(group, replica_epoch),
            )
            | Event::Gone(group, replica_epoch, _) => {
                if replica_epoch == self.list.replica_epoch(group)
                    && self.list.groups.contains_key(&group)
                {
                    self.discard(group).await;
                }
            }
            Event::Order(Order::Divide(_) | Order::Add(..)) => {}
        }
        Ok(())
    }

    /// Persists the switch to sharding, and then starts the shardmaster's group and the placement
    /// actor.
    async fn record_division(&mut self, division: Division) -> Result<(), HostingError> {
        let founders = self.settings.groups.get(&MASTERS).cloned();
        let formation = founders.map_or_else(|| division.members(), Configuration::of);
        let is_new = self.list.groups.insert(MASTERS, formation).is_none();
        self.list.division = Some(division.clone());
        self.save().await;
        tracing::info!("the store is divided, and places its groups by itself");
        self.settings.divided.send(self.name(), division.clone());
        if let Some(members) = &self.members {
            // The shardmaster's replica takes its peers from the members.
            members.flush(self.name()).await;
        }
        self.runner.hand_to_placement(division.clone(), self.name());
        if is_new {
            self.open(MASTERS).and_then(|replica| self.begin(replica))?;
        }
        self.placement.send(self.name(), ToPlacement::Divided(division));
        Ok(())
    }

    fn config(&self, group: GroupId, formation: &Configuration) -> GroupConfig {
        let mut machines: Vec<NodeId> =
            formation.voters.iter().map(|node| node.machine()).collect();
        // The node order in the settings decides which migrator acts first.
        machines = self.settings.groups.get(&group).cloned().unwrap_or(machines);
        let mut config = (self.settings.config)(group, machines);
        if !formation.lives.is_empty() {
            config.nodes = formation.voters.iter().copied().collect();
            config.generations = formation.lives.clone();
        }
        config
    }

    /// Starts the membership actor of a listed group.
    fn open(&mut self, group: GroupId) -> Result<GroupReplica, HostingError> {
        let (formation, replica_epoch) =
            (&self.list.groups[&group], self.list.replica_epoch(group));
        let mut config = self.config(group, formation);
        // PLACEMENT-5.
        let epoch =
            if is_planted(Bug::ReturningReplicaVotes) { 0 } else { u64::from(replica_epoch) };
        config.me.incarnation =
            Incarnation(config.me.incarnation.0.wrapping_add(epoch << REPLICA_EPOCH_SHIFT));
        let is_first = self.settings.is_founder && epoch == 0 && formation.votes(config.me.node);
        let name = formation.admitted(config.me).or(is_first.then_some(config.me.node));
        config.me.node = name.unwrap_or(config.me.node);
        let (heard, events) = (self.settings.heard.clone(), self.events.clone());
        config.configured = Some(Sender::from_fn(move |from, members: Configuration| {
            if let Some(division) = &members.division {
                // The receiver is gone only during shutdown.
                let _ = events.send(Event::Order(Order::Divide(Division::clone(division))));
            }
            heard.send(from, (group, members));
        }));
        let placement = self.placement.clone();
        config.revised =
            Some(Sender::from_fn(move |from, ()| placement.send(from, ToPlacement::Revised)));
        let events = self.events.clone();
        let gone = Sender::from_fn(move |_, (group, why)| {
            _ = events.send(Event::Gone(group, replica_epoch, why))
        });
        let record = (self.settings.disk.as_ref(), config.rsm.checkpoints.with_file_name("member"));
        let replica = GroupReplica::open(
            &self.services,
            record,
            name.is_some(),
            config,
            (&self.admissions, &gone),
        )?;
        self.runner.add(&replica, replica_epoch, self.name());
        (self.settings.open)([replica.inbox()].into());
        Ok(replica)
    }

    /// Starts a replica, or lets it await its admission.
    fn begin(&mut self, replica: GroupReplica) -> Result<(), HostingError> {
        if replica.is_awaited() {
            self.awaited.insert(replica.group(), replica);
            return Ok(());
        }
        replica.begin(|config| self.start_replica(config))
    }

    fn start_replica(
        &mut self,
        config: GroupConfig,
    ) -> Result<quorate_membership::Replica, HostingError> {
        let (inboxes, replica) = self.runner.start(&self.services, config)?;
        (self.settings.open)(inboxes);
        Ok(replica)
    }

    fn on_admitted(&mut self, (group, node, members): Begin) -> Result<(), HostingError> {
        // A restarted membership actor may report twice, and an actor from an earlier replica epoch
        // may report late.
        if !self.awaited.get(&group).is_some_and(|replica| replica.is_named(node, &members)) {
            return Ok(());
        }
        let Some(replica) = self.awaited.remove(&group) else { return Ok(()) };
        replica.admitted(node, members).begin(|config| self.start_replica(config))
    }

    /// Stops a replica for good, and deletes its files.
    async fn discard(&mut self, group: GroupId) {
        self.awaited.remove(&group);
        (self.settings.close)(group);
        self.runner.remove(&self.services, group);
        self.list.groups.remove(&group);
        *self.list.stays.entry(group).or_default() += 1;
        self.list.discarded.insert(group);
        self.save().await;
        self.delete_discarded().await;
        tracing::info!(%group, "the node no longer has a replica");
    }

    async fn delete_discarded(&mut self) {
        let (me, Services { journal, files, .. }) = (self.name(), &self.services);
        for &group in &self.list.discarded {
            insist(|reply| journal.send(me, JournalMessage::Discard { group, reply }), |()| true)
                .await;
            let checkpoints = self.config(group, &Configuration::default()).rsm.checkpoints;
            let dirs: Vec<PathBuf> = checkpoints.ancestors().take(2).map(PathBuf::from).collect();
            insist(
                |reply| files.send(me, FilesMessage::Clear { dirs: dirs.clone(), reply }),
                |()| true,
            )
            .await;
        }
        if !std::mem::take(&mut self.list.discarded).is_empty() {
            self.save().await;
        }
    }

    /// Returns once the list is durable. On a full disk, it waits for free space.
    async fn save(&self) {
        let (me, path, bytes) =
            (self.name(), self.settings.dir.join(REPLICAS_FILE), self.list.encode());
        let save = |reply| {
            let (path, writer) = (path.clone(), Writer::of(bytes.clone()));
            self.services.files.send(me, FilesMessage::Save { path, id: 0, writer, reply });
        };
        insist(save, |event| matches!(event, FileEvent::Saved { .. })).await;
    }
}

/// Retries a request until it succeeds.
async fn insist<A: Send + 'static>(request: impl Fn(Sender<A>), is_done: impl Fn(A) -> bool) {
    while !timeout(PATIENCE, ask(&request)).await.ok().flatten().is_some_and(&is_done) {
        sleep(RETRY).await;
    }
}
