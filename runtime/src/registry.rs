//! The registry of a node's actors, for listing, inspection and crash injection.

use std::{
    any::Any,
    collections::BTreeMap,
    fmt,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};

use actix::Recipient;
use derive_more::Display;
use quorate_protocol::{GroupId, Name, NodeId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::lock::lock;
use crate::{
    agreed_clock::{AgreedClock, AgreedTime, ClockReading},
    busy_links::BusyLinks,
    busy_nodes::BusyNodes,
    clock::HybridClock,
    disk_ledger::DiskLedger,
    gate::Gate,
    ledger::Ledger,
    mailbox::{Inspection, Sender},
    stats::Stats,
    trace::Tracer,
};

/// An injected fault.
#[derive(Clone, Copy)]
pub(crate) enum Fault {
    Crash(CrashMode),
    Stall(Duration),
}

impl actix::Message for Fault {
    type Result = ();
}

/// Limits on actor restarts.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum number of real panics of one actor within `restarts_within`. One more stops the
    /// node.
    pub restarts_max: usize,
    /// The window in which panics are counted.
    pub restarts_within: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { restarts_max: 10, restarts_within: Duration::from_secs(10) }
    }
}

/// An error that stops the node.
#[derive(Clone, Debug, Display)]
#[display("{actor}: {reason}")]
pub struct Fatal {
    /// The actor that reported the error.
    pub actor: Name,
    /// What happened and what to do next.
    pub reason: String,
}

/// Observes every handled message, every core after each step, and every message that a core sends.
/// The simulator's trace and checkers use it.
pub trait Observer: Send + Sync {
    /// `actor` is about to handle `message` from `from`.
    fn on_handle(&self, actor: Name, from: Name, message: &dyn fmt::Display);
    /// `actor` restarts because of `reason`. `injected` is true for a deliberate crash and false
    /// for a real panic.
    fn on_restart(&self, actor: Name, reason: &str, injected: bool);
    /// `actor` reports a protocol violation by a peer.
    fn on_alarm(&self, actor: Name, alarm: &str);
    /// `actor` has taken a step, or has just recovered; `core` is its [`quorate_protocol::Core`].
    fn on_step(&self, _actor: Name, _core: &dyn Any) {}
    /// `actor` sends a message, after any wait for the disk. `outbound` is its core's `Outbound`.
    fn on_say(&self, _actor: Name, _outbound: &dyn Any) {}
    /// The tracer that all observed nodes share. Without one, each node has its own.
    fn tracer(&self) -> Option<Arc<Tracer>> {
        None
    }
}

/// When an injected crash happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CrashMode {
    /// Between two messages.
    Now,
    /// Crash after the next message is taken from the mailbox. That message is lost.
    BeforeNext,
    /// After the next message is handled but before its effects. Its records and sends are lost.
    AfterNext,
}

/// Why a crash could not be injected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CrashError {
    /// This node has no actor with that name.
    #[error("no actor `{0}` on this node; /debug/actors lists them")]
    Unknown(Name),
}

struct Entry {
    stats: Arc<Stats>,
    faults: Recipient<Fault>,
    inspections: Recipient<Inspection>,
}

struct Shared {
    node: NodeId,
    base: Instant,
    wall_ms: u64,
    /// Offset added to the wall clock.
    jumped_ms: AtomicI64,
    /// The system clock, if the node uses one.
    clock: OnceLock<fn() -> u64>,
    agreed_clock: Mutex<AgreedClock>,
    hybrid_clock: Arc<HybridClock>,
    busy_links: Arc<BusyLinks>,
    busy_nodes: Mutex<BusyNodes>,
    disk_ledger: Mutex<DiskLedger>,
    ledger: Mutex<Ledger>,
    command_time: OnceLock<Duration>,
    gate: Gate,
    seed: u64,
    limits: Limits,
    actors: Mutex<BTreeMap<Name, Entry>>,
    /// How often each group's actors were permanently stopped.
    departures: Mutex<BTreeMap<GroupId, u64>>,
    fatal: Box<dyn Fn(Fatal) + Send + Sync>,
    observer: Option<Arc<dyn Observer>>,
    tracer: Arc<Tracer>,
}

/// A node's runtime: its actors, seed and fatal error handler. Cheap to clone.
#[derive(Clone)]
pub struct Node(Arc<Shared>);

impl Node {
    /// Creates a node without actors. `wall_ms` is the current Unix time in milliseconds, or any
    /// fixed number in the simulator. `seed` seeds every actor's [`crate::Rng`]. `fatal` is called
    /// on the failing actor's thread when the node must stop.
    pub fn new(
        node: NodeId,
        wall_ms: u64,
        seed: u64,
        limits: Limits,
        fatal: impl Fn(Fatal) + Send + Sync + 'static,
        observer: Option<Arc<dyn Observer>>,
    ) -> Self {
        let tracer = observer.as_ref().and_then(|observer| observer.tracer());
        Node(Arc::new(Shared {
            node,
            base: Instant::now(),
            wall_ms,
            jumped_ms: AtomicI64::new(0),
            clock: OnceLock::new(),
            agreed_clock: Mutex::default(),
            hybrid_clock: Arc::default(),
            busy_links: Arc::default(),
            busy_nodes: Mutex::default(),
            disk_ledger: Mutex::default(),
            ledger: Mutex::default(),
            command_time: OnceLock::new(),
            gate: Gate::default(),
            seed,
            limits,
            actors: Mutex::default(),
            departures: Mutex::default(),
            fatal: Box::new(fatal),
            observer,
            tracer: tracer.unwrap_or_else(|| Arc::new(Tracer::bounded())),
        }))
    }

    /// The node's id.
    pub fn id(&self) -> NodeId {
        self.0.node
    }

    /// Time since the node was created.
    pub fn uptime(&self) -> Duration {
        Instant::now().saturating_duration_since(self.0.base)
    }

    /// Unix time in milliseconds. Without a system clock, this is the start time plus the uptime.
    pub fn wall_ms(&self) -> u64 {
        let since_start = || self.0.wall_ms + self.uptime().as_millis() as u64;
        let now = self.0.clock.get().map_or_else(since_start, |clock| clock());
        now.saturating_add_signed(self.0.jumped_ms.load(Relaxed))
    }

    /// The wall time on which most nodes agree.
    pub fn agreed_time(&self) -> AgreedTime {
        let mut clock = lock(&self.0.agreed_clock);
        let (wall_ms, uptime_ms) = self.both_clocks_ms();
        clock.now(wall_ms, uptime_ms)
    }

    /// What this node tells a peer about wall time, and the uptime of that moment.
    pub fn clock_reading(&self) -> (ClockReading, u64) {
        let mut clock = lock(&self.0.agreed_clock);
        let (wall_ms, uptime_ms) = self.both_clocks_ms();
        let time = clock.now(wall_ms, uptime_ms);
        (ClockReading { wall_ms, agreed_ms: time.is_confirmed.then_some(time.now_ms) }, uptime_ms)
    }

    /// The wall time and the uptime of one moment. A thread that is descheduled between them would see its clock jump.
    fn both_clocks_ms(&self) -> (u64, u64) {
        loop {
            let (before, wall_ms, after) = (self.uptime(), self.wall_ms(), self.uptime());
            if after - before < Duration::from_millis(1) {
                return (wall_ms, after.as_millis() as u64);
            }
        }
    }

    /// Notes that a peer's clock has shown this since this node's uptime was `asked_ms`.
    pub fn read_clock_of(&self, peer: NodeId, reading: ClockReading, asked_ms: u64) {
        let now_ms = self.uptime().as_millis() as u64;
        // A later one was asked by a former process.
        if asked_ms <= now_ms {
            lock(&self.0.agreed_clock).read(peer, reading, (asked_ms, now_ms));
        }
    }

    /// Reads wall time from the system clock, which can be adjusted and keeps running during
    /// suspend.
    pub fn with_clock(self, wall_ms: fn() -> u64) -> Self {
        self.0.clock.get_or_init(|| wall_ms);
        self
    }

    /// Moves the wall clock forward or back by `by_ms`.
    pub fn jump_clock(&self, by_ms: i64) {
        self.0.jumped_ms.fetch_add(by_ms, Relaxed);
    }

    /// The links that are carrying a long message.
    pub fn busy_links(&self) -> &Arc<BusyLinks> {
        &self.0.busy_links
    }

    /// Locks the ledger of the node's disk space.
    pub fn disk_ledger(&self) -> std::sync::MutexGuard<'_, DiskLedger> {
        lock(&self.0.disk_ledger)
    }

    /// Locks the list of the nodes that are known to be busy.
    pub fn busy_nodes(&self) -> std::sync::MutexGuard<'_, BusyNodes> {
        lock(&self.0.busy_nodes)
    }

    /// The virtual time that a command takes. Only a simulator sets it.
    pub fn command_time(&self) -> &OnceLock<Duration> {
        &self.0.command_time
    }

    /// Locks the ledger of the node's memory.
    pub fn ledger(&self) -> std::sync::MutexGuard<'_, Ledger> {
        lock(&self.0.ledger)
    }

    /// The clock that orders events across nodes.
    pub fn hybrid_clock(&self) -> &Arc<HybridClock> {
        &self.0.hybrid_clock
    }

    /// The present time by that clock.
    pub fn stamp_ms(&self) -> u64 {
        self.0.hybrid_clock.stamp(self.wall_ms(), || self.uptime().as_millis() as u64)
    }

    /// The gate that pauses all of the node's actors.
    pub fn gate(&self) -> &Gate {
        &self.0.gate
    }

    /// Records the steps of the node's actors while it is on.
    pub fn tracer(&self) -> &Arc<Tracer> {
        &self.0.tracer
    }

    pub(crate) fn base(&self) -> Instant {
        self.0.base
    }

    /// The random seed for a group's actors. It changes whenever the group leaves the node. Actors
    /// derive their client ids from it, so reusing it would make a returning group's requests look
    /// like duplicates.
    pub(crate) fn seed(&self, group: GroupId) -> u64 {
        let departures = lock(&self.0.departures).get(&group).copied().unwrap_or_default();
        self.0.seed.wrapping_add(departures.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    pub(crate) fn limits(&self) -> Limits {
        self.0.limits
    }

    pub(crate) fn observer(&self) -> Option<&Arc<dyn Observer>> {
        self.0.observer.as_ref()
    }

    /// Stops the node after an error that makes it unsafe to send further messages.
    pub fn fatal(&self, actor: Name, reason: String) {
        (self.0.fatal)(Fatal { actor, reason });
    }

    pub(crate) fn register(
        &self,
        stats: Arc<Stats>,
        faults: Recipient<Fault>,
        inspections: Recipient<Inspection>,
    ) {
        lock(&self.0.actors).insert(stats.name(), Entry { stats, faults, inspections });
    }

    /// Removes the actors of a group after they were permanently stopped.
    pub fn unregister(&self, group: GroupId) {
        lock(&self.0.actors).retain(|name, _| name.group != group);
        *lock(&self.0.departures).entry(group).or_default() += 1;
    }

    /// The mailboxes of all actors, by name.
    pub fn mailboxes(&self) -> Vec<Arc<Stats>> {
        lock(&self.0.actors).values().map(|entry| entry.stats.clone()).collect()
    }

    /// One actor's mailbox.
    pub fn mailbox(&self, name: Name) -> Option<Arc<Stats>> {
        lock(&self.0.actors).get(&name).map(|entry| entry.stats.clone())
    }

    /// Like [`crate::Mailbox::inspect`], by name. There is no reply if the actor has no core `C`.
    pub fn inspect<C: 'static, T: 'static>(
        &self,
        name: Name,
        read: impl FnOnce(&C) -> T + Send + 'static,
        reply: Sender<T>,
    ) {
        if let Some(entry) = lock(&self.0.actors).get(&name) {
            #[expect(clippy::disallowed_methods, reason = "the runtime's own signal")]
            entry.inspections.do_send(Inspection::new(name, read, reply));
        }
    }

    /// Crashes an actor on purpose. It restarts in place; such restarts do not count towards the
    /// limit.
    pub fn crash(&self, name: Name, mode: CrashMode) -> Result<(), CrashError> {
        self.inject(name, Fault::Crash(mode))
    }

    /// Makes an actor hang in a handler on purpose. The other actors of its thread wait too.
    pub fn stall(&self, name: Name, time: Duration) -> Result<(), CrashError> {
        self.inject(name, Fault::Stall(time))
    }

    fn inject(&self, name: Name, fault: Fault) -> Result<(), CrashError> {
        let actors = lock(&self.0.actors);
        let entry = actors.get(&name).ok_or(CrashError::Unknown(name))?;
        #[expect(clippy::disallowed_methods, reason = "not a message of the protocol")]
        entry.faults.do_send(fault);
        Ok(())
    }
}
