//! An HTTP/1.1 client for the debug endpoints. It sends one request per connection, and buffers or
//! streams the response.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde::de::DeserializeOwned;

use crate::tcp::connect;

/// How long a request may take, connecting included.
const LIMIT: Duration = Duration::from_secs(3);
/// The read timeout of a stream.
const STREAM_LIMIT: Duration = Duration::from_secs(30);
/// The maximum size of a response head, or of an error body sent instead of a stream.
const HEAD_BYTES_MAX: u64 = 64 * 1024;
/// The maximum size of a buffered response.
const ANSWER_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Why a debug endpoint gave no usable response. The first field of each variant is the address.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The URL lacks a host or a port.
    #[error("{0:?} is not a debug URL, such as http://127.0.0.1:7101")]
    Url(String),
    /// The connection failed.
    #[error("{0} cannot be reached: {1}")]
    Unreachable(String, io::Error),
    /// The response is not HTTP.
    #[error("{0} does not look like a debug endpoint")]
    NotHttp(String),
    /// The response has this unwanted status.
    #[error("{0} answered {1}")]
    Status(String, u16),
    /// The node gave this reason instead of a stream.
    #[error("{0}: {1}")]
    Refused(String, String),
    /// The body is not the expected JSON.
    #[error("{0} sent an unexpected response: {1}")]
    Json(String, serde_json::Error),
}

/// An HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Answer {
    /// The status, such as 200.
    pub status: u16,
    /// The body.
    pub body: String,
}

/// Fetches the JSON at `path`. Any status but 200 is an error.
pub fn get<T: DeserializeOwned>(url: &str, path: &str) -> Result<T, Error> {
    let answer = request("GET", url, path)?;
    match answer.status {
        200 => serde_json::from_str(&answer.body).map_err(|error| Error::Json(url.into(), error)),
        status => Err(Error::Status(url.into(), status)),
    }
}

/// Returns the Authorization header if QUORATE_TOKEN is set.
fn authorization() -> String {
    let token = std::env::var("QUORATE_TOKEN").ok().filter(|token| !token.is_empty());
    token.map_or(String::new(), |token| format!("Authorization: Bearer {token}\r\n"))
}

/// Requests `path` from `base`, which is `http://host:port` or `host:port`.
///
/// # Errors
/// No valid response arrived.
pub fn request(method: &str, base: &str, path: &str) -> Result<Answer, Error> {
    let host = host(base)?;
    let fail = |error| Error::Unreachable(host.into(), error);
    let mut stream = connect(host, LIMIT).map_err(fail)?;
    stream.set_read_timeout(Some(LIMIT)).map_err(fail)?;
    stream.set_write_timeout(Some(LIMIT)).map_err(fail)?;
    let head = format!(
        "{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\
         Accept: application/json\r\nContent-Length: 0\r\n{}\r\n",
        authorization()
    );
    stream.write_all(head.as_bytes()).map_err(fail)?;
    let mut bytes = Vec::new();
    stream.take(ANSWER_BYTES_MAX).read_to_end(&mut bytes).map_err(fail)?;
    parse(&bytes).ok_or_else(|| Error::NotHttp(host.into()))
}

/// Requests `path` from `base` and returns the body as a stream.
///
/// # Errors
/// The request failed, or the node returned an error.
pub fn stream(base: &str, path: &str) -> Result<Stream, Error> {
    let host = host(base)?;
    let fail = |error| Error::Unreachable(host.into(), error);
    let mut stream = connect(host, LIMIT).map_err(fail)?;
    stream.set_read_timeout(Some(STREAM_LIMIT)).map_err(fail)?;
    stream.set_write_timeout(Some(LIMIT)).map_err(fail)?;
    let head = format!(
        "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{}\r\n",
        authorization()
    );
    stream.write_all(head.as_bytes()).map_err(fail)?;
    let mut input = BufReader::with_capacity(256 * 1024, stream);
    let mut head = vec![];
    while !head.ends_with(b"\r\n\r\n") {
        let before = head.len();
        let room = HEAD_BYTES_MAX - before as u64;
        input.by_ref().take(room).read_until(b'\n', &mut head).map_err(fail)?;
        if head.len() == before {
            return Err(Error::NotHttp(host.into()));
        }
    }
    let (status, is_chunked) = parse_head(&head).ok_or_else(|| Error::NotHttp(host.into()))?;
    if status == 200 && is_chunked {
        return Ok(Stream { input, left: 0, is_first: true, ended: false });
    }
    let mut body = String::new();
    // Report the HTTP error even if its body is unreadable.
    let _ = input.take(HEAD_BYTES_MAX).read_to_string(&mut body);
    let message = serde_json::from_str(&body).ok();
    let message =
        message.and_then(|message: serde_json::Value| Some(message["error"].as_str()?.to_string()));
    let message = message.unwrap_or_else(|| format!("the node answered {status}"));
    Err(Error::Refused(host.into(), message))
}

/// A chunked response body. A truncated body is an error.
#[derive(Debug)]
pub struct Stream {
    input: BufReader<TcpStream>,
    /// The bytes left in the current chunk.
    left: u64,
    is_first: bool,
    ended: bool,
}

impl Stream {
    /// Reads the end of the previous chunk and the size line of the next.
    fn begin_chunk(&mut self) -> io::Result<()> {
        let bad = || io::Error::new(io::ErrorKind::InvalidData, "invalid chunked encoding");
        let mut line = vec![];
        if !std::mem::replace(&mut self.is_first, false) {
            self.input.by_ref().take(2).read_to_end(&mut line)?;
            match &line[..] {
                b"\r\n" => line.clear(),
                _ => return Err(io::ErrorKind::UnexpectedEof.into()),
            }
        }
        self.input.by_ref().take(64).read_until(b'\n', &mut line)?;
        if line.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let text = std::str::from_utf8(&line).map_err(|_| bad())?;
        let size = text.split(';').next().unwrap_or_default().trim();
        self.left = u64::from_str_radix(size, 16).map_err(|_| bad())?;
        self.ended = self.left == 0;
        Ok(())
    }
}

impl Read for Stream {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.left == 0 && !self.ended {
            self.begin_chunk()?;
        }
        if self.ended || bytes.is_empty() {
            return Ok(0);
        }
        let room = bytes.len().min(usize::try_from(self.left).unwrap_or(usize::MAX));
        let read = self.input.read(&mut bytes[..room])?;
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.left -= read as u64;
        Ok(read)
    }
}

/// The `host:port` of a debug URL.
fn host(base: &str) -> Result<&str, Error> {
    let rest = base.strip_prefix("http://").unwrap_or(base);
    let host = rest.split('/').next().unwrap_or_default();
    match host.rsplit_once(':') {
        Some((name, port)) if !name.is_empty() && port.parse::<u16>().is_ok() => Ok(host),
        _ => Err(Error::Url(base.into())),
    }
}

/// Returns the status and whether the body is chunked.
fn parse_head(head: &[u8]) -> Option<(u16, bool)> {
    let head = std::str::from_utf8(head).ok()?;
    let mut lines = head.split("\r\n");
    let status = lines.next()?.strip_prefix("HTTP/1.")?.split(' ').nth(1)?.parse().ok()?;
    let is_chunked = lines.any(|line| {
        let line = line.to_ascii_lowercase();
        line.starts_with("transfer-encoding:") && line.contains("chunked")
    });
    Some((status, is_chunked))
}

fn parse(bytes: &[u8]) -> Option<Answer> {
    let end = bytes.windows(4).position(|four| four == b"\r\n\r\n")?;
    let (status, is_chunked) = parse_head(&bytes[..end])?;
    let body = &bytes[end + 4..];
    let body = if is_chunked { join(body)? } else { body.to_vec() };
    Some(Answer { status, body: String::from_utf8(body).ok()? })
}

/// Decodes a chunked body.
fn join(mut rest: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let end = rest.windows(2).position(|two| two == b"\r\n")?;
        let size = std::str::from_utf8(&rest[..end]).ok()?.split(';').next()?.trim();
        let size = usize::from_str_radix(size, 16).ok()?;
        rest = &rest[end + 2..];
        if size == 0 {
            return Some(body);
        }
        body.extend_from_slice(rest.get(..size)?);
        rest = rest.get(size..)?.strip_prefix(b"\r\n")?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_http_responses_are_parsed() {
        for (text, answer) in [
            ("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}", Some((200, "{}"))),
            ("HTTP/1.1 503 No\r\n\r\n", Some((503, ""))),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1;x\r\nc\r\n0\r\n\r\n",
                Some((200, "abc")),
            ),
            ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n9\r\nab\r\n", None),
            ("-ERR unknown command\r\n", None),
            ("", None),
        ] {
            let expected = answer.map(|(status, body)| Answer { status, body: body.into() });
            assert_eq!(parse(text.as_bytes()), expected, "{text:?}");
        }
    }

    #[test]
    fn a_debug_url_has_a_host_and_a_port() {
        for (base, expected) in [
            ("http://127.0.0.1:7101", Some("127.0.0.1:7101")),
            ("127.0.0.1:7101/debug/", Some("127.0.0.1:7101")),
            ("http://localhost:1/", Some("localhost:1")),
            ("127.0.0.1", None),
            (":7101", None),
            ("http://a:b", None),
        ] {
            assert_eq!(host(base).ok(), expected, "{base}");
        }
    }
}
