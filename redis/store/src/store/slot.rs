//! The entries of one hash slot, ordered by key hash.
//!
//! Leaves hold up to [`LEAF_MAX`] entry references. Most slots have a single inline leaf; a slot
//! with a family or a popular hash tag has many. Each reference is stored with its hash, so a lookup usually
//! reads a few cache lines and only the matching entry. Hash order also lets SCAN resume despite
//! concurrent changes.
//!
//! Cloning a slot copies a pointer. Changing a shared slot copies one leaf, its branch and the list of branches.

mod leaves;

use std::{cmp::Ordering, hint::black_box, iter, sync::Arc};

use quorate_protocol::FeatureLevel;

use self::leaves::{Leaves, Next};
use super::{
    Deadline, Deletions, Earliest, Now,
    cold::ColdTotals,
    collection::{Collection, Kind},
    entry::{Address, Content, Entry, LINE_BYTES},
    key_hash::hash,
    limit::AccessStats,
};
use crate::{Database, Version};

const LEAF_MAX: usize = 64;
/// A flush records individual deletions only for slots with at most this many keys. Reading all
/// keys would be slow.
const FLUSHED_KEYS_MAX: u64 = 16;

const NEVER: Earliest = Earliest::NEVER;

#[derive(Clone, Debug)]
struct Row {
    hash: u32,
    used: AccessStats,
    entry: Entry,
}

impl Row {
    /// Keys with the same hash are ordered by database and key.
    fn cmp(&self, hash: u32, address: Address<'_>) -> Ordering {
        self.hash.cmp(&hash).then_with(|| self.entry.address().cmp(&address))
    }

    fn due(&self) -> Earliest {
        self.entry.due()
    }
}

#[derive(Debug)]
struct Leaf {
    rows: Vec<Row>,
    /// Each row's deadline, or empty if no row has one. This avoids a cache miss per entry.
    deadlines: Vec<Earliest>,
    /// The earliest of these deadlines, or [`NEVER`].
    due: Earliest,
}

impl Default for Leaf {
    fn default() -> Leaf {
        Leaf { rows: vec![], deadlines: vec![], due: NEVER }
    }
}

/// Rounds a length up to one of a few size classes, so that freed buffers can be reused.
fn room(length: usize) -> usize {
    length.next_multiple_of(if length <= 4 { 4 } else { 8 })
}

/// Makes room for one more element.
fn grow<T>(row: &mut Vec<T>) {
    let length = row.len();
    if length == row.capacity() {
        row.reserve_exact(room(length + 1) - length);
    }
}

/// Copies a slice into a vector whose capacity is a size class.
fn copy<T: Clone>(row: &[T]) -> Vec<T> {
    let mut copy = Vec::with_capacity(if row.is_empty() { 0 } else { room(row.len()) });
    copy.extend_from_slice(row);
    copy
}

impl Clone for Leaf {
    fn clone(&self) -> Leaf {
        Leaf { rows: copy(&self.rows), deadlines: copy(&self.deadlines), due: self.due }
    }
}

impl Leaf {
    fn of(rows: Vec<Row>) -> Leaf {
        let deadlines = rows.iter().map(Row::due).collect();
        let mut leaf = Leaf { rows, deadlines, due: NEVER };
        leaf.find_due();
        leaf
    }

    /// Returns a key's index, or its insertion point as `Err`.
    fn find(&self, hash: u32, address: Address<'_>) -> Result<usize, usize> {
        self.rows.binary_search_by(|row| row.cmp(hash, address))
    }

    fn find_due(&mut self) {
        self.due = self.deadlines.iter().copied().fold(NEVER, Earliest::min);
        if self.due == NEVER {
            self.deadlines = vec![];
        }
    }

    /// Must be called before inserting a row with this deadline.
    fn expect(&mut self, deadline: Earliest) {
        if deadline != NEVER && self.deadlines.is_empty() {
            self.deadlines = vec![NEVER; self.rows.len()];
        }
        self.due = self.due.min(deadline);
    }

    fn set_deadline(&mut self, place: usize, deadline: Earliest) {
        self.expect(deadline);
        let former = self.deadlines.get_mut(place).map(|at| std::mem::replace(at, deadline));
        if former.is_some_and(|former| former.meets(self.due) && former != deadline) {
            self.find_due();
        }
    }

    fn replace(&mut self, place: usize, row: Row) -> Entry {
        self.set_deadline(place, row.due());
        std::mem::replace(&mut self.rows[place], row).entry
    }

    /// See [`Entry::renew`].
    fn renew(
        &mut self,
        place: usize,
        content: Content<'_>,
        version: Version,
        deadline: Option<Deadline>,
    ) -> bool {
        let is_renewed = self.rows[place].entry.renew(content, version, deadline);
        if is_renewed {
            self.set_deadline(place, Earliest::of(deadline));
        }
        is_renewed
    }

    fn insert(&mut self, place: usize, row: Row) {
        let deadline = row.due();
        self.expect(deadline);
        if self.due != NEVER {
            grow(&mut self.deadlines);
            self.deadlines.insert(place, deadline);
        }
        grow(&mut self.rows);
        self.rows.insert(place, row);
    }

    fn remove(&mut self, place: usize) -> Entry {
        if self.due != NEVER && self.deadlines.remove(place).meets(self.due) {
            self.find_due();
        }
        self.rows.remove(place).entry
    }

    /// Removes the first expired entries, up to `most`.
    fn take_expired(&mut self, now: Now, most: usize) -> Vec<Entry> {
        let mut room = most;
        let goes = self.deadlines.iter().zip(&self.rows).map(|(due, row)| {
            // Keep the row if a hash field has expired but the key has not.
            let goes = due.has_passed(now) && room > 0 && row.entry.has_expired(now);
            room -= usize::from(goes);
            goes
        });
        let goes: Vec<bool> = goes.collect();
        let mut rows = goes.iter();
        let taken = self.rows.extract_if(..goes.len(), |_| rows.next() == Some(&true));
        let taken = taken.map(|row| row.entry).collect();
        let mut rows = goes.iter();
        self.deadlines.retain(|_| rows.next() == Some(&false));
        self.find_due();
        taken
    }

    /// Cuts off the upper half.
    fn split(&mut self) -> Leaf {
        let mut upper = Vec::with_capacity(room(self.rows.len() / 2 + 1));
        upper.extend(self.rows.drain(self.rows.len() / 2..));
        let upper = Leaf::of(upper);
        self.rows.shrink_to(room(self.rows.len() + 1));
        *self = Leaf::of(std::mem::take(&mut self.rows));
        upper
    }
}

/// The entries of one hash slot.
#[derive(Clone, Debug, Default)]
pub struct Slot {
    first: Leaf,
    /// The remaining leaves, all non-empty.
    rest: Leaves,
    held: Totals,
    /// The highest version of any removed key in this slot. New keys start above it.
    pub(crate) lost: Version,
    /// The slot's deleted keys. Their highest version equals `lost`.
    pub(crate) deleted: Deletions,
    /// The highest version of any current or past key.
    highest: Version,
}

/// One element per hash slot; `None` for a slot without state.
pub type Slots = Vec<Option<Arc<Slot>>>;

/// A key's leaf and row. An `Err` row is the insertion point of an absent key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    hash: u32,
    leaf: usize,
    row: Result<usize, usize>,
}

/// Per database: the number of keys, and the number with a deadline.
pub(crate) type Databases = [[u64; 2]; Database::COUNT as usize];

/// Aggregate counts for a set of hash slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Totals {
    /// The number of keys.
    pub keys: u64,
    /// Total size of keys and values.
    pub bytes: u64,
    /// Entries with a deadline.
    pub(crate) deadlines: u64,
    /// Entries outside database 0.
    pub(crate) elsewhere: u64,
    /// Counts for databases other than 0. Optional, because most stores have none and every write
    /// updates the totals.
    pub(crate) others: Option<Arc<Databases>>,
    /// Entries of each type, in the order of [`Kind::ALL`].
    pub(crate) kinds: [u64; Kind::ALL.len()],
    /// Number of slots that record a deleted version.
    pub(crate) lost: u64,
    /// Number of remembered deletions.
    pub(crate) deletions: u64,
    pub(crate) cold: ColdTotals,
}

impl Totals {
    fn of(entry: &Entry) -> Totals {
        let elsewhere = u64::from(entry.database() != Database::FIRST);
        let deadlines = u64::from(entry.deadline().is_some());
        let mut kinds = [0; Kind::ALL.len()];
        kinds[entry.kind() as usize] = 1;
        let others = (elsewhere > 0).then(|| {
            let mut databases = Databases::default();
            databases[usize::from(entry.database().number())] = [1, deadlines];
            Arc::new(databases)
        });
        let (bytes, cold) = (entry.weight(), ColdTotals::of(entry));
        Totals { keys: 1, bytes, deadlines, elsewhere, others, kinds, lost: 0, deletions: 0, cold }
    }

    /// Returns the counts per database.
    pub(crate) fn databases(&self) -> Databases {
        let mut databases = self.others.as_deref().copied().unwrap_or_default();
        let deadlines: u64 = databases.iter().map(|[_, deadlines]| deadlines).sum();
        databases[0] = [self.keys - self.elsewhere, self.deadlines - deadlines];
        databases
    }

    /// Combines the per-database counts with those of `other`.
    fn change_others(&mut self, other: &Totals, change: fn(&mut u64, &u64)) {
        if let Some(other) = &other.others {
            let others = Arc::make_mut(self.others.get_or_insert_default());
            let counts = others.as_flattened_mut().iter_mut().zip(other.as_flattened());
            counts.for_each(|(count, by)| change(count, by));
        }
        if self.elsewhere == 0 {
            self.others = None;
        }
    }

    /// Entries that hold no string.
    pub(crate) fn collections(&self) -> u64 {
        self.keys - self.kinds[Kind::String as usize]
    }

    /// Replaces the contribution `before` with `after`. Most writes change only the byte count.
    pub(crate) fn replace(&mut self, before: &Totals, after: &Totals) {
        let counts =
            |totals: &Totals| (totals.deadlines, totals.lost, totals.deletions, totals.elsewhere);
        if before.elsewhere == 0 && counts(before) == counts(after) && before.kinds == after.kinds {
            self.bytes = self.bytes - before.bytes + after.bytes;
            self.cold.subtract(before.cold);
            self.cold.add(after.cold);
        } else {
            self.subtract(before);
            self.add(after);
        }
    }

    pub(crate) fn add(&mut self, other: &Totals) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.deadlines += other.deadlines;
        self.elsewhere += other.elsewhere;
        self.change_others(other, |count, more| *count += more);
        self.kinds.iter_mut().zip(other.kinds).for_each(|(kind, more)| *kind += more);
        self.lost += other.lost;
        self.deletions += other.deletions;
        self.cold.add(other.cold);
    }

    pub(crate) fn subtract(&mut self, other: &Totals) {
        self.keys -= other.keys;
        self.bytes -= other.bytes;
        self.deadlines -= other.deadlines;
        self.elsewhere -= other.elsewhere;
        self.change_others(other, |count, less| *count -= less);
        self.kinds.iter_mut().zip(other.kinds).for_each(|(kind, less)| *kind -= less);
        self.lost -= other.lost;
        self.deletions -= other.deletions;
        self.cold.subtract(other.cold);
    }
}

impl Slot {
    /// Returns the index of the leaf that would contain a key.
    fn leaf_of(&self, hash: u32, address: Address<'_>) -> usize {
        let is_before = |next: &Next| match next.first.cmp(&hash) {
            Ordering::Equal => next.leaf.rows[0].cmp(hash, address).is_le(),
            order => order.is_lt(),
        };
        self.rest.partition_point(is_before)
    }

    fn leaf(&self, at: usize) -> Option<&Leaf> {
        match at {
            0 => Some(&self.first),
            at => self.rest.get(at - 1),
        }
    }

    /// Modifies a leaf. Copies it first if a snapshot shares it.
    fn change<T>(&mut self, at: usize, change: impl FnOnce(&mut Leaf) -> T) -> T {
        let Some(next) = at.checked_sub(1) else { return change(&mut self.first) };
        self.rest.change(next, change)
    }

    /// Loads a slot's own fields into the processor's cache.
    pub(super) fn touch(slot: &Arc<Slot>) {
        let lengths = Arc::strong_count(slot) ^ slot.first.rows.len() ^ slot.rest.len();
        black_box(lengths as u64 ^ slot.held.keys ^ slot.held.kinds[0] ^ slot.highest.0);
    }

    /// The rows that probably contain a key with this hash.
    fn rows_near(&self, hash: u32) -> &[Row] {
        let leaf = self.leaf(self.rest.partition_point(|next| next.first <= hash));
        leaf.map_or(&[], |leaf| &leaf.rows)
    }

    /// Prefetches the rows that a search for this hash reads.
    pub(super) fn touch_rows(&self, hash: u32) {
        let lines = self.rows_near(hash).iter().step_by(LINE_BYTES / size_of::<Row>());
        black_box(lines.fold(0, |all, row| all ^ row.hash));
    }

    /// Returns an entry with this hash, without reading it.
    pub(super) fn guess(&self, hash: u32) -> Option<&Entry> {
        let rows = self.rows_near(hash);
        Some(&rows[rows.binary_search_by_key(&hash, |row| row.hash).ok()?].entry)
    }

    /// Returns an entry and its access statistics.
    pub(super) fn find(&self, address: Address<'_>) -> Option<(&Entry, &AccessStats)> {
        let hash = hash(address.key);
        let leaf = self.leaf(self.leaf_of(hash, address))?;
        let row = &leaf.rows[leaf.find(hash, address).ok()?];
        Some((&row.entry, &row.used))
    }

    pub(crate) fn get(&self, address: Address<'_>) -> Option<&Entry> {
        self.find(address).map(|(entry, _)| entry)
    }

    /// Inserts an entry and returns the one it replaces.
    pub(crate) fn insert(&mut self, entry: Entry) -> Option<Entry> {
        let place = self.place(entry.address());
        self.insert_at(place, entry)
    }

    /// Stores a value and returns its version, which `next` computes from the existing entry.
    pub(crate) fn put(
        &mut self,
        address: Address<'_>,
        content: Content<'_>,
        deadline: Option<Deadline>,
        next: impl FnOnce(Option<&Entry>) -> Version,
    ) -> Version {
        let place = self.place(address);
        let leaf = self.leaf(place.leaf);
        let former = leaf.and_then(|leaf| leaf.rows.get(place.row.ok()?));
        let version = next(former.map(|row| &row.entry));
        if let Ok(row) = place.row
            && self.change(place.leaf, |leaf| leaf.renew(row, content, version, deadline))
        {
            self.highest = self.highest.max(version);
        } else {
            self.insert_at(place, Entry::new(address, content, version, deadline));
        }
        version
    }

    /// Modifies the collection at `place` and updates its version. Returns `None` if there is no
    /// collection.
    pub(super) fn change_collection<T>(
        &mut self,
        place: Place,
        next: impl FnOnce(Version) -> Version,
        change: impl FnOnce(&mut Collection) -> T,
    ) -> Option<T> {
        let Place { leaf, row, .. } = place;
        let row = row.ok()?;
        let entry = self.entry_at(place).filter(|entry| entry.kind() != Kind::String)?;
        let cold = ColdTotals::of(entry);
        self.held.cold.subtract(cold);
        let (answer, before, after, version, cold) = self.change(leaf, |leaf| {
            let entry = &mut leaf.rows[row].entry;
            let (before, version) = (entry.weight(), next(entry.version()));
            let (answer, after) = (entry.change(version, change), entry.weight());
            let cold = ColdTotals::of(entry);
            leaf.set_deadline(row, leaf.rows[row].due());
            (answer, before, after, version, cold)
        });
        self.held.cold.add(cold);
        self.held.bytes = self.held.bytes - before + after;
        self.highest = self.highest.max(version);
        Some(answer)
    }

    /// Returns a key's position or insertion point.
    pub(super) fn place(&self, address: Address<'_>) -> Place {
        let hash = hash(address.key);
        let at = self.leaf_of(hash, address);
        let row = self.leaf(at).map_or(Err(0), |leaf| leaf.find(hash, address));
        Place { hash, leaf: at, row }
    }

    /// Returns the entry at `place`, if any.
    pub(super) fn entry_at(&self, place: Place) -> Option<&Entry> {
        Some(&self.leaf(place.leaf)?.rows[place.row.ok()?].entry)
    }

    fn insert_at(&mut self, place: Place, entry: Entry) -> Option<Entry> {
        let Place { hash, leaf: at, row: found } = place;
        let former = self.leaf(at).and_then(|leaf| leaf.rows.get(found.ok()?));
        let used = former.map(|row| row.used.clone()).unwrap_or_default();
        self.held.add(&Totals::of(&entry));
        self.highest = self.highest.max(entry.version());
        let row = Row { hash, used, entry };
        let place = match found {
            Ok(place) => {
                let former = self.change(at, |leaf| leaf.replace(place, row));
                self.held.subtract(&Totals::of(&former));
                return Some(former);
            }
            Err(place) => place,
        };
        let upper = self.change(at, |leaf| {
            if leaf.rows.len() < LEAF_MAX {
                leaf.insert(place, row);
                return None;
            }
            let mut upper = leaf.split();
            match place.checked_sub(leaf.rows.len()) {
                None | Some(0) => leaf.insert(place, row),
                Some(place) => upper.insert(place, row),
            }
            Some(upper)
        });
        upper.into_iter().for_each(|upper| self.rest.insert(at, upper));
        None
    }

    /// Removes an entry. Copies nothing if it is absent.
    pub(crate) fn remove(&mut self, address: Address<'_>) -> Option<Entry> {
        let hash = hash(address.key);
        let at = self.leaf_of(hash, address);
        let place = self.leaf(at)?.find(hash, address).ok()?;
        let removed = self.change(at, |leaf| leaf.remove(place));
        self.held.subtract(&Totals::of(&removed));
        self.join(at);
        Some(removed)
    }

    /// Merges a small leaf with the next one, if the result still has spare room.
    fn join(&mut self, at: usize) {
        let len = self.leaf(at).map_or(0, |leaf| leaf.rows.len());
        let next = self.leaf(at + 1).map(|leaf| leaf.rows.len());
        let is_small = len < LEAF_MAX / 4;
        if len == 0 && at > 0 {
            self.rest.remove(at - 1);
        } else if next.is_some_and(|next| len == 0 || is_small && len + next <= LEAF_MAX / 2) {
            let next = Arc::unwrap_or_clone(self.rest.remove(at));
            self.change(at, |leaf| {
                let rows = std::mem::take(&mut leaf.rows).into_iter().chain(next.rows);
                *leaf = Leaf::of(rows.collect());
            });
        }
    }

    /// Returns an empty slot that records all versions of this one as deleted.
    pub(crate) fn flushed(&self, level: FeatureLevel) -> Slot {
        let (lost, deleted, highest) = (self.lost, self.deleted.clone(), self.highest);
        let mut empty = Slot { lost, deleted, highest, ..Slot::default() };
        match level >= FeatureLevel::ONE_STORE && self.held.keys <= FLUSHED_KEYS_MAX {
            true => self.iter().for_each(|entry| empty.note_deleted(entry, level)),
            false => empty.raise_lost(highest),
        }
        empty
    }

    /// Whether the slot has a Unix-time deadline.
    pub fn has_calendar(&self) -> bool {
        self.due().has_calendar()
    }

    /// The earliest deadline of its entries.
    pub(crate) fn due(&self) -> Earliest {
        self.first.due.min(self.rest.due())
    }

    /// The leaves in which a deadline has passed.
    fn overdue(&self, now: Now) -> impl Iterator<Item = usize> {
        let first = self.first.due.has_passed(now).then_some(0);
        first.into_iter().chain(self.rest.overdue(now).map(|at| at + 1))
    }

    /// Returns the first entry that has expired or has an expired field.
    pub(crate) fn first_expired(&self, now: Now) -> Option<&Entry> {
        let leaf = self.leaf(self.overdue(now).next()?)?;
        let place = leaf.deadlines.iter().position(|due| due.has_passed(now))?;
        Some(&leaf.rows[place].entry)
    }

    /// Removes the first expired entries, up to `most`.
    pub(crate) fn take_expired(&mut self, now: Now, most: usize) -> Vec<Entry> {
        let (mut taken, mut changed) = (vec![], vec![]);
        for at in Vec::from_iter(self.overdue(now)) {
            if taken.len() < most {
                let room = most - taken.len();
                taken.extend(self.change(at, |leaf| leaf.take_expired(now, room)));
                changed.push(at);
            }
        }
        taken.iter().for_each(|entry| self.held.subtract(&Totals::of(entry)));
        // Merge from the back, because a merge shifts the later leaves.
        changed.into_iter().rev().for_each(|at| self.join(at));
        taken
    }

    /// The mean size of the entries, unless one is a collection. It spares a lookup where an estimate will do.
    pub(super) fn mean_string_bytes(&self) -> Option<u64> {
        self.held.bytes.checked_div(self.held.keys).filter(|_| self.held.collections() == 0)
    }

    /// The bytes of its large collections that are in memory.
    pub(super) fn warm_bytes(&self) -> u64 {
        self.held.cold.warm
    }

    /// Whether some of its values are on disk.
    pub(crate) fn has_cold(&self) -> bool {
        self.held.cold.keys > 0
    }

    /// The slot's totals.
    pub fn totals(&self) -> Totals {
        let (lost, deletions) =
            (u64::from(self.lost > Version(0)), self.deleted.recent.len() as u64);
        Totals { lost, deletions, ..self.held.clone() }
    }

    /// Whether the slot has no state left and can be dropped.
    pub(crate) fn is_forgotten(&self) -> bool {
        self.held.keys == 0 && self.lost == Version(0)
    }

    fn rows(&self) -> impl Iterator<Item = &Row> {
        iter::once(&self.first).chain(self.rest.since(0)).flat_map(|leaf| &leaf.rows)
    }

    /// All entries, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.rows().map(|row| &row.entry)
    }

    /// Iterates over entries and their access statistics, starting at `hash`.
    pub(super) fn used_since(&self, hash: u32) -> impl Iterator<Item = (&Entry, &AccessStats)> {
        self.rows_since(hash).map(|row| (&row.entry, &row.used))
    }

    /// All entries, in the order of database and key.
    pub(crate) fn by_key(&self) -> Vec<Entry> {
        let mut entries: Vec<Entry> = self.iter().cloned().collect();
        entries.sort_unstable_by(|one, other| one.address().cmp(&other.address()));
        entries
    }

    /// Iterates over entries, starting at `hash`.
    pub(crate) fn since_hash(&self, hash: u32) -> impl Iterator<Item = &Entry> {
        self.rows_since(hash).map(|row| &row.entry)
    }

    /// The entries whose keys have this hash.
    pub(crate) fn with_hash(&self, hash: u32) -> impl Iterator<Item = &Entry> {
        let mut at = self.rest.partition_point(|next| next.first < hash);
        let mut rows = self.leaf(at).map_or(&[][..], |leaf| &leaf.rows);
        rows = &rows[rows.partition_point(|row| row.hash < hash)..];
        iter::from_fn(move || {
            if rows.is_empty() {
                at += 1;
                rows = &self.leaf(at)?.rows;
            }
            rows.split_off_first().filter(|row| row.hash == hash).map(|row| &row.entry)
        })
    }

    fn rows_since(&self, hash: u32) -> impl Iterator<Item = &Row> {
        let before = self.rest.partition_point(|next| next.first < hash);
        let here = self.leaf(before).into_iter();
        let leaves = here.chain(self.rest.since(before));
        leaves.flat_map(|leaf| &leaf.rows).skip_while(move |row| row.hash < hash)
    }

    /// Returns the entry at an index in a leaf. Fails if the leaf does not exist.
    pub(crate) fn entry(&self, leaf: usize, place: usize) -> Result<Option<&Entry>, ()> {
        let leaf = self.leaf(leaf).ok_or(())?;
        Ok(leaf.rows.get(place).map(|row| &row.entry))
    }
}

/// Compares the contents, ignoring leaf boundaries.
impl PartialEq for Slot {
    fn eq(&self, other: &Slot) -> bool {
        (&self.held, self.lost, &self.deleted) == (&other.held, other.lost, &other.deleted)
            && self.iter().eq(other.iter())
    }
}

impl Eq for Slot {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::{Rng, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    fn address(text: &str) -> Address<'_> {
        let (database, key) = text.split_at(1);
        Address { database: Database(database.as_bytes()[0] - b'0'), key: key.as_bytes() }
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
                let text =
                    format!("{}{}", step % 2, rng.random_range(0..[300, 3000][seed as usize % 2]));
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
                assert!(slot.rest.since(0).all(|leaf| !leaf.rows.is_empty()));
            }
        }
    }
}
