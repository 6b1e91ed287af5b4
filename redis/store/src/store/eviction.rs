//! Keeps the store within its memory limit.
//!
//! The limit is in the log, so all replicas agree on it. Their access statistics differ, because
//! only one replica, usually the leader, serves each read. So the leader chooses the keys to evict,
//! and a log entry removes them.

use std::collections::BTreeSet;

use super::{
    ANSWER_BYTES_MAX, Address, ENTRY_BYTES, Entry, EvictionPolicy, Neighbours, Share, Store,
    limit::AccessStats,
};
use crate::{Key, Watched, number::mix};

/// Maximum keys evicted per log entry, which bounds the delay for other commands.
const EVICTED_KEYS_MAX: usize = 1000;
/// Number of keys sampled to choose each victim.
const SAMPLES: usize = 8;
/// The bytes that are assumed for the name and the stub of a cold key. Replicas must agree, whatever each has in memory.
const COLD_KEY_BYTES: u64 = 40;

impl Store {
    /// Sets this group's share of the memory limit.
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
        // If this group cannot evict, it owes nothing. Neighbours with another policy may still
        // evict their share.
        let owed = if self.can_evict() { owed as u64 } else { 0 };
        self.share = Share::Rest { neighbours, owed };
    }

    /// Returns a key's LFU counter on this replica.
    pub(crate) fn frequency(&self, address: Address<'_>) -> Option<u8> {
        let slot = self.slots[self.slot_of(address.key).index()].as_ref()?;
        let (_, used) = slot.find(address)?;
        Some(used.often(self.uses.now(), self.totals.keys))
    }

    /// Whether access tracking is enabled.
    pub(super) fn counts_uses(&self) -> bool {
        self.limit.bytes > 0 || self.limit.policy.is_lfu()
    }

    /// Bytes that count towards the limit.
    pub(crate) fn limited_bytes(&self) -> u64 {
        self.counted_bytes((self.totals.keys, self.totals.bytes))
    }

    /// What the limit counts for this many keys, which have this many bytes with their values.
    pub fn counted_bytes(&self, (keys, bytes): (u64, u64)) -> u64 {
        keys * ENTRY_BYTES + if self.is_on_disk { bytes.min(keys * COLD_KEY_BYTES) } else { bytes }
    }

    /// The bytes of values that one command may need at once. Values on disk may exceed any node's memory.
    pub(crate) fn loaded_bytes_max(&self) -> u64 {
        if self.is_on_disk { ANSWER_BYTES_MAX as u64 } else { u64::MAX }
    }

    /// Whether the group counts its values as being on disk. All its replicas agree on that.
    pub fn is_on_disk(&self) -> bool {
        self.is_on_disk
    }

    /// Sets whether the group counts its values as being on disk.
    pub fn set_on_disk(&mut self, is_on_disk: bool) {
        self.is_on_disk = is_on_disk;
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

    /// Whether a node exceeds its capacity, or exceeds the limit and no eviction can change that.
    pub fn is_full(&self) -> bool {
        let pinned = match self.share {
            Share::OneOf(_) => 0,
            Share::Rest { neighbours, .. } => neighbours.pinned,
        };
        self.is_beyond_capacity() || !self.can_evict() && self.bytes_over(pinned) > 0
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
            surplus = surplus.saturating_sub(self.counted_bytes((1, entry.weight())));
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
        let slots_from = move |first: usize| {
            let (volatile, all) = if is_volatile {
                (Some(self.due.slots_from(first)), 0..0)
            } else {
                (None, first..self.slots.len())
            };
            volatile.into_iter().flatten().chain(all)
        };
        // Start the first slot at a random hash, and visit it again in full at the end.
        let later =
            slots_from(first).map(move |at| (at, if at == first { chance as u32 } else { 0 }));
        let earlier = slots_from(0).take_while(move |at| *at <= first).map(|at| (at, 0));
        later.chain(earlier).flat_map(move |(at, from)| {
            let slot =
                self.slots[at].iter().filter(move |it| !is_volatile || it.totals().deadlines > 0);
            slot.flat_map(move |slot| slot.used_since(from, is_volatile))
        })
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
