//! Sessions, caches, locks and rate limiters of well-known libraries, with the real clients.

use std::process::Command;

use quorate_node::config::{Engine, Redirect};

use crate::{
    common::{
        Cluster,
        clients::{glide, node_js, output_of, python},
        wait_until,
    },
    growth::await_level,
    redis_cluster,
};

/// Returns an unsharded layout, or a sharded one that redirects clients.
fn layout(kind: &str) -> (Redirect, u32) {
    if kind == "cluster" { (Redirect::Always, 3) } else { (Redirect::Never, 0) }
}

/// Starts a store and waits until it has every feature that the libraries use.
pub(crate) fn started(engine: Engine, kind: (Redirect, u32)) -> Cluster {
    let cluster = redis_cluster::launch(Cluster::of(engine, 3), kind);
    // The libraries need the newest feature level.
    wait_until("keys can expire", || {
        let all = (0..50).map(|number| {
            let mut set = redis::cmd("SET");
            set.arg(format!("begin:{number}")).arg("v").arg("PX").arg(1);
            let answers = (0..3).map(|i| set.exec(&mut cluster.connect(i)));
            answers.into_iter().any(|answer| answer.is_ok())
        });
        all.into_iter().all(|is_done| is_done).then_some(())
    });
    cluster
}

#[test]
fn python_libraries_work_against_the_store() {
    let Some(python) = python() else { return };
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/libraries/libraries.py");
    for (engine, kind, count) in [(Engine::Paxos, "single", 12), (Engine::Raft, "cluster", 2)] {
        let cluster = started(engine, layout(kind));
        let address = cluster.resp(0).to_string();
        let told = output_of(Command::new(&python).args([script, kind, &address]));
        assert_eq!(told.lines().filter(|line| line.starts_with("ok ")).count(), count, "{told}");
    }
}

#[test]
fn node_js_libraries_work_against_the_store() {
    let Some(modules) = node_js() else { return };
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/libraries/libraries.mjs");
    for (engine, kind, count) in [(Engine::Raft, "single", 8), (Engine::Paxos, "cluster", 2)] {
        let cluster = started(engine, layout(kind));
        let address = cluster.resp(0).to_string();
        let told = output_of(Command::new("node").arg(script).arg(&modules).args([kind, &address]));
        assert_eq!(told.lines().filter(|line| line.starts_with("ok ")).count(), count, "{told}");
    }
}

#[test]
fn newest_clients_work_with_their_caches_and_commands() {
    let Some((python, modules)) = python().zip(node_js()) else { return };
    let script =
        |ending| format!("{}/tests/processes/libraries/today.{ending}", env!("CARGO_MANIFEST_DIR"));
    let cluster = Cluster::started_on(Engine::Paxos, 3);
    await_level(cluster.debug(0));
    let (address, glide) = (cluster.resp(0).to_string(), glide(&python));
    let told =
        output_of(Command::new(&python).args([&script("py"), &address]).env("PYTHONPATH", glide))
            + &output_of(Command::new("node").arg(script("mjs")).arg(&modules).arg(&address));
    assert_eq!(told, "ok redis-py\nok valkey-glide\nok ioredis\nok node-redis\n");
}

#[test]
fn socket_io_servers_at_three_nodes_find_each_other() {
    let Some(modules) = node_js() else { return };
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/libraries/rooms.mjs");
    let cluster = Cluster::started_on(Engine::Raft, 3);
    let nodes = [0, 1, 2].map(|node| cluster.resp(node).to_string());
    let told = output_of(
        Command::new("node").arg(script).arg(&modules).arg(cluster.pid(2).to_string()).args(nodes),
    );
    assert_eq!(told, "ok a b c\nok a b\nok a b d\n");
}
