//! The order of a stream's operations within each group (CLERK-7 and CLERK-9).
//!
//! A write names one predecessor, so a stream's writes on one group form a chain. A write stays in its chain when its shard
//! moves, because an attempt of a later write may rely on it. An operation that cannot run before another one has ended is
//! parked: the clerk sends it again when its stream advances.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::GroupId;
use quorate_rsm::REPLIES_MAX;
use quorate_shardmaster::ShardId;

use crate::messages::Stream;

/// The number of a shard's writes after which its horizon advances. Twice as many replies still fit in a session.
const HORIZON_STEP: usize = REPLIES_MAX * 3 / 8;

/// The place of an operation in its stream.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Place {
    /// In no chain. A write still follows the earlier writes of its shard.
    Unchained,
    /// A write in this group's chain.
    Write(GroupId),
    /// A read, and the stream's read before it on that group.
    Read(GroupId, Option<u64>),
}

/// The operation that must take effect first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Predecessor {
    None,
    One(u64),
    /// No request can name it. Either it is two writes that are not ordered with each other, or it
    /// lies behind the shard's [`Horizon`].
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

/// The operations of a stream that have completed since its parked operations were last checked.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Advance {
    pub(crate) ended: usize,
    /// Whether a server has answered one of them.
    pub(crate) is_served: bool,
}

/// The chains and the parked operations of all streams.
#[derive(Debug, Default)]
pub(crate) struct Order {
    writes: BTreeSet<(Stream, GroupId, u64)>,
    last_reads: BTreeMap<(Stream, GroupId), u64>,
    parked: BTreeSet<(Stream, u64)>,
    advances: BTreeMap<Stream, Advance>,
    horizons: BTreeMap<ShardId, Horizon>,
}

impl Order {
    /// Appends an operation. `group` is `None` if it has no place in any chain.
    pub(crate) fn open(
        &mut self,
        (stream, serial): (Stream, u64),
        group: Option<GroupId>,
        is_read: bool,
    ) -> Place {
        match group {
            None => Place::Unchained,
            Some(group) if is_read => {
                Place::Read(group, self.last_reads.insert((stream, group), serial))
            }
            Some(group) => {
                self.writes.insert((stream, group, serial));
                Place::Write(group)
            }
        }
    }

    /// Counts a new write on a shard.
    pub(crate) fn on_write(&mut self, shard: ShardId, serial: u64) {
        let horizon = self.horizons.entry(shard).or_default();
        horizon.writes += 1;
        if horizon.writes == HORIZON_STEP {
            *horizon = Horizon { serial: horizon.next, next: serial, writes: 0 };
        }
    }

    /// Takes an operation out of its chain.
    pub(crate) fn close(&mut self, (stream, serial): (Stream, u64), place: Place) {
        match place {
            Place::Write(group) => _ = self.writes.remove(&(stream, group, serial)),
            Place::Read(group, _) if self.last_reads.get(&(stream, group)) == Some(&serial) => {
                self.last_reads.remove(&(stream, group));
            }
            Place::Read(..) | Place::Unchained => {}
        }
    }

    /// The predecessor of a write on `shard`. `in_shard` is the stream's previous open write there.
    pub(crate) fn before_write(
        &self,
        (stream, serial): (Stream, u64),
        (place, shard): (Place, ShardId),
        in_shard: Option<u64>,
    ) -> Predecessor {
        let Place::Write(group) = place else {
            return in_shard.map_or(Predecessor::None, Predecessor::One);
        };
        let in_chain = self.writes.range((stream, group, 0)..(stream, group, serial)).next_back();
        let is_too_old =
            |one| self.horizons.get(&shard).is_some_and(|horizon| one < horizon.serial);
        match (in_shard, in_chain.map(|(.., serial)| *serial)) {
            (Some(other), Some(_)) if !self.writes.contains(&(stream, group, other)) => {
                Predecessor::Unnamed
            }
            (_, Some(one)) if in_shard != Some(one) && is_too_old(one) => Predecessor::Unnamed,
            (_, Some(one)) | (Some(one), None) => Predecessor::One(one),
            (None, None) => Predecessor::None,
        }
    }

    /// The serials in all chains of a stream.
    pub(crate) fn chained(&self, stream: Stream) -> impl Iterator<Item = u64> {
        let from = self.writes.range((stream, GroupId(0), 0)..);
        from.take_while(move |(other, ..)| *other == stream).map(|(.., serial)| *serial)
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
    pub(crate) fn on_ended(&mut self, stream: Stream, is_served: bool) {
        if self.parked(stream).next().is_some() {
            let advance = self.advances.entry(stream).or_default();
            advance.ended += 1;
            advance.is_served |= is_served;
        }
    }

    /// Whether a stream with parked operations has advanced.
    pub(crate) fn has_advances(&self) -> bool {
        !self.advances.is_empty()
    }

    pub(crate) fn take_advances(&mut self) -> BTreeMap<Stream, Advance> {
        std::mem::take(&mut self.advances)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_waits_for_a_predecessor_that_a_full_session_would_take_for_finished() {
        let (mut order, busy, quiet) = (Order::default(), ShardId(0), ShardId(1));
        let place = order.open((7, 1), Some(GroupId(1)), false);
        let predecessor =
            |order: &Order, shard| order.before_write((7, u64::MAX), (place, shard), None);
        let mut serials = 2..;
        serials.by_ref().take(HORIZON_STEP).for_each(|serial| order.on_write(busy, serial));
        assert_eq!(predecessor(&order, busy), Predecessor::One(1));
        serials.take(REPLIES_MAX - HORIZON_STEP).for_each(|serial| order.on_write(busy, serial));
        assert_eq!(predecessor(&order, busy), Predecessor::Unnamed);
        assert_eq!(predecessor(&order, quiet), Predecessor::One(1));
    }
}
