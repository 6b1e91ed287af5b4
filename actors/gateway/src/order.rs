//! Decides which operations of one connection may be in flight together.
//!
//! The clerk preserves the order of writes, but a read takes a different path and may overtake a
//! write. A client that pipelines `SET k 1` and `GET k` must still see its own write, and a read
//! must not see a later write. So a read and a write that share a key run one after the other, or
//! the read goes through the log too.
//!
//! In a divided store, the clerk orders the writes whose first keys share a shard. So a write on
//! several shards runs alone in them. All other operations run concurrently.

use std::collections::BTreeMap;

use quorate_kvserver::{Key, Op};
use quorate_shardmaster::{Command, ShardId};

use crate::Manage;

/// The keys that an operation reads or writes.
#[derive(Debug)]
pub(crate) struct Footprint {
    keys: Keys,
    is_read: bool,
    shards: Shards,
}

/// The shards of some writes in a divided store. Each shard has the bit of its number modulo 64.
#[derive(Clone, Copy, Debug, Default)]
struct Shards {
    /// Of writes on one shard.
    single: u64,
    /// Of writes on several shards.
    spanning: u64,
}

impl Shards {
    fn of(write: &Op, keys: &Keys, count: u16) -> Shards {
        let (mut bits, mut first, mut spans) = (0, None, false);
        for slot in write.hash_slots() {
            let shard = ShardId::of_slot(slot.number(), count);
            bits |= 1 << (shard.0 % 64);
            spans |= *first.get_or_insert(shard) != shard;
        }
        match keys {
            Keys::One(_) => Shards { single: bits, spanning: 0 },
            Keys::Some(_) if spans || count == 0 => Shards { single: 0, spanning: bits },
            Keys::Some(_) => Shards { single: bits, spanning: 0 },
            Keys::All | Keys::None => Shards { single: 0, spanning: u64::MAX },
        }
    }

    fn conflicts(self, other: Shards) -> bool {
        self.spanning & (other.single | other.spanning) != 0 || self.single & other.spanning != 0
    }
}

#[derive(Debug)]
enum Keys {
    One(Key),
    Some(Vec<Key>),
    /// The whole store.
    All,
    /// No keys, as for administrative calls.
    None,
}

impl Footprint {
    /// `shards` is the number of shards in a divided store.
    pub(crate) fn of(op: &Op, shards: Option<u16>) -> Footprint {
        let keys = match op.key() {
            Some(key) => Keys::One(key.clone()),
            None if op.is_about_many() => Keys::All,
            None => {
                let mut keys = op.keys().cloned();
                match (keys.next(), keys.next()) {
                    (Some(key), None) => Keys::One(key),
                    (first, second) => {
                        Keys::Some(first.into_iter().chain(second).chain(keys).collect())
                    }
                }
            }
        };
        let is_read = op.is_read();
        let shards = shards.filter(|_| !is_read).map(|count| Shards::of(op, &keys, count));
        Footprint { keys, is_read, shards: shards.unwrap_or_default() }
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
        Footprint { keys: Keys::None, is_read, shards: Shards::default() }
    }

    /// Whether the operation is read-only.
    pub(crate) fn is_read(&self) -> bool {
        self.is_read
    }

    fn keys(&self) -> &[Key] {
        match &self.keys {
            Keys::One(key) => std::slice::from_ref(key),
            Keys::Some(keys) => keys,
            Keys::All | Keys::None => &[],
        }
    }
}

/// The number of reads and writes in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Uses {
    reads: u64,
    writes: u64,
}

impl Uses {
    /// The count for operations like this one.
    fn of(&mut self, footprint: &Footprint) -> &mut u64 {
        if footprint.is_read { &mut self.reads } else { &mut self.writes }
    }

    /// Whether there are writes that a read must wait for, or reads that a write must wait for.
    fn conflicts(&self, footprint: &Footprint) -> bool {
        (if footprint.is_read { self.writes } else { self.reads }) > 0
    }
}

/// One connection's operations in flight.
#[derive(Debug, Default)]
pub(crate) struct UnderWay {
    keys: BTreeMap<Key, Uses>,
    /// All operations, and those of them on the whole store.
    all: Uses,
    store: Uses,
    /// The shards of single writes stay until no write is in flight.
    shards: Shards,
}

impl UnderWay {
    /// Whether an operation must wait for one in flight.
    pub(crate) fn conflicts(&self, footprint: &Footprint) -> bool {
        let mut keys = footprint.keys().iter().filter_map(|key| self.keys.get(key));
        self.shards.conflicts(footprint.shards)
            || match footprint.keys {
                Keys::None => false,
                Keys::All => self.all.conflicts(footprint),
                _ => self.store.conflicts(footprint) || keys.any(|uses| uses.conflicts(footprint)),
            }
    }

    pub(crate) fn begin(&mut self, footprint: &Footprint) {
        *self.all.of(footprint) += u64::from(!matches!(footprint.keys, Keys::None));
        *self.store.of(footprint) += u64::from(matches!(footprint.keys, Keys::All));
        self.shards.single |= footprint.shards.single;
        self.shards.spanning |= footprint.shards.spanning;
        for key in footprint.keys() {
            *self.keys.entry(key.clone()).or_default().of(footprint) += 1;
        }
    }

    pub(crate) fn end(&mut self, footprint: &Footprint) {
        *self.all.of(footprint) -= u64::from(!matches!(footprint.keys, Keys::None));
        *self.store.of(footprint) -= u64::from(matches!(footprint.keys, Keys::All));
        self.shards.spanning &= !footprint.shards.spanning;
        if self.all.writes == 0 {
            self.shards.single = 0;
        }
        for key in footprint.keys() {
            let uses =
                self.keys.get_mut(key).expect("GATEWAY-2: a completed operation was in flight");
            *uses.of(footprint) -= 1;
            if *uses == Uses::default() {
                self.keys.remove(key);
            }
        }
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
    fn only_reads_and_writes_of_the_same_key_are_kept_apart() {
        let get = |key: &'static str| Op::command(["get", key]);
        let add = |key: &'static str| Op::command(["incr", key]);
        let many = |keys: [&'static str; 2]| Op::command([["mget"].as_slice(), &keys].concat());
        let del = |keys: [&'static str; 2]| Op::command([["del"].as_slice(), &keys].concat());
        for (before, next, expected) in [
            (get("a"), get("a"), false),
            (add("a"), add("a"), false),
            (add("a"), get("a"), true),
            (get("a"), add("a"), true),
            (add("a"), get("b"), false),
            (del(["a", "b"]), many(["c", "b"]), true),
            (many(["a", "b"]), del(["c", "d"]), false),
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
    fn a_write_on_several_shards_runs_alone_in_them() {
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
    fn administration_waits_for_nothing_and_nothing_for_it() {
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
            assert_eq!(busy.all, Uses::default());
        }
    }

    #[test]
    fn nothing_is_left_of_what_has_ended() {
        let ops =
            [Op::command(["del", "a", "a"]), Op::command(["incr", "a"]), Op::command(["dbsize"])];
        let mut under_way = under_way(&ops);
        ops.iter().for_each(|op| under_way.end(&of(op)));
        assert!(under_way.keys.is_empty());
        assert_eq!([under_way.all, under_way.store], [Uses::default(); 2]);
    }
}
