//! SORT for lists, sets and sorted sets, with lookups in other keys.

use std::{
    cell::{Cell, RefCell},
    ops::Range,
};

use bytes::Bytes;
use quorate_protocol::FeatureLevel;

use super::{
    answers::{bulk, many, too_large_to_load, too_many_bytes},
    command::{Run, StoreCommand},
    context::{Answer, Reader, Writer},
    errors,
    floats::{ReadFloat, read_float},
    key_positions::Keys,
    sort_options::Sort,
};
use crate::{
    ANSWER_BYTES_MAX, Key, RedisCall, Store, Value,
    store::{Collection, Hash, Items, List, Loads, Room, Set, Typed, View},
};

pub(super) const COMMANDS: &[StoreCommand] = &[
    StoreCommand::new("sort", -2, "generic", Run::Write(sort)).uses(&["OW update", "RO access"])
        .flags("write denyoom movablekeys")
        .also(Keys::SORTED)
        .says(
            "key [BY pattern] [LIMIT offset count] [GET pattern...] [ASC|DESC] [ALPHA] [STORE destination]",
            "Returns or stores the elements of a collection in order",
        ),
    StoreCommand::new("sort_ro", -2, "generic", Run::Read(sort_ro))
        .flags("readonly movablekeys")
        .since("7.0.0")
        .says(
            "key [BY pattern] [LIMIT offset count] [GET pattern...] [ASC|DESC] [ALPHA]",
            "Returns the elements of a collection in order",
        ),
];

/// The memory that it takes to sort an element, and the most that a lookup in a hash keeps.
const ELEMENT_BYTES: u64 = 48;
const LOOKUP_BYTES_MAX: u64 = 16 * 1024;

impl Sort<'_> {
    /// Returns the sorted results. `find` looks up a key. Fails once the values that it has found exceed what `store` may load.
    fn run<'e>(
        &self,
        key: &[u8],
        find: &dyn Fn(&[u8]) -> Option<View<'e>>,
        float: ReadFloat,
        store: &Store,
    ) -> Result<Vec<Option<&'e [u8]>>, Value> {
        let (bytes, bytes_max) = (Cell::new(0), store.loaded_bytes_max());
        let counted = |name: &[u8]| {
            let found = (bytes.get() <= bytes_max).then(|| find(name))??;
            let more = match found {
                View::String(text) => text.len() as u64,
                View::Collection(hash @ Collection::Hash(_)) => {
                    hash.items().bytes().min(LOOKUP_BYTES_MAX)
                }
                View::Collection(other) => {
                    other.items().bytes() + other.items().len() as u64 * ELEMENT_BYTES
                }
            };
            bytes.update(|bytes| bytes.saturating_add(more));
            (bytes.get() <= bytes_max).then_some(found)
        };
        let sorted = self.sorted(key, &counted, float, store.room(0));
        if bytes.get() > bytes_max { Err(too_large_to_load()) } else { sorted }
    }

    fn sorted<'e>(
        &self,
        key: &[u8],
        find: &dyn Fn(&[u8]) -> Option<View<'e>>,
        float: ReadFloat,
        room: Room,
    ) -> Result<Vec<Option<&'e [u8]>>, Value> {
        // A list or a sorted set that keeps its order needs only the elements within the limit.
        let window = |len: usize| {
            let from = self.skipped.min(len);
            let to = from.saturating_add(self.count.unwrap_or(len)).min(len);
            match (self.is_unsorted, self.is_descending) {
                (true, false) => from..to,
                (true, true) => len - to..len - from,
                (false, _) => 0..len,
            }
        };
        let (mut elements, is_set) = elements(find(key), window)?;
        let skipped = if self.is_unsorted && !is_set { 0 } else { self.skipped };
        // A set is unordered, but a stored result needs a defined order.
        let by = self.by.filter(|_| !self.is_unsorted);
        if self.is_unsorted && !is_set {
            if self.is_descending {
                elements.reverse();
            }
        } else if self.is_text || self.is_unsorted {
            let weight = |element| match by {
                Some(pattern) => follow(pattern, element, find),
                None => Some(element),
            };
            elements.sort_by_cached_key(|element| (weight(element), *element));
            if self.is_descending {
                elements.reverse();
            }
        } else {
            let weight = |element: &'e [u8]| {
                let text = by.map_or(Some(element), |pattern| follow(pattern, element, find));
                Some((text.map_or(Some(0.0), |text| number(text, float))?, element))
            };
            let weighted: Option<Vec<(f64, &[u8])>> = elements.into_iter().map(weight).collect();
            let mut weighted = weighted.ok_or_else(|| {
                Value::error("ERR One or more scores can't be converted into double")
            })?;
            weighted.sort_by(|(one, first), (other, second)| {
                one.partial_cmp(other).expect("they are numbers").then(first.cmp(second))
            });
            if self.is_descending {
                weighted.reverse();
            }
            elements = weighted.into_iter().map(|(_, element)| element).collect();
        }
        let wanted = elements.into_iter().skip(skipped).take(self.count.unwrap_or(usize::MAX));
        if self.get.is_empty() {
            return Ok(wanted.map(Some).collect());
        }
        // The patterns multiply the results. No reply has room for more than these.
        let results = wanted.len().saturating_mul(self.get.len());
        if results > ANSWER_BYTES_MAX / Value::HEAD_BYTES {
            self.destination.ok_or_else(too_many_bytes)?;
            room.check(results.saturating_mul(size_of::<&[u8]>()) as u64).map_err(Value::error)?;
        }
        let each = |element| self.get.iter().map(move |pattern| follow(pattern, element, find));
        Ok(wanted.flat_map(each).collect())
    }
}

/// Returns a collection's elements, and whether they are unordered. Of ordered ones, it returns only a window.
fn elements(
    value: Option<View<'_>>,
    window: impl Fn(usize) -> Range<usize>,
) -> Result<(Vec<&[u8]>, bool), Value> {
    let Some(value) = value else { return Ok((vec![], false)) };
    match value {
        View::Collection(Collection::List(List(items))) => {
            Ok((items.range(window(items.len())).collect(), false))
        }
        View::Collection(Collection::Set(Set(fields))) => {
            Ok((fields.iter().map(|(member, _)| member).collect(), true))
        }
        View::Collection(Collection::SortedSet(set)) => {
            Ok((set.range(window(set.len())).map(|(member, _)| member).collect(), false))
        }
        _ => Err(Value::error(errors::WRONG_TYPE)),
    }
}

/// Parses a number as C does: an empty string is 0.
fn number(text: &[u8], float: ReadFloat) -> Option<f64> {
    if text.is_empty() {
        return Some(0.0);
    }
    let number = float(text.trim_ascii_start())?;
    let is_too_large = number.is_infinite() && text.iter().any(u8::is_ascii_digit);
    (!is_too_large).then_some(number)
}

/// Looks up a pattern. `element` replaces the `*`, and `->` selects a hash field.
fn follow<'e>(
    pattern: &[u8],
    element: &'e [u8],
    find: &dyn Fn(&[u8]) -> Option<View<'e>>,
) -> Option<&'e [u8]> {
    if pattern == b"#" {
        return Some(element);
    }
    let star = pattern.iter().position(|byte| *byte == b'*')?;
    let (before, behind) = (&pattern[..star], &pattern[star + 1..]);
    let arrow = behind.windows(2).position(|pair| pair == b"->");
    let arrow = arrow.filter(|at| at + 2 < behind.len());
    let value = find(&[before, element, &behind[..arrow.unwrap_or(behind.len())]].concat())?;
    match (arrow, value) {
        (Some(at), View::Collection(hash)) => Hash::of(hash)?.fields().get(&behind[at + 2..]),
        (None, View::String(text)) => Some(text.value()),
        _ => None,
    }
}

fn sort(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let sort = Sort::read(args, true, writer.has_all_keys())?;
    let found = sort.run(&args[1], &|key| writer.view(key), writer.float(), writer.store)?;
    let Some(destination) = sort.destination else { return answer(writer.store, found) };
    let (mut items, count, room) = (Items::new(), found.len(), writer.room_at(destination));
    for value in found {
        items.push(&[value.unwrap_or_default()]);
        room.check(items.bytes()).map_err(Value::error)?;
        items.fit(writer.store.pager());
    }
    writer.put_collection(destination, List(items).into_collection())?;
    Ok(Value::count(count as u64))
}

fn sort_ro(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let sort = Sort::read(args, false, reader.has_all_keys())?;
    answer(reader.store, sort.run(&args[1], &|key| reader.view(key), reader.float(), reader.store)?)
}

/// Returns the keys that a call would look up, given the store's current values.
pub(super) fn keys_read(store: &Store, call: &RedisCall) -> Vec<Key> {
    let (keys, loads) = (RefCell::new(vec![]), Loads::default());
    let find = |key: &[u8]| {
        keys.borrow_mut().push(Key::copy_from_slice(key));
        store.entry(store.address(call.database, key)).map(|entry| loads.view(entry))
    };
    if let Ok(sort) = Sort::read(&call.args, true, true) {
        // The keys that were looked up before an error count too.
        let _ =
            sort.run(&call.args[1], &find, read_float(store.level().max(FeatureLevel(2))), store);
    }
    keys.into_inner()
}

fn answer(store: &Store, found: Vec<Option<&[u8]>>) -> Answer {
    many(store, found.into_iter().map(|value| value.map_or(Value::Null, bulk)), Value::Array)
}
