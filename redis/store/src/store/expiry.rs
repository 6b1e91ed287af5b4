//! The store's clocks, and removal of expired keys and fields.

use std::ops::RangeInclusive;

use super::{Address, Deletion, Earliest, Hash, Now, Store, Typed};
use crate::{Database, Key, RedisCall};

impl Store {
    /// The time as of the last entry.
    pub(crate) fn now(&self) -> Now {
        Now { time_ms: self.time_ms, unix: self.unix }
    }

    /// Returns the time for a read at `time_ms`. The request's clock is ahead of the store's after
    /// all nodes were down.
    pub(crate) fn now_of(&self, read: &RedisCall, time_ms: u64) -> Now {
        match self.due.earliest().has_calendar() {
            true => Now { time_ms, unix: self.unix.advanced(read.unix_us / 1000, time_ms) },
            false => Now { time_ms, unix: self.unix },
        }
    }

    /// Like [`Store::now_of`], for the times in a reply. Falls back to the request's clock if no
    /// write has set the calendar yet, as in a new group. A logged read falls back only from
    /// feature level 5 on, because older replicas never do.
    pub(crate) fn now_for_reply(&self, read: &RedisCall, time_ms: u64, is_logged: bool) -> Now {
        let may_stand_in = !is_logged || self.rules().reads_bring_clock();
        match self.unix == super::Unix::default() && may_stand_in {
            true => Now { time_ms, unix: self.unix.advanced(read.unix_us / 1000, time_ms) },
            false => self.now_of(read, time_ms),
        }
    }

    /// Updates the calendar from the clock of the node that accepted a write.
    pub(crate) fn set_clock(&mut self, write: &RedisCall) {
        if write.unix_us == 0 && self.rules().has_corrections() {
            return;
        }
        let unix = self.unix.adjusted(write.unix_us / 1000, self.time_ms);
        if unix.0 < self.unix.0 && self.due.earliest().has_calendar() {
            // Expired keys must not reappear when the clock moves back.
            self.remove_expired(usize::MAX);
        }
        self.unix = unix;
    }

    /// Prepares for a logged command. Advances the calendar to its timestamp and removes all
    /// expired fields from the hashes that it names.
    pub fn expire_for(&mut self, call: &RedisCall) {
        self.unix = self.now_of(call, self.time_ms).unix;
        if self.due.earliest().has_passed(self.now()) {
            self.remove_expired_of(self.numbering().stored(call.database), call.keys());
        }
    }

    /// Like [`Store::expire_for`], for keys in all databases that are about to be lent.
    pub fn expire_keys<'a>(&mut self, keys: impl Iterator<Item = &'a Key> + Clone, unix_us: u64) {
        self.expire_for(&RedisCall { unix_us, ..RedisCall::default() });
        if self.due.earliest().has_passed(self.now()) {
            let is_served = |key: &&Key| !self.suspended[self.slot_of(key).index()];
            let keys: Vec<&Key> = keys.filter(is_served).collect();
            for database in Vec::from_iter(self.databases.used()) {
                self.remove_expired_of(database, keys.iter().copied());
            }
        }
    }

    /// Whether a read touches data that appears expired at `time_ms` but has not expired in the log
    /// yet.
    pub fn may_have_expired(&self, read: &RedisCall, time_ms: u64) -> bool {
        let now = self.now_of(read, time_ms);
        let seems_due = |key: &Key| {
            let entry = self.entry(self.address(read.database, key));
            entry.is_some_and(|entry| entry.due().has_passed(now))
        };
        // Keyless reads such as SCAN would list keys that expired while the nodes were down.
        let is_behind = || now.unix != self.unix && read.keys().next().is_none();
        let has_documents = || {
            read.is_search() && read.args.get(1).is_some_and(|it| self.has_due_documents(it, now))
        };
        self.due.earliest().has_passed(now)
            && (is_behind() || has_documents() || read.keys().any(seems_due))
    }

    /// Whether a key or field in these hash slots has a Unix-time deadline.
    pub fn has_calendar(&self, slots: RangeInclusive<u16>) -> bool {
        let mut slots = slots.filter_map(|slot| self.slots[usize::from(slot)].as_ref());
        slots.any(|slot| slot.due().has_calendar())
    }

    /// Returns the earliest deadline of any stored key or field, in log time.
    pub fn due(&self) -> Option<u64> {
        self.due.earliest().time_ms(self.unix)
    }

    /// Removes up to `most` expired keys and hash fields.
    pub fn remove_expired(&mut self, mut most: usize) {
        while self.due.earliest().has_passed(self.now())
            && let Some((_, at)) = self.due.first(self.unix)
            && most > 0
        {
            let (now, level, numbering) = (self.now(), self.level, self.numbering().clone());
            let removed = self.change(at, |slot| {
                let removed = slot.take_expired(now, most);
                removed
                    .iter()
                    .for_each(|entry| slot.note_deleted(Deletion::of(entry, &numbering), level));
                removed
            });
            for entry in &removed {
                self.mark_key(at, entry.key());
                self.note_expired(entry.address());
            }
            most -= removed.len();
            self.expired += removed.len() as u64;
            let slot = self.slots[at].as_ref().filter(|_| most > 0);
            if let Some(entry) = slot.and_then(|slot| slot.first_expired(now)).cloned() {
                most -= self.remove_expired_fields(entry.address(), most);
            }
        }
    }

    /// Removes up to `most` expired fields from a hash. Returns the number removed.
    fn remove_expired_fields(&mut self, address: Address<'_>, most: usize) -> usize {
        let (now, floor) = (self.now(), self.numbering().floor(address.database));
        let removed = self.change_key(self.slot_of(address.key).index(), address, |slot| {
            slot.change_collection(
                address,
                |it| it.max(floor).next(),
                |collection| {
                    let hash = Hash::of_mut(collection);
                    let removed = hash.map_or(0, |hash| hash.remove_expired(now, most));
                    (removed, collection.is_empty())
                },
            )
        });
        let (removed, is_empty) = removed.unwrap_or_default();
        self.note(address, "hexpired");
        if is_empty {
            self.name_changes("", "del");
            self.remove(address);
        }
        removed
    }

    fn remove_expired_of<'a>(&mut self, database: Database, keys: impl Iterator<Item = &'a Key>) {
        for key in keys {
            let address = Address { database, key };
            if self.entry(address).is_some_and(|entry| entry.due().has_passed(self.now())) {
                self.remove_expired_fields(address, usize::MAX);
            }
        }
    }

    /// Suspends removal of expired keys in these hash slots, because a shard transfer still needs
    /// them.
    pub fn suspend_expiry(&mut self, slots: RangeInclusive<u16>) {
        for slot in slots.map(usize::from) {
            if !std::mem::replace(&mut self.suspended[slot], true) {
                self.due.set(slot, Earliest::NEVER);
            }
        }
    }

    /// Resumes removal of expired keys in these hash slots.
    pub fn resume_expiry(&mut self, slots: RangeInclusive<u16>) {
        for slot in slots.map(usize::from) {
            self.suspended[slot] = false;
            self.due
                .set(slot, self.slots[slot].as_ref().map_or(Earliest::NEVER, |slot| slot.due()));
        }
    }
}
