//! A sharded store of real processes. Groups join and leave and shards move under load while nodes
//! are killed.

use std::{
    env,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

use crate::common::{
    Cluster, PATIENCE, ask, connect, http_get,
    load::{Load, blob, clients, judge},
    now, pause, wait_until,
};
use quorate_history::{Input, Operation, Outcome, Output};
use quorate_node::config::Engine;
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng, rngs::StdRng};

const NODES: usize = 3;
pub(crate) const GROUPS: u32 = 4;
pub(crate) const SHARDS: u16 = 256;
const CLIENTS: u64 = 64;
/// How many configurations may wait for the groups. Without a bound, a slow machine is left with minutes of moves.
const BACKLOG_MAX: u64 = 10;
const CHANGES_MIN: u64 = 15;
/// Each client's pause between operations, once the latencies are measured. It leaves the cores to the last moves.
const CLOSING_PACE_MS: u64 = 1000;
/// How often a node is killed.
const KILL_EVERY: Duration = Duration::from_secs(5);

/// The environment variable for the test's duration in seconds. Use 120 for a full run.
const SECONDS: &str = "QUORATE_GROUPS_SECONDS";

fn keys() -> u64 {
    sized(10_000, 100_000)
}

fn seconds() -> u64 {
    env::var(SECONDS).map_or(sized(8, 15), |text| text.parse().expect("a number of seconds"))
}

/// Writes every key once, in batches. The history records each write as a separate client.
fn fill(cluster: &Cluster, load: &Load) {
    let mut connection = cluster.connect(0);
    for first in (0..keys()).step_by(500) {
        let numbers = first..(first + 500).min(keys());
        let invoked = load.micros();
        let mut command = redis::cmd("MSET");
        for number in numbers.clone() {
            command.arg(format!("key{number}")).arg(format!("fill.{number} "));
        }
        command.exec(&mut connection).expect("nothing fails yet");
        let outcome = Outcome::Returned { at: load.micros(), output: Output::Done };
        let put = |number: u64| Operation {
            client: 1_000_000 + number,
            key: blob(&format!("key{number}")),
            input: Input::Put { value: blob(&format!("fill.{number} ")) },
            invoked,
            outcome: outcome.clone(),
        };
        load.ops.lock().unwrap().extend(numbers.map(put));
    }
}

/// Returns the p99 and maximum latency in milliseconds, and the count, of operations sent in
/// `from..to`.
fn latencies(load: &Load, from: u64, to: u64) -> (f64, f64, usize) {
    let ops = load.ops.lock().unwrap();
    let within = ops.iter().filter(|op| op.client < CLIENTS && (from..to).contains(&op.invoked));
    let took = within.filter_map(|op| match op.outcome {
        Outcome::Returned { at, .. } => Some(at - op.invoked),
        _ => None,
    });
    let mut took: Vec<u64> = took.collect();
    took.sort_unstable();
    let at = |permille: usize| took.get((took.len() * permille / 1000).min(took.len().max(1) - 1));
    let ms = |micros: Option<&u64>| micros.map_or(0.0, |micros| *micros as f64 / 1000.0);
    (ms(at(990)), ms(took.last()), took.len())
}

/// Requests shard changes at random nodes, at most `pause_ms` apart, until `stop` is set. Returns how many succeeded.
pub(crate) fn change(nodes: Vec<SocketAddr>, pace: (Arc<AtomicBool>, u64), seed: u64) -> u64 {
    let mut made = 0;
    change_and(nodes, pace, seed, |_| made += 1);
    made
}

/// Like [`change`], but calls `then` with the number of each new configuration.
fn change_and(
    nodes: Vec<SocketAddr>,
    (stop, pause_ms): (Arc<AtomicBool>, u64),
    seed: u64,
    mut then: impl FnMut(u64),
) {
    let mut rng = StdRng::seed_from_u64(seed);
    while !stop.load(SeqCst) {
        let group = format!("g{}", rng.random_range(1..=GROUPS));
        let mut command = redis::cmd("SHARDS");
        match rng.random_range(0..10) {
            0..3 => command.arg("JOIN").arg(&group),
            3..6 => command.arg("LEAVE").arg(&group),
            6..9 => {
                let shard = format!("s{}", rng.random_range(0..SHARDS));
                command.arg("MOVE").arg(shard).arg(&group)
            }
            _ => command.arg("REBALANCE"),
        };
        let node = nodes[rng.random_range(0..nodes.len())];
        // The change may be invalid, or the node may be dead.
        let done = connect(node).and_then(|mut open| command.query::<u64>(&mut open));
        done.into_iter().for_each(&mut then);
        pause(rng.random_range(pause_ms / 10..pause_ms));
    }
}

/// The configuration of the slowest group at a node.
fn adopted(debug: SocketAddr) -> Option<u64> {
    let status: serde_json::Value =
        serde_json::from_str(&http_get(debug, "/debug/status")?).ok()?;
    status["groups"]
        .as_array()?
        .iter()
        .filter_map(|group| group["shards"]["configuration"].as_u64())
        .min()
}

/// Waits until the groups of some node have adopted a configuration.
pub(crate) fn await_configuration(debugs: &[SocketAddr], number: u64) {
    wait_until("the groups follow the configurations", || {
        debugs.iter().copied().filter_map(adopted).find(|at| *at >= number)
    });
}

/// Waits until every group has applied the latest configuration and no shard is migrating.
pub(crate) fn settled(cluster: &Cluster) {
    wait_until("all shards are in their places", || {
        let mut newest = 0;
        let mut views = vec![];
        for node in 0..cluster.configs.len() {
            let status = http_get(cluster.debug(node), "/debug/status")?;
            let status: serde_json::Value = serde_json::from_str(&status).ok()?;
            for group in status["groups"].as_array()? {
                if let Some(shards) = group.get("shards") {
                    newest = newest.max(shards["configuration"].as_u64()?);
                    views.push(shards.clone());
                }
            }
        }
        let there = |shards: &serde_json::Value| {
            shards["configuration"] == newest
                && shards["moving"].as_array().is_some_and(Vec::is_empty)
        };
        let groups = cluster.configs[0].sharding.iter().flat_map(|sharding| &sharding.groups);
        let all = views.len() == groups.map(|group| group.nodes.len()).sum::<usize>()
            && views.iter().all(there);
        all.then_some(())
    });
}

fn groups_join_and_leave_under_load_while_nodes_are_killed(engine: Engine) {
    let seed = quorate_sim::seeds(1)[0];
    let mut rng = StdRng::seed_from_u64(seed);
    let mut cluster = Cluster::of(engine, NODES as u32).sharded(GROUPS, SHARDS);
    cluster.configs.iter_mut().for_each(|config| config.log_bytes_max = 4 << 20);
    cluster.start_all();
    let load = Load::new();
    fill(&cluster, &load);
    let nodes: Vec<_> = (0..NODES).map(|node| cluster.resp(node)).collect();
    let threads = clients(&load, CLIENTS, &nodes, seed, keys());
    let moves = Duration::from_secs(seconds());
    pause(1000);
    let rest = load.micros();
    pause(moves.as_millis() as u64 / 4);
    let is_served = |since| (latencies(&load, since, load.micros()).2 > 500).then_some(());
    wait_until("clients are served at rest", || is_served(rest));
    let begun = load.micros();
    // Move shards without killing nodes.
    let stop = Arc::new(AtomicBool::new(false));
    let changes = Arc::new(AtomicU64::new(0));
    let changer = {
        let (nodes, stop, changes) = (nodes.clone(), stop.clone(), changes.clone());
        let debugs: Vec<_> = (0..NODES).map(|node| cluster.debug(node)).collect();
        thread::spawn(move || {
            let mut last = 0;
            change_and(nodes, (stop, 200), seed, |number| {
                changes.fetch_add(1, SeqCst);
                await_configuration(&debugs, number.saturating_sub(BACKLOG_MAX));
                last = number;
            });
            // Each configuration takes dozens of rounds of consensus in a row, so each is a step of its own.
            (last.saturating_sub(BACKLOG_MAX)..=last)
                .for_each(|it| await_configuration(&debugs, it));
        })
    };
    pause(moves.as_millis() as u64 / 4);
    wait_until("clients are served while shards move", || is_served(begun));
    let killing = load.micros();
    let (end, mut kills) = (now() + moves, 0);
    while now() < end {
        let victim = rng.random_range(0..NODES);
        cluster.kill(victim);
        kills += 1;
        pause(rng.random_range(100..1500));
        cluster.start(victim);
        let next = now() + KILL_EVERY;
        while now() < next.min(end) {
            pause(20);
        }
    }
    let ended = load.micros();
    load.pace_ms.store(CLOSING_PACE_MS, SeqCst);
    // A request may have waited for a node that was recovering.
    for count in 1..=CHANGES_MIN {
        wait_until("shards have moved", || (changes.load(SeqCst) >= count).then_some(()));
    }
    stop.store(true, SeqCst);
    let stopped = now();
    changer.join().unwrap();
    cluster.wait_ready();
    settled(&cluster);
    let settling = stopped.elapsed();
    load.stop.store(true, SeqCst);
    threads.into_iter().for_each(|thread| thread.join().unwrap());

    let (rest_p99, rest_max, rest_ops) = latencies(&load, rest, begun);
    let (move_p99, move_max, move_ops) = latencies(&load, begun, killing);
    let (kill_p99, kill_max, kill_ops) = latencies(&load, killing, ended);
    println!(
        "{engine}: {} changes, {kills} kills; settled after {settling:?}",
        changes.load(SeqCst)
    );
    println!(
        "at rest:              p99 {rest_p99:.1} ms, longest {rest_max:.1} ms, {rest_ops} operations"
    );
    println!(
        "while shards move:    p99 {move_p99:.1} ms, longest {move_max:.1} ms, {move_ops} operations"
    );
    println!(
        "and nodes are killed: p99 {kill_p99:.1} ms, longest {kill_max:.1} ms, {kill_ops} operations"
    );
    let (refused, unknown) =
        (load.refused.lock().unwrap().clone(), load.unknown.lock().unwrap().clone());
    println!("errors that a client retries: {refused:?}; outcomes unknown: {unknown:?}");
    assert!(rest_ops > 500 && move_ops > 500 && kill_ops > 500, "clients were served");
    // Only a lost connection may cause an unknown outcome, and no command gets ERR.
    assert!(!refused.contains_key("ERR"), "{refused:?}");
    assert!(unknown.keys().all(|said| said == "connection lost"), "{unknown:?}");
    judge(&load);
}

/// Invalid changes get specific errors, and the store keeps serving.
fn what_cannot_be_done_is_refused(engine: Engine) {
    let mut cluster = Cluster::of(engine, 3).sharded(2, 16);
    cluster.start_all();
    let mut connection = cluster.connect(0);
    let mut call = |words: &[&str]| {
        let mut command = redis::cmd("SHARDS");
        for word in words {
            command.arg(word);
        }
        let answer = command.query::<redis::Value>(&mut connection);
        answer.map_or_else(|error| error.to_string(), |value| format!("{value:?}"))
    };
    wait_until("the groups have joined", || call(&["QUERY"]).contains("int(15)").then_some(()));
    for (words, said) in [
        (&["JOIN", "g1"][..], "g1 is a member already"),
        (&["JOIN", "g7"], "no node has a replica of g7"),
        (&["JOIN", "0"], "no node has a replica of g0"),
        (&["LEAVE", "g7"], "g7 is not a member"),
        (&["LEAVE", "g1", "g2"], "let another group join first"),
        (&["MOVE", "s3", "g7"], "g7 is not a member"),
        (&["MOVE", "s99", "g1"], "there is no s99"),
        (&["MOVE", "x", "g1"], "not a shard"),
        (&["DANCE"], "unknown subcommand"),
    ] {
        let answer = call(words);
        assert!(answer.contains(said), "{words:?}: {answer}");
    }
    assert!(call(&["LEAVE", "g2"]).contains("int(2)"), "configuration 2");
    assert!(call(&["LEAVE", "g1"]).contains("let another group join first"));
    redis::cmd("SET").arg("k").arg("v").exec(&mut cluster.connect(2)).unwrap();
}

/// Data and shard assignments survive a crash of all nodes.
fn shards_survive_the_death_of_all(engine: Engine) {
    let mut cluster = Cluster::of(engine, 3).sharded(3, 64);
    cluster.start_all();
    let mut connection = cluster.connect(0);
    let mut fill = redis::pipe();
    for key in 0..500 {
        fill.cmd("SET").arg(format!("k{key}")).arg(key).ignore();
    }
    fill.exec(&mut connection).unwrap();
    let changes = [("LEAVE", "g1"), ("JOIN", "g1"), ("LEAVE", "g3")];
    for (expected, (what, group)) in (2..).zip(changes) {
        // Kill all nodes during the migration.
        let made: u64 =
            redis::cmd("SHARDS").arg(what).arg(group).query(&mut cluster.connect(1)).unwrap();
        assert_eq!(made, expected);
        (0..3).for_each(|node| cluster.kill(node));
        cluster.start_all();
    }
    let begin: Instant = now();
    let mut connection = cluster.connect(2);
    for key in 0..500_u64 {
        let found: u64 = redis::cmd("GET").arg(format!("k{key}")).query(&mut connection).unwrap();
        assert_eq!(found, key);
    }
    let count: u64 = redis::cmd("DBSIZE").query(&mut connection).unwrap();
    assert_eq!(count, 500);
    assert!(begin.elapsed() < PATIENCE);
}

#[test]
fn restarted_node_reaches_a_group_that_has_left_but_still_serves() {
    let mut cluster = Cluster::new(4).sharded(3, 3);
    for sharding in cluster.configs.iter_mut().flat_map(|config| &mut config.sharding) {
        sharding.groups[2].nodes = vec![4];
        // A local shardmaster might show the clerk older configurations while it recovers.
        sharding.shardmaster = vec![2];
    }
    cluster.start_all();
    for (shard, group) in [("s0", "g1"), ("s1", "g2"), ("s2", "g3")] {
        ask::<u64>(&cluster, 1, &["SHARDS", "MOVE", shard, group]);
    }
    settled(&cluster);
    // The key is in s0. It stays in g1, because g2 first waits for the shard of a dead group.
    ask::<()>(&cluster, 1, &["SET", "b", "kept"]);
    cluster.kill(3);
    ask::<u64>(&cluster, 1, &["SHARDS", "MOVE", "s2", "g2"]);
    ask::<u64>(&cluster, 1, &["SHARDS", "LEAVE", "g1", "g3"]);
    cluster.kill(0);
    cluster.start(0);
    assert_eq!(ask::<String>(&cluster, 0, &["GET", "b"]), "kept");
}

mod paxos {
    #[test]
    #[ignore = "soak: it repeats a test of the other engine"]
    fn groups_join_and_leave_under_load_while_nodes_are_killed() {
        super::groups_join_and_leave_under_load_while_nodes_are_killed(super::Engine::Paxos);
    }
    #[test]
    fn invalid_shard_changes_are_refused() {
        super::what_cannot_be_done_is_refused(super::Engine::Paxos);
    }
    #[test]
    fn shards_survive_killing_all_nodes_during_a_migration() {
        super::shards_survive_the_death_of_all(super::Engine::Paxos);
    }
}

mod raft {
    #[test]
    fn groups_join_and_leave_under_load_while_nodes_are_killed() {
        super::groups_join_and_leave_under_load_while_nodes_are_killed(super::Engine::Raft);
    }
    #[test]
    fn invalid_shard_changes_are_refused() {
        super::what_cannot_be_done_is_refused(super::Engine::Raft);
    }
    #[test]
    fn shards_survive_killing_all_nodes_during_a_migration() {
        super::shards_survive_the_death_of_all(super::Engine::Raft);
    }
}
