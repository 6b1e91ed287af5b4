//! DUMP encodings of hashes with field deadlines, from Redis 7.4 and Valkey 9.0. See
//! [`packed`](super::packed).
//!
//! ```text
//! 22    number of fields | field, value and deadline i64 one by one                  (of Valkey)
//! 24    earliest u64 | number of fields | deadline, field and value one by one
//! 25    earliest u64 | a listpack of fields, values and deadlines, in a string
//! ```
//! Deadlines are Unix milliseconds. In type 24 they are relative to `earliest - 1`. A field without
//! a deadline has 0, or -1 in Valkey.

use bytes::{Buf, BufMut};
use quorate_protocol::FeatureLevel;

use super::{
    field_expiry::UNIX_MS_MAX,
    rdb::{BAD, UNKNOWN_TYPE, elements, length, put_length, put_text, take_number, take_text},
};
use crate::{
    canonical_i64,
    store::{Deadline, Hash, Room, Unix},
};

pub(super) const WRITTEN: u8 = 24;
const PACKED: u8 = 25;
pub(super) const READ: [u8; 2] = [WRITTEN, PACKED];
/// The first type number that is specific to Valkey.
pub(super) const OF_VALKEY: u8 = 22;

/// Encodes a hash that has field deadlines.
pub(super) fn put_hash(bytes: &mut Vec<u8>, hash: &Hash, unix: Unix) {
    let earliest = unix.of_log(hash.due().time_ms(unix).unwrap_or_default());
    bytes.put_i64_le(earliest);
    put_length(bytes, hash.fields().len());
    for (field, value) in hash.fields().iter() {
        let since = hash.deadline(field).map_or(0, |deadline| {
            deadline.unix_ms(unix).saturating_sub(earliest).saturating_add(1)
        });
        put_length(bytes, since as usize);
        put_text(bytes, field);
        put_text(bytes, value);
    }
}

/// Appends a hash's type byte and content in Valkey's format. Its deadlines are Unix times.
pub(super) fn put_hash_of_valkey(bytes: &mut Vec<u8>, hash: &Hash) {
    bytes.push(OF_VALKEY);
    put_length(bytes, hash.fields().len());
    for (field, value) in hash.fields().iter() {
        put_text(bytes, field);
        put_text(bytes, value);
        bytes.put_i64_le(hash.deadline(field).map_or(-1, |deadline| deadline.ms() as i64));
    }
}

/// Adds a decoded field and its deadline to `hash`.
fn add(hash: &mut Hash, field: &[u8], value: &[u8], at: Option<i64>, unix: Unix) -> Option<()> {
    let is_new = hash.put(field, value);
    if let Some(at) = at {
        (0..=UNIX_MS_MAX).contains(&at).then_some(())?;
        hash.set_deadline(field, Some(Deadline::in_log(unix.to_log(at).unwrap_or(0))));
    }
    is_new.then_some(())
}

/// Consumes and decodes a hash with Valkey's type number `kind`.
pub(super) fn take_hash_of_valkey(
    kind: u8,
    value: &mut &[u8],
    unix: Unix,
    level: FeatureLevel,
    room: Room,
) -> Result<Hash, &'static str> {
    if kind != OF_VALKEY {
        return Err(UNKNOWN_TYPE);
    }
    let mut hash = Hash::default();
    for _ in 0..length(value)? {
        let (field, text) = (take_text(value)?, take_text(value)?);
        let at = value.try_get_i64_le().map_err(|_| BAD)?;
        // Valkey also takes deadlines beyond the year 10,000, and 0, which is none in Redis' format.
        let at = if level.rules().is_redis_8() && at >= 0 { at.clamp(1, UNIX_MS_MAX) } else { at };
        add(&mut hash, &field, &text, (at != -1).then_some(at), unix).ok_or(BAD)?;
        room.check(hash.bytes())?;
    }
    if hash.fields().len() == 0 { Err(BAD) } else { Ok(hash) }
}

/// Consumes and decodes a hash with type number `kind`.
pub(super) fn take_hash(
    kind: u8,
    value: &mut &[u8],
    unix: Unix,
    may_pad: bool,
    room: Room,
) -> Result<Hash, &'static str> {
    let mut hash = Hash::default();
    let mut take = |field: &[u8], value: &[u8], at: i64| {
        add(&mut hash, field, value, (at != 0).then_some(at), unix).ok_or(BAD)?;
        room.check(hash.bytes())
    };
    let earliest = value.try_get_i64_le().map_err(|_| BAD)?;
    if kind == PACKED {
        let fields = elements(&take_text(value)?, may_pad).ok_or(BAD)?;
        for field in fields.chunks(3) {
            let [field, value, at] = field else { return Err(BAD) };
            take(field, value, canonical_i64(at).ok_or(BAD)?)?;
        }
    } else {
        for _ in 0..length(value)? {
            let at = match i64::try_from(take_number(value)?).map_err(|_| BAD)? {
                0 => 0,
                since => earliest.saturating_add(since - 1),
            };
            take(&take_text(value)?, &take_text(value)?, at)?;
        }
    }
    if hash.fields().len() == 0 { Err(BAD) } else { Ok(hash) }
}
