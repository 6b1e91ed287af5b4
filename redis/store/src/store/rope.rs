//! Ropes: long strings that are edited in place.
//!
//! Item `n` has the bytes from `n * PIECE_BYTES` on. It may be short or empty, and then zeros follow it. The last item ends
//! with the string. So an edit, a delta and a move cost only the pieces that changed, and a gap costs next to nothing.

use std::{ops::Range, sync::Arc};

use quorate_protocol::cold::Pager;

use super::Items;
use crate::STRING_BYTES_MAX;

const PIECE_BYTES: usize = 2048;

/// A string in pieces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rope {
    pieces: Items,
    len: usize,
}

impl Rope {
    /// An edit leaves a string of up to this size flat, and copies it.
    pub(crate) const FLAT_BYTES_MAX: usize = 16 * 1024;

    pub(crate) const fn new() -> Rope {
        Rope { pieces: Items::new(), len: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn items(&self) -> &Items {
        &self.pieces
    }

    /// The items, for a change that keeps their content.
    pub(super) fn tree_mut(&mut self) -> &mut Items {
        &mut self.pieces
    }

    /// The indexes of the items that have these bytes.
    pub(crate) fn places(bytes: Range<usize>) -> Range<usize> {
        bytes.start / PIECE_BYTES..bytes.end.div_ceil(PIECE_BYTES)
    }

    /// Gives `visit` the bytes of a range in order, for as long as it returns true. The range must be within the string.
    pub(crate) fn visit(&self, range: Range<usize>, mut visit: impl FnMut(&[u8]) -> bool) {
        let places = Rope::places(range.clone());
        for (piece, at) in self.pieces.scan(places.clone()).zip(places) {
            let start = at * PIECE_BYTES;
            let (from, to) =
                (range.start.saturating_sub(start), PIECE_BYTES.min(range.end - start));
            let stored = &piece[from.min(piece.len())..to.min(piece.len())];
            let zeros = &[0; PIECE_BYTES][..to - from - stored.len()];
            if ![stored, zeros].into_iter().all(|part| part.is_empty() || visit(part)) {
                return;
            }
        }
    }

    pub(crate) fn to_vec(&self) -> Vec<u8> {
        let mut all = Vec::with_capacity(self.len);
        self.visit(0..self.len, |part| {
            all.extend_from_slice(part);
            true
        });
        all
    }

    /// Overwrites bytes, and makes the string long enough for them. It stays within the pager's memory.
    pub(crate) fn write(&mut self, offset: usize, bytes: &[u8], pager: Option<&Arc<dyn Pager>>) {
        if bytes.is_empty() {
            return;
        }
        let end = offset + bytes.len();
        self.len = self.len.max(end);
        (self.pieces.len()..offset / PIECE_BYTES).for_each(|_| self.pieces.push(&[]));
        for at in Rope::places(offset..end) {
            let start = at * PIECE_BYTES;
            let (from, to) = (offset.max(start), end.min(start + PIECE_BYTES));
            let new = &bytes[from - offset..to - offset];
            if new.len() == PIECE_BYTES {
                self.put(at, new);
            } else {
                let (mut piece, mut used) = ([0; PIECE_BYTES], to - start);
                if at < self.pieces.len() {
                    self.pieces.look_at(at, |old| {
                        piece[..old.len()].copy_from_slice(old);
                        used = used.max(old.len());
                    });
                }
                piece[from - start..to - start].copy_from_slice(new);
                self.put(at, &piece[..used]);
            }
            self.pieces.fit(pager);
        }
    }

    fn put(&mut self, at: usize, mut piece: &[u8]) {
        if at * PIECE_BYTES + piece.len() < self.len {
            let zeros = piece.as_rchunks().1.iter().rev().take_while(|part| **part == [0; 16]);
            piece = &piece[..piece.len() - 16 * zeros.count()];
        }
        match at < self.pieces.len() {
            true => self.pieces.replace(at, &[piece]),
            false => self.pieces.push(&[piece]),
        }
    }

    /// Like [`Items::splice`], but also checks the items. [`Rope::complete`] must follow the last splice.
    pub(crate) fn splice(&mut self, range: Range<usize>, items: &[&[u8]]) -> bool {
        let is_valid = items.iter().all(|item| item.len() <= PIECE_BYTES)
            && self.pieces.splice(range, items, false);
        let last = self.pieces.len().checked_sub(1);
        self.len = last.map_or(0, |at| at * PIECE_BYTES + self.pieces.look_at(at, <[u8]>::len));
        is_valid && self.len <= STRING_BYTES_MAX
    }

    /// Appends an item of another rope. Returns `false` if it is invalid.
    pub(crate) fn push_item(&mut self, item: &[u8]) -> bool {
        let len = self.pieces.len() * PIECE_BYTES + item.len();
        let is_valid = item.len() <= PIECE_BYTES && len <= STRING_BYTES_MAX;
        if is_valid {
            self.pieces.push(&[item]);
            self.len = len;
        }
        is_valid
    }

    /// Whether the restored items form a valid rope.
    pub(crate) fn complete(&self) -> bool {
        self.len.div_ceil(PIECE_BYTES) == self.pieces.len()
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn rope_matches_a_flat_string_under_random_edits() {
        for seed in 0..20 {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let (mut rope, mut model) = (Rope::new(), Vec::<u8>::new());
            for _ in 0..200 {
                let offset = match rng.random_range(0..4) {
                    0 => model.len(),
                    1 => rng.random_range(0..40) * PIECE_BYTES,
                    _ => rng.random_range(0..model.len() + 5000),
                };
                let len = [1, 20, PIECE_BYTES, 7000][rng.random_range(0..4)];
                let bytes = vec![rng.random_range(0..3); len];
                rope.write(offset, &bytes, None);
                model.resize(model.len().max(offset + len), 0);
                model[offset..offset + len].copy_from_slice(&bytes);
                let from = rng.random_range(0..model.len());
                let (to, mut read) = (rng.random_range(from..=model.len()), vec![]);
                rope.visit(from..to, |part| {
                    read.extend_from_slice(part);
                    true
                });
                assert!(read == model[from..to], "seed {seed}");
            }
            let mut copy = Rope::new();
            assert!(rope.items().iter().all(|item| copy.push_item(item)) && copy.complete());
            assert!(copy == rope && copy.to_vec() == model, "seed {seed}");
        }
    }

    #[test]
    fn gap_of_a_rope_takes_next_to_no_memory() {
        let mut rope = Rope::new();
        rope.write(STRING_BYTES_MAX - 1, b"x", None);
        assert_eq!(rope.len(), STRING_BYTES_MAX);
        assert!(rope.items().bytes() < 2 << 20);
        assert!(!rope.push_item(b"y"));
    }
}
