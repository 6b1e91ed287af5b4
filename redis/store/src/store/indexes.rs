//! Keeps a replica's indexes in step with its keys.
//!
//! An index is derived: no checkpoint and no message has it. Each write notes its keys, and they are indexed again at the end of
//! the log entry, or before a search within it. A new index reads the hash slots in short steps, between other work. Replicas
//! differ in how far they are, so a search in the log first finishes that (STORE-9).
//!
//! An index that runs out of memory stalls, and goes on once there is room. A search in the log must not depend on that. So it frees
//! all that its index can do without, and then the other indexes (STORE-11).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use quorate_protocol::planted_bugs::{Bug, is_planted};
use quorate_search::{Document, Error, Index, Schema};

use super::{Address, Collection, Deadline, Entry, Hash, Kind, Now, Store, hash};
use crate::{Database, HASH_SLOT_COUNT, Key, catalog::Catalog};

/// The work of one step, which takes about a millisecond. Passing a key counts one, and indexing it this much beside its bytes.
const STEP_WORK: u64 = 8192;
const DOCUMENT_WORK: u64 = 32;
const BYTES_PER_WORK: u64 = 8;

#[derive(Debug)]
pub(super) struct Built {
    pub(super) index: Index,
    /// The hash slots that it has yet to read.
    pub(super) unread: BTreeSet<u16>,
    /// The slot that it is reading, and the next key hash. Before that, it drops what it had of the slot.
    place: Option<(u16, u32)>,
    /// Whether it was made within an operation that may be undone.
    is_tentative: bool,
    /// The key that it has stalled at, and the free bytes that were too few for it.
    stall: Option<(Key, u64)>,
}

impl Built {
    /// Whether it has slots to read, and a chance to. Each attempt may take long, so the next needs twice the room.
    fn may_go_on(&self, free_bytes: impl FnOnce() -> u64) -> bool {
        !self.unread.is_empty() && self.stall.as_ref().is_none_or(|it| free_bytes() / 2 > it.1)
    }

    fn note_unread(&mut self, slot: u16) {
        self.unread.insert(slot);
        self.place.take_if(|place| place.0 == slot);
        self.stall = None;
    }

    /// Frees the replaced documents, and those of the unread slots but `kept`, which may be outdated. Returns whether it had any.
    fn shrink(&mut self, kept: Option<u16>, now: u64) -> bool {
        let before = self.index.bytes();
        for &slot in self.unread.iter().filter(|it| Some(**it) != kept) {
            let keys = Vec::from_iter(self.index.keys_in(slot).map(|it| it.0.to_vec()));
            keys.iter().for_each(|key| self.index.remove((slot, key), now));
        }
        self.place = None;
        self.index.forget_replaced();
        self.index.bytes() < before
    }
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) built: BTreeMap<Bytes, Built>,
    /// What they were built for: the definitions, and the stored database that clients number 0.
    catalog: Option<Arc<Catalog>>,
    database: Database,
    /// The keys that may have changed, with their hash slots. They stay until no undo can change them again.
    changed: Vec<(u16, Key)>,
    /// How many of them are indexed.
    done: usize,
    dropped: Vec<Built>,
}

/// The indexes of a store. Reads bring them up to date too, so they are behind a lock.
#[derive(Debug, Default)]
pub(super) struct Indexes {
    state: Mutex<State>,
    /// The index of the last log entry that is applied in full.
    pub(super) settled: u64,
}

/// A copy of a store builds its own.
impl Clone for Indexes {
    fn clone(&self) -> Indexes {
        Indexes::default()
    }
}

impl Indexes {
    fn get_mut(&mut self) -> &mut State {
        self.state.get_mut().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a key of hash slot `at` changes.
    #[inline]
    pub(super) fn note(&mut self, at: usize, key: &[u8]) {
        let state = self.get_mut();
        if !state.built.is_empty() && state.built.values().any(|it| it.index.schema().covers(key)) {
            state.changed.push((at as u16, Key::copy_from_slice(key)));
        }
    }

    /// Records that all keys of a hash slot have changed.
    pub(super) fn note_slot(&mut self, at: usize) {
        self.get_mut().built.values_mut().for_each(|built| built.note_unread(at as u16));
    }

    /// Ends an operation that could be undone. Keys that it has borrowed were skipped, so all are indexed again.
    pub(super) fn end_undo(&mut self, is_undone: bool) {
        let state = self.get_mut();
        state.done = 0;
        if is_undone {
            state.drop_if(|built| built.is_tentative);
        }
    }
}

impl State {
    fn bytes(&self) -> u64 {
        self.built.values().map(|it| it.index.bytes()).sum()
    }

    fn drop_if(&mut self, mut is_gone: impl FnMut(&Built) -> bool) {
        for (_, built) in self.built.extract_if(.., |_, built| is_gone(built)) {
            self.dropped.push(built);
            self.catalog = None;
        }
    }
}

/// Whether an entry has a prefix and the type of an index.
pub(super) fn is_covered(schema: &Schema, entry: &Entry) -> bool {
    schema.covers(entry.key())
        && if schema.is_json() { entry.is_json() } else { entry.kind() == Kind::Hash }
}

/// An entry's value at some time.
struct Stored<'a> {
    hash: Option<&'a Hash>,
    json: Option<quorate_json::Document<'a>>,
    now: Now,
}

impl Stored<'_> {
    fn is_live(&self, hash: &Hash, field: &[u8]) -> bool {
        hash.deadlines_len() == 0 || hash.deadline(field).is_none_or(|it| !it.has_passed(self.now))
    }
}

impl Document for Stored<'_> {
    fn json(&self) -> Option<quorate_json::Node<'_>> {
        self.json.as_ref().map(quorate_json::Document::root)
    }

    fn field(&self, name: &[u8]) -> Option<&[u8]> {
        self.hash.filter(|hash| self.is_live(hash, name))?.fields().get(name)
    }

    fn fields(&self) -> Vec<(&[u8], &[u8])> {
        let all = self
            .hash
            .into_iter()
            .flat_map(|hash| hash.fields().iter().filter(|it| self.is_live(hash, it.0)));
        all.collect()
    }
}

impl Store {
    /// Gives `read` an entry as a document, and the deadlines at which that changes next. An expired one is no document.
    pub(super) fn read_document(&self, entry: &Entry, read: impl FnOnce(&dyn Document, Vec<u64>)) {
        let (collection, now) = (entry.collection(), self.now());
        let (hash, json) = match collection.as_deref().filter(|_| !entry.has_expired(now)) {
            Some(Collection::Hash(hash)) => (Some(hash), None),
            Some(Collection::Json(json)) => (None, Some(json.open())),
            _ => return,
        };
        let (stored, mut deadlines) =
            (Stored { hash, json, now }, Vec::from_iter(entry.deadline()));
        if let Some(hash) = hash.filter(|hash| hash.deadlines_len() > 0) {
            let live = stored.fields();
            if live.is_empty() {
                return;
            }
            let own = Vec::from_iter(live.iter().filter_map(|it| hash.deadline(it.0)));
            let first = |is_calendar| {
                own.iter()
                    .copied()
                    .filter(|it| it.is_calendar() == is_calendar)
                    .min_by_key(|it| it.ms())
            };
            deadlines.extend([false, true].into_iter().filter_map(first));
        }
        read(&stored, deadlines.into_iter().map(Deadline::to_bits).collect());
    }

    /// Adds an entry to an index that lacks it, if it belongs there. Returns the work.
    pub(super) fn add_to(
        &self,
        index: &mut Index,
        (slot, entry): (u16, &Entry),
        bytes_max: u64,
    ) -> Result<u64, Error> {
        let (schema, now, mut added) = (index.schema(), self.index.0, Ok(()));
        if !is_covered(schema, entry) {
            return Ok(1);
        }
        self.read_document(entry, |document, deadlines| {
            added =
                index.add((slot, entry.key()), document, deadlines.into_iter(), (now, bytes_max));
        });
        added.map(|()| DOCUMENT_WORK + entry.weight() / BYTES_PER_WORK)
    }

    /// The bytes that the indexes may still take.
    fn free_bytes(&self, state: &State) -> u64 {
        self.index_bytes_max().saturating_sub(state.bytes())
    }

    pub(super) fn new_index(&self, schema: &Arc<Schema>, database: Database) -> Built {
        let unread = self.databases.slots(database, 0..=HASH_SLOT_COUNT - 1).map(|at| at as u16);
        let borrowed =
            self.access.iter().flat_map(|it| it.borrowed_slots.keys()).map(|at| *at as u16);
        let index = Index::new(schema.clone(), self.index.0);
        Built {
            index,
            unread: unread.chain(borrowed).collect(),
            place: None,
            is_tentative: !self.undo.is_empty(),
            stall: None,
        }
    }

    /// The documents of an index that change by themselves until some time.
    fn due_in(index: &Index, now: Now) -> impl Iterator<Item = (u16, &[u8])> {
        let calendar = Deadline::by_calendar(0).0..=Deadline::by_calendar(now.unix_ms()).0;
        index.due(0..=Deadline::in_log(now.time_ms).0).chain(index.due(calendar))
    }

    /// Returns the indexes, which have all changes so far in the hash slots that they have read.
    pub(super) fn updated_indexes(&self) -> MutexGuard<'_, State> {
        let mut guard = self.indexes.lock();
        let (state, catalog, database) =
            (&mut *guard, self.users.catalog(), self.numbering().stored(Database::FIRST));
        if state.catalog.as_ref().is_none_or(|it| !Arc::ptr_eq(it, catalog))
            || state.database != database
        {
            let is_swapped = std::mem::replace(&mut state.database, database) != database;
            state.drop_if(|it| {
                is_swapped
                    || catalog.indexes.get(it.index.schema().name()) != Some(it.index.schema())
            });
            for (name, schema) in &catalog.indexes {
                state.built.entry(name.clone()).or_insert_with(|| self.new_index(schema, database));
            }
            state.catalog = Some(catalog.clone());
        }
        let due = state.built.values().flat_map(|it| Store::due_in(&it.index, self.now()));
        state.changed.extend(due.map(|(slot, key)| (slot, Key::copy_from_slice(key))));
        let changed = BTreeSet::from_iter(
            state.changed[state.done..].iter().filter(|it| !self.borrows(it.0.into())),
        );
        let mut free = if changed.is_empty() { 0 } else { self.free_bytes(state) };
        for (slot, key) in changed {
            let entry = self.slots[usize::from(*slot)]
                .as_ref()
                .and_then(|it| it.get(Address { database, key }));
            for built in state.built.values_mut().filter(|it| it.index.schema().covers(key)) {
                let bytes_max = free.saturating_add(built.index.bytes());
                built.stall.take_if(|stall| stall.0 == key);
                if entry.is_some() || !is_planted(Bug::IndexStale) {
                    built.index.remove((*slot, key), self.index.0);
                }
                if entry.is_some_and(|it| {
                    self.add_to(&mut built.index, (*slot, it), bytes_max).is_err()
                }) {
                    built.note_unread(*slot);
                }
                free = bytes_max - built.index.bytes();
            }
        }
        if self.undo.is_empty() {
            state.changed.clear();
            state.built.values_mut().for_each(|it| it.is_tentative = false);
        }
        state.done = state.changed.len();
        guard
    }

    /// Lets an index read its unread hash slots, until the work reaches `work_max` or it stalls at `bytes_max`. Returns the work.
    fn read_slots(
        &self,
        built: &mut Built,
        database: Database,
        (work_max, bytes_max): (u64, u64),
    ) -> u64 {
        let (mut work, mut next, now) = (0, 0, self.index.0);
        built.stall = None;
        while work < work_max
            && let Some(&slot) = built.unread.range(next..).next()
        {
            next = slot + 1;
            if self.borrows(slot.into()) {
                continue;
            }
            let from = built.place.take_if(|it| it.0 == slot).map(|it| it.1);
            let most =
                if from.is_some() { 0 } else { (work_max - work).div_ceil(DOCUMENT_WORK) as usize };
            let former =
                Vec::from_iter(built.index.keys_in(slot).take(most).map(|it| it.0.to_vec()));
            former.iter().for_each(|key| built.index.remove((slot, key), now));
            work += 1 + DOCUMENT_WORK * former.len() as u64;
            if from.is_none() && built.index.keys_in(slot).next().is_some() {
                break;
            }
            let mut last = None;
            for entry in self.slots[usize::from(slot)]
                .iter()
                .flat_map(|it| it.of_database(database, from.unwrap_or(0)))
            {
                let hash = hash(entry.key());
                if last.replace(hash).is_some_and(|last| last != hash) && work >= work_max {
                    built.place = Some((slot, hash));
                    return work;
                }
                built.index.remove((slot, entry.key()), now);
                let mut added = self.add_to(&mut built.index, (slot, entry), bytes_max);
                if added.is_err() && built.shrink(Some(slot), now) {
                    added = self.add_to(&mut built.index, (slot, entry), bytes_max);
                }
                let Ok(more) = added else {
                    let free = bytes_max.saturating_sub(built.index.bytes());
                    built.stall = Some((Key::copy_from_slice(entry.key()), free));
                    built.place = Some((slot, hash));
                    return work;
                };
                work += more;
            }
            built.unread.remove(&slot);
        }
        work
    }

    /// Builds the rest of an index that is not among `others`. `is_alone` allows a result that differs between replicas.
    pub(super) fn finish_index(
        &self,
        (built, others): (&mut Built, &mut State),
        database: Database,
        is_alone: bool,
    ) -> Result<(), Error> {
        let fits = |built: &mut Built, bytes_max| {
            self.read_slots(built, database, (u64::MAX, bytes_max));
            built.stall.is_none()
        };
        let (most, room) = (self.index_bytes_max(), self.free_bytes(others));
        if is_alone {
            let free = room.saturating_sub(built.index.bytes());
            let is_built = built.unread.is_empty() || built.may_go_on(|| free) && fits(built, room);
            return is_built.then_some(()).ok_or(Error::Memory);
        }
        if built.index.bytes() <= most && built.stall.is_none() && fits(built, room) {
            return Ok(());
        }
        // What remains is a part of what any replica would build, so all find the same.
        let borrowed = self.access.iter().flat_map(|it| it.borrowed_slots.keys());
        built.unread.extend(borrowed.map(|at| *at as u16));
        built.shrink(None, self.index.0);
        if built.index.bytes() > most {
            return Err(Error::Memory);
        }
        if fits(built, room) {
            return Ok(());
        }
        if room == most {
            return Err(Error::Memory);
        }
        for other in others.built.values_mut() {
            let empty = self.new_index(other.index.schema(), others.database);
            *other = empty;
        }
        fits(built, most).then_some(()).ok_or(Error::Memory)
    }

    fn has_indexes(&mut self) -> bool {
        !self.users.catalog().indexes.is_empty() || !self.indexes.get_mut().built.is_empty()
    }

    /// Indexes the changes of the log entry that has ended. Returns the indexes that were dropped, which are slow to free.
    pub fn end_entry(&mut self) -> Option<Box<dyn Send>> {
        self.indexes.settled = self.index.0;
        if self.has_indexes() {
            drop(self.updated_indexes());
        }
        let dropped = std::mem::take(&mut self.indexes.get_mut().dropped);
        (!dropped.is_empty()).then(|| Box::new(dropped) as _)
    }

    /// Whether [`Store::build_indexes_further`] has work.
    pub fn has_unbuilt_indexes(&self) -> bool {
        !self.users.catalog().indexes.is_empty() && {
            let state = self.indexes.lock();
            state.catalog.is_none()
                || state.built.values().any(|it| it.may_go_on(|| self.free_bytes(&state)))
        }
    }

    /// Takes a short step in building the indexes.
    pub fn build_indexes_further(&mut self) {
        let (mut state, mut work, mut finished) = (self.updated_indexes(), 0, 0);
        let (database, mut free) = (state.database, self.free_bytes(&state));
        for built in state.built.values_mut() {
            if work < STEP_WORK && built.may_go_on(|| free) {
                let bytes_max = free.saturating_add(built.index.bytes());
                work += self.read_slots(built, database, (STEP_WORK - work, bytes_max));
                free = bytes_max - built.index.bytes();
                finished += u64::from(built.unread.is_empty() || built.stall.is_some());
            }
        }
        drop(state);
        // The searches that wait for an index run again.
        self.filled += finished;
    }

    fn awaits_capacity(&self, state: &State) -> bool {
        let is_stalled = state.built.values().any(|it| it.stall.is_some());
        self.is_index_part_used(state.bytes(), is_stalled)
    }

    pub(super) fn indexes_need_new_capacity(&self) -> bool {
        self.awaits_capacity(&self.indexes.lock())
    }

    /// Whether an index has yet to read some hash slots, and has room for that or is about to get more.
    pub(crate) fn is_building(&self, name: &[u8]) -> bool {
        let Some(schema) = self.users.catalog().get(name) else { return false };
        let state = self.updated_indexes();
        let built = &state.built[schema.name()];
        built.may_go_on(|| self.free_bytes(&state))
            || built.stall.is_some() && self.awaits_capacity(&state)
    }

    /// Whether a document of an index expires between the last entry and some time.
    pub(super) fn has_due_documents(&self, name: &[u8], now: Now) -> bool {
        let Some(schema) = self.users.catalog().get(name) else { return false };
        Store::due_in(&self.updated_indexes().built[schema.name()].index, now).next().is_some()
    }

    /// Drops all indexes and their definitions. As in Redis, a flush of their database does that.
    pub(super) fn drop_indexes(&mut self) {
        self.indexes.get_mut().drop_if(|_| true);
        if !self.users.catalog().indexes.is_empty() {
            self.users_mut().settings.catalog = Arc::default();
        }
    }

    /// An estimate of the memory of the indexes.
    pub fn index_bytes(&self) -> u64 {
        self.indexes.lock().bytes()
    }
}
