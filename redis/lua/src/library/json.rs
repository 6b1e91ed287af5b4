//! `cjson`.

use super::results::{Constant, one};
use crate::{
    TableId, Value,
    json_settings::Settings,
    machine::{Args, GLOBALS, Machine, Native, Stop, Values, raised},
    number,
};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("decode", decode),
    ("decode_invalid_numbers", |machine, args| {
        flag(&args, &mut machine.json.reads_any_number).map(|is_on| vec![Value::Boolean(is_on)])
    }),
    ("decode_max_depth", |machine, args| depth(&args, 1, &mut machine.json.decode_depth)),
    ("encode", encode),
    ("encode_invalid_numbers", |machine, args| {
        flag(&args, &mut machine.json.writes_any_number).map(|is_on| vec![Value::Boolean(is_on)])
    }),
    ("encode_keep_buffer", |machine, args| {
        flag(&args, &mut machine.json.keeps_buffer).map(|is_on| vec![Value::Boolean(is_on)])
    }),
    ("encode_max_depth", |machine, args| depth(&args, 1, &mut machine.json.encode_depth)),
    ("encode_number_precision", |machine, args| {
        option(&args, 1, &mut machine.json.precision, 1..=14)
    }),
    ("encode_sparse_array", encode_sparse_array),
    ("new", |machine, _| {
        let name = machine.text(&b"cjson"[..])?;
        one(machine.get(GLOBALS, &name).clone())
    }),
];

pub(super) fn constants() -> Vec<(&'static str, Constant)> {
    vec![
        ("null", Constant::Null),
        ("_NAME", Constant::Text("cjson")),
        ("_VERSION", Constant::Text("2.1.0")),
    ]
}

/// Updates a numeric setting if the argument is present, and returns its value.
fn option(
    args: &Args,
    at: usize,
    setting: &mut i64,
    range: std::ops::RangeInclusive<i64>,
) -> Result<Values, Stop> {
    let value = args.integer_or(at, *setting)?;
    if !range.contains(&value) {
        let (from, to) = range.into_inner();
        return Err(Stop::Argument(at, format!("expected integer between {from} and {to}")));
    }
    *setting = value;
    one(Value::Number(value as f64))
}

fn depth(args: &Args, at: usize, setting: &mut i64) -> Result<Values, Stop> {
    option(args, at, setting, 1..=i32::MAX.into())
}

fn flag(args: &Args, setting: &mut bool) -> Result<bool, Stop> {
    match args.get(1) {
        Value::Nil => {}
        Value::Boolean(is_on) => *setting = *is_on,
        _ => match &*args.text(1)? {
            b"on" => *setting = true,
            b"off" => *setting = false,
            other => {
                let other = String::from_utf8_lossy(other);
                return Err(Stop::Argument(1, format!("invalid option '{other}'")));
            }
        },
    }
    Ok(*setting)
}

fn encode_sparse_array(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let converts = flag(&args, &mut machine.json.converts_sparse)?;
    let most = i32::MAX.into();
    let mut values = vec![Value::Boolean(converts)];
    values.extend(option(&args, 2, &mut machine.json.sparse_ratio, 0..=most)?);
    values.extend(option(&args, 3, &mut machine.json.sparse_from, 0..=most)?);
    Ok(values)
}

/// A table that is being written.
enum EncodeFrame {
    Array { table: TableId, next: usize, length: usize },
    Object { table: TableId, last: Value, is_first: bool },
}

fn encode(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    if args.len() != 1 {
        return Err(Stop::Argument(1, "expected 1 argument".into()));
    }
    let (mut text, mut open) = (vec![], vec![]);
    write(machine, args.get(1), &mut text, &mut open)?;
    while let Some(innermost) = open.last_mut() {
        machine.work(1)?;
        machine.check_memory(text.len())?;
        let value = match innermost {
            EncodeFrame::Array { next, length, .. } if next == length => {
                text.push(b']');
                open.pop();
                continue;
            }
            EncodeFrame::Array { table, next, .. } => {
                *next += 1;
                if *next > 1 {
                    text.push(b',');
                }
                machine.heap.table(*table).at(*next).clone()
            }
            EncodeFrame::Object { table, last, is_first } => {
                let Some(Some((key, value))) = machine.heap.table(*table).next(last) else {
                    text.push(b'}');
                    open.pop();
                    continue;
                };
                if !std::mem::take(is_first) {
                    text.push(b',');
                }
                match &key {
                    Value::String(key) => quote(key, &mut text),
                    Value::Number(key) => {
                        text.push(b'"');
                        write_number(machine, *key, &mut text)?;
                        text.push(b'"');
                    }
                    other => {
                        return Err(cannot(other, "table key must be a number or string"));
                    }
                }
                text.push(b':');
                *last = key;
                value
            }
        };
        write(machine, &value, &mut text, &mut open)?;
    }
    machine.one_text(text)
}

fn cannot(value: &Value, reason: &str) -> Stop {
    raised(format!("Cannot serialise {}: {reason}", value.kind()))
}

/// Writes a value, or the beginning of a table.
fn write(
    machine: &mut Machine<'_>,
    value: &Value,
    text: &mut Vec<u8>,
    open: &mut Vec<EncodeFrame>,
) -> Result<(), Stop> {
    match value {
        Value::Nil | Value::Null => text.extend(b"null"),
        Value::Boolean(truth) => text.extend(truth.to_string().bytes()),
        Value::Number(number) => write_number(machine, *number, text)?,
        Value::String(part) => {
            machine.work(part.len() / 16)?;
            quote(part, text);
        }
        Value::Table(table) => {
            if open.len() as i64 >= machine.json.encode_depth {
                let depth = open.len() + 1;
                return Err(raised(format!("Cannot serialise, excessive nesting ({depth})")));
            }
            let table = *table;
            match array_length(machine, table)? {
                Some(length @ 1..) => {
                    text.push(b'[');
                    open.push(EncodeFrame::Array { table, next: 0, length });
                }
                _ => {
                    text.push(b'{');
                    open.push(EncodeFrame::Object { table, last: Value::Nil, is_first: true });
                }
            }
        }
        other => return Err(cannot(other, "type not supported")),
    }
    Ok(())
}

fn write_number(machine: &Machine<'_>, value: f64, text: &mut Vec<u8>) -> Result<(), Stop> {
    if !value.is_finite() && !machine.json.writes_any_number {
        return Err(cannot(&Value::Number(value), "must not be NaN or Inf"));
    }
    let precision = machine.json.precision as usize;
    text.extend(number::general(value, precision, false).bytes());
    Ok(())
}

/// Returns a table's array length, or `None` if it encodes as an object.
fn array_length(machine: &mut Machine<'_>, table: TableId) -> Result<Option<usize>, Stop> {
    let (mut length, mut count, mut key) = (0_usize, 0, Value::Nil);
    while let Some(Some((next, _))) = machine.heap.table(table).next(&key) {
        machine.work(1)?;
        let Value::Number(number) = next else { return Ok(None) };
        if number < 1.0 || number.fract() != 0.0 {
            return Ok(None);
        }
        (length, count) = (length.max(number as usize), count + 1);
        key = next;
    }
    let Settings { sparse_ratio, sparse_from, converts_sparse, .. } = machine.json;
    let is_sparse = sparse_ratio > 0
        && length as i64 > sparse_ratio.saturating_mul(count)
        && length as i64 > sparse_from;
    match (is_sparse, converts_sparse) {
        (true, true) => Ok(None),
        (true, false) => Err(cannot(&Value::Table(table), "excessively sparse array")),
        _ => Ok(Some(length)),
    }
}

fn quote(part: &[u8], text: &mut Vec<u8>) {
    text.push(b'"');
    for byte in part {
        match byte {
            0x08 => text.extend(b"\\b"),
            b'\t' => text.extend(b"\\t"),
            b'\n' => text.extend(b"\\n"),
            0x0c => text.extend(b"\\f"),
            b'\r' => text.extend(b"\\r"),
            b'"' | b'\\' | b'/' => text.extend([b'\\', *byte]),
            0..0x20 | 0x7f => text.extend(format!("\\u{byte:04x}").bytes()),
            other => text.push(*other),
        }
    }
    text.push(b'"');
}

/// A JSON token.
enum Token {
    Sign(u8),
    Value(Value),
    End,
    /// An invalid token, with the reason.
    Wrong(&'static str),
}

impl Token {
    /// Returns the token's name in lua-cjson.
    fn name(&self) -> &'static str {
        match self {
            Token::Sign(b'{') => "T_OBJ_BEGIN",
            Token::Sign(b'}') => "T_OBJ_END",
            Token::Sign(b'[') => "T_ARR_BEGIN",
            Token::Sign(b']') => "T_ARR_END",
            Token::Sign(b':') => "T_COLON",
            Token::Sign(_) => "T_COMMA",
            Token::Value(Value::String(_)) => "T_STRING",
            Token::Value(Value::Number(_)) => "T_NUMBER",
            Token::Value(Value::Boolean(_)) => "T_BOOLEAN",
            Token::Value(_) => "T_NULL",
            Token::End => "T_END",
            Token::Wrong(what) => what,
        }
    }
}

/// A table being decoded, and the key of its next value.
struct DecodeFrame {
    table: TableId,
    key: Value,
    end: u8,
}

struct Reader<'a> {
    text: &'a [u8],
    at: usize,
    /// Where the last token begins.
    from: usize,
}

fn decode(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    if args.len() != 1 {
        return Err(Stop::Argument(1, "expected 1 argument".into()));
    }
    let text = args.text(1)?;
    if text.len() >= 2 && text[..2].contains(&0) {
        return Err(raised("JSON parser does not support UTF-16 or UTF-32"));
    }
    let mut reader = Reader { text: &text, at: 0, from: 0 };
    let mut open: Vec<DecodeFrame> = vec![];
    let mut token = reader.next(machine)?;
    loop {
        // Expect a value, or the end of an empty array.
        let value = match token {
            Token::Value(value) => value,
            Token::Sign(begin @ (b'{' | b'[')) => {
                if open.len() as i64 >= machine.json.decode_depth {
                    let (depth, at) = (open.len() + 1, reader.at);
                    return Err(raised(format!(
                        "Found too many nested data structures ({depth}) at character {at}"
                    )));
                }
                let (table, end) = (machine.new_table(), begin + 2);
                token = reader.next(machine)?;
                if matches!(token, Token::Sign(sign) if sign == end) {
                    Value::Table(table)
                } else {
                    let mut reading = DecodeFrame { table, key: Value::Number(1.0), end };
                    if end == b'}' {
                        (reading.key, token) = reader.key(machine, token)?;
                    }
                    open.push(reading);
                    continue;
                }
            }
            other => return Err(reader.expected("value", &other)),
        };
        // Add the finished value to its parent, which may then be finished too.
        let mut value = value;
        loop {
            let next = reader.next(machine)?;
            let Some(reading) = open.last_mut() else {
                return match next {
                    Token::End => one(value),
                    other => Err(reader.expected("the end", &other)),
                };
            };
            machine.set(reading.table, reading.key.clone(), value)?;
            match next {
                Token::Sign(b',') => {
                    token = reader.next(machine)?;
                    match &mut reading.key {
                        Value::Number(number) if reading.end == b']' => *number += 1.0,
                        key => (*key, token) = reader.key(machine, token)?,
                    }
                    break;
                }
                Token::Sign(sign) if sign == reading.end => value = Value::Table(reading.table),
                other => {
                    let what = if reading.end == b']' { "array" } else { "object" };
                    return Err(reader.expected(&format!("comma or {what} end"), &other));
                }
            }
            open.pop();
        }
    }
}

impl Reader<'_> {
    fn expected(&self, what: &str, found: &Token) -> Stop {
        let at = if matches!(found, Token::Wrong(_)) { self.at } else { self.from } + 1;
        raised(format!("Expected {what} but found {} at character {at}", found.name()))
    }

    /// Parses an object key. Also returns the token after the colon.
    fn key(&mut self, machine: &mut Machine<'_>, token: Token) -> Result<(Value, Token), Stop> {
        let Token::Value(key @ Value::String(_)) = token else {
            return Err(self.expected("object key string", &token));
        };
        match self.next(machine)? {
            Token::Sign(b':') => Ok((key, self.next(machine)?)),
            other => Err(self.expected("colon", &other)),
        }
    }

    fn next(&mut self, machine: &mut Machine<'_>) -> Result<Token, Stop> {
        machine.work(1)?;
        let space = |byte: &&u8| matches!(byte, b' ' | b'\t' | b'\n' | b'\r');
        self.at += self.text[self.at..].iter().take_while(space).count();
        self.from = self.at;
        let here = &self.text[self.at..];
        let words = [
            (&b"true"[..], Value::Boolean(true)),
            (b"false", Value::Boolean(false)),
            (b"null", Value::Null),
        ];
        Ok(match here {
            [] | [0, ..] => Token::End,
            [sign @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => {
                self.at += 1;
                Token::Sign(*sign)
            }
            [b'"', ..] => match self.string() {
                Ok(text) => Token::Value(machine.text(text)?),
                Err(wrong) => Token::Wrong(wrong),
            },
            _ => {
                if let Some((word, value)) =
                    words.into_iter().find(|(word, _)| here.starts_with(word))
                {
                    self.at += word.len();
                    return Ok(Token::Value(value));
                }
                let length = number_length(here);
                match number::parse(&here[..length]) {
                    Some(number) if machine.json.reads_any_number || is_plain(&here[..length]) => {
                        self.at += length;
                        Token::Value(Value::Number(number))
                    }
                    _ if matches!(here[0], b'-' | b'0'..=b'9') => Token::Wrong("invalid number"),
                    _ => Token::Wrong("invalid token"),
                }
            }
        })
    }

    fn string(&mut self) -> Result<Vec<u8>, &'static str> {
        let mut text = vec![];
        self.at += 1;
        loop {
            let here = &self.text[self.at..];
            let plain = here.iter().position(|byte| matches!(byte, b'"' | b'\\' | 0));
            let plain = plain.unwrap_or(here.len());
            text.extend_from_slice(&here[..plain]);
            self.at += plain;
            match &here[plain..] {
                [b'"', ..] => {
                    self.at += 1;
                    return Ok(text);
                }
                [b'\\', b'u', ..] => {
                    let escape = unicode(&here[plain..]).ok_or("invalid unicode escape code")?;
                    let (found, length) = escape;
                    text.extend(found.encode_utf8(&mut [0; 4]).bytes());
                    self.at += length;
                }
                [b'\\', escape, ..] => {
                    text.push(match escape {
                        b'b' => 0x08,
                        b'f' => 0x0c,
                        b'n' => b'\n',
                        b'r' => b'\r',
                        b't' => b'\t',
                        b'"' | b'\\' | b'/' => *escape,
                        _ => return Err("invalid escape code"),
                    });
                    self.at += 2;
                }
                [b'\\'] => return Err("invalid escape code"),
                _ => return Err("unexpected end of string"),
            }
        }
    }
}

/// Decodes a `\uXXXX` escape or a surrogate pair. Also returns the bytes consumed.
fn unicode(text: &[u8]) -> Option<(char, usize)> {
    let unit = |text: &[u8]| {
        let digits = text.strip_prefix(b"\\u")?.get(..4)?;
        let is_number = digits.iter().all(u8::is_ascii_hexdigit);
        u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok().filter(|_| is_number)
    };
    let first = unit(text)?;
    if let Some(found) = char::from_u32(first.into()) {
        return Some((found, 6));
    }
    let second = unit(&text[6..])?;
    char::decode_utf16([first, second]).next()?.ok().map(|found| (found, 12))
}

/// Returns the length of the prefix that C would parse as a number.
fn number_length(text: &[u8]) -> usize {
    let digits = |from: usize, fits: fn(&u8) -> bool| {
        from + text[from.min(text.len())..].iter().take_while(|byte| fits(byte)).count()
    };
    let start = usize::from(matches!(text, [b'-' | b'+', ..]));
    let rest = &text[start..];
    for word in ["infinity", "inf", "nan"] {
        if rest.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes())) {
            return start + word.len();
        }
    }
    if let [b'0', b'x' | b'X', digit, ..] = rest
        && digit.is_ascii_hexdigit()
    {
        return digits(start + 2, u8::is_ascii_hexdigit);
    }
    let mut end = digits(start, u8::is_ascii_digit);
    if text.get(end) == Some(&b'.') {
        end = digits(end + 1, u8::is_ascii_digit);
    }
    if let Some(b'e' | b'E') = text.get(end) {
        let from = end + 1 + usize::from(matches!(text.get(end + 1), Some(b'+' | b'-')));
        let exponent = digits(from, u8::is_ascii_digit);
        end = if exponent > from { exponent } else { end };
    }
    end
}

/// Whether standard JSON allows this form of number.
fn is_plain(text: &[u8]) -> bool {
    match text.strip_prefix(b"-").unwrap_or(text) {
        [b'0', next, ..] => !next.is_ascii_alphanumeric(),
        [first, ..] => first.is_ascii_digit(),
        [] => false,
    }
}
