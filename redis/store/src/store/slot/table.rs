//! The entries of one database in one hash slot, ordered by key hash.
//!
//! Leaves hold up to [`LEAF_MAX`] entry references. Most tables have a single inline leaf; one
//! with a family or a popular hash tag has many. Each reference has its hash, so a lookup usually
//! reads a few cache lines and only the matching entry. Hash order also lets SCAN resume despite
//! concurrent changes.

use std::{
    cmp::Ordering,
    hint::black_box,
    iter,
    sync::{Arc, OnceLock},
};

use super::{
    Totals,
    leaves::{Leaves, Next},
};
use crate::{
    Database, Version,
    store::{
        Collection, Content, Deadline, Earliest, Entry, Now, cold::ColdTotals, entry::LINE_BYTES,
        hash, limit::AccessStats,
    },
};

const LEAF_MAX: usize = 64;
pub(super) const NEVER: Earliest = Earliest::NEVER;

/// Keys with the same hash are ordered by their bytes.
fn compare(row: &Entry, hash: u32, key: &[u8]) -> Ordering {
    row.hash().cmp(&hash).then_with(|| row.key().cmp(key))
}

#[derive(Debug)]
pub(super) struct Leaf {
    pub(super) rows: Vec<Entry>,
    /// Each row's statistics, once one was needed. A store without eviction has none.
    uses: OnceLock<Vec<AccessStats>>,
    /// Each row's deadline, or empty if no row has one. This avoids a cache miss per entry.
    deadlines: Vec<Earliest>,
    /// The earliest of these deadlines, or [`NEVER`].
    pub(super) due: Earliest,
}

impl Default for Leaf {
    fn default() -> Leaf {
        Leaf { rows: vec![], uses: OnceLock::new(), deadlines: vec![], due: NEVER }
    }
}

/// Rounds a length up to one of a few size classes. All slots grow together, so each class that they pass leaves pages that are
/// nearly empty.
fn room(length: usize) -> usize {
    length.next_multiple_of(length.next_power_of_two().clamp(4, 16))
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
        let uses = self.uses.get().map_or_else(OnceLock::new, |uses| copy(uses).into());
        Leaf { rows: copy(&self.rows), uses, deadlines: copy(&self.deadlines), due: self.due }
    }
}

impl Leaf {
    fn of(rows: Vec<Entry>, uses: Option<Vec<AccessStats>>) -> Leaf {
        let (deadlines, uses) = (
            rows.iter().map(Entry::due).collect(),
            uses.map_or_else(OnceLock::new, OnceLock::from),
        );
        let mut leaf = Leaf { rows, uses, deadlines, due: NEVER };
        leaf.find_due();
        leaf
    }

    fn uses(&self) -> &[AccessStats] {
        self.uses.get_or_init(|| copy(&vec![AccessStats::default(); self.rows.len()]))
    }

    /// Appends the rows of the next leaf.
    fn append(&mut self, next: Leaf) {
        let has_uses = self.uses.get().is_some() || next.uses.get().is_some();
        let uses = has_uses.then(|| [self.uses(), next.uses()].concat());
        *self =
            Leaf::of(std::mem::take(&mut self.rows).into_iter().chain(next.rows).collect(), uses);
    }

    /// Returns a key's index, or its insertion point as `Err`.
    fn find(&self, hash: u32, key: &[u8]) -> Result<usize, usize> {
        self.rows.binary_search_by(|row| compare(row, hash, key))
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

    fn replace(&mut self, place: usize, row: Entry) -> Entry {
        self.set_deadline(place, row.due());
        std::mem::replace(&mut self.rows[place], row)
    }

    /// See [`Entry::renew`].
    fn renew(
        &mut self,
        place: usize,
        content: Content<'_>,
        version: Version,
        deadline: Option<Deadline>,
    ) -> bool {
        let is_renewed = self.rows[place].renew(content, version, deadline);
        if is_renewed {
            self.set_deadline(place, Earliest::of(deadline));
        }
        is_renewed
    }

    fn insert(&mut self, place: usize, row: Entry) {
        let deadline = row.due();
        self.expect(deadline);
        if self.due != NEVER {
            grow(&mut self.deadlines);
            self.deadlines.insert(place, deadline);
        }
        if let Some(uses) = self.uses.get_mut() {
            grow(uses);
            uses.insert(place, AccessStats::default());
        }
        grow(&mut self.rows);
        self.rows.insert(place, row);
    }

    fn remove(&mut self, place: usize) -> Entry {
        if self.due != NEVER && self.deadlines.remove(place).meets(self.due) {
            self.find_due();
        }
        self.uses.get_mut().map(|uses| uses.remove(place));
        self.rows.remove(place)
    }

    /// Removes the first expired entries, up to `most`.
    fn take_expired(&mut self, now: Now, most: usize) -> Vec<Entry> {
        let mut room = most;
        let goes = self.deadlines.iter().zip(&self.rows).map(|(due, row)| {
            // Keep the row if a hash field has expired but the key has not.
            let goes = due.has_passed(now) && room > 0 && row.has_expired(now);
            room -= usize::from(goes);
            goes
        });
        let goes: Vec<bool> = goes.collect();
        let mut rows = goes.iter();
        let taken = self.rows.extract_if(..goes.len(), |_| rows.next() == Some(&true));
        let taken = taken.collect();
        let mut rows = goes.iter();
        self.uses
            .get_mut()
            .into_iter()
            .for_each(|uses| uses.retain(|_| rows.next() != Some(&true)));
        let mut rows = goes.iter();
        self.deadlines.retain(|_| rows.next() == Some(&false));
        self.find_due();
        taken
    }

    /// Cuts off the upper half.
    fn split(&mut self) -> Leaf {
        let mut upper = Vec::with_capacity(room(self.rows.len() / 2 + 1));
        upper.extend(self.rows.drain(self.rows.len() / 2..));
        let mut uses = self.uses.take();
        let upper = Leaf::of(upper, uses.as_mut().map(|uses| uses.split_off(self.rows.len())));
        self.rows.shrink_to(room(self.rows.len() + 1));
        *self = Leaf::of(std::mem::take(&mut self.rows), uses.as_deref().map(copy));
        upper
    }
}

/// The entries of one database in one hash slot.
#[derive(Clone, Debug, Default)]
pub(super) struct Table {
    pub(super) database: Database,
    first: Leaf,
    /// The remaining leaves, all non-empty.
    rest: Leaves,
    pub(super) held: Totals,
}

/// A key's leaf and row. An `Err` row is the insertion point of an absent key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    leaf: usize,
    row: Result<usize, usize>,
}

impl Table {
    pub(super) fn new(database: Database) -> Table {
        Table { database, ..Table::default() }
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

    /// Loads the table's own fields into the processor's cache.
    pub(super) fn touch(&self) {
        black_box(
            (self.first.rows.len() ^ self.rest.len()) as u64 ^ self.held.keys ^ self.held.kinds[0],
        );
    }

    /// The rows that probably contain a key with this hash.
    fn rows_near(&self, hash: u32) -> &[Entry] {
        let leaf = self.leaf(self.rest.partition_point(|next| next.first <= hash));
        leaf.map_or(&[], |leaf| &leaf.rows)
    }

    /// Prefetches the rows that a search for this hash reads.
    pub(super) fn touch_rows(&self, hash: u32) {
        let lines = self.rows_near(hash).iter().step_by(LINE_BYTES / size_of::<Entry>());
        black_box(lines.fold(0, |all, row| all ^ row.hash()));
    }

    /// Returns an entry with this hash, without reading it.
    pub(super) fn guess(&self, hash: u32) -> Option<&Entry> {
        let rows = self.rows_near(hash);
        Some(&rows[rows.binary_search_by_key(&hash, Entry::hash).ok()?])
    }

    /// Returns a key's position or insertion point.
    pub(super) fn place(&self, key: &[u8]) -> Place {
        let hash = hash(key);
        let is_before = |next: &Next| match next.first.cmp(&hash) {
            Ordering::Equal => compare(&next.leaf.rows[0], hash, key).is_le(),
            order => order.is_lt(),
        };
        let leaf = self.rest.partition_point(is_before);
        Place { leaf, row: self.leaf(leaf).map_or(Err(0), |leaf| leaf.find(hash, key)) }
    }

    pub(super) fn row(&self, place: Place) -> Option<&Entry> {
        Some(&self.leaf(place.leaf)?.rows[place.row.ok()?])
    }

    /// The access statistics of the entry at `place`.
    pub(super) fn uses(&self, place: Place) -> Option<&AccessStats> {
        let row = place.row.ok()?;
        Some(&self.leaf(place.leaf)?.uses()[row])
    }

    /// See [`Entry::renew`].
    pub(super) fn renew(
        &mut self,
        place: Place,
        content: Content<'_>,
        version: Version,
        deadline: Option<Deadline>,
    ) -> bool {
        place.row.is_ok_and(|row| {
            self.change(place.leaf, |leaf| leaf.renew(row, content, version, deadline))
        })
    }

    /// Modifies the collection at `place`, and gives it this version.
    pub(super) fn change_collection<T>(
        &mut self,
        place: Place,
        version: Version,
        change: impl FnOnce(&mut Collection) -> T,
    ) -> Option<T> {
        let row = place.row.ok()?;
        let (answer, before, after) = self.change(place.leaf, |leaf| {
            let entry = &mut leaf.rows[row];
            let before = (entry.value_bytes(), ColdTotals::of(entry));
            let answer = entry.change(version, change);
            let after = (entry.value_bytes(), ColdTotals::of(entry));
            leaf.set_deadline(row, leaf.rows[row].due());
            (answer, before, after)
        });
        self.held.bytes = self.held.bytes - before.0 + after.0;
        self.held.cold.subtract(before.1);
        self.held.cold.add(after.1);
        Some(answer)
    }

    /// Inserts an entry and returns the one it replaces.
    pub(super) fn insert(&mut self, place: Place, row: Entry) -> Option<Entry> {
        let Place { leaf: at, row: found } = place;
        self.held.add(&Totals::of(&row));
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
    pub(super) fn remove(&mut self, Place { leaf: at, row }: Place) -> Option<Entry> {
        let row = row.ok()?;
        let removed = self.change(at, |leaf| leaf.remove(row));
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
            self.change(at, |leaf| leaf.append(next));
        }
    }

    /// The earliest deadline of its entries.
    pub(super) fn due(&self) -> Earliest {
        self.first.due.min(self.rest.due())
    }

    /// The leaves in which a deadline has passed.
    fn overdue(&self, now: Now) -> impl Iterator<Item = usize> {
        let first = self.first.due.has_passed(now).then_some(0);
        first.into_iter().chain(self.rest.overdue(now).map(|at| at + 1))
    }

    /// The rows that have expired or have an expired field.
    pub(super) fn overdue_rows(&self, now: Now) -> impl Iterator<Item = &Entry> {
        let leaves = self.overdue(now).filter_map(|at| self.leaf(at));
        let rows = leaves.flat_map(|leaf| leaf.deadlines.iter().zip(&leaf.rows));
        rows.filter(move |(due, _)| due.has_passed(now)).map(|(_, row)| row)
    }

    /// The rows that have a deadline, or a field with one. It reads no entry.
    pub(super) fn rows_with_deadlines(&self) -> impl Iterator<Item = &Entry> {
        let rows = iter::once(&self.first)
            .chain(self.rest.with_deadlines())
            .flat_map(|leaf| leaf.deadlines.iter().zip(&leaf.rows));
        rows.filter(|(due, _)| **due != NEVER).map(|(_, row)| row)
    }

    /// Removes the first expired entries, up to `most`.
    pub(super) fn take_expired(&mut self, now: Now, most: usize) -> Vec<Entry> {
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

    /// Iterates over the rows, starting at `hash`.
    pub(super) fn rows_since(&self, hash: u32) -> impl Iterator<Item = &Entry> {
        let mut at = self.rest.partition_point(|next| next.first < hash);
        let mut rows = self.leaf(at).map_or(&[][..], |leaf| &leaf.rows);
        rows = &rows[rows.partition_point(|row| row.hash() < hash)..];
        iter::from_fn(move || {
            if rows.is_empty() {
                at += 1;
                rows = &self.leaf(at)?.rows;
            }
            rows.split_off_first()
        })
    }
}
