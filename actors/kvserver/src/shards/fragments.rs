//! Carries a long string or item in several chunks. Requires feature level 5, and a shard that moves in rounds.
//!
//! Each election repeats the entries that are under way, and entries of many megabytes cause elections. So a chunk may end
//! within its last pair's value. The receiver keeps the fragments, and stores the pair when its end has come.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Chunk, Cursor};

/// In [`Cursor::Items`], the bits above these count the bytes that were sent after the items.
const ITEM_BITS: u32 = 36;
/// The sender reads the whole value for each fragment, so there are only this many.
const FRAGMENTS_MAX: usize = 16;
const FRAGMENT_BYTES_MIN: usize = 32;

/// How much of one key was sent.
#[derive(Clone, Copy, Default)]
pub(super) struct Offset {
    pub(super) items: usize,
    /// The bytes of a string, or of the encoded items that follow.
    pub(super) bytes: usize,
}

impl Offset {
    pub(super) fn of(cursor: &Cursor) -> Offset {
        match cursor {
            Cursor::Round { within, .. } => Offset::of(within),
            Cursor::Items { from, .. } => Offset {
                items: (from % (1 << ITEM_BITS)) as usize,
                bytes: (from >> ITEM_BITS) as usize,
            },
            _ => Offset::default(),
        }
    }

    pub(super) fn encode(self) -> u64 {
        (self.bytes as u64) << ITEM_BITS | self.items as u64
    }
}

/// The most that one chunk carries of a value.
pub(super) fn fragment_bytes(value_bytes: usize, chunk_bytes: usize) -> usize {
    value_bytes.div_ceil(FRAGMENTS_MAX).max(2 * chunk_bytes).max(FRAGMENT_BYTES_MIN)
}

impl Chunk {
    /// Whether the next chunk continues the last pair's value.
    pub(crate) fn ends_within_value(&self) -> bool {
        self.next.as_ref().is_some_and(|next| Offset::of(next).bytes > 0)
    }

    /// Whether the first pair continues a value. If its key has changed meanwhile, the next round carries it instead.
    pub(super) fn begins_within_value(&self) -> bool {
        let Cursor::Round { within, .. } = &self.after else { return false };
        let Cursor::Items { key: (database, key), .. } = &**within else { return false };
        Offset::of(within).bytes > 0
            && self.round.as_ref().is_some_and(|round| !round.is_first)
            && self
                .pairs
                .first()
                .is_some_and(|it| it.extras.database == *database && it.key == *key)
    }
}

/// What has arrived of a shard's next value.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Fragments(Vec<Bytes>);

impl Fragments {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    /// Leaves only whole pairs in a chunk. Returns whether the fragments then agree with its cursor.
    pub(super) fn join(&mut self, chunk: &mut Chunk) -> bool {
        if !chunk.begins_within_value() {
            self.0.clear();
        }
        let last = chunk.ends_within_value().then(|| chunk.pairs.pop()).flatten();
        if let Some(first) = chunk.pairs.first_mut().filter(|_| !self.is_empty()) {
            self.0.push(first.value.clone());
            first.value = std::mem::take(&mut self.0).concat().into();
        }
        self.0.extend(last.map(|pair| pair.value));
        self.bytes() == chunk.next.as_ref().map_or(0, |next| Offset::of(next).bytes)
    }
}
