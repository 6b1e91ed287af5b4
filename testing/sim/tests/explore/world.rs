//! A small model around an engine's cores, whose runs are explored exhaustively.
//!
//! The network keeps every message and may deliver it at any time, repeatedly or never. This covers
//! loss, delay, reordering and duplication. Timers fire in any order. A sync is a separate event,
//! and a crash before it keeps some of the pending records. The model is finite: a budget bounds
//! timers and crashes, and the engine bounds ballots or terms.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Debug, Write as _},
    hash::{DefaultHasher, Hash, Hasher},
    ops::Deref,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Mutex},
};

use quorate_protocol::NodeId;
use stateright::{Model, Path, Property};

/// Plain data that is identified by its `Debug` output.
pub trait Data: Clone + Debug + Send + Sync + 'static {}
impl<T: Clone + Debug + Send + Sync + 'static> Data for T {}

/// The effects of a step outside its node.
pub struct Effects<E: Engine> {
    /// Messages to other nodes.
    pub sends: Vec<(NodeId, E::Wire)>,
    /// Events for the checker.
    pub news: Vec<E::News>,
}

impl<E: Engine> Default for Effects<E> {
    fn default() -> Self {
        Effects { sends: vec![], news: vec![] }
    }
}

/// An engine's model: the wiring of its cores on a node, and its invariants.
pub trait Engine: Sized + Send + Sync + 'static {
    /// The cores of a node, each in a `DrivenCore`.
    type Node: Data;
    /// A network message.
    type Wire: Data + fmt::Display;
    /// A timer of one of the node's cores.
    type Timer: Data + PartialEq;
    /// A client request. Each is submitted at most once.
    type Input: Data;
    /// Which part of a node crashes.
    type Part: Data + PartialEq;
    /// An event that a step reports to the checker.
    type News;
    /// The checker's record of the run so far.
    type Judge: Data + Default;

    /// A node that starts for the first time.
    fn boot(&self, node: NodeId, fx: &mut Effects<Self>) -> Self::Node;
    /// Delivers a message from another node.
    fn deliver(
        &self,
        node: &mut Self::Node,
        from: NodeId,
        wire: &Self::Wire,
        fx: &mut Effects<Self>,
    );
    /// Submits a client request.
    fn ask(&self, node: &mut Self::Node, input: &Self::Input, fx: &mut Effects<Self>);
    /// The timers that may fire.
    fn timers(&self, node: &Self::Node) -> Vec<Self::Timer>;
    /// Fires a timer.
    fn fire(&self, node: &mut Self::Node, timer: &Self::Timer, fx: &mut Effects<Self>);
    /// The number of records that are not yet durable.
    fn unsynced(&self, node: &Self::Node) -> usize;
    /// Makes all records durable.
    fn sync(&self, node: &mut Self::Node, fx: &mut Effects<Self>);
    /// The parts that may crash, and how many unsynced records may survive each crash.
    fn crashes(&self, node: &Self::Node) -> Vec<(Self::Part, usize)>;
    /// Crashes and restarts a part of a node.
    fn crash(
        &self,
        node: &mut Self::Node,
        part: &Self::Part,
        survive: usize,
        fx: &mut Effects<Self>,
    );
    /// Restarts the machine with an empty disk.
    fn wipe(&self, _node: &mut Self::Node, _fx: &mut Effects<Self>) {
        panic!("disks last in this world");
    }
    /// A readable summary of a node's state.
    fn summary(&self, node: &Self::Node) -> String {
        format!("{node:?}")
    }
    /// Updates the hash of each [`HashedCow`] in the node at the end of a step.
    fn settle(&self, node: &mut Self::Node);
    /// Whether a node's state is within the bounds of the model.
    fn within(&self, node: &Self::Node) -> bool;

    /// Records and checks an event of a step.
    ///
    /// # Panics
    /// If an invariant is broken.
    fn learn(&self, judge: &mut Self::Judge, node: NodeId, news: Self::News);
    /// Records a client request before it is submitted.
    fn asked(&self, judge: &mut Self::Judge, input: &Self::Input);
    /// Checks a node against the record of the run.
    ///
    /// # Panics
    /// If an invariant is broken.
    fn judge(&self, judge: &Self::Judge, node: NodeId, now: &Self::Node);
    /// Goals that at least one run must reach. A model in which nothing happens proves nothing.
    fn goals(&self) -> Vec<Property<World<Self>>>;
}

/// A copy-on-write value that states share. The hash of its `Debug` output distinguishes states.
pub struct HashedCow<T> {
    /// The hash, or 0 while the value is being changed.
    print: u64,
    what: Arc<T>,
}

impl<T: Debug> HashedCow<T> {
    /// Wraps and hashes a value.
    pub fn new(what: T) -> Self {
        let mut known = HashedCow { print: 0, what: Arc::new(what) };
        known.settle();
        known
    }

    /// Recomputes the hash if the value has changed.
    pub fn settle(&mut self) {
        if self.print == 0 {
            let mut shown = String::with_capacity(4096);
            write!(shown, "{:?}", self.what).expect("a String takes everything");
            let mut hasher = DefaultHasher::new();
            hasher.write(shown.as_bytes());
            self.print = hasher.finish() | 1;
        }
    }

    fn print(&self) -> u64 {
        assert!(self.print != 0, "it was changed and has not settled");
        self.print
    }
}

impl<T: Clone> HashedCow<T> {
    /// Returns the value for mutation and invalidates the hash.
    pub fn change(&mut self) -> &mut T {
        self.print = 0;
        Arc::make_mut(&mut self.what)
    }
}

impl<T> Clone for HashedCow<T> {
    fn clone(&self) -> Self {
        HashedCow { print: self.print, what: self.what.clone() }
    }
}

impl<T> Deref for HashedCow<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.what
    }
}

impl<T: Debug> PartialEq for HashedCow<T> {
    fn eq(&self, other: &Self) -> bool {
        self.print() == other.print()
    }
}

/// Prints the hash, or the value with `{:#?}`.
impl<T: Debug> Debug for HashedCow<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match f.alternate() {
            true => self.what.fmt(f),
            false => write!(f, "{:x}", self.print()),
        }
    }
}

/// A message that was sent.
#[derive(Debug)]
pub struct Sent<W> {
    from: NodeId,
    to: NodeId,
    wire: W,
}

/// The state of the whole model at one moment.
pub struct State<E: Engine> {
    pub nodes: Vec<HashedCow<E::Node>>,
    /// Every message ever sent, sorted by hash, with its delivery count if deliveries are limited.
    network: Vec<(HashedCow<Sent<E::Wire>>, u8)>,
    /// The inputs that have been submitted.
    asked: u32,
    timers_left: u32,
    crashes_left: u32,
    pub judge: HashedCow<E::Judge>,
    /// The broken invariant, if any. Such a state has no successors.
    pub broken: Option<Arc<str>>,
}

impl<E: Engine> State<E> {
    /// Whether the nemesis has crashed something.
    pub fn has_crashed(&self, world: &World<E>) -> bool {
        self.crashes_left < world.crashes
    }

    fn send(&mut self, sent: HashedCow<Sent<E::Wire>>) {
        let place = self.network.binary_search_by_key(&sent.print(), |(known, _)| known.print());
        if let Err(place) = place {
            self.network.insert(place, (sent, 0));
        }
    }
}

impl<E: Engine> Clone for State<E> {
    fn clone(&self) -> Self {
        State {
            nodes: self.nodes.clone(),
            network: self.network.clone(),
            judge: self.judge.clone(),
            broken: self.broken.clone(),
            ..*self
        }
    }
}

impl<E: Engine> PartialEq for State<E> {
    fn eq(&self, other: &Self) -> bool {
        self.nodes == other.nodes
            && self.network == other.network
            && self.judge == other.judge
            && (self.asked, self.timers_left, self.crashes_left)
                == (other.asked, other.timers_left, other.crashes_left)
    }
}

impl<E: Engine> Hash for State<E> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.nodes.iter().for_each(|node| hasher.write_u64(node.print()));
        for (sent, arrived) in &self.network {
            hasher.write_u64(sent.print());
            hasher.write_u8(*arrived);
        }
        hasher.write_u64(self.judge.print());
        // Without `broken`, the search would take a state whose step has panicked for its predecessor.
        (self.asked, self.timers_left, self.crashes_left, &self.broken).hash(hasher);
    }
}

impl<E: Engine> Debug for State<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("State");
        shown.field("nodes", &self.nodes).field("network", &self.network);
        shown.field("judge", &self.judge).field("broken", &self.broken).finish()
    }
}

/// A transition of the model.
#[derive(Clone, Debug, PartialEq)]
pub enum Step<T, P> {
    /// The message with this index arrives.
    Deliver(usize),
    /// A client submits the input with this index.
    Ask(usize),
    /// A timer fires on the node with this index.
    Fire(usize, T),
    /// A node's pending records become durable.
    Sync(usize),
    /// A part of a node crashes. The last field is the number of unsynced records that survive.
    Crash(usize, P, usize),
}

/// The bounds of a world.
pub struct World<E: Engine> {
    pub engine: E,
    pub nodes: Vec<NodeId>,
    /// Client requests and their nodes. Each is submitted at most once, in any order.
    pub inputs: Vec<(NodeId, E::Input)>,
    /// Maximum number of timers that fire in a run.
    pub timers: u32,
    /// Maximum number of crashes in a run.
    pub crashes: u32,
    /// Maximum number of deliveries per message. Use `None` if duplicates add no states, as with
    /// cores that detect them.
    pub copies: Option<u8>,
    /// The (sender, receiver) links that deliver nothing.
    pub cut: BTreeSet<(NodeId, NodeId)>,
    /// Which nodes may crash.
    pub mortal: BTreeSet<NodeId>,
    /// Nodes whose syncs are separate events. Other nodes sync within the step that requests it.
    pub slow_disks: BTreeSet<NodeId>,
    /// Many states share a node and a checker, so each of their steps is computed once.
    pub outcomes: Mutex<BTreeMap<Cause, Arc<Outcome<E>>>>,
}

/// All that a step depends on: the node's index, and the hashes of the node, the checker and the event.
type Cause = (usize, [u64; 3]);

/// The result of a step, or the invariant that it breaks.
type Outcome<E> = Result<Stepped<E>, Arc<str>>;

/// What a step changes.
pub struct Stepped<E: Engine> {
    node: HashedCow<E::Node>,
    judge: HashedCow<E::Judge>,
    sent: Vec<HashedCow<Sent<E::Wire>>>,
}

/// Cores and checks panic when an invariant breaks. Returns the message of such a panic.
fn checked<T>(run: impl FnOnce() -> T) -> Result<T, Arc<str>> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        text.or(panic.downcast_ref::<&str>().copied()).unwrap_or_default().into()
    })
}

impl<E: Engine> World<E> {
    /// Runs one step on a node and applies its effects. `event` is the hash of what `step` does.
    fn step(
        &self,
        state: &State<E>,
        (place, event): (usize, u64),
        step: impl FnOnce(&mut E::Node, &mut Effects<E>),
    ) -> State<E> {
        let cause = (place, [state.nodes[place].print(), state.judge.print(), event]);
        let compute = || Arc::new(checked(|| self.compute(state, place, step)));
        let outcome = self
            .outcomes
            .lock()
            .expect("steps catch their panics")
            .entry(cause)
            .or_insert_with(compute)
            .clone();
        let mut next = state.clone();
        match &*outcome {
            Ok(Stepped { node, judge, sent }) => {
                (next.nodes[place], next.judge) = (node.clone(), judge.clone());
                sent.iter().for_each(|sent| next.send(sent.clone()));
            }
            Err(broken) => next.broken = Some(broken.clone()),
        }
        next
    }

    fn compute(
        &self,
        state: &State<E>,
        place: usize,
        step: impl FnOnce(&mut E::Node, &mut Effects<E>),
    ) -> Stepped<E> {
        let me = self.nodes[place];
        let (mut node, mut judge) = (state.nodes[place].clone(), state.judge.clone());
        let mut fx = Effects::default();
        step(node.change(), &mut fx);
        while !self.slow_disks.contains(&me) && self.engine.unsynced(&node) > 0 {
            self.engine.sync(node.change(), &mut fx);
        }
        self.engine.settle(node.change());
        node.settle();
        for news in fx.news {
            self.engine.learn(judge.change(), me, news);
        }
        self.engine.judge(&judge, me, &node);
        judge.settle();
        let arriving = fx.sends.into_iter().filter(|(to, _)| !self.cut.contains(&(me, *to)));
        let sent = arriving.map(|(to, wire)| HashedCow::new(Sent { from: me, to, wire })).collect();
        Stepped { node, judge, sent }
    }

    fn place(&self, node: NodeId) -> usize {
        self.nodes.iter().position(|n| *n == node).expect("messages go to nodes of the world")
    }
}

impl<E: Engine> Model for World<E> {
    type State = State<E>;
    type Action = Step<E::Timer, E::Part>;

    fn init_states(&self) -> Vec<State<E>> {
        let mut booted = vec![];
        let mut sent = vec![];
        for node in &self.nodes {
            let mut fx = Effects::default();
            let mut node_now = self.engine.boot(*node, &mut fx);
            self.engine.settle(&mut node_now);
            booted.push(HashedCow::new(node_now));
            sent.extend(fx.sends.into_iter().map(|(to, wire)| Sent { from: *node, to, wire }));
        }
        let mut state = State {
            nodes: booted,
            network: vec![],
            asked: 0,
            timers_left: self.timers,
            crashes_left: self.crashes,
            judge: HashedCow::new(E::Judge::default()),
            broken: None,
        };
        sent.into_iter().for_each(|sent| state.send(HashedCow::new(sent)));
        vec![state]
    }

    fn actions(&self, state: &State<E>, actions: &mut Vec<Self::Action>) {
        if state.broken.is_some() {
            return;
        }
        let copies = self.copies.unwrap_or(u8::MAX);
        let arrives = |place: &usize| state.network[*place].1 < copies;
        actions.extend((0..state.network.len()).filter(arrives).map(Step::Deliver));
        let open = (0..self.inputs.len()).filter(|input| state.asked >> input & 1 == 0);
        actions.extend(open.map(Step::Ask));
        for (place, node) in state.nodes.iter().enumerate() {
            if state.timers_left > 0 {
                let timers = self.engine.timers(node).into_iter();
                actions.extend(timers.map(|timer| Step::Fire(place, timer)));
            }
            if self.engine.unsynced(node) > 0 {
                actions.push(Step::Sync(place));
            }
            if state.crashes_left > 0 && self.mortal.contains(&self.nodes[place]) {
                for (part, survive_max) in self.engine.crashes(node) {
                    let each =
                        (0..=survive_max).map(|survive| Step::Crash(place, part.clone(), survive));
                    actions.extend(each);
                }
            }
        }
    }

    fn next_state(&self, state: &State<E>, action: Self::Action) -> Option<State<E>> {
        let engine = &self.engine;
        let event = match &action {
            // A message's index differs between states.
            Step::Deliver(message) => state.network[*message].0.print(),
            other => HashedCow::new(other).print(),
        };
        let next = match action {
            Step::Deliver(message) => {
                let sent = &state.network[message].0;
                let mut next = self.step(state, (self.place(sent.to), event), |node, fx| {
                    engine.deliver(node, sent.from, &sent.wire, fx);
                });
                // A delivery that changes nothing is not counted.
                if self.copies.is_some() && next != *state {
                    let print = sent.print();
                    let place =
                        next.network.binary_search_by_key(&print, |(known, _)| known.print());
                    let place = place.expect("whatever was sent stays");
                    next.network[place].1 += 1;
                }
                next
            }
            Step::Ask(input) => {
                let (node, what) = &self.inputs[input];
                let mut before = state.clone();
                before.asked |= 1 << input;
                engine.asked(before.judge.change(), what);
                before.judge.settle();
                self.step(&before, (self.place(*node), event), |node, fx| {
                    engine.ask(node, what, fx)
                })
            }
            Step::Fire(place, timer) => {
                let mut next =
                    self.step(state, (place, event), |node, fx| engine.fire(node, &timer, fx));
                next.timers_left -= 1;
                next
            }
            Step::Sync(place) => self.step(state, (place, event), |node, fx| engine.sync(node, fx)),
            Step::Crash(place, part, survive) => {
                let mut next = self
                    .step(state, (place, event), |node, fx| engine.crash(node, &part, survive, fx));
                next.crashes_left -= 1;
                next
            }
        };
        (next != *state || next.broken.is_some()).then_some(next)
    }

    fn within_boundary(&self, state: &State<E>) -> bool {
        state.nodes.iter().all(|node| self.engine.within(node))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let sound = Property::always(NOTHING_BROKEN, |_, state: &State<E>| state.broken.is_none());
        [sound].into_iter().chain(self.engine.goals()).collect()
    }

    fn format_action(&self, action: &Self::Action) -> String {
        match action {
            Step::Deliver(message) => format!("deliver #{message}"),
            Step::Ask(input) => format!("ask {:?}", self.inputs[*input]),
            Step::Fire(place, timer) => format!("{} wakes for {timer:?}", self.nodes[*place]),
            Step::Sync(place) => format!("{} syncs", self.nodes[*place]),
            Step::Crash(place, part, survive) => {
                format!("{} crashes: {part:?}, {survive} records survive", self.nodes[*place])
            }
        }
    }
}

impl<E: Engine> World<E> {
    /// Describes a run with one line per step, followed by the violation.
    pub fn tell(&self, path: Path<State<E>, Step<E::Timer, E::Part>>) -> String {
        let mut text = String::new();
        for (state, step) in path.into_vec() {
            text += &match step {
                Some(Step::Deliver(message)) => {
                    let Sent { from, to, wire } = &*state.network[message].0;
                    format!("  {from} → {to}  {wire}\n")
                }
                Some(step) => format!("  {}\n", self.format_action(&step)),
                None => state.broken.map_or(String::new(), |broken| format!("  {broken}\n")),
            };
        }
        text
    }
}

/// The name of the safety property. If a run violates it, `State::broken` describes the violation.
pub const NOTHING_BROKEN: &str = "nothing is broken";
