//! The work of commands that visit much and return little. Uncharged, a loop of them could hold up its group for hours.
//!
//! A unit takes Redis at least 2 ns. The figures depend only on replicated state, and a change needs a new feature level.

use crate::{
    RedisCall, Value,
    commands::{StoreCommand, arguments::is},
    store::{Entry, Store},
};

const BYTES_PER_UNIT: usize = 128;
const UNITS_PER_ELEMENT: usize = 2;
const UNITS_PER_MEMBER: usize = 8;

/// What a command has certainly visited, beyond its arguments and its reply.
pub(super) fn of(store: &Store, command: &StoreCommand, call: &RedisCall, reply: &Value) -> usize {
    let (args, database) = (&call.args[..], call.database);
    let sources = || {
        let keys = command.keys_of(args).skip(usize::from(command.name.ends_with("store")));
        keys.map(|key| store.entry(store.address(database, key)))
    };
    let items = || sources().map(|entry| entry.map_or(0, Entry::item_count));
    let bytes = || sources().map(|entry| entry.map_or(0, |it| it.weight() as usize));
    let has = |word| args.iter().any(|arg| is(arg, word));
    let has_missed = || matches!(reply, Value::Null | Value::Integer(-1..=0));
    match command.name.trim_end_matches("store") {
        _ if matches!(reply, Value::Error(_)) => 0,
        "bitcount" if args.len() == 2 => bytes().sum::<usize>() / BYTES_PER_UNIT,
        "bitop" | "digest" | "pfmerge" => bytes().sum::<usize>() / BYTES_PER_UNIT,
        "lcs" => bytes().fold(1, usize::saturating_mul) / 4,
        "linsert" | "lrem" if has_missed() => items().sum::<usize>() * UNITS_PER_ELEMENT,
        "lpos" if *reply == Value::Null && !has("MAXLEN") => {
            items().sum::<usize>() * UNITS_PER_ELEMENT
        }
        "sunion" | "zunion" => items().sum::<usize>() * UNITS_PER_MEMBER,
        "sdiff" | "zdiff" => items().take(1).sum::<usize>() * UNITS_PER_MEMBER,
        "sort" | "sort_ro" if !has("BY") => items().take(1).sum::<usize>() * UNITS_PER_MEMBER,
        "sinter" | "sintercard" | "zinter" | "zintercard" if !has("LIMIT") => {
            items().min().unwrap_or(0) * UNITS_PER_MEMBER
        }
        _ if command.group == "json" => bytes().sum::<usize>() / BYTES_PER_UNIT,
        "ft.search" | "ft.aggregate" | "ft.tagvals" => {
            store.key_count(crate::Database::FIRST) as usize
        }
        "keys" => store.key_count(database) as usize * UNITS_PER_MEMBER,
        _ => 0,
    }
}
