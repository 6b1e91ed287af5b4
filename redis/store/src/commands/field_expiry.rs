//! Expiry commands for hash fields.

use bytes::Bytes;

use super::{
    answers::many,
    arguments::{integer, is},
    command::{ReadFn, Run, StoreCommand, WriteFn},
    context::{Answer, Reader, Writer},
    errors,
    expiry::{ExpiryConditions, ExpiryTime, Time},
};
use crate::{Value, canonical_i64, store::Hash};

/// The latest allowed field deadline, in Unix milliseconds.
pub(super) const UNIX_MS_MAX: i64 = (1 << 48) - 2;

/// Reply code: the field does not exist.
const ABSENT: i64 = -2;
/// Reply code: the field has no deadline.
const FOREVER: i64 = -1;
/// Reply code: the deadline is unchanged.
const REFUSED: i64 = 0;
/// Reply code: the deadline was set or removed.
const CHANGED: i64 = 1;
/// Reply code: the field expired immediately and was removed.
const REMOVED: i64 = 2;

pub(super) const COMMANDS: &[StoreCommand] = &[
    expiring("hexpire", |w, args| expire(w, args, Time::new("hexpire", true, 1000))).says(
        "key seconds [NX|XX|GT|LT] FIELDS numfields field...",
        "Expires hash fields after a number of seconds",
    ),
    expiring("hexpireat", |w, args| expire(w, args, Time::new("hexpireat", false, 1000))).says(
        "key unix-time-seconds [NX|XX|GT|LT] FIELDS numfields field...",
        "Expires hash fields at a Unix time in seconds",
    ),
    expiring("hpexpire", |w, args| expire(w, args, Time::new("hpexpire", true, 1))).says(
        "key milliseconds [NX|XX|GT|LT] FIELDS numfields field...",
        "Expires hash fields after a number of milliseconds",
    ),
    expiring("hpexpireat", |w, args| expire(w, args, Time::new("hpexpireat", false, 1))).says(
        "key unix-time-milliseconds [NX|XX|GT|LT] FIELDS numfields field...",
        "Expires hash fields at a Unix time in milliseconds",
    ),
    StoreCommand::new("hpersist", -5, "hash", Run::Write(persist))
        .flags("write fast")
        .since("7.4.0")
        .says("key FIELDS numfields field...", "Cancels the expiry of hash fields"),
    expiry_query("hexpiretime", |r, args| expiry_reply(r, args, |unix, _| seconds(unix)))
        .says("key FIELDS numfields field...", "Returns when hash fields expire, in Unix seconds"),
    expiry_query("hpexpiretime", |r, args| expiry_reply(r, args, |unix, _| unix)).says(
        "key FIELDS numfields field...",
        "Returns when hash fields expire, in Unix milliseconds",
    ),
    expiry_query("httl", |r, args| expiry_reply(r, args, |_, left| seconds(left)))
        .says("key FIELDS numfields field...", "Returns the seconds until hash fields expire"),
    expiry_query("hpttl", |r, args| expiry_reply(r, args, |_, left| left))
        .says("key FIELDS numfields field...", "Returns the milliseconds until hash fields expire"),
];

const fn expiring(name: &'static str, run: WriteFn) -> StoreCommand {
    let command = StoreCommand::new(name, -6, "hash", Run::Write(run));
    command.flags("write fast").since("7.4.0")
}

const fn expiry_query(name: &'static str, run: ReadFn) -> StoreCommand {
    StoreCommand::new(name, -5, "hash", Run::Read(run)).flags("readonly fast").since("7.4.0")
}

/// Converts to seconds, rounding up.
fn seconds(ms: i64) -> i64 {
    ms.saturating_add(999) / 1000
}

/// Parses `FIELDS numfields field...`, starting at index `at`.
pub(super) fn fields(args: &[Bytes], at: usize) -> Result<&[Bytes], Value> {
    let [word, number, fields @ ..] = args.get(at..).unwrap_or_default() else {
        return Err(Value::error(errors::FIELDS_MISSING));
    };
    if !is(word, "FIELDS") {
        return Err(Value::error(errors::FIELDS_MISSING));
    }
    match canonical_i64(number).filter(|number| *number > 0) {
        None => Err(Value::error("ERR Number of fields must be a positive integer")),
        Some(number) if number as usize == fields.len() => Ok(fields),
        Some(_) => {
            Err(Value::error("ERR The `numfields` parameter must match the number of arguments"))
        }
    }
}

/// Parses `numfields` and the `step` arguments of each field. Further arguments may follow.
pub(super) fn counted_fields<'a>(
    args: &'a [Bytes],
    step: usize,
    invalid: &'static str,
) -> Result<&'a [Bytes], Value> {
    let count = integer(args, 0).ok().filter(|count| (1..=i32::MAX.into()).contains(count));
    let count = count.ok_or_else(|| Value::error(invalid))? as usize;
    args.get(1..=count * step).ok_or_else(|| Value::error("ERR wrong number of arguments"))
}

/// Parses the expiry time at index `at`.
pub(super) fn field_deadline(
    writer: &Writer<'_>,
    args: &[Bytes],
    at: usize,
    time: Time,
) -> Result<ExpiryTime, Value> {
    let number = integer(args, at)?;
    if number < 0 {
        return Err(Value::error("ERR invalid expire time, must be >= 0"));
    }
    let until = Some(time.until(writer, number)?).filter(|until| until.unix_ms <= UNIX_MS_MAX);
    until.ok_or_else(|| errors::invalid_expiry(time.command()))
}

fn is_condition(word: &[u8]) -> bool {
    ["NX", "XX", "GT", "LT"].iter().any(|name| is(word, name))
}

/// Parses a condition and the fields in any order.
fn condition_and_fields(mut rest: &[Bytes]) -> Result<(&[Bytes], &[Bytes]), Value> {
    let (mut condition, mut fields, mut has_several): (&[Bytes], &[Bytes], _) = (&[], &[], false);
    while let [word, behind @ ..] = rest {
        rest = behind;
        if is_condition(word) {
            has_several |= condition.iter().any(|other| !other.eq_ignore_ascii_case(word));
            condition = std::slice::from_ref(word);
        } else if !is(word, "FIELDS") {
            return Err(errors::unknown_argument(word));
        } else if !fields.is_empty() {
            return Err(Value::error(errors::FIELDS_TWICE));
        } else if rest.len() < 2 {
            let error = "ERR FIELDS requires at least numfields and one field argument";
            return Err(Value::error(error));
        } else {
            fields = counted_fields(rest, 1, "ERR Parameter `numFields` should be greater than 0")?;
            rest = &rest[1 + fields.len()..];
        }
    }
    match (fields, has_several) {
        ([], _) => Err(Value::error(errors::NO_FIELDS)),
        (_, true) => Err(Value::error("ERR Multiple condition flags specified")),
        _ => Ok((condition, fields)),
    }
}

fn expire(writer: &mut Writer<'_>, args: &[Bytes], time: Time) -> Answer {
    let hash: &Hash = writer.typed(&args[1])?;
    let at = field_deadline(writer, args, 2, time)?;
    let (condition, fields) = match 3 + usize::from(is_condition(&args[3])) {
        _ if writer.is_redis_8() => condition_and_fields(&args[3..])?,
        behind => (&args[3..behind], fields(args, behind)?),
    };
    let only = ExpiryConditions::read(condition)?;

    let unix = writer.unix();
    let deadline = at.deadline(writer);
    let refusal = |hash: &Hash, field: &Bytes| match hash.fields().has(field) {
        false => Some(ABSENT),
        true => {
            let former = hash.deadline(field).map(|deadline| deadline.unix_ms(unix));
            (!only.allows(former, at.unix_ms)).then_some(REFUSED)
        }
    };
    // A no-op must not change the version.
    let refusals: Vec<Option<i64>> = fields.iter().map(|field| refusal(hash, field)).collect();
    if let Some(refusals) = refusals.into_iter().collect::<Option<Vec<i64>>>() {
        return many(writer.store, refusals.into_iter().map(Value::Integer), Value::Array);
    }
    if deadline.is_none() {
        writer.name_changes("hdel", "del");
    }
    let set = |hash: &mut Hash, field: &Bytes| match (refusal(hash, field), deadline) {
        (Some(refusal), _) => refusal,
        (None, None) => {
            hash.remove(field);
            REMOVED
        }
        (None, deadline) => {
            hash.set_deadline(field, deadline);
            CHANGED
        }
    };
    let set_all = |hash: &mut Hash| fields.iter().map(|field| set(hash, field)).collect();
    let answers: Vec<i64> = writer.change(&args[1], set_all)?;
    many(writer.store, answers.into_iter().map(Value::Integer), Value::Array)
}

fn persist(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (hash, fields) = (writer.typed::<Hash>(&args[1])?, fields(args, 2)?);
    let state = |hash: &Hash, field: &Bytes| match hash.deadline(field) {
        Some(_) => CHANGED,
        None if hash.fields().has(field) => FOREVER,
        None => ABSENT,
    };
    let mut answers: Vec<i64> = fields.iter().map(|field| state(hash, field)).collect();
    if answers.contains(&CHANGED) {
        let persist = |hash: &mut Hash, field: &Bytes| {
            let answer = state(hash, field);
            hash.set_deadline(field, None);
            answer
        };
        let persist_all =
            |hash: &mut Hash| fields.iter().map(|field| persist(hash, field)).collect();
        answers = writer.change(&args[1], persist_all)?;
    }
    many(writer.store, answers.into_iter().map(Value::Integer), Value::Array)
}

/// Replies with `of(expiry time, remaining time)` for each field.
fn expiry_reply(reader: &Reader<'_>, args: &[Bytes], of: fn(i64, i64) -> i64) -> Answer {
    let (hash, fields) = (reader.typed::<Hash>(&args[1])?, fields(args, 2)?);
    let answers = fields.iter().map(|field| match hash.deadline(field) {
        Some(deadline) => {
            let left = deadline.left_ms(reader.now);
            of(deadline.unix_ms(reader.unix()), left as i64)
        }
        None if hash.fields().has(field) => FOREVER,
        None => ABSENT,
    });
    many(reader.store, answers.map(Value::Integer), Value::Array)
}
