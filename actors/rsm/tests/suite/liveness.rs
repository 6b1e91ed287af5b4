//! Tests the `counter` example under actor crashes and node kills.

use std::time::Duration;

use quorate_node::config::Engine;
#[cfg(debug_assertions)]
use quorate_protocol::planted_bugs::{Bug, plant};
use quorate_protocol::{NodeId, Role};
use quorate_runtime::CrashMode;
use quorate_sim::{
    ENGINES, Options, for_each_seed,
    machine::{Replicas, run_machine_with},
};
use quorate_test_support::size::sized;
use tokio::task::JoinHandle;

use crate::counter::example::{Command, Counter};

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// Spawns a client that increments `times` times on one replica.
fn client(replicas: &Replicas<Counter>, node: NodeId, after_ms: u64, times: u64) -> JoinHandle<()> {
    let replicas = replicas.clone();
    replicas.world().clone().spawn(async move {
        replicas.world().sleep_ms(after_ms).await;
        for _ in 0..times {
            replicas.call(node, Command::Inc).await;
        }
    })
}

/// Whether all clients finish within a minute.
async fn all_end(replicas: &Replicas<Counter>, clients: &[JoinHandle<()>]) -> bool {
    let are_finished = || clients.iter().all(JoinHandle::is_finished);
    for _ in 0..600 {
        if are_finished() {
            break;
        }
        replicas.world().sleep_ms(100).await;
    }
    are_finished()
}

/// A restarted learner knows only what its acceptor stored, and other nodes may have compacted the
/// entries that it lacks.
#[test]
fn commands_complete_after_a_learner_crash() {
    for engine in ENGINES {
        for_each_seed("crashes", sized(15, 150), |seed| {
            let options = Options { engine, log_bytes_max: 700, ..Options::servers(3) };
            run_machine_with(seed, options, Counter::default, async |replicas| {
                let (world, net) = (replicas.world(), &replicas.world().net);
                let clients: Vec<_> =
                    (0..24).map(|i| client(&replicas, NODES[i % 3], 0, 4)).collect();
                net.set_loss(150);
                net.set_reordering(true);
                let node = || NODES[world.below(3) as usize];
                for i in 0..60 {
                    world.sleep_ms(1 + world.below(10)).await;
                    let modes = [CrashMode::Now, CrashMode::BeforeNext, CrashMode::AfterNext];
                    let role = match engine {
                        Engine::Raft => Role::Raft,
                        Engine::Paxos if i % 3 == 1 => Role::Proposer,
                        Engine::Paxos => Role::Learner,
                    };
                    replicas.crash(node(), role, modes[world.below(3) as usize]);
                    match i % 10 {
                        0 => net.heal(),
                        5 => net.disconnect(node()),
                        _ => {}
                    }
                }
                net.heal();
                net.set_loss(0);
                net.set_reordering(false);
                assert!(all_end(&replicas, &clients).await, "{engine}, seed {seed}");
                let count = replicas.call(NODES[0], Command::Read).await;
                assert_eq!(count, 24 * 4, "{engine}, seed {seed}");
            });
        });
    }
}

/// A replica is partitioned while its batches are chosen out of order. It then catches up from a
/// snapshot.
fn ends_behind_a_snapshot(engine: Engine, seed: u64) -> bool {
    let options = Options { engine, log_bytes_max: 300, ..Options::servers(3) };
    run_machine_with(seed, options, Counter::default, async |replicas| {
        let (world, net) = (replicas.world(), &replicas.world().net);
        replicas.call(NODES[0], Command::Inc).await;
        net.set_loss(250);
        net.set_reordering(true);
        let clients: Vec<_> = (0..8).map(|i| client(&replicas, NODES[2], 3 * i, 1)).collect();
        world.sleep_ms(5 + world.below(300)).await;
        net.disconnect(NODES[2]);
        net.set_loss(0);
        for _ in 0..15 {
            replicas.call(NODES[1], Command::Inc).await;
        }
        net.heal();
        let end = all_end(&replicas, &clients).await;
        if end {
            let count = replicas.call(NODES[0], Command::Read).await;
            assert_eq!(count, 1 + 8 + 15, "{engine}, seed {seed}");
        }
        end
    })
}

#[test]
fn commands_complete_after_a_snapshot_is_installed() {
    for engine in ENGINES {
        for_each_seed("snapshots", sized(20, 200), |seed| {
            assert!(ends_behind_a_snapshot(engine, seed), "{engine}, seed {seed}");
        });
    }
}

#[cfg(debug_assertions)]
#[test]
fn planted_bug_that_strands_batches_behind_a_snapshot_is_detected() {
    plant(Some(Bug::BatchesOutliveASnapshot));
    // Few seeds show it, so the search begins at one that does.
    let waits = (360..20_000).find(|seed| !ends_behind_a_snapshot(Engine::Paxos, *seed));
    plant(None);
    println!("seed {waits:?}");
    assert!(waits.is_some(), "the planted error shows in no run");
}

/// On high-latency links, a new command does not wait for commands in flight to finish.
#[test]
fn new_command_does_not_wait_for_commands_in_flight_on_a_slow_link() {
    const ONE_WAY: Duration = Duration::from_millis(25);
    // A batch and a commit notice each wait for 5 ms, and a timer fires up to 1 ms late.
    const MORE: Duration = Duration::from_millis(12);
    for engine in ENGINES {
        let options = Options { engine, ..Options::servers(3) };
        run_machine_with(1, options, Counter::default, async |replicas| {
            let world = replicas.world();
            replicas.call(NODES[0], Command::Inc).await;
            let leader = replicas.status(NODES[0]).await.and_then(|status| status.leader);
            world.net.set_delay(ONE_WAY, ONE_WAY);
            let clients: Vec<_> = (0..96)
                .map(|client| {
                    let replicas = replicas.clone();
                    world.spawn(async move {
                        let (world, node) = (replicas.world(), NODES[client % 3]);
                        // A follower needs two more trips: the forward to the leader, and the
                        // commit notice back.
                        let trips = if leader == Some(node.0) { 2 } else { 4 };
                        for _ in 0..20 {
                            world.sleep_ms(world.below(200)).await;
                            let asked = world.elapsed();
                            replicas.call(node, Command::Inc).await;
                            let took = world.elapsed() - asked;
                            assert!(took <= ONE_WAY * trips + MORE, "{engine}, {node}: {took:?}");
                        }
                    })
                })
                .collect();
            assert!(all_end(&replicas, &clients).await, "{engine}");
            for client in clients {
                client.await.expect("each is answered in time");
            }
        });
    }
}
