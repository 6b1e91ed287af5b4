//! A simulated cluster and the operations on it.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    fmt,
    future::Future,
    path::PathBuf,
    pin::Pin,
    rc::Rc,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use quorate_node::config::Engine;
use quorate_persistence::{Head, SimDisk, read_atomic};
use quorate_protocol::{FeatureLevel, GroupId, Name, NodeId, Role};
use quorate_rsm::{Message as ToRsm, Status};
pub(crate) use quorate_runtime::lock;
use quorate_runtime::{Fatal, Gate, Limits, Node, Observer, Rng, Sender};
use tokio::{
    sync::{Notify, oneshot},
    task::LocalSet,
};

use crate::{
    archive::Archiving,
    checkers::Violation,
    gateways::Entrance,
    layout::{GROUP, checkpoints, members},
    net::{Net, Partition},
    options::Options,
    server::SimNode,
    trace::Trace,
};

/// All engines. Every test must pass with each.
pub const ENGINES: [Engine; 2] = Engine::ALL;

/// A simulated cluster. Clones are cheap and share the same state.
#[derive(Clone)]
pub struct World {
    /// Its seed.
    pub seed: u64,
    /// Its options.
    pub options: Options,
    /// Its network.
    pub net: Net,
    /// Its trace.
    pub trace: Arc<Trace>,
    rng: Rc<RefCell<Rng>>,
    pub(crate) nodes: Rc<RefCell<BTreeMap<NodeId, Rc<SimNode>>>>,
    pub(crate) disks: Rc<RefCell<BTreeMap<NodeId, SimDisk>>>,
    /// How often a server has lost its disk.
    pub(crate) lost: Rc<RefCell<BTreeMap<NodeId, u64>>>,
    /// Whether a growing store may still depend on a lost disk.
    pub(crate) is_recovering: Rc<std::cell::Cell<bool>>,
    /// Whether the journals fill their segments with zeros, and reuse them from level 5.
    pub(crate) fills_segments: Rc<std::cell::Cell<bool>>,
    /// Which feature level the version of each server supports.
    pub(crate) versions: Rc<RefCell<BTreeMap<NodeId, FeatureLevel>>>,
    /// The zone and memory of n1, n2, ..., as far as they have any.
    pub(crate) sites: Rc<RefCell<Vec<quorate_shardmaster::Site>>>,
    /// The memory for the keys and cached values of each server that keeps values on disk.
    pub(crate) budgets: Rc<RefCell<BTreeMap<NodeId, u64>>>,
    /// The bytes of data that fit on each other server.
    pub(crate) capacity: Rc<Cell<Option<u64>>>,
    /// Servers that may exit because a disk fault was injected.
    excused: Arc<Mutex<BTreeSet<NodeId>>>,
    /// Servers that have exited or whose disk has stopped, and that must be killed.
    struck: Arc<Mutex<Vec<NodeId>>>,
    striking: Arc<Notify>,
    /// Servers that have learned of their removal and still have the same data directory.
    pub(crate) left: Arc<Mutex<BTreeSet<NodeId>>>,
    /// Set if the servers run archivers.
    /// How far the wall clock of each machine is ahead, in milliseconds.
    clock_errors: Rc<RefCell<BTreeMap<NodeId, i64>>>,
    /// Whether the gateways that start from now on send clients to the leaders of their keys.
    pub redirects: Rc<Cell<bool>>,
    pub(crate) archiving: Rc<RefCell<Option<Archiving>>>,
    pub(crate) entrance: Rc<Cell<Entrance>>,
    pub(crate) command_time: Rc<Cell<Option<Duration>>>,
    clients: Rc<RefCell<u32>>,
    epoch: tokio::time::Instant,
    members: Rc<BTreeMap<GroupId, Vec<NodeId>>>,
    starts: Rc<RefCell<u64>>,
}

/// The checkpoint directory of group 1 on every disk.
pub const CHECKPOINTS: &str = "/data/groups/g1/checkpoint";

/// Runs a test in a world of its own: one thread, virtual time from 0.
///
/// # Panics
/// If the test panics or a rule is broken (see [`Violation`]). That includes an unexpected node
/// exit, an actor panic that was not injected, and an alarm about a peer.
pub fn run<T>(seed: u64, options: Options, test: impl AsyncFnOnce(World) -> T) -> T {
    let (result, violation) = judge(seed, options, test);
    if let Some(violation) = violation {
        panic!("{violation}");
    }
    result
}

/// Like `run`, but returns the first violation, if any.
///
/// # Panics
/// If the test panics or a message cannot be decoded.
pub(crate) fn judge<T>(
    seed: u64,
    options: Options,
    test: impl AsyncFnOnce(World) -> T,
) -> (T, Option<Violation>) {
    let mut result = None;
    let violation = {
        let keep = async |world| result = Some(test(world).await);
        judge_any(seed, options, Box::new(|world| Box::pin(keep(world))))
    };
    (result.expect("the test has ended"), violation)
}

/// A type-erased test, so that the runner is compiled only once.
type AnyTest<'a> = Box<dyn FnOnce(World) -> Pin<Box<dyn Future<Output = ()> + 'a>> + 'a>;

fn judge_any(seed: u64, options: Options, test: AnyTest<'_>) -> Option<Violation> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime without I/O always starts");
    let local = LocalSet::new();
    let violation = local.block_on(&runtime, async {
        let keep_trace = options.keep_trace || std::env::var(TRACE_FILE).is_ok();
        let options = Options { keep_trace, ..options };
        let world = World::new(seed, options);
        let _write = WriteTrace(world.trace.clone());
        let carrier = tokio::task::spawn_local(world.net.clone().run());
        test(world.clone()).await;
        assert!(!carrier.is_finished(), "the network has stopped: a message could not be read");
        world.trace.violation()
    });
    drop(local);
    violation
}

/// The environment variable that names the file for the trace of a world that panics.
const TRACE_FILE: &str = "QUORATE_TRACE";

struct WriteTrace(Arc<Trace>);

impl Drop for WriteTrace {
    fn drop(&mut self) {
        if let (true, Ok(path)) = (std::thread::panicking(), std::env::var(TRACE_FILE)) {
            match std::fs::write(&path, crate::trace_file(&self.0.recorded())) {
                Ok(()) => eprintln!("the trace is saved; open it with `quorate view {path}`"),
                Err(error) => eprintln!("the trace could not be written to {path}: {error}"),
            }
        }
    }
}

/// Sends a request to an actor and waits for the reply. Returns `None` if the actor crashes first.
pub(crate) async fn ask<A: Send + 'static>(question: impl FnOnce(Sender<A>)) -> Option<A> {
    let (tell, answer) = oneshot::channel();
    let tell = Mutex::new(Some(tell));
    question(Sender::from_fn(move |_, answer| {
        let tell = tell.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).take();
        if let Some(tell) = tell {
            // The receiver may be gone.
            let _ = tell.send(answer);
        }
    }));
    answer.await.ok()
}

impl World {
    /// A world in which nothing runs yet, not even its network.
    pub(crate) fn new(seed: u64, options: Options) -> World {
        let members = members(&options);
        let trace = Arc::new(Trace::new(&options, &members));
        World {
            seed,
            options,
            net: Net::new(seed, trace.clone()),
            trace,
            rng: Rc::new(RefCell::new(Rng::new(seed))),
            nodes: Rc::default(),
            disks: Rc::default(),
            lost: Rc::default(),
            is_recovering: Rc::default(),
            fills_segments: Rc::default(),
            versions: Rc::default(),
            excused: Arc::default(),
            struck: Arc::default(),
            striking: Arc::default(),
            left: Arc::default(),
            sites: Rc::default(),
            budgets: Rc::default(),
            capacity: Rc::default(),
            clock_errors: Rc::default(),
            redirects: Rc::default(),
            archiving: Rc::default(),
            entrance: Rc::default(),
            command_time: Rc::default(),
            clients: Rc::default(),
            epoch: tokio::time::Instant::now(),
            members: Rc::new(members),
            starts: Rc::default(),
        }
    }

    /// A number below `bound`, from the seed.
    pub fn below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    /// True with this probability, in parts of a thousand.
    pub fn permille(&self, permille: u64) -> bool {
        self.rng.borrow_mut().permille(permille)
    }

    /// Time since the world began.
    pub fn elapsed(&self) -> Duration {
        tokio::time::Instant::now().duration_since(self.epoch)
    }

    /// Sleeps in virtual time.
    pub async fn sleep_ms(&self, ms: u64) {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }

    /// Spawns a background task.
    pub fn spawn<T: 'static>(
        &self,
        task: impl Future<Output = T> + 'static,
    ) -> tokio::task::JoinHandle<T> {
        tokio::task::spawn_local(task)
    }

    /// All servers of this world, running or not.
    pub fn servers(&self) -> Vec<NodeId> {
        (1..=self.options.servers).map(NodeId).collect()
    }

    /// The servers of a group; group 0 is the shardmaster's.
    pub fn members(&self, group: GroupId) -> Vec<NodeId> {
        self.members.get(&group).cloned().unwrap_or_default()
    }

    /// All groups, that of the shardmaster first.
    pub fn groups(&self) -> Vec<GroupId> {
        self.members.keys().copied().collect()
    }

    /// The groups that have a replica on a server.
    pub fn groups_on(&self, node: NodeId) -> Vec<GroupId> {
        let on = self.members.iter().filter(|(_, nodes)| nodes.contains(&node));
        on.map(|(group, _)| *group).collect()
    }

    /// Up to three sets, each server in one of them: the labs' random partition.
    pub fn random_partition(&self) -> Partition {
        self.random_sets(3)
    }

    fn random_sets(&self, count: usize) -> Partition {
        let mut sets = vec![vec![]; count];
        for node in self.servers() {
            sets[self.below(count as u64) as usize].push(node);
        }
        sets
    }

    /// All servers in random order: the labs' shuffled list.
    pub fn shuffled(&self) -> Vec<NodeId> {
        let mut nodes = self.servers();
        for i in (1..nodes.len()).rev() {
            nodes.swap(i, self.below(i as u64 + 1) as usize);
        }
        nodes
    }

    /// Two sets, each server in one of them: the Raft labs' random partition.
    pub fn random_halves(&self) -> Partition {
        self.random_sets(2)
    }

    /// Splits the servers into two random sets every 1000 to 1199 ms until `stop` is set, and then
    /// heals the network.
    pub async fn repartition(self, stop: Rc<Cell<bool>>) {
        while !stop.get() {
            self.net.partition(self.random_halves());
            self.sleep_ms(1000 + self.below(200)).await;
        }
        self.net.heal();
    }

    /// Kills every server, waits for a second, and starts them again.
    pub async fn restart_all(&self) {
        for node in self.servers() {
            self.kill(node);
        }
        self.sleep_ms(1000).await;
        self.start_all(false);
    }

    /// A server that claims to lead, if any does.
    pub async fn leader(&self) -> Option<NodeId> {
        for node in self.servers().into_iter().filter(|node| self.runs(*node)) {
            let status = self.status(node).await;
            if status.is_some_and(|status| status.leader == Some(node.0)) {
                return Some(node);
            }
        }
        None
    }

    /// The labs' RaftSize: the largest log of any server, in bytes. A server that is down counts
    /// with its journal files, which are slightly larger.
    pub async fn log_size(&self) -> u64 {
        let mut most = 0;
        for node in self.servers() {
            let kept = if self.runs(node) { self.log_bytes(node).await } else { None };
            most = most.max(kept.unwrap_or_else(|| self.journal_bytes(node)));
        }
        most
    }

    /// Bytes of the files of a server's journals.
    pub(crate) fn journal_bytes(&self, node: NodeId) -> u64 {
        let disk = self.disk(node);
        let mut paths = disk.files();
        paths.retain(|path| path.extension().is_some_and(|extension| extension == "seg"));
        paths.iter().filter_map(|path| disk.peek(path)).map(|content| content.len() as u64).sum()
    }

    /// The contents of a server's newest checkpoint: the manifest and its images.
    pub fn newest_checkpoint(&self, node: NodeId) -> Option<Vec<u8>> {
        self.newest_checkpoint_of(node, GROUP)
    }

    /// The contents of the newest checkpoint of a group's replica.
    ///
    /// # Panics
    /// If an image in the manifest is missing.
    pub fn newest_checkpoint_of(&self, node: NodeId, group: GroupId) -> Option<Vec<u8>> {
        let (_, path) = self.newest_saved(node, group)?;
        let disk = self.disk(node);
        let mut all = disk.peek(&path)?;
        let content = read_atomic(&disk, &path).ok().flatten().unwrap_or_default();
        if let Ok(Head::Manifest(images, _)) = Head::parse(&content) {
            for image in images {
                let file = image.file().path(&checkpoints(group));
                let image = disk.peek(&file);
                let missing =
                    || panic!("{node} has no {}, which {} names", file.display(), path.display());
                all.extend(image.unwrap_or_else(missing));
            }
        }
        Some(all)
    }

    /// The index and path of a replica's newest checkpoint.
    pub(crate) fn newest_saved(&self, node: NodeId, group: GroupId) -> Option<(u64, PathBuf)> {
        let dir = checkpoints(group);
        let index = |path: &PathBuf| {
            path.parent().filter(|parent| *parent == dir)?;
            let name = path.file_name()?.to_str()?.strip_prefix("checkpoint-")?;
            Some((name.parse::<u64>().ok()?, path.clone()))
        };
        self.disk(node).files().iter().filter_map(index).max()
    }

    /// The labs' SnapshotSize: the size in bytes of the largest of the servers' newest checkpoints.
    pub fn snapshot_size(&self) -> u64 {
        let newest = |node| self.newest_checkpoint(node).map(|content| content.len() as u64);
        self.servers().into_iter().filter_map(newest).max().unwrap_or_default()
    }

    /// A running server.
    ///
    /// # Panics
    /// If it does not run.
    pub fn node(&self, node: NodeId) -> Rc<SimNode> {
        self.nodes.borrow().get(&node).cloned().unwrap_or_else(|| panic!("{node} does not run"))
    }

    /// Whether a server runs.
    pub fn runs(&self, node: NodeId) -> bool {
        self.nodes.borrow().contains_key(&node)
    }

    pub(crate) fn new_disk(&self, node: NodeId) -> SimDisk {
        let lost = self.lost.borrow().get(&node).copied().unwrap_or_default();
        let disk = SimDisk::new(self.seed ^ (u64::from(node.0) << 32) ^ (lost << 48));
        self.mount(node, disk)
    }

    /// Prepares a disk for use by a server.
    pub(crate) fn mount(&self, node: NodeId, disk: SimDisk) -> SimDisk {
        disk.set_sync_delay(Duration::ZERO..=self.options.sync_delay_max);
        if self.options.has_large_sectors {
            disk.set_large_sectors();
        }
        let (struck, striking) = (self.struck.clone(), self.striking.clone());
        disk.on_stop(move || {
            lock(&struck).push(node);
            striking.notify_one();
        });
        disk
    }

    /// Replaces a stopped server's disk with a copy of `content`.
    pub fn replace_disk(&self, node: NodeId, content: &SimDisk) {
        assert!(!self.runs(node), "{node} runs");
        self.trace.checkers(|checkers| checkers.on_other_disk(node));
        self.disks.borrow_mut().insert(node, content.fork());
    }

    /// Bytes on all disks together.
    pub fn disk_bytes(&self) -> u64 {
        let disks = self.disks.borrow();
        disks.values().map(|disk| disk.counters().bytes_stored).sum()
    }

    /// The process memory in bytes that all simulated disks use, see [`SimDisk::memory_bytes`]. A
    /// real disk uses none.
    pub fn disk_memory(&self) -> u64 {
        self.disks.borrow().values().map(SimDisk::memory_bytes).sum()
    }

    pub(crate) fn ctx_of(&self, node: NodeId) -> Node {
        *self.starts.borrow_mut() += 1;
        let seed = self.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ *self.starts.borrow() << 40;
        let (trace, striking) = (self.trace.clone(), self.striking.clone());
        let (excused, struck) = (self.excused.clone(), self.struck.clone());
        let disk = self.servers().contains(&node).then(|| self.disk(node));
        let gate: Arc<OnceLock<Gate>> = Arc::default();
        let own = gate.clone();
        let on_fatal = move |fatal: Fatal| {
            trace.note(format_args!("{fatal}"));
            // A process that exits sends nothing more.
            own.get().into_iter().for_each(Gate::close);
            let has_to = disk.as_ref().is_some_and(SimDisk::is_stopped);
            if has_to || lock(&excused).contains(&node) {
                lock(&struck).push(node);
                striking.notify_one();
            } else {
                trace.accuse(Violation::new("no-fatal", fatal.to_string()));
            }
        };
        let wall_ms = self.elapsed().as_millis() as u64;
        let observer = Some(self.trace.clone() as Arc<dyn Observer>);
        let ctx = Node::new(node, wall_ms, seed, Limits::default(), on_fatal, observer);
        // This is the only place that sets the gate.
        let _ = gate.set(ctx.gate().clone());
        ctx.jump_clock(self.clock_errors.borrow().get(&node).copied().unwrap_or(0));
        if self.servers().contains(&node) {
            self.net.compare_clocks(&ctx);
        }
        if let Some(archiving) = self.archiving.borrow().as_ref() {
            archiving.set_clock(self, &ctx);
        }
        ctx
    }

    /// Moves the wall clock of a machine forward or back. A restart does not correct it.
    pub fn jump_clock(&self, node: NodeId, by_ms: i64) {
        *self.clock_errors.borrow_mut().entry(node).or_default() += by_ms;
        self.nodes.borrow().get(&node).inspect(|running| running.ctx.jump_clock(by_ms));
    }

    /// Returns the sender that tells a server that it is no longer a member. The server then exits.
    pub(crate) fn gone(&self, ctx: &Node) -> Sender<(GroupId, String)> {
        let (node, gate, trace) = (ctx.id(), ctx.gate().clone(), self.trace.clone());
        let (struck, striking, left) =
            (self.struck.clone(), self.striking.clone(), self.left.clone());
        Sender::from_fn(move |_, (group, why): (GroupId, String)| {
            lock(&left).insert(node);
            trace.note(format_args!("{node} is gone from {group}: {why}"));
            gate.close();
            lock(&struck).push(node);
            striking.notify_one();
        })
    }

    /// Whether a server has exited as removed since it last lost its disk.
    pub(crate) fn has_left(&self, node: NodeId) -> bool {
        lock(&self.left).contains(&node)
    }

    /// Allows a server to exit, until its next start, because its disk is about to fail.
    pub fn excuse(&self, node: NodeId) {
        lock(&self.excused).insert(node);
    }

    /// Whether a server has exited or its disk has stopped, and `struck` has not yet returned it.
    pub(crate) fn is_struck(&self, node: NodeId) -> bool {
        lock(&self.struck).contains(&node)
    }

    /// Waits for servers that have exited or whose disk has stopped. The caller must kill them.
    pub async fn struck(&self) -> Vec<NodeId> {
        loop {
            let struck = std::mem::take(&mut *lock(&self.struck));
            if !struck.is_empty() {
                return struck;
            }
            self.striking.notified().await;
        }
    }

    /// Records the start of a server.
    pub(crate) fn begin(&self, node: NodeId) {
        self.trace.note(format_args!("start {node}"));
        self.trace.checkers(|checkers| checkers.on_start(node));
        lock(&self.excused).remove(&node);
    }

    /// The status of the replica on a running server, or `None` if its rsm crashes before it
    /// replies.
    pub async fn status(&self, node: NodeId) -> Option<Status> {
        let rsm = self.node(node).replica()?.group.rsm.clone();
        ask(|reply| rsm.send(rsm.name(), ToRsm::AskStatus(reply))).await
    }

    /// The log size in bytes of the first group on a running server, or `None` if its engine
    /// crashes before it replies.
    pub async fn log_bytes(&self, node: NodeId) -> Option<u64> {
        let log_bytes = self.node(node).replica()?.group.log_bytes.clone();
        ask(|reply| log_bytes.send(Name::of_node(node, Role::Outside), reply)).await
    }

    /// A runtime for a client, on a node of its own.
    pub(crate) fn client_context(&self) -> Node {
        *self.clients.borrow_mut() += 1;
        self.ctx_of(NodeId(1000 + *self.clients.borrow()))
    }
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "World(seed {})", self.seed)
    }
}
