//! A protocol role as a pure state machine, and the effects of one step.
//!
//! A core never sends, sleeps or writes. It collects its effects in an [`Out`]. The driver
//! (`runtime::Driver`) makes the records durable before it sends the messages. The only exceptions
//! are messages that depend on no record, which a core may send [at once](Out::send_at_once).

use std::{convert::Infallible, time::Duration};

use crate::{Name, NodeId};

/// The record type of a role without persistent state.
pub type Never = Infallible;

/// A protocol role as a pure state machine: no actor, clock, disk or random number.
pub trait Core: Sized {
    /// The messages that the role receives.
    type Inbound;
    /// The messages that the role sends, with their destinations.
    type Outbound;
    /// The role's timers. Setting a running timer reschedules it.
    type Timer: Clone + Ord;
    /// The records that the role persists to survive a crash.
    type Record;

    /// Handles one message.
    fn on_message(&mut self, from: Name, message: Self::Inbound, out: &mut Out<Self>);

    /// Handles an expired timer.
    fn on_timer(&mut self, timer: Self::Timer, out: &mut Out<Self>);

    /// Whether `timer` is a timeout for a message from the machine `node`. The driver delays such a
    /// timer while a long message occupies the link.
    fn waits_for(&self, _timer: &Self::Timer, _node: NodeId) -> bool {
        false
    }

    /// Called after the messages that were already in the mailbox have been handled. A core flushes
    /// its batches here.
    fn on_drained(&mut self, _out: &mut Out<Self>) {}

    /// Panics, with the invariant's number, if one is broken. Called after every step.
    fn invariants(&self);

    /// The state in one short line, for the trace.
    fn summary(&self) -> String {
        String::new()
    }
}

/// A request to set or cancel a timer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimerRequest {
    /// Fires after a delay that the driver picks at random from this range.
    Within {
        /// The minimum delay.
        at_least: Duration,
        /// The maximum delay.
        at_most: Duration,
    },
    /// Cancels the timer.
    Cancel,
}

/// The effects of one step of a core.
pub struct Out<C: Core> {
    /// Records that must be durable before any of `sends` is sent.
    pub records: Vec<C::Record>,
    /// Messages to send once the records of this and all earlier steps are durable.
    pub sends: Vec<C::Outbound>,
    /// Messages to send immediately, without waiting for the disk.
    pub sends_at_once: Vec<C::Outbound>,
    /// Timers to set or to cancel, in order.
    pub timers: Vec<(C::Timer, TimerRequest)>,
    /// Protocol violations by peers. They are reported and have no other effect.
    pub alarms: Vec<String>,
    /// Whether the driver should call [`Core::on_drained`].
    pub drain: bool,
    /// Input to the core: the node's uptime.
    pub now: Duration,
    /// Input to the core: whether records of earlier steps are still syncing, which delays `sends`.
    pub is_syncing: bool,
}

impl<C: Core> Default for Out<C> {
    fn default() -> Self {
        Out {
            records: vec![],
            sends: vec![],
            sends_at_once: vec![],
            timers: vec![],
            alarms: vec![],
            drain: false,
            now: Duration::ZERO,
            is_syncing: false,
        }
    }
}

impl<C: Core> Out<C> {
    /// Persists `record` before this step's messages are sent.
    pub fn persist(&mut self, record: C::Record) {
        self.records.push(record);
    }

    /// Sends a message once all records so far are durable.
    pub fn send(&mut self, outbound: C::Outbound) {
        self.sends.push(outbound);
    }

    /// Sends a message immediately. The message must stay valid even if all unsynced records are
    /// lost. Examples are entries that a leader replicates while it writes them (Raft thesis,
    /// 10.2.1), and state that a majority is known to hold.
    pub fn send_at_once(&mut self, outbound: C::Outbound) {
        self.sends_at_once.push(outbound);
    }

    /// Sets `timer` to fire between `at_least` and `at_most` from now. Reschedules it if it is
    /// running.
    pub fn set_timer(&mut self, timer: C::Timer, at_least: Duration, at_most: Duration) {
        self.timers.push((timer, TimerRequest::Within { at_least, at_most }));
    }

    /// Cancels `timer`.
    pub fn cancel_timer(&mut self, timer: C::Timer) {
        self.timers.push((timer, TimerRequest::Cancel));
    }

    /// Reports a protocol violation by a peer.
    pub fn alarm(&mut self, what: String) {
        self.alarms.push(what);
    }

    /// Requests a call to [`Core::on_drained`] after the messages now in the mailbox are handled.
    pub fn want_drained(&mut self) {
        self.drain = true;
    }
}
