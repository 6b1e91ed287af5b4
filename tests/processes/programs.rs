//! Everyday programs run unchanged on a store of three groups while shards move and leaders die.
//!
//! Python runs on Paxos and Node.js on Raft. A soak, or `QUORATE_PROGRAMS=all`, runs each on both engines.
//!
//! The programs' node is never killed, so after a few kills it leads every group. Each batch of
//! programs therefore gets a new store.

use std::{
    env, fs,
    net::SocketAddr,
    process::{Command, Stdio},
    sync::mpsc::{self, Receiver, RecvTimeoutError, TryRecvError},
    thread,
    time::Duration,
};

use quorate_node::config::{Engine, Redirect};
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{
    common::{
        Cluster, NodeProcess,
        clients::{arq, node_js, python},
        connect, http_get,
        joiner::Joiner,
        now, pause, run_within, wait_until,
    },
    growth, libraries,
};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/libraries");
const NODES: usize = 3;
const GROUPS: u32 = 3;
/// The number of shards that `redis_cluster::launch` creates.
const SHARDS: u16 = 64;
const MOVE_EVERY: Duration = Duration::from_millis(200);
/// The time from a node's recovery to the next kill.
const KILL_AFTER: Duration = Duration::from_millis(500);
/// The timeout for one batch of programs.
const BATCH_TIMEOUT: Duration = Duration::from_secs(240);

/// No node is killed before the script prints this line. Sentinel clients connect to the leader,
/// and one of them requires three live nodes.
const SENTINELS_DONE: &str = "ok sentinels";

/// The programs of `programs.py`. Short ones share a batch, so that it outlasts the first kill.
const PYTHON_BATCHES: [&[&str]; 7] = [
    &["celery"],
    &["rq"],
    &["dramatiq"],
    &["arq"],
    &["huey", "apscheduler"],
    &["django_channels", "django_cache", "walrus"],
    &["bank_transfers", "consumer_groups", "leaderboards"],
];
/// The programs of `programs.mjs`.
const NODE_JS_BATCHES: [&[&str]; 3] =
    [&["bullmq"], &["bull"], &["beeQueue", "socketIo", "reliableQueue"]];

/// Outside a soak, all programs share one store, so the later ones meet moves but no kill.
fn batches<'a>(all: &[&[&'a str]]) -> Vec<Vec<&'a str>> {
    sized(vec![all.concat()], all.iter().map(|batch| batch.to_vec()).collect())
}

fn engines(default: Engine) -> Vec<Engine> {
    let is_full_run =
        env::var("QUORATE_PROGRAMS").is_ok_and(|value| value == "all") || sized(false, true);
    if is_full_run { Engine::ALL.to_vec() } else { vec![default] }
}

/// Returns the index of each group's leader according to node `via`. Omits the shardmaster. Returns
/// `None` unless every group has a running leader.
fn leaders(cluster: &Cluster, via: usize) -> Option<Vec<usize>> {
    let status = http_get(cluster.debug(via), "/debug/status")?;
    let status: serde_json::Value = serde_json::from_str(&status).ok()?;
    let mut leaders = vec![];
    for group in status["groups"].as_array()? {
        if group["group"].as_u64()? > 0 {
            let leader = group["leader"].as_u64()? as usize - 1;
            cluster.running[leader].as_ref()?;
            leaders.push(leader);
        }
    }
    (leaders.len() == GROUPS as usize).then_some(leaders)
}

/// Returns the last configuration that every group has adopted, according to node `via`.
fn adopted_configuration(cluster: &Cluster, via: usize) -> u64 {
    wait_until("the groups report their shards", || {
        let status = http_get(cluster.debug(via), "/debug/status")?;
        let status: serde_json::Value = serde_json::from_str(&status).ok()?;
        let groups = status["groups"].as_array()?;
        groups.iter().filter_map(|group| group["shards"]["configuration"].as_u64()).min()
    })
}

fn key_count(node: SocketAddr) -> Option<u64> {
    redis::cmd("DBSIZE").query(&mut connect(node).ok()?).ok()
}

/// Moves shards until the sender of `stop` is dropped. Now and then a group leaves and joins again.
fn move_shards(node: SocketAddr, stop: Receiver<()>) {
    let mut rng = StdRng::seed_from_u64(quorate_sim::seeds(1)[0]);
    // A change may be refused, for example a move to the group that has left.
    let change = |words: &[&str]| {
        let mut command = redis::cmd("SHARDS");
        for word in words {
            command.arg(*word);
        }
        let _ = connect(node).and_then(|mut open| command.query::<u64>(&mut open));
    };
    for round in 0_u32.. {
        let visitor = format!("g{}", round / 15 % GROUPS + 1);
        match round % 15 {
            5 => change(&["LEAVE", visitor.as_str()]),
            10 => change(&["JOIN", visitor.as_str()]),
            _ => {
                for _ in 0..3 {
                    let shard = format!("s{}", rng.random_range(0..SHARDS));
                    let group = format!("g{}", rng.random_range(1..=GROUPS));
                    change(&["MOVE", shard.as_str(), group.as_str()]);
                }
            }
        }
        if stop.recv_timeout(MOVE_EVERY) == Err(RecvTimeoutError::Disconnected) {
            break;
        }
    }
}

/// Kills a leader other than `home`, and restarts it once its groups have new leaders. Returns
/// whether there was one.
fn kill_a_leader(cluster: &mut Cluster, home: usize) -> bool {
    let current = wait_until("every group has a leader", || leaders(cluster, home));
    let Some(victim) = current.into_iter().find(|leader| *leader != home) else { return false };
    cluster.kill(victim);
    wait_until("every group has a new leader", || leaders(cluster, home));
    cluster.start(victim);
    cluster.wait_ready();
    true
}

/// Runs a script, with a node's address as its last argument, and expects `count` programs to pass.
/// Shards move all the time. Leaders die once the script has written a key and printed `kill_from`.
pub(crate) fn passes_during_faults(
    engine: Engine,
    script: &mut Command,
    count: usize,
    kill_from: &str,
) {
    let mut cluster = libraries::started(engine, (Redirect::Never, GROUPS));
    // The programs' node is never killed, so it should lead as few groups as possible.
    let initial = wait_until("every group has a leader", || leaders(&cluster, 0));
    let groups_led = |node: &usize| initial.iter().filter(|leader| **leader == *node).count();
    let home = (0..NODES).min_by_key(groups_led).expect("there are nodes");
    let address = cluster.resp(home);
    wait_until("the store is empty", || (key_count(address) == Some(0)).then_some(()));

    let path = cluster.dir.path().join("programs.log");
    let log = fs::File::create(&path).unwrap();
    let output = || String::from_utf8_lossy(&fs::read(&path).unwrap()).into_owned();
    script.arg(address.to_string()).stdin(Stdio::null());
    script.stdout(log.try_clone().unwrap()).stderr(log);
    let first_configuration = adopted_configuration(&cluster, home);
    // The wrapper kills the script if the test fails.
    let mut process = NodeProcess { child: script.spawn().unwrap() };
    let begun = now();

    let (status, kills, changes) = thread::scope(|scope| {
        // The sender is dropped at the end of this closure, also by a panic.
        let (_keep_moving, stop) = mpsc::channel::<()>();
        scope.spawn(move || move_shards(address, stop));
        let (mut kills, mut next_kill, mut has_written) = (0_u32, begun, false);
        loop {
            if let Some(status) = process.child.try_wait().unwrap() {
                break (status, kills, adopted_configuration(&cluster, home) - first_configuration);
            }
            assert!(begun.elapsed() < BATCH_TIMEOUT, "{engine}: {script:?} hangs\n{}", output());
            has_written = has_written || key_count(address).is_some_and(|keys| keys > 0);
            if has_written && now() >= next_kill && output().contains(kill_from) {
                kills += u32::from(kill_a_leader(&mut cluster, home));
                next_kill = now() + KILL_AFTER;
            }
            pause(10);
        }
    });

    let (output, elapsed) = (output(), begun.elapsed());
    let summary = format!("{engine}: {changes} shard changes and {kills} kills in {elapsed:?}");
    eprintln!("{summary}");
    let passed = output.lines().filter(|line| line.starts_with("ok ")).count();
    assert!(status.success() && passed == count, "{summary}\n{script:?}: {status}\n{output}");
    assert!(changes > 0 && kills > 0, "the programs ran without faults: {summary}");
}

/// Takes a store from three nodes to six and back, again and again, until the sender of `stop` is dropped. The first
/// node stays. Returns the number of rounds.
fn grow_and_shrink(cluster: &Cluster, stop: Receiver<()>) -> u32 {
    let home = cluster.resp(0);
    let (mut joiners, mut rounds): (Vec<Joiner>, u32) = (vec![], 0);
    while rounds == 0 || stop.try_recv() != Err(TryRecvError::Disconnected) {
        rounds += 1;
        let names = ["a", "b", "c"].map(|name| format!("{name}{rounds}"));
        let others = growth::progress(home)
            .map_or(vec![2, 3], |now| now.nodes[1..].iter().map(|node| node.node).collect());
        let mut new = growth::join(cluster, home, &names.each_ref().map(String::as_str));
        growth::settled(home, 6);
        for node in others {
            growth::operate(home, &["members", "remove", &node.to_string()]);
        }
        growth::operate(home, &["shards", "set", "lost-after", "5"]);
        drop(new.pop());
        growth::settled(home, 3);
        growth::operate(home, &["shards", "set", "lost-after", "600"]);
        joiners.extend(new);
    }
    rounds
}

/// Programs run one after the other on one store, while nodes join, are removed and are killed for good.
#[test]
fn client_applications_run_while_the_store_grows_and_shrinks() {
    let (Some(python), Some(modules)) = (python(), node_js()) else { return };
    let of_python = |batch: &[&str]| {
        let mut script = Command::new(&python);
        script.arg(format!("{SCRIPTS}/programs.py")).arg(arq(&python)).arg(batch.join(","));
        (script, batch.len())
    };
    let of_node_js = |batch: &[&str]| {
        let mut script = Command::new("node");
        script.arg(format!("{SCRIPTS}/programs.mjs")).arg(&modules).arg(batch.join(","));
        (script, batch.len())
    };
    let engines = engines(Engine::Raft);
    // The short run takes the first batches only.
    let batches = if engines.len() > 1 { usize::MAX } else { 1 };
    for engine in engines {
        let cluster = Cluster::of(engine, 3).fixed("growth").ready();
        growth::await_level(cluster.debug(0));
        thread::scope(|scope| {
            let (keep_growing, stop) = mpsc::channel::<()>();
            let growing = scope.spawn(|| grow_and_shrink(&cluster, stop));
            let scripts = NODE_JS_BATCHES.into_iter().take(batches).map(of_node_js);
            for (mut script, count) in
                scripts.chain(PYTHON_BATCHES.into_iter().take(batches).map(of_python))
            {
                let (code, out, err) =
                    run_within(BATCH_TIMEOUT, script.arg(cluster.resp(0).to_string()));
                let passed = out.lines().filter(|line| line.starts_with("ok ")).count();
                assert!(code == Some(0) && passed == count, "{engine}: {script:?}\n{out}{err}");
                redis::cmd("FLUSHALL").exec(&mut cluster.connect(0)).unwrap();
            }
            drop(keep_growing);
            eprintln!("{engine}: the programs ran during {} rounds", growing.join().unwrap());
        });
    }
}

#[test]
fn python_libraries_survive_shard_moves_and_node_kills() {
    let Some(python) = python() else { return };
    for engine in engines(Engine::Paxos) {
        let mut script = Command::new(&python);
        script.arg("-u").arg(format!("{SCRIPTS}/libraries.py")).arg("single");
        passes_during_faults(engine, &mut script, 12, SENTINELS_DONE);
    }
}

#[test]
fn python_applications_survive_shard_moves_and_node_kills() {
    let Some(python) = python() else { return };
    for engine in engines(Engine::Paxos) {
        for batch in batches(&PYTHON_BATCHES) {
            let mut script = Command::new(&python);
            script.arg(format!("{SCRIPTS}/programs.py")).arg(arq(&python)).arg(batch.join(","));
            passes_during_faults(engine, &mut script, batch.len(), "");
        }
    }
}

#[test]
fn javascript_libraries_survive_shard_moves_and_node_kills() {
    let Some(modules) = node_js() else { return };
    for engine in engines(Engine::Raft) {
        let mut script = Command::new("node");
        script.arg(format!("{SCRIPTS}/libraries.mjs")).arg(&modules).arg("single");
        passes_during_faults(engine, &mut script, 8, SENTINELS_DONE);
    }
}

#[test]
fn javascript_applications_survive_shard_moves_and_node_kills() {
    let Some(modules) = node_js() else { return };
    for engine in engines(Engine::Raft) {
        for batch in batches(&NODE_JS_BATCHES) {
            let mut script = Command::new("node");
            script.arg(format!("{SCRIPTS}/programs.mjs")).arg(&modules).arg(batch.join(","));
            passes_during_faults(engine, &mut script, batch.len(), "");
        }
    }
}
