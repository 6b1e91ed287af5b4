//! A JSON document: its compact text, in pieces. A delta then has only the pieces that a write has changed.

use std::borrow::Cow;

use super::Items;

const PIECE_BYTES: usize = 4096;

/// A JSON document. Requires feature level 10.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Json(pub(crate) Items);

impl Json {
    pub(crate) fn of_text(text: &[u8]) -> Json {
        let mut json = Json::default();
        text.chunks(PIECE_BYTES).for_each(|piece| json.0.push(&[piece]));
        json
    }

    pub(crate) fn text(&self) -> Cow<'_, [u8]> {
        if self.0.len() == 1 && !self.0.is_paged() {
            return self.0.get(0).unwrap_or_default().into();
        }
        let mut text = Vec::with_capacity(self.0.bytes() as usize);
        self.0.scan(..).for_each(|piece| text.extend_from_slice(&piece));
        text.into()
    }

    /// Replaces the pieces that differ from a new text.
    pub(crate) fn set_text(&mut self, mut text: &[u8]) {
        let (mut first, mut end) = (0, self.0.len());
        // One piece at least is replaced, and it stays long enough. Else many small edits would leave many small pieces.
        let mut keeps = |at: usize, strip: for<'a> fn(&'a [u8], &[u8]) -> Option<&'a [u8]>| {
            let rest = self.0.look_at(at, |piece| strip(text, piece));
            rest.filter(|rest| rest.len() >= PIECE_BYTES / 2).map(|rest| text = rest).is_some()
        };
        while first + 1 < end && keeps(first, |text, piece| text.strip_prefix(piece)) {
            first += 1;
        }
        while first + 1 < end && keeps(end - 1, |text, piece| text.strip_suffix(piece)) {
            end -= 1;
        }
        let pieces = text.chunks(text.len().div_ceil(text.len().div_ceil(PIECE_BYTES)));
        self.0.splice(first..end, &Vec::from_iter(pieces), false);
    }
}

#[cfg(test)]
mod tests {
    use rand::{Rng, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn small_edits_change_few_pieces_and_leave_no_small_ones() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut text: Vec<u8> = (0..100_000).map(|_| rng.random()).collect();
        let mut json = Json::of_text(&text);
        for _ in 0..2000 {
            let (at, before) = (rng.random_range(0..text.len() - 90), json.clone());
            let added = vec![rng.random(); rng.random_range(0..60)];
            text.splice(at..at + rng.random_range(0..90), added);
            json.set_text(&text);
            assert!(*json.text() == text);
            let is_new = |piece: &&[u8]| !before.0.iter().any(|old| old == *piece);
            assert!(json.0.iter().filter(is_new).count() <= 3);
        }
        assert!(json.0.len() <= 2 * text.len() / PIECE_BYTES + 2, "{}", json.0.len());
    }
}
