//! Real node processes on loopback, for the tests that kill them.

#![allow(dead_code, unreachable_pub, reason = "each test binary uses its own part of this")]

pub mod clients;
pub mod data_dir;
pub mod joiner;
pub mod load;
pub mod redis_server;
pub mod released;
pub mod shape;
pub mod small_disk;
pub mod tellers;

use std::{
    collections::BTreeSet,
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{Mutex, mpsc},
    time::{Duration, Instant},
};

use quorate_node::config::{Engine, GroupSpec, NodeConfig, Peer, Reads, Redirect, Sharding};
use quorate_test_support::size::sample;
use tempfile::TempDir;

use self::shape::{Growth, SWITCH, Shape};
use crate::growth::await_level;

/// Both engines, for tests that hold for either.
pub const ENGINES: &[Engine] = &Engine::ALL;

/// Runs a test on both engines in parallel. Use it for tests that mostly wait.
///
/// # Panics
/// If either run panics, after both have finished.
pub fn on_each_engine(test: impl Fn(Engine) + Copy + Send) {
    on_engines(ENGINES, test);
}

/// Runs a test on one engine, and in a soak on both. Use it if the subject lies above consensus, or the simulator covers both.
pub fn on_either_engine(test: impl Fn(Engine) + Copy + Send) {
    on_engines(sample(ENGINES), test);
}

fn on_engines(engines: &[Engine], test: impl Fn(Engine) + Copy + Send) {
    std::thread::scope(|scope| {
        for engine in engines {
            let name = format!("{} on {engine}", std::thread::current().name().unwrap_or_default());
            let thread = std::thread::Builder::new().name(name);
            thread.spawn_scoped(scope, move || test(*engine)).expect("a thread");
        }
    });
}

/// The timeout for expected events. It is generous because the machine may be busy.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// The command deadline in tests. It is long because parallel tests may starve a node of CPU.
pub const REQUEST_DEADLINE_MS: u64 = 10_000;

#[expect(clippy::disallowed_methods, reason = "real processes live in real time")]
pub fn now() -> Instant {
    Instant::now()
}

/// Sleeps. Use it only when there is no condition to poll.
#[expect(clippy::disallowed_methods, reason = "real processes live in real time")]
pub fn pause(ms: u64) {
    std::thread::sleep(Duration::from_millis(ms));
}

/// Polls `done` until it returns `Some`.
pub fn wait_until<T>(what: &str, mut done: impl FnMut() -> Option<T>) -> T {
    let begin = now();
    loop {
        if let Some(result) = done() {
            return result;
        }
        assert!(begin.elapsed() < PATIENCE, "not within {PATIENCE:?}: {what}");
        // Each poll costs the nodes CPU time, which a long wait shows them to lack.
        pause((begin.elapsed().as_millis() as u64 / 20).clamp(5, 100));
    }
}

/// Returns a free loopback address that this process has not returned before.
///
/// Where all of 127/8 is loopback, the IP is unique to this process. No other test or connection
/// can then take the port while a node restarts.
pub fn free_address() -> SocketAddr {
    static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let [high, middle, low] = [16, 8, 0].map(|bits| (std::process::id() >> bits) as u8);
    let own = Ipv4Addr::new(127, high + 1, middle, low);
    let mut given = GIVEN.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    loop {
        let listener = TcpListener::bind((own, 0));
        let listener = listener.or_else(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).unwrap();
        let address = listener.local_addr().unwrap();
        if given.insert(address.port()) {
            return address;
        }
    }
}

/// A node process. Killed when dropped.
pub struct NodeProcess {
    pub child: Child,
}

impl NodeProcess {
    /// Waits for the process to exit and returns its exit code.
    pub fn wait(mut self) -> Option<i32> {
        wait_until("a node stops by itself", || self.child.try_wait().unwrap()).code()
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A cluster of node processes, some of which may be down.
pub struct Cluster {
    /// The extra nodes of a grown or growing store. They must be dropped before the directory.
    pub growth: Option<Growth>,
    /// The shape that the first `start_all` gives the store.
    pub shape: Shape,
    pub dir: TempDir,
    pub configs: Vec<NodeConfig>,
    /// Further top-level keys of every `node.toml`. `QUORATE_SETTINGS` has their default.
    pub settings: String,
    pub running: Vec<Option<NodeProcess>>,
}

impl Cluster {
    /// Configures a cluster without starting it.
    pub fn new(nodes: u32) -> Cluster {
        Cluster::of(Engine::Paxos, nodes)
    }

    /// Like `new`, with the given engine.
    pub fn of(engine: Engine, nodes: u32) -> Cluster {
        let dir = data_dir::create();
        let peers: Vec<Peer> = (1..=nodes)
            .map(|node| Peer {
                node,
                peer: free_address().to_string(),
                resp: free_address().to_string(),
                joined: false,
            })
            .collect();
        let configs = peers.iter().map(|peer| NodeConfig {
            cluster_id: "test".into(),
            node: peer.node,
            dir: dir.path().join(format!("n{}", peer.node)),
            bootstrap: true,
            engine,
            listen_peer: peer.peer.parse().unwrap(),
            listen_resp: peer.resp.parse().unwrap(),
            listen_sentinel: None,
            listen_debug: free_address(),
            allow_fault_injection: true,
            reads: Reads::Barrier,
            log_bytes_max: 256 * 1024,
            clients_max: 1000,
            request_deadline_ms: REQUEST_DEADLINE_MS,
            login_deadline_ms: 60_000,
            group_threads: 0,
            feature_level_max: None,
            zone: None,
            memory_bytes: None,
            values_on_disk: false,
            authority: None,
            archive: None,
            lossy_network: false,
            redirect: Redirect::Never,
            tls: None,
            debug_token: None,
            protected_mode: None,
            log: None,
            log_format: None,
            log_file: None,
            nodes: peers.clone(),
            sharding: None,
        });
        let configs = configs.collect();
        Cluster::configured(dir, configs)
    }

    /// Like `new`, with the given configurations.
    pub fn configured(dir: TempDir, configs: Vec<NodeConfig>) -> Cluster {
        let running = configs.iter().map(|_| None).collect();
        let settings = std::env::var("QUORATE_SETTINGS").unwrap_or_default();
        Cluster { growth: None, shape: Shape::selected(), dir, configs, settings, running }
    }

    /// Makes the nodes keep their values on disk, as if they had this much memory.
    pub fn with_values_on_disk(mut self, memory_bytes: u64) -> Cluster {
        self.settings = format!("values_on_disk = true\nmemory_bytes = {memory_bytes}");
        self
    }

    /// Keeps the configured nodes and groups regardless of `QUORATE_STORE`, because the test is
    /// about `subject`. Prints a note that bypasses the test runner's output capture.
    pub fn fixed(mut self, subject: &str) -> Cluster {
        if std::mem::replace(&mut self.shape, Shape::Fixed) != Shape::Fixed {
            let _ = writeln!(std::io::stderr(), "keeps its shape: a test of {subject}");
        }
        self
    }

    /// Uses a grown store instead of a growing one, and prints the reason.
    pub fn at_rest(mut self, reason: &str) -> Cluster {
        if self.shape == Shape::Growing {
            let _ = writeln!(std::io::stderr(), "grown, not growing: {reason}");
            self.shape = Shape::Grown;
        }
        self
    }

    /// Starts the cluster and waits until it is ready.
    pub fn ready(mut self) -> Cluster {
        self.start_all();
        self
    }

    /// Shards the store. Every group, including the shardmaster, has a replica on every node.
    pub fn sharded(mut self, groups: u32, shards: u16) -> Cluster {
        let nodes: Vec<u32> = (1..=self.configs.len() as u32).collect();
        let spec = |group: u32| {
            let mut nodes = nodes.clone();
            nodes.rotate_left(group as usize % self.configs.len());
            GroupSpec { group, nodes }
        };
        let groups = (1..=groups).map(spec).collect();
        let sharding = Sharding { shards, shardmaster: nodes.clone(), groups };
        for config in &mut self.configs {
            config.sharding = Some(sharding.clone());
        }
        self.fixed("configured groups")
    }

    /// Starts a cluster, and waits until it is ready and all its nodes are linked.
    pub fn started(nodes: u32) -> Cluster {
        Cluster::started_on(Engine::Paxos, nodes)
    }

    /// Like `started`, with the given engine.
    pub fn started_on(engine: Engine, nodes: u32) -> Cluster {
        let cluster = Cluster::of(engine, nodes).ready();
        // Every node may answer before two followers have linked to each other. A removal would be
        // refused until they have.
        let is_linked = |i: usize| {
            let log = cluster.log(i);
            let others = (1..=nodes).filter(|peer| *peer as usize != i + 1);
            others
                .map(|peer| format!("linked node=n{} peer=n{peer} ", i + 1))
                .all(|line| log.contains(&line))
        };
        wait_until("all nodes are linked", || (0..nodes as usize).all(is_linked).then_some(()));
        cluster
    }

    /// Starts every node, and waits until all answer. The first call gives the store its shape.
    pub fn start_all(&mut self) {
        let will_rise = self.configs.iter().all(|config| {
            !config.dir.exists()
                && config.feature_level_max.is_none()
                && config.debug_token.is_none()
        });
        for i in 0..self.configs.len() {
            self.spawn(i, quorate());
        }
        self.wait_ready();
        // A new store answers before its feature level has risen, and the rise needs every node.
        // A test that kills a node at once would keep the first level.
        if will_rise {
            self.configs.iter().for_each(|config| await_level(config.listen_debug));
        }
        if self.shape != Shape::Fixed && self.growth.is_none() {
            self.growth = Some(Growth::start(self, self.shape));
        }
    }

    pub fn config_file(&self, i: usize) -> PathBuf {
        let path = self.dir.path().join(format!("n{}.toml", i + 1));
        let lines = self.settings.lines().map(|line| format!("{line}\n"));
        fs::write(&path, lines.collect::<String>() + &self.configs[i].to_toml().unwrap()).unwrap();
        path
    }

    /// Starts a node; does not wait for it.
    pub fn start(&mut self, i: usize) {
        self.start_by(i, quorate());
    }

    /// Starts a node with a limit on open files; does not wait for it.
    pub fn start_with_files(&mut self, i: usize, soft: u64, hard: u64) {
        let mut shell = Command::new("sh");
        let limited = format!("ulimit -Sn {soft} && ulimit -Hn {hard} && exec \"$0\" \"$@\"");
        shell.arg("-c").arg(limited).arg(quorate().get_program());
        self.start_by(i, shell);
    }

    /// Starts a node with its clock shifted by `days`; does not wait for it.
    pub fn start_with_clock(&mut self, i: usize, faketime: &Path, days: i32) {
        let mut program = quorate();
        program.env("LD_PRELOAD", faketime).env("FAKETIME", format!("{days:+}d"));
        program.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        self.start_by(i, program);
    }

    /// The id of a node's process.
    pub fn pid(&self, i: usize) -> u32 {
        self.running[i].as_ref().expect("the node runs").child.id()
    }

    /// The most memory that a node's process has had.
    pub fn peak_memory(&self, i: usize) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid(i))).unwrap();
        let mut words = status.split_whitespace().skip_while(|word| *word != "VmHWM:");
        words.nth(1).unwrap().parse::<u64>().unwrap() << 10
    }

    /// Suspends or resumes a node's process.
    pub fn freeze(&self, i: usize, is_frozen: bool) {
        let signal = if is_frozen { "-STOP" } else { "-CONT" };
        let status = Command::new("kill").args([signal, &self.pid(i).to_string()]).status();
        assert!(status.expect("kill is there").success());
    }

    fn start_by(&mut self, i: usize, program: Command) {
        let has_shape = self.shape == Shape::Fixed || self.growth.is_some();
        assert!(has_shape, "{SWITCH} has no effect: call `start_all` first, or `fixed`");
        self.spawn(i, program);
    }

    fn spawn(&mut self, i: usize, mut program: Command) {
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(self.dir.path().join(format!("n{}.log", i + 1)))
            .unwrap();
        // Each cluster has all ways to serve clients, whatever the cores of this machine.
        if std::env::var_os("QUORATE_GATEWAY_THREADS").is_none() {
            program.env("QUORATE_GATEWAY_THREADS", ["4", "0", "1"][i % 3]);
        }
        let child = program
            .args(["node", "--config"])
            .arg(self.config_file(i))
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        self.running[i] = Some(NodeProcess { child });
    }

    /// `kill -9`, and waits until the process is gone.
    pub fn kill(&mut self, i: usize) {
        self.running[i] = None;
    }

    /// Permanently kills the extra nodes of a grown or growing store.
    pub fn kill_joiners(&mut self) {
        (self.growth, self.shape) = (None, Shape::Fixed);
    }

    /// Kills a node, deletes its directory and disables `bootstrap` for later starts.
    pub fn wipe(&mut self, i: usize) {
        self.kill(i);
        fs::remove_dir_all(&self.configs[i].dir).unwrap();
        self.configs[i].bootstrap = false;
    }

    pub fn log(&self, i: usize) -> String {
        fs::read_to_string(self.dir.path().join(format!("n{}.log", i + 1))).unwrap_or_default()
    }

    pub fn resp(&self, i: usize) -> SocketAddr {
        self.configs[i].listen_resp
    }

    pub fn debug(&self, i: usize) -> SocketAddr {
        self.configs[i].listen_debug
    }

    /// The number of log entries that a node has applied, in all its groups.
    pub fn entries(&self, i: usize) -> usize {
        let status = fetch(self.debug(i), "/debug/status");
        let status: serde_json::Value = serde_json::from_str(&status).unwrap();
        status["groups"]
            .as_array()
            .unwrap()
            .iter()
            .map(|group| group["applied"].as_u64().unwrap() as usize)
            .sum()
    }

    /// Connects a Redis client to a node, retrying until it succeeds.
    pub fn connect(&self, i: usize) -> redis::Connection {
        wait_until("a connection", || connect(self.resp(i)).ok())
    }

    /// Waits until every running node answers a read.
    pub fn wait_ready(&self) {
        for i in 0..self.configs.len() {
            if self.running[i].is_some() {
                wait_until(&format!("node {} answers", i + 1), || {
                    let mut connection = connect(self.resp(i)).ok()?;
                    // A read without a key is never redirected.
                    redis::cmd("DBSIZE").query::<u64>(&mut connection).ok()
                });
            }
        }
    }

    /// Collects the externally visible state for a failure message.
    pub fn describe(&self) -> String {
        let mut text = String::new();
        for (i, running) in self.running.iter().enumerate() {
            let node = i + 1;
            text += &format!("== node {node}, running: {}\n", running.is_some());
            let mut paths = vec!["/debug/status".to_string(), "/debug/actors".to_string()];
            for actor in ["acceptor", "proposer", "learner", "raft", "rsm", "kvserver"] {
                paths.push(format!("/debug/actors/n{node}/g1/{actor}/mailbox"));
            }
            paths.push(format!("/debug/actors/n{node}/clerk/mailbox"));
            for path in paths {
                let answer = http_get(self.debug(i), &path).unwrap_or_default();
                text += &format!("{path}: {answer}\n");
            }
            text += &self.log(i);
        }
        text
    }

    /// Returns the leader according to the debug endpoints. In a store with extra nodes, it returns
    /// one of the test's nodes that leads a group.
    pub fn leader(&self) -> usize {
        wait_until("a leader", || {
            (0..self.configs.len()).filter(|i| self.running[*i].is_some()).find_map(|i| {
                let status = http_get(self.debug(i), "/debug/status")?;
                let status: serde_json::Value = serde_json::from_str(&status).ok()?;
                let running = |of: &serde_json::Value| {
                    let leader = of["leader"].as_u64()? as usize - 1;
                    self.running.get(leader)?.as_ref().map(|_| leader)
                };
                match self.growth {
                    None => running(&status),
                    Some(_) => status["groups"].as_array()?.iter().rev().find_map(running),
                }
            })
        })
    }
}

/// Prints the tail of each node's log if the test failed.
impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for i in 0..self.configs.len() {
                let log = self.log(i);
                let lines: Vec<&str> = log.lines().collect();
                let last = lines[lines.len().saturating_sub(30)..].join("\n");
                eprintln!("== the log of node {} ends with\n{last}", i + 1);
            }
        }
    }
}

/// The binary under test. `QUORATE_BINARY` names another one.
pub fn quorate() -> Command {
    Command::new(std::env::var_os("QUORATE_BINARY").unwrap_or(env!("CARGO_BIN_EXE_quorate").into()))
}

/// Opens a connection with connect, read and write timeouts.
pub fn connect(address: SocketAddr) -> redis::RedisResult<redis::Connection> {
    let client = redis::Client::open(format!("redis://{address}"))?;
    let connection = client.get_connection_with_timeout(Duration::from_secs(2))?;
    connection.set_read_timeout(Some(Duration::from_secs(20)))?;
    connection.set_write_timeout(Some(Duration::from_secs(20)))?;
    Ok(connection)
}

/// Pipelines commands in batches and returns the replies. Sent singly, each command would wake all
/// nodes.
pub fn ask_many<T: redis::FromRedisValue>(
    connection: &mut redis::Connection,
    commands: impl IntoIterator<Item = redis::Cmd>,
) -> redis::RedisResult<Vec<T>> {
    const AT_ONCE: usize = 100;
    let (mut commands, mut answers) = (commands.into_iter().peekable(), vec![]);
    while commands.peek().is_some() {
        let mut pipe = redis::pipe();
        commands.by_ref().take(AT_ONCE).for_each(|command| _ = pipe.add_command(command));
        answers.extend(pipe.query::<Vec<T>>(connection)?);
    }
    Ok(answers)
}

/// Sends an HTTP GET. Returns the body if the status is 200.
pub fn http_get(address: SocketAddr, path: &str) -> Option<String> {
    let answer = http(address, &format!("GET {path} HTTP/1.1"))?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    head.starts_with("HTTP/1.1 200").then(|| body.to_string())
}

/// Like `http_get`, and waits for a 200. A node that is starved of CPU for a second answers 503.
pub fn fetch(address: SocketAddr, path: &str) -> String {
    wait_until(&format!("{path} of {address}"), || http_get(address, path))
}

/// Returns all metrics of a node. A starved one omits those of its replicas and its host.
pub fn scrape(address: SocketAddr) -> String {
    wait_until("complete metrics", || {
        http_get(address, "/metrics").filter(|text| {
            metric(text, "quorate_rsm_answered", "") == 1.0
                && metric(text, "quorate_process_memory_bytes", "") > 0.0
        })
    })
}

/// Sends an HTTP POST. Returns the whole response, including the status line.
pub fn http_post(address: SocketAddr, path: &str) -> Option<String> {
    http(address, &format!("POST {path} HTTP/1.1\r\nContent-Length: 0"))
}

/// Like `http_post`, with a JSON body.
pub fn http_post_json(address: SocketAddr, path: &str, body: &str) -> Option<String> {
    let head = format!(
        "POST {path} HTTP/1.1\r\nContent-Type: application/json\r\nContent-Length: {}",
        body.len()
    );
    exchange(address, &head, body)
}

fn http(address: SocketAddr, head: &str) -> Option<String> {
    exchange(address, head, "")
}

/// Sends a request as the node's user would. A debug port asks for its token if the store has a password, or if a node that has
/// just started cannot know that yet.
fn exchange(address: SocketAddr, head: &str, body: &str) -> Option<String> {
    let answer = exchange_once(address, head, body)?;
    let token = || {
        let (_, refusal) = answer.strip_prefix("HTTP/1.1 40")?.split_once("\r\n\r\n")?;
        let refusal: serde_json::Value = serde_json::from_str(refusal).ok()?;
        fs::read_to_string(refusal["token_file"].as_str()?).ok()
    };
    match token() {
        Some(token) => {
            exchange_once(address, &format!("{head}\r\nAuthorization: Bearer {token}"), body)
        }
        None => Some(answer),
    }
}

fn exchange_once(address: SocketAddr, head: &str, body: &str) -> Option<String> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(2)).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(10))).ok()?;
    write!(stream, "{head}\r\nHost: localhost\r\nConnection: close\r\n\r\n{body}").ok()?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).ok()?;
    let answer = String::from_utf8_lossy(&answer).into_owned();
    Some(unchunk(answer))
}

/// Decodes a chunked HTTP body.
fn unchunk(answer: String) -> String {
    let Some((head, mut rest)) = answer.split_once("\r\n\r\n") else { return answer };
    if !head.to_ascii_lowercase().contains("transfer-encoding: chunked") {
        return answer;
    }
    let mut body = String::new();
    while let Some((size, more)) = rest.split_once("\r\n") {
        let size = usize::from_str_radix(size.trim(), 16).unwrap_or(0);
        if size == 0 || more.len() < size {
            break;
        }
        body.push_str(&more[..size]);
        rest = more[size..].trim_start_matches("\r\n");
    }
    format!("{head}\r\n\r\n{body}")
}

/// A metric's value, summed over all its labels that contain `label`.
pub fn metric(text: &str, name: &str, label: &str) -> f64 {
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let lines = lines.filter(|line| {
        let metric = line.split(['{', ' ']).next().unwrap_or_default();
        metric == name && line.contains(label)
    });
    lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
}

/// Runs a command with a timeout. Returns its exit code, stdout and stderr.
pub fn run(command: &mut Command) -> (Option<i32>, String, String) {
    run_within(PATIENCE, command)
}

/// Like `run`, with the given timeout.
pub fn run_within(patience: Duration, command: &mut Command) -> (Option<i32>, String, String) {
    let mut child =
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut pipes = (child.stdout.take().unwrap(), child.stderr.take().unwrap());
    let (send, receive) = mpsc::channel();
    std::thread::spawn(move || {
        let (mut out, mut err) = (String::new(), String::new());
        let _ = pipes.0.read_to_string(&mut out);
        let _ = pipes.1.read_to_string(&mut err);
        let _ = send.send((out, err));
    });
    let printed = receive.recv_timeout(patience);
    if printed.is_err() {
        let _ = child.kill();
    }
    let code = child.wait().unwrap().code();
    let (out, err) = printed.expect("the command did not end in time");
    (code, out, err)
}

/// Reads lines from a child's pipe until one is accepted.
pub fn read_until<T>(
    reader: impl Read,
    what: &str,
    mut accept: impl FnMut(&str) -> Option<T>,
) -> T {
    for line in BufReader::new(reader).lines() {
        if let Some(found) = accept(&line.unwrap()) {
            return found;
        }
    }
    panic!("the output ended before {what}");
}

/// Bytes of all files below a directory.
pub fn dir_bytes(dir: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(dir) else { return 0 };
    let sizes = entries.flatten().map(|entry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => dir_bytes(&entry.path()),
        Ok(meta) => meta.len(),
        Err(_) => 0,
    });
    sizes.sum()
}

/// Sends a command to one node until it replies. Retries only if the command certainly had no
/// effect.
pub fn ask<T: redis::FromRedisValue>(cluster: &Cluster, via: usize, command: &[&str]) -> T {
    let asked = format!("{command:?} of node {}", via + 1);
    wait_until(&asked, || {
        let mut connection = connect(cluster.resp(via)).ok()?;
        let mut request = redis::cmd(command[0]);
        for part in &command[1..] {
            request.arg(*part);
        }
        match request.query(&mut connection) {
            Ok(answer) => Some(answer),
            Err(error) if load::certainly_not(&error) => None,
            Err(error) => panic!("{asked}: {error}\n{}", cluster.describe()),
        }
    })
}

/// Roughly the labs' loss rates: 10% of messages and 18% of replies.
const UNRELIABLE: &str = r#"{"everywhere": {"drop_permille": 100, "reply_loss_permille": 100}}"#;

/// Makes the network of these nodes drop messages.
pub fn set_unreliable(cluster: &Cluster, nodes: std::ops::RangeFrom<usize>) {
    for i in nodes.start..cluster.configs.len() {
        if cluster.running[i].is_some() {
            wait_until("faults are set", || {
                let answer = http_post_json(cluster.debug(i), "/debug/faults", UNRELIABLE)?;
                assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
                Some(())
            });
        }
    }
}

/// Returns `Some` if a node is a full member: it votes in the current configuration and has all the
/// state that its vote implies.
pub fn is_whole(cluster: &Cluster, i: usize) -> Option<()> {
    let status = http_get(cluster.debug(i), "/debug/status")?;
    let status: serde_json::Value = serde_json::from_str(&status).ok()?;
    status["groups"].as_array()?.iter().try_for_each(|group| is_whole_in(cluster, i, group))
}

fn is_whole_in(cluster: &Cluster, i: usize, group: &serde_json::Value) -> Option<()> {
    let members = &group["members"];
    let me = members["me"].as_str().filter(|_| members["voter"] == true)?;
    if !members["outgoing"].as_array()?.is_empty() {
        return None;
    }
    // With Paxos, a member that joined later counts only after its acceptor has received `Intact`.
    if cluster.configs[i].engine == Engine::Paxos && me.contains('.') {
        let metrics = http_get(cluster.debug(i), "/metrics")?;
        // The shardmaster's actor names have no group suffix.
        let id = &group["group"];
        let group = if id == 0 { String::new() } else { format!("/g{id}") };
        let label = format!("actor=\"{me}{group}/acceptor\",kind=\"Intact\"");
        let heard =
            metrics.lines().find(|line| line.contains("handled") && line.contains(&label))?;
        return (!heard.ends_with(" 0")).then_some(());
    }
    Some(())
}
