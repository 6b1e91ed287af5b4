//! Applies a delta to a store that is being restored.

use std::ops::Range;

use bytes::Buf;
use quorate_protocol::cold::{ColdImage, Hole};
use triomphe::Arc;

use super::{
    COLLECTION, DELETIONS, END, HAS_DATABASE, PLACE, RECORD_BYTES, SPLICE, SPLICE_BYTES,
    SPLICE_HEAD_BYTES, STRING,
};
use crate::{
    Address, Database, Deadline, Deletions, Entry, KEY_BYTES_MAX, Store, VALUE_BYTES_MAX, Version,
    hash,
    snapshot_layout::{DATABASE, HAS_DEADLINE},
    snapshot_parts::{slots_of, units_of_region},
    store::{
        Collection, Content, Deletion,
        cold::{self, ColdFile},
    },
};

/// No record is longer. An item may hold several values, up to the size of a request.
const BODY_BYTES_MAX: usize = 8 * VALUE_BYTES_MAX + SPLICE_BYTES;

/// Why a delta cannot be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DeltaError {
    /// A record of this kind is malformed, or does not fit the store.
    #[error("a delta has an invalid record of kind {0}")]
    Record(u8),
    /// The input ends early.
    #[error("a delta is cut short")]
    Truncated,
}

/// Applies one delta, from chunks that are split at any offset.
#[derive(Debug)]
pub struct DeltaRestore {
    slots: Range<usize>,
    /// The bytes of an incomplete record.
    partial: Vec<u8>,
    /// The current hash slot and hash.
    place: Option<(usize, u32)>,
    /// The entries that were at that place. `None` while they are still in the store.
    former: Option<Vec<Entry>>,
    /// The collection that splices change, and an entry with its head.
    open: Option<(Entry, Collection)>,
    /// The number of its splices, and where its items would begin if one splice had them all.
    splices: usize,
    whole_at: Option<u64>,
    has_ended: bool,
    /// The delta's file, if values may stay in it, and the bytes decoded from it.
    file: Option<Arc<ColdFile>>,
    decoded: u64,
}

/// Returns the size of the record that begins `input`, as far as it is known.
fn wanted(input: &[u8]) -> Result<usize, DeltaError> {
    let Some([kind, length @ ..]) = input.first_chunk::<RECORD_BYTES>() else {
        return Ok(RECORD_BYTES);
    };
    match u32::from_le_bytes(*length) as usize {
        length @ ..=BODY_BYTES_MAX => Ok(RECORD_BYTES + length),
        _ => Err(DeltaError::Record(*kind)),
    }
}

/// Takes a length, and that many bytes.
fn take_sized<'a>(body: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = body.try_get_u32_le().ok()? as usize;
    body.split_off(..length)
}

fn take_version(body: &mut &[u8]) -> Option<Version> {
    body.try_get_u64_le().ok().filter(|version| *version > 0).map(Version)
}

impl DeltaRestore {
    /// Starts a delta of this region.
    pub fn new(region: usize) -> DeltaRestore {
        DeltaRestore {
            slots: slots_of(units_of_region(region)),
            partial: vec![],
            place: None,
            former: None,
            open: None,
            splices: 0,
            whole_at: None,
            has_ended: false,
            file: None,
            decoded: 0,
        }
    }

    /// Leaves the delta's values in its file. Call it before the first chunk.
    pub fn leave_values_in(&mut self, file: std::sync::Arc<dyn ColdImage>) {
        self.file = Some(ColdFile::new(file));
    }

    /// Applies the next chunk. After an error, the caller must abandon the store.
    pub fn feed(&mut self, store: &mut Store, mut input: &[u8]) -> Result<(), DeltaError> {
        store.page_out();
        while !input.is_empty() {
            if self.partial.is_empty()
                && let Some(record) = input.split_off(..wanted(input)?)
            {
                self.apply(store, record).ok_or(DeltaError::Record(record[0]))?;
                continue;
            }
            let taken = (wanted(&self.partial)? - self.partial.len()).min(input.len());
            self.partial.extend_from_slice(&input[..taken]);
            input.advance(taken);
            if self.partial.len() == wanted(&self.partial)? {
                let record = std::mem::take(&mut self.partial);
                self.feed(store, &record)?;
            }
        }
        Ok(())
    }

    /// Passes over the value that ends the current record, and leaves it in the delta's file.
    pub fn skip(&mut self, store: &mut Store, hole: Hole) -> Result<(), DeltaError> {
        let head = std::mem::take(&mut self.partial);
        let length = head.len() + hole.block.bytes as usize;
        if head.len() < RECORD_BYTES || wanted(&head)? != length {
            return Err(DeltaError::Truncated);
        }
        self.decoded += length as u64;
        self.skip_in(store, &head, hole).ok_or(DeltaError::Record(head[0]))
    }

    fn skip_in(&mut self, store: &mut Store, record: &[u8], hole: Hole) -> Option<()> {
        if record[0] == STRING {
            self.close_collection(store)?;
            return self.entry(store, STRING, &record[RECORD_BYTES..], Some(hole));
        }
        let is_whole = record[0] == SPLICE && self.whole_at == Some(hole.block.offset);
        let (head, collection) = self.open.take().filter(|_| is_whole)?;
        let entry = cold::skipped(&head, collection.form(), self.file.as_ref(), hole)?;
        store.change(self.place?.0, |slot| slot.insert(entry)).is_none().then_some(())
    }

    /// Fails if the input is incomplete.
    pub fn finish(self) -> Result<(), DeltaError> {
        (self.has_ended && self.partial.is_empty()).then_some(()).ok_or(DeltaError::Truncated)
    }

    fn apply(&mut self, store: &mut Store, record: &[u8]) -> Option<()> {
        let (kind, mut body) = (record[0], &record[RECORD_BYTES..]);
        self.decoded += record.len() as u64;
        if kind == SPLICE {
            self.splices += 1;
            self.splice(body)?;
            return self.open.as_mut().map(|(_, collection)| collection.fit(store.pager()));
        }
        self.close_collection(store)?;
        if kind == STRING || kind == COLLECTION {
            return self.entry(store, kind, body, None);
        }
        self.clear_place(store);
        (self.place, self.former) = (None, None);
        match kind {
            _ if self.has_ended => return None,
            END => self.has_ended = true,
            PLACE => self.place = Some((self.take_slot(&mut body)?, body.try_get_u32_le().ok()?)),
            DELETIONS => self.deletions(store, &mut body)?,
            _ => return None,
        }
        body.is_empty().then_some(())
    }

    fn take_slot(&self, body: &mut &[u8]) -> Option<usize> {
        body.try_get_u16_le().ok().map(usize::from).filter(|at| self.slots.contains(at))
    }

    /// Takes the entries that were at the current place out of the store, once.
    fn clear_place(&mut self, store: &mut Store) {
        let Some((at, hash)) = self.place.filter(|_| self.former.is_none()) else { return };
        self.former = Some(store.change(at, |slot| {
            let entries: Vec<Entry> = slot.with_hash(hash).cloned().collect();
            entries.iter().for_each(|entry| drop(slot.remove(entry.address())));
            entries
        }));
    }

    fn entry(
        &mut self,
        store: &mut Store,
        kind: u8,
        mut body: &[u8],
        hole: Option<Hole>,
    ) -> Option<()> {
        let flags = body
            .try_get_u8()
            .ok()
            .filter(|flags| flags & !(DATABASE | HAS_DEADLINE | HAS_DATABASE) == 0)?;
        let database =
            if flags & HAS_DATABASE == 0 { flags & DATABASE } else { body.try_get_u8().ok()? };
        let version = take_version(&mut body)?;
        let deadline = (flags & HAS_DEADLINE != 0).then(|| body.try_get_u64_le().map(Deadline));
        let deadline = deadline.transpose().ok()?;
        let key = take_sized(&mut body).filter(|key| key.len() <= KEY_BYTES_MAX)?;
        let address = Address::new(Database(database), key);
        let (at, hash) = self
            .place
            .filter(|place| *place == (store.slot_in_file(key, &self.slots).index(), hash(key)))?;
        if kind == STRING {
            let value = Content::String(Some(body).filter(|body| body.len() <= VALUE_BYTES_MAX)?);
            // Nearly every place has one key, which is quicker to overwrite than to remove.
            if store.entries_at((at as u16, hash)).all(|entry| entry.address() == address) {
                self.former.get_or_insert_default();
            }
            self.clear_place(store);
            if self.file.is_some() || hole.is_some() {
                let entry = Entry::new(address, value, version, deadline);
                let offset = self.decoded - body.len() as u64;
                let entry = match hole {
                    Some(hole) => cold::skipped(&entry, 0, self.file.as_ref(), hole)
                        .filter(|_| body.is_empty())?,
                    None => cold::restored(entry, self.file.as_ref(), offset),
                };
                store.change(at, |slot| slot.insert(entry));
            } else {
                store.change(at, |slot| slot.put(address, value, deadline, |_| version));
            }
            return Some(());
        }
        self.clear_place(store);
        let collection = match *body {
            [form, 0] => Collection::of_form(form)?,
            [form, 1] => {
                let former = self.former.as_mut()?;
                let found = former.iter().position(|entry| entry.address() == address)?;
                let collection = former.swap_remove(found).collection()?;
                Some(Arc::unwrap_or_clone(collection)).filter(|found| found.form() == form)?
            }
            _ => return None,
        };
        self.splices = 0;
        self.whole_at = body.ends_with(&[0]).then_some(self.decoded + SPLICE_HEAD_BYTES);
        self.open = Some((Entry::of_string(address, &[], version, deadline), collection));
        Some(())
    }

    fn splice(&mut self, mut body: &[u8]) -> Option<()> {
        let (sequence, at) = (body.try_get_u8().ok()?, body.try_get_u32_le().ok()? as usize);
        let removed = at..at.checked_add(body.try_get_u32_le().ok()? as usize)?;
        let mut items = smallvec::SmallVec::<&[u8], 4>::new();
        while !body.is_empty() {
            items.push(take_sized(&mut body)?);
        }
        self.open.as_mut()?.1.splice(sequence, removed, &items).then_some(())
    }

    fn close_collection(&mut self, store: &mut Store) -> Option<()> {
        let Some((head, mut collection)) = self.open.take() else { return Some(()) };
        let collection = store.complete(&mut collection).then(|| Arc::new(collection))?;
        let content = Content::Collection(&collection);
        let mut entry = Entry::new(head.address(), content, head.version(), head.deadline());
        if let Some(offset) = self.whole_at.filter(|_| self.splices == 1) {
            entry = cold::restored(entry, self.file.as_ref(), offset);
        }
        drop(collection);
        store.change(self.place?.0, |slot| slot.insert(entry)).is_none().then(|| store.page_out())
    }

    fn deletions(&self, store: &mut Store, body: &mut &[u8]) -> Option<()> {
        let (at, forgotten) = (self.take_slot(body)?, Version(body.try_get_u64_le().ok()?));
        store.change(at, |slot| {
            (slot.lost, slot.deleted) =
                (forgotten, Deletions { forgotten, ..Deletions::default() });
            while let Ok(database) = body.try_get_u8().map(Database) {
                let (hash, version) = (body.try_get_u32_le().ok()?, take_version(body)?);
                slot.remember(Deletion { database, hash, version });
            }
            Some(())
        })
    }
}
