//! Bundles: transactions that a clerk makes of a pipeline's commands, only to save rounds.
//!
//! The clerk cannot know the sizes of the keys. So the groups refuse a bundle that would carry much data through their logs,
//! and the clerk then sends its commands one by one.

use std::collections::BTreeMap;

use crate::{Key, Op, RedisCall, limits::BUNDLE_BYTES_MAX};

/// Commands whose reply is short, whatever the size of their key. They run at a large key as remote calls.
pub(crate) const SHORT_REPLIES: [&str; 32] = [
    "append",
    "expire",
    "expireat",
    "hdel",
    "hexists",
    "hincrby",
    "hlen",
    "hmset",
    "hset",
    "hsetnx",
    "llen",
    "lpush",
    "ltrim",
    "pexpire",
    "pexpireat",
    "pttl",
    "rpush",
    "sadd",
    "scard",
    "sismember",
    "srem",
    "ttl",
    "xack",
    "xadd",
    "xlen",
    "zadd",
    "zcard",
    "zincrby",
    "zrank",
    "zrem",
    "zremrangebyscore",
    "zscore",
];

impl Op {
    /// Creates a bundle.
    pub fn bundle(ops: Vec<Op>) -> Op {
        Op::Bundle { conditions: vec![], ops }
    }

    /// Returns the commands of a bundle, or `None` for any other operation.
    pub fn bundled(&self) -> Option<&[Op]> {
        if let Op::Bundle { ops, .. } = self { Some(ops) } else { None }
    }

    /// Whether this is a bundle whose values are too large, given the size of each key.
    pub(crate) fn is_heavy_bundle<'a>(&self, sizes: impl Iterator<Item = (&'a Key, u64)>) -> bool {
        if self.bundled().is_none() {
            return false;
        }
        // Smaller values hardly add up to the limit, and most bundles have no others.
        let share = BUNDLE_BYTES_MAX / self.items().max(1) as u64;
        let mut large: BTreeMap<&Key, u64> = BTreeMap::new();
        sizes
            .filter(|(_, bytes)| *bytes > share)
            .for_each(|(key, bytes)| *large.entry(key).or_default() += bytes);
        let may_be_long =
            |call: &&RedisCall| call.command().is_some_and(|it| !SHORT_REPLIES.contains(&it.name));
        let used = self.calls().filter(may_be_long).flat_map(RedisCall::key_uses);
        let bytes = used.filter_map(|(key, needs_value)| large.get(key).filter(|_| needs_value));
        !large.is_empty() && bytes.sum::<u64>() > BUNDLE_BYTES_MAX
    }
}
