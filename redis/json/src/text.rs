//! Finds the ends of values in a compact text. No text, however damaged, makes these functions panic.

use std::{borrow::Cow, collections::BTreeMap};

/// The offset behind the string that begins at `at`.
pub(crate) fn string_end(text: &[u8], mut at: usize) -> usize {
    at += 1;
    while let Some(found) = text.get(at..).and_then(|rest| memchr::memchr2(b'"', b'\\', rest)) {
        if text[at + found] == b'"' {
            return at + found + 1;
        }
        at += found + 2;
    }
    text.len()
}

/// The offset behind the value that begins at `at`, and its deepest nesting.
pub(crate) fn value_end(text: &[u8], mut at: usize) -> (usize, usize) {
    let (mut depth, mut deepest) = (0_usize, 0);
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => at = string_end(text, at) - 1,
            b'[' | b'{' => (depth, deepest) = (depth + 1, deepest.max(depth + 1)),
            b',' | b']' | b'}' if depth == 0 => break,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        at += 1;
    }
    (at, deepest)
}

/// The ends of the arrays and objects that are longer than `bytes`, by their starts. It takes one pass at any nesting.
pub(crate) fn long_values(text: &[u8], bytes: usize) -> BTreeMap<usize, usize> {
    let (mut ends, mut open, mut at) = (BTreeMap::new(), vec![], 0);
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => at = string_end(text, at) - 1,
            b'[' | b'{' => open.push(at),
            b']' | b'}' => {
                ends.extend(open.pop().filter(|it| at - it >= bytes).map(|it| (it, at + 1)))
            }
            _ => {}
        }
        at += 1;
    }
    ends
}

/// The characters that have an escape of their own, and the letters of those escapes.
pub(crate) const ESCAPED: [&[u8; 7]; 2] = [b"\"\\\x08\x0c\n\r\t", b"\"\\bfnrt"];

/// The bytes of a compact string, from the pieces of the text between its quotes. An escape may span pieces.
pub(crate) fn unescaped<'a>(
    mut pieces: impl Iterator<Item = &'a [u8]>,
) -> impl Iterator<Item = &'a [u8]> {
    const CONTROLS: &[u8; 32] = b"\0\x01\x02\x03\x04\x05\x06\x07\x08\t\n\x0b\x0c\r\x0e\x0f\
                                  \x10\x11\x12\x13\x14\x15\x16\x17\x18\x19\x1a\x1b\x1c\x1d\x1e\x1f";
    let mut rest: &[u8] = &[];
    std::iter::from_fn(move || {
        while rest.is_empty() {
            rest = pieces.next()?;
        }
        let plain = memchr::memchr(b'\\', rest).unwrap_or(rest.len());
        if plain > 0 {
            return rest.split_off(..plain);
        }
        let mut escape = std::iter::from_fn(|| {
            while rest.is_empty() {
                rest = pieces.next()?;
            }
            rest.split_off_first()
        });
        let byte = match escape.nth(1)? {
            b'u' => {
                let add = |all: u32, digit: &u8| Some(all << 4 | char::from(*digit).to_digit(16)?);
                CONTROLS.get(escape.take(4).try_fold(0, add)? as usize)?
            }
            letter => &ESCAPED[0][ESCAPED[1].iter().position(|it| it == letter)?],
        };
        Some(std::slice::from_ref(byte))
    })
}

/// The value of a string.
pub(crate) fn unquoted(text: &[u8]) -> Cow<'_, [u8]> {
    match text {
        [b'"', plain @ .., b'"'] if memchr::memchr(b'\\', plain).is_none() => plain.into(),
        _ => serde_json::from_slice::<String>(text).unwrap_or_default().into_bytes().into(),
    }
}
