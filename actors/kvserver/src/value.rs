//! What an answer to a Redis command consists of.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A message for the subscribers of its channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// The channel.
    pub channel: Bytes,
    /// The message.
    pub message: Bytes,
    /// Whether the channel is one of a shard.
    pub is_of_shard: bool,
}

/// One answer. The variants are those of RESP3; in RESP2 each has the form that Redis gives it
/// there.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Value {
    /// A status, such as `OK`: one line.
    Simple(Bytes),
    /// An error: one line, its first word says of what kind.
    Error(Bytes),
    /// An integer.
    Integer(i64),
    /// A byte string.
    Bulk(Bytes),
    /// Text for a person, such as INFO. In RESP2 a byte string.
    Verbatim(Bytes),
    /// Nothing. In RESP2 a null byte string.
    Null,
    /// Nothing, in the place of an array. In RESP2 a null array; in RESP3 the same as
    /// [`Value::Null`].
    NullArray,
    /// Values in order.
    Array(Vec<Value>),
    /// Pairs. In RESP2 an array of keys and values in turn.
    Map(Vec<(Value, Value)>),
    /// Pairs in order. In RESP2 an array of all that is in them.
    Pairs(Vec<(Value, Value)>),
    /// Values in no order that matters. In RESP2 an array.
    Set(Vec<Value>),
    /// A floating-point number. In RESP2 a byte string.
    Double(f64),
    /// The same, with these digits.
    Decimal(Bytes),
    /// True or false. In RESP2 1 or 0.
    Boolean(bool),
    /// Pairs of a name and what has it. In RESP2 an array of arrays of both.
    Named(Vec<(Value, Value)>),
    /// A message that answers no request. In RESP2 an array.
    Push(Vec<Value>),
    /// An answer, and what its script has published meanwhile, which the gateway sends.
    Telling(Box<Value>, Vec<Publication>),
}

/// No command answers a number that is none.
impl Eq for Value {}

impl Value {
    /// The status `OK`.
    pub const OK: Value = Value::Simple(Bytes::from_static(b"OK"));

    /// What each value counts besides its bytes: see [`Value::weight`].
    pub(crate) const HEAD_BYTES: usize = 8;

    /// Takes what was published with it, or with a part of it.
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

    /// Bytes of the texts and values in it, and a little for each of them.
    pub fn weight(&self) -> usize {
        let items = |items: &[Value]| items.iter().map(Value::weight).sum::<usize>();
        Value::HEAD_BYTES
            + match self {
                Value::Simple(bytes)
                | Value::Error(bytes)
                | Value::Bulk(bytes)
                | Value::Decimal(bytes)
                | Value::Verbatim(bytes) => bytes.len(),
                Value::Array(values) | Value::Set(values) | Value::Push(values) => items(values),
                Value::Map(pairs) | Value::Pairs(pairs) | Value::Named(pairs) => {
                    pairs.iter().map(|(key, value)| key.weight() + value.weight()).sum()
                }
                Value::Telling(answer, told) => {
                    let of = |one: &Publication| 8 + one.channel.len() + one.message.len();
                    answer.weight() + told.iter().map(of).sum::<usize>()
                }
                _ => 0,
            }
    }

    /// A status.
    pub const fn simple(text: &'static str) -> Value {
        Value::Simple(Bytes::from_static(text.as_bytes()))
    }

    /// A byte string out of text.
    pub fn bulk(text: impl Into<Bytes>) -> Value {
        Value::Bulk(text.into())
    }

    /// An error; its first word should say of what kind.
    pub fn error(text: impl Into<Bytes>) -> Value {
        Value::Error(text.into())
    }

    /// An integer out of a count, which is never negative.
    pub fn count(count: u64) -> Value {
        Value::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }
}
