//! The writes in flight that wait for their predecessors (CLERK-7).
//!
//! A write that cannot run before another one has ended is parked: the clerk sends it when its stream advances.

use std::collections::{BTreeMap, BTreeSet};

use quorate_shardmaster::ShardId;

use crate::{limits::HORIZON_STEP, messages::Stream};

/// The operation that must take effect first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Predecessor {
    None,
    One(u64),
    /// The server could not check it: it is in another group, or behind the shard's [`Horizon`].
    Unnamed,
}

/// The oldest serial that a shard's writes may name as their predecessor. A session with too many
/// replies drops the oldest, and then takes all lower serials for finished, even those of other shards.
#[derive(Debug, Default)]
struct Horizon {
    serial: u64,
    /// The next horizon, and the number of writes since it.
    next: u64,
    writes: usize,
}

/// The parked operations of all streams.
#[derive(Debug, Default)]
pub(crate) struct Order {
    parked: BTreeSet<(Stream, u64)>,
    /// How many operations of each stream have ended since its parked ones were last checked.
    advances: BTreeMap<Stream, usize>,
    horizons: BTreeMap<ShardId, Horizon>,
}

impl Order {
    /// Counts a new write on a shard.
    pub(crate) fn on_write(&mut self, shard: ShardId, serial: u64) {
        let horizon = self.horizons.entry(shard).or_default();
        horizon.writes += 1;
        if horizon.writes == HORIZON_STEP {
            *horizon = Horizon { serial: horizon.next, next: serial, writes: 0 };
        }
    }

    /// Whether a write on `shard` may name a write of another shard as its predecessor.
    pub(crate) fn may_name(&self, shard: ShardId, serial: u64) -> bool {
        self.horizons.get(&shard).is_none_or(|horizon| serial >= horizon.serial)
    }

    pub(crate) fn park(&mut self, operation: (Stream, u64)) {
        self.parked.insert(operation);
    }

    pub(crate) fn unpark(&mut self, operation: (Stream, u64)) {
        self.parked.remove(&operation);
    }

    pub(crate) fn is_parked(&self, operation: (Stream, u64)) -> bool {
        self.parked.contains(&operation)
    }

    /// The parked serials of a stream, in order.
    pub(crate) fn parked(&self, stream: Stream) -> impl Iterator<Item = u64> {
        self.parked.range((stream, 0)..=(stream, u64::MAX)).map(|(_, serial)| *serial)
    }

    /// Notes that an operation of a stream has ended.
    pub(crate) fn on_ended(&mut self, stream: Stream) {
        if self.parked(stream).next().is_some() {
            *self.advances.entry(stream).or_default() += 1;
        }
    }

    /// Whether a stream with parked operations has advanced.
    pub(crate) fn has_advances(&self) -> bool {
        !self.advances.is_empty()
    }

    pub(crate) fn take_advances(&mut self) -> BTreeMap<Stream, usize> {
        std::mem::take(&mut self.advances)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_waits_for_a_predecessor_that_a_full_session_would_take_for_finished() {
        let (mut order, busy, quiet) = (Order::default(), ShardId(0), ShardId(1));
        let mut serials = 2..;
        serials.by_ref().take(HORIZON_STEP).for_each(|serial| order.on_write(busy, serial));
        assert!(order.may_name(busy, 1));
        serials
            .take(quorate_rsm::REPLIES_MAX - HORIZON_STEP)
            .for_each(|serial| order.on_write(busy, serial));
        assert!(!order.may_name(busy, 1));
        assert!(order.may_name(quiet, 1));
    }
}
