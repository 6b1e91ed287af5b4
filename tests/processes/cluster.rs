//! Three real processes with real disks, TCP and a real Redis client. The tests kill some of the
//! processes.

use std::{net::SocketAddr, sync::atomic::Ordering::SeqCst, time::Duration};

use crate::common::{
    Cluster, PATIENCE, http_get, http_post,
    load::{Load, blob, clients, judge},
    metric, now, pause, wait_until,
};
use quorate_history::{Input, Operation, Outcome, Output};
use quorate_node::config::Engine;
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng, rngs::StdRng};

fn addresses(cluster: &Cluster) -> Vec<SocketAddr> {
    (0..cluster.configs.len()).map(|i| cluster.resp(i)).collect()
}

fn wait_for_writes(cluster: &Cluster, load: &Load, more: u64) {
    let wanted = load.acknowledged.load(SeqCst) + more;
    let begin = now();
    while load.acknowledged.load(SeqCst) < wanted {
        assert!(begin.elapsed() < PATIENCE, "writes do not go on\n{}", cluster.describe());
        pause(5);
    }
}

/// Returns the restart count of one kind of actor, summed over all nodes.
fn restarts(cluster: &Cluster, kind: &str) -> usize {
    let of = |node: usize| {
        let text = wait_until("metrics", || http_get(cluster.debug(node), "/metrics"));
        metric(&text, "quorate_actor_restarts_total", &format!("n{}/{kind}\"", node + 1))
    };
    (0..3).map(of).sum::<f64>() as usize
}

/// Defines each of these tests for each engine.
macro_rules! on_each_engine {
    ($($(#[$attribute:meta])* $test:ident),+ $(,)?) => {
        mod paxos {
            $(#[test] $(#[$attribute])* fn $test() { super::$test(super::Engine::Paxos); })+
        }
        mod raft {
            $(#[test] $(#[$attribute])* fn $test() { super::$test(super::Engine::Raft); })+
        }
    };
}

on_each_engine!(
    cluster_survives_many_crashes_of_each_actor_kind_under_load,
    write_through_one_node_is_readable_through_every_node,
    writes_go_on_when_any_node_is_killed_under_load,
    acknowledged_writes_survive_killing_all_nodes,
);

/// Crashes every kind of actor again and again under load, including the kinds that the simulator lacks.
/// No acknowledged write is lost, none is applied twice, and every address keeps working.
fn cluster_survives_many_crashes_of_each_actor_kind_under_load(engine: Engine) {
    let crashes = sized(20, 200);
    let cluster = Cluster::of(engine, 3).fixed("one group's actors").ready();
    let load = Load::new();
    let threads = clients(&load, 8, &addresses(&cluster), 7, 64);
    let modes = ["now", "before", "after"];
    let engine_kinds: &[&str] = match engine {
        Engine::Paxos => &["g1/acceptor", "g1/proposer", "g1/learner"],
        Engine::Raft => &["g1/raft"],
    };
    let kinds =
        ["g1/rsm", "g1/kvserver", "g1/courier", "clerk", "gateway", "journal", "files", "cluster"];
    for kind in engine_kinds.iter().chain(&kinds) {
        wait_for_writes(&cluster, &load, 20);
        // Count restarts, not injections: a new injection replaces a crash that still waits for the
        // next message.
        let mut injected = 0;
        while restarts(&cluster, kind) < crashes {
            for _ in 0..sized(27, 60) {
                let node = injected % 3;
                let mode = modes[injected / 3 % 3];
                let path = format!("/debug/actors/n{}/{kind}/crash?mode={mode}", node + 1);
                let answer = wait_until("an answer", || http_post(cluster.debug(node), &path));
                assert!(answer.starts_with("HTTP/1.1 2"), "POST {path}: {answer}");
                injected += 1;
                pause(2);
            }
        }
        wait_for_writes(&cluster, &load, 20);
        println!("{kind}: {injected} crashes injected, {} restarts", restarts(&cluster, kind));
    }
    load.stop.store(true, SeqCst);
    for thread in threads {
        thread.join().unwrap();
    }
    judge(&load);
}

fn write_through_one_node_is_readable_through_every_node(engine: Engine) {
    let cluster = Cluster::started_on(engine, 3);
    for writer in 0..3 {
        let (key, value) = (format!("from{writer}"), format!("value{writer}"));
        let mut connection = cluster.connect(writer);
        redis::cmd("SET").arg(&key).arg(&value).exec(&mut connection).unwrap();
        for reader in 0..3 {
            let mut connection = cluster.connect(reader);
            let read: String = redis::cmd("GET").arg(&key).query(&mut connection).unwrap();
            assert_eq!(read, value, "written through node {writer}, read through node {reader}");
        }
    }
}

fn writes_go_on_when_any_node_is_killed_under_load(engine: Engine) {
    let mut cluster = Cluster::started_on(engine, 3);
    let load = Load::new();
    let threads = clients(&load, 16, &addresses(&cluster), 1, 64);
    wait_for_writes(&cluster, &load, 200);
    let mut pauses = vec![];
    for round in 0..9 {
        // Kill the leader every third round, and otherwise each node in turn.
        let victim = if round % 3 == 0 { cluster.leader() } else { round % 3 };
        let killed_at = load.micros();
        cluster.kill(victim);
        // Find the first acknowledged write that was sent after the kill.
        let first = wait_until("a write after the kill", || {
            let ops = load.ops.lock().unwrap();
            let after = ops.iter().rev().take(2000).filter_map(|op| match op.outcome {
                Outcome::Returned { at, .. }
                    if op.invoked > killed_at && !matches!(op.input, Input::Get) =>
                {
                    Some(at)
                }
                _ => None,
            });
            after.min()
        });
        pauses.push(Duration::from_micros(first - killed_at));
        wait_for_writes(&cluster, &load, 100);
        cluster.start(victim);
        cluster.wait_ready();
    }
    load.stop.store(true, SeqCst);
    for thread in threads {
        thread.join().unwrap();
    }
    pauses.sort();
    println!("pauses after kill -9: {pauses:?}");
    assert!(pauses[pauses.len() / 2] < Duration::from_secs(1), "median of {pauses:?}");
    judge(&load);
}

/// Runs twenty rounds of load, `kill -9` of all nodes at a random time, and restart. The combined
/// history must be linearizable, which implies that no acknowledged write is lost.
fn acknowledged_writes_survive_killing_all_nodes(engine: Engine) {
    let seed = quorate_sim::seeds(1)[0];
    let mut rng = StdRng::seed_from_u64(seed);
    let mut cluster = Cluster::started_on(engine, 3);
    let load = Load::new();
    for round in 0..sized(5, 20) {
        load.stop.store(false, SeqCst);
        let threads = clients(&load, 16, &addresses(&cluster), seed * 1000 + round, 16);
        wait_for_writes(&cluster, &load, 50);
        pause(rng.random_range(0..150));
        let mut order = [0, 1, 2];
        for i in (1..3).rev() {
            order.swap(i, rng.random_range(0..=i));
        }
        for victim in order {
            cluster.kill(victim);
            pause(rng.random_range(0..30));
        }
        load.stop.store(true, SeqCst);
        for thread in threads {
            thread.join().unwrap();
        }
        for victim in order {
            cluster.start(victim);
        }
        cluster.wait_ready();
    }
    // Finally, read every key from every node.
    for node in 0..3 {
        let mut connection = cluster.connect(node);
        for key in 0..16 {
            let key = format!("key{key}");
            let invoked = load.micros();
            let read: Option<String> = redis::cmd("GET").arg(&key).query(&mut connection).unwrap();
            let output = match read {
                Some(value) => Output::Value { value: blob(&value), version: None },
                None => Output::Absent,
            };
            let outcome = Outcome::Returned { at: load.micros(), output };
            let client = 1000 + node as u64;
            let op = Operation { client, key: blob(&key), input: Input::Get, invoked, outcome };
            load.ops.lock().unwrap().push(op);
        }
    }
    println!("{} writes acknowledged", load.acknowledged.load(SeqCst));
    judge(&load);
}
