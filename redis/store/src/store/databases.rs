//! The store's databases: which hash slots have their keys, and how they are listed, swapped and dropped.

use std::{
    iter,
    ops::RangeInclusive,
    sync::{Arc, LazyLock},
};

use super::{Address, Entry, Slot, Store};
use crate::{Database, HASH_SLOT_COUNT, Numbering, Version};

/// The names in [`Store::figures`] for each database's key count and expiring key count.
static FIGURES: LazyLock<Vec<[String; 2]>> = LazyLock::new(|| {
    (0..=u8::MAX)
        .map(|number| [format!("db{number}_keys"), format!("db{number}_expires")])
        .collect()
});

/// The part of the data that a checkpoint may have to rewrite after a flush.
const REWRITTEN_PART_MAX: u64 = 8;

/// One database's number of keys, those with a deadline, and a bit for each hash slot that has some.
#[derive(Clone, Debug)]
struct Index {
    counts: [u64; 2],
    slots: Vec<u64>,
}

/// The indexes by stored database.
#[derive(Clone, Debug, Default)]
pub(super) struct Databases(Vec<Index>);

impl Databases {
    #[inline]
    pub(super) fn add(&mut self, at: usize, slot: &Slot) {
        for (Database(database), totals) in slot.databases() {
            while self.0.len() <= database.into() {
                let slots = vec![0; usize::from(HASH_SLOT_COUNT) / 64];
                self.0.push(Index { counts: [0; 2], slots });
            }
            let Index { counts: [keys, deadlines], slots } = &mut self.0[usize::from(database)];
            (*keys, *deadlines) = (*keys + totals.keys, *deadlines + totals.deadlines);
            slots[at / 64] |= 1 << (at % 64);
        }
    }

    #[inline]
    pub(super) fn subtract(&mut self, at: usize, slot: &Slot) {
        for (Database(database), totals) in slot.databases() {
            let Index { counts: [keys, deadlines], slots } = &mut self.0[usize::from(database)];
            (*keys, *deadlines) = (*keys - totals.keys, *deadlines - totals.deadlines);
            slots[at / 64] &= !(1 << (at % 64));
        }
    }

    /// The databases that have keys.
    pub(super) fn used(&self) -> impl Iterator<Item = Database> {
        let all = self.0.iter().zip(0..=u8::MAX);
        all.filter(|(index, _)| index.counts[0] > 0).map(|(_, database)| Database(database))
    }

    fn counts(&self, Database(database): Database) -> [u64; 2] {
        self.0.get(usize::from(database)).map_or([0; 2], |index| index.counts)
    }

    /// Those of these hash slots in which a database has keys.
    pub(super) fn slots(
        &self,
        Database(database): Database,
        slots: RangeInclusive<u16>,
    ) -> impl Iterator<Item = usize> {
        let bits = self.0.get(usize::from(database)).map_or(&[][..], |index| &index.slots);
        let (mut next, last) = (usize::from(*slots.start()), usize::from(*slots.end()));
        iter::from_fn(move || {
            while next <= last {
                let rest = bits.get(next / 64)? >> (next % 64);
                if rest != 0 {
                    next += rest.trailing_zeros() as usize + 1;
                    return Some(next - 1).filter(|at| *at <= last);
                }
                next = next / 64 * 64 + 64;
            }
            None
        })
    }
}

impl Store {
    /// How clients number the stored databases.
    pub fn numbering(&self) -> &Numbering {
        self.users.numbering()
    }

    /// Where a key is stored, given its database as clients number it.
    pub(crate) fn address<'a>(&self, database: Database, key: &'a [u8]) -> Address<'a> {
        Address { database: self.numbering().stored(database), key }
    }

    /// The version of an entry as clients see it.
    pub(crate) fn shown_version(&self, entry: &Entry) -> Version {
        self.numbering().version(entry)
    }

    /// The version above which a new key starts.
    pub(super) fn lost_for(&self, address: Address<'_>) -> Version {
        let slot = self.slots[self.slot_of(address.key).index()].as_ref();
        slot.map_or(Version(0), |slot| slot.lost).max(self.numbering().floor(address.database))
    }

    /// The highest version that the group has stored. It is `None` below feature level 7, and belongs in a checkpoint.
    pub fn highest_version(&self) -> Option<Version> {
        self.highest
    }

    /// Sets that version after a restore.
    pub fn set_highest_version(&mut self, highest: Option<Version>) {
        self.highest = highest;
    }

    /// Begins to track that version. It reads all entries, because a hash slot's own figure depends on when its replica started.
    pub(super) fn find_highest_version(&mut self) {
        let mut all = Version(0);
        for slot in self.slots.iter_mut().flatten() {
            let highest = slot.iter().map(Entry::version).fold(slot.lost, Version::max);
            if slot.highest != highest {
                Arc::make_mut(slot).highest = highest;
            }
            all = all.max(highest);
        }
        self.highest = Some(all);
    }

    /// Exchanges the numbers of two databases. Returns `false` unless this group and all lenders have feature level 7.
    pub(crate) fn swap_numbers(&mut self, one: Database, other: Database) -> bool {
        let lenders = self.access.iter().flat_map(|access| &access.lenders_highest);
        let highest =
            lenders.chain([&self.highest]).try_fold(Version(0), |all, one| Some(all.max((*one)?)));
        let Some(highest) = highest else { return false };
        self.users_mut().settings.numbering.swap(one, other, highest);
        self.note_swap();
        true
    }

    /// The keys of the database that clients know by this number.
    pub(crate) fn key_count(&self, number: Database) -> u64 {
        self.databases.counts(self.numbering().stored(number))[0]
    }

    /// Any key may have changed, and blocked clients may find data.
    pub(super) fn note_swap(&mut self) {
        self.note_many();
        self.note_data_ready();
    }

    /// The statistics of the databases that have keys, and their number if it has been raised.
    pub(super) fn database_figures(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let mut used =
            Vec::from_iter(self.databases.used().map(|it| (self.numbering().number(it), it)));
        used.sort_unstable();
        let figures = used.into_iter().flat_map(|(Database(number), stored)| {
            FIGURES[usize::from(number)]
                .iter()
                .map(String::as_str)
                .zip(self.databases.counts(stored))
        });
        let [count, ..] = self.users.settings.numbers;
        figures
            .filter(|(_, count)| *count > 0)
            .chain((count > Database::COUNT.into()).then_some(("databases", count)))
    }

    /// For each database, the keys in these hash slots, and how many of them have a deadline.
    pub fn databases(&self, ranges: impl Iterator<Item = RangeInclusive<u16>>) -> Vec<[u64; 2]> {
        let mut all = vec![[0; 2]; Database::COUNT.into()];
        let slots = ranges.flatten().filter_map(|at| self.slots[usize::from(at)].as_ref());
        for (stored, totals) in slots.flat_map(|slot| slot.databases()) {
            let number = usize::from(self.numbering().number(stored).0);
            all.resize(all.len().max(number + 1), [0; 2]);
            let [keys, deadlines] = &mut all[number];
            (*keys, *deadlines) = (*keys + totals.keys, *deadlines + totals.deadlines);
        }
        all
    }

    /// How many keys a stored database has in these hash slots.
    pub(crate) fn count(&self, database: Database, slots: RangeInclusive<u16>) -> u64 {
        if *slots.start() == 0 && *slots.end() >= HASH_SLOT_COUNT - 1 {
            return self.databases.counts(database)[0];
        }
        let slots = self.databases.slots(database, slots).filter_map(|at| self.slots[at].as_ref());
        let tables = slots.flat_map(|slot| slot.databases()).filter(|(one, _)| *one == database);
        tables.map(|(_, totals)| totals.keys).sum()
    }

    /// Like [`Store::entries_from`], for the unexpired entries of one stored database.
    pub(crate) fn entries_of(
        &self,
        database: Database,
        slots: RangeInclusive<u16>,
        (first, hash): (u16, u32),
    ) -> impl Iterator<Item = (u16, &Entry)> {
        let slots = self.databases.slots(database, first.max(*slots.start())..=*slots.end());
        let entries = slots.flat_map(move |at| {
            let from = if at == usize::from(first) { hash } else { 0 };
            let entries =
                self.slots[at].iter().flat_map(move |slot| slot.of_database(database, from));
            entries.map(move |entry| (at as u16, entry))
        });
        entries.filter(|(_, entry)| !entry.has_expired(self.now()))
    }

    /// Removes the keys of one or all stored databases in these hash slots. They are kept for `take_garbage`.
    pub(crate) fn flush(&mut self, database: Option<Database>, slots: RangeInclusive<u16>) {
        self.flush_unlisted(database, &slots);
        if database.is_none_or(|it| it == self.numbering().stored(Database::FIRST)) {
            self.drop_indexes();
        }
        let databases = self.databases.used().filter(|one| database.is_none_or(|it| it == *one));
        let mut slots =
            Vec::from_iter(databases.flat_map(|one| self.databases.slots(one, slots.clone())));
        slots.sort_unstable();
        slots.dedup();
        let is_all = database.is_none_or(|it| it == Database::FIRST && self.totals.elsewhere == 0);
        if let Some(database) = database.filter(|_| !is_all && !self.rules().numbers_databases()) {
            let slots = slots.iter().filter_map(|at| self.slots[*at].as_ref());
            let held =
                Vec::from_iter(slots.flat_map(|slot| slot.of_database(database, 0)).cloned());
            self.name_changes("", "");
            return held.iter().for_each(|entry| drop(self.remove(entry.address())));
        }
        // The next checkpoint writes the deletions, unless little stays. A full disk has room only for that much.
        let tables = slots.iter().flat_map(|at| &self.slots[*at]).flat_map(|slot| slot.databases());
        let flushed = tables.filter(|(one, _)| database.is_none_or(|it| it == *one));
        let staying = self.totals.bytes - flushed.map(|(_, totals)| totals.bytes).sum::<u64>();
        let is_minor = staying > self.totals.bytes / REWRITTEN_PART_MAX;
        let (numbering, level) = (self.numbering().clone(), self.level);
        for at in slots {
            let gone = self.change(at, |slot| slot.flush(database, &numbering, level));
            self.mark_slot_dirty(at);
            match is_minor {
                true => self.unsaved.note_removed(at, &gone, false),
                false => self.unsaved.forget(at),
            }
            self.garbage.push(Arc::new(gone));
        }
        self.note_many();
    }
}
