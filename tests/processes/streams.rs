//! Streams: every reader gets all entries in order, and a consumer group processes each entry once.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use quorate_test_support::size::sized;

use crate::common::{Cluster, PATIENCE, ask, on_either_engine};

fn jobs() -> usize {
    sized(250, 1000)
}

/// The ids and the values of entries that have one field each.
fn read(connection: &mut redis::Connection, words: &[&str]) -> Vec<(String, String)> {
    fn texts(value: redis::Value, found: &mut Vec<String>) {
        match value {
            redis::Value::Array(values) => values.into_iter().for_each(|value| texts(value, found)),
            value => found.extend(redis::from_redis_value::<String>(value).ok()),
        }
    }
    let (mut found, answer) = (vec![], redis::cmd(words[0]).arg(&words[1..]).query(connection));
    texts(answer.expect("an answer"), &mut found);
    let entry = |entry: &[String]| (entry[0].clone(), entry[2].clone());
    found.get(1..).unwrap_or(&[]).chunks(3).map(entry).collect()
}

#[test]
fn xread_delivers_to_every_reader_and_xreadgroup_to_exactly_one() {
    on_either_engine(|engine| {
        let cluster = Cluster::started_on(engine, 3);
        ask::<String>(&cluster, 0, &["XGROUP", "CREATE", "jobs", "workers", "$", "MKSTREAM"]);
        let heard = [const { AtomicBool::new(false) }; 6];
        let (mut done, read_by_each) = thread::scope(|scope| {
            let readers: Vec<_> = (0..6)
                .map(|number| {
                    let (mut connection, heard) = (cluster.connect(number % 3), &heard[number]);
                    scope.spawn(move || {
                        // Read only new entries.
                        let (mut last, mut all) = ("$".to_string(), vec![]);
                        loop {
                            let words = ["XREAD", "BLOCK", "0", "STREAMS", "jobs", &last];
                            let entries = read(&mut connection, &words);
                            last = entries.last().expect("it has waited for one").0.clone();
                            heard.store(true, Ordering::Relaxed);
                            all.extend(entries.into_iter().map(|(_, value)| value));
                            if all.last().is_some_and(|value| value == "end") {
                                let jobs = all.iter().filter_map(|value| value.parse().ok());
                                return jobs.collect::<Vec<usize>>();
                            }
                        }
                    })
                })
                .collect();
            let workers: Vec<_> = (0..6)
                .map(|number| {
                    let mut connection = cluster.connect(number % 3);
                    // The nodes race for each entry, so a slow node's workers may get none until the end.
                    connection.set_read_timeout(Some(10 * PATIENCE)).expect("a connection");
                    scope.spawn(move || {
                        let (name, mut done) = (number.to_string(), vec![]);
                        loop {
                            let options = ["COUNT", "7", "BLOCK", "0", "STREAMS", "jobs", ">"];
                            let words = [&["XREADGROUP", "GROUP", "workers", &name], &options[..]];
                            let mut has_ended = false;
                            for (id, value) in read(&mut connection, &words.concat()) {
                                let ack = ["jobs", "workers", &id];
                                let ack = redis::cmd("XACK").arg(&ack).query(&mut connection);
                                assert_eq!(ack, Ok(1), "{id} was given to this one alone");
                                has_ended |= value == "end";
                                done.extend(value.parse::<usize>());
                            }
                            if has_ended {
                                return done;
                            }
                        }
                    })
                })
                .collect();
            let mut connection = cluster.connect(1);
            let mut add = |value: &str| {
                let words = ["jobs", "*", "number", value];
                redis::cmd("XADD").arg(&words).query::<String>(&mut connection).expect("an id")
            };
            while !heard.iter().all(|heard| heard.load(Ordering::Relaxed)) {
                add("begin");
            }
            (0..jobs()).for_each(|job| _ = add(&job.to_string()));
            add("end");
            let read: Vec<_> = readers.into_iter().map(|it| it.join().expect("a reader")).collect();
            while !workers.iter().all(|worker| worker.is_finished()) {
                add("end");
            }
            let done = workers.into_iter().flat_map(|it| it.join().expect("a worker"));
            (done.collect::<Vec<usize>>(), read)
        });
        for all in read_by_each {
            assert!(all.iter().copied().eq(0..jobs()), "{} entries", all.len());
        }
        done.sort_unstable();
        assert!(done.iter().copied().eq(0..jobs()), "{} jobs", done.len());
        let pending: Vec<redis::Value> = ask(&cluster, 2, &["XPENDING", "jobs", "workers"]);
        assert_eq!(pending[0], redis::Value::Int(0));
    });
}
