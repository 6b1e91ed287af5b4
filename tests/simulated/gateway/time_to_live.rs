//! Moves and outages neither shorten nor lengthen a time to live.

use std::time::Duration;

use quorate_protocol::NodeId;
use quorate_sim::{Options, Sharding, World};

use super::{Redis, on_each_engine};

const TTL_MS: u64 = 600_000;
/// How long the store stays without writes.
const IDLE_MS: u64 = 20_000;
/// A group serves again this long after a fault has ended.
const HEALED_MS: u64 = 3000;
/// The time that messages between nodes may add.
const LATE_MAX: Duration = Duration::from_millis(500);

/// The time at which a key and a hash field were given their TTLs.
struct Written {
    sent: Duration,
    acknowledged: Duration,
}

impl Written {
    async fn at(world: &World) -> Written {
        let sent = world.elapsed();
        let commands =
            format!("HSET h field v; SET k v PX {TTL_MS}; HPEXPIRE h {TTL_MS} FIELDS 1 field");
        Redis::at(world, 1).run(&commands).await;
        let acknowledged = world.elapsed();
        for node in 1..=3 {
            Redis::at(world, node).run("GET k").await;
        }
        Written { sent, acknowledged }
    }

    async fn check(&self, world: &World, via: u32) {
        let least = world.elapsed() - self.acknowledged;
        let left = Redis::at(world, via).run("PTTL k; HPTTL h FIELDS 1 field").await;
        let most = world.elapsed() - self.sent;
        for left in left.split("; ") {
            let passed = Duration::from_millis(TTL_MS - left.parse::<u64>().unwrap());
            assert!(passed <= most, "{passed:?} have counted after {most:?}");
            assert!(passed + LATE_MAX >= least, "only {passed:?} have counted after {least:?}");
        }
    }
}

#[test]
fn ttl_keeps_running_without_a_majority() {
    on_each_engine(Options::servers(3), async |world| {
        let written = Written::at(world).await;
        let leader = world.leader().await.unwrap();
        let (survivor, others) = (leader.0 % 3 + 1, [NodeId((leader.0 + 1) % 3 + 1), leader]);
        others.into_iter().for_each(|node| world.kill_process(node));
        world.sleep_ms(IDLE_MS).await;
        others.into_iter().for_each(|node| world.start(node, false));
        world.sleep_ms(HEALED_MS).await;
        written.check(world, others[0].0).await;
        Redis::at(world, survivor).run("SET other v").await;
        written.check(world, survivor).await;
    });
}

#[test]
fn ttl_keeps_running_while_writes_wait_for_a_leader() {
    on_each_engine(Options::servers(3), async |world| {
        let written = Written::at(world).await;
        world.net.set_loss(1000);
        let clients = [1, 2, 3].map(|node| Redis::at(world, node));
        for client in &clients {
            client.send("INCR waiting").await;
        }
        world.sleep_ms(IDLE_MS).await;
        world.net.set_loss(0);
        world.sleep_ms(HEALED_MS).await;
        Redis::at(world, 1).run("SET other v").await;
        written.check(world, 1).await;
    });
}

#[test]
fn migrating_shard_keeps_its_ttls_after_a_leader_change() {
    let sharding = Sharding { shards: 1, groups: 2, first: 1, replicas: 3, apart: false };
    on_each_engine(Options::sharded(sharding), async |world| {
        let move_to = async |group| {
            Redis::at(world, 1).run(&format!("SHARDS MOVE s0 {group}")).await;
            world.sleep_ms(HEALED_MS).await;
            assert_eq!(world.view(NodeId(1), group).await.unwrap().serving, 1);
        };
        move_to(sharding.groups()[0]).await;
        let written = Written::at(world).await;
        world.sleep_ms(IDLE_MS).await;
        for node in world.servers() {
            world.kill_process(node);
            world.start(node, false);
            world.sleep_ms(HEALED_MS).await;
            Redis::at(world, node.0).run("GET k").await;
        }
        move_to(sharding.groups()[1]).await;
        written.check(world, 1).await;
    });
}
