//! The order of keys in a hash slot, and of fields in a collection.

/// The hash that orders entries. It must be the same on all replicas and must never change.
pub fn hash(key: &[u8]) -> u32 {
    crc32fast::hash(key)
}
