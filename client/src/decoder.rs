//! Decodes replies in RESP2 and RESP3.

use std::io::{self, ErrorKind};

use tokio::io::{AsyncRead, AsyncReadExt};

use crate::protocol::Value;

/// The kind of the remarks that may precede a value. They are dropped.
const ATTRIBUTES: u8 = b'|';
/// The maximum line length. Only error lines are long.
const LINE_BYTES_MAX: usize = 64 * 1024;
/// The maximum nesting depth of arrays.
const DEPTH_MAX: usize = 64;
/// The maximum number of elements to preallocate for an announced array.
const ANNOUNCED_MAX: usize = 64;
/// The minimum free space for a read.
const READ_BYTES: usize = 8 * 1024;
/// The maximum capacity that an empty buffer keeps.
const IDLE_BYTES_MAX: usize = 2 << 20;

/// A type that a [`Decoder`] can produce. `kind` is the byte with which RESP begins the value.
pub trait Reply: Sized {
    /// Converts a string, a number, a boolean or an error. Returns `None` if the text is invalid.
    fn of_scalar(kind: u8, text: &[u8]) -> Option<Self>;
    /// Returns the null of this kind.
    fn of_null(kind: u8) -> Self;
    /// Converts an array, a set or a push. A map has its keys and values in turn.
    fn of_list(kind: u8, items: Vec<Self>) -> Self;
}

/// An incremental decoder of replies.
pub struct Decoder<T = Value> {
    buffer: Vec<u8>,
    /// The number of bytes of `buffer` that are decoded.
    consumed: usize,
    /// Arrays that are not complete, each with its kind and its length.
    open: Vec<(u8, Vec<T>, usize)>,
}

impl<T> Default for Decoder<T> {
    fn default() -> Self {
        Decoder { buffer: vec![], consumed: 0, open: vec![] }
    }
}

impl<T: Reply> Decoder<T> {
    /// Reads a reply.
    ///
    /// # Errors
    /// The connection is closed, or the reply is malformed.
    pub(crate) async fn read(&mut self, input: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
        loop {
            if let Some(value) = self.decode()? {
                return Ok(value);
            }
            self.fill(input).await?;
        }
    }

    /// Waits for more bytes. Cancelling it loses none.
    pub(crate) async fn fill(&mut self, input: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
        let buffer = self.buffer();
        buffer.reserve(READ_BYTES);
        match input.read_buf(buffer).await? {
            0 => Err(ended()),
            _ => Ok(()),
        }
    }

    /// Returns the bytes that are not decoded yet, to which the caller appends.
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        self.buffer.drain(..self.consumed);
        self.consumed = 0;
        if self.buffer.is_empty() {
            self.buffer.shrink_to(IDLE_BYTES_MAX);
        }
        &mut self.buffer
    }

    /// Whether all received bytes are decoded.
    pub(crate) fn is_empty(&self) -> bool {
        self.consumed == self.buffer.len()
    }

    /// Returns the next reply, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// The bytes are not RESP. The rest of the stream is unusable.
    pub fn decode(&mut self) -> io::Result<Option<T>> {
        loop {
            let mut rest = &self.buffer[self.consumed..];
            let Some(line) = take_line(&mut rest)? else { return Ok(None) };
            let (&kind, text) = line.split_first().ok_or_else(|| broken("an empty line"))?;
            let invalid = || broken("an invalid number");
            let length = || number::<u32>(text).map(|it| it as usize).ok_or_else(invalid);
            let value = match kind {
                b'+' | b'-' | b':' | b'(' | b',' | b'#' => {
                    Some(T::of_scalar(kind, text).ok_or_else(invalid)?)
                }
                b'_' => Some(T::of_null(kind)),
                b'$' | b'*' if text == b"-1" => Some(T::of_null(kind)),
                b'$' | b'!' | b'=' => {
                    let Some(bytes) = take_bytes(&mut rest, length()?)? else { return Ok(None) };
                    Some(T::of_scalar(kind, bytes).ok_or_else(invalid)?)
                }
                b'*' | b'~' | b'>' | b'%' | ATTRIBUTES => {
                    match length()? << usize::from(matches!(kind, b'%' | ATTRIBUTES)) {
                        0 => (kind != ATTRIBUTES).then(|| T::of_list(kind, vec![])),
                        _ if self.open.len() == DEPTH_MAX => return Err(broken("too many arrays")),
                        length => {
                            self.open.push((
                                kind,
                                Vec::with_capacity(length.min(ANNOUNCED_MAX)),
                                length,
                            ));
                            None
                        }
                    }
                }
                _ => return Err(broken("an unknown kind of answer")),
            };
            self.consumed = self.buffer.len() - rest.len();
            if let Some(reply) = value.and_then(|value| self.place(value)) {
                return Ok(Some(reply));
            }
        }
    }

    /// Adds a value to its enclosing array. Returns the reply if it is now complete.
    fn place(&mut self, mut value: T) -> Option<T> {
        while let Some((kind, mut values, length)) = self.open.pop() {
            values.push(value);
            if values.len() < length {
                self.open.push((kind, values, length));
                return None;
            }
            value = (kind != ATTRIBUTES).then(|| T::of_list(kind, values))?;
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

pub(crate) fn number<N: std::str::FromStr>(text: &[u8]) -> Option<N> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encode;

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
            ("$9223372036854775807\r\nab\r\n", ErrorKind::InvalidData),
            ("*4294967295\r\n:1\r\n", ErrorKind::UnexpectedEof),
            ("$1\r\nabc\r\n", ErrorKind::InvalidData),
            ("$-2\r\n", ErrorKind::InvalidData),
            ("*x\r\n", ErrorKind::InvalidData),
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
            assert_eq!(
                Decoder::<Value>::default().read(&mut first.chain(second)).await.unwrap(),
                expected
            );
        }
    }
}
