//! Shard migration under faults, on every engine: out-of-order, forged or corrupt commands and
//! messages, cut links, and crashes in mid-transfer.
//!
//! After every step, the simulator checks that at most one group serves a shard and that
//! configuration numbers increase. At the end, every group has the latest configuration, no shard
//! is migrating, no key is missing, and the history is linearizable.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use quorate_kvserver::{Chunk, ChunkExtras, Command, Cursor, Load, Op, Phase, Reply, View};
use quorate_migrator::Message as ToMigrator;
use quorate_node::config::Engine;
use quorate_protocol::{GroupId, Name, NodeId, Role};
use quorate_rsm::Outcome;
use quorate_runtime::CrashMode;
use quorate_shardmaster::{Configuration, ShardId};
use quorate_sim::{Client, Entrance, Options, Recorded, Sharding};
use quorate_test_support::size::{sample, sized};
use tokio::time::timeout;

use crate::shards::{
    Appenders, GROUPS, Lab, Pairs, SHARDS, check, key, random, row_through, row_with,
};

const A: GroupId = GroupId(100);
const B: GroupId = GroupId(101);
/// Keys per shard that stay unchanged during a migration.
const KEYS: u16 = 6;
/// Extra delay between the two groups, which leaves time to inject faults.
const SLOW: Duration = Duration::from_millis(15);

/// A lab in which A owns all shards, with one active clerk per shard.
struct Scene {
    lab: Lab,
    clerk: Recorded,
    pairs: Pairs,
    appenders: Appenders,
}

/// Runs a test on every engine, with many small chunks per shard and frequent checkpoints.
fn scene(name: &str, test: impl AsyncFn(&Scene)) {
    let options = |seed: u64| Options {
        log_bytes_max: 4096,
        piece_bytes: 64,
        reads_in_log: seed.is_multiple_of(2),
        ..Options::sharded(Sharding::LABS)
    };
    let entrances = |_, engine| match sample(&Engine::ALL).contains(&engine) {
        true => &[Entrance::Clerk][..],
        false => &[],
    };
    row_through(entrances, name, sized(1, 2), options, async |lab| {
        lab.join(&[100]).await;
        let clerk = lab.clerk();
        let mut pairs = vec![];
        for n in 0..SHARDS * KEYS {
            let (key, value) = (key(n % SHARDS, &format!(":{n}")), random(&lab, 40));
            clerk.put(&key, &value).await;
            pairs.push((key, value));
        }
        let own = (0..SHARDS).map(|shard| (key(shard, "own"), String::new()));
        let appenders = Appenders::start(&lab, own.collect(), 5, 10);
        let scene = Scene { lab, clerk, pairs, appenders };
        test(&scene).await;
        let Scene { lab, clerk, pairs, appenders } = scene;
        lab.world.net.set_slow(BTreeMap::new());
        lab.settle().await;
        check(&clerk, &appenders.stop().await).await;
        check(&clerk, &pairs).await;
        let newest = lab.settle().await;
        for (node, group) in lab.running() {
            let keys = lab.world.status(node).await.expect("it does not crash").size.0;
            let shards = newest.shards_of(group).count() as u64;
            assert_eq!(keys, shards * u64::from(KEYS + 1), "{node}: no more and no less is here");
        }
    });
}

fn pairs_between(one: &[NodeId], other: &[NodeId]) -> Vec<(NodeId, NodeId)> {
    let pairs = one.iter().flat_map(|a| other.iter().map(move |b| [(*a, *b), (*b, *a)]));
    pairs.flatten().collect()
}

impl Scene {
    /// Delays messages between the two groups.
    fn slow_down(&self) {
        let between = pairs_between(&self.lab.servers(A.0), &self.lab.servers(B.0));
        self.lab.world.net.set_slow(between.into_iter().map(|pair| (pair, SLOW)).collect());
    }

    /// Starts moving half of the shards to B, and waits until one has partly arrived.
    async fn half_way(&self) -> (NodeId, View) {
        self.slow_down();
        self.lab.join(&[101]).await;
        self.until_half_way().await
    }

    /// Waits until a replica of B has part of a shard.
    async fn until_half_way(&self) -> (NodeId, View) {
        for _ in 0..2000 {
            for node in self.lab.servers(101) {
                let view = self.lab.view(node).await;
                let parts = view.moving.iter().any(|moving| match &moving.phase {
                    Phase::Awaited { here, total: Some(total), .. } => {
                        here.keys > 0 && here.keys < total.keys
                    }
                    _ => false,
                });
                if parts {
                    return (node, view);
                }
            }
            self.lab.world.sleep_ms(1).await;
        }
        panic!("no shard was ever half-way");
    }

    /// Submits a command through each server of a group and asserts that it returns `count`.
    async fn no_effect(&self, group: GroupId, command: &Command, count: u64) {
        for node in self.lab.servers(group.0) {
            let outcome = self.lab.world.submit(node, group, command.clone()).await;
            assert_eq!(outcome, Some(Outcome::Done(Reply::Count(count))), "{command} at {node}");
        }
    }

    /// Returns the applied state of all running replicas.
    async fn views(&self) -> Vec<View> {
        let mut views = vec![];
        for (node, _) in self.lab.running() {
            views.push(self.lab.view(node).await);
        }
        views
    }

    /// Returns the number of envelopes that migrators have exchanged so far.
    fn carried(&self) -> u64 {
        let kinds = self.lab.world.net.sent_by_kind();
        ["Pull", "Pulled", "Received"].iter().filter_map(|kind| kinds.get(kind)).sum()
    }

    /// Asserts that the state is unchanged and all migrators are idle.
    async fn is_quiet(&self, before: &[View]) {
        assert_eq!(self.views().await, before);
        let carried = self.carried();
        self.lab.world.sleep_ms(3000).await;
        assert_eq!(self.carried(), carried, "migrators have something to do");
        assert_eq!(self.views().await, before);
    }

    /// Sends a message to a server's migrator.
    fn tell(&self, node: NodeId, group: GroupId, from: Name, message: ToMigrator) {
        let on = self.lab.world.node(node);
        let migrator = on.groups()[&group].migrator.clone().expect("a group of several has one");
        migrator.send(from, message);
    }
}

fn configuration(newest: &Configuration, number: u64, owner: GroupId) -> Command {
    let owners = vec![owner; newest.owners.len()];
    Command::Configure(Arc::new(Configuration { splits: 0, number, owners, ..newest.clone() }))
}

fn empty_chunk(shard: ShardId, number: u64) -> Chunk {
    let (after, total) = (Cursor::Start, Load::default());
    Chunk {
        shard,
        number,
        after,
        sessions: vec![],
        pairs: vec![],
        next: None,
        total,
        extras: ChunkExtras::default(),
        round: None,
    }
}

/// Submits commands that a correct migrator would not submit in this state.
#[test]
fn out_of_order_migration_commands_have_no_effect() {
    scene("commands out of turn", async |scene| {
        let lab = &scene.lab;
        let (_, view) = scene.half_way().await;
        let newest = lab.query().await;
        let number = newest.number;
        // During the migration from A to B, even the next configuration is ignored.
        for group in [A, B] {
            for at in [number + 1, number + 2, number, number - 1, 0] {
                scene.no_effect(group, &configuration(&newest, at, A), number).await;
            }
        }
        for moving in &view.moving {
            let (shard, at) = (moving.shard, moving.number);
            for group in [A, B] {
                for number in [0, at - 1, at + 1, u64::MAX] {
                    scene.no_effect(group, &Command::GiveUp { shard, number }, 0).await;
                    scene.no_effect(group, &Command::Delete { shard, number }, 0).await;
                    let chunk = empty_chunk(shard, number).encode();
                    scene
                        .no_effect(group, &Command::Receive { shard, number, piece: chunk }, 0)
                        .await;
                }
            }
            scene.no_effect(B, &Command::Delete { shard, number: at }, 0).await;
            scene.no_effect(B, &Command::GiveUp { shard, number: at }, 0).await;
            let chunk = empty_chunk(shard, at).encode();
            scene.no_effect(A, &Command::Receive { shard, number: at, piece: chunk }, 0).await;
        }
        for shard in [SHARDS, 20, u16::MAX].map(ShardId) {
            scene.no_effect(A, &Command::GiveUp { shard, number }, 0).await;
            scene.no_effect(A, &Command::Delete { shard, number }, 0).await;
        }
        // Repeat with no migration in progress.
        lab.world.net.set_slow(BTreeMap::new());
        let newest = lab.settle().await;
        let before = scene.views().await;
        for group in GROUPS.map(GroupId) {
            for at in [number + 2, number + 100, number, number - 1, 0] {
                scene.no_effect(group, &configuration(&newest, at, A), number).await;
            }
            for shard in (0..SHARDS).map(ShardId) {
                scene.no_effect(group, &Command::GiveUp { shard, number }, 0).await;
                scene.no_effect(group, &Command::Delete { shard, number }, 0).await;
                let chunk = empty_chunk(shard, number).encode();
                scene.no_effect(group, &Command::Receive { shard, number, piece: chunk }, 0).await;
            }
        }
        scene.is_quiet(&before).await;
    });
}

/// The chunks that have crossed the network, each with its shard and number.
type ChunkLog = Arc<Mutex<Vec<(ShardId, u64, Bytes)>>>;

/// Keeps a copy of every chunk.
fn watch_chunks(lab: &Lab) -> ChunkLog {
    let seen = ChunkLog::default();
    let copies = seen.clone();
    lab.world.net.set_tamper(move |envelope| {
        if let (Role::Migrator, Ok(ToMigrator::Pulled { piece: Some(chunk), .. })) =
            (envelope.to.role, rmp_serde::from_slice(&envelope.body))
        {
            let read = Chunk::parse(&chunk).expect("migrators send chunks");
            copies.lock().unwrap().push((read.shard, read.number, chunk));
        }
    });
    seen
}

/// Submits duplicate, late, reordered, mislabelled and invalid chunks.
#[test]
#[ignore = "long"]
fn duplicate_late_and_invalid_chunks_have_no_effect() {
    scene("chunks not due", async |scene| {
        let seen = watch_chunks(&scene.lab);
        let (node, _) = scene.half_way().await;
        let submit = async |shard, number, chunk: &Bytes| {
            let command = Command::Receive { shard, number, piece: chunk.clone() };
            scene.lab.world.submit(node, B, command).await.expect("it does not crash")
        };
        let none = Outcome::Done(Reply::Count(0));
        let chunks = |from: usize| seen.lock().unwrap()[from..].to_vec();
        let mut from = 0;
        for _ in 0..4 {
            scene.lab.world.sleep_ms(20).await;
            let new = chunks(from);
            from += new.len();
            // Submit each chunk repeatedly, in reverse order. Only the next expected chunk is
            // accepted, and only once.
            for (shard, number, chunk) in new.iter().rev() {
                let mut taken = 0;
                for _ in 0..3 {
                    taken += usize::from(submit(*shard, *number, chunk).await != none);
                }
                assert!(taken <= 1, "{shard}: taken in {taken} times");
                for (other, number) in [(ShardId(shard.0 ^ 1), *number), (*shard, number + 1)] {
                    assert_eq!(submit(other, number, chunk).await, none, "{shard} as {other}");
                }
                let cut = chunk.slice(..chunk.len() / 2);
                assert_eq!(submit(*shard, *number, &cut).await, none, "half of it");
                let garbage = Bytes::from(random(&scene.lab, 100));
                assert_eq!(submit(*shard, *number, &garbage).await, none, "garbage");
            }
        }
        assert!(from > 10, "{from} chunks were seen");
        scene.lab.world.net.set_slow(BTreeMap::new());
        scene.lab.settle().await;
        for (shard, number, chunk) in chunks(0) {
            assert_eq!(submit(shard, number, &chunk).await, none, "{shard} is here");
        }
        let before = scene.views().await;
        scene.is_quiet(&before).await;
    });
}

/// Corrupts the source group's replies in every way that a migrator can detect.
#[test]
fn migrator_retries_after_corrupt_replies() {
    scene("wrong answers", async |scene| {
        let damaged = Arc::new(Mutex::new(BTreeMap::<u64, u32>::new()));
        let counts = damaged.clone();
        let mut n = 0;
        scene.lab.world.net.set_tamper(move |envelope| {
            let Role::Migrator = envelope.to.role else { return };
            let Ok(ToMigrator::Pulled { question, piece: Some(chunk), crc }) =
                rmp_serde::from_slice(&envelope.body)
            else {
                return;
            };
            // Corrupt two of three replies, so that the transfer still progresses.
            n += 1;
            if n % 3 == 0 {
                return;
            }
            let read = Chunk::parse(&chunk).expect("migrators send chunks");
            let other = |read: Chunk| {
                let chunk = read.encode();
                let crc = crc32fast::hash(&chunk);
                ToMigrator::Pulled { question, piece: Some(chunk), crc }
            };
            let way = n % 8;
            let message = match way {
                0 => ToMigrator::Pulled { question, piece: Some(chunk), crc: crc ^ 0x8000 },
                1 => {
                    let mut bytes = chunk.to_vec();
                    bytes[chunk.len() / 2] ^= 0x40;
                    ToMigrator::Pulled { question, piece: Some(bytes.into()), crc }
                }
                2 => {
                    let chunk = Bytes::from_static(b"no chunk");
                    let crc = crc32fast::hash(&chunk);
                    ToMigrator::Pulled { question, piece: Some(chunk), crc }
                }
                3 => other(Chunk { shard: ShardId(read.shard.0 ^ 1), ..read }),
                4 => other(Chunk { number: read.number - 1, ..read }),
                5 => other(Chunk { after: Cursor::Client(7), ..read }),
                6 => ToMigrator::Pulled { question, piece: None, crc },
                _ => ToMigrator::Pulled { question: question ^ 1, piece: Some(chunk), crc },
            };
            *counts.lock().unwrap().entry(way).or_default() += 1;
            envelope.body = rmp_serde::to_vec(&message).expect("plain data").into();
        });
        let carried = scene.carried();
        scene.lab.join(&[101]).await;
        scene.lab.settle().await;
        let damaged = damaged.lock().unwrap().clone();
        assert_eq!(damaged.len(), 8, "in every way: {damaged:?}");
        let carried = scene.carried() - carried;
        assert!(carried < 3000, "{carried} parcels for five shards: that is not quiet");
    });
}

/// Sends unsolicited messages and messages from the wrong sender.
#[test]
fn unsolicited_migration_messages_have_no_effect() {
    scene("messages out of turn", async |scene| {
        let lab = &scene.lab;
        scene.half_way().await;
        let say = async || {
            let newest = lab.query().await;
            let all: Vec<(ShardId, u64)> = (0..SHARDS + 3)
                .flat_map(|shard| (0..=newest.number + 2).map(move |n| (ShardId(shard), n)))
                .collect();
            let told = |number| {
                let (owners, groups) = (vec![GroupId(102); SHARDS.into()], newest.groups.clone());
                ToMigrator::Told(Arc::new(Configuration { splits: 0, number, owners, groups }))
            };
            for (node, group) in lab.running() {
                // The sender is an unrelated group.
                let from = Name::new(lab.servers(102)[0], GroupId(102), Role::Migrator);
                let chunk = empty_chunk(ShardId(7), newest.number).encode();
                let crc = crc32fast::hash(&chunk);
                for question in [0, 1, lab.world.below(u64::MAX), u64::MAX] {
                    let chunk = Some(chunk.clone());
                    scene.tell(
                        node,
                        group,
                        from,
                        ToMigrator::Pulled { question, piece: chunk, crc },
                    );
                }
                let received = ToMigrator::Received { shards: all.clone() };
                scene.tell(node, group, from, received);
                scene.tell(node, group, from, ToMigrator::Ask { shards: all.clone() });
                for (shard, number) in &all {
                    let (shard, number) = (*shard, number + 100);
                    let after = Cursor::Key("k".into());
                    let pull = ToMigrator::Pull { question: 1, shard, number, after };
                    scene.tell(node, group, from, pull);
                }
                for number in [0, newest.number, newest.number + 2, newest.number + 50] {
                    scene.tell(node, group, from, told(number));
                }
            }
        };
        for _ in 0..3 {
            say().await;
            lab.world.sleep_ms(30).await;
        }
        lab.world.net.set_slow(BTreeMap::new());
        lab.settle().await;
        let before = scene.views().await;
        say().await;
        // The messages get replies but have no other effect.
        lab.world.sleep_ms(100).await;
        scene.is_quiet(&before).await;
    });
}

/// Injects a fault in mid-transfer and checks that the migration completes.
fn half_way(name: &str, fault: impl AsyncFn(&Scene, NodeId)) {
    scene(name, async |scene| {
        let (node, view) = scene.half_way().await;
        fault(scene, node).await;
        let newest = scene.lab.settle().await;
        assert!(newest.number >= view.number);
        // Move the shards back at full speed.
        scene.lab.world.net.set_slow(BTreeMap::new());
        scene.lab.leave(&[101]).await;
    });
}

/// Partitions the two groups for two seconds. Both keep their migration progress.
#[test]
fn shard_transfer_resumes_after_a_partition() {
    half_way("partition", async |scene, _| {
        let net = &scene.lab.world.net;
        let between = pairs_between(&scene.lab.servers(100), &scene.lab.servers(101));
        net.set_cuts(between.iter().copied().collect());
        scene.lab.world.sleep_ms(200).await;
        let before = scene.views().await;
        scene.lab.world.sleep_ms(2000).await;
        assert_eq!(scene.views().await, before, "nothing can have moved");
        assert!(before.iter().any(|view| !view.moving.is_empty()));
        // Cut one direction, then the other.
        for to in [101, 100] {
            let to: BTreeSet<NodeId> = scene.lab.servers(to).into_iter().collect();
            net.set_cuts(between.iter().copied().filter(|(_, b)| to.contains(b)).collect());
            scene.lab.world.sleep_ms(500).await;
        }
        net.heal();
    });
}

/// Kills and restarts one server during the migration.
async fn kill_one(scene: &Scene, node: NodeId) {
    let world = &scene.lab.world;
    world.kill(node);
    world.sleep_ms(1000).await;
    world.start(node, false);
}

#[test]
fn shard_transfer_survives_killing_the_source_leader() {
    half_way("giver's leader", async |scene, _| {
        let leader = scene.lab.leader(100).await.expect("somebody leads");
        kill_one(scene, leader).await;
    });
}

#[test]
fn shard_transfer_survives_killing_the_destination_leader() {
    half_way("receiver's leader", async |scene, _| {
        let leader = scene.lab.leader(101).await.expect("somebody leads");
        kill_one(scene, leader).await;
    });
}

/// Repeatedly kills the leaders of both groups.
#[test]
#[ignore = "long"]
fn shard_transfer_survives_repeated_leader_kills() {
    half_way("leaders", async |scene, _| {
        for n in 0..6 {
            let group = 100 + n % 2;
            if let Some(leader) = scene.lab.leader(group).await {
                scene.lab.world.kill(leader);
                scene.lab.world.sleep_ms(scene.lab.world.below(400)).await;
                scene.lab.world.start(leader, false);
            }
            scene.lab.world.sleep_ms(scene.lab.world.below(300)).await;
        }
    });
}

#[test]
#[ignore = "long"]
fn shard_transfer_survives_killing_every_server() {
    half_way("every server", async |scene, _| {
        let world = &scene.lab.world;
        for groups in [&[100][..], &[101], &[100, 101], &[0], &[0, 100, 101, 102]] {
            groups.iter().for_each(|group| scene.lab.stop(*group));
            world.sleep_ms(300).await;
            groups.iter().for_each(|group| scene.lab.start(*group));
            world.sleep_ms(world.below(200)).await;
        }
    });
}

/// Crashes the actors involved in both groups, in every crash mode.
#[test]
#[ignore = "long"]
fn shard_transfer_survives_actor_crashes() {
    half_way("actors", async |scene, _| {
        let roles = [Role::Migrator, Role::Rsm, Role::Migrator, Role::KvServer];
        let modes = [CrashMode::Now, CrashMode::BeforeNext, CrashMode::AfterNext];
        for n in 0..40 {
            let running = scene.lab.running();
            let (node, group) = running[scene.lab.world.below(6) as usize];
            let name = Name::new(node, group, roles[n % roles.len()]);
            let crashed = scene.lab.world.node(node).ctx.crash(name, modes[n % modes.len()]);
            crashed.expect("there is such an actor");
            scene.lab.world.sleep_ms(40).await;
        }
    });
}

/// Messages are dropped, duplicated, delayed and reordered.
#[test]
#[ignore = "long"]
fn shard_transfer_completes_on_an_unreliable_network() {
    half_way("bad network", async |scene, _| {
        let net = &scene.lab.world.net;
        net.set_duplicates(300);
        net.set_lossy(true);
        net.set_reordering(true);
        scene.lab.world.sleep_ms(5000).await;
        net.set_duplicates(0);
        net.set_lossy(false);
        net.set_reordering(false);
    });
}

/// Consecutive configurations move shards in opposite directions over slow links.
#[test]
fn groups_that_exchange_shards_do_not_wait_for_each_other() {
    scene("exchange", async |scene| {
        let lab = &scene.lab;
        lab.join(&[101]).await;
        let newest = lab.settle().await;
        let first = |group| newest.shards_of(group).next().expect("it has half of them").0;
        let (ours, theirs) = (first(A), first(B));
        scene.slow_down();
        for _ in 0..2 {
            // Move the shards back and forth before the first transfer completes.
            lab.move_to(ours, 101).await;
            lab.move_to(theirs, 100).await;
            lab.move_to(ours, 100).await;
            lab.move_to(theirs, 101).await;
            lab.move_to(ours, 101).await;
            lab.move_to(theirs, 100).await;
            let newest = lab.settle().await;
            assert_eq!(newest.owner(ShardId(ours)), Some(B));
            assert_eq!(newest.owner(ShardId(theirs)), Some(A));
            lab.move_to(ours, 100).await;
            lab.move_to(theirs, 101).await;
        }
        lab.settle().await;
        // Within one configuration, each of the three groups holds a shard that another needs.
        lab.join(&[102]).await;
        lab.leave(&[100]).await;
        lab.join(&[100]).await;
        lab.leave(&[102]).await;
    });
}

/// Returns the total size of a server's checkpoint files.
fn checkpoint_bytes(lab: &Lab, node: NodeId) -> usize {
    let disk = lab.world.disk(node);
    let files = disk.files();
    let saved =
        files.iter().filter(|path| path.components().any(|c| c.as_os_str() == "checkpoint"));
    saved.filter_map(|path| disk.peek(path)).map(|content| content.len()).sum()
}

/// A migrated and deleted shard also disappears from checkpoints. The log stays far below the
/// checkpoint threshold, so deleted bytes must count toward it. In TestDeleteBasic5A (6.5840 2026),
/// the longer log triggers the checkpoint.
#[test]
fn migrated_shard_disappears_from_the_source_checkpoints() {
    const LOG_BYTES_MAX: u64 = 10_000;
    let options = |_| Options { log_bytes_max: LOG_BYTES_MAX, ..Options::sharded(Sharding::LABS) };
    row_with("given away", sized(1, 2), options, async |lab| {
        lab.join(&[100]).await;
        let clerk = lab.clerk();
        let mut pairs = vec![];
        for n in 0..60 {
            let (key, value) = (key(n % SHARDS, &format!(":{n}")), random(&lab, 1000));
            clerk.put(&key, &value).await;
            pairs.push((key, value));
        }
        for node in lab.servers(100) {
            let rsm = lab.world.node(node).replica().expect("it runs").group.rsm.clone();
            rsm.send(rsm.name(), quorate_rsm::Message::TakeCheckpoint);
        }
        lab.world.sleep_ms(1000).await;
        let node = lab.servers(100)[0];
        let taken = async || lab.world.status(node).await.expect("it does not crash").taken;
        let all = checkpoint_bytes(&lab, node);
        assert!(all > 60_000, "{all} bytes");
        let before = taken().await;

        lab.join(&[101]).await;
        lab.settle().await;
        lab.world.sleep_ms(1000).await;
        assert!(taken().await > before, "no new checkpoint is made");
        let log = lab.world.log_bytes_of(node, A).await;
        assert!(log < LOG_BYTES_MAX / 2, "{log} bytes of log would have made it due");
        for (one, other) in lab.servers(100).into_iter().zip(lab.servers(101)) {
            let (here, there) = (checkpoint_bytes(&lab, one), checkpoint_bytes(&lab, other));
            assert!(here < 40_000, "{one}: {here} bytes, though half of the shards are gone");
            let (most, both) = (all + LOG_BYTES_MAX as usize, here + there);
            assert!(both <= most, "{here} + {there} bytes, at most {most}");
        }
        check(&clerk, &pairs).await;
    });
}

/// A server receives nothing while its peers execute its proposal and give the shard away. It then
/// catches up from a checkpoint. It cannot know the outcome, and must not report that the operation
/// had no effect.
#[test]
fn operation_whose_shard_moved_meanwhile_is_not_reported_as_refused() {
    scene("left meanwhile", async |scene| {
        let lab = &scene.lab;
        let leader = lab.leader(100).await.expect("somebody leads");
        let mut others = lab.servers(100);
        let at = others.iter().position(|node| *node != leader).expect("two do not lead");
        let node = others.remove(at);
        // Shard 9 will move. This operation is not recorded, so it uses a key that the clerks do
        // not read.
        let (key, beside) = (key(9, "late"), Client::new(&lab.world, vec![]));
        let to_it = others.iter().map(|other| (*other, node));
        lab.world.net.set_cuts(to_it.collect());
        let world = lab.world.clone();
        let op = Op::command(["append", &key, "x"].map(str::to_owned));
        let answer = lab.world.spawn(async move { world.submit(node, A, Command::Op(op)).await });
        lab.world.sleep_ms(20).await;
        lab.world.net.set_cuts(pairs_between(&others, &[node]).into_iter().collect());
        assert_eq!(beside.get(&key).await, "x", "the others have carried it out");
        assert!(!answer.is_finished());

        lab.join(&[101]).await;
        let number = lab.query().await.number;
        for other in others {
            while {
                let view = lab.view(other).await;
                view.number < number || !view.moving.is_empty()
            } {
                lab.world.sleep_ms(10).await;
            }
        }
        // Wait until the entries that the server lacks are truncated.
        lab.world.sleep_ms(2000).await;
        lab.world.net.heal();
        let answer = timeout(Duration::from_secs(5), answer).await.expect("it is answered");
        let installed = lab.world.status(node).await.expect("it does not crash").installed;
        assert!(installed > 0, "it came back by its log");
        assert_eq!(answer.expect("it only waits"), Some(Outcome::Displaced));
        assert_eq!(beside.get(&key).await, "x", "once");
        assert!(beside.delete(&key).await);
    });
}
