//! Blocking commands on any node.

use std::{collections::BTreeMap, io::Write, net::TcpStream, thread, time::Duration};

use quorate_test_support::size::sized;

use crate::common::{
    Cluster, ask, http_get, http_post, metric, now, on_either_engine, pause, wait_until,
};

fn waits(connection: &mut redis::Connection, words: &[&str]) -> Option<Vec<String>> {
    redis::cmd(words[0]).arg(&words[1..]).query(connection).expect("an answer")
}

#[test]
fn blocking_pops_deliver_each_element_exactly_once() {
    let elements: usize = sized(400, 1500);
    on_either_engine(|engine| {
        let mut taken = thread::scope(|scope| {
            // A failure drops the cluster first, which ends the consumers.
            let cluster = Cluster::started_on(engine, 3);
            let consumers: Vec<_> = (0..24)
                .map(|number| {
                    let mut connection = cluster.connect(number % 3);
                    // The nodes race for each element, so a slow node's clients may get none
                    // until the end.
                    connection.set_read_timeout(None).expect("a connection");
                    scope.spawn(move || {
                        let mut taken = vec![];
                        // Clients list the keys in different orders.
                        let keys = [["{q}1", "{q}2"], ["{q}2", "{q}1"]][number % 2];
                        let words = ["BLPOP", keys[0], keys[1], "0"];
                        while let Some(found) = waits(&mut connection, &words)
                            && found[1] != "end"
                        {
                            taken.push(found[1].clone());
                        }
                        taken
                    })
                })
                .collect();
            let producers: Vec<_> = (0..3)
                .map(|node| {
                    let mut connection = cluster.connect(node);
                    scope.spawn(move || {
                        for number in (node..elements).step_by(3) {
                            let key = ["{q}1", "{q}2"][number % 2];
                            let push =
                                redis::cmd("RPUSH").arg(key).arg(number).query(&mut connection);
                            push.unwrap_or_else(|error: redis::RedisError| panic!("{error}"))
                        }
                    })
                })
                .collect();
            producers.into_iter().for_each(|producer| producer.join().expect("it has pushed"));
            for _ in 0..consumers.len() {
                ask::<u64>(&cluster, 0, &["RPUSH", "{q}1", "end"]);
            }
            wait_until("all consumers end", || {
                consumers.iter().all(|consumer| consumer.is_finished()).then_some(())
            });
            let taken = consumers.into_iter().flat_map(|it| it.join().expect("it has ended"));
            taken.collect::<Vec<String>>()
        });
        taken.sort_by_key(|element| element.parse::<usize>().expect("a number"));
        let all: Vec<String> = (0..elements).map(|number| number.to_string()).collect();
        assert!(taken == all, "{} taken", taken.len());
    });
}

#[test]
fn blocked_clients_are_served_in_order_unless_they_time_out_or_leave() {
    let mut cluster = Cluster::started(3);
    let mut connection = cluster.connect(1);
    let waited = [(); 3].map(|()| {
        let begun = now();
        assert_eq!(waits(&mut connection, &["BRPOP", "none", "0.3"]), None);
        begun.elapsed().as_millis()
    });
    // A busy machine only lengthens a wait.
    assert!(waited.iter().min().is_some_and(|ms| (300..2000).contains(ms)), "{waited:?}");
    assert_eq!(waits(&mut connection, &["BZPOPMIN", "none", "0.01"]), None);

    // A disconnected client consumes no element.
    let gone = cluster.connect(1);
    thread::scope(|scope| {
        let mut gone = gone;
        scope.spawn(move || {
            gone.set_read_timeout(Some(Duration::from_millis(200))).expect("a time");
            let waits: redis::RedisResult<()> =
                redis::cmd("BLPOP").arg("q").arg(0).query(&mut gone);
            waits.expect_err("nothing comes");
        });
    });
    let wait_for = |cluster: &Cluster, node: usize, count: u64| {
        wait_until("so many wait", || {
            let info: String = ask(cluster, node, &["INFO", "clients"]);
            info.contains(&format!("blocked_clients:{count}\r\n")).then_some(())
        });
    };
    wait_for(&cluster, 1, 0);
    // Nor does one that has sent a long pipeline behind its blocking command.
    let mut gone = TcpStream::connect(cluster.resp(1)).unwrap();
    gone.write_all(b"BLPOP q 0\r\n").unwrap();
    wait_for(&cluster, 1, 1);
    gone.write_all(&b"PING\r\n".repeat(100_000)).unwrap();
    drop(gone);
    wait_for(&cluster, 1, 0);
    let wait = |words: &'static [&'static str], node: usize| {
        let mut connection = cluster.connect(node);
        thread::spawn(move || waits(&mut connection, words))
    };
    let first = wait(&["BLPOP", "q", "0"], 1);
    wait_for(&cluster, 1, 1);
    let second = wait(&["BLPOP", "q", "0"], 1);
    wait_for(&cluster, 1, 2);
    ask::<u64>(&cluster, 2, &["RPUSH", "q", "1"]);
    assert_eq!(first.join().unwrap(), Some(vec!["q".into(), "1".into()]));
    assert!(!second.is_finished());
    // A value of another type does not unblock the client.
    ask::<String>(&cluster, 0, &["SET", "q", "text"]);
    pause(100);
    assert!(!second.is_finished());
    ask::<u64>(&cluster, 0, &["DEL", "q"]);
    ask::<u64>(&cluster, 2, &["RPUSH", "q", "2"]);
    assert_eq!(second.join().unwrap(), Some(vec!["q".into(), "2".into()]));

    // The leader may fail while clients are blocked.
    let scores = wait(&["BZPOPMAX", "z", "0"], 0);
    let moved = {
        let mut connection = cluster.connect(0);
        thread::spawn(move || {
            let words = ["from", "to", "LEFT", "RIGHT", "0"];
            redis::cmd("BLMOVE").arg(&words).query::<String>(&mut connection)
        })
    };
    wait_for(&cluster, 0, 2);
    let leader = cluster.leader();
    if leader != 0 {
        cluster.kill(leader);
    }
    let other = if leader == 1 { 2 } else { 1 };
    let added = || {
        let mut connection = cluster.connect(other);
        redis::cmd("ZADD").arg(&["z", "1.5", "a", "3", "b"]).query::<u64>(&mut connection).ok()
    };
    wait_until("somebody leads", added);
    assert_eq!(scores.join().unwrap(), Some(vec!["z".into(), "b".into(), "3".into()]));
    ask::<u64>(&cluster, other, &["RPUSH", "from", "x"]);
    assert_eq!(moved.join().unwrap().unwrap(), "x");
    let left: BTreeMap<String, f64> =
        ask(&cluster, other, &["ZRANGE", "z", "0", "-1", "WITHSCORES"]);
    assert_eq!(left, BTreeMap::from([("a".into(), 1.5)]));
}

/// Starts a blocking client. Returns once the node reports `count` blocked clients.
fn waiter(
    cluster: &Cluster,
    seconds: &'static str,
    count: u64,
) -> thread::JoinHandle<(Option<Vec<String>>, Duration)> {
    let mut connection = cluster.connect(0);
    let waiter = thread::spawn(move || {
        let begun = now();
        (waits(&mut connection, &["BLPOP", &format!("q{count}"), seconds]), begun.elapsed())
    });
    wait_until("the client waits", || {
        let info: String = ask(cluster, 0, &["INFO", "clients"]);
        (waiter.is_finished() || info.contains(&format!("blocked_clients:{count}\r\n")))
            .then_some(())
    });
    waiter
}

#[test]
fn each_blocked_client_times_out_on_its_own_deadline() {
    let cluster = Cluster::started(1);
    let waiters: Vec<_> = (1..=3).map(|count| waiter(&cluster, "6", count)).collect();
    for waiter in waiters {
        let (found, took) = waiter.join().unwrap();
        assert_eq!(found, None);
        assert!((6.0..9.0).contains(&took.as_secs_f64()), "{took:?}");
    }
}

#[test]
fn blocked_client_is_served_after_a_clerk_crash() {
    let cluster = Cluster::started(1);
    let waiter = waiter(&cluster, "0", 1);
    http_post(cluster.debug(0), "/debug/actors/n1/clerk/crash").expect("an answer");
    wait_until("the clerk has restarted", || {
        let metrics = http_get(cluster.debug(0), "/metrics")?;
        (metric(&metrics, "quorate_actor_restarts_total", "n1/clerk") > 0.0).then_some(())
    });
    ask::<u64>(&cluster, 0, &["RPUSH", "q1", "job"]);
    assert_eq!(waiter.join().unwrap().0, Some(vec!["q1".into(), "job".into()]));
}
