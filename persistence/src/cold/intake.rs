//! Bounds the logs in a node's memory while its replicas wait for checkpoints.
//!
//! A replica that writes one halts its group. One that fetches or loads one can neither shorten its log nor announce a pace. So at the bound its engine
//! neither hears nor answers its peers. They take that for a partition, which is always safe.

use std::{
    path::Path,
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
    time::Duration,
};

use quorate_protocol::Name;
use quorate_runtime::{DecodeError, Envelope, Inbox, Transport};

use super::{ColdTier, INTAKE_PART, Replicas, lock};

/// A message of this size has no entry.
const HEADER_BYTES: usize = 64;
/// The values of an entry are in memory too, until a checkpoint has them.
const COPIES: u64 = 2;
/// The cache yields, and [`Intake::admit_more`] admits, in steps of this part of the bound.
const STEPS: u64 = 8;
/// The system is asked for its free memory at most this often.
const PROBED_EVERY: Duration = Duration::from_millis(250);

/// Whether the system is short of memory. A long checkpoint also copies keys, which no count includes.
pub(super) struct Pressure {
    probe: fn() -> bool,
    is_high: bool,
    known_until: Duration,
}

/// Counts the log of one replica, and cuts its engine off while all logs are too long. Clones share it.
#[derive(Clone)]
#[non_exhaustive]
pub struct Intake(Arc<Account>);

struct Account {
    tier: ColdTier,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// `None` while the replica waits for no checkpoint.
    bytes: Option<u64>,
    is_closed: bool,
}

impl ColdTier {
    /// Replaces the bound of all [`Intake`]s together, which is a quarter of the budget.
    pub fn limit_intake(&self, bytes: u64) {
        self.0.intake_bytes_max.store(bytes, Relaxed);
    }

    /// Makes logs stop growing earlier while `probe` says that the system is short of memory.
    pub fn watch_pressure(&self, probe: fn() -> bool) {
        *lock(&self.0.pressure) =
            Some(Pressure { probe, is_high: false, known_until: Duration::ZERO });
    }

    fn is_under_pressure(&self) -> bool {
        let (mut pressure, now) = (lock(&self.0.pressure), self.0.node.uptime());
        let Some(pressure) = &mut *pressure else { return false };
        if now >= pressure.known_until {
            (pressure.is_high, pressure.known_until) = ((pressure.probe)(), now + PROBED_EVERY);
        }
        pressure.is_high
    }

    /// Notes the log that waits for a checkpoint in `dir`. Returns whether that log must stop growing: it is above its
    /// share, and all are above twice the bound of the intakes and a part of the budget that the states leave. Or the system
    /// is short of memory.
    pub fn set_unsaved_log(&self, dir: &Path, bytes: u64) -> bool {
        let is_pressed = bytes > self.log_bytes_max() && self.is_under_pressure();
        // The cache goes first.
        let is_exhausted = is_pressed && self.cache_bytes() <= self.0.budget_bytes / STEPS;
        if is_pressed {
            self.lend(self.0.budget_bytes);
        }
        let (mut replicas, most) = (lock(&self.0.replicas), self.0.intake_bytes_max.load(Relaxed));
        let before = self.log_excess(&replicas);
        let Some(replica) = replicas.get_mut(dir) else { return false };
        replica.unsaved_log_bytes = bytes;
        let excess = self.log_excess(&replicas);
        if excess != before {
            self.share_out(&replicas);
        }
        let free =
            self.0.budget_bytes.saturating_sub(replicas.values().map(|it| it.resident_bytes).sum());
        is_exhausted
            || excess / COPIES > most.saturating_add(free / INTAKE_PART)
                && bytes > most / replicas.len() as u64
    }

    /// The memory that the cache gives up for such logs.
    pub(super) fn log_excess(&self, replicas: &Replicas) -> u64 {
        let all: u64 = replicas.values().map(|it| it.unsaved_log_bytes).sum();
        COPIES * all.saturating_sub(self.0.intake_bytes_max.load(Relaxed))
    }
}

impl Account {
    /// Changes the count. An intake stays closed until its own count falls, so that its peers see no flapping.
    fn update(&self, change: impl FnOnce(Option<u64>) -> Option<u64>) {
        let (mut state, shared) = (lock(&self.state), &self.tier.0);
        let bytes = change(state.bytes);
        let [old, new] =
            [std::mem::replace(&mut state.bytes, bytes), bytes].map(|it| it.unwrap_or(0));
        let all = shared.intake_bytes.fetch_add(new.wrapping_sub(old), Relaxed) - old + new;
        let most = shared.intake_bytes_max.load(Relaxed);
        state.is_closed =
            state.is_closed && new >= old || all > most && new > most / self.tier.replicas();
        if all > most / 2 {
            self.tier.lend(COPIES * all.next_multiple_of(most.div_ceil(STEPS).max(1)));
        }
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        let bytes = lock(&self.state).bytes.unwrap_or(0);
        self.tier.0.intake_bytes.fetch_sub(bytes, Relaxed);
    }
}

impl Intake {
    /// Creates an open intake.
    pub fn new(tier: ColdTier) -> Intake {
        Intake(Arc::new(Account { tier, state: Mutex::default() }))
    }

    /// Opens the intake. It counts from zero if the replica `is_waiting` for a checkpoint, and else not at all.
    pub fn reset(&self, is_waiting: bool) {
        self.0.update(|_| is_waiting.then_some(0));
    }

    /// Notes that the log has at least this size.
    pub fn note_log(&self, bytes: u64) {
        self.0.update(|count| count.map(|it| it.max(bytes)));
    }

    /// Opens the intake for a part of the replica's share.
    pub fn admit_more(&self) {
        let share = self.0.tier.0.intake_bytes_max.load(Relaxed) / self.0.tier.replicas();
        self.0.update(|count| count.map(|it| it.min(share - share / STEPS)));
    }

    /// Whether the engine is cut off.
    pub fn is_closed(&self) -> bool {
        lock(&self.0.state).is_closed
    }

    /// Wraps an inbox of the engine.
    pub fn inbox(&self, inbox: Arc<dyn Inbox>) -> Arc<dyn Inbox> {
        Arc::new(Guarded(self.clone(), inbox))
    }

    /// Wraps the engine's transport. A leader that only stopped hearing would keep its followers from electing another.
    pub fn transport(&self, transport: Arc<dyn Transport>) -> Arc<dyn Transport> {
        Arc::new(Guarded(self.clone(), transport))
    }
}

struct Guarded<T: ?Sized>(Intake, Arc<T>);

impl Inbox for Guarded<dyn Inbox> {
    fn deliver(&self, from: Name, body: &[u8]) -> Result<(), DecodeError> {
        let Guarded(intake, inbox) = self;
        if intake.is_closed() {
            return Ok(());
        }
        if let Some(bytes) = body.len().checked_sub(HEADER_BYTES) {
            intake.0.update(|count| count.map(|it| it + bytes as u64));
        }
        inbox.deliver(from, body)
    }
}

impl Transport for Guarded<dyn Transport> {
    fn send(&self, envelope: Envelope) {
        if !self.0.is_closed() {
            self.1.send(envelope);
        }
    }
}
