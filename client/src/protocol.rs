//! The values of replies, and the encoding of commands.

use std::fmt;

use crate::{
    code::ErrorCode,
    decoder::{Reply, number},
    error::{Error, Result},
};

/// A reply from a node.
#[derive(Clone, PartialEq, Eq)]
pub enum Value {
    /// No value.
    Null,
    /// A number.
    Integer(i64),
    /// A string, or a status such as `OK`.
    Bytes(Vec<u8>),
    /// An array of replies.
    Array(Vec<Value>),
    /// An error. A `Client` returns it only nested in the reply to a transaction or a script.
    Error(String),
}

/// Shows strings as text, since error messages quote unexpected replies.
impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Null => f.write_str("Null"),
            Value::Integer(number) => write!(f, "Integer({number})"),
            Value::Bytes(bytes) => write!(f, "Bytes(b\"{}\")", bytes.escape_ascii()),
            Value::Array(values) => f.debug_tuple("Array").field(values).finish(),
            Value::Error(text) => write!(f, "Error({text:?})"),
        }
    }
}

impl Value {
    /// Returns the code of an error reply, or `None` for any other reply.
    pub fn error_code(&self) -> Option<ErrorCode<'_>> {
        match self {
            Value::Error(text) => Some(ErrorCode::of(text)),
            _ => None,
        }
    }

    /// Expects an integer reply.
    pub(crate) fn integer(self) -> Result<i64> {
        match self {
            Value::Integer(number) => Ok(number),
            _ => Err(unexpected()),
        }
    }

    /// Expects a non-negative integer reply.
    pub(crate) fn count(self) -> Result<u64> {
        u64::try_from(self.integer()?).map_err(|_| Error::Unknown("a count is negative".into()))
    }

    /// Expects a string or null reply.
    pub(crate) fn bytes(self) -> Result<Option<Vec<u8>>> {
        match self {
            Value::Null => Ok(None),
            Value::Bytes(bytes) => Ok(Some(bytes)),
            _ => Err(unexpected()),
        }
    }

    /// Expects an array reply.
    pub(crate) fn array(self) -> Result<Vec<Value>> {
        match self {
            Value::Array(values) => Ok(values),
            _ => Err(unexpected()),
        }
    }
}

/// Returns the error for a reply of an unexpected type.
pub(crate) fn unexpected() -> Error {
    Error::Unknown("the node sent a reply of an unexpected type".into())
}

/// Appends a command to `out`.
pub fn encode(args: &[&[u8]], out: &mut Vec<u8>) {
    encode_length(b'*', args.len(), out);
    for arg in args {
        encode_length(b'$', arg.len(), out);
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

/// Avoids `format!`, which would cost more than the rest of encoding.
fn encode_length(kind: u8, mut length: usize, out: &mut Vec<u8>) {
    out.push(kind);
    let first = out.len();
    loop {
        out.push(b'0' + (length % 10) as u8);
        length /= 10;
        if length == 0 {
            break;
        }
    }
    out[first..].reverse();
    out.extend_from_slice(b"\r\n");
}

/// RESP3's further types become the nearest one of RESP2.
impl Reply for Value {
    fn of_scalar(kind: u8, text: &[u8]) -> Option<Value> {
        Some(match kind {
            b'-' | b'!' => Value::Error(String::from_utf8_lossy(text).into_owned()),
            b':' => Value::Integer(number(text)?),
            _ => Value::Bytes(text.to_vec()),
        })
    }

    fn of_null(_: u8) -> Value {
        Value::Null
    }

    fn of_list(_: u8, items: Vec<Value>) -> Value {
        Value::Array(items)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_is_encoded_as_an_array_of_its_arguments() {
        let mut out = vec![];
        encode(&[b"GET", b"", b"a\r\n"], &mut out);
        assert_eq!(out, b"*3\r\n$3\r\nGET\r\n$0\r\n\r\n$3\r\na\r\n\r\n");
    }
}
