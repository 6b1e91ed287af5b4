//! Packs a small collection into the allocation of its entry. Each command unpacks it, which costs as much as a scan.
//!
//! ```text
//! packed   form u8 | items u8 | their bytes u16 (little-endian) | for a hash: deadlines u8, and their parts | the parts of each item
//! part     varint: twice its length, and then its bytes; or twice the number that it spells, plus one
//! ```
//! An item's parts are the field and the value, the member, or the score and the member. A score that is no whole number
//! lacks its trailing zeros. A set of integers has only a varint for each, its distance from the former. The layout exists only in memory.

use smallvec::SmallVec;

use super::{
    Collection, Earliest, Fields, Hash, Items, JSON_FORM, Json, Kind, List, Order, Set, SortedSet,
    fields, hash,
    sorted_set::{self, SCORE_BYTES},
};
use crate::canonical_i64;

const HEAD_BYTES: usize = 4;

/// The bytes of a collection that is being packed.
pub(super) type Buffer = SmallVec<u8, 256>;

/// A packed collection.
#[derive(Clone, Copy)]
pub(super) struct Packed<'a>(pub(super) &'a [u8]);

fn put_varint(out: &mut Buffer, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn put_part(out: &mut Buffer, part: &[u8]) {
    match canonical_i64(part) {
        Some(number @ 0..) => put_varint(out, 2 * number.unsigned_abs() + 1),
        _ => put_bytes(out, part),
    }
}

fn put_bytes(out: &mut Buffer, part: &[u8]) {
    put_varint(out, 2 * part.len() as u64);
    out.extend_from_slice_copy(part);
}

fn put_score(out: &mut Buffer, key: [u8; SCORE_BYTES]) {
    // The cast saturates, so only a whole number that fits gives the same score again.
    let whole = sorted_set::score_of(key) as u64 % (1 << f64::MANTISSA_DIGITS);
    if sorted_set::key(whole as f64) == key {
        return put_varint(out, 2 * whole + 1);
    }
    let zeros = key.iter().rev().take_while(|byte| **byte == 0).count();
    put_bytes(out, &key[..SCORE_BYTES - zeros]);
}

/// Appends the next part to `out`.
fn take_part(rest: &mut &[u8], out: &mut Vec<u8>) {
    match take(rest) {
        Ok(number) => out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes()),
        Err(bytes) => out.extend_from_slice(bytes),
    }
}

fn take_varint(rest: &mut &[u8]) -> u64 {
    let (mut number, mut used) = (u64::from(rest[0] & 0x7f), 1);
    while rest[used - 1] >= 0x80 {
        number |= u64::from(rest[used] & 0x7f) << (7 * used);
        used += 1;
    }
    *rest = &rest[used..];
    number
}

/// Splits off the next part: a number, or else bytes.
fn take<'a>(rest: &mut &'a [u8]) -> Result<u64, &'a [u8]> {
    match take_varint(rest) {
        odd if odd % 2 == 1 => Ok(odd / 2),
        even => Err(rest.split_off(..even as usize / 2).expect("a part is whole")),
    }
}

fn take_score(rest: &mut &[u8]) -> [u8; SCORE_BYTES] {
    match take(rest) {
        Ok(whole) => sorted_set::key(whole as f64),
        Err(bytes) => std::array::from_fn(|at| bytes.get(at).copied().unwrap_or(0)),
    }
}

fn put_scored(out: &mut Buffer, items: &Items) {
    for (score, member) in items.iter().filter_map(<[u8]>::split_first_chunk) {
        put_score(out, *score);
        put_part(out, member);
    }
}

fn take_scored(rest: &mut &[u8], len: usize, bytes: u64) -> SortedSet {
    SortedSet::of_items(Items::of_one_leaf(len, bytes, |out| {
        out.extend(take_score(rest));
        take_part(rest, out);
    }))
}

/// Packs a collection, if it is small and its items alone give the same collection again.
pub(super) fn pack(collection: &Collection) -> Option<Buffer> {
    let items = collection.items();
    let fits = |items: &Items| !items.is_paged() && Items::fit_a_leaf(items.len(), items.bytes());
    let is_plain = match collection {
        Collection::Hash(hash) => {
            hash.deadlines().is_none_or(|it| it.is_small() && fits(it.items()))
        }
        Collection::List(_) | Collection::Set(_) | Collection::Json(_) => true,
        Collection::SortedSet(set) => set.is_small(),
        Collection::Stream(_) | Collection::Rope(_) => false,
    };
    (is_plain && !items.is_empty() && fits(items)).then_some(())?;
    let [low, high] = (collection.bytes() as u16).to_le_bytes();
    let mut out = Buffer::from([collection.form(), items.len() as u8, low, high]);
    match collection {
        Collection::Hash(hash) => {
            out.push(hash.deadlines_len() as u8);
            put_scored(&mut out, hash.scored_deadlines());
            let parts = hash.fields().iter().flat_map(<[_; 2]>::from);
            parts.for_each(|part| put_part(&mut out, part));
        }
        Collection::Set(Set(members)) if members.order() == Order::Integers => {
            members.iter().try_fold(0, |former, (member, _)| {
                canonical_i64(member)
                    .inspect(|it| put_varint(&mut out, it.wrapping_sub(former) as u64))
            })?;
        }
        Collection::Set(Set(members)) => members.iter().for_each(|(it, _)| put_part(&mut out, it)),
        Collection::SortedSet(_) => put_scored(&mut out, items),
        _ => items.iter().for_each(|item| put_part(&mut out, item)),
    }
    Some(out)
}

impl Packed<'_> {
    /// See [`Collection::form`].
    pub(super) fn form(self) -> u8 {
        self.0[0]
    }

    pub(super) fn len(self) -> usize {
        self.0[1].into()
    }

    /// See [`Collection::bytes`].
    pub(super) fn bytes(self) -> u64 {
        u16::from_le_bytes([self.0[2], self.0[3]]).into()
    }

    /// The number of deadlines, and what follows it.
    fn body(&self) -> (usize, &[u8]) {
        match (Kind::of_form(self.form()), &self.0[HEAD_BYTES..]) {
            (Kind::Hash, [deadlines, rest @ ..]) => (usize::from(*deadlines), rest),
            (_, rest) => (0, rest),
        }
    }

    /// See [`Collection::due`].
    pub(super) fn due(self) -> Earliest {
        let (count, mut rest) = self.body();
        let scores =
            (0..count).map(|_| sorted_set::score_of((take_score(&mut rest), take(&mut rest)).0));
        scores.map(|it| Earliest::of(Some(hash::of_score(it)))).fold(Earliest::NEVER, Earliest::min)
    }

    pub(super) fn unpack(self) -> Collection {
        let ((count, rest), len, bytes) = (&mut self.body(), self.len(), self.bytes());
        let order = Order::of_form(self.form()).unwrap_or_default();
        let (kind, mut integer) = (Kind::of_form(self.form()), 0_i64);
        let deadlines = (*count > 0).then(|| Box::new(take_scored(rest, *count, bytes)));
        if kind == Kind::SortedSet {
            return Collection::SortedSet(take_scored(rest, len, bytes));
        }
        let items = Items::of_one_leaf(len, bytes, |out| match kind {
            Kind::Set if order == Order::Integers => {
                integer = integer.wrapping_add(take_varint(rest) as i64);
                fields::put_head(out, |out| {
                    out.extend(itoa::Buffer::new().format(integer).bytes())
                });
            }
            Kind::Set => fields::put_head(out, |out| take_part(rest, out)),
            Kind::Hash => {
                fields::put_head(out, |out| take_part(rest, out));
                take_part(rest, out);
            }
            _ => take_part(rest, out),
        });
        match kind {
            Kind::Hash => {
                Collection::Hash(Hash::of_parts(Fields::of_items(items, order), deadlines))
            }
            Kind::Set => Collection::Set(Set(Fields::of_items(items, order))),
            _ if self.form() == JSON_FORM => Collection::Json(Json(items)),
            _ => Collection::List(List(items)),
        }
    }
}

/// Estimates the size of a packed collection from what even a cold one tells. Returns `None` if it is too large.
pub(super) fn estimate(form: u8, items: usize, bytes: u64) -> Option<u64> {
    // Packing drops an item's end and head, and adds the lengths of its parts.
    let saved = match (Kind::of_form(form), Order::of_form(form)) {
        // A distance takes a byte for about three digits.
        (Kind::Set, Some(Order::Integers)) => 4 + 2 * bytes / (3 * items.max(1) as u64),
        (Kind::Hash | Kind::Set, _) => 11,
        (Kind::SortedSet, _) => 7,
        (Kind::List, _) => 3,
        (Kind::String | Kind::Stream, _) => return None,
    };
    let bytes_left = bytes.saturating_sub(saved * items as u64).max(items as u64);
    Items::fit_a_leaf(items, bytes).then_some(HEAD_BYTES as u64 + bytes_left)
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, seq::IndexedRandom};
    use rand_chacha::ChaCha8Rng;

    use super::{
        super::{Deadline, Typed},
        *,
    };

    #[test]
    fn packed_collection_unpacks_to_the_same_items() {
        let odd = ["", "0", "00", "-1", "1x", "999999999999999999", "9223372036854775807", "\0"];
        let mut packed = 0;
        for seed in 0..300 {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let text = |rng: &mut ChaCha8Rng| match (seed % 3, rng.random_range(0..10)) {
                (0, _) | (_, 0..5) => (rng.random::<i64>() >> rng.random_range(0..64)).to_string(),
                (_, 5..9) => odd.choose(rng).unwrap().to_string(),
                _ => "long".repeat(rng.random_range(0..40)),
            };
            let (mut hash, mut list) = (Hash::default(), List::default());
            let (mut set, mut sorted) = (Set::default(), SortedSet::new());
            for _ in 0..rng.random_range(1..80) {
                let (one, other) = (text(&mut rng), text(&mut rng));
                hash.put(one.as_bytes(), other.as_bytes());
                let at = [Deadline::in_log, Deadline::by_calendar]
                    .map(|at| at(rng.random::<u64>() >> 23));
                hash.set_deadline(one.as_bytes(), at.get(rng.random_range(0..6)).copied());
                list.0.push(&[one.as_bytes()]);
                set.0.put(one.as_bytes(), b"");
                let large = (rng.random::<u64>() >> rng.random_range(0..64)) as f64;
                let scores = [0.0, -1.5, -7.0, 7.0, f64::INFINITY, rng.random(), -3.7e76, large];
                sorted.put(one.as_bytes(), *scores.choose(&mut rng).unwrap());
            }
            let (hash, list) = (hash.into_collection(), list.into_collection());
            for collection in [hash, list, set.into_collection(), sorted.into_collection()] {
                let Some(bytes) = pack(&collection) else { continue };
                assert_eq!(Packed(&bytes).unpack(), collection, "seed {seed}");
                assert_eq!(Packed(&bytes).bytes(), collection.bytes(), "seed {seed}");
                assert_eq!(Packed(&bytes).due(), collection.due(), "seed {seed}");
                packed += 1;
            }
        }
        assert!(packed > 600, "{packed}");
    }
}
