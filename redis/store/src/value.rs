//! Reply values of Redis commands.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A message for the subscribers of its channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// The channel.
    pub channel: Bytes,
    /// The message.
    pub message: Bytes,
    /// Whether this is a shard channel (SPUBLISH).
    pub is_of_shard: bool,
}

/// A reply. The variants follow RESP3, and map to RESP2 as in Redis.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Value {
    /// A status, such as `OK`: one line.
    Simple(Bytes),
    /// A one-line error whose first word is the error code.
    Error(Bytes),
    /// An integer.
    Integer(i64),
    /// A byte string.
    Bulk(Bytes),
    /// Human-readable text, such as INFO. In RESP2 a byte string.
    Verbatim(Bytes),
    /// Null. In RESP2 a null byte string.
    Null,
    /// A null array in RESP2. In RESP3 the same as [`Value::Null`].
    NullArray,
    /// Values in order.
    Array(Vec<Value>),
    /// A map. In RESP2 an array of alternating keys and values.
    Map(Vec<(Value, Value)>),
    /// Ordered pairs. In RESP2 a flat array.
    Pairs(Vec<(Value, Value)>),
    /// Unordered values. In RESP2 an array.
    Set(Vec<Value>),
    /// A floating-point number. In RESP2 a byte string.
    Double(f64),
    /// A preformatted floating-point number.
    Decimal(Bytes),
    /// True or false. In RESP2 1 or 0.
    Boolean(bool),
    /// Name/value pairs. In RESP2 an array of two-element arrays.
    Named(Vec<(Value, Value)>),
    /// An out-of-band message. In RESP2 an array.
    Push(Vec<Value>),
    /// A script's reply and its published messages, which the gateway sends.
    Telling(Box<Value>, Vec<Publication>),
}

/// Wraps a script's reply and messages in a further [`Value::Telling`], whose channels are the keys that it has read.
pub(crate) fn with_reads(answer: Value, keys: impl IntoIterator<Item = Bytes>) -> Value {
    let answer = match answer {
        Value::Telling(..) => answer,
        answer => Value::Telling(Box::new(answer), vec![]),
    };
    let read = |channel| Publication { channel, message: Bytes::new(), is_of_shard: false };
    Value::Telling(Box::new(answer), keys.into_iter().map(read).collect())
}

/// Takes the keys that a script has read from its reply, if that names them.
pub fn take_reads(reply: &mut Value) -> Option<Vec<Bytes>> {
    let is_wrapped =
        matches!(reply, Value::Telling(inner, _) if matches!(**inner, Value::Telling(..)));
    is_wrapped.then(|| reply.take_published().into_iter().map(|read| read.channel).collect())
}

/// No command returns NaN.
impl Eq for Value {}

impl Value {
    /// The status `OK`.
    pub const OK: Value = Value::Simple(Bytes::from_static(b"OK"));

    /// Overhead per value; see [`Value::weight`].
    pub const HEAD_BYTES: usize = 8;

    /// Takes the published messages from this value and its nested values.
    pub fn take_published(&mut self) -> Vec<Publication> {
        match self {
            Value::Telling(answer, published) => {
                let published = std::mem::take(published);
                *self = std::mem::replace(answer, Value::Null);
                published
            }
            Value::Array(parts) => parts.iter_mut().flat_map(Value::take_own).collect(),
            _ => vec![],
        }
    }

    fn take_own(&mut self) -> Vec<Publication> {
        match self {
            Value::Telling(..) => self.take_published(),
            _ => vec![],
        }
    }

    /// Counts this value and all that it contains.
    pub fn elements(&self) -> usize {
        1 + match self {
            Value::Array(values) | Value::Set(values) | Value::Push(values) => {
                values.iter().map(Value::elements).sum()
            }
            Value::Map(pairs) | Value::Pairs(pairs) | Value::Named(pairs) => {
                pairs.iter().map(|(key, value)| key.elements() + value.elements()).sum()
            }
            Value::Telling(answer, publications) => answer.elements() + publications.len(),
            _ => 0,
        }
    }

    /// Returns the size of the contents, plus a fixed overhead per value.
    pub fn weight(&self) -> usize {
        // Most items are strings, which need no call.
        let of = |item: &Value| match item {
            Value::Bulk(bytes) => Value::HEAD_BYTES + bytes.len(),
            item => item.weight(),
        };
        let items = |items: &[Value]| items.iter().map(of).sum::<usize>();
        Value::HEAD_BYTES
            + match self {
                Value::Simple(bytes)
                | Value::Error(bytes)
                | Value::Bulk(bytes)
                | Value::Decimal(bytes)
                | Value::Verbatim(bytes) => bytes.len(),
                Value::Array(values) | Value::Set(values) | Value::Push(values) => items(values),
                Value::Map(pairs) | Value::Pairs(pairs) | Value::Named(pairs) => {
                    pairs.iter().map(|(key, value)| of(key) + of(value)).sum()
                }
                Value::Telling(answer, publications) => {
                    let of = |one: &Publication| 8 + one.channel.len() + one.message.len();
                    answer.weight() + publications.iter().map(of).sum::<usize>()
                }
                _ => 0,
            }
    }

    /// A status.
    pub const fn simple(text: &'static str) -> Value {
        Value::Simple(Bytes::from_static(text.as_bytes()))
    }

    /// Creates a byte string.
    pub fn bulk(text: impl Into<Bytes>) -> Value {
        Value::Bulk(text.into())
    }

    /// Creates an error. Its first word should be the error code.
    pub fn error(text: impl Into<Bytes>) -> Value {
        Value::Error(text.into())
    }

    /// Creates an integer from a count.
    pub fn count(count: u64) -> Value {
        Value::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }
}
