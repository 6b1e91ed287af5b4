//! Conversions between Redis replies and Lua values.

use bytes::Bytes;
use quorate_lua::{Args, Machine, Stop, TableId, Value as Lua};

use crate::Value;

/// Maximum table nesting in a reply.
const DEPTH_MAX: usize = 128;

/// Converts Lua values to command arguments.
pub(super) fn arguments(args: Args) -> Result<Vec<Bytes>, Value> {
    if args.is_empty() {
        return Err(Value::error(
            "ERR Please specify at least one argument for this redis lib call",
        ));
    }
    let text = |value| match value {
        Lua::String(text) => Ok(text.bytes().clone()),
        Lua::Number(number) => Ok(Bytes::from(quorate_lua::digits(number))),
        _ => Err(Value::error("ERR Lua redis lib command arguments must be strings or integers")),
    };
    args.into_values().into_iter().map(text).collect()
}

/// Strips the optional minus sign before an error code.
pub(super) fn code_first(text: &Bytes) -> Bytes {
    match text.strip_prefix(b"-") {
        Some(rest) => text.slice_ref(rest),
        None => text.clone(),
    }
}

/// A table with one field.
fn field(machine: &mut Machine<'_>, name: &'static str, value: Lua) -> Result<TableId, Stop> {
    let (table, name) = (machine.new_table(), machine.text(name)?);
    machine.set(table, name, value)?;
    Ok(table)
}

/// Converts a reply to a Lua value.
pub(super) fn to_lua(
    machine: &mut Machine<'_>,
    answer: Value,
    has_resp3: bool,
) -> Result<Lua, Stop> {
    Ok(match answer {
        Value::Integer(number) => Lua::Number(number as f64),
        Value::Bulk(text) => machine.text(text)?,
        Value::Verbatim(text) if has_resp3 => {
            let (text, format) = (machine.text(text)?, machine.text("txt")?);
            let table = field(machine, "string", text)?;
            let name = machine.text("format")?;
            machine.set(table, name, format)?;
            Lua::Table(field(machine, "verbatim_string", Lua::Table(table))?)
        }
        Value::Verbatim(text) => machine.text(text)?,
        Value::Simple(text) => {
            let text = machine.text(text)?;
            Lua::Table(field(machine, "ok", text)?)
        }
        Value::Error(text) => {
            let text = machine.text(text)?;
            let (table, name) =
                (field(machine, "err", text)?, machine.text("ignore_error_stats_update")?);
            machine.set(table, name, Lua::Boolean(true))?;
            Lua::Table(table)
        }
        Value::Null | Value::NullArray if has_resp3 => Lua::Nil,
        Value::Null | Value::NullArray => Lua::Boolean(false),
        Value::Boolean(truth) if has_resp3 => Lua::Boolean(truth),
        Value::Boolean(truth) => Lua::Number(truth.into()),
        Value::Double(number) if has_resp3 => {
            Lua::Table(field(machine, "double", Lua::Number(number))?)
        }
        Value::Double(number) => machine.text(quorate_lua::digits(number))?,
        Value::Decimal(digits) if has_resp3 => {
            let number = std::str::from_utf8(&digits).ok().and_then(|text| text.parse().ok());
            Lua::Table(field(machine, "double", Lua::Number(number.unwrap_or(f64::NAN)))?)
        }
        Value::Decimal(digits) => machine.text(digits)?,
        Value::Map(pairs) | Value::Named(pairs) if has_resp3 => {
            let table = machine.new_table();
            for (key, value) in pairs {
                let (key, value) = (to_lua(machine, key, true)?, to_lua(machine, value, true)?);
                machine.set(table, key, value)?;
            }
            Lua::Table(field(machine, "map", Lua::Table(table))?)
        }
        Value::Set(values) if has_resp3 => {
            let table = machine.new_table();
            for value in values {
                let value = to_lua(machine, value, true)?;
                machine.set(table, value, Lua::Boolean(true))?;
            }
            Lua::Table(field(machine, "set", Lua::Table(table))?)
        }
        Value::Named(pairs) => {
            let pairs = pairs.into_iter().map(|(one, other)| Value::Array(vec![one, other]));
            list(machine, pairs.collect(), false)?
        }
        Value::Pairs(pairs) if has_resp3 => {
            let pairs = pairs.into_iter().map(|(one, other)| Value::Array(vec![one, other]));
            list(machine, pairs.collect(), true)?
        }
        Value::Map(pairs) | Value::Pairs(pairs) => {
            let values = pairs.into_iter().flat_map(|(key, value)| [key, value]).collect();
            list(machine, values, has_resp3)?
        }
        Value::Telling(answer, _) => to_lua(machine, *answer, has_resp3)?,
        Value::Array(values) | Value::Set(values) | Value::Push(values) => {
            list(machine, values, has_resp3)?
        }
    })
}

fn list(machine: &mut Machine<'_>, values: Vec<Value>, has_resp3: bool) -> Result<Lua, Stop> {
    let values = values.into_iter().map(|value| to_lua(machine, value, has_resp3));
    let values: Vec<Lua> = values.collect::<Result<_, _>>()?;
    machine.list(values).map(Lua::Table)
}

fn text_of(value: &Lua) -> Option<Bytes> {
    match value {
        Lua::String(text) => Some(text.bytes().clone()),
        _ => None,
    }
}

/// Replaces line breaks, which would terminate a status or an error.
fn line(text: Bytes) -> Bytes {
    match text.iter().any(|byte| matches!(byte, b'\r' | b'\n')) {
        true => {
            text.iter().map(|byte| if byte.is_ascii_control() { b' ' } else { *byte }).collect()
        }
        false => text,
    }
}

/// Converts a script's return value to a reply.
pub(super) fn from_lua(
    machine: &mut Machine<'_>,
    value: &Lua,
    has_resp3: bool,
    depth: usize,
) -> Result<Value, Stop> {
    machine.work(1)?;
    if depth > DEPTH_MAX {
        return Ok(Value::error("ERR reached lua stack limit"));
    }
    let table = match value {
        Lua::String(text) => return Ok(Value::Bulk(text.bytes().clone())),
        Lua::Boolean(truth) if has_resp3 => return Ok(Value::Boolean(*truth)),
        Lua::Boolean(true) => return Ok(Value::Integer(1)),
        Lua::Number(number) => return Ok(Value::Integer(whole(*number))),
        Lua::Table(table) => *table,
        _ => return Ok(Value::Null),
    };
    if let Some(text) = text_of(&machine.field(table, "err")) {
        return Ok(Value::Error(line(text)));
    }
    if let Some(text) = text_of(&machine.field(table, "ok")) {
        return Ok(Value::Simple(line(text)));
    }
    if let Lua::Number(number) = machine.field(table, "double") {
        return Ok(Value::Double(number));
    }
    for (kind, is_map) in [("map", true), ("set", false)] {
        let Lua::Table(inner) = machine.field(table, kind) else { continue };
        let mut pairs = vec![];
        for (key, value) in machine.pairs(inner)? {
            let key = from_lua(machine, &key, has_resp3, depth + 1)?;
            let value =
                if is_map { from_lua(machine, &value, has_resp3, depth + 1)? } else { Value::Null };
            pairs.push((key, value));
        }
        return Ok(match is_map {
            true => Value::Map(pairs),
            false => Value::Set(pairs.into_iter().map(|(key, _)| key).collect()),
        });
    }
    if let Lua::Table(inner) = machine.field(table, "verbatim_string")
        && let Some(text) = text_of(&machine.field(inner, "string"))
    {
        return Ok(Value::Verbatim(text));
    }
    let mut values = vec![];
    loop {
        let next = machine.get(table, &Lua::Number((values.len() + 1) as f64)).clone();
        if matches!(next, Lua::Nil) {
            return Ok(Value::Array(values));
        }
        values.push(from_lua(machine, &next, has_resp3, depth + 1)?);
    }
}

/// Casts like C on most platforms: out-of-range numbers become `i64::MIN`.
fn whole(number: f64) -> i64 {
    let limit = 2_f64.powi(63);
    if (-limit..limit).contains(&number) { number as i64 } else { i64::MIN }
}
