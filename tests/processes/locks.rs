//! The locks of two libraries never have two holders, despite crashes, freezes, disk loss and clock
//! skew.

use std::{
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
};

use quorate_node::config::Engine;
use quorate_test_support::size::sample;

use crate::common::{
    Cluster,
    clients::{faketime, node_js, python},
    pause,
};
use crate::groups;

/// Short enough for CI. `QUORATE_LOCK_SECONDS` overrides it.
const SECONDS: u64 = 20;

/// The interval in which a client held the lock, in microseconds.
type Lease = (u64, u64);

/// Runs a program without a timeout and returns its output.
fn printed(command: &mut Command) -> String {
    let output = command.output().expect("it begins");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

fn leases(printed: &str) -> impl Iterator<Item = Lease> {
    printed.lines().map(|line| {
        let (known, until) = line.split_once(' ').expect("two numbers");
        (known.parse().expect("a number"), until.parse().expect("a number"))
    })
}

/// Injects faults into one node at a time for `seconds`.
fn harm(cluster: &mut Cluster, seconds: u64, clock: &std::path::Path) {
    let begun = crate::common::now();
    for step in 0.. {
        if begun.elapsed().as_secs() + 6 > seconds {
            break;
        }
        let (i, days) = (step % 3, [-400, 3, 0, 9000][step % 4]);
        match step % 4 {
            0 | 2 => {
                cluster.kill(i);
                pause(300);
                cluster.start_with_clock(i, clock, days);
            }
            1 => {
                // Freeze the node for longer than a lease, and longer than an isolated leader keeps
                // its role.
                cluster.freeze(i, true);
                pause(3000);
                cluster.freeze(i, false);
            }
            _ => {
                cluster.wipe(i);
                cluster.start_with_clock(i, clock, days);
            }
        }
        cluster.wait_ready();
        pause(500);
    }
}

#[test]
#[ignore = "soak: it repeats the next test on one group"]
fn lock_has_one_holder_despite_node_faults() {
    has_one_holder(false);
}

#[test]
fn a_lock_has_one_holder_while_its_shard_moves() {
    has_one_holder(true);
}

fn has_one_holder(is_sharded: bool) {
    let (Some(python), Some(modules), Some(clock)) = (python(), node_js(), faketime()) else {
        return;
    };
    let seconds = std::env::var("QUORATE_LOCK_SECONDS").ok().and_then(|text| text.parse().ok());
    let seconds: u64 = seconds.unwrap_or(SECONDS);
    for &engine in sample(&Engine::ALL) {
        let mut cluster = Cluster::of(engine, 3).fixed("three nodes with wrong clocks");
        if is_sharded {
            cluster = cluster.sharded(3, groups::SHARDS);
        }
        for (i, days) in [-30, 0, 5000].into_iter().enumerate() {
            cluster.configs[i].request_deadline_ms = 1800;
            cluster.start_with_clock(i, &clock, days);
        }
        cluster.wait_ready();
        let nodes: Vec<String> = (0..3).map(|i| cluster.resp(i).to_string()).collect();
        let scripts = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/libraries/locks");
        let of_python = || {
            let mut command = Command::new(&python);
            command.arg(format!("{scripts}.py")).args(["32", &seconds.to_string()]);
            printed(command.args(&nodes))
        };
        let of_node_js = || {
            let mut command = Command::new("node");
            command.arg(format!("{scripts}.mjs")).arg(&modules).args(["32", &seconds.to_string()]);
            printed(command.args(&nodes))
        };
        let (addresses, stop) =
            ((0..3).map(|i| cluster.resp(i)).collect(), Arc::<AtomicBool>::default());
        let (pace, seed) = ((stop.clone(), 1000), quorate_sim::seeds(1)[0]);
        let changes =
            is_sharded.then(|| thread::spawn(move || groups::change(addresses, pace, seed)));
        let (one, other) = thread::scope(|scope| {
            let (one, other) = (scope.spawn(of_python), scope.spawn(of_node_js));
            harm(&mut cluster, seconds, &clock);
            (one.join().expect("it ends"), other.join().expect("it ends"))
        });
        stop.store(true, SeqCst);
        assert_ne!(
            changes.map(|changes| changes.join().expect("it ends")),
            Some(0),
            "no shard has moved"
        );
        let count = [&one, &other].map(|printed| leases(printed).count() as u64);
        assert!(count.iter().all(|count| *count > seconds), "{engine}: {count:?} leases");
        let mut all: Vec<Lease> = leases(&one).chain(leases(&other)).collect();
        all.sort_unstable();
        for pair in all.windows(2) {
            assert!(pair[0].1 <= pair[1].0, "{engine}: two holders: {pair:?}");
        }
        eprintln!("{engine}: {count:?} leases, one at a time, in {seconds} s");
    }
}
