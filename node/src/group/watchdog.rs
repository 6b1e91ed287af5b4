//! Watches a replica from its engine's thread, and tells a busy replica from a hung one.
//!
//! The engine of a busy replica goes on, and the node reports the delay so that no deadline counts it. The [`Intake`] cuts off the
//! engine of a hung one.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use quorate_persistence::Intake;
use quorate_protocol::{Name, Role};
use quorate_runtime::{ActorView, BusyNodes, Node, Sender, Stats};
use tokio::time::sleep;

/// Two looks fit into the time that a report covers.
const LOOK_EVERY: Duration = BusyNodes::REPORTED_AFTER.checked_div(2).expect("2 is not 0");
/// A replica that has ended no step and no command for this long counts as hung.
const HUNG_AFTER: Duration = Duration::from_secs(10);

/// The counters at one look.
#[derive(Clone, Copy, Default)]
struct Sample {
    at: Duration,
    enqueued: u64,
    handled: u64,
    executed: u64,
    /// The age of the replica's present step.
    step: Duration,
    /// The bytes that the engine has received.
    received: u64,
}

/// Judges a replica by successive samples.
struct Judge {
    /// The samples whose messages are not all handled, oldest first.
    unhandled: VecDeque<Sample>,
    /// The last sample at which the replica was idle or had advanced.
    advanced: Sample,
}

impl Judge {
    fn new(at: Duration) -> Judge {
        Judge { unhandled: [].into(), advanced: Sample { at, ..Sample::default() } }
    }

    /// Returns the bytes by which the replica lags if it is busy, and whether it hangs.
    fn look(&mut self, now: Sample) -> (Option<u64>, bool) {
        let is_idle = now.handled == now.enqueued && now.step < LOOK_EVERY;
        if is_idle || now.handled > self.advanced.handled || now.executed > self.advanced.executed {
            self.advanced = now;
        }
        if self.unhandled.back().is_none_or(|last| last.enqueued < now.enqueued) {
            self.unhandled.push_back(now);
        }
        self.unhandled.retain(|it| it.enqueued > now.handled);
        let oldest = self.unhandled.front().unwrap_or(&now);
        let is_busy = now.step.max(now.at - oldest.at) >= BusyNodes::REPORTED_AFTER;
        let is_hung = now.at - self.advanced.at >= HUNG_AFTER;
        (is_busy.then(|| now.received - oldest.received), is_hung)
    }
}

/// Watches a replica for as long as it runs.
pub(super) async fn watch(
    node: Node,
    (replica, executed): (Arc<Stats>, Arc<AtomicU64>),
    intake: Intake,
) {
    let (mut judge, mut was_closed) = (Judge::new(node.uptime()), false);
    loop {
        sleep(LOOK_EVERY).await;
        let ActorView { enqueued, handled, busy, .. } = replica.actor();
        let step = Duration::from_nanos(busy.map_or(0, |step| step.age_ns));
        let (at, received, executed) = (node.uptime(), intake.received(), executed.load(Relaxed));
        let (lag, is_hung) = judge.look(Sample { at, enqueued, handled, executed, step, received });
        intake.note_lag(lag, is_hung);
        if lag.is_some() && !is_hung {
            node.busy_nodes().note(node.id(), at);
        }
        if !std::mem::replace(&mut was_closed, intake.is_closed()) && was_closed {
            tracing::warn!(group = %replica.name().group, "the replica hangs or is far behind: its group goes on without it");
        }
    }
}

/// Tells the `others` whenever this node has been busy.
pub(crate) async fn report(node: Node, others: Sender<()>) {
    loop {
        let since = node.uptime();
        sleep(LOOK_EVERY).await;
        if node.busy_nodes().was_busy(node.id(), since) {
            others.send(Name::of_node(node.id(), Role::Outside), ());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESPONSIVE: (Option<u64>, bool) = (None, false);

    /// Judges samples of a time in milliseconds, the enqueued and handled messages, and the received bytes.
    fn verdicts<const N: usize>(samples: [[u64; 4]; N]) -> [(Option<u64>, bool); N] {
        let mut judge = Judge::new(Duration::ZERO);
        samples.map(|[ms, enqueued, handled, received]| {
            let at = Duration::from_millis(ms);
            judge.look(Sample { at, enqueued, handled, received, ..Sample::default() })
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
        assert_eq!(
            verdicts(samples),
            [RESPONSIVE, RESPONSIVE, (Some(0), false), (Some(0), true), RESPONSIVE]
        );
    }

    #[test]
    fn replica_with_a_long_queue_never_hangs_but_may_fall_behind() {
        let samples =
            [[0, 90, 1, 0], [9000, 95, 2, 500], [18_000, 99, 3, 1001], [18_100, 99, 90, 1001]];
        assert_eq!(
            verdicts(samples),
            [None, Some(500), Some(1001), Some(501)].map(|lag| (lag, false))
        );
    }

    #[test]
    fn long_step_hangs_only_once_its_commands_stop_ending() {
        let mut judge = Judge::new(Duration::ZERO);
        let hangs = [(9, 1), (18, 2), (27, 2), (28, 2)].map(|(seconds, executed)| {
            let at = Duration::from_secs(seconds);
            judge.look(Sample { at, step: at, executed, ..Sample::default() }).1
        });
        assert_eq!(hangs, [false, false, false, true]);
    }

    #[test]
    fn replica_that_keeps_up_with_a_stream_is_responsive() {
        let samples =
            [[0, 10, 5, 0], [100, 20, 15, 5000], [200, 30, 25, 9000], [300, 40, 35, 20_000]];
        assert_eq!(verdicts(samples), [RESPONSIVE; 4]);
    }
}
