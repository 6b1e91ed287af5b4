//! The rate of a node's operations on each hash slot.

use std::time::Duration;

use quorate_shardmaster::ShardId;

use crate::messages::Size;

/// The approximate averaging window of the rates. It keeps a short burst from moving shards.
const MEMORY: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, Default)]
pub(crate) struct Load {
    counters: Vec<u32>,
    counted_at: Duration,
    /// Operations per second.
    rates: Vec<f32>,
}

impl Load {
    /// Takes the clerk's counters.
    pub(crate) fn note(&mut self, counters: Vec<u32>, now: Duration) {
        let seconds = (now - self.counted_at).as_secs_f32();
        self.rates.resize(counters.len(), 0.0);
        let kept = 1.0 / (1.0 + seconds / MEMORY.as_secs_f32());
        for ((rate, new), old) in self.rates.iter_mut().zip(&counters).zip(&self.counters) {
            // A restarted clerk counts from zero again.
            let count = i32::try_from(new.wrapping_sub(*old)).unwrap_or(0);
            *rate = kept * (*rate + count as f32 / MEMORY.as_secs_f32());
        }
        (self.counters, self.counted_at) = (counters, now);
    }

    pub(crate) fn forget(&mut self) {
        self.rates.fill(0.0);
    }

    /// Operations per second, by shard.
    pub(crate) fn by_shard(&self, shards: u16) -> Vec<Size> {
        let size = |shard| {
            let slots = ShardId(shard).slots(shards);
            let rates = slots.filter_map(|slot| self.rates.get(usize::from(slot)));
            let (sum, most) = rates.fold((0.0, 0.0), |(sum, most), one| (sum + one, one.max(most)));
            Size { total: sum.round() as u64, heaviest: most.round() as u64 }
        };
        (0..shards).map(size).collect()
    }
}
