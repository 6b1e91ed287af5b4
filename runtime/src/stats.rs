//! Mailbox statistics, readable even while the actor is stuck.

use std::{
    cell::Cell,
    collections::VecDeque,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use quorate_protocol::{Message, Name};
use serde::Serialize;
use tokio::time::Instant;

use crate::lock::lock;
use crate::{registry::Node, trace::Tracer};

/// Number of recently handled messages to keep.
const RECENT_MAX: usize = 64;
/// Maximum number of queued messages tracked individually. Beyond it, the report of the oldest is
/// approximate.
const WAITING_SEEN_MAX: u64 = 1024;

/// One handled message.
#[derive(Clone, Debug, Serialize)]
pub struct HandledMessage {
    /// Its kind.
    pub kind: &'static str,
    /// The sender.
    pub from: String,
    /// How long it waited, in nanoseconds.
    pub wait_ns: u64,
    /// How long its handler ran, in nanoseconds.
    pub run_ns: u64,
    /// When its handling began, in nanoseconds since the node started.
    pub at_ns: u64,
}

#[derive(Clone, Copy)]
struct HandledRaw {
    kind: usize,
    from: Name,
    wait_ns: u64,
    run_ns: u64,
    at_ns: u64,
}

/// Counts of one kind of message.
#[derive(Clone, Debug, Serialize)]
pub struct KindView {
    /// The kind.
    pub kind: &'static str,
    /// How many were put into the mailbox.
    pub enqueued: u64,
    /// How many were taken out of it.
    pub handled: u64,
    /// Their total time in the mailbox, in nanoseconds.
    pub wait_ns: u64,
    /// The total run time of their handlers, in nanoseconds.
    pub run_ns: u64,
}

/// The kind and age of a message that is queued or being handled.
#[derive(Clone, Debug, Serialize)]
pub struct Waiting {
    /// Its kind.
    pub kind: &'static str,
    /// Its age in nanoseconds.
    pub age_ns: u64,
}

/// An actor's last panic.
#[derive(Clone, Debug, Serialize)]
pub struct PanicView {
    /// The panic message.
    pub message: String,
    /// When, in nanoseconds since the node started.
    pub at_ns: u64,
    /// Whether the crash was injected.
    pub injected: bool,
}

/// A summary of an actor.
#[derive(Clone, Debug, Serialize)]
pub struct ActorView {
    /// Its name, as [`Name::label`] has it.
    pub name: String,
    /// Messages waiting now.
    pub depth: u64,
    /// Messages ever put into the mailbox.
    pub enqueued: u64,
    /// Messages ever taken out.
    pub handled: u64,
    /// Kind and age of the message being handled, if any.
    pub busy: Option<Waiting>,
    /// Restarts after a panic or an injected crash.
    pub restarts: u64,
    /// The last panic.
    pub last_panic: Option<PanicView>,
}

/// Detailed statistics of a mailbox.
#[derive(Clone, Debug, Serialize)]
pub struct MailboxView {
    /// The actor.
    #[serde(flatten)]
    pub actor: ActorView,
    /// Counts per message kind.
    pub kinds: Vec<KindView>,
    /// Counts of the steps that handle no message: flushes, timers and injected stalls.
    pub own_steps: Vec<KindView>,
    /// The oldest queued message.
    pub oldest: Option<Waiting>,
    /// The last messages, newest last.
    pub recent: Vec<HandledMessage>,
}

thread_local! {
    /// When this thread's current handler started. Messages that it sends use this timestamp, which
    /// saves a clock read for each.
    static BEGAN: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// A step that handles none of the actor's own messages.
#[derive(Clone, Copy)]
pub(crate) enum OwnStep {
    Flush,
    Timer,
    Stall,
}

/// The names of the [`OwnStep`] variants. Their counters follow those of the message kinds.
const OWN_STEPS: [&str; 3] = ["Flush", "Timer", "Stall"];

impl OwnStep {
    pub(crate) fn name(self) -> &'static str {
        OWN_STEPS[self as usize]
    }
}

#[derive(Default)]
struct Counts {
    enqueued: AtomicU64,
    handled: AtomicU64,
    wait_ns: AtomicU64,
    run_ns: AtomicU64,
}

/// Adds to a counter that only the actor's thread writes, which saves an atomic addition.
fn add(counter: &AtomicU64, more: u64) {
    counter.store(counter.load(Relaxed) + more, Relaxed);
}

/// The counters of one mailbox. Its senders, its actor and the debug endpoints share them.
pub struct Stats {
    name: Name,
    base: Instant,
    tracer: Arc<Tracer>,
    kinds: &'static [&'static str],
    names: &'static [&'static str],
    counts: Vec<Counts>,
    enqueued: AtomicU64,
    handled: AtomicU64,
    /// Ring of `time << 8 | kind`, by sequence number.
    waiting: Vec<AtomicU64>,
    /// `time << 8 | kind` of the message being handled, or 0 if none.
    busy: AtomicU64,
    recent: Mutex<VecDeque<HandledRaw>>,
    restarts: AtomicU64,
    last_panic: Mutex<Option<PanicView>>,
}

impl Stats {
    pub(crate) fn new<M: Message>(name: Name, node: &Node) -> Self {
        let kinds = M::KINDS;
        Stats {
            name,
            base: node.base(),
            tracer: node.tracer().clone(),
            kinds,
            names: M::NAMES,
            counts: kinds.iter().chain(&OWN_STEPS).map(|_| Counts::default()).collect(),
            enqueued: AtomicU64::new(0),
            handled: AtomicU64::new(0),
            waiting: (0..WAITING_SEEN_MAX).map(|_| AtomicU64::new(0)).collect(),
            busy: AtomicU64::new(0),
            recent: Mutex::new(VecDeque::with_capacity(RECENT_MAX)),
            restarts: AtomicU64::new(0),
            last_panic: Mutex::new(None),
        }
    }

    /// The actor's name.
    pub fn name(&self) -> Name {
        self.name
    }

    pub(crate) fn tracer(&self) -> &Tracer {
        &self.tracer
    }

    fn ns(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.base).as_nanos() as u64
    }

    pub(crate) fn now_ns(&self) -> u64 {
        self.ns(Instant::now())
    }

    /// Records an enqueued message. Returns its arrival time.
    pub(crate) fn enqueue(&self, kind: usize) -> u64 {
        let now = self.ns(BEGAN.get().unwrap_or_else(Instant::now));
        let seq = self.enqueued.fetch_add(1, Relaxed);
        self.waiting[(seq % WAITING_SEEN_MAX) as usize].store(now << 8 | kind as u64, Relaxed);
        self.counts[kind].enqueued.fetch_add(1, Relaxed);
        now
    }

    /// Whether no message waits. Only the actor's own thread gets an exact answer.
    pub(crate) fn is_drained(&self) -> bool {
        self.enqueued.load(Relaxed) == self.handled.load(Relaxed)
    }

    /// Records that handling of a message starts. Returns the start time.
    pub(crate) fn begin(&self, kind: usize, now: Instant) -> u64 {
        BEGAN.set(Some(now));
        add(&self.handled, 1);
        self.set_busy(kind, now)
    }

    /// Records that a step without a message starts. Returns the start time.
    pub(crate) fn begin_own(&self, own: OwnStep, now: Instant) -> u64 {
        self.set_busy(self.kinds.len() + own as usize, now)
    }

    fn set_busy(&self, kind: usize, now: Instant) -> u64 {
        let now = self.ns(now);
        add(&self.counts[kind].handled, 1);
        self.busy.store((now << 8 | kind as u64) | 1 << 63, Relaxed);
        now
    }

    /// Returns the step's run time.
    pub(crate) fn end_own(&self, own: OwnStep, began_at: u64) -> u64 {
        let run_ns = self.now_ns().saturating_sub(began_at);
        add(&self.counts[self.kinds.len() + own as usize].run_ns, run_ns);
        self.busy.store(0, Relaxed);
        run_ns
    }

    /// Records that a message is handled. Returns the run time of its handler.
    pub(crate) fn end(&self, kind: usize, from: Name, enqueued_at: u64, began_at: u64) -> u64 {
        let raw = HandledRaw {
            kind,
            from,
            wait_ns: began_at.saturating_sub(enqueued_at),
            run_ns: self.now_ns().saturating_sub(began_at),
            at_ns: began_at,
        };
        add(&self.counts[kind].wait_ns, raw.wait_ns);
        add(&self.counts[kind].run_ns, raw.run_ns);
        BEGAN.set(None);
        self.busy.store(0, Relaxed);
        let mut recent = lock(&self.recent);
        if recent.len() == RECENT_MAX {
            recent.pop_front();
        }
        recent.push_back(raw);
        raw.run_ns
    }

    pub(crate) fn restarted(&self, message: String, injected: bool) {
        BEGAN.set(None);
        self.busy.store(0, Relaxed);
        self.restarts.fetch_add(1, Relaxed);
        *lock(&self.last_panic) = Some(PanicView { message, at_ns: self.now_ns(), injected });
    }

    fn kind(&self, index: u64) -> &'static str {
        self.kinds.iter().chain(&OWN_STEPS).nth(index as usize).copied().unwrap_or("?")
    }

    /// The display name of a message kind.
    pub fn name_of(&self, kind: &'static str) -> &'static str {
        self.kinds.iter().position(|known| *known == kind).map_or(kind, |index| self.names[index])
    }

    /// How many messages of a kind were handled; 0 for an unknown kind.
    pub fn handled_of(&self, kind: &str) -> u64 {
        let index = self.kinds.iter().position(|k| *k == kind);
        index.map_or(0, |i| self.counts[i].handled.load(Relaxed))
    }

    /// The time that the actor has spent in all its steps.
    pub fn run_time(&self) -> Duration {
        Duration::from_nanos(self.counts.iter().map(|counts| counts.run_ns.load(Relaxed)).sum())
    }

    /// Returns a summary of the actor.
    pub fn actor(&self) -> ActorView {
        // Read `handled` first, so that the depth is never negative.
        let handled = self.handled.load(Relaxed);
        let enqueued = self.enqueued.load(Relaxed);
        let busy = self.busy.load(Relaxed);
        let busy = (busy != 0).then(|| Waiting {
            kind: self.kind(busy & 0xff),
            age_ns: self.now_ns().saturating_sub((busy & !(1 << 63)) >> 8),
        });
        ActorView {
            name: self.name.label(),
            depth: enqueued.saturating_sub(handled),
            enqueued,
            handled,
            busy,
            restarts: self.restarts.load(Relaxed),
            last_panic: lock(&self.last_panic).clone(),
        }
    }

    /// Returns detailed statistics.
    pub fn mailbox(&self) -> MailboxView {
        let actor = self.actor();
        let kinds =
            self.kinds.iter().chain(&OWN_STEPS).zip(&self.counts).map(|(kind, counts)| KindView {
                kind,
                enqueued: counts.enqueued.load(Relaxed),
                handled: counts.handled.load(Relaxed),
                wait_ns: counts.wait_ns.load(Relaxed),
                run_ns: counts.run_ns.load(Relaxed),
            });
        let mut kinds: Vec<KindView> = kinds.collect();
        let own_steps = kinds.split_off(self.kinds.len());
        let oldest = (actor.depth > 0).then(|| {
            let first = actor.handled.max(actor.enqueued.saturating_sub(WAITING_SEEN_MAX));
            let raw = self.waiting[(first % WAITING_SEEN_MAX) as usize].load(Relaxed);
            let age_ns = self.now_ns().saturating_sub(raw >> 8);
            Waiting { kind: self.kind(raw & 0xff), age_ns }
        });
        let recent = lock(&self.recent).clone();
        let recent = recent.iter().map(|raw| HandledMessage {
            kind: self.kind(raw.kind as u64),
            from: raw.from.label(),
            wait_ns: raw.wait_ns,
            run_ns: raw.run_ns,
            at_ns: raw.at_ns,
        });
        let recent = recent.collect();
        MailboxView { kinds, own_steps, oldest, recent, actor }
    }
}
