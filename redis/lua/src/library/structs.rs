//! `struct`: packs numbers and strings in C's binary layout.

use super::results::number;
use crate::{
    Value,
    machine::{Args, Machine, Native, Stop, Values, raised},
};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("pack", pack),
    ("size", |_, args| {
        let (format, mut size) = (args.text(1)?, 0_usize);
        let mut items = Items::new(&format);
        while let Some(item) = items.next()? {
            let is_open = item.size == 0 && matches!(item.kind, b's' | b'c');
            if is_open {
                let option = if item.kind == b's' { "s" } else { "c0" };
                return Err(Stop::Argument(1, format!("option '{option}' has no fixed size")));
            }
            size += item.padding(size) + item.size;
        }
        number(size as f64)
    }),
    ("unpack", unpack),
];

const NUMBER_BYTES_MAX: usize = 32;

/// One item of a format.
struct Item {
    kind: u8,
    size: usize,
    is_big_endian: bool,
    alignment: usize,
}

impl Item {
    /// Returns the padding needed at offset `at`.
    fn padding(&self, at: usize) -> usize {
        if self.size == 0 || self.kind == b'c' {
            return 0;
        }
        let alignment = self.size.min(self.alignment);
        // Matches the C library, even if the alignment is not a power of two.
        (alignment - (at & (alignment - 1))) & (alignment - 1)
    }
}

struct Items<'a> {
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Items<'a> {
    fn new(format: &'a [u8]) -> Items<'a> {
        Items { rest: format, is_big_endian: false, alignment: 1 }
    }

    fn number(&mut self, otherwise: usize) -> Result<usize, Stop> {
        let count = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (digits, after) = self.rest.split_at(count);
        self.rest = after;
        if digits.is_empty() {
            return Ok(otherwise);
        }
        let read =
            |number: i32, digit: &u8| number.checked_mul(10)?.checked_add(i32::from(digit - b'0'));
        let number = digits.iter().try_fold(0, read);
        number.map(|number| number as usize).ok_or_else(|| raised("integral size overflow"))
    }

    /// Returns the next format item that represents a value or a byte.
    fn next(&mut self) -> Result<Option<Item>, Stop> {
        while let [kind, after @ ..] = self.rest {
            self.rest = after;
            let size = match kind {
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'f' => 4,
                b'l' | b'L' | b'T' | b'd' => 8,
                b's' => 0,
                b'c' => self.number(1)?,
                b'i' | b'I' => {
                    let size = self.number(4)?;
                    if size > NUMBER_BYTES_MAX {
                        return Err(raised(format!(
                            "integral size {size} is larger than limit of {NUMBER_BYTES_MAX}"
                        )));
                    }
                    size
                }
                b' ' => continue,
                b'<' | b'>' => {
                    self.is_big_endian = *kind == b'>';
                    continue;
                }
                b'!' => {
                    let alignment = self.number(8)?;
                    if !alignment.is_power_of_two() {
                        return Err(raised(format!("alignment {alignment} is not a power of 2")));
                    }
                    self.alignment = alignment;
                    continue;
                }
                other => {
                    let other = char::from(*other);
                    return Err(Stop::Argument(1, format!("invalid format option '{other}'")));
                }
            };
            let (kind, is_big_endian, alignment) = (*kind, self.is_big_endian, self.alignment);
            return Ok(Some(Item { kind, size, is_big_endian, alignment }));
        }
        Ok(None)
    }
}

fn pack(machine: &mut Machine<'_>, mut args: Args) -> Result<Values, Stop> {
    // The C library pushes a nil after the arguments, which shows in its error messages.
    args.values.push(Value::Nil);
    let (format, mut made, mut arg): (_, Vec<u8>, _) = (args.text(1)?, vec![], 1);
    let mut items = Items::new(&format);
    while let Some(item) = items.next()? {
        machine.check_memory(made.len() + item.size)?;
        made.resize(made.len() + item.padding(made.len()), 0);
        if item.kind == b'x' {
            made.push(0);
            continue;
        }
        arg += 1;
        let mut bytes = match item.kind {
            b's' | b'c' => {
                let text = args.text(arg)?;
                let size = if item.size == 0 { text.len() } else { item.size };
                let part = text.get(..size);
                let part =
                    part.ok_or_else(|| Stop::Argument(arg + 1, "string too short".into()))?;
                made.extend_from_slice(part);
                if item.kind == b's' {
                    made.push(0);
                }
                continue;
            }
            b'f' => (args.number(arg)? as f32).to_le_bytes().to_vec(),
            b'd' => args.number(arg)?.to_le_bytes().to_vec(),
            _ => {
                let number = args.number(arg)?;
                let whole = crate::number::unsigned(number);
                let mut bytes = whole.to_le_bytes().to_vec();
                bytes.resize(item.size, 0);
                bytes
            }
        };
        if item.is_big_endian {
            bytes.reverse();
        }
        made.extend(bytes);
    }
    machine.one_text(made)
}

fn unpack(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let (format, data) = (args.text(1)?, args.text(2)?);
    let mut at = usize::try_from(args.integer_or(3, 1)?.saturating_sub(1))
        .map_err(|_| Stop::Argument(3, "offset must be 1 or greater".into()))?;
    let mut items = Items::new(&format);
    let mut values: Vec<Value> = vec![];
    while let Some(mut item) = items.next()? {
        machine.work(1)?;
        at = at.saturating_add(item.padding(at));
        let short = || Stop::Argument(2, "data string too short".into());
        if item.kind == b'c' && item.size == 0 {
            match values.pop() {
                Some(Value::Number(size)) => item.size = size as usize,
                _ => return Err(raised("format 'c0' needs a previous size")),
            }
        }
        let rest = data.get(at..).ok_or_else(short)?;
        let part = rest.get(..item.size).ok_or_else(short)?;
        at += item.size;
        let mut bytes = part.to_vec();
        if item.is_big_endian {
            bytes.reverse();
        }
        values.push(match item.kind {
            b'x' => continue,
            b'c' => machine.text(part.to_vec())?,
            b's' => {
                let end = rest.iter().position(|byte| *byte == 0);
                let end = end.ok_or_else(|| raised("unfinished string in data"))?;
                at += end + 1;
                machine.text(rest[..end].to_vec())?
            }
            b'f' => Value::Number(f32::from_le_bytes(bytes.try_into().unwrap_or_default()).into()),
            b'd' => Value::Number(f64::from_le_bytes(bytes.try_into().unwrap_or_default())),
            kind => {
                let bits = 8 * item.size.min(8);
                bytes.resize(8, 0);
                let whole = u64::from_le_bytes(bytes.try_into().unwrap_or_default());
                Value::Number(match kind.is_ascii_lowercase() && bits > 0 {
                    true => ((whole << (64 - bits)) as i64 >> (64 - bits)) as f64,
                    false => whole as f64,
                })
            }
        });
    }
    values.push(Value::Number((at + 1) as f64));
    Ok(values)
}
