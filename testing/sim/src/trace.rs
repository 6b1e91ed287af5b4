//! The trace of a run, and its hash.

use std::{
    any::Any,
    collections::BTreeMap,
    fmt::{self, Write as _},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use quorate_protocol::{GroupId, Name, NodeId, log::Index};
use quorate_runtime::{Event, Observer, TraceBatch, Tracer};
use tokio::{sync::Notify, time::Instant};

use crate::{
    checkers::{Checkers, Violation},
    options::Options,
};

/// 64-bit FNV-1a, which is stable across processes.
struct Hash(u64);

impl Hash {
    fn eat(&mut self, text: &str) {
        for byte in text.bytes() {
            self.0 = (self.0 ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
}

/// Maximum number of events at one instant. More indicate a livelock that stops virtual time.
const EVENTS_PER_INSTANT_MAX: u64 = 1_000_000;

struct State {
    /// The hash of all lines, if enabled.
    hash: Option<Hash>,
    events: u64,
    /// The last instant, and how many events it has seen.
    instant: (Instant, u64),
    line: String,
    checkers: Checkers,
    /// The first rule that was broken.
    violation: Option<Violation>,
}

/// One event of the trace.
#[derive(Clone, Debug)]
pub struct Line {
    /// The time since the start of the simulation.
    pub at: Duration,
    /// The sender and the receiver, if it was a message.
    pub way: Option<(Name, Name)>,
    /// A description of the event.
    pub text: String,
}

impl Line {
    /// The messages and notes among these events. Timers and flushes are left out.
    pub fn all(events: &[Event]) -> Vec<Line> {
        let shown = events
            .iter()
            .filter(|event| event.from.is_some() || !["Timer", "Flush"].contains(&event.kind));
        shown
            .map(|event| Line {
                at: event.at,
                way: event.from.zip(event.actor),
                text: event.text.clone(),
            })
            .collect()
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06} ", self.at.as_secs(), self.at.subsec_micros())?;
        if let Some((from, to)) = self.way {
            write!(f, "{from} → {to}  ")?;
        }
        f.write_str(&self.text)
    }
}

/// Runs the checkers after every step. Optionally keeps a line for every message that an actor
/// handles, or a running hash of those lines. Most worlds need neither and format no lines.
pub struct Trace {
    base: Instant,
    tracer: Arc<Tracer>,
    state: Mutex<State>,
    violated: Notify,
}

impl Trace {
    pub(crate) fn new(options: &Options, members: &BTreeMap<GroupId, Vec<NodeId>>) -> Self {
        let hash = options.hash_trace.then_some(Hash(0xcbf2_9ce4_8422_2325));
        let tracer = Arc::new(Tracer::unbounded());
        tracer.switch(options.keep_trace);
        let state = State {
            hash,
            events: 0,
            instant: (Instant::now(), 0),
            line: String::new(),
            checkers: Checkers::new(members),
            violation: None,
        };
        Trace { base: Instant::now(), tracer, state: Mutex::new(state), violated: Notify::new() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Adds an event of the world itself.
    pub fn note(&self, event: fmt::Arguments<'_>) {
        self.note_as("Note", event);
    }

    /// Adds an event of the world, with a kind that a viewer can look for.
    pub(crate) fn note_as(&self, kind: &'static str, event: fmt::Arguments<'_>) {
        self.count(None, event);
        self.tracer.note(Event { kind, ..Event::default() }, &event);
    }

    /// Counts an event, and adds it to the hash.
    fn count(&self, way: Option<(Name, Name)>, event: fmt::Arguments<'_>) {
        let mut state = self.state();
        let state = &mut *state;
        let now = Instant::now();
        state.instant = if state.instant.0 == now { (now, state.instant.1 + 1) } else { (now, 0) };
        if state.instant.1 > EVENTS_PER_INSTANT_MAX {
            // Do not panic: the supervisor would catch it and restart the actor.
            eprintln!("livelock: actors exchange messages while no time passes. Last events:");
            eprintln!("{}", self.tail(60));
            std::process::abort();
        }
        state.events += 1;
        let at = now.duration_since(self.base);
        if let Some(hash) = &mut state.hash {
            state.line.clear();
            let written = match way {
                Some((from, to)) => write!(state.line, "{} {from} {to} {event}", at.as_micros()),
                None => write!(state.line, "{} {event}", at.as_micros()),
            };
            debug_assert!(written.is_ok(), "writing to a string cannot fail");
            state.line.push('\n');
            hash.eat(&state.line);
        }
    }

    /// The hash so far, and the number of events in it.
    ///
    /// # Panics
    /// If the world was made without [`Options::hash_trace`].
    pub fn hash(&self) -> (u64, u64) {
        let state = self.state();
        let hash = state.hash.as_ref().expect("a world has a hash if its options say `hash_trace`");
        (hash.0, state.events)
    }

    /// How many events there were so far.
    pub fn events(&self) -> u64 {
        self.state().events
    }

    /// The first violation, if any. A panic that was not injected is a violation. So is an alarm
    /// about a peer, since all simulated peers run this code.
    pub fn violation(&self) -> Option<Violation> {
        self.state().violation.clone()
    }

    /// Waits until a rule is broken.
    pub async fn violated(&self) -> Violation {
        loop {
            if let Some(violation) = self.violation() {
                return violation;
            }
            self.violated.notified().await;
        }
    }

    /// Reports a violation. Only the first is kept, since later ones follow from it.
    pub fn accuse(&self, violation: Violation) {
        self.note_as("Violation", format_args!("VIOLATION {violation}"));
        self.state().violation.get_or_insert(violation);
        self.violated.notify_one();
    }

    /// Tells the checkers of an event that cannot break a rule, or asks them.
    pub(crate) fn checkers<T>(&self, act: impl FnOnce(&mut Checkers) -> T) -> T {
        act(&mut self.state().checkers)
    }

    /// Checks after a power loss that the server has discarded no entry above `saved`, the index of
    /// its newest checkpoint.
    pub(crate) fn on_power_lost(&self, node: NodeId, group: GroupId, saved: Index) {
        self.hold(|checkers| checkers.on_power_lost(node, group, saved));
    }

    /// A server deletes its replica of a group.
    pub(crate) fn on_discarded(&self, node: NodeId, group: GroupId) {
        self.note(format_args!("{node} discards {group}"));
        self.state().checkers.on_discarded(node, group);
    }

    /// The newest chosen members of each group that is not dissolved.
    pub(crate) fn members(&self) -> BTreeMap<GroupId, quorate_protocol::Configuration> {
        self.state().checkers.members()
    }

    /// Whether a group has a voter or learner on another server whose disk is lost.
    pub(crate) fn has_lost_member_beside(&self, node: NodeId) -> bool {
        self.state().checkers.lost_members().any(|member| member.machine() != node)
    }

    fn hold(&self, check: impl FnOnce(&mut Checkers) -> Result<(), Violation>) {
        let checked = check(&mut self.state().checkers);
        if let Err(violation) = checked {
            self.accuse(violation);
        }
    }

    /// The stored events.
    pub fn recorded(&self) -> Vec<Event> {
        self.tracer.events()
    }

    /// The stored messages and notes.
    pub fn lines(&self) -> Vec<Line> {
        Line::all(&self.recorded())
    }

    /// The last `count` lines, if lines are kept.
    pub fn tail(&self, count: usize) -> String {
        let lines = self.lines();
        lines[lines.len().saturating_sub(count)..].iter().map(|line| format!("{line}\n")).collect()
    }
}

/// The content of a trace file, which `quorate view` opens.
pub fn trace_file(events: &[Event]) -> String {
    let batch = TraceBatch {
        events: events.iter().map(|event| event.view(0)).collect(),
        ..TraceBatch::default()
    };
    serde_json::to_string(&batch).expect("a batch has no maps") + "\n"
}

impl Observer for Trace {
    fn tracer(&self) -> Option<Arc<Tracer>> {
        Some(self.tracer.clone())
    }

    fn on_handle(&self, actor: Name, from: Name, message: &dyn fmt::Display) {
        self.count(Some((from, actor)), format_args!("{message}"));
    }

    fn on_restart(&self, actor: Name, reason: &str, injected: bool) {
        self.count(None, format_args!("{actor} restarts: {reason}"));
        self.state().checkers.on_restart(actor);
        if !injected {
            self.accuse(Violation::new("no-panic", format!("{actor}: {reason}")));
        }
    }

    fn on_alarm(&self, actor: Name, alarm: &str) {
        self.note(format_args!("{actor} ALARM: {alarm}"));
        self.accuse(Violation::new("no-alarm", format!("{actor}: {alarm}")));
    }

    fn on_step(&self, actor: Name, core: &dyn Any) {
        self.hold(|checkers| checkers.on_step(actor, core));
    }

    fn on_say(&self, actor: Name, outbound: &dyn Any) {
        self.hold(|checkers| checkers.on_say(actor, outbound));
    }
}
