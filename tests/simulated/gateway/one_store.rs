//! Several groups answer as one store.

use std::{cell::Cell, rc::Rc};

use quorate_kvserver::HashSlot;
use quorate_protocol::{GroupId, NodeId};
use quorate_shardmaster::ShardId;
use quorate_sim::World;

use super::{
    Redis, Task, all,
    dead_group::{SHARDS, key_of, nine_nodes},
    freeze, grown, on_each_engine, pipeline, prepared,
};

#[test]
fn dbsize_and_keys_never_miss_a_key_that_is_renamed() {
    on_each_engine(grown(), async |world| {
        let mut redis = Redis::at(world, 1);
        redis.run(&pipeline((0..50).map(|number| format!("SET other{number} v")))).await;
        redis.run("SET k0 v").await;
        let is_over = Rc::new(Cell::new(false));
        let is_watched = is_over.clone();
        let renamer = Box::pin(async move {
            for number in 0..300 {
                redis.run(&format!("RENAME k{number} k{}", number + 1)).await;
            }
            is_over.set(true);
        }) as Task;
        let mut redis = Redis::at(world, 2);
        let counter = Box::pin(async move {
            let mut looks = 0;
            while !is_watched.get() {
                assert_eq!(redis.run("DBSIZE").await, "51");
                assert_eq!(redis.run("KEYS k*").await.matches('k').count(), 1);
                looks += 1;
            }
            assert!(looks > 20, "only {looks} looks");
        }) as Task;
        all(world, [renamer, counter]).await;
    });
}

fn limit_disk(world: &World, node: u32, is_full: bool) {
    let disk = world.disk(NodeId(node));
    disk.set_bytes_max(is_full.then(|| disk.counters().bytes_stored + 100_000));
}

#[test]
fn write_on_several_groups_asks_the_disks_of_those_that_it_touches() {
    on_each_engine(nine_nodes(), async |world| {
        let keys = [key_of(world, GroupId(1)).await, key_of(world, GroupId(2)).await];
        let mut redis = Redis::at(world, 1);
        for (full, nodes) in [(0, 4..=6), (1, 7..=9)] {
            let (near, far) = (&keys[1 - full], &keys[full]);
            redis.run(&format!("MSET {near} 1 {far} 1")).await;
            nodes.clone().for_each(|node| limit_disk(world, node, true));
            while redis.ask(&format!("SET {far} 1")).await == "OK" {
                world.sleep_ms(100).await;
            }
            let many =
                Vec::from_iter((0..20).map(|number| format!("{{{near}}}{number} 2"))).join(" ");
            for write in [
                format!("MSET {near} 2 {far} 2"),
                format!("MSET {many} {far} 2"),
                format!("RENAME {near} {far}"),
                format!("LMOVE {{{near}}}list {{{far}}}list LEFT LEFT"),
                format!("MULTI; SET {near} 2; SET {far} 2; EXEC"),
                format!("EVAL redis.call('set',KEYS[2],2) 2 {near} {far}"),
                format!("EVAL redis.call('set',ARGV[1],2) 1 {near} {far}"),
            ] {
                let reply = redis.ask(&write).await;
                assert!(reply.contains("(error) MISCONF"), "{write}: {reply}");
            }
            assert_eq!(redis.run(&format!("MGET {near} {far}; MSET {many}")).await, "1 1; OK");
            redis.run(&format!("RENAME {far} {{{near}}}out; RENAME {{{near}}}out {near}")).await;
            assert_eq!(redis.run(&format!("DEL {near} {far}")).await, "1");
            nodes.for_each(|node| limit_disk(world, node, false));
            while redis.ask(&format!("SET {far} 1")).await != "OK" {
                world.sleep_ms(100).await;
            }
            world.sleep_ms(3000).await;
        }
    });
}

/// Follows redirections from a node, and returns the nodes that it has asked.
async fn route(world: &World, mut node: u32, key: &str) -> Vec<u32> {
    let mut asked = vec![];
    while asked.len() < 6 {
        asked.push(node);
        let reply = Redis::at(world, node).ask(&format!("SET {key} v")).await;
        let Some((_, to)) = reply.strip_prefix("(error) MOVED").and_then(|it| it.split_once('n'))
        else {
            assert_eq!(reply, "OK");
            return asked;
        };
        node = to.split(':').next().unwrap().parse().unwrap();
        world.sleep_ms(5).await;
    }
    panic!("the redirections go in a circle: {asked:?}");
}

#[test]
fn redirections_end_at_the_new_group_of_a_shard() {
    prepared(
        nine_nodes(),
        |world| world.redirects.set(true),
        async |world| {
            // It is not the first shard of its group, which the nodes probe.
            let key = key_of(world, GroupId(1)).await;
            let shard = ShardId::of_slot(HashSlot::of(key.as_bytes()).number(), SHARDS);
            for (group, nodes) in [(2, 7..=9), (1, 4..=6), (2, 7..=9)] {
                Redis::at(world, 1).run(&format!("SHARDS MOVE s{} g{group}", shard.0)).await;
                world.sleep_ms(5000).await;
                for node in 1..=9 {
                    let asked = route(world, node, &key).await;
                    assert!(nodes.contains(&asked[asked.len() - 1]), "{asked:?}");
                }
            }
        },
    );
}

#[test]
fn script_that_needs_a_frozen_group_stops_locking_the_keys_of_others() {
    on_each_engine(nine_nodes(), async |world| {
        let (near, far) = (key_of(world, GroupId(1)).await, key_of(world, GroupId(2)).await);
        let script = format!("EVAL return(redis.call('incr',KEYS[2])) 2 {near} {far}");
        let (mut redis, mut other) = (Redis::at(world, 1), Redis::at(world, 2));
        (7..=9).for_each(|node| freeze(world, node, true));
        assert!(redis.ask(&script).await.starts_with("(error) TRYAGAIN"));
        for _ in 0..3 {
            redis.send(&script).await;
            world.sleep_ms(100).await;
            let began = world.elapsed();
            other.run(&format!("INCR {near}")).await;
            assert!((world.elapsed() - began).as_millis() < 100);
            assert!(redis.receive().await.starts_with("(error) TRYAGAIN"));
        }
        (7..=9).for_each(|node| freeze(world, node, false));
        world.sleep_ms(3000).await;
        assert_eq!(redis.run(&script).await, "1");
    });
}

#[test]
fn dbsize_whose_coordinator_dies_holds_up_no_other_group() {
    on_each_engine(nine_nodes(), async |world| {
        let (key, mut stalls) = (key_of(world, GroupId(2)).await, 0);
        for after_ms in 2..16 {
            let mut counter = Redis::at(world, 1);
            counter.send(["DBSIZE", "KEYS *"][after_ms as usize % 2]).await;
            world.sleep_ms(after_ms).await;
            (4..=6).for_each(|node| freeze(world, node, true));
            world.sleep_ms(100).await;
            let began = world.elapsed();
            while Redis::at(world, 7).ask(&format!("GET {key}")).await != "(nil)" {
                assert!((world.elapsed() - began).as_secs() < 4, "after {after_ms} ms");
            }
            stalls += u32::from((world.elapsed() - began).as_secs() > 0);
            counter.receive().await;
            (4..=6).for_each(|node| freeze(world, node, false));
            world.sleep_ms(5000).await;
            assert_eq!(counter.run("DBSIZE").await, "0");
        }
        assert!(stalls > 0, "no lock was held");
    });
}

#[test]
fn mset_with_another_later_pair_under_a_used_serial_is_an_error() {
    on_each_engine(nine_nodes(), async |world| {
        let (near, far) = (key_of(world, GroupId(1)).await, key_of(world, GroupId(2)).await);
        // Together they run in batches.
        let clients = (0..8).map(|number| {
            let (mut redis, far) = (Redis::at(world, 1), format!("{{{far}}}{number}"));
            let once = format!("QUORATE.ONCE s{number} 1 MSET {{{near}}}{number} 1");
            Box::pin(async move {
                for _ in 0..2 {
                    assert_eq!(redis.run(&format!("{once} {far} 2")).await, "OK");
                    for other in [format!("{once} {far} 3"), once.clone()] {
                        assert!(redis.ask(&other).await.starts_with("(error) ERR not executed"));
                    }
                }
            }) as Task
        });
        all(world, clients).await;
    });
}
