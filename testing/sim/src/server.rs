//! Starts, kills and wipes simulated servers. A server starts like a real node's process.
//!
//! ```text
//!   World ── start ──> a membership actor for each group ── member ──> the replica starts
//!                                               └─ blank  ──> ... when its group has admitted it
//!         ── wipe  ──> an empty disk, in a new incarnation, no longer a founder
//! ```

use std::{collections::BTreeMap, rc::Rc, sync::Arc, time::Duration};

use quorate_node::{
    Directories, Group, GroupConfig, HostingError, KvGroup, Library, NamedInboxes, Services,
    hosting::{self, Hosted, HostingConfig},
    simulated::{self, Frontend},
};
use quorate_persistence::{
    ColdTier, Disk, FilesActor, FilesMessage, JournalActor, JournalMessage, JournalOptions,
    JournalSubscribers, SimDisk, remove_leftovers,
};
use quorate_protocol::{
    Configuration, FeatureLevel, GroupId, Incarnation, Member, Name, NodeId, Protocol, Role,
    log::Index,
};
use quorate_runtime::{Mailbox, Node, PendingActor, Sender, Transport, ledger::Kind};
use quorate_shardmaster::ShardMaster;
use tokio::task::AbortHandle;

use crate::{
    gateways::Entrance,
    layout::{DATA, GROUP, MASTERS, checkpoints, group_dir},
    world::{World, lock},
};

/// A running server.
pub struct SimNode {
    /// The server's runtime, for inspecting mailboxes and crashing actors.
    pub ctx: Node,
    /// The labs' library, if it runs instead of a replica.
    pub library: Option<Library>,
    /// Group commits so far.
    pub owners: JournalSubscribers,
    /// `None` if only the library runs.
    pub(crate) hosted: Option<Hosted>,
    /// `None` unless clients enter through gateways.
    pub(crate) frontend: Option<Frontend>,
    aborts: Vec<AbortHandle>,
}

impl SimNode {
    /// The replicas of the store that have started.
    pub fn groups(&self) -> BTreeMap<GroupId, Arc<KvGroup>> {
        self.hosted.as_ref().map(|hosted| hosted.replicas.stores()).unwrap_or_default()
    }

    /// What the server reports of its replicas.
    pub async fn report(&self) -> Option<Vec<quorate_node::simulated::GroupStatus>> {
        quorate_node::simulated::status(&self.hosted.as_ref()?.replicas, self.ctx.id()).await
    }

    /// The replica of the shardmaster, if it has started.
    pub fn master(&self) -> Option<Arc<Group<ShardMaster>>> {
        self.hosted.as_ref()?.replicas.master()
    }

    /// The replica of the first group that has started, if any.
    pub fn replica(&self) -> Option<Arc<KvGroup>> {
        self.groups().into_values().next()
    }

    /// The name of a group's actor on this server. An engine actor's name includes the member's
    /// generation.
    pub fn actor(&self, group: GroupId, role: Role) -> Option<Name> {
        let mailboxes = self.ctx.mailboxes().into_iter().map(|mailbox| mailbox.name());
        mailboxes.filter(|name| (name.group, name.role) == (group, role)).max()
    }
}

impl World {
    /// The current incarnation of a server's directory. It changes with each lost disk.
    pub fn incarnation(&self, node: NodeId) -> Incarnation {
        let lost = self.lost.borrow().get(&node).copied().unwrap_or_default();
        Incarnation(lost << 32 | u64::from(node.0))
    }

    /// Whether a server's directory was made when the groups were formed.
    fn is_founder(&self, node: NodeId) -> bool {
        !self.lost.borrow().contains_key(&node)
    }

    /// Wipes the disk of a stopped server. The server next starts as a blank node.
    ///
    /// # Panics
    /// If it runs.
    pub fn wipe(&self, node: NodeId) {
        assert!(!self.runs(node), "{node} runs");
        *self.lost.borrow_mut().entry(node).or_default() += 1;
        lock(&self.left).remove(&node);
        self.trace.note(format_args!("wipe {node}"));
        self.trace.checkers(|checkers| checkers.on_wiped(node, self.incarnation(node)));
        let disk = self.new_disk(node);
        self.disks.borrow_mut().insert(node, disk);
    }

    /// Whether a server's disk holds everything that it has acknowledged as a voter of a group.
    pub fn is_intact(&self, node: NodeId, group: GroupId) -> bool {
        self.trace.checkers(|checkers| checkers.is_intact(node, group))
    }

    /// Whether every group keeps a majority of intact voters if a server loses its disk.
    pub fn can_lose(&self, node: NodeId) -> bool {
        if self.options.growth.is_some() {
            // The membership changes during such a run, so allow only one lost disk at a time.
            // A learner's promotion may be chosen after it has lost its disk.
            let is_whole = !self.is_recovering.get() || self.has_recovered();
            return is_whole && !self.trace.has_lost_member_beside(node);
        }
        let keeps = |group: GroupId| {
            let members = self.members(group);
            let gone = |other: &&NodeId| **other == node || !self.is_intact(**other, group);
            2 * members.iter().filter(gone).count() < members.len()
        };
        self.groups_on(node).into_iter().all(keeps)
    }

    /// Records that a growing store has lost a disk.
    pub(crate) fn begin_recovery(&self) {
        self.is_recovering.set(true);
    }

    /// Whether no group depends on a lost disk: all voters are intact, and have confirmed the newest members.
    pub(crate) fn has_recovered(&self) -> bool {
        let is_whole = |(group, now): (GroupId, Configuration)| {
            let confirms = |node: NodeId| {
                let hosted = self.runs(node).then(|| self.node(node).hosted.clone()).flatten();
                let known = hosted.and_then(|hosted| hosted.replicas.members().remove(&group));
                known.is_some_and(|(_, known)| known.voters == now.voters && !known.is_joint())
            };
            let mut voters = now.voters.iter().map(|voter| voter.machine());
            !now.is_joint() && voters.all(|node| self.is_intact(node, group) && confirms(node))
        };
        let has_recovered = self.trace.members().into_iter().all(is_whole);
        self.is_recovering.set(self.is_recovering.get() && !has_recovered);
        has_recovered
    }

    /// The highest feature level that a server supports: that of the last release, until it is upgraded.
    pub fn supports(&self, node: NodeId) -> FeatureLevel {
        self.versions.borrow().get(&node).copied().unwrap_or(FeatureLevel::OLDEST)
    }

    /// Installs a version that supports `level`, effective from the server's next start.
    pub fn install(&self, node: NodeId, level: FeatureLevel) {
        self.trace.note(format_args!("install {node} level={level}"));
        self.versions.borrow_mut().insert(node, level);
        let protocol =
            if level < FeatureLevel::NEWEST { Protocol::OLDEST } else { Protocol::NEWEST };
        self.net.set_protocol(node, protocol);
    }

    /// Makes a server keep its values on disk, with this much memory for keys and cache, from its next start on. With `None`
    /// it keeps them in memory.
    pub fn set_budget(&self, node: NodeId, bytes: Option<u64>) {
        match bytes {
            Some(bytes) => self.budgets.borrow_mut().insert(node, bytes),
            None => self.budgets.borrow_mut().remove(&node),
        };
    }

    /// Whether a server may run a version that supports only `level`. A downgrade is allowed while
    /// another server supports no higher level, because the group's level then cannot have risen.
    pub fn may_run(&self, node: NodeId, level: FeatureLevel) -> bool {
        let others = self.servers().into_iter().filter(|other| *other != node);
        level >= self.supports(node)
            || others.into_iter().any(|other| self.supports(other) <= level)
    }

    pub(crate) fn config(&self, node: NodeId) -> GroupConfig {
        self.config_of(node, GROUP, self.members(GROUP))
    }

    fn config_of(&self, node: NodeId, group: GroupId, nodes: Vec<NodeId>) -> GroupConfig {
        let me = Member { node, incarnation: self.incarnation(node) };
        let (engine, dir) = (self.options.engine, checkpoints(group));
        let lossy = self.options.expects_loss;
        let mut config = GroupConfig::new(engine, group, me, nodes, dir, lossy);
        if self.options.sharding.is_some() && group != MASTERS {
            config.migrator.masters = self.members(MASTERS);
        }
        if self.options.growth.is_some() {
            (config.migrator.masters, config.began_whole) = (vec![node], group == GROUP);
        }
        config.snapshots.part_bytes = self.options.part_bytes;
        config.migrator.piece_bytes = self.options.piece_bytes;
        config.rsm.log_bytes_max = self.options.log_bytes_max;
        config.rsm.inline_bytes_max = self.options.inline_bytes_max;
        config.rsm.image_bytes_max = self.options.image_bytes_max;
        config.rsm.reads_in_log = self.options.reads_in_log;
        config.rsm.supports = self.supports(node);
        config
    }

    /// Starts a server's journal actor.
    pub(crate) fn journal(
        &self,
        ctx: &Node,
        owners: &JournalSubscribers,
        aborts: &mut Vec<AbortHandle>,
    ) -> Mailbox<JournalMessage> {
        let pending =
            PendingActor::<JournalActor>::new(ctx, Name::of_node(ctx.id(), Role::Journal));
        let journal = pending.mailbox();
        let (disk, owners): (Arc<dyn Disk>, _) = (Arc::new(self.disk(ctx.id())), owners.clone());
        let may_align = self.options.has_large_sectors;
        let least = if may_align { 16 * 1024 } else { 1024 };
        let segment_bytes = (self.options.log_bytes_max / 2).clamp(least, 4 * 1024 * 1024);
        let zero_fill = self.fills_segments.get();
        let options = JournalOptions { segment_bytes, zero_fill, may_align, seed: self.seed };
        let mut restarted = false;
        aborts.push(pending.spawn(move |_| {
            let again = std::mem::replace(&mut restarted, true);
            JournalActor::new(disk.clone(), DATA.into(), group_dir, options, owners.clone(), again)
        }));
        journal
    }

    /// Starts a server's files actor.
    pub(crate) fn files(
        &self,
        ctx: &Node,
        cold: Option<ColdTier>,
        aborts: &mut Vec<AbortHandle>,
    ) -> Mailbox<FilesMessage> {
        let pending = PendingActor::<FilesActor>::new(ctx, Name::of_node(ctx.id(), Role::Files));
        let files = pending.mailbox();
        let disk: Arc<dyn Disk> = Arc::new(self.disk(ctx.id()));
        // Clean up as a real node does when it opens its data directory. A disk error here recurs
        // below.
        let grows = self.options.growth.is_some();
        let groups = if grows {
            self.trace.members().into_keys().collect()
        } else {
            self.groups_on(ctx.id())
        };
        for group in groups {
            let _ = remove_leftovers(disk.as_ref(), &checkpoints(group));
            if grows || !self.is_founder(ctx.id()) {
                let _ = remove_leftovers(disk.as_ref(), &group_dir(group));
            }
        }
        let step_bytes = self.options.step_bytes;
        aborts.push(pending.spawn(move |_| {
            FilesActor::new(disk.clone(), step_bytes, Duration::ZERO).keeping(cold.clone())
        }));
        files
    }

    /// Starts a server. Each replica starts once its group has admitted the server. With
    /// `library_only`, only the labs' library starts.
    ///
    /// # Panics
    /// If it runs already.
    pub fn start(&self, node: NodeId, library_only: bool) {
        assert!(!self.runs(node), "{node} runs already");
        self.begin(node);
        let ctx = self.ctx_of(node);
        self.command_time.get().into_iter().for_each(|time| _ = ctx.command_time().set(time));
        let owners = JournalSubscribers::default();
        let mut aborts = vec![];
        let journal = self.journal(&ctx, &owners, &mut aborts);
        let transport: Arc<dyn Transport> = Arc::new(self.net.clone());
        let mut library = None;
        let mut inboxes = NamedInboxes::new();
        let (mut services, mut cold) = (None, None);
        if library_only {
            let config = self.config(node);
            let made = quorate_node::library(&ctx, &config, &transport, &journal);
            aborts.extend(made.aborts.iter().cloned());
            inboxes.extend(made.inboxes.clone());
            library = Some(made);
        } else {
            if let Some(budget) = self.budgets.borrow().get(&node) {
                let (disk, log_bytes) = (Arc::new(self.disk(node)), self.options.log_bytes_max);
                let _ = remove_leftovers(&*disk, DATA.as_ref());
                let (tier, abort) = ColdTier::spawn(&ctx, disk, DATA.as_ref(), *budget, log_bytes);
                aborts.extend([abort, tier.spawn_scanner()]);
                // Simulated logs would never reach the bound of a real node.
                for kind in [Kind::Backlog, Kind::Unsaved] {
                    ctx.ledger().limit(kind, log_bytes.max(2048).saturating_mul(32));
                }
                cold = Some(tier);
            }
            if let Some(bytes) = self.capacity.get() {
                ctx.ledger().limit(Kind::Data, bytes);
            }
            let files = self.files(&ctx, cold.clone(), &mut aborts);
            let directories = Directories::new(node, &transport);
            let ctx = ctx.clone();
            services =
                Some(Services { node: ctx, transport, journal, files, clerk: None, directories });
        }
        self.net.plug_in(Some(node), inboxes);
        let (hosted, frontend) =
            services.and_then(|services| self.host(services, cold, &mut aborts)).unzip();
        let frontend = frontend.flatten();
        self.nodes
            .borrow_mut()
            .insert(node, Rc::new(SimNode { ctx, library, owners, hosted, frontend, aborts }));
    }

    /// Starts a server's replicas, each as soon as it is admitted. A failure is fatal to the server.
    fn host(
        &self,
        services: Services,
        cold: Option<ColdTier>,
        aborts: &mut Vec<AbortHandle>,
    ) -> Option<(Hosted, Option<Frontend>)> {
        let node = services.node.id();
        let (world, net, closing, trace) =
            (self.clone(), self.net.clone(), self.net.clone(), self.trace.clone());
        let config = HostingConfig {
            disk: Arc::new(self.disk(node)),
            dir: DATA.into(),
            is_founder: self.is_founder(node),
            groups: self.groups().into_iter().map(|group| (group, self.members(group))).collect(),
            shards: self.options.growth.map_or(1, |growth| growth.shards),
            threads: 0,
            config: Box::new(move |group, founders| world.config_of(node, group, founders)),
            open: Box::new(move |inboxes| net.plug_in(None, inboxes)),
            close: Box::new(move |group| {
                closing.unplug_group(node, group);
                trace.on_discarded(node, group);
            }),
            heard: Sender::from_fn(|_, _| {}),
            divided: Sender::from_fn(|_, _| {}),
            removed: self.gone(&services.node),
        };
        let ctx = services.node.clone();
        let fail =
            |why: HostingError| ctx.fatal(Name::of_node(node, Role::Membership), why.to_string());
        let site = self.sites.borrow().get(node.0 as usize - 1).cloned().unwrap_or_default();
        let archiving = self.archiving.borrow().clone();
        let archiver =
            archiving.map(|it| (it, PendingActor::new(&ctx, Name::of_node(node, Role::Archiver))));
        let follower = archiver.as_ref().map(|(_, actor)| actor.mailbox());
        let started = match self.entrance.get() {
            Entrance::Clerk => {
                hosting::spawn(site, follower, cold, services, config).map(|it| (it, None))
            }
            Entrance::Gateway => {
                simulated::spawn(self.settings(node), site, follower, cold, services, config)
                    .map(|(hosted, frontend)| (hosted, Some(frontend)))
            }
        };
        let (hosted, frontend) = started.map_err(fail).ok()?;
        if let Some(frontend) = &frontend {
            let links = self.spawn(self.clone().watch_links(node, frontend.peer_events.clone()));
            aborts.extend(frontend.aborts.iter().cloned().chain([links.abort_handle()]));
        }
        if let Some((archiving, actor)) = archiver {
            aborts.extend(archiving.spawn(self, actor, &hosted.replicas));
        }
        Some((hosted, frontend))
    }

    /// Starts every server.
    pub fn start_all(&self, library_only: bool) {
        for node in self.servers() {
            self.start(node, library_only);
        }
    }

    /// Simulates a power loss. The server's actors stop immediately, and its disk loses unsynced
    /// writes.
    ///
    /// # Panics
    /// If it does not run.
    pub fn kill(&self, node: NodeId) {
        let gone = self.remove(node);
        self.end(node, &gone.aborts);
        if gone.library.is_none() {
            for group in self.trace.members().into_keys() {
                let saved = self.newest_saved(node, group).map_or(0, |(index, _)| index);
                self.trace.on_power_lost(node, group, Index(saved));
            }
        }
    }

    /// Kills the process of a server. Its actors stop immediately. Its writes survive, synced or
    /// not.
    ///
    /// # Panics
    /// If it does not run.
    pub fn kill_process(&self, node: NodeId) {
        let gone = self.remove(node);
        self.trace.note(format_args!("kill process {node}"));
        self.abort(node, &gone.aborts);
        self.disk(node).kill();
    }

    fn remove(&self, node: NodeId) -> Rc<SimNode> {
        let gone = self.nodes.borrow_mut().remove(&node);
        let gone = gone.unwrap_or_else(|| panic!("{node} does not run"));
        gone.hosted.iter().for_each(|hosted| hosted.replicas.abort());
        gone
    }

    fn abort(&self, node: NodeId, aborts: &[AbortHandle]) {
        self.net.unplug(node);
        for abort in aborts {
            abort.abort();
        }
    }

    /// Stops a server's actors. Its disk loses unsynced writes.
    pub(crate) fn end(&self, node: NodeId, aborts: &[AbortHandle]) {
        self.trace.note(format_args!("kill {node}"));
        self.abort(node, aborts);
        let disk = self.disk(node);
        disk.crash();
        disk.restart();
    }

    /// A server's disk.
    pub fn disk(&self, node: NodeId) -> SimDisk {
        let mut disks = self.disks.borrow_mut();
        disks.entry(node).or_insert_with(|| self.new_disk(node)).clone()
    }
}
