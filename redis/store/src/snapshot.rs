//! Point-in-time snapshots of the store, and their encoding.
//!
//! The encoding is one byte stream, split into chunks at any offset. All numbers are little-endian:
//!
//! ```text
//! header   "quorate-kv" (10 bytes)   format u16   number of keys u64
//! lost     number u32   that many times: hash slot u16   version u64        from format 2
//! deleted  number u32   that many times: hash slot u16   database u8   CRC-32 of the key u32   version u64   from format 3
//! key 1    key length u32   value length u32   version u64   [flags u8   [database u8]   [deadline u64]]   key   value
//! ...      ordered by hash slot; then by key in format 1, by CRC-32 of the key, database and key from format 2
//! ```
//! Format 1 dates from 01e41cb, and is used whenever it can represent the data. Format 2 adds each
//! hash slot's highest deleted version (`lost`) and per-key flags: the database (bits 0 to 3),
//! whether there is a deadline (bit 4), and the type (bits 5 to 7; 0 is a string). For a
//! collection, the value length is the item count, and the value is `form u8` followed by `length
//! u32   item` for each item; see `store::collection`. Format 3 is used if hash slots remember deleted keys
//! (`store::deletions`). Its `lost` then covers only the deletions that are not listed. Format 4 is used for ropes (type 6),
//! for JSON documents (a list with a form of its own) and for databases from 16 on. Each key then has its database in a byte of its own.
//!
//! Equal states give equal bytes. Chunks have no checksums; the code that stores or sends them adds
//! those. The decoder still validates everything that the machine relies on.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use crate::{
    Version,
    snapshot_layout::{
        HAS_DEADLINE, HEADER_BYTES, LENGTHS_BYTES, MAGIC, ROPE_TYPE, TYPE_SHIFT, encoded_len,
        format_of,
    },
    store::{Address, Collection, Deletion, Entry, Placer, Slot, Slots, Text, Totals},
};

/// The newest snapshot format. Increment it whenever the encoding changes.
pub const FORMAT: u16 = 4;

/// Longest chunk that is produced (256 KiB).
pub const CHUNK_BYTES_MAX: usize = 256 * 1024;

/// Bytes of collection items encoded per step.
const ITEMS_BYTES: usize = CHUNK_BYTES_MAX;
/// The number of cold values that the disk reads in parallel.
const VALUES_AHEAD: usize = 64;

/// The machine's state at one moment, or a part of it. It can be sent to another thread and encoded there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The number of the first hash slot.
    pub(crate) first: usize,
    /// The hash slots from `first` on.
    pub slots: Slots,
    /// The totals of these hash slots.
    pub totals: Totals,
}

impl Snapshot {
    /// How many keys it holds.
    pub fn len(&self) -> u64 {
        self.totals.keys
    }

    /// Whether it holds no key.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the total size of all chunks.
    pub fn encoded_len(&self) -> u64 {
        encoded_len(&self.totals)
    }

    /// The state in bytes: at least one chunk, each of 1 to [`CHUNK_BYTES_MAX`] bytes.
    pub fn encode_chunks(&self) -> Chunks {
        let format = format_of(&self.totals);
        let is_plain = format == 1;
        let mut header = BytesMut::with_capacity(HEADER_BYTES);
        header.put_slice(MAGIC);
        header.put_u16_le(format);
        header.put_u64_le(self.totals.keys);
        let slots = self.slots.iter().zip(self.first..);
        let slots = slots.filter_map(|(slot, at)| Some((at as u16, slot.as_deref()?)));
        if !is_plain {
            header.put_u32_le(self.totals.lost as u32);
            for (at, slot) in slots.clone().filter(|(_, slot)| slot.lost > Version(0)) {
                header.put_u16_le(at);
                header.put_u64_le(slot.deleted.forgotten.0);
            }
        }
        if format > 2 {
            header.put_u32_le(self.totals.deletions as u32);
            for (at, slot) in slots {
                for Deletion { database, hash, version } in &slot.deleted.recent {
                    header.put_u16_le(at);
                    header.put_u8(database.0);
                    header.put_u32_le(*hash);
                    header.put_u64_le(version.0);
                }
            }
        }
        let (head, value) = (header.freeze(), Bytes::new());
        let slots = self.slots.clone();
        let source = match is_plain {
            true => Source::Plain(ByKey { slots: slots.into_iter(), entries: vec![].into_iter() }),
            false => Source::Full(Entries::new(slots)),
        };
        Chunks {
            source,
            format,
            prepared: head.len() as u64,
            head,
            value,
            items: None,
            placer: None,
        }
    }
}

/// The entries of some hash slots, in order.
#[derive(Clone, Debug)]
pub struct Entries {
    slots: Slots,
    /// The slot and the hash at which the next batch begins.
    next: (usize, u32),
    /// The rest of the present batch, and its slot.
    batch: (usize, std::vec::IntoIter<Entry>),
}

impl Entries {
    /// Starts at the first entry of these hash slots. The disk reads their cold values ahead.
    pub fn new(slots: Slots) -> Entries {
        Entries { slots, next: (0, 0), batch: (0, vec![].into_iter()) }
    }
}

impl Iterator for Entries {
    /// An entry and the index of its slot.
    type Item = (usize, Entry);

    fn next(&mut self) -> Option<(usize, Entry)> {
        loop {
            if let Some(entry) = self.batch.1.next() {
                return Some((self.batch.0, entry));
            }
            let (at, hash) = self.next;
            let slot = self.slots.get(at)?.as_ref();
            let (entries, next) =
                slot.map(|slot| slot.batch(hash, VALUES_AHEAD)).unwrap_or_default();
            entries.iter().for_each(Entry::read_ahead);
            self.next = next.map_or((at + 1, 0), |hash| (at, hash));
            self.batch = (at, entries.into_iter());
        }
    }
}

/// The entries of some hash slots, each slot in the order of its keys.
#[derive(Clone, Debug)]
struct ByKey {
    slots: std::vec::IntoIter<Option<Arc<Slot>>>,
    entries: std::vec::IntoIter<Entry>,
}

impl ByKey {
    fn next(&mut self) -> Option<Entry> {
        loop {
            if let Some(entry) = self.entries.next() {
                self.entries
                    .as_slice()
                    .get(VALUES_AHEAD - 1)
                    .into_iter()
                    .for_each(Entry::read_ahead);
                return Some(entry);
            }
            self.entries = self.slots.find_map(|slot| slot)?.by_key().into_iter();
            self.entries.as_slice().iter().take(VALUES_AHEAD).for_each(Entry::read_ahead);
        }
    }
}

#[derive(Clone, Debug)]
enum Source {
    Plain(ByKey),
    Full(Entries),
}

/// The chunks of a [`Snapshot`], in order.
#[derive(Clone, Debug)]
pub struct Chunks {
    source: Source,
    format: u16,
    /// The unwritten rest of the current entry: lengths and key, then the value.
    head: Bytes,
    value: Bytes,
    /// The collection of that entry, and how many of its items are written.
    items: Option<(triomphe::Arc<Collection>, usize)>,
    /// The number of bytes up to the end of `value`.
    prepared: u64,
    placer: Option<Placer>,
}

impl Chunks {
    /// Notes where the values are written, so that they can become cold.
    #[must_use]
    pub fn placing(self, placer: Placer) -> Chunks {
        Chunks { placer: Some(placer), ..self }
    }

    /// Prepares the next bytes. Returns `false` at the end.
    fn advance(&mut self) -> bool {
        if let Some((collection, written)) = self.items.take() {
            let (part, items, written) = collection.part(written, ITEMS_BYTES, 0);
            self.items = (!part.is_last).then_some((collection, written));
            self.prepared += items.len() as u64;
            self.value = items;
            return true;
        }
        let next = match &mut self.source {
            Source::Plain(entries) => entries.next(),
            Source::Full(entries) => entries.next().map(|(_, entry)| entry),
        };
        let Some(entry) = next else { return false };
        let Address { database, key } = entry.address();
        let collection = entry.collection();
        self.value =
            entry.text().filter(|_| collection.is_none()).map(Text::into_bytes).unwrap_or_default();
        let length = collection.as_ref().map_or(self.value.len(), |found| found.carried_len());
        let mut head = BytesMut::with_capacity(LENGTHS_BYTES + 11 + key.len());
        head.put_u32_le(key.len() as u32);
        head.put_u32_le(length as u32);
        head.put_u64_le(entry.version().0);
        if let Source::Full(_) = self.source {
            let deadline = entry.deadline();
            let kind = if entry.is_rope() { ROPE_TYPE } else { entry.kind() as u8 };
            let flags = kind << TYPE_SHIFT | if deadline.is_some() { HAS_DEADLINE } else { 0 };
            match self.format {
                ..=3 => head.put_u8(flags | database.0),
                _ => head.put_slice(&[flags, database.0]),
            }
            deadline.into_iter().for_each(|deadline| head.put_u64_le(deadline.0));
        }
        head.put_slice(key);
        if let Some(collection) = collection {
            head.put_u8(collection.form());
            self.items = Some((collection, 0));
        }
        let offset = self.prepared + head.len() as u64;
        self.placer.iter().for_each(|placer| placer.place(&entry, offset));
        (self.head, self.prepared) = (head.freeze(), offset + self.value.len() as u64);
        true
    }
}

impl Iterator for Chunks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let mut chunk = BytesMut::new();
        loop {
            for part in [&mut self.head, &mut self.value] {
                let room = CHUNK_BYTES_MAX - chunk.len();
                chunk.extend_from_slice(&part.split_to(room.min(part.len())));
            }
            if !self.head.is_empty() || !self.value.is_empty() || !self.advance() {
                break;
            }
        }
        (!chunk.is_empty()).then(|| chunk.freeze())
    }
}
