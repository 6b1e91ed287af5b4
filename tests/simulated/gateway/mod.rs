//! Redis clients of simulated nodes. The nodes have the default deadline and the timeouts for TCP, and no client retries.

mod batches;
mod clocks;
mod dead_group;
mod listeners;
mod one_store;
mod order;
mod overload;
mod programs;
mod resending;
mod restricted_users;
mod revocation;
mod search;
mod shrinking;
mod slow_reader;
mod time_to_live;
mod unknown_outcomes;
mod waiters;

use std::{pin::Pin, time::Duration};

use bytes::Bytes;
use quorate_kvserver::Value;
use quorate_protocol::NodeId;
use quorate_shardmaster::{Command, Reply};
use quorate_sim::{
    Client, Connection, ENGINES, Entrance, Growth, Options, World,
    chaos::{Resize, resize},
    for_each_seed, run,
};

/// After this time the groups have their shards, and the nodes' first copies of the users have expired.
const FORMED_MS: u64 = 5000;

/// Runs a test with every engine and seed. All configured groups have joined the store, or it has grown to all its servers.
fn on_each_engine(options: Options, test: impl AsyncFn(&World)) {
    prepared(options, |_| {}, test);
}

/// Like [`on_each_engine`]. `prepare` runs before any server starts.
fn prepared(options: Options, prepare: impl Fn(&World), test: impl AsyncFn(&World)) {
    for_each_seed("a test of the gateway", 1, |seed| {
        for engine in ENGINES {
            println!("{engine}, seed {seed}");
            run(seed, Options { engine, expects_loss: false, ..options }, async |world| {
                prepare(&world);
                form(&world).await;
                test(&world).await;
            });
        }
    });
}

async fn form(world: &World) {
    // With one latency for all messages, a link keeps their order, as TCP does.
    world.net.set_delay(Duration::from_millis(1), Duration::from_millis(1));
    Entrance::Gateway.start_all(world).await;
    if let Some(sharding) = world.options.sharding {
        let groups =
            sharding.groups().into_iter().map(|group| (group, world.members(group))).collect();
        let admin = Client::new(world, vec![]);
        for command in [Command::Form { shards: sharding.shards }, Command::Join { groups }] {
            assert!(matches!(admin.administer(command).await, Reply::Done { .. }));
        }
    }
    if world.options.growth.is_some() {
        resize(world, &Vec::from_iter(world.servers().into_iter().map(Resize::Add))).await.unwrap();
    }
    world.sleep_ms(FORMED_MS).await;
}

/// Three nodes that have grown to five.
fn grown() -> Options {
    let (inline_bytes_max, image_bytes_max) = (1 << 20, 1 << 20);
    Options {
        growth: Some(Growth { shards: 64 }),
        inline_bytes_max,
        image_bytes_max,
        ..Options::servers(5)
    }
}

/// A client that writes commands and reads replies as text.
struct Redis(Connection);

impl Redis {
    fn at(world: &World, node: u32) -> Redis {
        Redis(Connection::open(world, NodeId(node)).expect("the node runs"))
    }

    /// Sends commands that `; ` separates, as one pipeline. Returns their number.
    async fn send(&self, commands: &str) -> usize {
        let words = |line: &str| line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
        let commands = Vec::from_iter(commands.split("; ").map(words));
        self.0.send(&commands).await.expect("the connection is open");
        commands.len()
    }

    async fn receive(&mut self) -> String {
        text(&self.0.receive().await.expect("the connection is open"))
    }

    /// Sends a pipeline, and returns its replies, which `; ` separates too.
    async fn ask(&mut self, commands: &str) -> String {
        let mut replies = vec![];
        for _ in 0..self.send(commands).await {
            replies.push(self.receive().await);
        }
        replies.join("; ")
    }

    /// Like `ask`, but no reply may be an error.
    async fn run(&mut self, commands: &str) -> String {
        let replies = self.ask(commands).await;
        let error = replies.find("(error)").map(|at| &replies[at..]);
        assert!(error.is_none(), "{commands:.200}: {:.200}", error.unwrap_or_default());
        replies
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::Simple(text) | Value::Bulk(text) => String::from_utf8_lossy(text).into(),
        Value::Error(text) => format!("(error) {}", text.escape_ascii()),
        Value::Integer(number) => number.to_string(),
        Value::Null | Value::NullArray => "(nil)".into(),
        Value::Array(values) => Vec::from_iter(values.iter().map(text)).join(" "),
        other => panic!("{other:?} is no reply of RESP2"),
    }
}

/// Joins commands to a pipeline.
fn pipeline(commands: impl IntoIterator<Item = String>) -> String {
    Vec::from_iter(commands).join("; ")
}

type Task = Pin<Box<dyn Future<Output = ()>>>;

/// Runs clients side by side.
async fn all(world: &World, clients: impl IntoIterator<Item = Task>) {
    for client in Vec::from_iter(clients.into_iter().map(|client| world.spawn(client))) {
        client.await.expect("a client has failed");
    }
}

/// Stops or continues a node's actors. Its links stay up.
fn freeze(world: &World, node: u32, is_frozen: bool) {
    let gate = world.node(NodeId(node)).ctx.gate().clone();
    if is_frozen { gate.close() } else { gate.open() }
}

#[test]
fn same_seed_gives_the_same_trace_with_gateways() {
    let hash = |seed| {
        run(seed, Options { hash_trace: true, ..Options::servers(3) }, async |world| {
            form(&world).await;
            for node in 1..=3 {
                Redis::at(&world, node)
                    .run("SADD s a b c; SPOP s; XADD x * f v; ACL SETUSER u")
                    .await;
            }
            world.trace.hash()
        })
    };
    assert_eq!(hash(1), hash(1));
    assert_ne!(hash(1), hash(2));
}
