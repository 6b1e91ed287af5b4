//! A grown store finds the keys that a program uses together, and keeps them in one group.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    thread,
};

use quorate_node::config::Engine;
use redis::Commands;

use crate::{
    common::{Cluster, ask, connect, pause, wait_until},
    growth::{await_level, check_stock, fill, join, operate, progress, settled},
};

const STOCK: u64 = 2000;
/// Like the scripts of job queues, it derives a key that it does not name.
const ENQUEUE: &str = "local id = redis.call('incr', KEYS[1])
    redis.call('hset', 'mail:' .. id, 'id', id)
    redis.call('sadd', KEYS[2], id)
    return redis.call('rpush', KEYS[3], id)";

/// Adds jobs until it is stopped. Each must count once, also for commands on all keys.
fn produce(via: SocketAddr, stop: &AtomicBool) -> u64 {
    let (mut connection, mut jobs) = (connect(via).unwrap(), 0);
    let mut pipeline = redis::pipe();
    pipeline.cmd("EVAL").arg(&[ENQUEUE, "3", "mail:id", "mail:all", "mail:wait"]).cmd("DBSIZE");
    while !stop.load(SeqCst) {
        jobs += 1;
        assert_eq!(
            pipeline.query::<(u64, u64)>(&mut connection).unwrap(),
            (jobs, STOCK + 3 + jobs)
        );
        pause(10);
    }
    jobs
}

fn await_family(via: SocketAddr, state: &str) {
    wait_until(&format!("the family is {state}"), || {
        let families = progress(via)?.families;
        matches!(&families[..], [one] if one.patterns == ["mail:*"] && one.state == state)
            .then_some(())
    });
}

fn story(engine: Engine) {
    let mut cluster = Cluster::of(engine, 3).fixed("growth");
    cluster.start_all();
    let (via, stop) = (cluster.resp(0), AtomicBool::new(false));
    await_level(cluster.debug(0));
    fill(via, STOCK);
    operate(via, &["shards", "family", "forbid", "*"]);
    let joiners = join(&cluster, via, &["four"]);
    assert_eq!(settled(via, 4).families[0].state, "forbidden");
    let jobs = thread::scope(|scope| {
        let producer = scope.spawn(|| produce(via, &stop));
        let operator = scope.spawn(|| {
            operate(via, &["shards", "family", "forget", "*"]);
            await_family(via, "together");
            let shown = operate(via, &["shards"]);
            assert!(shown.contains("clients use these keys together"), "{shown}");
            wait_until("the first key is hot", || {
                progress(via)?.hot_keys.pop().filter(|hot| hot.key == "mail:id")
            });
            operate(via, &["shards", "family", "forbid", "mail:*"]);
            await_family(via, "forbidden");
            operate(via, &["shards", "family", "add", "mail:*"]);
            await_family(via, "together");
        });
        let operated = operator.join();
        stop.store(true, SeqCst);
        operated.and(producer.join()).unwrap()
    });
    (0..3).for_each(|node| cluster.kill(node));
    cluster.start_all();
    wait_until("all jobs are at home", || {
        progress(via)?.families.pop().filter(|one| one.keys >= jobs + 3)
    });
    settled(via, 4);
    let mut connection = connect(joiners[0].resp).unwrap();
    let keys: BTreeSet<String> =
        connection.scan_match("mail:*").unwrap().map(Result::unwrap).collect();
    assert_eq!(keys.len() as u64, jobs + 3);
    check_stock(via, STOCK);
}

#[test]
#[ignore = "soak: it repeats a test of the other engine"]
fn queue_loses_no_job_while_its_family_gathers_and_spreads_on_raft() {
    story(Engine::Raft);
}

#[test]
fn queue_loses_no_job_while_its_family_gathers_and_spreads_on_paxos() {
    story(Engine::Paxos);
}

#[test]
fn family_of_an_idle_queue_survives_a_restart_before_the_store_grows() {
    let mut cluster = Cluster::of(Engine::Raft, 3).fixed("growth").ready();
    let via = cluster.resp(0);
    await_level(cluster.debug(0));
    wait_until("the family is recorded", || {
        ask::<u64>(&cluster, 0, &["EVAL", ENQUEUE, "3", "mail:id", "mail:all", "mail:wait"]);
        cluster.log(0).contains("wishes for families are recorded").then_some(())
    });
    // This much log makes each node restart from a checkpoint.
    fill(via, 10 * STOCK);
    (0..3).for_each(|node| cluster.kill(node));
    cluster.start_all();
    let _joiners = join(&cluster, via, &["four"]);
    await_family(via, "together");
}
