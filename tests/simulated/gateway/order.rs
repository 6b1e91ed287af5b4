//! The commands of one pipeline keep their order, as other clients see it.

use std::{cell::Cell, env, rc::Rc};

use quorate_protocol::NodeId;
use quorate_sim::Options;
use quorate_test_support::size::sized;

use super::{Redis, Task, all, freeze, grown, on_each_engine, pipeline};

#[test]
fn at_least_one_of_two_write_then_read_pipelines_sees_the_other_write() {
    on_each_engine(Options::servers(3), async |world| {
        let [one, other] = &mut [1, 2].map(|node| Redis::at(world, node));
        for round in 0..100 {
            let lines = [("a", "b"), ("b", "a")]
                .map(|(own, other)| format!("SET {own}{round} 1; EXISTS {other}{round}"));
            let seen = tokio::join!(one.run(&lines[0]), other.run(&lines[1]));
            assert!(seen.0 == "OK; 1" || seen.1 == "OK; 1", "round {round}: {seen:?}");
        }
    });
}

/// Queues jobs behind their data, in short and long pipelines. The worker must find each job's data.
async fn queue_jobs([mut producer, mut worker]: [Redis; 2], id: u32, tries: u32) {
    let produce = async {
        let mut commands = vec![];
        for job in 0..tries {
            commands.push(format!("SET job{id}:{job} 1; RPUSH queue{id} {job}"));
            if job % 16 < 8 || job + 1 == tries {
                producer.run(&pipeline(commands.drain(..))).await;
            }
        }
    };
    let work = async {
        let mut taken = 0;
        while taken < tries as usize {
            let popped = worker.run(&format!("BLMPOP 20 1 queue{id} LEFT COUNT 100")).await;
            let jobs = Vec::from_iter(popped.split(' ').skip(1));
            let reads = pipeline(jobs.iter().rev().map(|job| format!("EXISTS job{id}:{job}")));
            assert!(!worker.run(&reads).await.contains('0'), "a job of {popped} lacks its data");
            taken += jobs.len();
        }
    };
    tokio::join!(produce, work);
}

/// Two clients count under a lock, and pipeline the write with the unlock. No update may be lost.
async fn count_under_a_lock([mut one, mut other]: [Redis; 2], id: u32, tries: u32) {
    let count = async |client: &mut Redis| {
        let mut done = 0;
        while done < tries / 2 {
            if let Some(count) =
                client.run(&format!("SETNX lock{id} 1; GET counter{id}")).await.strip_prefix("1; ")
            {
                let next = count.parse().unwrap_or(0) + 1;
                client.run(&format!("SET counter{id} {next}; DEL lock{id}")).await;
                done += 1;
            }
        }
    };
    tokio::join!(count(&mut one), count(&mut other));
    assert_eq!(one.run(&format!("GET counter{id}")).await, (tries / 2 * 2).to_string());
}

/// SORT must see a key that it does not name, and that its own pipeline writes and then deletes.
async fn sort_by_own_writes([mut client, _]: [Redis; 2], id: u32, tries: u32) {
    for item in (0..tries).map(|number| format!("{id}:{number}")) {
        let commands =
            "HSET hash# f seen; RPUSH list# #; SORT list# BY nosort GET hash*->f; DEL hash#";
        assert_eq!(client.run(&commands.replace('#', &item)).await, "1; 1; seen; 1");
    }
}

/// `QUORATE_TRIES=100000` sets the tries of each pattern.
#[test]
#[ignore = "long"]
fn pipelines_keep_their_order_across_groups_while_a_node_stalls() {
    let tries: u32 =
        env::var("QUORATE_TRIES").map_or(sized(80, 200), |tries| tries.parse().unwrap());
    let pairs = (tries / 50).clamp(1, 50);
    on_each_engine(grown(), async |world| {
        let stalling = world.clone();
        world.spawn(async move {
            for (is_frozen, ms) in [(true, 50), (false, 150)].into_iter().cycle() {
                freeze(&stalling, 3, is_frozen);
                stalling.sleep_ms(ms).await;
            }
        });
        let (pair, each) =
            (|id: u32| [0, 1].map(|node| Redis::at(world, 1 + (id + node) % 2)), tries / pairs);
        all(world, (0..pairs).map(|id| Box::pin(queue_jobs(pair(id), id, each)) as Task)).await;
        all(world, (0..pairs).map(|id| Box::pin(count_under_a_lock(pair(id), id, each)) as Task))
            .await;
        all(world, (0..pairs).map(|id| Box::pin(sort_by_own_writes(pair(id), id, each)) as Task))
            .await;
    });
}

/// Otherwise no moment of an archive has the last write without the flush.
#[test]
fn flush_gets_a_later_stamp_than_a_write_of_the_same_millisecond() {
    on_each_engine(Options::servers(3), async |world| {
        let (mut client, node) = (Redis::at(world, 1), world.node(NodeId(1)).ctx.clone());
        client.run("SET a 1").await;
        node.hybrid_clock().set_on(true);
        node.hybrid_clock().observe(node.wall_ms());
        let (stamp_ms, wall_ms) = (node.stamp_ms(), node.wall_ms());
        client.send("FLUSHALL").await;
        // The actors run, and virtual time stands still.
        for _ in 0..1000 {
            tokio::task::yield_now().await;
        }
        assert_eq!((node.stamp_ms(), node.wall_ms()), (stamp_ms + 1, wall_ms));
    });
}

#[test]
fn pipelines_with_watch_get_the_replies_of_their_commands_one_by_one() {
    let commands = [
        "GET #",
        "SET # 5",
        "SETNX # 7",
        "INCR #",
        "DEL #",
        "RPUSH # x",
        "LPOP #",
        "MGET # #",
        "RENAME # #",
        "WATCH #",
    ];
    let rare = [
        "PING",
        "DBSIZE",
        "UNWATCH",
        "INCR",
        "DISCARD",
        "MULTI",
        "MULTI now",
        "EXEC",
        "BLPOP # 0.001",
    ];
    on_each_engine(Options::servers(3), async |world| {
        let pick = |all: &[&'static str]| all[world.below(all.len() as u64) as usize];
        let some = || {
            (0..world.below(4)).map(|_| pick(if world.below(12) == 0 { &rare } else { &commands }))
        };
        let (mut client, mut aborts) = (Redis::at(world, 2), 0);
        for _ in 0..sized(60, 600) {
            let mut lines = vec!["FLUSHALL"];
            for _ in 0..4 {
                lines.extend(["WATCH #"].into_iter().take(world.below(4) as usize).chain(some()));
                lines.extend(["MULTI"].into_iter().chain(some()).chain(["EXEC"]));
            }
            lines.extend(["UNWATCH", "MGET a b c"]);
            let word = |word| if word == "#" { pick(&["a", "b", "c"]) } else { word };
            let lines = Vec::from_iter(
                lines.iter().map(|it| Vec::from_iter(it.split(' ').map(word)).join(" ")),
            );
            let mut singly = vec![];
            for line in &lines {
                singly.push(client.ask(line).await);
                aborts += usize::from(line == "EXEC" && singly.ends_with(&["(nil)".into()]));
            }
            assert_eq!(client.ask(&lines.join("; ")).await, singly.join("; "), "{lines:?}");
        }
        assert!(aborts > 10, "{aborts}");
    });
}

/// A transaction that commits must still see what its client has read behind the `WATCH`.
#[test]
fn pipelined_watch_guards_the_reads_before_its_transaction() {
    for options in [Options::servers(3), grown()] {
        on_each_engine(options, async |world| {
            let commits = Rc::new(Cell::new(0));
            let work = |number: u32| -> Task {
                let (mut client, commits) = (Redis::at(world, 1 + number % 3), commits.clone());
                Box::pin(async move {
                    for turn in 0..20 {
                        // The `PING` keeps a transaction out of a chain.
                        let between =
                            if (number + turn).is_multiple_of(3) { "PING" } else { "SET other 1" };
                        let one = format!(
                            "SET own{number} 1; WATCH n; GET n; {between}; MULTI; INCR n; EXEC"
                        );
                        let replies = client.run(&pipeline([one.clone(), one])).await;
                        for [_, _, read, .., counted] in
                            Vec::from_iter(replies.split("; ")).as_chunks::<7>().0
                        {
                            if let Ok(counted) = counted.parse::<u32>() {
                                assert_eq!(read.parse().unwrap_or(0) + 1, counted, "{replies}");
                                commits.update(|it| it + 1);
                            }
                        }
                    }
                })
            };
            all(world, (0..6).map(work)).await;
            assert!((20..240).contains(&commits.get()), "{} commits", commits.get());
            assert_eq!(Redis::at(world, 1).run("GET n").await, commits.get().to_string());
        });
    }
}
