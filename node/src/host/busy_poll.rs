//! Keeps the main thread and the thread of consensus awake while a lone client sends one request after another.
//!
//! Each of its requests passes between them twice, and waking an idle core takes longer than the work. Several clients share
//! their wake-ups, so polling would only cost them CPU.

use std::{
    cell::Cell,
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use quorate_gateway::ConnectionId;
use tokio::{
    runtime::{Builder, Runtime},
    time::Instant,
};

/// The threads poll for this long after a request that came this soon after the last one.
const POLL: Duration = Duration::from_micros(500);
/// A thread that has polled must wait for another's whole time slice, while one that has slept goes first. So after losing its
/// core, it does not poll for this many times as long.
const PAUSE_FACTOR: u32 = 100;
/// The whole process may have been stopped.
const PAUSE_MAX: Duration = Duration::from_secs(10);

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
static POLLS_UNTIL_US: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static LAST_INPUT: Cell<Option<Input>> = const { Cell::new(None) };
    static PAUSED_UNTIL: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

#[derive(Clone, Copy)]
struct Input {
    client: ConnectionId,
    at: Duration,
}

impl Input {
    /// Returns the time until which the threads poll after this input.
    fn polls_until(self, last: Option<Input>) -> Duration {
        let is_lone = last.is_some_and(|it| it.client == self.client && self.at < it.at + POLL);
        if is_lone { self.at + POLL } else { Duration::ZERO }
    }
}

/// Returns the pause of a thread that got its core back after this time.
fn pause(lost: Duration) -> Duration {
    // The node's own threads, or a client on the same machine, give it back sooner.
    if lost < 2 * POLL { Duration::ZERO } else { PAUSE_MAX.min(lost * PAUSE_FACTOR) }
}

/// Notes that a client has sent something.
pub(crate) fn on_input(client: ConnectionId) {
    let input = Input { client, at: EPOCH.elapsed() };
    let until = input.polls_until(LAST_INPUT.replace(Some(input)));
    POLLS_UNTIL_US.store(until.as_micros() as u64, Relaxed);
}

/// Returns the runtime for a thread that polls.
pub(crate) fn runtime() -> Runtime {
    let runtime = Builder::new_current_thread().enable_all().on_thread_park(on_idle).build();
    runtime.expect("the process has descriptors left for an event loop")
}

fn on_idle() {
    let (now, until) = (EPOCH.elapsed(), Duration::from_micros(POLLS_UNTIL_US.load(Relaxed)));
    if (PAUSED_UNTIL.get()..until).contains(&now) {
        thread::yield_now();
        PAUSED_UNTIL.set(now + pause(EPOCH.elapsed() - now));
        // With a task to run, the runtime looks at its sockets without waiting.
        tokio::spawn(async {});
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_poll_only_for_quick_requests_of_one_client() {
        let input =
            |client, us| Input { client: ConnectionId(client), at: Duration::from_micros(us) };
        let lasts = [Some(input(1, 900)), Some(input(2, 900)), Some(input(1, 100)), None];
        let untils = lasts.map(|last| input(1, 1000).polls_until(last).as_micros());
        assert_eq!(untils, [1500, 0, 0, 0]);
    }

    #[test]
    fn idle_thread_stays_awake_only_between_its_pause_and_the_end_of_the_polling() {
        let stays_awake = |(paused_until, until_us)| {
            let runtime = runtime();
            let _entered = runtime.enter();
            PAUSED_UNTIL.set(paused_until);
            POLLS_UNTIL_US.store(until_us, Relaxed);
            on_idle();
            runtime.metrics().num_alive_tasks() > 0
        };
        let cases = [(Duration::ZERO, u64::MAX), (Duration::MAX, u64::MAX), (Duration::ZERO, 0)];
        assert_eq!(cases.map(stays_awake), [true, false, false]);
    }

    #[test]
    fn thread_that_loses_its_core_pauses_in_proportion() {
        let pauses = [0, 3, 60_000].map(|ms| pause(Duration::from_millis(ms)).as_millis());
        assert_eq!(pauses, [0, 300, 10_000]);
    }
}
