//! Estimates the memory that a script's rollback takes. That keeps each key that the script writes, even if it is gone again.

use std::collections::BTreeSet;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// What a rollback keeps for a key, besides its name.
const KEY_BYTES: u64 = 128;
/// Up to this size a key counts each time, which spares most scripts the set.
const UNSORTED_BYTES_MAX: u64 = 1 << 20;

/// The keys that a script has written. All replicas count alike.
#[derive(Default)]
pub(super) struct WrittenKeys {
    bytes: u64,
    hashes: BTreeSet<u64>,
}

impl WrittenKeys {
    pub(super) fn add(&mut self, key: &Bytes) {
        if self.bytes < UNSORTED_BYTES_MAX || self.hashes.insert(xxh3_64(key)) {
            self.bytes += KEY_BYTES + key.len() as u64;
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}
