//! The gateway's counters and periodic measurements.

use std::{
    cell::{Cell, RefCell},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use quorate_runtime::{Timings, TimingsView, lock};
use tokio::time::Instant;

use super::timer::LOOK_EVERY;
use crate::{
    Counters, Errors, LoadInterval, NodeInfo, Rates, Tally,
    bottleneck::Bottleneck,
    command_stats::{Access, Completion},
    load::Load,
};

/// The counts since the node started. Any thread may read them.
#[derive(Debug, Default)]
pub struct Totals {
    pub(super) clients: AtomicU64,
    pub(super) last_connection: AtomicU64,
    /// What the ids of connections begin after.
    pub(super) id_base: AtomicU64,
    pub(super) commands: AtomicU64,
    pub(super) errors: [AtomicU64; Errors::KINDS],
    pub(super) rejected: AtomicU64,
    pub(super) input_bytes: AtomicU64,
    pub(super) output_bytes: AtomicU64,
    pub(super) socket_reads: AtomicU64,
    pub(super) socket_writes: AtomicU64,
    pub(super) hits: AtomicU64,
    pub(super) misses: AtomicU64,
    pub(super) unread_bytes: AtomicU64,
    pub(super) waiting_clients: AtomicU64,
    pub(super) long_pipelines: AtomicU64,
    pub(super) waited_us: AtomicU64,
    bottleneck: Mutex<Option<Bottleneck>>,
    reads: Timings,
    writes: Timings,
    load: Mutex<Load>,
}

impl Totals {
    /// Returns the counters. Expired and evicted keys are counted by the replicas instead.
    pub fn counters(&self) -> Counters {
        Counters {
            clients: self.clients.load(Relaxed),
            connections: self.last_connection.load(Relaxed),
            rejected: self.rejected.load(Relaxed),
            commands: self.commands.load(Relaxed),
            errors: Errors::new(self.errors.each_ref().map(|count| count.load(Relaxed))),
            input_bytes: self.input_bytes.load(Relaxed),
            output_bytes: self.output_bytes.load(Relaxed),
            socket_reads: self.socket_reads.load(Relaxed),
            socket_writes: self.socket_writes.load(Relaxed),
            hits: self.hits.load(Relaxed),
            misses: self.misses.load(Relaxed),
            expired: 0,
            evicted: 0,
        }
    }

    /// The bytes of the replies that clients have yet to read, without those of clients that have stopped reading.
    pub fn unread_bytes(&self) -> u64 {
        self.unread_bytes.load(Relaxed)
    }

    /// The number of clients that wait for admission.
    pub fn waiting_clients(&self) -> u64 {
        self.waiting_clients.load(Relaxed)
    }

    /// The number of connections whose long pipelines a stopping node still serves.
    pub fn long_pipelines(&self) -> u64 {
        self.long_pipelines.load(Relaxed)
    }

    /// The time that all clients together have waited for admission.
    pub fn waited(&self) -> Duration {
        Duration::from_micros(self.waited_us.load(Relaxed))
    }

    /// What limited the node at the last sample, if clients waited then.
    pub fn bottleneck(&self) -> Option<Bottleneck> {
        lock(&self.bottleneck).clone()
    }

    pub(super) fn set_bottleneck(&self, bottleneck: Option<Bottleneck>) {
        *lock(&self.bottleneck) = bottleneck;
    }

    /// Latency of store reads, from parsing to reply.
    pub fn reads(&self) -> TimingsView {
        self.reads.view()
    }

    /// Latency of all other store commands.
    pub fn writes(&self) -> TimingsView {
        self.writes.view()
    }

    /// See [`Counts::load`].
    pub fn load(&self, uptime: Duration) -> Vec<LoadInterval> {
        self.lock_load().past(uptime)
    }

    pub(super) fn lock_load(&self) -> MutexGuard<'_, Load> {
        lock(&self.load)
    }

    pub(super) fn time(&self, answered: &Completion) {
        let timings = match answered.access {
            Some(Access::Read) => &self.reads,
            Some(Access::Write) => &self.writes,
            None => return,
        };
        timings.observe(Duration::from_micros(answered.took_us));
    }
}

/// Counters that survive gateway restarts.
#[derive(Default)]
pub struct Counts {
    pub(super) totals: Arc<Totals>,
    /// The values at the last CONFIG RESETSTAT.
    reset: RefCell<Counters>,
    last_token: Cell<u64>,
}

impl Counts {
    /// Returns a shared handle to the totals.
    pub fn totals(&self) -> Arc<Totals> {
        self.totals.clone()
    }

    /// Returns the client load of the last few minutes: each completed
    /// [`LOAD_INTERVAL`](crate::LOAD_INTERVAL), oldest first. `uptime` is the time since the node
    /// started.
    pub fn load(&self, uptime: Duration) -> Vec<LoadInterval> {
        self.totals.load(uptime)
    }

    /// Returns a token for an operation. Tokens are never reused, because outcomes may arrive after
    /// the gateway restarts.
    pub(super) fn next_token(&self) -> u64 {
        self.last_token.set(self.last_token.get() + 1);
        self.last_token.get()
    }

    /// Updates the counters that INFO reports.
    pub(super) fn update_info(&self, info: &mut NodeInfo) {
        info.counters = self.since_start(info).since(&self.reset.borrow());
        info.gauges.waiting_clients = self.totals.waiting_clients();
        info.gauges.waited = self.totals.waited();
    }

    /// CONFIG RESETSTAT.
    pub(super) fn reset(&self, info: &NodeInfo) {
        self.reset.replace(self.since_start(info));
    }

    fn since_start(&self, info: &NodeInfo) -> Counters {
        Counters {
            expired: info.replicas.keyspace().expired,
            evicted: info.replicas.keyspace().evicted,
            ..self.totals.counters()
        }
    }

    /// Adds a connection's replies since the last call. Returns the number of redirects among them.
    pub(super) fn add(&self, now: &Tally, then: &mut Tally) -> u64 {
        let totals = &self.totals;
        for (count, now, then) in [
            (&totals.commands, now.commands, then.commands),
            (&totals.hits, now.hits, then.hits),
            (&totals.misses, now.misses, then.misses),
        ] {
            count.fetch_add(now - then, Relaxed);
        }
        let mut moved = 0;
        if now.errors != then.errors {
            let errors = now.errors.since(&then.errors);
            for (total, count) in totals.errors.iter().zip(errors.counts()) {
                total.fetch_add(count, Relaxed);
            }
            (moved, then.errors) = (errors.moved(), now.errors);
        }
        (then.commands, then.hits, then.misses) = (now.commands, now.hits, now.misses);
        moved
    }
}

/// Derives rates from successive samples of the counters.
pub(super) struct RateMeter {
    /// The time and counters of the last sample.
    last_sample: (Instant, Counters),
}

impl RateMeter {
    pub(super) fn new(now: Instant, counters: Counters) -> RateMeter {
        RateMeter { last_sample: (now, counters) }
    }

    /// Returns the rates since the last sample.
    pub(super) fn sample(&mut self, now: Instant, counters: Counters) -> Option<Rates> {
        let (then, before) = &self.last_sample;
        let passed_ms = now.saturating_duration_since(*then).as_millis() as u64;
        // An early poll covers too little time for a meaningful rate.
        if passed_ms >= LOOK_EVERY.as_millis() as u64 / 2 {
            let since = counters.since(before);
            let rate = |count: u64| count * 1000 / passed_ms;
            let rates = Rates {
                commands: rate(since.commands),
                input_bytes: rate(since.input_bytes),
                output_bytes: rate(since.output_bytes),
            };
            self.last_sample = (now, counters);
            return Some(rates);
        }
        None
    }
}
