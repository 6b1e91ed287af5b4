//! An HTTP/1.1 client for the debug endpoints. It sends one request per connection, and buffers or
//! streams the response.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use base64::{Engine, prelude::BASE64_STANDARD};
use rustls::{ClientConfig, ClientConnection, StreamOwned, pki_types::ServerName};
use serde::de::DeserializeOwned;

use crate::tcp::connect;
use crate::{encryption, login};

/// Marks the base of a client port.
const NODE: &str = "quorate://";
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
    /// The response has this unwanted status, for this reason.
    #[error("{0} answered {1}: {2}")]
    Status(String, u16, String),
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

impl Error {
    /// Whether the node has refused the login or the token, or the user lacks a right.
    pub fn is_denial(&self) -> bool {
        matches!(self, Error::Status(_, 401 | 403, _))
    }
}

impl Answer {
    /// Returns the reason that an error response gives.
    pub fn reason(&self) -> String {
        let body: serde_json::Value = serde_json::from_str(&self.body).unwrap_or_default();
        body["error"].as_str().unwrap_or("the request was refused").into()
    }
}

/// Returns the base of the debug endpoints on a node's client port. Requests to it use the TLS and login of this process.
pub fn of_node(address: &str) -> String {
    format!("{NODE}{address}")
}

/// Returns the client address of a base that [`of_node`] has made.
pub fn node_of(base: &str) -> Option<&str> {
    base.strip_prefix(NODE)
}

/// An HTTP server, and how to reach it.
pub struct Server {
    pub(crate) host: String,
    pub(crate) tls: Option<Arc<ClientConfig>>,
    pub(crate) authorization: Option<String>,
}

/// A connection, with or without TLS.
trait Connection: Read + Write + Send {}

impl<T: Read + Write + Send> Connection for T {}

impl Server {
    /// The server at `base`, which is `http://host:port`, `host:port`, or made by [`of_node`].
    fn at(base: &str) -> Result<Server, Error> {
        let Some(node) = node_of(base) else {
            let token = std::env::var("QUORATE_TOKEN").ok().filter(|token| !token.is_empty());
            return Ok(Server::debug(host(base)?, token.as_deref()));
        };
        let basic = |(user, password): (Vec<u8>, Vec<u8>)| {
            format!("Basic {}", BASE64_STANDARD.encode([user, password].join(&b':')))
        };
        let (tls, authorization) = (encryption::config(), login::current().map(basic));
        Ok(Server { host: host(node)?.into(), tls, authorization })
    }

    /// The debug port at `host:port`, with its token.
    pub fn debug(host: &str, token: Option<&str>) -> Server {
        let authorization = token.map(|token| format!("Bearer {token}"));
        Server { host: host.into(), tls: None, authorization }
    }

    fn send(&self, method: &str, path: &str, limit: Duration) -> io::Result<Box<dyn Connection>> {
        let Server { host, tls, authorization } = self;
        let stream = connect(host, LIMIT)?;
        stream.set_read_timeout(Some(limit))?;
        stream.set_write_timeout(Some(LIMIT))?;
        let mut stream: Box<dyn Connection> = match tls {
            None => Box::new(stream),
            Some(config) => {
                let name = host.rsplit_once(':').unwrap_or_default().0.trim_matches(['[', ']']);
                let name = ServerName::try_from(name.to_string()).map_err(io::Error::other)?;
                let session =
                    ClientConnection::new(config.clone(), name).map_err(io::Error::other)?;
                Box::new(StreamOwned::new(session, stream))
            }
        };
        let authorization = authorization.as_ref().map(|it| format!("Authorization: {it}\r\n"));
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\
             Accept: application/json\r\nContent-Length: 0\r\n{}\r\n",
            authorization.unwrap_or_default()
        );
        stream.write_all(head.as_bytes()).and_then(|()| stream.flush())?;
        Ok(stream)
    }

    fn request(&self, method: &str, path: &str) -> Result<Answer, Error> {
        let mut bytes = Vec::new();
        self.send(method, path, LIMIT)
            .and_then(|stream| stream.take(ANSWER_BYTES_MAX).read_to_end(&mut bytes))
            .map_err(|error| Error::Unreachable(self.host.clone(), error))?;
        parse(&bytes).ok_or_else(|| not_http(&self.host, &bytes))
    }

    /// Fetches the JSON at `path`. Any status but 200 is an error.
    pub fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        let (answer, host) = (self.request("GET", path)?, self.host.clone());
        match answer.status {
            200 => serde_json::from_str(&answer.body).map_err(|error| Error::Json(host, error)),
            status => Err(Error::Status(host, status, answer.reason())),
        }
    }
}

/// A client port answers in RESP if it requires TLS, or if its version is older.
fn not_http(host: &str, answer: &[u8]) -> Error {
    match answer.strip_prefix(b"-ERR this node") {
        Some(rest) => Error::Refused(
            host.into(),
            format!("this node{}", String::from_utf8_lossy(rest).trim_end()),
        ),
        None => Error::NotHttp(host.into()),
    }
}

/// Fetches the JSON at `path` from `base`. Any status but 200 is an error.
pub fn get<T: DeserializeOwned>(base: &str, path: &str) -> Result<T, Error> {
    Server::at(base)?.get(path)
}

/// Requests `path` from `base`.
///
/// # Errors
/// No valid response arrived.
pub fn request(method: &str, base: &str, path: &str) -> Result<Answer, Error> {
    Server::at(base)?.request(method, path)
}

/// Requests `path` from `base` and returns the body as a stream.
///
/// # Errors
/// The request failed, or the node returned an error.
pub fn stream(base: &str, path: &str) -> Result<Stream, Error> {
    let server = Server::at(base)?;
    let host = server.host.as_str();
    let fail = |error| Error::Unreachable(host.into(), error);
    let stream = server.send("GET", path, STREAM_LIMIT).map_err(fail)?;
    let mut input = BufReader::with_capacity(256 * 1024, stream);
    let mut head = vec![];
    while !head.ends_with(b"\r\n\r\n") {
        let before = head.len();
        let room = HEAD_BYTES_MAX - before as u64;
        input.by_ref().take(room).read_until(b'\n', &mut head).map_err(fail)?;
        if head.len() == before {
            return Err(not_http(host, &head));
        }
    }
    let (status, is_chunked) = parse_head(&head).ok_or_else(|| Error::NotHttp(host.into()))?;
    if status == 200 && is_chunked {
        return Ok(Stream { input, left: 0, is_first: true, ended: false });
    }
    let mut body = String::new();
    // Report the HTTP error even if its body is unreadable.
    let _ = input.take(HEAD_BYTES_MAX).read_to_string(&mut body);
    let reason = Answer { status, body }.reason();
    Err(match status {
        401 | 403 => Error::Status(host.into(), status, reason),
        _ => Error::Refused(host.into(), reason),
    })
}

/// A chunked response body. A truncated body is an error.
pub struct Stream {
    input: BufReader<Box<dyn Connection>>,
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
