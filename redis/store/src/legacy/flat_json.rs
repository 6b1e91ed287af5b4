//! A long document at feature level 10: its compact text in pieces. The first write at a higher level makes it a tree.

use crate::store::Items;

const PIECE_BYTES: usize = 4096;

pub(crate) fn store(text: &[u8], pieces: &mut Items) {
    text.chunks(PIECE_BYTES).for_each(|piece| pieces.push(&[piece]));
}

/// Replaces the pieces that differ from a new text.
pub(crate) fn with_text(mut pieces: Items, mut text: &[u8]) -> Items {
    let (mut first, mut end) = (0, pieces.len());
    // One piece at least is replaced, and it stays long enough. Else many small edits would leave many small pieces.
    let mut keeps = |at: usize, strip: for<'a> fn(&'a [u8], &[u8]) -> Option<&'a [u8]>| {
        let rest = pieces.look_at(at, |piece| strip(text, piece));
        rest.filter(|rest| rest.len() >= PIECE_BYTES / 2).map(|rest| text = rest).is_some()
    };
    while first + 1 < end && keeps(first, |text, piece| text.strip_prefix(piece)) {
        first += 1;
    }
    while first + 1 < end && keeps(end - 1, |text, piece| text.strip_suffix(piece)) {
        end -= 1;
    }
    let new = text.chunks(text.len().div_ceil(text.len().div_ceil(PIECE_BYTES)));
    pieces.splice(first..end, &Vec::from_iter(new), false);
    pieces
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn small_edits_change_few_pieces_and_leave_no_small_ones() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut text: Vec<u8> = (0..100_000).map(|_| rng.random()).collect();
        let mut pieces = Items::new();
        store(&text, &mut pieces);
        for _ in 0..2000 {
            let (at, before) = (rng.random_range(0..text.len() - 90), pieces.clone());
            let added = vec![rng.random(); rng.random_range(0..60)];
            text.splice(at..at + rng.random_range(0..90), added);
            pieces = with_text(pieces, &text);
            assert!(Vec::from_iter(pieces.iter()).concat() == text);
            let is_new = |piece: &&[u8]| !before.iter().any(|old| old == *piece);
            assert!(pieces.iter().filter(is_new).count() <= 3);
        }
        assert!(pieces.len() <= 2 * text.len() / PIECE_BYTES + 2, "{}", pieces.len());
    }
}
