//! Blocking calls to one node through `quorate_client`, with the command line's timeouts and
//! messages.

use std::io;
use std::time::Duration;

use quorate_client::{DirectConnection, ErrorCode, Value, encode};
use tokio::runtime::{Builder, Runtime};

use crate::{clock, encryption, login};

/// The timeout applies to each write of this size, so a large request survives a slow link.
const WRITE_BYTES: usize = 64 * 1024;

/// The connect timeout.
const CONNECT: Duration = Duration::from_secs(2);

/// The maximum number of MOVED redirects per request. Nodes may briefly redirect to each other
/// during a leader change.
const MOVES_MAX: u32 = 16;
const MOVE_PAUSE: Duration = Duration::from_millis(10);

/// Why a request has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// Connecting failed, so the request was not sent.
    #[error(transparent)]
    Unreachable(LinkError),
    /// The node may have received the request, but no reply arrived.
    #[error(transparent)]
    NoAnswer(LinkError),
    /// The node rejected the password with this reply, so the request was not sent.
    #[error("{0} rejected {source}: {1}", source = login::source())]
    Login(String, String),
    /// The request was not sent, because it has a secret.
    #[error(transparent)]
    NotPrivate(#[from] encryption::NotPrivate),
    /// The node sent this error reply.
    #[error("{0}")]
    Reply(String),
    /// The node's reply does not fit the named command.
    #[error("{0} replied {1:?} to {2}")]
    Unexpected(String, Value, &'static str),
    /// The reply has the wrong form.
    #[error("unexpected reply: {0:?}")]
    Malformed(Value),
    /// The reply holds invalid JSON.
    #[error("unexpected reply: {0}")]
    Json(#[from] serde_json::Error),
}

/// A failure of a connection. The first field of each variant is the node's address.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LinkError {
    /// The connection could not be opened.
    #[error("{0} cannot be reached: {1}; is a node running there? (--node names another)")]
    Connect(String, io::Error),
    /// The TLS handshake failed.
    #[error("cannot open an encrypted connection to {0}: {1}")]
    Encrypt(String, io::Error),
    /// The node was silent for this long.
    #[error("{0} has not answered within {ms} ms", ms = .1.as_millis())]
    Timeout(String, Duration),
    /// The connection closed during a request.
    #[error("the connection to {0} was lost before an answer came: {1}")]
    Lost(String, io::Error),
    /// The connection closed or timed out during a pipeline.
    #[error("the connection to {0} was lost: {1}")]
    PipelineLost(String, io::Error),
}

/// Sends one command on a new connection. An error reply is a [`RequestError::Reply`].
pub fn ask(
    node: &str,
    timeout: Duration,
    words: &[impl AsRef<str>],
) -> Result<Value, RequestError> {
    let words: Vec<&[u8]> = words.iter().map(|word| word.as_ref().as_bytes()).collect();
    match Client::connect(node, timeout)?.ask(&words)? {
        Value::Error(text) => Err(RequestError::Reply(text)),
        reply => Ok(reply),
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
    /// The node cannot be reached, or does not accept the login.
    pub fn connect(node: &str, timeout: Duration) -> Result<Client, RequestError> {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| unreachable(node, error))?;
        let connection = runtime.block_on(open(node, timeout))?;
        Ok(Client { node: node.to_string(), connection, runtime, timeout })
    }

    /// Like [`Client::connect`], without TLS and without a login.
    ///
    /// # Errors
    /// The node cannot be reached.
    pub fn plain(node: &str, timeout: Duration) -> Result<Client, RequestError> {
        let open = DirectConnection::open(node, CONNECT);
        Client::over(node, timeout, open).map_err(|error| unreachable(node, error))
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

    /// Sends a subcommand of CLUSTER. A store that hides it from programs still answers Quorate's own commands.
    ///
    /// # Errors
    /// No answer came.
    pub fn ask_cluster(&mut self, subcommand: &str) -> Result<Value, RequestError> {
        self.ask(&[b"CLIENT", b"SETINFO", b"LIB-NAME", b"quorate"])?;
        self.ask(&[b"CLUSTER", subcommand.as_bytes()])
    }

    fn ask_here(&mut self, args: &[&[u8]]) -> Result<Value, RequestError> {
        match self.send(&encoded(args)).and_then(|()| self.receive()) {
            Ok(answer) if answer.error_code() == Some(ErrorCode::NoAuth) => {
                Ok(Value::Error(login::NEEDED.into()))
            }
            Ok(answer) => Ok(answer),
            Err(error) => Err(RequestError::NoAnswer(no_answer(&self.node, self.timeout, error))),
        }
    }

    /// Pipelines requests without retrying. The replies must be short, since none is read until all
    /// requests are sent.
    ///
    /// # Errors
    /// [`RequestError::NoAnswer`]: any of the requests may have been executed.
    pub fn ask_all(&mut self, requests: &[u8], count: usize) -> Result<Vec<Value>, RequestError> {
        self.send_all(requests).and_then(|()| self.receive_all(count))
    }

    /// Sends encoded requests, and does not wait for their replies.
    pub fn send_all(&mut self, requests: &[u8]) -> Result<(), RequestError> {
        self.send(requests).map_err(|error| self.pipeline_lost(error))
    }

    /// Waits for the next `count` replies.
    pub fn receive_all(&mut self, count: usize) -> Result<Vec<Value>, RequestError> {
        let replies: io::Result<_> = (0..count).map(|_| self.receive()).collect();
        replies.map_err(|error| self.pipeline_lost(error))
    }

    fn pipeline_lost(&self, error: io::Error) -> RequestError {
        RequestError::NoAnswer(LinkError::PipelineLost(self.node.clone(), error))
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
    let connection = DirectConnection::open(node, CONNECT.min(timeout)).await;
    let mut connection = connection.map_err(|error| unreachable(node, error))?;
    if let Some(config) = encryption::config() {
        // The kernel accepts a connection at once, but a busy node answers a handshake no sooner than a command.
        connection = within(timeout, connection.encrypt(config))
            .await
            .flatten()
            .map_err(|error| RequestError::Unreachable(LinkError::Encrypt(node.into(), error)))?;
    }
    let login = within(timeout, login::log_in(&mut connection, node)).await.flatten();
    login.map_err(|error| RequestError::Unreachable(no_answer(node, timeout, error)))??;
    Ok(connection)
}

/// Fails with `TimedOut` after `limit`. The timer starts at the first poll, inside the runtime.
async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> io::Result<T> {
    Ok(tokio::time::timeout(limit, work).await?)
}

/// Encodes one command.
pub(crate) fn encoded(args: &[&[u8]]) -> Vec<u8> {
    let mut request = vec![];
    encode(args, &mut request);
    request
}

fn unreachable(node: &str, error: io::Error) -> RequestError {
    RequestError::Unreachable(LinkError::Connect(node.into(), error))
}

fn no_answer(node: &str, timeout: Duration, error: io::Error) -> LinkError {
    match error.kind() {
        io::ErrorKind::TimedOut => LinkError::Timeout(node.into(), timeout),
        _ => LinkError::Lost(node.into(), error),
    }
}
