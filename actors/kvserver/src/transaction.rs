//! Executes the commands of a transaction within the memory of the group's nodes (KV-10).
//!
//! A short transaction can read or copy a large value thousands of times. It is in the log, so it would kill every replica, and
//! again at each restart.

use quorate_redis::Store as Redis;

use crate::{
    ANSWER_BYTES_MAX, KvError, Op, RedisCall, Reply, Value,
    bundle::SHORT_REPLIES,
    divisible::runs_in_parts,
    limits::{
        KEPT_REPLIES_BYTES_MIN, REPLY_BYTES_CEILING, REPLY_BYTES_MAX, REPLY_ELEMENT_BYTES,
        REPLY_ELEMENTS_MAX, REPLY_PART,
    },
    long_replies::returns_values,
};

/// What stands in place of a reply that was too long to keep.
const DROPPED: &str = "ERR executed, but its reply was dropped, because the replies before it are too long together: \
                       read less in one transaction or pipeline";

/// The size of some replies together.
#[derive(Clone, Copy, Default)]
struct Size {
    bytes: usize,
    elements: usize,
}

impl Size {
    fn add(&mut self, reply: &Reply) {
        self.bytes += reply.weight();
        self.elements += reply.elements();
    }

    /// The limit of a transaction's replies, if its group has one.
    fn limit(store: &Redis) -> Option<Size> {
        match store.is_on_disk() {
            true => Some(Size { bytes: REPLY_BYTES_MAX, elements: REPLY_ELEMENTS_MAX }),
            false => {
                Some(Size { bytes: reply_bytes_max(store), elements: store.logged_elements_max()? })
            }
        }
    }
}

/// The bytes that the replies of one operation may have together, in a group that keeps its values in memory.
pub(crate) fn reply_bytes_max(store: &Redis) -> usize {
    let part = store.capacity().unwrap_or(0) / REPLY_PART;
    (part as usize).clamp(REPLY_BYTES_MAX, REPLY_BYTES_CEILING)
}

/// Whether a command can add far more data than it carries.
fn may_multiply(call: &RedisCall) -> bool {
    match call.command().map_or(("", ""), |it| (it.group, it.name)) {
        (_, "lmove" | "rpoplpush") => false,
        ("json", _) | (_, "restore" | "xreadgroup" | "xclaim" | "xautoclaim") => true,
        _ => call.is_script() || call.may_grow() && !runs_in_parts(call),
    }
}

/// Whether a transaction could exceed a limit. Each command bounds its own reply, so a few of them fit in any case.
fn may_exceed(transaction: &Op, limit: Size) -> bool {
    let is_short =
        |call: &RedisCall| call.command().is_some_and(|it| SHORT_REPLIES.contains(&it.name));
    let long = transaction.calls().filter(|call| returns_values(call) && !is_short(call)).count();
    let fitting = (limit.bytes / ANSWER_BYTES_MAX)
        .min(limit.elements / (ANSWER_BYTES_MAX / Value::HEAD_BYTES));
    long > fitting.max(1) || transaction.calls().any(may_multiply)
}

/// Executes the commands `ops` of `transaction` with `apply`. If they exceed a limit, it undoes them and returns an error.
pub(crate) fn run(
    store: &mut Redis,
    (transaction, ops): (&Op, &[Op]),
    apply: fn(&mut Redis, &Op) -> Reply,
) -> Reply {
    let Some(limit) = Size::limit(store) else {
        let bytes_max = reply_bytes_max(store);
        return keep_first(ops.iter().map(|op| apply(store, op)), bytes_max);
    };
    // A rollback has a price, which most transactions, and pipelines of plain writes, need not pay.
    if !store.is_on_disk() && !may_exceed(transaction, limit) {
        return Reply::Each(ops.iter().map(|op| apply(store, op)).collect());
    }
    let (mut size, mut is_beyond_capacity) = (Size::default(), false);
    let data_bytes_max = store.data_bytes_max();
    let replies = store.all_or_nothing(|store| {
        let apply = |op| {
            let reply = apply(store, op);
            size.add(&reply);
            is_beyond_capacity = store.data_bytes() > data_bytes_max
                || matches!(&reply, Reply::Redis(value) if *value == Value::BEYOND_CAPACITY);
            let fits = size.bytes <= limit.bytes && size.elements <= limit.elements;
            (fits && !is_beyond_capacity).then_some(reply)
        };
        ops.iter().map(apply).collect()
    });
    match replies {
        Some(replies) => Reply::Each(replies),
        // The clerk then sends the commands one by one.
        None if transaction.bundled().is_some() => Reply::Error(KvError::TooMuchToBorrow),
        None if is_beyond_capacity => Reply::Redis(Value::BEYOND_CAPACITY),
        None => Reply::Redis(Value::error(format!(
            "ERR not executed, because the replies exceed {} bytes or {} elements together: read less in one \
             transaction or pipeline",
            limit.bytes, limit.elements
        ))),
    }
}

/// Collects the replies of commands that must all take effect, and drops those that would exhaust the memory.
///
/// The logs of groups without a capacity replay by this rule. It keeps more than `bytes_max`, which is beyond every size that
/// decides what else a log entry does.
pub(crate) fn keep_first(replies: impl Iterator<Item = Reply>, bytes_max: usize) -> Reply {
    let mut size = Size::default();
    let keep = |reply: Reply| {
        let memory = size.bytes + size.elements * REPLY_ELEMENT_BYTES;
        // The mark of a bundle has no value.
        if size.bytes > bytes_max
            && memory > KEPT_REPLIES_BYTES_MIN
            && matches!(reply, Reply::Redis(_))
        {
            return Reply::Redis(Value::error(DROPPED));
        }
        size.add(&reply);
        reply
    };
    Reply::Each(replies.map(keep).collect())
}
