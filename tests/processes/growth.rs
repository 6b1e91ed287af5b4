//! A store grows from three nodes to six and back, under load, as docs/growing.md tells it.
//!
//! `QUORATE_GROWTH_KEYS=1000000` runs the story at full size. `--nocapture` shows its figures.

use std::{
    collections::BTreeMap, env, net::SocketAddr, path::Path, process::Command,
    sync::atomic::Ordering::SeqCst, thread, time::Duration,
};

use quorate_history::Outcome;
use quorate_node::config::Engine;
use quorate_placement::Progress;
use quorate_protocol::FeatureLevel;

use crate::{
    common::{
        Cluster, connect, http_get, http_post,
        joiner::{Joiner, REMOVED, status},
        load::{Load, clients, judge},
        now, on_each_engine, pause, quorate, run, run_within, wait_until,
    },
    released,
};

/// The time for one change of the nodes. A million keys move within it.
const CHANGE: Duration = Duration::from_secs(600);
const CLIENTS: u64 = 32;
/// The keys that the clients use. They fall into most shards.
const BUSY_KEYS: u64 = 256;

pub(crate) fn progress(via: SocketAddr) -> Option<Progress> {
    let json: String = redis::cmd("SHARDS").arg("STATUS").query(&mut connect(via).ok()?).ok()?;
    serde_json::from_str(&json).ok()
}

/// Waits until nothing moves among this many nodes.
pub(crate) fn settled(via: SocketAddr, nodes: usize) -> Progress {
    let begun = now();
    loop {
        let seen = progress(via);
        match seen {
            Some(now)
                if now.settled
                    && now.nodes.len() == nodes
                    && now.nodes.iter().all(|node| node.live) =>
            {
                return now;
            }
            seen => assert!(begun.elapsed() < CHANGE, "{nodes} nodes do not settle: {seen:#?}"),
        }
        pause(50);
    }
}

/// Runs a command of the binary, which must succeed. Returns its output.
pub(crate) fn operate(via: SocketAddr, words: &[&str]) -> String {
    let (code, out, err) =
        run_within(CHANGE, quorate().args(words).args(["--node", &via.to_string()]));
    assert_eq!(code, Some(0), "{words:?}: {out}{err}");
    out
}

/// Waits until every group of a node may be divided.
pub(crate) fn await_level(debug: SocketAddr) {
    wait_until("the feature level rises", || {
        let has_level =
            |group: &serde_json::Value| group["feature_level"] == FeatureLevel::NEWEST.0;
        status(debug)?["groups"].as_array()?.iter().all(has_level).then_some(())
    });
}

/// Starts nodes that join through `via`.
pub(crate) fn join(cluster: &Cluster, via: SocketAddr, names: &[&str]) -> Vec<Joiner> {
    let start = |name: &&str| {
        let mut joiner = Joiner::new(cluster, name);
        joiner.start(via);
        joiner
    };
    names.iter().map(start).collect()
}

fn value(key: u64) -> String {
    format!("{key:0>100}")
}

/// Calls `each` with every range of a thousand keys.
fn in_batches(keys: u64, each: impl FnMut(std::ops::Range<u64>)) {
    (0..keys).step_by(1000).map(|first| first..keys.min(first + 1000)).for_each(each);
}

pub(crate) fn fill(via: SocketAddr, keys: u64) {
    let mut connection = connect(via).unwrap();
    in_batches(keys, |range| {
        let pairs: Vec<(String, String)> =
            range.map(|key| (format!("stock:{key}"), value(key))).collect();
        redis::cmd("MSET").arg(pairs).exec(&mut connection).unwrap();
    });
}

pub(crate) fn check_stock(via: SocketAddr, keys: u64) {
    let mut connection = connect(via).unwrap();
    in_batches(keys, |range| {
        let names: Vec<String> = range.clone().map(|key| format!("stock:{key}")).collect();
        let found: Vec<Option<String>> =
            redis::cmd("MGET").arg(names).query(&mut connection).unwrap();
        assert!(
            found.into_iter().eq(range.clone().map(|key| Some(value(key)))),
            "keys {range:?} differ"
        );
    });
}

/// Checks that a subscriber hears of keys in all groups once, although its node has only some of them.
fn check_events(subscriber: SocketAddr, writer: SocketAddr) {
    let (mut listening, mut writing) = (connect(subscriber).unwrap(), connect(writer).unwrap());
    let mut events = listening.as_pubsub();
    events.psubscribe("__keyspace@0__:event:*").unwrap();
    // The request to relay has gone to each other node, and this read follows it on the links.
    redis::cmd("DBSIZE").exec(&mut connect(subscriber).unwrap()).unwrap();
    for key in (0..100).map(|number| format!("event:{number}")) {
        redis::cmd("SET").arg(&key).arg(1).exec(&mut writing).unwrap();
        assert_eq!(
            events.get_message().unwrap().get_channel_name(),
            format!("__keyspace@0__:{key}")
        );
    }
}

/// Runs a command that writes a backup, and returns the number of its keys.
fn saved_keys(command: &mut Command, file: &Path) -> u64 {
    let (code, out, err) = run_within(CHANGE, command.args(["--json", "--out"]).arg(file));
    assert_eq!(code, Some(0), "{out}{err}");
    serde_json::from_str::<serde_json::Value>(&out).unwrap()["keys"].as_u64().unwrap()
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

fn story(mut cluster: Cluster, name: &str) {
    let keys = env::var("QUORATE_GROWTH_KEYS").map_or(20_000, |keys| keys.parse().unwrap());
    let home = cluster.resp(2);
    cluster.wait_ready();
    await_level(cluster.debug(2));
    fill(home, keys);
    let load = Load::new();
    load.pace_ms.store(if keys < 100_000 { 50 } else { 10 }, SeqCst);
    // A connection to a node that goes would break, so the clients use the one that stays.
    let clients = clients(&load, CLIENTS, &[home], 45, BUSY_KEYS);
    wait_until("the clients write", || (load.acknowledged.load(SeqCst) > 200).then_some(()));
    let bytes = status(cluster.debug(2)).unwrap()["groups"][0]["size"][1].clone();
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
        // One is asked itself.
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
    // No `node.toml` names the group that has all keys now.
    cluster.kill(2);
    joiners.iter_mut().for_each(Joiner::kill);
    cluster.start(2);
    joiners[1..].iter_mut().for_each(|joiner| joiner.start(home));
    settled(home, 3);
    check_stock(joiners[2].resp, keys);
}

#[test]
fn a_store_grows_from_three_nodes_to_six_and_back_on_paxos() {
    story(Cluster::of(Engine::Paxos, 3).fixed("growth").ready(), "paxos");
}

#[test]
fn a_store_of_a_release_grows_from_three_nodes_to_six_and_back_on_raft() {
    story(released::store_of("008dd5c", "raft"), "raft, from 008dd5c");
}

/// A store whose `node.toml` names its groups takes a node too, and keeps its shards where they are.
#[test]
fn a_sharded_store_of_a_release_takes_a_node_and_loses_one() {
    let mut cluster = released::store_of("008dd5c", "divided");
    let home = cluster.resp(0);
    cluster.wait_ready();
    await_level(cluster.debug(0));
    let count = || redis::cmd("DBSIZE").query::<u64>(&mut connect(home).unwrap()).unwrap();
    let (keys, owners) = (count(), || {
        operate(home, &["shards", "query", "--json"])
            .split_once("\"owners\"")
            .unwrap()
            .1
            .to_string()
    });
    let before = owners();
    let _four = join(&cluster, home, &["four"]);
    assert!(settled(home, 4).manual);
    operate(home, &["members", "remove", "3"]);
    assert_eq!(cluster.running[2].take().unwrap().wait(), Some(REMOVED));
    let now = settled(home, 3);
    assert!(now.groups.iter().all(|group| group.nodes.contains(&4)), "{now:#?}");
    assert_eq!((count(), owners()), (keys, before));
    assert!(operate(home, &["shards", "resume"]).contains("nothing moves"));
    assert_eq!((settled(home, 3).groups.len(), count()), (1, keys));
}

/// An operator divides a store, pauses it, and changes its settings. A node loses its disk meanwhile.
#[test]
fn an_operator_steers_the_placement() {
    on_each_engine(|engine| {
        let mut cluster = Cluster::of(engine, 3).fixed("growth").ready();
        let (home, debug) = (cluster.resp(0), cluster.debug(0));
        await_level(debug);
        fill(home, 2000);
        assert!(operate(home, &["shards"]).contains("quorate shards divide"));
        assert_eq!(http_get(debug, "/debug/placement").as_deref().map(str::trim), Some("null"));
        assert!(operate(home, &["shards", "divide"]).contains("64 shards, 3 replicas"));
        http_post(debug, "/debug/placement?paused=true").unwrap();
        let paused = operate(home, &["shards", "set", "groups", "9"]);
        assert!(paused.contains("paused") && !paused.contains("g2"), "{paused}");
        let (code, _, said) =
            run(quorate().args(["shards", "set", "replicas", "10", "--node", &home.to_string()]));
        assert!(code == Some(1) && said.contains("1 to 9 replicas"), "{said}");
        operate(home, &["shards", "resume"]);
        let now = settled(home, 3);
        assert_eq!((now.groups.len(), now.shards), (9, 128), "nine groups need more shards");
        assert!(now.nodes.iter().all(|node| node.leads == 3), "{now:#?}");
        cluster.kill(1);
        cluster.wipe(1);
        cluster.start(1);
        wait_until("the node has all replicas again", || {
            let groups = status(cluster.debug(1))?["groups"].as_array()?.clone();
            (groups.len() == 10 && groups.iter().all(|group| group["members"]["voter"] == true))
                .then_some(())
        });
        cluster.kill(2);
        check_stock(cluster.resp(1), 2000);
        // The first group's log has the keys from before the division.
        cluster.kill(0);
        let mut recover = quorate();
        recover.args(["recover", "--force-new-group", "--from"]).arg(&cluster.configs[0].dir);
        assert_eq!(saved_keys(&mut recover, &cluster.dir.path().join("recovered")), 2000);
    });
}
