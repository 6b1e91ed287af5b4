//! The global functions.

use std::rc::Rc;

use super::results::{number, one};
use crate::{
    Program, Value,
    machine::{Args, Event, Function, Machine, Native, Stop, Thrown, Values, raised},
    number as numbers,
};

/// Maximum number of values passed to a function.
const VALUES_MAX: i64 = 8000;

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("assert", assert),
    ("collectgarbage", collectgarbage),
    ("error", error),
    ("gcinfo", |machine, _| number(machine.kilobytes().floor())),
    ("getmetatable", getmetatable),
    ("ipairs", ipairs),
    ("load", load),
    ("loadstring", loadstring),
    ("next", next),
    ("pairs", pairs),
    ("pcall", pcall),
    ("rawequal", |_, args| one(Value::Boolean(args.any(1)? == args.any(2)?))),
    ("rawget", |machine, args| one(machine.get(args.table(1)?, args.any(2)?).clone())),
    ("rawset", rawset),
    ("select", select),
    ("setmetatable", setmetatable),
    ("tonumber", tonumber),
    ("tostring", |machine, args| machine.show(args.any(1)?).and_then(one)),
    ("type", |machine, args| machine.one_text(args.any(1)?.kind())),
    ("unpack", unpack),
    ("xpcall", xpcall),
];

/// Raises the error for an undefined global.
pub(super) fn missing(_: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let name = String::from_utf8_lossy(&args.text(2)?).into_owned();
    Err(raised(format!("Script attempted to access nonexistent global variable '{name}'")))
}

fn assert(_: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    if args.any(1)?.is_true() {
        return Ok(args.into_values());
    }
    Err(raised(match args.get(2) {
        Value::Nil => "assertion failed!".into(),
        _ => String::from_utf8_lossy(&args.text(2)?).into_owned(),
    }))
}

impl Machine<'_> {
    fn kilobytes(&self) -> f64 {
        self.heap.memory.held() as f64 / 1024.0
    }
}

/// Collects nothing. A script's memory is freed when the script ends.
fn collectgarbage(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let what = match args.get(1) {
        Value::Nil => "collect".into(),
        _ => String::from_utf8_lossy(&args.text(1)?).into_owned(),
    };
    match &*what {
        "count" => number(machine.kilobytes()),
        "step" => one(Value::Boolean(false)),
        "collect" | "stop" | "restart" | "setpause" | "setstepmul" => number(0),
        _ => Err(Stop::Argument(1, format!("invalid option '{what}'"))),
    }
}

fn error(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let level = args.integer_or(2, 1)?;
    let value = match Machine::as_text(args.get(1)) {
        Some(text) if level > 0 => {
            let position = machine.position(level, args.by_script);
            machine.join(&[position.into(), text])?
        }
        _ => args.get(1).clone(),
    };
    Err(Stop::Thrown(Thrown { value, line: machine.line() }))
}

fn getmetatable(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let value = args.any(1)?;
    one(match (machine.heap.metatable(value), machine.heap.handler(value, Event::Metatable)) {
        (Some(table), Value::Nil) => Value::Table(table),
        (_, protection) => protection,
    })
}

fn setmetatable(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let table = args.table(1)?;
    let metatable = match args.get(2) {
        Value::Nil if args.len() > 1 => None,
        Value::Table(metatable) => Some(*metatable),
        _ => return Err(Stop::Argument(2, "nil or table expected".into())),
    };
    if !machine.heap.handler(args.get(1), Event::Metatable).is_nil() {
        return Err(raised("cannot change a protected metatable"));
    }
    machine.heap.table_mut(table)?.metatable = metatable;
    one(args.get(1).clone())
}

fn ipairs(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    args.table(1)?;
    let step = |machine: &mut Machine<'_>, args: Args| {
        let number = args.integer(2)? + 1;
        let value = machine.heap.table(args.table(1)?).at(number as usize).clone();
        Ok(if value.is_nil() { vec![] } else { vec![Value::Number(number as f64), value] })
    };
    let step = machine.heap.add_function(Function::Native(step, Rc::new([])));
    Ok(vec![Value::Function(step), args.get(1).clone(), Value::Number(0.0)])
}

fn pairs(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    args.table(1)?;
    let next = machine.heap.add_function(Function::Native(next, Rc::new([])));
    Ok(vec![Value::Function(next), args.get(1).clone(), Value::Nil])
}

fn next(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let pair = machine.heap.table(args.table(1)?).next(args.get(2));
    match pair.ok_or_else(|| Stop::Plain("invalid key to 'next'".into()))? {
        Some((key, value)) => Ok(vec![key, value]),
        None => one(Value::Nil),
    }
}

fn rawset(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let (table, key, value) = (args.table(1)?, args.any(2)?.clone(), args.any(3)?.clone());
    machine.set(table, key, value)?;
    one(args.get(1).clone())
}

fn select(_: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    if matches!(args.get(1), Value::String(text) if text.starts_with(b"#")) {
        return number(args.len() as f64 - 1.0);
    }
    let (number, count) = (args.integer(1)?, args.len() as i64);
    let from = if number < 0 { count + number } else { number.min(count) };
    match from {
        1.. => Ok(args.into_values().split_off(from as usize)),
        _ => Err(Stop::Argument(1, "index out of range".into())),
    }
}

fn tonumber(_: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let base = args.integer_or(2, 10)?;
    let found = match base {
        10 => crate::machine::as_number(args.any(1)?),
        2..=36 => numbers::parse_whole(&args.text(1)?, base as u32),
        _ => return Err(Stop::Argument(2, "base out of range".into())),
    };
    one(found.map_or(Value::Nil, Value::Number))
}

fn unpack(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let table = args.table(1)?;
    let from = args.integer_or(2, 1)?;
    let to = match args.get(3) {
        Value::Nil => machine.heap.table(table).len() as i64,
        _ => args.integer(3)?,
    };
    if from > to {
        return Ok(vec![]);
    }
    if to.saturating_sub(from) >= VALUES_MAX - args.len() as i64 {
        return Err(raised("too many results to unpack"));
    }
    machine.work((to - from) as usize)?;
    let table = machine.heap.table(table);
    Ok((from..=to).map(|number| table.get(&Value::Number(number as f64)).clone()).collect())
}

/// Returns the value that a script receives for a caught error.
fn caught(machine: &Machine<'_>, stop: Stop) -> Result<Value, Stop> {
    let Stop::Thrown(Thrown { value, .. }) = stop else { return Err(stop) };
    // As in Redis, unwrap error tables, because scripts expect a string.
    Ok(match &value {
        Value::Table(table) => match machine.field(*table, "err") {
            text @ (Value::String(_) | Value::Number(_)) => text,
            _ => value,
        },
        _ => value,
    })
}

fn pcall(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    args.any(1)?;
    let mut args = args.into_values();
    let function = args.remove(0);
    match machine.call(&function, args) {
        Ok(mut values) => {
            values.insert(0, Value::Boolean(true));
            Ok(values)
        }
        Err(stop) => Ok(vec![Value::Boolean(false), caught(machine, stop)?]),
    }
}

fn xpcall(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    args.any(2)?;
    match machine.call(args.get(1), vec![]) {
        Ok(mut values) => {
            values.insert(0, Value::Boolean(true));
            Ok(values)
        }
        Err(Stop::Thrown(thrown)) => {
            let handler_result = match machine.call(args.get(2), vec![thrown.value]) {
                Err(Stop::Thrown(_)) => machine.text("error in error handling")?,
                handler_result => handler_result?.into_iter().next().unwrap_or_default(),
            };
            Ok(vec![Value::Boolean(false), handler_result])
        }
        Err(stop) => Err(stop),
    }
}

/// Formats the name of a dynamically loaded chunk for error messages.
fn script_name(name: &[u8]) -> String {
    let shown = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
    match name {
        [b'=' | b'@', name @ ..] => shown(&name[..name.len().min(79)]),
        text => {
            let line = text.split(|byte| *byte == b'\n' || *byte == b'\r').next().unwrap_or(&[]);
            let line = &line[..line.len().min(63)];
            let dots = if line.len() < text.len() { "..." } else { "" };
            format!("[string \"{}{dots}\"]", shown(line))
        }
    }
}

fn compile(machine: &mut Machine<'_>, text: &[u8], name: &[u8]) -> Result<Values, Stop> {
    machine.work(text.len())?;
    if text.first() == Some(&0x1b) {
        return Ok(vec![Value::Nil, machine.text("a script must be text")?]);
    }
    match Program::from_source(text, &script_name(name)) {
        Ok(program) => one(machine.function_of(&program)),
        Err(error) => Ok(vec![Value::Nil, machine.text(error.to_string())?]),
    }
}

fn loadstring(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let text = args.text(1)?;
    let name = if args.get(2).is_nil() { text.clone() } else { args.text(2)? };
    compile(machine, &text, &name)
}

fn load(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let reader = args.function(1)?.clone();
    let mut text = vec![];
    loop {
        match machine.call(&reader, vec![])?.into_iter().next().unwrap_or_default() {
            Value::Nil => break,
            Value::String(part) if part.is_empty() => break,
            Value::String(part) => {
                machine.check_memory(text.len() + part.len())?;
                text.extend_from_slice(&part);
            }
            _ => return Err(raised("reader function must return a string")),
        }
    }
    let name = if args.get(2).is_nil() { (&b"=(load)"[..]).into() } else { args.text(2)? };
    compile(machine, &text, &name)
}
