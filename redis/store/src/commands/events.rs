//! Redis' keyspace event names for commands.

/// Returns the event that a command emits when it stores a key, or an empty string if it has none.
/// Removals emit `del`.
pub(super) fn name(command: &'static str) -> &'static str {
    match command {
        "bitop" | "getset" | "mset" | "msetex" | "msetnx" | "psetex" | "setex" | "setnx"
        | "vput" => "set",
        "decr" | "decrby" | "incr" => "incrby",
        "bitfield" => "setbit",
        "expireat" | "getex" | "pexpire" | "pexpireat" => "expire",
        "copy" => "copy_to",
        "move" => "move_to",
        "rename" | "renamenx" => "rename_to",
        "vrestore" => "restore",
        "sort" => "sortstore",
        "hexpireat" | "hpexpire" | "hpexpireat" => "hexpire",
        "hmset" | "hsetex" | "hsetnx" => "hset",
        "lpushx" => "lpush",
        "rpushx" => "rpush",
        "blpop" => "lpop",
        "brpop" => "rpop",
        "zincrby" => "zincr",
        "bzpopmax" => "zpopmax",
        "bzpopmin" => "zpopmin",
        "geoadd" => "zadd",
        "georadius" | "georadiusbymember" => "georadiusstore",
        "pfmerge" => "pfadd",
        "xgroup|create" => "xgroup-create",
        "xgroup|createconsumer" => "xgroup-createconsumer",
        "xgroup|delconsumer" => "xgroup-delconsumer",
        "xgroup|destroy" => "xgroup-destroy",
        "xgroup|setid" => "xgroup-setid",
        "json.forget" => "json.del",
        "swapdb" | "xack" | "xautoclaim" | "xclaim" | "xreadgroup" => "",
        "xcfgset" | "xidmprecord" | "xnack" => "",
        name => name,
    }
}

/// Whether what a command stores may serve waiters. As in Redis, those of a group that was rewound wait for the next entry.
pub(super) fn wakes_waiters(command: &str) -> bool {
    match command {
        "xadd" | "xgroup|destroy" => true,
        "expire" | "expireat" | "persist" | "pexpire" | "pexpireat" => false,
        name => !name.starts_with('x'),
    }
}
