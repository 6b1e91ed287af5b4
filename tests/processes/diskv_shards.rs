//! The sharded store on disks: 6.824 2015, Lab 5, DK-01 to DK-05. These are the Lab 4 tests with
//! real processes. There are three groups of three nodes. Clients connect to the
//! three shardmaster nodes.

use std::{thread, time::Duration};

use crate::common::{Cluster, ask, now, on_either_engine, pause, set_unreliable, wait_until};
use quorate_kvserver::HashSlot;
use quorate_node::config::{Engine, GroupSpec, Sharding};
use quorate_shardmaster::ShardId;
use rand::{RngExt, SeedableRng, rngs::StdRng};

const SHARDS: u16 = 10;
const MASTERS: usize = 3;
const GROUP: usize = 3;
const GROUPS: u32 = 3;

/// A cluster in which group 1 alone serves.
struct Lab {
    cluster: Cluster,
    rng: StdRng,
}

impl Lab {
    fn new(engine: Engine, lossy: bool) -> Lab {
        let mut cluster =
            Cluster::of(engine, MASTERS as u32 + GROUPS * GROUP as u32).fixed("configured groups");
        let nodes = |group: u32| Lab::nodes(group).map(|i| i as u32 + 1).collect();
        let groups = (1..=GROUPS).map(|group| GroupSpec { group, nodes: nodes(group) }).collect();
        let sharding = Sharding { shards: SHARDS, shardmaster: vec![1, 2, 3], groups };
        for config in &mut cluster.configs {
            config.sharding = Some(sharding.clone());
            // Small enough to trigger checkpoints during a test.
            config.log_bytes_max = 8192;
            config.lossy_network = lossy;
        }
        (0..cluster.configs.len()).for_each(|i| cluster.start(i));
        let lab = Lab { cluster, rng: StdRng::seed_from_u64(5) };
        let formed = || lab.shards(&["QUERY"]).contains("int(1)").then_some(());
        wait_until("all groups have joined", formed);
        lab.change(&["LEAVE", "g2", "g3"]);
        pause(1000);
        lab
    }

    /// Returns the indexes of a group's nodes.
    fn nodes(group: u32) -> std::ops::Range<usize> {
        let first = MASTERS + (group as usize - 1) * GROUP;
        first..first + GROUP
    }

    fn shards(&self, words: &[&str]) -> String {
        let answer: redis::Value = ask(&self.cluster, 0, &[&["SHARDS"], words].concat());
        format!("{answer:?}")
    }

    fn change(&self, words: &[&str]) {
        self.shards(words);
    }

    fn put(&self, key: &str, value: &str) {
        ask::<()>(&self.cluster, 1, &["SET", key, value]);
    }

    fn get(&self, key: &str) -> String {
        ask(&self.cluster, 2, &["GET", key])
    }

    fn number(&mut self) -> String {
        self.rng.random_range(0..1_u64 << 40).to_string()
    }

    /// Ten random keys and their values.
    fn ten_keys(&mut self) -> Vec<(String, String)> {
        let pairs: Vec<_> = (0..SHARDS).map(|_| (self.number(), self.number())).collect();
        pairs.iter().for_each(|(key, value)| self.put(key, value));
        pairs
    }

    /// Checks each key's value and overwrites it.
    fn get_and_put(&mut self, pairs: &mut [(String, String)]) {
        for (key, expected) in pairs {
            assert_eq!(self.get(key), *expected, "{key}");
            *expected = self.number();
            self.put(key, expected);
        }
    }

    fn kill_group(&mut self, group: u32) {
        Lab::nodes(group).for_each(|i| self.cluster.kill(i));
    }
}

/// A key of this shard.
fn key(shard: u16, name: &str) -> String {
    let mut tags = (0..).map(|n: u32| format!("{{{n}}}{name}"));
    let of = |key: &str| ShardId::of_slot(HashSlot::of(key.as_bytes()).number(), SHARDS);
    tags.find(|key| of(key) == ShardId(shard)).expect("every shard has a tag")
}

/// DK-01: Basic Join/Leave.
fn basic_join_leave(engine: Engine) {
    let mut lab = Lab::new(engine, false);
    lab.put("a", "x");
    ask::<u64>(&lab.cluster, 0, &["APPEND", "a", "b"]);
    assert_eq!(lab.get("a"), "xb");
    let mut pairs = lab.ten_keys();
    for (what, group) in [("JOIN", "g2"), ("JOIN", "g3"), ("LEAVE", "g1"), ("LEAVE", "g2")] {
        lab.change(&[what, group]);
        pause(1000);
        lab.get_and_put(&mut pairs);
    }
}

/// DK-02: Shards really move. With group 1 down, four or five of ten shards are available.
fn shards_really_move(engine: Engine) {
    let mut lab = Lab::new(engine, false);
    let keys: Vec<String> = (0..SHARDS).map(|shard| key(shard, "")).collect();
    keys.iter().for_each(|key| lab.put(key, key));
    lab.change(&["JOIN", "g2"]);
    pause(5000);
    keys.iter().for_each(|key| assert_eq!(lab.get(key), *key));
    lab.kill_group(1);
    let gets: Vec<_> = keys
        .into_iter()
        .map(|key| {
            let mut connection = lab.cluster.connect(0);
            connection.set_read_timeout(Some(Duration::from_secs(10))).expect("a socket has one");
            thread::spawn(move || {
                let got: redis::RedisResult<String> =
                    redis::cmd("GET").arg(&key).query(&mut connection);
                got.ok().inspect(|value| assert_eq!(*value, key)).is_some()
            })
        })
        .collect();
    let answered =
        gets.into_iter().map(|get| get.join().expect("a get failed")).filter(|got| *got).count();
    assert!(answered > 3 && answered < 6, "{answered} of 10 shards are answered");
}

/// DK-03: Reconfiguration with some dead replicas: 2 s after a Leave, every shard is durable at its new
/// owner, which has two of three replicas.
fn reconfiguration_with_some_dead_replicas(engine: Engine) {
    let mut lab = Lab::new(engine, false);
    lab.put("a", "b");
    assert_eq!(lab.get("a"), "b");
    for group in 1..=GROUPS {
        let victim = lab.rng.random_range(Lab::nodes(group));
        lab.cluster.kill(victim);
    }
    let mut pairs = lab.ten_keys();
    for group in ["g2", "g3"] {
        lab.change(&["JOIN", group]);
        pause(1000);
        lab.get_and_put(&mut pairs);
    }
    for group in [1, 2] {
        lab.change(&["LEAVE", &format!("g{group}")]);
        pause(2000);
        lab.kill_group(group);
        lab.get_and_put(&mut pairs);
    }
}

/// DK-04: Concurrent Put/Get/Move; DK-05: unreliable. Eleven clients use one key each, and two keys
/// share a shard. Each client appends, reads and moves a shard, three times.
fn concurrent_put_get_move(engine: Engine, lossy: bool) {
    let lab = Lab::new(engine, lossy);
    lab.change(&["JOIN", "g2", "g3"]);
    if lossy {
        set_unreliable(&lab.cluster, MASTERS..);
    }
    let begin = now();
    thread::scope(|scope| {
        for me in 0..=SHARDS {
            let (lab, mut rng) = (&lab, StdRng::seed_from_u64(me.into()));
            scope.spawn(move || {
                let key = key(me % SHARDS, &format!(".{me}"));
                let mut number = || rng.random_range(0..1_u64 << 40);
                let mut last = number().to_string();
                lab.put(&key, &last);
                for _ in 0..3 {
                    let more = number().to_string();
                    ask::<u64>(&lab.cluster, 0, &["APPEND", &key, &more]);
                    last += &more;
                    assert_eq!(lab.get(&key), last);
                    let (shard, group) =
                        (number() % u64::from(SHARDS), 1 + number() % u64::from(GROUPS));
                    lab.change(&["MOVE", &format!("s{shard}"), &format!("g{group}")]);
                    pause(number() % 30);
                }
                assert_eq!(lab.get(&key), last);
            });
        }
    });
    assert!(begin.elapsed() < Duration::from_secs(60), "it took {:?}", begin.elapsed());
}

#[test]
fn dk_01_basic_join_leave() {
    on_either_engine(basic_join_leave);
}

#[test]
fn dk_02_shards_really_move() {
    on_either_engine(shards_really_move);
}

#[test]
fn dk_03_reconfiguration_with_some_dead_replicas() {
    on_either_engine(reconfiguration_with_some_dead_replicas);
}

#[test]
fn dk_04_concurrent_put_get_move() {
    on_either_engine(|engine| concurrent_put_get_move(engine, false));
}

#[test]
fn dk_05_concurrent_put_get_move_unreliable() {
    on_either_engine(|engine| concurrent_put_get_move(engine, true));
}
