//! The actor for a core without durable state. After a restart, the core requests the state that it
//! needs.

use quorate_protocol::{Core, Message, Name, Never, Out};

use crate::{
    busy_links::DelayedTimers,
    context::{Actor, Context},
    driver::{Driver, Effects},
    mailbox::Inspection,
};

/// A core without records.
pub trait PlainCore:
    Core<Inbound: Message, Outbound: Unpin + 'static, Timer: Unpin, Record = Never> + Unpin + 'static
{
    /// Sends the initial messages after a start.
    fn start(&mut self, out: &mut Out<Self>);
}

/// The actor of a [`PlainCore`]. `W` sends the core's messages.
pub struct PlainActor<C: PlainCore, W> {
    driver: Driver<C>,
    wiring: W,
    delayed: DelayedTimers<C::Timer>,
}

impl<C: PlainCore, W> PlainActor<C, W> {
    /// Drives `core`.
    pub fn new(core: C, wiring: W) -> Self {
        PlainActor { driver: Driver::new(core), wiring, delayed: DelayedTimers::new() }
    }
}

impl<C: PlainCore, W: Effects<C> + Unpin + 'static> Actor for PlainActor<C, W> {
    type Message = C::Inbound;
    type Timer = C::Timer;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.driver.step_plain(ctx, &mut self.wiring, |core, out| core.start(out));
    }

    fn receive(&mut self, from: Name, message: C::Inbound, ctx: &mut Context<Self>) {
        self.driver
            .step_plain(ctx, &mut self.wiring, |core, out| core.on_message(from, message, out));
    }

    fn on_timer(&mut self, timer: C::Timer, ctx: &mut Context<Self>) {
        if !self.delayed.delay(self.driver.core(), &timer, ctx) {
            self.driver.step_plain(ctx, &mut self.wiring, |core, out| core.on_timer(timer, out));
        }
    }

    fn inspect(&mut self, inspection: Inspection) {
        inspection.run(self.driver.core());
    }

    fn flush(&mut self, ctx: &mut Context<Self>) {
        self.driver.step_plain(ctx, &mut self.wiring, |core, out| core.on_drained(out));
    }
}
