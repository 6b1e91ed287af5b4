//! The replies of the key/value state machine.

use std::sync::Arc;

use bytes::Bytes;
use derive_more::Display;
use quorate_protocol::{FeatureLevel, GroupId};
use quorate_rsm::ASKS_SIZE;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{Copies, Envelope, VALUE_BYTES_MAX, Value, Version, Versioned, View, backup::Capture};

/// The result of an applied operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Reply {
    /// The value, or `None` if the key is (or was) absent. This variant and the next six are
    /// [`legacy`](crate::translated) replies.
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
    /// One for each operation of [`Op::Atomic`](crate::Op::Atomic).
    Each(Vec<Reply>),
    /// The answer to a command of Redis.
    Redis(Value),
    /// Nothing was changed, for this reason.
    Error(KvError),
    /// The state of the group's shards.
    View(View),
    /// An encoded chunk of a shard; `None` if the shard has not been given up, or has been deleted.
    Piece(Option<Bytes>),
    /// The state at one moment. It stays on this node, and never crosses a link.
    #[serde(skip)]
    Captured(Arc<Capture>),
    /// The answer to [`Op::Fetch`](crate::Op::Fetch).
    Copies(Arc<Copies>),
    /// The operation waits for keys, and a later entry completes it. No client gets this reply.
    Deferred,
    /// The loan messages that have no answer yet. They stay on this node.
    #[serde(skip)]
    Unsettled(Vec<Envelope>),
    /// The sizes of the shards. They stay on this node.
    #[serde(skip)]
    Holdings(Box<crate::Holdings>),
    /// A long read, or a large operation on several groups, is still under way. The long read's reply follows as the only
    /// element of a [`Reply::Each`].
    #[serde(skip)]
    UnderWay,
    /// The bytes that an operation would copy, for a client that has set [`ASKS_SIZE`]. The operation had no effect.
    #[serde(skip)]
    Size(u32),
}

/// The last two variants are encoded as counts that no store reaches.
impl Serialize for Reply {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let count = match self {
            Reply::UnderWay => u64::MAX,
            Reply::Size(bytes) => ASKS_SIZE | u64::from(*bytes),
            reply => return Reply::serialize(reply, serializer),
        };
        Reply::serialize(&Reply::Count(count), serializer)
    }
}

impl<'de> Deserialize<'de> for Reply {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(match Reply::deserialize(deserializer)? {
            Reply::Count(u64::MAX) => Reply::UnderWay,
            Reply::Count(count) if let Ok(bytes) = (count ^ ASKS_SIZE).try_into() => {
                Reply::Size(bytes)
            }
            reply => reply,
        })
    }
}

/// The error of a write on several groups, one of which has full disks. It is no [`KvError`], since the session that keeps it
/// may move to a group of the last release.
pub const DISK_FULL: &str = "MISCONF the disks of a group with one of its keys are full, so they take reads only; \
                             the command was not executed";

// A transaction has a reply for each command, and every replica copies them all.
const _: () = assert!(size_of::<Reply>() <= 64, "box the large variant");

impl Reply {
    /// Splits the reply to a [read of hash slots](crate::Op::reads_slots) into its result and the epoch of the families.
    pub fn without_epoch(self) -> (Reply, u64) {
        match self {
            Reply::Each(mut pair) => match pair[..] {
                [_, Reply::Count(epoch)] => (pair.swap_remove(0), epoch),
                _ => (Reply::Each(pair), 0),
            },
            reply => (reply, 0),
        }
    }

    /// See [`Value::elements`].
    pub(crate) fn elements(&self) -> usize {
        match self {
            Reply::Values(values) => values.len(),
            Reply::Redis(value) => value.elements(),
            Reply::Each(replies) => replies.iter().map(Reply::elements).sum(),
            _ => 1,
        }
    }

    /// Bytes of the values in it.
    pub fn weight(&self) -> usize {
        let of = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
        match self {
            Reply::Value(stored) => stored.as_ref().map_or(0, |stored| stored.value.len()),
            Reply::Values(values) => values.iter().map(|value| 8 + of(value)).sum(),
            Reply::Stored { old, .. } | Reply::NotStored { old } => of(old),
            Reply::Piece(chunk) => of(chunk),
            Reply::Copies(copies) => copies.weight(),
            Reply::Redis(value) => value.weight(),
            Reply::Each(replies) => replies.iter().map(Reply::weight).sum(),
            _ => 0,
        }
    }
}

/// Why an operation had no effect. All replicas return the same error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum KvError {
    /// ErrNoKey: a versioned Put with a version above 0 found no key.
    #[display("ErrNoKey")]
    NoKey,
    /// ErrVersion: a versioned Put found a different version.
    #[display("ErrVersion stored={stored}")]
    Version {
        /// The version that is stored.
        stored: Version,
    },
    /// The stored value is not a decimal integer of 64 bits.
    #[display("the value is not an integer")]
    NotAnInteger,
    /// The key holds no string.
    #[display("the key holds no string")]
    WrongType,
    /// The sum does not fit 64 bits.
    #[display("the sum does not fit 64 bits")]
    Overflow,
    /// The value would become longer than [`VALUE_BYTES_MAX`].
    #[display("the value would exceed {VALUE_BYTES_MAX} bytes")]
    TooLong,
    /// The store exceeds its memory limit and cannot evict any key.
    #[display("the store holds more than maxmemory")]
    OutOfMemory,
    /// The operation concerns several shards, and the groups have yet to tell each other that they can run it. A clerk waits.
    #[display("the keys are of several shards")]
    CrossShard,
    /// The group has a lower feature level than the operation needs: not all its members support it yet.
    #[display("feature level {needed} is needed")]
    FeatureLevel {
        /// The level that is needed.
        needed: FeatureLevel,
    },
    /// An [`Op::Once`](crate::Op::Once) is already settled: it took effect or never will. Its reply was discarded
    /// because the client has sent a later operation, or below feature level 14 because it was too long.
    #[display("settled before, and the answer is not kept")]
    AnswerNotKept,
    /// The group has reached its maximum number of client sessions.
    #[display("too many sessions")]
    TooManySessions,
    /// ErrWrongGroup: the group does not serve the shard at this log index. The operation had no
    /// effect and may be retried with the same serial.
    #[display("ErrWrongGroup ask={ask} configuration={number}")]
    WrongGroup {
        /// The group that may serve it; group 0 if unknown.
        ask: GroupId,
        /// The group's latest adopted configuration.
        number: u64,
    },
    /// The operation did not get its keys in time.
    #[display("the keys were not available in time")]
    Unavailable,
    /// The operation would move more between groups than fits one message.
    #[display("too much data is in other groups")]
    TooMuchToBorrow,
}

impl KvError {
    /// The redirection of an operation that a group had deferred. No other one names a group but no configuration.
    pub(crate) fn withdrawn_by(group: GroupId) -> KvError {
        KvError::WrongGroup { ask: group, number: 0 }
    }

    /// Whether a group has deferred the operation and then forgotten it. A copy of the request in its log may still run.
    pub fn is_withdrawal(&self) -> bool {
        matches!(self, KvError::WrongGroup { ask: GroupId(1..), number: 0 })
    }
}
