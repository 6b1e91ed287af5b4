//! How much a store may hold, and what goes when it holds more.
//!
//! The limit is in the log, so all replicas agree on it. They do not agree on recent use, since one replica answers
//! each read, mostly the leader. So the leader chooses the keys to evict, and an entry removes them.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use serde::{Deserialize, Serialize};

use super::{Address, Entry, Slot, Store};
use crate::{HashSlot, Key, Watched, commands::mix};

/// What an entry takes besides its key and its value: its head, what the allocator keeps, and a row of its hash slot with
/// its part of the free ones.
pub(crate) const ENTRY_BYTES: u64 = 28 + 8 + 24;

/// Most keys that an entry of the log evicts: others wait for it.
const EVICTED_KEYS_MAX: usize = 1000;
/// Of so many keys the one goes that is needed least.
const SAMPLES: usize = 8;

/// What goes when a store holds more than it may. Redis' names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EvictionPolicy {
    /// Nothing: what would take more memory is refused.
    #[default]
    Noeviction,
    /// What was not used for longest.
    AllkeysLru,
    /// What is used least.
    AllkeysLfu,
    /// Anything.
    AllkeysRandom,
    /// Of the keys with a deadline: what was not used for longest.
    VolatileLru,
    /// Of the keys with a deadline: what is used least.
    VolatileLfu,
    /// Of the keys with a deadline: any.
    VolatileRandom,
    /// Of the keys with a deadline: the one that is due first.
    VolatileTtl,
}

impl EvictionPolicy {
    /// All of them, by name, in the order in which Redis lists them.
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

    /// Its place among all.
    pub(crate) fn place(self) -> usize {
        let place = EvictionPolicy::ALL.iter().position(|(_, policy)| *policy == self);
        place.expect("they are all there")
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        EvictionPolicy::ALL[self.place()].0
    }

    /// Whether it goes by how often keys are used.
    pub(crate) fn is_lfu(self) -> bool {
        matches!(self, EvictionPolicy::AllkeysLfu | EvictionPolicy::VolatileLfu)
    }

    /// Whether only keys with a deadline may go.
    fn is_volatile(self) -> bool {
        self.name().starts_with("volatile")
    }
}

/// How much a node may hold, and what goes when it holds more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryLimit {
    /// Bytes; 0: as much as there is.
    pub bytes: u64,
    /// What goes.
    pub policy: EvictionPolicy,
}

impl MemoryLimit {
    /// As a snapshot has it.
    pub(crate) fn to_bytes(self) -> [u8; 9] {
        let mut bytes = [self.policy.place() as u8; 9];
        bytes[..8].copy_from_slice(&self.bytes.to_le_bytes());
        bytes
    }

    /// `None`: there is no such policy.
    pub(crate) fn from_bytes(bytes: &[u8; 9]) -> Option<MemoryLimit> {
        let (_, policy) = *EvictionPolicy::ALL.get(usize::from(bytes[8]))?;
        let limit = bytes.first_chunk().map(|limit| u64::from_le_bytes(*limit))?;
        Some(MemoryLimit { bytes: limit, policy })
    }
}

/// Counts what is read and written on this replica: the time by which it is told what was used lately.
#[derive(Debug, Default)]
pub(super) struct Uses(AtomicU32);

impl Clone for Uses {
    fn clone(&self) -> Uses {
        Uses(AtomicU32::new(self.0.load(Relaxed)))
    }
}

impl Uses {
    fn now(&self) -> u32 {
        self.0.load(Relaxed)
    }

    /// An entry is used, one of so many.
    pub(super) fn note(&self, used: &Used, keys: u64) {
        let now = self.0.fetch_add(1, Relaxed);
        let often = used.often(now, keys).max(OFTEN_AT_FIRST);
        // The more often it was used, the more uses make a step.
        let is_step = now.wrapping_mul(0x9e37_79b9).is_multiple_of(1 + 10 * u32::from(often));
        let often = often.saturating_add(is_step.into());
        used.0.store(now & !0xff | u32::from(often), Relaxed);
    }
}

/// So new keys do not go before those that were never used again.
const OFTEN_AT_FIRST: u8 = 5;

/// When an entry was used last, in steps of 256 uses of any entry; in the lowest byte a measure of how often.
#[derive(Debug, Default)]
pub(super) struct Used(AtomicU32);

impl Clone for Used {
    fn clone(&self) -> Used {
        Used(AtomicU32::new(self.0.load(Relaxed)))
    }
}

impl Used {
    /// How many steps ago it was.
    fn steps_ago(&self, now: u32) -> u32 {
        now.wrapping_sub(self.0.load(Relaxed) & !0xff) >> 8
    }

    /// How often, less one for each time in which every key could have been used since.
    fn often(&self, now: u32, keys: u64) -> u8 {
        let forgotten = u64::from(self.steps_ago(now)) * 256 / keys.max(1024);
        let often = self.0.load(Relaxed) as u8;
        often.saturating_sub(u8::try_from(forgotten).unwrap_or(u8::MAX))
    }
}

impl Store {
    /// The group shares each node with others: so many, itself included.
    pub(crate) fn share(&mut self, groups: usize) {
        self.sharers = groups.max(1) as u64;
    }

    /// How often a key was used on this replica, by the measure that an LFU policy goes by.
    pub(crate) fn frequency(&self, address: Address<'_>) -> Option<u8> {
        let slot = self.slots[HashSlot::of(address.key).index()].as_ref()?;
        let (_, used) = slot.find(address)?;
        Some(used.often(self.uses.now(), self.totals.keys))
    }

    /// Whether it is counted how often keys are used.
    pub(super) fn counts_uses(&self) -> bool {
        self.limit.bytes > 0 || self.limit.policy.is_lfu()
    }

    /// Bytes that count towards the limit.
    pub(crate) fn limited_bytes(&self) -> u64 {
        self.totals.bytes + self.totals.keys * ENTRY_BYTES
    }

    /// Bytes beyond the limit.
    fn surplus_bytes(&self) -> u64 {
        match self.limit.bytes {
            0 => 0,
            limit => self.limited_bytes().saturating_sub(limit / self.sharers),
        }
    }

    /// Whether it holds more than it may, and nothing can go.
    pub(crate) fn is_full(&self) -> bool {
        let may_go = match self.limit.policy {
            EvictionPolicy::Noeviction => 0,
            policy if policy.is_volatile() => self.totals.deadlines,
            _ => self.totals.keys,
        };
        may_go == 0 && self.surplus_bytes() > 0
    }

    /// What is to go, so that the rest is within the limit; at most so much as one entry of the log removes. `chance`
    /// is any number, another one each time.
    pub(crate) fn surplus(&self, mut chance: u64) -> Vec<Watched> {
        let (policy, mut surplus) = (self.limit.policy, self.surplus_bytes());
        if surplus == 0 || self.is_full() {
            return vec![];
        }
        let now = self.uses.now();
        let need = |(entry, used): &(&Entry, &Used)| match policy {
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

    /// Entries from any place on, and then from the beginning.
    fn sample(&self, chance: u64, is_volatile: bool) -> impl Iterator<Item = (&Entry, &Used)> {
        let first = (chance >> 32) as usize % self.slots.len();
        let has_any = move |slot: &&Arc<Slot>| !is_volatile || slot.totals().deadlines > 0;
        let (before, behind) = self.slots.split_at(first);
        let slots = behind.iter().chain(before).chain(&behind[..1]).enumerate();
        let entries = slots.flat_map(move |(nth, slot)| {
            // Of the first slot those from any hash on, and at last all; the others are whole.
            let from = if nth == 0 { chance as u32 } else { 0 };
            slot.iter().filter(has_any).flat_map(move |slot| slot.used_since(from))
        });
        entries.filter(move |(entry, _)| !is_volatile || entry.deadline().is_some())
    }

    /// Removes what has not changed since it was chosen.
    pub(crate) fn evict(&mut self, chosen: &[Watched]) -> u64 {
        let mut evicted = 0;
        self.name_changes("", "evicted");
        for Watched { database, key, version } in chosen {
            let address = Address { database: *database, key };
            let is_same = self.entry(address).is_some_and(|entry| entry.version() == *version);
            evicted += u64::from(is_same && self.remove(address).is_some());
        }
        self.evicted += evicted;
        evicted
    }
}
