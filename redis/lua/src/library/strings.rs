//! `string`.

use std::{borrow::Cow, rc::Rc};

use memchr::memmem;

use super::{
    format::format,
    pattern::Matcher,
    results::{number, one},
};
use crate::{
    Value,
    machine::{Args, Function, Machine, Native, Stop, Values, raised},
};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("byte", byte),
    ("char", char),
    ("dump", |_, _| Err(raised("unable to dump given function"))),
    ("find", |machine, args| find(machine, args, true)),
    ("format", format),
    ("gfind", gmatch),
    ("gmatch", gmatch),
    ("gsub", gsub),
    ("len", |_, args| number(args.text(1)?.len() as f64)),
    ("lower", |machine, args| machine.one_text(args.text(1)?.to_ascii_lowercase())),
    ("match", |machine, args| find(machine, args, false)),
    ("rep", rep),
    ("reverse", |machine, args| {
        let text: Vec<u8> = args.text(1)?.iter().rev().copied().collect();
        machine.one_text(text)
    }),
    ("sub", sub),
    ("upper", |machine, args| machine.one_text(args.text(1)?.to_ascii_uppercase())),
];

/// Resolves a string position. A negative one counts from the end.
fn place(place: i64, length: usize) -> i64 {
    if place < 0 { (length as i64 + place + 1).max(0) } else { place }
}

/// Returns the substring from `from` through `to`.
fn part(text: &[u8], from: i64, to: i64) -> &[u8] {
    let (from, to) = (place(from, text.len()).max(1), place(to, text.len()));
    text.get(from as usize - 1..(to as usize).min(text.len())).unwrap_or(&[])
}

fn sub(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let text = args.text(1)?;
    let part = part(&text, args.integer(2)?, args.integer_or(3, -1)?);
    machine.one_text(part.to_vec())
}

fn byte(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let text = args.text(1)?;
    let from = place(args.integer_or(2, 1)?, text.len());
    let part = part(&text, from, args.integer_or(3, from)?);
    if part.len() > 7000 {
        return Err(raised("stack overflow (string slice too long)"));
    }
    machine.work(part.len())?;
    Ok(part.iter().map(|byte| Value::Number((*byte).into())).collect())
}

fn char(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let byte = |number| {
        let byte = u8::try_from(args.integer(number)?);
        byte.map_err(|_| Stop::Argument(number, "invalid value".into()))
    };
    let text: Vec<u8> = (1..=args.len()).map(byte).collect::<Result<_, _>>()?;
    machine.one_text(text)
}

fn rep(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let (text, count) = (args.text(1)?, usize::try_from(args.integer(2)?).unwrap_or(0));
    machine.check_memory(text.len().saturating_mul(count))?;
    machine.one_text(text.repeat(count))
}

fn find(machine: &mut Machine<'_>, args: Args, wants_places: bool) -> Result<Values, Stop> {
    let (text, pattern) = (args.text(1)?, args.text(2)?);
    let from = place(args.integer_or(3, 1)?, text.len()).clamp(1, text.len() as i64 + 1);
    let from = from as usize - 1;
    let is_plain =
        args.get(4).is_true() || !pattern.iter().any(|byte| b"^$*+?.([%-".contains(byte));
    if wants_places && is_plain {
        let bytes = text.len() - from + pattern.len();
        machine.work(if machine.is_metered() { bytes / 64 } else { bytes / 4 })?;
        return Ok(match memmem::find(&text[from..], &pattern) {
            Some(at) => {
                [from + at + 1, from + at + pattern.len()].map(|at| Value::Number(at as f64)).into()
            }
            None => vec![Value::Nil],
        });
    }
    let (is_anchored, pattern) = match pattern.strip_prefix(b"^") {
        Some(pattern) => (true, pattern),
        None => (false, &*pattern),
    };
    let mut matcher = Matcher::new(machine, &text, pattern);
    let last = if is_anchored { from } else { text.len() };
    let mut found = None;
    for at in from..=last {
        if let Some(end) = matcher.fits_at(at)? {
            found = Some((at, end));
            break;
        }
    }
    machine.work(matcher.steps(machine))?;
    let Some(whole) = found else { return one(Value::Nil) };
    if !wants_places {
        return matcher.values(machine, whole);
    }
    let mut values = vec![Value::Number((whole.0 + 1) as f64), Value::Number(whole.1 as f64)];
    if matcher.count() > 0 {
        values.extend(matcher.values(machine, whole)?);
    }
    Ok(values)
}

fn gmatch(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let (text, pattern) = (args.text(1)?.into_owned(), args.text(2)?.into_owned());
    // The iterator's state.
    let kept = [machine.text(text)?, machine.text(pattern)?, Value::Number(0.0)];
    let next = machine.heap.add_function(Function::Native(next_match, Rc::new(kept)));
    one(Value::Function(next))
}

fn next_match(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let [Value::String(text), Value::String(pattern), Value::Number(from)] =
        machine.heap.kept(args.function)
    else {
        return Ok(vec![]);
    };
    let (text, pattern, from) = (text.clone(), pattern.clone(), *from as usize);
    let mut matcher = Matcher::new(machine, &text, &pattern);
    for at in from..=text.len() {
        if let Some(end) = matcher.fits_at(at)? {
            machine.work(matcher.steps(machine))?;
            let next = if end == at { end + 1 } else { end };
            let kept = [
                Value::String(text.clone()),
                Value::String(pattern.clone()),
                Value::Number(next as f64),
            ];
            machine.heap.keep(args.function, Rc::new(kept));
            return matcher.values(machine, (at, end));
        }
    }
    machine.work(matcher.steps(machine))?;
    one(Value::Nil)
}

/// Returns the replacement for a match, if any.
fn replacement(
    machine: &mut Machine<'_>,
    matcher: &Matcher<'_>,
    by: &Value,
    whole: (usize, usize),
) -> Result<Value, Stop> {
    match by {
        Value::Table(_) => {
            let key = matcher.value(machine, 0, whole)?;
            machine.index(by, &key, 0)
        }
        Value::Function(_) => {
            let values = matcher.values(machine, whole)?;
            Ok(machine.call(by, values)?.into_iter().next().unwrap_or_default())
        }
        by => {
            let (by, mut text) = (Machine::as_text(by).unwrap_or_default(), vec![]);
            let mut rest = &by[..];
            while let [byte, after @ ..] = rest {
                rest = after;
                match (byte, after.first()) {
                    (b'%', Some(digit)) => {
                        rest = &after[1..];
                        let number = digit.wrapping_sub(b'1');
                        match digit {
                            b'0' => text.extend_from_slice(matcher.text_of(whole)),
                            b'1'..=b'9' => {
                                let value = matcher.value(machine, number.into(), whole)?;
                                text.extend(Machine::as_text(&value).unwrap_or_default());
                            }
                            other => text.push(*other),
                        }
                    }
                    (b'%', None) => text.push(0),
                    (byte, _) => text.push(*byte),
                }
            }
            machine.text(text)
        }
    }
}

fn gsub(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let (text, pattern, by) = (args.text(1)?, args.text(2)?, args.get(3));
    if !matches!(by, Value::String(_) | Value::Number(_) | Value::Table(_) | Value::Function(_)) {
        return Err(Stop::Argument(3, "string/function/table expected".into()));
    }
    let most = args.integer_or(4, text.len() as i64 + 1)?;
    let (is_anchored, pattern) = match pattern.strip_prefix(b"^") {
        Some(pattern) => (true, pattern),
        None => (false, &*pattern),
    };
    let (mut made, mut at, mut count): (Vec<u8>, _, _) = (vec![], 0, 0);
    while count < most {
        let mut matcher = Matcher::new(machine, &text, pattern);
        let found = matcher.fits_at(at)?;
        machine.work(matcher.steps(machine))?;
        if let Some(end) = found {
            count += 1;
            let value = replacement(machine, &matcher, by, (at, end))?;
            let part = match (value.is_true(), Machine::as_text(&value)) {
                (false, _) => Cow::Borrowed(&text[at..end]),
                (true, Some(part)) => Cow::Owned(part.to_vec()),
                _ => return Err(raised(format!("invalid replacement value (a {})", value.kind()))),
            };
            machine.check_memory(made.len() + part.len())?;
            made.extend_from_slice(&part);
        }
        match found {
            Some(end) if end > at => at = end,
            _ if at < text.len() => {
                made.push(text[at]);
                at += 1;
            }
            _ => break,
        }
        if is_anchored {
            break;
        }
    }
    made.extend_from_slice(&text[at.min(text.len())..]);
    Ok(vec![machine.text(made)?, Value::Number(count as f64)])
}
