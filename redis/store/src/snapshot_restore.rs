//! Restores a store from the chunks of a snapshot. `snapshot.rs` describes the encoding.

use std::{ops::Range, sync::Arc};

use bytes::{Buf, BytesMut};
use quorate_protocol::{
    cold::{ColdImage, Hole, Pager},
    families::Families,
    planted_bugs::{Bug, is_planted},
};

use crate::{
    Database, Deadline, FORMAT, HASH_SLOT_COUNT, HashSlot, KEY_BYTES_MAX, Store, VALUE_BYTES_MAX,
    Version,
    snapshot_layout::{
        DATABASE, DELETION_BYTES, HAS_DEADLINE, HEADER_BYTES, LENGTHS_BYTES, LOST_BYTES, MAGIC,
        ROPE_TYPE, TYPE_SHIFT, flags_bytes,
    },
    snapshot_parts::{region_of, slots_of, units_of_region},
    store::{
        Address, Collection, Content, Deletion, Entry,
        cold::{self, ColdFile},
        hash,
    },
};

/// An error decoding a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input does not start with the magic bytes.
    #[error("not a snapshot of the key/value machine")]
    NotASnapshot,
    /// The format is newer than [`FORMAT`].
    #[error("snapshot format {found}, but this version reads formats 1 to {FORMAT}")]
    Format {
        /// The format in the header.
        found: u16,
    },
    /// A key length exceeds [`KEY_BYTES_MAX`].
    #[error("a key of {len} bytes, longer than {KEY_BYTES_MAX}")]
    KeyTooLong {
        /// The declared length.
        len: u32,
    },
    /// A value length exceeds [`VALUE_BYTES_MAX`].
    #[error("a value of {len} bytes, longer than {VALUE_BYTES_MAX}")]
    ValueTooLong {
        /// The declared length.
        len: u32,
    },
    /// A collection has invalid or misordered items.
    #[error("a collection with invalid items")]
    Items,
    /// A key has invalid flags.
    #[error("a key with unknown flags {found:#04x}")]
    Flags {
        /// The invalid flags.
        found: u8,
    },
    /// A present key has version 0.
    #[error("a present key with version 0")]
    ZeroVersion,
    /// A key is out of order, or belongs to another part.
    #[error("keys out of order")]
    OutOfOrder,
    /// The input ends early.
    #[error("truncated: {missing} keys missing")]
    Truncated {
        /// Number of keys known to be missing.
        missing: u64,
    },
    /// Data follows the last key, or parts follow a complete snapshot.
    #[error("bytes after the last key")]
    TrailingBytes,
}

/// The section that the decoder expects next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Section {
    #[default]
    Header,
    /// The number of deleted-version records. `keys` entries follow the records.
    LostCount { keys: u64, format: u16 },
    /// `left` deleted-version records, followed by `keys` entries.
    Lost { left: u32, keys: u64, format: u16 },
    /// The number of deletions. `keys` entries follow the deletions.
    DeletedCount { keys: u64, format: u16 },
    /// `left` deletions, followed by `keys` entries.
    Deleted { left: u32, keys: u64, format: u16 },
    /// `left` entries in `format`.
    Entries { left: u64, format: u16 },
}

/// A partly decoded collection entry.
#[derive(Debug)]
struct PartialCollection {
    database: Database,
    key: Vec<u8>,
    version: Version,
    deadline: Option<Deadline>,
    collection: Collection,
    /// Where its items begin.
    offset: u64,
}

/// Restores a store incrementally from chunks split at any offset. It buffers at most one
/// incomplete entry between chunks.
#[derive(Debug, Default)]
pub struct Restore {
    store: Store,
    /// The bytes of an incomplete entry.
    partial: BytesMut,
    section: Section,
    /// A partly decoded collection and the number of items remaining.
    open: Option<(PartialCollection, u32)>,
    /// Sort key of the previous entry: hash slot, key hash (if the format sorts by it), database
    /// and key.
    last: Option<(HashSlot, u32, Database, Vec<u8>)>,
    /// The hash slots of the current part; `None` means all.
    slots: Option<Range<usize>>,
    /// The file of the current part, if values may stay in it, and the bytes decoded from it.
    file: Option<triomphe::Arc<ColdFile>>,
    decoded: u64,
    /// The sorted sets below this hash slot have their indexes.
    indexed: usize,
}

impl Restore {
    /// Starts an empty restore.
    pub fn new() -> Restore {
        Restore::default()
    }

    /// Sets the families that placed the keys. Call it before the first chunk.
    pub fn set_families(&mut self, families: Arc<Families>) {
        self.store.set_families(families);
    }

    /// Decodes the next chunk. After an error, the caller must abandon the restore.
    pub fn feed(&mut self, chunk: &[u8]) -> Result<(), DecodeError> {
        self.store.page_out();
        // Decode in place if an entry lies within one chunk.
        let mut input = chunk;
        while !input.is_empty() {
            if self.partial.is_empty() {
                match self.step(input, None)? {
                    0 => {
                        self.partial.extend_from_slice(input);
                        return Ok(());
                    }
                    used => input.advance(used),
                }
                continue;
            }
            let wanted = self.wanted(&self.partial)?;
            let taken = (wanted - self.partial.len()).min(input.len());
            self.partial.extend_from_slice(&input[..taken]);
            input.advance(taken);
            let partial = std::mem::take(&mut self.partial);
            if self.step(&partial, None)? == 0 {
                self.partial = partial;
            }
        }
        Ok(())
    }

    /// Passes over the value that comes next, and leaves it in the part's file.
    pub fn skip(&mut self, hole: Hole) -> Result<(), DecodeError> {
        let head = std::mem::take(&mut self.partial);
        let Some((open, left)) = self.open.take() else {
            let is_value = matches!(self.section, Section::Entries { format, .. } if head.len() >= LENGTHS_BYTES && (format == 1 || head.get(LENGTHS_BYTES).is_some_and(|flags| flags >> TYPE_SHIFT == 0)))
                && head[4..8] == hole.block.bytes.to_le_bytes()
                && self.wanted(&head)? == head.len() + hole.block.bytes as usize;
            return if is_value {
                self.step(&head, Some(hole)).map(drop)
            } else {
                Err(DecodeError::Items)
            };
        };
        let is_whole =
            head.is_empty() && open.collection.is_empty() && left == u32::from(hole.tag[1]);
        let head = Entry::of_string(
            Address::new(open.database, &open.key),
            &[],
            open.version,
            open.deadline,
        );
        let entry = cold::skipped(&head, open.collection.form(), self.file.as_ref(), hole);
        self.insert(entry.filter(|_| is_whole).ok_or(DecodeError::Items)?);
        self.decoded += u64::from(hole.block.bytes);
        Ok(())
    }

    /// Fails with the number of missing keys if the input is incomplete.
    fn missing(&self) -> Result<(), DecodeError> {
        match self.section {
            _ if self.open.is_some() => Err(DecodeError::Truncated { missing: 1 }),
            Section::Entries { left: 0, .. } => Ok(()),
            Section::Entries { left: missing, .. }
            | Section::LostCount { keys: missing, .. }
            | Section::DeletedCount { keys: missing, .. }
            | Section::Deleted { keys: missing, .. }
            | Section::Lost { keys: missing, .. } => Err(DecodeError::Truncated { missing }),
            Section::Header => Err(DecodeError::Truncated { missing: 0 }),
        }
    }

    /// Checks that the previous part is complete and starts the part for `slots`, which must not
    /// have been restored yet.
    pub fn next_part(&mut self, slots: Range<usize>) -> Result<(), DecodeError> {
        self.between_parts()?;
        // The earlier regions have had all their deltas.
        self.build_indexes(self.indexed..slots_of(units_of_region(region_of(slots.start))).start)?;
        (self.section, self.last, self.slots) = (Section::Header, None, Some(slots));
        (self.file, self.decoded) = (None, 0);
        Ok(())
    }

    fn build_indexes(&mut self, slots: Range<usize>) -> Result<(), DecodeError> {
        self.indexed = slots.end;
        self.store.build_indexes(slots).then_some(()).ok_or(DecodeError::Items)
    }

    /// See [`Store::use_pager`].
    pub fn use_pager(&mut self, pager: Arc<dyn Pager>) {
        self.store.use_pager(pager);
    }

    /// Leaves the values of the part that has just started in its file.
    pub fn leave_values_in(&mut self, file: Arc<dyn ColdImage>) {
        self.file = Some(ColdFile::new(file));
    }

    /// Returns the store between two parts, for a delta. Fails if the last part is incomplete.
    pub fn between_parts(&mut self) -> Result<&mut Store, DecodeError> {
        self.missing()?;
        if self.slots.is_none() && !self.store.is_empty() {
            return Err(DecodeError::TrailingBytes);
        }
        self.slots = Some(0..0);
        Ok(&mut self.store)
    }

    /// Returns the store. Fails if the input is incomplete.
    pub fn finish(mut self) -> Result<Store, DecodeError> {
        self.missing()?;
        self.build_indexes(0..HASH_SLOT_COUNT.into())?;
        Ok(self.store)
    }

    /// Returns the bytes needed for the next step. This exceeds the input length unless the header
    /// or entry is complete.
    fn wanted(&self, input: &[u8]) -> Result<usize, DecodeError> {
        if self.open.is_some() {
            let length = input.first_chunk().map(|length| u32::from_le_bytes(*length));
            return match length {
                None => Ok(4),
                Some(len) if len as usize > VALUE_BYTES_MAX => {
                    Err(DecodeError::ValueTooLong { len })
                }
                Some(len) => Ok(4 + len as usize),
            };
        }
        let format = match self.section {
            Section::Header => return Ok(HEADER_BYTES),
            Section::LostCount { .. } | Section::DeletedCount { .. } => return Ok(4),
            Section::Deleted { .. } => return Ok(DELETION_BYTES),
            Section::Lost { .. } => return Ok(LOST_BYTES),
            Section::Entries { left: 0, .. } => return Err(DecodeError::TrailingBytes),
            Section::Entries { format, .. } => format,
        };
        let fixed = LENGTHS_BYTES + flags_bytes(format);
        if input.len() < fixed {
            return Ok(fixed);
        }
        let mut lengths = input;
        let (key, value) = (lengths.get_u32_le(), lengths.get_u32_le());
        if key as usize > KEY_BYTES_MAX {
            return Err(DecodeError::KeyTooLong { len: key });
        }
        let is_string = format == 1 || input[LENGTHS_BYTES] >> TYPE_SHIFT == 0;
        if is_string && value as usize > VALUE_BYTES_MAX {
            return Err(DecodeError::ValueTooLong { len: value });
        }
        let flags = if format > 1 { input[LENGTHS_BYTES] } else { 0 };
        // A collection's items are decoded in later steps.
        let value = if flags >> TYPE_SHIFT == 0 { value } else { 1 };
        let deadline = if flags & HAS_DEADLINE == 0 { 0 } else { 8 };
        Ok(fixed + deadline + key as usize + value as usize)
    }

    /// Decodes the header, a number or one entry. Returns the bytes consumed, or 0 if more input is
    /// needed. With a hole, the input lacks the value.
    fn step(&mut self, input: &[u8], hole: Option<Hole>) -> Result<usize, DecodeError> {
        let is_header = self.section == Section::Header;
        if is_header && !input.starts_with(&MAGIC[..MAGIC.len().min(input.len())]) {
            return Err(DecodeError::NotASnapshot);
        }
        let wanted = self.wanted(input)?;
        let Some(mut fields) = input.get(..wanted).or(hole.map(|_| input)) else { return Ok(0) };
        self.decoded += wanted as u64;
        if let Some((mut open, left)) = self.open.take() {
            let is_last = left == 1 && !open.collection.is_empty();
            let is_lost = is_last && is_planted(Bug::LastElementNotRestored);
            if !is_lost && !open.collection.push_item(&fields[4..]) {
                return Err(DecodeError::Items);
            }
            open.collection.fit(self.store.pager());
            match left - 1 {
                0 => self.close(open)?,
                left => self.open = Some((open, left)),
            }
            return Ok(wanted);
        }
        self.section = match self.section {
            Section::Header => {
                fields.advance(MAGIC.len());
                match (fields.get_u16_le(), fields.get_u64_le()) {
                    (1, left) => Section::Entries { left, format: 1 },
                    (format @ 2..=FORMAT, keys) => Section::LostCount { keys, format },
                    (found, _) => return Err(DecodeError::Format { found }),
                }
            }
            Section::LostCount { keys, format } => {
                Section::Lost { left: fields.get_u32_le(), keys, format }
            }
            Section::Lost { left, keys, format } => {
                let (slot, version) = (fields.get_u16_le(), Version(fields.get_u64_le()));
                self.check_slot(HashSlot::numbered(slot))?;
                self.store.raise_lost(HashSlot::numbered(slot), version);
                Section::Lost { left: left - 1, keys, format }
            }
            Section::DeletedCount { keys, format } => {
                Section::Deleted { left: fields.get_u32_le(), keys, format }
            }
            Section::Deleted { left, keys, format } => {
                let (slot, database) =
                    (HashSlot::numbered(fields.get_u16_le()), Database(fields.get_u8()));
                let (hash, version) = (fields.get_u32_le(), Version(fields.get_u64_le()));
                self.check_slot(slot)?;
                if version == Version(0) {
                    return Err(DecodeError::ZeroVersion);
                }
                self.store.restore_deletion(slot, Deletion { database, hash, version });
                Section::Deleted { left: left - 1, keys, format }
            }
            Section::Entries { left, format } => {
                let (key_len, length) = (fields.get_u32_le() as usize, fields.get_u32_le());
                let found = Version(fields.get_u64_le());
                let is_lost = is_planted(Bug::VersionsNotRestored) && found > Version(0);
                let version = if is_lost { Version(1) } else { found };
                let flags = if format == 1 { 0 } else { fields.get_u8() };
                let database =
                    Database(if format > 3 { fields.get_u8() } else { flags & DATABASE });
                let deadline = (flags & HAS_DEADLINE != 0).then(|| Deadline(fields.get_u64_le()));
                let (key, value) = fields.split_at(key_len);
                let address = Address { database, key };
                let hash = if format == 1 { 0 } else { hash(key) };
                let slot = self.expect((hash, address), version)?;
                if flags >> TYPE_SHIFT == 0 {
                    let entry = Entry::of_string(address, value, version, deadline);
                    let offset = self.decoded - value.len() as u64;
                    let entry = match hole {
                        Some(hole) => cold::skipped(&entry, 0, self.file.as_ref(), hole)
                            .ok_or(DecodeError::Items)?,
                        None => cold::restored(entry, self.file.as_ref(), offset),
                    };
                    self.store.change(slot.index(), |slot| slot.insert(entry));
                } else {
                    let collection = Collection::of_form(value[0]);
                    let collection = collection.filter(|found| match found {
                        Collection::Rope(_) => format > 3 && flags >> TYPE_SHIFT == ROPE_TYPE,
                        Collection::Json(_) if format <= 3 => false,
                        _ => found.kind() as u8 == flags >> TYPE_SHIFT,
                    });
                    let collection = collection.ok_or(DecodeError::Flags { found: flags })?;
                    let (database, key, offset) = (address.database, key.to_vec(), self.decoded);
                    let open =
                        PartialCollection { database, key, version, deadline, collection, offset };
                    self.open = (length > 0).then_some((open, length));
                    self.open.as_ref().ok_or(DecodeError::Items)?;
                }
                Section::Entries { left: left - 1, format }
            }
        };
        self.section = match self.section {
            Section::Lost { left: 0, keys, format: 2 } => {
                Section::Entries { left: keys, format: 2 }
            }
            Section::Lost { left: 0, keys, format } => Section::DeletedCount { keys, format },
            Section::Deleted { left: 0, keys, format } => Section::Entries { left: keys, format },
            section => section,
        };
        Ok(wanted)
    }

    fn slot_of(&self, key: &[u8]) -> HashSlot {
        self.store.slot_in_file(key, self.slots.as_ref().unwrap_or(&(0..usize::MAX)))
    }

    fn insert(&mut self, entry: Entry) {
        self.store.change(self.slot_of(entry.key()).index(), |slot| slot.insert(entry));
    }

    fn check_slot(&self, slot: HashSlot) -> Result<(), DecodeError> {
        match self.slots.as_ref().is_none_or(|slots| slots.contains(&slot.index())) {
            true => Ok(()),
            false => Err(DecodeError::OutOfOrder),
        }
    }

    /// Stores a collection after its last item.
    fn close(&mut self, open: PartialCollection) -> Result<(), DecodeError> {
        let PartialCollection { database, key, version, deadline, mut collection, offset } = open;
        if !self.store.complete(&mut collection) {
            return Err(DecodeError::Items);
        }
        let address = Address { database, key: &key };
        let entry = Entry::new(address, Content::Collection(&collection.into()), version, deadline);
        self.insert(cold::restored(entry, self.file.as_ref(), offset));
        self.store.page_out();
        Ok(())
    }

    /// Validates the order and version of the next key, and returns its hash slot.
    fn expect(
        &mut self,
        (hash, address): (u32, Address<'_>),
        version: Version,
    ) -> Result<HashSlot, DecodeError> {
        if version == Version(0) {
            return Err(DecodeError::ZeroVersion);
        }
        let slot = self.slot_of(address.key);
        self.check_slot(slot)?;
        let place = (slot, hash, address.database, address.key);
        let last = self.last.as_ref();
        let last = last.map(|(slot, hash, database, key)| (*slot, *hash, *database, &key[..]));
        if last.is_some_and(|last| last >= place) {
            return Err(DecodeError::OutOfOrder);
        }
        let mut key = self.last.take().map(|(.., key)| key).unwrap_or_default();
        address.key.clone_into(&mut key);
        self.last = Some((slot, hash, address.database, key));
        Ok(slot)
    }
}

impl Store {
    /// Decodes a store from chunks; see [`Restore`].
    pub fn decode<C: AsRef<[u8]>>(
        chunks: impl IntoIterator<Item = C>,
    ) -> Result<Store, DecodeError> {
        let mut restore = Restore::new();
        for chunk in chunks {
            restore.feed(chunk.as_ref())?;
        }
        restore.finish()
    }
}
