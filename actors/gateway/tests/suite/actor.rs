//! Tests the actor with real sockets and a mock clerk.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    net::TcpListener,
    rc::Rc,
    time::Duration,
};

use crate::common::{request, sharded, status, words_of};
use quorate_clerk::{Message as ToClerk, Outcome, Outcomes};
use quorate_gateway::{Config, Counts, Gateway, Message, Publication, Redirect, Topology, Usage};
use quorate_kvserver::{Changes, Database, KeyEvent, Machine, Op, Reply, Value};
use quorate_protocol::{FeatureLevel, Name, NodeId, Role, log::Index};
use quorate_rsm::At;
use quorate_runtime::{Actor, Context, CrashMode, Limits, Mailbox, Node, PendingActor, Sender};
use quorate_shardmaster::{Command, ShardMaster};
use quorate_tls::{Authority, Credentials, Encryption, Tls, client_config};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// Operations with their tokens.
type Operations = Vec<(u64, Op)>;

/// A mock clerk. It executes operations immediately and sends new configurations to the gateway.
struct Clerk {
    machine: Machine,
    at: At,
    master: ShardMaster,
    gateway: Mailbox<Message>,
    /// Readiness queries that wait for data.
    awaited: Vec<(u64, Op, Sender<Outcomes>)>,
    /// Operations on the key `late`, delayed until a client's next request.
    late: Vec<(Operations, Sender<Outcomes>)>,
}

impl Clerk {
    fn submit(&mut self, ops: Operations, reply: Sender<Outcomes>, from: Name) {
        let mut outcomes = vec![];
        for (token, op) in ops {
            self.at.index = self.at.index.next();
            let answer = match op.is_read() {
                true => self.machine.read(self.at, &op.clone().into()).expect("nothing is due"),
                false => self.machine.execute_alone(self.at, op.clone().into()),
            };
            match answer {
                Reply::Redis(Value::Boolean(false)) => {
                    self.awaited.push((token, op, reply.clone()));
                }
                answer => outcomes.push((token, Outcome::Done(answer))),
            }
        }
        reply.send(from, outcomes);
    }
}

impl Actor for Clerk {
    type Message = ToClerk;
    type Timer = ();

    fn receive(&mut self, _: Name, message: ToClerk, ctx: &mut Context<Self>) {
        match message {
            ToClerk::Busy | ToClerk::Follow | ToClerk::Families(_) => {}
            ToClerk::Submit { ops, reply } => {
                let ops = Vec::from_iter(ops.into_iter().map(|(token, _, op)| (token, op)));
                if let Some((_, Op::Redis(call))) = ops.first()
                    && let [_, key] = &call.args[..]
                    && key == "changes-now"
                {
                    let event =
                        KeyEvent { database: Database::FIRST, key: key.clone(), name: "set" };
                    let changes = Changes { events: vec![event], has_more: false };
                    self.gateway.send(ctx.name(), Message::Changed(Some(changes)));
                }
                if ops.first().is_some_and(|(_, op)| words_of(op) == "GET publishes-now") {
                    let (channel, message) = ("now".into(), "hello".into());
                    let publication = Publication { channel, message, is_of_shard: false };
                    self.gateway.send(ctx.name(), Message::Published(publication));
                }
                let is_late = |(_, op): &(u64, Op)| op.keys().any(|key| key == "late");
                if ops.iter().any(is_late) {
                    return self.late.push((ops, reply));
                }
                let is_from_client =
                    !ops.iter().any(|(_, op)| words_of(op).eq_ignore_ascii_case("acl list"));
                if !is_from_client && HELD.with_borrow(Option::is_some) {
                    let queries = ops.iter().map(|(token, _)| (*token, reply.clone()));
                    return HELD
                        .with_borrow_mut(|held| held.get_or_insert_default().extend(queries));
                }
                self.submit(ops, reply, ctx.name());
                for (ops, reply) in
                    if is_from_client { std::mem::take(&mut self.late) } else { vec![] }
                {
                    self.submit(ops, reply, ctx.name());
                }
                for (token, op, reply) in std::mem::take(&mut self.awaited) {
                    self.submit(vec![(token, op)], reply, ctx.name());
                    if self.awaited.is_empty()
                        && let Some(op) = OVERTAKING.take()
                    {
                        self.machine.execute_alone(self.at, op.into());
                    }
                }
            }
            ToClerk::Wait { token, op, reply } => self.submit(vec![(token, op)], reply, ctx.name()),
            ToClerk::Administer { calls, reply } => {
                let done = |(token, call)| (token, Outcome::Done(self.master.execute(call)));
                let outcomes = calls.into_iter().map(done).collect();
                let newest = self.master.newest().clone();
                self.gateway.send(ctx.name(), Message::Configured(newest));
                reply.send(ctx.name(), outcomes);
            }
            ToClerk::Served(_)
            | ToClerk::Notice(_)
            | ToClerk::MasterStarted
            | ToClerk::Nodes(..)
            | ToClerk::Peer(..)
            | ToClerk::Stop => {}
        }
    }

    fn on_timer(&mut self, (): (), _: &mut Context<Self>) {}
}

/// Tokens, each with the sender of its outcome.
type Queries = Vec<(u64, Sender<Outcomes>)>;

thread_local! {
    /// A write that the clerk applies right after it has reported data for a blocked client.
    pub(crate) static OVERTAKING: std::cell::Cell<Option<Op>> = const { std::cell::Cell::new(None) };
    /// While it is `Some`, the clerk puts the queries for the users here instead of answering them.
    static HELD: RefCell<Option<Queries>> = const { RefCell::new(None) };
    /// Whether the machine has little memory left.
    static IS_SHORT: Cell<bool> = const { Cell::new(false) };
    /// The node of the running scene.
    static NODE: RefCell<Option<Node>> = const { RefCell::new(None) };
}

pub(crate) struct Scene {
    pub(crate) gateway: Mailbox<Message>,
    pub(crate) stream: TcpStream,
}

impl Scene {
    /// Sends a command and returns its reply, which must fit in one read.
    pub(crate) async fn command(&mut self, line: &str) -> String {
        let words: Vec<&str> = line.split(' ').collect();
        self.stream.write_all(&request(&words)).await.unwrap();
        self.heard().await
    }

    /// Returns the result of one socket read.
    pub(crate) async fn heard(&mut self) -> String {
        let mut answer = vec![0; 4096];
        let length = self.stream.read(&mut answer).await.unwrap();
        String::from_utf8(answer[..length].to_vec()).unwrap()
    }

    pub(crate) fn tell(&self, message: Message) {
        self.gateway.send(self.gateway.name(), message);
    }
}

/// Runs a test on node 1 of `sharded` with two shards. Every status poll reports `leaders`.
pub(crate) fn scene(leaders: &'static [(u32, u32)], test: impl AsyncFnOnce(Scene)) {
    encrypted_scene(leaders, None, test);
}

/// The connection limit.
const CLIENTS: usize = 50;
/// The handshake timeout, for tests on real time.
const HANDSHAKE: Duration = Duration::from_secs(2);
/// The login timeout, for tests on virtual time.
const LOGIN: Duration = Duration::from_secs(60);

fn encrypted_scene(
    leaders: &'static [(u32, u32)],
    encryption: Option<Encryption>,
    test: impl AsyncFnOnce(Scene),
) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        // Handshakes run on another thread, which uses real time.
        .start_paused(encryption.is_none())
        .build()
        .unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let me = NodeId(1);
        let node = Node::new(me, 0, 1, Limits::default(), |fatal| panic!("{fatal}"), None);
        NODE.set(Some(node.clone()));
        let clerk = PendingActor::<Clerk>::new(&node, Name::of_node(me, Role::Clerk));
        let pending = PendingActor::<Gateway>::new(&node, Name::of_node(me, Role::Gateway));
        let gateway = pending.mailbox();
        let listen = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listen.local_addr().unwrap();
        let mut info = sharded();
        let groups = info.topology.groups().clone();
        info.topology = Topology::new(info.topology.own().clone(), info.topology.peers().to_vec());
        let (looker, others) = (gateway.clone(), gateway.clone());
        let login_deadline = if encryption.is_some() { HANDSHAKE } else { LOGIN };
        let config = Rc::new(Config {
            is_divided: false,
            listen,
            listen_sentinel: None,
            clerk: clerk.mailbox(),
            encryption,
            info,
            redirect: Redirect::Always,
            groups,
            clients_max: CLIENTS,
            login_deadline,
            clock: None,
            usage: Some(|| Usage { is_memory_short: IS_SHORT.get(), ..Usage::default() }),
            look: Sender::from_fn(move |from, ()| {
                looker.send(from, Message::Status(status(leaders)));
            }),
            remember_users: Sender::from_fn(|_, _| {}),
            changes: Sender::from_fn(|_, _| {}),
            // The other nodes confirm changes immediately.
            others: Sender::from_fn(move |from, (node, message)| {
                if let (Some(node), Message::UsersChanged { change, .. }) = (node, message) {
                    others.send(from, Message::UsersKnown { node, change });
                }
            }),
            members: Sender::from_fn(|_, _| {}),
            counts: Rc::new(Counts::default()),
        });
        let users = gateway.clone();
        clerk.spawn(move |_| {
            let mut master = ShardMaster::default();
            let at = At { index: Index(1), time_ms: 0 };
            master.execute(Command::Form { shards: 2 });
            let mut machine = Machine::whole();
            machine.on_feature_level(FeatureLevel::NEWEST);
            let (awaited, late) = (vec![], vec![]);
            Clerk { machine, at, master, gateway: users.clone(), awaited, late }
        });
        let up: BTreeSet<NodeId> = [2, 3, 4].map(NodeId).into();
        pending.spawn(move |_| Gateway::new(config.clone(), &up));
        let stream = TcpStream::connect(address).await.unwrap();
        test(Scene { gateway, stream }).await;
    });
}

const MOVED: &str = "-MOVED 15495 192.0.2.7:7002\r\n";

#[test]
fn redirects_follow_shards_join_and_leave() {
    scene(&[(1, 1), (2, 2)], async |mut scene| {
        assert_eq!(scene.command("SET a 1").await, "+OK\r\n", "nobody has the shard");
        assert_eq!(scene.command("SHARDS JOIN g1 g2").await, ":1\r\n");
        assert_eq!(scene.command("SET a 1").await, MOVED);
        assert_eq!(scene.command("SET b 1").await, "+OK\r\n");
        assert_eq!(scene.command("SHARDS LEAVE g2").await, ":2\r\n");
        assert_eq!(scene.command("GET a").await, "$1\r\n1\r\n");
        let info = scene.command("INFO errorstats").await;
        assert!(info.contains("errorstat_MOVED:count=1\r\n"), "{info}");
        scene.tell(Message::Stop);
        assert_eq!(scene.heard().await, "", "an idle connection closes");
    });
}

#[test]
fn outcome_from_before_a_gateway_restart_reaches_no_new_client() {
    scene(&[(1, 1)], async |mut scene| {
        let (address, gateway) = (scene.stream.peer_addr().unwrap(), scene.gateway.clone());
        // The reply to PING shows that the gateway has read the write before it.
        let append = async |scene: &mut Scene, text| {
            let both = [request(&["PING"]), request(&["APPEND", "late", text])].concat();
            scene.stream.write_all(&both).await.unwrap();
            assert_eq!(scene.heard().await, "+PONG\r\n");
        };
        let connect = async || Scene {
            gateway: gateway.clone(),
            stream: TcpStream::connect(address).await.unwrap(),
        };
        append(&mut scene, "abc").await;
        NODE.take().unwrap().crash(gateway.name(), CrashMode::Now).unwrap();
        assert_eq!(scene.heard().await, "", "the crash closes the connection");
        let (mut second, mut third) = (connect().await, connect().await);
        append(&mut second, "d").await;
        assert_eq!(third.command("GET other").await, "$-1\r\n");
        assert_eq!(second.heard().await, ":4\r\n", "the first write returned 3");
    });
}

/// The later query may have gone to an unresponsive server, such as that of a restarted node.
#[test]
fn reply_to_an_earlier_acl_query_unblocks_all_waiting_clients() {
    scene(&[(1, 1)], async |mut first| {
        assert_eq!(first.command("PING").await, "+PONG\r\n");
        let stream = TcpStream::connect(first.stream.peer_addr().unwrap()).await.unwrap();
        let mut second = Scene { gateway: first.gateway.clone(), stream };
        // The copy goes stale while no client is active.
        tokio::time::sleep(Duration::from_secs(10)).await;
        HELD.set(Some(vec![]));
        for scene in [&mut first, &mut second] {
            scene.stream.write_all(&request(&["PING"])).await.unwrap();
            tokio::time::sleep(Duration::from_millis(600)).await;
        }
        let held = HELD.replace(Some(vec![])).unwrap();
        let [(token, reply), _, ..] = &held[..] else { panic!("the clients share one query") };
        let users = Outcome::Done(Reply::Redis(Value::Array(vec![])));
        reply.send(first.gateway.name(), vec![(*token, users)]);
        assert_eq!(first.heard().await, "+PONG\r\n");
        assert_eq!(second.heard().await, "+PONG\r\n");
    });
}

#[test]
fn client_list_shows_connections_and_client_kill_closes_them() {
    scene(&[(1, 1)], async |mut scene| {
        let stream = TcpStream::connect(scene.stream.peer_addr().unwrap()).await.unwrap();
        let mut other = Scene { gateway: scene.gateway.clone(), stream };
        assert_eq!(other.command("CLIENT SETNAME other").await, "+OK\r\n");
        let list = scene.command("CLIENT LIST").await;
        let cmds: Vec<&str> =
            list.split_whitespace().filter(|word| word.starts_with("cmd=")).collect();
        assert_eq!(cmds, ["cmd=client|list", "cmd=client|setname"], "{list}");
        let other_address = other.stream.local_addr().unwrap();
        assert!(list.contains(&format!("addr={other_address} ")) && list.contains("name=other "));
        assert_eq!(scene.command(&format!("CLIENT KILL ADDR {other_address}")).await, ":1\r\n");
        assert_eq!(other.stream.read(&mut [0]).await.unwrap(), 0, "it has ended");
        // The caller's own connection closes after the reply.
        assert_eq!(scene.command("CLIENT KILL TYPE normal SKIPME no").await, ":1\r\n");
        assert_eq!(scene.stream.read(&mut [0]).await.unwrap(), 0);
    });
}

/// A stale leader must not keep a client in a redirect loop for a whole second.
#[test]
fn gateway_refreshes_the_leader_soon_after_a_redirect() {
    scene(&[(1, 1), (2, 3)], async |mut scene| {
        assert_eq!(scene.command("SHARDS JOIN g1 g2").await, ":1\r\n");
        assert_eq!(scene.command("GET b").await, "$-1\r\n");
        // This status is stale. The next poll reports n3 as the leader of g2.
        scene.tell(Message::Status(status(&[(1, 1), (2, 2)])));
        let begin = tokio::time::Instant::now();
        let mut redirected = 0;
        while scene.command("GET a").await == MOVED {
            redirected += 1;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let took = begin.elapsed();
        assert!(redirected > 0 && took < Duration::from_millis(200), "{redirected}, {took:?}");
    });
}

#[test]
fn writes_get_oom_while_the_host_is_low_on_memory() {
    scene(&[(100, 1), (101, 1)], async |mut scene| {
        let oom = "-OOM command not allowed when used memory > 'maxmemory'.\r\n";
        assert_eq!(scene.command("SET a 1").await, "+OK\r\n");
        for (is_short, set) in [(true, oom), (false, "+OK\r\n")] {
            IS_SHORT.set(is_short);
            // The gateway polls every second.
            tokio::time::sleep(Duration::from_secs(3)).await;
            assert_eq!(scene.command("SET a 1").await, set);
            assert_eq!(scene.command("GET a").await, "$1\r\n1\r\n");
            assert_eq!(scene.command("DEL none").await, ":0\r\n");
        }
    });
}

#[test]
fn config_resetstat_resets_the_counters() {
    scene(&[(100, 1), (101, 1)], async |mut scene| {
        assert_eq!(scene.command("SET a 1").await, "+OK\r\n");
        for (key, found) in [("a", "$1\r\n1\r\n"), ("a", "$1\r\n1\r\n"), ("b", "$-1\r\n")] {
            assert_eq!(scene.command(&format!("GET {key}")).await, found);
        }
        for (hits, misses, commands) in [(2, 1, 4), (0, 0, 1)] {
            let info = scene.command("INFO stats").await;
            for (field, count) in [
                ("keyspace_hits", hits),
                ("keyspace_misses", misses),
                ("total_commands_processed", commands),
            ] {
                assert!(info.contains(&format!("\r\n{field}:{count}\r\n")), "{field}: {info}");
            }
            assert_eq!(scene.command("CONFIG RESETSTAT").await, "+OK\r\n");
        }
    });
}

/// As in Redis, a command is paused if it may change keys or publish, however it is sent.
#[test]
fn client_pause_write_delays_only_commands_that_may_write() {
    scene(&[(100, 1), (101, 1)], async |mut scene| {
        assert_eq!(scene.command("SET a 1").await, "+OK\r\n");
        let (queued, pause) = ("+QUEUED\r\n", Duration::from_secs(3));
        for (waits, commands) in [
            (false, &[("GET a", "$1\r\n1\r\n")][..]),
            (false, &[("MULTI", "+OK\r\n"), ("GET a", queued), ("EXEC", "*1\r\n$1\r\n1\r\n")]),
            (false, &[("CONFIG SET slowlog-max-len 7", "+OK\r\n")]),
            (true, &[("PUBLISH news x", ":0\r\n")]),
            (true, &[("SET a 1", "+OK\r\n")]),
            (true, &[("MULTI", "+OK\r\n"), ("SET a 1", queued), ("EXEC", "*1\r\n+OK\r\n")]),
            (true, &[("EVAL return(1) 0", ":1\r\n")]),
        ] {
            let begun = tokio::time::Instant::now();
            assert_eq!(scene.command("CLIENT PAUSE 3000 WRITE").await, "+OK\r\n");
            for (command, answer) in commands {
                assert_eq!(scene.command(command).await, *answer, "{command}");
            }
            assert_eq!(begun.elapsed() >= pause, waits, "{commands:?}");
            assert_eq!(scene.command("CLIENT UNPAUSE").await, "+OK\r\n");
        }
    });
}

#[test]
fn config_set_in_a_transaction_applies_only_if_exec_succeeds() {
    scene(&[(100, 1), (101, 1)], async |mut scene| {
        let stream = TcpStream::connect(scene.stream.peer_addr().unwrap()).await.unwrap();
        let mut other = Scene { gateway: scene.gateway.clone(), stream };
        for (written, len) in [("b", "9"), ("a", "128")] {
            assert_eq!(scene.command("CONFIG SET slowlog-max-len 128").await, "+OK\r\n");
            assert_eq!(scene.command("WATCH a").await, "+OK\r\n");
            assert_eq!(scene.command("MULTI").await, "+OK\r\n");
            assert_eq!(scene.command("CONFIG SET slowlog-max-len 9").await, "+QUEUED\r\n");
            assert_eq!(scene.command("GET none").await, "+QUEUED\r\n");
            assert_eq!(other.command(&format!("SET {written} 1")).await, "+OK\r\n");
            scene.command("EXEC").await;
            let told = other.command("CONFIG GET slowlog-max-len").await;
            assert!(told.ends_with(&format!("\r\n{len}\r\n")), "{told}");
        }
    });
}

/// The connection closes without a reply, so the client tries another node.
#[test]
fn stopping_node_closes_new_connections_without_a_reply() {
    scene(&[(100, 1), (101, 1)], async |scene| {
        let address = scene.stream.peer_addr().unwrap();
        scene.tell(Message::Stop);
        let (mut late, mut heard) = (TcpStream::connect(address).await.unwrap(), String::new());
        late.read_to_string(&mut heard).await.unwrap();
        assert_eq!(heard, "");
    });
}

#[test]
fn unauthenticated_clients_do_not_keep_connection_slots() {
    scene(&[(100, 1), (101, 1)], async |mut scene| {
        let address = scene.stream.peer_addr().unwrap();
        let mut strangers = vec![];
        for _ in 1..CLIENTS {
            strangers.push(TcpStream::connect(address).await.unwrap());
        }
        // The login deadline does not apply without a password.
        tokio::time::sleep(2 * LOGIN).await;
        assert_eq!(scene.command("CONFIG SET requirepass secret").await, "+OK\r\n");
        let begun = tokio::time::Instant::now();
        let stream = TcpStream::connect(address).await.unwrap();
        let mut other = Scene { gateway: scene.gateway.clone(), stream };
        assert_eq!(other.command("AUTH secret").await, "+OK\r\n");
        let last_words = async |stranger: &mut TcpStream| {
            let mut heard = String::new();
            stranger.read_to_string(&mut heard).await.unwrap();
            heard
        };
        let first = last_words(&mut strangers[0]).await;
        assert_eq!(first, "-ERR max number of clients reached\r\n");
        assert!(begun.elapsed() < LOGIN, "its place was needed at once");
        for stranger in &mut strangers[1..] {
            let heard = last_words(stranger).await;
            assert!(heard.starts_with("-ERR no login has come"), "{heard}");
        }
        assert!(begun.elapsed() >= LOGIN);
        tokio::time::sleep(10 * LOGIN).await;
        for client in [&mut scene, &mut other] {
            assert_eq!(client.command("PING").await, "+PONG\r\n", "it may idle for ever");
        }
    });
}

/// Each failed login queries the store, and many could do so at once.
#[test]
fn failed_logins_are_rate_limited() {
    scene(&[(100, 1), (101, 1)], async |mut scene| {
        assert_eq!(scene.command("CONFIG SET requirepass secret").await, "+OK\r\n");
        let address = scene.stream.peer_addr().unwrap();
        for _ in 0..2 {
            let mut guests = vec![];
            for _ in 0..40 {
                guests.push(TcpStream::connect(address).await.unwrap());
            }
            for guest in &guests {
                guest.try_write(&request(&["AUTH", "guess"])).unwrap();
            }
            let mut failed = 0;
            for guest in &mut guests {
                let mut answer = [0; 100];
                let length = guest.read(&mut answer).await.unwrap();
                failed += usize::from(answer[..length].starts_with(b"-WRONGPASS"));
            }
            assert_eq!(failed, 20);
            let stream = TcpStream::connect(address).await.unwrap();
            let mut client = Scene { gateway: scene.gateway.clone(), stream };
            assert_eq!(client.command("AUTH secret").await, "+OK\r\n", "the password is accepted");
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
    });
}

/// Authenticated clients with large inputs wait for each other, but never for an unauthenticated
/// one.
#[test]
fn unauthenticated_client_with_large_input_is_dropped_under_pressure() {
    scene(&[(100, 1), (101, 1)], async |mut scene| {
        assert_eq!(scene.command("CONFIG SET requirepass secret").await, "+OK\r\n");
        let address = scene.stream.peer_addr().unwrap();
        let half = |args: usize, length: usize| {
            let arg = format!("${length}\r\n{}\r\n", "x".repeat(length));
            format!("*{}\r\n{}", args + 1, arg.repeat(args))
        };
        let mut clients = vec![];
        for _ in 0..5 {
            let stream = TcpStream::connect(address).await.unwrap();
            let mut client = Scene { gateway: scene.gateway.clone(), stream };
            assert_eq!(client.command("AUTH secret").await, "+OK\r\n");
            client.stream.write_all(half(4, 15 << 20).as_bytes()).await.unwrap();
            clients.push(client);
        }
        let mut stranger = TcpStream::connect(address).await.unwrap();
        stranger.write_all(half(9, 16 * 1024).as_bytes()).await.unwrap();
        let mut heard = String::new();
        stranger.read_to_string(&mut heard).await.unwrap();
        assert!(heard.contains("log in before you send more"), "{heard}");
        assert_eq!(scene.command("PING").await, "+PONG\r\n");
    });
}

/// A node's encryption, and the authority that its clients trust.
fn encryption(is_required: bool) -> (Encryption, Vec<u8>) {
    let (authority, kept) = Authority::generate().unwrap();
    let pair = authority.issue(NodeId(1), &["localhost".into()], 1).unwrap();
    let authorities = kept.certificate.into_bytes();
    let (certificate, key) = (pair.certificate.into_bytes(), pair.key.into_bytes());
    let credentials = Credentials { authorities: authorities.clone(), certificate, key };
    let tls = Tls::from_credentials(NodeId(1), credentials).unwrap();
    (Encryption::new(tls, is_required).unwrap(), authorities)
}

async fn connect_encrypted(scene: &Scene, authorities: &[u8]) -> TlsStream<TcpStream> {
    let stream = TcpStream::connect(scene.stream.peer_addr().unwrap()).await.unwrap();
    let connector = TlsConnector::from(client_config(authorities).unwrap());
    connector.connect("localhost".try_into().unwrap(), stream).await.unwrap()
}

#[test]
fn stalled_tls_handshake_times_out_and_established_client_may_idle() {
    for is_required in [false, true] {
        let (encryption, authorities) = encryption(is_required);
        encrypted_scene(&[(100, 1), (101, 1)], Some(encryption), async |mut scene| {
            let mut client = connect_encrypted(&scene, &authorities).await;
            let mut stuck = TcpStream::connect(scene.stream.peer_addr().unwrap()).await.unwrap();
            stuck.write_all(&[0x16, 3, 1]).await.unwrap();
            assert_eq!(stuck.read(&mut [0]).await.unwrap(), 0, "it is ended");
            match is_required {
                true => assert_eq!(scene.stream.read(&mut [0]).await.unwrap(), 0, "nothing came"),
                false => assert_eq!(scene.command("PING").await, "+PONG\r\n"),
            }
            client.write_all(&request(&["PING"])).await.unwrap();
            let mut answer = [0; 7];
            client.read_exact(&mut answer).await.unwrap();
            assert_eq!(&answer, b"+PONG\r\n");
        });
    }
}

/// Pipelines values from a few bytes to more than a socket buffer, and reads the replies at the
/// end.
#[test]
fn one_port_serves_tls_and_plaintext_clients() {
    for is_required in [false, true] {
        let (encryption, authorities) = encryption(is_required);
        encrypted_scene(&[(100, 1), (101, 1)], Some(encryption), async |mut scene| {
            let plain = scene.command("PING").await;
            match is_required {
                true => {
                    assert!(plain.starts_with("-ERR") && plain.contains("rediss://"), "{plain}")
                }
                false => assert_eq!(plain, "+PONG\r\n"),
            }
            let stream = connect_encrypted(&scene, &authorities).await;
            let (mut reader, mut writer) = tokio::io::split(stream);
            let sizes = [0, 1, 16 * 1024, 100_000, 8 << 20, 3];
            let write = async {
                for size in sizes {
                    let value = "v".repeat(size);
                    writer.write_all(&request(&["SET", "a", &value])).await.unwrap();
                    writer.write_all(&request(&["GET", "a"])).await.unwrap();
                }
                writer.flush().await.unwrap();
            };
            let read = async {
                for size in sizes {
                    let expected = format!("+OK\r\n${size}\r\n{}\r\n", "v".repeat(size));
                    let mut found = vec![0; expected.len()];
                    reader.read_exact(&mut found).await.unwrap();
                    assert!(found == expected.as_bytes(), "a value of {size} bytes");
                }
            };
            tokio::join!(write, read);
            writer.write_all(&request(&["QUIT"])).await.unwrap();
            writer.flush().await.unwrap();
            let mut rest = vec![];
            // The read fails unless TLS shuts down cleanly.
            reader.read_to_end(&mut rest).await.unwrap();
            assert_eq!(rest, b"+OK\r\n");
        });
    }
}
