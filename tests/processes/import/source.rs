//! An import whose source fails over, restarts or runs out of memory.

use std::{fs, time::Duration};

use super::{ACROSS_SLOTS, Import, assert_equal, call, command, ends, fill, import, url};
use crate::common::{Cluster, ask, connect, now, redis_server::Redis, wait_until};

/// Starts a master and a replica that has its data.
fn pair() -> Option<(Redis, Redis)> {
    let start = |more: &[&str]| {
        let redis = Redis::with(more)?;
        // The server's outgoing connections may come from another loopback address.
        let ip = redis.address.ip();
        call::<()>(&mut redis.connect(), &format!("CONFIG SET replica-announce-ip {ip}"));
        Some(redis)
    };
    let (master, replica) = (start(&["--repl-diskless-sync", "no"])?, start(&[])?);
    call::<()>(&mut master.connect(), "SET before 1");
    follow(&replica, &master);
    Some((master, replica))
}

fn follow(replica: &Redis, master: &Redis) {
    let (ip, port) = (master.address.ip(), master.address.port());
    call::<()>(&mut replica.connect(), &format!("REPLICAOF {ip} {port}"));
    await_info(replica, "master_link_status:up");
}

fn await_info(redis: &Redis, text: &str) {
    // A Sentinel closes all connections of the replica that it promotes.
    let info = || command("INFO").query::<String>(&mut redis.connect()).ok();
    wait_until(text, || info().filter(|info| info.contains(text)));
}

/// Starts a Sentinel with a password, and waits until it could promote the replica.
fn watch(master: &Redis) -> (Redis, redis::Connection) {
    let sentinel = Redis::sentinel().expect("Redis is installed");
    let mut connection = connect(sentinel.address).unwrap();
    let (ip, port) = (master.address.ip(), master.address.port());
    for line in [
        format!("SENTINEL CONFIG SET announce-ip {}", sentinel.address.ip()),
        format!("SENTINEL MONITOR main {ip} {port} 1"),
        "ACL SETUSER default resetpass >guard".into(),
    ] {
        call::<()>(&mut connection, &line);
    }
    wait_until("the Sentinel knows the replica", || {
        let replicas: Vec<Vec<String>> = call(&mut connection, "SENTINEL REPLICAS main");
        replicas.concat().windows(2).any(|pair| pair == ["master-link-status", "ok"]).then_some(())
    });
    (sentinel, connection)
}

#[track_caller]
fn assert_fenced(redis: &Redis) {
    let error = command("SET late 1").exec(&mut redis.connect()).unwrap_err();
    assert!(error.to_string().contains("NOREPLICAS"), "{error}");
}

#[test]
fn import_refuses_to_switch_during_a_failover_and_finds_the_new_master() {
    let Some((mut master, replica)) = pair() else { return };
    let (cluster, (sentinel, mut orders)) = (Cluster::started(1), watch(&master));
    let mut first =
        Import::start(import(url(master.address), &cluster).env("SENTINEL_AUTH", "guard"));
    first.expect("ready");
    call::<()>(&mut orders, "SENTINEL FAILOVER main");
    await_info(&replica, "role:master");
    call::<()>(&mut replica.connect(), "SET after 1");
    first.order_switch();
    assert!(first.expect("error").to_string().contains("failover"));
    assert_eq!(first.process.wait(), Some(3));

    master.kill();
    wait_until("the failover ends", || {
        let state: Vec<String> = call(&mut orders, "SENTINEL MASTER main");
        state.contains(&replica.address.port().to_string()).then_some(())
    });
    ask::<()>(&cluster, 0, &["FLUSHALL"]);
    let mut second = import(url(sentinel.address), &cluster);
    second.arg("--switch").env("SENTINEL_AUTH", "guard");
    ends(&mut second, 0, "Now: ");
    assert_equal(&[&replica], cluster.connect(0));
}

#[test]
fn import_switch_needs_a_responsive_sentinel_and_survives_a_failover() {
    let Some((master, replica)) = pair() else { return };
    let (cluster, (_sentinel, mut orders)) = (Cluster::started(1), watch(&master));
    let mut run = import(url(master.address), &cluster);
    ends(run.args(["--switch", "--continue"]), 3, "SENTINEL_AUTH");
    ends(run.env("SENTINEL_AUTH", "guard"), 0, "Now: ");
    call::<()>(&mut orders, "SENTINEL FAILOVER main");
    await_info(&replica, "role:master");
    assert_fenced(&replica);
}

#[test]
fn import_follows_manual_failovers_and_refuses_to_switch_with_two_masters() {
    let Some((first, second)) = pair() else { return };
    let cluster = Cluster::started(1);
    ends(&mut import(url(second.address), &cluster), 4, "is not a master");
    let mut running = Import::start(&mut import(url(first.address), &cluster));
    running.expect("ready");
    call::<()>(&mut second.connect(), "REPLICAOF NO ONE");
    call::<()>(&mut first.connect(), "SET dropped 1");
    wait_until("the key arrives", || ask::<Option<u64>>(&cluster, 0, &["GET", "dropped"]));
    call::<()>(&mut second.connect(), "SET after 1");
    follow(&first, &second);
    assert_eq!(running.expect("failover")["master"], second.address.to_string());
    running.expect("ready");
    assert_keys(&cluster, &["after", "before"]);

    call::<()>(&mut first.connect(), "REPLICAOF NO ONE");
    running.order_switch();
    assert!(running.expect("error").to_string().contains("has become a master too"));
    follow(&first, &second);
    ends(import(url(first.address), &cluster).args(["--continue", "--switch"]), 0, "Now: ");
    assert_fenced(&second);
}

#[track_caller]
fn assert_keys(cluster: &Cluster, expected: &[&str]) {
    let mut keys: Vec<String> = ask(cluster, 0, &["KEYS", "*"]);
    keys.retain(|key| key != "quorate:import");
    keys.sort();
    assert_eq!(keys, expected);
}

#[test]
fn import_reloads_a_restarted_redis_unless_it_may_have_lost_writes() {
    let Some(mut redis) = Redis::with(&["--repl-diskless-sync", "no"]) else { return };
    let cluster = Cluster::started(1);
    fill(&mut redis.connect(), ACROSS_SLOTS);
    let running = Import::start(&mut import(url(redis.address), &cluster));
    running.expect("ready");
    call::<()>(&mut redis.connect(), "SWAPDB 3 4");
    running.expect("ready");
    assert!(ask::<bool>(&cluster, 0, &["EXISTS", "big:hash"]));

    call::<()>(&mut redis.connect(), "SET saved 1");
    let start = now();
    assert!(command("SHUTDOWN SAVE").exec(&mut redis.connect()).is_err());
    redis.wait();
    assert!(start.elapsed() < Duration::from_secs(9), "Redis has waited for the import");
    redis.restart();
    running.expect("ready");

    call::<()>(&mut redis.connect(), "SET unsaved 1");
    wait_until("the key arrives", || ask::<Option<u64>>(&cluster, 0, &["GET", "unsaved"]));
    redis.restart();
    assert!(running.expect("error").to_string().contains("may have lost its data"));
    let [file, aside] = ["dump.rdb", "aside"].map(|name| redis.dir.path().join(name));
    fs::rename(&file, &aside).unwrap();
    redis.restart();
    redis.connect();
    ends(import(url(redis.address), &cluster).arg("--continue"), 3, "may have lost its data");
    assert_eq!(ask::<u64>(&cluster, 0, &["EXISTS", "big:hash", "saved", "unsaved"]), 3);

    fs::rename(&aside, &file).unwrap();
    redis.restart();
    redis.connect();
    ask::<()>(&cluster, 0, &["FLUSHALL"]);
    ends(import(url(redis.address), &cluster).arg("--switch"), 0, "Now: ");
    assert_equal(&[&redis], cluster.connect(0));
}

#[test]
fn import_neither_causes_nor_copies_evictions_at_the_source() {
    let options = ["--maxmemory", "64mb", "--maxmemory-policy", "allkeys-lru"];
    let Some(redis) = Redis::with(&options) else { return };
    let (cluster, source) = (Cluster::started(1), &mut redis.connect());
    call::<()>(source, "EVAL for\ti=1,1000\tdo\tredis.call('setrange',i,1000,'x')end 0");
    call::<()>(source, "CONFIG SET repl-backlog-size 256mb");
    ends(import(url(redis.address), &cluster).arg("--switch"), 1, "repl-backlog-size");
    call::<()>(source, "CONFIG SET repl-backlog-size 1mb");
    let running = Import::start(&mut import(url(redis.address), &cluster));
    running.expect("ready");
    running.signal("-STOP");
    call::<()>(source, "CONFIG SET maxmemory 1");
    wait_until("Redis evicts all", || (call::<u64>(source, "DBSIZE") == 0).then_some(()));
    running.signal("-CONT");
    assert!(running.expect("error").to_string().contains("has evicted 1,000 keys"));
    assert_eq!(ask::<u64>(&cluster, 0, &["DBSIZE"]), 1001);
}
