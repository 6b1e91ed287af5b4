//! Watches a replica from its engine's thread, and tells a busy replica from a hung one.
//!
//! The engine of a busy replica goes on, and the node reports the delay so that no deadline counts it. The engine of a hung
//! one is cut off from its peers. They take that for a partition, so they elect another leader, and its log stops growing.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use quorate_protocol::Name;
use quorate_runtime::{
    ActorView, DecodeError, Envelope, Inbox, Node, Stats, Transport,
    internal::{BusyNodes, busy_nodes},
};
use tokio::time::sleep;

use crate::{group::config::Engine, host::consensus::ConsensusThread};

/// Two looks fit into the time that a report covers.
const LOOK_EVERY: Duration = BusyNodes::REPORTED_AFTER.checked_div(2).expect("2 is not 0");
/// A replica that has handled no message for this long counts as hung.
const HUNG_AFTER: Duration = Duration::from_secs(10);

/// The state of a replica, as its mailbox shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Responsive,
    /// It lets messages wait.
    Busy,
    /// It is busy, and its engine is too far ahead.
    Behind,
    Hung,
}

/// The counters at one look.
#[derive(Clone, Copy, Default)]
struct Sample {
    at: Duration,
    enqueued: u64,
    handled: u64,
    /// The age of the replica's present step.
    step: Duration,
    /// The bytes that the engine has received.
    received: u64,
}

/// Judges a replica by successive samples.
#[derive(Default)]
struct Judge {
    /// The samples whose messages are not all handled, oldest first.
    unhandled: VecDeque<Sample>,
    /// The last sample at which the replica was idle or had advanced.
    advanced: Sample,
}

impl Judge {
    fn look(&mut self, now: Sample, backlog_bytes_max: u64) -> Verdict {
        if now.handled > self.advanced.handled || now.handled == now.enqueued {
            self.advanced = now;
        }
        if self.unhandled.back().is_none_or(|last| last.enqueued < now.enqueued) {
            self.unhandled.push_back(now);
        }
        while self.unhandled.front().is_some_and(|first| first.enqueued <= now.handled) {
            self.unhandled.pop_front();
        }
        let oldest = self.unhandled.front().unwrap_or(&now);
        if now.step.max(now.at - self.advanced.at) >= HUNG_AFTER {
            Verdict::Hung
        } else if now.step.max(now.at - oldest.at) < BusyNodes::REPORTED_AFTER {
            Verdict::Responsive
        } else if now.received - oldest.received > backlog_bytes_max {
            Verdict::Behind
        } else {
            Verdict::Busy
        }
    }
}

/// Lies between an engine and its peers. The engine, the links and the watchdog use it on one thread.
#[derive(Default)]
struct Switch {
    is_off: AtomicBool,
    received: AtomicU64,
}

struct Switched<T: ?Sized>(Arc<Switch>, Arc<T>);

impl Inbox for Switched<dyn Inbox> {
    fn deliver(&self, from: Name, body: &[u8]) -> Result<(), DecodeError> {
        if self.0.is_off.load(Relaxed) {
            return Ok(());
        }
        self.0.received.fetch_add(body.len() as u64, Relaxed);
        self.1.deliver(from, body)
    }
}

impl Transport for Switched<dyn Transport> {
    fn send(&self, envelope: Envelope) {
        if !self.0.is_off.load(Relaxed) {
            self.1.send(envelope);
        }
    }
}

/// Runs `start` on the thread of consensus, and has the engine that it starts watch `replica`.
pub(super) fn start_engine(
    thread: &ConsensusThread,
    (node, replica): (Node, Arc<Stats>),
    transport: Arc<dyn Transport>,
    start: impl FnOnce(&Arc<dyn Transport>) -> Engine + Send + 'static,
) -> Engine {
    let settings = thread.clone();
    thread.run(move || {
        let switch = Arc::<Switch>::default();
        let mut engine = start(&(Arc::new(Switched(switch.clone(), transport)) as _));
        for inbox in engine.inboxes.values_mut() {
            *inbox = Arc::new(Switched(switch.clone(), inbox.clone()));
        }
        engine.aborts.push(actix_rt::spawn(watch(node, replica, switch, settings)).abort_handle());
        engine
    })
}

async fn watch(node: Node, replica: Arc<Stats>, switch: Arc<Switch>, thread: ConsensusThread) {
    let (mut judge, name) = (Judge::default(), replica.name());
    judge.advanced.at = node.uptime();
    loop {
        sleep(LOOK_EVERY).await;
        let ActorView { enqueued, handled, busy, .. } = replica.actor();
        let step = Duration::from_nanos(busy.map_or(0, |step| step.age_ns));
        let (at, received) = (node.uptime(), switch.received.load(Relaxed));
        let sample = Sample { at, enqueued, handled, step, received };
        let verdict = judge.look(sample, thread.backlog_bytes_max);
        if matches!(verdict, Verdict::Busy | Verdict::Behind) {
            busy_nodes(&node).note(node.id(), at);
            thread.report_busy.send(name, ());
        }
        let was_off = switch.is_off.load(Relaxed);
        // It stays off until the replica has caught up, so that its peers see no flapping.
        let is_off = verdict != Verdict::Responsive && (was_off || verdict != Verdict::Busy);
        switch.is_off.store(is_off, Relaxed);
        if is_off && !was_off {
            tracing::warn!(group = %name.group, "the replica hangs or is far behind: its group goes on without it");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Verdict::*, *};

    /// Judges samples of a time in milliseconds, the enqueued and handled messages, and the received bytes.
    fn verdicts<const N: usize>(samples: [[u64; 4]; N]) -> [Verdict; N] {
        let mut judge = Judge::default();
        samples.map(|[ms, enqueued, handled, received]| {
            let at = Duration::from_millis(ms);
            judge.look(Sample { at, enqueued, handled, received, step: Duration::ZERO }, 1000)
        })
    }

    #[test]
    fn replica_that_handles_nothing_is_busy_and_then_hung() {
        let samples = [
            [20_000, 1, 1, 0],
            [20_100, 2, 1, 0],
            [20_300, 2, 1, 0],
            [30_000, 2, 1, 0],
            [30_100, 2, 2, 0],
        ];
        assert_eq!(verdicts(samples), [Responsive, Responsive, Busy, Hung, Responsive]);
    }

    #[test]
    fn replica_with_a_long_queue_never_hangs_but_may_fall_behind() {
        let samples =
            [[0, 90, 1, 0], [9000, 95, 2, 500], [18_000, 99, 3, 1001], [18_100, 99, 90, 1001]];
        assert_eq!(verdicts(samples), [Responsive, Busy, Behind, Busy]);
    }

    #[test]
    fn replica_that_keeps_up_with_a_stream_is_responsive() {
        let samples =
            [[0, 10, 5, 0], [100, 20, 15, 5000], [200, 30, 25, 9000], [300, 40, 35, 20_000]];
        assert_eq!(verdicts(samples), [Responsive; 4]);
    }
}
