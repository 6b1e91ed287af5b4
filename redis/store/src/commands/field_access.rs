//! Commands that read or set hash fields, and remove them or change their expiry in the same step.

use bytes::Bytes;

use super::{
    answers::{bulk, many},
    arguments::is,
    command::{Run, StoreCommand, WriteFn},
    context::{Answer, Writer},
    errors,
    expiry::Time,
    field_expiry::{counted_fields, field_deadline, fields},
};
use crate::{Deadline, Value, store::Hash};

pub(super) const COMMANDS: &[StoreCommand] = &[
    write("hgetdel", -5, hgetdel)
        .uses(&["RW access delete"])
        .says("key FIELDS numfields field...", "Removes hash fields and returns their values"),
    write("hgetex", -5, hgetex).uses(&["RW access update"]).says(
        "key [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST] \
         FIELDS numfields field...",
        "Returns the values of hash fields and changes their expiry",
    ),
    write("hsetex", -6, hsetex).flags("write denyoom fast").says(
        "key [NX|XX] [FNX|FXX] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL] \
         FIELDS numfields field value [field value...]",
        "Sets hash fields with an expiry, optionally if the key or all fields are absent or present",
    ),
];

const fn write(name: &'static str, arity: i32, run: WriteFn) -> StoreCommand {
    let command = StoreCommand::new(name, arity, "hash", Run::Write(run));
    command.flags("write fast").since("8.0.0").level(5)
}

/// What a command does to the deadlines of its fields.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expiry {
    Keep,
    Persist,
    At(Deadline),
    /// The time is over, so the fields are removed.
    Past,
}

/// The arguments of HGETEX and HSETEX, which may come in any order.
#[derive(Default)]
struct Options<'a> {
    expiry: Option<Expiry>,
    /// Whether the key must exist, and whether all fields must.
    has_key: Option<bool>,
    has_fields: Option<bool>,
    /// For HSETEX, fields and values alternate.
    fields: &'a [Bytes],
}

impl<'a> Options<'a> {
    fn read(writer: &Writer<'_>, args: &'a [Bytes], sets: bool) -> Result<Options<'a>, Value> {
        let (command, keyword) = if sets { ("hsetex", "KEEPTTL") } else { ("hgetex", "PERSIST") };
        let only_one = |of: &str| {
            Err(Value::error(format!("ERR Only one of {of} arguments can be specified")))
        };
        let (mut found, mut at) = (Options::default(), 2);
        while let Some(word) = args.get(at) {
            let time = Time::of_option(word, command);
            at += 1;
            if is(word, "FIELDS") {
                if !found.fields.is_empty() {
                    return Err(Value::error(errors::FIELDS_TWICE));
                }
                if at == args.len() {
                    return Err(errors::wrong_arity(command));
                }
                let step = 1 + usize::from(sets);
                found.fields = counted_fields(&args[at..], step, "ERR invalid number of fields")?;
                at += 1 + found.fields.len();
            } else if (time.is_some() || is(word, keyword)) && found.expiry.is_some() {
                return only_one(&format!("EX, PX, EXAT, PXAT or {keyword}"));
            } else if let Some(time) = time {
                args.get(at).ok_or_else(|| Value::error("ERR missing expire time"))?;
                let deadline = field_deadline(writer, args, at, time)?.deadline(writer);
                (found.expiry, at) = (Some(deadline.map_or(Expiry::Past, Expiry::At)), at + 1);
            } else if is(word, keyword) {
                found.expiry = Some(if sets { Expiry::Keep } else { Expiry::Persist });
            } else if sets && (is(word, "FNX") || is(word, "FXX")) {
                if found.has_fields.replace(is(word, "FXX")).is_some() {
                    return only_one("FXX or FNX");
                }
            } else if sets && (is(word, "NX") || is(word, "XX")) {
                if found.has_key.replace(is(word, "XX")) == Some(is(word, "NX")) {
                    return Err(Value::error(errors::SYNTAX));
                }
            } else {
                return Err(errors::unknown_argument(word));
            }
        }
        if found.fields.is_empty() { Err(Value::error(errors::NO_FIELDS)) } else { Ok(found) }
    }
}

/// Returns the values of fields, and applies an expiry to those that exist.
fn get(writer: &mut Writer<'_>, key: &[u8], fields: &[Bytes], expiry: Expiry) -> Answer {
    let hash: &Hash = writer.typed(key)?;
    let mut removed = std::collections::BTreeSet::new();
    // A repeated field is gone the second time.
    let values = fields.iter().map(|field| {
        let value = hash.fields().get(field);
        value.filter(|_| expiry != Expiry::Past || removed.insert(field)).map_or(Value::Null, bulk)
    });
    let values = many(writer.store, values, Value::Array)?;
    let is_affected = |field: &&Bytes| match expiry {
        Expiry::Keep => false,
        Expiry::Persist => hash.deadline(field).is_some(),
        Expiry::At(_) | Expiry::Past => hash.fields().has(field),
    };
    let affected: Vec<&Bytes> = fields.iter().filter(is_affected).collect();
    if !affected.is_empty() {
        expire(writer, key, affected.into_iter(), expiry)?;
    }
    Ok(values)
}

/// The fields must exist.
fn expire<'a>(
    writer: &mut Writer<'_>,
    key: &[u8],
    fields: impl Iterator<Item = &'a Bytes>,
    expiry: Expiry,
) -> Result<(), Value> {
    let (event, deadline) = match expiry {
        Expiry::Keep => return Ok(()),
        Expiry::Persist => ("hpersist", None),
        Expiry::At(deadline) => ("hexpire", Some(deadline)),
        Expiry::Past => ("hdel", None),
    };
    writer.name_changes(event, "del");
    writer.change(key, |hash: &mut Hash| {
        fields.for_each(|field| match expiry {
            Expiry::Past => _ = hash.remove(field),
            _ => hash.set_deadline(field, deadline),
        });
    })
}

fn hgetdel(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    writer.typed::<Hash>(&args[1])?;
    get(writer, &args[1], fields(args, 2)?, Expiry::Past)
}

fn hgetex(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    writer.typed::<Hash>(&args[1])?;
    let Options { expiry, fields, .. } = Options::read(writer, args, false)?;
    get(writer, &args[1], fields, expiry.unwrap_or(Expiry::Keep))
}

fn hsetex(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let Options { expiry, has_key, has_fields, fields } = Options::read(writer, args, true)?;
    let (key, hash, names) = (&args[1], writer.typed::<Hash>(&args[1])?, fields.iter().step_by(2));
    errors::check_items(fields.chunks(2).map(|pair| pair[0].len() + pair[1].len()))?;
    if has_key.is_some_and(|has| has != writer.entry(key).is_some())
        || has_fields.is_some_and(|has| names.clone().any(|name| hash.fields().has(name) != has))
    {
        return Ok(Value::Integer(0));
    }
    writer.change(key, |hash: &mut Hash| {
        fields.chunks(2).for_each(|pair| match expiry {
            Some(_) => hash.change(&pair[0], &pair[1]),
            None => _ = hash.put(&pair[0], &pair[1]),
        });
    })?;
    expire(writer, key, names, expiry.unwrap_or(Expiry::Keep)).map(|()| Value::Integer(1))
}
