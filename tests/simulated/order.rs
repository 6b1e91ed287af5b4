//! The operations of one pipeline keep their order, whatever their shards and groups.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use quorate_clerk::{Order, Outcome};
use quorate_kvserver::{Op, Reply, Value};
use quorate_node::config::Engine;
use quorate_protocol::{
    FeatureLevel, GroupId,
    planted_bugs::{Bug, plant},
};
use quorate_shardmaster::Command;
use quorate_sim::{Client, ENGINES, Options, Sharding, for_each_seed, run};
use quorate_test_support::size::{sample, sized};

use crate::shards::{SHARDS, key, row};

fn command(words: &[&str]) -> Op {
    Op::command(words.iter().map(|word| word.to_string()))
}

fn number(outcome: &Outcome) -> i64 {
    match outcome {
        Outcome::Done(Reply::Redis(Value::Integer(number))) => *number,
        other => panic!("{other:?}"),
    }
}

/// One client appends to some keys in turn, and another reads their lengths in reverse order. So no
/// length may be smaller than the previous one. Meanwhile another group keeps borrowing one of the
/// keys. With `is_spread`, the keys alternate between both groups. Returns the lengths that break the rule.
fn disorder(engine: Engine, seed: u64, is_spread: bool) -> Option<Vec<i64>> {
    run(seed, Options { engine, ..Options::sharded(Sharding::LABS) }, async |world| {
        world.servers().into_iter().for_each(|node| world.install(node, FeatureLevel::NEWEST));
        world.start_all(false);
        let [writer, reader, borrower] = [(); 3].map(|()| Client::new(&world, vec![]));
        writer.administer(Command::Form { shards: SHARDS }).await;
        let groups = [100, 101].map(GroupId).map(|group| (group, world.members(group)));
        writer.administer(Command::Join { groups: groups.into() }).await;
        let quorate_shardmaster::Reply::Configuration(configuration) =
            writer.administer(Command::Query { number: None }).await
        else {
            panic!("a query returns a configuration");
        };
        let keys_of = |group| -> Vec<String> {
            configuration.shards_of(GroupId(group)).map(|shard| key(shard.0, "")).collect()
        };
        let (mut keys, foreign) = (keys_of(101), keys_of(100));
        for at in [1, 3].into_iter().filter(|_| is_spread) {
            keys[at].clone_from(&foreign[at]);
        }
        let borrowing = command(&["msetnx", &foreign[0], "x", &keys[2], "x"]);
        writer.run(command(&["set", &foreign[0], "x"])).await;
        while !matches!(writer.run(borrowing.clone()).await, Outcome::Done(Reply::Redis(_))) {
            assert!(world.elapsed().as_secs() < 30, "the groups never lend keys");
            world.sleep_ms(50).await;
        }

        let is_over = Rc::new(Cell::new(false));
        let keep = async |client: &Client, ops: Vec<Op>| {
            while !is_over.get() {
                client.pipeline_in(Order::bundled(1), ops.clone()).await;
                world.sleep_ms(world.below(3)).await;
            }
        };
        let appends = keys.iter().cycle().take(20).map(|key| command(&["append", key, "x"]));
        let measure = async {
            let lengths: Vec<Op> = keys.iter().rev().map(|key| command(&["strlen", key])).collect();
            let mut found = None;
            for _ in 0..100 {
                let outcomes = reader
                    .pipeline_in(Order::bundled(1), lengths.clone())
                    .await
                    .expect("no clerk crashes");
                let lengths: Vec<i64> = outcomes.iter().map(number).collect();
                found = found.or((!lengths.is_sorted()).then_some(lengths));
            }
            is_over.set(true);
            found
        };
        tokio::join!(biased; keep(&writer, appends.collect()), keep(&borrower, vec![borrowing]), measure).2
    })
}

#[test]
#[ignore = "long"]
fn a_pipeline_keeps_its_order_while_one_of_its_keys_is_lent() {
    for_each_seed("order", sized(1, 2), |seed| {
        for &engine in sample(&ENGINES) {
            assert_eq!(disorder(engine, seed, false), None, "{engine}");
            assert_eq!(disorder(engine, seed, true), None, "{engine}, on two groups");
        }
    });
    for bug in [Bug::ShardsOvertakeEachOther, Bug::ReadsOvertakeEachOther] {
        plant(Some(bug));
        let is_found = (1..=10).any(|seed| disorder(Engine::Raft, seed, false).is_some());
        plant(None);
        assert!(is_found, "{bug} was not found");
    }
}

#[test]
fn pipeline_keeps_per_key_order_despite_shard_moves_and_message_loss() {
    row("moving pipeline", 64 * 1024, async |lab| {
        for node in lab.world.servers() {
            lab.world.install(node, FeatureLevel::NEWEST);
        }
        lab.world.restart_all().await;
        lab.join(&[100]).await;
        let (writer, is_over) = (Client::new(&lab.world, vec![]), Cell::new(false));
        let write = async {
            let mut lengths = [0; SHARDS as usize];
            while !is_over.get() {
                let shards: Vec<u16> =
                    (0..200).map(|_| lab.world.below(SHARDS.into()) as u16).collect();
                let ops = shards.iter().map(|shard| command(&["incr", &key(*shard, "")]));
                let outcomes = writer
                    .pipeline_in(Order::bundled(1), ops.collect())
                    .await
                    .expect("no clerk crashes");
                for (shard, outcome) in shards.into_iter().zip(&outcomes) {
                    lengths[usize::from(shard)] += 1;
                    assert_eq!(number(outcome), lengths[usize::from(shard)], "shard {shard}");
                }
                lab.world.sleep_ms(lab.world.below(20)).await;
            }
        };
        let change = async {
            for permille in [0, 30] {
                lab.world.net.set_loss(permille);
                lab.join(&[101, 102]).await;
                lab.settle().await;
                lab.leave(&[100, 101]).await;
                lab.settle().await;
                lab.join(&[100]).await;
                lab.leave(&[102]).await;
            }
            lab.settle().await;
            is_over.set(true);
        };
        tokio::join!(biased; write, change);
    });
}

/// Three connections share a clerk, and each sends increments without waiting for replies, while
/// messages get lost. With `is_moving`, the shards also move. Returns how many increments ran out of order.
fn overtakers(engine: Engine, seed: u64, is_moving: bool) -> usize {
    run(seed, Options { engine, ..Options::sharded(Sharding::LABS) }, async |world| {
        world.servers().into_iter().for_each(|node| world.install(node, FeatureLevel::NEWEST));
        world.start_all(false);
        let [client, operator] = [(); 2].map(|()| Client::new(&world, vec![]));
        let join = |group| {
            let groups = [(GroupId(group), world.members(GroupId(group)))].into();
            operator.administer(Command::Join { groups })
        };
        operator.administer(Command::Form { shards: SHARDS }).await;
        join(100).await;
        world.sleep_ms(2000).await;
        world.net.set_loss(30);

        let (counts, overtakers) = (RefCell::new(BTreeMap::new()), Cell::new(0));
        let send = async |stream: u64| {
            for _ in 0..60 {
                let name = |_| key(world.below(SHARDS.into()) as u16, &stream.to_string());
                let keys: Vec<String> = (0..=world.below(4)).map(name).collect();
                let count = |key: &String| {
                    *counts.borrow_mut().entry(key.clone()).and_modify(|n| *n += 1).or_insert(1)
                };
                let expected: Vec<i64> = keys.iter().map(count).collect();
                let ops = keys.iter().map(|key| command(&["incr", key])).collect();
                let outcomes =
                    client.pipeline_in(Order::of(stream), ops).await.expect("no clerk crashes");
                let wrong = outcomes.iter().map(number).zip(expected).filter(|(is, due)| is != due);
                overtakers.set(overtakers.get() + wrong.count());
                world.sleep_ms(world.below(20)).await;
            }
        };
        let connection =
            async |stream| tokio::join!(biased; send(stream), send(stream), send(stream));
        let moves = async {
            for (comes, goes) in [(101, 100), (102, 101)].into_iter().filter(|_| is_moving) {
                join(comes).await;
                world.sleep_ms(500).await;
                let groups = vec![GroupId(goes)];
                operator.administer(Command::Leave { groups, even_the_last: false }).await;
            }
        };
        tokio::join!(biased; connection(1), connection(2), connection(3), moves);
        overtakers.get()
    })
}

#[test]
fn connections_that_share_a_clerk_each_keep_their_order() {
    for_each_seed("shared clerk", sized(1, 2), |seed| {
        for (engine, is_moving) in ENGINES.into_iter().flat_map(|one| [(one, false), (one, true)]) {
            assert_eq!(overtakers(engine, seed, is_moving), 0, "{engine}, moving: {is_moving}");
        }
    });
    plant(Some(Bug::AcknowledgedByShard));
    let is_found = (1..=10).any(|seed| overtakers(Engine::Raft, seed, false) > 0);
    plant(None);
    assert!(is_found, "the planted bug was not found");
}
