//! Starts an actor, and restarts it after each panic.

use std::{
    any::Any,
    cell::Cell,
    collections::VecDeque,
    future::Future,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    pin::Pin,
    rc::Rc,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use actix::{AsyncContext, Handler, dev::ContextFut, fut::wrap_future};
use quorate_protocol::{Message as _, Name};
use tokio::{
    task::{AbortHandle, yield_now},
    time::{Instant, Sleep, sleep_until},
};

use crate::{
    context::{Actor, Context, InjectedCrash},
    mailbox::{Delivery, Inspection, Mailbox},
    registry::{CrashMode, Fault, Node},
    stats::{OwnStep, Stats},
    trace::{Cause, Event},
};

/// After this much work, an actor lets the other tasks of its thread run. Its flushes, or another thread, may refill its mailbox for ever.
const SLICE: Duration = Duration::from_millis(2);

/// Internal signals from the runtime to an actor.
pub(crate) enum Signal {
    Flush(Cause),
    Tick,
}

impl actix::Message for Signal {
    type Result = ();
}

type Make<A> = Box<dyn FnMut(&mut Context<A>) -> A>;

/// Wraps an `Actor` in an actix actor.
pub(crate) struct Supervised<A: Actor> {
    actor: Option<A>,
    make: Make<A>,
    ctx: Context<A>,
    crash: Option<CrashMode>,
    is_aborted: Rc<Cell<bool>>,
    /// The run time of the handlers since the actor last yielded.
    worked: Duration,
}

impl<A: Actor> actix::Actor for Supervised<A> {
    type Context = actix::Context<Self>;

    fn started(&mut self, _: &mut Self::Context) {
        // The task was aborted before its first poll, so do not create the actor.
        if self.is_aborted.get() {
            return;
        }
        self.ctx.begin();
        let mut actor = (self.make)(&mut self.ctx);
        actor.started(&mut self.ctx);
        self.actor = Some(actor);
        self.ctx.queue_flush();
    }
}

impl<A: Actor> actix::Supervised for Supervised<A> {
    fn restarting(&mut self, _: &mut Self::Context) {
        self.actor = None;
        self.crash = None;
        self.ctx.reset();
    }
}

impl<A: Actor> Handler<Delivery<A::Message>> for Supervised<A> {
    type Result = ();

    fn handle(&mut self, delivery: Delivery<A::Message>, context: &mut Self::Context) {
        if self.is_aborted.get() {
            return;
        }
        let Delivery { from, enqueued_at, cause, message } = delivery;
        let stats = self.ctx.mailbox().stats().clone();
        let kind = message.kind();
        let began_at = stats.begin(kind, self.ctx.begin());
        if A::IS_TRACED && stats.tracer().is_on() {
            let wait = Duration::from_nanos(began_at.saturating_sub(enqueued_at));
            let (actor, from, kind) = (Some(stats.name()), Some(from), A::Message::NAMES[kind]);
            let step = Event { actor, from, kind, wait, cause, ..Event::default() };
            stats.tracer().begin(step, &message, self.ctx.now());
        }
        match self.crash.take() {
            Some(CrashMode::AfterNext) => self.ctx.schedule_crash(),
            Some(_) => resume_unwind(Box::new(InjectedCrash)),
            None => {}
        }
        if let Some(observer) = self.ctx.node().observer() {
            observer.on_handle(stats.name(), from, &message);
        }
        if let Some(actor) = &mut self.actor {
            actor.receive(from, message, &mut self.ctx);
        }
        self.ctx.last_moment();
        self.worked += Duration::from_nanos(stats.end(kind, from, enqueued_at, began_at));
        stats.tracer().end();
        // A flush that waits for nothing needs no way through the mailbox.
        if !stats.is_drained() {
            self.ctx.queue_flush();
        } else if let Some(cause) = self.ctx.claim_flush() {
            self.flush(cause);
        }
        if !self.ctx.owed_time.is_zero() {
            context.wait(wrap_future(tokio::time::sleep(std::mem::take(&mut self.ctx.owed_time))));
        }
        self.share_thread(context);
    }
}

impl<A: Actor> Supervised<A> {
    fn share_thread(&mut self, context: &mut actix::Context<Self>) {
        if self.worked >= SLICE {
            self.worked = Duration::ZERO;
            context.wait(wrap_future(yield_now()));
        }
    }

    /// Runs a step that handles none of the actor's own messages.
    fn own_step(&mut self, own: OwnStep, cause: Cause, run: impl FnOnce(&mut A, &mut Context<A>)) {
        let Some(actor) = self.actor.as_mut().filter(|_| !self.is_aborted.get()) else { return };
        let (stats, now) = (self.ctx.mailbox().stats().clone(), self.ctx.begin());
        let began_at = stats.begin_own(own, now);
        if A::IS_TRACED && stats.tracer().is_on() {
            let step =
                Event { actor: Some(stats.name()), kind: own.name(), cause, ..Event::default() };
            stats.tracer().begin(step, &own.name(), now);
        }
        run(actor, &mut self.ctx);
        self.worked += Duration::from_nanos(stats.end_own(own, began_at));
        stats.tracer().end();
        self.ctx.queue_flush();
    }

    fn flush(&mut self, cause: Cause) {
        self.own_step(OwnStep::Flush, cause, |actor, ctx| {
            ctx.take_flush();
            actor.flush(ctx);
        });
    }
}

impl<A: Actor> Handler<Signal> for Supervised<A> {
    type Result = ();

    fn handle(&mut self, signal: Signal, context: &mut Self::Context) {
        match signal {
            Signal::Flush(cause) => self.flush(cause),
            Signal::Tick => {
                self.ctx.begin();
                for (at, timer) in self.ctx.due() {
                    if self.ctx.take_timer(&timer, at) {
                        self.own_step(OwnStep::Timer, Cause::Unknown, |actor, ctx| {
                            actor.on_timer(timer, ctx)
                        });
                    }
                }
                self.ctx.set_alarm();
            }
        }
        self.share_thread(context);
    }
}

impl<A: Actor> Handler<Inspection> for Supervised<A> {
    type Result = ();

    fn handle(&mut self, inspection: Inspection, _: &mut Self::Context) {
        if let Some(actor) = self.actor.as_mut().filter(|_| !self.is_aborted.get()) {
            actor.inspect(inspection);
        }
    }
}

impl<A: Actor> Handler<Fault> for Supervised<A> {
    type Result = ();

    fn handle(&mut self, fault: Fault, _: &mut Self::Context) {
        match fault {
            Fault::Crash(CrashMode::Now) if !self.is_aborted.get() => {
                resume_unwind(Box::new(InjectedCrash))
            }
            Fault::Crash(mode) => self.crash = Some(mode),
            #[expect(clippy::disallowed_methods, reason = "blocking is the fault")]
            Fault::Stall(time) => {
                self.own_step(OwnStep::Stall, Cause::Unknown, |_, _| std::thread::sleep(time))
            }
        }
    }
}

/// An actor that has a mailbox but has not started. This allows wiring all mailboxes before any
/// actor sends.
pub struct PendingActor<A: Actor> {
    context: actix::Context<Supervised<A>>,
    node: Node,
    mailbox: Mailbox<A::Message>,
}

impl<A: Actor> PendingActor<A> {
    /// An actor of this node, which will run on the current thread.
    pub fn new(node: &Node, name: Name) -> Self {
        let mut context = actix::Context::<Supervised<A>>::new();
        // In measurements, a bounded actix mailbox reordered messages and did not enforce its
        // bound.
        context.set_mailbox_capacity(0);
        let stats = Arc::new(Stats::new::<A::Message>(name, node));
        node.register(stats.clone(), context.address().recipient(), context.address().recipient());
        let (recipient, counts) =
            (context.address().recipient::<Delivery<A::Message>>(), stats.clone());
        let mailbox = Mailbox {
            deliver: Arc::new(move |from, message: A::Message, cause| {
                let enqueued_at = counts.enqueue(message.kind());
                #[expect(
                    clippy::disallowed_methods,
                    reason = "the one place that speaks to actix"
                )]
                recipient.do_send(Delivery { from, enqueued_at, cause, message });
            }),
            inspections: context.address().recipient(),
            stats,
        };
        PendingActor { context, node: node.clone(), mailbox }
    }

    /// Where messages for the actor go.
    pub fn mailbox(&self) -> Mailbox<A::Message> {
        self.mailbox.clone()
    }

    /// Starts the actor. `make` is called now and after every panic, and must build the actor from
    /// durable state. Aborting the handle kills the actor without running any hooks.
    pub fn spawn(self, make: impl FnMut(&mut Context<A>) -> A + 'static) -> AbortHandle {
        let PendingActor { context, node, mailbox } = self;
        let alarm = Rc::new(Cell::new(None));
        let is_aborted = Rc::new(Cell::new(false));
        let stats = mailbox.stats.clone();
        let ctx = Context::new(node.clone(), mailbox, context.address(), alarm.clone());
        let make = Box::new(make);
        let actor = Supervised {
            actor: None,
            make,
            ctx,
            crash: None,
            is_aborted: is_aborted.clone(),
            worked: Duration::ZERO,
        };
        let supervisor = Supervisor {
            context: Box::new(context.into_future(actor)),
            node,
            stats,
            alarm,
            armed: None,
            sleep: Box::pin(sleep_until(Instant::now())),
            panics: VecDeque::new(),
            is_aborted,
        };
        supervisor.spawn()
    }
}

/// A running actor without its type, so that the supervisor and its task are compiled once.
trait Running: Future<Output = ()> + Unpin {
    /// Returns `false` if the actor cannot restart.
    fn restart(&mut self) -> bool;
    fn tick(&self);
}

impl<A: Actor> Running for ContextFut<Supervised<A>, actix::Context<Supervised<A>>> {
    fn restart(&mut self) -> bool {
        ContextFut::restart(self)
    }

    #[expect(clippy::disallowed_methods, reason = "the runtime's own signal")]
    fn tick(&self) {
        self.address().do_send(Signal::Tick);
    }
}

/// Polls an actor's context and catches its panics.
struct Supervisor {
    context: Box<dyn Running>,
    node: Node,
    stats: Arc<Stats>,
    /// The earliest deadline that the actor has asked for.
    alarm: Rc<Cell<Option<Instant>>>,
    /// The deadline of `sleep`. It may be earlier than `alarm`, so that repeatedly postponing a
    /// timer costs nothing.
    armed: Option<Instant>,
    sleep: Pin<Box<Sleep>>,
    /// Times of recent real panics.
    panics: VecDeque<Instant>,
    is_aborted: Rc<Cell<bool>>,
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        // Dropping the context polls the actor once more. It must not send anything then.
        self.is_aborted.set(true);
    }
}

impl Supervisor {
    fn spawn(self) -> AbortHandle {
        actix_rt::spawn(self).abort_handle()
    }

    fn on_panic(&mut self, thrown: Box<dyn Any + Send>) -> Poll<()> {
        let injected = thrown.is::<InjectedCrash>();
        let text = thrown.downcast_ref::<String>().cloned();
        let text = text.or_else(|| thrown.downcast_ref::<&str>().map(|text| text.to_string()));
        let text = text.unwrap_or_else(|| "injected crash".into());
        self.stats.restarted(text.clone(), injected);
        let (name, tracer) = (self.stats.name(), self.stats.tracer());
        let restart = Event { actor: Some(name), kind: "Restart", ..Event::default() };
        tracer.note(restart, &format_args!("{name} restarts: {text}"));
        tracer.end();
        if let Some(observer) = self.node.observer() {
            observer.on_restart(name, &text, injected);
        }
        if !injected {
            tracing::error!(actor = %name, panic = %text, "an actor panicked; it is restarted");
            let limits = self.node.limits();
            let now = Instant::now();
            self.panics.push_back(now);
            while self.panics.front().is_some_and(|at| now - *at > limits.restarts_within) {
                self.panics.pop_front();
            }
            if self.panics.len() > limits.restarts_max {
                self.is_aborted.set(true);
                let reason = format!(
                    "panicked {} times within {:?}, last with `{text}`; the node stops. Look at \
                     the log for the first panic; the data directory is safe to start from again",
                    self.panics.len(),
                    limits.restarts_within,
                );
                self.node.fatal(name, reason);
                return Poll::Ready(());
            }
        } else {
            tracing::info!(actor = %name, "injected crash; the actor is restarted");
        }
        Poll::Pending
    }
}

impl Future for Supervisor {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut std::task::Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        if this.node.gate().holds(cx) {
            return Poll::Pending;
        }
        loop {
            let polled = catch_unwind(AssertUnwindSafe(|| Pin::new(&mut this.context).poll(cx)));
            match polled {
                Ok(Poll::Pending) => {}
                Ok(Poll::Ready(())) => return Poll::Ready(()),
                Err(thrown) => {
                    if this.on_panic(thrown).is_ready() || !this.context.restart() {
                        return Poll::Ready(());
                    }
                    continue;
                }
            }
            if let Some(at) = this.alarm.get()
                && this.armed.is_none_or(|armed| at < armed)
            {
                this.armed = Some(at);
                this.sleep.as_mut().reset(at);
            }
            if this.armed.is_none() || this.sleep.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
            this.armed = None;
            // The tick sets it again. An actor that waits would else get one after another.
            if this.alarm.take().is_some() {
                this.context.tick();
            }
        }
    }
}
