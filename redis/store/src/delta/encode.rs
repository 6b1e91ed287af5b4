//! Encodes a delta.

use std::{collections::VecDeque, iter};

use bytes::{BufMut, Bytes};
use quorate_protocol::planted_bugs::{Bug, is_planted};

use super::{
    COLLECTION, DELETIONS, END, HAS_DATABASE, PLACE, RECORD_BYTES, SPLICE, SPLICE_BYTES,
    SPLICE_HEAD_BYTES, STRING,
};
use crate::{
    CHUNK_BYTES_MAX, Entry, Placer, Snapshot, Store, Unsaved, Version,
    snapshot_layout::HAS_DEADLINE,
    snapshot_parts::units_of_region,
    store::{Collection, Deletion, Items, Place, Splice},
};

/// The chunks of a delta. Like a [`Snapshot`], it can be sent to another thread and encoded there.
pub struct Delta {
    state: Snapshot,
    places: Box<dyn Iterator<Item = (Place, Vec<Entry>)> + Send>,
    /// The hash slots whose former deletions do not count.
    cleared: Vec<u16>,
    /// The remaining entries of the current place, and its originals.
    entries: VecDeque<Entry>,
    originals: Vec<Entry>,
    /// The current collection, and its remaining splices with their sequences.
    collection: Option<triomphe::Arc<Collection>>,
    splices: VecDeque<(u8, Splice)>,
    has_ended: bool,
    /// The number of bytes in the earlier chunks.
    written: u64,
    placer: Option<Placer>,
}

impl Store {
    /// Returns the delta of a region, given its changes. Copies one pointer per hash slot.
    pub fn delta(&self, region: usize, mut changes: Unsaved) -> Delta {
        Delta {
            cleared: std::mem::take(&mut changes.cleared),
            state: self.part(units_of_region(region)),
            // They are sorted when the first chunk is needed.
            places: Box::new(iter::once(changes).flat_map(Unsaved::into_places)),
            entries: VecDeque::new(),
            originals: vec![],
            collection: None,
            splices: VecDeque::new(),
            has_ended: false,
            written: 0,
            placer: None,
        }
    }
}

fn put_record(out: &mut Vec<u8>, kind: u8, body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len() + RECORD_BYTES;
    out.extend([kind, 0, 0, 0, 0]);
    body(out);
    let length = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&length.to_le_bytes());
}

fn put_head(out: &mut Vec<u8>, entry: &Entry) {
    let (database, flags) = (entry.database(), entry.deadline().map_or(0, |_| HAS_DEADLINE));
    match database.is_of_first_sixteen() {
        true => out.put_u8(flags | database.0),
        false => out.put_slice(&[flags | HAS_DATABASE, database.0]),
    }
    out.put_u64_le(entry.version().0);
    entry.deadline().into_iter().for_each(|deadline| out.put_u64_le(deadline.0));
    out.put_u32_le(entry.key().len() as u32);
    out.put_slice(entry.key());
}

impl Delta {
    /// Notes where the values are written, so that they can become cold.
    #[must_use]
    pub fn placing(self, placer: Placer) -> Delta {
        Delta { placer: Some(placer), ..self }
    }

    fn put_place(&mut self, out: &mut Vec<u8>, (at, hash): Place) {
        let slot = &self.state.slots[usize::from(at) - self.state.first];
        self.entries.extend(slot.iter().flat_map(|slot| slot.with_hash(hash)).cloned());
        if !(self.entries.is_empty() && is_planted(Bug::DeletionNotInDelta)) {
            put_record(out, PLACE, |out| {
                out.put_u16_le(at);
                out.put_u32_le(hash);
            });
        }
    }

    fn put_entry(&mut self, out: &mut Vec<u8>, entry: &Entry) {
        self.collection = entry.collection();
        let placer = self.placer.as_ref().filter(|placer| placer.takes(entry));
        let place = |offset| placer.iter().for_each(|it| it.place(entry, self.written + offset));
        let Some(new) = &self.collection else {
            return put_record(out, STRING, |out| {
                put_head(out, entry);
                place(out.len() as u64);
                out.put_slice(entry.taken_for_text().value());
            });
        };
        // A collection that becomes cold is written as a whole, which takes one splice.
        let is_edited =
            |original: &&Entry| placer.is_none() && original.address() == entry.address();
        let old = self.originals.iter().find(is_edited).and_then(Entry::collection);
        let old = old.as_deref().filter(|old| old.form() == new.form());
        put_record(out, COLLECTION, |out| {
            put_head(out, entry);
            out.extend([new.form(), old.is_some().into()]);
        });
        place(out.len() as u64 + SPLICE_HEAD_BYTES);
        for sequence in 0..Collection::SEQUENCES {
            let (items, is_sorted) = new.sequence(sequence);
            let before = old.map_or(Items::none(), |old| old.sequence(sequence).0);
            let splices = items.splices_since(before, is_sorted);
            self.splices.extend(splices.into_iter().map(|splice| (sequence, splice)));
        }
    }

    fn put_splice(&mut self, out: &mut Vec<u8>, (sequence, splice): (u8, Splice)) {
        let (Some(collection), Splice { removed, mut inserted }) = (&self.collection, splice)
        else {
            return;
        };
        let end = out.len() + SPLICE_BYTES;
        put_record(out, SPLICE, |out| {
            out.put_u8(sequence);
            out.put_u32_le(inserted.start as u32);
            out.put_u32_le(removed as u32);
            let mut items = collection.sequence(sequence).0.scan(inserted.clone());
            while let Some(item) = items.next().filter(|_| out.len() < end) {
                out.put_u32_le(item.len() as u32);
                out.put_slice(&item);
                inserted.start += 1;
            }
        });
        if !inserted.is_empty() {
            self.splices.push_front((sequence, Splice { removed: 0, inserted }));
        }
    }

    /// A group remembers few deletions, so each delta repeats all those of its region.
    fn put_deletions(&self, out: &mut Vec<u8>) {
        for at in &self.cleared {
            put_record(out, DELETIONS, |out| {
                out.put_u16_le(*at);
                out.put_u64_le(0);
            });
        }
        for (slot, at) in self.state.slots.iter().zip(self.state.first..) {
            let Some(slot) = slot.as_ref().filter(|slot| slot.lost > Version(0)) else { continue };
            put_record(out, DELETIONS, |out| {
                out.put_u16_le(at as u16);
                out.put_u64_le(slot.deleted.forgotten.0);
                for Deletion { database, hash, version } in &slot.deleted.recent {
                    out.put_u8(database.0);
                    out.put_u32_le(*hash);
                    out.put_u64_le(version.0);
                }
            });
        }
    }
}

impl Iterator for Delta {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let mut out = vec![];
        while out.len() < CHUNK_BYTES_MAX && !self.has_ended {
            if let Some(splice) = self.splices.pop_front() {
                self.put_splice(&mut out, splice);
            } else if let Some(entry) = self.entries.pop_front() {
                self.put_entry(&mut out, &entry);
            } else if let Some((place, originals)) = self.places.next() {
                self.originals = originals;
                self.put_place(&mut out, place);
            } else {
                self.put_deletions(&mut out);
                put_record(&mut out, END, |_| {});
                self.has_ended = true;
            }
        }
        self.written += out.len() as u64;
        (!out.is_empty()).then(|| out.into())
    }
}
