//! Starts and stops the replicas of a node. A node's process and the simulator both run this.
//!
//! ```text
//!   placement ── Add ──▶ list saved ──▶ membership actor ── founder, or admitted ──▶ the replica starts
//!   placement ── Drop ─┐
//!   membership ─ Gone ─┴▶ actors stop ──▶ list saved ──▶ journal and files deleted ──▶ list saved
//! ```

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use quorate_persistence::{
    Disk, FileEvent, FilesMessage, JournalMessage, Writer, layout::REPLICAS_FILE,
};
use quorate_placement::{Config as PlacementConfig, Message as ToPlacement, Order};
use quorate_protocol::{
    Configuration, Division, FeatureLevel, GroupId, Incarnation, Name, NodeId, Role,
    planted_bugs::{Bug, is_planted},
};
use quorate_runtime::{Mailbox, Sender};
use tokio::{
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    time::{sleep, timeout},
};

use crate::{
    ask::ask,
    error::NodeError,
    group::{
        actors::Services,
        config::{GroupConfig, NamedInboxes},
        settings::MASTERS,
    },
    replicas::{
        list::ReplicaList,
        membership::{Begin, GroupReplica},
        placement,
        set::Replicas,
    },
};

/// A request to the journal or the files is repeated after this time, since a crash of the actor loses it.
const PATIENCE: Duration = Duration::from_secs(10);
/// The pause before a failed request is repeated.
const RETRY: Duration = Duration::from_millis(100);
/// A directory's incarnation in a group has the number of its stay in the bits from here on.
pub const STAY_SHIFT: u32 = 48;

/// What a node's replicas need from their surroundings.
pub struct Surroundings {
    /// The disk of the data directory.
    pub disk: Arc<dyn Disk>,
    /// The data directory.
    pub dir: PathBuf,
    /// Whether the directory was made when the cluster was formed.
    pub is_founder: bool,
    /// The groups that the store began with, and their founders. A store that began with shards has group 0.
    pub groups: BTreeMap<GroupId, Vec<NodeId>>,
    /// The number of shards that an undivided store is divided into.
    pub shards: u16,
    /// The number of threads for the groups; 0 runs them on this thread.
    pub threads: usize,
    /// Builds the configuration of a replica from its group and the founders' machines.
    pub config: Box<dyn Fn(GroupId, Vec<NodeId>) -> GroupConfig>,
    /// Lets other nodes reach these actors.
    pub open: Box<dyn Fn(NamedInboxes)>,
    /// Ends that for the actors of a group.
    pub close: Box<dyn Fn(GroupId)>,
    /// Gets each group's members, as its engine and its peers report them.
    pub heard: Sender<(GroupId, Configuration)>,
    /// Gets the division, once the directory has recorded it.
    pub divided: Sender<Division>,
    /// Gets the reason when the node is no longer a member of the cluster.
    pub removed: Sender<(GroupId, String)>,
}

/// The running parts that [`start`] leaves behind.
#[derive(Clone)]
pub struct Hosted {
    /// The node's replicas.
    pub replicas: Replicas,
    /// The node's placement actor.
    pub placement: Mailbox<ToPlacement>,
}

enum Event {
    Order(Order),
    /// A group has removed the node during this stay, for this reason.
    Gone(GroupId, u32, String),
}

struct Hosting {
    services: Services,
    around: Surroundings,
    hosted: Hosted,
    /// As it is on disk, or about to be.
    list: ReplicaList,
    /// The replicas that await admission.
    awaited: BTreeMap<GroupId, GroupReplica>,
    events: UnboundedSender<Event>,
    admissions: UnboundedSender<Begin>,
}

/// Starts the replicas that the data directory lists, and a task that follows the plan from then on.
///
/// # Errors
/// A file of the directory is unreadable, or a replica cannot start.
pub fn start(services: Services, around: Surroundings) -> Result<Hosted, String> {
    let me = services.node.id();
    let is_sharded = around.groups.contains_key(&MASTERS);
    let list = ReplicaList::read(around.disk.as_ref(), &around.dir)?.unwrap_or_else(|| {
        let own = around.groups.iter().filter(|(_, nodes)| !is_sharded || nodes.contains(&me));
        let groups = own.map(|(group, nodes)| (*group, Configuration::of(nodes.clone())));
        ReplicaList { groups: groups.collect(), ..ReplicaList::default() }
    });
    let ((events, pending), (admissions, admitted)) = (unbounded_channel(), unbounded_channel());
    let replicas = Replicas::new(around.threads, is_sharded, list.division.clone());
    let mut groups = around.groups.clone();
    groups.remove(&MASTERS);
    let config = PlacementConfig { me, groups, is_sharded, shards: around.shards };
    let orders = events.clone();
    // The receiver is gone only during shutdown.
    let orders = Sender::from_fn(move |_, order| _ = orders.send(Event::Order(order)));
    let placement = placement::start(&services, &replicas, config, orders);
    (around.open)([(placement.name(), placement.inbox())].into());
    let hosted = Hosted { replicas, placement };
    let awaited = BTreeMap::new();
    let mut hosting =
        Hosting { services, around, hosted: hosted.clone(), list, awaited, events, admissions };
    let begun = hosting.resume();
    if begun.is_err() {
        hosted.replicas.abort();
    }
    begun?;
    hosted.replicas.own(actix_rt::spawn(hosting.run(pending, admitted)).abort_handle());
    Ok(hosted)
}

impl Hosting {
    fn name(&self) -> Name {
        Name::of_node(self.services.node.id(), Role::Outside)
    }

    fn resume(&mut self) -> Result<(), NodeError> {
        if let Some(division) = &self.list.division {
            self.around.divided.send(self.name(), division.clone());
        }
        let groups: Vec<GroupId> = self.list.groups.keys().copied().collect();
        let own: Result<Vec<GroupReplica>, NodeError> =
            groups.into_iter().map(|group| self.take(group)).collect();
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

    async fn on_event(&mut self, event: Event) -> Result<(), NodeError> {
        match event {
            Event::Order(Order::Divide(division)) if self.list.division.is_none() => {
                return self.divide(division).await;
            }
            Event::Order(Order::Add(group, formation))
                if !self.list.groups.contains_key(&group) =>
            {
                self.list.groups.insert(group, formation);
                self.save().await;
                return self.take(group).and_then(|replica| self.begin(replica));
            }
            Event::Gone(group, _, why) if group == MASTERS || self.list.division.is_none() => {
                self.around.removed.send(self.name(), (group, why));
            }
            Event::Order(Order::Withdraw(group, _)) if !self.awaited.contains_key(&group) => {}
            Event::Order(Order::Drop(group, stay) | Order::Withdraw(group, stay))
            | Event::Gone(group, stay, _) => {
                if stay == self.list.stay(group) && self.list.groups.contains_key(&group) {
                    self.discard(group).await;
                }
            }
            Event::Order(Order::Divide(_) | Order::Add(..)) => {}
        }
        Ok(())
    }

    async fn divide(&mut self, division: Division) -> Result<(), NodeError> {
        let founders = self.around.groups.get(&MASTERS).cloned();
        let formation = founders.map_or_else(|| division.members(), Configuration::of);
        let is_new = self.list.groups.insert(MASTERS, formation).is_none();
        self.list.division = Some(division.clone());
        self.save().await;
        tracing::info!("the store is divided, and places its groups by itself");
        self.around.divided.send(self.name(), division.clone());
        self.hosted.replicas.divide(division.clone(), self.name());
        if is_new {
            self.take(MASTERS).and_then(|replica| self.begin(replica))?;
        }
        self.hosted.placement.send(self.name(), ToPlacement::Divided(division));
        Ok(())
    }

    fn config(&self, group: GroupId, formation: &Configuration) -> GroupConfig {
        let mut machines: Vec<NodeId> = formation.voters.iter().map(|node| node.home()).collect();
        // The order of the settings decides which migrator acts first.
        machines = self.around.groups.get(&group).cloned().unwrap_or(machines);
        let mut config = (self.around.config)(group, machines);
        if !self.around.groups.contains_key(&group) {
            config.level_min = FeatureLevel::GROWTH;
        }
        if !formation.lives.is_empty() {
            config.nodes = formation.voters.iter().copied().collect();
            config.generations = formation.lives.clone();
        }
        config
    }

    /// Starts the membership actor of a listed group.
    fn take(&self, group: GroupId) -> Result<GroupReplica, NodeError> {
        let (formation, stay) = (&self.list.groups[&group], self.list.stay(group));
        let mut config = self.config(group, formation);
        // PLACEMENT-5.
        let earlier = if is_planted(Bug::ReturningReplicaVotes) { 0 } else { u64::from(stay) };
        config.me.incarnation =
            Incarnation(config.me.incarnation.0.wrapping_add(earlier << STAY_SHIFT));
        let is_first = self.around.is_founder && earlier == 0 && formation.votes(config.me.node);
        let name = formation.admitted(config.me).or(is_first.then_some(config.me.node));
        config.me.node = name.unwrap_or(config.me.node);
        let (heard, events) = (self.around.heard.clone(), self.events.clone());
        config.configured = Some(Sender::from_fn(move |from, members: Configuration| {
            if let Some(division) = &members.division {
                // The receiver is gone only during shutdown.
                let _ = events.send(Event::Order(Order::Divide(Division::clone(division))));
            }
            heard.send(from, (group, members));
        }));
        let placement = self.hosted.placement.clone();
        config.revised =
            Some(Sender::from_fn(move |from, ()| placement.send(from, ToPlacement::Revised)));
        let events = self.events.clone();
        let gone =
            Sender::from_fn(move |_, (group, why)| _ = events.send(Event::Gone(group, stay, why)));
        let record = (self.around.disk.as_ref(), config.rsm.checkpoints.with_file_name("member"));
        let replica = GroupReplica::take(
            &self.services,
            record,
            name.is_some(),
            config,
            (&self.admissions, &gone),
        )
        .map_err(NodeError::Text)?;
        self.hosted.replicas.add(&replica, stay, self.name());
        (self.around.open)([replica.inbox()].into());
        Ok(replica)
    }

    /// Starts a replica, or lets it await its admission.
    fn begin(&mut self, replica: GroupReplica) -> Result<(), NodeError> {
        if replica.is_awaited() {
            self.awaited.insert(replica.group(), replica);
            return Ok(());
        }
        replica.begin(|config| self.start_replica(config))
    }

    fn start_replica(&self, config: GroupConfig) -> Result<quorate_membership::Replica, NodeError> {
        let (inboxes, replica) = self.hosted.replicas.begin(&self.services, config)?;
        (self.around.open)(inboxes);
        Ok(replica)
    }

    fn on_admitted(&mut self, (group, node, members): Begin) -> Result<(), NodeError> {
        // A restarted membership actor may report twice, and that of an earlier stay may report late.
        if !self.awaited.get(&group).is_some_and(|replica| replica.is_named(node, &members)) {
            return Ok(());
        }
        let Some(replica) = self.awaited.remove(&group) else { return Ok(()) };
        replica.admitted(node, members).begin(|config| self.start_replica(config))
    }

    /// Stops a replica for good, and deletes its files.
    async fn discard(&mut self, group: GroupId) {
        self.awaited.remove(&group);
        (self.around.close)(group);
        self.hosted.replicas.remove(&self.services, group);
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

    /// Returns once the list is durable. On a full disk that takes until there is room.
    async fn save(&self) {
        let (me, path, bytes) =
            (self.name(), self.around.dir.join(REPLICAS_FILE), self.list.encode());
        let save = |reply| {
            let (path, writer) = (path.clone(), Writer::of(bytes.clone()));
            self.services.files.send(me, FilesMessage::Save { path, id: 0, writer, reply });
        };
        insist(save, |event| matches!(event, FileEvent::Saved { .. })).await;
    }
}

/// Repeats a request until its answer is a success.
async fn insist<A: Send + 'static>(request: impl Fn(Sender<A>), is_done: impl Fn(A) -> bool) {
    while !timeout(PATIENCE, ask(&request)).await.ok().flatten().is_some_and(&is_done) {
        sleep(RETRY).await;
    }
}
