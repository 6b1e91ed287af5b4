//! The actor for a core with durable state. It recovers from a journal, then serves.

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::{Core, Durability, DurableCore, Name, Out, encode};

use crate::{
    busy_links::DelayedTimers,
    context::{Actor, Context},
    driver::{Driver, Effects, Ledger},
    mailbox::Inspection,
};

/// Initial and maximum retry interval for opening the journal. The request is lost if the journal
/// actor crashes while handling it.
const OPEN_AGAIN: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// Maximum number of sends waiting for the journal, a few hundred bytes each. It is exceeded only
/// if requests keep arriving while the disk stays full. The actor then restarts, which is safe
/// because no receiver has seen them.
const PARKED_MAX: usize = 1 << 19;

/// The journal interface of a core's actor.
pub trait JournalLink: Unpin + 'static {
    /// Requests all records. The reply is [`Durability::Recovered`].
    fn open(&mut self, me: Name);
    /// Persists records. The reply is [`Durability::Durable`] with this number. `hard_state` starts
    /// a new segment if one is needed. Each record carries its mark: the highest log position that
    /// it refers to.
    fn append(&mut self, me: Name, number: u64, records: Vec<(Bytes, u64)>, hard_state: Bytes);
    /// Allows the journal to discard records whose mark is less than `below`.
    fn trim(&mut self, me: Name, below: u64);
}

/// The actor of a [`DurableCore`]. `W` sends the core's messages.
pub struct DurableActor<C: DurableCore, J, W> {
    config: C::Config,
    state: State<C>,
    io: CoreIo<J, W>,
    open_again: Duration,
    delayed: DelayedTimers<C::Timer>,
    /// Inspections that wait for the recovery.
    inspections: Vec<Inspection>,
}

enum State<C: DurableCore> {
    /// The journal is being read. Incoming messages are queued.
    Recovering(Vec<(Name, C::Inbound)>),
    Serving(Box<Driver<C>>),
}

struct CoreIo<J, W> {
    me: Name,
    journal: J,
    wiring: W,
    number: u64,
}

/// Why a core cannot be recovered from its journal.
#[derive(Debug, thiserror::Error)]
enum RecoveryError {
    /// The checksum was valid, so different code wrote this record.
    #[error(
        "journal record {at} of {me} cannot be read ({error}); was it written by \
         another version of quorate, or under another engine? Start with that version and engine"
    )]
    Unreadable { me: Name, at: usize, error: quorate_protocol::Unreadable },
    #[error(
        "the journal of {me} is inconsistent: {why}. Durable data \
         is missing; keep the directory for inspection, and do not start from it again"
    )]
    Inconsistent { me: Name, why: String },
}

impl<C: DurableCore, J: JournalLink, W> Ledger<C> for CoreIo<J, W> {
    fn append(&mut self, core: &C, records: Vec<C::Record>) -> u64 {
        self.number += 1;
        let records = records.iter().map(|record| (encode(record), C::mark(record))).collect();
        self.journal.append(self.me, self.number, records, encode(&core.hard_state()));
        self.number
    }
}

impl<C: Core, J, W: Effects<C>> Effects<C> for CoreIo<J, W> {
    fn perform(&mut self, me: Name, outbound: C::Outbound) {
        self.wiring.perform(me, outbound);
    }
}

impl<C, J, W> DurableActor<C, J, W>
where
    C: DurableCore<Timer: Unpin> + Unpin + 'static,
    C::Inbound: Unpin,
    J: JournalLink,
    W: Effects<C> + Unpin + 'static,
{
    /// An actor that has yet to read its journal.
    pub fn new(me: Name, config: C::Config, journal: J, wiring: W) -> Self {
        let io = CoreIo { me, journal, wiring, number: 0 };
        DurableActor {
            config,
            state: State::Recovering(vec![]),
            io,
            open_again: OPEN_AGAIN.0,
            delayed: DelayedTimers::new(),
            inspections: vec![],
        }
    }

    fn on_journal(&mut self, event: Durability, ctx: &mut Context<Self>) {
        match (event, &mut self.state) {
            (Durability::Lost, _) => ctx.restart("the journal restarted"),
            (Durability::Recovered(records), State::Recovering(waiting)) => {
                let waiting = std::mem::take(waiting);
                let core = match self.recover(records) {
                    Ok(core) => core,
                    Err(error) => return ctx.fatal(error.to_string()),
                };
                core.invariants();
                ctx.cancel_timer(&C::open_timer());
                self.state = State::Serving(Box::new(Driver::new(core)));
                self.step(ctx, |core, out| core.start(out));
                for (from, message) in waiting {
                    self.receive(from, message, ctx);
                }
                for inspection in std::mem::take(&mut self.inspections) {
                    self.inspect(inspection);
                }
            }
            (Durability::Durable(number), State::Serving(driver)) => {
                driver.on_durable(ctx, number, &mut self.io);
            }
            // A reply to a request from before the restart.
            (Durability::Recovered(_), State::Serving(_))
            | (Durability::Durable(_), State::Recovering(_)) => {}
        }
    }

    fn recover(&self, records: Vec<Bytes>) -> Result<C, RecoveryError> {
        let me = self.io.me;
        let mut decoded = Vec::with_capacity(records.len());
        // Each record is freed at once, or the log would be in memory twice.
        for (at, record) in records.into_iter().enumerate() {
            let record = quorate_protocol::decode(&record);
            decoded.push(record.map_err(|error| RecoveryError::Unreadable { me, at, error })?);
        }
        C::recover(&self.config, decoded).map_err(|why| RecoveryError::Inconsistent { me, why })
    }

    fn step(&mut self, ctx: &mut Context<Self>, step: impl FnOnce(&mut C, &mut Out<C>)) {
        let State::Serving(driver) = &mut self.state else { return };
        let kept_from = driver.core().kept_from();
        driver.step(ctx, &mut self.io, step);
        if driver.parked() > PARKED_MAX {
            ctx.restart("too many messages are waiting for the journal");
        }
        let below = driver.core().kept_from();
        if below > kept_from {
            self.io.journal.trim(self.io.me, below);
        }
    }
}

impl<C, J, W> Actor for DurableActor<C, J, W>
where
    C: DurableCore<Timer: Unpin> + Unpin + 'static,
    C::Inbound: Unpin,
    J: JournalLink,
    W: Effects<C> + Unpin + 'static,
{
    type Message = C::Inbound;
    type Timer = C::Timer;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.io.journal.open(ctx.name());
        ctx.set_timer(C::open_timer(), self.open_again);
    }

    fn on_timer(&mut self, timer: C::Timer, ctx: &mut Context<Self>) {
        if let State::Recovering(_) = &self.state {
            self.open_again = (self.open_again * 2).min(OPEN_AGAIN.1);
            return self.started(ctx);
        }
        if let State::Serving(driver) = &self.state
            && self.delayed.delay(driver.core(), &timer, ctx)
        {
            return;
        }
        self.step(ctx, |core, out| core.on_timer(timer, out));
    }

    fn receive(&mut self, from: Name, message: C::Inbound, ctx: &mut Context<Self>) {
        match (C::from_journal(message), &mut self.state) {
            (Ok(event), _) => self.on_journal(event, ctx),
            (Err(message), State::Recovering(waiting)) => waiting.push((from, message)),
            (Err(message), State::Serving(_)) => {
                self.step(ctx, |core, out| core.on_message(from, message, out));
            }
        }
    }

    fn inspect(&mut self, inspection: Inspection) {
        match &self.state {
            State::Recovering(_) => self.inspections.push(inspection),
            State::Serving(driver) => inspection.run(driver.core()),
        }
    }

    fn flush(&mut self, ctx: &mut Context<Self>) {
        self.step(ctx, |core, out| core.on_drained(out));
    }
}
