//! A simulator for testing the Raft and Paxos cores in virtual time, without actors.
//!
//! [`Environment`] has the clock, the network, and each node's timers and syncs. An engine's tests add the cores,
//! their disks and their checks by implementing [`Simulation`].

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::DerefMut,
};

use quorate_protocol::{NodeId, TimerRequest, log::Index};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

/// A message between cores.
pub trait Packet: Clone {
    /// Whether `rules` block this message between two different nodes.
    fn is_stopped(&self, rules: &Rules, from: NodeId, to: NodeId) -> bool;
}

/// The faults of the network.
#[derive(Default)]
pub struct Rules {
    /// Messages per thousand that are lost.
    pub loss_permille: u64,
    /// Messages per thousand that arrive twice.
    pub duplicates_permille: u64,
    /// The least and the greatest delay of a message.
    pub delay_us: (u64, u64),
    /// Messages per thousand that are delayed by up to two seconds.
    pub late_permille: u64,
    /// The (sender, receiver) links that deliver nothing.
    pub cut: BTreeSet<(NodeId, NodeId)>,
    /// Nodes that receive only replies.
    pub deaf: BTreeSet<NodeId>,
}

/// An input to a running node.
pub enum Input<M, T> {
    /// A message arrives from a node.
    Message(NodeId, M),
    /// A timer fires.
    Timer(T),
    /// The disk completes a sync.
    Synced,
    /// The mailbox is empty.
    Drained,
    /// A node replies to a snapshot request. The snapshot must cover this index.
    Fetched(NodeId, Index),
}

/// A scheduled input.
struct Task<M, T> {
    node: NodeId,
    /// The target process. `None` for a network message, which reaches whichever process is
    /// running.
    process: Option<u64>,
    input: Input<M, T>,
}

/// The state that a node loses when it is killed.
struct Process<T> {
    number: u64,
    /// The number of the task that fires each timer.
    timers: BTreeMap<T, u64>,
    syncing: bool,
    draining: bool,
}

/// The simulated clock, network, timers and disk syncs. `M` is the cores' message type, and `T` is
/// their timer type.
pub struct Environment<M, T> {
    /// The virtual time.
    pub now_us: u64,
    /// The faults of the network.
    pub rules: Rules,
    /// The longest duration of a sync.
    pub sync_us_max: u64,
    /// The alarms that the cores have raised.
    pub alarms: Vec<String>,
    rng: ChaCha8Rng,
    /// Tasks by time and number.
    queue: BTreeMap<(u64, u64), Task<M, T>>,
    /// The last number given to a task or a process.
    numbered: u64,
    running: BTreeMap<NodeId, Process<T>>,
}

impl<M: Packet, T: Copy + Ord> Environment<M, T> {
    /// Returns an environment without nodes or faults.
    pub fn new(seed: u64, sync_us_max: u64) -> Self {
        Environment {
            now_us: 0,
            rules: Rules { delay_us: (100, 1000), ..Rules::default() },
            sync_us_max,
            alarms: vec![],
            rng: ChaCha8Rng::seed_from_u64(seed),
            queue: BTreeMap::new(),
            numbered: 0,
            running: BTreeMap::new(),
        }
    }

    /// Draws a number below `bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.rng.random_range(0..bound)
    }

    /// Returns `true` with a probability of `permille` / 1000.
    pub fn permille(&mut self, permille: u64) -> bool {
        self.below(1000) < permille
    }

    /// Whether a node runs.
    pub fn runs(&self, node: NodeId) -> bool {
        self.running.contains_key(&node)
    }

    /// Starts a new process on a node. Inputs scheduled for an earlier process do not reach it.
    pub fn spawn(&mut self, node: NodeId) {
        self.numbered += 1;
        let (number, timers) = (self.numbered, BTreeMap::new());
        self.running.insert(node, Process { number, timers, syncing: false, draining: false });
    }

    /// Ends a node's process. Returns how many of its `unsynced` blocks survive.
    pub fn crash(&mut self, node: NodeId, unsynced: usize) -> usize {
        self.running.remove(&node);
        self.below(unsynced as u64 + 1) as usize
    }

    fn process(&mut self, node: NodeId) -> &mut Process<T> {
        self.running.get_mut(&node).expect("only a running node acts")
    }

    fn push(&mut self, after_us: u64, task: Task<M, T>) {
        self.numbered += 1;
        self.queue.insert((self.now_us + after_us, self.numbered), task);
    }

    /// Schedules an input for a node's present process.
    pub fn schedule(&mut self, after_us: u64, node: NodeId, input: Input<M, T>) {
        let process = Some(self.process(node).number);
        self.push(after_us, Task { node, process, input });
    }

    /// Sends a message. Between two nodes it may be lost, doubled and delayed.
    pub fn post(&mut self, from: NodeId, to: NodeId, message: M) {
        if from == to {
            return self.schedule(0, to, Input::Message(from, message));
        }
        let Rules { loss_permille, duplicates_permille, delay_us, late_permille, .. } = self.rules;
        if message.is_stopped(&self.rules, from, to) || self.permille(loss_permille) {
            return;
        }
        for _ in 0..1 + u64::from(self.permille(duplicates_permille)) {
            let (least, most) =
                if self.permille(late_permille) { (200_000, 2_000_000) } else { delay_us };
            let after_us = self.rng.random_range(least..=most);
            let input = Input::Message(from, message.clone());
            self.push(after_us, Task { node: to, process: None, input });
        }
    }

    /// Sets or cancels a timer.
    pub fn set_timer(&mut self, node: NodeId, timer: T, request: TimerRequest) {
        match request {
            TimerRequest::Cancel => self.cancel_timers(node, |set| set == timer),
            TimerRequest::Within { at_least, at_most } => {
                let range = at_least.as_micros() as u64..=at_most.as_micros() as u64;
                let after_us = self.rng.random_range(range);
                self.schedule(after_us, node, Input::Timer(timer));
                let task = self.numbered;
                self.process(node).timers.insert(timer, task);
            }
        }
    }

    /// Cancels each of a node's timers for which `is_meant` returns `true`.
    pub fn cancel_timers(&mut self, node: NodeId, is_meant: impl Fn(T) -> bool) {
        self.process(node).timers.retain(|timer, _| !is_meant(*timer));
    }

    /// Begins a sync, unless one is under way.
    pub fn want_sync(&mut self, node: NodeId) {
        if !std::mem::replace(&mut self.process(node).syncing, true) {
            let after_us = self.below(self.sync_us_max + 1);
            self.schedule(after_us, node, Input::Synced);
        }
    }

    /// Asks for [`Input::Drained`], unless it is pending.
    pub fn want_drain(&mut self, node: NodeId) {
        if !std::mem::replace(&mut self.process(node).draining, true) {
            self.schedule(0, node, Input::Drained);
        }
    }

    /// Whether a task that is due still reaches its node.
    fn admit(&mut self, number: u64, Task { node, process, input }: &Task<M, T>) -> bool {
        let Some(running) = self.running.get_mut(node) else { return false };
        if process.is_some_and(|process| process != running.number) {
            return false;
        }
        match input {
            Input::Message(from, message) => {
                from == node || !message.is_stopped(&self.rules, *from, *node)
            }
            Input::Timer(timer) => {
                running.timers.get(timer) == Some(&number) && running.timers.remove(timer).is_some()
            }
            Input::Synced => std::mem::take(&mut running.syncing),
            Input::Drained => std::mem::take(&mut running.draining),
            Input::Fetched(..) => true,
        }
    }
}

/// The cores of one engine in an [`Environment`].
pub trait Simulation: DerefMut<Target = Environment<Self::Message, Self::Timer>> {
    /// What the cores send each other.
    type Message: Packet;
    /// The timers of all cores of a node.
    type Timer: Copy + Ord;

    /// Passes an input to a node's cores, and checks what they do.
    fn handle(&mut self, node: NodeId, input: Input<Self::Message, Self::Timer>);

    /// Describes all nodes, for a failure message.
    fn describe(&self) -> String;

    /// Runs the next task. Returns `false` if none is left.
    fn advance(&mut self) -> bool {
        let Some(((at, number), task)) = self.queue.pop_first() else { return false };
        self.now_us = self.now_us.max(at);
        if self.admit(number, &task) {
            self.handle(task.node, task.input);
        }
        true
    }

    /// Runs for `ms` milliseconds.
    fn run_ms(&mut self, ms: u64) {
        let until = self.now_us + ms * 1000;
        while self.queue.first_key_value().is_some_and(|((at, _), _)| *at <= until) {
            self.advance();
        }
        self.now_us = until;
    }

    /// Runs until `done` holds.
    ///
    /// # Panics
    /// If that takes more than `ms` milliseconds.
    fn run_until(&mut self, ms: u64, what: &str, mut done: impl FnMut(&Self) -> bool) {
        let until = self.now_us + ms * 1000;
        while !done(self) {
            assert!(self.now_us < until, "not within {ms} ms: {what}\n{}", self.describe());
            assert!(self.advance(), "nothing happens any more: {what}\n{}", self.describe());
        }
    }
}

/// The read barriers of one node.
#[derive(Default)]
pub struct Reads {
    /// Pending barriers by number, each with the last index that it must cover.
    pending: BTreeMap<u64, u64>,
    asked: u64,
    /// The number of barriers that were answered.
    pub answered: u64,
}

impl Reads {
    /// Adds a barrier that must cover the index `through`. Returns its number.
    pub fn ask(&mut self, through: u64) -> u64 {
        self.asked += 1;
        self.pending.insert(self.asked, through);
        self.asked
    }

    /// Returns the number of the newest pending barrier.
    pub fn newest(&self) -> Option<u64> {
        self.pending.keys().next_back().copied()
    }

    /// Answers all barriers up to `number`: their reads see the entries below `from`.
    ///
    /// # Panics
    /// If one of them misses an entry that it must cover.
    pub fn answer(&mut self, node: NodeId, number: u64, from: Index) {
        let later = self.pending.split_off(&(number + 1));
        for through in std::mem::replace(&mut self.pending, later).into_values() {
            assert!(from.0 > through, "{node} reads below {from}, and misses {through}");
            self.answered += 1;
        }
    }

    /// Drops the pending barriers, as a crash does.
    pub fn abandon(&mut self) {
        self.pending.clear();
    }
}
