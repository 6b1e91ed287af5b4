//! Packs a small collection into the allocation of its entry. Each command unpacks it, which costs as much as a scan.
//!
//! ```text
//! packed   form u8 | items u8 | their bytes u16 (little-endian) | the parts of each item
//! part     varint: twice its length, and then its bytes; or twice the number that it spells, plus one
//! ```
//! An item's parts are the field and the value, the member, or the score without its trailing zeros and the member. The layout
//! exists only in memory.

use smallvec::SmallVec;

use super::{
    Collection, Fields, Hash, Items, Kind, List, Order, Set, SortedSet, fields,
    sorted_set::SCORE_BYTES,
};

const HEAD_BYTES: usize = 4;
/// A number with more digits may not fit its varint.
const DIGITS_MAX: usize = 18;

/// The bytes of a collection that is being packed.
pub(super) type Buffer = SmallVec<[u8; 256]>;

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
    let is_canonical = matches!(part, [b'1'..=b'9', ..] | [b'0']) && part.len() <= DIGITS_MAX;
    let add =
        |sum: u64, byte: &u8| byte.is_ascii_digit().then(|| 10 * sum + u64::from(byte - b'0'));
    if is_canonical && let Some(number) = part.iter().try_fold(0, add) {
        return put_varint(out, 2 * number + 1);
    }
    put_varint(out, 2 * part.len() as u64);
    out.extend_from_slice(part);
}

/// Appends the next part to `out`.
fn take_part(rest: &mut &[u8], out: &mut Vec<u8>) {
    let (mut number, mut used) = (u64::from(rest[0] & 0x7f), 1);
    while rest[used - 1] >= 0x80 {
        number |= u64::from(rest[used] & 0x7f) << (7 * used);
        used += 1;
    }
    let end = if number % 2 == 0 { used + number as usize / 2 } else { used };
    match number % 2 {
        0 => out.extend_from_slice(&rest[used..end]),
        _ => out.extend_from_slice(itoa::Buffer::new().format(number / 2).as_bytes()),
    }
    *rest = &rest[end..];
}

/// Packs a collection, if it is small and its items alone give the same collection again.
pub(super) fn pack(collection: &Collection) -> Option<Buffer> {
    let items = collection.items();
    let is_plain = match collection {
        Collection::Hash(hash) => hash.deadlines_len() == 0,
        Collection::List(_) | Collection::Set(_) => true,
        Collection::SortedSet(set) => set.is_small(),
        Collection::Stream(_) | Collection::Rope(_) => false,
    };
    if !is_plain
        || items.is_empty()
        || items.is_paged()
        || !Items::fit_a_leaf(items.len(), items.bytes())
    {
        return None;
    }
    let [low, high] = (items.bytes() as u16).to_le_bytes();
    let mut out = Buffer::from_slice(&[collection.form(), items.len() as u8, low, high]);
    match collection {
        Collection::Hash(hash) => hash.fields().iter().for_each(|(field, value)| {
            put_part(&mut out, field);
            put_part(&mut out, value);
        }),
        Collection::Set(Set(members)) => members.iter().for_each(|(it, _)| put_part(&mut out, it)),
        Collection::SortedSet(_) => items.iter().for_each(|item| {
            let (score, member) = item.split_at(SCORE_BYTES);
            let zeros = score.iter().rev().take_while(|byte| **byte == 0).count();
            put_part(&mut out, &score[..SCORE_BYTES - zeros]);
            put_part(&mut out, member);
        }),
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

    pub(super) fn unpack(self) -> Collection {
        let (rest, kind) = (&mut &self.0[HEAD_BYTES..], Kind::of_form(self.form()));
        let items = Items::of_one_leaf(self.len(), self.bytes(), |out| match kind {
            Kind::Hash | Kind::Set => {
                fields::put_head(out, |out| take_part(rest, out));
                if kind == Kind::Hash {
                    take_part(rest, out);
                }
            }
            Kind::SortedSet => {
                let end = out.len() + SCORE_BYTES;
                take_part(rest, out);
                out.resize(end, 0);
                take_part(rest, out);
            }
            _ => take_part(rest, out),
        });
        let order = Order::of_form(self.form()).unwrap_or_default();
        match kind {
            Kind::Hash => Collection::Hash(Hash::of_fields(Fields::of_items(items, order))),
            Kind::Set => Collection::Set(Set(Fields::of_items(items, order))),
            Kind::SortedSet => Collection::SortedSet(SortedSet::of_items(items)),
            _ => Collection::List(List(items)),
        }
    }
}

/// Estimates the size of a packed collection from what even a cold one tells. Returns `None` if it is too large.
pub(super) fn estimate(form: u8, items: usize, bytes: u64) -> Option<u64> {
    // Packing drops an item's end and head, and adds the lengths of its parts.
    let saved = match (Kind::of_form(form), Order::of_form(form)) {
        (Kind::Set, Some(Order::Integers)) => 14,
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
    use rand::{Rng, SeedableRng, seq::IndexedRandom};
    use rand_chacha::ChaCha8Rng;

    use super::{super::Typed, *};

    #[test]
    fn packed_collection_unpacks_to_the_same_items() {
        let odd = ["", "0", "00", "-1", "1x", "999999999999999999", "9223372036854775807", "\0"];
        let mut packed = 0;
        for seed in 0..300 {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let text = |rng: &mut ChaCha8Rng| match (seed % 3, rng.random_range(0..10)) {
                (0, _) | (_, 0..5) => (rng.random::<u64>() >> rng.random_range(1..64)).to_string(),
                (_, 5..9) => odd.choose(rng).unwrap().to_string(),
                _ => "long".repeat(rng.random_range(0..40)),
            };
            let (mut hash, mut list) = (Hash::default(), List::default());
            let (mut set, mut sorted) = (Set::default(), SortedSet::new());
            for _ in 0..rng.random_range(1..80) {
                let (one, other) = (text(&mut rng), text(&mut rng));
                hash.put(one.as_bytes(), other.as_bytes());
                list.0.push(&[one.as_bytes()]);
                set.0.put(one.as_bytes(), b"");
                let scores = [0.0, -1.5, 7.0, f64::INFINITY, rng.random(), -3.7e76];
                sorted.put(one.as_bytes(), *scores.choose(&mut rng).unwrap());
            }
            let (hash, list) = (hash.into_collection(), list.into_collection());
            for collection in [hash, list, set.into_collection(), sorted.into_collection()] {
                let Some(bytes) = pack(&collection) else { continue };
                assert_eq!(Packed(&bytes).unpack(), collection, "seed {seed}");
                assert_eq!(Packed(&bytes).bytes(), collection.bytes(), "seed {seed}");
                packed += 1;
            }
        }
        assert!(packed > 600, "{packed}");
    }
}
