//! Replicas with values on disk that fall behind their group.

use std::time::Duration;

use quorate_node::config::Engine;
use quorate_protocol::{FeatureLevel, NodeId};
use quorate_rsm::{Message as ToRsm, Status};
use quorate_runtime::CrashMode;
use quorate_sim::{Client, ENGINES, Options, World, for_each_seed, run};
use quorate_test_support::size::sample_in_turn;

const LATE: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);
const KEYS: u64 = 400;
const LOG_BYTES: u64 = 64 << 10;

async fn status(world: &World, node: NodeId) -> Status {
    world.status(node).await.expect("it runs")
}

/// Starts three servers, of which the `cold` ones keep values on disk, and fills them through the returned client.
async fn filled(world: &World, cold: &[NodeId]) -> Client {
    world.servers().into_iter().for_each(|node| world.install(node, FeatureLevel::NEWEST));
    cold.iter().for_each(|node| world.set_budget(*node, Some(1 << 19)));
    world.start_all(false);
    while status(world, LATE).await.feature_level < FeatureLevel::NEWEST {
        world.sleep_ms(50).await;
    }
    let client = Client::new(world, vec![PEER]);
    for key in 0..KEYS {
        client.put(&format!("k{key}"), vec![7; 1000]).await;
    }
    client
}

/// Replaces a disk, behind links on which a checkpoint takes longer than the log lasts.
fn lose_disk(world: &World) {
    world.kill(LATE);
    world.wipe(LATE);
    let delay = Duration::from_millis(10);
    world.net.set_slow([PEER, NodeId(3)].map(|peer| ((peer, LATE), delay)).into());
    world.start(LATE, false);
}

/// Replaces a disk under steady writes. Returns the number of checkpoints that the replica has installed, if it votes at the end.
async fn replace_disk(world: World, cold: &[NodeId]) -> Option<u64> {
    let client = filled(&world, cold).await;
    lose_disk(&world);
    for round in 0..5 * KEYS {
        client.put(&format!("k{}", round % KEYS), format!("{round:01000}")).await;
        world.sleep_ms(10).await;
    }
    let (late, peer) = (status(&world, LATE).await, status(&world, PEER).await);
    if late.applied + 10 < peer.applied {
        return None;
    }
    world.kill(NodeId(3));
    let client = Client::new(&world, vec![LATE]);
    client.put("last", "write").await;
    for key in 0..KEYS {
        assert_eq!(client.get(&format!("k{key}")).await, format!("{:01000}", 4 * KEYS + key));
    }
    Some(late.installed)
}

fn options() -> Options {
    Options { log_bytes_max: LOG_BYTES, part_bytes: 3000, ..Options::servers(3) }
}

#[test]
#[ignore = "long"]
fn replica_catches_up_with_one_checkpoint_under_steady_writes() {
    for_each_seed("spool", 1, |seed| {
        for (turn, engine) in ENGINES.into_iter().enumerate() {
            for cold in sample_in_turn(&[&[LATE, PEER, NodeId(3)][..], &[PEER, NodeId(3)]], turn) {
                let installed = run(seed, Options { engine, ..options() }, async |world| {
                    replace_disk(world, cold).await
                });
                assert_eq!(installed, Some(1), "{engine:?}, {cold:?}");
            }
        }
    });
}

#[test]
fn crash_during_a_replay_loses_and_repeats_no_write() {
    for_each_seed("spool crash", 1, |seed| {
        for (victim, is_killed) in [(LATE, true), (LATE, false), (PEER, true)] {
            run(seed, Options { engine: Engine::Raft, ..options() }, async |world| {
                let client = filled(&world, &world.servers()).await;
                lose_disk(&world);
                let (mut expected, mut crashed_at) = (String::new(), None);
                for round in 0..5 * KEYS {
                    let mark = format!("{round} ");
                    client.put(&format!("k{}", round % KEYS), vec![8; 1000]).await;
                    client.append("marks", &mark).await;
                    expected += &mark;
                    world.sleep_ms(10).await;
                    match crashed_at {
                        Some(at) if round > at + KEYS / 4 => break,
                        None if world.status(LATE).await.as_ref().is_some_and(is_replaying) => {
                            crash(&world, victim, is_killed);
                            crashed_at = Some(round);
                        }
                        _ => {}
                    }
                }
                assert!(crashed_at.is_some(), "no spool was replayed");
                assert_eq!(Client::new(&world, vec![LATE]).get("marks").await, expected);
            });
        }
    });
}

fn is_replaying(status: &Status) -> bool {
    status.installed > 0
        && status.applied > status.checkpointed
        && status.fetched.is_some_and(|(received, total)| received == total)
}

/// Restarts a node, or only its rsm.
fn crash(world: &World, node: NodeId, is_killed: bool) {
    if is_killed {
        world.kill(node);
        world.start(node, false);
    } else {
        let rsm = world.node(node).replica().expect("it runs").group.rsm.name();
        world.node(node).ctx.crash(rsm, CrashMode::Now).expect("it lives there");
    }
}

#[cfg(debug_assertions)]
#[test]
#[ignore = "long"]
fn replica_needs_further_checkpoints_if_the_log_is_not_spooled() {
    use quorate_protocol::planted_bugs::{Bug, plant};
    plant(Some(Bug::LogNotSpooled));
    // A Paxos acceptor votes while it fetches, so it may need nothing from its peers.
    let options = Options { engine: Engine::Raft, ..options() };
    let installed =
        run(1, options, async |world| replace_disk(world, &[LATE, PEER, NodeId(3)]).await);
    plant(None);
    assert_ne!(installed, Some(1));
}

#[test]
#[ignore = "long"]
fn stuck_checkpoint_slows_the_writes_until_its_group_goes_on_without_it() {
    for_each_seed("stuck checkpoint", 1, |seed| {
        for engine in ENGINES {
            run(seed, Options { engine, step_bytes: 1, ..options() }, async |world| {
                let client = filled(&world, &[LATE]).await;
                world.sleep_ms(3000).await;
                for key in 0..KEYS {
                    client.append(&format!("k{key}"), "!").await;
                }
                let delay = Duration::from_millis(1500);
                world.disk(LATE).set_sync_delay(delay..=delay);
                let rsm = world.node(LATE).replica().expect("it runs").group.rsm.clone();
                rsm.send(rsm.name(), ToRsm::TakeCheckpoint);
                let (mut most, mut times) = (0, vec![]);
                for round in 0..200 {
                    let begin = world.elapsed();
                    client.put("k0", format!("{round:032000}")).await;
                    world.sleep_ms(100).await;
                    times.push(world.elapsed() - begin);
                    most = most.max(status(&world, LATE).await.log_bytes);
                }
                let [longest, last] =
                    [times.iter().max(), times.last()].map(|it| it.unwrap().as_secs());
                assert!(
                    most < 32 * LOG_BYTES && longest > 2 && last == 0,
                    "{engine:?}: {most} bytes, {times:?}"
                );
                assert!(
                    status(&world, LATE).await.applied + 50 < status(&world, PEER).await.applied
                );
                world.disk(LATE).set_sync_delay(Duration::ZERO..=Duration::ZERO);
                assert_eq!(
                    Client::new(&world, vec![LATE]).get("k0").await,
                    format!("{:032000}", 199)
                );
            });
        }
    });
}

#[test]
fn large_state_is_dropped_before_a_fetched_one_is_loaded() {
    for_each_seed("cold install", 1, |seed| {
        for (engine, budget) in ENGINES.into_iter().flat_map(|it| [(it, 1 << 12), (it, 1 << 28)]) {
            run(seed, Options { engine, step_bytes: 1, ..options() }, async |world| {
                world.set_budget(LATE, Some(budget));
                let client = filled(&world, &[]).await;
                world.net.disconnect(LATE);
                for key in 0..KEYS {
                    client.put(&format!("k{key}"), format!("{key:01000}")).await;
                }
                let delay = Duration::from_millis(5);
                world.disk(LATE).set_sync_delay(delay..=delay);
                world.net.connect(LATE);
                let (late, mut was_dropped) = (Client::new(&world, vec![LATE]), false);
                let installing = async {
                    while status(&world, LATE).await.installed == 0 {
                        was_dropped |= !status(&world, LATE).await.ready;
                        world.sleep_ms(5).await;
                    }
                };
                tokio::join!(biased; late.append("k1", "once"), installing);
                assert_eq!(was_dropped, budget < 1 << 20, "{engine:?}");
                assert_eq!(late.get("k1").await, format!("{:01000}once", 1));
            });
        }
    });
}
