//! All actions of a run, as data.

use derive_more::Display;
use quorate_node::config::Engine;
use quorate_protocol::NodeId;
use quorate_runtime::Rng;
use quorate_shardmaster::Site;
use serde::{Deserialize, Serialize};

use super::{
    fault::{self, Fault, Kind, Profile},
    groups::{Change, ShardLayout},
    growth::Resize,
};
use crate::layout::Growth;

/// The version of the schedule file format.
pub const FORMAT: u32 = 1;

/// The parameters for generating a schedule.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The engine.
    pub engine: Engine,
    /// The seed for all random decisions.
    pub seed: u64,
    /// The number of steps, counting both client operations and faults.
    pub steps: usize,
    /// The allowed kinds of faults.
    pub faults: Profile,
    /// The number of servers. With `None` the seed picks three or five.
    pub servers: Option<u32>,
    /// The number of groups, or 0 for an unsharded store.
    pub groups: u32,
    /// Whether the store begins unsharded on three servers, and others join and leave. `groups` has no effect then.
    pub grows: bool,
}

/// Heavy traffic with limited bandwidth.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Load {
    /// The size in bytes of every other value that is put. The rest have the usual size.
    pub large_bytes: u64,
    /// The number of operations that each client has in flight.
    pub pipeline: u64,
    /// The bandwidth of each link and disk.
    pub bytes_per_ms: u64,
}

/// The kind of a client operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Op {
    /// Get.
    Get,
    /// Put.
    Put,
    /// Append.
    Append,
    /// Delete.
    Delete,
    /// A Put at the version that the client knows.
    PutAt,
    /// A Delete if the key still holds the value that the client read. A Get until all servers
    /// support it.
    DeleteIf,
    /// A Put with a time to live. A plain Put until all servers support it.
    PutFor,
    /// Sets a hash field with a time to live, then reads it. Skipped until all servers support it.
    PutFieldFor,
    /// Changes or reads two keys atomically. Skipped until all servers support it.
    Together,
    /// An Append that is sent twice with the same request id. A plain Append until all servers
    /// support it.
    AppendOnce,
    /// Pushes to a queue, or pops from it. Skipped until all servers support it.
    Queue,
    /// Gives a member of a sorted set a score, or takes the lowest one. Skipped until all servers
    /// support it.
    SortedSet,
    /// Waits for an element of a list while it pushes one. Skipped until all servers support it.
    Wait,
    /// Changes or reads accounts in any groups. Skipped until all servers support it.
    Transfer,
}

/// One operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ask {
    /// The index of the client. Without a `Load`, each has one request in flight.
    pub client: usize,
    /// The number of the key.
    pub key: u64,
    /// The kind of operation.
    pub op: Op,
    /// The operation's number. Written values include it, which makes them unique.
    pub number: u64,
}

/// The action of a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// A client sends a request.
    #[display("client {}: {:?} k{} #{}", _0.client, _0.op, _0.key, _0.number)]
    Ask(Ask),
    /// A fault occurs.
    Fault(Fault),
    /// Groups join or leave, a shard moves.
    Change(Change),
    /// Servers join or leave a store that grows.
    Resize(Resize),
}

/// An action and its time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// Milliseconds since the start of the simulation.
    pub at_ms: u64,
    /// The action.
    pub action: Action,
}

/// The complete description of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Schedule {
    /// [`FORMAT`].
    pub format: u32,
    /// The engine.
    pub engine: Engine,
    /// Seeds the network, the disks and the actors' random numbers.
    pub seed: u64,
    /// Servers: n1, n2, ...
    pub servers: u32,
    /// Whether each client has a session. A client without one sends only reads and versioned Puts.
    pub clients: Vec<bool>,
    /// Keys: k0, k1, ...
    pub keys: u64,
    /// The minimum size of a written value in bytes. A write longer than a disk sector can be torn.
    #[serde(default)]
    pub value_bytes: u64,
    /// Bytes of log after which a checkpoint is due; `None` for never.
    pub log_bytes_max: Option<u64>,
    /// Whether every read goes through the log.
    pub reads_in_log: bool,
    /// Whether actors use the short timeouts for a lossy network instead of those for TCP. Messages
    /// are lost either way, since safety does not depend on timeouts.
    #[serde(default = "yes")]
    pub expects_loss: bool,
    /// Whether the servers run the newest version from the start, and not the first one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub newest: bool,
    /// Whether a crash tears physical sectors of 4 KiB.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub large_sectors: bool,
    /// The maximum duration of a sync, in milliseconds.
    pub sync_ms_max: u64,
    /// The sharding of the store, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub divided: Option<ShardLayout>,
    /// Set if the store is sharded while it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub growth: Option<Growth>,
    /// The zone and memory of each server of a growing store, if they have any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sites: Vec<Site>,
    /// For each server, its memory for keys and cached values, or `None` if it keeps all values in memory. Empty if all do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub budgets: Vec<Option<u64>>,
    /// The bytes of data that fit on a server that keeps all values in memory, if the servers know that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<u64>,
    /// The settings for heavy traffic, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<Load>,
    /// The steps, in order.
    pub steps: Vec<Step>,
}

fn yes() -> bool {
    true
}

/// An error from parsing a schedule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ScheduleError(pub String);

/// Why a parsed schedule cannot be played.
#[derive(Debug, thiserror::Error)]
enum Flaw {
    #[error("format {0}; this quorate reads format {FORMAT}")]
    Format(u32),
    #[error("{is} {what}: must be from {least} to {most}")]
    Range { what: &'static str, is: u64, least: u64, most: u64 },
    #[error("a store that grows begins unsharded, and with `newest`")]
    Growth,
    #[error("the store is not sharded")]
    NotSharded,
    #[error("the store does not grow")]
    NotGrowing,
    #[error("step {0}: {1}")]
    Step(usize, Box<Flaw>),
}

/// Maximum number of steps in a schedule. To test more, generate more schedules.
const STEPS_MAX: usize = 1_000_000;
/// No schedule fills this capacity, but its groups announce it and count against it.
const CAPACITY: u64 = 1 << 30;
const SERVERS_MAX: u32 = 9;
const CLIENTS_MAX: usize = 256;
const GROUPS_MAX: u32 = 16;
/// The least duration of a run in which the store grows.
const GROWTH_MS_MIN: u64 = 20_000;
/// The maximum of any duration: one year in milliseconds.
const MS_MAX: u64 = 365 * 24 * 3_600_000;

impl Schedule {
    /// Generates a schedule from a plan.
    pub fn draw(plan: &Plan) -> Schedule {
        let engine = match plan.engine {
            Engine::Paxos => 0x7061,
            Engine::Raft => 0x7261,
        };
        let rng = &mut Rng::new(plan.seed ^ engine << 48);
        let pick = |rng: &mut Rng, of: &[u64]| of[rng.below(of.len() as u64) as usize];
        let usual = if rng.permille(300) { 5 } else { 3 };
        let servers = plan.servers.unwrap_or(usual + u32::from(plan.grows));
        // Clients without sessions rely on versions and on a network without duplicates (see
        // `quorate_kvserver`). Their runs have no Deletes and no duplicates.
        let sessionless = rng.permille(300);
        let clients: Vec<bool> =
            (0..2 + rng.below(5)).map(|i| i == 0 || !sessionless || rng.permille(500)).collect();
        let log_bytes_max = match rng.below(10) {
            0..4 => Some(2 * 1024),
            4..7 => Some(8 * 1024),
            7..9 => Some(64 * 1024),
            _ => None,
        };
        let mut kinds: Vec<Kind> = plan.faults.draw(rng).into_iter().collect();
        kinds.retain(|kind| !(sessionless && *kind == Kind::Duplicates));
        // A Delete resets the version. Combined with unknown outcomes, that gives the checker too
        // many orders to search.
        let deletes = !sessionless && !kinds.contains(&Kind::Vanish);
        let mut schedule = Schedule {
            format: FORMAT,
            engine: plan.engine,
            seed: plan.seed,
            servers,
            keys: pick(rng, &[1, 2, 4, 8]),
            log_bytes_max,
            reads_in_log: rng.permille(200),
            expects_loss: rng.permille(600),
            value_bytes: pick(rng, &[0, 0, 100, 700, 700]),
            sync_ms_max: pick(rng, &[0, 1, 2, 10, 30]),
            clients,
            divided: (plan.groups > 0 && !plan.grows).then(|| ShardLayout {
                groups: plan.groups,
                shards: pick(rng, &[2, 4, 10, 64]) as u16,
            }),
            growth: plan.grows.then(|| Growth { shards: pick(rng, &[0, 1, 4, 16]) as u16 }),
            sites: vec![],
            budgets: vec![],
            capacity: Some(CAPACITY),
            load: None,
            newest: false,
            large_sectors: false,
            steps: Vec::with_capacity(plan.steps),
        };
        let nodes: Vec<NodeId> = (1..=servers).map(NodeId).collect();
        // Vary the density of steps and the fault rate between runs.
        let gap_ms = pick(rng, &[2, 20, 60, 200]);
        let faults = pick(rng, &[20, 100, 250]);
        let changes = schedule.divided.map_or(0, |_| pick(rng, &[10, 50, 150]));
        let mut at_ms = 0;
        for number in 0..plan.steps as u64 {
            at_ms += rng.below(2 * gap_ms);
            let change = schedule.divided.filter(|_| rng.permille(changes));
            let action = if let Some(layout) = change {
                Action::Change(draw_change(rng, layout))
            } else if !kinds.is_empty() && rng.permille(faults) {
                let kind = kinds[rng.below(kinds.len() as u64) as usize];
                Action::Fault(fault::draw(rng, kind, &nodes, schedule.clients.len()))
            } else {
                let client = rng.below(schedule.clients.len() as u64) as usize;
                let op = match (schedule.clients[client], rng.below(100)) {
                    (_, 0..30) | (false, 30..50) => Op::Get,
                    (true, 30..60) => Op::Append,
                    (true, 60..80) => Op::Put,
                    (true, 80..87) if deletes => Op::Delete,
                    _ => Op::PutAt,
                };
                let key = rng.below(schedule.keys);
                Action::Ask(Ask { client, key, op, number })
            };
            schedule.steps.push(Step { at_ms, action });
        }
        let apart = &mut Rng::new(plan.seed ^ 0x7570_6772);
        let has_upgrades = plan.faults.has(Kind::Upgrades, apart) && !plan.grows;
        if has_upgrades {
            schedule.upgrade(&nodes, deletes, apart);
        }
        let apart = &mut Rng::new(plan.seed ^ 0x6e65_7765);
        if !has_upgrades && plan.faults.has(Kind::Newest, apart) {
            schedule.newest = true;
            schedule.ask_for_newest(deletes, apart);
        }
        let apart = &mut Rng::new(plan.seed ^ 0x6c6f_6164);
        if plan.faults.has(Kind::Loads, apart) {
            schedule.load = Some(Load {
                large_bytes: pick(apart, &[20_000, 100_000, 300_000]),
                pipeline: pick(apart, &[1, 1, 2]),
                bytes_per_ms: pick(apart, &[5_000, 20_000, 100_000]),
            });
            // The timeouts for a lossy network are too short for heavy traffic.
            schedule.expects_loss = false;
            // A few large values must not exceed the log limit.
            schedule.log_bytes_max = Some(4 * 1024 * 1024);
        }
        let apart = &mut Rng::new(plan.seed ^ 0x636f_7079);
        if plan.faults.has(Kind::Copies, apart) && !plan.grows {
            schedule.add_faults(Kind::Copies, 4, &nodes, apart);
        }
        let apart = &mut Rng::new(plan.seed ^ 0x7761_6974);
        if plan.faults.has(Kind::Waits, apart) {
            schedule.newest |= !has_upgrades;
            schedule.ask_to_wait(apart);
            schedule.add_faults(Kind::Waits, 6, &nodes, apart);
        }
        let apart = &mut Rng::new(plan.seed ^ 0x6c6f_616e);
        if (schedule.divided.is_some() || plan.grows) && plan.faults.has(Kind::Transfers, apart) {
            schedule.newest |= !has_upgrades;
            schedule.ask_for_transfers(apart);
        }
        if plan.grows {
            schedule.grow(&mut Rng::new(plan.seed ^ 0x6772_6f77));
        }
        let apart = &mut Rng::new(plan.seed ^ 0x7a6f_6e65);
        if plan.grows && apart.permille(400) {
            schedule.draw_sites(&nodes, kinds.contains(&Kind::Partitions), apart);
        }
        let apart = &mut Rng::new(plan.seed ^ 0x636f_6c64);
        if apart.permille(300) {
            let budget =
                |_| [None, Some(0), Some(0), Some(4096), Some(1 << 19)][apart.below(5) as usize];
            schedule.budgets = (0..servers).map(budget).collect();
        }
        // The last release's journals do not survive that.
        schedule.large_sectors = schedule.newest;
        schedule
    }

    /// Adds the operator's changes, and stretches the run so that client operations and faults
    /// overlap with the moves.
    fn grow(&mut self, rng: &mut Rng) {
        self.newest = true;
        let end = self.steps.last().map_or(1, |step| step.at_ms.max(1));
        let stretch = GROWTH_MS_MIN.div_ceil(end);
        // Steps within 50 ms of each other stay together, so that operations still overlap.
        self.steps.iter_mut().for_each(|step| step.at_ms += step.at_ms / 50 * 50 * (stretch - 1));
        for _ in 0..4 + rng.below(12) {
            let (at_ms, resize) =
                (rng.below(end * stretch * 3 / 4 + 1), Resize::draw(rng, self.servers));
            self.steps.push(Step { at_ms, action: Action::Resize(resize) });
        }
        self.steps.sort_by_key(|step| step.at_ms);
    }

    /// Gives the servers zones and sizes. If `cuts` is set, each zone is cut off once.
    fn draw_sites(&mut self, nodes: &[NodeId], cuts: bool, rng: &mut Rng) {
        let (count, end) = (2 + rng.below(3), self.steps.last().map_or(0, |step| step.at_ms));
        let zones = Vec::from_iter(nodes.iter().map(|_| rng.below(count)));
        let site = |zone: &u64| Site::new(Some(format!("z{zone}")), (1 + rng.below(2)) << 30);
        self.sites = zones.iter().map(site).collect();
        for zone in (0..count).filter(|_| cuts) {
            let (inside, outside) =
                nodes.iter().partition(|node| zones[node.0 as usize - 1] == zone);
            let fault = Fault::Partition { sets: vec![inside, outside], ms: 1 + rng.below(8000) };
            self.steps.push(Step { at_ms: rng.below(end + 1), action: Action::Fault(fault) });
        }
        self.steps.sort_by_key(|step| step.at_ms);
    }

    /// Turns half of the operations of clients with sessions into transfers. Most come in bursts,
    /// so that they conflict.
    fn ask_for_transfers(&mut self, rng: &mut Rng) {
        let mut burst_ms = 0;
        for step in &mut self.steps {
            if let Action::Ask(ask) = &mut step.action
                && self.clients[ask.client]
                && rng.permille(500)
            {
                ask.op = Op::Transfer;
                burst_ms = if burst_ms == 0 || rng.permille(250) { step.at_ms } else { burst_ms };
                step.at_ms = burst_ms + rng.below(5);
            }
        }
        self.steps.sort_by_key(|step| step.at_ms);
    }

    /// Whether clients move money between accounts.
    pub(super) fn has_transfers(&self) -> bool {
        self.steps
            .iter()
            .any(|step| matches!(step.action, Action::Ask(Ask { op: Op::Transfer, .. })))
    }

    /// Replaces some reads with blocking waits for list elements.
    fn ask_to_wait(&mut self, rng: &mut Rng) {
        for step in &mut self.steps {
            if let Action::Ask(ask) = &mut step.action
                && self.clients[ask.client]
                && ask.op == Op::Get
                && rng.permille(100)
            {
                ask.op = Op::Wait;
            }
        }
    }

    /// Adds server upgrades, and operations that only the newer version supports.
    fn upgrade(&mut self, nodes: &[NodeId], deletes: bool, rng: &mut Rng) {
        for step in &mut self.steps {
            if let Action::Ask(ask) = &mut step.action
                && deletes
                && self.clients[ask.client]
                && ask.op == Op::Get
                && rng.permille(300)
            {
                ask.op = Op::DeleteIf;
            }
        }
        self.add_faults(Kind::Upgrades, 3 * nodes.len(), nodes, rng);
    }

    /// Adds `count` faults of one kind.
    fn add_faults(&mut self, kind: Kind, count: usize, nodes: &[NodeId], rng: &mut Rng) {
        let end = self.steps.last().map_or(0, |step| step.at_ms);
        for _ in 0..count {
            let fault = fault::draw(rng, kind, nodes, self.clients.len());
            // Leave some time after the last fault.
            let at_ms = rng.below(end * 3 / 4 + 1);
            self.steps.push(Step { at_ms, action: Action::Fault(fault) });
        }
        self.steps.sort_by_key(|step| step.at_ms);
    }

    /// Mixes in times to live, transactions, scripts, retryable requests and collections.
    fn ask_for_newest(&mut self, deletes: bool, rng: &mut Rng) {
        for step in &mut self.steps {
            let Action::Ask(ask) = &mut step.action else { continue };
            ask.op = match ask.op {
                _ if !self.clients[ask.client] => continue,
                // Expiry, like a Delete, gives the checker many orders to search.
                Op::Put if deletes && rng.permille(200) => match ask.number % 2 {
                    0 => Op::PutFor,
                    _ => Op::PutFieldFor,
                },
                Op::Append | Op::Get if rng.permille(300) => Op::Together,
                Op::Append if ask.number.is_multiple_of(3) => Op::AppendOnce,
                _ => continue,
            };
        }
        for step in &mut self.steps {
            let Action::Ask(ask) = &mut step.action else { continue };
            let asks_collections = self.clients[ask.client] && rng.permille(250);
            if asks_collections && [Op::Get, Op::Put, Op::Append].contains(&ask.op) {
                ask.op = if rng.permille(500) { Op::Queue } else { Op::SortedSet };
            }
        }
    }

    /// Parses a schedule from JSON.
    ///
    /// # Errors
    /// The text is not JSON, has another format version, or contains invalid values.
    pub fn parse(text: &str) -> Result<Schedule, ScheduleError> {
        let schedule: Schedule = serde_json::from_str(text).map_err(|error| {
            ScheduleError(format!("not a schedule: {error}; `quorate sim` writes them"))
        })?;
        schedule.examine().map_err(|flaw| ScheduleError(flaw.to_string()))?;
        Ok(schedule)
    }

    fn examine(&self) -> Result<(), Flaw> {
        if self.format != FORMAT {
            return Err(Flaw::Format(self.format));
        }
        let within = |what: &'static str, is: u64, least: u64, most: u64| {
            let right = (least..=most).contains(&is);
            right.then_some(()).ok_or(Flaw::Range { what, is, least, most })
        };
        within("servers", self.servers.into(), 1, SERVERS_MAX.into())?;
        within("clients", self.clients.len() as u64, 1, CLIENTS_MAX as u64)?;
        within("budgets", self.budgets.len() as u64, 0, self.servers.into())?;
        within("keys", self.keys, 1, 1_000_000)?;
        within("bytes of a value", self.value_bytes, 0, 1 << 20)?;
        within("steps", self.steps.len() as u64, 0, STEPS_MAX as u64)?;
        if let Some(ShardLayout { groups, shards }) = self.divided {
            within("groups", groups.into(), 1, GROUPS_MAX.into())?;
            within("shards", shards.into(), 1, 1024)?;
        }
        if let Some(Growth { shards }) = self.growth {
            within("shards", shards.into(), 0, 1024)?;
            if self.divided.is_some() || !self.newest {
                return Err(Flaw::Growth);
            }
        }
        within("ms of a sync", self.sync_ms_max, 0, 60_000)?;
        if let Some(Load { large_bytes, pipeline, bytes_per_ms }) = self.load {
            within("bytes of a large value", large_bytes, 0, 1 << 20)?;
            within("operations in flight", pipeline, 1, 64)?;
            within("bytes in a millisecond", bytes_per_ms, 100, 1 << 30)?;
        }
        if let Some(bytes) = self.log_bytes_max {
            within("bytes of log", bytes, 1024, 1 << 50)?;
        }
        let mut before = 0;
        for (place, step) in self.steps.iter().enumerate() {
            let wrong = |flaw| Flaw::Step(place, Box::new(flaw));
            within("ms", step.at_ms, before, MS_MAX).map_err(wrong)?;
            before = step.at_ms;
            match &step.action {
                Action::Ask(ask) => {
                    let clients = self.clients.len() as u64;
                    within("as a client", ask.client as u64, 0, clients - 1).map_err(wrong)?;
                    within("as a key", ask.key, 0, self.keys - 1).map_err(wrong)?;
                }
                Action::Change(_) if self.divided.is_none() => {
                    return Err(wrong(Flaw::NotSharded));
                }
                Action::Resize(_) if self.growth.is_none() => {
                    return Err(wrong(Flaw::NotGrowing));
                }
                Action::Resize(Resize::Add(node) | Resize::Remove(node)) => {
                    within("as a server", node.0.into(), 1, self.servers.into()).map_err(wrong)?;
                }
                Action::Change(_) | Action::Resize(_) => {}
                Action::Fault(fault) => {
                    for node in fault.nodes() {
                        within("as a server", node.0.into(), 1, self.servers.into())
                            .map_err(wrong)?;
                    }
                    for time in fault.times() {
                        within("ms", time, 0, MS_MAX).map_err(wrong)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Serializes the schedule as JSON, one line per step.
    pub fn to_json(&self) -> String {
        let head = Schedule { steps: vec![], ..self.clone() };
        let head = line(&head);
        let steps: Vec<String> =
            self.steps.iter().map(|step| format!("  {}", line(step))).collect();
        let head = head.trim_end_matches("[]}");
        format!("{head}[\n{}\n]}}\n", steps.join(",\n"))
    }

    /// The number of faults in the schedule.
    pub fn faults(&self) -> usize {
        self.steps.iter().filter(|step| matches!(step.action, Action::Fault(_))).count()
    }
}

/// Draws a request to the shardmaster.
fn draw_change(rng: &mut Rng, layout: ShardLayout) -> Change {
    let group = 1 + rng.below(layout.groups.into()) as u32;
    match rng.below(10) {
        0..3 => Change::Join(group),
        3..5 => Change::Leave(group),
        5..9 => Change::Move(rng.below(layout.shards.into()) as u16, group),
        _ => Change::Rebalance,
    }
}

fn line(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("plain data always encodes")
}

impl Fault {
    /// The servers that the fault refers to.
    fn nodes(&self) -> Vec<NodeId> {
        match self {
            Fault::Loss { .. } | Fault::Duplicates { .. } | Fault::Delays { .. } => vec![],
            Fault::Vanish { .. } | Fault::PauseClient { .. } => vec![],
            Fault::SlowLink { from, to, .. } | Fault::Cut { from, to, .. } => vec![*from, *to],
            Fault::Partition { sets, .. } => sets.concat(),
            Fault::Kill { nodes, .. } | Fault::Power { nodes, .. } => nodes.clone(),
            Fault::Crash { node, .. }
            | Fault::Wipe { node, .. }
            | Fault::PowerAt { node, .. }
            | Fault::DiskError { node, .. }
            | Fault::SyncError { node, .. }
            | Fault::DiskFull { node, .. }
            | Fault::SlowDisk { node, .. }
            | Fault::Pause { node, .. }
            | Fault::Clock { node, .. }
            | Fault::Upgrade { node, .. }
            | Fault::OldCopy { node, .. }
            | Fault::CopyElsewhere { node, .. }
            | Fault::Subscribe { node, .. }
            | Fault::Checkpoint { node } => vec![*node],
        }
    }

    /// The fault's durations in milliseconds.
    fn times(&self) -> Vec<u64> {
        match self {
            Fault::Loss { ms, .. }
            | Fault::Duplicates { ms, .. }
            | Fault::Partition { ms, .. }
            | Fault::Cut { ms, .. }
            | Fault::DiskFull { ms, .. }
            | Fault::OldCopy { ms, .. }
            | Fault::CopyElsewhere { ms, .. }
            | Fault::Subscribe { ms, .. }
            | Fault::PauseClient { ms, .. }
            | Fault::Pause { ms, .. } => vec![*ms],
            Fault::Delays { up_to_ms, ms } => vec![*up_to_ms, *ms],
            Fault::SlowLink { by_ms, ms, .. } => vec![*by_ms, *ms],
            Fault::SlowDisk { sync_ms, ms, .. } => vec![*sync_ms, *ms],
            Fault::Kill { down_ms, .. }
            | Fault::Power { down_ms, .. }
            | Fault::Wipe { down_ms, .. }
            | Fault::Upgrade { down_ms, .. }
            | Fault::PowerAt { down_ms, .. } => vec![*down_ms],
            Fault::Clock { by_ms, .. } => vec![by_ms.unsigned_abs()],
            Fault::Crash { .. }
            | Fault::DiskError { .. }
            | Fault::SyncError { .. }
            | Fault::Vanish { .. }
            | Fault::Checkpoint { .. } => vec![],
        }
    }
}
