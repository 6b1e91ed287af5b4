//! An HTTP/1.1 client for the debug endpoints. It sends one request per connection, and buffers or
//! streams the response.

mod local_token;
mod transport;

use std::io::{self, Read};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::{Engine, prelude::BASE64_STANDARD};
use rustls::{ClientConfig, ClientConnection, StreamOwned, pki_types::ServerName};
use serde::de::DeserializeOwned;
use ureq::{
    Body,
    http::{Request, Response},
};

use self::transport::{Connection, RedisError, agent};
use crate::tcp::connect;
use crate::{encryption, login};

/// Marks the base of a client port.
const NODE: &str = "quorate://";
/// How long a request may take, connecting included.
const LIMIT: Duration = Duration::from_secs(3);
/// The read timeout of a stream.
const STREAM_LIMIT: Duration = Duration::from_secs(30);
/// The maximum size of a buffered response.
const ANSWER_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// A response body. A truncated body is an error.
pub type Stream = ureq::BodyReader<'static>;

/// Why a debug endpoint gave no usable response. The first field of each variant is the address.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The URL lacks a host or a port.
    #[error("{0:?} is not a debug URL, such as http://127.0.0.1:7101")]
    Url(String),
    /// The request was not sent, because it has a secret.
    #[error(transparent)]
    NotPrivate(#[from] encryption::NotPrivate),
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
        matches!(self, Error::Status(_, 401 | 403, _) | Error::NotPrivate(_))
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
    /// Whether it is a debug port, which may take its node's [local token](local_token).
    pub(crate) is_debug_port: bool,
}

impl Server {
    /// The server at `base`, which is `http://host:port`, `host:port`, or made by [`of_node`].
    fn at(base: &str) -> Result<Server, Error> {
        let Some(node) = node_of(base) else {
            let token = std::env::var("QUORATE_TOKEN").ok().filter(|token| !token.is_empty());
            if token.is_some() {
                encryption::check_plaintext(host(base)?)?;
            }
            return Ok(Server::debug(host(base)?, token.as_deref()));
        };
        let basic = |(user, password): (Vec<u8>, Vec<u8>)| {
            format!("Basic {}", BASE64_STANDARD.encode([user, password].join(&b':')))
        };
        let (tls, authorization) = (encryption::config(), login::current().map(basic));
        if authorization.is_some() {
            encryption::check_private(host(node)?)?;
        }
        Ok(Server { host: host(node)?.into(), tls, authorization, is_debug_port: false })
    }

    /// The debug port at `host:port`, with its token.
    pub fn debug(host: &str, token: Option<&str>) -> Server {
        let authorization = token.map(|token| format!("Bearer {token}"));
        Server { host: host.into(), tls: None, authorization, is_debug_port: true }
    }

    fn connect(&self, limit: Duration) -> io::Result<(Box<dyn Connection>, SocketAddr)> {
        let Server { host, tls, .. } = self;
        let stream = connect(host, LIMIT)?;
        let peer = stream.peer_addr()?;
        stream.set_read_timeout(Some(limit))?;
        stream.set_write_timeout(Some(LIMIT))?;
        let connection: Box<dyn Connection> = match tls {
            None => Box::new(stream),
            Some(config) => {
                let name = host.rsplit_once(':').unwrap_or_default().0.trim_matches(['[', ']']);
                let name = ServerName::try_from(name.to_string()).map_err(io::Error::other)?;
                let session =
                    ClientConnection::new(config.clone(), name).map_err(io::Error::other)?;
                Box::new(StreamOwned::new(session, stream))
            }
        };
        Ok((connection, peer))
    }

    fn send(
        &self,
        method: &str,
        path_and_body: (&str, &[u8]),
        limit: Duration,
    ) -> Result<Response<Body>, Error> {
        let response = self.send_once(method, path_and_body, limit, |_| None)?;
        if !matches!(response.status().as_u16(), 401 | 403) || !self.is_debug_port {
            return Ok(response);
        }
        let refusal = serde_json::from_reader(bounded(response)).unwrap_or_default();
        self.send_once(method, path_and_body, limit, |peer| {
            local_token::authorization(&refusal, peer)
        })
    }

    /// `login` may give another authorization for the address that has answered.
    fn send_once(
        &self,
        method: &str,
        (path, body): (&str, &[u8]),
        limit: Duration,
        login: impl FnOnce(SocketAddr) -> Option<String>,
    ) -> Result<Response<Body>, Error> {
        let (connection, peer) = self.connect(limit).map_err(|error| self.unreachable(error))?;
        let authorization = login(peer).or_else(|| self.authorization.clone());
        let head = [("connection", "close"), ("accept", "application/json"), ("host", &self.host)];
        let head = head.into_iter().chain(authorization.as_deref().map(|it| ("authorization", it)));
        let request = Request::builder().method(method).uri(format!("http://{}{path}", self.host));
        let request = head.fold(request, |request, (name, value)| request.header(name, value));
        let response = match method {
            "GET" => request.body(()).map(|request| agent(connection).run(request)),
            _ => request.body(body).map(|request| agent(connection).run(request)),
        };
        let refused = |why: String| Error::Refused(self.host.clone(), why);
        let response =
            response.map_err(|error| refused(format!("cannot request {path:?}: {error}")))?;
        response.map_err(|error| match error {
            ureq::Error::Io(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
                match error.downcast::<RedisError>() {
                    Ok(answer) => refused(answer.to_string()),
                    Err(error) => self.unreachable(error),
                }
            }
            _ => Error::NotHttp(self.host.clone()),
        })
    }

    fn unreachable(&self, error: io::Error) -> Error {
        // Unix reports the timeout of a socket in this way.
        let is_late = error.kind() == io::ErrorKind::WouldBlock;
        Error::Unreachable(
            self.host.clone(),
            if is_late { io::ErrorKind::TimedOut.into() } else { error },
        )
    }

    fn request(&self, method: &str, path_and_body: (&str, &[u8])) -> Result<Answer, Error> {
        let response = self.send(method, path_and_body, LIMIT)?;
        let status = response.status().as_u16();
        match io::read_to_string(bounded(response)) {
            Ok(body) => Ok(Answer { status, body }),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                Err(Error::NotHttp(self.host.clone()))
            }
            Err(error) => Err(self.unreachable(error)),
        }
    }

    /// Fetches the JSON at `path`. Any status but 200 is an error.
    pub fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        let (answer, host) = (self.request("GET", (path, &[]))?, self.host.clone());
        match answer.status {
            200 => serde_json::from_str(&answer.body).map_err(|error| Error::Json(host, error)),
            status => Err(Error::Status(host, status, answer.reason())),
        }
    }
}

fn bounded(response: Response<Body>) -> impl Read {
    response.into_body().into_reader().take(ANSWER_BYTES_MAX)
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
    Server::at(base)?.request(method, (path, &[]))
}

/// Sends a short body to `path` at `base`.
///
/// # Errors
/// No valid response arrived.
pub fn post(base: &str, path: &str, body: &[u8]) -> Result<Answer, Error> {
    Server::at(base)?.request("POST", (path, body))
}

/// Requests `path` from `base` and returns the body as a stream.
///
/// # Errors
/// The request failed, or the node returned an error.
pub fn stream(base: &str, path: &str) -> Result<Stream, Error> {
    let server = Server::at(base)?;
    let host = server.host.as_str();
    let response = server.send("GET", (path, &[]), STREAM_LIMIT)?;
    let status = response.status().as_u16();
    // Only chunks show where a stream ends.
    if status == 200 && response.headers().contains_key("transfer-encoding") {
        return Ok(response.into_body().into_reader());
    }
    // Report the HTTP error even if its body is unreadable.
    let body = io::read_to_string(bounded(response)).unwrap_or_default();
    let reason = Answer { status, body }.reason();
    Err(match status {
        401 | 403 => Error::Status(host.into(), status, reason),
        _ => Error::Refused(host.into(), reason),
    })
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

#[cfg(test)]
mod tests {
    use super::*;

    /// A server that answers one byte at a time.
    struct Trickle(&'static [u8]);

    impl Read for Trickle {
        fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
            self.0.read(&mut bytes[..1])
        }
    }

    impl io::Write for Trickle {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn parse(response: &'static [u8]) -> Option<Answer> {
        let response = agent(Box::new(Trickle(response))).post("http://a:1/").send_empty().ok()?;
        let status = response.status().as_u16();
        Some(Answer { status, body: io::read_to_string(bounded(response)).ok()? })
    }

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
            ("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n{}", None),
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
