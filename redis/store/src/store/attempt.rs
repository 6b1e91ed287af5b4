//! Executes an operation speculatively, on the group's own keys and on copies of borrowed keys.
//!
//! The copies replace their hash slots while the operation runs. The store records each key that a
//! command accesses. If a key was neither local nor borrowed, the caller undoes the attempt,
//! borrows the key, and retries. A missing key does not stop the operation, so one attempt finds
//! many of them.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};

use super::{
    Access, Address, Copies, Entry, Listed, Need, Slot, Store, copies::EntryCopy, remote::Caller,
};
use crate::HashSlot;

/// The result of an attempt.
#[non_exhaustive]
pub struct Attempt<R> {
    /// The operation's reply.
    pub reply: R,
    /// The keys that the operation accessed.
    pub access: Access,
    /// The changes to borrowed keys, or `None` if they exceed `bytes_max`.
    pub changes: Option<Copies>,
}

/// A hash slot whose content is temporarily replaced by copies.
struct Swapped {
    at: usize,
    /// The group's own content of the slot: a part of an outgoing or incoming shard.
    own: Option<Arc<Slot>>,
    was_suspended: bool,
}

/// The data that an attempt borrows.
#[derive(Default)]
pub struct Borrowed<'a> {
    /// The copies that take the place of their hash slots.
    pub(crate) copies: &'a [Arc<Copies>],
    /// Hash slots whose keys are all among the copies.
    pub(crate) listed: Vec<RangeInclusive<u16>>,
    /// The maximum size of the changes.
    pub(crate) bytes_max: u64,
    allows_remote_calls: bool,
    returns_deletions: bool,
    foreign: Vec<RangeInclusive<u16>>,
    listing: Listed,
}

impl<'a> Borrowed<'a> {
    /// Borrows copies, which include all keys of the `listed` hash slots. `bytes_max` bounds the
    /// size of the changes.
    pub fn new(
        copies: &'a [Arc<Copies>],
        listed: Vec<RangeInclusive<u16>>,
        bytes_max: u64,
    ) -> Self {
        let listing = if listed.is_empty() { Listed::Named } else { Listed::All };
        Borrowed { copies, listed, listing, bytes_max, ..Borrowed::default() }
    }

    /// Sets whether commands on omitted values become [`RemoteCalls`](super::RemoteCalls). An operation with a keyspace-wide
    /// command must make none, since that command would not see their effects.
    pub fn with_remote_calls(self, allows_remote_calls: bool) -> Self {
        Borrowed { allows_remote_calls, ..self }
    }

    /// Lets an attempt with remote calls guess its reads of further keys in these sorted hash slots.
    #[must_use]
    pub fn with_lookahead(self, foreign: Vec<RangeInclusive<u16>>) -> Self {
        Borrowed { foreign, ..self }
    }

    /// Sets which of the other groups' keys the copies have.
    #[must_use]
    pub fn with_listing(self, listing: Listed) -> Self {
        Borrowed { listing, ..self }
    }

    /// Sets whether all lenders are told which keys were deleted. Otherwise they fail each watch of an absent key in those
    /// hash slots.
    #[must_use]
    pub fn with_deletions(self, returns_deletions: bool) -> Self {
        Borrowed { returns_deletions, ..self }
    }
}

impl Store {
    /// Executes an operation, and undoes it unless `keeps` accepts the result.
    pub fn attempt<R>(
        &mut self,
        operation: impl FnOnce(&mut Store) -> R,
        borrowed: &Borrowed<'_>,
        keeps: impl FnOnce(&Attempt<R>) -> bool,
    ) -> (Attempt<R>, bool) {
        let (access, swapped) = self.swap_in(borrowed);
        let unix = self.unix;
        self.keep_undo();
        self.access = Some(access);
        let reply = operation(self);
        let mut access = self.access.take().unwrap_or_default();
        access.listing.close();
        let calls = access.caller.as_ref().map(|caller| caller.made.writes()).unwrap_or_default();
        let changes = self.changes(&access, borrowed).map(|changes| Copies { calls, ..changes });
        let attempt = Attempt { reply, access, changes };
        let is_kept = keeps(&attempt);
        self.end_undo(!is_kept);
        if !is_kept {
            self.unix = unix;
        }
        for Swapped { at, own, was_suspended } in swapped {
            self.swap(at, own);
            self.suspended[at] = was_suspended;
        }
        (attempt, is_kept)
    }

    /// The record of the running attempt, if there is one.
    pub(crate) fn access_mut(&mut self) -> Option<&mut Access> {
        self.access.as_mut()
    }

    /// Whether an attempt is running, so that a command may access any key.
    pub fn records_access(&self) -> bool {
        self.access.is_some()
    }

    /// Whether the running attempt has borrowed this hash slot.
    pub(super) fn borrows(&self, at: usize) -> bool {
        self.access.as_ref().is_some_and(|it| it.borrowed_slots.contains_key(&at))
    }

    /// Whether an entry of this hash slot is a copy that the running attempt has not changed. It must stay in memory,
    /// because only its address tells that.
    pub(super) fn is_unchanged_copy(&self, at: usize, entry: &Entry) -> bool {
        let before = self.access.as_ref().and_then(|it| it.borrowed_slots.get(&at)?.as_ref());
        before.and_then(|slot| slot.get(entry.address())).is_some_and(|copy| copy.is(entry))
    }

    /// Records that a command is about to access a key.
    pub fn record(&mut self, key: &[u8], need: Need) {
        let slot = self.slot_of(key);
        let Some(access) = self.access.as_mut().filter(|_| !self.served.contains(&slot.number()))
        else {
            return;
        };
        // The local entry does not show the effects of remote calls.
        let has_called = access.caller.as_ref().is_some_and(|caller| caller.has_called(key));
        let need = if has_called { Need::Whole } else { need };
        if !access.note(key, need) {
            return;
        }
        let is_moving =
            self.suspended[slot.index()] && !access.borrowed_slots.contains_key(&slot.index());
        if need > Need::Version && is_moving || need == Need::Whole && access.omitted.contains(key)
        {
            // STORE-4. Remove the key, because no command may see an incomplete collection. The
            // attempt will be undone anyway.
            for database in Vec::from_iter(self.databases.used()) {
                self.remove(Address { database, key });
            }
        }
    }

    /// Records that a swap needs the values of all borrowed keys, unless it exchanges only numbers.
    pub(crate) fn record_all_values(&mut self) {
        let omitted = self
            .access
            .as_ref()
            .filter(|it| !it.listing.has_stretches())
            .map(|it| it.omitted.clone());
        omitted.iter().flatten().for_each(|key| self.record(key, Need::Whole));
    }

    fn swap_in(&mut self, borrowed: &Borrowed<'_>) -> (Access, Vec<Swapped>) {
        let (mut access, mut slots) = (Access::default(), BTreeMap::<usize, Slot>::new());
        access.caller = borrowed.allows_remote_calls.then(Caller::default);
        access.caller.iter_mut().for_each(|it| it.lookahead.foreign.clone_from(&borrowed.foreign));
        access.listing.listed = borrowed.listing;
        for copies in borrowed.copies {
            access.listing.unlisted.extend(&copies.unlisted);
            // Copies that only give the time are not from a lender.
            access.lenders_highest.extend(
                copies.calls.clock().is_none_or(|it| it != **copies).then_some(copies.highest),
            );
            access.caller.iter_mut().for_each(|caller| caller.add_tried(&copies.calls));
            for (slot, lost) in &copies.lost {
                slots.entry(HashSlot::numbered(*slot).index()).or_default().raise_lost(*lost);
            }
            for (slot, deletions) in &copies.deleted {
                let slot = slots.entry(HashSlot::numbered(*slot).index()).or_default();
                slot.deleted.clone_from(deletions);
            }
            for copy in &copies.entries {
                let slot = slots.entry(self.slot_of(&copy.key).index()).or_default();
                if let Some(entry) = copy.entry(self.time_ms) {
                    if let Some(caller) = access.caller.as_mut().filter(|_| copy.is_omitted()) {
                        caller.add_stub(&copy.key, &entry);
                    }
                    slot.insert(entry);
                }
                access.borrowed.insert(copy.key.clone());
                access.omitted.extend(copy.is_omitted().then(|| copy.key.clone()));
            }
        }
        let listed = borrowed.listed.iter().cloned().flatten().map(usize::from);
        access.borrowed_warm_bytes = slots.values().map(Slot::warm_bytes).sum();
        access.borrowed_slots = listed.map(|at| (at, None)).collect();
        access
            .borrowed_slots
            .extend(slots.into_iter().map(|(at, slot)| (at, Some(Arc::new(slot)))));
        let swap = |(at, before): (&usize, &Option<Arc<Slot>>)| {
            let own = self.swap(*at, before.clone());
            // The lender removes its expired keys itself.
            let was_suspended = std::mem::replace(&mut self.suspended[*at], true);
            Swapped { at: *at, own, was_suspended }
        };
        let swapped = access.borrowed_slots.iter().map(swap).collect();
        (access, swapped)
    }

    fn swap(&mut self, at: usize, slot: Option<Arc<Slot>>) -> Option<Arc<Slot>> {
        let former = std::mem::replace(&mut self.slots[at], slot);
        if let Some(slot) = &former {
            self.totals.subtract(&slot.totals());
            self.databases.subtract(at, slot);
        }
        if let Some(slot) = &self.slots[at] {
            self.totals.add(&slot.totals());
            self.databases.add(at, slot);
        }
        former
    }

    /// Compares the borrowed hash slots with their copies.
    fn changes(&self, access: &Access, borrowed: &Borrowed<'_>) -> Option<Copies> {
        let (mut changes, mut bytes, empty) = (Copies::default(), 0, Slot::default());
        for (at, before) in &access.borrowed_slots {
            let before = before.as_deref().unwrap_or(&empty);
            let after = self.slots[*at].as_deref().unwrap_or(&empty);
            if std::ptr::eq(before, after) {
                continue;
            }
            if after.lost > before.lost {
                let slot = *at as u16;
                changes.lost.insert(slot, after.lost);
                // A lender may be too old to decode deletions, unless that is ruled out or it has sent some.
                if borrowed.returns_deletions
                    || borrowed.copies.iter().any(|copies| copies.deleted.contains_key(&slot))
                {
                    changes.deleted.insert(slot, after.deleted.without(&before.deleted));
                }
            }
            let removed = before.iter().filter(|entry| after.get(entry.address()).is_none());
            changes.entries.extend(removed.map(|entry| EntryCopy::absent(entry.address())));
            for entry in after.iter() {
                // Unchanged entries are shared with `before`, so comparing pointers finds the
                // changed ones.
                if !before.get(entry.address()).is_some_and(|former| former.is(entry)) {
                    bytes += entry.weight();
                    if bytes > borrowed.bytes_max {
                        return None;
                    }
                    changes.entries.push(EntryCopy::of(entry, true, self.time_ms));
                }
            }
        }
        changes.unlisted.flushed.clone_from(&access.listing.unlisted.flushed);
        Some(changes)
    }
}
