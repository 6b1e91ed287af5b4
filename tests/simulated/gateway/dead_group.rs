//! A healthy group serves its keys and checks its users, whatever happens to another group (GATEWAY-9).

use quorate_kvserver::HashSlot;
use quorate_protocol::{GroupId, NodeId};
use quorate_shardmaster::{Command, Reply, ShardId};
use quorate_sim::{Client, Options, Sharding, World};

use super::{Redis, freeze, on_each_engine};

pub(super) const SHARDS: u16 = 1024;
/// A node of the shardmaster, and one of g2.
const HEALTHY: [u32; 2] = [1, 7];

/// The shardmaster is on the nodes 1 to 3, g1 on 4 to 6, and g2 on 7 to 9.
pub(super) fn nine_nodes() -> Options {
    Options::sharded(Sharding { shards: SHARDS, groups: 2, first: 1, replicas: 3, apart: true })
}

pub(super) async fn key_of(world: &World, group: GroupId) -> String {
    let reply = Client::new(world, vec![]).administer(Command::Query { number: None }).await;
    let Reply::Configuration(now) = reply else { panic!("{reply:?}") };
    assert_eq!(now.owner(ShardId(0)), Some(GroupId(1)), "a new node asks g1 for the users");
    let owner =
        |key: &String| now.owner(ShardId::of_slot(HashSlot::of(key.as_bytes()).number(), SHARDS));
    (0..).map(|number: u32| number.to_string()).find(|key| owner(key) == Some(group)).unwrap()
}

/// Writes a key, with pauses in which the nodes' copies of the users expire.
async fn check_served(world: &World, key: &str) {
    for pause_ms in [0, 300, 1000, 1000, 6000] {
        world.sleep_ms(pause_ms).await;
        for node in HEALTHY {
            let began = world.elapsed();
            Redis::at(world, node).run(&format!("INCR {key}; GET {key}")).await;
            let took = world.elapsed() - began;
            assert!(took.as_millis() < 500, "n{node} took {took:?} after {pause_ms} ms");
        }
    }
}

fn g2_survives(harm: fn(&World)) {
    on_each_engine(nine_nodes(), async |world| {
        let key = key_of(world, GroupId(2)).await;
        harm(world);
        check_served(world, &key).await;
        Redis::at(world, 1).run("SHARDS LEAVE g1").await;
        check_served(world, &key).await;
        for node in HEALTHY.map(NodeId) {
            world.kill(node);
            world.start(node, false);
        }
        world.sleep_ms(3000).await;
        check_served(world, &key).await;
    });
}

#[test]
fn healthy_group_serves_beside_a_dead_one() {
    g2_survives(|world| (4..=6).for_each(|node| world.kill(NodeId(node))));
}

#[test]
fn healthy_group_serves_beside_one_without_a_majority() {
    g2_survives(|world| (4..=5).for_each(|node| world.kill(NodeId(node))));
}

#[test]
fn healthy_group_serves_beside_a_frozen_one() {
    g2_survives(|world| (4..=6).for_each(|node| freeze(world, node, true)));
}

#[test]
fn node_that_missed_a_revocation_learns_it_from_the_healthy_group() {
    on_each_engine(nine_nodes(), async |world| {
        let (key, admin) = (key_of(world, GroupId(2)).await, &mut Redis::at(world, 7));
        admin.run("ACL SETUSER shop on >old ~* +@all").await;
        let shop = &mut Redis::at(world, 1);
        shop.run(&format!("AUTH shop old; SET {key} 1")).await;
        world.net.disconnect(NodeId(1));
        admin.run("ACL SETUSER shop <old >new -set").await;
        assert!(shop.ask(&format!("SET {key} 2")).await.contains("CLUSTERDOWN"));
        (4..=6).for_each(|node| world.kill(NodeId(node)));
        Redis::at(world, 2).run("SHARDS LEAVE g1").await;
        world.net.connect(NodeId(1));
        world.sleep_ms(200).await;
        assert!(Redis::at(world, 1).ask("AUTH shop old").await.contains("WRONGPASS"));
        assert!(shop.ask(&format!("SET {key} 3")).await.contains("NOPERM"));
        assert_eq!(Redis::at(world, 1).run(&format!("AUTH shop new; GET {key}")).await, "OK; 1");
    });
}

#[test]
fn node_refuses_commands_if_no_group_tells_the_users() {
    on_each_engine(nine_nodes(), async |world| {
        (4..=9).for_each(|node| freeze(world, node, true));
        let (began, client) = (world.elapsed(), &mut Redis::at(world, 1));
        assert!(client.ask("PUBLISH news 1").await.contains("cannot check users"));
        assert!((world.elapsed() - began).as_millis() < 2500, "{:?}", world.elapsed() - began);
        assert_eq!(client.ask("PING").await, "PONG");
    });
}
