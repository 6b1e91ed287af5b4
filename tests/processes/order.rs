//! The commands of one pipeline keep their order, as other clients see it.

use std::thread;

use quorate_node::config::Engine;
use redis::Commands;

use crate::{
    common::{Cluster, shape::Shape},
    growth::await_level,
};

const ROUNDS: usize = 100;

#[test]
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

/// Three nodes that have grown to five, or that keep growing if `QUORATE_STORE` says so.
fn grown(engine: Engine) -> Cluster {
    let mut cluster = Cluster::of(engine, 3);
    if cluster.shape == Shape::Fixed {
        cluster.shape = Shape::Grown;
    }
    cluster.ready()
}

#[test]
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
