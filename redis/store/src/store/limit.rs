//! The memory limit and eviction.
//!
//! The limit is in the log, so all replicas agree on it. Their access statistics differ, because
//! only one replica, usually the leader, serves each read. So the leader chooses the keys to evict,
//! and a log entry removes them.
//!
//! The limit applies to a node, which may host several groups. Log entries tell a group how much
//! memory the other groups use ([`Neighbours`]), and the group may use the rest.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use serde::{Deserialize, Serialize};

use super::{Address, Entry, Slot, Store};
use crate::{HashSlot, Key, Watched, number::mix};

/// Overhead per entry: its header, allocator overhead, and its row in the hash slot including spare
/// capacity.
pub const ENTRY_BYTES: u64 = 28 + 8 + 24;

/// Maximum keys evicted per log entry, which bounds the delay for other commands.
const EVICTED_KEYS_MAX: usize = 1000;
/// Number of keys sampled to choose each victim.
const SAMPLES: usize = 8;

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
    /// The bytes of those groups that cannot evict a key.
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
    /// The limit is split into this many equal parts, until the placement actor reports the
    /// neighbours.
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
    fn now(&self) -> u32 {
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

/// An entry's last access time, in steps of 256 store accesses. The lowest byte is its frequency
/// counter.
#[derive(Debug, Default)]
pub(super) struct AccessStats(AtomicU32);

impl Clone for AccessStats {
    fn clone(&self) -> AccessStats {
        AccessStats(AtomicU32::new(self.0.load(Relaxed)))
    }
}

impl AccessStats {
    /// Returns the steps since the last access.
    fn steps_ago(&self, now: u32) -> u32 {
        now.wrapping_sub(self.0.load(Relaxed) & !0xff) >> 8
    }

    /// Returns the frequency, decayed by one for each period in which every key could have been
    /// accessed.
    fn often(&self, now: u32, keys: u64) -> u8 {
        let forgotten = u64::from(self.steps_ago(now)) * 256 / keys.max(1024);
        let often = self.0.load(Relaxed) as u8;
        often.saturating_sub(u8::try_from(forgotten).unwrap_or(u8::MAX))
    }
}

impl Store {
    /// Sets this group's part of the limit.
    pub fn share(&mut self, share: Share) {
        self.share = share;
    }

    /// Records the memory that the neighbours use. Above the limit, each group evicts in proportion
    /// to its size.
    pub fn share_with(&mut self, neighbours: Neighbours) {
        let own = self.limited_bytes();
        let over = own.saturating_add(neighbours.bytes).saturating_sub(self.limit.bytes);
        let evictable = own.saturating_add(neighbours.bytes.saturating_sub(neighbours.pinned));
        let owed = (u128::from(over) * u128::from(own)).div_ceil(evictable.max(1).into());
        // Under another policy, the neighbours may be able to evict their part.
        let owed = if self.can_evict() { owed as u64 } else { 0 };
        self.share = Share::Rest { neighbours, owed };
    }

    /// Returns a key's LFU counter on this replica.
    pub(crate) fn frequency(&self, address: Address<'_>) -> Option<u8> {
        let slot = self.slots[HashSlot::of(address.key).index()].as_ref()?;
        let (_, used) = slot.find(address)?;
        Some(used.often(self.uses.now(), self.totals.keys))
    }

    /// Whether access tracking is enabled.
    pub(super) fn counts_uses(&self) -> bool {
        self.limit.bytes > 0 || self.limit.policy.is_lfu()
    }

    /// Bytes that count towards the limit.
    pub(crate) fn limited_bytes(&self) -> u64 {
        self.totals.bytes + self.totals.keys * ENTRY_BYTES
    }

    /// The bytes by which the limit is exceeded if other groups use `beside` bytes.
    fn bytes_over(&self, beside: u64) -> u64 {
        let limit = match self.share {
            _ if self.limit.bytes == 0 => return 0,
            Share::OneOf(parts) => self.limit.bytes / parts,
            Share::Rest { .. } => self.limit.bytes,
        };
        self.limited_bytes().saturating_add(beside).saturating_sub(limit)
    }

    /// Bytes that this group should evict.
    fn surplus_bytes(&self) -> u64 {
        match self.share {
            Share::OneOf(_) => self.bytes_over(0),
            Share::Rest { neighbours, owed } => {
                self.bytes_over(0).max(owed.min(self.bytes_over(neighbours.bytes)))
            }
        }
    }

    /// Whether the policy lets the store evict one of its keys.
    pub fn can_evict(&self) -> bool {
        match self.limit.policy {
            EvictionPolicy::Noeviction => false,
            policy if policy.is_volatile() => self.totals.deadlines > 0,
            _ => self.totals.keys > 0,
        }
    }

    /// Whether a node exceeds the limit, and no eviction can change that.
    pub fn is_full(&self) -> bool {
        let pinned = match self.share {
            Share::OneOf(_) => 0,
            Share::Rest { neighbours, .. } => neighbours.pinned,
        };
        !self.can_evict() && self.bytes_over(pinned) > 0
    }

    /// Chooses keys to evict to get within the limit, up to the maximum for one log entry. The seed
    /// `chance` should differ between calls.
    pub fn surplus(&self, mut chance: u64) -> Vec<Watched> {
        let (policy, mut surplus) = (self.limit.policy, self.surplus_bytes());
        if surplus == 0 || !self.can_evict() {
            return vec![];
        }
        let now = self.uses.now();
        let need = |(entry, used): &(&Entry, &AccessStats)| match policy {
            EvictionPolicy::AllkeysLru | EvictionPolicy::VolatileLru => {
                u64::from(u32::MAX - used.steps_ago(now))
            }
            EvictionPolicy::AllkeysLfu | EvictionPolicy::VolatileLfu => {
                let often = u64::from(used.often(now, self.totals.keys));
                often << 32 | u64::from(u32::MAX - used.steps_ago(now))
            }
            EvictionPolicy::VolatileTtl => {
                entry.deadline().map_or(u64::MAX, |at| at.left_ms(self.now()))
            }
            _ => 0,
        };
        let (mut chosen, mut found) = (BTreeSet::new(), vec![]);
        while surplus > 0 && found.len() < EVICTED_KEYS_MAX {
            chance = mix(chance);
            let samples = self.sample(chance, policy.is_volatile());
            let samples = samples.filter(|(entry, _)| !chosen.contains(&entry.address()));
            let Some((entry, _)) = samples.take(SAMPLES).min_by_key(need) else { break };
            let Address { database, key } = entry.address();
            chosen.insert(entry.address());
            let key = Key::copy_from_slice(key);
            found.push(Watched { database, key, version: entry.version() });
            surplus = surplus.saturating_sub(entry.weight() + ENTRY_BYTES);
        }
        found
    }

    /// Iterates over entries from a random position, wrapping around.
    fn sample(
        &self,
        chance: u64,
        is_volatile: bool,
    ) -> impl Iterator<Item = (&Entry, &AccessStats)> {
        let first = (chance >> 32) as usize % self.slots.len();
        let has_any = move |slot: &&Arc<Slot>| !is_volatile || slot.totals().deadlines > 0;
        let (before, behind) = self.slots.split_at(first);
        let slots = behind.iter().chain(before).chain(&behind[..1]).enumerate();
        let entries = slots.flat_map(move |(nth, slot)| {
            // Start the first slot at a random hash, and visit it again in full at the end.
            let from = if nth == 0 { chance as u32 } else { 0 };
            slot.iter().filter(has_any).flat_map(move |slot| slot.used_since(from))
        });
        entries.filter(move |(entry, _)| !is_volatile || entry.deadline().is_some())
    }

    /// Removes the chosen keys whose versions are unchanged.
    pub fn evict(&mut self, chosen: &[Watched]) -> u64 {
        let (mut evicted, before) = (0, self.limited_bytes());
        self.name_changes("", "evicted");
        for Watched { database, key, version } in chosen {
            let address = Address { database: *database, key };
            let is_same = self.entry(address).is_some_and(|entry| entry.version() == *version);
            evicted += u64::from(is_same && self.remove(address).is_some());
        }
        self.evicted += evicted;
        let freed = before - self.limited_bytes();
        if let Share::Rest { owed, .. } = &mut self.share {
            *owed = owed.saturating_sub(freed);
        }
        evicted
    }
}
