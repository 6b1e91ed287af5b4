//! Lengths, strings and listpacks in Redis' RDB format.

use bytes::{Buf, BufMut};

use super::errors;
use crate::{VALUE_BYTES_MAX, canonical_i64};

pub(super) const BAD: &str = "ERR Bad data format";

pub(super) const UNKNOWN_TYPE: &str =
    "ERR Bad data format: nothing of this type can be stored here";

/// Prefix bytes and sizes of the integer encodings, which replace a length.
const INTEGERS: [(u8, usize); 3] = [(0xc0, 1), (0xc1, 2), (0xc2, 4)];

pub(super) const COMPRESSED: u8 = 0xc3;
/// Some servers ([`crate::Server::pads`]) pad a listpack element's trailing length with a zero if it has one of these values.
/// DUMP and RESTORE handle the padding from feature level 2 on (`may_pad`).
pub(super) const PADDED_LENGTHS: [usize; 2] = [(1 << 14) - 1, (1 << 21) - 1];

/// Appends a string.
pub fn put_text(bytes: &mut Vec<u8>, value: &[u8]) {
    let number = canonical_i64(value).and_then(|number| i32::try_from(number).ok());
    match (number, value.len()) {
        (Some(number), _) => {
            let fits = |bits: usize| i64::from(number) >> (bits - 1) == i64::from(number >> 31);
            let (head, len) =
                *INTEGERS.iter().find(|(_, len)| fits(8 * len)).unwrap_or(&INTEGERS[2]);
            bytes.push(head);
            bytes.extend_from_slice(&number.to_le_bytes()[..len]);
        }
        (None, len) => {
            put_length(bytes, len);
            bytes.extend_from_slice(value);
        }
    }
}

/// Appends a length.
pub fn put_length(bytes: &mut Vec<u8>, length: usize) {
    match length {
        ..0x40 => bytes.push(length as u8),
        0x40..0x4000 => bytes.put_u16(0x4000 | length as u16),
        0x4000..=0xffff_ffff => {
            bytes.push(0x80);
            bytes.put_u32(length as u32);
        }
        _ => {
            bytes.push(0x81);
            bytes.put_u64(length as u64);
        }
    }
}

/// Consumes and decodes a string.
pub fn take_text(value: &mut &[u8]) -> Result<Vec<u8>, &'static str> {
    take_text_up_to(value, VALUE_BYTES_MAX)
}

/// Like [`take_text`], with another limit.
pub(crate) fn take_text_up_to(
    value: &mut &[u8],
    bytes_max: usize,
) -> Result<Vec<u8>, &'static str> {
    let length = |bytes: &mut &[u8]| length_up_to(bytes, bytes_max);
    let head = *value.first().ok_or(BAD)?;
    if let Some((_, len)) = INTEGERS.iter().find(|(kind, _)| *kind == head) {
        let number = value.get(1..1 + len).ok_or(BAD)?;
        let sign = if number.last().is_some_and(|byte| byte >> 7 == 1) { 0xff } else { 0 };
        let mut wide = [sign; 4];
        wide[..*len].copy_from_slice(number);
        value.advance(1 + len);
        Ok(i32::from_le_bytes(wide).to_string().into_bytes())
    } else if head == COMPRESSED {
        value.advance(1);
        let (packed, len) = (length(value)?, length(value)?);
        let packed = value.split_off(..packed).ok_or(BAD)?;
        unpack(packed, len).ok_or(BAD)
    } else {
        let len = length(value)?;
        Ok(value.split_off(..len).ok_or(BAD)?.to_vec())
    }
}

/// Reads a length-encoded number.
pub fn take_number(bytes: &mut &[u8]) -> Result<u64, &'static str> {
    let head = bytes.try_get_u8().map_err(|_| BAD)?;
    let length = match head >> 6 {
        0 => Ok(u64::from(head)),
        1 => bytes.try_get_u8().map(|low| u64::from(head & 0x3f) << 8 | u64::from(low)),
        _ if head == 0x80 => bytes.try_get_u32().map(u64::from),
        _ if head == 0x81 => bytes.try_get_u64(),
        _ => return Err(BAD),
    };
    length.map_err(|_| BAD)
}

/// Reads a length. Fails if it exceeds the maximum value size.
pub(super) fn length(bytes: &mut &[u8]) -> Result<usize, &'static str> {
    length_up_to(bytes, VALUE_BYTES_MAX)
}

fn length_up_to(bytes: &mut &[u8], most: usize) -> Result<usize, &'static str> {
    let length = take_number(bytes)?;
    match usize::try_from(length).ok().filter(|length| *length <= most) {
        Some(length) => Ok(length),
        None => Err(errors::STRING_TOO_LONG),
    }
}

/// Decompresses LZF, which consists of literal runs and back references.
fn unpack(mut packed: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut found = vec![];
    while let Ok(control) = packed.try_get_u8() {
        let control = usize::from(control);
        if control < 32 {
            found.extend_from_slice(packed.split_off(..control + 1)?);
        } else {
            let more = if control >> 5 == 7 { usize::from(packed.try_get_u8().ok()?) } else { 0 };
            let back = (control & 31) << 8 | usize::from(packed.try_get_u8().ok()?);
            let from = found.len().checked_sub(back + 1)?;
            // A back reference may overlap its own output.
            for at in from..from + (control >> 5) + more + 2 {
                found.push(found[at]);
            }
        }
        if found.len() > len {
            return None;
        }
    }
    (found.len() == len).then_some(found)
}

/// Decodes a signed little-endian integer of up to eight bytes.
pub(super) fn signed(bytes: &[u8]) -> i64 {
    let sign = if bytes.last().is_some_and(|byte| byte >> 7 == 1) { 0xff } else { 0 };
    let mut wide = [sign; 8];
    wide[..bytes.len()].copy_from_slice(bytes);
    i64::from_le_bytes(wide)
}

/// Decodes the elements of a listpack.
pub(super) fn elements(mut pack: &[u8], may_pad: bool) -> Option<Vec<Vec<u8>>> {
    let whole = pack.len();
    if pack.try_get_u32_le().ok()? as usize != whole {
        return None;
    }
    pack.try_get_u16_le().ok()?;
    let mut elements = vec![];
    while *pack.first()? != 0xff {
        let (element, used) = element(pack)?;
        elements.push(element);
        // Each element is followed by its length, at seven bits per byte.
        let back = (1..5).take_while(|steps| used >> (7 * steps) > 0).count() + 1;
        let is_padded = may_pad && PADDED_LENGTHS.contains(&used) && pack.get(used) == Some(&0);
        pack = pack.get(used + back + usize::from(is_padded)..)?;
    }
    (pack.len() == 1).then_some(elements)
}

/// The first element of a listpack, and how many bytes it takes.
fn element(pack: &[u8]) -> Option<(Vec<u8>, usize)> {
    let text = |from: usize, length: usize| {
        Some((pack.get(from..from.checked_add(length)?)?.to_vec(), from + length))
    };
    let integer = |number: i64, used: usize| Some((number.to_string().into_bytes(), used));
    let head = *pack.first()?;
    match head {
        0..=0x7f => integer(head.into(), 1),
        0x80..=0xbf => text(1, usize::from(head & 0x3f)),
        0xc0..=0xdf => {
            let number = i64::from(head & 0x1f) << 8 | i64::from(*pack.get(1)?);
            integer(if number >= 1 << 12 { number - (1 << 13) } else { number }, 2)
        }
        0xe0..=0xef => text(2, usize::from(head & 0x0f) << 8 | usize::from(*pack.get(1)?)),
        0xf0 => text(5, pack.get(1..)?.try_get_u32_le().ok()? as usize),
        0xf1..=0xf4 => {
            let size = [2, 3, 4, 8][usize::from(head - 0xf1)];
            integer(signed(pack.get(1..1 + size)?), 1 + size)
        }
        _ => None,
    }
}
