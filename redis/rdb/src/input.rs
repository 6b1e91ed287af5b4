//! Finds where a value ends in a stream, and keeps its bytes for decoding.

use std::io::BufRead;

use crc::{Digest, Table};
use quorate_redis::{STRING_BYTES_MAX, VALUE_BYTES_MAX, commands::rdb::take_text};

use quorate_search::saved::Saved;

use crate::{
    format::{CHECKSUM, VALKEY_9, kind},
    item::Problem,
};

/// The maximum size of one value, after decompression.
const VALUE_TOTAL_MAX: u64 = 2 << 30;
/// A module id has nine of these characters, then ten bits for a version.
const MODULE_ALPHABET: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// The id of JSON documents: `ReJSON-RL`, version 3.
const JSON_ID: u64 = 0x45e2_5238_df91_2c03;
/// This much is read of a module's data that belongs to no key.
const AUXILIARY_BYTES_MAX: u64 = 4 << 20;

pub(crate) fn module_name(id: u64) -> String {
    (0..9).map(|at| char::from(MODULE_ALPHABET[(id >> (58 - 6 * at)) as usize & 63])).collect()
}

type Result<T = ()> = std::result::Result<T, Problem>;

pub(crate) struct Input<R> {
    source: R,
    offset: u64,
    checksum: Digest<'static, u64, Table<16>>,
    /// The bytes since [`Input::capture`], unless they exceed a limit.
    buffer: Vec<u8>,
    /// The decompressed size of the buffer, or `u64::MAX` once a limit is exceeded.
    size: u64,
}

impl<R: BufRead> Input<R> {
    pub(crate) fn new(source: R) -> Self {
        Input { source, offset: 0, checksum: CHECKSUM.digest(), buffer: vec![], size: 0 }
    }

    pub(crate) fn into_source(self) -> R {
        self.source
    }

    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    pub(crate) fn checksum(&self) -> u64 {
        self.checksum.clone().finalize()
    }

    /// Starts a new capture with these bytes.
    pub(crate) fn capture(&mut self, first: &[u8]) {
        first.clone_into(&mut self.buffer);
        self.size = 0;
    }

    /// The captured bytes; `None` if they exceed a limit.
    pub(crate) fn captured(&self) -> Option<&[u8]> {
        (self.size <= VALUE_TOTAL_MAX).then_some(&self.buffer)
    }

    fn read(&mut self, mut count: u64, mut visit: impl FnMut(&[u8])) -> Result {
        self.size = self.size.saturating_add(count);
        while count > 0 {
            let chunk = self.source.fill_buf()?;
            let length = count.min(chunk.len() as u64) as usize;
            if length == 0 {
                return Err(Problem::Truncated);
            }
            let chunk = &chunk[..length];
            visit(chunk);
            self.checksum.update(chunk);
            if self.size <= VALUE_TOTAL_MAX {
                self.buffer.extend_from_slice(chunk);
            }
            self.source.consume(length);
            self.offset += length as u64;
            count -= length as u64;
        }
        Ok(())
    }

    pub(crate) fn skip(&mut self, count: u64) -> Result {
        self.read(count, |_| {})
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (mut array, mut at) = ([0; N], 0);
        self.read(N as u64, |chunk| {
            array[at..at + chunk.len()].copy_from_slice(chunk);
            at += chunk.len();
        })?;
        Ok(array)
    }

    pub(crate) fn byte(&mut self) -> Result<u8> {
        self.array().map(|[byte]| byte)
    }

    pub(crate) fn number(&mut self) -> Result<u64> {
        let head = self.byte()?;
        self.number_after(head)
    }

    fn number_after(&mut self, head: u8) -> Result<u64> {
        Ok(match head {
            0..0x40 => head.into(),
            0x40..0x80 => u16::from_be_bytes([head & 0x3f, self.byte()?]).into(),
            0x80 => u32::from_be_bytes(self.array()?).into(),
            0x81 => u64::from_be_bytes(self.array()?),
            _ => return Err(Problem::Invalid("length")),
        })
    }

    pub(crate) fn skip_numbers(&mut self, count: u64) -> Result {
        (0..count).try_for_each(|_| self.number().map(drop))
    }

    /// Returns `length`, and marks the value as too large if the store would refuse that length.
    fn limited(&mut self, length: u64, limit: usize) -> u64 {
        if length > limit as u64 {
            self.size = u64::MAX;
        }
        length
    }

    pub(crate) fn skip_string(&mut self) -> Result {
        self.skip_text(VALUE_BYTES_MAX)
    }

    fn skip_text(&mut self, limit: usize) -> Result {
        let length = match self.byte()? {
            head @ 0xc0..=0xc2 => 1 << (head & 3),
            0xc3 => {
                let (compressed, plain) = (self.number()?, self.number()?);
                self.size = self.limited(plain, limit).saturating_add(self.size);
                compressed
            }
            head => self.number_after(head)?,
        };
        let length = self.limited(length, limit);
        self.skip(length)
    }

    /// Reads a string; `None` if it is too long.
    pub(crate) fn string(&mut self) -> Result<Option<Vec<u8>>> {
        self.capture(&[]);
        self.skip_string()?;
        let text = self.captured().map(|mut bytes| take_text(&mut bytes));
        text.transpose().map_err(|_| Problem::Invalid("string"))
    }

    /// Reads a count, and skips that many elements.
    pub(crate) fn each(&mut self, mut skip: impl FnMut(&mut Self) -> Result) -> Result {
        let count = self.number()?;
        (0..self.limited(count, VALUE_BYTES_MAX)).try_for_each(|_| skip(self))
    }

    pub(crate) fn skip_pair(&mut self) -> Result {
        self.skip_string()?;
        self.skip_string()
    }

    pub(crate) fn skip_value(&mut self, value_kind: u8, version: u16) -> Result {
        match value_kind {
            kind::STRING => self.skip_text(STRING_BYTES_MAX),
            kind::HASH_ZIPMAP
            | kind::LIST_ZIPLIST
            | kind::INTSET
            | kind::ZSET_ZIPLIST
            | kind::HASH_ZIPLIST
            | kind::HASH_LISTPACK
            | kind::ZSET_LISTPACK
            | kind::SET_LISTPACK => self.skip_string(),
            kind::LIST | kind::SET | kind::QUICKLIST_1 => self.each(Self::skip_string),
            kind::HASH => self.each(Self::skip_pair),
            kind::ZSET => self.each(|input| input.skip_string().and_then(|()| input.skip(8))),
            kind::ZSET_TEXT => self.each(|input| {
                input.skip_string()?;
                // Higher lengths stand for NaN and the infinities.
                let length = input.byte()?;
                input.skip(if length < 253 { length.into() } else { 0 })
            }),
            kind::QUICKLIST_2 => {
                self.each(|input| input.number().and_then(|_| input.skip_string()))
            }
            kind::STREAM_1 | kind::STREAM_2 | kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5 => {
                self.skip_stream(value_kind)
            }
            kind::VALKEY_HASH_EXPIRING if version == VALKEY_9 => {
                self.each(|input| input.skip_pair().and_then(|()| input.skip(8)))
            }
            kind::EARLY_HASH_EXPIRING => {
                self.each(|input| input.number().and_then(|_| input.skip_pair()))
            }
            kind::EARLY_HASH_LISTPACK_EXPIRING => self.skip_string(),
            kind::HASH_EXPIRING => {
                self.skip(8)?;
                self.each(|input| input.number().and_then(|_| input.skip_pair()))
            }
            kind::HASH_LISTPACK_EXPIRING => self.skip(8).and_then(|()| self.skip_string()),
            _ => Err(Problem::Invalid("type")),
        }
    }

    fn skip_stream(&mut self, value_kind: u8) -> Result {
        let has_counters = value_kind != kind::STREAM_1;
        self.each(Self::skip_pair)?;
        let entries = self.number()?;
        self.limited(entries, VALUE_BYTES_MAX);
        self.skip_numbers(if has_counters { 7 } else { 2 })?;
        self.each(|group| {
            group.skip_string()?;
            group.skip_numbers(if has_counters { 3 } else { 2 })?;
            group.each(|pending| pending.skip(16 + 8).and_then(|()| pending.skip_numbers(1)))?;
            group.each(|consumer| {
                consumer.skip_string()?;
                consumer.skip(if value_kind >= kind::STREAM_3 { 16 } else { 8 })?;
                consumer.each(|id| id.skip(16))
            })?;
            if value_kind >= kind::STREAM_5 { group.each(|id| id.skip(16)) } else { Ok(()) }
        })?;
        if value_kind < kind::STREAM_4 {
            return Ok(());
        }
        self.skip_numbers(2)?;
        self.each(|producer| {
            let before = producer.size;
            producer.skip_string()?;
            // The store keeps the producer's name with each message, three times.
            let name = (producer.size - before).saturating_mul(3);
            producer.each(|message| {
                message.size = message.size.saturating_add(name);
                message.skip_string().and_then(|()| message.skip_numbers(2))
            })
        })?;
        self.skip_numbers(2)
    }

    /// Skips an array: its size, an optional index for inserts, and elements with an index and a tag.
    pub(crate) fn skip_array(&mut self) -> Result {
        self.size = u64::MAX;
        let (count, has_index) = (self.number()?, self.number()?);
        self.skip_numbers(has_index.min(1))?;
        (0..count).try_for_each(|_| match self.number().and_then(|_| self.number())? {
            0 | 3 => self.skip_string(),
            1 | 2 => self.skip(8),
            _ => Err(Problem::Invalid("array element")),
        })
    }

    /// Skips a module's value. Returns the module's name, unless the value is a JSON document.
    pub(crate) fn skip_module(&mut self) -> Result<Option<String>> {
        let id = self.number()?;
        if id != JSON_ID {
            self.size = u64::MAX;
        }
        self.skip_fields().map(|()| (id != JSON_ID).then(|| module_name(id)))
    }

    /// Reads the first fields of a module's data that belongs to no key, and skips the others.
    pub(crate) fn module_fields(&mut self) -> Result<Vec<Saved>> {
        let (mut fields, start) = (vec![], self.offset);
        while self.offset - start < AUXILIARY_BYTES_MAX {
            fields.push(match self.number()? {
                0 => return Ok(fields),
                1 | 2 => Saved::Number(self.number()?),
                3 => Saved::Double(f32::from_le_bytes(self.array()?).into()),
                4 => Saved::Double(f64::from_le_bytes(self.array()?)),
                5 => {
                    Saved::Text(self.string()?.filter(|it| it.len() < 1 << 16).unwrap_or_default())
                }
                _ => return Err(Problem::Invalid("module field")),
            });
        }
        self.size = u64::MAX;
        self.skip_fields().map(|()| fields)
    }

    /// A tag precedes each field of a module.
    fn skip_fields(&mut self) -> Result {
        loop {
            match self.number()? {
                0 => return Ok(()),
                1 | 2 => self.skip_numbers(1)?,
                3 => self.skip(4)?,
                4 => self.skip(8)?,
                5 => self.skip_string()?,
                _ => return Err(Problem::Invalid("module field")),
            }
        }
    }
}
