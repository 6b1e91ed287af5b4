//! A map from unique fields to values. It backs hashes and, with empty values, sets.
//!
//! ```text
//! item     CRC-32 of the field u32 | length of the field u32 | field | value        (big-endian)
//! ```
//! As in Redis, small maps keep insertion order, and small integer sets keep numeric order. Large
//! maps are ordered by hash, so a scan can resume despite concurrent changes.

use std::{ops::Range, sync::Arc};

use quorate_protocol::cold::Pager;

use super::{
    items::{Item, Items, Key},
    key_hash::hash,
};
use crate::canonical_i64;
use smallvec::SmallVec;

/// Maximum entries of a small collection (`hash-max-listpack-entries` and similar).
pub(crate) const FEW: usize = 128;
/// Maximum element size in a small collection (`hash-max-listpack-value` and similar).
pub(crate) const SHORT_BYTES: usize = 64;
/// Maximum entries of an integer set (`set-max-intset-entries`).
const FEW_INTEGERS: usize = 512;

/// Scanning this many items costs about as much as one lookup in a page.
const SCANNED_PER_LOOKUP: usize = 32;

/// Size of the hash and length that precede the field.
const HEAD_BYTES: usize = 8;

/// How fields are ordered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Order {
    /// Insertion order.
    #[default]
    Arrival,
    /// Numeric order. All fields are integers.
    Integers,
    /// Ordered by the hash of the field.
    Hashes,
}

/// Fields with their values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fields {
    items: Items,
    order: Order,
}

/// Returns the item prefix that uniquely identifies `field`.
fn head(field: &[u8]) -> SmallVec<u8, 64> {
    let mut head = SmallVec::with_capacity(HEAD_BYTES + field.len());
    head.extend(hash_and_length(field));
    head.extend(field);
    head
}

fn hash_and_length(field: &[u8]) -> [u8; HEAD_BYTES] {
    (u64::from(hash(field)) << 32 | field.len() as u64).to_be_bytes()
}

/// Appends such a prefix. `append` adds the field.
pub(super) fn put_head(out: &mut Vec<u8>, append: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; HEAD_BYTES]);
    append(out);
    let (head, field) = out[start..].split_at_mut(HEAD_BYTES);
    head.copy_from_slice(&hash_and_length(field));
}

fn hash_of(item: &[u8]) -> u32 {
    item.first_chunk().map_or(0, |hash| u32::from_be_bytes(*hash))
}

/// A field and its value.
pub(crate) type Pair<'a> = (&'a [u8], &'a [u8]);

/// Splits an item into field and value. Returns `None` if it is malformed.
fn split(item: &[u8]) -> Option<Pair<'_>> {
    let (head, rest) = item.split_at_checked(HEAD_BYTES)?;
    let length = u32::from_be_bytes(*head.last_chunk()?) as usize;
    rest.split_at_checked(length)
}

fn parts(item: &[u8]) -> Pair<'_> {
    split(item).expect("stored items are well-formed")
}

impl Fields {
    /// Creates an empty map that uses `order` while it is small.
    pub(crate) const fn new(order: Order) -> Fields {
        Fields { items: Items::new(), order }
    }

    /// Takes the items of another map.
    pub(super) fn of_items(items: Items, order: Order) -> Fields {
        Fields { items, order }
    }

    /// Builds a map in hash order.
    pub(crate) fn hashed<'a>(fields: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Fields {
        let mut items: Vec<Vec<u8>> =
            fields.map(|(field, value)| [&*head(field), value].concat()).collect();
        items.sort_unstable();
        let mut fields = Fields::new(Order::Hashes);
        items.iter().for_each(|item| fields.items.push(&[item]));
        fields
    }

    /// Merges maps in hash order, within the pager's memory. Returns `None` if a field is there twice.
    pub(crate) fn merged(maps: &[Fields], pager: &Arc<dyn Pager>) -> Option<Fields> {
        let mut items = Items::merge(maps.iter().map(Fields::items)).peekable();
        let (mut all, bytes_max) = (Fields::new(Order::Hashes), pager.warm_bytes_max() / 4);
        while let Some(item) = items.next() {
            if items.peek().is_some_and(|next| parts(next).0 == parts(&item).0) {
                return None;
            }
            all.items.push(&[&item]);
            all.items.page_out_above(bytes_max, pager);
        }
        Some(all)
    }

    /// See [`Items::around`].
    pub(crate) fn around(&self, field: &[u8]) -> Range<usize> {
        if self.order == Order::Hashes { self.items.around(&head(field)) } else { 0..self.len() }
    }

    /// The items, for a change that keeps their content.
    pub(crate) fn tree_mut(&mut self) -> &mut Items {
        &mut self.items
    }

    pub(crate) fn order(&self) -> Order {
        self.order
    }

    pub(crate) fn items(&self) -> &Items {
        &self.items
    }

    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    /// Returns a field's index, or its insertion point as `Err`.
    fn place(&self, head: &[u8]) -> Result<usize, usize> {
        let place = match self.order {
            Order::Hashes => self.items.search(head),
            Order::Arrival => {
                let place = self.items.iter().position(|item| item.starts_with(head));
                place.unwrap_or(self.items.len())
            }
            Order::Integers => match canonical_i64(&head[HEAD_BYTES..]) {
                Some(integer) => self.place_of_integer(integer),
                None => self.items.len(),
            },
        };
        match self.items.get(place) {
            Some(item) if item.starts_with(head) => Ok(place),
            _ => Err(place),
        }
    }

    fn place_of_integer(&self, integer: i64) -> usize {
        let (mut low, mut high) = (0, self.items.len());
        while low < high {
            let middle = (low + high) / 2;
            match canonical_i64(self.at(middle).0) < Some(integer) {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        low
    }

    /// Returns the order to use for `len` fields that include `field`.
    fn order_with(&self, field: &[u8], value: &[u8], len: usize) -> Order {
        let is_short = field.len() <= SHORT_BYTES && value.len() <= SHORT_BYTES;
        match self.order {
            Order::Integers if canonical_i64(field).is_some() => match len <= FEW_INTEGERS {
                true => Order::Integers,
                false => Order::Hashes,
            },
            Order::Integers | Order::Arrival if is_short && len <= FEW => Order::Arrival,
            _ => Order::Hashes,
        }
    }

    /// The item of a field.
    fn item(&self, head: &[u8]) -> Option<&[u8]> {
        match self.order {
            Order::Hashes => self.items.of(Key::Beginning(head)),
            _ => self.items.get(self.place(head).ok()?),
        }
    }

    pub(crate) fn get(&self, field: &[u8]) -> Option<&[u8]> {
        self.item(&head(field)).map(|item| parts(item).1)
    }

    pub(crate) fn has(&self, field: &[u8]) -> bool {
        self.look_up(field, |_| ()).is_some()
    }

    /// Like `get`; see [`Items::look_up`].
    pub(crate) fn look_up<T>(&self, field: &[u8], take: impl FnOnce(&[u8]) -> T) -> Option<T> {
        match self.order {
            Order::Hashes => {
                self.items.look_up(Key::Beginning(&head(field)), |item| take(parts(item).1))
            }
            _ => self.get(field).map(take),
        }
    }

    /// Returns a function like `look_up`, which may only get the fields of `source`, in their order. If those are many, it reads
    /// each page once.
    pub(crate) fn finder<'a, T>(
        &'a self,
        source: Option<&Fields>,
        take: fn(&[u8]) -> T,
    ) -> impl FnMut(&[u8]) -> Option<T> + use<'a, T> {
        let is_dense = |source: &Fields| {
            source.order == Order::Hashes && source.len() >= self.len() / SCANNED_PER_LOOKUP
        };
        let scans =
            self.order == Order::Hashes && self.items.is_paged() && source.is_some_and(is_dense);
        let mut rest = scans.then(|| self.items.scan(..).peekable());
        move |field| {
            let Some(rest) = &mut rest else { return self.look_up(field, take) };
            let head = head(field);
            while rest.next_if(|item| **item < *head).is_some() {}
            rest.peek()?.strip_prefix(&*head).map(take)
        }
    }

    /// Like `iter`, for a caller that keeps only what `take` makes of each pair; see [`Items::scan`].
    pub(crate) fn each<T>(&self, take: impl Fn(Pair<'_>) -> T) -> impl Iterator<Item = T> {
        self.items.scan(..).map(move |item| take(parts(&item)))
    }

    /// The members of a set; see [`Items::scan`].
    pub(crate) fn members(&self) -> impl Iterator<Item = Item<'_>> {
        self.items.scan(..).map(|item| item.behind(HEAD_BYTES))
    }

    /// Returns the field and value at an index.
    pub(crate) fn at(&self, place: usize) -> Pair<'_> {
        parts(self.items.get(place).expect("STORE-4: there is no such field"))
    }

    /// Like `at`; see [`Items::look_at`].
    pub(crate) fn look_at<T>(&self, place: usize, take: impl FnOnce(Pair<'_>) -> T) -> T {
        self.items.look_at(place, |item| take(parts(item)))
    }

    /// Sets a field. Returns whether it is new.
    pub(crate) fn put(&mut self, field: &[u8], value: &[u8]) -> bool {
        let head = head(field);
        if self.order == Order::Hashes {
            return self.items.put(Key::Beginning(&head), &[&head, value]);
        }
        let mut place = self.place(&head);
        let order = self.order_with(field, value, self.len() + usize::from(place.is_err()));
        if order != self.order {
            if order == Order::Hashes {
                *self = Fields::hashed(self.iter());
            }
            self.order = order;
            place = self.place(&head);
        }
        match place {
            Ok(place) => self.items.replace(place, &[&head, value]),
            Err(place) => self.items.insert(place, &[&head, value]),
        }
        place.is_err()
    }

    /// Removes a field. Returns whether it existed.
    pub(crate) fn remove(&mut self, field: &[u8]) -> bool {
        let head = head(field);
        match self.order {
            Order::Hashes => self.items.take(Key::Beginning(&head)).is_some(),
            _ => self.place(&head).is_ok_and(|place| {
                self.items.remove(place);
                true
            }),
        }
    }

    /// Removes and returns the field at an index.
    pub(crate) fn remove_at(&mut self, place: usize) -> Vec<u8> {
        parts(&self.items.remove(place)).0.to_vec()
    }

    /// Fields and values, in order.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = Pair<'_>> + Clone {
        self.items.iter().map(parts)
    }

    /// Returns the next cursor (0 at the end), and what `take` makes of at least `count` fields, if available. A small
    /// map returns all its fields at once.
    pub(crate) fn scan<T>(
        &self,
        cursor: u64,
        count: usize,
        take: impl Fn(Pair<'_>) -> T,
    ) -> (u64, impl Iterator<Item = T>) {
        let (next, places) = self.batch(cursor, count);
        (next, self.items.scan(places).map(move |item| take(parts(&item))))
    }

    fn batch(&self, cursor: u64, count: usize) -> (u64, Range<usize>) {
        if self.order != Order::Hashes {
            return (0, 0..self.len());
        }
        // A cursor above the hash range is past the end.
        let first =
            u32::try_from(cursor).map_or(self.len(), |c| self.items.search(&c.to_be_bytes()));
        let hash_at = |place| self.items.look_at(place, hash_of);
        // Fields with the same hash stay in one batch.
        let mut ends = first.saturating_add(count.max(1))..self.len();
        match ends.find(|end| hash_at(*end) != hash_at(end - 1)) {
            Some(end) => (hash_at(end).into(), first..end),
            None => (0, first..self.len()),
        }
    }

    /// Like [`Items::splice`], but also checks the items.
    pub(crate) fn splice(
        &mut self,
        range: Range<usize>,
        items: &[&[u8]],
        has_values: bool,
    ) -> bool {
        let is_valid = |item: &&[u8]| {
            split(item).is_some_and(|(field, value)| {
                hash(field) == hash_of(item) && (has_values || value.is_empty())
            })
        };
        items.iter().all(is_valid) && self.items.splice(range, items, self.order == Order::Hashes)
    }

    /// Appends an item from another map's [`Fields::items`]. Returns `false` if it is invalid or
    /// out of order.
    pub(crate) fn push_item(&mut self, item: &[u8]) -> bool {
        let Some((field, _)) = split(item).filter(|(field, _)| hash(field) == hash_of(item)) else {
            return false;
        };
        let is_last = self.place(&item[..HEAD_BYTES + field.len()]) == Err(self.len());
        if is_last {
            self.items.push(&[item]);
        }
        is_last
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn fields_match_a_model_map_in_every_ordering() {
        for seed in 0..30 {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let order = if seed % 3 == 0 { Order::Integers } else { Order::Arrival };
            let (mut fields, mut model) = (Fields::new(order), BTreeMap::new());
            let most = [20, 200, 1000][seed as usize / 3 % 3];
            for step in 0..3000 {
                let mut field = rng.random_range(-most..most).to_string();
                if seed % 3 == 2 {
                    field.push_str("=some text");
                }
                if rng.random_ratio(2, 3) {
                    let value = "v".repeat(rng.random_range(0..step / 500 + 1));
                    let is_new = fields.put(field.as_bytes(), value.as_bytes());
                    assert_eq!(is_new, model.insert(field, value).is_none());
                } else {
                    assert_eq!(fields.remove(field.as_bytes()), model.remove(&field).is_some());
                }
                assert_eq!(fields.len(), model.len());
            }
            for (field, value) in &model {
                assert_eq!(fields.get(field.as_bytes()), Some(value.as_bytes()));
            }
            let mut found: Vec<_> = fields.iter().collect();
            if fields.order() == Order::Integers {
                assert!(found.is_sorted_by_key(|(field, _)| canonical_i64(field)));
            }
            found.sort_unstable();
            let all = model.iter().map(|(field, value)| (field.as_bytes(), value.as_bytes()));
            assert_eq!(found, all.collect::<Vec<_>>());

            let mut copy = Fields::new(fields.order());
            assert!(fields.items().iter().all(|item| copy.push_item(item)));
            assert_eq!(copy, fields);
            assert!(
                fields.items().iter().all(|item| !copy.push_item(item)),
                "each field is there once"
            );
        }
    }

    #[test]
    fn scan_returns_each_field_that_is_present_throughout_once() {
        let mut fields = Fields::default();
        let name = |number: u32| format!("field {number}").into_bytes();
        (0..1000).for_each(|number| _ = fields.put(&name(number), b""));
        let (mut cursor, mut seen) = (0, vec![]);
        for round in 0.. {
            let (next, found) = fields.scan(cursor, 7, |(field, _)| field.to_vec());
            let found = Vec::from_iter(found);
            assert!(found.len() >= 7 || next == 0);
            seen.extend(found);
            // Add and remove fields above 500 during the scan.
            fields.remove(&name(500 + round * 31 % 500));
            fields.put(&name(1000 + round), b"");
            cursor = next;
            if cursor == 0 {
                break;
            }
        }
        assert!((0..500).all(|number| seen.contains(&name(number))));
        seen.sort_unstable();
        assert!(seen.is_sorted_by(|one, two| one < two), "nothing comes twice");
    }
}
