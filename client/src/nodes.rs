//! Node selection, retries and failover.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    sync::Mutex,
    time::{Instant, sleep_until, timeout},
};
use tokio_rustls::rustls::ClientConfig;

use crate::{
    code::ErrorCode,
    connection::{Connection, RequestError},
    direct::DirectConnection,
    error::{Error, Meaning, Result, final_error},
    protocol::{Value, encode},
    session::random,
};

/// The connect timeout.
const CONNECT_TIME: Duration = Duration::from_secs(2);
/// The reply timeout before failover, plus one second per MiB of the command. A working node
/// reports a missing majority within 1.8 s (`request_deadline_ms`).
const ANSWER_TIME: Duration = Duration::from_secs(3);
/// The initial backoff after all nodes have failed. It doubles up to five times.
const PAUSE: Duration = Duration::from_millis(20);

/// The retry policy for a command whose reply is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The command is read-only, so it is retried.
    Read,
    /// The command has a unique id, so it is retried.
    Named,
    /// The command is not retried.
    Single,
}

/// Connection settings.
pub(crate) struct Settings {
    /// A user name and a password.
    pub(crate) login: Option<(String, String)>,
    pub(crate) tls: Option<Arc<ClientConfig>>,
    /// The deadline of a command, including retries.
    pub(crate) deadline: Duration,
}

struct Node {
    address: String,
    connection: Mutex<Option<Connection>>,
}

/// The nodes of a cluster.
pub(crate) struct Nodes {
    nodes: Vec<Node>,
    /// The index of the node to try first.
    first: AtomicUsize,
    settings: Settings,
}

impl Nodes {
    /// `addresses` must not be empty.
    pub(crate) fn new(addresses: Vec<String>, settings: Settings) -> Nodes {
        let node = |address| Node { address, connection: Mutex::default() };
        let nodes: Vec<Node> = addresses.into_iter().map(node).collect();
        // Start at a random node to spread clients over the cluster.
        let first = AtomicUsize::new(random() as usize % nodes.len());
        Nodes { nodes, first, settings }
    }

    /// Waits until a node accepts a connection.
    pub(crate) async fn reach(&self) -> Result<()> {
        let mut retry_state = self.retry_state();
        loop {
            let why = match self.connection(retry_state.at).await {
                Ok(_) => return Ok(()),
                Err(RequestError::Barred(why)) => return Err(Error::Wrong(why)),
                Err(RequestError::NotSent(why) | RequestError::Lost(why)) => why,
            };
            if !retry_state.go_on(&why).await {
                return Err(Error::Refused(why));
            }
        }
    }

    /// Tries the nodes in turn until one replies.
    pub(crate) async fn ask(&self, args: &[&[u8]], kind: Kind) -> Result<Value> {
        let mut command = vec![];
        encode(args, &mut command);
        let command: Arc<[u8]> = command.into();
        let mut retry_state = self.retry_state();
        // Whether an earlier attempt may have taken effect, or may still do so.
        let mut is_open = false;
        loop {
            let limit = match kind {
                Kind::Single => retry_state.left(),
                _ => retry_state.patience(command.len()),
            };
            let why = match self.ask_one(retry_state.at, &command, limit).await {
                Ok(Value::Error(error)) => match Meaning::of(&error) {
                    Meaning::NotNow => error,
                    Meaning::Perhaps if kind != Kind::Single => {
                        is_open |= kind == Kind::Named;
                        error
                    }
                    meaning => return Err(final_error(meaning, error, is_open)),
                },
                Ok(value) => return Ok(value),
                Err(RequestError::Barred(why)) if is_open => return Err(Error::Unknown(why)),
                Err(RequestError::Barred(why)) => return Err(Error::Wrong(why)),
                Err(RequestError::Lost(why)) if kind == Kind::Single => {
                    return Err(Error::Unknown(why));
                }
                Err(RequestError::Lost(why)) => {
                    is_open |= kind == Kind::Named;
                    why
                }
                Err(RequestError::NotSent(why)) => why,
            };
            if !retry_state.go_on(&why).await {
                return Err(if is_open { Error::Unknown(why) } else { Error::Refused(why) });
            }
        }
    }

    async fn ask_one(
        &self,
        at: usize,
        command: &Arc<[u8]>,
        limit: Duration,
    ) -> Result<Value, RequestError> {
        let connection = self.connection(at).await?;
        connection.send(command.clone()).await?.within(limit).await
    }

    /// Returns the shared connection to a node.
    async fn connection(&self, at: usize) -> Result<Connection, RequestError> {
        let node = &self.nodes[at];
        let shared = timeout(CONNECT_TIME, self.shared(node));
        shared.await.unwrap_or_else(|_| Err(out_of_reach(&node.address)))
    }

    async fn shared(&self, node: &Node) -> Result<Connection, RequestError> {
        let mut shared = node.connection.lock().await;
        if let Some(open) = shared.as_ref().filter(|connection| connection.is_open()) {
            return Ok(open.clone());
        }
        let connection = self.log_in(&node.address).await?;
        // The callers are independent, and need not wait for each other's groups. A node that refuses this is only slower.
        let mut command = vec![];
        crate::encode(&[b"QUORATE.ORDER", b"OFF"], &mut command);
        connection.send(command.into()).await?;
        Ok(shared.insert(connection).clone())
    }

    /// Opens a dedicated connection to a node.
    pub(crate) async fn own_connection(&self, at: usize) -> Result<Connection, RequestError> {
        let address = &self.nodes[at].address;
        let own = timeout(CONNECT_TIME, self.log_in(address));
        own.await.unwrap_or_else(|_| Err(out_of_reach(address)))
    }

    async fn log_in(&self, address: &str) -> Result<Connection, RequestError> {
        let not_sent = |why: String| RequestError::NotSent(format!("{address}: {why}"));
        let failed = |error: std::io::Error| not_sent(error.to_string());
        // The callers limit the time of the whole setup.
        let mut node = DirectConnection::open(address, Duration::MAX).await.map_err(failed)?;
        if let Some(config) = &self.settings.tls {
            node = node.encrypt(config.clone()).await.map_err(failed)?;
        }
        if let Some((user, password)) = &self.settings.login {
            let reply = node.log_in(Some(user.as_bytes()), password.as_bytes()).await;
            if let Value::Error(error) = reply.map_err(failed)? {
                return Err(match ErrorCode::of(&error) {
                    ErrorCode::WrongPass => RequestError::Barred(error),
                    _ => not_sent(error),
                });
            }
        }
        // READONLY lets replicas serve reads even if redirects are enabled. The reads are just as
        // fresh.
        if let Value::Error(error) = node.command(&[b"READONLY"]).await.map_err(failed)? {
            match ErrorCode::of(&error) {
                ErrorCode::NoAuth | ErrorCode::Denied => return Err(RequestError::Barred(error)),
                // Without READONLY, reads are only slower.
                ErrorCode::NoPerm => {}
                _ => return Err(not_sent(error)),
            }
        }
        Ok(Connection::over(node.into_stream()))
    }

    /// Returns the retry state for a command that starts now.
    pub(crate) fn retry_state(&self) -> RetryState<'_> {
        let end = Instant::now() + self.settings.deadline;
        RetryState { nodes: self, at: self.first.load(Relaxed), tries: 0, end }
    }
}

fn out_of_reach(address: &str) -> RequestError {
    RequestError::NotSent(format!("{address}: no connection within {CONNECT_TIME:?}"))
}

/// The retry state of one command.
pub(crate) struct RetryState<'a> {
    nodes: &'a Nodes,
    /// The index of the current node.
    pub(crate) at: usize,
    tries: usize,
    end: Instant,
}

impl RetryState<'_> {
    /// Returns the time left until the deadline.
    pub(crate) fn left(&self) -> Duration {
        self.end.saturating_duration_since(Instant::now())
    }

    /// Returns the reply timeout before failover for a command of this size.
    pub(crate) fn patience(&self, bytes: usize) -> Duration {
        self.left().min(ANSWER_TIME + Duration::from_secs(bytes as u64 >> 20))
    }

    /// Moves to the next node, or to the target of MOVED. Returns false once the deadline has
    /// passed.
    pub(crate) async fn go_on(&mut self, why: &str) -> bool {
        let count = self.nodes.nodes.len();
        self.tries += 1;
        let leader = match ErrorCode::of(why) {
            ErrorCode::Moved(leader) => leader,
            _ => None,
        };
        let named = leader
            .and_then(|leader| self.nodes.nodes.iter().position(|node| node.address == leader));
        let next = named.unwrap_or((self.at + 1) % count);
        if leader.is_none() {
            // Other requests now start at that node. Concurrent updates are harmless.
            let _ = self.nodes.first.compare_exchange(self.at, next, Relaxed, Relaxed);
        }
        self.at = next;
        if self.tries.is_multiple_of(count) {
            let doubled = (self.tries / count - 1).min(5) as u32;
            sleep_until(self.end.min(Instant::now() + PAUSE * 2_u32.pow(doubled))).await;
        }
        !self.left().is_zero()
    }
}
