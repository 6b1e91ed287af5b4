//! The commands of Redis 8 and Valkey 9 that Quorate leaves out. Their errors say why, and ACL rules may name them.

/// Each reason, and its commands. A name that ends with a dot stands for all commands of a module.
pub(super) const ABSENT: &[(&str, &str)] = &[
    (
        "of the modules, Quorate has only JSON and search",
        "module|load module|loadex module|unload bf. cf. cms. tdigest. topk. ts.",
    ),
    (
        "Quorate's search has only the commands that `COMMAND LIST FILTERBY ACLCAT search` names",
        "ft.config ft.dictadd ft.dictdel ft.dictdump ft.explain ft.explaincli ft.hybrid ft.profile ft.spellcheck ft.sugadd \
         ft.sugdel ft.sugget ft.suglen ft.syndump ft.synupdate",
    ),
    (
        "Quorate has no vector sets",
        "vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim",
    ),
    (
        "Quorate has no arrays",
        "arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop \
         arring arscan arseek arset",
    ),
    (
        "every write is on disk already; `quorate backup` and `quorate export` write files",
        "bgrewriteaof bgsave lastsave save",
    ),
    (
        "Quorate has its own replication; `quorate export` writes an RDB file, and `quorate import` follows a Redis",
        "client|import-source failover migrate psync replconf replicaof restore-asking slaveof sync",
    ),
    (
        "`quorate members` and `quorate shards` show and change the cluster",
        "cluster|addslots cluster|addslotsrange cluster|bumpepoch cluster|cancelslotmigrations \
         cluster|count-failure-reports cluster|delslots cluster|delslotsrange cluster|failover cluster|flushslot \
         cluster|flushslots cluster|forget cluster|getslotmigrations cluster|links cluster|meet cluster|migrateslots \
         cluster|migration cluster|myshardid cluster|replicate cluster|reset cluster|saveconfig \
         cluster|set-config-epoch cluster|setslot cluster|slot-stats cluster|syncslots hotkeys trimslots",
    ),
    ("SCAN covers all nodes, unless they redirect", "clusterscan"),
    ("SLOWLOG has the slow commands", "commandlog"),
    (
        "INFO has what is known of the memory",
        "memory|doctor memory|malloc-stats memory|purge memory|stats",
    ),
    ("SIGTERM stops a node", "shutdown"),
    ("it is about the inside of Redis", "debug lolwut pfdebug pfselftest"),
];

/// The ACL categories of those commands, and of the modules that Quorate has.
pub(super) const CATEGORIES: [&str; 9] =
    ["array", "bloom", "cms", "cuckoo", "json", "search", "tdigest", "timeseries", "topk"];

/// Why a command or a subcommand such as `memory|stats` is left out. Returns `None` for any other name.
pub(super) fn reason(name: &[u8]) -> Option<&'static str> {
    let is_meant = |known: &str| {
        let Some((start, rest)) = name.split_at_checked(known.len()) else { return false };
        start.eq_ignore_ascii_case(known.as_bytes())
            && (known.ends_with('.') || matches!(rest, [] | [b'|', ..]))
    };
    ABSENT.iter().find(|(_, names)| names.split(' ').any(is_meant)).map(|(why, _)| *why)
}
