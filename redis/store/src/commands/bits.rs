//! Bitmap commands. Bit 0 is the most significant bit of the first byte.

use std::{hint::black_box, iter::repeat_n, iter::zip, ops::Range};

use bytes::Bytes;

use super::string_edits::{Edited, Made, gather};
use super::{
    arguments::{integer, is},
    command::{Run, StoreCommand},
    context::{Answer, Reader, Writer},
    errors,
};
use crate::{STRING_BYTES_MAX, VALUE_BYTES_MAX, Value, canonical_i64, store::Text};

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

/// Returns the byte limit for reading bits.
fn readable(is_corrected: bool) -> usize {
    if is_corrected { STRING_BYTES_MAX } else { VALUE_BYTES_MAX }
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

/// The bytes of a string from `offset` on, with zeros beyond its end.
fn read<const N: usize>(text: Option<&Text>, offset: usize) -> [u8; N] {
    gather(|visit| text.into_iter().for_each(|text| text.visit(offset..offset + N, &mut *visit)))
}

/// The byte that has a bit, and the bit's mask.
fn byte_of(text: Option<&Text>, at: u64) -> (u8, u8) {
    (read::<1>(text, (at / 8) as usize)[0], 0x80 >> (at % 8))
}

fn getbit(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let at = offset(&args[2], None, readable(reader.is_corrected()))?;
    let (byte, mask) = byte_of(reader.string(&args[1])?.as_ref(), at);
    Ok(Value::Integer((byte & mask != 0).into()))
}

fn setbit(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let at = offset(&args[2], None, writer.string_bytes_max())?;
    let is_set = match &args[3][..] {
        b"0" => false,
        b"1" => true,
        _ => return Err(Value::error("ERR bit is not an integer or out of range")),
    };
    let (stored, offset) = (writer.string_to_change(&args[1])?, (at / 8) as usize);
    let (byte, mask) = byte_of(stored.as_ref(), at);
    let next = if is_set { byte | mask } else { byte & !mask };
    if next != byte || stored.as_ref().is_none_or(|text| text.len() <= offset) {
        writer
            .edit_string((&args[1], stored), offset + 1, |string| string.write(offset, &[next]))?;
    }
    Ok(Value::Integer((byte & mask != 0).into()))
}

/// Returns the first and last bit of a range, or `None` if it is empty. `start` and `end` are byte
/// or bit indexes; negative ones count from the end.
fn bits_of(text: &Text, (start, end): (i64, i64), in_bits: bool) -> Option<(u64, u64)> {
    let unit = if in_bits { 1 } else { 8 };
    let len = text.len() as i64 * 8 / unit;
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
    let range = bits_of(&entry, ends, in_bits).filter(|_| !is_empty);
    let Some((first, last)) = range else { return Ok(Value::Integer(0)) };
    let mut all = 0;
    entry.visit((first / 8) as usize..(last / 8) as usize + 1, |part| {
        all += simd_popcnt::popcnt(part);
        true
    });
    let [(before, _), (behind, _)] = [first, last].map(|at| byte_of(Some(&entry), at));
    let outside = (u16::from(before) >> (8 - first % 8)).count_ones()
        + (behind & 0x7f >> (last % 8)).count_ones();
    Ok(Value::count(all - u64::from(outside)))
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
    let Some((first, last)) = bits_of(&entry, (start, end), in_bits) else {
        return Ok(Value::Integer(-1));
    };
    let skipped = if wanted { 0 } else { 0xff };
    let (mut offset, mut found) = (first / 8, None);
    entry.visit(offset as usize..(last / 8) as usize + 1, |part| {
        let mut passed = 0;
        while found.is_none() && passed < part.len() {
            if part[passed..].first_chunk() == Some(&[skipped; 256]) {
                passed += 256;
                continue;
            }
            let (byte, start) = (part[passed] ^ skipped, 8 * (offset + passed as u64));
            let is_wanted = |at: &u64| byte & 0x80 >> (at % 8) != 0;
            found = (byte != 0)
                .then(|| (start.max(first)..=last.min(start + 7)).find(is_wanted))
                .flatten();
            passed += 1;
        }
        offset += part.len() as u64;
        found.is_none()
    });
    if let Some(at) = found {
        return Ok(Value::count(at));
    }
    // Without an explicit end, the value counts as padded with zeros.
    let goes_on = !wanted && args.len() < 5;
    Ok(Value::Integer(if goes_on { entry.len() as i64 * 8 } else { -1 }))
}

/// How BITOP combines its sources. Each step changes two buffers, with a part of one source. It begins with the first source and
/// zeros, and takes the other sources one at a time, since all of them may exceed the memory. The last step leaves the result in
/// the first buffer.
struct Operation {
    add: Combine,
    finish: Option<Combine>,
}

type Combine = fn(&mut [u8], &mut [u8], &[u8]);

/// Makes a [`Combine`] from a function on the bytes at one index.
macro_rules! bytewise {
    (|$first:ident, $byte:ident| $change:expr) => {
        |first, _, bytes| zip(first, bytes).for_each(|($first, $byte)| $change)
    };
    (|$first:ident, $second:ident, $byte:ident| $change:expr) => {
        |first, second, bytes| {
            for (($first, $second), $byte) in first.iter_mut().zip(second).zip(bytes) {
                $change
            }
        }
    };
}

/// BITOP combines this many bytes of each source at a time. A flat string fits.
const WINDOW_BYTES: usize = VALUE_BYTES_MAX;

fn operation(writer: &Writer<'_>, args: &[Bytes]) -> Result<Operation, Value> {
    let name = String::from_utf8_lossy(&args[1]).to_ascii_uppercase();
    let fold = |add: Combine| Operation { add, finish: None };
    // These combine the first source with the union of the others.
    let with_others = |finish: Combine| Operation {
        add: bytewise!(|_first, others, byte| *others |= byte),
        finish: Some(finish),
    };
    Ok(match &*name {
        "AND" => fold(bytewise!(|all, byte| *all &= byte)),
        "OR" => fold(bytewise!(|any, byte| *any |= byte)),
        "XOR" => fold(bytewise!(|odd, byte| *odd ^= byte)),
        "NOT" if args.len() == 4 => {
            with_others(|first, _, _| first.iter_mut().for_each(|it| *it = !*it))
        }
        "NOT" => {
            return Err(Value::error("ERR BITOP NOT must be called with a single source key."));
        }
        _ if !writer.is_redis_8() => return Err(Value::error(errors::SYNTAX)),
        "DIFF" | "DIFF1" | "ANDOR" if args.len() == 4 => {
            let error = format!("ERR BITOP {name} must be called with at least two source keys.");
            return Err(Value::error(error));
        }
        "DIFF" => fold(bytewise!(|first, byte| *first &= !byte)),
        "DIFF1" => with_others(|first, others, _| {
            zip(first, others).for_each(|(it, others)| *it = !*it & *others)
        }),
        "ANDOR" => with_others(|first, others, _| {
            zip(first, others).for_each(|(it, others)| *it &= *others)
        }),
        "ONE" => Operation {
            add: bytewise!(
                |any, several, byte| (*several, *any) = (*several | *any & byte, *any | byte)
            ),
            finish: Some(|any, several, _| zip(any, several).for_each(|(it, no)| *it &= !*no)),
        },
        _ => return Err(Value::error(errors::SYNTAX)),
    })
}

fn bitop(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let Operation { add, finish } = operation(writer, args)?;
    let source = |key: &Bytes| writer.string_to_change(key);
    let longer = |most: usize, key| source(key).map(|text| most.max(text.map_or(0, |it| it.len())));
    let len = args[3..].iter().try_fold(0, longer)?;
    if len == 0 {
        writer.remove(&args[2]);
        return Ok(Value::Integer(0));
    }
    writer.room_at(&args[2]).check(len as u64).map_err(Value::error)?;
    let window = |start: usize| {
        let range = start..len.min(start + WINDOW_BYTES);
        let mut sources = args[3..].iter().map(|key| source(key).ok().flatten());
        let mut first = sources.next().flatten().map_or(vec![], |text| text.copy(range.clone()));
        first.resize(range.len(), 0);
        // Asked for zeros, the allocator takes new pages, which costs ten times the work on them.
        let mut second = Vec::from_iter(repeat_n(black_box(0), finish.map_or(0, |_| range.len())));
        for text in sources {
            let mut done = 0;
            text.iter().for_each(|text| {
                text.visit(range.clone(), |part| {
                    add(&mut first[done..], second.get_mut(done..).unwrap_or_default(), part);
                    done += part.len();
                    true
                });
            });
            // Zeros change only the result of AND.
            if is(&args[1], "AND") {
                first[done..].fill(0);
            }
        }
        finish.iter().for_each(|finish| finish(&mut first, &mut second, &[]));
        first
    };
    let starts = (0..len).step_by(WINDOW_BYTES);
    // A flat string is quicker to make and to read. Its first edit turns it into a rope.
    let made = match len <= WINDOW_BYTES {
        true => Made::Flat(window(0)),
        false => writer.make_string(len, |all| starts.for_each(|at| all.write(at, &window(at)))).0,
    };
    writer.keep_string(&args[2], made, None)?;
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

    /// The bytes that it overlaps.
    fn bytes(self) -> Range<usize> {
        (self.at / 8) as usize..(self.at + self.width).div_ceil(8) as usize
    }

    /// Takes the number from the bytes that begin with its first one.
    fn get(self, bytes: [u8; 16]) -> i64 {
        let bits = (u128::from_be_bytes(bytes) << (self.at % 8) >> 64) as u64;
        match self.is_signed {
            true => bits as i64 >> (64 - self.width),
            false => (bits >> (64 - self.width)) as i64,
        }
    }

    fn set(self, string: &mut Edited<'_>, number: i64) {
        let (bytes, shift) = (self.bytes(), 128 - self.at % 8 - self.width);
        let mask = ((1_u128 << self.width) - 1) << shift;
        let kept = u128::from_be_bytes(string.read(bytes.start)) & !mask;
        let bits = kept | u128::from(number as u64) << shift & mask;
        string.write(bytes.start, &bits.to_be_bytes()[..bytes.len()]);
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

fn steps(
    args: &[Bytes],
    is_corrected: bool,
    bytes_max: usize,
) -> Result<Vec<(Field, Step)>, Value> {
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
            let field = Field::read(&args[at + 1], &args[at + 2], bytes_max)?;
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

/// The bytes of each field that a call names.
pub(super) fn fields_bytes(args: &[Bytes]) -> impl Iterator<Item = Range<usize>> {
    steps(args, true, STRING_BYTES_MAX).into_iter().flatten().map(|(field, _)| field.bytes())
}

impl Step {
    /// Returns the field's new value, if it gets one, and the reply.
    fn run(&self, field: Field, stored: i64) -> (Option<i64>, Value) {
        let next = match *self {
            Step::Get => return (None, Value::Integer(stored)),
            // For unsigned fields, Redis reinterprets a negative number as a large one.
            Step::Set(number, overflow) if !field.is_signed => {
                field.fit((number as u64).into(), overflow)
            }
            Step::Set(number, overflow) => field.fit(number.into(), overflow),
            Step::Add(delta, overflow) => {
                field.fit(i128::from(stored) + i128::from(delta), overflow)
            }
        };
        let shown = next.map(|next| if matches!(self, Step::Add(..)) { next } else { stored });
        (next, shown.map_or(Value::Null, Value::Integer))
    }
}

fn get_all(text: Option<&Text>, steps: &[(Field, Step)]) -> Value {
    let get =
        |(field, _): &(Field, Step)| Value::Integer(field.get(read(text, field.bytes().start)));
    Value::Array(steps.iter().map(get).collect())
}

fn bitfield(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let steps = steps(args, writer.is_corrected(), writer.string_bytes_max())?;
    let stored = writer.string_to_change(&args[1])?;
    let writes = steps.iter().filter(|(_, step)| !matches!(step, Step::Get));
    let Some(len) = writes.map(|(field, _)| field.bytes().end).max() else {
        return Ok(get_all(stored.as_ref(), &steps));
    };
    // Like SETBIT, it is no write unless it changes the string.
    let kept = |(field, step): &(Field, Step)| {
        let before = field.get(read(stored.as_ref(), field.bytes().start));
        let (next, reply) = step.run(*field, before);
        next.is_none_or(|next| next == before).then_some(reply)
    };
    if writer.store.rules().skips_empty_changes()
        && stored.as_ref().is_some_and(|text| text.len() >= len)
        && let Some(replies) = steps.iter().map(kept).collect()
    {
        return Ok(Value::Array(replies));
    }
    let run = |string: &mut Edited<'_>, (field, step): (Field, Step)| {
        let (next, reply) = step.run(field, field.get(string.read(field.bytes().start)));
        next.into_iter().for_each(|next| field.set(string, next));
        reply
    };
    writer.edit_string((&args[1], stored), len, |string| {
        Value::Array(steps.into_iter().map(|step| run(string, step)).collect())
    })
}

fn bitfield_ro(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let steps = steps(args, reader.is_corrected(), VALUE_BYTES_MAX)?;
    if steps.iter().any(|(_, step)| !matches!(step, Step::Get)) {
        return Err(Value::error("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    Ok(get_all(reader.string(&args[1])?.as_ref(), &steps))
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
