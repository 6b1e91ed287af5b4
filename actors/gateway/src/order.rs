//! Decides which operations of one connection may be in flight together.
//!
//! The clerk preserves the order of writes, but a read takes a different path and may overtake a
//! write. A client that pipelines `SET k 1` and `GET k` must still see its own write, and a read
//! must not see a later write. So a read and a write that share a key run one after the other, or
//! the read goes through the log too. All other operations run concurrently.

use std::collections::BTreeMap;

use quorate_kvserver::{Key, Op};
use quorate_shardmaster::Command;

use crate::Manage;

/// The keys that an operation reads or writes.
#[derive(Debug)]
pub(crate) struct Footprint {
    keys: Keys,
    is_read: bool,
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
    pub(crate) fn of(op: &Op) -> Footprint {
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
        Footprint { keys, is_read: op.is_read() }
    }

    /// The footprint of a shardmaster call, which never conflicts.
    pub(crate) fn of_call(call: &Command) -> Footprint {
        Footprint { keys: Keys::None, is_read: matches!(call, Command::Query { .. }) }
    }

    /// The footprint of a gateway call, which never conflicts.
    pub(crate) fn of_gateway() -> Footprint {
        Footprint { keys: Keys::None, is_read: true }
    }

    /// The footprint of a membership request, which never conflicts.
    pub(crate) fn of_members(call: &Manage) -> Footprint {
        Footprint { keys: Keys::None, is_read: matches!(call, Manage::List | Manage::Checksum(..)) }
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

/// One connection's operations in flight.
#[derive(Debug, Default)]
pub(crate) struct UnderWay {
    keys: BTreeMap<Key, Uses>,
    /// All writes, and the reads of the whole store.
    store: Uses,
}

impl UnderWay {
    /// Whether an operation must wait for one in flight.
    pub(crate) fn conflicts(&self, footprint: &Footprint) -> bool {
        let whole = match (footprint.is_read, &footprint.keys) {
            (_, Keys::None) => false,
            (true, keys) => matches!(keys, Keys::All) && self.store.writes > 0,
            (false, _) => self.store.reads > 0,
        };
        whole
            || footprint
                .keys()
                .iter()
                .filter_map(|key| self.keys.get(key))
                .any(|uses| if footprint.is_read { uses.writes > 0 } else { uses.reads > 0 })
    }

    pub(crate) fn begin(&mut self, footprint: &Footprint) {
        match (footprint.is_read, &footprint.keys) {
            (_, Keys::None) => {}
            (false, _) => self.store.writes += 1,
            (true, Keys::All) => self.store.reads += 1,
            (true, _) => {}
        }
        for key in footprint.keys() {
            let uses = self.keys.entry(key.clone()).or_default();
            *(if footprint.is_read { &mut uses.reads } else { &mut uses.writes }) += 1;
        }
    }

    pub(crate) fn end(&mut self, footprint: &Footprint) {
        match (footprint.is_read, &footprint.keys) {
            (_, Keys::None) => {}
            (false, _) => self.store.writes -= 1,
            (true, Keys::All) => self.store.reads -= 1,
            (true, _) => {}
        }
        for key in footprint.keys() {
            let uses =
                self.keys.get_mut(key).expect("GATEWAY-2: a completed operation was in flight");
            *(if footprint.is_read { &mut uses.reads } else { &mut uses.writes }) -= 1;
            if *uses == Uses::default() {
                self.keys.remove(key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn under_way(ops: &[Op]) -> UnderWay {
        let mut under_way = UnderWay::default();
        ops.iter().for_each(|op| under_way.begin(&Footprint::of(op)));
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
        ] {
            let under_way = under_way(std::slice::from_ref(&before));
            assert_eq!(under_way.conflicts(&Footprint::of(&next)), expected, "{before:?} {next:?}");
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
            busy.end(&Footprint::of(&Op::command(["dbsize"])));
            busy.end(&Footprint::of(&Op::command(["incr", "a"])));
            busy.begin(&call);
            assert!(!busy.conflicts(&Footprint::of(&Op::command(["dbsize"]))));
            assert!(!busy.conflicts(&Footprint::of(&Op::command(["incr", "a"]))));
            busy.end(&call);
            assert_eq!(busy.store, Uses::default());
        }
    }

    #[test]
    fn nothing_is_left_of_what_has_ended() {
        let ops =
            [Op::command(["del", "a", "a"]), Op::command(["incr", "a"]), Op::command(["dbsize"])];
        let mut under_way = under_way(&ops);
        ops.iter().for_each(|op| under_way.end(&Footprint::of(op)));
        assert!(under_way.keys.is_empty());
        assert_eq!(under_way.store, Uses::default());
    }
}
