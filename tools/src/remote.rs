//! Blocking calls to one node through `quorate_client`, with the command line's timeouts and
//! messages.

use std::time::Duration;
use std::{fmt, io};

use quorate_client::{DirectConnection, ErrorCode, Value, encode};
use tokio::runtime::{Builder, Runtime};

use crate::login::{self, LoginError};
use crate::{clock, encryption};

/// The timeout applies to each write of this size, so a large request survives a slow link.
const WRITE_BYTES: usize = 64 * 1024;

/// The connect timeout.
const CONNECT: Duration = Duration::from_secs(2);

/// The maximum number of MOVED redirects per request. Nodes may briefly redirect to each other
/// during a leader change.
const MOVES_MAX: u32 = 16;
const MOVE_PAUSE: Duration = Duration::from_millis(10);

/// Why a request got no reply.
#[derive(Debug)]
pub enum RequestError {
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

/// A connection to a node. It owns a runtime, so async code must not use it.
pub struct Client {
    node: String,
    connection: DirectConnection,
    runtime: Runtime,
    timeout: Duration,
}

impl Client {
    /// Connects to `host:port`; each answer must come within `timeout`.
    ///
    /// # Errors
    /// [`RequestError::Unreachable`] or [`RequestError::Refused`].
    pub fn connect(node: &str, timeout: Duration) -> Result<Client, RequestError> {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| unreachable(node, &error))?;
        let connection = runtime.block_on(open(node, timeout))?;
        Ok(Client { node: node.to_string(), connection, runtime, timeout })
    }

    /// Uses a connection to a server with other credentials than Quorate's.
    pub(crate) fn over(
        address: &str,
        timeout: Duration,
        open: impl Future<Output = io::Result<DirectConnection>>,
    ) -> io::Result<Client> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        Ok(Client {
            node: address.to_string(),
            connection: runtime.block_on(open)?,
            runtime,
            timeout,
        })
    }

    pub(crate) fn address(&self) -> &str {
        &self.node
    }

    /// Reads undecoded bytes; `None` if none arrive within `limit`.
    pub(crate) fn read_bytes(
        &mut self,
        buffer: &mut [u8],
        limit: Duration,
    ) -> Option<io::Result<usize>> {
        self.runtime.block_on(within(limit, self.connection.read_bytes(buffer))).ok()
    }

    /// Executes a request at most once. It follows MOVED, since a redirected request had no effect.
    ///
    /// # Errors
    /// [`RequestError::NoAnswer`]: the request may have been executed.
    pub fn ask(&mut self, args: &[&[u8]]) -> Result<Value, RequestError> {
        for moves in 0..MOVES_MAX {
            let answer = self.ask_here(args)?;
            let Some(ErrorCode::Moved(Some(node))) = answer.error_code() else { return Ok(answer) };
            clock::pause(MOVE_PAUSE * moves);
            *self = Client::connect(node, self.timeout)?;
        }
        self.ask_here(args)
    }

    fn ask_here(&mut self, args: &[&[u8]]) -> Result<Value, RequestError> {
        let mut request = vec![];
        encode(args, &mut request);
        match self.send(&request).and_then(|()| self.receive()) {
            Ok(answer) if answer.error_code() == Some(ErrorCode::NoAuth) => {
                Ok(Value::Error(login::NEEDED.into()))
            }
            Ok(answer) => Ok(answer),
            Err(error) => Err(RequestError::NoAnswer(no_answer(&self.node, self.timeout, &error))),
        }
    }

    /// Pipelines requests without retrying. The replies must be short, since none is read until all
    /// requests are sent.
    ///
    /// # Errors
    /// [`RequestError::NoAnswer`]: any of the requests may have been executed.
    pub fn ask_all(&mut self, requests: &[u8], count: usize) -> Result<Vec<Value>, RequestError> {
        let answers =
            self.send(requests).and_then(|()| (0..count).map(|_| self.receive()).collect());
        answers.map_err(|error| {
            RequestError::NoAnswer(format!("the connection to {} was lost: {error}", self.node))
        })
    }

    pub(crate) fn send(&mut self, requests: &[u8]) -> io::Result<()> {
        for part in requests.chunks(WRITE_BYTES) {
            self.runtime.block_on(within(self.timeout, self.connection.send(part)))??;
        }
        Ok(())
    }

    fn receive(&mut self) -> io::Result<Value> {
        if let Some(reply) = self.connection.receive_buffered()? {
            return Ok(reply);
        }
        self.runtime.block_on(within(self.timeout, self.connection.receive()))?
    }
}

/// Connects, then starts TLS and logs in if they are configured.
async fn open(node: &str, timeout: Duration) -> Result<DirectConnection, RequestError> {
    let limit = CONNECT.min(timeout);
    let mut connection =
        DirectConnection::open(node, limit).await.map_err(|error| unreachable(node, &error))?;
    if let Some(config) = encryption::config() {
        connection =
            within(limit, connection.encrypt(config)).await.flatten().map_err(|error| {
                RequestError::Unreachable(format!(
                    "cannot open an encrypted connection to {node}: {error}"
                ))
            })?;
    }
    match within(timeout, login::log_in(&mut connection, node)).await {
        Ok(Ok(())) => Ok(connection),
        Ok(Err(LoginError::Rejected(why))) => Err(RequestError::Refused(why)),
        Ok(Err(LoginError::Lost(error))) | Err(error) => {
            Err(RequestError::Unreachable(no_answer(node, timeout, &error)))
        }
    }
}

/// Fails with `TimedOut` after `limit`. The timer starts at the first poll, inside the runtime.
async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> io::Result<T> {
    Ok(tokio::time::timeout(limit, work).await?)
}

fn unreachable(node: &str, error: &io::Error) -> RequestError {
    RequestError::Unreachable(format!(
        "{node} cannot be reached: {error}; is a node running there? (--node names another)"
    ))
}

fn no_answer(node: &str, timeout: Duration, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::TimedOut => {
            format!("{node} has not answered within {} ms", timeout.as_millis())
        }
        _ => format!("the connection to {node} was lost before an answer came: {error}"),
    }
}
