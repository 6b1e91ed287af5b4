//! A Redis server and a Quorate store, for differential tests.
#![expect(
    clippy::disallowed_methods,
    reason = "Redis has the clock of the machine, and so have we"
)]

use std::{
    io::{Read, Write},
    os::unix::net::UnixStream,
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use quorate_clerk::Outcome;
use quorate_gateway::{AnswerDecoder, Connection, NodeInfo, Submission, Work};
use quorate_kvserver::{Machine, Op, Value, commands::StoreCommand};
use quorate_protocol::{FeatureLevel, log::Index};
use quorate_rsm::{At, ReplicatedMachine, machine::Input};
use quorate_test_support::{servers::Version, tools::installed};

use super::{connection, deliver_users, node, request, sharded::Sharded};

/// A Redis server that is killed on drop.
pub(crate) struct Redis {
    process: Child,
    socket: UnixStream,
    decoder: AnswerDecoder,
    listener: Option<(UnixStream, AnswerDecoder)>,
    _dir: tempfile::TempDir,
}

/// Whether Debian's Redis, which is 7.0, has a command.
pub(crate) fn is_old(command: &&StoreCommand) -> bool {
    command.since < "7.1"
}

impl Drop for Redis {
    fn drop(&mut self) {
        // It may be gone already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Redis {
    /// Starts Debian's Redis, for a comparison with [`Ours::as_redis_7`]. Returns `None` if it is not installed.
    pub(crate) fn start() -> Option<Redis> {
        installed("redis-server").then(|| Redis::spawn(Path::new("redis-server")))
    }

    /// Starts a server of today. Returns `None` if it cannot be installed.
    pub(crate) fn of(version: Version) -> Option<Redis> {
        version.program(env!("CARGO_TARGET_TMPDIR")).map(|program| Redis::spawn(&program))
    }

    fn spawn(program: &Path) -> Redis {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("redis.sock");
        let mut command = Command::new(program);
        let command = command.args(["--port", "0", "--save", "", "--appendonly", "no"]);
        let command = command.arg("--unixsocket").arg(&path).current_dir(dir.path());
        let process = command.stdout(Stdio::null()).spawn().expect("redis-server starts");
        let begun = Instant::now();
        let socket = loop {
            match UnixStream::connect(&path) {
                Ok(socket) => {
                    let patience = Some(Duration::from_secs(20));
                    socket.set_read_timeout(patience).expect("a socket can wait");
                    break socket;
                }
                Err(error) => assert!(begun.elapsed() < Duration::from_secs(20), "{error}"),
            }
            std::thread::yield_now();
        };
        let decoder = AnswerDecoder::default();
        Redis { process, socket, decoder, listener: None, _dir: dir }
    }

    /// Sends requests and returns the bytes of `answers` replies.
    pub(crate) fn send(&mut self, requests: &[u8], answers: usize) -> Vec<u8> {
        self.socket.write_all(requests).expect("redis takes it");
        let (mut all, mut complete, mut part) = (vec![], 0, [0; 64 * 1024]);
        while complete < answers {
            let read = self.socket.read(&mut part).expect("redis answers");
            assert!(read > 0, "redis has closed the connection");
            all.extend_from_slice(&part[..read]);
            self.decoder.buffer().extend_from_slice(&part[..read]);
            while self.decoder.decode().expect("an answer").is_some() {
                complete += 1;
            }
        }
        all
    }
}

/// A channel used only as an end marker.
const LAST: &str = "that was all";

impl Redis {
    /// Subscribes a second connection to this pattern.
    pub(crate) fn listen(&mut self, pattern: &str) {
        let socket = UnixStream::connect(self._dir.path().join("redis.sock")).expect("it listens");
        socket.set_read_timeout(Some(Duration::from_secs(20))).expect("a socket can wait");
        self.listener = Some((socket, AnswerDecoder::default()));
        let subscribe = [request(&["psubscribe", pattern]), request(&["subscribe", LAST])];
        let (socket, _) = self.listener.as_mut().expect("it is there");
        socket.write_all(&subscribe.concat()).expect("redis takes it");
        // The subscription's confirmation also contains the marker.
        self.heard();
    }

    /// Sends requests and returns the messages that the subscriber receives.
    pub(crate) fn hear(&mut self, requests: &[u8], answers: usize) -> Vec<Value> {
        self.send(&[requests, &request(&["publish", LAST, ""])].concat(), answers + 1);
        self.heard()
    }

    /// Returns the subscriber's messages up to the next end marker.
    fn heard(&mut self) -> Vec<Value> {
        let (socket, decoder) = self.listener.as_mut().expect("it listens");
        let (mut all, mut part) = (vec![], [0; 64 * 1024]);
        loop {
            while let Some(message) = decoder.decode().expect("a message") {
                match &message {
                    Value::Array(parts) if parts.get(1) == Some(&Value::bulk(LAST)) => return all,
                    _ => all.push(message),
                }
            }
            let read = socket.read(&mut part).expect("redis tells");
            assert!(read > 0, "redis has closed the connection");
            decoder.buffer().extend_from_slice(&part[..read]);
        }
    }
}

/// The Quorate side: a connection wired directly to a store.
pub(crate) struct Ours {
    connection: Connection,
    node: NodeInfo,
    machine: Machine,
    /// If set, it executes the operations instead of `machine`.
    sharded: Option<Sharded>,
    begun: Instant,
    at: At,
}

impl Ours {
    pub(crate) fn new() -> Ours {
        Ours::at(FeatureLevel::NEWEST)
    }

    /// A store at the last feature level whose commands are those of Redis 7. Old logs depend on that.
    pub(crate) fn as_redis_7() -> Ours {
        Ours::at(FeatureLevel(4))
    }

    fn at(level: FeatureLevel) -> Ours {
        let mut machine = Machine::whole();
        machine.on_feature_level(level);
        let (at, node) = (At { index: Index(0), time_ms: 0 }, node());
        Ours { connection: connection(), node, machine, sharded: None, begun: Instant::now(), at }
    }

    /// A store of three groups. Values above `small_bytes_max` count as large.
    pub(crate) fn sharded(small_bytes_max: u64) -> Ours {
        let mut ours = Ours::new();
        ours.sharded = Some(Sharded::new(small_bytes_max, &mut ours.node));
        ours
    }

    /// Starts recording events.
    pub(crate) fn listen(&mut self) {
        self.machine.on_input(Input::Listener(true), &mut Default::default());
    }

    /// Takes the client-visible events, each with its key.
    pub(crate) fn take_events(&mut self) -> Vec<(&'static str, Vec<u8>)> {
        let Some(changes) = self.machine.take_changes() else { return vec![] };
        let events = changes.events.into_iter().filter(|event| !event.name.is_empty());
        events.map(|event| (event.name, event.key.to_vec())).collect()
    }

    pub(crate) fn send(&mut self, requests: &[u8]) -> Vec<u8> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is later than 1970");
        self.node.clock_us = now.as_micros() as u64;
        self.connection.feed(requests);
        let mut out = bytes::BytesMut::new();
        loop {
            let submissions = self.connection.advance(&self.node);
            let is_done = submissions.is_empty();
            for Submission { seq, work } in submissions {
                let Work::Operate(op) = work else { panic!("{work:?} is no operation") };
                let time_ms = self.begun.elapsed().as_millis() as u64;
                self.at = At { index: self.at.index.next(), time_ms };
                if let Some(sharded) = &mut self.sharded {
                    self.connection.complete(seq, sharded.run(self.at, op));
                    continue;
                }
                self.machine.on_time(self.at);
                let command = op.clone().into();
                let reply = match op.is_read() {
                    true => self.machine.read(self.at, &command).expect("the log has decided"),
                    false => self.machine.execute_alone(self.at, command),
                };
                self.machine.take_garbage();
                self.connection.complete(seq, Outcome::Done(reply));
            }
            self.connection.drain_output(&mut out);
            let (connection, node) = (&mut self.connection, &mut self.node);
            let ask = |op: Op| match self
                .sharded
                .as_mut()
                .map(|sharded| sharded.run(self.at, op.clone()))
            {
                Some(Outcome::Done(reply)) => reply,
                _ => self.machine.read(self.at, &op.into()).expect("the log has decided"),
            };
            let goes_on = deliver_users(connection, node, ask);
            if is_done && !goes_on && !self.connection.has_output() {
                return out.to_vec();
            }
        }
    }
}
