//! A large shard moves between groups of real processes while clients write to it.

use std::thread;

use serde_json::Value;

use crate::{
    common::{Cluster, ask, http_get, on_each_engine, wait_until},
    groups::settled,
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
#[ignore = "long"]
fn a_shard_is_served_while_it_is_copied_and_keeps_every_change() {
    on_each_engine(|engine| {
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
