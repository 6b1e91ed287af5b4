//! The values that consist of items: all types but strings, and ropes.

use std::ops::Range;

use super::{
    Earliest,
    fields::{Fields, Order},
    hash::Hash,
    items::Items,
    json::Json,
    rope::Rope,
    sorted_set::SortedSet,
    stream::Stream,
};

/// A list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct List(pub(crate) Items);

/// A set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Set(pub(crate) Fields);

impl Default for Set {
    fn default() -> Set {
        Set(Fields::new(Order::Integers))
    }
}

/// A value other than a flat string. It is never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Collection {
    Hash(Hash),
    List(List),
    Set(Set),
    SortedSet(SortedSet),
    Stream(Stream),
    Rope(Rope),
    Json(Json),
}

/// The Redis type of a value. A JSON document counts as a list, because its items are stored and moved like one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Bytes.
    String,
    /// See LPUSH.
    List,
    /// See SADD.
    Set,
    /// See ZADD.
    SortedSet,
    /// See HSET.
    Hash,
    /// See XADD.
    Stream,
}

impl Kind {
    /// All types. A type's index is its number on disk and on the wire.
    pub(crate) const ALL: [Kind; 6] =
        [Kind::String, Kind::List, Kind::Set, Kind::SortedSet, Kind::Hash, Kind::Stream];

    /// The type of a valid form; see [`Collection::form`].
    pub(super) fn of_form(form: u8) -> Kind {
        Kind::ALL[usize::from(form & 0x0f)]
    }

    /// Returns the type's name in statistics.
    pub(crate) fn plural(self) -> &'static str {
        match self {
            Kind::String => "strings",
            Kind::List => "lists",
            Kind::Set => "sets",
            Kind::SortedSet => "sorted_sets",
            Kind::Hash => "hashes",
            Kind::Stream => "streams",
        }
    }

    /// Returns the name that TYPE reports.
    pub fn name(self) -> &'static str {
        match self {
            Kind::String => "string",
            Kind::List => "list",
            Kind::Set => "set",
            Kind::SortedSet => "zset",
            Kind::Hash => "hash",
            Kind::Stream => "stream",
        }
    }
}

/// One of the types of a [`Collection`].
pub(crate) trait Typed: Default + 'static {
    const KIND: Kind;
    const IS_JSON: bool;

    /// Returns a shared empty value.
    fn none() -> &'static Self;
    fn of(collection: &Collection) -> Option<&Self>;
    fn of_mut(collection: &mut Collection) -> Option<&mut Self>;
    fn into_collection(self) -> Collection;
}

macro_rules! typed {
    ($type:ident, $kind:ident, $none:expr) => {
        impl Typed for $type {
            const KIND: Kind = Kind::$kind;
            const IS_JSON: bool = matches!(stringify!($type).as_bytes(), b"Json");

            fn none() -> &'static Self {
                static NONE: $type = $none;
                &NONE
            }

            fn of(collection: &Collection) -> Option<&Self> {
                match collection {
                    Collection::$type(found) => Some(found),
                    _ => None,
                }
            }

            fn of_mut(collection: &mut Collection) -> Option<&mut Self> {
                match collection {
                    Collection::$type(found) => Some(found),
                    _ => None,
                }
            }

            fn into_collection(self) -> Collection {
                Collection::$type(self)
            }
        }
    };
}

typed!(Hash, Hash, Hash::new(Order::Arrival));
typed!(List, List, List(Items::new()));
typed!(Set, Set, Set(Fields::new(Order::Integers)));
typed!(SortedSet, SortedSet, SortedSet::new());
typed!(Stream, Stream, Stream::new());
typed!(Rope, String, Rope::new());
typed!(Json, List, Json(Items::new()));

/// The field orders, indexed by the upper bits of a collection's form byte.
const ORDERS: [Order; 3] = [Order::Arrival, Order::Integers, Order::Hashes];
const ORDER_SHIFT: u32 = 4;
/// The form of a rope. That of a flat string is 0.
pub(crate) const ROPE_FORM: u8 = 1 << ORDER_SHIFT;
/// The form of a JSON document.
pub(crate) const JSON_FORM: u8 = Kind::List as u8 | 1 << ORDER_SHIFT;

impl Order {
    pub(super) fn of_form(form: u8) -> Option<Order> {
        ORDERS.get(usize::from(form >> ORDER_SHIFT)).copied()
    }
}

impl Collection {
    pub(crate) fn kind(&self) -> Kind {
        match self {
            Collection::Hash(_) => Kind::Hash,
            Collection::List(_) | Collection::Json(_) => Kind::List,
            Collection::Set(_) => Kind::Set,
            Collection::SortedSet(_) => Kind::SortedSet,
            Collection::Stream(_) => Kind::Stream,
            Collection::Rope(_) => Kind::String,
        }
    }

    pub(crate) fn items(&self) -> &Items {
        match self {
            Collection::Hash(hash) => hash.fields().items(),
            Collection::Set(Set(members)) => members.items(),
            Collection::List(List(items)) | Collection::Json(Json(items)) => items,
            Collection::SortedSet(set) => set.items(),
            Collection::Stream(stream) => stream.items(),
            Collection::Rope(rope) => rope.items(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.items().is_empty()
    }

    /// Returns the earliest field deadline.
    pub(crate) fn due(&self) -> Earliest {
        match self {
            Collection::Hash(hash) => hash.due(),
            _ => Earliest::NEVER,
        }
    }

    /// Returns the size of the stored data.
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Collection::SortedSet(set) => set.bytes(),
            Collection::Hash(hash) => hash.bytes(),
            // Its gaps count, because a reply has them.
            Collection::Rope(rope) => rope.len() as u64,
            other => other.items().bytes(),
        }
    }

    /// Encodes the type and field order, which rebuild the collection together with its items. See
    /// [`Collection::of_form`].
    pub(crate) fn form(&self) -> u8 {
        let order = match self {
            Collection::Hash(hash) => hash.fields().order(),
            Collection::Set(Set(members)) => members.order(),
            Collection::Rope(_) => return ROPE_FORM,
            Collection::Json(_) => return JSON_FORM,
            _ => Order::Arrival,
        };
        self.kind() as u8 | (order as u8) << ORDER_SHIFT
    }

    /// Creates an empty collection. Returns `None` if `form` is invalid.
    pub(crate) fn of_form(form: u8) -> Option<Collection> {
        let order = Order::of_form(form)?;
        let collection = match *Kind::ALL.get(usize::from(form & 0x0f))? {
            Kind::String => Collection::Rope(Rope::new()),
            Kind::Hash if order == Order::Integers => return None,
            Kind::Hash => Collection::Hash(Hash::new(order)),
            Kind::List if form == JSON_FORM => Collection::Json(Json::default()),
            Kind::List => Collection::List(List::default()),
            Kind::Set => Collection::Set(Set(Fields::new(order))),
            Kind::SortedSet => Collection::SortedSet(SortedSet::new()),
            Kind::Stream => Collection::Stream(Stream::new()),
        };
        (collection.form() == form).then_some(collection)
    }

    /// Appends an encoded item. Returns `false` if it is invalid or out of order.
    pub(crate) fn push_item(&mut self, item: &[u8]) -> bool {
        match self {
            Collection::Hash(hash) => hash.push_item(item),
            Collection::Set(Set(fields)) => {
                fields.push_item(item) && fields.at(fields.len() - 1).1.is_empty()
            }
            Collection::List(List(items)) | Collection::Json(Json(items)) => {
                items.push(&[item]);
                true
            }
            Collection::SortedSet(set) => set.push_item(item),
            Collection::Stream(stream) => stream.push_item(item),
            Collection::Rope(rope) => rope.push_item(item),
        }
    }

    /// The sequences that form a collection: its items, and the deadlines of a hash's fields.
    pub(crate) const SEQUENCES: u8 = 2;

    /// Returns a sequence, and whether it is sorted by the bytes of its items.
    pub(crate) fn sequence(&self, number: u8) -> (&Items, bool) {
        match (self, number) {
            (Collection::Hash(hash), 0) => (self.items(), hash.fields().order() == Order::Hashes),
            (Collection::Set(Set(members)), 0) => (self.items(), members.order() == Order::Hashes),
            (_, 0) => (self.items(), !matches!(self.kind(), Kind::List | Kind::String)),
            (Collection::Hash(hash), _) => (hash.scored_deadlines(), true),
            _ => (Items::none(), true),
        }
    }

    /// Replaces a range of a sequence with encoded items. Returns `false` if they are invalid or out of order.
    pub(crate) fn splice(&mut self, sequence: u8, range: Range<usize>, items: &[&[u8]]) -> bool {
        match (self, sequence) {
            (Collection::Hash(hash), 0) => hash.splice(range, items),
            (Collection::Hash(hash), 1) => hash.splice_deadlines(range, items),
            (Collection::Set(Set(members)), 0) => members.splice(range, items, false),
            (Collection::List(List(list)) | Collection::Json(Json(list)), 0) => {
                list.splice(range, items, false)
            }
            (Collection::SortedSet(set), 0) => set.splice(range, items),
            (Collection::Stream(stream), 0) => stream.splice(range, items),
            (Collection::Rope(rope), 0) => rope.splice(range, items),
            _ => false,
        }
    }

    /// Finishes a restore. Returns `false` if the items do not form a valid collection.
    pub(crate) fn complete(&mut self) -> bool {
        let is_whole = match self {
            Collection::Hash(hash) => hash.complete(),
            Collection::SortedSet(set) => set.complete(),
            Collection::Stream(stream) => stream.complete(),
            Collection::Rope(rope) => rope.complete(),
            _ => true,
        };
        is_whole && !self.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_collection_is_rebuilt_from_its_encoding_and_items() {
        let mut all = vec![];
        for len in [1, 100, 1000_u32] {
            let names = || (0..len).map(|number| format!("{number}=x"));
            let (mut hash, mut list) = (Hash::default(), List::default());
            let (mut set, mut integers, mut sorted) =
                (Set::default(), Set::default(), SortedSet::new());
            for (number, name) in names().enumerate() {
                hash.put(name.as_bytes(), b"value");
                list.0.push(&[name.as_bytes()]);
                set.0.put(name.as_bytes(), b"");
                integers.0.put(number.to_string().as_bytes(), b"");
                sorted.put(name.as_bytes(), number as f64 / 3.0);
            }
            all.extend([hash.into_collection(), list.into_collection(), set.into_collection()]);
            all.extend([integers.into_collection(), sorted.into_collection()]);
        }
        for collection in all {
            let mut copy = Collection::of_form(collection.form()).unwrap();
            assert!(!copy.complete(), "none is empty");
            assert!(collection.items().iter().all(|item| copy.push_item(item)));
            assert!(copy.complete());
            assert_eq!(copy, collection);
        }
        assert_eq!((0..=u8::MAX).filter(|form| Collection::of_form(*form).is_some()).count(), 10);
    }
}
