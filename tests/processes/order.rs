//! The commands of one pipeline keep their order, as other clients see it.

use std::{env, sync::Barrier, thread};

use quorate_node::config::Engine;
use redis::{Commands, Connection};

use crate::{
    common::{Cluster, on_each_engine, pause, shape::Shape},
    growth::await_level,
};

const ROUNDS: usize = 100;

#[test]
#[ignore = "long"]
fn subscriber_sees_writes_pipelined_before_the_publish() {
    let cluster = Cluster::started(3);
    let (mut writer, mut reader, mut listener) =
        (cluster.connect(1), cluster.connect(2), cluster.connect(1));
    let mut listener = listener.as_pubsub();
    listener.subscribe("done").unwrap();
    thread::scope(|scope| {
        scope.spawn(|| {
            for round in 0..ROUNDS {
                redis::pipe().set(round, 1).publish("done", round).exec(&mut writer).unwrap();
            }
        });
        for round in 0..ROUNDS {
            assert_eq!(listener.get_message().unwrap().get_payload(), Ok(round));
            assert_eq!(reader.get(round), Ok(Some(1)), "round {round}");
        }
    });
}

#[test]
#[ignore = "long"]
fn at_least_one_of_two_write_then_read_pipelines_sees_the_other_write() {
    on_each_engine(|engine| {
        let cluster = Cluster::of(engine, 3).ready();
        await_level(cluster.debug(0));
        let barrier = Barrier::new(2);
        let rounds = |mut connection: Connection, own: &str, other: &str| -> Vec<Option<bool>> {
            let round = |round| {
                let mut pipeline = redis::pipe();
                pipeline.set(format!("{own}{round}"), 1).ignore().exists(format!("{other}{round}"));
                barrier.wait();
                pipeline.query(&mut connection).ok().map(|(has_seen,)| has_seen)
            };
            (0..ROUNDS).map(round).collect()
        };
        let (one, other) = (cluster.connect(0), cluster.connect(1));
        let (first, second) = thread::scope(|scope| {
            let first = scope.spawn(|| rounds(one, "a", "b"));
            let second = rounds(other, "b", "a");
            (first.join().unwrap(), second)
        });
        for (round, seen) in first.into_iter().zip(second).enumerate() {
            assert!(seen.0 == Some(true) || seen.1 == Some(true), "round {round}: {seen:?}");
        }
    });
}

/// Three nodes that have grown to five, or that keep growing if `QUORATE_STORE` says so.
fn grown(engine: Engine) -> Cluster {
    let mut cluster = Cluster::of(engine, 3);
    if cluster.shape == Shape::Fixed {
        cluster.shape = Shape::Grown;
    }
    cluster.ready()
}

/// Queues jobs behind their data, in short and long pipelines. Returns how many jobs the worker finds without data.
fn jobs_without_data(
    [mut producer, mut worker]: [Connection; 2],
    id: usize,
    tries: usize,
) -> usize {
    let (queue, job) = (format!("queue{id}"), |job: usize| format!("job{id}:{job}"));
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut pipeline = redis::pipe();
            for number in 0..tries {
                pipeline.set(job(number), 1).rpush(&queue, number);
                if number % 16 < 8 || number + 1 == tries {
                    std::mem::take(&mut pipeline).exec(&mut producer).unwrap();
                }
            }
        });
        let (mut taken, mut missing) = (0, 0);
        while taken < tries {
            let pop =
                redis::cmd("BLMPOP").arg((20, 1, &queue, "LEFT", "COUNT", 100)).query(&mut worker);
            let (_, numbers): (String, Vec<usize>) = pop.unwrap();
            let mut reads = redis::pipe();
            numbers.iter().rev().for_each(|number| _ = reads.exists(job(*number)));
            missing +=
                reads.query::<Vec<bool>>(&mut worker).unwrap().iter().filter(|is| !**is).count();
            taken += numbers.len();
        }
        missing
    })
}

/// Two clients count under a lock, and pipeline the write with the unlock. Returns the number of lost updates.
fn lost_updates(mut connections: [Connection; 2], id: usize, tries: usize) -> usize {
    let (lock, counter) = (&format!("lock{id}"), &format!("counter{id}"));
    thread::scope(|scope| {
        for connection in &mut connections {
            scope.spawn(move || {
                let mut done = 0;
                while done < tries / 2 {
                    let (is_held, count): (bool, Option<usize>) =
                        redis::pipe().set_nx(lock, 1).get(counter).query(connection).unwrap();
                    if is_held {
                        let next = count.unwrap_or(0) + 1;
                        redis::pipe().set(counter, next).del(lock).exec(connection).unwrap();
                        done += 1;
                    }
                }
            });
        }
    });
    tries / 2 * 2 - connections[0].get::<_, usize>(counter).unwrap()
}

/// Returns how often SORT misses a key that it does not name, and that its own pipeline writes and then deletes.
fn missed_fields([mut connection, _]: [Connection; 2], id: usize, tries: usize) -> usize {
    let misses = |number: &usize| {
        let (item, mut pipeline) = (format!("{id}:{number}"), redis::pipe());
        let (hash, list) = (format!("hash{item}"), format!("list{item}"));
        pipeline.hset(&hash, "f", 1).ignore().rpush(&list, &item).ignore();
        pipeline.cmd("SORT").arg((&list, "BY", "nosort", "GET", "hash*->f")).del(&hash).ignore();
        pipeline.query::<(Vec<Option<u8>>,)>(&mut connection).unwrap().0 != [Some(1)]
    };
    (0..tries).filter(misses).count()
}

/// `QUORATE_TRIES=100000` sets the tries of each pattern.
#[test]
#[ignore = "long"]
fn pipelines_keep_their_order_across_groups_while_a_node_stalls() {
    let tries: usize = env::var("QUORATE_TRIES").map_or(200, |tries| tries.parse().unwrap());
    let pairs = (tries / 50).clamp(1, 50);
    on_each_engine(|engine| {
        let cluster = grown(engine);
        let anomalies = [jobs_without_data, lost_updates, missed_fields].map(|pattern| {
            thread::scope(|scope| {
                let start = |id| {
                    let connections = [0, 1].map(|node| cluster.connect((id + node) % 2));
                    scope.spawn(move || pattern(connections, id, tries / pairs))
                };
                let clients = Vec::from_iter((0..pairs).map(start));
                while !clients.iter().all(|client| client.is_finished()) {
                    for (is_frozen, ms) in [(true, 50), (false, 150)] {
                        cluster.freeze(2, is_frozen);
                        pause(ms);
                    }
                }
                clients.into_iter().map(|client| client.join().unwrap()).sum::<usize>()
            })
        });
        assert_eq!(anomalies, [0; 3], "{engine}");
    });
}

#[test]
#[ignore = "long"]
fn full_store_refuses_only_the_growing_commands_of_a_pipeline() {
    let cluster = Cluster::started(3);
    await_level(cluster.debug(0));
    let mut connection = cluster.connect(0);
    (0..40).for_each(|key| connection.set::<_, _, ()>(key, 1).unwrap());
    redis::cmd("CONFIG").arg(("SET", "maxmemory", 1)).exec(&mut connection).unwrap();
    let mut pipeline = redis::pipe();
    (0..4).for_each(|key| _ = pipeline.set(key, 2).get(key).del(key));
    let replies: Vec<redis::RedisResult<u8>> =
        pipeline.ignore_errors().query(&mut connection).unwrap();
    let replies = replies.iter().map(|reply| reply.as_ref().copied().map_err(|error| error.code()));
    assert_eq!(Vec::from_iter(replies), [Err(Some("OOM")), Ok(1), Ok(1)].repeat(4));
}

#[test]
#[ignore = "long"]
fn many_pipelines_on_the_same_keys_of_a_grown_store_get_no_error() {
    const CLIENTS: usize = 40;
    const KEYS: usize = 250;
    let cluster = grown(Engine::Raft);
    thread::scope(|scope| {
        for client in 0..CLIENTS {
            let (mut connection, mut pipeline) = (cluster.connect(0), redis::pipe());
            (0..KEYS).for_each(|key| _ = pipeline.incr((key + 7 * client) % KEYS, 1));
            scope.spawn(move || pipeline.exec(&mut connection).unwrap());
        }
    });
    assert_eq!(cluster.connect(1).mget(Vec::from_iter(0..KEYS)), Ok(vec![CLIENTS; KEYS]));
}
