//! A benchmark client: sends a batch, waits for the replies, and repeats.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use quorate_gateway::resp::Value;
use quorate_gateway::resp::client::{AnswerDecoder, encode_command};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::history::History;
use super::pace::Pace;
use super::plan::{Kind, Load, Source, key};
use super::report::Tally;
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
    pub(crate) tally: Rc<RefCell<Tally>>,
    pub(crate) history: Option<RefCell<History>>,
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
        out: BytesMut::new(),
        answered: 0,
        shared,
    };
    let until = client.shared.tally.borrow().until();
    let nodes = client.shared.nodes.len();
    for turn in number as usize.. {
        let node = client.shared.nodes[turn % nodes].clone();
        let Err(trouble) = client.serve(&node, until).await else { return };
        client.shared.tally.borrow_mut().record_error(trouble);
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
    out: BytesMut,
    /// The number of replies received for the batch.
    answered: usize,
}

impl Client {
    /// Sends requests on one connection until the run ends or the connection is lost.
    async fn serve(&mut self, node: &str, until: Instant) -> Result<(), &'static str> {
        let connected = tokio::time::timeout(CONNECT, TcpStream::connect(node)).await;
        let stream = match connected {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                return Err("connection refused");
            }
            Ok(Err(_)) => return Err("cannot connect"),
            Err(_) => return Err("connecting takes too long"),
        };
        stream.set_nodelay(true).map_err(|_| "connection lost")?;
        match encryption::config() {
            None => self.serve_on(stream, until).await,
            Some(config) => {
                let name =
                    encryption::server_name(node).map_err(|_| "no name for a certificate")?;
                let connecting = TlsConnector::from(config).connect(name, stream);
                let stream = connecting.await.map_err(|_| "no encrypted connection")?;
                self.serve_on(stream, until).await
            }
        }
    }

    async fn serve_on(
        &mut self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        until: Instant,
    ) -> Result<(), &'static str> {
        let mut decoder = AnswerDecoder::new();
        if let Some(words) = login::words() {
            let mut out = BytesMut::new();
            encode_command(&words, &mut out);
            stream.write_all(&out).await.map_err(|_| "connection lost")?;
            let answer = loop {
                match decoder.decode().map_err(|_| "no answer of Redis")? {
                    Some(answer) => break answer,
                    None => {
                        let read = stream.read_buf(decoder.buffer()).await;
                        if read.map_err(|_| "connection lost")? == 0 {
                            return Err("connection lost");
                        }
                    }
                }
            };
            login::check("", &answer).map_err(|_| "the password is refused")?;
        }
        loop {
            let begun = self.pace.next().await;
            if clock::now() >= until {
                return Ok(());
            }
            self.ask();
            stream.write_all(&self.out).await.map_err(|_| "connection lost")?;
            stream.flush().await.map_err(|_| "connection lost")?;
            let has_errors = self.read_replies(&mut stream, &mut decoder, begun).await?;
            if has_errors {
                tokio::time::sleep(PAUSE).await;
            }
        }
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
                Kind::Put => encode_command(&[&b"SET"[..], &key, value], &mut self.out),
                Kind::Get => encode_command(&[&b"GET"[..], &key], &mut self.out),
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
        stream: &mut (impl AsyncRead + Unpin),
        decoder: &mut AnswerDecoder,
        begun: Instant,
    ) -> Result<bool, &'static str> {
        let mut has_errors = false;
        while self.answered < self.batch.len() {
            let buffer = decoder.buffer();
            buffer.reserve(4096);
            match stream.read_buf(buffer).await {
                Ok(0) | Err(_) => return Err("connection lost"),
                Ok(_) => {}
            }
            let arrived = clock::now();
            let mut tally = self.shared.tally.borrow_mut();
            while self.answered < self.batch.len() {
                let Some(answer) = decoder.decode().map_err(|_| "malformed answer")? else { break };
                let asked = &self.batch[self.answered];
                if let Some(history) = &self.shared.history {
                    let client = self.first + self.answered as u64;
                    history.borrow_mut().complete(client, asked.op, asked.kind, &answer);
                }
                self.answered += 1;
                match (asked.kind, &answer) {
                    (Kind::Put, Value::Simple(_)) | (Kind::Get, Value::Bulk(_)) => {
                        tally.record(asked.kind, begun, arrived);
                    }
                    (Kind::Get, Value::Null) => {
                        tally.record(asked.kind, begun, arrived);
                        tally.record_missing();
                    }
                    (_, Value::Error(text)) => {
                        has_errors = true;
                        let word = text.split(|&byte| byte == b' ').next().unwrap_or_default();
                        tally.record_error(&String::from_utf8_lossy(word));
                    }
                    _ => {
                        has_errors = true;
                        tally.record_error("unexpected answer");
                    }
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
