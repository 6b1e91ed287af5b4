//! The client side of the Redis protocol, version 2.

use std::{
    fmt,
    io::{self, ErrorKind},
};

use tokio::io::{AsyncRead, AsyncReadExt};

use crate::{
    code::ErrorCode,
    error::{Error, Result},
};

/// The maximum line length. Only error lines are long.
const LINE_BYTES_MAX: usize = 64 * 1024;
/// The maximum nesting depth of arrays.
const DEPTH_MAX: usize = 64;
/// The maximum number of elements to preallocate for an announced array.
const ANNOUNCED_MAX: usize = 1024;
/// The minimum free space for a read.
const READ_BYTES: usize = 8 * 1024;
/// The maximum capacity that an empty buffer keeps.
const IDLE_BYTES_MAX: usize = 2 << 20;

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

/// An incremental decoder of replies.
#[derive(Default)]
pub(crate) struct Decoder {
    buffer: Vec<u8>,
    /// The number of bytes of `buffer` that are decoded.
    consumed: usize,
    /// Arrays that are not complete, each with its length.
    open: Vec<(Vec<Value>, usize)>,
}

impl Decoder {
    /// Reads a reply.
    ///
    /// # Errors
    /// The connection is closed, or the reply is malformed.
    pub(crate) async fn read(&mut self, input: &mut (impl AsyncRead + Unpin)) -> io::Result<Value> {
        loop {
            if let Some(value) = self.decode()? {
                return Ok(value);
            }
            self.fill(input).await?;
        }
    }

    /// Waits for more bytes. Cancelling it loses none.
    pub(crate) async fn fill(&mut self, input: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
        self.buffer.drain(..self.consumed);
        self.consumed = 0;
        if self.buffer.is_empty() {
            self.buffer.shrink_to(IDLE_BYTES_MAX);
        }
        self.buffer.reserve(READ_BYTES);
        match input.read_buf(&mut self.buffer).await? {
            0 => Err(ended()),
            _ => Ok(()),
        }
    }

    /// Whether all received bytes are decoded.
    pub(crate) fn is_empty(&self) -> bool {
        self.consumed == self.buffer.len()
    }

    /// Returns the next reply, or `None` if more bytes are needed.
    pub(crate) fn decode(&mut self) -> io::Result<Option<Value>> {
        loop {
            let mut rest = &self.buffer[self.consumed..];
            let Some(line) = take_line(&mut rest)? else { return Ok(None) };
            let (kind, text) = line.split_first().ok_or_else(|| broken("an empty line"))?;
            let value = match kind {
                b'+' => Some(Value::Bytes(text.to_vec())),
                b'-' => Some(Value::Error(String::from_utf8_lossy(text).into_owned())),
                b':' => Some(Value::Integer(number(text)?)),
                b'$' => match usize::try_from(number(text)?) {
                    Ok(length) => {
                        let Some(bytes) = take_bytes(&mut rest, length)? else { return Ok(None) };
                        Some(Value::Bytes(bytes.to_vec()))
                    }
                    Err(_) => Some(Value::Null),
                },
                b'*' => match usize::try_from(number(text)?) {
                    Ok(0) => Some(Value::Array(vec![])),
                    Ok(_) if self.open.len() == DEPTH_MAX => return Err(broken("too many arrays")),
                    Ok(length) => {
                        self.open.push((Vec::with_capacity(length.min(ANNOUNCED_MAX)), length));
                        None
                    }
                    Err(_) => Some(Value::Null),
                },
                _ => return Err(broken("an unknown kind of answer")),
            };
            self.consumed = self.buffer.len() - rest.len();
            if let Some(reply) = value.and_then(|value| self.place(value)) {
                return Ok(Some(reply));
            }
        }
    }

    /// Adds a value to its enclosing array. Returns the reply if it is now complete.
    fn place(&mut self, mut value: Value) -> Option<Value> {
        while let Some((mut values, length)) = self.open.pop() {
            values.push(value);
            if values.len() < length {
                self.open.push((values, length));
                return None;
            }
            value = Value::Array(values);
        }
        Some(value)
    }
}

fn broken(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("this is not the Redis protocol: {what}"))
}

fn ended() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the node has closed the connection")
}

/// Takes a line, if it is complete, and strips the CRLF.
fn take_line<'a>(input: &mut &'a [u8]) -> io::Result<Option<&'a [u8]>> {
    let Some(end) = input.iter().take(LINE_BYTES_MAX).position(|&byte| byte == b'\n') else {
        return if input.len() < LINE_BYTES_MAX { Ok(None) } else { Err(broken("a long line")) };
    };
    let line = input[..end].strip_suffix(b"\r").ok_or_else(|| broken("a line without CRLF"))?;
    *input = &input[end + 1..];
    Ok(Some(line))
}

/// Takes a string, if it is complete, and strips the CRLF.
fn take_bytes<'a>(input: &mut &'a [u8], length: usize) -> io::Result<Option<&'a [u8]>> {
    match input.split_at_checked(length) {
        Some((bytes, [b'\r', b'\n', rest @ ..])) => {
            *input = rest;
            Ok(Some(bytes))
        }
        Some((_, [_, _, ..])) => Err(broken("a value that is longer than announced")),
        _ => Ok(None),
    }
}

fn number(text: &[u8]) -> io::Result<i64> {
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| broken("an invalid number"))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn all(mut bytes: &[u8]) -> io::Result<Vec<Value>> {
        let mut values = vec![];
        let mut decoder = Decoder::default();
        while !bytes.is_empty() || !decoder.is_empty() {
            values.push(decoder.read(&mut bytes).await?);
        }
        Ok(values)
    }

    #[tokio::test]
    async fn every_reply_type_is_parsed() {
        let bytes = b"+OK\r\n-ERR no\r\n:-7\r\n$2\r\n\r\n\r\n$-1\r\n*-1\r\n*0\r\n*2\r\n*1\r\n:1\r\n$0\r\n\r\n";
        let text = |text: &str| Value::Bytes(text.into());
        assert_eq!(
            all(bytes).await.unwrap(),
            [
                text("OK"),
                Value::Error("ERR no".into()),
                Value::Integer(-7),
                text("\r\n"),
                Value::Null,
                Value::Null,
                Value::Array(vec![]),
                Value::Array(vec![Value::Array(vec![Value::Integer(1)]), text("")]),
            ]
        );
    }

    #[tokio::test]
    async fn malformed_reply_is_an_error() {
        let deep = "*1\r\n".repeat(DEPTH_MAX + 1);
        let long = format!("+{}", "x".repeat(LINE_BYTES_MAX));
        for (bytes, kind) in [
            ("+OK", ErrorKind::UnexpectedEof),
            ("$5\r\nab\r\n", ErrorKind::UnexpectedEof),
            ("$9223372036854775807\r\nab\r\n", ErrorKind::UnexpectedEof),
            ("*9223372036854775807\r\n:1\r\n", ErrorKind::UnexpectedEof),
            ("$1\r\nabc\r\n", ErrorKind::InvalidData),
            (":x\r\n", ErrorKind::InvalidData),
            ("HTTP/1.1 400\r\n", ErrorKind::InvalidData),
            ("\r\n", ErrorKind::InvalidData),
            ("+OK\n", ErrorKind::InvalidData),
            (&deep, ErrorKind::InvalidData),
            (&long, ErrorKind::InvalidData),
        ] {
            let shown = &bytes[..bytes.len().min(40)];
            assert_eq!(all(bytes.as_bytes()).await.unwrap_err().kind(), kind, "{shown}");
        }
    }

    #[tokio::test]
    async fn a_reply_may_be_split_anywhere() {
        let mut bytes = vec![];
        encode(&[b"twelve bytes", b"\r\n"], &mut bytes);
        let expected =
            Value::Array(vec![Value::Bytes("twelve bytes".into()), Value::Bytes("\r\n".into())]);
        for at in 1..bytes.len() {
            let (first, second) = bytes.split_at(at);
            assert_eq!(Decoder::default().read(&mut first.chain(second)).await.unwrap(), expected);
        }
    }

    #[test]
    fn command_is_encoded_as_an_array_of_its_arguments() {
        let mut out = vec![];
        encode(&[b"GET", b"", b"a\r\n"], &mut out);
        assert_eq!(out, b"*3\r\n$3\r\nGET\r\n$0\r\n\r\n$3\r\na\r\n\r\n");
    }
}
