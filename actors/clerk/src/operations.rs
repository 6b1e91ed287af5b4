//! Users' operations that are under way.

use std::time::Duration;

use quorate_kvserver::{KEY_BYTES_MAX, Op, VALUE_BYTES_MAX};
use quorate_protocol::{AdaptiveTimeout, GroupId};
use quorate_runtime::Sender;
use quorate_shardmaster::ShardId;
use tokio::time::Instant;

use crate::{
    core::Attempts,
    gather::Gather,
    messages::{Outcome, Outcomes, Refusal},
};

/// An operation whose outcome is not known.
pub(crate) struct Pending {
    pub(crate) op: Op,
    pub(crate) shard: ShardId,
    pub(crate) token: u64,
    pub(crate) reply: To,
    pub(crate) since: Instant,
    /// How long it may be under way, by what was under way before it: that has to be done first.
    pub(crate) limit: Duration,
    /// When to ask again, and perhaps somebody else.
    pub(crate) due: Instant,
    /// The group that it was sent to.
    pub(crate) group: Option<GroupId>,
    pub(crate) attempts: Attempts,
    pub(crate) patience: AdaptiveTimeout,
}

/// What a field or a member takes besides its bytes, in the time of as many bytes.
const ITEM_COST: usize = 64;

impl Pending {
    pub(crate) fn give_up(&self, reason: Refusal) -> Outcome {
        self.attempts.give_up(&self.op, reason)
    }

    /// How long it takes, as the bytes that take as long: those of its keys and values, and some for each of them.
    pub(crate) fn cost(&self) -> usize {
        self.op.weight() + ITEM_COST * self.op.items()
    }
}

/// The receiver of an outcome: a user, or the operation that this is a part of.
pub(crate) enum To {
    User(Sender<Outcomes>),
    Gather { gather: u64, part: usize },
}

/// An operation in parts, and the receiver of its outcome.
pub(crate) struct Whole {
    pub(crate) gather: Gather,
    pub(crate) token: u64,
    pub(crate) reply: Sender<Outcomes>,
}

/// Whether a key or a value of it is longer than the store takes.
pub(crate) fn too_long(op: &Op) -> bool {
    // Most operations are shorter than a key may be.
    if op.weight() <= KEY_BYTES_MAX {
        return false;
    }
    let is_long = |op: &Op| match op.call() {
        Some(call) => call.args.iter().any(|arg| arg.len() > VALUE_BYTES_MAX),
        None => false,
    };
    let has_long = match op {
        Op::Atomic { ops, .. } => ops.iter().any(is_long),
        op => is_long(op),
    };
    has_long || op.is_too_long() || op.keys().any(|key| key.len() > KEY_BYTES_MAX)
}
