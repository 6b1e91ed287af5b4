//! Drives a [`Core`], and holds back its messages until its records are durable.

use std::collections::VecDeque;

use quorate_protocol::{
    Core, Name, Never, Out, TimerRequest,
    planted_bugs::{Bug, is_planted},
};

use crate::{
    context::{Actor, Context},
    trace,
};

/// Stores a core's records. Each append gets an increasing number, which is reported once the
/// records are durable.
pub trait Ledger<C: Core> {
    /// Queues the records of one step without blocking. Returns the number under which they will be
    /// reported durable.
    fn append(&mut self, core: &C, records: Vec<C::Record>) -> u64;
}

/// Sends a core's outbound messages.
pub trait Effects<C: Core> {
    /// Sends one message.
    fn perform(&mut self, me: Name, outbound: C::Outbound);
}

/// Reports an outbound message to the observer and sends it.
fn emit<R: Actor, C: Core<Outbound: 'static>>(
    ctx: &Context<R>,
    io: &mut impl Effects<C>,
    outbound: C::Outbound,
) {
    if let Some(observer) = ctx.node().observer() {
        observer.on_say(ctx.name(), &outbound);
    }
    io.perform(ctx.name(), outbound);
}

/// A core and the sends that wait for its records to become durable.
pub struct Driver<C: Core> {
    core: C,
    out: Out<C>,
    /// Sends with the append number that each waits for, in ascending order.
    parked: VecDeque<(u64, C::Outbound)>,
    appended: u64,
    durable: u64,
}

impl<C: Core<Outbound: 'static> + 'static> Driver<C> {
    /// Creates a driver. All of `core`'s state must be durable.
    pub fn new(core: C) -> Self {
        Driver { core, out: Out::default(), parked: VecDeque::new(), appended: 0, durable: 0 }
    }

    /// Returns the core.
    pub fn core(&self) -> &C {
        &self.core
    }

    /// Returns the core, for a change that has no effects.
    pub fn core_mut(&mut self) -> &mut C {
        &mut self.core
    }

    /// How many sends wait for the disk.
    pub fn parked(&self) -> usize {
        self.parked.len()
    }

    /// Runs one step of the core and performs its effects. Sends that depend on unsynced records
    /// are parked.
    pub fn step<R, H>(
        &mut self,
        ctx: &mut Context<R>,
        io: &mut H,
        step: impl FnOnce(&mut C, &mut Out<C>),
    ) where
        R: Actor<Timer = C::Timer>,
        H: Ledger<C> + Effects<C>,
    {
        self.out.now = ctx.uptime();
        self.out.is_syncing = self.durable < self.appended;
        step(&mut self.core, &mut self.out);
        self.perform(ctx, io);
    }

    /// Performs what a step has asked for. It stands apart, so that it is not compiled again for each kind of step.
    fn perform<R, H>(&mut self, ctx: &mut Context<R>, io: &mut H)
    where
        R: Actor<Timer = C::Timer>,
        H: Ledger<C> + Effects<C>,
    {
        trace::describe_core(|| self.core.summary());
        self.core.invariants();
        ctx.last_moment();
        let out = &mut self.out;
        for (timer, request) in out.timers.drain(..) {
            match request {
                TimerRequest::Within { at_least, at_most } if at_least == at_most => {
                    ctx.set_timer(timer, at_least)
                }
                TimerRequest::Within { at_least, at_most } => {
                    ctx.set_timer_within(timer, at_least, at_most);
                }
                TimerRequest::Cancel => ctx.cancel_timer(&timer),
            }
        }
        for alarm in out.alarms.drain(..) {
            tracing::warn!(actor = %ctx.name(), "{alarm}");
            if let Some(observer) = ctx.node().observer() {
                observer.on_alarm(ctx.name(), &alarm);
            }
        }
        if std::mem::take(&mut out.drain) {
            ctx.request_flush();
        }
        if !out.records.is_empty() {
            self.appended = io.append(&self.core, std::mem::take(&mut out.records));
        }
        if let Some(observer) = ctx.node().observer() {
            observer.on_step(ctx.name(), &self.core);
        }
        for outbound in out.sends_at_once.drain(..) {
            emit(ctx, io, outbound);
        }
        if self.durable >= self.appended || is_planted(Bug::AnsweredBeforeSync) {
            for outbound in out.sends.drain(..) {
                emit(ctx, io, outbound);
            }
        } else {
            self.parked.extend(out.sends.drain(..).map(|outbound| (self.appended, outbound)));
        }
    }

    /// Runs one step of a core that has no records.
    pub fn step_plain<R: Actor<Timer = C::Timer>>(
        &mut self,
        ctx: &mut Context<R>,
        effects: &mut impl Effects<C>,
        step: impl FnOnce(&mut C, &mut Out<C>),
    ) where
        C: Core<Record = Never>,
    {
        self.step(ctx, &mut WithoutLedger(effects), step);
    }

    /// Marks all appends through `number` as durable and releases their sends.
    pub fn on_durable<R: Actor, H: Effects<C>>(
        &mut self,
        ctx: &Context<R>,
        number: u64,
        io: &mut H,
    ) {
        self.durable = self.durable.max(number);
        while self.parked.front().is_some_and(|(wants, _)| *wants <= self.durable) {
            if let Some((_, outbound)) = self.parked.pop_front() {
                emit(ctx, io, outbound);
            }
        }
    }
}

struct WithoutLedger<'a, E>(&'a mut E);

impl<C: Core<Record = Never>, E> Ledger<C> for WithoutLedger<'_, E> {
    fn append(&mut self, _: &C, _: Vec<Never>) -> u64 {
        0
    }
}

impl<C: Core, E: Effects<C>> Effects<C> for WithoutLedger<'_, E> {
    fn perform(&mut self, me: Name, outbound: C::Outbound) {
        self.0.perform(me, outbound);
    }
}
