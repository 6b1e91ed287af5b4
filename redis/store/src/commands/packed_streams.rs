//! Redis' DUMP encodings of streams; see [`dump`](super::dump).
//!
//! ```text
//! 15 stream     number of nodes, then each: its first id | a listpack       in strings
//!               entries u | last id
//! from 19       first id | highest removed id | entries ever added
//!               number of groups, then each: name | last id | from 19: entries read
//!                 number of pending entries, then each: id | given u64 | times
//!                 number of consumers, then each: name | seen u64 | from 21: active u64
//!                   number of its pending entries, then their ids
//!                 from 27: number of released entries, then their ids
//! from 26       seconds | messages for each producer | number of producers, then each: name
//!                 number of messages, then each: name | id
//!               messages ever added | duplicates
//! node          entries | removed ones | number of fields | fields | 0, then each entry:
//!                 flags | milliseconds and number above the first id | number of fields and fields, or as above |
//!                 values | elements of this entry
//! ```

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};
use quorate_protocol::FeatureLevel;

use super::{
    rdb::{BAD, PADDED_LENGTHS, elements, length, put_length, put_text, take_number, take_text},
    stream_producers::check_names,
};
use crate::{
    Server,
    store::{Consumer, Group, Head, Id, Idempotence, Message, Pending, Room, Stream, fields},
};

// The type numbers, each named after what it adds.
const FIRST: u8 = 15;
const COUNTERS: u8 = 19;
const ACTIVE_TIMES: u8 = 21;
const PRODUCERS: u8 = 26;
const RELEASED: u8 = 27;

/// Whether RESTORE accepts a type number as a stream.
pub(super) fn reads(kind: u8, level: FeatureLevel) -> bool {
    matches!(kind, FIRST | COUNTERS | ACTIVE_TIMES)
        || level.rules().is_redis_8() && matches!(kind, PRODUCERS | RELEASED)
}

/// How a stream is written.
#[derive(Clone, Copy)]
pub(super) struct StreamLayout {
    pub(super) kind: u8,
    /// See [`PADDED_LENGTHS`].
    pub(super) pads: bool,
}

impl StreamLayout {
    pub(super) fn of(server: Server) -> StreamLayout {
        let kind = match server {
            Server::Redis70 => COUNTERS,
            Server::Redis74 | Server::Valkey90 | Server::Valkey91 => ACTIVE_TIMES,
            Server::Redis86 => PRODUCERS,
            Server::Redis88 => RELEASED,
        };
        StreamLayout { kind, pads: server.pads() }
    }
}

/// Whether a stream has a field or value that servers lay out differently.
pub(crate) fn depends_on_padding(stream: &Stream) -> bool {
    let mut parts = stream.all().flat_map(|(_, packed)| fields(packed));
    // A long text has a head of five bytes.
    parts.any(|part| PADDED_LENGTHS.contains(&(part.len() + 5)))
}

/// An entry has the same fields as the node.
const HAS_FIELDS_OF_NODE: i64 = 2;
const IS_REMOVED: i64 = 1;

/// Maximum entries and bytes per node, as in Redis.
const NODE_ENTRIES: usize = 100;
const NODE_BYTES: usize = 4096;

#[derive(Default)]
struct Listpack {
    bytes: Vec<u8>,
    elements: usize,
    may_pad: bool,
}

impl Listpack {
    /// Finishes the element that starts at `from` by appending its length.
    fn end(&mut self, from: usize) {
        let length = self.bytes.len() - from;
        let steps = (1..5).take_while(|steps| length >> (7 * steps) > 0).count()
            + usize::from(self.may_pad && PADDED_LENGTHS.contains(&length));
        for step in (0..=steps).rev() {
            let part = (length >> (7 * step)) as u8 & 0x7f;
            self.bytes.push(if step == steps { part } else { part | 0x80 });
        }
        self.elements += 1;
    }

    fn put_integer(&mut self, number: i64) {
        let from = self.bytes.len();
        if let Ok(short @ 0..0x80) = u8::try_from(number) {
            self.bytes.push(short);
        } else if let Ok(number) = i32::try_from(number) {
            self.bytes.push(0xf3);
            self.bytes.put_i32_le(number);
        } else {
            self.bytes.push(0xf4);
            self.bytes.put_i64_le(number);
        }
        self.end(from);
    }

    fn put_text(&mut self, text: &[u8]) {
        let from = self.bytes.len();
        match text.len() {
            short @ 0..0x40 => self.bytes.push(0x80 | short as u8),
            length => {
                self.bytes.push(0xf0);
                self.bytes.put_u32_le(length as u32);
            }
        }
        self.bytes.extend_from_slice(text);
        self.end(from);
    }

    fn finish(self) -> Vec<u8> {
        let mut whole = vec![];
        whole.put_u32_le((4 + 2 + self.bytes.len() + 1) as u32);
        whole.put_u16_le(u16::try_from(self.elements).unwrap_or(u16::MAX));
        whole.extend(self.bytes);
        whole.push(0xff);
        whole
    }
}

fn put_id(bytes: &mut Vec<u8>, id: Id) {
    put_length(bytes, id.ms() as usize);
    put_length(bytes, id.number() as usize);
}

/// Appends bytes as a string, even if they look like a number.
fn put_raw(bytes: &mut Vec<u8>, text: &[u8]) {
    put_length(bytes, text.len());
    bytes.extend_from_slice(text);
}

fn node(entries: &[(Id, &[u8])], may_pad: bool) -> Vec<u8> {
    let mut pack = Listpack { may_pad, ..Listpack::default() };
    let first = entries.first().map_or(Id::MIN, |(id, _)| *id);
    [entries.len() as i64, 0, 0, 0].into_iter().for_each(|number| pack.put_integer(number));
    for (id, packed) in entries {
        let parts = fields(packed).count() as i64;
        pack.put_integer(0);
        pack.put_integer(id.ms().wrapping_sub(first.ms()) as i64);
        pack.put_integer(id.number().wrapping_sub(first.number()) as i64);
        pack.put_integer(parts / 2);
        fields(packed).for_each(|part| pack.put_text(part));
        pack.put_integer(parts + 4);
    }
    pack.finish()
}

/// Appends a stream, without its type byte.
pub(super) fn put_stream(bytes: &mut Vec<u8>, stream: &Stream, layout: StreamLayout) {
    let (mut nodes, mut open, mut held) = (vec![], vec![], 0);
    for (id, packed) in stream.all() {
        open.push((id, packed));
        held += packed.len();
        if open.len() == NODE_ENTRIES || held >= NODE_BYTES {
            nodes.push(std::mem::take(&mut open));
            held = 0;
        }
    }
    nodes.extend(Some(open).filter(|open| !open.is_empty()));
    put_length(bytes, nodes.len());
    for entries in nodes {
        put_raw(bytes, &entries[0].0.0.to_be_bytes());
        put_raw(bytes, &node(&entries, layout.pads));
    }
    let head = stream.head();
    put_length(bytes, stream.len());
    [head.last, stream.first(), head.removed].into_iter().for_each(|id| put_id(bytes, id));
    put_length(bytes, head.added as usize);
    put_length(bytes, stream.groups().len());
    stream.groups().for_each(|(name, group)| put_group(bytes, stream, (&name, group), layout.kind));
    if layout.kind >= PRODUCERS {
        put_producers(bytes, stream);
    }
}

fn put_ids(bytes: &mut Vec<u8>, ids: &[Id]) {
    put_length(bytes, ids.len());
    ids.iter().for_each(|id| bytes.put_u128(id.0));
}

fn put_group(bytes: &mut Vec<u8>, stream: &Stream, (name, group): (&[u8], Group), kind: u8) {
    put_text(bytes, name);
    put_id(bytes, group.last);
    put_length(bytes, group.read.unwrap_or(u64::MAX) as usize);
    put_length(bytes, stream.pending_count(name, None));
    for (id, pending) in stream.pending_from(name, Id::MIN) {
        bytes.put_u128(id.0);
        bytes.put_u64_le(pending.owner().1);
        put_length(bytes, pending.times as usize);
    }
    let mut consumers: BTreeMap<Vec<u8>, (Consumer, Vec<Id>)> = BTreeMap::new();
    for (consumer, known) in stream.consumers(name) {
        let owned = stream.owned(name, &consumer, Id::MIN).collect();
        consumers.insert(consumer, (known, owned));
    }
    let released = stream.released(name);
    // In the older types, every pending entry needs a consumer.
    if kind < RELEASED && !released.is_empty() {
        let nobody = (Consumer { seen: 0, active: None }, vec![]);
        consumers.entry(vec![]).or_insert(nobody).1.extend(&released);
    }
    put_length(bytes, consumers.len());
    for (consumer, (known, owned)) in consumers {
        put_text(bytes, &consumer);
        bytes.put_u64_le(known.seen);
        if kind >= ACTIVE_TIMES {
            bytes.put_u64_le(known.active.unwrap_or(u64::MAX));
        }
        put_ids(bytes, &owned);
    }
    if kind >= RELEASED {
        put_ids(bytes, &released);
    }
}

fn put_producers(bytes: &mut Vec<u8>, stream: &Stream) {
    let Idempotence { seconds, messages_max, added, duplicates } = stream.idempotence();
    let messages: Vec<Message> = stream.messages().collect();
    let producers = || messages.chunk_by(|one, other| one.producer == other.producer);
    let head = [seconds as usize, messages_max as usize, producers().count()];
    head.into_iter().for_each(|number| put_length(bytes, number));
    for own in producers() {
        put_raw(bytes, &own[0].producer);
        put_length(bytes, own.len());
        for message in own {
            put_raw(bytes, &message.name);
            put_id(bytes, message.id);
        }
    }
    [added, duplicates].into_iter().for_each(|count| put_length(bytes, count as usize));
}

fn take_producers(value: &mut &[u8], stream: &mut Stream, room: Room) -> Result<(), &'static str> {
    let mut setting =
        |most| take_number(value).ok().filter(|it| (1..=most).contains(it)).ok_or(BAD);
    let seconds = setting(Idempotence::SECONDS_MAX)?;
    let messages_max = setting(Idempotence::MESSAGES_MAX)?;
    let settings = Idempotence { seconds, messages_max, ..Idempotence::DEFAULT };
    stream.set_idempotence(settings);
    for _ in 0..length(value)? {
        let producer = take_text(value)?;
        for _ in 0..length(value)? {
            let (name, id) = (take_text(value)?, take_id(value)?);
            check_names(&producer, &name).map_err(|_| BAD)?;
            stream.remember(&Message { producer: producer.clone(), name, id }, 0);
            room.check(stream.items().bytes())?;
        }
    }
    let (added, duplicates) = (take_number(value)?, take_number(value)?);
    stream.set_idempotence(Idempotence { added, duplicates, ..settings });
    Ok(())
}

fn take_id(value: &mut &[u8]) -> Result<Id, &'static str> {
    Ok(Id::new(take_number(value)?, take_number(value)?))
}

/// Decodes a node's entries into `stream`. Returns `None` if the node is invalid. Ends early once the stream exceeds `room`.
fn take_node(first: Id, pack: &[u8], stream: &mut Stream, may_pad: bool, room: Room) -> Option<()> {
    let elements = elements(pack, may_pad)?;
    let mut rest = &elements[..];
    let mut next = || {
        let (element, others) = rest.split_first()?;
        rest = others;
        Some(&element[..])
    };
    let number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse::<i64>().ok();
    let (here, removed) = (number(next()?)?, number(next()?)?);
    let of_node =
        usize::try_from(number(next()?)?).ok().filter(|count| *count <= elements.len())?;
    let names: Vec<&[u8]> = (0..of_node).map(|_| next()).collect::<Option<_>>()?;
    next()?;
    for _ in 0..here.checked_add(removed)? {
        let flags = number(next()?)?;
        let (ms, above) = (number(next()?)? as u64, number(next()?)? as u64);
        let id = Id::new(first.ms().wrapping_add(ms), first.number().wrapping_add(above));
        let mut parts = vec![];
        match flags & HAS_FIELDS_OF_NODE {
            0 => {
                let pairs = usize::try_from(number(next()?)?).ok()?;
                for _ in 0..pairs.checked_mul(2)? {
                    parts.push(next()?);
                }
            }
            _ => {
                for name in &names {
                    parts.extend([name, next()?]);
                }
            }
        }
        next()?;
        if flags & IS_REMOVED == 0 {
            if id <= stream.head().last {
                return None;
            }
            stream.add(id, parts.into_iter());
            if room.check(stream.items().bytes()).is_err() {
                break;
            }
        }
    }
    Some(())
}

/// Consumes and decodes a stream with type number `kind`.
pub(super) fn take_stream(
    kind: u8,
    value: &mut &[u8],
    level: FeatureLevel,
    room: Room,
) -> Result<Stream, &'static str> {
    let (mut stream, may_pad) = (Stream::new(), level.rules().has_corrections());
    stream.set_head(Head::default());
    for _ in 0..length(value)? {
        let first = take_text(value)?;
        let first = first.try_into().map_err(|_| BAD)?;
        take_node(Id(u128::from_be_bytes(first)), &take_text(value)?, &mut stream, may_pad, room)
            .ok_or(BAD)?;
        room.check(stream.items().bytes())?;
    }
    // Early versions of Redis 5 miscounted after a trim, and Redis 7 loads their files.
    if length(value)? != stream.len() && (kind != FIRST || !level.rules().is_redis_8()) {
        return Err(BAD);
    }
    let mut head = Head { last: take_id(value)?, added: stream.len() as u64, ..Head::default() };
    if head.last < stream.head().last {
        return Err(BAD);
    }
    if kind >= COUNTERS {
        take_id(value)?;
        (head.removed, head.added) = (take_id(value)?, take_number(value)?);
    }
    stream.set_head(head);
    for _ in 0..length(value)? {
        take_group(kind, value, &mut stream, room)?;
        room.check(stream.items().bytes())?;
    }
    if kind >= PRODUCERS {
        take_producers(value, &mut stream, room)?;
    }
    if level.rules().indexes_pending_early() {
        let groups = Vec::from_iter(stream.groups().map(|(name, _)| name));
        groups.iter().for_each(|group| stream.index_if_grown(group, usize::MAX));
    }
    Ok(stream)
}

fn take_group(
    kind: u8,
    value: &mut &[u8],
    stream: &mut Stream,
    room: Room,
) -> Result<(), &'static str> {
    let take_ms = |value: &mut &[u8]| value.try_get_u64_le().map_err(|_| BAD);
    let take_pending = |value: &mut &[u8]| value.try_get_u128().map(Id).map_err(|_| BAD);
    let name = take_text(value)?;
    let last = take_id(value)?;
    let read = if kind == FIRST { u64::MAX } else { take_number(value)? };
    if stream.group(&name).is_some() {
        return Err(BAD);
    }
    stream.set_group(&name, Group { last, read: Some(read).filter(|read| *read != u64::MAX) });
    let mut pending = BTreeMap::new();
    for _ in 0..length(value)? {
        let (id, given) = (take_pending(value)?, take_ms(value)?);
        pending.insert(id, (given, take_number(value)?));
    }
    for _ in 0..length(value)? {
        let (consumer, seen) = (take_text(value)?, take_ms(value)?);
        let active = if kind >= ACTIVE_TIMES { Some(take_ms(value)?) } else { None };
        let active = active.filter(|active| *active != u64::MAX);
        stream.set_consumer(&name, &consumer, Consumer { seen, active });
        room.check(stream.items().bytes())?;
        for _ in 0..length(value)? {
            let id = take_pending(value)?;
            let (given, times) = pending.remove(&id).ok_or(BAD)?;
            let consumer = consumer.clone();
            stream.give(&name, id, &Pending { consumer, given, times });
            room.check(stream.items().bytes())?;
        }
    }
    for _ in 0..if kind >= RELEASED { length(value)? } else { 0 } {
        let id = take_pending(value)?;
        stream.release(&name, id, pending.remove(&id).ok_or(BAD)?.1);
        room.check(stream.items().bytes())?;
    }
    // Every other pending entry must belong to a consumer.
    if pending.is_empty() { Ok(()) } else { Err(BAD) }
}

#[cfg(test)]
mod tests {
    use quorate_test_support::size::sized;
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    fn sample(rng: &mut ChaCha8Rng) -> Stream {
        let mut stream = Stream::new();
        stream.set_head(Head::default());
        let mut last = Id::new(rng.random(), rng.random());
        for _ in 0..rng.random_range(0..300) {
            last = Id(last.0.saturating_add(rng.random_range(1..1 << 66)));
            let texts: [&[u8]; 4] = [b"", b"17", b"name", &[7; 100]];
            let parts = (0..2 * rng.random_range(1..4)).map(|_| texts[rng.random_range(0..4)]);
            stream.add(last, parts.collect::<Vec<_>>().into_iter());
        }
        let ids: Vec<Id> = stream.all().map(|(id, _)| id).collect();
        for (name, read) in [(&b"one"[..], None), (b"2", Some(7))] {
            stream.set_group(name, Group { last, read });
            stream.set_consumer(name, b"", Consumer { seen: 1, active: None });
            for id in ids.iter().step_by(3) {
                stream.give(name, *id, &Pending { consumer: vec![], given: 5, times: 6 });
            }
        }
        if rng.random() {
            ids.iter().rev().step_by(7).for_each(|id| stream.release(b"one", *id, 2));
            for (id, name) in ids.iter().zip(0..9) {
                stream
                    .remember(&Message { producer: vec![name % 2], name: vec![name], id: *id }, 0);
            }
        }
        stream
    }

    #[test]
    fn stream_dump_round_trips_and_corrupt_payloads_never_panic() {
        let mut rng = ChaCha8Rng::seed_from_u64(5);
        for _ in 0..sized(60, 300) {
            let (stream, mut bytes) = (sample(&mut rng), vec![]);
            let layout = StreamLayout::of(Server::keeping(&stream));
            put_stream(&mut bytes, &stream, layout);
            let mut rest = &bytes[..];
            assert_eq!(
                take_stream(layout.kind, &mut rest, FeatureLevel(5), Room::UNLIMITED),
                Ok(stream)
            );
            assert!(rest.is_empty());
            for _ in 0..20 {
                let mut damaged = bytes.clone();
                let at = rng.random_range(0..damaged.len());
                damaged[at] = rng.random();
                damaged.truncate(rng.random_range(0..=damaged.len()));
                let kinds = [FIRST, COUNTERS, ACTIVE_TIMES, PRODUCERS, RELEASED, layout.kind];
                let _ = take_stream(
                    kinds[rng.random_range(0..6)],
                    &mut &damaged[..],
                    FeatureLevel(5),
                    Room::UNLIMITED,
                );
            }
        }
    }
}
