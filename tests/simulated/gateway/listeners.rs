//! Subscribers, caches and settings are those of the whole store.

use std::time::Duration;

use quorate_kvserver::Value;
use quorate_protocol::NodeId;
use quorate_shardmaster::ShardId;
use quorate_sim::{Options, Sharding};

use super::{
    Redis, freeze, on_each_engine, pipeline, text,
    waiters::{move_shard, two_groups},
};

#[test]
fn subscribers_of_a_dead_or_frozen_node_stop_counting() {
    on_each_engine(Options::servers(5), async |world| {
        let mut subscribers = Vec::from_iter((2..=4).map(|node| Redis::at(world, node)));
        for subscriber in &mut subscribers {
            subscriber.run("SUBSCRIBE news").await;
        }
        let mut publisher = Redis::at(world, 1);
        assert_eq!(publisher.run("PUBLISH news first").await, "3");
        assert_eq!(subscribers[1].receive().await, "message news first");
        world.kill(NodeId(2));
        freeze(world, 3, true);
        world.sleep_ms(6000).await;
        assert_eq!(publisher.run("PUBSUB NUMSUB news").await, "news 1");
        freeze(world, 3, false);
        world.sleep_ms(3000).await;
        assert_eq!(publisher.run("PUBLISH news second").await, "2");
        assert_eq!(subscribers[1].receive().await, "message news second");
    });
}

#[test]
fn message_goes_only_to_nodes_that_want_it() {
    on_each_engine(Options { keep_trace: true, ..Options::servers(3) }, async |world| {
        let mut subscriber = Redis::at(world, 2);
        subscriber.run("PSUBSCRIBE want*").await;
        Redis::at(world, 1).run("PUBLISH spurned 1; PUBLISH wanted 2").await;
        assert_eq!(subscriber.receive().await, "pmessage want* wanted 2");
        let trace = world.trace.tail(2000).to_string();
        let sent = Vec::from_iter(trace.lines().filter(|line| line.contains("Published")));
        assert!(
            !sent.is_empty() && sent.iter().all(|it| it.contains("wanted") && !it.contains("n3")),
            "{sent:?}"
        );
    });
}

#[test]
fn script_counts_the_channels_that_it_names_among_many_subscriptions() {
    on_each_engine(Options::servers(3), async |world| {
        let mut subscriber = Redis::at(world, 2);
        subscriber
            .run(&pipeline((0..1000).map(|number| format!("SUBSCRIBE channel{number}"))))
            .await;
        subscriber.run("PSUBSCRIBE *7").await;
        let script = "EVAL return{redis.call('publish',ARGV[1],1),redis.call('publish',KEYS[1],1)} 1 channel8 channel7";
        assert_eq!(Redis::at(world, 1).run(script).await, "2 1");
    });
}

#[test]
fn move_invalidates_only_its_own_keys() {
    on_each_engine(two_groups(), async |world| {
        let (mut reader, mut cache) = (Redis::at(world, 1), Redis::at(world, 1));
        let id = cache.run("CLIENT ID").await;
        cache.run("SUBSCRIBE __redis__:invalidate").await;
        reader.run(&format!("CLIENT TRACKING ON REDIRECT {id}")).await;
        world.sleep_ms(2000).await;
        reader.run("GET {a}moves; GET {b}stays").await;
        move_shard(world, ShardId(1)).await;
        world.sleep_ms(5000).await;
        assert_eq!(cache.receive().await, "message __redis__:invalidate {a}moves");
        assert_eq!(cache.run("PING").await, "pong ");
        Redis::at(world, 2).run("SET {b}stays 1").await;
        assert_eq!(cache.receive().await, "message __redis__:invalidate {b}stays");
    });
}

#[test]
fn new_cache_is_not_emptied_for_the_feed_of_a_former_one() {
    let sharding = Sharding { shards: 2, groups: 2, first: 1, replicas: 3, apart: true };
    on_each_engine(Options::sharded(sharding), async |world| {
        let mut cache = Redis::at(world, 4);
        cache.send("HELLO 3").await;
        cache.0.receive().await;
        // The new feed takes this long to begin.
        world.net.set_delay(Duration::from_millis(40), Duration::from_millis(40));
        for pause_ms in (2000..4200).step_by(70) {
            assert_eq!(cache.run("CLIENT TRACKING ON").await, "OK");
            world.sleep_ms(200).await;
            assert_eq!(cache.run("CLIENT TRACKING OFF").await, "OK");
            world.sleep_ms(pause_ms).await;
        }
    });
}

#[test]
fn script_flush_and_the_idle_timeout_reach_all_nodes() {
    on_each_engine(Options::servers(3), async |world| {
        let (mut operator, mut other) = (Redis::at(world, 1), Redis::at(world, 2));
        let digest = other.run("SCRIPT LOAD return").await;
        assert_eq!(operator.run(&format!("SCRIPT EXISTS {digest}")).await, "1");
        operator.run("SCRIPT FLUSH; CONFIG SET timeout 2 slowlog-max-len 5").await;
        assert_eq!(
            other.run(&format!("SCRIPT EXISTS {digest}; CONFIG GET timeout")).await,
            "0; timeout 2"
        );
        assert_eq!(operator.run("CONFIG GET slowlog-max-len").await, "slowlog-max-len 5");
        assert_eq!(other.0.receive().await, None);
    });
}

#[test]
fn invalidations_are_never_redirected_to_a_stranger() {
    on_each_engine(Options::servers(3), async |world| {
        let (mut reader, mut cache) = (Redis::at(world, 1), Redis::at(world, 2));
        let id = cache.run("CLIENT ID").await;
        assert!(
            reader
                .ask(&format!("CLIENT TRACKING ON REDIRECT {id}"))
                .await
                .contains("does not exist")
        );
    });
}

#[test]
fn invalidation_follows_a_reply_that_its_change_has_overtaken() {
    on_each_engine(Options::servers(3), async |world| {
        for mode in ["CLIENT TRACKING ON", "CLIENT TRACKING ON BCAST"] {
            let (mut reader, mut writer) = (Redis::at(world, 2), Redis::at(world, 1));
            reader.run(mode).await;
            reader.send("HELLO 3").await;
            reader.0.receive().await;
            for round in 1..200 {
                let read = ["GET k", "EVAL return\tredis.call('get','k') 0"][round % 2];
                reader.send(read).await;
                world.sleep_ms(world.below(3)).await;
                writer.run(&format!("SET k {round}")).await;
                world.sleep_ms(100).await;
                reader.send("PING").await;
                let mut cached = None;
                while let Some(frame) =
                    reader.0.receive().await.filter(|it| *it != Value::simple("PONG"))
                {
                    cached = (!matches!(frame, Value::Push(_))).then(|| text(&frame));
                }
                assert!(
                    cached.as_ref().is_none_or(|it| *it == round.to_string()),
                    "{mode}; {read}: {cached:?} in round {round}"
                );
            }
        }
    });
}

#[test]
fn client_with_noloop_hears_of_its_script_unless_it_changes_the_key_again() {
    on_each_engine(Options::servers(3), async |world| {
        let mut client = Redis::at(world, 2);
        world.sleep_ms(2000).await;
        client.run("CLIENT TRACKING ON BCAST NOLOOP").await;
        let script = "EVAL redis.call('mset','a',1,'b',1) 2 a b";
        client.send(&format!("HELLO 3; MULTI; {script}; SET a 2; EXEC")).await;
        world.sleep_ms(1000).await;
        client.send("PING").await;
        let mut heard = vec![];
        while let Some(frame) = client.0.receive().await.filter(|it| *it != Value::simple("PONG")) {
            heard.extend(matches!(frame, Value::Push(_)).then_some(frame));
        }
        let keys = Value::Array(vec![Value::bulk("b")]);
        assert_eq!(heard, [Value::Push(vec![Value::bulk("invalidate"), keys])]);
    });
}
