//! Writes JSON: the compact text of what a client has sent, and that text with spaces again.

use std::{collections::BTreeMap, fmt, io::Write};

use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use crate::{DEPTH_MAX, DOCUMENT_BYTES_MAX, Error, Node, Type, text::ESCAPED};

/// Returns the compact text of a JSON value. A name that stands twice keeps its first place and its last value.
///
/// # Errors
/// The input is no JSON, or exceeds a limit.
pub fn compact(input: &[u8]) -> Result<Vec<u8>, Error> {
    let (mut text, mut parser) =
        (Vec::with_capacity(input.len()), serde_json::Deserializer::from_slice(input));
    let parsed = Writer(&mut text).deserialize(&mut parser).and_then(|()| parser.end());
    match parsed.map_err(|error| error.to_string()) {
        Err(why) if why.starts_with("recursion") => Err(Error::TooDeep),
        Err(why) => Err(Error::Syntax(why)),
        Ok(()) if text.len() > DOCUMENT_BYTES_MAX => Err(Error::TooLarge),
        Ok(()) => Ok(text),
    }
}

/// Appends a string in quotes. The spelling is stored, so it must not depend on the version of a library.
pub fn put_string(text: &mut Vec<u8>, mut string: &[u8]) {
    text.push(b'"');
    let is_special = |byte: &u8| matches!(byte, ..0x20 | b'"' | b'\\');
    loop {
        // Whole chunks are tested without a branch for each byte.
        let chunks = string.as_chunks::<32>().0.iter();
        let is_plain =
            |chunk: &&[u8; 32]| !chunk.iter().fold(false, |any, it| any | is_special(it));
        let plain = 32 * chunks.take_while(is_plain).count();
        let Some(at) = string[plain..].iter().position(is_special).map(|at| at + plain) else {
            break;
        };
        text.extend_from_slice(&string[..at]);
        match ESCAPED[0].iter().position(|it| *it == string[at]) {
            Some(known) => text.extend([b'\\', ESCAPED[1][known]]),
            None => _ = write!(text, "\\u{:04x}", string[at]),
        }
        string = &string[at + 1..];
    }
    text.extend_from_slice(string);
    text.push(b'"');
}

/// Appends the shortest digits of a finite number, as Redis does: `1000.0`, `0.00001`, `1e30`.
pub fn put_float(text: &mut Vec<u8>, number: f64) {
    _ = match (1e-5..1e-4).contains(&number.abs()) {
        true => write!(text, "{number}"),
        false => write!(text, "{number:?}"),
    };
}

struct Writer<'a>(&'a mut Vec<u8>);

impl Writer<'_> {
    fn put<E>(self, bytes: &[u8]) -> Result<(), E> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    /// Ends an array or an object, whose last element has a comma behind it.
    fn close<E>(self, bracket: u8) -> Result<(), E> {
        self.0.pop_if(|last| *last == b',');
        self.put(&[bracket])
    }
}

impl<'de> DeserializeSeed<'de> for Writer<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Writer<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.put(b"null")
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.put(if value { b"true" } else { b"false" })
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        self.put(itoa::Buffer::new().format(value).as_bytes())
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.put(itoa::Buffer::new().format(value).as_bytes())
    }

    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        put_float(self.0, value);
        Ok(())
    }

    fn visit_str<E>(self, value: &str) -> Result<(), E> {
        put_string(self.0, value.as_bytes());
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        self.0.push(b'[');
        while elements.next_element_seed(Writer(self.0))?.is_some() {
            self.0.push(b',');
        }
        self.close(b']')
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        self.0.push(b'{');
        // Where each member begins, where its name ends, and where it ends.
        let (mut members, first) = (vec![], self.0.len());
        let mut start = first;
        while map.next_key_seed(Writer(self.0))?.is_some() {
            let colon = self.0.len();
            self.0.push(b':');
            map.next_value_seed(Writer(self.0))?;
            self.0.push(b',');
            members.push((start, colon, self.0.len()));
            start = self.0.len();
        }
        let name = |member: &(usize, usize, usize)| &self.0[member.0..member.1];
        members.sort_by_key(name);
        if members.array_windows().any(|[one, next]| name(one) == name(next)) {
            let alike = members.chunk_by(|one, next| name(one) == name(next));
            let kept = BTreeMap::from_iter(alike.map(|all| (all[0].0, all[all.len() - 1])));
            let kept = Vec::from_iter(kept.values().map(|it| &self.0[it.0..it.2])).concat();
            self.0.splice(first.., kept);
        }
        self.close(b'}')
    }
}

/// The spaces that `JSON.GET` adds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Layout<'a> {
    /// What stands at the start of a line, once for each level.
    pub indent: &'a [u8],
    /// What ends a line.
    pub newline: &'a [u8],
    /// What follows a colon.
    pub space: &'a [u8],
}

impl Layout<'_> {
    /// Lays out a compact text. Returns `None` if the result exceeds `bytes_max`.
    pub fn apply(&self, text: Vec<u8>, bytes_max: usize) -> Option<Vec<u8>> {
        if *self == Layout::default() {
            return Some(text);
        }
        let mut out = vec![];
        self.put(Node::of(&text), &mut out, bytes_max).map(|()| out)
    }

    fn put(&self, node: Node<'_>, out: &mut Vec<u8>, bytes_max: usize) -> Option<()> {
        let line = |out: &mut Vec<u8>, depth: usize| {
            (out.len() + self.newline.len() + depth * self.indent.len() <= bytes_max).then(|| {
                out.extend_from_slice(self.newline);
                (0..depth).for_each(|_| out.extend_from_slice(self.indent));
            })
        };
        // A reply wraps documents in an object of arrays.
        let is_nested =
            matches!(node.kind(), Type::Array | Type::Object) && node.depth() <= DEPTH_MAX + 2;
        let (true, [open, _, .., close]) = (is_nested, node.stored()) else {
            out.extend_from_slice(node.stored());
            return Some(());
        };
        out.push(*open);
        for child in node.children() {
            line(out, child.depth())?;
            if !child.head().is_empty() {
                out.extend([child.head(), self.space].concat());
            }
            self.put(child, out, bytes_max)?;
            out.push(b',');
        }
        out.pop();
        line(out, node.depth())?;
        out.push(*close);
        Some(())
    }
}
