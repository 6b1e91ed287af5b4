//! Checks that an idle group is silent, the cost of a single put, and the backlog of a server that
//! cannot make progress.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use quorate_kvserver::{Command, Op};
use quorate_protocol::NodeId;
use quorate_rsm::{Answers, Message as ToRsm, Placing, Request, Status, Submit};
use quorate_runtime::Sender;
use quorate_sim::{Client, Options, World, for_each_seed, run};
use quorate_test_support::size::sized;
use tokio::sync::oneshot;

/// Counts the operations of all disks, including reads.
fn disk_operations(world: &World) -> u64 {
    world.servers().iter().map(|node| world.disk(*node).counters().operations).sum()
}

async fn status(world: &World, node: NodeId) -> Status {
    let (answer, answered) = oneshot::channel();
    let answer = std::sync::Mutex::new(Some(answer));
    let reply = Sender::from_fn(move |_, status| {
        if let Some(answer) = answer.lock().ok().and_then(|mut answer| answer.take()) {
            let _ = answer.send(status);
        }
    });
    let node = world.node(node);
    let rsm = node.replica().expect("a replica runs").group.rsm.clone();
    rsm.send(rsm.name(), ToRsm::AskStatus(reply));
    answered.await.expect("an rsm answers")
}

/// A settled, idle group sends and writes nothing for 10 s, even after crashes, message loss and
/// partitions.
#[test]
fn an_idle_group_is_silent() {
    for_each_seed("quiet/idle", sized(2, 6), |seed| {
        let options = Options { log_bytes_max: 4096, keep_trace: true, ..Options::servers(5) };
        run(seed, options, async |world| {
            world.start_all(false);
            if seed % 2 == 0 {
                world.net.set_unreliable(world.servers());
            }
            let client = |me: u64| {
                let (world, client) = (world.clone(), Client::new(&world, world.shuffled()));
                tokio::task::spawn_local(async move {
                    for n in 0..100 {
                        client.append("k", &format!("x {me} {n} y")).await;
                        client.get("k").await;
                        world.sleep_ms(world.below(10)).await;
                    }
                })
            };
            let clients: Vec<_> = (0..5).map(client).collect();
            for _ in 0..3 {
                world.net.partition(world.random_partition());
                world.sleep_ms(world.below(300)).await;
                world.net.heal();
                let victim = world.shuffled()[0];
                world.kill(victim);
                world.sleep_ms(world.below(300)).await;
                world.start(victim, false);
            }
            for client in clients {
                client.await.expect("every client ends");
            }
            // Wait until all servers have learned the chosen values and truncated their logs.
            world.sleep_ms(30_000).await;
            let (sent, written) = (world.net.sent(), disk_operations(&world));
            world.sleep_ms(10_000).await;
            let tail = world.trace.tail(40);
            assert_eq!(world.net.sent() - sent, 0, "an idle group speaks\n{tail}");
            assert_eq!(disk_operations(&world) - written, 0, "an idle group writes\n{tail}");
            let first = status(&world, NodeId(1)).await;
            for node in world.servers() {
                let status = status(&world, node).await;
                assert_eq!(status.applied, first.applied, "{node} is behind, and nobody says so");
                assert_eq!(status.waiting, 0, "{node} has somebody waiting");
            }
        });
    });
}

/// With one client at the leader, a put costs one Accept and one reply per follower, and one sync
/// per replica.
#[test]
fn put_costs_one_round_trip_and_one_sync_per_replica() {
    const PUTS: u64 = 200;
    for servers in [3, 5] {
        for_each_seed("quiet/put", sized(1, 3), |seed| {
            // Keep checkpoints out of the count.
            let log_bytes_max = 1 << 30;
            let options = Options { log_bytes_max, keep_trace: true, ..Options::servers(servers) };
            run(seed, options, async |world| {
                world.start_all(false);
                Client::new(&world, world.servers()).put("k", "first").await;
                let leader = status(&world, NodeId(1)).await.leader.expect("a put has a leader");
                let client = Client::new(&world, vec![NodeId(leader)]);
                client.put("k", "second").await;
                world.sleep_ms(2000).await;

                let syncs = |node: &NodeId| world.node(*node).owners.syncs();
                let nodes = world.servers();
                let before: Vec<u64> = nodes.iter().map(syncs).collect();
                let kinds = world.net.sent_by_kind();
                for n in 0..PUTS {
                    client.put("k", n.to_string()).await;
                }
                world.sleep_ms(2000).await;

                let now = world.net.sent_by_kind();
                let mut cost: BTreeMap<&str, u64> = now
                    .into_iter()
                    .map(|(kind, count)| (kind, count - kinds.get(kind).copied().unwrap_or(0)))
                    .filter(|(_, count)| *count > 0)
                    .collect();
                let others = u64::from(servers) - 1;
                let tail = world.trace.tail(60);
                // These two messages pass between the client and the server.
                assert_eq!(cost.remove("Serve"), Some(PUTS));
                assert_eq!(cost.remove("Served"), Some(PUTS));
                assert_eq!(cost.remove("Accept"), Some(PUTS * others), "{cost:?}\n{tail}");
                assert_eq!(cost.remove("Answer"), Some(PUTS * others), "{cost:?}\n{tail}");
                // The last put's commit has no Accept to piggyback on, so it is announced once.
                assert_eq!(cost.remove("Announce"), Some(others), "{cost:?}\n{tail}");
                assert_eq!(cost.remove("Notice"), Some(others), "{cost:?}\n{tail}");
                assert!(cost.is_empty(), "{cost:?}\n{tail}");
                for (node, before) in nodes.iter().zip(before) {
                    assert_eq!(syncs(node) - before, PUTS, "{node}\n{tail}");
                }
            });
        });
    }
}

/// Clients keep retrying at a server without a majority. The server drops the oldest reads.
#[test]
fn read_backlog_is_bounded_without_a_majority() {
    const READS: u64 = 300_000;
    for_each_seed("reads gather", 1, |seed| {
        run(seed, Options::servers(3), async |world| {
            world.start_all(false);
            Client::new(&world, world.servers()).put("k", "v").await;
            let alone = world.shuffled()[0];
            world.net.disconnect(alone);
            let answered = Arc::new(AtomicUsize::new(0));
            let told = answered.clone();
            let reply = Sender::from_fn(move |_, answers: Answers<_>| {
                told.fetch_add(answers.len(), Relaxed);
            });
            let rsm = world.node(alone).replica().expect("it runs").group.rsm.clone();
            for first in (0..READS).step_by(1000) {
                let request = |serial| {
                    let command = Command::Op(Op::command(["get", "k"]));
                    (serial, Request { client_id: 1, serial, acked_below: 1, after: 0, command })
                };
                let requests = (first..first + 1000).map(request).collect();
                let (placing, reply) = (Placing::UntilApplied, reply.clone());
                rsm.send(
                    rsm.name(),
                    ToRsm::Submit(Submit { requests, placing, expires_ms: 0, reply }),
                );
                world.sleep_ms(10).await;
            }
            let waiting = status(&world, alone).await.waiting;
            assert!((1000..READS / 3).contains(&waiting), "{waiting} wait");
            world.net.connect(alone);
            world.sleep_ms(5000).await;
            // Each read got exactly one reply.
            assert_eq!(answered.load(Relaxed) as u64, READS);
        });
    });
}
