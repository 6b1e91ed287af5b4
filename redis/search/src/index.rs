//! The documents of one index, and their columns.
//!
//! Each version of a document has an id of its own. A replaced one stays in the columns for a while, hidden from searches. So
//! the index can tell whether any version since some moment has matched a query.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    ops::RangeInclusive,
    sync::Arc,
};

use bytes::Bytes;
use quorate_json::Work;
use roaring::RoaringBitmap;

use crate::{
    Document, Error, Schema,
    cell::Cell,
    columns::{Numbers, Terms, at},
    document::{self, Misfit, Value, sort_text},
    limits::{RECENT_BYTES_MAX, RECENT_MAX},
    schema::{Field, Kind, Place},
    text::{folded, words},
    vectors::{Vectors, vectors},
};

/// The memory of a document without its key, and of its place in one column.
const DOCUMENT_BYTES: u64 = 104;
const PLACE_BYTES: u64 = 24;
/// A name is a hash slot in two big-endian bytes, and a key.
const SLOT_BYTES: usize = 2;

/// The values of one field. It uses only the part that suits its type.
#[derive(Default)]
pub(crate) struct Column {
    pub(crate) terms: Terms,
    pub(crate) numbers: Numbers,
    pub(crate) vectors: Option<Box<dyn Vectors>>,
    pub(crate) sort_texts: Vec<Option<Bytes>>,
    pub(crate) missing: RoaringBitmap,
}

#[derive(Default)]
pub(crate) struct Version {
    name: Arc<[u8]>,
    pub(crate) score: f64,
    bytes: u64,
}

/// An index on some of a store's keys.
pub struct Index {
    pub(crate) schema: Arc<Schema>,
    pub(crate) columns: Vec<Column>,
    pub(crate) versions: Vec<Version>,
    ids: BTreeMap<Arc<[u8]>, u32>,
    free: Vec<u32>,
    /// All versions in the columns, and those of them that were replaced.
    pub(crate) all: RoaringBitmap,
    pub(crate) replaced: RoaringBitmap,
    /// The documents with a value that does not fit its field.
    pub(crate) misfits: RoaringBitmap,
    /// The versions that have come or gone, each with the moment, and whether it has gone.
    recent: VecDeque<(u64, u32, bool)>,
    /// It has all changes after this moment.
    known_since: u64,
    replaced_bytes: u64,
    bytes: u64,
    deadlines: BTreeSet<(u64, u32)>,
    deadlines_of: BTreeSet<(u32, u64)>,
}

impl fmt::Debug for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Index {:?} of {} keys", self.schema.name(), self.ids.len())
    }
}

fn name_of(slot: u16, key: &[u8]) -> Vec<u8> {
    [&slot.to_be_bytes(), key].concat()
}

fn passes_filter(schema: &Schema, key: &[u8], document: &dyn Document, work: &Work) -> bool {
    let value = |name: &Bytes| match schema.field(name) {
        _ if name == "__key" => Some(Cell::of_text(key)),
        Some((_, field)) => document::cell(&field.place, document, false, work),
        None => document::cell(&Place::new(name, schema.is_json).ok()?, document, false, work),
    };
    schema
        .filter
        .as_ref()
        .is_none_or(|(_, filter)| filter.evaluate(&value).is_ok_and(|it| it.is_true()))
}

/// Returns a document's score, and whether the filter lets it in.
fn admission(
    schema: &Schema,
    key: &[u8],
    document: &dyn Document,
    work: &Work,
) -> (Option<f64>, Result<bool, Misfit>) {
    let score = schema
        .score_field
        .as_ref()
        .and_then(|it| document::cell(it, document, false, work)?.number());
    let passes = passes_filter(schema, key, document, work);
    (score, if work.is_spent() { Err(Misfit) } else { Ok(passes) })
}

impl Column {
    fn new(field: &Field, schema: &Schema) -> Column {
        let is_stemmed = matches!(field.kind, Kind::Text(_)) && !field.has("NOSTEM");
        let vectors =
            if let Kind::Vector(shape) = &field.kind { Some(vectors(shape)) } else { None };
        Column {
            terms: Terms::new(schema.language.1.filter(|_| is_stemmed)),
            vectors,
            ..Column::default()
        }
    }

    /// Adds a value of a document. Returns the memory that it takes beside the dictionary, and gives up once that and its new
    /// terms exceed `room`.
    fn add(
        &mut self,
        id: u32,
        (field, schema): (&Field, &Schema),
        (value, is_first): (Value<'_>, bool),
        room: u64,
    ) -> u64 {
        let text = match (value, &mut self.vectors) {
            (Value::Numbers(vector), Some(vectors)) => return vectors.add(id, vector),
            (Value::Numbers(numbers), None) => return self.numbers.add(id, numbers),
            (Value::Text(text), _) => text,
        };
        let (mut bytes, takes_empty) = (0, field.has("INDEXEMPTY"));
        if is_first && field.has("SORTABLE") {
            *at(&mut self.sort_texts, id) = Some(sort_text(field, text));
            bytes += 2 * PLACE_BYTES + text.len() as u64;
        }
        let bytes_max = room.saturating_add(self.terms.bytes);
        let mut add = |term: Option<&[u8]>| {
            bytes += self.terms.add(id, term);
            bytes + self.terms.bytes <= bytes_max
        };
        _ = match field.kind {
            _ if field.has("NOINDEX") => true,
            Kind::Tag(separator) => {
                let tags = text.split(|it| Some(*it) == separator);
                let tags = tags.map(|it| if separator.is_some() { it.trim_ascii() } else { it });
                tags.filter(|it| takes_empty || !it.is_empty()).all(|tag| {
                    match field.has("CASESENSITIVE") {
                        true => add(Some(tag)),
                        false => add(Some(&folded(tag))),
                    }
                })
            }
            Kind::Text(_) => {
                let mut words = words(text).filter(|it| !schema.stopwords.contains(it));
                (is_first || add(None))
                    && (!takes_empty || !text.is_empty() || add(Some(&[])))
                    && words.all(|it| add(Some(&it)))
            }
            _ => true,
        };
        bytes
    }

    fn remove(&mut self, id: u32) {
        self.terms.remove(id);
        self.numbers.remove(id);
        self.vectors.iter_mut().for_each(|it| it.remove(id));
        self.sort_texts.get_mut(id as usize).map(Option::take);
        self.missing.remove(id);
    }
}

impl Index {
    /// An empty index. Moments are the indexes of log entries.
    pub fn new(schema: Arc<Schema>, now: u64) -> Index {
        Index {
            columns: schema.fields.iter().map(|field| Column::new(field, &schema)).collect(),
            schema,
            versions: vec![],
            ids: BTreeMap::new(),
            free: vec![],
            all: RoaringBitmap::new(),
            replaced: RoaringBitmap::new(),
            misfits: RoaringBitmap::new(),
            recent: VecDeque::new(),
            known_since: now,
            replaced_bytes: 0,
            bytes: 0,
            deadlines: BTreeSet::new(),
            deadlines_of: BTreeSet::new(),
        }
    }

    /// Its definition.
    pub fn schema(&self) -> &Arc<Schema> {
        &self.schema
    }

    /// An estimate of its memory. Without replaced versions, it depends only on the documents, and not on their history.
    pub fn bytes(&self) -> u64 {
        self.bytes + self.columns.iter().map(|it| it.terms.bytes).sum::<u64>()
    }

    /// Whether searches would find a document, if the index had room for it.
    pub fn takes(&self, key: &[u8], document: &dyn Document) -> bool {
        let work = &Work::default();
        let fits = |field| document::values(field, document, work, &mut |_| {}).is_ok();
        matches!(admission(&self.schema, key, document, work).1, Ok(true))
            && self.schema.fields.iter().all(fits)
    }

    /// Adds a document's values to the columns, until they and their new terms exceed `room`. Returns their memory beside the
    /// dictionaries. It checks the remaining values too, so that a misfit is one whatever the room.
    fn add_values(
        &mut self,
        id: u32,
        document: &dyn Document,
        work: &Work,
        room: u64,
    ) -> Result<u64, Misfit> {
        let (schema, mut bytes, mut room) = (&*self.schema, 0, Some(room));
        for (column, field) in self.columns.iter_mut().zip(&schema.fields) {
            let mut is_first = true;
            let has_field = document::values(field, document, work, &mut |value| {
                let Some(left) = room else { return };
                let dictionary = column.terms.bytes;
                let added = column.add(id, (field, schema), (value, is_first), left);
                room = left.checked_sub(added + column.terms.bytes - dictionary);
                (bytes, is_first) = (bytes + added, false);
            })?;
            column.missing.extend((!has_field && field.has("INDEXMISSING")).then_some(id));
        }
        Ok(bytes)
    }

    /// Adds a key that it lacks. The caller gives the `deadlines` their meaning.
    ///
    /// # Errors
    /// [`Index::bytes`] would exceed `bytes_max`. The key is left out, and has not taken much more than that meanwhile.
    pub fn add(
        &mut self,
        (slot, key): (u16, &[u8]),
        document: &dyn Document,
        deadlines: impl Iterator<Item = u64>,
        (now, bytes_max): (u64, u64),
    ) -> Result<(), Error> {
        let (schema, name) = (self.schema.clone(), Arc::<[u8]>::from(name_of(slot, key)));
        let id = self.free.pop().unwrap_or(self.versions.len() as u32);
        let mut bytes =
            DOCUMENT_BYTES + key.len() as u64 + PLACE_BYTES * schema.fields.len() as u64;
        let (room, work) = (bytes_max.saturating_sub(self.bytes() + bytes), &Work::default());
        let (score, passes) = admission(&schema, key, document, work);
        let added =
            passes.and_then(|it| it.then(|| self.add_values(id, document, work, room)).transpose());
        // A key that is left out gets an id too, since it may pass once one of its fields has expired.
        match added {
            Ok(Some(added)) => {
                bytes += added;
                self.all.insert(id);
            }
            Ok(None) => {}
            Err(Misfit) => {
                self.columns.iter_mut().for_each(|column| column.remove(id));
                self.misfits.insert(id);
            }
        }
        if self.bytes() + bytes > bytes_max {
            self.release(id);
            return Err(Error::Memory);
        }
        let score = score.filter(|it| it.is_finite()).unwrap_or(schema.score);
        *at(&mut self.versions, id) = Version { name: name.clone(), score, bytes };
        for deadline in deadlines {
            self.deadlines.insert((deadline, id));
            self.deadlines_of.insert((id, deadline));
        }
        self.ids.insert(name, id);
        self.bytes += bytes;
        self.note(now, id, false);
        Ok(())
    }

    /// Removes a key, if it has it.
    pub fn remove(&mut self, (slot, key): (u16, &[u8]), now: u64) {
        let Some(id) = self.ids.remove(&name_of(slot, key)[..]) else { return };
        for (_, deadline) in self.deadlines_of.extract_if((id, 0)..=(id, u64::MAX), |_| true) {
            self.deadlines.remove(&(deadline, id));
        }
        self.replaced.insert(id);
        self.replaced_bytes += self.versions[id as usize].bytes;
        self.note(now, id, true);
    }

    fn note(&mut self, now: u64, id: u32, has_gone: bool) {
        self.recent.push_back((now, id, has_gone));
        while self.recent.len() > 2 * RECENT_MAX || self.replaced_bytes > RECENT_BYTES_MAX {
            self.forget_oldest_change();
        }
    }

    /// Frees the replaced versions. Searches that began earlier have to begin again.
    pub fn forget_replaced(&mut self) {
        while !self.replaced.is_empty() {
            self.forget_oldest_change();
        }
    }

    fn forget_oldest_change(&mut self) {
        let (moment, id, has_gone) = self.recent.pop_front().expect("a replaced version is recent");
        self.known_since = self.known_since.max(moment);
        if has_gone {
            let Version { bytes, .. } = std::mem::take(&mut self.versions[id as usize]);
            (self.bytes, self.replaced_bytes) = (self.bytes - bytes, self.replaced_bytes - bytes);
            self.release(id);
        }
    }

    fn release(&mut self, id: u32) {
        self.columns.iter_mut().for_each(|column| column.remove(id));
        [&mut self.all, &mut self.replaced, &mut self.misfits]
            .into_iter()
            .for_each(|it| _ = it.remove(id));
        self.free.push(id);
    }

    /// The versions that have come or gone after a moment, if all are known.
    pub(crate) fn changed_since(&self, moment: u64) -> Option<RoaringBitmap> {
        let later = self.recent.iter().rev().take_while(|it| it.0 > moment);
        (moment >= self.known_since).then(|| later.map(|it| it.1).collect())
    }

    pub(crate) fn key(&self, id: u32) -> &[u8] {
        &self.versions[id as usize].name[SLOT_BYTES..]
    }

    pub(crate) fn id(&self, (slot, key): (u16, &[u8])) -> Option<u32> {
        self.ids.get(&name_of(slot, key)[..]).copied()
    }

    /// The ids of the keys in the hash slots from one up to another.
    pub(crate) fn ids_between(&self, from: u16, to: u16) -> impl Iterator<Item = u32> {
        let bound = |slot: u16| Arc::<[u8]>::from(slot.to_be_bytes());
        self.ids.range(bound(from)..bound(to.max(from))).map(|it| *it.1)
    }

    /// The keys of a hash slot, and whether each is searched.
    pub fn keys_in(&self, slot: u16) -> impl Iterator<Item = (&[u8], bool)> {
        self.ids_between(slot, slot + 1).map(|id| (self.key(id), self.all.contains(id)))
    }

    /// The keys with a deadline in this range, each with its hash slot.
    pub fn due(&self, range: RangeInclusive<u64>) -> impl Iterator<Item = (u16, &[u8])> {
        self.deadlines.range((*range.start(), 0)..=(*range.end(), u32::MAX)).map(|(_, id)| {
            let name = &self.versions[*id as usize].name;
            (u16::from_be_bytes([name[0], name[1]]), self.key(*id))
        })
    }
}
