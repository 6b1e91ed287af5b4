//! Rewrites the encodings that Redis used before 7.0 as plain lists, hashes and sorted sets, and those of the release
//! candidates of 7.4 as its final ones.
//!
//! ```text
//! ziplist  bytes u32 | tail u32 | count u16 | (previous length | encoding | data).. | 0xff
//! zipmap   count u8 | (length | field | length | padding u8 | value | padding).. | 0xff
//! ```

use std::borrow::Cow;

use bytes::{Buf, BufMut};
use quorate_redis::commands::rdb::{put_length, put_text, take_number, take_text};

use crate::format::{VALKEY_9, kind};

const END: u8 = 0xff;

/// Takes a type byte and its value. Returns them in an encoding that the store reads.
pub(crate) fn modernize(bytes: &[u8], version: u16) -> Option<Cow<'_, [u8]>> {
    let (&old_kind, mut rest) = bytes.split_first()?;
    let new_kind = match old_kind {
        kind::LIST_ZIPLIST | kind::QUICKLIST_1 => kind::LIST,
        kind::HASH_ZIPLIST | kind::HASH_ZIPMAP => kind::HASH,
        kind::ZSET_ZIPLIST | kind::ZSET_TEXT => kind::ZSET,
        // Deadlines that count from the earliest one are Unix times if that is 1.
        kind::EARLY_HASH_EXPIRING | kind::EARLY_HASH_LISTPACK_EXPIRING if version != VALKEY_9 => {
            let new_kind = old_kind + (kind::HASH_EXPIRING - kind::EARLY_HASH_EXPIRING);
            return Some([&[new_kind], &1_u64.to_le_bytes()[..], rest].concat().into());
        }
        _ => return Some(Cow::Borrowed(bytes)),
    };
    let mut plain = Plain { kind: new_kind, elements: 0, body: vec![] };
    let has_count = matches!(old_kind, kind::QUICKLIST_1 | kind::ZSET_TEXT);
    let count = if has_count { take_number(&mut rest).ok()? } else { 1 };
    for _ in 0..count {
        let text = take_text(&mut rest).ok()?;
        match old_kind {
            kind::HASH_ZIPMAP => read_zipmap(&text, &mut plain)?,
            kind::ZSET_TEXT => {
                plain.push(&text)?;
                plain.push(match rest.try_get_u8().ok()? {
                    253 => b"nan",
                    254 => b"inf",
                    255 => b"-inf",
                    length => rest.split_off(..usize::from(length))?,
                })?;
            }
            _ => read_ziplist(&text, &mut plain)?,
        }
    }
    let mut value = vec![new_kind];
    put_length(
        &mut value,
        if new_kind == kind::LIST { plain.elements } else { plain.elements.div_ceil(2) },
    );
    value.append(&mut plain.body);
    Some(Cow::Owned(value))
}

struct Plain {
    kind: u8,
    elements: usize,
    body: Vec<u8>,
}

impl Plain {
    fn push(&mut self, element: &[u8]) -> Option<()> {
        if self.kind == kind::ZSET && self.elements % 2 == 1 {
            self.body.put_f64_le(str::from_utf8(element).ok()?.parse().ok()?);
        } else {
            put_text(&mut self.body, element);
        }
        self.elements += 1;
        Some(())
    }
}

/// Reads one byte, or the four that follow the byte 254.
fn short_length(bytes: &mut &[u8]) -> Option<usize> {
    match bytes.try_get_u8().ok()? {
        END => None,
        254 => bytes.try_get_u32_le().ok().map(|length| length as usize),
        length => Some(length.into()),
    }
}

fn read_zipmap(map: &[u8], plain: &mut Plain) -> Option<()> {
    let mut rest = map.get(1..)?;
    while rest != [END] {
        let length = short_length(&mut rest)?;
        plain.push(rest.split_off(..length)?)?;
        let (length, padding) = (short_length(&mut rest)?, rest.try_get_u8().ok()?);
        plain.push(rest.split_off(..length)?)?;
        rest = rest.get(usize::from(padding)..)?;
    }
    Some(())
}

fn read_ziplist(list: &[u8], plain: &mut Plain) -> Option<()> {
    let mut rest =
        list.get(10..).filter(|_| list.starts_with(&(list.len() as u32).to_le_bytes()))?;
    while rest != [END] {
        short_length(&mut rest)?;
        let length = match rest.try_get_u8().ok()? {
            head @ 0..0x40 => usize::from(head),
            head @ 0x40..0x80 => u16::from_be_bytes([head & 0x3f, rest.try_get_u8().ok()?]).into(),
            0x80..0xc0 => rest.try_get_u32().ok()? as usize,
            head => {
                plain.push(ziplist_integer(head, &mut rest)?.to_string().as_bytes())?;
                continue;
            }
        };
        plain.push(rest.split_off(..length)?)?;
    }
    Some(())
}

fn ziplist_integer(head: u8, bytes: &mut &[u8]) -> Option<i64> {
    let size = match head {
        0xf1..=0xfd => return Some((head - 0xf1).into()),
        0xfe => 1,
        0xc0 => 2,
        0xf0 => 3,
        0xd0 => 4,
        0xe0 => 8,
        _ => return None,
    };
    Some(bytes.split_off(..size)?.get_int_le(size))
}
