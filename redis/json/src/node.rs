//! A value within a compact text. No text, however damaged, makes these functions panic.

use std::{borrow::Cow, cmp::Ordering, iter, ops::Range};

use crate::DEPTH_MAX;

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Type {
    /// `null`.
    Null,
    /// `true` or `false`.
    Boolean,
    /// An integer or a float.
    Number,
    /// Text.
    String,
    /// Values in order.
    Array,
    /// Values with names.
    Object,
}

/// A JSON number.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub enum Number {
    /// It was written without a point or an exponent, and fits.
    Integer(i64),
    /// Any other.
    Float(f64),
}

impl Number {
    /// The nearest float.
    pub fn to_f64(self) -> f64 {
        match self {
            Number::Integer(number) => number as f64,
            Number::Float(number) => number,
        }
    }
}

/// A value in a document.
#[derive(Clone, Copy, Debug)]
pub struct Node<'a> {
    document: &'a [u8],
    /// Where its name begins. Without one, that is `start`.
    head: usize,
    start: usize,
    end: usize,
    depth: usize,
}

/// The offset behind the string that begins at `at`.
fn string_end(text: &[u8], mut at: usize) -> usize {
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
fn value_end(text: &[u8], mut at: usize) -> (usize, usize) {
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

fn unquoted(text: &[u8]) -> Cow<'_, [u8]> {
    match text {
        [b'"', plain @ .., b'"'] if memchr::memchr(b'\\', plain).is_none() => plain.into(),
        _ => serde_json::from_slice::<String>(text).unwrap_or_default().into_bytes().into(),
    }
}

impl<'a> Node<'a> {
    /// The root of a compact text.
    pub fn of(document: &'a [u8]) -> Node<'a> {
        Node { document, head: 0, start: 0, end: document.len(), depth: 0 }
    }

    /// Its compact text.
    pub fn text(self) -> &'a [u8] {
        &self.document[self.start..self.end]
    }

    /// Its name in quotes and the colon, if it is a member of an object.
    pub(crate) fn head(self) -> &'a [u8] {
        &self.document[self.head..self.start]
    }

    /// Its name, if it is a member of an object.
    pub fn name(self) -> Cow<'a, [u8]> {
        self.head().strip_suffix(b":").map(unquoted).unwrap_or_default()
    }

    /// Where it stands in its document.
    pub fn range(self) -> Range<usize> {
        self.start..self.end
    }

    /// The number of arrays and objects around it.
    pub fn depth(self) -> usize {
        self.depth
    }

    /// The deepest nesting within it.
    pub fn height(self) -> usize {
        value_end(self.text(), 0).1
    }

    /// Its type.
    pub fn kind(self) -> Type {
        match self.text().first() {
            Some(b'{') => Type::Object,
            Some(b'[') => Type::Array,
            Some(b'"') => Type::String,
            Some(b't' | b'f') => Type::Boolean,
            Some(b'-' | b'0'..=b'9') => Type::Number,
            _ => Type::Null,
        }
    }

    /// The name of its type in Redis.
    pub fn type_name(self) -> &'static str {
        match self.kind() {
            Type::Null => "null",
            Type::Boolean => "boolean",
            Type::Number if self.text().iter().any(|it| matches!(it, b'.' | b'e')) => "number",
            Type::Number => "integer",
            Type::String => "string",
            Type::Array => "array",
            Type::Object => "object",
        }
    }

    /// Its value, if it is a number.
    pub fn number(self) -> Option<Number> {
        let text = str::from_utf8((self.kind() == Type::Number).then(|| self.text())?).ok()?;
        let float = || text.parse().ok().filter(|it: &f64| it.is_finite()).map(Number::Float);
        text.parse().ok().map(Number::Integer).or_else(float)
    }

    /// Its value, if it is a string.
    pub fn string(self) -> Option<Cow<'a, [u8]>> {
        (self.kind() == Type::String).then(|| unquoted(self.text()))
    }

    /// The elements of an array, or the members of an object.
    pub fn children(self) -> impl Iterator<Item = Node<'a>> + use<'a> {
        let (kind, text) = (self.kind(), &self.document[..self.end.saturating_sub(1)]);
        let mut at =
            if matches!(kind, Type::Array | Type::Object) { self.start + 1 } else { self.end };
        iter::from_fn(move || {
            let head = Some(at).filter(|at| *at < text.len())?;
            let start =
                if kind == Type::Object { text.len().min(string_end(text, at) + 1) } else { at };
            let end = value_end(text, start).0;
            at = end + 1;
            Some(Node { head, start, end, depth: self.depth + 1, ..self })
        })
    }

    /// The member whose [`Node::head`] this is.
    pub(crate) fn member(self, head: &[u8]) -> Option<Node<'a>> {
        (self.kind() == Type::Object).then(|| self.children().find(|it| it.head() == head))?
    }

    /// Orders two numbers or two strings.
    pub(crate) fn compare(self, other: Node<'_>) -> Option<Ordering> {
        match (self.number(), other.number()) {
            (Some(Number::Integer(one)), Some(Number::Integer(other))) => Some(one.cmp(&other)),
            (Some(one), Some(other)) => one.to_f64().partial_cmp(&other.to_f64()),
            _ => Some(self.string()?.cmp(&other.string()?)),
        }
    }

    /// Whether both have the same value and the same types. The order of members does not count.
    pub fn is_same(self, other: Node<'_>) -> bool {
        let (one, two) = (self.text(), other.text());
        if one == two || one.len() != two.len() || self.kind() != other.kind() {
            return one == two;
        }
        let [mut ones, mut others] = [self, other].map(|it| Vec::from_iter(it.children()));
        ones.sort_by_key(|it| it.head());
        others.sort_by_key(|it| it.head());
        let is_same = |(one, other): (&Node<'_>, &Node<'_>)| {
            one.head() == other.head() && one.is_same(*other)
        };
        self.depth < DEPTH_MAX
            && !ones.is_empty()
            && ones.len() == others.len()
            && ones.iter().zip(&others).all(is_same)
    }
}
