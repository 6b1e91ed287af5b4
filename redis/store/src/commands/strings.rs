//! Strings: GET, SET and everything that changes a part of a value.

use std::ops::Range;

use bytes::Bytes;

use super::{
    arguments::{integer, is},
    command::{ReadFn, Run, StoreCommand, WriteFn},
    conditions::Comparison,
    context::{Answer, Reader, Writer},
    decimal, errors,
    expiry::{ExpiryTime, Time, live_until},
    key_positions::Keys,
};
use crate::{
    ANSWER_BYTES_MAX, VALUE_BYTES_MAX, Value, canonical_i64,
    store::{Content, Text},
};

pub(super) const COMMANDS: &[StoreCommand] = &[
    write("append", 3, append).uses(&["RW insert"])
        .since("2.0.0")
        .says("key value", "Appends to a value, creating it if absent"),
    write("decr", 2, |w, args| add(w, args, -1)).uses(&["RW access update"])
        .says("key", "Subtracts 1 from an integer"),
    write("decrby", 3, decrby).uses(&["RW access update"])
        .says("key decrement", "Subtracts from an integer"),
    write("delifeq", 3, delifeq).uses(&["RM access delete"])
        .flags("write fast")
        .since("9.0.0")
        .says("key value", "Removes a key if it holds this value"),
    read("get", 2, get).says("key", "Returns the value of a key"),
    write("getdel", 2, getdel).uses(&["RW access delete"])
        .flags("write fast")
        .since("6.2.0")
        .says("key", "Removes a key and returns its value"),
    write("getex", -2, getex).uses(&["RW access update"]).flags("write fast").since("6.2.0").says(
        "key [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST]",
        "Returns a key's value and changes its expiry",
    ),
    read("getrange", 4, getrange)
        .flags("readonly")
        .since("2.4.0")
        .says("key start end", "Returns a part of a value"),
    write("getset", 3, getset).uses(&["RW access update"])
        .says("key value", "Stores a value and returns the previous one"),
    write("incr", 2, |w, args| add(w, args, 1)).uses(&["RW access update"])
        .says("key", "Adds 1 to an integer"),
    write("incrby", 3, |w, args| add(w, args, integer(args, 2)?)).uses(&["RW access update"])
        .says("key increment", "Adds to an integer"),
    write("incrbyfloat", 3, incrbyfloat).uses(&["RW access update"])
        .since("2.6.0")
        .says("key increment", "Adds to a decimal number"),
    read("lcs", -3, super::lcs::lcs).keys(1, 2, 1).flags("readonly").since("7.0.0").says(
        "key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN]",
        "Finds the longest common subsequence of two values",
    ),
    read("mget", -2, mget)
        .keys(1, -1, 1).by_key()
        .says("key...", "Returns the values of several keys"),
    write("mset", -3, |w, args| put_many(w, args, "mset").map(|()| Value::OK)).uses(&["OW update"])
        .keys(1, -1, 2).by_key()
        .flags("write denyoom")
        .since("1.0.1")
        .says("key value [key value...]", "Stores several values"),
    write("msetex", -4, msetex).uses(&["OW update"])
        .keys(2, Keys::COUNTED, 2)
        .flags("write denyoom movablekeys")
        .since("8.4.0")
        .level(5)
        .says(
            "numkeys key value [key value...] [NX|XX] \
             [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL]",
            "Stores several values with one expiry, optionally if all keys are absent or present",
        ),
    write("msetnx", -3, msetnx).uses(&["OW insert"])
        .keys(1, -1, 2)
        .flags("write denyoom")
        .since("1.0.1")
        .says("key value [key value...]", "Stores several values if all keys are absent"),
    write("psetex", 4, |w, args| put_for(w, args, Time::new("psetex", true, 1))).uses(&["OW update"])
        .flags("write denyoom")
        .since("2.6.0")
        .says("key milliseconds value", "Stores a value with a time to live in milliseconds"),
    write("set", -3, set).varies(set_use).flags("write denyoom").says(
        "key value [NX|XX|IFEQ value|IFNE value|IFDEQ digest|IFDNE digest] [GET] \
         [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL]",
        "Stores a value",
    ),
    write("setex", 4, |w, args| put_for(w, args, Time::new("setex", true, 1000))).uses(&["OW update"])
        .flags("write denyoom")
        .since("2.0.0")
        .says("key seconds value", "Stores a value with a time to live in seconds"),
    write("setnx", 3, setnx).uses(&["OW insert"])
        .says("key value", "Stores a value when the key is absent"),
    write("setrange", 4, setrange)
        .flags("write denyoom")
        .since("2.2.0")
        .says("key offset value", "Overwrites part of a value"),
    read("strlen", 2, strlen).uses(&["RO"])
        .since("2.2.0")
        .says("key", "Returns the length of a value"),
    read("substr", 4, getrange)
        .flags("readonly")
        .says("key start end", "Returns a part of a value (an older name of GETRANGE)"),
];

const fn write(name: &'static str, arity: i32, run: WriteFn) -> StoreCommand {
    StoreCommand::new(name, arity, "string", Run::Write(run)).flags("write denyoom fast")
}

const fn read(name: &'static str, arity: i32, run: ReadFn) -> StoreCommand {
    StoreCommand::new(name, arity, "string", Run::Read(run)).flags("readonly fast")
}

/// Fails if a part of a string is too long for a reply.
pub(super) fn check_reply(len: usize) -> Result<(), Value> {
    match len > ANSWER_BYTES_MAX {
        true => Err(Value::error(format!(
            "ERR the reply would exceed {ANSWER_BYTES_MAX} bytes: read the string in parts, with GETRANGE"
        ))),
        false => Ok(()),
    }
}

pub(super) fn value_or_null(text: Option<Text>) -> Answer {
    let Some(text) = text else { return Ok(Value::Null) };
    check_reply(text.len())?;
    Ok(Value::Bulk(text.into_bytes()))
}

fn get(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    value_or_null(reader.string(&args[1])?)
}

fn mget(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let mut bytes = 0;
    let mut value = |key: &Bytes| {
        let text = reader.string(key).ok().flatten();
        bytes += 8 + text.as_ref().map_or(0, Text::len);
        (bytes <= ANSWER_BYTES_MAX).then(|| value_or_null(text).ok())?
    };
    let values: Option<Vec<Value>> = args[1..].iter().map(&mut value).collect();
    values.map(Value::Array).ok_or_else(|| {
        Value::error(format!(
            "ERR the values exceed {ANSWER_BYTES_MAX} bytes together: ask for fewer keys"
        ))
    })
}

fn strlen(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    Ok(Value::count(reader.string(&args[1])?.map_or(0, |text| text.len() as u64)))
}

fn getrange(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let (start, end) = (integer(args, 2)?, integer(args, 3)?);
    let Some(text) = reader.string(&args[1])? else { return Ok(Value::bulk("")) };
    let range = range(text.len(), start, end);
    check_reply(range.len())?;
    // A slice would keep the whole value in memory for as long as the reply is kept.
    Ok(Value::Bulk(if range.len() < text.len() {
        text.copy(range).into()
    } else {
        text.into_bytes()
    }))
}

/// The part of a value that GETRANGE requests.
pub fn part_of(value: impl FnOnce() -> Result<Option<Bytes>, Value>, args: &[Bytes]) -> Answer {
    let (start, end) = (integer(args, 2)?, integer(args, 3)?);
    let value = value()?.unwrap_or_default();
    Ok(Value::Bulk(Bytes::copy_from_slice(&value[range(value.len(), start, end)])))
}

/// Returns the bytes from `start` through `end`. Negative indexes count from the end, and
/// out-of-range indexes are clamped.
pub(super) fn range(len: usize, start: i64, end: i64) -> Range<usize> {
    let place = |at: i64| if at < 0 { at.saturating_add(len as i64).max(0) } else { at };
    let (first, last) = (place(start), place(end).min(len as i64 - 1));
    match start < 0 && end < 0 && start > end || first > last {
        true => 0..0,
        false => first as usize..last as usize + 1,
    }
}

fn append(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let stored = writer.string(&args[1])?;
    let start = stored.as_ref().map_or(0, Text::len);
    let len = start + args[2].len();
    writer.edit_string((&args[1], stored), len, |string| string.write(start, &args[2]))?;
    Ok(Value::count(len as u64))
}

fn add(writer: &mut Writer<'_>, args: &[Bytes], delta: i64) -> Answer {
    let (number, deadline) = match writer.string(&args[1])? {
        None => (0, None),
        Some(entry) => {
            let number = entry.short().and_then(canonical_i64);
            (number.ok_or_else(|| Value::error(errors::NOT_AN_INTEGER))?, entry.deadline())
        }
    };
    let sum = number.checked_add(delta);
    let sum = sum.ok_or_else(|| Value::error(errors::OVERFLOW))?;
    writer.put(&args[1], itoa::Buffer::new().format(sum).as_bytes(), deadline)?;
    Ok(Value::Integer(sum))
}

fn decrby(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let delta = integer(args, 2)?.checked_neg();
    add(writer, args, delta.ok_or_else(|| Value::error("ERR decrement would overflow"))?)
}

fn incrbyfloat(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let stored = writer.string(&args[1])?;
    let number = stored.as_ref().map_or(&b"0"[..], |text| text.short().unwrap_or_default());
    let sum = decimal::add(number, &args[2])?;
    writer.put(&args[1], sum.as_bytes(), stored.as_ref().and_then(Text::deadline))?;
    Ok(Value::bulk(sum))
}

fn delifeq(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let holds = writer.string(&args[1])?.is_some_and(|entry| entry.is(&args[2]));
    Ok(Value::Integer((holds && writer.remove(&args[1]).is_some()).into()))
}

fn getdel(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let former = value_or_null(writer.string(&args[1])?)?;
    writer.remove(&args[1]);
    Ok(former)
}

fn getset(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let former = value_or_null(writer.string(&args[1])?)?;
    writer.put(&args[1], &args[2], None)?;
    Ok(former)
}

fn setnx(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    if writer.entry(&args[1]).is_some() {
        return Ok(Value::Integer(0));
    }
    writer.put(&args[1], &args[2], None)?;
    Ok(Value::Integer(1))
}

fn setrange(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let start = usize::try_from(integer(args, 2)?);
    let start = start.map_err(|_| Value::error("ERR offset is out of range"))?;
    let (stored, part) = (writer.string_to_change(&args[1])?, &args[3]);
    let len = stored.as_ref().map_or(0, Text::len);
    if part.is_empty() {
        return Ok(Value::count(len as u64));
    }
    let end = start.saturating_add(part.len());
    writer.edit_string((&args[1], stored), end, |string| string.write(start, part))?;
    Ok(Value::count(end.max(len) as u64))
}

fn put_many(writer: &mut Writer<'_>, args: &[Bytes], command: &str) -> Result<(), Value> {
    if args.len().is_multiple_of(2) {
        return Err(errors::wrong_arity(command));
    }
    if args[1..].chunks(2).any(|pair| pair[1].len() > VALUE_BYTES_MAX) {
        return Err(Value::error(errors::STRING_TOO_LONG));
    }
    args[1..].chunks(2).try_for_each(|pair| writer.put(&pair[0], &pair[1], None).map(drop))
}

fn msetnx(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let is_whole = !args.len().is_multiple_of(2);
    if is_whole && args[1..].iter().step_by(2).any(|key| writer.entry(key).is_some()) {
        return Ok(Value::Integer(0));
    }
    put_many(writer, args, "msetnx").map(|()| Value::Integer(1))
}

fn put_for(writer: &mut Writer<'_>, args: &[Bytes], time: Time) -> Answer {
    let at = time.until_of(writer, &args[2])?;
    let stored = live_until(writer, &args[1], Content::String(&args[3]), at)?;
    writer.note_deadline(&args[1]);
    Ok(stored)
}

/// The expiry option of a command.
#[derive(Clone, Copy, Default)]
enum ExpiryOption {
    /// No option: the command's default applies.
    #[default]
    Unspecified,
    /// KEEPTTL, PERSIST.
    Keyword,
    /// A new deadline: the index of its argument, and its meaning.
    ExpiryTime(usize, Time),
}

impl ExpiryOption {
    /// Parses the option at `at`, and also returns the index of the next argument. `keyword` is the
    /// option that takes no time.
    fn read(
        self,
        args: &[Bytes],
        at: usize,
        (command, keyword): (&'static str, &str),
    ) -> Result<(ExpiryOption, usize), Value> {
        match (self, Time::of_option(&args[at], command)) {
            (ExpiryOption::Unspecified | ExpiryOption::Keyword, None) if is(&args[at], keyword) => {
                Ok((ExpiryOption::Keyword, at + 1))
            }
            (ExpiryOption::Keyword, _) | (_, None) => Err(Value::error(errors::SYNTAX)),
            (ExpiryOption::ExpiryTime(_, former), Some(time)) if time != former => {
                Err(Value::error(errors::SYNTAX))
            }
            (_, Some(_)) if at + 1 == args.len() => Err(Value::error(errors::SYNTAX)),
            (_, Some(time)) => Ok((ExpiryOption::ExpiryTime(at + 1, time), at + 2)),
        }
    }

    /// Returns the requested expiry time, if any.
    fn until(self, writer: &Writer<'_>, args: &[Bytes]) -> Result<Option<ExpiryTime>, Value> {
        let ExpiryOption::ExpiryTime(at, time) = self else { return Ok(None) };
        time.until_of(writer, &args[at]).map(Some)
    }
}

/// The options of SET and MSETEX.
#[derive(Default)]
struct SetOptions<'a> {
    /// NX or XX.
    must_exist: Option<bool>,
    comparison: Option<Comparison>,
    /// What the value is compared with.
    operand: &'a [u8],
    wants_old: bool,
    keeps_deadline: bool,
    until: Option<ExpiryTime>,
}

impl<'a> SetOptions<'a> {
    /// Parses the arguments from index `at`.
    fn read(
        writer: &Writer<'_>,
        args: &'a [Bytes],
        mut at: usize,
        command: &'static str,
    ) -> Result<SetOptions<'a>, Value> {
        let (mut found, mut expiry_option) = (SetOptions::default(), ExpiryOption::Unspecified);
        let is_set = command == "set";
        while let Some(word) = args.get(at) {
            let must_exist = (is(word, "XX") || is(word, "NX")).then(|| is(word, "XX"));
            let may_compare = is_set && at + 1 < args.len() && writer.is_redis_8();
            let comparison = Comparison::named(word).filter(|_| may_compare);
            // Redis takes NX or XX after a comparison, but not before.
            if must_exist.is_some() && found.must_exist.is_none_or(|it| Some(it) == must_exist) {
                (found.must_exist, at) = (must_exist, at + 1);
            } else if comparison.is_some()
                && found.must_exist.is_none()
                && found.comparison.is_none_or(|it| Some(it) == comparison)
            {
                (found.comparison, found.operand, at) = (comparison, &args[at + 1], at + 2);
            } else if is_set && is(word, "GET") {
                (found.wants_old, at) = (true, at + 1);
            } else {
                (expiry_option, at) = expiry_option.read(args, at, (command, "KEEPTTL"))?;
            }
        }
        let keeps_deadline = matches!(expiry_option, ExpiryOption::Keyword);
        Ok(SetOptions { keeps_deadline, until: expiry_option.until(writer, args)?, ..found })
    }

    fn allow(&self, writer: &Writer<'_>, key: &[u8]) -> Result<bool, Value> {
        if self.must_exist.is_some_and(|must| must != writer.entry(key).is_some()) {
            return Ok(false);
        }
        let Some(comparison) = self.comparison else { return Ok(true) };
        comparison.holds(writer.string(key)?.as_ref(), self.operand)
    }

    fn put(&self, writer: &mut Writer<'_>, key: &[u8], value: &[u8]) -> Answer {
        let Some(at) = self.until else {
            let kept = self.keeps_deadline.then(|| writer.entry(key)?.deadline());
            return writer.put(key, value, kept.flatten());
        };
        let stored = live_until(writer, key, Content::String(value), at)?;
        writer.note_deadline(key);
        Ok(stored)
    }
}

fn set(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    if let [_, key, value] = args {
        return writer.put(key, value, None);
    }
    let (key, options) = (&args[1], SetOptions::read(writer, args, 3, "set")?);
    let old = options.wants_old.then(|| writer.string(key).and_then(value_or_null)).transpose()?;
    let reply = match options.allow(writer, key)? {
        true => options.put(writer, key, &args[2])?,
        false => Value::Null,
    };
    Ok(old.unwrap_or(reply))
}

fn msetex(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let count = integer(args, 1).ok().filter(|count| (1..=i32::MAX.into()).contains(count));
    let end = 2 + 2 * count.ok_or_else(|| Value::error("ERR invalid numkeys value"))? as usize;
    let pairs =
        args.get(2..end).ok_or_else(|| Value::error("ERR wrong number of key-value pairs"))?;
    let options = SetOptions::read(writer, args, end, "msetex")?;
    for pair in pairs.chunks(2) {
        writer.check_key(&pair[0])?;
        if pair[1].len() > VALUE_BYTES_MAX {
            return Err(Value::error(errors::STRING_TOO_LONG));
        }
        if !options.allow(writer, &pair[0])? {
            return Ok(Value::Integer(0));
        }
    }
    for pair in pairs.chunks(2) {
        let Some(at) = options.until else {
            options.put(writer, &pair[0], &pair[1])?;
            continue;
        };
        // Unlike SET, it reports the deadline before the value.
        writer.name_changes("expire", "del");
        live_until(writer, &pair[0], Content::String(&pair[1]), at)?;
        if writer.notes_changes() && writer.entry(&pair[0]).is_some() {
            writer.note(&pair[0], "set");
        }
    }
    Ok(Value::Integer(1))
}

/// Whether a command that overwrites its keys may first look at their values or deadlines.
pub(super) fn looks_before_writing(name: &str, args: &[Bytes]) -> bool {
    match name {
        "set" => args.iter().skip(3).any(|word| Comparison::named(word).is_some()),
        "msetex" => args.iter().skip(4).any(|word| is(word, "KEEPTTL")),
        _ => false,
    }
}

fn getex(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (mut expiry_option, mut at) = (ExpiryOption::Unspecified, 2);
    while at < args.len() {
        (expiry_option, at) = expiry_option.read(args, at, ("getex", "PERSIST"))?;
    }
    let Some(text) = writer.string(&args[1])? else { return Ok(Value::Null) };
    check_reply(text.len())?;
    if let Some(at) = expiry_option.until(writer, args)? {
        live_until(writer, &args[1], text.entry().content(), at)?;
    } else if matches!(expiry_option, ExpiryOption::Keyword) && text.deadline().is_some() {
        writer.name_changes("persist", "del");
        writer.keep(&args[1], text.entry().content(), None)?;
    }
    Ok(Value::Bulk(text.into_bytes()))
}

/// The GET option returns the old value, so it needs read access.
fn set_use(args: &[Bytes]) -> &'static str {
    match args.iter().skip(3).any(|arg| is(arg, "GET")) {
        true => "RW access update",
        false => "OW update",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn string_ranges_are_clamped_as_in_redis() {
        let value = Bytes::from_static(b"xyzabc");
        for (start, end, expected) in [
            (0, -1, "xyzabc"),
            (1, 3, "yza"),
            (-3, -1, "abc"),
            (-100, 100, "xyzabc"),
            (5, 1, ""),
            (-1, -5, ""),
            (6, 10, ""),
            (0, -7, "x"),
            (-1, -1, "c"),
            (-9, -7, "x"),
            (0, i64::MAX, "xyzabc"),
            (i64::MIN, i64::MAX, "xyzabc"),
            (i64::MAX, i64::MIN, ""),
        ] {
            assert_eq!(value.slice(range(value.len(), start, end)), expected, "{start} {end}");
            assert_eq!(range(0, start, end), 0..0, "{start} {end}");
        }
    }
}
