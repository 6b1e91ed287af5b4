//! The trace: each step of each actor, with the step that caused it.
//!
//! A message carries the id of the step that sent it. A message between nodes carries nothing extra: sender and
//! receiver both record a fingerprint of its bytes. While the tracer is off, a step reads one flag.
//!
//! Most of the cost of tracing a step is formatting the message and the core's state. The trace
//! reader therefore limits how many steps are described in full.

use std::{
    cell::{Cell, RefCell},
    fmt::{self, Write as _},
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use quorate_protocol::{Name, NodeId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::lock::lock;

/// The maximum number of events buffered for [`Tracer::take`]. Further ones are only counted.
const EVENTS_MAX: usize = 1 << 16;
/// The maximum length of a message's text, in bytes.
const TEXT_BYTES_MAX: usize = 160;

/// The origin of a message in a mailbox.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Cause {
    /// A socket, a timer, or a step from before the trace.
    #[default]
    Unknown,
    /// The step with this id, on the same node.
    Step(u64),
    /// A message with this fingerprint came over a link.
    Wire(u32),
}

/// One step of an actor, or a note about what has happened.
#[derive(Clone, Debug, Default)]
pub struct Event {
    /// The event's number. Events are numbered in the order in which they begin.
    pub id: u64,
    /// The actor; `None` for a note about the simulated world.
    pub actor: Option<Name>,
    /// The sender, if the step handles a message.
    pub from: Option<Name>,
    /// The kind of message or note.
    pub kind: &'static str,
    /// The message or note as readable text; empty if the step is not described.
    pub text: String,
    /// When it began, since the tracer was created.
    pub at: Duration,
    /// How long the message had waited.
    pub wait: Duration,
    /// How long the step ran.
    pub run: Duration,
    /// What caused it.
    pub cause: Cause,
    /// The receiver, kind and fingerprint of each message to another node.
    pub sent: Vec<(Name, &'static str, u32)>,
    /// The actor's core after the step; empty if the core took no step, or the step is not described.
    pub state: String,
    /// The client connection that the step concerns, if there is exactly one.
    pub client: Option<u64>,
}

/// The JSON form of an [`Event`]. docs/reference/debug-endpoints.md explains the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EventView {
    /// Its number, which is unique on its node.
    pub id: u64,
    /// The actor's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub actor: Option<String>,
    /// The sender's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The kind of message or note.
    pub kind: String,
    /// The message or note as readable text.
    pub text: String,
    /// When it began.
    pub at_us: u64,
    /// How long the message had waited.
    pub wait_us: u64,
    /// How long the step ran.
    pub run_us: u64,
    /// The id of the step that caused it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<u64>,
    /// The fingerprint of a message from another node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wire: Option<u32>,
    /// The receiver, kind and fingerprint of each message to another node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sent: Vec<(String, String, u32)>,
    /// The actor's core after the step.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub state: String,
    /// The client connection that the step concerns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<u64>,
}

impl Event {
    /// Returns the JSON form. Adds `epoch_us` to the time and to the ids, so that ids stay unique
    /// across restarts.
    pub fn view(&self, epoch_us: u64) -> EventView {
        let (cause, wire) = match self.cause {
            Cause::Unknown => (None, None),
            Cause::Step(id) => (Some(epoch_us + id), None),
            Cause::Wire(fingerprint) => (None, Some(fingerprint)),
        };
        let sent =
            self.sent.iter().map(|(to, kind, wire)| (to.to_string(), kind.to_string(), *wire));
        EventView {
            id: epoch_us + self.id,
            actor: self.actor.map(|name| name.to_string()),
            from: self.from.map(|name| name.to_string()),
            kind: self.kind.into(),
            text: if self.text.is_empty() { self.kind.into() } else { self.text.clone() },
            at_us: epoch_us + self.at.as_micros() as u64,
            wait_us: self.wait.as_micros() as u64,
            run_us: self.run.as_micros() as u64,
            cause,
            wire,
            sent: sent.collect(),
            state: self.state.clone(),
            client: self.client,
        }
    }
}

thread_local! {
    /// The id of the traced step that this thread is in.
    static CAUSE: Cell<Cause> = const { Cell::new(Cause::Unknown) };
    /// The event of the step that this thread is in.
    static STEP: RefCell<Option<Event>> = const { RefCell::new(None) };
}

/// The cause of a message that is sent now.
pub(crate) fn cause() -> Cause {
    CAUSE.get()
}

/// Modifies the current step's event, if the step is traced.
pub(crate) fn amend(change: impl FnOnce(&mut Event)) {
    if cause() != Cause::Unknown {
        STEP.with_borrow_mut(|step| step.as_mut().map(change));
    }
}

/// Adds the core's state to the current step, if the step is described.
pub(crate) fn describe_core(summary: impl FnOnce() -> String) {
    amend(|step| {
        if !step.text.is_empty() {
            step.state = summary();
        }
    });
}

/// Identifies a message between two nodes. Hashes only the first and last bytes of the body, which
/// hold the distinguishing numbers.
pub(crate) fn fingerprint(from: Name, to: Name, body: &[u8]) -> u32 {
    let route =
        [from.node.machine().0, to.node.machine().0, to.group.0, to.role as u32, body.len() as u32];
    let ends = body.iter().take(48).chain(body.iter().rev().take(16)).map(|byte| u32::from(*byte));
    // FNV-1a.
    route
        .into_iter()
        .chain(ends)
        .fold(0x811c_9dc5, |hash, word| (hash ^ word).wrapping_mul(0x0100_0193))
}

/// A writer that keeps only the start of a text. It returns an error to stop the formatting.
struct Beginning {
    text: String,
    bytes_max: usize,
}

impl fmt::Write for Beginning {
    fn write_str(&mut self, more: &str) -> fmt::Result {
        let room = self.bytes_max - self.text.len();
        if more.len() <= room {
            self.text.push_str(more);
            return Ok(());
        }
        let end = (0..=room).rfind(|end| more.is_char_boundary(*end)).unwrap_or(0);
        self.text.push_str(&more[..end]);
        self.bytes_max = self.text.len();
        Err(fmt::Error)
    }
}

#[derive(Default)]
struct Recorded {
    events: Vec<Event>,
    dropped: u64,
}

/// Records the steps of a node's actors, or of all nodes of a simulation.
pub struct Tracer {
    base: Instant,
    is_on: AtomicBool,
    is_bounded: bool,
    last_id: AtomicU64,
    last_described_id: AtomicU64,
    recorded: Mutex<Recorded>,
}

impl Tracer {
    /// Creates a tracer that is off, keeps a bounded number of events, and describes steps only on request.
    pub(crate) fn bounded() -> Self {
        Tracer { is_bounded: true, last_described_id: AtomicU64::new(0), ..Tracer::unbounded() }
    }

    /// Creates a tracer that is off, and that keeps every event in full.
    pub fn unbounded() -> Self {
        Tracer {
            base: Instant::now(),
            is_on: AtomicBool::new(false),
            is_bounded: false,
            last_id: AtomicU64::new(0),
            last_described_id: AtomicU64::new(u64::MAX),
            recorded: Mutex::default(),
        }
    }

    /// Whether it records.
    pub fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Starts or stops recording.
    pub fn switch(&self, is_on: bool) {
        self.is_on.store(is_on, Relaxed);
    }

    /// Ensures that the steps among the next `events` events are described in full. Notes always
    /// have their text.
    pub fn describe_next(&self, events: u64) {
        self.last_described_id.fetch_max(self.last_id.load(Relaxed) + events, Relaxed);
    }

    /// The time since it was created.
    pub fn now(&self) -> Duration {
        Instant::now().saturating_duration_since(self.base)
    }

    /// Takes the events, in the order in which they ended. Also returns the number of dropped
    /// events. It never blocks an actor for long.
    pub fn take(&self) -> (Vec<Event>, u64) {
        // Preallocate here, so that no actor's thread has to grow the buffer.
        let events = Vec::with_capacity(lock(&self.recorded).events.len() * 5 / 4);
        let next = Recorded { events, dropped: 0 };
        let Recorded { events, dropped } = std::mem::replace(&mut *lock(&self.recorded), next);
        (events, dropped)
    }

    /// Copies the events, in the order in which they began.
    pub fn events(&self) -> Vec<Event> {
        let mut events = lock(&self.recorded).events.clone();
        events.sort_by_key(|event| event.id);
        events
    }

    /// Records an event that is not a step. It takes its cause and its time from the current step.
    pub fn note(&self, event: Event, text: &dyn fmt::Display) {
        if self.is_on() {
            let (id, text) = (self.next_id(), self.text(text));
            let at =
                STEP.with_borrow(|step| step.as_ref().map_or_else(|| self.now(), |step| step.at));
            self.record(Event { id, text, at, cause: cause(), ..event });
        }
    }

    /// Begins a step on this thread. Call it only while the tracer is on.
    pub(crate) fn begin(&self, event: Event, text: &dyn fmt::Display, now: Instant) {
        let (id, at) = (self.next_id(), now.saturating_duration_since(self.base));
        let is_described = id <= self.last_described_id.load(Relaxed);
        let text = if is_described { self.text(text) } else { String::new() };
        STEP.set(Some(Event { id, at, text, ..event }));
        CAUSE.set(Cause::Step(id));
    }

    /// Ends this thread's step, if it is traced.
    pub(crate) fn end(&self) {
        if CAUSE.take() != Cause::Unknown
            && let Some(step) = STEP.take()
        {
            self.record(Event { run: self.now().saturating_sub(step.at), ..step });
        }
    }

    fn next_id(&self) -> u64 {
        self.last_id.fetch_add(1, Relaxed) + 1
    }

    fn text(&self, text: &dyn fmt::Display) -> String {
        let bytes_max = if self.is_bounded { TEXT_BYTES_MAX } else { usize::MAX };
        let mut kept = Beginning { text: String::with_capacity(48), bytes_max };
        if write!(kept, "{text}").is_err() {
            kept.text.push('…');
        }
        kept.text
    }

    fn record(&self, event: Event) {
        let mut recorded = lock(&self.recorded);
        match self.is_bounded && recorded.events.len() >= EVENTS_MAX {
            true => recorded.dropped += 1,
            false => recorded.events.push(event),
        }
    }
}

/// One message of a trace stream, and one line of a trace file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceBatch {
    /// The version of this form: 1.
    pub version: u32,
    /// The events, by time.
    pub events: Vec<EventView>,
    /// How many events were dropped since the previous batch.
    pub lost: u64,
    /// The nodes that have not answered. Their events may follow.
    pub silent: Vec<NodeId>,
}

impl Default for TraceBatch {
    fn default() -> Self {
        TraceBatch { version: 1, events: vec![], lost: 0, silent: vec![] }
    }
}
