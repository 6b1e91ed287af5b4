//! Crashes and disk loss: 6.824 2015, Lab 5 (DK-06 to DK-15 and the withdrawn scenarios), with real
//! processes on every engine.
//!
//! The labs' clerks own their sessions. These tests use Redis clients, so the node owns the
//! session. If the node dies during an Append, the outcome is unknown and the client does not
//! retry. The element may then appear at most once.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
};

use crate::common::{
    Cluster, ask, connect, http_get, is_whole, load::certainly_not, metric, on_either_engine,
    pause, set_unreliable, wait_until,
};
use quorate_node::config::{Engine, NodeConfig};
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng, rngs::StdRng};

/// How long a request must stay unanswered to count as blocked, as in the labs.
const SILENCE_MS: u64 = 3000;

/// A cluster with helpers for the disk tests.
struct Disks {
    cluster: Cluster,
    rng: StdRng,
}

impl Disks {
    fn new(engine: Engine, nodes: u32) -> Disks {
        Disks::with_log(engine, nodes, 256 * 1024)
    }

    fn with_log(engine: Engine, nodes: u32, log_bytes_max: u64) -> Disks {
        Disks::started(Cluster::of(engine, nodes).fixed("one group's disks"), |config| {
            config.log_bytes_max = log_bytes_max
        })
    }

    /// Three nodes on a network that loses messages.
    fn unreliable(engine: Engine) -> Disks {
        let disks = Disks::started(Cluster::of(engine, 3).fixed("one group's disks"), |config| {
            config.lossy_network = true
        });
        set_unreliable(&disks.cluster, 0..);
        disks
    }

    fn started(mut cluster: Cluster, configure: impl Fn(&mut NodeConfig)) -> Disks {
        cluster.configs.iter_mut().for_each(configure);
        cluster.start_all();
        // From now on, an empty directory means a lost disk.
        for config in &mut cluster.configs {
            config.bootstrap = false;
        }
        Disks { cluster, rng: StdRng::seed_from_u64(5) }
    }

    fn text(&mut self, chars: usize) -> String {
        (0..chars).map(|_| char::from(self.rng.random_range(b'a'..=b'z'))).collect()
    }

    fn ask<T: redis::FromRedisValue>(&self, via: usize, command: &[&str]) -> T {
        ask(&self.cluster, via, command)
    }

    fn put(&self, via: usize, key: &str, value: &str) {
        self.ask::<()>(via, &["SET", key, value]);
    }

    fn append(&self, via: usize, key: &str, value: &str) {
        self.ask::<u64>(via, &["APPEND", key, value]);
    }

    fn get(&self, via: usize, key: &str) -> String {
        self.ask(via, &["GET", key])
    }

    /// Starts a GET in the background, so that the test can check when it completes.
    fn get_in_background(&self, via: usize, key: &str) -> Waiting {
        let (address, key) = (self.cluster.resp(via), key.to_string());
        let reply: Arc<Mutex<Option<String>>> = Arc::default();
        let tell = reply.clone();
        let thread = thread::spawn(move || {
            let value = wait_until("an answer in the end", || {
                let mut connection = connect(address).ok()?;
                redis::cmd("GET").arg(&key).query::<String>(&mut connection).ok()
            });
            *tell.lock().unwrap() = Some(value);
        });
        Waiting { reply, thread }
    }

    /// Returns all files of all nodes with their apparent sizes.
    fn files(&self) -> Vec<(PathBuf, u64)> {
        self.cluster.configs.iter().flat_map(|config| files_in(&config.dir)).collect()
    }

    fn kill_all(&mut self) {
        for i in 0..self.cluster.configs.len() {
            self.cluster.kill(i);
        }
    }

    fn start_all(&mut self) {
        for i in 0..self.cluster.configs.len() {
            self.cluster.start(i);
        }
    }
}

struct Waiting {
    reply: Arc<Mutex<Option<String>>>,
    thread: thread::JoinHandle<()>,
}

impl Waiting {
    fn is_silent(&self) -> bool {
        self.reply.lock().unwrap().is_none()
    }

    fn answer(self) -> String {
        self.thread.join().expect("the client ends");
        self.reply.lock().unwrap().take().expect("it has told")
    }
}

fn files_in(dir: &Path) -> Vec<(PathBuf, u64)> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let files = entries.flat_map(|entry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => files_in(&entry.path()),
        // The file may have been deleted meanwhile.
        _ => vec![(entry.path(), entry.metadata().map_or(0, |metadata| metadata.len()))],
    });
    files.collect()
}

/// DK-06: Basic Persistence.
fn basic_persistence(engine: Engine) {
    let mut disks = Disks::new(engine, 3);
    disks.append(0, "k", "x");
    disks.append(1, "k", "y");
    assert_eq!(disks.get(2, "k"), "xy");
    disks.kill_all();
    let waiting = disks.get_in_background(0, "k");
    pause(SILENCE_MS);
    assert!(waiting.is_silent(), "an answer, and all are down");
    disks.start_all();
    pause(2000);
    disks.append(1, "k", "z");
    assert!(["xy", "xyz"].contains(&&*waiting.answer()));
    assert_eq!(disks.get(0, "k"), "xyz");
}

/// DK-07: One server restarts. DK-10: One server loses disk and restarts.
fn one_server_restarts(engine: Engine, loses_disk: bool) {
    let mut disks = Disks::new(engine, 3);
    let mut k1 = String::new();
    let mut k2 = String::new();
    for round in 0..disks.rng.random_range(7..=13) {
        let more = disks.text(10);
        disks.append(round % 3, "k1", &more);
        k1 += &more;
        k2 = disks.text(10);
        disks.put(round % 3, "k2", &k2);
    }
    for turn in 0..3 {
        let (next, third) = ((turn + 1) % 3, (turn + 2) % 3);
        assert_eq!((disks.get(next, "k1"), disks.get(third, "k2")), (k1.clone(), k2.clone()));
        match loses_disk {
            true => disks.cluster.wipe(turn),
            false => disks.cluster.kill(turn),
        }
        pause(1000);
        let mut append = |disks: &mut Disks, via| {
            let more = disks.text(10);
            disks.append(via, "k1", &more);
            k1 += &more;
        };
        append(&mut disks, next);
        k2 = disks.text(10);
        disks.put(third, "k2", &k2);
        disks.cluster.start(turn);
        if loses_disk {
            append(&mut disks, next);
            pause(10);
            append(&mut disks, third);
        }
        // The node must rejoin first, or the next failure loses the majority.
        wait_until("the node is a member in full", || is_whole(&disks.cluster, turn));
    }
    for via in 0..3 {
        assert_eq!((disks.get(via, "k1"), disks.get(via, "k2")), (k1.clone(), k2.clone()));
    }
}

/// DK-08: Servers don't use too much disk space. DK-09: the same for Appends.
fn disk_space(engine: Engine, appends: bool) {
    let mut disks = Disks::with_log(engine, 3, 2048);
    for key in ["k1", "k2", "k3", "k4"] {
        disks.put(0, key, "small");
    }
    let rounds = disks.rng.random_range(100..=119);
    let chars = if appends { 1000 } else { 1 };
    let (mut k2, mut k3) = (String::new(), "small".to_string());
    for round in 0..=rounds {
        let last = round == rounds;
        let (via, more) = (round % 3, disks.text(if last && appends { 1 } else { chars }));
        k2 = disks.text(1000);
        let between = if last { 100 } else { 0 };
        disks.put(via, "k2", &k2);
        pause(between);
        disks.append(via, "k3", &more);
        k3 += &more;
        pause(between);
        assert_eq!(disks.get(via, "k4"), "small");
    }
    let most = if appends { 3 * rounds as u64 * 1000 + 20_000 } else { 20_000 };
    let measure = |disks: &Disks, when: &str| {
        let files = disks.files();
        let bytes: u64 = files.iter().map(|(_, bytes)| bytes).sum();
        println!("{engine:?}: {bytes} of {most} bytes {when}");
        assert!(bytes <= most, "{bytes} bytes {when}, {most} are allowed: {files:#?}");
    };
    // The old snapshot stays on disk while a new one is written, so wait until the write ends.
    let await_snapshots = |disks: &Disks| {
        let is_image = |path: &Path| {
            ["/image-", "/checkpoint/.tmp"].iter().any(|name| path.to_string_lossy().contains(name))
        };
        wait_until("each node has one snapshot", || {
            (disks.files().iter().filter(|(path, _)| is_image(path)).count() <= 3).then_some(())
        });
    };
    pause(2100);
    await_snapshots(&disks);
    measure(&disks, "when idle");
    disks.kill_all();
    measure(&disks, "when all are dead");
    disks.start_all();
    pause(1000);
    if appends {
        assert_eq!(disks.get(0, "k3"), k3);
        pause(100);
        assert_eq!(disks.get(1, "k2"), k2);
        pause(1100);
        assert_eq!(disks.get(2, "k1"), "small");
    } else {
        assert_eq!(disks.get(0, "k1"), "small");
        assert_eq!(disks.get(1, "k2"), k2);
        assert_eq!(disks.get(2, "k3"), k3);
    }
    await_snapshots(&disks);
    measure(&disks, "after the restart");
}

/// DK-11: One server down, another loses disk.
fn one_down_another_loses_disk(engine: Engine) {
    let mut disks = Disks::new(engine, 5);
    let mut k1 = String::new();
    let mut k2 = String::new();
    for _ in 0..disks.rng.random_range(7..=13) {
        let more = disks.text(10);
        disks.append(1, "k1", &more);
        k1 += &more;
        k2 = disks.text(10);
        disks.put(2, "k2", &k2);
    }
    disks.cluster.kill(0);
    for turn in 1..5 {
        let (next, other) = (turn % 4 + 1, (turn + 1) % 4 + 1);
        assert_eq!((disks.get(next, "k1"), disks.get(other, "k2")), (k1.clone(), k2.clone()));
        disks.cluster.wipe(turn);
        pause(1000);
        let mut append = |disks: &mut Disks, via| {
            let more = disks.text(10);
            disks.append(via, "k1", &more);
            k1 += &more;
        };
        append(&mut disks, next);
        k2 = disks.text(10);
        disks.put(other, "k2", &k2);
        disks.cluster.start(turn);
        append(&mut disks, next);
        pause(10);
        append(&mut disks, other);
        wait_until("the node is a member in full", || is_whole(&disks.cluster, turn));
    }
    disks.cluster.start(0);
    disks.put(1, "k2", "a");
    pause(1000);
    disks.put(2, "k2", "b");
    assert_eq!((disks.get(0, "k1"), disks.get(0, "k2")), (k1.clone(), "b".into()));
    assert_eq!((disks.get(4, "k1"), disks.get(4, "k2")), (k1, "b".into()));
}

/// A client's appended elements, by outcome.
#[derive(Default)]
struct Elements {
    acknowledged: Vec<String>,
    unknown: Vec<String>,
    /// The errors of the appends with unknown outcomes.
    errors: Vec<String>,
}

impl Elements {
    /// Appends an element through one node. Never retries.
    fn append(&mut self, address: std::net::SocketAddr, element: String) {
        let Ok(mut connection) = connect(address) else { return };
        match redis::cmd("APPEND").arg("k").arg(&element).query::<u64>(&mut connection) {
            Ok(_) => self.acknowledged.push(element),
            Err(error) if certainly_not(&error) => {}
            Err(error) => {
                self.unknown.push(element);
                self.errors.push(error.to_string());
            }
        }
    }

    /// Asserts that acknowledged elements appear once and in order, and the others at most once.
    fn check(&self, value: &str) {
        let mut from = 0;
        for element in &self.acknowledged {
            let at = value[from..].find(element.as_str());
            let at = at.unwrap_or_else(|| panic!("{element} is lost or out of order in {value}"));
            from += at + element.len();
        }
        for element in self.acknowledged.iter().chain(&self.unknown) {
            assert!(value.matches(element.as_str()).count() <= 1, "{element} twice in {value}");
        }
    }
}

/// DK-12: Concurrent Append and Crash; the withdrawn scenario of the same on an unreliable network.
fn concurrent_append_and_crash(engine: Engine, unreliable: bool) {
    let mut disks = match unreliable {
        true => Disks::unreliable(engine),
        false => Disks::new(engine, 3),
    };
    let more = if unreliable { 5000 } else { 0 };
    disks.put(0, "k", "");
    let stop = Arc::new(AtomicBool::new(false));
    let addresses: Vec<_> = (0..3).map(|i| disks.cluster.resp(i)).collect();
    let clients: Vec<thread::JoinHandle<Elements>> = (0..5)
        .map(|client: usize| {
            let (stop, addresses) = (stop.clone(), addresses.clone());
            thread::spawn(move || {
                let mut elements = Elements::default();
                for n in 0.. {
                    if stop.load(SeqCst) {
                        break;
                    }
                    elements.append(addresses[(client + n) % 3], format!("x {client} {n} y"));
                    pause(200);
                }
                elements
            })
        })
        .collect();
    for loses_disk in [false, true] {
        for turn in 0..sized(2, 3) {
            let other = (turn + 1) % 3;
            match loses_disk {
                true => disks.cluster.wipe(turn),
                false => disks.cluster.kill(turn),
            }
            pause(1000);
            disks.get(other, "k");
            disks.cluster.start(turn);
            // The labs allow this long for a blank node to rejoin.
            pause(3000 + more);
            wait_until("the node is a member in full", || is_whole(&disks.cluster, turn));
            if unreliable {
                set_unreliable(&disks.cluster, 0..);
            }
            disks.get(other, "k");
        }
    }
    pause(2000);
    stop.store(true, SeqCst);
    let seen: Vec<Elements> =
        clients.into_iter().map(|client| client.join().expect("a client ends")).collect();
    let last = disks.get(0, "k");
    for elements in &seen {
        assert!(elements.acknowledged.len() > 20, "{}", elements.acknowledged.len());
        elements.check(&last);
    }
    for turn in 0..sized(1, 3) {
        disks.cluster.kill(turn);
        assert_eq!(disks.get((turn + 1) % 3, "k"), last);
        disks.cluster.start(turn);
        assert_eq!(disks.get((turn + 2) % 3, "k"), last);
        pause(3000 + more);
        assert_eq!(disks.get(turn, "k"), last);
    }
}

/// DK-13: Simultaneous Append and Crash, on an unreliable network.
fn simultaneous_append_and_crash(engine: Engine) {
    // The labs and the simulated test run 50 rounds on one cluster. The rounds mostly wait, so
    // spread them over three clusters.
    thread::scope(|scope| {
        for cluster in 0..sized(1, 3) {
            scope.spawn(move || append_and_crash(engine, cluster, sized(8, 17)));
        }
    });
}

fn append_and_crash(engine: Engine, cluster: u64, rounds: usize) {
    let mut disks = Disks::unreliable(engine);
    disks.rng = StdRng::seed_from_u64(cluster);
    let mut before = Elements::default();
    disks.put(0, "k", "");
    for round in 0..rounds {
        let victim = round % 3;
        let via = disks.cluster.resp((round + 1) % 3);
        let element = format!("x {round} y");
        let client = thread::spawn(move || {
            let mut elements = Elements::default();
            // Retry until acknowledged. The client's node is not the victim.
            while elements.acknowledged.is_empty() {
                elements.append(via, element.clone());
                assert!(elements.unknown.is_empty(), "its node lives: {:?}", elements.errors);
            }
            element
        });
        pause(disks.rng.random_range(0..200));
        match disks.rng.random_bool(0.5) {
            true => disks.cluster.wipe(victim),
            false => disks.cluster.kill(victim),
        }
        pause(1000);
        before.check(&disks.get((round + 2) % 3, "k"));
        disks.cluster.start(victim);
        // Inject faults again as soon as the node is reachable.
        set_unreliable(&disks.cluster, 0..);
        // Losing a second disk before the first node has recovered would lose the majority.
        wait_until("the node is a member in full", || is_whole(&disks.cluster, victim));
        before.acknowledged.push(client.join().expect("each append ends"));
    }
    before.check(&disks.get(0, "k"));
}

/// DK-14: replica waits correctly after disk loss.
fn waits_correctly_after_disk_loss(engine: Engine) {
    let mut disks = Disks::new(engine, 5);
    let mut expected = String::new();
    let mut append = |disks: &mut Disks, via| {
        let more = disks.text(10);
        disks.append(via, "k", &more);
        expected += &more;
    };
    for _ in 0..disks.rng.random_range(7..=13) {
        append(&mut disks, 1);
    }
    disks.get(0, "k");
    disks.cluster.kill(0);
    for _ in 0..2 {
        append(&mut disks, 2);
    }
    disks.get(1, "k");
    disks.cluster.wipe(1);
    disks.cluster.wipe(2);
    disks.cluster.kill(3);
    disks.cluster.kill(4);
    for i in 0..3 {
        disks.cluster.start(i);
    }
    pause(300);
    let waiting: Vec<Waiting> = (0..3).map(|i| disks.get_in_background(i, "k")).collect();
    pause(SILENCE_MS);
    assert!(waiting.iter().all(Waiting::is_silent), "one of five is intact, and somebody answers");
    disks.cluster.start(3);
    disks.cluster.start(4);
    append(&mut disks, 3);
    assert_eq!(disks.get(4, "k"), expected);
    for (i, waiting) in waiting.into_iter().enumerate() {
        assert!(expected.starts_with(&waiting.answer()), "of node {}", i + 1);
    }
    for i in 0..5 {
        assert_eq!(disks.get(i, "k"), expected);
    }
}

/// DK-15: replica Paxos resumes correctly after disk loss.
fn resumes_correctly_after_disk_loss(engine: Engine) {
    let mut disks = Disks::new(engine, 5);
    let mut expected = String::new();
    let mut append = |disks: &mut Disks, via| {
        let more = disks.text(10);
        disks.append(via, "k", &more);
        expected += &more;
    };
    for _ in 0..disks.rng.random_range(7..=13) {
        append(&mut disks, 1);
    }
    disks.get(2, "k");
    disks.cluster.kill(1);
    disks.cluster.kill(2);
    for _ in 0..disks.rng.random_range(100..=106) {
        append(&mut disks, 0);
    }
    disks.cluster.wipe(0);
    pause(50);
    disks.cluster.start(1);
    disks.cluster.start(2);
    pause(1);
    disks.cluster.start(0);
    append(&mut disks, 3);
    pause(10);
    append(&mut disks, 3);
    for i in 0..5 {
        assert_eq!(disks.get(i, "k"), expected, "at node {}", i + 1);
    }
}

/// The withdrawn scenario "replica continues correctly after disk loss". Node 1 has reached both
/// peers, but at different times. It relays the testimony of the first, so the second can continue alone.
fn continues_correctly_after_disk_loss(engine: Engine) {
    let mut disks = Disks::new(engine, 3);
    disks.append(0, "k", "x");
    disks.get(2, "k");
    disks.cluster.kill(0);
    disks.append(1, "k", "y");
    disks.append(2, "k", "z");
    disks.cluster.wipe(1);
    disks.cluster.kill(2);
    disks.cluster.start(0);
    disks.cluster.start(1);
    let waiting: Vec<Waiting> = (0..2).map(|i| disks.get_in_background(i, "k")).collect();
    pause(SILENCE_MS);
    wait_until("the blank node has a testimony", || {
        let text = http_get(disks.cluster.debug(1), "/metrics")?;
        let heard = metric(&text, "quorate_actor_messages_handled_total", "kind=\"Testimony\"");
        (heard > 0.0).then_some(())
    });
    assert!(waiting.iter().all(Waiting::is_silent), "one of three is intact, and somebody answers");
    disks.cluster.kill(0);
    disks.cluster.start(2);
    // The read at the killed node gets no reply.
    assert_eq!(waiting.into_iter().nth(1).map(Waiting::answer).as_deref(), Some("xyz"));
    disks.append(1, "k", "!");
    assert_eq!(disks.get(2, "k"), "xyz!");
    disks.cluster.start(0);
    pause(1000);
    disks.append(0, "k", "?");
    for i in 0..3 {
        assert_eq!(disks.get(i, "k"), "xyz!?");
    }
}

/// A node restarts with a directory that has since been replaced. Its peers reject it, and it logs
/// advice and exits. Its stale state does no harm.
fn old_directory_comes_back(engine: Engine) {
    let mut disks = Disks::new(engine, 3);
    disks.append(0, "k", "a");
    let dir = disks.cluster.configs[2].dir.clone();
    let aside = |name: &str| dir.with_file_name(name);
    disks.cluster.kill(2);
    fs::rename(&dir, aside("old")).unwrap();
    disks.cluster.start(2);
    // Until it rejoins, the other nodes serve its requests.
    wait_until("it is a member again", || is_whole(&disks.cluster, 2));
    assert_eq!(disks.get(2, "k"), "a");
    disks.append(2, "k", "b");
    disks.cluster.kill(2);
    fs::rename(&dir, aside("new")).unwrap();
    fs::rename(aside("old"), &dir).unwrap();
    let config = disks.cluster.config_file(2);
    let (code, _, said) =
        crate::common::run(crate::common::quorate().args(["node", "--config"]).arg(config));
    assert_eq!(code, Some(71), "{said}");
    assert!(said.contains("n3 is no longer a member: n3.1 has taken its place"), "{said}");
    assert!(said.contains("set it aside"), "{said}");
    disks.append(0, "k", "c");
    fs::rename(&dir, aside("old")).unwrap();
    fs::rename(aside("new"), &dir).unwrap();
    disks.cluster.start(2);
    assert_eq!(disks.get(2, "k"), "abc");
}

#[test]
fn dk_06_basic_persistence() {
    on_either_engine(basic_persistence);
}

#[test]
fn dk_07_one_server_restarts() {
    on_either_engine(|engine| one_server_restarts(engine, false));
}

#[test]
fn dk_08_servers_do_not_use_too_much_disk_space() {
    on_either_engine(|engine| disk_space(engine, false));
}

#[test]
fn dk_09_servers_do_not_use_too_much_disk_space_for_appends() {
    on_either_engine(|engine| disk_space(engine, true));
}

#[test]
fn dk_10_one_server_loses_disk_and_restarts() {
    on_either_engine(|engine| one_server_restarts(engine, true));
}

#[test]
fn dk_11_one_server_down_another_loses_disk() {
    on_either_engine(one_down_another_loses_disk);
}

#[test]
fn dk_12_concurrent_append_and_crash() {
    on_either_engine(|engine| concurrent_append_and_crash(engine, false));
}

#[test]
fn dk_13_simultaneous_append_and_crash() {
    on_either_engine(simultaneous_append_and_crash);
}

#[test]
fn dk_14_replica_waits_correctly_after_disk_loss() {
    on_either_engine(waits_correctly_after_disk_loss);
}

#[test]
fn dk_15_replica_resumes_correctly_after_disk_loss() {
    on_either_engine(resumes_correctly_after_disk_loss);
}

#[test]
#[ignore = "soak: it repeats a simulated test in real time"]
fn withdrawn_concurrent_append_and_crash_unreliable() {
    on_either_engine(|engine| concurrent_append_and_crash(engine, true));
}

#[test]
fn withdrawn_replica_continues_correctly_after_disk_loss() {
    on_either_engine(continues_correctly_after_disk_loss);
}

#[test]
fn node_on_a_replaced_directory_learns_of_its_replacement_and_stops() {
    on_either_engine(old_directory_comes_back);
}
