//! Three real nodes under load and random faults: kill -9, lost disks, full disks and partitions.
//! The history must be linearizable, and no acknowledged write may be lost.
//!
//! `QUORATE_NEMESIS_SECONDS` sets the duration (15 s per engine, and 30 in a soak).
//! `QUORATE_NEMESIS_VALUE_BYTES` sets the maximum value size (default 256 KiB).

use std::{
    collections::BTreeMap,
    env,
    net::SocketAddr,
    sync::{Arc, atomic::AtomicBool},
    thread,
    time::Duration,
};

use crate::common::{
    Cluster, connect, fetch, http_post, http_post_json, is_whole,
    load::{Load, clients, judge},
    now, pause,
    tellers::Tellers,
    wait_until,
};
use crate::{
    groups,
    growth::{await_level, operate, settled},
};
use quorate_node::config::Engine;
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng, rngs::StdRng};

const NODES: usize = 3;
const CLIENTS: u64 = 8;
/// Each node has enough of them to join their writes.
const TELLERS: u64 = 24;
/// The duration in a soak. The nodes share their CPUs with the clients.
const SECONDS: u64 = 30;

/// The default maximum value size.
const VALUE_BYTES: u64 = 256 * 1024;

fn setting(name: &str, otherwise: u64) -> u64 {
    let set = env::var(name).ok();
    set.map_or(otherwise, |text| text.parse().unwrap_or_else(|_| panic!("{name} is a number")))
}

fn seconds() -> u64 {
    setting("QUORATE_NEMESIS_SECONDS", sized(15, SECONDS))
}

fn set_disk(cluster: &Cluster, i: usize, full: bool) {
    wait_until("the disk seems so", || {
        let answer = http_post(cluster.debug(i), &format!("/debug/disk?full={full}"))?;
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        Some(())
    });
}

/// Cuts all links of node `alone`. 0 heals the network.
fn isolate(cluster: &Cluster, alone: usize) {
    let cut = |from: usize, to: usize| {
        format!(r#"{{"from": {from}, "to": {to}, "switches": {{"cut": true}}}}"#)
    };
    let others = (1..=NODES).filter(|other| *other != alone);
    let cuts: Vec<String> = match alone {
        0 => vec![],
        _ => others.flat_map(|other| [cut(alone, other), cut(other, alone)]).collect(),
    };
    let body = format!(r#"{{"links": [{}]}}"#, cuts.join(", "));
    for i in 0..NODES {
        wait_until("links are cut, or healed", || {
            let answer = http_post_json(cluster.debug(i), "/debug/faults", &body)?;
            assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
            Some(())
        });
    }
}

/// Injects one fault after another, and heals the cluster at the end.
fn strike(cluster: &mut Cluster, rng: &mut StdRng) {
    let end = now() + Duration::from_secs(seconds());
    let (mut done, mut longest) = (BTreeMap::<&str, u64>::new(), Duration::ZERO);
    while now() < end {
        let victim = rng.random_range(0..NODES);
        let lasts = rng.random_range(100..2500);
        let what = match rng.random_range(0..100) {
            0..30 => {
                cluster.kill(victim);
                pause(lasts);
                cluster.start(victim);
                "kills"
            }
            30..55 => {
                cluster.wipe(victim);
                pause(lasts);
                cluster.start(victim);
                "lost disks"
            }
            55..75 => {
                set_disk(cluster, victim, true);
                pause(lasts);
                // A restart also clears the injected full-disk fault.
                if rng.random_bool(0.2) {
                    cluster.kill(victim);
                    cluster.start(victim);
                } else {
                    set_disk(cluster, victim, false);
                }
                "full disks"
            }
            _ => {
                isolate(cluster, victim + 1);
                pause(lasts);
                isolate(cluster, 0);
                "partitions"
            }
        };
        *done.entry(what).or_default() += 1;
        // Losing a second disk before the first node has recovered would lose the majority.
        let begin = now();
        for i in 0..NODES {
            wait_until(&format!("node {} is a member in full after {what}", i + 1), || {
                is_whole(cluster, i)
            });
        }
        longest = longest.max(begin.elapsed());
        // Restart all three nodes at once, keeping their disks.
        if rng.random_bool(0.05) {
            (0..NODES).for_each(|i| cluster.kill(i));
            (0..NODES).for_each(|i| cluster.start(i));
            *done.entry("deaths of all").or_default() += 1;
        }
        pause(rng.random_range(0..500));
    }
    cluster.wait_ready();
    let engine = cluster.configs[0].engine;
    println!("{engine}, {} s: {done:?}; whole again after {longest:?} at the latest", seconds());
    for i in 0..NODES {
        assert!(!cluster.log(i).contains("panicked"), "node {}: {}", i + 1, cluster.log(i));
    }
}

/// Lets the accounts form a family and part again, until `stop` is set. Returns the number of recorded choices.
fn change_families(nodes: Vec<SocketAddr>, (stop, pause_ms): (Arc<AtomicBool>, u64)) -> u64 {
    let turns = nodes.iter().cycle().zip(["ADD", "ADD", "FORBID", "FORBID"].iter().cycle());
    let turns = turns.take_while(|_| !stop.load(std::sync::atomic::Ordering::SeqCst));
    let is_recorded = |(node, choice): &(&SocketAddr, &&str)| {
        pause(pause_ms);
        let mut command = redis::cmd("SHARDS");
        command.arg(&["FAMILY", choice, "account:*"]);
        connect(**node).is_ok_and(|mut connection| command.exec(&mut connection).is_ok())
    };
    turns.filter(is_recorded).count() as u64
}

/// Clients move money between groups, while shards move too: by hand, or for a family.
fn everything_befalls_transfers(engine: Engine, has_families: bool) {
    let seed = quorate_sim::seeds(1)[0];
    let mut cluster = Cluster::of(engine, NODES as u32).sharded(groups::GROUPS, groups::SHARDS);
    cluster.configs.iter_mut().for_each(|config| config.log_bytes_max = 1 << 20);
    cluster.start_all();
    if has_families {
        (0..NODES).for_each(|node| await_level(cluster.debug(node)));
        for words in
            [&["shards", "divide"][..], &["shards", "set", "groups", "3"], &["shards", "resume"]]
        {
            operate(cluster.resp(0), words);
        }
        assert_eq!(settled(cluster.resp(0), NODES).groups.len(), 3);
    }
    let (tellers, threads) = Tellers::start(TELLERS, &cluster, seed);
    let (nodes, stop) =
        ((0..NODES).map(|node| cluster.resp(node)).collect(), Arc::<AtomicBool>::default());
    let pace = (stop.clone(), 2000);
    let changes = thread::spawn(move || match has_families {
        true => change_families(nodes, pace),
        false => groups::change(nodes, pace, seed),
    });
    // Transfers on a few accounts are serialized, so a busy machine needs more time for them.
    let mut rng = StdRng::seed_from_u64(seed);
    let is_served = (0..sized(8, 4)).any(|_| {
        strike(&mut cluster, &mut rng);
        tellers.done() > 200
    });
    stop.store(true, std::sync::atomic::Ordering::SeqCst);
    println!("{} changes of shards", changes.join().expect("it ends"));
    tellers.judge(threads, &cluster);
    assert!(is_served, "clients were served during the faults");
}

fn everything_befalls(engine: Engine) {
    let seed = quorate_sim::seeds(1)[0];
    let mut rng = StdRng::seed_from_u64(seed);
    let mut cluster = Cluster::of(engine, NODES as u32);
    cluster.configs.iter_mut().for_each(|config| config.log_bytes_max = 1 << 20);
    cluster.start_all();
    let load = Load::new();
    if seconds() > 10 * SECONDS {
        // Slow down, because the whole history is kept in memory and checked.
        load.pace_ms.store(4, std::sync::atomic::Ordering::SeqCst);
    }
    // Leave room for appends to the longest value.
    let value_bytes = setting("QUORATE_NEMESIS_VALUE_BYTES", VALUE_BYTES)
        .min(quorate_kvserver::VALUE_BYTES_MAX as u64 - 64 * 1024);
    load.value_bytes_max.store(value_bytes, std::sync::atomic::Ordering::SeqCst);
    // All nodes and clients share the memory of this machine.
    let keys = if value_bytes > VALUE_BYTES { 20 } else { 100 };
    let nodes: Vec<_> = (0..NODES).map(|node| cluster.resp(node)).collect();
    let threads = clients(&load, CLIENTS, &nodes, seed, keys);
    strike(&mut cluster, &mut rng);
    load.stop.store(true, std::sync::atomic::Ordering::SeqCst);
    threads.into_iter().for_each(|thread| thread.join().expect("a client ends"));
    let (refused, unknown) =
        (load.refused.lock().unwrap().clone(), load.unknown.lock().unwrap().clone());
    println!("errors that a client retries: {refused:?}; outcomes unknown: {unknown:?}");
    assert!(load.ops.lock().unwrap().len() > 500, "clients were served");
    assert!(!refused.contains_key("ERR"), "{refused:?}");
    judge(&load);
}

/// With one full disk, the other nodes commit the writes. With a full majority, every node refuses
/// writes at once with a specific error, and reads continue. Writes resume when there is space.
#[test]
fn full_disks_refuse_writes_with_a_specific_error_while_reads_continue() {
    for engine in Engine::ALL {
        let cluster = Cluster::of(engine, 3).fixed("one group's disks").ready();
        let set = |i: usize, value: u32| {
            redis::cmd("SET").arg("k").arg(value).query::<()>(&mut cluster.connect(i))
        };
        let get = |i: usize| {
            redis::cmd("GET").arg("k").query::<u32>(&mut cluster.connect(i)).expect("reads go on")
        };
        set(0, 1).expect("there is room");
        set_disk(&cluster, 0, true);
        let mut value = 1;
        // The node first uses up the space that it has already allocated.
        wait_until("the node finds none for more", || {
            for _ in 0..100 {
                value += 1;
                set(0, value).expect("others have room");
                assert_eq!(get(value as usize % 3), value);
            }
            cluster.log(0).contains("no room").then_some(())
        });
        set_disk(&cluster, 1, true);
        let refused = |i: usize| match set(i, 0) {
            Err(error) if error.code() == Some("MISCONF") => Some(()),
            // A write accepted before the full disks were detected has an unknown outcome.
            Ok(()) | Err(_) => None,
        };
        for i in [0, 1, 2] {
            wait_until("full disks are found out", || refused(i));
        }
        let before = get(0);
        for i in [0, 1, 2] {
            refused(i).expect("it is refused for as long as there is no room");
            assert_eq!(get(i), before);
        }
        let status = fetch(cluster.debug(2), "/debug/status");
        assert!(status.contains(r#""full":true"#), "{status}");
        [0, 1].iter().for_each(|i| set_disk(&cluster, *i, false));
        for i in [0, 1, 2] {
            wait_until("there is room again", || set(i, 9).ok());
        }
        let info: String = redis::cmd("INFO").query(&mut cluster.connect(0)).unwrap();
        assert!(info.contains("errorstat_MISCONF:count="), "{info}");
        (0..3).for_each(|i| assert!(!cluster.log(i).contains("panicked"), "{}", cluster.log(i)));
    }
}

#[test]
fn three_nodes_stay_linearizable_under_random_faults_on_paxos() {
    everything_befalls(Engine::Paxos);
}

#[test]
fn three_nodes_stay_linearizable_under_random_faults_on_raft() {
    everything_befalls(Engine::Raft);
}

#[test]
fn transfers_stay_atomic_under_random_faults_on_paxos() {
    everything_befalls_transfers(Engine::Paxos, false);
}

#[test]
#[ignore = "soak: it repeats a test of the other engine"]
fn transfers_stay_atomic_under_random_faults_on_raft() {
    everything_befalls_transfers(Engine::Raft, false);
}

#[test]
#[ignore = "soak: it repeats a test of the other engine"]
fn transfers_stay_atomic_while_families_change_under_random_faults_on_paxos() {
    everything_befalls_transfers(Engine::Paxos, true);
}

#[test]
fn transfers_stay_atomic_while_families_change_under_random_faults_on_raft() {
    everything_befalls_transfers(Engine::Raft, true);
}
