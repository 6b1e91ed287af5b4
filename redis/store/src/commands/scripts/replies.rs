//! Conversions between Redis replies and Lua values.

use bytes::Bytes;
use quorate_lua::{Args, Machine, Stop, TableId, Value as Lua};

use crate::{ANSWER_BYTES_MAX, Value};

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
///
/// Tables may share their parts, so a few of them can stand for billions of elements. The builder therefore ends the reply as
/// soon as it exceeds a limit. Its caller then finds it too long, and undoes the script.
pub(super) struct ReplyBuilder {
    has_resp3: bool,
    /// What the reply may still gain, or `None` once it is too long.
    left: Option<(usize, usize)>,
}

impl ReplyBuilder {
    pub(super) fn new(has_resp3: bool, elements_max: Option<usize>) -> ReplyBuilder {
        ReplyBuilder {
            has_resp3,
            left: Some((ANSWER_BYTES_MAX, elements_max.unwrap_or(usize::MAX))),
        }
    }

    /// Counts one element of this weight.
    fn count(&mut self, weight: usize) {
        self.left = self
            .left
            .and_then(|(bytes, elements)| bytes.checked_sub(weight).zip(elements.checked_sub(1)));
    }

    fn counted(&mut self, value: Value) -> Value {
        self.count(value.weight());
        value
    }

    pub(super) fn build(
        &mut self,
        machine: &mut Machine<'_>,
        value: &Lua,
        depth: usize,
    ) -> Result<Value, Stop> {
        machine.work(1)?;
        let plain = match value {
            _ if depth > DEPTH_MAX => Value::error("ERR reached lua stack limit"),
            Lua::String(text) => Value::Bulk(text.bytes().clone()),
            Lua::Boolean(truth) if self.has_resp3 => Value::Boolean(*truth),
            Lua::Boolean(true) => Value::Integer(1),
            Lua::Number(number) => Value::Integer(whole(*number)),
            Lua::Table(table) => return self.build_table(machine, *table, depth + 1),
            _ => Value::Null,
        };
        Ok(self.counted(plain))
    }

    /// `depth` is that of the table's elements.
    fn build_table(
        &mut self,
        machine: &mut Machine<'_>,
        table: TableId,
        depth: usize,
    ) -> Result<Value, Stop> {
        if let Some(text) = text_of(&machine.field(table, "err")) {
            return Ok(self.counted(Value::Error(line(text))));
        }
        if let Some(text) = text_of(&machine.field(table, "ok")) {
            return Ok(self.counted(Value::Simple(line(text))));
        }
        if let Lua::Number(number) = machine.field(table, "double") {
            return Ok(self.counted(Value::Double(number)));
        }
        for (kind, is_map) in [("map", true), ("set", false)] {
            let Lua::Table(inner) = machine.field(table, kind) else { continue };
            self.count(Value::HEAD_BYTES);
            let mut pairs = vec![];
            for (key, value) in machine.pairs(inner)? {
                if self.left.is_none() {
                    break;
                }
                let key = self.build(machine, &key, depth)?;
                let value = if is_map { self.build(machine, &value, depth)? } else { Value::Null };
                pairs.push((key, value));
            }
            pairs.shrink_to_fit();
            return Ok(match is_map {
                true => Value::Map(pairs),
                false => Value::Set(pairs.into_iter().map(|(key, _)| key).collect()),
            });
        }
        if let Lua::Table(inner) = machine.field(table, "verbatim_string")
            && let Some(text) = text_of(&machine.field(inner, "string"))
        {
            return Ok(self.counted(Value::Verbatim(text)));
        }
        self.count(Value::HEAD_BYTES);
        let mut values = vec![];
        loop {
            let next = machine.get(table, &Lua::Number((values.len() + 1) as f64)).clone();
            if matches!(next, Lua::Nil) || self.left.is_none() {
                values.shrink_to_fit();
                return Ok(Value::Array(values));
            }
            values.push(self.build(machine, &next, depth)?);
        }
    }
}

/// Casts like C on most platforms: out-of-range numbers become `i64::MIN`.
fn whole(number: f64) -> i64 {
    let limit = 2_f64.powi(63);
    if (-limit..limit).contains(&number) { number as i64 } else { i64::MIN }
}
