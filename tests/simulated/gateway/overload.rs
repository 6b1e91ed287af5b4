//! Load makes commands wait, and only a fault makes them fail (GATEWAY-10, CLERK-11).

use std::time::Duration;

use quorate_protocol::NodeId;
use quorate_sim::{Options, World, set_command_time};

use super::{Redis, Task, all, grown, on_each_engine, pipeline, prepared};

const CLIENTS: usize = 40;
const COMMANDS: usize = 1000;

/// Clients at n1, each of which sends one long pipeline. Together they exceed all that a node has in flight.
fn crowd(world: &World, check: fn(String)) -> impl Iterator<Item = Task> {
    (0..CLIENTS).map(move |client| {
        let mut redis = Redis::at(world, 1);
        let commands = pipeline((0..COMMANDS).map(|_| format!("INCR k{client}")));
        Box::pin(async move { check(redis.ask(&commands).await) }) as Task
    })
}

fn crowd_is_served(options: Options) {
    on_each_engine(options, async |world| {
        let way = Duration::from_millis(40);
        world.net.set_delay(way, way);
        let counted =
            |replies| assert_eq!(replies, pipeline((1..=COMMANDS).map(|n| n.to_string())));
        let (began, mut other) = (world.elapsed(), Redis::at(world, 1));
        other.run("SET lock v").await;
        let unloaded = world.elapsed() - began;
        let clients = Vec::from_iter(crowd(world, counted).map(|client| world.spawn(client)));
        let mut slowest = Duration::ZERO;
        while !clients.iter().all(|client| client.is_finished()) {
            let sent = world.elapsed();
            other.run("SET lock v").await;
            slowest = slowest.max(world.elapsed() - sent);
        }
        for client in clients {
            client.await.expect("a client has failed");
        }
        assert!(!other.run("INFO clients").await.contains("quorate_waited_usec:0"), "none waited");
        assert!(slowest < 2 * unloaded, "the other client took {slowest:?}, not {unloaded:?}");
    });
}

#[test]
fn crowd_of_pipelines_gets_no_error_and_lets_another_client_pass() {
    crowd_is_served(Options::servers(3));
}

#[test]
fn crowd_of_pipelines_gets_no_error_from_several_groups() {
    crowd_is_served(grown());
}

/// Runs these clients at each of the first three nodes. Each appends to a key of its own, and checks every reply.
async fn append_everywhere(world: &World, (clients, commands, bytes): (u32, usize, usize)) {
    let leader = world.leader().await;
    let tasks = (0..3 * clients).map(|client| {
        let mut redis = Redis::at(world, 1 + client % 3);
        let append = format!("APPEND k{client} {}", "v".repeat(bytes));
        Box::pin(async move {
            let replies = redis.run(&pipeline(vec![append; commands])).await;
            assert_eq!(replies, pipeline((1..=commands).map(|n| (n * bytes).to_string())));
        }) as Task
    });
    all(world, tasks).await;
    assert_eq!(world.leader().await, leader);
}

#[test]
fn crowd_of_costly_commands_causes_no_error_and_no_election() {
    for options in [Options::servers(3), grown()] {
        let costly = |world: &World| set_command_time(world, Duration::from_millis(10));
        prepared(options, costly, async |world| {
            let began = world.elapsed();
            append_everywhere(world, (800, 1, 1000)).await;
            assert!(world.elapsed() - began > Duration::from_secs(3), "the commands were free");
        });
    }
}

/// Returns how long a crowd takes to write 12 MB, with values on disk, while this many nodes have slow disks, followers first.
async fn write_to_slow_disks(world: &World, slow: usize) -> Duration {
    let (delay, began) = (Duration::from_millis(30), world.elapsed());
    let leader = world.leader().await;
    let mut nodes = world.servers();
    nodes.sort_by_key(|node| Some(*node) == leader);
    nodes.into_iter().take(slow).for_each(|it| world.disk(it).set_sync_delay(delay..=delay));
    append_everywhere(world, (10, 20, 20_000)).await;
    world.elapsed() - began
}

#[test]
fn writes_that_outrun_the_checkpoints_wait_for_credit_and_get_no_error() {
    let options = Options { log_bytes_max: 256 << 10, step_bytes: 4 << 10, ..Options::servers(3) };
    let on_disk = |world: &World| {
        set_command_time(world, Duration::from_micros(10));
        world.servers().into_iter().for_each(|node| world.set_budget(node, Some(1 << 19)));
    };
    prepared(options, on_disk, async |world| _ = write_to_slow_disks(world, 1).await);
    prepared(options, on_disk, async |world| {
        // The journals alone would take about two seconds.
        let took = write_to_slow_disks(world, 3).await;
        assert!(took > Duration::from_secs(4), "the writes took only {took:?}");
    });
}

#[test]
fn follower_that_was_cut_off_does_not_depose_the_leader() {
    on_each_engine(Options::servers(3), async |world| {
        let leader = world.leader().await;
        let follower = NodeId(1 + leader.expect("no leader").0 % 3);
        let mut redis = Redis::at(world, follower.0);
        redis.run("SET k 1").await;
        // Its links stay up, as with an intake that is closed.
        world.net.set_tamper(move |envelope| {
            if (envelope.from.node == follower) != (envelope.to.node == follower) {
                envelope.to.node = NodeId(99);
            }
        });
        assert!(redis.ask("SET k 2").await.contains("INDETERMINATE"));
        world.net.set_tamper(|_| {});
        world.sleep_ms(3000).await;
        redis.run("SET k 3").await;
        assert_eq!(world.leader().await, leader);
    });
}

#[test]
fn info_names_the_limit_and_the_waiting_crowd_only_while_it_waits() {
    on_each_engine(Options::servers(3), async |world| {
        let way = Duration::from_millis(100);
        world.net.set_delay(way, way);
        let clients = Vec::from_iter(crowd(world, drop).map(|client| world.spawn(client)));
        let mut other = Redis::at(world, 1);
        world.sleep_ms(1100).await;
        let info = other.run("INFO clients").await;
        assert!(info.contains("quorate_limited_by:replica"), "{info}");
        assert!(info.contains(",command=incr,waiting=") && !info.contains("crowd1"), "{info}");
        for client in clients {
            client.await.expect("a client has failed");
        }
        world.sleep_ms(1100).await;
        let info = other.run("INFO clients").await;
        assert!(info.contains("quorate_limited_by:none") && !info.contains("crowd0"), "{info}");
    });
}

/// The admission has learned that the replies are short. So it lets all commands in at once, and the replicas put most of them off.
fn sudden_long_replies_keep_their_order(options: Options) {
    const CLIENTS: u32 = 6;
    const LONG: usize = 3_000_000;
    on_each_engine(options, async |world| {
        let script = |key: &str, bytes: usize| {
            let count = "redis.call('incr',KEYS[1])";
            format!("EVAL return({count}..string.rep('.',{bytes})) 1 {key}")
        };
        let mut clients = vec![];
        for client in 0..CLIENTS {
            let (mut redis, key) = (Redis::at(world, 1), format!("{{k}}{client}"));
            redis.run(&format!("SETRANGE {{k}}long {} x; GET {key}", LONG - 1)).await;
            redis.run(&script(&key, 0)).await;
            let (long, count) = (script(&key, LONG), format!("INCR {key}"));
            clients.push(Box::pin(async move {
                let replies = redis.run(&format!("{long}; {count}; {long}")).await;
                assert_eq!(replies.replace('.', ""), "2; 3; 4");
                assert_eq!(redis.run("GET {k}long; GET {k}long").await.len(), 2 * LONG + 2);
            }) as Task);
        }
        all(world, clients).await;
        let mut reader = Redis::at(world, 1);
        reader.run("GET {k}0").await;
        let replies = reader.run(&format!("{}GET {{k}}0", "GET {k}long; ".repeat(4))).await;
        assert_eq!(replies.replace('\0', ""), "x; x; x; x; 4");
        for client in 0..CLIENTS {
            assert_eq!(Redis::at(world, 2).run(&format!("GET {{k}}{client}")).await, "4");
        }
    });
}

#[test]
fn commands_behind_sudden_long_replies_take_effect_once_and_in_order() {
    sudden_long_replies_keep_their_order(Options::servers(3));
}

#[test]
fn commands_behind_sudden_long_replies_take_effect_once_and_in_order_in_a_sharded_store() {
    sudden_long_replies_keep_their_order(grown());
}

/// If all were admitted, the queues for their locks would outlast their deadlines.
#[test]
fn crowd_of_transactions_on_few_keys_gets_no_error_from_several_groups() {
    on_each_engine(grown(), async |world| {
        let way = Duration::from_millis(10);
        world.net.set_delay(way, way);
        let clients = (0..400).map(|client| {
            let mut redis = Redis::at(world, 1);
            let [one, other] = [client % 20, 20 + client / 20].map(|key| format!("INCR k{key}"));
            Box::pin(async move {
                redis.run(&format!("MULTI; {one}; {other}; EXEC")).await;
            }) as Task
        });
        all(world, clients).await;
        assert_eq!(Redis::at(world, 2).run("INCR k0").await, "21");
    });
}

#[test]
fn waiting_crowd_learns_within_one_deadline_that_the_majority_is_gone() {
    on_each_engine(Options::servers(3), async |world| {
        [2, 3].map(NodeId).into_iter().for_each(|node| world.kill(node));
        let began = world.elapsed();
        let clients = (0..500).map(|client| {
            let mut redis = Redis::at(world, 1);
            Box::pin(async move {
                let reply = redis.ask(&format!("EVAL return(1) 1 k{client}")).await;
                let words = ["(error) CLUSTERDOWN", "(error) INDETERMINATE"];
                assert!(words.iter().any(|word| reply.starts_with(word)), "{reply}");
            }) as Task
        });
        all(world, clients).await;
        let took = world.elapsed() - began;
        assert!(took < Duration::from_millis(2200), "{took:?}");
    });
}
