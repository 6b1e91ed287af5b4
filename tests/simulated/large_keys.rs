//! Large lists of several groups stay exact while commands move their items, their shards move, and servers die.

use std::{cell::Cell, collections::VecDeque};

use bytes::Bytes;
use quorate_clerk::{Outcome, Refusal};
use quorate_kvserver::{Op, Reply, Value};
use quorate_protocol::FeatureLevel;
use quorate_sim::{Client, Options, Sharding};
use quorate_test_support::size::sized;

use crate::shards::{Lab, key, row_with};

/// Each list then exceeds the size of a value that is copied to another group.
const ITEMS: usize = 300;

/// Returns the reply, or `None` if the command was refused because its keys were moving.
async fn ask(client: &Client, words: Vec<Bytes>) -> Option<Value> {
    match client.run(Op::command(words)).await {
        Outcome::Done(Reply::Redis(value)) => Some(value),
        Outcome::Refused(Refusal::KeysUnavailable) => None,
        other => panic!("{other:?}"),
    }
}

/// Moves items between the lists of two shards until `is_over`, and compares every reply and the final lists with a model.
async fn shuffle(lab: &Lab, shards: [u16; 2], is_over: &Cell<bool>) {
    let (client, keys) =
        (Client::new(&lab.world, vec![]), shards.map(|at| Bytes::from(key(at, ""))));
    let item = |list: u16, at: usize| Bytes::from(format!("{list}:{at:0100}"));
    let mut lists = shards.map(|list| VecDeque::from_iter((0..ITEMS).map(|at| item(list, at))));
    for (key, list) in keys.iter().zip(&lists) {
        let push = ["rpush".into(), key.clone()].into_iter().chain(list.iter().cloned());
        assert_eq!(ask(&client, push.collect()).await, Some(Value::count(ITEMS as u64)));
    }
    while !is_over.get() {
        let [from, to] = [(); 2].map(|()| lab.world.below(2) as usize);
        let words = vec!["rpoplpush".into(), keys[from].clone(), keys[to].clone()];
        if let Some(reply) = ask(&client, words).await {
            let item = lists[from].pop_back().expect("the list is long");
            assert_eq!(reply, Value::Bulk(item.clone()));
            lists[to].push_front(item);
        }
    }
    for (key, list) in keys.into_iter().zip(lists) {
        let items = ask(&client, vec!["lrange".into(), key, "0".into(), "-1".into()]).await;
        assert_eq!(items, Some(Value::Array(list.into_iter().map(Value::Bulk).collect())));
    }
}

#[test]
fn large_lists_stay_exact_while_they_are_edited_lent_and_moved() {
    let options = |_| Options { piece_bytes: 1024, ..Options::sharded(Sharding::LABS) };
    row_with("large lists", sized(1, 2), options, async |lab| {
        let world = &lab.world;
        world.servers().into_iter().for_each(|node| world.install(node, FeatureLevel::NEWEST));
        world.restart_all().await;
        lab.join(&[100, 101, 102]).await;
        lab.settle().await;
        world.sleep_ms(3000).await;
        let is_over = Cell::new(false);
        let change = async {
            for turn in 0..8 {
                world.net.set_loss(if turn < 4 { 0 } else { 30 });
                lab.move_to(world.below(4) as u16, 100 + world.below(3) as u32).await;
                world.sleep_ms(world.below(200)).await;
                let victim = world.shuffled()[0];
                world.kill(victim);
                world.sleep_ms(world.below(200)).await;
                world.start(victim, false);
                lab.settle().await;
            }
            is_over.set(true);
        };
        tokio::join!(biased; shuffle(&lab, [0, 1], &is_over), shuffle(&lab, [2, 3], &is_over), change);
    });
}
