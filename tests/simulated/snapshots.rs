//! Checkpoint transfer. A member catches up from a checkpoint after a long outage, while the others
//! keep a bounded log. The history stays linearizable despite message loss, crashes and kills.

use std::{
    cell::Cell,
    collections::BTreeMap,
    path::{Path, PathBuf},
    rc::Rc,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use quorate_clerk::Outcome as ClientOutcome;
use quorate_kvserver::{Op, Reply, Value, translated};
use quorate_persistence::Disk;
use quorate_protocol::{GroupId, Name, NodeId, Role};
use quorate_rsm::{Answers, Message as ToRsm, Outcome as RsmOutcome, Placing, Request, Submit};
use quorate_runtime::{CrashMode, Sender};
use quorate_sim::{
    CHECKPOINTS, Client, ENGINES, Options, Record, Recorded, World, for_each_seed, run,
};
use quorate_test_support::size::sized;
use tokio::{task::JoinHandle, time::timeout};

/// The approximate log size limit of a replica, in bytes.
const LOG_BYTES_MAX: u64 = 8 * 1024;
/// The number of keys in the checked history. Other keys only enlarge the state.
const KEYS: u64 = 4;

/// Checkpoints are written in several steps and sent in several parts, so that faults can interrupt
/// them.
fn options() -> Options {
    let (step_bytes, part_bytes) = (4096, 3000);
    Options { log_bytes_max: LOG_BYTES_MAX, step_bytes, part_bytes, ..Options::servers(3) }
}

/// Clients that write unique values, and their history.
struct Load {
    stop: Rc<Cell<bool>>,
    record: Record,
    tasks: Vec<JoinHandle<u64>>,
}

/// Runs Gets, Puts and Appends until `stop` is set. Returns their number.
async fn work(world: World, client: Recorded, me: u64, stop: Rc<Cell<bool>>) -> u64 {
    let mut count = 0;
    while !stop.get() {
        count += 1;
        let key = Bytes::from(format!("key{}", world.below(KEYS)));
        let value = Bytes::from(format!("{me}.{count} "));
        let op = match world.below(10) {
            0..4 => Op::command([Bytes::from("vget"), key]),
            4..7 => Op::command([Bytes::from("set"), key, value]),
            _ => Op::command([Bytes::from("append"), key, value]),
        };
        match client.attempt(op).await {
            // An outcome is unknown if the applied command's reply was discarded, or if the clerk
            // crashed.
            Some(ClientOutcome::Done(_) | ClientOutcome::Maybe) | None => {}
            Some(outcome) => panic!("a clerk without deadline: {outcome:?}"),
        }
        world.sleep_ms(world.below(8)).await;
    }
    count
}

impl Load {
    /// Starts three clients that use all servers, and one client pinned to each server.
    fn begin(world: &World) -> Load {
        let (stop, record) = (Rc::new(Cell::new(false)), Record::new(world));
        let everybody = (0..3).map(|_| world.shuffled());
        let alone = world.servers().into_iter().map(|node| vec![node]);
        let task = |(me, servers): (u64, Vec<NodeId>)| {
            let client = record.client(Client::new(world, servers));
            world.spawn(work(world.clone(), client, me, stop.clone()))
        };
        let tasks = (1..).zip(everybody.chain(alone)).map(task).collect();
        Load { stop, record, tasks }
    }

    /// Stops the load, waits for every client's last reply and checks the history.
    async fn end(self, world: &World) {
        world.sleep_ms(2000).await;
        self.stop.set(true);
        let mut count = 0;
        for task in self.tasks {
            let ended = timeout(Duration::from_secs(60), task).await;
            count += ended.expect("a client hangs").expect("a client failed");
        }
        assert!(count > 200, "{count} operations are too few to mean anything");
        self.record.check();
        converged(world).await;
    }
}

/// Waits until all servers have the same applied index.
async fn converged(world: &World) {
    for _ in 0..600 {
        let mut applied = vec![];
        for node in world.servers() {
            applied.push(world.status(node).await.map(|status| status.applied));
        }
        if applied.iter().all(|one| one.is_some() && *one == applied[0]) {
            return;
        }
        world.sleep_ms(100).await;
    }
    panic!("the servers do not meet: {}", world.trace.tail(60));
}

async fn installed(world: &World, node: NodeId) -> u64 {
    world.status(node).await.map_or(0, |status| status.installed)
}

/// Counts the checkpoint parts sent.
fn parts(world: &World) -> u64 {
    world.net.sent_by_kind().get("Part").copied().unwrap_or(0)
}

/// Counts the requests for an image or its remainder.
fn asked_images(world: &World) -> u64 {
    world.net.sent_by_kind().get("AskImage").copied().unwrap_or(0)
}

/// The images on a server's disk.
fn images(world: &World, node: NodeId) -> Vec<String> {
    let names = world.disk(node).list(Path::new(CHECKPOINTS)).unwrap_or_default();
    names.into_iter().filter(|name| name.starts_with("image-")).collect()
}

/// Bytes of the segments of a server's journal.
fn journal_bytes(world: &World, node: NodeId) -> u64 {
    let disk = world.disk(node);
    let segment = |path: &&PathBuf| path.extension().is_some_and(|end| end == "seg");
    disk.files()
        .iter()
        .filter(segment)
        .map(|path| disk.peek(path).map_or(0, |c| c.len() as u64))
        .sum()
}

fn checkpoints(world: &World, node: NodeId) -> Vec<String> {
    let names = world.disk(node).list(Path::new(CHECKPOINTS)).unwrap_or_default();
    names.into_iter().filter(|name| name.starts_with("checkpoint-")).collect()
}

/// Asserts that a server's log is within its bound, in memory and on disk.
async fn bounded(world: &World, node: NodeId) {
    let bytes = world.log_bytes(node).await.expect("it does not crash");
    assert!(bytes <= 2 * LOG_BYTES_MAX, "{node} keeps {bytes} bytes of log");
    let bytes = journal_bytes(world, node);
    assert!(bytes <= 4 * LOG_BYTES_MAX, "the journal of {node} has {bytes} bytes");
}

/// Writes until each server has taken `more` new checkpoints.
async fn write_checkpoints(world: &World, servers: &[NodeId], more: u64) {
    let client = Client::new(world, servers.to_vec());
    for node in servers {
        let status = world.status(*node).await.expect("it runs");
        let mut now = status.clone();
        for n in 0.. {
            if now.taken >= status.taken + more {
                break;
            }
            assert!(n < 20_000, "{node} makes no checkpoints: {now:?}");
            client.put(&format!("fill{}", n % 200), vec![b'x'; 100]).await;
            now = world.status(*node).await.expect("it runs");
        }
    }
}

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

/// A member is down while the others write many times the log limit. Their logs stay bounded, and
/// it catches up from a checkpoint under load.
#[test]
fn member_catches_up_from_a_checkpoint_after_a_long_outage() {
    for_each_seed("snapshots/away", sized(2, 5), |seed| {
        run(seed, options(), async |world| {
            world.start_all(false);
            if seed % 2 == 0 {
                world.net.set_unreliable(world.servers());
                world.net.set_duplicates(50);
            }
            let client = Client::new(&world, vec![N3]);
            client.put("before", "there").await;
            world.kill(N3);
            let load = Load::begin(&world);
            for _ in 0..6 {
                write_checkpoints(&world, &[N1, N2], 2).await;
                for node in [N1, N2] {
                    bounded(&world, node).await;
                    assert!(checkpoints(&world, node).len() <= 2, "old ones are removed");
                }
            }
            world.start(N3, false);
            world.sleep_ms(5000).await;
            assert!(installed(&world, N3).await >= 1, "it came back by the log, which is gone");
            load.end(&world).await;
            assert_eq!(client.get("before").await, "there");
            for node in world.servers() {
                bounded(&world, node).await;
            }
        });
    });
}

/// Actors of every kind crash repeatedly on both ends of a checkpoint transfer.
#[test]
#[ignore = "long"]
fn checkpoint_transfer_survives_crashes_of_every_actor() {
    for_each_seed("snapshots/crash", sized(1, 4), |seed| {
        run(seed, options(), async |world| {
            world.start_all(false);
            let roles = [
                Role::Snapshots,
                Role::Files,
                Role::Rsm,
                Role::Learner,
                Role::Acceptor,
                Role::Proposer,
                Role::Journal,
            ];
            let load = Load::begin(&world);
            for round in 0..sized(3, 6) {
                let away = NodeId(1 + round % 3);
                world.kill(away);
                let others: Vec<NodeId> =
                    world.servers().into_iter().filter(|node| *node != away).collect();
                write_checkpoints(&world, &others, 3).await;
                world.start(away, false);
                for i in 0..40 {
                    let role = roles[world.below(roles.len() as u64) as usize];
                    // Crash mostly on the receiver.
                    let node = if i % 3 == 0 { others[i % others.len()] } else { away };
                    let name = match role {
                        Role::Files | Role::Journal => Name::of_node(node, role),
                        _ => Name::new(node, GroupId(1), role),
                    };
                    let modes = [CrashMode::Now, CrashMode::BeforeNext, CrashMode::AfterNext];
                    let mode = modes[world.below(3) as usize];
                    world.node(node).ctx.crash(name, mode).expect("it lives there");
                    world.sleep_ms(world.below(20)).await;
                }
                world.sleep_ms(3000).await;
                converged_under_load(&world).await;
            }
            assert!(parts(&world) > sized(3, 6), "nobody needed a checkpoint");
            load.end(&world).await;
        });
    });
}

/// Waits until every server reaches the highest applied index at the time of the call.
async fn converged_under_load(world: &World) {
    let mut most = 0;
    for node in world.servers() {
        most = most.max(world.status(node).await.map_or(0, |status| status.applied));
    }
    for node in world.servers() {
        for n in 0.. {
            if world.status(node).await.is_some_and(|status| status.applied >= most) {
                break;
            }
            assert!(n < 600, "{node} does not come up to {most}: {}", world.trace.tail(60));
            world.sleep_ms(100).await;
        }
    }
}

/// Kills the recovering member after each disk operation between its start and the checkpoint's
/// installation. It must recover from every resulting disk state.
#[test]
#[ignore = "long"]
fn checkpoint_catch_up_survives_a_kill_at_every_disk_operation() {
    for_each_seed("snapshots/points", 1, |seed| {
        run(seed, options(), async |world| {
            world.start_all(false);
            let client = Client::new(&world, vec![N1, N2]);
            client.put("before", "there").await;
            world.kill(N3);
            write_checkpoints(&world, &[N1, N2], 3).await;
            let away = world.disk(N3).fork();
            let mut points = 0;
            for operations in (0..).step_by(sized(3, 1)) {
                // Crash the receiver's disk, which kills the server.
                world.replace_disk(N3, &away);
                world.disk(N3).reseed(seed ^ operations);
                world.disk(N3).crash_after(operations);
                world.start(N3, false);
                client.put("now", operations.to_string()).await;
                world.sleep_ms(400).await;
                let died = world.disk(N3).is_stopped();
                assert!(died || installed(&world, N3).await > 0, "it has not come back in time");
                world.kill(N3);
                world.start(N3, false);
                client.put("now", "again").await;
                converged(&world).await;
                let alone = Client::new(&world, vec![N3]);
                assert_eq!(alone.get("before").await, "there");
                world.kill(N3);
                points = operations;
                if !died {
                    break;
                }
            }
            assert!(points > 20, "{points} crash points are too few to mean anything");
        });
    });
}

/// A lagging member fetches only the changed images and ends with the same checkpoint as the
/// others, on both engines.
#[test]
fn lagging_member_fetches_only_changed_images() {
    for engine in ENGINES {
        for_each_seed("snapshots/changed", sized(1, 3), |seed| {
            run(seed, Options { engine, ..options() }, async |world| {
                world.start_all(false);
                let client = Client::new(&world, vec![N1, N2]);
                for n in 0..60 {
                    client.put(&format!("key{n}"), "v".repeat(200)).await;
                }
                write_checkpoints(&world, &[N1, N2, N3], 1).await;
                let there = images(&world, N3);
                assert!(there.len() > 20, "{there:?} are too few to mean anything");
                world.kill(N3);
                for n in 0..60 {
                    client.put("key7", format!("{n}").repeat(150)).await;
                    client.put(&format!("key{}", n % 3), "w".repeat(200)).await;
                }
                let before = (parts(&world), asked_images(&world));
                world.start(N3, false);
                for _ in 0..50 {
                    if installed(&world, N3).await > 0 {
                        break;
                    }
                    world.sleep_ms(200).await;
                }
                assert!(installed(&world, N3).await > 0, "it came back by the log, which is gone");
                // The changed keys are in a few images and their deltas, of one or two parts each.
                let asked = asked_images(&world) - before.1;
                let (kept, new): (Vec<_>, Vec<_>) =
                    images(&world, N3).into_iter().partition(|it| there.contains(it));
                assert!(
                    (1..=2 * new.len() as u64).contains(&asked),
                    "{asked} questions for {new:?}"
                );
                assert!(kept.len() > there.len() / 2, "it has kept only {kept:?} of {there:?}");
                assert!(parts(&world) - before.0 >= asked);
                converged(&world).await;
                for node in world.servers() {
                    let name = Name::of_node(node, Role::Outside);
                    let replica = world.node(node).replica().expect("a replica runs");
                    replica.group.rsm.send(name, ToRsm::TakeCheckpoint);
                }
                world.sleep_ms(3000).await;
                let newest = |node| world.newest_checkpoint(node);
                let all: Vec<_> = world.servers().into_iter().map(newest).collect();
                assert!(all.windows(2).all(|two| two[0] == two[1]), "RSM-6: they differ");
                // The sender retains the images that n3 fetched for some time.
                world.sleep_ms(70_000).await;
                for node in world.servers() {
                    assert_eq!(images(&world, node), images(&world, N1), "and nothing else stays");
                }
            });
        });
    }
}

/// An isolated replica receives everything late: checkpoints after the log, and older checkpoints
/// after newer ones. Its state never moves backwards.
#[test]
fn late_and_older_checkpoints_have_no_effect() {
    for_each_seed("snapshots/late", sized(1, 4), |seed| {
        run(seed, options(), async |world| {
            world.start_all(false);
            world.net.set_duplicates(200);
            world.net.set_unreliable(world.servers());
            let load = Load::begin(&world);
            let mut applied = BTreeMap::new();
            for round in 0..12 {
                let away = NodeId(1 + round % 3);
                let others: Vec<NodeId> =
                    world.servers().into_iter().filter(|node| *node != away).collect();
                world.net.partition(vec![others.clone(), vec![away]]);
                write_checkpoints(&world, &others, 2).await;
                world.net.heal();
                world.sleep_ms(world.below(400)).await;
                for node in world.servers() {
                    let now = world.status(node).await.expect("it runs").applied;
                    let before = applied.insert(node, now).unwrap_or(0);
                    assert!(now >= before, "{node} has gone back from {before} to {now}");
                }
            }
            load.end(&world).await;
        });
    });
}

/// With the labs' maxraftstate of 1000, every log stays below twice that, under any writes and
/// after a full restart.
#[test]
fn log_stays_below_twice_a_tiny_size_limit() {
    for_each_seed("snapshots/tiny", sized(1, 3), |seed| {
        let options = Options { log_bytes_max: 1000, ..Options::servers(3) };
        run(seed, options, async |world| {
            world.start_all(false);
            let client = Client::new(&world, world.servers());
            for round in 0..2 {
                for n in 0..100 {
                    client.append("k", "x").await;
                    if n % 10 == 9 {
                        world.sleep_ms(100).await;
                        for node in world.servers() {
                            let bytes = world.log_bytes(node).await.expect("it does not crash");
                            assert!(bytes <= 2000, "{node} keeps {bytes} bytes in round {round}");
                            assert!(checkpoints(&world, node).len() <= 2);
                        }
                    }
                }
                for node in world.servers() {
                    world.kill(node);
                }
                world.start_all(false);
                assert_eq!(client.get("k").await.len(), 100 * (round + 1));
            }
        });
    });
}

/// An active group keeps one log generation for lagging replicas. An idle group drops it, and an
/// absent replica can still catch up.
#[test]
fn idle_group_drops_its_retained_log() {
    for engine in ENGINES {
        let options = Options { log_bytes_max: 64 * 1024, engine, ..Options::servers(3) };
        run(1, options, async |world| {
            world.start_all(false);
            let client = Client::new(&world, world.servers());
            for n in 0..150 {
                client.put(&format!("key{}", n % 7), vec![n as u8; 1000]).await;
            }
            world.kill(N3);
            client.put("last", "1").await;
            for node in [N1, N2] {
                assert!(world.log_bytes(node).await.expect("it does not crash") > 32_000);
            }
            world.sleep_ms(5_000).await;
            for node in [N1, N2] {
                let bytes = world.log_bytes(node).await.expect("it does not crash");
                assert!(bytes <= 4096, "{engine:?}: {node} keeps {bytes} bytes");
            }
            world.start(N3, false);
            converged(&world).await;
            assert_eq!(Client::new(&world, vec![N3]).get("last").await, "1");
        });
    }
}

/// Otherwise each of many small groups would keep a sixteenth of `log_bytes_max`.
#[test]
fn idle_group_with_a_small_state_keeps_a_small_log() {
    for engine in ENGINES {
        let options = Options { log_bytes_max: 64 << 20, engine, ..Options::servers(3) };
        run(1, options, async |world| {
            world.start_all(false);
            let client = Client::new(&world, world.servers());
            for n in 0..100 {
                client.put("key", vec![n; 10_000]).await;
            }
            world.sleep_ms(5_000).await;
            for node in world.servers() {
                let bytes = world.log_bytes(node).await.expect("it does not crash");
                assert!(bytes <= 256 << 10, "{engine:?}: {node} keeps {bytes} bytes");
            }
        });
    }
}

/// `u64::MAX` (the labs' -1): there is never a checkpoint.
#[test]
fn unlimited_log_size_triggers_no_checkpoint() {
    let options = Options { log_bytes_max: u64::MAX, ..Options::servers(3) };
    run(1, options, async |world| {
        world.start_all(false);
        let client = Client::new(&world, world.servers());
        for n in 0..300 {
            client.put("k", vec![n as u8; 1000]).await;
        }
        for node in world.servers() {
            assert_eq!(checkpoints(&world, node), Vec::<String>::new());
            assert!(world.log_bytes(node).await.expect("it does not crash") > 300_000);
        }
    });
}

/// A replica finds its own pending proposal in a peer's checkpoint. It replies without a client
/// retry, and the command takes effect once.
#[test]
fn pending_command_covered_by_a_fetched_checkpoint_is_answered_once() {
    const TOKENS: u64 = 5;
    for_each_seed("snapshots/own", sized(1, 4), |seed| {
        run(seed, options(), async |world| {
            world.start_all(false);
            let others = Client::new(&world, vec![N1]);
            others.put("k", "").await;
            // n3 can send but not receive, so the replies to its forwards are lost.
            world.net.cut(N1, N3);
            world.net.cut(N2, N3);
            let replica = world.node(N3).replica().expect("a replica runs");
            let rsm = replica.group.rsm.clone();
            let answers: Arc<Mutex<Answers<Reply>>> = Arc::default();
            let place = answers.clone();
            let reply = Sender::from_fn(move |_, answers: Answers<Reply>| {
                place.lock().expect("nobody panics over it").extend(answers);
            });
            for serial in 1..=TOKENS {
                let command =
                    Op::command(["append", "k", &format!("{serial};")].map(str::to_owned));
                let command = command.into();
                let request = Request { client_id: 77, serial, acked_below: 1, after: 0, command };
                let requests = vec![(serial, request)];
                let submit = Submit {
                    requests,
                    placing: Placing::UntilApplied,
                    expires_ms: 0,
                    reply: reply.clone(),
                };
                rsm.send(rsm.name(), ToRsm::Submit(submit));
                world.sleep_ms(50).await;
            }
            write_checkpoints(&world, &[N1, N2], 3).await;
            let done = others.get("k").await;
            assert!(!done.is_empty(), "nothing of n3 was carried out");
            assert!(answers.lock().expect("nobody panics over it").is_empty(), "n3 hears nothing");
            world.net.heal();
            world.sleep_ms(5000).await;
            converged(&world).await;
            assert!(installed(&world, N3).await > 0, "n3 has come up by the log");
            assert_eq!(others.get("k").await, "1;2;3;4;5;", "{done} was there before");
            let answers = answers.lock().expect("nobody panics over it").clone();
            // Below feature level 2, the command and its reply use a different encoding.
            let append = Op::command(["append", "k", ""]);
            let mut answers: Answers<Reply> = answers
                .into_iter()
                .map(|(token, answer)| match answer {
                    RsmOutcome::Done(reply) => {
                        (token, RsmOutcome::Done(translated(&append, reply)))
                    }
                    other => (token, other),
                })
                .collect();
            answers.sort_by_key(|(token, _)| *token);
            let lengths =
                (1..=TOKENS).map(|n| (n, RsmOutcome::Done(Reply::Redis(Value::count(2 * n)))));
            assert_eq!(answers, lengths.collect::<Vec<_>>());
        });
    });
}
