//! The numbers that identify commands in the log.

/// A name's index is its number in the log and must never change. Append new commands.
#[rustfmt::skip]
pub(super) const NAMES: &[&str] = &[
    "acl", "append", "bitcount", "bitfield", "bitfield_ro", "bitop", "bitpos", "blmove", "blmpop",
    "blpop", "brpop", "brpoplpush", "bzmpop", "bzpopmax", "bzpopmin", "config", "copy", "dbsize",
    "decr", "decrby", "del", "delifeq", "dump", "eval", "eval_ro", "exists", "expire", "expireat",
    "expiretime", "fcall", "fcall_ro", "flushall", "flushdb", "function", "geoadd", "geodist",
    "geohash", "geopos", "georadius", "georadius_ro", "georadiusbymember", "georadiusbymember_ro",
    "geosearch", "geosearchstore", "get", "getbit", "getdel", "getex", "getrange", "getset", "hdel",
    "hexists", "hexpire", "hexpireat", "hexpiretime", "hget", "hgetall", "hincrby", "hincrbyfloat",
    "hkeys", "hlen", "hmget", "hmset", "hpersist", "hpexpire", "hpexpireat", "hpexpiretime", "hpttl",
    "hrandfield", "hscan", "hset", "hsetnx", "hstrlen", "httl", "hvals", "incr", "incrby",
    "incrbyfloat", "keys", "lcs", "lindex", "linsert", "llen", "lmove", "lmpop", "lpop", "lpos",
    "lpush", "lpushx", "lrange", "lrem", "lset", "ltrim", "memory", "mget", "move", "mset", "msetnx",
    "object", "persist", "pexpire", "pexpireat", "pexpiretime", "pfadd", "pfcount", "pfmerge", "psetex",
    "pttl", "randomkey", "rename", "renamenx", "restore", "rpop", "rpoplpush", "rpush", "rpushx",
    "sadd", "scan", "scard", "sdiff", "sdiffstore", "set", "setbit", "setex", "setnx", "setrange",
    "sinter", "sintercard", "sinterstore", "sismember", "smembers", "smismember", "smove", "sort",
    "sort_ro", "spop", "srandmember", "srem", "sscan", "strlen", "substr", "sunion", "sunionstore",
    "swapdb", "touch", "ttl", "type", "unlink", "version", "vget", "vput", "vrestore", "xack", "xadd",
    "xautoclaim", "xclaim", "xdel", "xgroup", "xinfo", "xlen", "xpending", "xrange", "xread",
    "xreadgroup", "xrevrange", "xsetid", "xtrim", "zadd", "zcard", "zcount", "zdiff", "zdiffstore",
    "zincrby", "zinter", "zintercard", "zinterstore", "zlexcount", "zmpop", "zmscore", "zpopmax",
    "zpopmin", "zrandmember", "zrange", "zrangebylex", "zrangebyscore", "zrangestore", "zrank", "zrem",
    "zremrangebylex", "zremrangebyrank", "zremrangebyscore", "zrevrange", "zrevrangebylex",
    "zrevrangebyscore", "zrevrank", "zscan", "zscore", "zunion", "zunionstore",
    "delex", "digest", "hgetdel", "hgetex", "hsetex", "increx", "msetex", "xackdel", "xcfgset", "xdelex",
    "xidmprecord", "xnack", "evalsha", "evalsha_ro",
    "ft._list", "ft.aggregate", "ft.aliasadd", "ft.aliasdel", "ft.aliasupdate", "ft.alter", "ft.create",
    "ft.cursor", "ft.drop", "ft.dropindex", "ft.info", "ft.search", "ft.tagvals", "json.arrappend",
    "json.arrindex", "json.arrinsert", "json.arrlen", "json.arrpop", "json.arrtrim", "json.clear",
    "json.debug", "json.del", "json.forget", "json.get", "json.merge", "json.mget", "json.mset",
    "json.numincrby", "json.nummultby", "json.numpowby", "json.objkeys", "json.objlen", "json.resp",
    "json.set", "json.strappend", "json.strlen", "json.toggle", "json.type",
];

/// The number of a command.
pub(super) fn of(name: &str) -> u16 {
    NAMES.iter().zip(0..).find(|(known, _)| **known == name).map_or(u16::MAX, |(_, number)| number)
}

#[cfg(test)]
mod tests {
    use super::{
        super::{all, numbered},
        *,
    };
    use crate::users::sum_of;

    #[test]
    fn every_command_has_a_number() {
        let missing =
            all().filter(|command| command.number == u16::MAX).map(|command| command.name);
        assert_eq!(missing.collect::<Vec<_>>(), [""; 0], "add them at the end");
        for command in all() {
            let found = numbered(command.number).map(|found| found.name);
            assert_eq!(found, Some(command.name), "each name stands there once");
        }
    }
    /// Reordering the names would change the meaning of existing logs.
    #[test]
    fn command_numbers_never_change() {
        let sum = sum_of(NAMES[..199].join(" ").as_bytes());
        assert_eq!(sum, "c2e5d7d70136a501324317cf6ac76e143f89a60e556f0e9e69c674e56e0de0b1");
    }
}
