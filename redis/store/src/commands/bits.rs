//! Bitmap commands. Bit 0 is the most significant bit of the first byte.

use bytes::Bytes;

use super::{
    arguments::{integer, is},
    command::{Run, StoreCommand},
    context::{Answer, Reader, Writer},
    errors,
};
use crate::{Deadline, VALUE_BYTES_MAX, Value, canonical_i64, store::Text};

pub(super) const COMMANDS: &[StoreCommand] = &[
    StoreCommand::new("bitcount", -2, "bitmap", Run::Read(bitcount))
        .flags("readonly")
        .since("2.6.0")
        .says("key [start end [BYTE|BIT]]", "Counts the bits that are set"),
    StoreCommand::new("bitfield", -2, "bitmap", Run::Write(bitfield))
        .varies(bitfield_use)
        .flags("write denyoom")
        .since("3.2.0")
        .says(
            "key [GET encoding offset|[OVERFLOW WRAP|SAT|FAIL] SET encoding offset value|\
             INCRBY encoding offset increment...]",
            "Reads and writes integers of any width within a value",
        ),
    StoreCommand::new("bitfield_ro", -2, "bitmap", Run::Read(bitfield_ro))
        .flags("readonly fast")
        .since("6.0.0")
        .says("key [GET encoding offset...]", "Reads integers of any width within a value"),
    StoreCommand::new("bitop", -4, "bitmap", Run::Write(bitop))
        .uses(&["OW update", "RO access"])
        .keys(2, -1, 1)
        .flags("write denyoom")
        .since("2.6.0")
        .says("AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE destkey key...", "Combines values bit by bit"),
    StoreCommand::new("bitpos", -3, "bitmap", Run::Read(bitpos))
        .flags("readonly")
        .since("2.8.7")
        .says("key bit [start [end [BYTE|BIT]]]", "Finds the first 1 bit or 0 bit"),
    StoreCommand::new("getbit", 3, "bitmap", Run::Read(getbit))
        .flags("readonly fast")
        .since("2.2.0")
        .says("key offset", "Returns a bit"),
    StoreCommand::new("setbit", 4, "bitmap", Run::Write(setbit))
        .uses(&["RW access update"])
        .flags("write denyoom")
        .since("2.2.0")
        .says("key offset 0|1", "Sets a bit, and returns the previous one"),
];

fn bad_offset() -> Value {
    Value::error("ERR bit offset is not an integer or out of range")
}

/// Redis' maximum value size. Reads past the end of a value are valid up to this offset.
const READABLE_BYTES: usize = 512 * 1024 * 1024;

/// Returns the byte limit for reading bits.
fn readable(is_corrected: bool) -> usize {
    if is_corrected { READABLE_BYTES } else { VALUE_BYTES_MAX }
}

/// Parses a bit offset within the first `bytes` bytes. A `#` prefix multiplies it by `width`.
fn offset(arg: &[u8], width: Option<u64>, bytes: usize) -> Result<u64, Value> {
    let (text, unit) = match (arg, width) {
        ([b'#', text @ ..], Some(width)) => (text, width),
        (text, _) => (text, 1),
    };
    let number = canonical_i64(text).and_then(|number| u64::try_from(number).ok());
    let place = number.and_then(|number| number.checked_mul(unit));
    place.filter(|place| place / 8 < bytes as u64).ok_or_else(bad_offset)
}

fn bit(value: &[u8], at: u64) -> bool {
    value.get((at / 8) as usize).is_some_and(|byte| byte & (0x80 >> (at % 8)) != 0)
}

fn set(value: &mut [u8], at: u64, is_set: bool) {
    let (byte, mask) = (&mut value[(at / 8) as usize], 0x80 >> (at % 8));
    *byte = if is_set { *byte | mask } else { *byte & !mask };
}

fn getbit(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let at = offset(&args[2], None, readable(reader.is_corrected()))?;
    let text = reader.string(&args[1])?;
    Ok(Value::Integer(text.is_some_and(|text| bit(text.value(), at)).into()))
}

/// Returns a copy of a value, padded to at least `bits` bits, and its deadline.
fn widened(
    writer: &Writer<'_>,
    key: &[u8],
    bits: u64,
) -> Result<(Vec<u8>, Option<Deadline>), Value> {
    let text = writer.string_to_change(key)?;
    let mut value = text.as_ref().map_or(vec![], |text| text.value().to_vec());
    let len = value.len().max(bits.div_ceil(8) as usize);
    value.resize(len, 0);
    Ok((value, text.and_then(|text| text.deadline())))
}

fn setbit(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let at = offset(&args[2], None, VALUE_BYTES_MAX)?;
    let is_set = match &args[3][..] {
        b"0" => false,
        b"1" => true,
        _ => return Err(Value::error("ERR bit is not an integer or out of range")),
    };
    let len = writer.string_to_change(&args[1])?.map(|text| text.value().len());
    let (mut value, deadline) = widened(writer, &args[1], at + 1)?;
    let former = bit(&value, at);
    if former != is_set || len != Some(value.len()) {
        set(&mut value, at, is_set);
        writer.put(&args[1], &value, deadline)?;
    }
    Ok(Value::Integer(former.into()))
}

/// Returns the first and last bit of a range, or `None` if it is empty. `start` and `end` are byte
/// or bit indexes; negative ones count from the end.
fn bits_of(value: &[u8], (start, end): (i64, i64), in_bits: bool) -> Option<(u64, u64)> {
    let unit = if in_bits { 1 } else { 8 };
    let len = value.len() as i64 * 8 / unit;
    let place = |at: i64| if at < 0 { at.saturating_add(len).max(0) } else { at };
    let (start, end) = (place(start), place(end).min(len - 1));
    (start <= end).then(|| ((start * unit) as u64, (end * unit + unit - 1) as u64))
}

/// Whether a range is given in bits.
fn in_bits(arg: Option<&Bytes>) -> Result<bool, Value> {
    match arg {
        Some(arg) if is(arg, "BIT") => Ok(true),
        Some(arg) if !is(arg, "BYTE") => Err(Value::error(errors::SYNTAX)),
        _ => Ok(false),
    }
}

/// Returns a key's string and the parsed range. Redis 7 ignores the range of an absent key.
fn with_range<T>(
    reader: &Reader<'_>,
    key: &[u8],
    range: impl Fn() -> Result<T, Value>,
) -> Result<Option<(Text, T)>, Value> {
    if reader.is_redis_8() {
        range()?;
    }
    reader.string(key)?.map(|text| Ok((text, range()?))).transpose()
}

fn bitcount(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let range = || match args.len() {
        2 => Ok(((0, -1), false)),
        // Valkey allows a start without an end.
        3 if reader.is_redis_8() => Ok(((integer(args, 2)?, -1), false)),
        4 | 5 => Ok(((integer(args, 2)?, integer(args, 3)?), in_bits(args.get(4))?)),
        _ => Err(Value::error(errors::SYNTAX)),
    };
    let Some((entry, (ends, in_bits))) = with_range(reader, &args[1], range)? else {
        return Ok(Value::Integer(0));
    };
    let is_empty = ends.0 < 0 && ends.1 < 0 && ends.0 > ends.1;
    let range = bits_of(entry.value(), ends, in_bits).filter(|_| !is_empty);
    let Some((first, last)) = range else { return Ok(Value::Integer(0)) };
    let whole = (first / 8) as usize..=(last / 8) as usize;
    let all: u64 = entry.value()[whole].iter().map(|byte| u64::from(byte.count_ones())).sum();
    let outside = (first / 8 * 8..first).chain(last + 1..(last / 8 + 1) * 8);
    Ok(Value::count(all - outside.filter(|at| bit(entry.value(), *at)).count() as u64))
}

fn bitpos(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let wanted = match integer(args, 2)? {
        0 => false,
        1 => true,
        _ => return Err(Value::error("ERR The bit argument must be 1 or 0.")),
    };
    let range = || {
        if args.len() > 6 {
            return Err(Value::error(errors::SYNTAX));
        }
        let start = if args.len() > 3 { integer(args, 3)? } else { 0 };
        let in_bits = in_bits(args.get(5))?;
        Ok((start, if args.len() > 4 { integer(args, 4)? } else { -1 }, in_bits))
    };
    let Some((entry, (start, end, in_bits))) = with_range(reader, &args[1], range)? else {
        return Ok(Value::Integer(if wanted { -1 } else { 0 }));
    };
    let value = entry.value();
    let Some((first, last)) = bits_of(value, (start, end), in_bits) else {
        return Ok(Value::Integer(-1));
    };
    let skipped = if wanted { 0 } else { 0xff };
    let mut at = first;
    while at <= last {
        if at % 8 == 0 && value[(at / 8) as usize] == skipped {
            at += 8;
        } else if bit(value, at) == wanted {
            return Ok(Value::count(at));
        } else {
            at += 1;
        }
    }
    // Without an explicit end, the value counts as padded with zeros.
    let goes_on = !wanted && args.len() < 5;
    Ok(Value::Integer(if goes_on { value.len() as i64 * 8 } else { -1 }))
}

/// How BITOP combines the bytes at one index. It begins with the first source's byte and a zero, and takes the other sources one
/// at a time, since all of them may exceed the memory.
struct Operation {
    add: fn([u8; 2], u8) -> [u8; 2],
    finish: fn([u8; 2]) -> u8,
}

impl Operation {
    fn fold(add: fn([u8; 2], u8) -> [u8; 2]) -> Operation {
        Operation { add, finish: |[kept, dropped]| kept & !dropped }
    }

    /// Combines the first source with the union of the others.
    fn with_others(finish: fn([u8; 2]) -> u8) -> Operation {
        Operation { add: |[first, others], byte| [first, others | byte], finish }
    }
}

fn bitop(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let name = String::from_utf8_lossy(&args[1]).to_ascii_uppercase();
    let Operation { add, finish } = match &*name {
        "AND" => Operation::fold(|[all, _], byte| [all & byte, 0]),
        "OR" => Operation::with_others(|[first, others]| first | others),
        "XOR" => Operation::fold(|[odd, _], byte| [odd ^ byte, 0]),
        "NOT" if args.len() == 4 => Operation::with_others(|[first, _]| !first),
        "NOT" => {
            return Err(Value::error("ERR BITOP NOT must be called with a single source key."));
        }
        _ if !writer.is_redis_8() => return Err(Value::error(errors::SYNTAX)),
        "DIFF" | "DIFF1" | "ANDOR" if args.len() == 4 => {
            let error = format!("ERR BITOP {name} must be called with at least two source keys.");
            return Err(Value::error(error));
        }
        "DIFF" => Operation::with_others(|[first, others]| first & !others),
        "DIFF1" => Operation::with_others(|[first, others]| !first & others),
        "ANDOR" => Operation::with_others(|[first, others]| first & others),
        "ONE" => Operation::fold(|[any, several], byte| [any | byte, several | any & byte]),
        _ => return Err(Value::error(errors::SYNTAX)),
    };
    let mut columns: Vec<[u8; 2]> = vec![];
    for (nth, key) in args[3..].iter().enumerate() {
        let text = writer.string_to_change(key)?;
        let value = text.as_ref().map_or(&[][..], Text::value);
        columns.resize(columns.len().max(value.len()), [0; 2]);
        for (column, byte) in columns.iter_mut().zip(value.iter().chain(std::iter::repeat(&0))) {
            *column = if nth == 0 { [*byte, 0] } else { add(*column, *byte) };
        }
    }
    let len = columns.len();
    if len == 0 {
        writer.remove(&args[2]);
        return Ok(Value::Integer(0));
    }
    writer.put(&args[2], &columns.into_iter().map(finish).collect::<Vec<u8>>(), None)?;
    Ok(Value::count(len as u64))
}

/// An integer within a value.
#[derive(Clone, Copy)]
struct Field {
    is_signed: bool,
    width: u64,
    at: u64,
}

#[derive(Clone, Copy, Default)]
enum Overflow {
    #[default]
    Wrap,
    Saturate,
    Fail,
}

impl Field {
    fn read(kind: &[u8], at: &[u8], bytes: usize) -> Result<Field, Value> {
        let bad = || {
            Value::error(
                "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported \
                 but i64 is.",
            )
        };
        let (is_signed, width) = match kind {
            [b'i', width @ ..] => (true, width),
            [b'u', width @ ..] => (false, width),
            _ => return Err(bad()),
        };
        let most = if is_signed { 64 } else { 63 };
        let width =
            canonical_i64(width).filter(|width| (1..=most).contains(width)).ok_or_else(bad)?;
        let width = width as u64;
        Ok(Field { is_signed, width, at: offset(at, Some(width), bytes)? })
    }

    fn get(self, value: &[u8]) -> i64 {
        let bits = (self.at..self.at + self.width)
            .fold(0_u64, |bits, at| bits << 1 | u64::from(bit(value, at)));
        match self.is_signed {
            // The two shifts sign-extend the value.
            true => (bits << (64 - self.width)) as i64 >> (64 - self.width),
            false => bits as i64,
        }
    }

    fn set(self, value: &mut [u8], number: i64) {
        for (place, at) in (self.at..self.at + self.width).rev().enumerate() {
            set(value, at, number >> place & 1 != 0);
        }
    }

    /// Applies the overflow policy. `None` means that the write is skipped.
    fn fit(self, number: i128, overflow: Overflow) -> Option<i64> {
        let (least, most) = match self.is_signed {
            true => (-(1_i128 << (self.width - 1)), (1_i128 << (self.width - 1)) - 1),
            false => (0, (1_i128 << self.width) - 1),
        };
        match overflow {
            _ if (least..=most).contains(&number) => Some(number as i64),
            Overflow::Fail => None,
            Overflow::Saturate => Some(number.clamp(least, most) as i64),
            Overflow::Wrap => {
                let span = 1_i128 << self.width;
                Some(((number - least).rem_euclid(span) + least) as i64)
            }
        }
    }
}

enum Step {
    Get,
    Set(i64, Overflow),
    Add(i64, Overflow),
}

fn steps(args: &[Bytes], is_corrected: bool) -> Result<Vec<(Field, Step)>, Value> {
    let (mut steps, mut overflow, mut at) = (vec![], Overflow::default(), 2);
    while at < args.len() {
        let rest = args.len() - at - 1;
        let word = &args[at];
        if is(word, "OVERFLOW") && rest >= 1 {
            overflow = match &args[at + 1] {
                arg if is(arg, "WRAP") => Overflow::Wrap,
                arg if is(arg, "SAT") => Overflow::Saturate,
                arg if is(arg, "FAIL") => Overflow::Fail,
                _ => return Err(Value::error("ERR Invalid OVERFLOW type specified")),
            };
            at += 2;
        } else if is(word, "GET") && rest >= 2 {
            let field = Field::read(&args[at + 1], &args[at + 2], readable(is_corrected))?;
            steps.push((field, Step::Get));
            at += 3;
        } else if (is(word, "SET") || is(word, "INCRBY")) && rest >= 3 {
            let field = Field::read(&args[at + 1], &args[at + 2], VALUE_BYTES_MAX)?;
            let number = integer(args, at + 3)?;
            let step = if is(word, "SET") { Step::Set } else { Step::Add };
            steps.push((field, step(number, overflow)));
            at += 4;
        } else {
            return Err(Value::error(errors::SYNTAX));
        }
    }
    Ok(steps)
}

fn bitfield(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let steps = steps(args, writer.is_corrected())?;
    let writes = steps.iter().filter(|(_, step)| !matches!(step, Step::Get));
    let bits = writes.map(|(field, _)| field.at + field.width).max();
    let (mut value, deadline) = widened(writer, &args[1], bits.unwrap_or(0))?;
    let mut answers = vec![];
    for (field, step) in steps {
        let stored = field.get(&value);
        let (next, answers_next) = match step {
            Step::Get => (None, false),
            Step::Set(number, overflow) => {
                // For unsigned fields, Redis reinterprets a negative number as a large one.
                let number =
                    if field.is_signed { number.into() } else { i128::from(number as u64) };
                (field.fit(number, overflow), false)
            }
            Step::Add(delta, overflow) => {
                (field.fit(i128::from(stored) + i128::from(delta), overflow), true)
            }
        };
        next.into_iter().for_each(|next| field.set(&mut value, next));
        answers.push(match (matches!(step, Step::Get), next) {
            (false, None) => Value::Null,
            (false, Some(next)) if answers_next => Value::Integer(next),
            _ => Value::Integer(stored),
        });
    }
    if bits.is_some() {
        writer.put(&args[1], &value, deadline)?;
    }
    Ok(Value::Array(answers))
}

fn bitfield_ro(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let steps = steps(args, reader.is_corrected())?;
    if steps.iter().any(|(_, step)| !matches!(step, Step::Get)) {
        return Err(Value::error("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    let text = reader.string(&args[1])?;
    let value = text.as_ref().map_or(&[][..], Text::value);
    Ok(Value::Array(steps.iter().map(|(field, _)| Value::Integer(field.get(value))).collect()))
}

/// A read-only call needs only read access. Unrecognized arguments count as a write.
fn bitfield_use(args: &[Bytes]) -> &'static str {
    let mut rest = args.get(2..).unwrap_or_default();
    loop {
        rest = match rest {
            [] => return "RO access",
            [word, _, _, rest @ ..] if is(word, "GET") => rest,
            [word, _, rest @ ..] if is(word, "OVERFLOW") => rest,
            _ => return "RW access update",
        };
    }
}
