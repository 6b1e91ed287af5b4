//! Randomness from a seed.

use std::time::Duration;

use rand::{Rng as _, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

/// Random numbers from a seed: the only source of randomness of an actor.
pub struct Rng(ChaCha8Rng);

impl Rng {
    /// Creates a generator. Each seed yields its own stream.
    pub fn new(seed: u64) -> Self {
        Rng(ChaCha8Rng::seed_from_u64(seed))
    }

    /// Returns a random `u64`.
    pub fn number(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number below `bound`, which must be positive.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.random_range(0..bound)
    }

    /// Returns true with probability `permille / 1000`.
    pub fn permille(&mut self, permille: u64) -> bool {
        self.below(1000) < permille
    }

    /// Returns a duration within the inclusive bounds, in whole microseconds.
    pub fn within(&mut self, at_least: Duration, at_most: Duration) -> Duration {
        let (low, high) = (at_least.as_micros() as u64, at_most.as_micros() as u64);
        Duration::from_micros(self.0.random_range(low..=high.max(low)))
    }
}
