//! Backups, exports, moves and outages neither shorten nor lengthen a time to live.

use std::{
    io::Write,
    net::TcpStream,
    time::{Duration, Instant},
};

use quorate_node::config::Engine;

use crate::{
    common::{Cluster, ask, http_post_json, now, on_each_engine, pause, quorate, run, wait_until},
    groups::settled,
    growth::await_level,
};

const TTL_MS: u64 = 600_000;
/// How long the store stays without writes.
const IDLE_MS: u64 = 4_000;
/// The extra delay allowed for messages between nodes on a busy machine.
const LATE_MAX: Duration = Duration::from_secs(2);

/// The time at which a key and a hash field were given their TTLs.
struct Written {
    sent: Instant,
    acknowledged: Instant,
}

impl Written {
    fn at(cluster: &Cluster) -> Written {
        let ttl = TTL_MS.to_string();
        ask::<()>(cluster, 0, &["HSET", "{k}hash", "field", "v"]);
        let sent = now();
        ask::<()>(cluster, 0, &["SET", "k", "v", "PX", &ttl]);
        ask::<()>(cluster, 0, &["HPEXPIRE", "{k}hash", &ttl, "FIELDS", "1", "field"]);
        Written { sent, acknowledged: now() }
    }

    #[track_caller]
    fn check(&self, cluster: &Cluster, via: usize) {
        // Wait until the store serves before measuring.
        ask::<()>(cluster, via, &["EXISTS", "k"]);
        let least = self.acknowledged.elapsed();
        let key: u64 = ask(cluster, via, &["PTTL", "k"]);
        let (field,): (u64,) = ask(cluster, via, &["HPTTL", "{k}hash", "FIELDS", "1", "field"]);
        let most = self.sent.elapsed();
        for passed in [key, field].map(|left| Duration::from_millis(TTL_MS - left)) {
            assert!(passed <= most, "{passed:?} have counted after {most:?}");
            assert!(passed + LATE_MAX >= least, "only {passed:?} have counted after {least:?}");
        }
    }
}

#[test]
#[ignore = "long"]
fn backup_of_an_idle_store_keeps_ttls() {
    let (cluster, restored) = (Cluster::started(1), Cluster::started(1));
    let written = Written::at(&cluster);
    pause(IDLE_MS);
    let (file, debug) = (cluster.dir.path().join("backup"), format!("http://{}", cluster.debug(0)));
    let saved = run(quorate().args(["backup", "--out"]).arg(&file).args(["--debug", &debug]));
    assert_eq!(saved.0, Some(0), "{saved:?}");
    let node = restored.resp(0).to_string();
    let loaded = run(quorate().arg("restore").arg(&file).args(["--node", &node]));
    assert_eq!(loaded.0, Some(0), "{loaded:?}");
    written.check(&restored, 0);
}

#[test]
#[ignore = "long"]
fn ttl_keeps_running_without_a_majority() {
    on_each_engine(|engine| {
        let mut cluster = Cluster::of(engine, 3).at_rest("a move is a write that waits").ready();
        await_level(cluster.debug(0));
        let written = Written::at(&cluster);
        let survivor = (cluster.leader() + 1) % 3;
        ask::<()>(&cluster, survivor, &["GET", "k"]);
        let others = [(survivor + 1) % 3, (survivor + 2) % 3];
        others.iter().for_each(|node| cluster.kill(*node));
        pause(IDLE_MS);
        others.iter().for_each(|node| cluster.start(*node));
        wait_until("a restarted node learns the time", || {
            let passed = TTL_MS - ask::<u64>(&cluster, others[0], &["PTTL", "k"]);
            let late = written.acknowledged.elapsed().saturating_sub(Duration::from_millis(passed));
            (late < LATE_MAX / 2).then_some(())
        });
        ask::<()>(&cluster, survivor, &["SET", "other", "v"]);
        written.check(&cluster, survivor);
    });
}

#[test]
#[ignore = "long"]
fn ttl_keeps_running_while_writes_wait_for_a_leader() {
    on_each_engine(outage_with_writes);
}

fn outage_with_writes(engine: Engine) {
    let cluster = Cluster::of(engine, 3).fixed("the faults of one group").ready();
    await_level(cluster.debug(0));
    let written = Written::at(&cluster);
    let drop_everywhere = |permille: u32| {
        let faults = format!(r#"{{"everywhere": {{"drop_permille": {permille}}}}}"#);
        for node in 0..3 {
            let answer = http_post_json(cluster.debug(node), "/debug/faults", &faults).unwrap();
            assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        }
    };
    (0..3).for_each(|node| ask::<()>(&cluster, node, &["GET", "k"]));
    drop_everywhere(1000);
    let write = |node| {
        let mut client = TcpStream::connect(cluster.resp(node)).unwrap();
        client.write_all(b"INCR waiting\r\n").unwrap();
        client
    };
    let _clients = [0, 1, 2].map(write);
    pause(IDLE_MS);
    drop_everywhere(0);
    ask::<()>(&cluster, 0, &["SET", "other", "v"]);
    written.check(&cluster, 0);
}

#[test]
#[ignore = "long"]
fn migrating_shard_keeps_its_ttls_after_a_leader_change() {
    let mut cluster = Cluster::of(Engine::Raft, 3).sharded(2, 1);
    cluster.start_all();
    let move_to = |cluster: &Cluster, group| {
        ask::<()>(cluster, 0, &["SHARDS", "MOVE", "s0", group]);
        settled(cluster);
    };
    ask::<()>(&cluster, 0, &["GET", "k"]);
    move_to(&cluster, "g1");
    let written = Written::at(&cluster);
    pause(IDLE_MS);
    for node in 0..3 {
        cluster.kill(node);
        cluster.start(node);
        ask::<()>(&cluster, node, &["GET", "k"]);
    }
    move_to(&cluster, "g2");
    written.check(&cluster, 0);
}
