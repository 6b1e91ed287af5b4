//! The backup file format, with a streaming encoder and decoder.

use std::io::{self, Read, Write};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use crc32fast::Hasher;

use quorate_protocol::families::Families;
use serde::{Deserialize, Serialize};

use super::{Heading, Settings, plan::Plan};
use crate::{
    CollectionPart, Database, Deadline, HashSlot, KEY_BYTES_MAX, Pair, PairExtras, VALUE_BYTES_MAX,
    Version,
};

/// The newest supported format. Backups use format 3 unless they have something of feature level 7, format 2 if also no deadline is a Unix time, and format 1 if
/// all keys are strings in database 0 without a deadline.
pub const BACKUP_FORMAT: u32 = 4;

/// Target size of a block of pairs. The last pair may exceed it.
pub const PAIRS_BYTES: usize = 256 * 1024;

const MAGIC: [u8; 4] = *b"QRBK";
const HEADER_BYTES: usize = 12;
const FRAME_BYTES: usize = 9;
const LENGTHS_BYTES: usize = 4 + 4 + 8;
/// Maximum overhead of a full pair: flags, database, deadline and collection part.
const FLAGS_BYTES: usize = 2 + 8 + 10;
const END_BYTES: usize = 8 + 8 + 8 + 4;
/// Maximum heading size. 16384 shards and their owners take less than a tenth of it.
const HEADING_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum size of a block of pairs: an almost full block plus the largest pair.
const PAIRS_BYTES_MAX: usize =
    4 + PAIRS_BYTES + LENGTHS_BYTES + FLAGS_BYTES + KEY_BYTES_MAX + VALUE_BYTES_MAX;

/// Added to the format if the heading is paired with families. Only a group's stream has them. An older version must refuse
/// it, because it would take a family's keys for those of another group.
const HAS_FAMILIES: u32 = 1 << 16;

const HEADING: u8 = 1;
const PAIRS: u8 = 2;
const END: u8 = 3;
const FULL_PAIRS: u8 = 4;

/// Flag of a full pair: it has a deadline. The lower bits are the database number.
const HAS_DEADLINE: u8 = 0x10;
/// Flag of a full pair: its value is part of a collection.
const IS_PART: u8 = 0x20;
/// Flag of a full pair, from format 4: its database follows in a byte of its own.
const HAS_DATABASE: u8 = 0x40;

/// A heading as it is written.
#[derive(Serialize)]
struct WholeHeading<'a> {
    #[serde(flatten)]
    heading: &'a Heading,
    #[serde(skip_serializing_if = "Option::is_none")]
    settings: Option<&'a Settings>,
}

/// The fields of a heading that [`Heading`] lacks.
#[derive(Deserialize)]
struct FurtherFields {
    #[serde(default)]
    settings: Settings,
}

/// Decodes a heading block, which may be paired with families.
fn paired<'a, T: Deserialize<'a>>(payload: &'a [u8], format: u32) -> Option<(T, Families)> {
    match format & HAS_FAMILIES {
        0 => rmp_serde::from_slice(payload).ok().map(|heading| (heading, Families::default())),
        _ => rmp_serde::from_slice(payload).ok(),
    }
}

fn header(format: u32) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[0..4].copy_from_slice(&MAGIC);
    header[4..8].copy_from_slice(&format.to_le_bytes());
    let crc = crc32fast::hash(&header[..8]);
    header[8..12].copy_from_slice(&crc.to_le_bytes());
    header
}

fn block_crc(index: u64, kind: u8, payload: &[u8]) -> u32 {
    let mut hasher = Hasher::new();
    hasher.update(&index.to_le_bytes());
    hasher.update(&[kind]);
    hasher.update(&(payload.len() as u32).to_le_bytes());
    hasher.update(payload);
    hasher.finalize()
}

/// The totals in a backup's trailer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct End {
    /// Number of keys.
    pub keys: u64,
    /// Bytes of all keys and values.
    pub bytes: u64,
    /// Blocks of pairs.
    pub blocks: u64,
}

/// Running totals and checksum of the blocks written or read.
#[derive(Clone, Debug, Default)]
struct Tally {
    /// Blocks so far.
    index: u64,
    end: End,
    sum: Hasher,
}

impl Tally {
    /// The checksum of the next block.
    fn block(&mut self, kind: u8, payload: &[u8]) -> u32 {
        let crc = block_crc(self.index, kind, payload);
        self.index += 1;
        self.sum.update(&crc.to_le_bytes());
        crc
    }

    fn end(&self) -> [u8; END_BYTES] {
        let mut bytes = [0; END_BYTES];
        let End { keys, bytes: of_pairs, blocks } = self.end;
        bytes[0..8].copy_from_slice(&keys.to_le_bytes());
        bytes[8..16].copy_from_slice(&of_pairs.to_le_bytes());
        bytes[16..24].copy_from_slice(&blocks.to_le_bytes());
        bytes[24..28].copy_from_slice(&self.sum.clone().finalize().to_le_bytes());
        bytes
    }
}

/// Encodes a backup. Call [`Encoder::begin`], add blocks of pairs, then call [`Encoder::end`].
#[derive(Clone, Debug, Default)]
pub struct Encoder {
    tally: Tally,
    format: u32,
    pub(super) settings: Settings,
}

impl Encoder {
    /// Creates an encoder for `format`; see [`BACKUP_FORMAT`].
    pub fn of_format(format: u32) -> Encoder {
        Encoder { format, ..Encoder::default() }
    }

    /// Creates an encoder for a backup that merges `parts`.
    pub fn joining<'a, R: 'a>(parts: impl IntoIterator<Item = &'a Decoder<R>>) -> Encoder {
        let parts = Vec::from_iter(parts);
        let format = parts.iter().map(|part| part.format).max().unwrap_or(1);
        let has_any = |part: &Decoder<R>| part.settings != Settings::default();
        let current = parts.iter().max_by_key(|part| (part.serves, has_any(part)));
        let settings = current.map(|part| part.settings.clone()).unwrap_or_default();
        Encoder { settings, ..Encoder::of_format(format) }
    }

    /// Encodes the file header and the heading block.
    pub fn begin(&mut self, heading: &Heading) -> Bytes {
        self.begin_among(&Families::default(), heading)
    }

    /// Like [`Encoder::begin`], for a group whose keys these families have placed.
    pub(super) fn begin_among(&mut self, families: &Families, heading: &Heading) -> Bytes {
        let settings = Some(&self.settings).filter(|settings| **settings != Settings::default());
        let heading = &WholeHeading { heading, settings };
        let (flag, payload) = match families.rules() {
            [] => (0, rmp_serde::to_vec_named(heading)),
            _ => (HAS_FAMILIES, rmp_serde::to_vec_named(&(heading, families))),
        };
        let payload = payload.expect("a heading is plain data");
        let mut bytes = BytesMut::with_capacity(HEADER_BYTES + FRAME_BYTES + payload.len());
        bytes.put_slice(&header(self.format.max(1) | flag));
        bytes.put_u8(HEADING);
        bytes.put_u32_le(payload.len() as u32);
        bytes.put_u32_le(self.tally.block(HEADING, &payload));
        bytes.put_slice(&payload);
        bytes.freeze()
    }

    /// Starts a block of pairs for `group`. The totals include it once it is finished.
    pub fn pairs(&mut self, group: u32) -> PairsBlock<'_> {
        let mut bytes = BytesMut::new();
        bytes.put_bytes(0, FRAME_BYTES);
        bytes.put_u32_le(group);
        PairsBlock { encoder: self, bytes, keys: 0, weight: 0 }
    }

    /// Writes a block of another backup, unless it is empty.
    ///
    /// # Errors
    /// Writing fails.
    pub fn write(&mut self, block: &Block, out: &mut impl Write) -> io::Result<()> {
        self.encode(block).map_or(Ok(()), |bytes| out.write_all(&bytes))
    }

    /// Encodes a block of another backup, unless it is empty.
    pub(super) fn encode(&mut self, block: &Block) -> Option<Bytes> {
        let mut pairs = self.pairs(block.group);
        for pair in &block.pairs {
            pairs.push_full(&pair.key, &pair.value, pair.version, pair.extras);
        }
        (!pairs.is_empty()).then(|| pairs.finish())
    }

    /// Encodes the end block.
    pub fn end(mut self) -> Bytes {
        let payload = self.tally.end();
        let mut bytes = BytesMut::with_capacity(FRAME_BYTES + END_BYTES);
        bytes.put_u8(END);
        bytes.put_u32_le(END_BYTES as u32);
        bytes.put_u32_le(self.tally.block(END, &payload));
        bytes.put_slice(&payload);
        bytes.freeze()
    }

    /// Returns the totals written so far.
    pub fn written(&self) -> End {
        self.tally.end
    }
}

/// A block of pairs that is being filled.
#[derive(Debug)]
pub struct PairsBlock<'a> {
    encoder: &'a mut Encoder,
    bytes: BytesMut,
    keys: u64,
    weight: u64,
}

impl PairsBlock<'_> {
    /// Adds a pair, which must be valid for the store.
    pub fn push(&mut self, key: &[u8], value: &[u8], version: Version) {
        self.push_full(key, value, version, PairExtras::default());
    }

    /// Adds a pair with extras. Format 1 omits the extras.
    pub fn push_full(&mut self, key: &[u8], value: &[u8], version: Version, extras: PairExtras) {
        self.keys += u64::from(is_first(&extras));
        self.weight += (key.len() + value.len()) as u64;
        self.bytes.reserve(LENGTHS_BYTES + key.len() + value.len());
        self.bytes.put_u32_le(key.len() as u32);
        self.bytes.put_u32_le(value.len() as u32);
        self.bytes.put_u64_le(version.0);
        if self.encoder.format > 1 {
            let has_deadline = if extras.deadline.is_some() { HAS_DEADLINE } else { 0 };
            let is_part = if extras.part.is_some() { IS_PART } else { 0 };
            match (extras.database.is_of_first_sixteen(), extras.database.number()) {
                (true, number) => self.bytes.put_u8(number | has_deadline | is_part),
                (false, number) => {
                    self.bytes.put_slice(&[HAS_DATABASE | has_deadline | is_part, number])
                }
            }
            extras
                .deadline
                .into_iter()
                .for_each(|deadline| self.bytes.put_u64_le(deadline.to_bits()));
            if let Some(CollectionPart { form, from, is_last }) = extras.part {
                self.bytes.put_u8(form);
                self.bytes.put_u64_le(from);
                self.bytes.put_u8(is_last.into());
            }
        }
        self.bytes.put_slice(key);
        self.bytes.put_slice(value);
    }

    /// Bytes of its pairs.
    pub fn len(&self) -> usize {
        self.bytes.len() - FRAME_BYTES - 4
    }

    /// Whether there is no pair in it.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the encoded block.
    pub fn finish(mut self) -> Bytes {
        let kind = if self.encoder.format > 1 { FULL_PAIRS } else { PAIRS };
        let tally = &mut self.encoder.tally;
        tally.end.keys += self.keys;
        tally.end.bytes += self.weight;
        tally.end.blocks += 1;
        let (frame, payload) = self.bytes.split_at_mut(FRAME_BYTES);
        frame[0] = kind;
        frame[1..5].copy_from_slice(&(payload.len() as u32).to_le_bytes());
        frame[5..9].copy_from_slice(&tally.block(kind, payload).to_le_bytes());
        self.bytes.freeze()
    }
}

/// Only the first part of a collection counts as a key.
fn is_first(extras: &PairExtras) -> bool {
    extras.part.is_none_or(|part| part.from == 0)
}

/// An error reading a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// Reading the input failed.
    #[error("it cannot be read: {0}")]
    Io(io::Error),
    /// The input does not start with the magic bytes.
    #[error("it is not a Quorate backup")]
    NotABackup,
    /// The backup has a newer format.
    #[error(
        "it has backup format {found}, and this version knows formats up to {BACKUP_FORMAT}: use \
        the newer version"
    )]
    Newer {
        /// The format in the header.
        found: u32,
    },
    /// The backup is corrupt.
    #[error("it is damaged at offset {offset}: {what}")]
    Damaged {
        /// Byte offset of the corrupt part.
        offset: u64,
        /// Description of the problem.
        what: &'static str,
    },
}

/// Some pairs of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// The source group.
    pub group: u32,
    /// Its pairs, at least one.
    pub pairs: Vec<Pair>,
}

/// Reads a backup block by block.
#[derive(Debug)]
pub struct Decoder<R> {
    input: R,
    format: u32,
    offset: u64,
    tally: Tally,
    ended: bool,
    families: Families,
    settings: Settings,
    serves: bool,
}

/// An unparsed block.
struct Raw {
    kind: u8,
    crc: u32,
    payload: Bytes,
}

impl<R: Read> Decoder<R> {
    /// Reads the header and the heading.
    ///
    /// # Errors
    /// Fails if either is unreadable, corrupt or of a newer format.
    pub fn begin(input: R) -> Result<(Decoder<R>, Heading), BackupError> {
        let mut decoder = Decoder {
            input,
            format: 1,
            offset: 0,
            tally: Tally::default(),
            ended: false,
            families: Families::default(),
            settings: Settings::default(),
            serves: false,
        };
        let found = decoder.take(HEADER_BYTES)?;
        if found.len() < 4 || found[..4] != MAGIC {
            return Err(BackupError::NotABackup);
        }
        if found.len() < HEADER_BYTES {
            return Err(decoder.damaged("it is cut off"));
        }
        let format = (&found[4..]).get_u32_le();
        if found[..] != header(format) {
            return Err(decoder.damaged("bad header"));
        }
        match format & !HAS_FAMILIES {
            known @ 1..=BACKUP_FORMAT => decoder.format = known,
            found if found > BACKUP_FORMAT => return Err(BackupError::Newer { found }),
            _ => return Err(decoder.damaged("bad header")),
        }
        decoder.offset = HEADER_BYTES as u64;
        let raw = decoder.block()?;
        if raw.kind != HEADING {
            return Err(decoder.damaged("the heading is missing"));
        }
        let read = paired::<Heading>(&raw.payload, format).zip(paired(&raw.payload, format));
        let ((heading, families), (FurtherFields { settings }, _)) =
            read.ok_or_else(|| decoder.damaged("the heading cannot be read"))?;
        (decoder.families, decoder.settings, decoder.serves) =
            (families, settings, heading.serves());
        let owners = heading.owners.len();
        if owners != 0 && owners != usize::from(heading.shards) {
            return Err(decoder.damaged("the heading is inconsistent"));
        }
        decoder.pass(&raw);
        Ok((decoder, heading))
    }

    /// Like [`Decoder::next_block`], with only the pairs that a plan takes from the block's group.
    ///
    /// # Errors
    /// See there.
    pub fn next_block_for(&mut self, plan: &Plan) -> Result<Option<Block>, BackupError> {
        let mut block = self.next_block()?;
        if let Some(Block { group, pairs, .. }) = &mut block {
            pairs.retain(|pair| {
                plan.takes(*group, HashSlot::among(&self.families, &pair.key).number())
            });
        }
        Ok(block)
    }

    /// The users and settings. A backup of an older version has the defaults.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Whether deadlines may be Unix times.
    pub fn has_calendar(&self) -> bool {
        self.format > 2
    }

    /// Returns the next block, or `None` at the end. The backup is verified as complete only once
    /// this returns `None`.
    ///
    /// # Errors
    /// Fails if the block is unreadable or corrupt, or if data follows the end block.
    pub fn next_block(&mut self) -> Result<Option<Block>, BackupError> {
        if self.ended {
            return Ok(None);
        }
        let raw = self.block()?;
        match raw.kind {
            kind @ (PAIRS | FULL_PAIRS) => {
                let what = "a block of pairs is malformed";
                let block = pairs(raw.payload.clone(), kind == FULL_PAIRS)
                    .ok_or_else(|| self.damaged(what))?;
                self.pass(&raw);
                let end = &mut self.tally.end;
                end.blocks += 1;
                let keys = block.pairs.iter().filter(|pair| is_first(&pair.extras));
                end.keys += keys.count() as u64;
                let weight = |pair: &Pair| (pair.key.len() + pair.value.len()) as u64;
                end.bytes += block.pairs.iter().map(weight).sum::<u64>();
                Ok(Some(block))
            }
            END => {
                if raw.payload[..] != self.tally.end() {
                    return Err(self.damaged("the end block does not match the contents"));
                }
                self.pass(&raw);
                if !self.take(1)?.is_empty() {
                    return Err(self.damaged("data follows the end block"));
                }
                self.ended = true;
                Ok(None)
            }
            _ => Err(self.damaged("a block has an unknown kind")),
        }
    }

    /// Returns the totals read so far.
    pub fn read(&self) -> End {
        self.tally.end
    }

    /// Returns the number of bytes verified so far.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Reads the next block and verifies its checksum.
    fn block(&mut self) -> Result<Raw, BackupError> {
        let frame = self.take(FRAME_BYTES)?;
        if frame.len() < FRAME_BYTES {
            return Err(self.damaged("it is cut off"));
        }
        let mut fields = &frame[..];
        let (kind, len, crc) = (fields.get_u8(), fields.get_u32_le(), fields.get_u32_le());
        let len_max = match kind {
            HEADING => HEADING_BYTES_MAX,
            PAIRS | FULL_PAIRS => PAIRS_BYTES_MAX,
            END => END_BYTES,
            _ => return Err(self.damaged("a block has an unknown kind")),
        };
        if len as usize > len_max {
            return Err(self.damaged("a block exceeds the maximum length"));
        }
        let payload = self.take(len as usize)?;
        if payload.len() < len as usize {
            return Err(self.damaged("it is cut off"));
        }
        if crc != block_crc(self.tally.index, kind, &payload) {
            return Err(self.damaged("wrong checksum"));
        }
        Ok(Raw { kind, crc, payload: payload.into() })
    }

    /// Advances past a valid block.
    fn pass(&mut self, raw: &Raw) {
        self.offset += (FRAME_BYTES + raw.payload.len()) as u64;
        self.tally.index += 1;
        self.tally.sum.update(&raw.crc.to_le_bytes());
    }

    /// Reads `len` bytes, or fewer at end of input. The buffer grows with the data read, not with
    /// `len`.
    fn take(&mut self, len: usize) -> Result<Vec<u8>, BackupError> {
        let mut bytes = Vec::with_capacity(len.min(64 * 1024));
        let mut input = self.input.by_ref().take(len as u64);
        input.read_to_end(&mut bytes).map_err(BackupError::Io)?;
        Ok(bytes)
    }

    fn damaged(&self, what: &'static str) -> BackupError {
        BackupError::Damaged { offset: self.offset, what }
    }
}

/// Parses a block of pairs. Returns `None` unless it is valid [`Encoder`] output.
fn pairs(mut payload: Bytes, is_full: bool) -> Option<Block> {
    let group = payload.try_get_u32_le().ok()?;
    let mut pairs = vec![];
    while !payload.is_empty() {
        let key = payload.try_get_u32_le().ok()? as usize;
        let value = payload.try_get_u32_le().ok()? as usize;
        let version = Version(payload.try_get_u64_le().ok()?);
        let flags = if is_full { payload.try_get_u8().ok()? } else { 0 };
        let database = match flags & !(HAS_DEADLINE | IS_PART) {
            HAS_DATABASE => Database::among_all(payload.try_get_u8().ok()?.into())?,
            number => Database::numbered(number.into())?,
        };
        let has_deadline = flags & HAS_DEADLINE != 0;
        let deadline = if has_deadline {
            Some(Deadline::from_bits(payload.try_get_u64_le().ok()?))
        } else {
            None
        };
        let part = match flags & IS_PART {
            0 => None,
            _ => Some(CollectionPart {
                form: payload.try_get_u8().ok()?,
                from: payload.try_get_u64_le().ok()?,
                is_last: payload.try_get_u8().ok()? != 0,
            }),
        };

        let fits = key <= KEY_BYTES_MAX && value <= VALUE_BYTES_MAX && version > Version(0);
        if !fits || payload.len() < key + value {
            return None;
        }
        let key = payload.split_to(key);
        let (value, extras) = (payload.split_to(value), PairExtras { database, deadline, part });
        pairs.push(Pair { key, value, version, extras });
    }
    (!pairs.is_empty()).then_some(Block { group, pairs })
}
