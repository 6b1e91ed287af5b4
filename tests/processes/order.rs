//! The commands of one pipeline keep their order, as other clients see it.

use std::{sync::Barrier, thread};

use redis::{Commands, Connection};

use crate::{
    common::{Cluster, on_each_engine},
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
        let cluster = Cluster::of(engine, 3).fixed("the order within one group").ready();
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
