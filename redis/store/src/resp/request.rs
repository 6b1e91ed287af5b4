//! Decodes requests: arrays of byte strings, and inline commands.
//!
//! Limits and error messages match Redis, with two exceptions: a byte string is limited by the
//! maximum value size, and a request's total size is limited. A request above these limits is read,
//! discarded and rejected, and the connection stays open. Any other error is fatal: the connection
//! reports it and closes.
//!
//! Like Redis, the decoder checks neither the line feed of a length line nor the two bytes after a
//! byte string.

use bytes::{Buf, Bytes, BytesMut};

use super::inline;
use super::line::{Line, LineScan};
use crate::{VALUE_BYTES_MAX, canonical_i64};

/// Maximum number of arguments in a request, including the name.
pub const ARGS_MAX: usize = 1024 * 1024;

/// Longest inline command, and longest line that announces a length, in bytes.
pub const LINE_BYTES_MAX: usize = 64 * 1024;

/// Maximum length of a retained byte string: the value limit plus 64 KiB, so that commands see by
/// how much a value is too long.
pub const BULK_BYTES_MAX: usize = VALUE_BYTES_MAX + 64 * 1024;

/// Maximum declared length of a byte string (512 MiB), as in Redis.
pub const ANNOUNCED_BYTES_MAX: usize = 512 * 1024 * 1024;

/// Maximum total size of a request's arguments (64 MiB).
pub const REQUEST_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Maximum number of arguments before authentication, as in Redis.
pub const STRANGER_ARGS_MAX: usize = 10;

/// Longest argument of a request before a login (16 KiB), as in Redis.
pub const STRANGER_BULK_BYTES_MAX: usize = 16 * 1024;

/// Redis' error for an oversized value.
const STRING_TOO_LONG: &str = "string exceeds maximum allowed size (proto-max-bulk-len)";

/// An error in decoding a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The number of arguments is not a number, or too large.
    #[error("invalid multibulk length")]
    InvalidMultibulkLength,
    /// The length of an argument is not a number, or too large.
    #[error("invalid bulk length")]
    InvalidBulkLength,
    /// More than [`STRANGER_ARGS_MAX`] arguments before a login.
    #[error("unauthenticated multibulk length")]
    StrangerMultibulkLength,
    /// An argument of more than [`STRANGER_BULK_BYTES_MAX`] bytes before a login.
    #[error("unauthenticated bulk length")]
    StrangerBulkLength,
    /// An argument does not begin with `$`.
    #[error("expected '$', got '{}'", .got.escape_ascii())]
    ExpectedBulk {
        /// The byte found instead.
        got: u8,
    },
    /// A quote of an inline command is not closed, or not followed by a space.
    #[error("unbalanced quotes in request")]
    UnbalancedQuotes,
    /// An inline command is longer than [`LINE_BYTES_MAX`].
    #[error("too big inline request")]
    InlineTooBig,
    /// The line with the argument count is too long.
    #[error("too big mbulk count string")]
    CountLineTooBig,
    /// The line with an argument's length is too long.
    #[error("too big bulk count string")]
    LengthLineTooBig,
    /// The arguments have more than [`REQUEST_BYTES_MAX`] bytes together.
    #[error("request exceeds {REQUEST_BYTES_MAX} bytes")]
    RequestTooBig,
    /// An argument has more than [`BULK_BYTES_MAX`] bytes.
    #[error("{STRING_TOO_LONG}")]
    StringTooLong,
}

impl ProtocolError {
    /// Whether the rest of the stream is unusable. Otherwise the request was fully consumed.
    pub fn is_fatal(self) -> bool {
        !matches!(self, ProtocolError::RequestTooBig | ProtocolError::StringTooLong)
    }

    /// The text of the error reply.
    pub fn answer(self) -> Bytes {
        if !self.is_fatal() {
            return Bytes::from(format!("ERR {self}"));
        }
        let mut text = b"ERR Protocol error: ".to_vec();
        match self {
            // The byte need not be valid UTF-8. A zero byte would end the line in some clients.
            ProtocolError::ExpectedBulk { got } => {
                text.extend_from_slice(b"expected '$', got '");
                text.push(if got == 0 { b' ' } else { got });
                text.push(b'\'');
            }
            other => text.extend_from_slice(other.to_string().as_bytes()),
        }
        Bytes::from(text)
    }
}

/// An incremental request decoder.
#[derive(Debug, Default)]
pub struct Decoder {
    buffer: BytesMut,
    /// The incomplete line at the front of the buffer.
    line: Line,
    /// The incomplete request.
    request: Option<Request>,
    /// Whether the client is unauthenticated.
    needs_login: bool,
    /// The fatal error, if one has occurred.
    failed: Option<ProtocolError>,
}

/// A partly received request.
#[derive(Debug)]
struct Request {
    args: Vec<Bytes>,
    /// The number of arguments still missing.
    missing: usize,
    /// The remaining bytes of the next argument and its line end, once its length is known.
    next: Option<usize>,
    /// The total declared length of the arguments so far, including an incomplete one.
    bytes: usize,
    /// The bytes retained in `args`.
    kept: usize,
    /// The error that causes the arguments to be discarded.
    refused: Option<ProtocolError>,
}

impl Request {
    /// Records the declared length of the next argument.
    fn announce(&mut self, len: usize) {
        self.next = Some(len + 2);
        self.bytes = self.bytes.saturating_add(len);
        if len > BULK_BYTES_MAX {
            self.refused = Some(ProtocolError::StringTooLong);
        } else if self.bytes > REQUEST_BYTES_MAX && self.refused.is_none() {
            self.refused = Some(ProtocolError::RequestTooBig);
        }
        if self.refused.is_some() {
            (self.args, self.kept) = (vec![], 0);
        }
    }
}

impl Decoder {
    /// Creates an empty decoder.
    pub fn new() -> Decoder {
        Decoder::default()
    }

    /// The buffer for bytes read from the socket.
    pub fn buffer(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// Sets whether the client is unauthenticated. Such a client may send only small requests.
    pub fn bound_stranger(&mut self, needs_login: bool) {
        self.needs_login = needs_login;
    }

    /// The number of buffered bytes that do not form a complete request yet.
    pub fn buffered(&self) -> usize {
        self.buffer.len() + self.request.as_ref().map_or(0, |request| request.kept)
    }

    /// Returns the next request, which has at least a name, or `None` if more bytes are needed.
    /// After a fatal error, every call returns that error.
    pub fn decode(&mut self) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        let result = self.step();
        if let Err(error) = result
            && error.is_fatal()
        {
            self.failed = Some(error);
            (self.buffer, self.request) = (BytesMut::new(), None);
        }
        if self.buffer.is_empty() {
            // Even an empty buffer keeps its allocation alive.
            self.buffer = BytesMut::new();
        }
        result
    }

    fn step(&mut self) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        loop {
            if self.request.is_some() {
                return self.arguments();
            }
            match self.buffer.first() {
                None => return Ok(None),
                Some(b'*') => {
                    let Some((_, count)) = self.length_line(ProtocolError::CountLineTooBig)? else {
                        return Ok(None);
                    };
                    let count = count
                        .filter(|&count| count <= ARGS_MAX as i64)
                        .ok_or(ProtocolError::InvalidMultibulkLength)?;
                    if self.needs_login && count > STRANGER_ARGS_MAX as i64 {
                        return Err(ProtocolError::StrangerMultibulkLength);
                    }
                    // A count of zero or less is an empty request.
                    if let Some(missing) = usize::try_from(count).ok().filter(|&count| count > 0) {
                        // Do not trust the declared count for allocation.
                        let args = Vec::with_capacity(missing.min(16));
                        self.request = Some(Request {
                            args,
                            missing,
                            next: None,
                            bytes: 0,
                            kept: 0,
                            refused: None,
                        });
                    }
                }
                Some(_) => match self.inline()? {
                    None => return Ok(None),
                    Some(args) if args.is_empty() => {}
                    Some(args) => return Ok(Some(args)),
                },
            }
        }
    }

    /// Continues decoding the current request's arguments.
    fn arguments(&mut self) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        loop {
            let Some(request) = &self.request else { return Ok(None) };
            if request.missing == 0 {
                let Some(Request { args, refused, .. }) = self.request.take() else {
                    return Ok(None);
                };
                return refused.map_or(Ok(Some(args)), Err);
            }
            let to_come = match request.next {
                Some(to_come) => to_come,
                None => {
                    let Some((first, len)) = self.length_line(ProtocolError::LengthLineTooBig)?
                    else {
                        return Ok(None);
                    };
                    if first != b'$' {
                        return Err(ProtocolError::ExpectedBulk { got: first });
                    }
                    let len = len
                        .and_then(|len| usize::try_from(len).ok())
                        .filter(|&len| len <= ANNOUNCED_BYTES_MAX)
                        .ok_or(ProtocolError::InvalidBulkLength)?;
                    if self.needs_login && len > STRANGER_BULK_BYTES_MAX {
                        return Err(ProtocolError::StrangerBulkLength);
                    }
                    if let Some(request) = &mut self.request {
                        request.announce(len);
                    }
                    len + 2
                }
            };
            let Some(request) = &mut self.request else { return Ok(None) };
            let here = self.buffer.len().min(to_come);
            if request.refused.is_some() {
                self.buffer.advance(here);
                request.next = Some(to_come - here);
            }
            if here < to_come {
                return Ok(None);
            }
            if request.refused.is_none() {
                request.kept += to_come - 2;
                request.args.push(self.buffer.split_to(to_come - 2).freeze());
                self.buffer.advance(2);
            }
            request.missing -= 1;
            request.next = None;
        }
    }

    /// Consumes a line that ends with a carriage return and one more byte. Returns its first byte,
    /// and the rest if that is a number.
    fn length_line(
        &mut self,
        too_big: ProtocolError,
    ) -> Result<Option<(u8, Option<i64>)>, ProtocolError> {
        match self.line.find(b'\r', LINE_BYTES_MAX, &self.buffer) {
            LineScan::No => Ok(None),
            LineScan::TooLong => Err(too_big),
            LineScan::At(end) if self.buffer.len() < end + 2 => Ok(None),
            // For an empty line, return the carriage return as its first byte.
            LineScan::At(end) => {
                let line = (self.buffer[0], canonical_i64(&self.buffer[1..end.max(1)]));
                self.buffer.advance(end + 2);
                Ok(Some(line))
            }
        }
    }

    /// Consumes an inline command. A line without arguments is an empty request.
    fn inline(&mut self) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        match self.line.find(b'\n', LINE_BYTES_MAX, &self.buffer) {
            LineScan::No => Ok(None),
            LineScan::TooLong => Err(ProtocolError::InlineTooBig),
            LineScan::At(end) => {
                let mut line = self.buffer.split_to(end).freeze();
                self.buffer.advance(1);
                if line.ends_with(b"\r") {
                    line.truncate(line.len() - 1);
                }
                inline::split(&line).map(Some).ok_or(ProtocolError::UnbalancedQuotes)
            }
        }
    }
}
