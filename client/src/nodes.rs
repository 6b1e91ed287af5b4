//! The nodes of a cluster, and the order in which they are asked.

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
use tokio_rustls::TlsConnector;

use crate::{
    Error, Result, Value,
    connection::{Connection, Trouble},
    error::{Meaning, told},
    protocol::encode,
    session::random,
};

/// How long a connection may take to be made.
const CONNECT_TIME: Duration = Duration::from_secs(2);
/// How long a node may take to answer before another one is asked; for each MiB of the command a second more. A node
/// that works says within 1.8 s that it has no majority (`request_deadline_ms`).
const ANSWER_TIME: Duration = Duration::from_secs(3);
/// How long to wait when all nodes were asked in vain; doubled up to five times.
const PAUSE: Duration = Duration::from_millis(20);

/// What is done to a command whose answer is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// It changes nothing, and is sent again.
    Read,
    /// It has a name of its own, and is sent again.
    Named,
    /// It is not sent again.
    Single,
}

/// How nodes are reached.
pub(crate) struct Settings {
    /// A user name and a password.
    pub(crate) login: Option<(String, String)>,
    pub(crate) tls: Option<TlsConnector>,
    /// How long a command may take, with all that is sent again.
    pub(crate) deadline: Duration,
}

struct Node {
    address: String,
    connection: Mutex<Option<Connection>>,
}

/// The nodes of a cluster.
pub(crate) struct Nodes {
    nodes: Vec<Node>,
    /// The one that is asked first.
    first: AtomicUsize,
    settings: Settings,
}

impl Nodes {
    /// Of these addresses, of which there is at least one.
    pub(crate) fn new(addresses: Vec<String>, settings: Settings) -> Nodes {
        let node = |address| Node { address, connection: Mutex::default() };
        let nodes: Vec<Node> = addresses.into_iter().map(node).collect();
        // So that many clients do not begin at the same one.
        let first = AtomicUsize::new(random() as usize % nodes.len());
        Nodes { nodes, first, settings }
    }

    /// Waits until a node can be asked.
    pub(crate) async fn reach(&self) -> Result<()> {
        let mut way = self.way();
        loop {
            let why = match self.connection(way.at).await {
                Ok(_) => return Ok(()),
                Err(Trouble::Barred(why)) => return Err(Error::Wrong(why)),
                Err(Trouble::NotSent(why) | Trouble::Lost(why)) => why,
            };
            if !way.go_on(&why).await {
                return Err(Error::Refused(why));
            }
        }
    }

    /// Asks one node after the other until there is an answer.
    pub(crate) async fn ask(&self, args: &[&[u8]], kind: Kind) -> Result<Value> {
        let mut command = vec![];
        encode(args, &mut command);
        let command: Arc<[u8]> = command.into();
        let mut way = self.way();
        // A copy may have taken effect, or may still.
        let mut is_open = false;
        loop {
            let limit = match kind {
                Kind::Single => way.left(),
                _ => way.patience(command.len()),
            };
            let why = match self.ask_one(way.at, &command, limit).await {
                Ok(Value::Error(error)) => match Meaning::of(&error) {
                    Meaning::NotNow => error,
                    Meaning::Perhaps if kind != Kind::Single => {
                        is_open |= kind == Kind::Named;
                        error
                    }
                    meaning => return Err(told(meaning, error, is_open)),
                },
                Ok(value) => return Ok(value),
                Err(Trouble::Barred(why)) if is_open => return Err(Error::Unknown(why)),
                Err(Trouble::Barred(why)) => return Err(Error::Wrong(why)),
                Err(Trouble::Lost(why)) if kind == Kind::Single => return Err(Error::Unknown(why)),
                Err(Trouble::Lost(why)) => {
                    is_open |= kind == Kind::Named;
                    why
                }
                Err(Trouble::NotSent(why)) => why,
            };
            if !way.go_on(&why).await {
                return Err(if is_open { Error::Unknown(why) } else { Error::Refused(why) });
            }
        }
    }

    async fn ask_one(
        &self,
        at: usize,
        command: &Arc<[u8]>,
        limit: Duration,
    ) -> Result<Value, Trouble> {
        let connection = self.connection(at).await?;
        connection.send(command.clone()).await?.within(limit).await
    }

    /// The connection to a node that all users share.
    async fn connection(&self, at: usize) -> Result<Connection, Trouble> {
        let node = &self.nodes[at];
        let shared = timeout(CONNECT_TIME, self.shared(node));
        shared.await.unwrap_or_else(|_| Err(out_of_reach(&node.address)))
    }

    async fn shared(&self, node: &Node) -> Result<Connection, Trouble> {
        let mut shared = node.connection.lock().await;
        if let Some(open) = shared.as_ref().filter(|connection| connection.is_open()) {
            return Ok(open.clone());
        }
        Ok(shared.insert(self.log_in(&node.address).await?).clone())
    }

    /// A connection to a node for one user.
    pub(crate) async fn own_connection(&self, at: usize) -> Result<Connection, Trouble> {
        let address = &self.nodes[at].address;
        let own = timeout(CONNECT_TIME, self.log_in(address));
        own.await.unwrap_or_else(|_| Err(out_of_reach(address)))
    }

    async fn log_in(&self, address: &str) -> Result<Connection, Trouble> {
        let not_sent = |why: String| Trouble::NotSent(format!("{address}: {why}"));
        let connection = Connection::open(address, self.settings.tls.as_ref()).await;
        let connection = connection.map_err(|error| not_sent(error.to_string()))?;
        if let Some((user, password)) = &self.settings.login {
            let words: [&[u8]; 3] = [b"AUTH", user.as_bytes(), password.as_bytes()];
            if let Some(error) = first_words(&connection, &words).await.map_err(not_sent)? {
                return Err(match error.starts_with("WRONGPASS") {
                    true => Trouble::Barred(error),
                    false => not_sent(error),
                });
            }
        }
        // Where clients are sent to leaders, replicas answer reads all the same, as freshly.
        match first_words(&connection, &[b"READONLY"]).await.map_err(not_sent)? {
            Some(error) if error.starts_with("NOAUTH") || error.starts_with("DENIED") => {
                Err(Trouble::Barred(error))
            }
            // Only reads are slower without.
            Some(error) if !error.starts_with("NOPERM") => Err(not_sent(error)),
            _ => Ok(connection),
        }
    }

    /// The way of a command that begins now.
    pub(crate) fn way(&self) -> Way<'_> {
        let end = Instant::now() + self.settings.deadline;
        Way { nodes: self, at: self.first.load(Relaxed), tries: 0, end }
    }
}

/// Says something before any command. Gives the error that the node answers, if it does.
async fn first_words(connection: &Connection, words: &[&[u8]]) -> Result<Option<String>, String> {
    let mut command = vec![];
    encode(words, &mut command);
    let answer = match connection.send(command.into()).await {
        Ok(awaited) => awaited.within(CONNECT_TIME).await,
        Err(trouble) => Err(trouble),
    };
    match answer {
        Ok(Value::Error(error)) => Ok(Some(error)),
        Ok(_) => Ok(None),
        Err(Trouble::NotSent(why) | Trouble::Lost(why) | Trouble::Barred(why)) => Err(why),
    }
}

fn out_of_reach(address: &str) -> Trouble {
    Trouble::NotSent(format!("{address}: no connection within {CONNECT_TIME:?}"))
}

/// The way of one command from node to node.
pub(crate) struct Way<'a> {
    nodes: &'a Nodes,
    /// The index of the current node.
    pub(crate) at: usize,
    tries: usize,
    end: Instant,
}

impl Way<'_> {
    /// How much time there is.
    pub(crate) fn left(&self) -> Duration {
        self.end.saturating_duration_since(Instant::now())
    }

    /// How long to wait for the answer to a command of so many bytes before another node is asked.
    pub(crate) fn patience(&self, bytes: usize) -> Duration {
        self.left().min(ANSWER_TIME + Duration::from_secs(bytes as u64 >> 20))
    }

    /// Goes on to the next node, or to the one that an error names. False: the time is over.
    pub(crate) async fn go_on(&mut self, why: &str) -> bool {
        let count = self.nodes.nodes.len();
        self.tries += 1;
        let leader = why.strip_prefix("MOVED ").and_then(|rest| rest.split(' ').nth(1));
        let named = leader
            .and_then(|leader| self.nodes.nodes.iter().position(|node| node.address == leader));
        let next = named.unwrap_or((self.at + 1) % count);
        if leader.is_none() {
            // Other requests now begin at that node. It does not matter which one updates this first.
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
