//! How long a clerk waits for an answer before it asks the next server.

use std::time::Duration;

/// The maximum number of times that the timeout doubles.
const DOUBLED_MAX: u32 = 3;

/// A retry at a slow server writes the operation twice and gains nothing. So the retry time doubles
/// when an answer arrives after its retry was sent. It stays below the deadline, so that a second
/// server is always tried.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetryTime {
    shortest: Duration,
    longest: Duration,
    doubled: u32,
}

impl RetryTime {
    pub(crate) fn new(shortest: Duration, deadline: Option<Duration>) -> Self {
        let longest = deadline.map_or(Duration::MAX, |deadline| deadline / 2).max(shortest);
        RetryTime { shortest, longest, doubled: 0 }
    }

    pub(crate) fn get(self) -> Duration {
        (self.shortest * (1 << self.doubled)).min(self.longest)
    }

    /// Records the latency of an answer. `given_up` means that a retry was already sent.
    pub(crate) fn on_answer(&mut self, took: Duration, given_up: bool) {
        if given_up {
            self.doubled = (self.doubled + 1).min(DOUBLED_MAX);
        } else if took < self.get() / 4 {
            self.doubled = self.doubled.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_timeout_doubles_after_late_replies_and_halves_after_fast_ones() {
        let ms = Duration::from_millis;
        let mut retry = RetryTime::new(ms(500), None);
        for expected in [1000, 2000, 4000, 4000] {
            retry.on_answer(ms(900), true);
            assert_eq!(retry.get(), ms(expected));
        }
        retry.on_answer(ms(1000), false);
        assert_eq!(retry.get(), ms(4000), "half as long would be too short");
        for expected in [2000, 1000, 500, 500] {
            retry.on_answer(ms(2), false);
            assert_eq!(retry.get(), ms(expected));
        }
    }

    #[test]
    fn retry_timeout_leaves_time_for_a_second_server_before_the_deadline() {
        let ms = Duration::from_millis;
        let mut retry = RetryTime::new(ms(500), Some(ms(1800)));
        (0..5).for_each(|_| retry.on_answer(ms(1700), true));
        assert_eq!(retry.get(), ms(900));
        assert_eq!(RetryTime::new(ms(500), Some(ms(600))).get(), ms(500), "as it was told");
    }
}
