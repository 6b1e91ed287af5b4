//! The memory limit, the eviction policies, and the access statistics that they use.
//!
//! The limit applies to a node, which may host several groups. Log entries tell a group how much
//! memory the other groups use ([`Neighbours`]), and the group may use the rest.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use serde::{Deserialize, Serialize};

/// Overhead per entry: its header, allocator overhead, and its row in the hash slot including spare
/// capacity.
pub const ENTRY_BYTES: u64 = 28 + 8 + 24;

/// Selects the keys to evict above the memory limit. The names match Redis.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EvictionPolicy {
    /// Evict nothing, and reject commands that need more memory.
    #[default]
    Noeviction,
    /// Evict the least recently used keys.
    AllkeysLru,
    /// Evict the least frequently used keys.
    AllkeysLfu,
    /// Evict random keys.
    AllkeysRandom,
    /// Evict the least recently used keys that have a deadline.
    VolatileLru,
    /// Evict the least frequently used keys that have a deadline.
    VolatileLfu,
    /// Evict random keys that have a deadline.
    VolatileRandom,
    /// Evict the keys that expire first.
    VolatileTtl,
}

impl EvictionPolicy {
    /// All policies with their names, in Redis' order.
    pub const ALL: [(&str, EvictionPolicy); 8] = [
        ("volatile-lru", EvictionPolicy::VolatileLru),
        ("volatile-lfu", EvictionPolicy::VolatileLfu),
        ("volatile-random", EvictionPolicy::VolatileRandom),
        ("volatile-ttl", EvictionPolicy::VolatileTtl),
        ("allkeys-lru", EvictionPolicy::AllkeysLru),
        ("allkeys-lfu", EvictionPolicy::AllkeysLfu),
        ("allkeys-random", EvictionPolicy::AllkeysRandom),
        ("noeviction", EvictionPolicy::Noeviction),
    ];

    /// Returns the index in `ALL`.
    pub(crate) fn place(self) -> usize {
        let place = EvictionPolicy::ALL.iter().position(|(_, policy)| *policy == self);
        place.expect("ALL lists every policy")
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        EvictionPolicy::ALL[self.place()].0
    }

    /// Whether the policy uses access frequency.
    pub(crate) fn is_lfu(self) -> bool {
        matches!(self, EvictionPolicy::AllkeysLfu | EvictionPolicy::VolatileLfu)
    }

    /// Whether the policy evicts only keys with a deadline.
    pub fn is_volatile(self) -> bool {
        self.name().starts_with("volatile")
    }
}

/// A node's memory limit and eviction policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryLimit {
    /// The limit in bytes; 0 means unlimited.
    pub bytes: u64,
    /// The eviction policy.
    pub policy: EvictionPolicy,
}

impl MemoryLimit {
    /// Encodes the limit for a snapshot.
    pub fn to_bytes(self) -> [u8; 9] {
        let mut bytes = [self.policy.place() as u8; 9];
        bytes[..8].copy_from_slice(&self.bytes.to_le_bytes());
        bytes
    }

    /// Returns `None` if the policy number is invalid.
    pub fn from_bytes(bytes: &[u8; 9]) -> Option<MemoryLimit> {
        let (_, policy) = *EvictionPolicy::ALL.get(usize::from(bytes[8]))?;
        let limit = bytes.first_chunk().map(|limit| u64::from_le_bytes(*limit))?;
        Some(MemoryLimit { bytes: limit, policy })
    }
}

/// The memory that other groups use on the fullest of this group's nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Neighbours {
    /// The bytes of the other groups, including the room reserved for moves.
    pub bytes: u64,
    /// The part of `bytes` that belongs to groups that cannot evict a key.
    pub pinned: u64,
}

impl Neighbours {
    /// Creates the value from its fields.
    pub fn new(bytes: u64, pinned: u64) -> Neighbours {
        Neighbours { bytes, pinned }
    }
}

/// A group's part of its nodes' memory limit.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Share {
    /// One of this many equal shares. It applies until the placement actor reports the neighbours'
    /// memory use.
    OneOf(u64),
    /// The memory that the neighbours do not use.
    Rest {
        /// The memory that the other groups of its nodes use.
        neighbours: Neighbours,
        /// The bytes that this group must still evict to bring its nodes below the limit.
        /// Checkpoints omit it, because it affects only the leader's choice of keys.
        owed: u64,
    },
}

/// Counts reads and writes on this replica. It is the logical clock for recency.
#[derive(Debug, Default)]
pub(super) struct AccessClock(AtomicU32);

impl Clone for AccessClock {
    fn clone(&self) -> AccessClock {
        AccessClock(AtomicU32::new(self.0.load(Relaxed)))
    }
}

impl AccessClock {
    pub(super) fn now(&self) -> u32 {
        self.0.load(Relaxed)
    }

    /// Records an access to an entry in a store of `keys` keys.
    pub(super) fn note(&self, used: &AccessStats, keys: u64) {
        let now = self.0.fetch_add(1, Relaxed);
        let often = used.often(now, keys).max(OFTEN_AT_FIRST);
        // The higher the counter, the more accesses an increment takes.
        let is_step = now.wrapping_mul(0x9e37_79b9).is_multiple_of(1 + 10 * u32::from(often));
        let often = often.saturating_add(is_step.into());
        used.0.store(now & !0xff | u32::from(often), Relaxed);
    }
}

/// The initial frequency. It keeps new keys from being evicted before idle ones.
const OFTEN_AT_FIRST: u8 = 5;

/// An entry's last access time and, in the lowest byte, its frequency counter. The time counts in
/// steps of 256 accesses to the store.
#[derive(Debug, Default)]
pub(super) struct AccessStats(AtomicU32);

impl Clone for AccessStats {
    fn clone(&self) -> AccessStats {
        AccessStats(AtomicU32::new(self.0.load(Relaxed)))
    }
}

impl AccessStats {
    /// Returns the steps since the last access.
    pub(super) fn steps_ago(&self, now: u32) -> u32 {
        now.wrapping_sub(self.0.load(Relaxed) & !0xff) >> 8
    }

    /// Returns the decayed frequency. It drops by one per idle period, and a period is long enough
    /// to access every key.
    pub(super) fn often(&self, now: u32, keys: u64) -> u8 {
        let forgotten = u64::from(self.steps_ago(now)) * 256 / keys.max(1024);
        let often = self.0.load(Relaxed) as u8;
        often.saturating_sub(u8::try_from(forgotten).unwrap_or(u8::MAX))
    }
}
