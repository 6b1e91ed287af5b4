//! Answers searches: from the store's own indexes, and within an attempt also from those of the lenders.

use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::{decode, encode};
use quorate_search::{Document, Error, Found, Index, Request, Schema, Scope, Statistics};
use serde::{Deserialize, Serialize};

use super::{
    Address, Entry, Store,
    indexes::{Built, is_covered},
};
use crate::{Database, Key, Value};

/// Sorted, inclusive ranges of hash slots.
type Slots<'a> = &'a [(u16, u16)];

/// A group's part of the results, or the text of its error.
pub(crate) type Answer = Result<Found, String>;

/// What an attempt asks of each lender. The operation may have changed the definition or the database.
#[derive(Serialize, Deserialize)]
struct Question {
    command: Vec<Bytes>,
    definition: Vec<Bytes>,
    database: Database,
    statistics: Option<Statistics>,
    /// The lent keys that the operation has changed. It searches these itself.
    hidden: Vec<Key>,
}

/// What a search needs of its index.
#[derive(Clone, Copy, PartialEq)]
enum Demand {
    /// It takes what has been built so far.
    Progress,
    /// It needs all documents, and runs on one replica.
    Alone,
    /// It needs all documents, and must have the same result on every replica.
    Replicated,
}

struct Part<'a> {
    store: &'a Store,
    database: Database,
    slots: Slots<'a>,
    hidden: &'a [Key],
}

impl Scope for Part<'_> {
    fn slots(&self) -> Slots<'_> {
        self.slots
    }

    fn hidden_keys(&self) -> &[Bytes] {
        self.hidden
    }

    fn slot_of(&self, key: &[u8]) -> u16 {
        self.store.slot_of(key).number()
    }

    fn read(&self, key: &[u8], read: &mut dyn FnMut(&dyn Document)) {
        if let Some(entry) = self.store.entry(Address { database: self.database, key }) {
            self.store.read_document(entry, |document, _| read(document));
        }
    }
}

impl Store {
    fn first_database(&self) -> Database {
        self.numbering().stored(Database::FIRST)
    }

    /// Gives `read` an index of a stored database.
    fn with_index<T>(
        &self,
        (schema, database): (&Arc<Schema>, Database),
        demand: Demand,
        read: impl FnOnce(&Built) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut state = self.updated_indexes();
        let is_alike =
            |it: &Built| it.index.schema() == schema && database == self.first_database();
        let is_kept = state.built.get(schema.name()).is_some_and(is_alike);
        let kept = is_kept.then(|| state.built.remove(schema.name())).flatten();
        let mut built = kept.unwrap_or_else(|| self.new_index(schema, database));
        let completed = match demand {
            Demand::Progress => Ok(()),
            _ => self.finish_index((&mut built, &mut state), database, demand == Demand::Alone),
        };
        let result = completed.and_then(|()| read(&built));
        if is_kept {
            state.built.insert(schema.name().clone(), built);
        }
        result
    }

    /// Searches the store's own keys in some hash slots. `is_alone` allows an answer that differs between replicas.
    pub(crate) fn find(
        &self,
        (schema, request): (&Arc<Schema>, &Request),
        (slots, is_alone): (Slots<'_>, bool),
        statistics: Option<&Statistics>,
    ) -> Result<Found, Error> {
        let part = Part { store: self, database: self.first_database(), slots, hidden: &[] };
        let demand = match is_alone {
            true if request.reads_documents() => Demand::Alone,
            true => Demand::Progress,
            false => Demand::Replicated,
        };
        self.with_index((schema, part.database), demand, |Built { index, unread, .. }| {
            let mut found = index.find(request, &part, statistics)?;
            if is_alone {
                found.set_local(index.bytes(), unread.len() as u64);
            }
            Ok(found)
        })
    }

    /// The index of the last whole log entry, and whether a search has had the same matches since an earlier one.
    pub(crate) fn stamp(
        &self,
        (schema, request): (&Arc<Schema>, &Request),
        since: Option<u64>,
    ) -> (u64, Result<bool, Error>) {
        let check = |since| {
            self.with_index((schema, self.first_database()), Demand::Alone, |it| {
                Ok(it.index.is_unchanged_for(request, since))
            })
        };
        (self.indexes.settled, since.map_or(Ok(false), check))
    }

    /// The keys in some hash slots that an index has, or would have with enough memory.
    pub(crate) fn indexed_keys(&self, schema: &Arc<Schema>, slots: Slots<'_>) -> Vec<Key> {
        let (database, slots) = (self.first_database(), || slots.iter().flat_map(|it| it.0..=it.1));
        let indexed =
            self.with_index((schema, database), Demand::Replicated, |Built { index, .. }| {
                let keys = slots().flat_map(|slot| index.keys_in(slot));
                Ok(keys.filter(|it| it.1).map(|it| Key::copy_from_slice(it.0)).collect())
            });
        indexed.unwrap_or_else(|_| {
            let (empty, mut keys) = (Index::new(schema.clone(), 0), vec![]);
            let entries = slots()
                .flat_map(|at| &self.slots[usize::from(at)])
                .flat_map(|it| it.of_database(database, 0));
            for entry in entries.filter(|entry| is_covered(schema, entry)) {
                self.read_document(entry, |document, _| {
                    keys.extend(
                        empty
                            .takes(entry.key(), document)
                            .then(|| Key::copy_from_slice(entry.key())),
                    );
                });
            }
            keys
        })
    }

    /// Answers the question of another group's attempt, for the hash slots that this group lends.
    pub(super) fn answer(&self, question: &[u8], slots: Slots<'_>) -> Bytes {
        let answer = || -> Answer {
            let Question { command, definition, database, statistics, hidden } =
                decode(question).map_err(|it| it.to_string())?;
            let part = Part { store: self, database, slots, hidden: &hidden };
            let found = Schema::parse(&definition).map(Arc::new).and_then(|schema| {
                let request = Request::parse(&command)?;
                self.with_index((&schema, database), Demand::Replicated, |it| {
                    it.index.find(&request, &part, statistics.as_ref())
                })
            });
            found.map_err(|error| error.to_string())
        };
        encode(&answer())
    }

    /// Whether the running attempt has borrowed hash slots.
    pub(crate) fn has_lenders(&self) -> bool {
        self.access.as_ref().is_some_and(|it| !it.borrowed_slots.is_empty())
    }

    /// The borrowed keys under an index's prefixes that the running attempt has changed, each with its hash slot and its entry now.
    fn changed_copies(&self, schema: &Schema) -> Vec<(u16, Key, Option<&Entry>)> {
        let mut changed = vec![];
        for (at, before) in self.access.iter().flat_map(|it| &it.borrowed_slots) {
            let (before, after) = (before.as_deref(), self.slots[*at].as_deref());
            let entries = before
                .into_iter()
                .chain(after)
                .flat_map(|slot| slot.of_database(self.first_database(), 0));
            for address in entries.map(Entry::address).filter(|it| schema.covers(it.key)) {
                let (former, entry) =
                    (before.and_then(|it| it.get(address)), after.and_then(|it| it.get(address)));
                if !former.zip(entry).is_some_and(|(former, entry)| former.is(entry)) {
                    changed.push((*at as u16, Key::copy_from_slice(address.key), entry));
                }
            }
        }
        changed.sort_by(|one, other| one.1.cmp(&other.1));
        changed.dedup_by(|one, other| one.1 == other.1);
        changed
    }

    /// Returns the answers of all groups for some hash slots.
    ///
    /// # Errors
    /// Returns the reply if one has failed. If the lenders have yet to be asked, the attempt records that, and will be undone.
    pub(crate) fn find_everywhere(
        &self,
        (schema, request, command): (&Arc<Schema>, &Request, &[Bytes]),
        (slots, is_alone): (Slots<'_>, bool),
        statistics: Option<&Statistics>,
    ) -> Result<Vec<Found>, Value> {
        let refusal = |error: Error| Value::error(error.to_string());
        let Some(access) = self.access.as_ref().filter(|_| self.has_lenders()) else {
            return Ok(vec![
                self.find((schema, request), (slots, is_alone), statistics).map_err(refusal)?,
            ]);
        };
        let mut own: Vec<(u16, u16)> = vec![];
        for slot in slots.iter().flat_map(|it| it.0..=it.1).filter(|it| !self.borrows((*it).into()))
        {
            match own.last_mut().filter(|last| last.1 + 1 == slot) {
                Some(last) => last.1 = slot,
                None => own.push((slot, slot)),
            }
        }
        let (database, changed) = (self.first_database(), self.changed_copies(schema));
        let mut copies = Index::new(schema.clone(), 0);
        for copy in changed.iter().filter_map(|it| Some((it.0, it.2?))) {
            self.add_to(&mut copies, copy, self.index_bytes_max()).map_err(refusal)?;
        }
        let mut all = vec![
            self.find((schema, request), (&own, false), statistics).map_err(refusal)?,
            copies
                .find(request, &Part { store: self, database, slots, hidden: &[] }, statistics)
                .map_err(refusal)?,
        ];
        if access.listing.unlisted.has_flushed(database) {
            return Ok(all);
        }
        let (command, definition) = (command.to_vec(), schema.arguments().to_vec());
        let (statistics, hidden) =
            (statistics.cloned(), changed.into_iter().map(|it| it.1).collect());
        let answers = access.listing.ask(encode(&Question {
            command,
            definition,
            database,
            statistics,
            hidden,
        }));
        for answer in
            answers.ok_or_else(|| Value::error("TRYAGAIN the other groups have yet to be asked"))?
        {
            all.push(
                decode::<Answer>(&answer)
                    .unwrap_or_else(|it| Err(it.to_string()))
                    .map_err(Value::error)?,
            );
        }
        Ok(all)
    }
}
