//! Starts, kills and wipes simulated servers. A server starts like a real node's process.
//!
//! ```text
//!   World ── start ──> a membership actor for each group ── member ──> the replica starts
//!                                               └─ blank  ──> ... when its group has admitted it
//!         ── wipe  ──> an empty disk, in a new incarnation, no longer a founder
//! ```

use std::{cell::RefCell, collections::BTreeMap, path::PathBuf, rc::Rc, sync::Arc, time::Duration};

use quorate_kvserver::Machine;
use quorate_membership::Replica;
use quorate_node::{
    Directories, Group, GroupConfig, KvGroup, Library, NamedInboxes, Services,
    membership::{self, GroupReplica},
};
use quorate_persistence::{
    Disk, FilesActor, FilesMessage, JournalActor, JournalMessage, JournalOptions,
    JournalSubscribers, SimDisk, remove_leftovers,
};
use quorate_protocol::{
    FeatureLevel, GroupId, Incarnation, Member, Name, NodeId, Protocol, Role, log::Index,
};
use quorate_runtime::{Mailbox, Node, PendingActor, Transport};
use quorate_shardmaster::ShardMaster;
use tokio::{sync::mpsc::unbounded_channel, task::AbortHandle};

use crate::{
    layout::{DATA, GROUP, MASTERS, checkpoints, group_dir},
    world::World,
};

/// A running server.
pub struct SimNode {
    /// The server's runtime, for inspecting mailboxes and crashing actors.
    pub ctx: Node,
    /// The labs' library, if it runs instead of a replica.
    pub library: Option<Library>,
    /// Group commits so far.
    pub owners: JournalSubscribers,
    replicas: RefCell<Replicas>,
    aborts: RefCell<Vec<AbortHandle>>,
}

#[derive(Default)]
struct Replicas {
    groups: BTreeMap<GroupId, Rc<KvGroup>>,
    master: Option<Rc<Group<ShardMaster>>>,
}

impl SimNode {
    /// The replicas of the store that have started.
    pub fn groups(&self) -> BTreeMap<GroupId, Rc<KvGroup>> {
        self.replicas.borrow().groups.clone()
    }

    /// The replica of the shardmaster, if it has started.
    pub fn master(&self) -> Option<Rc<Group<ShardMaster>>> {
        self.replicas.borrow().master.clone()
    }

    /// The replica of the first group that has started, if any.
    pub fn replica(&self) -> Option<Rc<KvGroup>> {
        self.replicas.borrow().groups.values().next().cloned()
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
        self.trace.note(format_args!("wipe {node}"));
        self.trace.on_wiped(node, self.incarnation(node));
        let disk = self.new_disk(node);
        self.disks.borrow_mut().insert(node, disk);
    }

    /// Whether a server's disk holds everything that it has acknowledged as a voter of a group.
    pub fn is_intact(&self, node: NodeId, group: GroupId) -> bool {
        self.trace.is_intact(node, group)
    }

    /// Whether every group keeps a majority of intact voters if a server loses its disk.
    pub fn can_lose(&self, node: NodeId) -> bool {
        let keeps = |group: GroupId| {
            let members = self.members(group);
            let gone = |other: &&NodeId| **other == node || !self.is_intact(**other, group);
            2 * members.iter().filter(gone).count() < members.len()
        };
        self.groups_on(node).into_iter().all(keeps)
    }

    /// The highest feature level that a server supports: the first, until it is upgraded.
    pub fn supports(&self, node: NodeId) -> FeatureLevel {
        self.versions.borrow().get(&node).copied().unwrap_or_default()
    }

    /// Installs a version that supports `level`, effective from the server's next start.
    pub fn install(&self, node: NodeId, level: FeatureLevel) {
        self.trace.note(format_args!("install {node} level={level}"));
        self.versions.borrow_mut().insert(node, level);
        let protocol = if level.is_first() { Protocol::OLDEST } else { Protocol::NEWEST };
        self.net.set_protocol(node, protocol);
    }

    /// Whether a server may run a version that supports only `level`. A downgrade is allowed while
    /// another server supports no higher level, because the group's level then cannot have risen.
    pub fn may_run(&self, node: NodeId, level: FeatureLevel) -> bool {
        let others = self.servers().into_iter().filter(|other| *other != node);
        level >= self.supports(node)
            || others.into_iter().any(|other| self.supports(other) <= level)
    }

    pub(crate) fn config(&self, node: NodeId) -> GroupConfig {
        self.config_of(node, GROUP)
    }

    fn config_of(&self, node: NodeId, group: GroupId) -> GroupConfig {
        let me = Member { node, incarnation: self.incarnation(node) };
        let (engine, dir) = (self.options.engine, checkpoints(group));
        let lossy = self.options.expects_loss;
        let nodes = self.members(group);
        let mut config = GroupConfig::new(engine, group, me, nodes, dir, lossy);
        if self.options.sharding.is_some() && group != MASTERS {
            config.migrator.masters = self.members(MASTERS);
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
        let segment_bytes = (self.options.log_bytes_max / 2).clamp(1024, 4 * 1024 * 1024);
        let options = JournalOptions { segment_bytes, zero_fill: false, seed: self.seed };
        let mut restarted = false;
        aborts.push(pending.spawn(move |_| {
            let again = std::mem::replace(&mut restarted, true);
            JournalActor::new(disk.clone(), DATA.into(), group_dir, options, owners.clone(), again)
        }));
        journal
    }

    /// Starts a server's files actor.
    pub(crate) fn files(&self, ctx: &Node, aborts: &mut Vec<AbortHandle>) -> Mailbox<FilesMessage> {
        let pending = PendingActor::<FilesActor>::new(ctx, Name::of_node(ctx.id(), Role::Files));
        let files = pending.mailbox();
        let disk: Arc<dyn Disk> = Arc::new(self.disk(ctx.id()));
        // Clean up as opening a real data directory does. A disk that fails here fails below too.
        for group in self.groups_on(ctx.id()) {
            let _ = remove_leftovers(disk.as_ref(), &checkpoints(group));
            if !self.is_founder(ctx.id()) {
                let _ = remove_leftovers(disk.as_ref(), &group_dir(group));
            }
        }
        let step_bytes = self.options.step_bytes;
        aborts.push(
            pending.spawn(move |_| FilesActor::new(disk.clone(), step_bytes, Duration::ZERO)),
        );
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
        let owners = JournalSubscribers::default();
        let mut aborts = vec![];
        let journal = self.journal(&ctx, &owners, &mut aborts);
        let transport: Arc<dyn Transport> = Arc::new(self.net.clone());
        let mut library = None;
        let mut inboxes = NamedInboxes::new();
        let mut services = None;
        if library_only {
            let config = self.config(node);
            let made = quorate_node::library(&ctx, &config, &transport, &journal);
            aborts.extend(made.aborts.iter().cloned());
            inboxes.extend(made.inboxes.clone());
            library = Some(made);
        } else {
            let files = self.files(&ctx, &mut aborts);
            let directories = Directories::new(node, &transport);
            let ctx = ctx.clone();
            services =
                Some(Services { node: ctx, transport, journal, files, clerk: None, directories });
        }
        self.net.plug_in(Some(node), inboxes);
        let (replicas, aborts) = (RefCell::default(), RefCell::new(aborts));
        let running = Rc::new(SimNode { ctx, library, owners, replicas, aborts });
        self.nodes.borrow_mut().insert(node, running.clone());
        if let Some(services) = services
            && let Err(why) = self.take_places(&running, services)
        {
            running.ctx.fatal(Name::of_node(node, Role::Membership), why);
        }
    }

    /// Starts a server's replicas, each as soon as it is admitted.
    fn take_places(&self, running: &Rc<SimNode>, services: Services) -> Result<(), String> {
        let node = running.ctx.id();
        let configs = self.groups_on(node).into_iter().map(|group| self.config_of(node, group));
        let (begin, begun) = unbounded_channel();
        let gone = self.gone(&running.ctx);
        let (disk, founder) = (self.disk(node), self.is_founder(node));
        let mut replicas = vec![];
        for config in configs {
            let record: (&dyn Disk, PathBuf) = (&disk, group_dir(config.group).join("member"));
            let replica = GroupReplica::take(&services, record, founder, config, (&begin, &gone))?;
            running.aborts.borrow_mut().push(replica.abort());
            self.net.plug_in(None, [replica.inbox()].into());
            replicas.push(replica);
        }
        let (world, own) = (self.clone(), running.clone());
        let mut start = move |config: GroupConfig| Ok(world.replicate(&own, &services, &config));
        let awaited = membership::begin(replicas, &mut start)?;
        if !awaited.is_empty() {
            let wait = self.spawn(membership::wait(awaited, begun, Box::new(start)));
            running.aborts.borrow_mut().push(wait.abort_handle());
        }
        Ok(())
    }

    /// Starts a replica. Returns the actors that its membership actor sends to.
    fn replicate(&self, running: &SimNode, services: &Services, config: &GroupConfig) -> Replica {
        let mut replicas = running.replicas.borrow_mut();
        let (inboxes, aborts, replica) = if config.group == MASTERS {
            let (made, _) = quorate_node::master_group(services, config);
            let parts = (made.inboxes.clone(), made.aborts.clone(), made.replica.clone());
            replicas.master = Some(Rc::new(made));
            parts
        } else {
            let made = quorate_node::kv_group(services, config);
            let Group { inboxes, aborts, replica, .. }: &Group<Machine> = &made.group;
            let parts = (inboxes.clone(), aborts.clone(), replica.clone());
            replicas.groups.insert(config.group, Rc::new(made));
            parts
        };
        running.aborts.borrow_mut().extend(aborts);
        self.net.plug_in(None, inboxes);
        replica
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
        self.end(node, &gone.aborts.borrow());
        if gone.library.is_none() {
            for group in self.groups_on(node) {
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
        self.abort(node, &gone.aborts.borrow());
        self.disk(node).kill();
    }

    fn remove(&self, node: NodeId) -> Rc<SimNode> {
        let gone = self.nodes.borrow_mut().remove(&node);
        gone.unwrap_or_else(|| panic!("{node} does not run"))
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
