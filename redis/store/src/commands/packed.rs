//! Redis' DUMP encodings of collections; see [`dump`](super::dump).
//!
//! ```text
//! 1 list, 2 set, 4 hash, 5 sorted set   number of elements | elements one by one
//! 11 set of integers                    size of each u32 | number u32 | integers         in a string
//! 16 hash, 17 sorted set, 20 set        a listpack                                       in a string
//! 18 list                               number of nodes | 1 and an element, or 2 and a listpack
//! 15, 19, 21, 26, 27 stream             see `packed_streams`
//! 24, 25 hash with deadlines            see `packed_hashes`
//! listpack                              bytes u32 | number u16 | elements | 0xff
//! ```
//! DUMP writes the first four types, because every Redis version reads them. RESTORE does not
//! support ziplists, which Redis used for small collections before 7.0.

use bytes::{Buf, BufMut};
use quorate_protocol::FeatureLevel;

use super::{
    floats::digits,
    packed_hashes,
    packed_streams::{self, StreamLayout},
    rdb::{BAD, UNKNOWN_TYPE, elements, length, put_length, put_text, signed, take_text},
};
use crate::store::{Collection, Hash, List, Room, Set, SortedSet, Stream, Typed, Unix};

/// A JSON document is the value of a module: its type, the module's name and version as a number, and the mark of one string.
/// A zero follows that string.
const JSON_HEAD: [u8; 11] = [7, 0x81, 0x45, 0xe2, 0x52, 0x38, 0xdf, 0x91, 0x2c, 0x03, 5];

/// Appends a collection's type byte and content.
pub(super) fn put_collection(
    bytes: &mut Vec<u8>,
    collection: &Collection,
    unix: Unix,
    layout: StreamLayout,
) {
    if let Collection::Hash(hash) = collection
        && hash.deadlines_len() > 0
    {
        bytes.push(packed_hashes::WRITTEN);
        return packed_hashes::put_hash(bytes, hash, unix);
    }
    if let Collection::Rope(rope) = collection {
        bytes.push(0);
        return put_text(bytes, &rope.to_vec());
    }
    if let Collection::Json(json) = collection {
        bytes.extend(JSON_HEAD);
        put_text(bytes, &json.text());
        return bytes.push(0);
    }
    if let Collection::Stream(stream) = collection {
        bytes.push(layout.kind);
        return packed_streams::put_stream(bytes, stream, layout);
    }
    put_elements(bytes, collection);
}

/// Appends a collection other than a stream or a rope, without field deadlines.
pub(crate) fn put_elements(bytes: &mut Vec<u8>, collection: &Collection) {
    bytes.push(match collection {
        Collection::List(_) => 1,
        Collection::Set(_) => 2,
        Collection::Hash(_) => 4,
        _ => 5,
    });
    put_length(bytes, collection.items().len());
    match collection {
        Collection::List(List(items)) => items.iter().for_each(|item| put_text(bytes, item)),
        Collection::Set(Set(members)) => {
            members.iter().for_each(|(member, _)| put_text(bytes, member));
        }
        Collection::Hash(hash) => hash.fields().iter().for_each(|(field, value)| {
            put_text(bytes, field);
            put_text(bytes, value);
        }),
        Collection::SortedSet(set) => set.iter().for_each(|(member, score)| {
            put_text(bytes, member);
            bytes.put_f64_le(score);
        }),
        Collection::Stream(_) | Collection::Rope(_) | Collection::Json(_) => {}
    }
}

/// Builds a collection element by element.
enum CollectionBuilder {
    List(List),
    Set(Set),
    Hash(Hash),
    SortedSet(SortedSet),
}

impl CollectionBuilder {
    fn takes_pairs(&self) -> bool {
        matches!(self, CollectionBuilder::Hash(_) | CollectionBuilder::SortedSet(_))
    }

    /// Adds an element with its value or score. Returns `None` for a duplicate or an invalid score.
    fn take(&mut self, element: &[u8], other: &[u8]) -> Option<()> {
        let is_new = match self {
            CollectionBuilder::List(List(items)) => {
                items.push(&[element]);
                true
            }
            CollectionBuilder::Set(Set(members)) => members.put(element, b""),
            CollectionBuilder::Hash(hash) => hash.put(element, other),
            CollectionBuilder::SortedSet(set) => {
                let score: f64 = std::str::from_utf8(other).ok()?.parse().ok()?;
                let is_new = !score.is_nan() && set.score(element).is_none();
                if is_new {
                    set.put(element, score);
                }
                is_new
            }
        };
        is_new.then_some(())
    }

    fn bytes(&self) -> u64 {
        match self {
            CollectionBuilder::List(List(items)) => items.bytes(),
            CollectionBuilder::Set(Set(members)) => members.items().bytes(),
            CollectionBuilder::Hash(hash) => hash.bytes(),
            CollectionBuilder::SortedSet(set) => set.bytes(),
        }
    }

    fn finish(self) -> Collection {
        match self {
            CollectionBuilder::List(list) => list.into_collection(),
            CollectionBuilder::Set(set) => set.into_collection(),
            CollectionBuilder::Hash(hash) => hash.into_collection(),
            CollectionBuilder::SortedSet(set) => set.into_collection(),
        }
    }
}

/// Consumes and decodes a collection with type number `kind`.
pub(super) fn take_collection(
    kind: u8,
    value: &mut &[u8],
    unix: Unix,
    level: FeatureLevel,
    room: Room,
) -> Result<Collection, &'static str> {
    let may_pad = level.rules().has_corrections();
    if let Some(rest) = value
        .strip_prefix(&JSON_HEAD[1..])
        .filter(|_| kind == JSON_HEAD[0] && level.rules().has_documents())
    {
        *value = rest;
        let text =
            quorate_json::compact(&take_text(value)?).ok().filter(|_| value.try_get_u8() == Ok(0));
        return Ok(Collection::Json(crate::store::Json::of_text(&text.ok_or(BAD)?, level)));
    }
    if packed_hashes::READ.contains(&kind) {
        return packed_hashes::take_hash(kind, value, unix, may_pad, room)
            .map(Hash::into_collection);
    }
    if packed_streams::reads(kind, level) {
        return packed_streams::take_stream(kind, value, level, room).map(Stream::into_collection);
    }
    let mut maker = match kind {
        1 | 18 => CollectionBuilder::List(List::default()),
        2 | 11 | 20 => CollectionBuilder::Set(Set::default()),
        4 | 16 => CollectionBuilder::Hash(Hash::default()),
        5 | 17 => CollectionBuilder::SortedSet(SortedSet::new()),
        _ => return Err(UNKNOWN_TYPE),
    };
    match kind {
        1 | 2 | 4 | 5 => {
            for _ in 0..length(value)? {
                let element = take_text(value)?;
                let other = match kind {
                    4 => take_text(value)?,
                    5 => digits(value.try_get_f64_le().map_err(|_| BAD)?).into_bytes(),
                    _ => vec![],
                };
                maker.take(&element, &other).ok_or(BAD)?;
                room.check(maker.bytes())?;
            }
        }
        11 => {
            let integers = take_text(value)?;
            let mut integers = &integers[..];
            let size = integers.try_get_u32_le().map_err(|_| BAD)? as usize;
            let number = integers.try_get_u32_le().map_err(|_| BAD)? as usize;
            if ![2, 4, 8].contains(&size) || Some(integers.len()) != number.checked_mul(size) {
                return Err(BAD);
            }
            for integer in integers.chunks(size) {
                maker.take(signed(integer).to_string().as_bytes(), b"").ok_or(BAD)?;
            }
        }
        18 => {
            for _ in 0..length(value)? {
                let (container, node) = (length(value)?, take_text(value)?);
                match container {
                    1 => maker.take(&node, b"").ok_or(BAD)?,
                    2 => take_listpack(&node, &mut maker, may_pad).ok_or(BAD)?,
                    _ => return Err(BAD),
                }
                room.check(maker.bytes())?;
            }
        }
        _ => take_listpack(&take_text(value)?, &mut maker, may_pad).ok_or(BAD)?,
    }
    let collection = maker.finish();
    if collection.is_empty() { Err(BAD) } else { Ok(collection) }
}

fn take_listpack(pack: &[u8], maker: &mut CollectionBuilder, may_pad: bool) -> Option<()> {
    let elements = elements(pack, may_pad)?;
    let step = if maker.takes_pairs() { 2 } else { 1 };
    let elements = elements.chunks(step);
    let mut elements = elements.map(|pair| (pair.len() == step).then_some(pair));
    elements.try_for_each(|pair| {
        let pair = pair?;
        maker.take(&pair[0], pair.get(1).map_or(&[], |other| other))
    })
}
