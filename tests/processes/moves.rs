//! A large shard moves between groups of real processes while clients write to it.

use std::{env, thread, time::Duration};

use quorate_test_support::size::sized;
use serde_json::Value;

use crate::{
    common::{Cluster, ask, http_get, now, on_either_engine, pause, wait_until},
    groups::settled,
    growth::await_level,
};

const KEYS: u64 = 20_000;

/// The status of a group's replica on the first node.
fn status(cluster: &Cluster, group: u32) -> Option<Value> {
    let status: Value = serde_json::from_str(&http_get(cluster.debug(0), "/debug/status")?).ok()?;
    status["groups"].as_array()?.iter().find(|status| status["group"] == group).cloned()
}

/// The bytes of the shard that the new owner has received, while the copy is incomplete.
fn bytes_copied(cluster: &Cluster) -> Option<u64> {
    let awaited = &status(cluster, 2)?["shards"]["moving"][0];
    let (bytes, total) = (awaited["bytes"].as_u64()?, awaited["total"].as_u64()?);
    (bytes > 0 && bytes < total).then_some(bytes)
}

#[test]
fn a_shard_is_served_while_it_is_copied_and_keeps_every_change() {
    on_either_engine(|engine| {
        let mut cluster = Cluster::of(engine, 3).sharded(2, 1);
        cluster.start_all();
        // Only a group of the newest feature level copies in rounds.
        for group in [1, 2] {
            let level = || status(&cluster, group)?["feature_level"].as_u64();
            wait_until("the group has the level", || level().filter(|level| *level >= 4));
        }
        let (mut connection, value) = (cluster.connect(0), "v".repeat(400));
        for first in (0..KEYS).step_by(1000) {
            let pairs: Vec<_> = (first..first + 1000).map(|key| (key, &value)).collect();
            redis::cmd("MSET").arg(pairs).exec(&mut connection).expect("nothing fails");
        }
        let (mut deleted, mut served_meanwhile) = (0, 0);
        thread::scope(|scope| {
            let mover = scope.spawn(|| {
                ask::<u64>(&cluster, 1, &["SHARDS", "MOVE", "s0", "g2"]);
                wait_until("the shard has moved", || {
                    (status(&cluster, 2)?["shards"]["serving"] == 1).then_some(())
                });
            });
            while !mover.is_finished() {
                let before = bytes_copied(&cluster);
                let mut writes = redis::pipe();
                let answers = writes.del(deleted).incr("count", 1).query(&mut connection);
                deleted += 1;
                assert_eq!(answers, Ok((1, deleted)));
                served_meanwhile += u64::from(before.and(bytes_copied(&cluster)).is_some());
            }
        });
        settled(&cluster);
        assert!(served_meanwhile > 0, "none of {deleted} writes was answered during the copy");
        assert_eq!(ask::<u64>(&cluster, 2, &["GET", "count"]), deleted);
        assert_eq!(ask::<u64>(&cluster, 2, &["DBSIZE"]), KEYS + 1 - deleted);
    });
}

/// Returns the command that adds items to a collection of this kind. The collection has the name of its kind.
fn add(kind: &str, items: std::ops::Range<u64>) -> redis::Pipeline {
    let (mut pipeline, text) = (redis::pipe(), |item: u64| format!("{item:0100}"));
    match kind {
        "list" => pipeline.rpush(kind, Vec::from_iter(items.map(text))),
        "hash" => pipeline.hset_multiple(kind, &Vec::from_iter(items.map(|it| (it, text(it))))),
        "ranks" => pipeline.zadd_multiple(kind, &Vec::from_iter(items.map(|it| (it, text(it))))),
        _ => items.fold(&mut pipeline, |pipeline, item| {
            pipeline.cmd("XADD").arg((kind, "*", "job", text(item)))
        }),
    };
    pipeline
}

/// `QUORATE_ITEMS=1000000` gives each collection 100 MB.
#[test]
fn large_collections_move_once_while_they_are_written() {
    const KINDS: [(&str, &str); 4] =
        [("list", "LLEN"), ("hash", "HLEN"), ("ranks", "ZCARD"), ("stream", "XLEN")];
    let items =
        env::var("QUORATE_ITEMS").map_or(sized(10_000, 20_000), |items| items.parse().unwrap());
    on_either_engine(|engine| {
        let mut cluster = Cluster::of(engine, 3).sharded(2, 1);
        cluster.start_all();
        await_level(cluster.debug(0));
        let mut connection = cluster.connect(0);
        for ((kind, _), first) in (0..items).step_by(1000).flat_map(|at| KINDS.map(|it| (it, at))) {
            add(kind, first..first + 1000).exec(&mut connection).expect("nothing fails");
        }
        let (begun, mut written, mut longest) = (now(), 0, Duration::ZERO);
        ask::<u64>(&cluster, 1, &["SHARDS", "MOVE", "s0", "g2"]);
        while wait_until("the status", || status(&cluster, 2))["shards"]["serving"] != 1 {
            for _ in 0..20 {
                // Each collection gets up to 1,000 writes a second. A busy machine must not let the pipeline grow.
                let due = (begun.elapsed().as_millis() as u64).min(written + 10);
                let mut writes = redis::pipe();
                for (item, (kind, _)) in (written..due).flat_map(|at| KINDS.map(|it| (at, it))) {
                    let one = add(kind, items + item..items + item + 1);
                    one.cmd_iter().for_each(|command| _ = writes.add_command(command.clone()));
                }
                let sent = now();
                if !writes.is_empty() {
                    writes.exec(&mut connection).expect("no write fails");
                }
                (written, longest) = (due, longest.max(sent.elapsed()));
                pause(5);
            }
        }
        println!("{engine:?}: moved in {:?}, the longest pause was {longest:?}", begun.elapsed());
        for (kind, length) in KINDS {
            assert_eq!(ask::<u64>(&cluster, 2, &[length, kind]), items + written, "{kind}");
        }
        assert!((0..3).all(|node| !cluster.log(node).contains("kept changing")));
    });
}
