//! A benchmark client: sends a batch, waits for the replies, and repeats.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use quorate_client::{DirectConnection, Value, encode};

use super::history::History;
use super::pace::Pace;
use super::plan::{Kind, Load, Source, key};
use super::report::Tally;
use super::template::Template;
use crate::{clock, encryption, login};

/// The connect timeout.
const CONNECT: Duration = Duration::from_secs(2);
/// The delay after an error, so that a failing client does not spin.
const PAUSE: Duration = Duration::from_millis(10);

/// State shared by all clients, which run on one thread.
pub(crate) struct Shared {
    pub(crate) nodes: Vec<String>,
    pub(crate) load: Load,
    pub(crate) pipeline: u16,
    /// What each operation sends, instead of a put or a get.
    pub(crate) commands: Vec<Template>,
    pub(crate) tally: Rc<RefCell<Tally>>,
    pub(crate) history: Option<RefCell<History>>,
}

/// Why a client has no connection. The text is the label under which the report counts it.
#[derive(Debug, thiserror::Error)]
enum Disconnect {
    #[error("connection refused")]
    Refused,
    #[error("connecting takes too long")]
    ConnectTimeout,
    #[error("cannot connect")]
    Unreachable,
    #[error("no name for a certificate")]
    NoServerName,
    #[error("no encrypted connection")]
    Handshake,
    #[error("the password is refused")]
    Login,
    #[error("no answer of Redis")]
    NotResp,
    #[error("malformed answer")]
    Malformed,
    #[error("connection lost")]
    Lost,
}

/// An operation in flight.
struct OpenOperation {
    kind: Kind,
    /// The operation's id in the history.
    op: u64,
}

/// Runs client `number` until the run ends. The number selects the first node. The client moves to
/// the next node whenever it loses a connection.
pub(crate) async fn run(shared: Rc<Shared>, number: u64) {
    let mut client = Client {
        source: Source::new(&shared.load, number),
        pace: Pace::new(&shared.load, number, shared.pipeline),
        first: number * u64::from(shared.pipeline),
        first_key: shared.history.as_ref().map_or(0, |history| history.borrow().first_key()),
        batch: Vec::new(),
        out: Vec::new(),
        answered: 0,
        shared,
    };
    let until = client.shared.tally.borrow().until();
    let nodes = client.shared.nodes.len();
    for turn in number as usize.. {
        let node = client.shared.nodes[turn % nodes].clone();
        let Err(trouble) = client.serve(&node, until).await else { return };
        client.shared.tally.borrow_mut().record_error(&trouble.to_string());
        client.lose();
        if clock::now() >= until {
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

struct Client {
    shared: Rc<Shared>,
    source: Source,
    pace: Pace,
    /// The first client id in the history, where each pipeline position counts as a separate
    /// client.
    first: u64,
    /// The offset added to key numbers.
    first_key: u64,
    batch: Vec<OpenOperation>,
    out: Vec<u8>,
    /// The number of replies received for the batch.
    answered: usize,
}

impl Client {
    /// Sends requests on one connection until the run ends or the connection is lost.
    async fn serve(&mut self, node: &str, until: Instant) -> Result<(), Disconnect> {
        let mut connection = connect(node).await?;
        loop {
            let begun = self.pace.next().await;
            if clock::now() >= until {
                return Ok(());
            }
            let has_errors = if self.shared.commands.is_empty() {
                self.ask();
                connection.send(&self.out).await.map_err(|_| Disconnect::Lost)?;
                self.read_replies(&mut connection, begun).await?
            } else {
                self.run_commands(&mut connection, begun).await?
            };
            if has_errors {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// Sends a batch of the user's commands, and waits for the replies. Returns whether any was an error.
    async fn run_commands(
        &mut self,
        connection: &mut DirectConnection,
        begun: Instant,
    ) -> Result<bool, Disconnect> {
        let Shared { commands, pipeline, tally, .. } = &*self.shared;
        self.out.clear();
        for command in (0..*pipeline).flat_map(|_| commands) {
            command.encode(&mut self.source, &mut self.out);
        }
        connection.send(&self.out).await.map_err(|_| Disconnect::Lost)?;
        let mut has_errors = false;
        for _ in 0..*pipeline {
            let mut has_failed = false;
            for _ in commands {
                if let Some(text) = error_in(&connection.receive().await.map_err(of_read)?) {
                    has_failed = true;
                    tally.borrow_mut().record_error(kind_of(text));
                }
            }
            if !has_failed {
                tally.borrow_mut().record(Kind::Put, begun, clock::now());
            }
            has_errors |= has_failed;
        }
        Ok(has_errors)
    }

    /// Builds the next batch.
    fn ask(&mut self) {
        self.out.clear();
        self.batch.clear();
        self.answered = 0;
        for place in 0..u64::from(self.shared.pipeline) {
            let (kind, number) = self.source.operation();
            let key = key(self.first_key + number);
            let value = match kind {
                Kind::Put => self.source.value(),
                Kind::Get => &[],
            };
            match kind {
                Kind::Put => encode(&[b"SET", &key, value], &mut self.out),
                Kind::Get => encode(&[b"GET", &key], &mut self.out),
            }
            let op = self.shared.history.as_ref().map_or(0, |history| {
                history.borrow_mut().invoke(self.first + place, kind, &key, value)
            });
            self.batch.push(OpenOperation { kind, op });
        }
    }

    /// Waits for the replies to the batch. Returns whether any was an error.
    async fn read_replies(
        &mut self,
        connection: &mut DirectConnection,
        begun: Instant,
    ) -> Result<bool, Disconnect> {
        let mut has_errors = false;
        while self.answered < self.batch.len() {
            let mut next = Some(connection.receive().await.map_err(of_read)?);
            // Replies from the same read share one arrival time.
            let arrived = clock::now();
            let mut tally = self.shared.tally.borrow_mut();
            while let Some(answer) = next.take() {
                let asked = &self.batch[self.answered];
                if let Some(history) = &self.shared.history {
                    let client = self.first + self.answered as u64;
                    history.borrow_mut().complete(client, asked.op, asked.kind, &answer);
                }
                self.answered += 1;
                match (asked.kind, &answer) {
                    (kind, Value::Bytes(bytes)) if matches!(kind, Kind::Get) || bytes == b"OK" => {
                        tally.record(asked.kind, begun, arrived);
                    }
                    (Kind::Get, Value::Null) => {
                        tally.record(asked.kind, begun, arrived);
                        tally.record_missing();
                    }
                    (_, Value::Error(text)) => {
                        has_errors = true;
                        tally.record_error(kind_of(text));
                    }
                    _ => {
                        has_errors = true;
                        tally.record_error("unexpected answer");
                    }
                }
                if self.answered < self.batch.len() {
                    next = connection.receive_buffered().map_err(of_read)?;
                }
            }
        }
        Ok(has_errors)
    }

    /// Records the outcome of all pending operations as unknown.
    fn lose(&mut self) {
        if let Some(history) = &self.shared.history {
            for (place, asked) in self.batch.iter().enumerate().skip(self.answered) {
                history.borrow_mut().lose(self.first + place as u64, asked.op);
            }
        }
        self.answered = self.batch.len();
    }
}

/// The first error in a reply, which may be that of a transaction.
fn error_in(reply: &Value) -> Option<&str> {
    match reply {
        Value::Error(text) => Some(text),
        Value::Array(replies) => replies.iter().find_map(error_in),
        _ => None,
    }
}

fn kind_of(error: &str) -> &str {
    error.split(' ').next().unwrap_or_default()
}

/// Opens a connection and logs in.
async fn connect(node: &str) -> Result<DirectConnection, Disconnect> {
    let opened = DirectConnection::open(node, CONNECT).await;
    let mut connection = opened.map_err(|error| match error.kind() {
        io::ErrorKind::ConnectionRefused => Disconnect::Refused,
        io::ErrorKind::TimedOut => Disconnect::ConnectTimeout,
        _ => Disconnect::Unreachable,
    })?;
    if let Some(config) = encryption::config() {
        connection = connection.encrypt(config).await.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidInput => Disconnect::NoServerName,
            _ => Disconnect::Handshake,
        })?;
    }
    match login::log_in(&mut connection, node).await {
        Ok(Ok(())) => Ok(connection),
        Ok(Err(_)) => Err(Disconnect::Login),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(Disconnect::NotResp),
        Err(_) => Err(Disconnect::Lost),
    }
}

fn of_read(error: io::Error) -> Disconnect {
    match error.kind() {
        io::ErrorKind::InvalidData => Disconnect::Malformed,
        _ => Disconnect::Lost,
    }
}
