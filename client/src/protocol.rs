//! The client side of the Redis protocol, version 2.

use std::io::{self, ErrorKind};

use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

use crate::{Error, Result};

/// The maximum line length. Only error lines are long.
const LINE_BYTES_MAX: u64 = 64 * 1024;
/// The maximum nesting depth of arrays.
const DEPTH_MAX: usize = 64;
/// The maximum capacity to preallocate for an announced length.
const ANNOUNCED_MAX: usize = 64 * 1024;

/// A reply from a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// No value.
    Null,
    /// A number.
    Integer(i64),
    /// A string, or a status such as `OK`.
    Bytes(Vec<u8>),
    /// An array of replies.
    Array(Vec<Value>),
    /// An error nested in the reply to a transaction or a script.
    Error(String),
}

impl Value {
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
pub(crate) fn encode(args: &[&[u8]], out: &mut Vec<u8>) {
    out.extend_from_slice(format!("*{}\r\n", args.len()).as_bytes());
    for arg in args {
        out.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

/// Reads a reply.
///
/// # Errors
/// The connection is closed, or the reply is malformed.
pub(crate) async fn read(input: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Value> {
    // Arrays that are not complete, each with its length.
    let mut open: Vec<(Vec<Value>, usize)> = vec![];
    loop {
        let line = line(input).await?;
        let (kind, text) = line.split_first().ok_or_else(|| broken("an empty line"))?;
        let mut value = match kind {
            b'+' => Value::Bytes(text.to_vec()),
            b'-' => Value::Error(String::from_utf8_lossy(text).into_owned()),
            b':' => Value::Integer(number(text)?),
            b'$' => match usize::try_from(number(text)?) {
                Ok(length) => Value::Bytes(bytes(input, length).await?),
                Err(_) => Value::Null,
            },
            b'*' => match usize::try_from(number(text)?) {
                Ok(0) => Value::Array(vec![]),
                Ok(_) if open.len() == DEPTH_MAX => return Err(broken("too many arrays")),
                Ok(length) => {
                    open.push((Vec::with_capacity(length.min(ANNOUNCED_MAX / 64)), length));
                    continue;
                }
                Err(_) => Value::Null,
            },
            _ => return Err(broken("an unknown kind of answer")),
        };
        loop {
            let Some((mut values, length)) = open.pop() else { return Ok(value) };
            values.push(value);
            if values.len() < length {
                open.push((values, length));
                break;
            }
            value = Value::Array(values);
        }
    }
}

fn broken(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("this is not the Redis protocol: {what}"))
}

fn ended() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the node has closed the connection")
}

/// Reads a line and strips the CRLF.
async fn line(input: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut line = vec![];
    input.take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await?;
    match line.strip_suffix(b"\r\n") {
        Some(text) => Ok(text.to_vec()),
        None if line.len() as u64 == LINE_BYTES_MAX => Err(broken("a long line")),
        None if line.ends_with(b"\n") => Err(broken("a line without CRLF")),
        None => Err(ended()),
    }
}

async fn bytes(input: &mut (impl AsyncBufRead + Unpin), length: usize) -> io::Result<Vec<u8>> {
    let with_end = length as u64 + 2;
    let mut bytes = Vec::with_capacity(length.min(ANNOUNCED_MAX) + 2);
    input.take(with_end).read_to_end(&mut bytes).await?;
    if bytes.len() as u64 != with_end {
        return Err(ended());
    }
    if !bytes.ends_with(b"\r\n") {
        return Err(broken("a value that is longer than announced"));
    }
    bytes.truncate(length);
    Ok(bytes)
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
        while !bytes.is_empty() {
            values.push(read(&mut bytes).await?);
        }
        Ok(values)
    }

    #[tokio::test]
    async fn answers_of_every_kind_are_read() {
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
    async fn what_is_no_answer_is_an_error() {
        let deep = "*1\r\n".repeat(DEPTH_MAX + 1);
        let long = format!("+{}", "x".repeat(LINE_BYTES_MAX as usize));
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

    #[test]
    fn a_command_is_an_array_of_its_words() {
        let mut out = vec![];
        encode(&[b"GET", b"", b"a\r\n"], &mut out);
        assert_eq!(out, b"*3\r\n$3\r\nGET\r\n$0\r\n\r\n$3\r\na\r\n\r\n");
    }
}
