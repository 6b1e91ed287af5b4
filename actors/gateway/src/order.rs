//! Decides which operations of one connection may be in flight together.
//!
//! Reads take another path than writes. So either they wait for each other, or the reads go through
//! the log too. The clerk keeps the order among the reads, and among the writes.

use quorate_kvserver::Op;
use quorate_protocol::planted_bugs::{Bug, is_planted};
use quorate_shardmaster::Command;

use crate::Manage;

/// The properties of an operation that decide which others it must wait for.
#[derive(Debug)]
pub(crate) struct Footprint {
    /// False for administrative calls, which never conflict.
    is_on_store: bool,
    is_read: bool,
}

impl Footprint {
    pub(crate) fn of(op: &Op) -> Footprint {
        Footprint { is_on_store: true, is_read: op.is_read() }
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
        Footprint::without_keys(matches!(call, Manage::List | Manage::Checksum(..) | Manage::Url))
    }

    fn without_keys(is_read: bool) -> Footprint {
        Footprint { is_on_store: false, is_read }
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
}

impl UnderWay {
    /// Whether an operation must wait for one in flight.
    pub(crate) fn conflicts(&self, footprint: &Footprint) -> bool {
        let others = if footprint.is_read { self.writes } else { self.reads };
        let others = if is_planted(Bug::ReadsBesideWrites) { 0 } else { others };
        footprint.is_on_store && others > 0
    }

    /// The number of reads outside the log.
    pub(crate) fn reads(&self) -> usize {
        self.reads
    }

    pub(crate) fn begin(&mut self, footprint: &Footprint) {
        *self.count_of(footprint) += usize::from(footprint.is_on_store);
    }

    pub(crate) fn end(&mut self, footprint: &Footprint) {
        *self.count_of(footprint) -= usize::from(footprint.is_on_store);
    }

    fn count_of(&mut self, footprint: &Footprint) -> &mut usize {
        if footprint.is_read { &mut self.reads } else { &mut self.writes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(op: &Op) -> Footprint {
        Footprint::of(op)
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
