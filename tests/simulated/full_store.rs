//! A store at its memory limit. A refused write has no effect, an applied write is never reported
//! as refused, and an evicted key never shows a stale value.

use std::{collections::BTreeMap, time::Duration};

use quorate_kvserver::Value;
use quorate_node::config::Engine;
use quorate_protocol::{
    FeatureLevel, NodeId,
    planted_bugs::{Bug, plant},
};
use quorate_sim::{
    Client, ENGINES, Growth, Options, World,
    chaos::{Resize, resize},
    for_each_seed, run,
};
use quorate_test_support::size::sized;
use tokio::time::timeout;

/// The timeout for expected events.
const PATIENCE: Duration = Duration::from_secs(30);

/// Runs a test on three servers. Returns `None` if it does not end.
fn on<T>(engine: Engine, seed: u64, test: impl AsyncFn(&World, &Client) -> T) -> Option<T> {
    run(seed, Options { engine, ..Options::servers(3) }, async |world| {
        for node in world.servers() {
            world.install(node, FeatureLevel::NEWEST);
        }
        world.start_all(false);
        let client = Client::new(&world, world.servers());
        let result = async {
            while client.redis(&[b"config", b"get", b"maxmemory"], 1).await.is_none() {
                // The group is not at the feature level yet.
                world.sleep_ms(50).await;
            }
            test(&world, &client).await
        };
        timeout(PATIENCE, result).await.ok()
    })
}

/// A reply is lost, the store fills up, and the client retries. Returns the value, or `None` if the retry fails.
async fn appends_once(world: &World, other: &Client) -> Option<String> {
    let one = Client::new(world, world.servers());
    one.append("k", "a").await;
    let id = one.ctx().id();
    world.servers().into_iter().for_each(|server| world.net.cut(server, id));
    let appended = world.spawn(async move { one.append("k", "b").await });
    while other.get("k").await != "ab" {
        world.sleep_ms(1).await;
    }
    other.limit_memory(1).await;
    world.net.heal();
    // The client keeps retrying after the lost reply. Then lift the limit.
    world.sleep_ms(5_000).await;
    other.limit_memory(0).await;
    appended.await.ok()?;
    Some(other.get("k").await)
}

#[test]
fn retry_of_the_write_that_filled_the_store_is_not_refused() {
    for_each_seed("appends", sized(2, 5), |seed| {
        for engine in ENGINES {
            assert_eq!(on(engine, seed, appends_once).flatten().as_deref(), Some("ab"), "{engine}");
        }
    });
    for engine in ENGINES {
        plant(Some(Bug::DoneAndRefusedForMemory));
        let value = on(engine, 1, appends_once).flatten();
        plant(None);
        assert_ne!(value.as_deref(), Some("ab"), "{engine}: the planted error was not found");
    }
}

/// Writes keys in rounds while others are evicted and leaders crash.
async fn evicts(world: &World, client: &Client) {
    for parameter in [["maxmemory", "1kb"], ["maxmemory-policy", "allkeys-random"]] {
        let [name, value] = parameter.map(str::as_bytes);
        let answer = client.redis(&[b"config", b"set", name, value], 1).await;
        assert_eq!(answer, Some(Value::OK));
    }
    let (mut newest, mut gone) = (BTreeMap::new(), 0);
    for round in 0..20 {
        for number in 0..10 {
            let (key, value) = (format!("k{number}"), format!("{round}{}", "x".repeat(100)));
            client.put(&key, value.clone()).await;
            newest.insert(key, value);
        }
        if round % 5 == 4
            && let Some(leader) = world.leader().await
        {
            world.kill(leader);
            world.start(leader, false);
        }
        for (key, value) in &newest {
            match &*client.get(key).await {
                "" => gone += 1,
                found => assert_eq!(found, value, "{key}"),
            }
        }
    }
    // Each key takes 170 bytes, so four or five remain.
    assert!((80..=160).contains(&gone), "{gone} of 200 are gone");
}

#[test]
fn evicted_key_never_shows_an_older_value() {
    for_each_seed("evicts", sized(2, 5), |seed| {
        for engine in ENGINES {
            assert_eq!(on(engine, seed, evicts), Some(()), "{engine}");
        }
    });
}

/// Fills three servers to nine tenths of their limit, adds two and removes two. Returns the number of keys that are gone.
fn lost_to_growth(engine: Engine, seed: u64) -> usize {
    const KEYS: usize = 200;
    let options = Options { engine, growth: Some(Growth { shards: 16 }), ..Options::servers(5) };
    run(seed, options, async |world| {
        world.servers().into_iter().for_each(|node| world.install(node, FeatureLevel::NEWEST));
        let [four, five] = [4, 5].map(NodeId);
        [four, five].into_iter().for_each(|node| world.wipe(node));
        world.start_all(false);
        let client = Client::new(&world, world.servers());
        let policy: [&[u8]; 4] = [b"config", b"set", b"maxmemory-policy", b"allkeys-lru"];
        while client.redis(&policy, 1).await.is_none() {
            // The group is not at the feature level yet.
            world.sleep_ms(50).await;
        }
        // Each key takes 166 bytes.
        client.limit_memory(KEYS as u64 * 185).await;
        let key = |number: usize| format!("k{number:05}");
        for number in 0..KEYS {
            client.put(&key(number), "x".repeat(100)).await;
        }
        resize(&world, &[Resize::Add(four), Resize::Add(five)]).await.unwrap();
        resize(&world, &[1, 4].map(|node| Resize::Remove(NodeId(node)))).await.unwrap();
        let (client, mut gone) = (Client::new(&world, world.servers()), 0);
        for number in 0..KEYS {
            gone += usize::from(client.get(&key(number)).await.is_empty());
        }
        gone
    })
}

#[test]
#[ignore = "long"]
fn growing_and_shrinking_evicts_no_key() {
    for_each_seed("growth", sized(1, 2), |seed| {
        for engine in ENGINES {
            assert_eq!(lost_to_growth(engine, seed), 0, "{engine}");
        }
    });
    plant(Some(Bug::MemoryInEqualParts));
    let gone = lost_to_growth(Engine::Raft, 1);
    plant(None);
    assert!(gone > 0, "the planted error was not found");
}
