//! Keeps a replica's indexes in step with its keys.
//!
//! An index is derived: no checkpoint and no message has it. Each write notes its keys, and they are indexed again at the end of
//! the log entry, or before a search within it. A new index reads the hash slots in short steps, between other work. Replicas
//! differ in how far they are, so a search in the log first finishes that (STORE-9).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use quorate_protocol::planted_bugs::{Bug, is_planted};
use quorate_search::{Document, Index, Schema};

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
        for built in self.get_mut().built.values_mut() {
            built.unread.insert(at as u16);
            built.place.take_if(|place| usize::from(place.0) == at);
        }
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
    fn drop_if(&mut self, mut is_gone: impl FnMut(&Built) -> bool) {
        for (_, built) in self.built.extract_if(.., |_, built| is_gone(built)) {
            self.dropped.push(built);
            self.catalog = None;
        }
    }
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
    pub(super) fn add_to(&self, index: &mut Index, slot: u16, entry: &Entry) -> u64 {
        let (schema, now) = (index.schema(), self.index.0);
        if !schema.covers(entry.key())
            || !(if schema.is_json() { entry.is_json() } else { entry.kind() == Kind::Hash })
        {
            return 1;
        }
        self.read_document(entry, |document, deadlines| {
            index.add((slot, entry.key()), document, deadlines.into_iter(), now)
        });
        DOCUMENT_WORK + entry.weight() / BYTES_PER_WORK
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
        for (slot, key) in changed {
            let entry = self.slots[usize::from(*slot)]
                .as_ref()
                .and_then(|it| it.get(Address { database, key }));
            for Built { index, .. } in
                state.built.values_mut().filter(|it| it.index.schema().covers(key))
            {
                if entry.is_some() || !is_planted(Bug::IndexStale) {
                    index.remove((*slot, key), self.index.0);
                }
                entry.map(|entry| self.add_to(index, *slot, entry));
            }
        }
        if self.undo.is_empty() {
            state.changed.clear();
            state.built.values_mut().for_each(|it| it.is_tentative = false);
        }
        state.done = state.changed.len();
        guard
    }

    /// Lets an index read its unread hash slots, until the work reaches `work_max`. Returns the work.
    pub(super) fn read_slots(&self, built: &mut Built, database: Database, work_max: u64) -> u64 {
        let (Built { index, unread, place, .. }, mut work, mut next) = (built, 0, 0);
        while work < work_max
            && let Some(&slot) = unread.range(next..).next()
        {
            next = slot + 1;
            if self.borrows(slot.into()) {
                continue;
            }
            let from = place.take_if(|it| it.0 == slot).map(|it| it.1);
            let most =
                if from.is_some() { 0 } else { (work_max - work).div_ceil(DOCUMENT_WORK) as usize };
            let former = Vec::from_iter(index.keys_in(slot).take(most).map(|it| it.0.to_vec()));
            former.iter().for_each(|key| index.remove((slot, key), self.index.0));
            work += 1 + DOCUMENT_WORK * former.len() as u64;
            if from.is_none() && index.keys_in(slot).next().is_some() {
                break;
            }
            let mut last = None;
            for entry in self.slots[usize::from(slot)]
                .iter()
                .flat_map(|it| it.of_database(database, from.unwrap_or(0)))
            {
                let hash = hash(entry.key());
                if last.replace(hash).is_some_and(|last| last != hash) && work >= work_max {
                    *place = Some((slot, hash));
                    return work;
                }
                index.remove((slot, entry.key()), self.index.0);
                work += self.add_to(index, slot, entry);
            }
            unread.remove(&slot);
        }
        work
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
            state.catalog.is_none() || state.built.values().any(|it| !it.unread.is_empty())
        }
    }

    /// Takes a short step in building the indexes.
    pub fn build_indexes_further(&mut self) {
        let (mut state, mut work, mut finished) = (self.updated_indexes(), 0, 0);
        let database = state.database;
        for built in state.built.values_mut().filter(|it| !it.unread.is_empty()) {
            work += self.read_slots(built, database, STEP_WORK.saturating_sub(work));
            finished += u64::from(built.unread.is_empty());
        }
        drop(state);
        // The searches that wait for an index run again.
        self.filled += finished;
    }

    /// Whether an index has yet to read some hash slots.
    pub(crate) fn is_building(&self, name: &[u8]) -> bool {
        let Some(schema) = self.users.catalog().get(name) else { return false };
        !self.updated_indexes().built[schema.name()].unread.is_empty()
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
        self.indexes.lock().built.values().map(|it| it.index.bytes()).sum()
    }
}
