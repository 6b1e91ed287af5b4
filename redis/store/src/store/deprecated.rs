//! Released estimates of the bytes that a command will copy. No node uses them, since replicas count their replies.

use std::collections::BTreeSet;

use quorate_protocol::cold::Transit;

use super::{ANSWER_BYTES_MAX, Entry, Kind, Need, Store};
use crate::{RedisCall, canonical_i64, commands::reach};

/// A command that fetches only shorter values needs no turn for that.
const LONG_VALUE_BYTES: u32 = 32 << 10;
/// Among many operations, this part of the usual size is large already.
const CROWDED_PART: u64 = 16;

/// Whether a command may return much of a collection, or send it to another group.
fn copies_items(name: &str, call: &RedisCall) -> bool {
    match name {
        "lpos" | "sismember" | "smismember" | "zmscore" | "xlen" | "zscore" => false,
        "sort" | "sunionstore" | "xread" | "xreadgroup" | "zpopmax" | "zpopmin" | "zunionstore" => {
            true
        }
        _ => call.is_read || name.ends_with("pop"),
    }
}

fn copies_whole(name: &str) -> bool {
    matches!(name, "copy" | "dump" | "rename" | "renamenx")
}

/// The most that a command copies of a string.
fn string_bytes_max(name: &str, call: &RedisCall) -> u64 {
    let offset = |at: usize| canonical_i64(call.args.get(at)?);
    match name {
        "get" | "getdel" | "getex" | "getset" | "mget" | "vget" => u64::MAX,
        "getrange" | "substr" => match offset(2).zip(offset(3)) {
            Some((from, to)) if (from < 0) == (to < 0) => to.abs_diff(from),
            _ => u64::MAX,
        },
        _ if copies_whole(name) || call.is_script() => u64::MAX,
        _ => 0,
    }
}

impl Store {
    /// Estimates the bytes that a command copies from the keys that it names.
    #[deprecated(note = "count the reply instead")]
    pub fn copied_bytes(&self, call: &RedisCall) -> u64 {
        let name = call.command().map_or("", |command| command.name);
        let (of_string, copies_items) = (string_bytes_max(name, call), copies_items(name, call));
        if of_string == 0 && !copies_items {
            return 0;
        }
        let of_entry = |entry: &Entry| match entry.resident() {
            _ if entry.kind() == Kind::String => entry.weight().min(of_string),
            _ if copies_whole(name) => entry.weight(),
            _ if !copies_items => 0,
            Some(collection) => reach::bytes(call, collection),
            None => entry.weight(),
        };
        let each = call
            .keys()
            .map(|key| self.stored(self.address(call.database, key)).map_or(0, of_entry));
        let bytes = if reach::is_intersection(call) { each.min().unwrap_or(0) } else { each.sum() };
        bytes.min(ANSWER_BYTES_MAX as u64)
    }

    /// Returns the size of the small values that a loan for these commands would copy, however short their replies are.
    #[deprecated(note = "count the reply instead")]
    pub fn lent_bytes<'a>(&self, calls: impl Iterator<Item = &'a RedisCall>) -> u64 {
        let mut keys = BTreeSet::new();
        for call in calls {
            let read = call.key_uses().into_iter().filter(|(_, needs_value)| *needs_value);
            keys.extend(read.map(|(key, _)| (call.database, key)));
        }
        let entries =
            keys.into_iter().filter_map(|(database, key)| self.stored(self.address(database, key)));
        entries.filter(|entry| self.copies_value(entry, Need::Small)).map(Entry::weight).sum()
    }

    /// The bytes of the long strings that a command would have to read from disk, however short its reply is.
    #[deprecated(note = "count the reply instead")]
    pub fn missing_string_bytes(&self, call: &RedisCall) -> u64 {
        if self.totals.cold.keys == 0 {
            return 0;
        }
        let stubs = call
            .value_keys()
            .filter_map(|key| self.stored(self.address(call.database, key))?.stub());
        let missing = stubs.filter(|(file, stub)| {
            stub.block.bytes >= LONG_VALUE_BYTES && !file.is_cached(stub.block)
        });
        missing.map(|(_, stub)| u64::from(stub.block.bytes)).sum()
    }

    /// Returns whether an operation of this size is large, and has the node make room if so.
    #[deprecated(note = "count the reply instead")]
    pub fn expect_bytes(&self, bytes: u64, is_crowded: bool) -> bool {
        let part = if is_crowded { CROWDED_PART } else { 1 };
        let is_large = bytes > 0 && bytes > self.transit().large_bytes / part;
        if let Some(pager) = self.pager().filter(|_| is_large) {
            pager.make_room(Transit::COPIES * bytes);
        }
        is_large
    }
}
