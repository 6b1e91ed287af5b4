//! Blocked clients at different nodes are served in order, and lose nothing when their nodes die.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use bytes::Bytes;
use quorate_protocol::{GroupId, NodeId};
use quorate_shardmaster::{Command, Reply, ShardId};
use quorate_sim::{Client, ENGINES, Options, Sharding, World, run};

use super::{Redis, form, freeze, on_each_engine, text};

/// Each way to wait for a job, with the command that adds one.
const QUEUES: [(&str, &str); 4] = [
    ("BRPOP {q}other {q}a 0", "LPUSH {q}a"),
    ("BLMPOP 1.5 1 {q}b LEFT", "RPUSH {q}b"),
    ("BZPOPMIN {q}c 0", "ZADD {q}c 1"),
    ("BLMOVE {q}d {q}taken LEFT RIGHT 0", "RPUSH {q}d"),
];
/// The shard of `{q}`.
const SHARD: ShardId = ShardId(1);

/// Two groups on the same nodes.
pub(super) fn two_groups() -> Options {
    Options::sharded(Sharding { shards: 2, groups: 2, first: 1, replicas: 3, apart: false })
}

/// Gives a shard to the other group.
pub(super) async fn move_shard(world: &World, shard: ShardId) {
    let admin = Client::new(world, vec![]);
    let Reply::Configuration(now) = admin.administer(Command::Query { number: None }).await else {
        panic!()
    };
    let group = GroupId(3 - now.owner(shard).unwrap().0);
    assert!(matches!(admin.administer(Command::Move { shard, group }).await, Reply::Done { .. }));
}

/// Starts two workers for each queue at a node. They end with their node.
fn start_workers(world: &World, node: u32, done: &Rc<RefCell<Vec<String>>>) {
    for (wait, _) in [QUEUES; 2].concat() {
        let (Redis(mut worker), done) = (Redis::at(world, node), done.clone());
        let wait = [Vec::from_iter(wait.split(' ').map(Bytes::from))];
        let clock = world.clone();
        world.spawn(async move {
            while worker.send(&wait).await.is_some()
                && let Some(reply) = worker.receive().await
            {
                let reply = text(&reply);
                done.borrow_mut()
                    .extend(reply.split(' ').filter(|it| it.starts_with("job")).map(String::from));
                clock.sleep_ms(20).await;
            }
        });
    }
}

/// Stops nodes with waiters, adds jobs that those are given, and kills the nodes. Returns the jobs that were not done once.
async fn misdone_jobs(world: &World) -> Vec<String> {
    let (done, mut added) = (Rc::default(), vec![]);
    let servers = world.servers().len() as u64;
    world.servers().into_iter().for_each(|node| start_workers(world, node.0, &done));
    for round in 0..4 {
        world.sleep_ms(3000).await;
        let victim = 1 + world.below(servers) as u32;
        // A job that a node has taken from its group dies with it. So the victim gets none just before it stops.
        match world.below(3) {
            0 => world.kill(NodeId(victim)),
            1 => world.net.disconnect(NodeId(victim)),
            _ => freeze(world, victim, true),
        }
        let mut producer = Redis::at(world, victim % servers as u32 + 1);
        for number in 0..world.below(40) {
            let job = format!("job{round}.{number}");
            let once = format!(
                "QUORATE.ONCE producer {} {} {job}",
                added.len() + 1,
                QUEUES[world.below(4) as usize].1
            );
            let began = world.elapsed();
            while let reply = producer.ask(&once).await
                && reply.starts_with("(error)")
            {
                assert!((world.elapsed() - began).as_secs() < 30, "{reply}");
                world.sleep_ms(20).await;
            }
            added.push(job);
        }
        if world.options.sharding.is_some() && world.permille(600) {
            move_shard(world, SHARD).await;
        }
        world.sleep_ms(world.below(3000)).await;
        if world.runs(NodeId(victim)) {
            world.kill(NodeId(victim));
        }
        world.net.connect(NodeId(victim));
        world.sleep_ms(world.below(3000)).await;
        world.start(NodeId(victim), false);
        world.sleep_ms(15_000).await;
        start_workers(world, victim, &done);
    }
    let done = done.borrow();
    added.retain(|job| done.iter().filter(|it| *it == job).count() != 1);
    added
}

fn play(seed: u64) -> Vec<String> {
    let options = if seed % 4 < 2 { Options::servers(3) } else { two_groups() };
    run(
        seed,
        Options { engine: ENGINES[seed as usize % 2], expects_loss: false, ..options },
        async |world| {
            form(&world).await;
            misdone_jobs(&world).await
        },
    )
}

#[test]
#[ignore = "long"]
fn each_job_is_done_once_although_nodes_with_waiters_die() {
    quorate_sim::for_each_seed("waiters", 8, |seed| assert_eq!(play(seed), [""; 0]));
}

#[cfg(debug_assertions)]
#[test]
#[ignore = "long"]
fn simulator_finds_the_errors_that_are_planted_in_waiters() {
    use quorate_protocol::planted_bugs::{Bug, plant};

    plant(Some(Bug::WakeNotPassedOn));
    let is_found = (0..8).any(|seed| !play(seed).is_empty());
    plant(None);
    assert!(is_found);
}

/// Blocks a client at each of these nodes in turn.
async fn line_up(world: &World, nodes: &[u32], wait: &str) -> Vec<Redis> {
    let mut waiters = vec![];
    for node in nodes {
        waiters.push(Redis::at(world, *node));
        waiters[waiters.len() - 1].send(wait).await;
        world.sleep_ms(100).await;
    }
    waiters
}

#[test]
fn waiters_are_woken_in_the_order_of_their_arrival() {
    on_each_engine(Options::servers(3), async |world| {
        let mut waiters = line_up(world, &[2, 1, 3, 2, 1, 3], "BLPOP q 0").await;
        drop(waiters.remove(1));
        world.sleep_ms(100).await;
        let mut producer = Redis::at(world, 1);
        assert_eq!(producer.run("RPUSH q own; LPOP q").await, "1; own", "it overtakes the first");
        world.sleep_ms(100).await;
        for (waiter, job) in waiters.iter_mut().zip(["a", "b"]) {
            producer.run(&format!("RPUSH q {job}")).await;
            assert_eq!(waiter.receive().await, format!("q {job}"));
        }
        producer.run("RPUSH q c d").await;
        let mut jobs = [waiters[2].receive().await, waiters[3].receive().await];
        jobs.sort();
        assert_eq!(jobs, ["q c", "q d"]);
    });
}

#[test]
fn element_that_was_removed_never_returns_for_a_frozen_waiter() {
    for options in [Options::servers(3), two_groups()] {
        on_each_engine(options, async |world| {
            for (wait, push, remove) in [
                ("BLPOP k 0", "RPUSH k job", "FLUSHDB"),
                ("BLMOVE k {k}to LEFT LEFT 0", "RPUSH k job", "DEL k {k}to"),
                ("BLPOP k 0", "RPUSH k job", "PEXPIRE k 100"),
                ("BLPOP k 0", "RPUSH k job", "RENAME k {k}to; DEL {k}to"),
                ("BZPOPMIN k 0", "ZADD k 1 job", "ZREMRANGEBYSCORE k 0 1"),
            ] {
                let waiter = line_up(world, &[3], wait).await;
                freeze(world, 3, true);
                world.sleep_ms(2000).await;
                let mut other = Redis::at(world, 1);
                assert_eq!(other.run(&format!("{push}; EXISTS k")).await, "1; 1");
                other.run(remove).await;
                world.sleep_ms(12_000).await;
                freeze(world, 3, false);
                drop(waiter);
                world.sleep_ms(3000).await;
                assert_eq!(other.run("DBSIZE").await, "0", "{remove}");
            }
        });
    }
}

#[test]
fn element_reaches_a_worker_whose_node_is_cut_off_during_its_pop() {
    for options in [Options::servers(3), two_groups()] {
        on_each_engine(options, async |world| {
            for (node, after_ms) in (1..=3).flat_map(|node| (0..12).map(move |ms| (node, ms))) {
                let mut worker = line_up(world, &[node], "BLPOP q 0").await.remove(0);
                let mut producer = Redis::at(world, node % 3 + 1);
                producer.run("RPUSH q job").await;
                world.sleep_ms(after_ms).await;
                world.net.disconnect(NodeId(node));
                world.sleep_ms(5000).await;
                world.net.connect(NodeId(node));
                let reply = worker.receive().await;
                assert_eq!(reply, "q job", "n{node} after {after_ms} ms");
                world.sleep_ms(2000).await;
                assert_eq!(producer.run("LLEN q").await, "0");
            }
        });
    }
}

#[test]
fn consumer_at_a_node_that_was_cut_off_gets_the_entry_of_that_time() {
    on_each_engine(Options::servers(3), async |world| {
        let mut producer = Redis::at(world, 1);
        producer.run("XGROUP CREATE s g $ MKSTREAM").await;
        let mut worker = line_up(world, &[3], "XREADGROUP GROUP g w BLOCK 0 STREAMS s >").await;
        world.net.disconnect(NodeId(3));
        world.sleep_ms(2000).await;
        producer.run("XADD s 1-1 job first").await;
        world.sleep_ms(12_000).await;
        world.net.connect(NodeId(3));
        assert_eq!(worker[0].receive().await, "s 1-1 job first");
    });
}

#[test]
fn waiters_keep_their_order_through_a_move_and_a_restart_of_their_group() {
    on_each_engine(two_groups(), async |world| {
        let mut waiters = line_up(world, &[3, 2, 3, 2], "BLPOP {q}a 0").await;
        move_shard(world, SHARD).await;
        world.sleep_ms(4000).await;
        world.kill(NodeId(1));
        world.start(NodeId(1), false);
        world.sleep_ms(10_000).await;
        for (job, waiter) in waiters.iter_mut().enumerate() {
            Redis::at(world, 1).run(&format!("RPUSH {{q}}a {job}")).await;
            assert_eq!(waiter.receive().await, format!("{{q}}a {job}"));
        }
    });
}

#[test]
fn waiter_on_keys_of_two_groups_takes_one_element() {
    on_each_engine(two_groups(), async |world| {
        let mut waiter = line_up(world, &[2], "BLPOP {a}q {b}q 0").await.remove(0);
        let mut producer = Redis::at(world, 1);
        producer.run("MULTI; RPUSH {a}q 1; RPUSH {b}q 2; EXEC").await;
        assert!(["{a}q 1", "{b}q 2"].contains(&&*waiter.receive().await));
        assert_eq!(producer.run("EXISTS {a}q {b}q").await, "1");
    });
}

#[test]
fn waiter_of_a_removed_user_takes_nothing() {
    on_each_engine(Options::servers(3), async |world| {
        let (mut admin, mut worker) = (Redis::at(world, 1), Redis::at(world, 2));
        admin.run("ACL SETUSER worker on nopass ~* +@all").await;
        worker.run("AUTH worker any").await;
        worker.send("BLPOP q 0").await;
        world.sleep_ms(100).await;
        assert_eq!(admin.run("ACL DELUSER worker; RPUSH q job; LLEN q").await, "1; 1; 1");
        world.sleep_ms(1000).await;
        assert_eq!(admin.run("LLEN q").await, "1");
    });
}

#[test]
#[ignore = "long"]
fn busy_workers_do_each_job_once_while_their_shard_moves() {
    on_each_engine(two_groups(), async |world| {
        let (done, is_over) = (Rc::default(), Rc::new(Cell::new(false)));
        (1..=3).for_each(|node| start_workers(world, node, &done));
        let mover = world.spawn({
            let (world, is_over) = (world.clone(), is_over.clone());
            async move {
                for _ in 0..20 {
                    move_shard(&world, SHARD).await;
                    world.sleep_ms(1500 + world.below(500)).await;
                }
                is_over.set(true);
            }
        });
        world.sleep_ms(100).await;
        let (mut producer, mut added) = (Redis::at(world, 1), vec![]);
        while !is_over.get() {
            added.push(format!("job{}", added.len()));
            producer.run(&format!("LPUSH {{q}}a {}", added[added.len() - 1])).await;
            world.sleep_ms(15 + world.below(20)).await;
        }
        mover.await.unwrap();
        world.sleep_ms(1000).await;
        added.sort();
        done.borrow_mut().sort();
        assert_eq!(*done.borrow(), added);
    });
}

#[test]
fn waiter_of_a_rewound_group_waits_for_the_next_entry() {
    on_each_engine(Options::servers(3), async |world| {
        let (mut worker, mut other) = (Redis::at(world, 1), Redis::at(world, 2));
        other.run("XADD s 1-1 f v; XGROUP CREATE s g $").await;
        world.sleep_ms(1000).await;
        worker.send("XREADGROUP GROUP g w BLOCK 0 STREAMS s >").await;
        world.sleep_ms(1000).await;
        other.run("XGROUP SETID s g 0; EXPIRE s 100; XACK s g 1-1").await;
        world.sleep_ms(1000).await;
        other.run("XADD s 2-1 f v").await;
        let reply = worker.receive().await;
        assert!(reply.contains("1-1") && reply.contains("2-1"), "{reply}");
    });
}

#[test]
fn waiter_takes_nothing_within_a_pipelined_transaction() {
    for options in [Options::servers(3), two_groups()] {
        on_each_engine(options, async |world| {
            let (mut waiter, mut client) = (Redis::at(world, 1), Redis::at(world, 2));
            waiter.send("BLPOP {q}list 0").await;
            world.sleep_ms(1000).await;
            let before = "SET {q}a 1; GET {q}a; SET {q}a 2; GET {q}a";
            let commands = "MULTI; RPUSH {q}list own; LPOP {q}list; EXEC; RPUSH {q}list other";
            let replies = client.run(&format!("{before}; {commands}")).await;
            assert_eq!(replies, "OK; 1; OK; 2; OK; QUEUED; QUEUED; 1 own; 1");
            assert_eq!(waiter.receive().await, "{q}list other");
        });
    }
}
