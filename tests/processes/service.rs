//! A user-defined state machine on real nodes, with TCP and disks, in this process and in child
//! processes.

use std::{
    env, fs,
    io::{BufRead, BufReader},
    ops::Range,
    path::{Path, PathBuf},
    process::{Command as Program, Stdio},
    time::Duration,
};

use quorate_node::{
    process::{self, ExitReason},
    service::{
        Config, Engine, Error, Service,
        machine::{Context, Decoder, ReplicatedMachine, Section, Writer, decode_whole},
    },
};
use serde::{Deserialize, Serialize};

use crate::common::{Cluster, NodeProcess, PATIENCE, free_address, on_either_engine};

/// The environment variable that passes the engine, directory and addresses to a child node.
const CHILD: &str = "QUORATE_SERVICE_NODE";

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    Push(u64),
    All,
}

/// Numbers in the order in which they were pushed.
#[derive(Default)]
struct Numbers(Vec<u64>);

impl ReplicatedMachine for Numbers {
    type Command = Command;
    type Reply = Vec<u64>;
    type Outbox = ();
    type Changes = ();
    type Policy = ();

    fn is_read(command: &Command) -> bool {
        matches!(command, Command::All)
    }

    fn apply(&mut self, command: Command, _: Context<'_, Self>) -> Vec<u64> {
        if let Command::Push(number) = command {
            self.0.push(number);
        }
        vec![]
    }

    fn query(&self, _: &Command) -> Vec<u64> {
        self.0.clone()
    }

    fn snapshot(&self, _: Section) -> Writer {
        Writer::of(self.0.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<u8>>())
    }

    fn restore() -> Box<dyn Decoder<Self>> {
        decode_whole(|bytes| {
            let (numbers, rest) = bytes.as_chunks();
            assert!(rest.is_empty(), "{} bytes are left", rest.len());
            Ok(Numbers(numbers.iter().map(|number| u64::from_le_bytes(*number)).collect()))
        })
    }
}

/// The nodes of one service.
#[derive(Clone)]
struct Nodes {
    engine: Engine,
    dir: PathBuf,
    addresses: Vec<(u32, String)>,
}

impl Nodes {
    fn new(engine: Engine, dir: &Path) -> Nodes {
        let addresses = (1..=3).map(|node| (node, free_address().to_string())).collect();
        Nodes { engine, dir: dir.into(), addresses }
    }

    fn config(&self, node: u32) -> Config {
        let dir = self.dir.join(format!("n{node}"));
        let mut config = Config::new("numbers", node, &self.addresses, dir);
        config.engine = self.engine;
        config.bootstrap = true;
        // Small enough to trigger snapshots and log truncation.
        config.log_bytes_max = 16 * 1024;
        config.deadline = PATIENCE;
        config
    }

    async fn start(&self, node: u32) -> Service<Numbers> {
        Service::start(self.config(node), Numbers::default).await.unwrap()
    }

    /// Starts node 3 in a child process; see [`push_until_killed`].
    fn start_third(&self) -> NodeProcess {
        let addresses: Vec<&str> = self.addresses.iter().map(|(_, at)| at.as_str()).collect();
        let told = format!("{} {} {}", self.engine, self.dir.display(), addresses.join(" "));
        let child = Program::new(env::current_exe().unwrap())
            .args(["--exact", "service::every_command_is_applied_once", "--nocapture"])
            .arg("--include-ignored")
            .env(CHILD, told)
            .stdout(Stdio::piped())
            .spawn();
        NodeProcess { child: child.unwrap() }
    }

    fn told(text: &str) -> Nodes {
        let mut words = text.split(' ');
        let engine = words.next().unwrap().parse().unwrap();
        let dir = words.next().unwrap().into();
        Nodes { engine, dir, addresses: (1..).zip(words.map(str::to_string)).collect() }
    }
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.unwrap().block_on(work)
}

/// Pushes numbers, two at a time.
async fn push(node: &Service<Numbers>, numbers: Range<u64>) {
    for number in numbers.step_by(2) {
        let (one, two) = (Command::Push(number), Command::Push(number + 1));
        let (one, two) = tokio::join!(node.submit(one), node.submit(two));
        one.and(two).unwrap();
    }
}

/// Prints each number once it is acknowledged.
async fn push_until_killed(nodes: Nodes) {
    let third = nodes.start(3).await;
    for number in 3000..u64::MAX {
        third.submit(Command::Push(number)).await.unwrap();
        println!("pushed {number}");
    }
}

#[test]
fn every_command_is_applied_once() {
    if let Ok(told) = env::var(CHILD) {
        return block_on(push_until_killed(Nodes::told(&told)));
    }
    on_either_engine(|engine| {
        let dir = tempfile::tempdir().unwrap();
        block_on(crash_stop_and_lose_a_disk(&Nodes::new(engine, dir.path())));
    });
}

async fn crash_stop_and_lose_a_disk(nodes: &Nodes) {
    let mut crashing = nodes.start_third();
    let said = BufReader::new(crashing.child.stdout.take().unwrap()).lines();
    let mut pushed = said.filter_map(|line| line.unwrap().split("pushed ").nth(1)?.parse().ok());
    let (first, second) = (nodes.start(1).await, nodes.start(2).await);
    push(&first, 1000..1100).await;
    let mut acknowledged: Vec<u64> = pushed.by_ref().take(50).collect();
    assert_eq!(acknowledged.len(), 50);
    drop(crashing);
    acknowledged.extend(pushed);

    push(&second, 2000..2100).await;
    let third = nodes.start(3).await;
    second.stop().await;
    push(&third, 4000..4100).await;
    let second = nodes.start(2).await;
    push(&second, 2100..2200).await;

    first.stop().await;
    fs::remove_dir_all(nodes.dir.join("n1")).unwrap();
    let mut config = nodes.config(1);
    config.bootstrap = false;
    let first = Service::start(config, Numbers::default).await.unwrap();
    push(&first, 1100..1200).await;

    let numbers = first.read(Command::All).await.unwrap();
    for other in [second, third] {
        assert_eq!(other.read(Command::All).await.unwrap(), numbers);
    }
    // Each sequence appears once and in order.
    let of = |thousand: u64| numbers.iter().copied().filter(move |n| n / 1000 == thousand);
    assert!(of(1).eq(1000..1200) && of(2).eq(2000..2200) && of(4).eq(4000..4100), "{numbers:?}");
    let crashed = of(3).count();
    assert!(of(3).eq(3000..3000 + crashed as u64), "{numbers:?}");
    let under_way = crashed.checked_sub(acknowledged.len());
    assert!(matches!(under_way, Some(0 | 1)), "{crashed} of {acknowledged:?}");
}

#[test]
fn custom_service_explains_timeouts_and_invalid_configurations() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = Nodes::new(Engine::Paxos, dir.path());
    block_on(async {
        let mut config = nodes.config(1);
        config.deadline = Duration::from_millis(50);
        let alone = Service::start(config, Numbers::default).await.unwrap();
        let outcome = alone.submit(Command::Push(1)).await;
        assert!(matches!(outcome, Err(Error::Unknown(_))), "{outcome:?}");
        let outcome = alone.read(Command::All).await;
        assert!(matches!(outcome, Err(Error::Refused(_))), "{outcome:?}");
        let Err(Error::Refused(why)) = alone.read(Command::Push(1)).await else { panic!() };
        assert!(why.contains("submit it"), "{why}");
        let other = alone.clone();
        alone.stop().await;
        other.stop().await;
        let outcome = other.submit(Command::Push(2)).await;
        assert_eq!(outcome, Err(Error::Stopped("it was stopped".into())));

        let refused = async |change: fn(&mut Config)| {
            let mut config = nodes.config(1);
            change(&mut config);
            match Service::start(config, Numbers::default).await {
                Err(Error::Stopped(why)) => why,
                Err(error) => panic!("{error}"),
                Ok(_) => panic!("it has started"),
            }
        };
        let why = refused(|config| config.cluster_id = "letters".into()).await;
        assert!(why.contains("service numbers") && why.contains("service letters"), "{why}");
        let why = refused(|config| config.engine = Engine::Raft).await;
        assert!(why.contains("service numbers on raft"), "{why}");
        let why = refused(|config| config.node = 2).await;
        assert!(why.contains("node 1") && why.contains("node 2"), "{why}");
        let why = refused(|config| config.node = 4).await;
        assert!(why.contains("node 4 is not in `nodes`"), "{why}");
        let why = refused(|config| config.nodes[0].1 = "localhost:1".into()).await;
        assert!(why.contains("set `listen_peer`"), "{why}");
    });
}

/// Follows the steps in docs/use/own-service.md.
#[test]
fn service_example_keeps_its_state_across_restarts() {
    let example = Path::new(env!("CARGO_BIN_EXE_quorate")).with_file_name("examples/service");
    assert!(example.exists(), "build it: cargo build --workspace --examples");
    let dir = tempfile::tempdir().unwrap();
    for sum in [2, 4, 6] {
        let mut run = Program::new(&example);
        let said = run.arg(free_address().ip().to_string()).current_dir(&dir).output().unwrap();
        let text = String::from_utf8_lossy(&said.stdout);
        assert!(said.status.success() && text.contains(&format!("reads: {sum}\n")), "{said:?}");
    }
}

#[test]
fn running_a_node_inside_async_code_fails_with_advice() {
    let config = Cluster::new(1).configs.remove(0);
    let ended = block_on(async { process::run(config, |_| {}, std::future::ready(()), None) });
    let Err(ExitReason::Failed(why)) = ended else { panic!("{ended:?}") };
    assert!(why.contains("std::thread::spawn"), "{why}");
}
