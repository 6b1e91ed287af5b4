//! Reads a gateway's replies back, with all types of RESP3. The simulator's clients do that.

use std::io;

use bytes::Bytes;
use quorate_client::{Decoder, Reply};

use crate::resp::Value;

struct Decoded(Value);

impl Reply for Decoded {
    fn of_scalar(kind: u8, text: &[u8]) -> Option<Decoded> {
        let (bytes, word) = (|| Bytes::copy_from_slice(text), || std::str::from_utf8(text).ok());
        Some(Decoded(match kind {
            b'+' => Value::Simple(bytes()),
            b'-' | b'!' => Value::Error(bytes()),
            b':' => Value::Integer(word()?.parse().ok()?),
            b',' => Value::Double(word()?.parse().ok()?),
            b'#' => Value::Boolean([b"f", b"t"].iter().position(|it| text == *it)? == 1),
            // Three letters name the format.
            b'=' if text.get(3) == Some(&b':') => Value::Verbatim(bytes().slice(4..)),
            b'=' => Value::Verbatim(bytes()),
            _ => Value::Bulk(bytes()),
        }))
    }

    fn of_null(kind: u8) -> Decoded {
        Decoded(if kind == b'*' { Value::NullArray } else { Value::Null })
    }

    fn of_list(kind: u8, items: Vec<Decoded>) -> Decoded {
        let mut items = items.into_iter().map(|Decoded(item)| item);
        Decoded(match kind {
            b'~' => Value::Set(items.collect()),
            b'>' => Value::Push(items.collect()),
            b'%' => Value::Map(std::iter::from_fn(|| items.next().zip(items.next())).collect()),
            _ => Value::Array(items.collect()),
        })
    }
}

/// A [`Decoder`] that returns the store's own [`Value`].
#[derive(Default)]
pub struct AnswerDecoder(Decoder<Decoded>);

impl AnswerDecoder {
    /// See [`Decoder::buffer`].
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        self.0.buffer()
    }

    /// See [`Decoder::decode`].
    ///
    /// # Errors
    /// The bytes are not RESP.
    pub fn decode(&mut self) -> io::Result<Option<Value>> {
        Ok(self.0.decode()?.map(|Decoded(value)| value))
    }
}
