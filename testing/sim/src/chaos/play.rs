//! Executes a schedule, heals the cluster, and checks the result.

mod damage;
mod injection;

use std::{
    any::Any,
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet, VecDeque},
    panic::{AssertUnwindSafe, catch_unwind},
    rc::Rc,
    sync::Once,
    time::Duration,
};

use quorate_protocol::{FeatureLevel, NodeId};
use quorate_runtime::Event;
use tokio::{
    sync::{
        Notify,
        mpsc::{UnboundedReceiver, unbounded_channel},
    },
    task::AbortHandle,
    time::{Instant, timeout},
};

pub use super::limits::CONVERGE_MAX;
use super::{
    copies::Copies,
    fault::Fault,
    groups::{self, Change, Groups},
    growth::{self, Resize},
    schedule::{Action, Ask, Load, Schedule, Step},
    settled::check_group,
    workers::{administer, work},
};
use crate::{
    checkers::Violation,
    clients::Client,
    layout::{FOUNDERS, GROUP, Sharding},
    options::Options,
    record::Record,
    trace::Line,
    transfers::Tellers,
    world::{World, judge},
};

/// Delay before restarting a server that has exited.
const RESTART: Duration = Duration::from_millis(500);
/// Maximum message size, not counting one large value. Senders split longer messages.
const PARCEL_BYTES_MAX: usize = 1024 * 1024 + 256 * 1024;
/// Maximum number of messages queued for one actor.
const DEPTH_MAX: u64 = 20_000;

/// Statistics of a run without a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Played {
    /// Operations that were answered.
    pub answered: u64,
    /// Operations whose client was gone before the answer.
    pub unanswered: u64,
    /// Faults that had an effect.
    pub faults: u64,
    /// The duration in virtual time.
    pub simulated: Duration,
    /// The number of trace events.
    pub events: u64,
    /// The hash of the trace, if requested.
    pub hash: Option<u64>,
}

/// A run in which a rule was broken.
#[derive(Clone, Debug)]
pub struct Failed {
    /// The broken rule.
    pub violation: Violation,
    /// The time since the start of the simulation.
    pub at: Duration,
}

/// Plays a schedule in a world of its own.
///
/// # Errors
/// The first rule that was broken.
pub fn play(schedule: &Schedule) -> Result<Played, Failed> {
    play_in(schedule, Options::servers(schedule.servers)).0
}

/// Like `play`, but also hashes the trace, which is slower.
///
/// # Errors
/// The first rule that was broken.
pub fn play_hashed(schedule: &Schedule) -> Result<Played, Failed> {
    let options = Options { hash_trace: true, ..Options::servers(schedule.servers) };
    play_in(schedule, options).0
}

/// Like `play`, but also returns the trace.
pub fn play_traced(schedule: &Schedule) -> (Result<Played, Failed>, Vec<Line>) {
    let (played, events) = play_recorded(schedule);
    (played, Line::all(&events))
}

/// Like `play`, but also returns every step of every actor.
pub fn play_recorded(schedule: &Schedule) -> (Result<Played, Failed>, Vec<Event>) {
    let servers = Options::servers(schedule.servers);
    play_in(schedule, Options { hash_trace: true, keep_trace: true, ..servers })
}

fn play_in(schedule: &Schedule, options: Options) -> (Result<Played, Failed>, Vec<Event>) {
    // Stores are small here. Their checkpoints have deltas only with these sizes.
    let options = match schedule.newest && schedule.seed % 4 == 1 {
        true => Options { inline_bytes_max: 0, image_bytes_max: 0, ..options },
        false => options,
    };
    // A server with values on disk always writes images. Short steps let commands run while it does.
    let options = match schedule.budgets.is_empty() {
        true => options,
        false => {
            let step_bytes = if schedule.load.is_some() { options.step_bytes } else { 1024 };
            Options { inline_bytes_max: 0, step_bytes, ..options }
        }
    };
    let options = Options {
        engine: schedule.engine,
        log_bytes_max: schedule.log_bytes_max.unwrap_or(u64::MAX),
        reads_in_log: schedule.reads_in_log,
        expects_loss: schedule.expects_loss,
        sync_delay_max: Duration::from_millis(schedule.sync_ms_max),
        has_large_sectors: schedule.large_sectors,
        // Shards are small here. They move in several rounds only if chunks are small too.
        piece_bytes: [options.piece_bytes, 256, 2048][(schedule.seed % 3) as usize],
        sharding: schedule.divided.map(|layout| Sharding {
            shards: layout.shards,
            groups: layout.groups,
            first: 1,
            replicas: schedule.servers,
            apart: false,
        }),
        growth: schedule.growth,
        ..options
    };
    let seen = Rc::new(RefCell::new(None::<World>));
    let own = seen.clone();
    let played = quietly(|| {
        judge(schedule.seed, options, async |world| {
            *own.borrow_mut() = Some(world.clone());
            world.fills_segments.set(schedule.seed.is_multiple_of(5));
            let player = Player::new(&world, schedule);
            let played = tokio::select! {
                biased;
                violation = world.trace.violated() => Err(violation),
                played = player.play(schedule) => played,
            };
            if let (Err(violation), None) = (&played, world.trace.violation()) {
                world.trace.accuse(violation.clone());
            }
            (played, world.elapsed())
        })
    });
    let world = seen.borrow_mut().take();
    let events = world.map(|world| world.trace.recorded()).unwrap_or_default();
    let played = match played {
        Ok(((played, at), violation)) => match (played, violation) {
            (_, Some(violation)) | (Err(violation), None) => Err(Failed { violation, at }),
            (Ok(played), None) => Ok(played),
        },
        Err(violation) => {
            let at = events.last().map(|event| event.at).unwrap_or_default();
            Err(Failed { violation, at })
        }
    };
    (played, events)
}

thread_local! {
    static QUIET: Cell<bool> = const { Cell::new(false) };
}

/// Runs `run` and returns a panic as a violation, without printing it to stderr.
fn quietly<T>(run: impl FnOnce() -> T) -> Result<T, Violation> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let former = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if !QUIET.get() {
                former(info);
            }
        }));
    });
    let before = QUIET.replace(true);
    let done = catch_unwind(AssertUnwindSafe(run));
    QUIET.set(before);
    done.map_err(|thrown| Violation::new("no-panic", words(&*thrown)))
}

/// Extracts the message from a panic payload.
fn words(thrown: &(dyn Any + Send)) -> String {
    let text = thrown.downcast_ref::<String>().cloned();
    let text = text.or_else(|| thrown.downcast_ref::<&str>().map(|text| (*text).to_string()));
    text.unwrap_or_else(|| "a panic without a message".into())
}

/// The state of one client of the schedule, or of its replacement.
struct Worker {
    queue: Rc<RefCell<VecDeque<Ask>>>,
    wake: Rc<Notify>,
    /// The number of operations in flight.
    busy: Rc<Cell<u64>>,
    client: Client,
    tasks: Vec<AbortHandle>,
}

struct Player {
    world: World,
    record: Record,
    tellers: Tellers,
    sessions: Vec<bool>,
    value_bytes: u64,
    load: Option<Load>,
    workers: RefCell<Vec<Worker>>,
    answered: Rc<Cell<u64>>,
    unanswered: Cell<u64>,
    faults: Cell<u64>,
    /// The active faults, by id.
    active: RefCell<BTreeMap<u64, Fault>>,
    numbers: Cell<u64>,
    /// Servers that are down on purpose, and the downtime of servers that exit by themselves.
    down: RefCell<BTreeSet<NodeId>>,
    down_for: RefCell<BTreeMap<NodeId, Duration>>,
    healed: Cell<bool>,
    /// The servers whose cold files are damaged.
    damaged: RefCell<BTreeMap<NodeId, Vec<damage::Flip>>>,
    sync_delay_max: Duration,
    /// Present only in runs that copy disks.
    copies: Option<RefCell<Copies>>,
}

impl Player {
    fn new(world: &World, schedule: &Schedule) -> Rc<Self> {
        let copies_disks = |step: &Step| {
            matches!(
                step.action,
                Action::Fault(Fault::OldCopy { .. } | Fault::CopyElsewhere { .. })
            )
        };
        Rc::new(Player {
            copies: schedule.steps.iter().any(copies_disks).then(|| Copies::new(world).into()),
            world: world.clone(),
            record: Record::new(world),
            tellers: Tellers::new(world),
            sessions: schedule.clients.clone(),
            value_bytes: schedule.value_bytes,
            load: schedule.load,
            workers: RefCell::default(),
            answered: Rc::default(),
            unanswered: Cell::default(),
            faults: Cell::default(),
            active: RefCell::default(),
            numbers: Cell::default(),
            down: RefCell::default(),
            down_for: RefCell::default(),
            healed: Cell::default(),
            damaged: RefCell::default(),
            sync_delay_max: Duration::from_millis(schedule.sync_ms_max),
        })
    }

    async fn play(self: Rc<Self>, schedule: &Schedule) -> Result<Played, Violation> {
        let world = &self.world;
        let large = self.load.map_or(0, |load| load.large_bytes) as usize;
        world.net.set_envelope_bytes_max(PARCEL_BYTES_MAX + 2 * large);
        if let Some(Load { bytes_per_ms, .. }) = self.load {
            world.net.set_bandwidth(Some(bytes_per_ms));
            for node in world.servers() {
                world.disk(node).set_bandwidth(Some(bytes_per_ms));
            }
        }
        if schedule.newest {
            world.servers().into_iter().for_each(|node| world.install(node, FeatureLevel::NEWEST));
        }
        let mut placed: Groups =
            world.groups().into_iter().map(|id| (id, world.members(id))).collect();
        if schedule.growth.is_some() {
            // The remaining servers are not founders.
            world.servers().into_iter().skip(FOUNDERS as usize).for_each(|node| world.wipe(node));
            world.spawn(growth::guard_voters(world.clone()));
        }
        world.sites.replace(schedule.sites.clone());
        world.capacity.set(schedule.capacity);
        for (node, budget) in world.servers().into_iter().zip(&schedule.budgets) {
            world.set_budget(node, *budget);
        }
        world.start_all(false);
        let (resizes, pending) = unbounded_channel();
        let operator = schedule.growth.map(|_| world.spawn(self.clone().operate(pending)));
        if let Some(copies) = &self.copies {
            copies.borrow_mut().on_start(&world.servers());
            world.spawn(self.clone().expel_copies());
        }
        let admin = match schedule.divided {
            Some(layout) => {
                let admin = Client::new(world, vec![]);
                groups::form(world, &admin, layout).await;
                if schedule.has_transfers() {
                    groups::await_loans(world, &placed, "groups-lend-keys").await?;
                }
                Some(admin)
            }
            None => None,
        };
        let changes: Rc<RefCell<VecDeque<Change>>> = Rc::default();
        let (called, busy) = (Rc::new(Notify::new()), Rc::new(Cell::new(false)));
        if let Some(admin) = admin.clone() {
            let orders = (changes.clone(), called.clone(), busy.clone());
            world.spawn(administer(world.clone(), admin, orders));
        }
        for client in 0..self.sessions.len() {
            let worker = self.worker(client, Rc::default());
            self.workers.borrow_mut().push(worker);
        }
        let reaper = self.clone();
        world.spawn(async move { reaper.reap().await });
        let begun = Instant::now();
        for step in &schedule.steps {
            tokio::time::sleep_until(begun + Duration::from_millis(step.at_ms)).await;
            let kind = if matches!(step.action, Action::Fault(_)) { "Fault" } else { "Note" };
            world.trace.note_as(kind, format_args!("step {}", step.action));
            match &step.action {
                Action::Ask(ask) => {
                    let workers = self.workers.borrow();
                    if let Some(worker) = workers.get(ask.client) {
                        worker.queue.borrow_mut().push_back(ask.clone());
                        worker.wake.notify_one();
                    }
                }
                Action::Fault(fault) => self.clone().strike(fault),
                Action::Change(change) => {
                    changes.borrow_mut().push_back(change.clone());
                    called.notify_one();
                }
                // Only a store that grows has an operator.
                Action::Resize(resize) => _ = resizes.send(*resize),
            }
            self.check_queues()?;
        }
        self.heal();
        self.converge(schedule.keys).await?;
        if let Some(admin) = &admin {
            let healed = Instant::now();
            while busy.get() || !changes.borrow().is_empty() {
                if healed.elapsed() > CONVERGE_MAX {
                    let text =
                        format!("the shardmaster does not answer {CONVERGE_MAX:?} after healing");
                    return Err(Violation::new("all-converge", text));
                }
                world.sleep_ms(10).await;
            }
            groups::settle(world, admin).await?;
        }
        drop(resizes);
        let admin = match operator {
            Some(operator) => {
                let text = "the operator's changes do not end after healing";
                let admin = timeout(5 * CONVERGE_MAX, operator).await.ok().and_then(Result::ok);
                let admin = admin.ok_or_else(|| Violation::new("placement-rests", text))?;
                placed = growth::settle(world, &admin).await?;
                // The keys have moved since they were last read.
                self.converge(schedule.keys).await?;
                Some(admin)
            }
            None => admin,
        };
        if let Some(admin) = admin.filter(|_| schedule.has_transfers()) {
            self.check_accounts(&admin, &placed).await?;
        }
        for group in placed {
            check_group(world, schedule, group).await?;
        }
        self.record.verdict()?;
        Ok(Played {
            answered: self.answered.get(),
            unanswered: self.unanswered.get(),
            faults: self.faults.get(),
            simulated: world.elapsed(),
            events: world.trace.events(),
            hash: world.options.hash_trace.then(|| world.trace.hash().0),
        })
    }

    /// Applies the operator's changes one at a time. Returns the operator's clerk.
    async fn operate(self: Rc<Self>, mut resizes: UnboundedReceiver<Resize>) -> Client {
        let (world, admin) = (&self.world, Client::new(&self.world, vec![]));
        while let Some(resize) = resizes.recv().await {
            resize
                .make(world, &admin, |node| self.change_disk(node, RESTART, || world.wipe(node)))
                .await;
        }
        admin
    }

    fn worker(&self, client: usize, queue: Rc<RefCell<VecDeque<Ask>>>) -> Worker {
        let servers = self.world.shuffled();
        let has_session = self.sessions[client];
        let made = match has_session {
            true => Client::new(&self.world, servers),
            false => Client::sessionless(&self.world, servers),
        };
        let (wake, busy) = (Rc::new(Notify::new()), Rc::new(Cell::new(0)));
        let large = self.load.map_or(self.value_bytes, |load| load.large_bytes);
        let at_one_time = self.load.map_or(1, |load| load.pipeline);
        let tasks = (0..at_one_time).map(|_| {
            let work = work(
                (self.record.client(made.clone()), self.tellers.clone()),
                (queue.clone(), wake.clone(), busy.clone()),
                (self.value_bytes as usize, large as usize),
                self.answered.clone(),
            );
            let task = self.world.spawn(work);
            let (abort, trace) = (task.abort_handle(), self.world.trace.clone());
            self.world.spawn(async move {
                if let Err(error) = task.await
                    && error.is_panic()
                {
                    let text = format!("client {client}: {}", words(&*error.into_panic()));
                    trace.accuse(Violation::new("clients-are-answered", text));
                }
            });
            abort
        });
        let tasks = tasks.collect();
        Worker { queue, wake, busy, client: made, tasks }
    }

    /// Checks that no actor's mailbox exceeds its bound.
    fn check_queues(&self) -> Result<(), Violation> {
        for node in self.world.servers().into_iter().filter(|node| self.world.runs(*node)) {
            let running = self.world.node(node);
            if running.ctx.gate().is_closed() {
                continue;
            }
            for mailbox in running.ctx.mailboxes() {
                let depth = mailbox.actor().depth;
                if depth > DEPTH_MAX {
                    let text = format!("{depth} messages wait for {}", mailbox.name());
                    return Err(Violation::new("queues-are-bounded", text));
                }
            }
        }
        Ok(())
    }

    /// Checks that no key stays lent, and that all transfers and reads fit one serial order.
    async fn check_accounts(&self, client: &Client, groups: &Groups) -> Result<(), Violation> {
        groups::await_loans(&self.world, groups, "lent-keys-return").await?;
        if !self.tellers.read_each(client).await {
            return Err(Violation::new(
                "lent-keys-return",
                "an account cannot be read after healing",
            ));
        }
        self.tellers.verdict()
    }

    /// Checks that every client gets its replies and every server serves requests.
    async fn converge(&self, keys: u64) -> Result<(), Violation> {
        let stuck = |text: String| Err(Violation::new("all-converge", text));
        let healed = Instant::now();
        loop {
            let waits =
                |worker: &Worker| worker.busy.get() > 0 || !worker.queue.borrow().is_empty();
            let waiting = self.workers.borrow().iter().position(waits);
            let Some(client) = waiting else { break };
            if healed.elapsed() > CONVERGE_MAX {
                return stuck(format!(
                    "client {client} has no answer {CONVERGE_MAX:?} after healing"
                ));
            }
            self.world.sleep_ms(10).await;
        }
        while let Some(node) = self
            .outdated()
            .or(self.copies.as_ref().and_then(|_| self.down.borrow().first().copied()))
        {
            if healed.elapsed() > CONVERGE_MAX {
                return stuck(format!("{node} keeps an older copy of its disk"));
            }
            self.world.sleep_ms(10).await;
        }
        // These reads are checked as part of the history.
        let grows = self.world.options.growth.is_some();
        let servers = if grows { self.world.members(GROUP) } else { self.world.servers() };
        for server in servers {
            let client = self.record.client(Client::new(&self.world, vec![server]));
            for key in 0..keys {
                if timeout(CONVERGE_MAX, client.get(&format!("k{key}"))).await.is_err() {
                    return stuck(format!("{server} does not answer after healing"));
                }
            }
        }
        Ok(())
    }
}
