//! The sharded store: 6.824 2016-20, Lab 4B, on every engine.
//!
//! The tests select shards by hash tag, where the labs use a key's first character. Even seeds read
//! through the log, as the labs do. Odd seeds use read barriers. `maxraftstate` is
//! [`Options::log_bytes_max`]: half that many log bytes trigger a checkpoint, and one generation of
//! log is kept below it. Every history is checked for linearizability, even where the labs only
//! compare values.

use std::{cell::Cell, rc::Rc, time::Duration};

use crate::shards::{
    Appenders, GROUPS, Lab, Pairs, SHARDS, check, key, random, row_through, value,
};
use quorate_kvserver::HashSlot;
use quorate_protocol::GroupId;
use quorate_shardmaster::ShardId;
use quorate_sim::{Options, Recorded, Sharding};
use tokio::{sync::mpsc, task::JoinHandle, time::timeout};

/// No checkpoint at all: the labs' -1.
const NEVER: u64 = u64::MAX;
/// The timeout of one test, as in the labs.
const ROW_MAX: Duration = Duration::from_secs(120);
/// The range of message delays, in milliseconds. The labs' network adds no delay to the processing
/// time. A few milliseconds give a similar throughput here.
const DELAY_MS: (u64, u64) = (1, 5);

/// Runs a lab test on a reliable network.
fn row(name: &str, maxraftstate: u64, test: impl AsyncFn(Lab)) {
    let options = |seed: u64| Options {
        log_bytes_max: maxraftstate,
        reads_in_log: seed.is_multiple_of(2),
        ..Options::sharded(Sharding::LABS)
    };
    row_through(crate::labs::entrances, name, 2, options, async |lab| {
        let (at_least, at_most) = DELAY_MS;
        lab.world.net.set_delay(Duration::from_millis(at_least), Duration::from_millis(at_most));
        test(lab.clone()).await;
        let took = lab.world.elapsed();
        assert!(took < ROW_MAX, "{name}: {took:?}");
        // The labs check this in only three tests.
        if maxraftstate > 1 {
            check_logs(&lab, maxraftstate).await;
        }
    });
}

/// Runs a lab test on the labs' unreliable network, which also affects the shardmasters.
fn unreliable_row(name: &str, maxraftstate: u64, test: impl AsyncFn(Lab)) {
    row(name, maxraftstate, async |lab| {
        lab.world.net.set_lossy(true);
        test(lab).await;
    });
}

/// Get and Append, key by key.
async fn check_append(lab: &Lab, clerk: &Recorded, pairs: &mut Pairs, chars: usize) {
    for (key, expected) in pairs {
        assert_eq!(value(clerk, key).await, *expected, "Get({key})");
        let more = random(lab, chars);
        clerk.append(key, &more).await;
        expected.push_str(&more);
    }
}

/// The labs' keys "0", "1", ... A key's shard is its first digit.
fn keys(count: u16) -> Vec<String> {
    let shard = |n: u16| n.to_string().as_bytes()[0] - b'0';
    (0..count).map(|n| key(shard(n).into(), &format!(":{n}"))).collect()
}

/// Puts `count` keys with values of `chars` characters.
async fn put(lab: &Lab, clerk: &Recorded, count: u16, chars: usize) -> Pairs {
    let mut pairs = vec![];
    for key in keys(count) {
        let value = random(lab, chars);
        clerk.put(&key, &value).await;
        pairs.push((key, value));
    }
    pairs
}

/// The labs' log check. Each log is at most 8 times the snapshot threshold, and no snapshot exists
/// if snapshots are disabled. Only running servers report their log size, so groups that stay
/// stopped are skipped.
async fn check_logs(lab: &Lab, maxraftstate: u64) {
    if maxraftstate == NEVER {
        for group in GROUPS {
            for node in lab.servers(group) {
                let saved = lab.world.newest_checkpoint_of(node, GroupId(group));
                assert!(saved.is_none(), "{node} has a snapshot, though there must be none");
            }
        }
        return;
    }
    for (node, group) in lab.running() {
        let size = lab.world.log_bytes_of(node, group).await;
        assert!(size <= 8 * maxraftstate, "{node}: {size} bytes of log, 8 x {maxraftstate}");
    }
}

/// Reads all keys concurrently, with one clerk each, until no reply arrives for two seconds.
/// Returns the number of replies and the clerks that still wait.
async fn count_gets(lab: &Lab, pairs: &Pairs) -> (usize, Vec<JoinHandle<()>>) {
    let (tell, mut told) = mpsc::unbounded_channel();
    let clerks = pairs.iter().cloned().map(|(key, expected)| {
        let (clerk, tell) = (lab.clerk(), tell.clone());
        lab.world.spawn(async move {
            assert_eq!(value(&clerk, &key).await, expected, "Get({key})");
            // The receiver may have been dropped.
            let _ = tell.send(());
        })
    });
    let clerks: Vec<JoinHandle<()>> = clerks.collect();
    let mut count = 0;
    while timeout(Duration::from_secs(2), told.recv()).await.is_ok() {
        count += 1;
    }
    (count, clerks)
}

/// TestStaticShards: with one of two groups stopped exactly half of the ten gets are answered.
#[test]
fn test_static_shards() {
    row("TestStaticShards", NEVER, async |lab| {
        lab.join(&[100]).await;
        lab.join(&[101]).await;
        let clerk = lab.clerk();
        let pairs = put(&lab, &clerk, SHARDS, 20).await;
        check(&clerk, &pairs).await;
        // The labs have waited long enough by now.
        lab.settle().await;
        lab.stop(101);
        check_logs(&lab, NEVER).await;
        let (count, waiting) = count_gets(&lab, &pairs).await;
        assert_eq!(count, 5, "gets are answered while one of two groups is down");
        lab.start(101);
        check(&clerk, &pairs).await;
        for get in waiting {
            timeout(Duration::from_secs(5), get).await.expect("all ten").expect("a get failed");
        }
    });
}

/// TestJoinLeave: a leaving group's shards reach the other group within a second.
#[test]
fn test_join_leave() {
    row("TestJoinLeave", NEVER, async |lab| {
        lab.join(&[100]).await;
        let clerk = lab.clerk();
        let mut pairs = put(&lab, &clerk, SHARDS, 5).await;
        check(&clerk, &pairs).await;
        lab.join(&[101]).await;
        check_append(&lab, &clerk, &mut pairs, 5).await;
        lab.leave(&[100]).await;
        check_append(&lab, &clerk, &mut pairs, 5).await;
        lab.world.sleep_ms(1000).await;
        check_logs(&lab, NEVER).await;
        lab.stop(100);
        check(&clerk, &pairs).await;
        let serving = lab.view(lab.servers(101)[0]).await.serving;
        assert_eq!(serving, SHARDS, "all of them within a second");
    });
}

/// TestSnapshot: snapshots while groups join and leave, and all groups start from them.
#[test]
fn test_snapshot() {
    row("TestSnapshot", 1000, async |lab| {
        lab.join(&[100]).await;
        let clerk = lab.clerk();
        let mut pairs = put(&lab, &clerk, 30, 20).await;
        check(&clerk, &pairs).await;
        lab.join(&[101]).await;
        lab.join(&[102]).await;
        lab.leave(&[100]).await;
        check_append(&lab, &clerk, &mut pairs, 20).await;
        lab.leave(&[101]).await;
        lab.join(&[100]).await;
        check_append(&lab, &clerk, &mut pairs, 20).await;
        lab.world.sleep_ms(1000).await;
        check(&clerk, &pairs).await;
        lab.world.sleep_ms(1000).await;
        check_logs(&lab, 1000).await;
        for (node, group) in lab.running() {
            let saved = lab.world.newest_checkpoint_of(node, group);
            assert!(saved.is_some(), "{node} has no snapshot to start from");
        }
        GROUPS.into_iter().for_each(|group| lab.stop(group));
        GROUPS.into_iter().for_each(|group| lab.start(group));
        check(&clerk, &pairs).await;
        lab.settle().await;
    });
}

/// TestMissChange: servers that were away while configurations changed.
#[test]
fn test_miss_change() {
    row("TestMissChange", 1000, async |lab| {
        let each = |at: usize| GROUPS.map(|group| lab.servers(group)[at]);
        lab.join(&[100]).await;
        let clerk = lab.clerk();
        let mut pairs = put(&lab, &clerk, SHARDS, 20).await;
        check(&clerk, &pairs).await;
        lab.join(&[101]).await;
        each(0).into_iter().for_each(|node| lab.world.kill(node));
        lab.join(&[102]).await;
        lab.leave(&[101]).await;
        lab.leave(&[100]).await;
        check_append(&lab, &clerk, &mut pairs, 20).await;
        lab.join(&[101]).await;
        check_append(&lab, &clerk, &mut pairs, 20).await;
        each(0).into_iter().for_each(|node| lab.world.start(node, false));
        check_append(&lab, &clerk, &mut pairs, 20).await;
        lab.world.sleep_ms(2000).await;
        each(1).into_iter().for_each(|node| lab.world.kill(node));
        lab.join(&[100]).await;
        lab.leave(&[102]).await;
        check_append(&lab, &clerk, &mut pairs, 20).await;
        each(1).into_iter().for_each(|node| lab.world.start(node, false));
        check(&clerk, &pairs).await;
        lab.settle().await;
        check_logs(&lab, 1000).await;
    });
}

/// TestConcurrent1: appends while configurations change, and while all groups are down.
#[test]
#[ignore = "long"]
fn test_concurrent1() {
    row("TestConcurrent1", 100, async |lab| {
        let world = &lab.world;
        lab.join(&[100]).await;
        let clerk = lab.clerk();
        let pairs = put(&lab, &clerk, SHARDS, 5).await;
        let appenders = Appenders::start(&lab, pairs, 5, 10);
        world.sleep_ms(150).await;
        for group in [101, 102] {
            lab.join(&[group]).await;
            world.sleep_ms(500).await;
        }
        lab.leave(&[100]).await;
        for group in GROUPS {
            lab.stop(group);
            world.sleep_ms(100).await;
        }
        lab.leave(&[102]).await;
        world.sleep_ms(100).await;
        GROUPS.into_iter().for_each(|group| lab.start(group));
        world.sleep_ms(100).await;
        lab.join(&[100]).await;
        lab.leave(&[101]).await;
        world.sleep_ms(500).await;
        lab.join(&[101]).await;
        world.sleep_ms(1000).await;
        check(&clerk, &appenders.stop().await).await;
        lab.settle().await;
    });
}

/// TestConcurrent2: more concurrent changes. Restarted groups find the source of their shards.
#[test]
#[ignore = "long"]
fn test_concurrent2() {
    row("TestConcurrent2", NEVER, async |lab| {
        let world = &lab.world;
        for group in [101, 100, 102] {
            lab.join(&[group]).await;
        }
        let clerk = lab.clerk();
        let pairs = put(&lab, &clerk, SHARDS, 1).await;
        let appenders = Appenders::start(&lab, pairs, 1, 50);
        lab.leave(&[100]).await;
        lab.leave(&[102]).await;
        world.sleep_ms(3000).await;
        lab.join(&[100]).await;
        lab.join(&[102]).await;
        lab.leave(&[101]).await;
        world.sleep_ms(3000).await;
        lab.join(&[101]).await;
        lab.leave(&[100]).await;
        lab.leave(&[102]).await;
        world.sleep_ms(3000).await;
        lab.stop(101);
        lab.stop(102);
        world.sleep_ms(1000).await;
        lab.start(101);
        lab.start(102);
        world.sleep_ms(2000).await;
        check(&clerk, &appenders.stop().await).await;
        lab.settle().await;
    });
}

/// TestUnreliable1: one clerk, while shards move over a network that loses messages.
#[test]
#[ignore = "long"]
fn test_unreliable1() {
    unreliable_row("TestUnreliable1", 100, async |lab| {
        lab.join(&[100]).await;
        let clerk = lab.clerk();
        let mut pairs = put(&lab, &clerk, SHARDS, 5).await;
        for group in [101, 102] {
            lab.join(&[group]).await;
        }
        lab.leave(&[100]).await;
        for _ in 0..2 {
            check_append(&lab, &clerk, &mut pairs, 5).await;
        }
        lab.join(&[100]).await;
        lab.leave(&[101]).await;
        for _ in 0..2 {
            check(&clerk, &pairs).await;
        }
        lab.settle().await;
    });
}

/// The changes of TestUnreliable2 and 3, about 500 ms apart; then a reliable network.
async fn six_changes(lab: &Lab) {
    lab.world.sleep_ms(150).await;
    for group in [101, 102] {
        lab.join(&[group]).await;
        lab.world.sleep_ms(500).await;
    }
    for group in [100, 101] {
        lab.leave(&[group]).await;
        lab.world.sleep_ms(500).await;
    }
    lab.join(&[101]).await;
    lab.join(&[100]).await;
    lab.world.sleep_ms(2000).await;
}

/// TestUnreliable2: continuous appends. If the old owner's reply is lost, the new owner does not
/// apply the append again.
#[test]
#[ignore = "long"]
fn test_unreliable2() {
    unreliable_row("TestUnreliable2", 100, async |lab| {
        lab.join(&[100]).await;
        let clerk = lab.clerk();
        let pairs = put(&lab, &clerk, SHARDS, 5).await;
        let appenders = Appenders::start(&lab, pairs, 5, 0);
        six_changes(&lab).await;
        lab.world.net.set_lossy(false);
        check(&clerk, &appenders.stop().await).await;
        lab.settle().await;
    });
}

/// TestUnreliable3: ten clerks on random keys, with 50% Appends and 5% Puts. The history must be
/// linearizable. The labs give the checker one second and pass on timeout. Here it must finish
/// within ten.
#[test]
#[ignore = "long"]
fn test_unreliable3() {
    unreliable_row("TestUnreliable3", 100, async |lab| {
        lab.join(&[100]).await;
        let clerk = lab.clerk();
        put(&lab, &clerk, SHARDS, 5).await;
        let stop = Rc::new(Cell::new(false));
        let clerks = (0..10).map(|me| {
            let (lab, stop) = (lab.clone(), stop.clone());
            lab.world.clone().spawn(async move {
                let (clerk, keys) = (lab.clerk(), keys(SHARDS));
                let mut n = 0;
                while !stop.get() {
                    let key = &keys[lab.world.below(SHARDS.into()) as usize];
                    let token = format!("x {me} {n} y");
                    match lab.world.below(1000) {
                        0..500 => clerk.append(key, &token).await,
                        500..550 => clerk.put(key, &token).await,
                        _ => drop(clerk.get(key).await),
                    }
                    n += 1;
                }
                n
            })
        });
        let clerks: Vec<JoinHandle<u32>> = clerks.collect();
        six_changes(&lab).await;
        // A few lost messages in a row can cost one clerk most of that time.
        lab.world.sleep_ms(2000).await;
        stop.set(true);
        lab.world.net.set_lossy(false);
        for clerk in clerks {
            let ended = timeout(Duration::from_secs(20), clerk).await;
            let done = ended.expect("a clerk ends what it has begun").expect("a clerk failed");
            assert!(done > 10, "a clerk has got {done} operations done");
        }
        lab.settle().await;
    });
}

/// TestChallenge1Delete: former owners delete migrated shards. The labs allow three copies of each
/// pair plus 27,000 bytes. The retained log generation uses most of that, because it holds the
/// chunks of recently received shards.
#[test]
#[ignore = "long"]
fn test_challenge1_delete() {
    row("TestChallenge1Delete", 1, async |lab| {
        let world = &lab.world;
        lab.join(&[100]).await;
        let clerk = lab.clerk();
        let pairs = put(&lab, &clerk, 30, 1000).await;
        check(&clerk, &pairs[..3]).await;
        for _ in 0..2 {
            lab.join(&[101]).await;
            lab.leave(&[100]).await;
            lab.join(&[102]).await;
            world.sleep_ms(3000).await;
            check(&clerk, &pairs[..3]).await;
            lab.leave(&[101]).await;
            lab.join(&[100]).await;
            lab.leave(&[102]).await;
            world.sleep_ms(3000).await;
            check(&clerk, &pairs[..3]).await;
        }
        lab.join(&[101]).await;
        lab.join(&[102]).await;
        for _ in 0..3 {
            world.sleep_ms(1000).await;
            check(&clerk, &pairs[..3]).await;
        }
        let (mut logs, mut snapshots) = (0, 0);
        for (node, group) in lab.running() {
            logs += world.log_bytes_of(node, group).await;
            snapshots += world.newest_checkpoint_of(node, group).map_or(0, |saved| saved.len());
        }
        let total = logs + snapshots as u64;
        assert_eq!(lab.running().len(), 9);
        assert!(total <= 117_000, "{logs} bytes of log and {snapshots} of snapshots");
        check(&clerk, &pairs).await;
        // Check the intent directly: no server keeps keys of a shard that it does not serve.
        for (node, group) in lab.running() {
            let newest = lab.settle().await;
            let served: Vec<ShardId> = newest.shards_of(group).collect();
            let keys = lab.world.status(node).await.expect("it does not crash").size.0;
            let here = |(key, _): &&(String, String)| {
                let slot = HashSlot::of(key.as_bytes()).number();
                served.contains(&ShardId::of_slot(slot, SHARDS))
            };
            assert_eq!(keys, pairs.iter().filter(here).count() as u64, "{node} of {group}");
        }
    });
}

/// TestChallenge1Concurrent, after 2020 TestConcurrent3: all groups are killed while shards move.
#[test]
#[ignore = "long"]
fn test_challenge1_concurrent() {
    row("TestChallenge1Concurrent", 300, async |lab| {
        let world = &lab.world;
        // A few thousand appends are enough.
        world.net.set_delay(Duration::from_millis(4), Duration::from_millis(12));
        lab.join(&[100]).await;
        let clerk = lab.clerk();
        let pairs = put(&lab, &clerk, SHARDS, 1).await;
        let appenders = Appenders::start(&lab, pairs, 1, 0);
        let began = world.elapsed();
        while world.elapsed() - began < Duration::from_secs(12) {
            lab.join(&[102]).await;
            lab.join(&[101]).await;
            world.sleep_ms(world.below(900)).await;
            GROUPS.into_iter().for_each(|group| lab.stop(group));
            GROUPS.into_iter().for_each(|group| lab.start(group));
            world.sleep_ms(world.below(900)).await;
            lab.leave(&[101]).await;
            lab.leave(&[102]).await;
            world.sleep_ms(world.below(900)).await;
        }
        world.sleep_ms(2000).await;
        check(&clerk, &appenders.stop().await).await;
        lab.settle().await;
    });
}

/// Returns one key for each shard that a group owns in the latest configuration.
async fn owned(lab: &Lab, group: u32) -> Vec<String> {
    let newest = lab.query().await;
    let is_owned = |shard: &u16| newest.owner(ShardId(*shard)) == Some(GroupId(group));
    (0..SHARDS).filter(is_owned).map(|shard| key(shard, "")).collect()
}

/// Get, Put and Get.
async fn serve(clerk: &Recorded, keys: &[String], former: &str, suffix: &str) {
    for key in keys {
        assert_eq!(value(clerk, key).await, former, "Get({key})");
        let next = format!("{former}{suffix}");
        clerk.put(key, &next).await;
        assert_eq!(value(clerk, key).await, next, "Get({key})");
    }
}

/// TestChallenge2Unaffected: a group serves its own shards while it waits forever for a dead
/// group's.
#[test]
fn test_challenge2_unaffected() {
    unreliable_row("TestChallenge2Unaffected", 100, async |lab| {
        lab.join(&[100]).await;
        let clerk = lab.clerk();
        for shard in 0..SHARDS {
            clerk.put(&key(shard, ""), "100").await;
        }
        lab.join(&[101]).await;
        let owned = owned(&lab, 101).await;
        assert_eq!(owned.len(), 5);
        lab.world.sleep_ms(1000).await;
        for key in &owned {
            clerk.put(key, "101").await;
        }
        lab.stop(100);
        lab.leave(&[100]).await;
        lab.world.sleep_ms(1000).await;
        let served = timeout(Duration::from_secs(10), serve(&clerk, &owned, "101", "-1"));
        served.await.expect("what was on 101 is served, whatever it waits for");
        let view = lab.view(lab.servers(101)[0]).await;
        assert_eq!((view.serving, view.moving.len()), (5, 5), "{view:?}");
    });
}

/// TestChallenge2Partial: a group serves shards from a live group although shards from a dead one
/// never arrive. The labs only read the keys. This test also checks that the shards reached their
/// new owner. A few lost messages can cost more than a second, so it waits as long as a clerk
/// would.
#[test]
fn test_challenge2_partial() {
    unreliable_row("TestChallenge2Partial", 100, async |lab| {
        lab.join(&[100, 101, 102]).await;
        let clerk = lab.clerk();
        for shard in 0..SHARDS {
            clerk.put(&key(shard, ""), "100").await;
        }
        let owned = owned(&lab, 102).await;
        assert_eq!(owned.len(), 3);
        lab.world.sleep_ms(1000).await;
        lab.stop(100);
        lab.leave(&[100, 102]).await;
        lab.world.sleep_ms(1000).await;
        let served = timeout(Duration::from_secs(10), serve(&clerk, &owned, "100", "-2"));
        served.await.expect("what came from 102 is served");
        let began = lab.world.elapsed();
        loop {
            let view = lab.view(lab.servers(101)[0]).await;
            if (view.serving, view.moving.len()) == (6, 4) {
                break;
            }
            let waited = lab.world.elapsed() - began;
            assert!(waited < Duration::from_secs(5), "{waited:?}: {view:?}");
            lab.world.sleep_ms(10).await;
        }
        lab.stop(102);
        let served = timeout(Duration::from_secs(10), serve(&clerk, &owned, "100-2", "-3"));
        served.await.expect("what came from 102 is served by 101");
    });
}
