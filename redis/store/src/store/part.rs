//! Splits collections of any size into parts for transfer.
//!
//! ```text
//! items    that many times: length u32 (little-endian) | item
//! ```
//! A hash's field deadlines follow its fields, in separate parts.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::{
    collection::{Collection, Kind, ROPE_FORM},
    hash::is_deadline,
};

/// Identifies a part of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectionPart {
    /// The collection's type and field order.
    pub form: u8,
    /// Index of the part's first item.
    pub from: u64,
    /// Whether this is the last part.
    pub is_last: bool,
}

impl CollectionPart {
    /// Whether it belongs to a long string. Such a part requires feature level 7.
    pub fn is_of_string(&self) -> bool {
        self.form == ROPE_FORM
    }

    /// Whether it belongs to a JSON document. Such a part requires feature level 10.
    pub fn is_of_json(&self) -> bool {
        self.form == super::JSON_FORM
    }

    /// Whether these items of it are the deadlines of a hash's fields, which follow the fields.
    pub fn has_deadlines(&self, items: &[u8]) -> bool {
        are_deadlines(*self, items)
    }
}

impl Collection {
    /// Returns the number of items to transfer, including field deadlines.
    pub(crate) fn carried_len(&self) -> usize {
        let deadlines = match self {
            Collection::Hash(hash) => hash.deadlines_len(),
            _ => 0,
        };
        self.items().len() + deadlines
    }

    /// Encodes items from index `from` until they reach `bytes_max`, and also returns the next
    /// index. Field deadlines are relative to log time `since`.
    pub(crate) fn part(
        &self,
        from: usize,
        bytes_max: usize,
        since: u64,
    ) -> (CollectionPart, Bytes, usize) {
        let (mut items, mut to) = (BytesMut::new(), from);
        let mut put = |item: &[u8]| {
            let has_room = items.len() < bytes_max || items.is_empty();
            if has_room {
                items.put_u32_le(item.len() as u32);
                items.put_slice(item);
                to += 1;
            }
            has_room
        };
        match (self, from.checked_sub(self.items().len())) {
            (Collection::Hash(hash), Some(from)) => {
                let _ = hash.deadline_items(from, since).all(|item| put(&item));
            }
            _ => _ = self.items().scan(from..).all(|item| put(&item)),
        }
        let (form, from, is_last) = (self.form(), from as u64, to == self.carried_len());
        (CollectionPart { form, from, is_last }, items.freeze(), to)
    }

    /// Appends a part. Field deadlines are relative to log time `since`. Returns `false` if the
    /// part is invalid or out of order.
    pub(crate) fn extend(&mut self, part: CollectionPart, mut items: &[u8], since: i64) -> bool {
        let is_next = part.from == self.items().len() as u64 || are_deadlines(part, items);
        if part.form != self.form() || !is_next {
            return false;
        }
        while !items.is_empty() {
            let length = items.try_get_u32_le().map_or(usize::MAX, |length| length as usize);
            let is_taken = match (items.split_off(..length.min(usize::MAX - 1)), &mut *self) {
                (None, _) => false,
                (Some(item), Collection::Hash(hash)) if is_deadline(item) => {
                    hash.take_deadline(item, since)
                }
                (Some(item), _) => self.push_item(item),
            };
            if !is_taken {
                return false;
            }
        }
        match self {
            _ if part.is_last => self.complete(),
            Collection::SortedSet(set) => set.index_early(),
            _ => true,
        }
    }

    /// Creates a collection from its first part.
    pub(crate) fn begin(part: CollectionPart, items: &[u8], since: i64) -> Option<Collection> {
        let mut collection = Collection::of_form(part.form)?;
        (part.from == 0 && collection.extend(part, items, since)).then_some(collection)
    }
}

/// Whether a part holds field deadlines instead of fields. Some fields may expire before such a
/// part arrives. The type matters, because a list element can look like a deadline.
pub(super) fn are_deadlines(part: CollectionPart, items: &[u8]) -> bool {
    let is_hash = Collection::of_form(part.form).is_some_and(|found| found.kind() == Kind::Hash);
    is_hash && items.get(4..).is_some_and(is_deadline)
}

#[cfg(test)]
mod tests {
    use super::{
        super::{Deadline, Earliest, Now, collection::Typed, hash::Hash},
        *,
    };

    #[test]
    fn collection_is_rebuilt_from_its_parts_and_rejects_invalid_ones() {
        let mut hash = Hash::default();
        (0..1000).for_each(|number: u32| _ = hash.put(&number.to_le_bytes(), b"value"));
        (0..500).for_each(|number: u32| {
            hash.set_deadline(&number.to_le_bytes(), Some(Deadline::in_log(1000)))
        });
        let hash = hash.into_collection();
        for bytes_max in [0, 100, 5000, usize::MAX] {
            let (first, items, _) = hash.part(0, bytes_max, 300);
            let mut copy = Collection::begin(first, &items, 300).unwrap();
            assert!(!copy.extend(first, &items, 300), "it is there");
            while copy.carried_len() < 1500 {
                let (part, items, to) = hash.part(copy.carried_len(), bytes_max, 300);
                let cut = &items[..items.len() - 1];
                assert!(
                    !copy.clone().extend(part, cut, 300) || are_deadlines(part, cut),
                    "it is cut off"
                );
                assert!(copy.extend(part, &items, 300));
                assert_eq!((to, part.is_last), (copy.carried_len(), to == 1500));
            }
            assert_eq!(copy, hash);
        }
    }

    #[test]
    fn transfer_skips_the_deadlines_of_removed_fields() {
        let mut hash = Hash::default();
        ["one", "other"].iter().for_each(|field| _ = hash.put(field.as_bytes(), b"value"));
        hash.set_deadline(b"one", Some(Deadline::in_log(70)));
        hash.set_deadline(b"other", Some(Deadline::in_log(90)));
        let mut copy = hash.clone();
        let (part, items, _) = hash.into_collection().part(2, 1000, 60);
        assert_eq!(copy.remove_expired(Now { time_ms: 80, ..Now::default() }, 10), 1);
        let mut copy = copy.into_collection();
        assert!(copy.extend(part, &items, 1000) && part.is_last);
        assert_eq!(
            (copy.items().len(), copy.due()),
            (1, Earliest::of(Some(Deadline::in_log(1030))))
        );
    }
}
