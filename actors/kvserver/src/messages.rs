//! What the key/value machine can be told, and what it answers. Plain data.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use quorate_protocol::{FeatureLevel, GroupId};
use serde::{Deserialize, Serialize};

use crate::{
    Form, HashSlot, OPERATION_BYTES_MAX, RedisCall, VALUE_BYTES_MAX, Value, View, backup::Capture,
    legacy::Written,
};

/// A key: any bytes, at most [`KEY_BYTES_MAX`](crate::KEY_BYTES_MAX).
pub type Key = Bytes;

/// A key's version: 1 when it is created, plus 1 with every change (6.5840 2026, Lab 2). An absent
/// key has version 0. No version comes back: where keys of a hash slot were deleted, new ones begin above
/// all versions that those had. (Below feature level 1 they begin at 1 again.)
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version(pub u64);

impl Version {
    /// The version after this one.
    pub fn next(self) -> Version {
        Version(self.0.saturating_add(1))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v{}", self.0)
    }
}

/// One of the sixteen databases that a client can select. Each has keys of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Database(pub(crate) u8);

impl Database {
    /// How many there are.
    pub const COUNT: u8 = 16;
    /// The one that every connection begins with.
    pub const FIRST: Database = Database(0);

    /// The one of this number, from 0.
    pub fn numbered(number: u64) -> Option<Database> {
        u8::try_from(number).ok().filter(|number| *number < Database::COUNT).map(Database)
    }

    /// Its number.
    pub fn number(self) -> u8 {
        self.0
    }
}

/// One operation on the store. Each is atomic, whatever the number of its keys.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(from = "Written")]
pub enum Op {
    /// A command, as [`commands`](crate::commands) has it. Answer: [`Reply::Redis`].
    Redis(RedisCall),
    /// Carries out several operations at one moment, reads among them. Those that fail change nothing, and the
    /// others stay. Needs [`Op::ATOMIC`]. Answer: [`Reply::Each`], or [`Reply::NotStored`] if a condition does not
    /// hold.
    Atomic {
        /// Keys that must be as they were.
        conditions: Vec<Watched>,
        /// What to do, in this order. None is itself atomic in this sense.
        ops: Vec<Op>,
    },
    /// Carries out an operation for a client that may send it again, also through another node. Needs [`Op::ONCE`].
    /// Answer: that of the operation; when it was carried out before, the former one.
    Once {
        /// The client, see [`client_id`](crate::client_id).
        client_id: u64,
        /// Which of its operations. A client has one under way at a time, and each has a higher serial than the one
        /// before.
        serial: u64,
        /// What to do: a write, and none of this kind.
        op: Box<Op>,
    },
}

/// A key at a version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watched {
    /// The database that it is in.
    pub database: Database,
    /// Which key.
    pub key: Key,
    /// Its version; 0: it is absent.
    pub version: Version,
}

impl Op {
    /// The feature level that [`Op::Atomic`] needs.
    pub const ATOMIC: FeatureLevel = FeatureLevel(1);
    /// The feature level that [`Op::Once`] needs.
    pub const ONCE: FeatureLevel = FeatureLevel(1);

    /// A command by a client whose time of day does not matter.
    pub fn command(args: impl IntoIterator<Item = impl Into<Bytes>>) -> Op {
        Op::Redis(RedisCall::new(args.into_iter().map(Into::into).collect()))
    }

    /// The number of all keys in these hash slots, from the first through the last.
    pub fn count(slots: (u16, u16)) -> Op {
        let call = RedisCall::new(vec![Bytes::from_static(b"dbsize")]);
        Op::Redis(RedisCall { slots: vec![slots], ..call })
    }

    /// The feature level that a group must have for this.
    pub fn feature_level(&self) -> FeatureLevel {
        match self {
            Op::Redis(call) => call.feature_level(),
            Op::Once { op, .. } => Op::ONCE.max(op.feature_level()),
            Op::Atomic { ops, .. } => {
                ops.iter().map(Op::feature_level).fold(Op::ATOMIC, FeatureLevel::max)
            }
        }
    }

    /// It goes into the log of a group at this feature level.
    pub(crate) fn enter_log(&mut self, level: FeatureLevel) {
        match self {
            Op::Redis(call) => call.enter_log(level),
            Op::Once { op, .. } => op.enter_log(level),
            Op::Atomic { ops, .. } => ops.iter_mut().for_each(|op| op.enter_log(level)),
        }
    }

    /// Gives this time of day to commands that have come in an old form, which has none.
    pub(crate) fn stamp(&mut self, unix_us: u64) {
        match self {
            Op::Redis(call) if call.form == Form::Old => call.unix_us = unix_us,
            Op::Redis(_) => {}
            Op::Once { op, .. } => op.stamp(unix_us),
            Op::Atomic { ops, .. } => ops.iter_mut().for_each(|op| op.stamp(unix_us)),
        }
    }

    /// The conditions and operations of an atomic one; any other is its own only part.
    fn parts(&self) -> (&[Watched], &[Op]) {
        match self {
            Op::Atomic { conditions, ops } => (conditions, ops),
            Op::Once { op, .. } => op.parts(),
            op => (&[], std::slice::from_ref(op)),
        }
    }

    /// The commands that it has.
    fn calls(&self) -> impl Iterator<Item = &RedisCall> {
        self.parts().1.iter().filter_map(|op| match op {
            Op::Redis(call) => Some(call),
            _ => None,
        })
    }

    /// Its command, if it is nothing but that.
    pub fn call(&self) -> Option<&RedisCall> {
        match self {
            Op::Redis(call) => Some(call),
            Op::Once { op, .. } => op.call(),
            Op::Atomic { .. } => None,
        }
    }

    /// Whether the operation leaves the store as it is.
    pub fn is_read(&self) -> bool {
        matches!(self, Op::Redis(call) if call.is_read)
    }

    /// Whether it may take more memory. Of a script each command is asked by itself.
    pub fn may_grow(&self) -> bool {
        self.calls().any(RedisCall::may_grow)
    }

    /// Bytes of its keys and values.
    pub fn weight(&self) -> usize {
        if let Op::Redis(call) = self {
            // As a rule it is one, and this is asked often.
            return call.weight();
        }
        let keys: usize = self.parts().0.iter().map(|watched| watched.key.len()).sum();
        keys + self.calls().map(RedisCall::weight).sum::<usize>()
    }

    /// How many things it names: keys, fields, members, values. Each takes time of its own.
    pub fn items(&self) -> usize {
        match self {
            Op::Redis(call) => call.args.len(),
            op => op.calls().map(|call| call.args.len()).sum(),
        }
    }

    /// Whether it is longer than [`OPERATION_BYTES_MAX`].
    pub fn is_too_long(&self) -> bool {
        let bytes = self.weight();
        // To count the keys takes time, and most operations are short.
        bytes > OPERATION_BYTES_MAX / 2
            && bytes + 8 * self.hash_slots().count() > OPERATION_BYTES_MAX
    }

    /// The hash slots that it is about, as often as they are named; of [`Op::slots`], the first ones and the last
    /// ones.
    pub fn hash_slots(&self) -> impl Iterator<Item = HashSlot> {
        let ends = self.slots().flat_map(|(first, last)| [first, last]);
        self.keys().map(|key| HashSlot::of(key)).chain(ends.map(HashSlot::numbered))
    }

    /// The hash slots whose keys it is about, whatever they are: from the first through the last of each pair.
    pub fn slots(&self) -> impl Iterator<Item = (u16, u16)> {
        self.calls().flat_map(|call| call.slots.iter().copied())
    }

    /// The keys that it names, as often as it does.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        let conditions = self.parts().0.iter().map(|watched| &watched.key);
        conditions.chain(self.calls().flat_map(RedisCall::keys))
    }

    /// The keys of which it tells its client something without changing them, and those of scripts, which may read them.
    pub fn keys_read(&self) -> impl Iterator<Item = &Key> {
        self.calls().filter(|call| call.tells_of_keys()).flat_map(RedisCall::keys)
    }

    /// Its key, of an operation that always has one.
    pub fn key(&self) -> Option<&Key> {
        self.call()?.only_key()
    }

    /// Whether it is about all keys that there are, or many.
    pub fn is_about_many(&self) -> bool {
        self.calls().any(|call| call.keys().next().is_none())
    }

    /// Whether a clerk without sessions may ask for it: it can be sent again without being carried
    /// out twice, because a version comes only once.
    pub fn is_sessionless(&self) -> bool {
        self.is_read() || matches!(self, Op::Redis(call) if call.is_versioned())
    }

    /// Short name, for logs and counters.
    pub fn kind(&self) -> &'static str {
        match self {
            Op::Redis(call) => call.command().map_or("unknown", |command| command.name),
            Op::Atomic { .. } => "atomic",
            Op::Once { op, .. } => op.kind(),
        }
    }
}

/// A present key's value and version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versioned {
    /// What is stored.
    pub value: Bytes,
    /// Its version, from 1.
    pub version: Version,
}

/// What an operation answers once it has been applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The value, or `None` when the key is (or was) absent. This and the next five are the answers of
    /// [`legacy`](crate::translated).
    Value(Option<Versioned>),
    /// One per key asked for.
    Values(Vec<Option<Bytes>>),
    /// The Put took effect.
    Stored {
        /// The key's version now; of the last pair for PutMany.
        version: Version,
        /// The former value, when it was asked for and there was one.
        old: Option<Bytes>,
    },
    /// The condition (NX, XX) did not hold; nothing changed.
    NotStored {
        /// The value that is stored, when it was asked for and there is one.
        old: Option<Bytes>,
    },
    /// Length of the value now, in bytes.
    Length(u64),
    /// A number of keys.
    Count(u64),
    /// The integer that is stored now.
    Integer(i64),
    /// One for each operation of [`Op::Atomic`].
    Each(Vec<Reply>),
    /// The answer to a command of Redis.
    Redis(Value),
    /// Nothing was changed, for this reason.
    Error(KvError),
    /// Which shards are with the group.
    View(View),
    /// A part of a shard, encoded; `None` if it has not been given up, or has been deleted.
    Piece(Option<Bytes>),
    /// The state at one moment. It stays on this node, and never crosses a link.
    #[serde(skip)]
    Captured(Arc<Capture>),
}

impl Reply {
    /// Bytes of the values in it.
    pub fn weight(&self) -> usize {
        let of = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
        match self {
            Reply::Value(stored) => stored.as_ref().map_or(0, |stored| stored.value.len()),
            Reply::Values(values) => values.iter().map(|value| 8 + of(value)).sum(),
            Reply::Stored { old, .. } | Reply::NotStored { old } => of(old),
            Reply::Piece(piece) => of(piece),
            Reply::Redis(value) => value.weight(),
            Reply::Each(replies) => replies.iter().map(Reply::weight).sum(),
            _ => 0,
        }
    }
}

/// Why an operation changed nothing. The same on every replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvError {
    /// ErrNoKey: a versioned Put with a version above 0 met an absent key.
    NoKey,
    /// ErrVersion: a versioned Put met another version.
    Version {
        /// The version that is stored.
        stored: Version,
    },
    /// The stored value is not a decimal integer of 64 bits.
    NotAnInteger,
    /// The key holds no string. Needs feature level 1.
    WrongType,
    /// The sum does not fit 64 bits.
    Overflow,
    /// The value would become longer than [`VALUE_BYTES_MAX`].
    TooLong,
    /// The store holds more than it may, and nothing can go. Needs feature level 1.
    OutOfMemory,
    /// The keys are of several shards, each of which may be somewhere else: ask for each by itself.
    CrossShard,
    /// The group has a lower feature level than the operation needs: not all its members support it yet.
    FeatureLevel {
        /// The level that is needed.
        needed: FeatureLevel,
    },
    /// What a client has sent with its session ([`Op::Once`]) was settled before: it took effect, or never will. Its
    /// answer is not kept, because the client has gone on since, or because it was long.
    AnswerNotKept,
    /// The group remembers as many clients as it may.
    TooManySessions,
    /// ErrWrongGroup: the group does not serve the shard, at this place of its log. The operation had no
    /// effect, and its identity is not used up.
    WrongGroup {
        /// The group that may serve it; group 0 if unknown.
        ask: GroupId,
        /// The newest configuration that the group has taken over.
        number: u64,
    },
}

impl fmt::Display for KvError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KvError::NoKey => write!(f, "ErrNoKey"),
            KvError::Version { stored } => write!(f, "ErrVersion stored={stored}"),
            KvError::NotAnInteger => write!(f, "the value is not an integer"),
            KvError::WrongType => write!(f, "the key holds no string"),
            KvError::OutOfMemory => write!(f, "the store holds more than maxmemory"),
            KvError::Overflow => write!(f, "the sum does not fit 64 bits"),
            KvError::CrossShard => write!(f, "the keys are of several shards"),
            KvError::WrongGroup { ask, number } => {
                write!(f, "ErrWrongGroup ask={ask} configuration={number}")
            }
            KvError::FeatureLevel { needed } => write!(f, "feature level {needed} is needed"),
            KvError::TooLong => write!(f, "the value would exceed {VALUE_BYTES_MAX} bytes"),
            KvError::AnswerNotKept => write!(f, "settled before, and the answer is not kept"),
            KvError::TooManySessions => write!(f, "too many sessions"),
        }
    }
}
