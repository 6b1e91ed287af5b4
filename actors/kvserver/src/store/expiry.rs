//! How a store keeps its clocks, and removes what has expired.

use std::ops::RangeInclusive;

use super::{Address, CORRECTIONS, Earliest, Entry, Hash, Now, Store, Typed};
use crate::{Database, HashSlot, Key, RedisCall, Version};

impl Store {
    /// The time as of the last entry.
    pub(crate) fn now(&self) -> Now {
        Now { time_ms: self.time_ms, unix: self.unix }
    }

    /// The time for a read at this log time. Its client's clock is ahead of the store's after all nodes were off.
    pub(crate) fn now_of(&self, read: &RedisCall, time_ms: u64) -> Now {
        match self.due.earliest().has_calendar() {
            true => Now { time_ms, unix: self.unix.advanced(read.unix_us / 1000, time_ms) },
            false => Now { time_ms, unix: self.unix },
        }
    }

    /// Sets the calendar by the clock of the node that has taken a write.
    pub(crate) fn set_clock(&mut self, write: &RedisCall) {
        if write.unix_us == 0 && self.level >= CORRECTIONS {
            return;
        }
        let unix = self.unix.told(write.unix_us / 1000, self.time_ms);
        if unix.0 < self.unix.0 && self.due.earliest().has_calendar() {
            // What has expired must not come back with the clock.
            self.remove_due(usize::MAX);
        }
        self.unix = unix;
    }

    /// Before a command of the log: the calendar is not behind its clock, and the hashes that it names have no expired
    /// field, however many there were.
    pub(crate) fn expire_for(&mut self, call: &RedisCall) {
        self.unix = self.now_of(call, self.time_ms).unix;
        if self.due.earliest().has_passed(self.now()) {
            self.remove_due_of(call.database, call.keys());
        }
    }

    /// Whether something that a read is about seems to be due at this time, and the log has not said so yet.
    pub(crate) fn may_be_due(&self, read: &RedisCall, time_ms: u64) -> bool {
        let now = self.now_of(read, time_ms);
        let seems_due = |key: &Key| {
            let entry = self.entry(Address { database: read.database, key });
            entry.is_some_and(|entry| entry.due().has_passed(now))
        };
        // SCAN and its like name no key, and would list all that has expired while the nodes were off.
        let is_behind = || now.unix != self.unix && read.keys().next().is_none();
        self.due.earliest().has_passed(now) && (is_behind() || read.keys().any(seems_due))
    }

    /// Whether a key or a field of these hash slots expires at a time of day.
    pub(crate) fn has_calendar(&self, slots: RangeInclusive<u16>) -> bool {
        let mut slots = slots.filter_map(|slot| self.slots[usize::from(slot)].as_ref());
        slots.any(|slot| slot.due().has_calendar())
    }

    /// The log time at which a key is due, or a field of a hash, if there is one that nobody has removed.
    pub(crate) fn due(&self) -> Option<u64> {
        self.due.earliest().time_ms(self.unix)
    }

    /// Removes keys and fields of hashes that are due, but no more than so many.
    pub(crate) fn remove_due(&mut self, mut most: usize) {
        while self.due.earliest().has_passed(self.now())
            && let Some((_, at)) = self.due.first(self.unix)
            && most > 0
        {
            let now = self.now();
            let removed = self.change(at, |slot| {
                let removed = slot.take_due(now, most);
                let versions = removed.iter().map(Entry::version);
                slot.lost = versions.max().unwrap_or_default().max(slot.lost);
                removed
            });
            removed.iter().for_each(|entry| self.note(entry.address(), "expired"));
            most -= removed.len();
            self.expired += removed.len() as u64;
            let slot = self.slots[at].as_ref().filter(|_| most > 0);
            if let Some(entry) = slot.and_then(|slot| slot.first_due(now)).cloned() {
                most -= self.remove_due_fields(entry.address(), most);
            }
        }
    }

    /// Removes fields of a hash that are due, but no more than so many. Tells how many.
    fn remove_due_fields(&mut self, address: Address<'_>, most: usize) -> usize {
        let now = self.now();
        let removed = self.change(HashSlot::of(address.key).index(), |slot| {
            slot.change_collection(slot.place(address), Version::next, |collection| {
                let hash = Hash::of_mut(collection);
                let removed = hash.map_or(0, |hash| hash.remove_due(now, most));
                (removed, collection.is_empty())
            })
        });
        let (removed, is_empty) = removed.unwrap_or_default();
        self.note(address, "hexpired");
        if is_empty {
            self.name_changes("", "del");
            self.remove(address);
        }
        removed
    }

    fn remove_due_of<'a>(&mut self, database: Database, keys: impl Iterator<Item = &'a Key>) {
        for key in keys {
            let address = Address { database, key };
            if self.entry(address).is_some_and(|entry| entry.due().has_passed(self.now())) {
                self.remove_due_fields(address, usize::MAX);
            }
        }
    }

    /// Keys of these hash slots stay though they are due: others count on finding them.
    pub(crate) fn keep_due(&mut self, slots: RangeInclusive<u16>) {
        slots.for_each(|slot| self.due.set(slot.into(), Earliest::NEVER));
    }

    /// They go again when they are due.
    pub(crate) fn let_due_go(&mut self, slots: RangeInclusive<u16>) {
        for slot in slots.map(usize::from) {
            self.due
                .set(slot, self.slots[slot].as_ref().map_or(Earliest::NEVER, |slot| slot.due()));
        }
    }
}
