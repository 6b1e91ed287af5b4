//! A blocking Redis client: one connection, one request at a time, each with a timeout.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use bytes::BytesMut;
use quorate_gateway::resp::Value;
use quorate_gateway::resp::client::{AnswerDecoder, encode_command};

use crate::clock;
use crate::encryption::{self, Duplex};
use crate::login;

/// The connect timeout.
const CONNECT: Duration = Duration::from_secs(2);

/// The maximum number of MOVED redirects per request. Nodes may briefly redirect to each other
/// during a leader change.
const MOVES_MAX: u32 = 16;
const MOVE_PAUSE: Duration = Duration::from_millis(10);

/// Why a request got no reply.
#[derive(Debug)]
pub(crate) enum RequestError {
    /// Connecting failed, so the request was not sent.
    Unreachable(String),
    /// The node rejected the password, so the request was not sent.
    Refused(String),
    /// The node may have received the request, but no reply arrived.
    NoAnswer(String),
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RequestError::Unreachable(text)
            | RequestError::Refused(text)
            | RequestError::NoAnswer(text) => f.write_str(text),
        }
    }
}

/// A connection to a node.
pub(crate) struct Client {
    node: String,
    stream: Box<dyn Duplex>,
    /// The socket under `stream`, used to set timeouts.
    socket: TcpStream,
    decoder: AnswerDecoder,
    timeout: Duration,
}

/// Connects to the first reachable address of `host:port`.
///
/// # Errors
/// No address is reachable.
pub(crate) fn connect(address: &str, limit: Duration) -> io::Result<TcpStream> {
    let mut last = io::Error::other("the name has no address");
    for address in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, limit) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Returns the target of a MOVED reply.
pub(crate) fn moved_to(answer: &Value) -> Option<String> {
    let Value::Error(text) = answer else { return None };
    let (_slot, node) = std::str::from_utf8(text).ok()?.strip_prefix("MOVED ")?.split_once(' ')?;
    Some(node.to_string())
}

impl Client {
    /// Connects to `host:port`; each answer must come within `timeout`.
    ///
    /// # Errors
    /// [`RequestError::Unreachable`].
    pub(crate) fn connect(node: &str, timeout: Duration) -> Result<Client, RequestError> {
        let socket = connect(node, CONNECT.min(timeout)).map_err(|error| {
            RequestError::Unreachable(format!(
                "{node} cannot be reached: {error}; is a node running there? (--node names another)"
            ))
        })?;
        let encrypted = || {
            let limits = Some(CONNECT.min(timeout));
            socket.set_read_timeout(limits)?;
            socket.set_write_timeout(limits)?;
            encryption::wrap(node, socket.try_clone()?)
        };
        let stream = encrypted().map_err(|error| {
            RequestError::Unreachable(format!(
                "cannot open an encrypted connection to {node}: {error}"
            ))
        })?;
        let decoder = AnswerDecoder::new();
        let mut client = Client { node: node.to_string(), stream, socket, decoder, timeout };
        if let Some(words) = login::words() {
            let words: Vec<&[u8]> = words.iter().map(|word| &word[..]).collect();
            let answer =
                client.ask(&words).map_err(|why| RequestError::Unreachable(why.to_string()))?;
            login::check(node, &answer).map_err(RequestError::Refused)?;
        }
        Ok(client)
    }

    /// Executes a request at most once. It follows MOVED, since a redirected request had no effect.
    ///
    /// # Errors
    /// [`RequestError::NoAnswer`]: the request may have been executed.
    pub(crate) fn ask(&mut self, args: &[&[u8]]) -> Result<Value, RequestError> {
        for moves in 0..MOVES_MAX {
            let answer = self.ask_here(args)?;
            let Some(node) = moved_to(&answer) else { return Ok(answer) };
            clock::pause(MOVE_PAUSE * moves);
            *self = Client::connect(&node, self.timeout)?;
        }
        self.ask_here(args)
    }

    fn ask_here(&mut self, args: &[&[u8]]) -> Result<Value, RequestError> {
        let node = self.node.clone();
        let answer = self.exchange(args).map(|answer| match answer {
            Value::Error(text) if text.starts_with(b"NOAUTH") => Value::Error(login::NEEDED.into()),
            answer => answer,
        });
        answer.map_err(|error| {
            RequestError::NoAnswer(match error.kind() {
                io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
                    format!("{node} has not answered within {} ms", self.timeout.as_millis())
                }
                _ => format!("the connection to {node} was lost before an answer came: {error}"),
            })
        })
    }

    /// Pipelines requests without retrying. The replies must be short, since none is read until all
    /// requests are sent.
    ///
    /// # Errors
    /// [`RequestError::NoAnswer`]: any of the requests may have been executed.
    pub(crate) fn ask_all(
        &mut self,
        requests: &[u8],
        count: usize,
    ) -> Result<Vec<Value>, RequestError> {
        let node = self.node.clone();
        let mut ask = || -> io::Result<Vec<Value>> {
            self.socket.set_write_timeout(Some(self.timeout))?;
            self.stream.write_all(requests)?;
            (0..count).map(|_| self.answer()).collect()
        };
        ask().map_err(|error| {
            RequestError::NoAnswer(format!("the connection to {node} was lost: {error}"))
        })
    }

    fn exchange(&mut self, args: &[&[u8]]) -> io::Result<Value> {
        let mut request = BytesMut::new();
        encode_command(args, &mut request);
        self.socket.set_write_timeout(Some(self.timeout))?;
        self.stream.write_all(&request)?;
        self.answer()
    }

    /// Reads the next reply within the timeout.
    fn answer(&mut self) -> io::Result<Value> {
        let deadline = clock::now() + self.timeout;
        let mut bytes = [0; 16 * 1024];
        loop {
            let answer = self.decoder.decode();
            if let Some(value) = answer.map_err(|error| io::Error::other(error.to_string()))? {
                return Ok(value);
            }
            let left = deadline.saturating_duration_since(clock::now());
            if left.is_zero() {
                return Err(io::ErrorKind::TimedOut.into());
            }
            self.socket.set_read_timeout(Some(left))?;
            match self.stream.read(&mut bytes) {
                Ok(0) => return Err(io::Error::other("the node closed it")),
                Ok(len) => self.decoder.buffer().extend_from_slice(&bytes[..len]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}
