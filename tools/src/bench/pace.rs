//! Paces a client. It sends as soon as it has its replies or, with `--rate`, on a fixed schedule.

use std::time::{Duration, Instant};

use super::plan::Load;
use crate::clock;

/// The send schedule of one client.
#[derive(Clone, Debug)]
pub(crate) struct Pace {
    /// The interval between batches; `None` without a rate.
    every: Option<Duration>,
    next: Instant,
}

impl Pace {
    /// Creates the schedule for `client`, which sends `pipeline` operations per batch. The clients'
    /// schedules are staggered.
    pub(crate) fn new(load: &Load, client: u64, pipeline: u16) -> Pace {
        let every = load.rate.map(|rate| {
            let batch = f64::from(load.clients) * f64::from(pipeline);
            Duration::from_secs_f64(batch / f64::from(rate))
        });
        let turn = client as f64 / f64::from(load.clients);
        Pace { every, next: clock::now() + every.unwrap_or_default().mul_f64(turn) }
    }

    /// Waits until the next batch is due, and returns the instant to measure its latency from. A
    /// late batch is measured from its scheduled time, as an independent client would see it.
    pub(crate) async fn next(&mut self) -> Instant {
        let now = clock::now();
        let Some(every) = self.every else { return now };
        let due = self.next;
        self.next += every;
        if due <= now {
            return due;
        }
        tokio::time::sleep_until(due.into()).await;
        clock::now()
    }
}

#[cfg(test)]
mod tests {
    use super::{super::plan::tests::load, *};

    fn pace(line: &str) -> Pace {
        Pace::new(&load(line).unwrap(), 0, 2)
    }

    #[tokio::test]
    async fn late_request_is_timed_from_its_scheduled_start() {
        let mut pace = pace("bench --clients 4 --rate 8000");
        assert_eq!(pace.every, Some(Duration::from_millis(1)));
        pace.next -= Duration::from_secs(1);
        let first = pace.next().await;
        assert_eq!(pace.next().await - first, Duration::from_millis(1));
        pace.next += Duration::from_millis(1005);
        let due = pace.next;
        assert!(pace.next().await >= due, "nobody asks before its time");
    }

    #[tokio::test]
    async fn requests_are_not_paced_without_a_rate() {
        let mut pace = pace("bench --clients 4");
        let before = clock::now();
        assert!(pace.next().await >= before && pace.next().await <= clock::now());
    }
}
