//! Pub/sub messages reach subscribers on every node.

use std::{
    io::{Read, Write},
    net::TcpStream,
    thread,
    time::Duration,
};

use crate::{
    common::{Cluster, ask, on_each_engine, on_either_engine, wait_until},
    growth::{await_level, join, settled},
};

#[test]
fn published_messages_reach_subscribers_on_all_nodes_in_order() {
    const MESSAGES: usize = 2000;
    on_either_engine(|engine| {
        let cluster = Cluster::started_on(engine, 3);
        let mut publisher = cluster.connect(1);
        let publish = |publisher: &mut redis::Connection, channel: &str, message: &str| -> u64 {
            let publish = redis::cmd("PUBLISH").arg(channel).arg(message).query(publisher);
            publish.expect("it is sent")
        };
        let listeners: Vec<_> = (0..9)
            .map(|number| {
                let mut connection = cluster.connect(number % 3);
                connection.set_read_timeout(Some(Duration::from_secs(30))).expect("a time");
                thread::spawn(move || {
                    let mut listener = connection.as_pubsub();
                    match number / 3 {
                        0 => listener.subscribe(&["news", "other"]).expect("it listens"),
                        1 => listener.psubscribe("n?ws").expect("it listens"),
                        _ => listener.subscribe("news").expect("it listens"),
                    }
                    let mut received = vec![];
                    loop {
                        let message = listener.get_message().expect("a message");
                        assert_eq!(message.get_channel_name(), "news");
                        let text: String = message.get_payload().expect("text");
                        match &text[..] {
                            "begin" => {}
                            "end" => return received,
                            _ => received.push(text.parse::<usize>().expect("a number")),
                        }
                    }
                })
            })
            .collect();
        let listens = |node: usize| {
            let count: (String, u64) = ask(&cluster, node, &["PUBSUB", "NUMSUB", "news"]);
            let patterns: u64 = ask(&cluster, node, &["PUBSUB", "NUMPAT"]);
            (count.1, patterns) == (6, 1)
        };
        wait_until("all listen", || (0..3).all(listens).then_some(()));
        assert_eq!(publish(&mut publisher, "news", "begin"), 9);
        assert_eq!(publish(&mut publisher, "none", "text"), 0);
        (0..MESSAGES).for_each(|number| _ = publish(&mut publisher, "news", &number.to_string()));
        // Each transaction publishes its own message, even with several in flight.
        let mut transactions = redis::pipe();
        for number in MESSAGES..MESSAGES + 100 {
            transactions.cmd("MULTI").cmd("SET").arg("last").arg(number);
            transactions.cmd("PUBLISH").arg("news").arg(number).cmd("EXEC");
        }
        transactions.exec(&mut publisher).expect("they take effect");
        // A script's message follows the earlier ones.
        let script = "redis.call('PUBLISH', 'news', ARGV[1]) return 5";
        let answer = redis::cmd("EVAL").arg(script).arg(0).arg("end").query(&mut publisher);
        assert_eq!(answer, Ok(5));
        for listener in listeners {
            let received = listener.join().expect("it has heard the end");
            assert!(received.iter().copied().eq(0..MESSAGES + 100), "{} messages", received.len());
        }
        let channels = || -> Vec<String> { ask(&cluster, 0, &["PUBSUB", "CHANNELS"]) };
        wait_until("who has gone listens no more", || channels().is_empty().then_some(()));
    });
}

/// Some programs load their scripts once and keep calling them by hash across node failures.
#[test]
fn loaded_script_is_available_after_its_client_switches_nodes() {
    let mut cluster = Cluster::started(3);
    let name: String = ask(&cluster, 0, &["SCRIPT", "LOAD", "return 'here'"]);
    let runs = |cluster: &Cluster, node: usize| {
        wait_until("the node knows the script", || {
            let answer = redis::cmd("EVALSHA").arg(&name).arg(0).query(&mut cluster.connect(node));
            answer.ok().filter(|text: &String| text == "here")
        });
    };
    (0..3).for_each(|node| runs(&cluster, node));
    for node in 0..3 {
        cluster.kill(node);
        cluster.start(node);
        cluster.wait_ready();
        runs(&cluster, node);
    }
}

/// A raw connection for byte-level assertions.
struct Raw(TcpStream);

impl Raw {
    fn new(cluster: &Cluster, node: usize) -> Raw {
        let stream = TcpStream::connect(cluster.resp(node)).expect("it listens");
        stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a socket");
        Raw(stream)
    }

    fn send(&mut self, line: &str) {
        self.0.write_all(format!("{line}\r\n").as_bytes()).expect("it is sent");
    }

    /// Reads until the input ends with `end`, and returns it.
    fn read_until(&mut self, end: &str) -> String {
        let mut received = vec![];
        while !received.ends_with(end.as_bytes()) {
            let mut byte = [0];
            let read = self.0.read_exact(&mut byte);
            let heard_text = || received.escape_ascii().to_string();
            read.unwrap_or_else(|error| panic!("{error}: no {end:?} in {}", heard_text()));
            received.push(byte[0]);
        }
        String::from_utf8_lossy(&received).into()
    }
}

#[test]
fn invalidations_and_keyspace_events_cover_writes_at_any_node() {
    on_either_engine(|engine| {
        let mut cluster = Cluster::started_on(engine, 3);
        ask::<String>(&cluster, 0, &["SET", "cached", "1"]);
        let (mut cache, mut listener) = (Raw::new(&cluster, 0), Raw::new(&cluster, 2));
        cache.send("HELLO 3");
        cache.send("CLIENT TRACKING ON");
        cache.read_until("+OK\r\n");
        // The replica answers this read after it has begun to report changes. Nothing is invalidated meanwhile.
        cache.send("GET other");
        assert_eq!(cache.read_until("\r\n"), "_\r\n");
        listener.send("PSUBSCRIBE __keyevent@0__:*");
        listener.read_until(":1\r\n");
        for value in ["2", "3"] {
            cache.send("GET cached");
            cache.read_until("$1\r\n");
            cache.read_until("\r\n");
            ask::<String>(&cluster, 1, &["SET", "cached", value]);
            cache.read_until("invalidate\r\n*1\r\n$6\r\ncached\r\n");
            listener.read_until("__keyevent@0__:set\r\n$6\r\ncached\r\n");
        }
        ask::<String>(&cluster, 1, &["SET", "short", "1", "PX", "50"]);
        listener.read_until("__keyevent@0__:expired\r\n$5\r\nshort\r\n");
        // An isolated node cannot see writes, so it invalidates the whole cache.
        cache.send("GET cached");
        cache.read_until("$1\r\n3\r\n");
        cluster.kill(1);
        cluster.kill(2);
        cluster.kill_joiners();
        cache.read_until("invalidate\r\n_\r\n");
    });
}

#[test]
fn idle_leader_that_is_cut_off_invalidates_its_clients_caches() {
    on_each_engine(|engine| {
        let mut cluster = Cluster::of(engine, 3).fixed("the leader of its only group").ready();
        let leader = cluster.leader();
        let mut cache = Raw::new(&cluster, leader);
        cache.send("HELLO 3\r\nCLIENT TRACKING ON");
        cache.read_until("+OK\r\n");
        wait_until("the key is cached", || {
            cache.send("GET k\r\nPING");
            (!cache.read_until("+PONG\r\n").contains("invalidate")).then_some(())
        });
        (0..3).filter(|node| *node != leader).for_each(|node| cluster.kill(node));
        cache.read_until("invalidate\r\n_\r\n");
    });
}

#[test]
fn node_of_a_grown_store_lets_its_clients_cache_all_keys() {
    const ALL: &str = "invalidate\r\n_\r\n";
    let cluster = Cluster::new(3).fixed("a store that it grows itself").ready();
    await_level(cluster.debug(0));
    let joiners = join(&cluster, cluster.resp(0), &["four", "five"]);
    settled(cluster.resp(0), 5);
    let keys: Vec<String> = (0..100).map(|number| format!("key{number}")).collect();
    let mut cache = Raw::new(&cluster, 0);
    cache.send("HELLO 3");
    cache.send("CLIENT TRACKING ON");
    let read_all = |cache: &mut Raw| {
        wait_until("no key is invalidated without a change", || {
            keys.iter().for_each(|key| cache.send(&format!("GET {key}")));
            let mut heard = String::new();
            // An invalidation follows the reply that it belongs to.
            for _ in 0..2 {
                cache.send("PING");
                heard += &cache.read_until("+PONG\r\n");
            }
            (!heard.contains("invalidate")).then_some(())
        })
    };
    read_all(&mut cache);
    for key in &keys {
        ask::<String>(&cluster, 1, &["SET", key, "new"]);
        assert!(!cache.read_until(&format!("\r\n{key}\r\n")).contains(ALL));
    }
    read_all(&mut cache);
    drop(joiners);
    cluster.freeze(1, true);
    cluster.freeze(2, true);
    cache.read_until(ALL);
}
