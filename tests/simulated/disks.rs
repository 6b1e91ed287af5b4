//! Full disks, on both engines. One full disk of three does not affect clients. When a majority is
//! low on space, all servers refuse writes with a specific error and keep serving reads. No
//! acknowledged write is lost.

use std::{cell::Cell, rc::Rc, sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_clerk::{Outcome, Refusal};
use quorate_kvserver::{Op, Reply, Value};
use quorate_node::config::Engine;
use quorate_persistence::{Disk, WAITING_BYTES_MAX};
use quorate_protocol::NodeId;
use quorate_runtime::Stats;
use quorate_sim::{Client, ENGINES, Options, World, for_each_seed, run};
use quorate_test_support::size::sized;
use tokio::time::{Instant, timeout};

/// The timeout for expected events.
const PATIENCE: Duration = Duration::from_secs(20);

fn on_each_engine(name: &str, log_bytes_max: u64, test: impl AsyncFn(World)) {
    with_seeds(sized(2, 5), name, log_bytes_max, test);
}

fn with_seeds(seeds: u64, name: &str, log_bytes_max: u64, test: impl AsyncFn(World)) {
    for_each_seed(name, seeds, |seed| {
        for engine in ENGINES {
            let options = Options { engine, log_bytes_max, ..Options::servers(3) };
            run(seed, options, async |world| {
                world.start_all(false);
                let done = timeout(Duration::from_secs(300), test(world)).await;
                assert!(done.is_ok(), "{name} on {engine} does not come to an end");
            });
        }
    });
}

/// Sets the free bytes on a node's disk. `None` means unlimited.
fn leave(world: &World, node: NodeId, room: Option<u64>) {
    let disk = world.disk(node);
    disk.set_bytes_max(room.map(|room| disk.counters().bytes_stored + room));
}

fn put(key: &str, value: impl Into<Bytes>) -> Op {
    Op::command([Bytes::from("set"), key.to_owned().into(), value.into()])
}

async fn stored(client: &Client, key: &str, value: impl Into<Bytes>) {
    let outcome =
        timeout(PATIENCE, client.run(put(key, value))).await.expect("a put comes through");
    assert_eq!(outcome, Outcome::Done(Reply::Redis(Value::OK)));
}

async fn reads(client: &Client, key: &str, value: &str) {
    let found = timeout(PATIENCE, client.get(key)).await.expect("a get comes through");
    assert_eq!(found, value);
}

/// Returns one client per server, each pinned to that server.
fn clients(world: &World) -> Vec<Client> {
    world.servers().into_iter().map(|node| Client::new(world, vec![node])).collect()
}

/// Returns an operation's outcome, which may be a refusal.
async fn tried(client: &Client, op: Op) -> Outcome {
    client.attempt(op).await.expect("a clerk answers every operation, once")
}

/// Puts until a server says that its disk is full.
async fn until_refused(world: &World, client: &Client) {
    let begin = Instant::now();
    while tried(client, put("filler", "x")).await != Outcome::Refused(Refusal::DiskFull) {
        assert!(begin.elapsed() < PATIENCE, "it is never refused");
        world.sleep_ms(50).await;
    }
}

/// Retries a put until the server accepts it.
async fn until_taken(world: &World, client: &Client) {
    let begin = Instant::now();
    while tried(client, put("filler", "x")).await == Outcome::Refused(Refusal::DiskFull) {
        assert!(begin.elapsed() < PATIENCE, "it is always refused");
        world.sleep_ms(50).await;
    }
}

#[test]
fn one_full_disk_does_not_affect_clients() {
    on_each_engine("one full", 64 * 1024, async |world| {
        let clients = clients(&world);
        stored(&clients[0], "a", "before").await;
        // Cover every node, including the leader: first with little space, then with none.
        for node in world.servers() {
            for room in [100_000, world.below(300)] {
                leave(&world, node, Some(room));
                for round in 0..30 {
                    let value = format!("{node} {room} {round}");
                    stored(&clients[round % 3], "a", value.clone()).await;
                    reads(&clients[(round + 1) % 3], "a", &value).await;
                    world.sleep_ms(100).await;
                }
            }
            leave(&world, node, None);
            // The node must catch up before the next disk fills.
            world.sleep_ms(3000).await;
        }
    });
}

#[test]
fn majority_low_on_disk_space_refuses_writes_and_serves_reads() {
    on_each_engine("most full", 64 * 1024, async |world| {
        let clients = clients(&world);
        stored(&clients[0], "a", "before").await;
        stored(&clients[0], "junk", "x").await;
        let full = world.shuffled().split_off(world.below(2) as usize);
        for node in &full {
            leave(&world, *node, Some(100_000));
        }
        // Nodes with free space refuse writes too.
        for client in &clients {
            until_refused(&world, client).await;
        }
        // Commands that free space are accepted.
        let deleted = tried(&clients[1], Op::command(["del", "junk"])).await;
        assert_eq!(deleted, Outcome::Done(Reply::Redis(Value::Integer(1))));
        // Reads keep working indefinitely.
        for _ in 0..10 {
            world.sleep_ms(6_000).await;
            for client in &clients {
                let begin = Instant::now();
                let outcome = tried(client, put("a", "refused")).await;
                assert_eq!(outcome, Outcome::Refused(Refusal::DiskFull));
                assert!(begin.elapsed() < Duration::from_millis(500), "{:?}", begin.elapsed());
                reads(client, "a", "before").await;
            }
        }
        // Free all disks but one.
        for node in &full[1..] {
            leave(&world, *node, None);
        }
        for client in &clients {
            until_taken(&world, client).await;
        }
        stored(&clients[0], "a", "after").await;
        reads(&clients[2], "a", "after").await;
    });
}

/// The disks fill before the space check notices, so an accepted write must wait.
#[test]
fn write_stalled_by_full_disks_completes_once_space_is_free() {
    on_each_engine("waits", 64 * 1024, async |world| {
        let clients = clients(&world);
        stored(&clients[0], "a", "before").await;
        world.sleep_ms(1500).await;
        for node in world.servers() {
            leave(&world, node, Some(0));
        }
        let done = Rc::new(Cell::new(false));
        let (first, told) = (clients[0].clone(), done.clone());
        let waits = world.spawn(async move {
            stored_in_the_end(&first, "b").await;
            told.set(true);
        });
        world.sleep_ms(60_000).await;
        assert!(!done.get(), "there is no room for it");
        // Free a majority of the disks, then all.
        let free = world.shuffled();
        leave(&world, free[0], None);
        leave(&world, free[1], None);
        timeout(PATIENCE, waits).await.expect("what has waited comes through").unwrap();
        leave(&world, free[2], None);
        until_taken(&world, &clients[0]).await;
        stored(&clients[0], "a", "after").await;
        world.sleep_ms(5000).await;
        // All nodes lose power at once.
        for node in world.servers() {
            world.kill(node);
        }
        world.start_all(false);
        for client in &clients {
            reads(client, "a", "after").await;
            reads(client, "b", "waited").await;
        }
    });
}

async fn stored_in_the_end(client: &Client, key: &str) {
    let outcome = client.run(put(key, "waited")).await;
    assert_eq!(outcome, Outcome::Done(Reply::Redis(Value::OK)));
}

/// A checkpoint that does not fit on the disk leaves no files behind, and is written once there is
/// room.
#[test]
fn checkpoint_aborted_by_a_full_disk_is_retried_later() {
    on_each_engine("checkpoints", 16 * 1024, async |world| {
        let node = world.shuffled()[0];
        let mut others = world.servers();
        others.retain(|other| *other != node);
        let client = Client::new(&world, others);
        for key in 0..12 {
            stored(&client, &format!("key{key}"), vec![b'x'; 2000]).await;
        }
        world.sleep_ms(3000).await;
        let taken = |world: &World| {
            let newest = world.newest_checkpoint(node);
            newest.map(|content| content.len()).unwrap_or_default()
        };
        let before = taken(&world);
        leave(&world, node, Some(10_000));
        // A short entry makes a change that is larger than the free space, and than the log.
        let script = "return redis.call('append', KEYS[1], string.rep('y', 78001))";
        let outcome = client.run(Op::command(["eval", script, "1", "key0"])).await;
        assert_eq!(outcome, Outcome::Done(Reply::Redis(Value::Integer(80_001))));
        for round in 0..10 {
            stored(&client, "more", format!("{round}").repeat(1500)).await;
            let left: Vec<_> = world.disk(node).files();
            let temporary = |file: &std::path::PathBuf| {
                file.file_name().is_some_and(|name| name.to_string_lossy().starts_with(".tmp"))
            };
            assert!(!left.iter().any(temporary), "{left:?}");
        }
        assert_eq!(taken(&world), before, "there was room for one");
        leave(&world, node, None);
        world.sleep_ms(30_000).await;
        stored(&client, "last", "value").await;
        assert!(taken(&world) > before, "there is room, and no checkpoint");
        let free = world.disk(node).available_bytes(std::path::Path::new("/")).unwrap();
        assert_eq!(free, u64::MAX);
    });
}

/// A node with a full disk keeps receiving entries. It drops them before they exhaust its memory,
/// and fetches them again when it has space.
#[test]
#[ignore = "long"]
fn node_with_a_full_disk_bounds_its_memory_and_catches_up_later() {
    with_seeds(1, "full for long", 64 * 1024 * 1024, async |world| {
        let (clients, full) = (clients(&world), world.servers()[2]);
        stored(&clients[0], "a", "before").await;
        leave(&world, full, Some(0));
        let value = Bytes::from(vec![b'x'; 1024 * 1024]);
        for round in 0..WAITING_BYTES_MAX / value.len() + 8 {
            stored(&clients[round % 2], &format!("key{}", round % 3), value.clone()).await;
        }
        let restarts = |stats: Arc<Stats>| stats.actor().restarts;
        let restarted: u64 = world.node(full).ctx.mailboxes().into_iter().map(restarts).sum();
        // A Raft leader sends little data to an unresponsive follower.
        assert!(restarted > 0 || world.options.engine == Engine::Raft, "nothing was dropped");
        stored(&clients[0], "a", "after").await;
        leave(&world, full, None);
        reads(&clients[2], "a", "after").await;
        // The node counts toward the majority again.
        world.sleep_ms(10_000).await;
        world.kill(world.servers()[1]);
        stored(&clients[2], "a", "alone").await;
        reads(&clients[0], "a", "alone").await;
    });
}
