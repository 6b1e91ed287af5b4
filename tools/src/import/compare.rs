//! Reads keys on both sides and compares them.

use quorate_client::Value;
use quorate_kvserver::{KeyRecord, Kind};
use quorate_rdb::Item;

use super::{
    batch::{Batch, Key, Mode},
    error::Stop,
    source::{Query, Reading, Source},
    target::Target,
};
use crate::clock;

/// The assumed bound on the difference between the clocks of Redis, the import and the nodes.
pub(super) const SKEW_MS: u64 = 5000;
/// Before Redis 7.0, a deadline is computed from the replies to two commands.
const DEADLINE_TOLERANCE_MS: u64 = 1000;

pub(super) fn length_query(kind: Kind) -> Query {
    Query::Length(match kind {
        Kind::String => "STRLEN",
        Kind::List => "LLEN",
        Kind::Set => "SCARD",
        Kind::SortedSet => "ZCARD",
        Kind::Hash => "HLEN",
        Kind::Stream => "XLEN",
    })
}

/// Returns the keys that differ, except those that may just have expired on one side. `visit` gets each value of the source.
pub(super) fn differences(
    source: &mut Source,
    target: &mut Target,
    queries: &[(Key, Query)],
    visit: impl FnMut(&Key, &Item),
) -> Result<Vec<Key>, Stop> {
    compare(|| clock::wall_ms() + SKEW_MS, source, target, queries, visit)
}

/// Like [`differences`], without the exception.
pub(super) fn all_differences(
    source: &mut Source,
    target: &mut Target,
    queries: &[(Key, Query)],
    visit: impl FnMut(&Key, &Item),
) -> Result<Vec<Key>, Stop> {
    compare(|| 0, source, target, queries, visit)
}

fn compare(
    horizon_ms: fn() -> u64,
    source: &mut Source,
    target: &mut Target,
    queries: &[(Key, Query)],
    mut visit: impl FnMut(&Key, &Item),
) -> Result<Vec<Key>, Stop> {
    let (mut batch, mut originals) = (Batch::default(), vec![]);
    for ((key, query), reading) in queries.iter().zip(source.read(queries)?) {
        let item = reading.item(key)?.inspect(|item| visit(key, item));
        if !matches!(item, Some(Item::Unsupported(..))) {
            let digest = match &item {
                Some(Item::Key(KeyRecord { object, .. })) => object.long_string_digest(),
                _ => None,
            };
            let name = match query {
                Query::Length(name) => name,
                _ if digest.is_some() => "DIGEST",
                _ => "DUMP",
            };
            batch.push_key(Mode::Plain, name, key);
            batch.push_key(Mode::Plain, "PEXPIRETIME", key);
            originals.push((key, Summary::of(&reading, item), digest));
        }
    }
    let (mut replies, mut keys) = (target.run(&batch)?.into_iter(), vec![]);
    let horizon_ms = horizon_ms();
    for (key, original, digest) in originals {
        let reply = replies.next().unwrap_or(Value::Null);
        let deadline_ms = match replies.next() {
            Some(Value::Integer(time @ 0..)) => Some(time),
            _ => None,
        };
        let reading = Reading { reply, deadline_ms, offset: None };
        let copy = match digest {
            Some(digest) => {
                let deadline_ms = deadline_ms.map_or(u64::MAX, i64::unsigned_abs);
                let is_same = reading.reply == Value::Bytes(digest.into_bytes());
                original.filter(|_| is_same).map(|original| Summary { deadline_ms, ..original })
            }
            None => Summary::of(&reading, reading.item(key)?),
        };
        if !agree(original, copy, horizon_ms) {
            keys.push(key.clone());
        }
    }
    Ok(keys)
}

#[derive(Clone, Copy)]
struct Summary {
    /// A digest, or a length.
    content: u64,
    deadline_ms: u64,
    field_deadline_ms: u64,
}

impl Summary {
    fn of(reading: &Reading, item: Option<Item>) -> Option<Summary> {
        let (content, field_deadline_ms) = match (item, &reading.reply) {
            (Some(Item::Key(KeyRecord { object, .. })), _) => {
                (object.digest(), object.first_field_deadline())
            }
            (_, Value::Integer(length @ 1..)) => (length.unsigned_abs(), None),
            _ => return None,
        };
        Some(Summary {
            content,
            deadline_ms: reading.deadline_ms.map_or(u64::MAX, i64::unsigned_abs),
            field_deadline_ms: field_deadline_ms.unwrap_or(u64::MAX),
        })
    }
}

/// A key or field that expires before `horizon_ms` may already be gone on one side.
fn agree(one: Option<Summary>, other: Option<Summary>, horizon_ms: u64) -> bool {
    match (one, other) {
        (None, None) => true,
        (Some(only), None) | (None, Some(only)) => {
            only.deadline_ms.min(only.field_deadline_ms) < horizon_ms
        }
        (Some(one), Some(other)) => {
            one.deadline_ms.abs_diff(other.deadline_ms) <= DEADLINE_TOLERANCE_MS
                && (one.content == other.content
                    || one.field_deadline_ms.min(other.field_deadline_ms) < horizon_ms)
        }
    }
}
