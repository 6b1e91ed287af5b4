//! The clients of one server, and what they hear.

use std::{
    collections::BTreeMap,
    io::{ErrorKind, Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use quorate_gateway::AnswerDecoder;
use quorate_kvserver::Value;

use super::steps::{KEYS, Step, Words};
use crate::common::{now, wait_until};

/// Client `n` is at node `n % 3`.
pub(super) const CLIENTS: usize = 9;
/// Shard channels stay out of patterns, and no step asks for one of this name.
const SIGNAL: &str = "signal";
/// How long a frame that Redis has sent may take here.
const PATIENCE: Duration = Duration::from_secs(20);

/// Frames keep their order within a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    Replies,
    Messages,
    Events,
    /// One for each key. How many messages name it depends on timing, in Redis too.
    Invalidations,
}

pub(super) type Heard = BTreeMap<Lane, Vec<String>>;

fn text(value: &Value) -> String {
    let list = |values: &[Value]| Vec::from_iter(values.iter().map(text)).join(" ");
    match value {
        Value::Simple(text) | Value::Bulk(text) | Value::Verbatim(text) => {
            String::from_utf8_lossy(text).into()
        }
        // The other differential test compares the texts.
        Value::Error(text) => {
            format!("-{}", String::from_utf8_lossy(text).split(' ').take(1).collect::<String>())
        }
        Value::Array(values) => format!("[{}]", list(values)),
        Value::Push(values) => format!(">[{}]", list(values)),
        other => format!("{other:?}"),
    }
}

struct Socket {
    stream: TcpStream,
    decoder: AnswerDecoder,
}

impl Socket {
    fn to(node: SocketAddr) -> Socket {
        let stream = TcpStream::connect(node).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Socket { stream, decoder: AnswerDecoder::default() }
    }

    fn send(&mut self, commands: &[Words]) {
        let mut pipe = redis::pipe();
        commands.iter().for_each(|words| _ = pipe.cmd(&words[0]).arg(&words[1..]));
        self.stream.write_all(&pipe.get_packed_pipeline()).unwrap();
    }

    /// Returns the next frame, if it has come or comes in time.
    fn receive(&mut self, waits: bool) -> Option<Value> {
        let mut part = [0; 16 * 1024];
        loop {
            if let Some(frame) = self.decoder.decode().unwrap() {
                return Some(frame);
            }
            self.stream.set_nonblocking(!waits).unwrap();
            match self.stream.read(&mut part) {
                Ok(read @ 1..) => self.decoder.buffer().extend_from_slice(&part[..read]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return None,
                end => panic!("the connection has ended: {end:?}"),
            }
        }
    }

    fn tell(&mut self, line: &str) {
        self.send(&[line.split(' ').map(String::from).collect()]);
    }

    fn reply(&mut self) -> String {
        text(&self.receive(true).expect("a reply"))
    }

    fn ask(&mut self, line: &str) -> String {
        self.tell(line);
        self.reply()
    }

    fn gauge(&mut self, name: &str) -> usize {
        let info = self.ask("INFO clients");
        info.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok())
            .unwrap()
    }
}

struct Client {
    socket: Socket,
    id: String,
    /// The number of replies that it is owed.
    owed: usize,
    heard: Heard,
}

impl Client {
    fn at(node: SocketAddr, number: usize) -> Client {
        let mut socket = Socket::to(node);
        if !Step::speaks_resp2(number) {
            socket.ask("HELLO 3");
        }
        Client {
            id: socket.ask("CLIENT ID").replace(|it: char| !it.is_ascii_digit(), ""),
            socket,
            owed: 0,
            heard: Heard::new(),
        }
    }

    /// Takes one frame. Returns false if there is none.
    fn listen(&mut self, waits: bool) -> bool {
        let Some(frame) = self.socket.receive(waits) else { return false };
        let parts =
            if let Value::Push(parts) | Value::Array(parts) = &frame { &parts[..] } else { &[] };
        let words = Vec::from_iter(parts.iter().map(text));
        let (lane, frames) = match (words.first().map_or("", String::as_str), parts.last()) {
            ("invalidate", Some(Value::Array(keys))) => {
                (Lane::Invalidations, keys.iter().map(text).collect())
            }
            ("invalidate", _) => (Lane::Invalidations, vec!["all".into()]),
            ("message" | "pmessage", _) if words[words.len() - 2].starts_with("__key") => {
                (Lane::Events, vec![text(&frame)])
            }
            ("message" | "pmessage" | "smessage", _) => (Lane::Messages, vec![text(&frame)]),
            _ => (Lane::Replies, vec![text(&frame)]),
        };
        self.owed -= usize::from(lane == Lane::Replies && self.owed > 0);
        let all = self.heard.entry(lane).or_default();
        all.extend(frames);
        if lane == Lane::Invalidations {
            all.sort();
            all.dedup();
            // We also invalidate a stream when only its consumer groups change.
            all.retain(|key| !key.contains("}x"));
        }
        self.heard.retain(|_, all| !all.is_empty());
        true
    }

    fn lacks(&self, expected: &Heard) -> bool {
        expected
            .iter()
            .any(|(lane, frames)| self.heard.get(lane).map_or(0, Vec::len) < frames.len())
    }
}

/// Redis, or our store.
pub(super) struct Side {
    nodes: [SocketAddr; 3],
    is_ours: bool,
    clients: Vec<Client>,
    /// For each node: a connection for the test's own commands, and one that hears the signal.
    operators: [Socket; 3],
    listeners: [Socket; 3],
    is_paused: bool,
}

impl Side {
    pub(super) fn new(nodes: [SocketAddr; 3], is_ours: bool) -> Side {
        let (mut operators, mut listeners) = (nodes.map(Socket::to), nodes.map(Socket::to));
        listeners.iter_mut().for_each(|listener| _ = listener.ask(&format!("SSUBSCRIBE {SIGNAL}")));
        for operator in &mut operators {
            // A gateway learns of the feature level, and of its peers, a moment after they are there.
            wait_until("the node counts all subscribers", || {
                let count =
                    "return redis.pcall('pubsub','shardnumsub','signal')[2]".replace(' ', "\t");
                (operator.ask(&format!("EVAL {count} 0")) == "Integer(3)").then_some(())
            });
        }
        Side { nodes, is_ours, clients: vec![], operators, listeners, is_paused: false }
    }

    pub(super) fn reset(&mut self) {
        self.clients.clear();
        self.is_paused = false;
        assert_eq!(self.operators[0].ask("CLIENT UNPAUSE"), "OK");
        self.await_clients();
        for line in ["FLUSHALL", "CONFIG SET notify-keyspace-events KEA"] {
            assert_eq!(self.operators[0].ask(line), "OK");
        }
        self.settle();
        self.clients =
            (0..CLIENTS).map(|number| Client::at(self.nodes[number % 3], number)).collect();
    }

    /// Which clients wait for a reply.
    pub(super) fn busy(&self) -> Vec<bool> {
        self.clients.iter().map(|client| client.owed > 0).collect()
    }

    /// Waits until the server has noticed who is gone, and who is blocked.
    fn await_clients(&mut self) {
        for node in 0..if self.is_ours { 3 } else { 1 } {
            let is_there = |(number, _): &(usize, &Client)| !self.is_ours || number % 3 == node;
            let own = Vec::from_iter(
                self.clients.iter().enumerate().filter(is_there).map(|(_, it)| it.owed > 0),
            );
            let (operator, others) = (&mut self.operators[node], if self.is_ours { 2 } else { 6 });
            let (blocked, begun) = (own.iter().filter(|is_blocked| **is_blocked).count(), now());
            // A paused client counts as blocked only in Redis.
            while operator.gauge("connected_clients") != own.len() + others
                || !self.is_paused && operator.gauge("blocked_clients") != blocked
            {
                assert!(
                    begun.elapsed() < PATIENCE,
                    "node {node} does not come to {own:?}: {}",
                    operator.ask("CLIENT LIST")
                );
            }
        }
    }

    /// Waits until every node has applied all changes, and has passed them on.
    fn settle(&mut self) {
        if !self.is_ours {
            return drop([(); 2].map(|()| self.operators[0].ask("PING")));
        }
        for line in [format!("EXISTS {}", KEYS.join(" ")), format!("SPUBLISH {SIGNAL} now")] {
            self.operators.iter_mut().for_each(|operator| operator.tell(&line));
            self.operators
                .iter_mut()
                .for_each(|operator| assert!(operator.reply().starts_with("Integer")));
        }
        self.listeners.iter_mut().for_each(|listener| _ = [(); 3].map(|()| listener.reply()));
    }

    pub(super) fn run(&mut self, step: &Step) {
        match step {
            Step::Send(number, commands) => {
                let client = &mut self.clients[*number];
                client.socket.send(commands);
                client.owed += commands.len();
            }
            Step::Reconnect(number) => {
                self.clients[*number] = Client::at(self.nodes[number % 3], *number)
            }
            Step::Unblock(number, how) => {
                let line = format!("CLIENT UNBLOCK {} {how}", self.clients[*number].id);
                assert_eq!(self.operators[number % 3].ask(&line), "Integer(1)");
            }
            Step::Pause(node) | Step::Unpause(node) => {
                self.is_paused = matches!(step, Step::Pause(_));
                let line =
                    if self.is_paused { "CLIENT PAUSE 100000 WRITE" } else { "CLIENT UNPAUSE" };
                assert_eq!(self.operators[*node].ask(line), "OK");
            }
        }
    }

    /// Returns what each client has heard of a step, once it has as much as is `expected`.
    pub(super) fn hear(&mut self, step: &Step, expected: Option<&[Heard]>) -> Vec<Heard> {
        let mut is_complete = true;
        for (client, expected) in self.clients.iter_mut().zip(expected.unwrap_or_default()) {
            while is_complete && client.lacks(expected) {
                is_complete = client.listen(true);
            }
        }
        if let (Step::Send(number, _), None) = (step, expected) {
            while step.takes_time() && self.clients[*number].owed > 0 {
                assert!(self.clients[*number].listen(true));
            }
            self.settle();
            self.clients.iter_mut().for_each(|client| while client.listen(false) {});
        }
        if is_complete && (self.is_ours || matches!(step, Step::Reconnect(_))) {
            self.await_clients();
        }
        if !(self.is_ours && self.is_paused) {
            self.settle();
        }
        self.clients.iter_mut().for_each(|client| while client.listen(false) {});
        self.clients.iter_mut().map(|client| std::mem::take(&mut client.heard)).collect()
    }
}
