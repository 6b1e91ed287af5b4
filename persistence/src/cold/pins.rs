//! Keeps fetched blocks in memory until their readers have run. A full cache evicts new blocks first, often before their use.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use super::{Key, Shared, lock};

/// The pinned blocks take at most this part of the budget.
const PINNED_PART: u64 = 8;
/// This bounds the small ones further, of which the cache keeps many by itself.
const PINNED_BLOCKS_MAX: usize = 1024;

/// The pinned blocks of a node.
#[derive(Default)]
pub(super) struct Pinned {
    /// Each with the number of its pins.
    blocks: BTreeMap<Key, (Bytes, usize)>,
    bytes: u64,
    /// The pins of the fetch that is running.
    unclaimed: Vec<Key>,
}

impl Pinned {
    pub(super) fn get(&self, key: Key) -> Option<Bytes> {
        self.blocks.get(&key).map(|(block, _)| block.clone())
    }

    /// Pins a block for the running fetch, if there is room.
    pub(super) fn add(&mut self, key: Key, block: Bytes, budget_bytes: u64) {
        let bytes = self.bytes + block.len() as u64;
        if let Some((_, pins)) = self.blocks.get_mut(&key) {
            *pins += 1;
        } else if bytes <= budget_bytes / PINNED_PART && self.blocks.len() < PINNED_BLOCKS_MAX {
            self.blocks.insert(key, (block, 1));
            self.bytes = bytes;
        } else {
            return;
        }
        self.unclaimed.push(key);
    }

    fn release(&mut self, key: Key) {
        let Some((block, pins)) = self.blocks.get_mut(&key) else { return };
        *pins -= 1;
        if *pins == 0 {
            self.bytes -= block.len() as u64;
            self.blocks.remove(&key);
        }
    }
}

/// Keeps the blocks of one [fetch](super::ColdTier::fetch) in memory until it is dropped.
#[non_exhaustive]
pub struct Pins {
    tier: Arc<Shared>,
    keys: Vec<Key>,
}

impl Pins {
    /// Takes the pins of the fetch that has just ended. Only one runs at a time.
    pub(super) fn claim(tier: Arc<Shared>) -> Pins {
        let keys = std::mem::take(&mut lock(&tier.pinned).unclaimed);
        Pins { tier, keys }
    }
}

impl Drop for Pins {
    fn drop(&mut self) {
        let mut pinned = lock(&self.tier.pinned);
        self.keys.iter().for_each(|key| pinned.release(*key));
    }
}
