//! Drives a core like `runtime::Driver`, but without an actor.
//!
//! A step's messages are sent once its records and all earlier ones are durable. The sync is a
//! separate event here, so a crash can precede it.

use std::{
    collections::BTreeSet,
    fmt::{self, Debug},
};

use quorate_protocol::{Core, Out, TimerRequest};

/// A core that can be explored. It can be cloned, and its `Debug` output identifies its state.
pub trait Explored:
    Core<Timer: Debug, Record: Clone + Debug, Outbound: Clone + Debug> + Clone + Debug
{
    /// Summarizes the effect of these records on recovery, even if more records follow.
    fn memory(records: &[Self::Record]) -> String;
}

/// A core, its disk, and the messages that wait for a sync.
pub struct DrivenCore<C: Core> {
    /// The core.
    pub core: C,
    /// The records that survive a crash.
    durable: Vec<C::Record>,
    /// The number of records at the end of `durable` that are written but not synced. A power loss
    /// may drop them.
    written: usize,
    /// The records that a crash may lose.
    unsynced: Vec<C::Record>,
    /// The messages to send once all records are durable.
    parked: Vec<C::Outbound>,
    timers: BTreeSet<C::Timer>,
    /// Whether the core has asked for `on_drained`.
    drain: bool,
    /// Alarms that the core has raised. A correct peer causes none.
    pub alarms: Vec<String>,
}

impl<C: Explored> DrivenCore<C> {
    /// A core that has recovered from the records of its disk.
    pub fn new(core: C, durable: Vec<C::Record>) -> Self {
        core.invariants();
        DrivenCore {
            core,
            durable,
            written: 0,
            unsynced: vec![],
            parked: vec![],
            timers: BTreeSet::new(),
            drain: false,
            alarms: vec![],
        }
    }

    /// Runs one step of the core. Returns the messages that may be sent immediately.
    pub fn step(&mut self, step: impl FnOnce(&mut C, &mut Out<C>)) -> Vec<C::Outbound> {
        let mut out = Out { is_syncing: !self.unsynced.is_empty(), ..Out::default() };
        step(&mut self.core, &mut out);
        self.core.invariants();
        // Destructure every field, so that no effect of a step is missed.
        let Out { records, sends, sends_at_once: mut outgoing, timers, alarms, drain, .. } = out;
        for (timer, request) in timers {
            match request {
                TimerRequest::Within { .. } => self.timers.insert(timer),
                TimerRequest::Cancel => self.timers.remove(&timer),
            };
        }
        self.alarms.extend(alarms);
        self.drain |= drain;
        self.unsynced.extend(records);
        if self.unsynced.is_empty() {
            outgoing.extend(sends);
            return outgoing;
        }
        // Skip messages that are already queued. The network duplicates them anyway.
        for send in sends {
            let shown = format!("{send:?}");
            if self.parked.iter().all(|parked| format!("{parked:?}") != shown) {
                self.parked.push(send);
            }
        }
        outgoing
    }

    /// Whether `on_drained` is due.
    pub fn drain(&self) -> bool {
        self.drain
    }

    /// Tells the core that its mailbox is empty.
    pub fn drained(&mut self) -> Vec<C::Outbound> {
        self.drain = false;
        self.step(|core, out| core.on_drained(out))
    }

    /// The timers that may fire.
    pub fn timers(&self) -> impl Iterator<Item = &C::Timer> {
        self.timers.iter()
    }

    /// Fires a timer.
    pub fn fire(&mut self, timer: C::Timer) -> Vec<C::Outbound> {
        self.timers.remove(&timer);
        self.step(|core, out| core.on_timer(timer, out))
    }

    /// The records that are not yet durable.
    pub fn waits_for(&self) -> impl Iterator<Item = &C::Record> {
        self.unsynced.iter()
    }

    /// How many records are not durable.
    pub fn unsynced(&self) -> usize {
        self.unsynced.len()
    }

    /// Makes all records durable. Returns them and the messages that waited for them.
    pub fn sync(&mut self) -> (Vec<C::Record>, Vec<C::Outbound>) {
        self.written = 0;
        self.write_down()
    }

    fn write_down(&mut self) -> (Vec<C::Record>, Vec<C::Outbound>) {
        let records = std::mem::take(&mut self.unsynced);
        self.durable.extend(records.iter().cloned());
        (records, std::mem::take(&mut self.parked))
    }

    /// Writes all records without a sync, but treats them as durable.
    pub fn write(&mut self) -> (Vec<C::Record>, Vec<C::Outbound>) {
        self.written += self.unsynced.len();
        self.write_down()
    }

    /// The number of records that a power loss may drop.
    pub fn written(&self) -> usize {
        self.written
    }

    /// Simulates a power loss that keeps the first `survive` of the written but unsynced records.
    pub fn lose_power(mut self, survive: usize) -> Vec<C::Record> {
        self.durable.truncate(self.durable.len() - self.written + survive);
        self.durable
    }

    /// Clears the disk, whose contents do not matter in a model without crashes.
    pub fn forget_disk(&mut self) {
        self.durable.clear();
    }

    /// A planted driver bug: releases the queued messages before their records are durable.
    pub fn speak_early(&mut self) -> Vec<C::Outbound> {
        std::mem::take(&mut self.parked)
    }

    /// Simulates a crash that keeps the first `survive` unsynced records. Returns all records on
    /// disk, and the new ones among them.
    pub fn crash(mut self, survive: usize) -> (Vec<C::Record>, Vec<C::Record>) {
        self.unsynced.truncate(survive);
        self.durable.extend(self.unsynced.iter().cloned());
        (self.durable, self.unsynced)
    }
}

impl<C: Core<Timer: Clone, Record: Clone, Outbound: Clone> + Clone> Clone for DrivenCore<C> {
    fn clone(&self) -> Self {
        DrivenCore {
            core: self.core.clone(),
            durable: self.durable.clone(),
            written: self.written,
            unsynced: self.unsynced.clone(),
            parked: self.parked.clone(),
            timers: self.timers.clone(),
            drain: self.drain,
            alarms: self.alarms.clone(),
        }
    }
}

/// Equal output implies equal behaviour. The records on disk grow without bound, so only their
/// summary is shown.
impl<C: Explored> Debug for DrivenCore<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Seat");
        shown.field("core", &self.core).field("timers", &self.timers);
        if !self.durable.is_empty() {
            shown.field("disk", &format_args!("{}", C::memory(&self.durable)));
        }
        shown.field("written", &self.written);
        shown.field("unsynced", &self.unsynced).field("parked", &self.parked);
        shown.field("alarms", &self.alarms).finish()
    }
}
