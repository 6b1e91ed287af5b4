//! The entries of one hash slot: a table for each database that has some.
//!
//! Together they are ordered by key hash, database and key. Cloning a slot copies a pointer. Changing a shared slot copies the
//! first leaf of each table, and one other leaf with its branch.

mod leaves;
mod table;
mod totals;

use std::{hint::black_box, iter, sync::Arc};

use quorate_protocol::FeatureLevel;
use smallvec::SmallVec;

use self::table::{NEVER, Table};
pub use self::totals::Totals;
use super::{
    Deadline, Deletion, Deletions, Earliest, Now,
    collection::Collection,
    entry::{Address, Content, Entry},
    limit::AccessStats,
};
use crate::{Database, Numbering, Version};

/// A flush records individual deletions only if it takes at most this many keys from a slot. Reading all
/// keys would be slow.
const FLUSHED_KEYS_MAX: u64 = 16;

/// The entries of one hash slot.
#[derive(Clone, Debug, Default)]
pub struct Slot {
    /// In the order of their databases. None is empty.
    tables: SmallVec<Table, 1>,
    /// The highest version of any removed key in this slot. New keys start above it.
    pub(crate) lost: Version,
    /// The slot's deleted keys. Their highest version equals `lost`.
    pub(crate) deleted: Deletions,
    /// The highest version of any current or past key.
    pub(super) highest: Version,
}

/// One element per hash slot; `None` for a slot without state.
pub type Slots = Vec<Option<Arc<Slot>>>;

/// Where a key is, or would be, in the table of its database.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place(usize, table::Place);

impl Slot {
    fn position(&self, database: Database) -> Result<usize, usize> {
        self.tables.binary_search_by_key(&database, |table| table.database)
    }

    fn table(&self, database: Database) -> Option<&Table> {
        Some(&self.tables[self.position(database).ok()?])
    }

    fn table_mut(&mut self, database: Database) -> &mut Table {
        let at = self.position(database).unwrap_or_else(|at| {
            self.tables.insert(at, Table::new(database));
            at
        });
        &mut self.tables[at]
    }

    /// The databases that have keys here, with their totals.
    pub(super) fn databases(&self) -> impl Iterator<Item = (Database, &Totals)> {
        self.tables.iter().map(|table| (table.database, &table.held))
    }

    /// Loads a slot's own fields into the processor's cache.
    pub(super) fn touch(slot: &Arc<Slot>) {
        black_box(Arc::strong_count(slot) as u64 ^ slot.highest.0);
        slot.tables.iter().take(1).for_each(Table::touch);
    }

    /// Prefetches the rows that a search for this hash reads in the first table.
    pub(super) fn touch_rows(&self, hash: u32) {
        self.tables.iter().take(1).for_each(|table| table.touch_rows(hash));
    }

    /// Returns an entry of the first table with this hash, without reading it.
    pub(super) fn guess(&self, hash: u32) -> Option<&Entry> {
        self.tables.first()?.guess(hash)
    }

    /// Returns an entry and its access statistics. Its leaf keeps such statistics from then on.
    pub(super) fn find(&self, address: Address<'_>) -> Option<(&Entry, &AccessStats)> {
        let table = self.table(address.database)?;
        let place = table.place(address.key);
        table.row(place).zip(table.uses(place))
    }

    pub(crate) fn get(&self, address: Address<'_>) -> Option<&Entry> {
        let table = self.table(address.database)?;
        table.row(table.place(address.key))
    }

    /// Inserts an entry and returns the one it replaces.
    pub(crate) fn insert(&mut self, entry: Entry) -> Option<Entry> {
        self.highest = self.highest.max(entry.version());
        let table = self.table_mut(entry.database());
        table.insert(table.place(entry.key()), entry)
    }

    /// Stores a value and returns its version, which `next` computes from the existing entry.
    pub(crate) fn put(
        &mut self,
        address: Address<'_>,
        content: Content<'_>,
        deadline: Option<Deadline>,
        next: impl FnOnce(Option<&Entry>) -> Version,
    ) -> Version {
        let table = self.table_mut(address.database);
        let place = table.place(address.key);
        let version = next(table.row(place));
        if !table.renew(place, content, version, deadline) {
            table.insert(place, Entry::new(address, content, version, deadline));
        }
        self.highest = self.highest.max(version);
        version
    }

    /// Returns the position of a key's entry, if it has one.
    pub(super) fn place(&self, address: Address<'_>) -> Option<(Place, &Entry)> {
        let at = self.position(address.database).ok()?;
        let place = self.tables[at].place(address.key);
        Some((Place(at, place), self.tables[at].row(place)?))
    }

    /// Modifies a key's collection and updates its version. Returns `None` if there is no collection.
    pub(super) fn change_collection<T>(
        &mut self,
        address: Address<'_>,
        next: impl FnOnce(Version) -> Version,
        change: impl FnOnce(&mut Collection) -> T,
    ) -> Option<T> {
        let (place, entry) = self.place(address).filter(|(_, entry)| entry.is_collection())?;
        self.change_at(place, next(entry.version()), change)
    }

    /// Modifies the collection at `place`, and gives it this version.
    pub(super) fn change_at<T>(
        &mut self,
        Place(at, place): Place,
        version: Version,
        change: impl FnOnce(&mut Collection) -> T,
    ) -> Option<T> {
        self.highest = self.highest.max(version);
        self.tables[at].change_collection(place, version, change)
    }

    /// Removes an entry. Copies nothing if it is absent.
    pub(crate) fn remove(&mut self, address: Address<'_>) -> Option<Entry> {
        let (Place(at, place), _) = self.place(address)?;
        let removed = self.tables[at].remove(place);
        if self.tables[at].held.keys == 0 {
            self.tables.remove(at);
        }
        removed
    }

    /// Takes out the keys of one or all databases, and records their versions as deleted.
    pub(super) fn flush(
        &mut self,
        database: Option<Database>,
        numbering: &Numbering,
        level: FeatureLevel,
    ) -> Slot {
        let mut gone = Slot::default();
        let is_gone = |table: &Table| database.is_none_or(|one| one == table.database);
        (gone.tables, self.tables) =
            std::mem::take(&mut self.tables).into_iter().partition(is_gone);
        match level.rules().remembers_deletions() && gone.totals().keys <= FLUSHED_KEYS_MAX {
            true => gone
                .iter()
                .for_each(|entry| self.note_deleted(Deletion::of(entry, numbering), level)),
            false => self.raise_lost(
                gone.tables
                    .iter()
                    .map(|it| numbering.floor(it.database))
                    .fold(self.highest, Version::max),
            ),
        }
        gone
    }

    /// Whether the slot has a Unix-time deadline.
    pub fn has_calendar(&self) -> bool {
        self.due().has_calendar()
    }

    /// The earliest deadline of its entries.
    pub(crate) fn due(&self) -> Earliest {
        self.tables.iter().map(Table::due).fold(NEVER, Earliest::min)
    }

    /// Returns the first entry that has expired or has an expired field.
    pub(crate) fn first_expired(&self, now: Now) -> Option<&Entry> {
        let firsts = self.tables.iter().filter_map(|table| table.overdue_rows(now).next());
        firsts.min_by_key(|row| row.hash())
    }

    /// Removes the first expired entries, up to `most`.
    pub(crate) fn take_expired(&mut self, now: Now, most: usize) -> Vec<Entry> {
        let taken = match &mut self.tables[..] {
            [table] => table.take_expired(now, most),
            tables => {
                let rows = merged(tables.iter().map(|table| table.overdue_rows(now)));
                let expired = rows.filter(|entry| entry.has_expired(now));
                let taken = Vec::from_iter(expired.take(most).cloned());
                taken.iter().for_each(|entry| drop(self.remove(entry.address())));
                taken
            }
        };
        self.tables.retain(|table| table.held.keys > 0);
        taken
    }

    /// The mean size of the entries, unless one may be a collection. It spares a lookup where an estimate will do.
    pub(super) fn mean_string_bytes(&self) -> Option<u64> {
        let [Table { held, .. }] = &self.tables[..] else { return None };
        (!held.may_have_collections()).then(|| held.bytes / held.keys)
    }

    /// The bytes of its large collections that are in memory.
    pub(super) fn warm_bytes(&self) -> u64 {
        self.tables.iter().map(|table| table.held.cold.warm).sum()
    }

    /// The slot's totals.
    pub fn totals(&self) -> Totals {
        let mut totals = self.tables.first().map(|table| table.held.clone()).unwrap_or_default();
        self.tables.iter().skip(1).for_each(|table| totals.add(&table.held));
        (totals.lost, totals.deletions) =
            ((self.lost > Version(0)).into(), self.deleted.recent.len() as u64);
        totals
    }

    /// Whether the slot has no state left and can be dropped.
    pub(crate) fn is_forgotten(&self) -> bool {
        self.tables.is_empty() && self.lost == Version(0)
    }

    /// All entries, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.since_hash(0)
    }

    /// The hashes of all keys. It reads no entry.
    pub(super) fn hashes(&self) -> impl Iterator<Item = u32> {
        self.iter().map(Entry::hash)
    }

    /// Iterates over entries and their access statistics, starting at `hash`. `is_volatile` skips those without a deadline.
    pub(super) fn used_since(
        &self,
        hash: u32,
        is_volatile: bool,
    ) -> impl Iterator<Item = (&Entry, &AccessStats)> {
        let volatile =
            is_volatile.then(|| merged(self.tables.iter().map(Table::rows_with_deadlines)));
        let volatile = volatile
            .into_iter()
            .flatten()
            .filter(move |it| it.hash() >= hash && it.deadline().is_some());
        let all = (!is_volatile).then(|| self.since_hash(hash)).into_iter().flatten();
        volatile.chain(all).filter_map(|entry| self.find(entry.address()))
    }

    /// All entries, in the order of database and key.
    pub(crate) fn by_key(&self) -> Vec<Entry> {
        let mut entries: Vec<Entry> = self.iter().cloned().collect();
        entries.sort_unstable_by(|one, other| one.address().cmp(&other.address()));
        entries
    }

    /// Iterates over entries, starting at `hash`.
    pub(crate) fn since_hash(&self, hash: u32) -> impl Iterator<Item = &Entry> {
        merged(self.tables.iter().map(move |table| table.rows_since(hash)))
    }

    /// Like `since_hash`, for one database.
    pub(super) fn of_database(
        &self,
        database: Database,
        hash: u32,
    ) -> impl Iterator<Item = &Entry> {
        self.table(database).into_iter().flat_map(move |table| table.rows_since(hash))
    }

    /// The entries whose keys have this hash.
    pub(crate) fn with_hash(&self, hash: u32) -> impl Iterator<Item = &Entry> {
        self.tables
            .iter()
            .flat_map(move |table| table.rows_since(hash).take_while(move |row| row.hash() == hash))
    }

    /// Returns about `count` entries from `hash` on, and the hash of the next one. Keys with the same hash stay together.
    pub(crate) fn batch(&self, hash: u32, count: usize) -> (Vec<Entry>, Option<u32>) {
        let (mut entries, mut last) = (vec![], hash);
        for row in self.since_hash(hash) {
            if entries.len() >= count && row.hash() != last {
                return (entries, Some(row.hash()));
            }
            entries.push(row.clone());
            last = row.hash();
        }
        (entries, None)
    }
}

/// Merges the rows of tables by their hashes.
fn merged<'a>(
    tables: impl Iterator<Item: Iterator<Item = &'a Entry>>,
) -> impl Iterator<Item = &'a Entry> {
    let mut tables: SmallVec<_, 1> = tables.map(Iterator::peekable).collect();
    iter::from_fn(move || {
        let firsts = tables.iter_mut().filter_map(|rows| Some((rows.peek()?.hash(), rows)));
        firsts.min_by_key(|(hash, _)| *hash)?.1.next()
    })
}

/// Compares the contents, ignoring leaf boundaries.
impl PartialEq for Slot {
    fn eq(&self, other: &Slot) -> bool {
        (self.totals(), self.lost, &self.deleted) == (other.totals(), other.lost, &other.deleted)
            && self.iter().eq(other.iter())
    }
}

impl Eq for Slot {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::{super::hash, *};

    fn address(text: &str) -> Address<'_> {
        let (database, key) = text.split_at(1);
        Address { database: Database(database.as_bytes()[0] - b'0'), key: key.as_bytes() }
    }

    #[test]
    fn access_statistics_stay_with_their_keys_through_splits_and_merges() {
        let (mut rng, mut slot) = (ChaCha8Rng::seed_from_u64(1), Slot::default());
        let (clock, mut used) = (super::super::limit::AccessClock::default(), BTreeMap::new());
        for step in 0..30_000 {
            let text = format!("0{}", rng.random_range(0..1500));
            if rng.random_bool(if step / 5000 % 2 == 0 { 0.1 } else { 0.9 }) {
                slot.remove(address(&text));
                used.remove(&text);
            } else {
                let deadline = (step % 7 == 0).then(|| Deadline::in_log(0));
                slot.put(address(&text), Content::String(b"v"), deadline, |_| Version(1));
                let (_, stats) = slot.find(address(&text)).unwrap();
                clock.note(stats, 1);
                used.insert(text, stats.steps_ago(0));
            }
            if step % 100 == 0 {
                let taken = slot.take_expired(Now { time_ms: 1, ..Now::default() }, 20);
                used.retain(|text, _| taken.iter().all(|it| it.address() != address(text)));
                slot = slot.clone();
                assert!(used.iter().all(|(text, ago)| slot.find(address(text)).unwrap().1.steps_ago(0) == *ago));
            }
        }
    }

    #[test]
    fn hash_slot_behaves_as_an_ordered_map_at_any_size() {
        for seed in 0..8 {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            // The version and the deadline of each key.
            let (mut slot, mut model) = (Slot::default(), BTreeMap::new());
            let mut then = (slot.clone(), model.clone());
            for step in 0..6000 {
                let grows = (step / 1500) % 2 == 0;
                let text = format!(
                    "{}{}",
                    1 - step % 2 * (seed / 2 % 2),
                    rng.random_range(0..[300, 3000][seed as usize % 2])
                );
                if rng.random_bool(if grows { 0.9 } else { 0.1 }) {
                    let mut former = None;
                    let deadline =
                        rng.random_ratio(seed as u32, 8).then(|| rng.random_range(0..50));
                    let deadline = deadline
                        .map([Deadline::in_log, Deadline::by_calendar][step as usize % 3 % 2]);
                    slot.put(address(&text), Content::String(b"v"), deadline, |entry| {
                        former = entry.map(|entry| (entry.version().0, entry.deadline()));
                        Version(step + 1)
                    });
                    assert_eq!(former, model.insert(text, (step + 1, deadline)));
                } else {
                    let removed = slot.remove(address(&text));
                    let removed = removed.map(|entry| (entry.version().0, entry.deadline()));
                    assert_eq!(removed, model.remove(&text));
                }
                if rng.random_range(0..500) == 0 {
                    then = (slot.clone(), model.clone());
                }
                if rng.random_range(0..50) == 0 {
                    let (time, most) = (rng.random_range(0..50), rng.random_range(0..200));
                    let needs_expiry = |at: &Option<Deadline>| at.is_some_and(|at| at.ms() <= time);
                    let due = model.iter().filter(|(_, (_, at))| needs_expiry(at));
                    let mut due: Vec<String> = due.map(|(text, _)| text.clone()).collect();
                    due.sort_by_key(|text| (hash(address(text).key), text.clone()));
                    due.truncate(most);
                    let taken = slot.take_expired(Now { time_ms: time, ..Now::default() }, most);
                    assert!(taken.iter().map(Entry::address).eq(due.iter().map(|t| address(t))));
                    due.iter().for_each(|text| _ = model.remove(text));
                }
                let deadlines = model.values().map(|(_, deadline)| Earliest::of(*deadline));
                assert_eq!(slot.due(), deadlines.fold(NEVER, Earliest::min));
            }
            for (slot, model) in [(&slot, &model), (&then.0, &then.1)] {
                let by_key = slot.by_key();
                let all =
                    || model.iter().map(|(text, (version, _))| (address(text), Version(*version)));
                assert!(by_key.iter().map(|e| (e.address(), e.version())).eq(all()));
                assert_eq!(slot.totals().keys, model.len() as u64);
                for text in (0..3000).map(|number| format!("1{number}")) {
                    let found = slot.get(address(&text)).map(|entry| entry.version().0);
                    assert_eq!(found, model.get(&text).map(|(version, _)| *version));
                }
                assert!(slot.iter().map(|entry| hash(entry.key())).is_sorted());
                for from in (0..20).map(|part| part * (u32::MAX / 20)) {
                    let later = model.keys().filter(|text| hash(address(text).key) >= from);
                    assert_eq!(slot.since_hash(from).count(), later.count());
                }
            }
        }
    }
}
