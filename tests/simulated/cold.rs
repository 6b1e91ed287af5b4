//! Nodes that keep their values on disk.

use std::time::Duration;

use quorate_clerk::{Order, Outcome};
use quorate_kvserver::{Op, Reply, Value};
use quorate_protocol::{FeatureLevel, GroupId, NodeId};
use quorate_rsm::{Message as ToRsm, Status};
use quorate_runtime::Sender;
use quorate_sim::{Client, ENGINES, Options, World, for_each_seed, run};
use quorate_test_support::size::sized;
use tokio::time::{Instant, timeout};

const NODE: NodeId = NodeId(1);
const KEYS: u64 = 40;
const SLOW: Duration = Duration::from_millis(50);
const LAGGING: Duration = Duration::from_millis(20);

fn value(key: u64) -> String {
    format!("value {key:0200}")
}

/// Runs a test on three servers, with a client of the first. All values are cold there, and none is cached.
fn with_cold_values(name: &str, test: impl AsyncFn(World, Client)) {
    for_each_seed(name, sized(1, 2), |seed| {
        for engine in ENGINES {
            run(seed, Options { engine, ..Options::servers(3) }, async |world| {
                world
                    .servers()
                    .into_iter()
                    .for_each(|node| world.install(node, FeatureLevel::NEWEST));
                world.set_budget(NODE, Some(1 << 19));
                world.start_all(false);
                let client = Client::new(&world, vec![NODE]);
                for key in 0..KEYS {
                    client.put(&format!("k{key}"), value(key)).await;
                }
                make_cold(&world, KEYS).await;
                test(world, client).await;
            });
        }
    });
}

async fn make_cold(world: &World, keys: u64) {
    while figure(world, "cold_keys").await < keys {
        assert!(world.elapsed().as_secs() < 60, "the values stay in memory");
        let rsm = world.node(NODE).replica().expect("it runs").group.rsm.clone();
        rsm.send(rsm.name(), ToRsm::TakeCheckpoint);
        world.sleep_ms(100).await;
    }
}

async fn figure(world: &World, name: &str) -> u64 {
    world.status(NODE).await.expect("it runs").figures.get(name).copied().unwrap_or_default()
}

#[test]
fn read_from_disk_holds_up_no_other_client() {
    with_cold_values("cold read", async |world, client| {
        let other = Client::new(&world, vec![NODE]);
        assert_eq!(other.get("k0").await, value(0));
        world.disk(NODE).set_sync_delay(SLOW..=SLOW);
        let begin = Instant::now();
        let timed = async |client: &Client, key: u64| {
            assert_eq!(client.get(&format!("k{key}")).await, value(key));
            begin.elapsed()
        };
        let cached = async {
            world.sleep_ms(10).await;
            timed(&other, 0).await
        };
        let (cold, cached) = tokio::join!(biased; timed(&client, 1), cached);
        assert!(cached < SLOW && cold >= SLOW, "cached after {cached:?}, cold after {cold:?}");
        assert_eq!(
            (figure(&world, "cache_hits").await, figure(&world, "cache_misses").await),
            (1, 2)
        );
    });
}

/// Moves read their chunks this way.
#[test]
fn read_of_the_local_state_leaves_the_disk_to_the_fetcher() {
    with_cold_values("cold peek", async |world, _| {
        world.disk(NODE).set_sync_delay(SLOW..=SLOW);
        let rsm = world.node(NODE).replica().expect("it runs").group.rsm.clone();
        let (commands, begin) = (vec![(0, Op::command(["get", "k3"]).into())], Instant::now());
        let (tell, mut told) = tokio::sync::mpsc::unbounded_channel();
        let reply = Sender::from_fn(move |_, answers| _ = tell.send(answers));
        rsm.send(rsm.name(), ToRsm::Peek { commands, reply });
        let expected = quorate_rsm::Outcome::Done(Reply::Redis(Value::bulk(value(3))));
        assert_eq!(told.recv().await.expect("it runs"), [(0, expected)]);
        assert!(begin.elapsed() >= SLOW && figure(&world, "cache_misses").await == 1);
    });
}

#[test]
fn pipeline_sees_no_older_state_after_a_read_that_waited_for_the_disk() {
    with_cold_values("cold order", async |world, client| {
        let writer = Client::new(&world, vec![NodeId(2)]);
        for key in 0..KEYS {
            // The second key always changes first.
            let [first, second] = [format!("k{key}"), format!("new{key}")];
            let reads = [&first, &second].map(|key| Op::command(["get".to_string(), key.clone()]));
            let writes = async {
                world.sleep_ms(world.below(5)).await;
                writer.put(&second, "changed").await;
                writer.put(&first, "changed").await;
            };
            world.disk(NODE).set_sync_delay(SLOW..=SLOW);
            let (replies, ()) =
                tokio::join!(biased; client.pipeline_in(Order::of(1), reads.into()), writes);
            let changed = Outcome::Done(Reply::Redis(Value::bulk("changed")));
            let replies = replies.expect("no clerk crashes");
            assert!(replies[0] != changed || replies[1] == changed, "{replies:?}");
        }
    });
}

#[test]
fn damaged_value_stops_its_node_and_returns_from_the_peers() {
    with_cold_values("cold damage", async |world, client| {
        let (disk, wanted) = (world.disk(NODE), value(7).into_bytes());
        for path in disk.files().iter().filter(|path| path.to_string_lossy().contains("image-")) {
            let content = disk.peek(path).expect("it is listed");
            if let Some(at) = content.windows(wanted.len()).position(|found| found == wanted) {
                disk.flip_bit(path, at + 100, 0).expect("it is there");
            }
        }
        world.excuse(NODE);
        let read = timeout(Duration::from_secs(5), client.get("k7")).await;
        assert!(read.is_err(), "the node has answered {read:?}");
        assert_eq!(world.struck().await[0], NODE);
        // A real node sets its directory aside.
        world.kill(NODE);
        world.wipe(NODE);
        world.start(NODE, false);
        let client = Client::new(&world, vec![NODE]);
        for key in 0..KEYS {
            assert_eq!(client.get(&format!("k{key}")).await, value(key));
        }
    });
}

#[test]
fn clients_of_other_nodes_wait_for_a_node_whose_checkpoints_lag() {
    // Returns the most bytes that were written while one checkpoint of the first node was.
    let unsaved = |seed, engine, budget| {
        let (log_bytes_max, step_bytes) = (1 << 20, 8 << 10);
        let options = Options { engine, log_bytes_max, step_bytes, ..Options::servers(3) };
        run(seed, options, async |world| {
            world.servers().into_iter().for_each(|node| world.install(node, FeatureLevel::NEWEST));
            world.set_budget(NODE, budget);
            world.start_all(false);
            let is_new = |status: Status| status.feature_level == FeatureLevel::NEWEST;
            while !world.status(NODE).await.is_some_and(is_new) {
                world.sleep_ms(50).await;
            }
            world.disk(NODE).set_sync_delay(LAGGING..=LAGGING);
            let (client, mut most) = (Client::new(&world, vec![NodeId(2)]), 0);
            for key in 0..300 {
                client.put(&format!("k{key}"), vec![7; 64 << 10]).await;
                most = most.max(world.status(NODE).await.expect("it runs").log_bytes);
            }
            most
        })
    };
    for_each_seed("cold pace", 1, |seed| {
        for engine in ENGINES {
            let (limited, free) =
                (unsaved(seed, engine, Some(1 << 19)), unsaved(seed, engine, None));
            assert!(limited < free / 2, "{limited} bytes with a credit, {free} without");
        }
    });
}

#[test]
fn log_stays_bounded_while_a_replica_loads_under_writes() {
    const BOUND: u64 = 1 << 20;
    for_each_seed("cold intake", 1, |seed| {
        for engine in ENGINES {
            let options =
                Options { engine, log_bytes_max: BOUND / 16, step_bytes: 1, ..Options::servers(3) };
            run(seed, options, async |world| {
                world
                    .servers()
                    .into_iter()
                    .for_each(|node| world.install(node, FeatureLevel::NEWEST));
                world.set_budget(NODE, Some(1 << 19));
                world.start_all(false);
                let client = Client::new(&world, vec![NodeId(2)]);
                for key in 0..4 * KEYS {
                    client.put(&format!("k{key}"), vec![7; 1000]).await;
                }
                make_cold(&world, 4 * KEYS).await;
                world.kill(NODE);
                world.disk(NODE).set_sync_delay(LAGGING..=LAGGING);
                world.start(NODE, false);
                let (mut written, mut most) = (0, 0);
                while !world.status(NODE).await.is_some_and(|status| status.ready) {
                    client.put("k0", vec![8; 8192]).await;
                    written += 8192;
                    most = most.max(world.log_bytes_of(NODE, GroupId(1)).await);
                }
                assert!(written > 2 * BOUND && most < BOUND * 5 / 4, "{most} of {written} bytes");
                client.put("k0", "last").await;
                assert_eq!(Client::new(&world, vec![NODE]).get("k0").await, "last");
            });
        }
    });
}
