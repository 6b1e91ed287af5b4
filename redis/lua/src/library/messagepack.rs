//! `cmsgpack`.

use super::results::Constant;
use crate::{
    TableId, Value,
    machine::{Args, Machine, Native, Stop, Values, raised},
};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("pack", pack),
    ("unpack", |machine, args| unpack(machine, &args, None, 0)),
    ("unpack_limit", |machine, args| {
        let (limit, from) = (args.integer(2)?, args.integer_or(3, 0)?);
        unpack(machine, &args, Some(limit), from)
    }),
    ("unpack_one", |machine, args| {
        let from = args.integer_or(2, 0)?;
        unpack(machine, &args, Some(1), from)
    }),
];

pub(super) fn constants() -> Vec<(&'static str, Constant)> {
    vec![
        ("_NAME", Constant::Text("cmsgpack")),
        ("_VERSION", Constant::Text("lua-cmsgpack 0.4.0")),
        ("_COPYRIGHT", Constant::Text("Copyright (C) 2012, Salvatore Sanfilippo")),
        ("_DESCRIPTION", Constant::Text("MessagePack C implementation for Lua")),
    ]
}

/// Maximum nesting depth. Deeper tables encode as nil.
const DEPTH_MAX: usize = 16;

fn pack(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    if args.is_empty() {
        return Err(Stop::Argument(0, "MessagePack pack needs input.".into()));
    }
    let mut made = vec![];
    for value in args.into_values() {
        write(machine, &value, &mut made, 0)?;
    }
    machine.one_text(made)
}

/// Writes a length header: a single byte, or a marker plus one, two or four bytes. A marker of 0
/// means that the form does not exist.
fn head(made: &mut Vec<u8>, length: usize, (short, most): (u8, usize), marks: [u8; 3]) {
    match length {
        _ if length <= most => made.push(short | length as u8),
        0..0x100 if marks[0] > 0 => made.extend([marks[0], length as u8]),
        0..0x1_0000 => {
            made.push(marks[1]);
            made.extend((length as u16).to_be_bytes());
        }
        _ => {
            made.push(marks[2]);
            made.extend((length as u32).to_be_bytes());
        }
    }
}

fn write(
    machine: &mut Machine<'_>,
    value: &Value,
    made: &mut Vec<u8>,
    depth: usize,
) -> Result<(), Stop> {
    machine.work(1)?;
    machine.check_memory(made.len())?;
    match value {
        Value::Boolean(truth) => made.push(if *truth { 0xc3 } else { 0xc2 }),
        Value::Number(number) => write_number(*number, made),
        Value::String(text) => {
            machine.work(text.len() / 16)?;
            head(made, text.len(), (0xa0, 31), [0xd9, 0xda, 0xdb]);
            made.extend_from_slice(text);
        }
        Value::Table(table) if depth < DEPTH_MAX => write_table(machine, *table, made, depth + 1)?,
        _ => made.push(0xc0),
    }
    Ok(())
}

fn write_number(number: f64, made: &mut Vec<u8>) {
    let whole = number as i64;
    if whole as f64 != number || whole == i64::MAX {
        let short = number as f32;
        if f64::from(short) == number {
            made.push(0xca);
            made.extend(short.to_be_bytes());
        } else {
            made.push(0xcb);
            made.extend(number.to_be_bytes());
        }
        return;
    }
    let bytes = whole.to_be_bytes();
    let (mark, length) = match whole {
        -32..0x80 => (None, 1),
        0x80..0x100 => (Some(0xcc), 1),
        0x100..0x1_0000 => (Some(0xcd), 2),
        0x1_0000..0x1_0000_0000 => (Some(0xce), 4),
        0x1_0000_0000.. => (Some(0xcf), 8),
        -0x80..-32 => (Some(0xd0), 1),
        -0x8000..-0x80 => (Some(0xd1), 2),
        -0x8000_0000..-0x8000 => (Some(0xd2), 4),
        _ => (Some(0xd3), 8),
    };
    made.extend(mark);
    made.extend(&bytes[8 - length..]);
}

fn write_table(
    machine: &mut Machine<'_>,
    table: TableId,
    made: &mut Vec<u8>,
    depth: usize,
) -> Result<(), Stop> {
    let (mut pairs, mut is_list, mut highest, mut key) = (vec![], true, 0.0, Value::Nil);
    while let Some(Some((next, value))) = machine.heap.table(table).next(&key) {
        machine.work(1)?;
        match next {
            Value::Number(number) if number > 0.0 && number.fract() == 0.0 => {
                highest = f64::max(highest, number);
            }
            _ => is_list = false,
        }
        pairs.push((next.clone(), value));
        key = next;
    }
    if is_list && highest == pairs.len() as f64 {
        head(made, pairs.len(), (0x90, 15), [0, 0xdc, 0xdd]);
        for at in 1..=pairs.len() {
            let value = machine.heap.table(table).at(at).clone();
            write(machine, &value, made, depth)?;
        }
        return Ok(());
    }
    head(made, pairs.len(), (0x80, 15), [0, 0xde, 0xdf]);
    for (key, value) in pairs {
        write(machine, &key, made, depth)?;
        write(machine, &value, made, depth)?;
    }
    Ok(())
}

fn unpack(
    machine: &mut Machine<'_>,
    args: &Args,
    limit: Option<i64>,
    from: i64,
) -> Result<Values, Stop> {
    let (text, limit) = (args.text(1)?, limit.filter(|limit| *limit != 0 || from != 0));
    let length = text.len();
    if from < 0 || limit.is_some_and(|limit| limit < 0) {
        return Err(raised(format!(
            "Invalid request to unpack with offset of {from} and limit of {length}."
        )));
    }
    let Some(mut rest) = text.get(from as usize..) else {
        return Err(raised(format!("Start offset {from} greater than input length {length}.")));
    };
    let mut values = vec![];
    while !rest.is_empty() && limit.is_none_or(|limit| (values.len() as i64) < limit) {
        values.push(read(machine, &mut rest, 0)?);
        if values.len() > 7000 {
            return Err(raised("too many results to unpack"));
        }
    }
    if limit.is_some() {
        let next = if rest.is_empty() { -1.0 } else { (length - rest.len()) as f64 };
        values.insert(0, Value::Number(next));
    }
    Ok(values)
}

/// Maximum nesting depth for decoding, which bounds stack use.
const READ_DEPTH_MAX: usize = 200;

fn take<'a>(rest: &mut &'a [u8], count: usize) -> Result<&'a [u8], Stop> {
    let (taken, after) =
        rest.split_at_checked(count).ok_or_else(|| raised("Missing bytes in input."))?;
    *rest = after;
    Ok(taken)
}

/// Reads an unsigned integer of `count` bytes.
fn take_whole(rest: &mut &[u8], count: usize) -> Result<u64, Stop> {
    Ok(take(rest, count)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

fn read(machine: &mut Machine<'_>, rest: &mut &[u8], depth: usize) -> Result<Value, Stop> {
    machine.work(1)?;
    if depth > READ_DEPTH_MAX {
        return Err(raised("Too many nested tables in input."));
    }
    let mark = take(rest, 1)?[0];
    let number = |number: f64| Ok(Value::Number(number));
    let length = match mark {
        0..0x80 => return number(mark.into()),
        0xe0.. => return number((mark as i8).into()),
        0xc0 => return Ok(Value::Nil),
        0xc2 | 0xc3 => return Ok(Value::Boolean(mark == 0xc3)),
        0xca => return number(f32::from_bits(take_whole(rest, 4)? as u32).into()),
        0xcb => return number(f64::from_bits(take_whole(rest, 8)?)),
        0xcc..=0xcf => return number(take_whole(rest, 1 << (mark - 0xcc))? as f64),
        0xd0..=0xd3 => {
            let bits = 8 << (mark - 0xd0);
            let whole = take_whole(rest, bits / 8)? << (64 - bits);
            return number((whole as i64 >> (64 - bits)) as f64);
        }
        0x80..0xa0 => (mark & 0x0f).into(),
        0xa0..0xc0 => (mark & 0x1f).into(),
        0xd9 => take_whole(rest, 1)?,
        0xda | 0xdc | 0xde => take_whole(rest, 2)?,
        0xdb | 0xdd | 0xdf => take_whole(rest, 4)?,
        _ => return Err(raised("Bad data format in input.")),
    };
    match mark {
        0xa0..0xc0 | 0xd9..=0xdb => {
            let text = take(rest, length as usize)?.to_vec();
            machine.text(text)
        }
        0x90..0xa0 | 0xdc | 0xdd => {
            let table = machine.new_table();
            for at in 1..=length {
                let value = read(machine, rest, depth + 1)?;
                machine.set(table, Value::Number(at as f64), value)?;
            }
            Ok(Value::Table(table))
        }
        _ => {
            let table = machine.new_table();
            for _ in 0..length {
                let (key, value) =
                    (read(machine, rest, depth + 1)?, read(machine, rest, depth + 1)?);
                machine.set(table, key, value)?;
            }
            Ok(Value::Table(table))
        }
    }
}
