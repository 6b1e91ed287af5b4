//! Finds the cold blocks that a command or a move will read, so that another thread can fetch them.

use std::ops::RangeInclusive;

use bytes::Buf;
use quorate_protocol::cold::{MissingBlock, Transit};

use super::{
    ANSWER_BYTES_MAX, Address, Collection, Entry, Kind, Need, Store, Wanted, fields::FEW, hash,
};
use crate::{RedisCall, commands::reach};

impl Entry {
    /// Adds the block of a stub, or the pages of `count` items.
    fn want(&self, first: usize, count: usize, wanted: &mut Wanted) {
        match (self.stub(), self.resident()) {
            (Some((file, stub)), _) if file.is_cached(stub.block) => wanted.has_cached = true,
            (Some((file, stub)), _) => {
                wanted.missing.push(MissingBlock::new(file.clone(), stub.block))
            }
            (_, Some(collection)) => {
                _ = collection.items().want(first..first.saturating_add(count), wanted)
            }
            (None, None) => {}
        }
    }
}

impl Store {
    /// The limits of this replica's node.
    pub fn transit(&self) -> Transit {
        self.pager().map_or(Transit::UNLIMITED, |pager| pager.transit())
    }

    /// Says that this much memory is needed for a moment.
    pub fn make_room_for(&self, bytes: u64) {
        self.pager().into_iter().for_each(|pager| pager.make_room(Transit::COPIES * bytes));
    }

    /// Adds the blocks that a command would wait for, as far as it names their keys. Returns whether it needs too many.
    pub fn find_missing(&mut self, call: &RedisCall, blocks: &mut Vec<MissingBlock>) -> bool {
        if self.totals.cold.keys == 0 {
            return false;
        }
        let (mut is_long, mut has_short, mut string_bytes) = (false, false, 0);
        for key in call.value_keys() {
            // It stops at the limit of its reply. Further values would only hold up other fetches.
            if string_bytes > ANSWER_BYTES_MAX as u64
                && call.command().is_some_and(|it| it.name == "mget")
            {
                break;
            }
            let entry = self.stored(self.address(call.database, key));
            has_short |= entry.is_none_or(|entry| entry.item_count() <= FEW);
            let Some(entry) = entry else { continue };
            if entry.kind() == Kind::String {
                string_bytes += entry.weight() - key.len() as u64;
            }
            let mut wanted = Wanted::default();
            match entry.resident().filter(|found| found.is_paged()).and_then(|_| entry.collection())
            {
                Some(collection) => wanted = reach::pages(call, collection),
                None => entry.want(0, 0, &mut wanted),
            }
            is_long |= wanted.is_long;
            self.add_wanted(wanted, blocks);
        }
        is_long && !(has_short && reach::is_intersection(call))
    }

    /// Returns the size of the keys with this hash and of their values, in all databases.
    pub fn bytes_at(&self, slot: super::HashSlot, hash: u32) -> u64 {
        let entries = self.slots[slot.index()].iter().flat_map(|slot| slot.with_hash(hash));
        entries.map(Entry::weight).sum()
    }

    /// Returns the size of the values in [`Copies`](super::Copies) of a command's keys.
    pub fn fetched_bytes(&self, call: &RedisCall, need: Need) -> u64 {
        self.fetched(call, need).map(Entry::weight).sum()
    }

    pub(super) fn fetched(&self, call: &RedisCall, need: Need) -> impl Iterator<Item = &Entry> {
        let keys = call.keys().take_while(move |_| need > Need::Version);
        let entries = keys.filter_map(|key| self.stored(self.address(call.database, key)));
        entries.filter(move |entry| self.copies_value(entry, need))
    }

    /// Like [`Store::find_missing`], for [`Copies`](super::Copies) of the command's keys.
    pub fn find_missing_for_copies(
        &mut self,
        call: &RedisCall,
        need: Need,
        blocks: &mut Vec<MissingBlock>,
    ) {
        let want = |entry: &Entry| {
            let mut wanted = Wanted::default();
            entry.want(0, usize::MAX, &mut wanted);
            wanted
        };
        for wanted in Vec::from_iter(self.fetched(call, need).map(want)) {
            self.add_wanted(wanted, blocks);
        }
    }

    /// Like [`Store::find_missing`], for the copies of a lent key in all databases.
    pub fn find_missing_for_loan(
        &mut self,
        key: &[u8],
        need: Need,
        blocks: &mut Vec<MissingBlock>,
    ) {
        if self.totals.cold.keys == 0 || need == Need::Version {
            return;
        }
        let mut wanted = Wanted::default();
        for entry in self.entries_at((self.slot_of(key).number(), hash(key))) {
            if self.copies_value(entry, need) {
                entry.want(0, usize::MAX, &mut wanted);
            }
        }
        self.add_wanted(wanted, blocks);
    }

    /// Counts a key as a hit or a miss, and adds its missing blocks.
    fn add_wanted(&mut self, mut wanted: Wanted, blocks: &mut Vec<MissingBlock>) {
        match wanted.missing.is_empty() {
            true => self.cold.hits += u64::from(wanted.has_cached),
            false => self.cold.misses += 1,
        }
        blocks.append(&mut wanted.missing);
    }

    /// Adds the missing blocks of about `bytes` of values, in the order of [`Store::entries_from`]. The first one begins
    /// at `item`.
    pub fn find_missing_from(
        &self,
        slots: RangeInclusive<u16>,
        (place, mut item): ((u16, u32), usize),
        mut bytes: u64,
        blocks: &mut Vec<MissingBlock>,
    ) {
        let mut wanted = Wanted::default();
        for (_, entry) in self.entries_from(slots, place) {
            let item_bytes = (entry.weight() / entry.item_count().max(1) as u64).max(1);
            entry.want(item, (bytes / item_bytes) as usize + 1, &mut wanted);
            let rest = entry.item_count().saturating_sub(std::mem::take(&mut item)) as u64;
            bytes = bytes.saturating_sub(rest * item_bytes);
            if bytes == 0 {
                break;
            }
        }
        blocks.append(&mut wanted.missing);
    }

    /// Adds the pages that appending these items to a collection will change. They are scattered only in a sorted set's index.
    pub fn find_missing_for_part(
        &self,
        address: Address<'_>,
        mut items: &[u8],
        blocks: &mut Vec<MissingBlock>,
    ) {
        let Some(Collection::SortedSet(set)) = self.stored(address).and_then(Entry::resident)
        else {
            return;
        };
        let mut wanted = Wanted::default();
        while let Some(item) =
            items.try_get_u32_le().ok().and_then(|len| items.split_off(..len as usize))
        {
            set.want_index_of(item, &mut wanted);
        }
        blocks.append(&mut wanted.missing);
    }

    /// Returns a store that gives the same reply to a read, and shares only the hash slots of its keys with this one. Returns
    /// `None` if the read may use further keys.
    pub fn excerpt(&self, read: &RedisCall) -> Option<Store> {
        read.command()
            .filter(|command| !command.name.starts_with("sort") && command.group != "search")?;
        let Store { level, index, time_ms, unix, is_on_disk, .. } = *self;
        let (families, users) = (self.families.clone(), self.users.clone());
        let mut excerpt =
            Store { level, index, time_ms, unix, is_on_disk, families, users, ..Store::new() };
        excerpt.cold.pager = self.pager().cloned();
        for key in read.value_keys() {
            let at = self.slot_of(key).index();
            excerpt.slots[at].clone_from(&self.slots[at]);
            // Record the access.
            let _ = self.entry(self.address(read.database, key));
        }
        Some(excerpt)
    }
}
