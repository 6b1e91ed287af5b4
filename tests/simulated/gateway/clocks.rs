//! The store has one wall clock, on which most nodes agree (RSM-12 and KV-11).

use std::{cell::RefCell, collections::BTreeSet, rc::Rc};

use quorate_protocol::NodeId;
use quorate_sim::{Options, World};

use super::{Redis, Task, all, grown, on_each_engine, pipeline, prepared};

pub(super) const HOUR_MS: i64 = 3_600_000;
/// The simulator's clocks begin at 0. These begin later, so that one can be behind.
pub(super) const EPOCH_MS: i64 = 1000 * HOUR_MS;
/// A restarted node serves after this time.
const STARTED_MS: u64 = 3000;
const KEYS: usize = 8;

fn with_clocks(options: Options, test: impl AsyncFn(&World)) {
    let set =
        |world: &World| world.servers().into_iter().for_each(|it| world.jump_clock(it, EPOCH_MS));
    prepared(options, set, test);
}

pub(super) fn unix_ms(world: &World) -> i64 {
    EPOCH_MS + world.elapsed().as_millis() as i64
}

/// The same command for keys that spread over the groups. `#` stands for a number.
fn for_keys(command: &str) -> String {
    pipeline((0..KEYS).map(|number| command.replace('#', &number.to_string())))
}

/// Sends a command until the node has started. It must be one that may run twice.
async fn once_started(world: &World, node: u32, commands: &str) -> String {
    for _ in 0..100 {
        let replies = Redis::at(world, node).ask(commands).await;
        if !replies.contains("(error)") {
            return replies;
        }
        world.sleep_ms(20).await;
    }
    panic!("n{node} does not serve {commands}");
}

fn outvotes_one_clock(options: Options) {
    with_clocks(options, async |world| {
        let at_ms = unix_ms(world) + HOUR_MS;
        let set = for_keys(&format!("SET at# v PXAT {at_ms}; SET for# v PX {HOUR_MS}"));
        Redis::at(world, 1).run(&set).await;
        for (node, by_ms) in [(1, 24), (2, -24), (3, 24), (1, -24)].map(|it| (it.0, it.1 * HOUR_MS))
        {
            world.jump_clock(NodeId(node), by_ms);
            // First while it runs, and then at its start, before it has heard of any other.
            for _ in 0..2 {
                let began_ms = unix_ms(world);
                let writes = for_keys("SET other# v") + "; MSET a 1 b 2 c 3 d 4";
                once_started(world, node, &writes).await;
                let mut redis = Redis::at(world, node);
                let id = redis.run("XADD stream * a b").await;
                let time = redis.run("TIME").await;
                let id_ms: i64 = id.split('-').next().unwrap().parse().unwrap();
                let seconds: i64 = time.split(' ').next().unwrap().parse().unwrap();
                assert!((began_ms - 200..=unix_ms(world)).contains(&id_ms), "{id} at {began_ms}");
                assert!((seconds - unix_ms(world) / 1000).abs() <= 1, "{time} at {began_ms}");
                for left in redis.run(&for_keys("PTTL at#; PTTL for#")).await.split("; ") {
                    let ends_ms = unix_ms(world) + left.parse::<i64>().unwrap();
                    assert!((at_ms - 5..at_ms + 2000).contains(&ends_ms), "n{node}: {left} ms");
                }
                world.kill(NodeId(node));
                world.start(NodeId(node), false);
            }
            world.jump_clock(NodeId(node), -by_ms);
            world.sleep_ms(STARTED_MS).await;
        }
    });
}

#[test]
fn wrong_clock_of_one_node_ends_no_key() {
    outvotes_one_clock(Options::servers(3));
    outvotes_one_clock(grown());
}

fn counts_downtime(options: Options) {
    with_clocks(options, async |world| {
        for (down_s, read) in [(25, "GET otp#"), (7200, "HGET hash# field"), (9, "SET otp# 2 GET")]
        {
            let set = "SET otp# 1 EX 8; HSET hash# field 1; HEXPIRE hash# 8 FIELDS 1 field";
            let began_ms = unix_ms(world);
            Redis::at(world, 1).run(&(for_keys(set) + "; SET long 1 EX 9000")).await;
            world.servers().into_iter().for_each(|node| world.kill(node));
            world.sleep_ms(down_s * 1000).await;
            world.start_all(false);
            world.sleep_ms(if read.starts_with("SET") { STARTED_MS } else { 0 }).await;
            let found = once_started(world, 2, &for_keys(read)).await;
            assert_eq!(found, for_keys("(nil)"), "{read} after {down_s} s");
            let left: i64 = once_started(world, 3, "PTTL long").await.parse().unwrap();
            let late_ms = unix_ms(world) + left - began_ms - 9_000_000;
            assert!((0..1000).contains(&late_ms), "{late_ms} ms late after {down_s} s");
            world.sleep_ms(STARTED_MS).await;
        }
    });
}

#[test]
fn key_that_has_ended_during_a_downtime_is_not_served() {
    counts_downtime(Options::servers(3));
    counts_downtime(grown());
}

#[test]
fn downtime_counts_although_one_clock_is_wrong() {
    for (by_ms, third_ms) in [(-9000, 1000), (-HOUR_MS, 20_000), (HOUR_MS, 20_000)] {
        with_clocks(Options::servers(3), async |world| {
            Redis::at(world, 1).run("SET otp 1 EX 8; SET long 1 EX 100").await;
            world.jump_clock(NodeId(1), by_ms);
            world.servers().into_iter().for_each(|node| world.kill(node));
            world.sleep_ms(12_000).await;
            [1, 2].into_iter().for_each(|node| world.start(NodeId(node), false));
            let third = async {
                world.sleep_ms(third_ms).await;
                world.start(NodeId(3), false);
            };
            let (found, ()) = tokio::join!(once_started(world, 1, "GET otp; GET long"), third);
            assert_eq!(found, "(nil); 1", "with {by_ms} ms");
        });
    }
}

#[test]
fn downtime_that_a_wrong_clock_has_hidden_shortens_no_later_lock() {
    for by_ms in [-HOUR_MS, -5000, HOUR_MS] {
        with_clocks(Options::servers(3), async |world| {
            Redis::at(world, 1).run("SET old 1 EX 1000").await;
            world.jump_clock(NodeId(1), by_ms);
            world.servers().into_iter().for_each(|node| world.kill(node));
            world.sleep_ms(12_000).await;
            [1, 2].into_iter().for_each(|node| world.start(NodeId(node), false));
            world.sleep_ms(STARTED_MS).await;
            let began_ms = unix_ms(world);
            once_started(world, 2, "SET lock a EX 10").await;
            world.start(NodeId(3), false);
            for _ in 0..20 {
                let left: i64 =
                    once_started(world, 3, "SET k v; PTTL lock").await[4..].parse().unwrap();
                assert!(unix_ms(world) + left >= began_ms + 10_000, "{left} ms with {by_ms} ms");
                world.sleep_ms(200).await;
            }
        });
    }
}

#[test]
fn restart_beside_a_running_node_ends_no_key_although_both_clocks_are_wrong() {
    for by_ms in [-HOUR_MS, HOUR_MS] {
        with_clocks(Options::servers(3), async |world| {
            Redis::at(world, 1).run("SET lock 1 EX 100").await;
            world.jump_clock(NodeId(1), by_ms);
            world.jump_clock(NodeId(2), -by_ms);
            world.sleep_ms(STARTED_MS).await;
            [1, 3].into_iter().for_each(|node| world.kill(NodeId(node)));
            world.sleep_ms(12_000).await;
            world.start(NodeId(1), false);
            for node in [1, 2] {
                let left = once_started(world, node, "SET k v; TTL lock").await;
                assert!((80..100).contains(&left[4..].parse::<i64>().unwrap()), "{left}");
            }
        });
    }
}

#[test]
fn step_of_all_clocks_moves_the_calendar_and_no_time_to_live() {
    with_clocks(Options::servers(3), async |world| {
        let mut redis = Redis::at(world, 1);
        redis.run("SET lock 1 EX 100").await;
        for by_ms in [-24 * HOUR_MS, 48 * HOUR_MS] {
            world.servers().into_iter().for_each(|node| world.jump_clock(node, by_ms));
            for node in 1..=3 {
                Redis::at(world, node).run("INCR count").await;
            }
            world.sleep_ms(3000).await;
        }
        assert_eq!(redis.run("TTL lock; GET count").await, "94; 6");
        let id = redis.run("XADD stream * a b").await;
        let id_ms: i64 = id.split('-').next().unwrap().parse().unwrap();
        assert!((id_ms - 24 * HOUR_MS - unix_ms(world)).abs() < 200, "{id}");
    });
}

#[test]
fn scripts_of_one_group_never_see_the_same_time() {
    on_each_engine(Options::servers(3), async |world| {
        let times = Rc::new(RefCell::new(BTreeSet::new()));
        let clients = (0..6).map(|client| {
            let (mut redis, times) = (Redis::at(world, client % 3 + 1), times.clone());
            Box::pin(async move {
                let script = "EVAL redis.call('incr',KEYS[1])return(redis.call('time')) 1 k";
                let replies = redis.run(&pipeline(vec![script.to_owned(); 600])).await;
                let time = |reply: &str| {
                    let (seconds, micros) = reply.split_once(' ').unwrap();
                    (seconds.parse::<u64>().unwrap(), micros.parse::<u64>().unwrap())
                };
                let own = Vec::from_iter(replies.split("; ").map(time));
                assert!(own.is_sorted());
                times.borrow_mut().extend(own);
            }) as Task
        });
        all(world, clients).await;
        assert_eq!(times.borrow().len(), 3600);
    });
}
