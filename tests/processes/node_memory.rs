//! `maxmemory` limits a node, and its groups share it by need. So adding a node never lowers the
//! capacity.

use std::net::SocketAddr;

use quorate_node::config::Engine;
use quorate_test_support::size::sized;

use crate::{
    common::{Cluster, ask, connect, metric, quorate, run, scrape, wait_until},
    growth::{await_level, check_stock, fill, join, operate, progress, settled},
};

const LIMIT: u64 = 2_000_000;
/// These keys fill 80% of the limit.
const KEYS: u64 = 9_400;

fn limited(engine: Engine, policy: &str) -> Cluster {
    let cluster = Cluster::of(engine, 3).fixed("growth").ready();
    await_level(cluster.debug(2));
    let limit = LIMIT.to_string();
    ask::<()>(&cluster, 2, &["CONFIG", "SET", "maxmemory", &limit, "maxmemory-policy", policy]);
    cluster
}

/// The bytes that count towards the limit on a node.
fn used(debug: SocketAddr) -> u64 {
    metric(&scrape(debug), "quorate_store_memory_bytes", "") as u64
}

/// Sends the commands for 0, 1, ... until one gets `OOM`, and returns how many succeeded.
fn until_full(via: SocketAddr, command: impl Fn(u64) -> redis::Cmd) -> u64 {
    let mut connection = connect(via).unwrap();
    let is_refused = |number: &u64| match command(*number).exec(&mut connection) {
        Err(error) if error.code() == Some("OOM") => true,
        other => other.map(|()| false).unwrap(),
    };
    (0..10 * LIMIT / 10_000).find(is_refused).expect("the limit holds")
}

#[test]
fn a_cache_keeps_all_keys_while_it_grows_and_shrinks() {
    let cluster = limited(Engine::Raft, "allkeys-lru");
    let home = cluster.resp(2);
    fill(home, KEYS);
    let _four = join(&cluster, home, &["four"]);
    settled(home, 4);
    check_stock(home, KEYS);
    operate(home, &["members", "remove", "1"]);
    settled(home, 3);
    check_stock(home, KEYS);
}

#[test]
fn a_grown_cache_evicts_down_to_the_limit_of_each_node() {
    let cluster = limited(Engine::Paxos, "allkeys-lru");
    let home = cluster.resp(2);
    let _four = join(&cluster, home, &["four"]);
    settled(home, 4);
    fill(home, sized(2, 3) * KEYS);
    wait_until("each node is within its limit", || {
        (0..3).all(|node| used(cluster.debug(node)) <= LIMIT).then_some(())
    });
    let kept: u64 = ask(&cluster, 2, &["DBSIZE"]);
    assert!(kept > KEYS * 5 / 4, "four nodes keep {kept} keys, no more than three");
}

#[test]
fn memory_limit_allows_one_huge_key_and_blocks_a_removal_that_would_exceed_it() {
    let cluster = limited(Engine::Paxos, "noeviction");
    let (home, value) = (cluster.resp(2), "x".repeat(10_000));
    let _four = join(&cluster, home, &["four"]);
    settled(home, 4);
    let pushed = until_full(home, |_| redis::cmd("RPUSH").arg("list").arg(&value).clone());
    assert!((190..=201).contains(&pushed), "the list took {pushed} values of 10 kB");
    ask::<()>(&cluster, 2, &["DEL", "list"]);
    let set = |number| redis::cmd("SET").arg(format!("key:{number}")).arg(&value).clone();
    wait_until("the other groups get the room back", || {
        let mut connection = connect(home).unwrap();
        (0..32).try_for_each(|number| set(number).exec(&mut connection)).ok()
    });
    // Four nodes hold 4/3 of the limit. Writes in flight when a node fills up may exceed it.
    let stored = until_full(home, set);
    assert!((220..500).contains(&stored), "four nodes took {stored} values of 10 kB");
    wait_until("the placement knows that the nodes are full", || {
        progress(home)
            .filter(|now| now.memory_bytes > LIMIT && now.nodes.iter().all(|one| one.live))
    });
    let remove = ["members", "remove", "1", "--node", &home.to_string()];
    let (code, _, said) = run(quorate().args(remove));
    assert!(code == Some(1) && said.contains("maxmemory is 2000000"), "{said}");
    assert_eq!(ask::<u64>(&cluster, 2, &["DBSIZE"]), stored);
}
