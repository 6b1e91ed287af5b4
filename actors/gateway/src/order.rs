//! Decides which operations of one connection may be in flight together.
//!
//! The clerk preserves the order of writes, but a read takes a different path and may overtake a
//! write, or be overtaken. Other clients can observe the reordering, even across different keys. So
//! either reads and writes wait for each other, or the reads go through the log too.
//!
//! In a sharded store, the clerk orders the writes on one group, and those whose first keys share a
//! shard. A write on several shards may span groups, so it runs alone in these shards.

use quorate_kvserver::Op;
use quorate_protocol::planted_bugs::{Bug, is_planted};
use quorate_shardmaster::{Command, ShardId};

use crate::Manage;

/// The properties of an operation that decide which others it must wait for.
#[derive(Debug)]
pub(crate) struct Footprint {
    /// False for administrative calls, which never conflict.
    is_on_store: bool,
    is_read: bool,
    shards: Shards,
}

/// The shards that a set of writes touches, as bit masks. A shard's bit is its number modulo 64.
#[derive(Clone, Copy, Debug, Default)]
struct Shards {
    /// The shards of single-shard writes.
    single: u64,
    /// The shards of multi-shard writes.
    spanning: u64,
}

impl Shards {
    fn of(write: &Op, count: u16) -> Shards {
        let (mut bits, mut first, mut spans) = (0, None, false);
        for slot in write.hash_slots() {
            let shard = ShardId::of_slot(slot.number(), count);
            bits |= 1 << (shard.0 % 64);
            spans |= *first.get_or_insert(shard) != shard;
        }
        if write.key().is_none() && write.is_about_many() {
            Shards { single: 0, spanning: u64::MAX }
        } else if spans || count == 0 && write.keys().nth(1).is_some() {
            Shards { single: 0, spanning: bits }
        } else {
            Shards { single: bits, spanning: 0 }
        }
    }

    fn conflicts(self, other: Shards) -> bool {
        self.spanning & (other.single | other.spanning) != 0 || self.single & other.spanning != 0
    }
}

impl Footprint {
    /// `shards` is the number of shards in a sharded store.
    pub(crate) fn of(op: &Op, shards: Option<u16>) -> Footprint {
        let is_read = op.is_read();
        let shards = shards.filter(|_| !is_read).map(|count| Shards::of(op, count));
        Footprint { is_on_store: true, is_read, shards: shards.unwrap_or_default() }
    }

    /// The footprint of a shardmaster call, which never conflicts.
    pub(crate) fn of_call(call: &Command) -> Footprint {
        Footprint::without_keys(matches!(call, Command::Query { .. }))
    }

    /// The footprint of a gateway call, which never conflicts.
    pub(crate) fn of_gateway() -> Footprint {
        Footprint::without_keys(true)
    }

    /// The footprint of a membership request, which never conflicts.
    pub(crate) fn of_members(call: &Manage) -> Footprint {
        Footprint::without_keys(matches!(call, Manage::List | Manage::Checksum(..)))
    }

    fn without_keys(is_read: bool) -> Footprint {
        Footprint { is_on_store: false, is_read, shards: Shards::default() }
    }

    /// Whether the operation is read-only.
    pub(crate) fn is_read(&self) -> bool {
        self.is_read
    }
}

/// One connection's operations in flight.
#[derive(Debug, Default)]
pub(crate) struct UnderWay {
    /// The reads that do not go through the log.
    reads: usize,
    writes: usize,
    /// The bits of single-shard writes are cleared only when no write is in flight.
    shards: Shards,
}

impl UnderWay {
    /// Whether an operation must wait for one in flight.
    pub(crate) fn conflicts(&self, footprint: &Footprint) -> bool {
        let others = if footprint.is_read { self.writes } else { self.reads };
        let others = if is_planted(Bug::ReadsBesideWrites) { 0 } else { others };
        footprint.is_on_store && (others > 0 || self.shards.conflicts(footprint.shards))
    }

    /// The number of reads outside the log.
    pub(crate) fn reads(&self) -> usize {
        self.reads
    }

    pub(crate) fn begin(&mut self, footprint: &Footprint) {
        *self.count_of(footprint) += usize::from(footprint.is_on_store);
        self.shards.single |= footprint.shards.single;
        self.shards.spanning |= footprint.shards.spanning;
    }

    pub(crate) fn end(&mut self, footprint: &Footprint) {
        *self.count_of(footprint) -= usize::from(footprint.is_on_store);
        self.shards.spanning &= !footprint.shards.spanning;
        if self.writes == 0 {
            self.shards.single = 0;
        }
    }

    fn count_of(&mut self, footprint: &Footprint) -> &mut usize {
        if footprint.is_read { &mut self.reads } else { &mut self.writes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(op: &Op) -> Footprint {
        Footprint::of(op, None)
    }

    fn under_way(ops: &[Op]) -> UnderWay {
        let mut under_way = UnderWay::default();
        ops.iter().for_each(|op| under_way.begin(&of(op)));
        under_way
    }

    #[test]
    fn reads_and_writes_conflict_regardless_of_their_keys() {
        let get = |key: &'static str| Op::command(["get", key]);
        let add = |key: &'static str| Op::command(["incr", key]);
        let many = |keys: [&'static str; 2]| Op::command([["mget"].as_slice(), &keys].concat());
        let del = |keys: [&'static str; 2]| Op::command([["del"].as_slice(), &keys].concat());
        for (before, next, expected) in [
            (get("a"), get("a"), false),
            (add("a"), add("a"), false),
            (add("a"), get("a"), true),
            (get("a"), add("a"), true),
            (add("a"), get("b"), true),
            (del(["a", "b"]), many(["c", "b"]), true),
            (many(["a", "b"]), del(["c", "d"]), true),
            (Op::command(["dbsize"]), add("a"), true),
            (add("a"), Op::command(["dbsize"]), true),
            (Op::command(["dbsize"]), get("a"), false),
            (get("a"), Op::command(["dbsize"]), false),
            (Op::command(["flushall"]), get("a"), true),
            (get("a"), Op::command(["flushall"]), true),
            (Op::command(["flushall"]), add("a"), false),
        ] {
            let under_way = under_way(std::slice::from_ref(&before));
            assert_eq!(under_way.conflicts(&of(&next)), expected, "{before:?} {next:?}");
        }
    }

    #[test]
    fn multi_shard_write_runs_alone_in_its_shards() {
        let set = |key: &'static str| Op::command(["set", key, "1"]);
        let both =
            |one: &'static str, other: &'static str| Op::command(["mset", one, "1", other, "2"]);
        for (before, next, expected) in [
            (both("a", "b"), set("b"), true),
            (set("{b}other"), both("a", "b"), true),
            (both("a", "b"), both("c", "b"), true),
            (both("a", "b"), both("c", "d"), false),
            (both("a", "b"), set("c"), false),
            (both("{a}1", "{a}2"), set("a"), false),
            (Op::command(["eval", "return 1", "0"]), set("c"), true),
        ] {
            let (before, next) = (Footprint::of(&before, Some(64)), Footprint::of(&next, Some(64)));
            let mut under_way = UnderWay::default();
            under_way.begin(&before);
            assert_eq!(under_way.conflicts(&next), expected, "{before:?} {next:?}");
            under_way.end(&before);
            assert!(!under_way.conflicts(&next));
        }
    }

    #[test]
    fn admin_calls_never_conflict_with_data_commands() {
        let calls = [
            Command::Query { number: None },
            Command::Leave { groups: vec![], even_the_last: true },
        ];
        for call in calls.iter().map(Footprint::of_call) {
            let mut busy = under_way(&[Op::command(["dbsize"]), Op::command(["incr", "a"])]);
            assert!(!busy.conflicts(&call));
            busy.end(&of(&Op::command(["dbsize"])));
            busy.end(&of(&Op::command(["incr", "a"])));
            busy.begin(&call);
            assert!(!busy.conflicts(&of(&Op::command(["dbsize"]))));
            assert!(!busy.conflicts(&of(&Op::command(["incr", "a"]))));
            busy.end(&call);
            assert_eq!((busy.reads, busy.writes), (0, 0));
        }
    }

    #[test]
    fn finished_operations_leave_no_in_flight_state() {
        let ops =
            [Op::command(["del", "a", "a"]), Op::command(["incr", "a"]), Op::command(["dbsize"])];
        let mut under_way = under_way(&ops);
        ops.iter().for_each(|op| under_way.end(&of(op)));
        assert_eq!((under_way.reads, under_way.writes), (0, 0));
    }
}
