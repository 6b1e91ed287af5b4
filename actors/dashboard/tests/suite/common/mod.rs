#![allow(dead_code, reason = "each test file uses its own part of this")]
//! A node with two toy actors, each on a thread of its own, and its debug endpoints on loopback.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    fmt,
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc, OnceLock,
        mpsc::{self, Receiver, channel},
    },
    time::Duration,
};

use quorate_cluster::{Bounds, ClusterHandle, Config, Faults, Inboxes, Peer, spawn};
use quorate_dashboard::{
    AskCapture, BackupOf, Captured, GroupStatus, Handle, Host, Measured, NodeStatus, NodeView,
    Sources, spawn_thread,
};
use quorate_kvserver::{Machine, Op, backup::Capture};
use quorate_persistence::{FullDiskSwitch, JournalSubscribers};
use quorate_protocol::{GroupId, Incarnation, Member, Name, NodeId, Protocol, Role, log::Index};
use quorate_rsm::{At, Status};
use quorate_runtime::{Actor, Context, Limits, Mailbox, Message, Node, PendingActor, Sender};
use serde_json::Value;
use tokio::sync::oneshot;

/// A timeout far above any expected wait.
const DEADLINE: Duration = Duration::from_secs(30);
const NODE: NodeId = NodeId(1);

/// A message to a toy actor.
pub(crate) enum ToyMessage {
    Ping,
    /// Blocks the actor until the sender is dropped.
    Stick(Receiver<()>),
    AskStatus(Sender<Status>),
    TakeCheckpoint,
}

impl Message for ToyMessage {
    const KINDS: &'static [&'static str] = &["Ping", "Stick", "AskStatus", "TakeCheckpoint"];

    fn kind(&self) -> usize {
        match self {
            ToyMessage::Ping => 0,
            ToyMessage::Stick(_) => 1,
            ToyMessage::AskStatus(_) => 2,
            ToyMessage::TakeCheckpoint => 3,
        }
    }
}

impl fmt::Display for ToyMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::KINDS[self.kind()])
    }
}

struct Toy(Status);

impl Actor for Toy {
    type Message = ToyMessage;
    type Timer = Infallible;

    fn receive(&mut self, _: Name, message: ToyMessage, ctx: &mut Context<Self>) {
        match message {
            ToyMessage::Ping | ToyMessage::TakeCheckpoint => {}
            ToyMessage::Stick(until) => {
                let _ = until.recv_timeout(DEADLINE);
            }
            ToyMessage::AskStatus(reply) => reply.send(ctx.name(), self.0.clone()),
        }
    }
}

/// Backup data: g1 has a thousand keys, and g2 exceeds any socket buffer.
fn captured(group: u32) -> Captured {
    static LARGE: OnceLock<Arc<Capture>> = OnceLock::new();
    let capture = |keys: u32, bytes: usize| {
        let mut machine = Machine::whole();
        for key in 0..keys {
            let op = Op::command([b"set".to_vec(), format!("k{key}").into(), vec![b'v'; bytes]]);
            machine.execute_alone(At { index: Index(7), time_ms: 0 }, op.into());
        }
        Arc::new(machine.capture(Index(7)))
    };
    match group {
        1 => Captured::Done(capture(1000, 3000)),
        2 => Captured::Done(LARGE.get_or_init(|| capture(16, 1 << 20)).clone()),
        _ => Captured::NoReplica(vec![1, 2]),
    }
}

/// Dropping this ends the threads.
type Alive = oneshot::Sender<()>;

/// Runs `make` on a new thread with an actor runtime, and returns its result.
fn on_thread<T: Send + 'static>(make: impl FnOnce() -> T + Send + 'static) -> (T, Alive) {
    let (alive, gone) = oneshot::channel::<()>();
    let (tell, told) = channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, async move {
            tell.send(make()).unwrap();
            let _ = gone.await;
        });
    });
    (told.recv_timeout(DEADLINE).unwrap(), alive)
}

fn toy(node: &Node, name: Name, status: Status) -> (Mailbox<ToyMessage>, Alive) {
    let node = node.clone();
    on_thread(move || {
        let pending = PendingActor::<Toy>::new(&node, name);
        let mailbox = pending.mailbox();
        pending.spawn(move |_| Toy(status.clone()));
        mailbox
    })
}

pub(crate) fn name(role: Role) -> Name {
    Name::new(NODE, GroupId(1), role)
}

/// The options of a scene.
#[derive(Default)]
pub(crate) struct Plan {
    pub(crate) faults_allowed: bool,
    pub(crate) linked: bool,
    pub(crate) status: Status,
}

/// The node, and a client of its endpoints.
pub(crate) struct Scene {
    pub(crate) acceptor: Mailbox<ToyMessage>,
    pub(crate) rsm: Mailbox<ToyMessage>,
    pub(crate) node: Node,
    pub(crate) cluster: Option<ClusterHandle>,
    pub(crate) http: Handle,
    _alive: Vec<Alive>,
}

/// The default scene: the node has recovered, and node 1 is the leader.
pub(crate) fn scene(faults_allowed: bool) -> Scene {
    let status =
        Status { leader: Some(1), applied: 9, commands: 7, ready: true, ..Status::default() };
    build(Plan { faults_allowed, linked: false, status })
}

pub(crate) fn build(plan: Plan) -> Scene {
    let fatal = |fatal: quorate_runtime::Fatal| panic!("{fatal}");
    let node = Node::new(NODE, 0, 7, Limits::default(), fatal, None);
    let (acceptor, first) = toy(&node, name(Role::Acceptor), Status::default());
    let (rsm, second) = toy(&node, name(Role::Rsm), plan.status);
    let mut alive = vec![first, second];
    let cluster = plan.linked.then(|| {
        let (handle, third) = links(&node);
        alive.push(third);
        handle
    });
    let (asked, told) = (rsm.clone(), rsm.clone());
    let sources = Sources {
        local_token: None,
        zone: None,
        values_on_disk: false,
        archive: None,
        authority: None,
        placement: Sender::from_fn(|from, reply: Sender<_>| {
            reply.send(from, serde_json::Value::Null)
        }),
        pause: Sender::from_fn(|from, (_, reply): (_, Sender<_>)| reply.send(from, false)),
        node: node.clone(),
        cluster: cluster.clone(),
        exchange: Arc::new(quorate_dashboard::Exchange::new(0)),
        clients: "127.0.0.1:7001".parse().unwrap(),
        wall_us: || 1_000_000_000,
        logs: Arc::new(|_| Box::pin(std::future::ready(Default::default()))),
        kill: None,
        journal: JournalSubscribers::default(),
        measured: Measured {
            gateway: Arc::default(),
            stages: Arc::default(),
            host: Arc::new(|| Host {
                disk_available: Some(7),
                certificate_expires: Some(8),
                ..Host::default()
            }),
        },
        ask_status: Sender::from_fn(move |from, reply: Sender<NodeStatus>| {
            let reply = Sender::from_fn(move |from, status: Status| {
                let whole = GroupStatus { group: 1, status, ..GroupStatus::default() };
                reply.send(from, NodeStatus::of(vec![whole]));
            });
            asked.send(from, ToyMessage::AskStatus(reply));
        }),
        look: Sender::from_fn(|from, reply: Sender<Vec<NodeView>>| {
            reply.send(from, vec![NodeView { node: NODE, reachable: true, ..NodeView::default() }]);
        }),
        take_checkpoint: Sender::from_fn(move |from, ()| {
            told.send(from, ToyMessage::TakeCheckpoint)
        }),
        backup: BackupOf {
            cluster_id: "test".into(),
            engine: "paxos".into(),
            wall_ms: || 1_000,
            capture: Sender::from_fn(|from, AskCapture { group, reply, .. }| {
                reply.send(from, captured(group));
            }),
        },
        faults: Faults::none(),
        full_disk: FullDiskSwitch::default(),
        faults_allowed: plan.faults_allowed,
        version: "0.0.0-test".into(),
        token: None,
        names: vec!["node-1.example".into()],
    };
    let http = spawn_thread(TcpListener::bind("127.0.0.1:0").unwrap(), sources, None).unwrap();
    Scene { acceptor, rsm, node, cluster, http, _alive: alive }
}

/// A cluster actor, with a peer that does not answer.
fn links(node: &Node) -> (ClusterHandle, Alive) {
    let node = node.clone();
    on_thread(move || {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let config = Config {
            cluster_id: "test".into(),
            me: Member { node: NODE, incarnation: Incarnation(1) },
            listen: TcpListener::bind("127.0.0.1:0").unwrap(),
            peers: vec![Peer {
                node: NodeId(2),
                addresses: vec![silent.to_string()],
                removed: false,
            }],
            pins: BTreeMap::new(),
            copy_check: None,
            save_pins: Sender::from_fn(|_, _| ()),
            inboxes: Inboxes::default(),
            encryption: None,
            founder: true,
            protocol: Protocol::NEWEST,
            peer_events: vec![],
            faults: Faults::none(),
            bounds: Bounds::default(),
        };
        spawn(&node, config)
    })
}

/// An HTTP response.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) text: String,
}

impl Answer {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// The message of an error response.
    pub(crate) fn error(&self) -> String {
        self.json()["error"].as_str().unwrap().to_string()
    }
}

impl Scene {
    pub(crate) fn send(&self, to: &Mailbox<ToyMessage>, message: ToyMessage) {
        to.send(Name::of_node(NODE, Role::Outside), message);
    }

    /// Blocks an actor until the returned sender is dropped.
    pub(crate) fn stick(&self, actor: &Mailbox<ToyMessage>) -> mpsc::Sender<()> {
        let (go_on, until) = channel::<()>();
        self.send(actor, ToyMessage::Stick(until));
        let stats = actor.stats().clone();
        eventually("it is stuck", || stats.actor().busy.is_some());
        go_on
    }

    pub(crate) fn get(&self, path: &str) -> Answer {
        self.ask("GET", path, "", "")
    }

    pub(crate) fn post(&self, path: &str, body: &str) -> Answer {
        self.ask("POST", path, "", body)
    }

    pub(crate) fn ask(&self, method: &str, path: &str, headers: &str, body: &str) -> Answer {
        let address = self.http.address();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{headers}\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let raw = raw(address, request.as_bytes());
        parse(&raw).unwrap_or_else(|| panic!("no answer to {method} {path}: {raw:?}"))
    }
}

pub(crate) fn parse(raw: &str) -> Option<Answer> {
    let (head, text) = raw.split_once("\r\n\r\n")?;
    let status = head.strip_prefix("HTTP/1.1 ")?.get(..3)?.parse().ok()?;
    let text = if head.contains("transfer-encoding: chunked") {
        text.lines().skip(1).step_by(2).collect()
    } else {
        text.to_string()
    };
    Some(Answer { status, head: head.to_string(), text })
}

/// Sends bytes, and reads until the server closes the connection.
pub(crate) fn raw(address: SocketAddr, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    // The server may close the connection during the write.
    let _ = stream.write_all(bytes);
    let mut read = Vec::new();
    let _ = stream.read_to_end(&mut read);
    String::from_utf8_lossy(&read).into_owned()
}

/// Polls until `holds` returns true. Panics on timeout.
pub(crate) fn eventually(what: &str, holds: impl Fn() -> bool) {
    let pause = Duration::from_millis(5);
    let mut waited = Duration::ZERO;
    while !holds() {
        assert!(waited < DEADLINE, "never: {what}");
        std::thread::park_timeout(pause);
        waited += pause;
    }
}

/// A page of metrics: type by family, and value by sample with its labels.
pub(crate) struct Metrics {
    pub(crate) types: BTreeMap<String, String>,
    pub(crate) samples: BTreeMap<String, f64>,
}

/// Reads OpenMetrics text, strictly: every sample has a family that was declared just before.
pub(crate) fn metrics(text: &str) -> Metrics {
    let mut read = Metrics { types: BTreeMap::new(), samples: BTreeMap::new() };
    let mut family = String::new();
    let body = text.strip_suffix("# EOF\n").expect("it ends with EOF");
    for line in body.lines() {
        if let Some(declared) = line.strip_prefix("# TYPE ") {
            let (name, kind) = declared.split_once(' ').unwrap();
            family = name.to_string();
            assert!(read.types.insert(family.clone(), kind.to_string()).is_none(), "{line}");
        } else if !line.starts_with("# HELP ") {
            let (sample, value) = line.rsplit_once(' ').unwrap();
            let (name, labels) = sample.split_once('{').unwrap();
            assert!(labels.starts_with("node=\"n1\"") && labels.ends_with('}'), "{line}");
            let suffixes: &[&str] = match read.types[&family].as_str() {
                "counter" => &["_total"],
                "info" => &["_info"],
                "gauge" => &[""],
                "histogram" => &["_bucket", "_count", "_sum"],
                other => panic!("a {other}"),
            };
            let suffix = name.strip_prefix(&family);
            assert!(suffix.is_some_and(|suffix| suffixes.contains(&suffix)), "{line}");
            let value = value.parse().unwrap();
            assert!(read.samples.insert(sample.to_string(), value).is_none(), "twice: {sample}");
        }
    }
    read
}

/// Asserts that a handle can be shared between threads.
pub(crate) fn assert_shared<T: Clone + Send + Sync>(_: &T) {}

#[allow(unused, reason = "says what the types must be")]
fn sources_are_shared(sources: Arc<Sources>) {
    assert_shared(&*sources);
}
