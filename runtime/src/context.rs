//! The actor trait, and the context available to its handlers.

use std::{
    any::Any, cell::Cell, collections::BTreeMap, panic::resume_unwind, rc::Rc, time::Duration,
};

use actix::Addr;
use quorate_protocol::{Message, Name};
use tokio::time::Instant;

use crate::{
    mailbox::{Inspection, Mailbox},
    registry::Node,
    rng::Rng,
    supervisor::{Signal, Supervised},
    trace::{self, Cause},
};

/// An actor's behaviour. The actor is rebuilt from durable state after every panic.
pub trait Actor: Sized + Unpin + 'static {
    /// The messages that the actor receives.
    type Message: Message;
    /// The timers that the actor can set.
    type Timer: Ord + Clone + Unpin + 'static;
    /// Whether the trace shows the actor's steps. It is false for actors that only forward
    /// messages.
    const IS_TRACED: bool = true;

    /// Called after each start, to send initial messages and set timers.
    fn started(&mut self, _ctx: &mut Context<Self>) {}
    /// Handles a message.
    fn receive(&mut self, from: Name, message: Self::Message, ctx: &mut Context<Self>);
    /// Handles an expired timer.
    fn on_timer(&mut self, _timer: Self::Timer, _ctx: &mut Context<Self>) {}
    /// Called after handling all messages that were queued at the call of
    /// [`Context::request_flush`].
    fn flush(&mut self, _ctx: &mut Context<Self>) {}

    /// Runs an inspection on the core. An actor without a core drops it.
    fn inspect(&mut self, _inspection: Inspection) {}
}

/// The panic of an injected crash.
#[derive(Clone, Copy, Debug)]
pub struct InjectedCrash;

/// The state of a request for [`Actor::flush`].
#[derive(Clone, Copy)]
enum Flush {
    No,
    /// The current step has asked for it.
    Requested(Cause),
    /// The supervisor has queued it, or runs it next.
    Claimed,
}

/// Gives an actor's handlers access to its name, timers and random numbers.
pub struct Context<A: Actor> {
    node: Node,
    mailbox: Mailbox<A::Message>,
    addr: Addr<Supervised<A>>,
    rng: Rng,
    timers: BTreeMap<A::Timer, Instant>,
    alarm: Rc<Cell<Option<Instant>>>,
    /// When the current handler started.
    began: Instant,
    flush: Flush,
    crash_pending: bool,
    /// The virtual time that the commands of this step take.
    pub(crate) owed_time: Duration,
}

impl<A: Actor> Context<A> {
    pub(crate) fn new(
        node: Node,
        mailbox: Mailbox<A::Message>,
        addr: Addr<Supervised<A>>,
        alarm: Rc<Cell<Option<Instant>>>,
    ) -> Self {
        let rng = Rng::new(seed_of(&node, mailbox.name()));
        Context {
            node,
            mailbox,
            addr,
            rng,
            timers: BTreeMap::new(),
            alarm,
            began: Instant::now(),
            flush: Flush::No,
            crash_pending: false,
            owed_time: Duration::ZERO,
        }
    }

    /// Records the start of a handler.
    pub(crate) fn begin(&mut self) -> Instant {
        self.began = Instant::now();
        self.began
    }

    /// Clears timers and pending requests on restart.
    pub(crate) fn reset(&mut self) {
        self.timers.clear();
        self.alarm.set(None);
        self.flush = Flush::No;
        self.crash_pending = false;
    }

    /// Makes the actor crash after this step, before any of its effects.
    pub(crate) fn schedule_crash(&mut self) {
        self.crash_pending = true;
    }

    /// Clears the flush request when the flush runs.
    pub(crate) fn take_flush(&mut self) {
        self.flush = Flush::No;
    }

    /// Returns the cause of a flush that is requested, and has no place in the mailbox yet. The caller runs or queues it.
    pub(crate) fn claim_flush(&mut self) -> Option<Cause> {
        let Flush::Requested(cause) = self.flush else { return None };
        self.flush = Flush::Claimed;
        Some(cause)
    }

    /// Puts a requested flush behind the queued messages.
    pub(crate) fn queue_flush(&mut self) {
        if let Some(cause) = self.claim_flush() {
            #[expect(clippy::disallowed_methods, reason = "the runtime's own signal")]
            self.addr.do_send(Signal::Flush(cause));
        }
    }

    /// Returns the expired timers, ordered by deadline.
    pub(crate) fn due(&self) -> Vec<(Instant, A::Timer)> {
        let due = self.timers.iter().filter(|(_, at)| **at <= self.began);
        let mut due: Vec<_> = due.map(|(timer, at)| (*at, timer.clone())).collect();
        due.sort();
        due
    }

    /// Removes a timer if its deadline is still `at`. An earlier timer's handler may have reset or
    /// cancelled it.
    pub(crate) fn take_timer(&mut self, timer: &A::Timer, at: Instant) -> bool {
        let is_ready = self.timers.get(timer) == Some(&at);
        if is_ready {
            self.timers.remove(timer);
        }
        is_ready
    }

    /// Sets the alarm to the earliest timer.
    pub(crate) fn set_alarm(&self) {
        self.alarm.set(self.timers.values().min().copied());
    }

    /// Says that this step has executed commands. On virtual time, the actor handles nothing more until they have taken theirs.
    pub fn note_commands(&mut self, commands: u64) {
        self.owed_time +=
            self.node.command_time().get().map_or(Duration::ZERO, |it| *it * commands as u32);
    }

    /// The actor's name.
    pub fn name(&self) -> Name {
        self.mailbox.name()
    }

    /// The actor's node.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Passes a value to the observer, as the driver does with a core after each step.
    pub fn observe(&self, what: &dyn Any) {
        if let Some(observer) = self.node.observer() {
            observer.on_step(self.name(), what);
        }
    }

    /// Tags the current trace step with a client connection.
    pub fn trace_client(&self, client: u64) {
        trace::amend(|step| step.client = Some(client));
    }

    /// Its own mailbox.
    pub fn mailbox(&self) -> &Mailbox<A::Message> {
        &self.mailbox
    }

    /// The actor's random number generator.
    pub fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    /// The start time of the current handler, cached to avoid clock reads. Virtual in the
    /// simulator. Use [`Node::uptime`] to measure durations.
    pub fn now(&self) -> Instant {
        self.began
    }

    /// The node's uptime at the start of the current handler.
    pub fn uptime(&self) -> Duration {
        self.began.saturating_duration_since(self.node.base())
    }

    /// Sets `timer` to expire after `after`, replacing any previous deadline.
    pub fn set_timer(&mut self, timer: A::Timer, after: Duration) {
        self.timers.insert(timer, Instant::now() + after);
        self.set_alarm();
    }

    /// Sets `timer` to expire after a random delay within the bounds.
    pub fn set_timer_within(&mut self, timer: A::Timer, at_least: Duration, at_most: Duration) {
        let after = self.rng.within(at_least, at_most);
        self.set_timer(timer, after);
    }

    /// Cancels `timer`.
    pub fn cancel_timer(&mut self, timer: &A::Timer) {
        self.timers.remove(timer);
        self.set_alarm();
    }

    /// Whether `timer` is set.
    pub fn timer_is_set(&self, timer: &A::Timer) -> bool {
        self.timers.contains_key(timer)
    }

    /// Schedules [`Actor::flush`] to run after all currently queued messages.
    pub fn request_flush(&mut self) {
        if let Flush::No = self.flush {
            self.flush = Flush::Requested(trace::cause());
        }
    }

    /// Stops the node: see [`Node::fatal`].
    pub fn fatal(&self, reason: String) {
        self.node.fatal(self.name(), reason);
    }

    /// Restarts the actor, because its memory may be ahead of what is durable. Unwinds.
    pub fn restart(&self, reason: &str) -> ! {
        tracing::info!(actor = %self.name(), reason, "restarting the actor");
        resume_unwind(Box::new(InjectedCrash));
    }

    /// Panics if a crash was injected for this step. The driver calls this between a step and its
    /// effects.
    pub fn last_moment(&self) {
        if self.crash_pending {
            resume_unwind(Box::new(InjectedCrash));
        }
    }
}

fn seed_of(node: &Node, name: Name) -> u64 {
    // FNV-1a. Any hash works, as long as it is the same in every process.
    let bytes = name.label();
    let start = 0xcbf2_9ce4_8422_2325 ^ node.seed(name.group);
    bytes.bytes().fold(start, |h, b| (h ^ u64::from(b)).wrapping_mul(0x0100_0000_01b3))
}
