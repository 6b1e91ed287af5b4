//! Estimates how many bytes a command will copy, before it runs. A wrong estimate never changes a result.

use std::collections::BTreeSet;

use quorate_protocol::cold::Transit;

use super::{ANSWER_BYTES_MAX, Address, Entry, Kind, Need, Store};
use crate::{RedisCall, canonical_i64, commands::reach};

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
    /// The limits of this replica's node.
    pub fn transit(&self) -> Transit {
        self.pager().map_or(Transit::UNLIMITED, |pager| pager.transit())
    }

    /// Estimates the bytes that a command copies from the keys that it names.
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
            .map(|key| self.stored(Address::new(call.database, key)).map_or(0, of_entry));
        let bytes = if reach::is_intersection(call) { each.min().unwrap_or(0) } else { each.sum() };
        bytes.min(ANSWER_BYTES_MAX as u64)
    }

    /// Returns the size of the values in [`Copies`](super::Copies) of a command's keys.
    pub fn fetched_bytes(&self, call: &RedisCall, need: Need) -> u64 {
        self.fetched(call, need).map(Entry::weight).sum()
    }

    /// Returns the size of the small values that a loan for these commands would copy, however short their replies are.
    pub fn lent_bytes<'a>(&self, calls: impl Iterator<Item = &'a RedisCall>) -> u64 {
        let mut keys = BTreeSet::new();
        for call in calls {
            let read = call.key_uses().into_iter().filter(|(_, needs_value)| *needs_value);
            keys.extend(read.map(|(key, _)| (call.database, key)));
        }
        let entries =
            keys.into_iter().filter_map(|(database, key)| self.stored(Address::new(database, key)));
        entries.filter(|entry| self.copies_value(entry, Need::Small)).map(Entry::weight).sum()
    }

    pub(super) fn fetched(&self, call: &RedisCall, need: Need) -> impl Iterator<Item = &Entry> {
        let keys = call.keys().take_while(move |_| need > Need::Version);
        let entries = keys.filter_map(|key| self.stored(Address::new(call.database, key)));
        entries.filter(move |entry| self.copies_value(entry, need))
    }

    /// Returns whether an operation of this size is large, and has the node make room if so.
    pub fn expect_bytes(&self, bytes: u64, is_crowded: bool) -> bool {
        let part = if is_crowded { CROWDED_PART } else { 1 };
        let is_large = bytes > 0 && bytes > self.transit().large_bytes / part;
        if let Some(pager) = self.pager().filter(|_| is_large) {
            pager.make_room(Transit::COPIES * bytes);
        }
        is_large
    }
}
