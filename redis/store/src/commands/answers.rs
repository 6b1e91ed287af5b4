//! Helpers that build replies for several commands.

use bytes::Bytes;

use super::{
    arguments::{integer, is, unsigned},
    context::Answer,
    errors, glob,
};
use crate::{ANSWER_BYTES_MAX, Store, Value, number::mix, store::ELEMENTS_MIN};

/// How the error begins for a reply with too many elements. A short one takes many times its size in memory.
const TOO_MANY_ELEMENTS: &str = "ERR the reply exceeds ";
/// An element takes about this much memory, however short it is.
pub(crate) const ELEMENT_BYTES: usize = 64;
/// The reply that exceeds `Store::reply_room`. It reaches no client.
pub(crate) const NO_ROOM: Value = Value::Error(Bytes::from_static(b"ERR the reply has no room"));

pub(super) fn bulk(bytes: &[u8]) -> Value {
    Value::Bulk(Bytes::copy_from_slice(bytes))
}

/// The size of a reply that is being built.
pub(super) struct ReplySize {
    bytes: usize,
    elements: usize,
    /// Without a limit, the elements are not counted.
    elements_max: Option<usize>,
    room: usize,
}

impl ReplySize {
    pub(super) fn new(store: &Store) -> ReplySize {
        let elements_max = store.reply_elements_max().or(store.reply_room.map(|_| ELEMENTS_MIN));
        let room = store.reply_room.unwrap_or(usize::MAX);
        ReplySize { bytes: 0, elements: 0, elements_max, room }
    }

    /// Counts a value. Fails if the reply no longer fits one message, or has too many elements.
    #[inline]
    pub(super) fn add(&mut self, value: &Value) -> Result<(), Value> {
        self.bytes += value.weight();
        if self.bytes > ANSWER_BYTES_MAX {
            return Err(too_many_bytes());
        }
        let Some(most) = self.elements_max else { return Ok(()) };
        self.elements += value.elements();
        if self.bytes.max(self.elements * ELEMENT_BYTES) > self.room {
            return Err(NO_ROOM);
        }
        if self.elements > most { Err(too_many_elements(most)) } else { Ok(()) }
    }
}

pub(super) fn too_many_bytes() -> Value {
    Value::error(format!("ERR the values exceed {ANSWER_BYTES_MAX} bytes together: ask for fewer"))
}

fn too_many_elements(most: usize) -> Value {
    Value::error(format!("{TOO_MANY_ELEMENTS}{most} elements: ask for fewer"))
}

/// Whether a reply is a refusal by a limit that other groups need not share.
pub(crate) fn is_refusal_for_memory(reply: &Value) -> bool {
    matches!(reply, Value::Error(text) if text.starts_with(TOO_MANY_ELEMENTS.as_bytes()))
        || *reply == Value::BEYOND_CAPACITY
}

/// Collects values with a constructor such as [`Value::Array`], within the limits of [`ReplySize`].
pub(super) fn many(
    store: &Store,
    values: impl Iterator<Item = Value>,
    together: fn(Vec<Value>) -> Value,
) -> Answer {
    let mut size = ReplySize::new(store);
    let mut found = Vec::with_capacity(values.size_hint().0.min(1024));
    for value in values {
        size.add(&value)?;
        found.push(value);
    }
    Ok(together(found))
}

/// The error of a command that would exceed `Store::loaded_bytes_max`.
pub(super) fn too_large_to_load() -> Value {
    Value::error(format!(
        "ERR the command would load more than {ANSWER_BYTES_MAX} bytes from disk at once: read the key in ranges, or scan it"
    ))
}

/// Like `many`, for pairs.
pub(super) fn pairs(
    store: &Store,
    values: impl Iterator<Item = (Value, Value)>,
    together: fn(Vec<(Value, Value)>) -> Value,
) -> Answer {
    let mut size = ReplySize::new(store);
    let mut found = Vec::with_capacity(values.size_hint().0.min(1024));
    for (one, two) in values {
        size.add(&one)?;
        size.add(&two)?;
        found.push((one, two));
    }
    Ok(together(found))
}

/// Resolves an index. A negative index counts from the end.
pub(super) fn place(at: i64, len: usize) -> Option<usize> {
    let at = if at < 0 { at.checked_add(len as i64)? } else { at };
    usize::try_from(at).ok().filter(|at| *at < len)
}

/// Resolves the inclusive range from `start` to `end`. Negative indexes count from the end.
pub(super) fn places(start: i64, end: i64, len: usize) -> std::ops::Range<usize> {
    let place = |at: i64| if at < 0 { at.saturating_add(len as i64).max(-1) } else { at };
    let from = place(start).max(0).min(len as i64) as usize;
    let to = place(end).saturating_add(1).clamp(0, len as i64) as usize;
    from..to.max(from)
}

/// The arguments of SSCAN, HSCAN and ZSCAN.
pub(super) struct Scan<'a> {
    pub(super) cursor: u64,
    pub(super) count: usize,
    pattern: Option<&'a Bytes>,
    /// NOVALUES or NOSCORES.
    pub(super) only_names: bool,
}

/// The options that leave out values or scores, each with its command.
const ONLY_NAMES: [(&str, &str); 2] = [("NOVALUES", "HSCAN"), ("NOSCORES", "ZSCAN")];

impl<'a> Scan<'a> {
    /// Parses a command's arguments. Returns `None` and ignores the options if the
    /// key is absent.
    pub(super) fn read<C>(
        args: &'a [Bytes],
        is_redis_8: bool,
        found: impl FnOnce() -> Result<Option<C>, Value>,
    ) -> Result<Option<(Scan<'a>, C)>, Value> {
        let cursor = std::str::from_utf8(&args[2]).ok().and_then(|text| text.parse().ok());
        let cursor = cursor.ok_or_else(|| Value::error("ERR invalid cursor"))?;
        let Some(found) = found()? else { return Ok(None) };
        let (mut scan, mut at) = (Scan { cursor, count: 10, pattern: None, only_names: false }, 3);
        while at < args.len() {
            let only_names = ONLY_NAMES.iter().find(|(word, _)| is_redis_8 && is(&args[at], word));
            if let Some((word, command)) = only_names {
                if !is(&args[0], command) {
                    let error = format!("ERR {word} option can only be used in {command}");
                    return Err(Value::error(error));
                }
                (scan.only_names, at) = (true, at + 1);
                continue;
            }
            if is(&args[at], "COUNT") && at + 1 < args.len() {
                let count = usize::try_from(integer(args, at + 1)?).ok().filter(|count| *count > 0);
                scan.count = count.ok_or_else(|| Value::error(errors::SYNTAX))?;
            } else if is(&args[at], "MATCH") && at + 1 < args.len() {
                scan.pattern = Some(&args[at + 1]);
            } else {
                return Err(Value::error(errors::SYNTAX));
            }
            at += 2;
        }
        Ok(Some((scan, found)))
    }

    pub(super) fn fits(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob::fits(pattern, name, false))
    }

    /// A name and its value, as far as the client wants them.
    pub(super) fn pair(&self, name: &[u8], value: impl FnOnce() -> Value) -> [Option<Value>; 2] {
        let fits = self.fits(name);
        [fits.then(|| bulk(name)), (fits && !self.only_names).then(value)]
    }

    /// Builds the reply from the next cursor and the matches.
    pub(super) fn answer(store: &Store, next: u64, found: impl Iterator<Item = Value>) -> Answer {
        let found = many(store, found, Value::Array)?;
        Ok(Value::Array(vec![Value::bulk(next.to_string()), found]))
    }
}

/// Picks random indexes below `len`. They are distinct if `count` is positive, and may repeat if it
/// is negative.
pub(super) fn chosen(count: i64, len: usize, mut chance: u64) -> Vec<usize> {
    let mut draw = |below: usize| {
        chance = mix(chance.wrapping_add(1));
        (chance % below as u64) as usize
    };
    match usize::try_from(count) {
        Err(_) => {
            // A larger count does not fit a reply and is rejected anyway.
            let count = count.unsigned_abs().min(ANSWER_BYTES_MAX as u64 / 8 + 1);
            (0..count).take_while(|_| len > 0).map(|_| draw(len)).collect()
        }
        Ok(count) if count >= len => (0..len).collect(),
        Ok(count) => {
            // Floyd's sampling algorithm: one draw per result.
            let mut found = std::collections::BTreeSet::new();
            for last in len - count..len {
                let place = draw(last + 1);
                if !found.insert(place) {
                    found.insert(last);
                }
            }
            found.into_iter().collect()
        }
    }
}

/// Parses a non-negative count.
pub(super) fn how_many(args: &[Bytes], at: usize) -> Result<usize, Value> {
    unsigned(args, at).ok_or_else(|| Value::error("ERR value is out of range, must be positive"))
}

/// Parses `numkeys key...`. Returns the keys and the index of the next argument.
pub(super) fn counted<'a>(
    args: &'a [Bytes],
    at: usize,
    none: &str,
) -> Result<(&'a [Bytes], usize), Value> {
    let count = unsigned(args, at).filter(|count| *count > 0);
    let count = count.ok_or_else(|| Value::error(none.to_string()))?;
    let keys = args.get(at + 1..(at + 1).saturating_add(count));
    keys.map(|keys| (keys, at + 1 + count)).ok_or_else(|| Value::error(errors::SYNTAX))
}

pub(super) fn with_score((member, score): (&[u8], f64)) -> (Value, Value) {
    (bulk(member), Value::Double(score))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn negative_indexes_count_from_the_end() {
        for (start, end, range) in [
            (0, -1, 0..5),
            (1, 2, 1..3),
            (-2, 100, 3..5),
            (-100, 0, 0..1),
            (3, 1, 3..3),
            (0, -6, 0..0),
            (9, 10, 5..5),
            (i64::MIN, i64::MAX, 0..5),
        ] {
            assert_eq!(places(start, end, 5), range, "{start} {end}");
        }
        assert_eq!(
            [0, 4, 5, -1, -5, -6, i64::MIN].map(|at| place(at, 5)),
            [Some(0), Some(4), None, Some(4), Some(0), None, None]
        );
    }

    #[test]
    fn random_sample_is_distinct_unless_the_count_is_negative() {
        for chance in 0..200 {
            for count in 0..12_usize {
                let found = chosen(count as i64, 8, chance);
                assert!(found.is_sorted_by(|one, two| one < two) && found.len() == count.min(8));
                assert!(found.iter().all(|place| *place < 8));
                let found = chosen(-(count as i64), 8, chance);
                assert!(found.len() == count && found.iter().all(|place| *place < 8));
            }
        }
        let mut seen = [0; 8];
        (0..4000).for_each(|chance| chosen(2, 8, chance).into_iter().for_each(|at| seen[at] += 1));
        assert!(seen.iter().all(|times| (850..1150).contains(times)), "{seen:?}");
        assert!(chosen(-3, 0, 1).is_empty() && chosen(3, 0, 1).is_empty());
    }
}
