//! The operations of the key/value state machine.

use std::ops::Range;

use bytes::Bytes;
use quorate_protocol::{FeatureLevel, families::Families};
use serde::Deserialize;

use crate::{
    Form, HASH_SLOT_COUNT, HashSlot, Key, Need, OPERATION_BYTES_MAX, RedisCall, Watched, commands,
    encoding::Written,
};

/// One operation on the store. Each is atomic, whatever the number of its keys.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(from = "Written")]
pub enum Op {
    /// A command from [`commands`](crate::commands). Returns [`Reply::Redis`](crate::Reply::Redis).
    Redis(RedisCall),
    /// Executes several operations atomically, including reads. A failed operation has no effect
    /// and does not roll back the others. Returns [`Reply::Each`](crate::Reply::Each), or
    /// [`Reply::NotStored`](crate::Reply::NotStored) if a condition fails.
    Atomic {
        /// Keys that must be unchanged.
        conditions: Vec<Watched>,
        /// The operations, in order. Each is a single command.
        ops: Vec<Op>,
    },
    /// A transaction that a clerk has made of a pipeline's commands, only to save rounds. A group may refuse it for its size.
    Bundle {
        /// Its anchor, if it has one.
        conditions: Vec<Watched>,
        /// The commands, in order.
        ops: Vec<Op>,
    },
    /// Commands that take one round together, and end early where one would have to wait: see [`chain`](fn@crate::chain).
    Chain {
        /// The commands, in order.
        ops: Vec<Op>,
        /// Which of them form transactions.
        transactions: Vec<Range<usize>>,
    },
    /// Executes an operation once, even if the client retries through another node.
    /// A retry gets the original reply.
    Once {
        /// The client, see [`client_id`](crate::client_id).
        client_id: u64,
        /// The operation's serial. Serials increase, and a client has one operation in flight at a
        /// time.
        serial: u64,
        /// The operation: a write that is not `Once` itself.
        op: Box<Op>,
    },
    /// Reads copies of keys, so that a clerk can execute a read of several groups.
    /// Returns [`Reply::Copies`](crate::Reply::Copies).
    Fetch {
        /// A read that names the keys.
        call: RedisCall,
        /// How much of each entry to copy.
        need: Need,
    },
}

impl Op {
    /// Creates a command without a timestamp.
    pub fn command(args: impl IntoIterator<Item = impl Into<Bytes>>) -> Op {
        Op::Redis(RedisCall::new(args.into_iter().map(Into::into).collect()))
    }

    /// Creates an operation that counts the keys in an inclusive range of hash slots.
    pub fn count(slots: (u16, u16)) -> Op {
        let call = RedisCall::new(vec![Bytes::from_static(b"dbsize")]);
        Op::Redis(RedisCall { slots: vec![slots], ..call })
    }

    /// The feature level that a group must have for this.
    pub fn feature_level(&self) -> FeatureLevel {
        let commands = self.calls().filter_map(RedisCall::command);
        commands.map(|command| command.level).max().unwrap_or_default()
    }

    /// Has the commands encoded by number, however they have arrived.
    pub(crate) fn enter_log(&mut self) {
        self.change_calls(&mut |call| {
            if call.form == Form::Named && call.whole().is_some() {
                call.form = Form::Numbered;
            }
        });
    }

    /// Adds a timestamp to legacy commands, which arrive without one.
    pub(crate) fn stamp(&mut self, unix_us: u64) {
        self.change_calls(&mut |call| {
            if call.form == Form::Old {
                call.unix_us = unix_us;
            }
        });
    }

    /// Calls `change` for the command, or for those of a transaction.
    pub(crate) fn change_calls(&mut self, change: &mut impl FnMut(&mut RedisCall)) {
        match self {
            Op::Redis(call) => change(call),
            Op::Fetch { .. } => {}
            Op::Once { op, .. } => op.change_calls(change),
            Op::Atomic { ops, .. } | Op::Bundle { ops, .. } | Op::Chain { ops, .. } => {
                ops.iter_mut().for_each(|op| op.change_calls(change))
            }
        }
    }

    /// Returns the conditions and operations of an atomic operation, or else the operation itself.
    fn parts(&self) -> (&[Watched], &[Op]) {
        match self {
            Op::Atomic { conditions, ops } | Op::Bundle { conditions, ops } => (conditions, ops),
            Op::Chain { ops, .. } => (&[], ops),
            Op::Once { op, .. } => op.parts(),
            op => (&[], std::slice::from_ref(op)),
        }
    }

    /// Returns the command, or those of a transaction.
    pub fn calls(&self) -> impl Iterator<Item = &RedisCall> {
        self.parts().1.iter().filter_map(Op::call)
    }

    /// Returns the command, unless this is a transaction.
    pub fn call(&self) -> Option<&RedisCall> {
        match self {
            Op::Redis(call) | Op::Fetch { call, .. } => Some(call),
            Op::Once { op, .. } => op.call(),
            Op::Atomic { .. } | Op::Bundle { .. } | Op::Chain { .. } => None,
        }
    }

    /// Whether the operation is read-only.
    pub fn is_read(&self) -> bool {
        matches!(self, Op::Redis(RedisCall { is_read: true, .. }) | Op::Fetch { .. })
    }

    /// Whether it only asks whether a blocking command would find data.
    pub(crate) fn is_poll(&self) -> bool {
        let waits = |call: &RedisCall| {
            call.command().is_some_and(|command| command.may_wait)
                && commands::waits_us(&call.args).is_some()
        };
        matches!(self, Op::Redis(call) if call.is_read && waits(call))
    }

    /// Whether it has a command that takes an element, and blocks without one.
    pub fn is_blocking_pop(&self) -> bool {
        let pops = |call: &RedisCall| {
            !call.is_read
                && call.command().is_some_and(|it| it.may_wait && it.name != "xread")
                && commands::waits_us(&call.args).is_some()
        };
        matches!(self, Op::Redis(_) | Op::Chain { .. }) && self.calls().any(pops)
    }

    /// Whether it is a `DBSIZE` or `KEYS` of all hash slots.
    pub fn sums_all_keys(&self) -> bool {
        matches!(self.kind(), "dbsize" | "keys") && self.slots().eq([(0, HASH_SLOT_COUNT - 1)])
    }

    /// The client and serial of an [`Op::Once`].
    pub(crate) fn session(&self) -> Option<(u64, u64)> {
        match self {
            Op::Once { client_id, serial, .. } => Some((*client_id, *serial)),
            _ => None,
        }
    }

    /// Whether it is a FLUSHALL, FLUSHDB or SWAPDB of all hash slots.
    pub fn changes_all_keys(&self) -> bool {
        let is_for_all = |call: &RedisCall| call.slots == [(0, HASH_SLOT_COUNT - 1)];
        self.call()
            .is_some_and(|call| !call.is_read && is_for_all(call) && call.is_about_keyspace())
    }

    /// Whether it changes the functions, users or settings of the whole store.
    pub fn changes_shared_state(&self) -> bool {
        self.calls().any(RedisCall::changes_shared_state)
    }

    /// How much of its keys a read needs at first. A collection may be too large to fetch.
    pub fn need(&self) -> Need {
        let needs_value =
            |call: &RedisCall| call.key_uses().iter().any(|(_, needs_value)| *needs_value);
        if self.calls().any(needs_value) { Need::String } else { Need::Version }
    }

    /// Whether the operation may use more memory. A script's commands are checked individually.
    pub fn may_grow(&self) -> bool {
        self.calls().any(RedisCall::may_grow)
    }

    /// Whether it may need more disk space. Commands that only move an element do not, and workers take their jobs with them.
    pub(crate) fn adds_data(&self) -> bool {
        const MOVES: [&str; 4] = ["blmove", "brpoplpush", "lmove", "rpoplpush"];
        self.calls().any(|call| {
            let name = call.command().map_or("", |command| command.name);
            call.may_grow() && !MOVES.contains(&name) || call.is_script() && !call.is_read
        })
    }

    /// Like [`Op::may_grow`], in a store of this feature level.
    pub(crate) fn may_grow_at(&self, level: FeatureLevel) -> bool {
        self.calls().any(|call| call.may_grow_at(level))
    }

    /// Bytes of its keys and values.
    pub fn weight(&self) -> usize {
        if let Op::Redis(call) = self {
            // Fast path for the common case of a single command.
            return call.weight();
        }
        let keys: usize = self.parts().0.iter().map(|watched| watched.key.len()).sum();
        keys + self.calls().map(RedisCall::weight).sum::<usize>()
    }

    /// Returns the number of arguments, as a measure of execution time.
    pub fn items(&self) -> usize {
        match self {
            Op::Redis(call) => call.args.len(),
            op => op.calls().map(|call| call.args.len()).sum(),
        }
    }

    /// Whether it is longer than [`OPERATION_BYTES_MAX`].
    pub fn is_too_long(&self) -> bool {
        let bytes = self.weight();
        // Counting keys is slow, so skip it for short operations.
        bytes > OPERATION_BYTES_MAX / 2
            && bytes + 8 * self.hash_slots().count() > OPERATION_BYTES_MAX
    }

    /// Returns the hash slot of each key, with duplicates, and both ends of each range in
    /// [`Op::slots`].
    pub fn hash_slots(&self) -> impl Iterator<Item = HashSlot> {
        self.keys().map(|key| HashSlot::of(key)).chain(self.range_ends())
    }

    /// Like [`Op::hash_slots`], with the keys of families in their homes.
    pub fn hash_slots_among(&self, families: &Families) -> impl Iterator<Item = HashSlot> {
        self.keys().map(|key| HashSlot::among(families, key)).chain(self.range_ends())
    }

    fn range_ends(&self) -> impl Iterator<Item = HashSlot> {
        self.slots().flat_map(|(first, last)| [first, last]).map(HashSlot::numbered)
    }

    /// Whether it is one read of all keys in some hash slots. Once a store has had families, the reply is a
    /// [`Reply::Each`](crate::Reply::Each) of the result and their epoch. Results of different epochs do not add up.
    pub fn reads_slots(&self) -> bool {
        matches!(self, Op::Redis(call) if !call.slots.is_empty() && call.is_read && call.is_about_keyspace())
    }

    /// Returns the inclusive hash slot ranges that keyspace-wide commands cover.
    pub fn slots(&self) -> impl Iterator<Item = (u16, u16)> {
        self.calls().flat_map(|call| call.slots.iter().copied())
    }

    /// Returns the keys, with duplicates.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        let conditions = self.parts().0.iter().map(|watched| &watched.key);
        conditions.chain(self.calls().flat_map(RedisCall::keys))
    }

    /// Returns the keys of read-only commands and of scripts, which may read them.
    pub fn keys_read(&self) -> impl Iterator<Item = &Key> {
        self.calls().filter(|call| call.reads_keys()).flat_map(RedisCall::keys)
    }

    /// Returns the key of a single-key operation.
    pub fn key(&self) -> Option<&Key> {
        self.call()?.only_key()
    }

    /// Whether a sessionless clerk may send this operation. Reads and versioned puts are safe to
    /// retry, because versions are never reused.
    pub fn is_sessionless(&self) -> bool {
        self.is_read() || matches!(self, Op::Redis(call) if call.is_versioned())
    }

    /// Short name, for logs and counters.
    pub fn kind(&self) -> &'static str {
        match self {
            Op::Redis(call) => call.command().map_or("unknown", |command| command.name),
            Op::Atomic { .. } => "atomic",
            Op::Bundle { .. } => "bundle",
            Op::Chain { .. } => "chain",
            Op::Fetch { .. } => "fetch",
            Op::Once { op, .. } => op.kind(),
        }
    }
}
