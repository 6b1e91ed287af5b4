//! A store grows from three nodes to six and back, under load, as described in
//! docs/operate/growing.md.
//!
//! The nodes use the default deadline, and no client may get an error. A node that is starved of
//! CPU cannot meet that deadline, so these tests run alone.
//!
//! `QUORATE_GROWTH_KEYS=1000000` runs the scenario at full size. `--nocapture` shows its figures.

use std::{collections::BTreeMap, env, net::SocketAddr, sync::atomic::Ordering::SeqCst, thread};

use quorate_history::Outcome;
use quorate_node::config::Engine;
use quorate_placement::Progress;
use quorate_test_support::size::sized;

use crate::{
    common::{
        Cluster, connect,
        joiner::{Joiner, REMOVED, status},
        load::{Load, clients, judge},
        now, quorate,
        released::copy_of,
        wait_until,
    },
    growth::{
        await_level, check_stock, fill, join, operate, saved_keys, settled, with_default_deadline,
    },
};

const CLIENTS: u64 = 32;
/// The keys that the clients use. They fall into most shards.
const BUSY_KEYS: u64 = 256;

/// Checks that a subscriber gets each event from every group exactly once, although its node hosts
/// only some groups.
fn check_events(subscriber: SocketAddr, writer: SocketAddr) {
    let (mut listening, mut writing) = (connect(subscriber).unwrap(), connect(writer).unwrap());
    let mut events = listening.as_pubsub();
    events.psubscribe("__keyspace@0__:event:*").unwrap();
    for key in (0..100).map(|number| format!("event:{number}")) {
        redis::cmd("SET").arg(&key).arg(1).exec(&mut writing).unwrap();
        let event = events.get_message().unwrap_or_else(|error| panic!("{key}: {error}"));
        assert_eq!(event.get_channel_name(), format!("__keyspace@0__:{key}"));
    }
}

/// The longest time in milliseconds that an operation took, among those that ended after `since`.
fn longest_ms(load: &Load, since: u64) -> u64 {
    let ops = load.ops.lock().unwrap();
    let times = ops.iter().filter_map(|op| match op.outcome {
        Outcome::Returned { at, .. } if at >= since => Some(at - op.invoked),
        _ => None,
    });
    times.max().expect("clients were served") / 1000
}

/// Checks that each key has three replicas on evenly loaded nodes, and that each group's first node leads it.
fn check_even(now: &Progress) {
    assert!(now.groups.iter().all(|group| group.nodes.len() == 3), "{now:#?}");
    assert!(
        now.groups.iter().all(|group| group.leader == group.nodes.first().copied()),
        "{now:#?}"
    );
    let bytes = now.nodes.iter().map(|node| node.bytes);
    assert!(bytes.clone().max().unwrap() * 2 <= bytes.min().unwrap() * 3, "{now:#?}");
    assert!(now.nodes.iter().all(|node| node.leads <= 1), "{now:#?}");
}

fn story(cluster: Cluster, name: &str) {
    let mut cluster = with_default_deadline(cluster);
    let keys =
        env::var("QUORATE_GROWTH_KEYS").map_or(sized(8000, 20_000), |keys| keys.parse().unwrap());
    let home = cluster.resp(2);
    await_level(cluster.debug(2));
    fill(home, keys);
    let load = Load::new();
    load.pace_ms.store(if keys < 100_000 { 50 } else { 10 }, SeqCst);
    // A connection to a leaving node would break, so the clients use the node that stays.
    let clients = clients(&load, CLIENTS, &[home], 45, BUSY_KEYS);
    wait_until("the clients write", || (load.acknowledged.load(SeqCst) > 200).then_some(()));
    let bytes =
        wait_until("the status", || status(cluster.debug(2)))["groups"][0]["size"][1].clone();
    println!(
        "{name}: three nodes of {bytes} bytes; the longest operation took {} ms",
        longest_ms(&load, 0)
    );
    let stage = |what: &str, nodes: usize, change: &mut dyn FnMut()| {
        let (since, begun) = (load.micros(), now());
        change();
        let now = settled(home, nodes);
        let carried: BTreeMap<u32, (u64, u64)> =
            now.nodes.iter().map(|node| (node.node, (node.bytes, node.requests_per_s))).collect();
        println!(
            "{name}: {what} in {:.1?}; the longest operation took {} ms; {} groups; (bytes, requests/s) by node: {carried:?}",
            begun.elapsed(),
            longest_ms(&load, since),
            now.groups.len(),
        );
        check_even(&now);
        assert_eq!(now.groups.len(), if nodes > 3 { nodes } else { 1 });
    };
    let mut joiners = vec![];
    stage("three join", 6, &mut || joiners = join(&cluster, home, &["four", "five", "six"]));
    check_stock(joiners[0].resp, keys);
    check_events(joiners[1].resp, home);
    let urls =
        (0..3).map(|node| cluster.debug(node)).chain(joiners.iter().map(|joiner| joiner.debug));
    let urls: Vec<String> = urls.map(|debug| format!("http://{debug}")).collect();
    let file = cluster.dir.path().join("backup");
    assert!(saved_keys(quorate().args(["backup", "--debug", &urls.join(",")]), &file) >= keys);
    stage("two are removed", 4, &mut || {
        // One of the nodes receives the request for its own removal.
        thread::scope(|scope| {
            scope.spawn(|| operate(cluster.resp(0), &["members", "remove", "1"]));
            operate(home, &["members", "remove", "2"]);
        });
    });
    for node in 0..2 {
        assert_eq!(
            cluster.running[node].take().unwrap().wait(),
            Some(REMOVED),
            "{}",
            cluster.log(node)
        );
    }
    operate(home, &["shards", "set", "lost-after", "5"]);
    stage("one is killed for good", 3, &mut || joiners[0].kill());
    load.stop.store(true, SeqCst);
    clients.into_iter().for_each(|client| client.join().unwrap());
    let errors = (load.refused.lock().unwrap().clone(), load.unknown.lock().unwrap().clone());
    assert!(errors.0.is_empty() && errors.1.is_empty(), "{name}: clients got errors: {errors:?}");
    judge(&load);
    // All keys are now in a group that no `node.toml` names.
    cluster.kill(2);
    joiners.iter_mut().for_each(Joiner::kill);
    cluster.start(2);
    joiners[1..].iter_mut().for_each(|joiner| joiner.start(home));
    settled(home, 3);
    check_stock(joiners[2].resp, keys);
}

#[test]
#[ignore = "soak: it repeats a test of the other engine"]
fn a_store_grows_from_three_nodes_to_six_and_back_on_paxos() {
    story(Cluster::of(Engine::Paxos, 3).fixed("growth"), "paxos");
}

#[test]
fn upgraded_store_grows_from_three_nodes_to_six_and_back_on_raft() {
    story(copy_of("008dd5c", "raft"), "raft, from 008dd5c");
}
