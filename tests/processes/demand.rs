//! A store stays in one group when nodes join, and spreads by itself when it needs to.

use std::{
    net::SocketAddr,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    thread,
};

use quorate_node::config::Engine;
use quorate_placement::Progress;

use crate::{
    common::{Cluster, ask, connect, joiner::Joiner, wait_until},
    growth::{at_rest, await_level, check_stock, fill, only_join, operate, progress},
};

const KEYS: u64 = 5000;

fn six_nodes(engine: Engine) -> (Cluster, Vec<Joiner>) {
    let cluster = Cluster::of(engine, 3).fixed("growth").ready();
    await_level(cluster.debug(0));
    fill(cluster.resp(0), KEYS);
    let joiners = only_join(&cluster, cluster.resp(0), &["four", "five", "six"]);
    let now = at_rest(cluster.resp(0), 6);
    assert_eq!((now.shards, now.groups.len()), (1, 1));
    (cluster, joiners)
}

fn spread(via: SocketAddr) -> Progress {
    wait_until("the store spreads", || progress(via).filter(|now| now.shards > 1));
    at_rest(via, 6)
}

/// Sends pipelines that read their own writes, while `work` runs.
fn beside_pipelines<T>(nodes: [SocketAddr; 2], work: impl FnOnce() -> T) -> T {
    struct End<'a>(&'a AtomicBool);
    impl Drop for End<'_> {
        fn drop(&mut self) {
            self.0.store(true, SeqCst);
        }
    }
    let ends = &AtomicBool::new(false);
    thread::scope(|scope| {
        for node in nodes {
            scope.spawn(move || {
                let (mut store, mut pipeline) = (connect(node).unwrap(), redis::pipe());
                for key in (0..8).map(|number| format!("{node}:{number}")) {
                    pipeline.incr(&key, 1).get(&key);
                }
                for turn in (1..).take_while(|_| !ends.load(SeqCst)) {
                    assert_eq!(pipeline.query::<Vec<u64>>(&mut store).unwrap(), [turn; 16]);
                }
            });
        }
        let _end = End(ends);
        work()
    })
}

#[test]
fn small_store_stays_in_one_group_until_it_takes_much_of_the_memory() {
    let (cluster, joiners) = six_nodes(Engine::Paxos);
    let (home, standby) = (cluster.resp(0), joiners[2].resp);
    let said = operate(standby, &["shards"]);
    assert!(said.contains("One group carries") && said.contains("shards set groups 2"), "{said}");
    check_stock(standby, KEYS);
    let now = beside_pipelines([home, standby], || {
        ask::<()>(&cluster, 0, &["CONFIG", "SET", "maxmemory", "8000000"]);
        fill(standby, 3 * KEYS);
        spread(home)
    });
    assert!(now.groups.len() == 2 && now.nodes.iter().all(|it| it.groups.len() == 1), "{now:#?}");
    assert!(!operate(home, &["shards"]).contains("One group carries"));
    check_stock(home, 3 * KEYS);
}

#[test]
fn node_that_stands_by_replaces_a_lost_one_and_the_advice_spreads_the_store() {
    let (mut cluster, joiners) = six_nodes(Engine::Raft);
    let home = cluster.resp(0);
    operate(home, &["shards", "set", "lost-after", "3"]);
    cluster.kill(2);
    let now = at_rest(home, 5);
    assert!(now.shards == 1 && !now.groups[0].nodes.contains(&3) && now.groups[0].nodes.len() == 3);
    assert!(operate(home, &["shards"]).contains("shards set groups 5"));
    beside_pipelines([home, joiners[1].resp], || operate(home, &["shards", "set", "groups", "5"]));
    assert!(at_rest(home, 5).groups.iter().all(|group| group.shards > 0));
    check_stock(joiners[0].resp, KEYS);
}

#[test]
fn lasting_load_on_single_keys_spreads_the_store() {
    let (cluster, _joiners) = six_nodes(Engine::Raft);
    let (home, mut store) = (cluster.resp(0), cluster.connect(0));
    // Each replica spends nearly all its time on these, however fast the machine is.
    let script = "for i = 1, 300000 do end return redis.call('incr', KEYS[1])";
    let begun = crate::common::now();
    let is_whole = || progress(home).is_none_or(|now| now.shards == 1);
    for key in (0..).take_while(|key| key % 16 != 0 || is_whole()) {
        redis::cmd("EVAL").arg(script).arg(1).arg(key).exec(&mut store).unwrap();
        assert!(begun.elapsed().as_secs() < 600, "the store does not spread");
    }
    assert!(begun.elapsed().as_secs() > 20, "a burst has spread the store");
    assert_eq!(spread(home).groups.len(), 2);
}
