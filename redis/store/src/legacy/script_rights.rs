//! Which keys the commands of a script needed rights for, below feature level 2.

use bytes::Bytes;

use crate::{
    commands::Keys,
    users::{CommandTraits, KeyUse},
};

/// Writes that also return stored data.
const BOTH: [&str; 27] = [
    "blmpop",
    "blpop",
    "brpop",
    "bzmpop",
    "bzpopmax",
    "bzpopmin",
    "decr",
    "decrby",
    "getdel",
    "getex",
    "getset",
    "hincrby",
    "hincrbyfloat",
    "incr",
    "incrby",
    "incrbyfloat",
    "lmpop",
    "lpop",
    "move",
    "rpop",
    "setbit",
    "spop",
    "vput",
    "zincrby",
    "zmpop",
    "zpopmax",
    "zpopmin",
];

/// The keys of a request, and how it uses each.
pub(crate) fn keys_used<'a>(
    command: CommandTraits<'_>,
    keys: Option<Keys>,
    args: &'a [Bytes],
) -> Vec<KeyUse<'a>> {
    let has = |words: &[&str]| {
        args.iter()
            .skip(2)
            .any(|arg| words.iter().any(|word| arg.eq_ignore_ascii_case(word.as_bytes())))
    };
    let is_script = command.group == "scripting";
    let uses = |place: usize| match (command.name, place) {
        (name, _) if is_script => (true, !name.ends_with("_ro")),
        ("copy", 0) => (true, false),
        ("blmove" | "brpoplpush" | "lmove" | "rename" | "renamenx" | "rpoplpush" | "smove", 0) => {
            (true, true)
        }
        ("bitop", 0) => (false, true),
        ("bitop", _) => (true, false),
        ("bitfield", _) => (true, has(&["SET", "INCRBY"])),
        ("set", _) => (has(&["GET"]), true),
        // The destination key comes first, if there is one.
        ("georadius" | "georadiusbymember" | "sort", 0) if has(&["STORE", "STOREDIST"]) => {
            (false, true)
        }
        ("georadius" | "georadiusbymember" | "sort", _) => (true, false),
        (name, _) if BOTH.contains(&name) => (true, true),
        // These commands write the first key and read the others.
        (name, 0) if name.ends_with("store") => (false, true),
        (name, _) if name.ends_with("store") => (true, false),
        _ if command.has_flag("write") => (false, true),
        _ => (true, false),
    };
    let keys = keys.into_iter().flat_map(|keys| keys.of(args)).enumerate();
    keys.map(|(place, key)| {
        let (reads, writes) = uses(place);
        KeyUse { key, uses: "", reads, writes }
    })
    .collect()
}
