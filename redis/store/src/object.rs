//! A key's value outside a store, as an import or an export handles it.

use std::hash::{DefaultHasher, Hash as _, Hasher};

use bytes::Bytes;
use quorate_protocol::FeatureLevel;
use triomphe::Arc;

use crate::{
    CollectionPart, Deadline, Kind, Pair, Server, VALUE_BYTES_MAX,
    commands::{
        dump::{self, DumpValue, Flavor},
        packed::put_elements,
        packed_streams::depends_on_padding,
    },
    store::{Collection, Hash, Id, Room, Stream, Unix},
};
use crate::{STRING_BYTES_MAX, commands::rdb, store::Rope};

/// The size at which [`Object::parts`] starts a new part.
const PART_BYTES: usize = 256 * 1024;

/// A value of any type. The deadlines of hash fields are Unix times.
pub struct Object(pub(crate) DumpValue);

impl Object {
    /// Decodes a type byte and the value after it. Returns `None` if they are invalid.
    pub fn decode(bytes: &[u8], rdb_version: u16) -> Option<Object> {
        if let [0, rest @ ..] = bytes {
            let rest = &mut &*rest;
            let text =
                rdb::take_text_up_to(rest, STRING_BYTES_MAX).ok().filter(|_| rest.is_empty())?;
            return Some(Object::of_string(text));
        }
        let mut value = DumpValue::take(
            bytes,
            rdb_version,
            Unix::default(),
            FeatureLevel::NEWEST,
            Room::UNLIMITED,
        )
        .ok()?;
        if let DumpValue::Collection(collection) = &mut value
            && let Collection::Hash(hash) = Arc::make_mut(collection)
        {
            hash.use_calendar();
        }
        Some(Object(value))
    }

    /// A string. One that is too long for a request has [`Object::parts`].
    pub fn of_string(text: Vec<u8>) -> Object {
        if text.len() <= VALUE_BYTES_MAX {
            return Object(DumpValue::String(text));
        }
        let mut rope = Rope::new();
        rope.write(0, &text, None);
        Object(DumpValue::Collection(Arc::new(Collection::Rope(rope))))
    }

    /// Like [`Object::encode_for`].
    pub fn encode(&self, flavor: Flavor) -> Vec<u8> {
        self.encode_for(flavor.into())
    }

    /// Encodes a type byte and the value after it.
    pub fn encode_for(&self, server: Server) -> Vec<u8> {
        dump::exported(&self.0, server)
    }

    /// The oldest Redis that keeps all of the value.
    pub fn oldest_server(&self) -> Server {
        match self.collection() {
            Some(Collection::Stream(stream)) => Server::keeping(stream),
            _ if self.first_field_deadline().is_some() => Server::Redis74,
            _ => Server::Redis70,
        }
    }

    /// Whether its encoding depends on [`Server::pads`].
    pub fn depends_on_padding(&self) -> bool {
        matches!(self.collection(), Some(Collection::Stream(stream)) if depends_on_padding(stream))
    }

    /// Starts a value from its key's first pair in a backup taken at Unix time `taken_ms`.
    pub fn begin(pair: &Pair, taken_ms: i64) -> Option<Object> {
        Some(Object(match pair.extras.part {
            None => DumpValue::String(pair.value.to_vec()),
            Some(part) => {
                DumpValue::Collection(Arc::new(Collection::begin(part, &pair.value, taken_ms)?))
            }
        }))
    }

    /// Encodes one part of a list, a set, a sorted set or a hash for an RDB file, where it can follow the other parts.
    /// Returns the type byte, the number of elements, and those. It is `None` for a part that cannot stand alone.
    pub fn elements_of(pair: &Pair) -> Option<(u8, usize, Vec<u8>)> {
        let part = pair.extras.part.filter(|part| !part.has_deadlines(&pair.value))?;
        let collection =
            Collection::begin(CollectionPart { from: 0, is_last: true, ..part }, &pair.value, 0)?;
        if [Kind::String, Kind::Stream].contains(&collection.kind()) || part.is_of_json() {
            return None;
        }
        let (count, mut head, mut bytes) = (collection.items().len(), vec![0], vec![]);
        rdb::put_length(&mut head, count);
        put_elements(&mut bytes, &collection);
        Some((bytes[0], count, bytes.split_off(head.len())))
    }

    /// Adds the key's next pair. Returns `None` if it does not continue the value.
    pub fn extend(mut self, pair: &Pair, taken_ms: i64) -> Option<Object> {
        let DumpValue::Collection(collection) = &mut self.0 else { return None };
        Arc::make_mut(collection).extend(pair.extras.part?, &pair.value, taken_ms).then_some(self)
    }

    /// The value's type.
    pub fn kind(&self) -> Kind {
        self.collection().map_or(Kind::String, Collection::kind)
    }

    /// Whether it is a JSON document, whose [`Object::kind`] is that of a list.
    pub fn is_json(&self) -> bool {
        matches!(self.collection(), Some(Collection::Json(_)))
    }

    /// The approximate size in memory.
    pub fn bytes(&self) -> usize {
        match &self.0 {
            DumpValue::String(text) => text.len(),
            DumpValue::Collection(collection) => collection.bytes() as usize,
        }
    }

    /// The Unix time at which the first hash field expires.
    pub fn first_field_deadline(&self) -> Option<u64> {
        self.collection()?.due().time_ms(Unix::default())
    }

    /// The text of a string, unless it comes in parts.
    pub fn as_string(&self) -> Option<&[u8]> {
        match &self.0 {
            DumpValue::String(text) => Some(text),
            DumpValue::Collection(_) => None,
        }
    }

    /// What DIGEST replies for a string that comes in parts. It may be too long for a DUMP.
    pub fn long_string_digest(&self) -> Option<String> {
        let Some(Collection::Rope(rope)) = self.collection() else { return None };
        Some(format!("{:016x}", xxhash_rust::xxh3::xxh3_64(&rope.to_vec())))
    }

    /// The parts of a collection, as VRESTORE takes them. A string has them only if it is long.
    pub fn parts(&self) -> impl Iterator<Item = (CollectionPart, Bytes)> {
        let mut from = 0;
        std::iter::from_fn(move || {
            let collection = self.collection().filter(|all| from < all.carried_len())?;
            let mut next = collection.part(from, PART_BYTES, 0);
            // An item of nearly the maximum size needs a part of its own.
            let mut bytes_max = PART_BYTES;
            while next.1.len() > VALUE_BYTES_MAX && bytes_max > 0 {
                bytes_max /= 2;
                next = collection.part(from, bytes_max, 0);
            }
            from = next.2;
            Some((next.0, next.1))
        })
    }

    /// Whether it is a stream with a consumer group.
    pub fn has_consumer_groups(&self) -> bool {
        matches!(self.collection(), Some(Collection::Stream(stream)) if stream.groups().next().is_some())
    }

    /// A hash of the content, independent of encoding and of the order in sets and hashes. It is
    /// comparable only within one process.
    pub fn digest(&self) -> u64 {
        let content = match self.collection() {
            None => sum(self.as_string()),
            Some(Collection::Rope(rope)) => sum([&rope.to_vec()[..]]),
            Some(Collection::Json(json)) => sum([("json", json.text())]),
            Some(Collection::List(list)) => sum(list.0.iter().enumerate()),
            Some(Collection::Set(set)) => sum(set.0.iter()),
            // Adding zero makes -0 equal to 0. Redis keeps the sign in only some encodings.
            Some(Collection::SortedSet(set)) => {
                sum(set.iter().map(|(member, score)| (member, (score + 0.0).to_bits())))
            }
            Some(Collection::Hash(hash)) => sum(hash
                .fields()
                .iter()
                .map(|pair| (pair, hash.deadline(pair.0).map(Deadline::ms)))),
            Some(Collection::Stream(stream)) => digest_stream(stream),
        };
        sum([(self.kind().name(), content)])
    }

    /// Whether the values are equal at the Unix time `now_ms`, if the deadlines of their fields may be off by `tolerance_ms`.
    pub fn is_like(&self, other: &Object, now_ms: u64, tolerance_ms: u64) -> bool {
        let (Some(Collection::Hash(one)), Some(Collection::Hash(other))) =
            (self.collection(), other.collection())
        else {
            return self.digest() == other.digest();
        };
        [(one, other), (other, one)].into_iter().all(|(one, other)| {
            one.fields().iter().all(|(field, value)| {
                let [own, others] = [one, other].map(|hash| field_deadline(hash, field));
                own <= now_ms + tolerance_ms
                    || own.abs_diff(others) <= tolerance_ms
                        && other.fields().get(field) == Some(value)
            })
        })
    }

    /// Whether it is a hash whose fields have all expired at the Unix time `now_ms`.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        let Some(Collection::Hash(hash)) = self.collection() else { return false };
        hash.fields().iter().all(|(field, _)| field_deadline(hash, field) <= now_ms)
    }

    fn collection(&self) -> Option<&Collection> {
        match &self.0 {
            DumpValue::String(_) => None,
            DumpValue::Collection(collection) => Some(collection),
        }
    }
}

fn field_deadline(hash: &Hash, field: &[u8]) -> u64 {
    hash.deadline(field).map_or(u64::MAX, Deadline::ms)
}

/// Omits idle times and counters, which Redis changes without telling its replicas.
fn digest_stream(stream: &Stream) -> u64 {
    let groups = stream.groups().map(|(name, group)| {
        let pending =
            sum(stream.pending_from(&name, Id::MIN).map(|(id, entry)| (id.0, entry.consumer)));
        (name, group.last.0, pending)
    });
    let (entries, own) = (stream.all().map(|(id, fields)| (id.0, fields)), stream.idempotence());
    sum([(sum(entries), stream.head().last.0, sum(groups), own.seconds, own.messages_max)])
}

fn sum(items: impl IntoIterator<Item: std::hash::Hash>) -> u64 {
    items.into_iter().fold(0, |total, item| {
        let mut hasher = DefaultHasher::new();
        item.hash(&mut hasher);
        total.wrapping_add(hasher.finish())
    })
}
