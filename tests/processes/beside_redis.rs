//! Blocked clients and subscribers get the same replies, in the same order, from a node and from
//! Redis.

use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use crate::common::{Cluster, ask, redis_server::Redis, wait_until};

const CLIENTS: usize = 6;

fn request(words: &[String]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend(format!("${}\r\n{word}\r\n", word.len()).into_bytes());
    }
    bytes
}

/// Clients of one server.
struct Side(Vec<TcpStream>);

impl Side {
    fn new(address: SocketAddr) -> Side {
        let connect = |_| {
            let client = TcpStream::connect(address).expect("it listens");
            client.set_nodelay(true).expect("a socket");
            client.set_read_timeout(Some(Duration::from_secs(20))).expect("a socket");
            client
        };
        // An extra client detects when the server is idle.
        Side((0..=CLIENTS).map(connect).collect())
    }

    fn send(&mut self, client: usize, words: &[String]) {
        self.0[client].write_all(&request(words)).expect("it is sent");
    }

    fn read(&mut self, client: usize, length: usize) -> String {
        let mut bytes = vec![0; length];
        let read = self.0[client].read_exact(&mut bytes);
        read.unwrap_or_else(|error| panic!("client {client} is not told {length} bytes: {error}"));
        bytes.escape_ascii().to_string()
    }

    /// Returns the bytes that Redis has sent to each client. PING acts as a barrier, because Redis
    /// writes to unblocked clients before it reads the next command.
    fn replies(&mut self) -> Vec<Vec<u8>> {
        for _ in 0..3 {
            self.send(CLIENTS, &["PING".into()]);
            self.read(CLIENTS, 7);
        }
        let replies = |client: &mut TcpStream| {
            let mut bytes = vec![0; 1 << 20];
            client.set_nonblocking(true).expect("a socket");
            let length = client.read(&mut bytes).unwrap_or(0);
            client.set_nonblocking(false).expect("a socket");
            bytes.truncate(length);
            bytes
        };
        self.0[..CLIENTS].iter_mut().map(replies).collect()
    }
}

/// Draws a client's next command. A blocking command waits on a single key, so that it is
/// unambiguous which client is served.
fn words(step: usize, listens: bool, rng: &mut StdRng) -> Vec<String> {
    let queue = format!("{{t}}queue{}", rng.random_range(1..4));
    let (step, channel) = (step + 1, format!("channel{}", rng.random_range(1..4)));
    let line = match rng.random_range(if listens { 16..22 } else { 0..24 }) {
        0 | 1 => format!("BLPOP {queue} 0"),
        2 => format!("BRPOP {queue} 0"),
        3 => format!("BLMOVE {queue} {{t}}moved LEFT RIGHT 0"),
        4 => format!("BLMPOP 0 1 {queue} RIGHT COUNT 2"),
        5 => "BZPOPMIN {t}board 0".into(),
        6 => "XREAD BLOCK 0 STREAMS {t}log $".into(),
        7 => "BLPOP {t}none 0.01".into(),
        8..=11 => format!("RPUSH {queue} {step}"),
        12 => format!("LPUSH {queue} {step} {step}b {step}c"),
        13 => format!("ZADD {{t}}board {step} m{step}"),
        14 => format!("XADD {{t}}log {step}-1 field value"),
        15 => format!("LRANGE {queue} 0 -1"),
        16..=19 if !listens => format!("PUBLISH {channel} {step}"),
        16 => format!("SUBSCRIBE {channel}"),
        // Use one pattern, because the delivery order across patterns is unspecified.
        17 => "PSUBSCRIBE channel?".into(),
        18 => format!("UNSUBSCRIBE {channel}"),
        19 => "PUNSUBSCRIBE".into(),
        20 => format!("PUBSUB NUMSUB {channel}"),
        _ => format!("PUBLISH {channel} {step}"),
    };
    line.split(' ').map(String::from).collect()
}

/// Returns a command that unblocks `awaited`.
fn serving(awaited: &[String], step: usize) -> Vec<String> {
    let key = awaited.iter().find(|word| word.starts_with("{t}")).expect("it names a key");
    let line = match &awaited[0][..] {
        "BZPOPMIN" => format!("ZADD {key} 1 m{step}"),
        "XREAD" => format!("XADD {key} {}-1 field value", step + 1),
        _ => format!("RPUSH {key} {step}"),
    };
    line.split(' ').map(String::from).collect()
}

#[test]
fn blocked_clients_and_subscribers_get_the_same_replies_as_from_redis() {
    let Some(redis) = Redis::start() else { return };
    let cluster = Cluster::started(3);
    let mut waited = 0;
    for seed in 0..8 {
        let mut rng = StdRng::seed_from_u64(seed);
        let (mut theirs, mut ours) = (Side::new(redis.address), Side::new(cluster.resp(1)));
        for side in [&mut theirs, &mut ours] {
            side.send(CLIENTS, &["FLUSHALL".into()]);
            assert_eq!(side.read(CLIENTS, 5), "+OK\\r\\n");
        }
        let (mut waiting, mut said) = (BTreeMap::<usize, Vec<String>>::new(), vec![]);
        for step in 0..150 {
            let free: Vec<usize> =
                (0..CLIENTS).filter(|client| !waiting.contains_key(client)).collect();
            let Some(client) = free.choose(&mut rng).copied() else { break };
            let words = match waiting.values().next() {
                // Few clients are free, so unblock one.
                Some(awaited) if waiting.len() > 1 && client % 2 == 1 => serving(awaited, step),
                _ => words(step, client % 2 == 0, &mut rng),
            };
            // If different commands block on one key, Redis serves the first. Skip that case.
            let is_claimed = |other: &Vec<String>| {
                *other != words
                    && other.iter().any(|word| word.starts_with("{t}") && words.contains(word))
            };
            if words[0].starts_with('B') && waiting.values().any(is_claimed) {
                continue;
            }
            said.push(format!("{client}: {}", words.join(" ")));
            theirs.send(client, &words);
            ours.send(client, &words);
            let mut replies = theirs.replies();
            if words.last().is_some_and(|last| last == "0.01") && replies[client].is_empty() {
                replies[client] = vec![0; 5];
                theirs.0[client].read_exact(&mut replies[client]).expect("the time is over");
            }
            for (other, replies) in replies.into_iter().enumerate() {
                let mine = ours.read(other, replies.len());
                let theirs = replies.escape_ascii().to_string();
                assert_eq!(mine, theirs, "seed {seed}, client {other}, after {said:#?}");
                if !replies.is_empty() {
                    waited += u32::from(waiting.remove(&other).is_some());
                } else if other == client {
                    waiting.insert(client, words.clone());
                }
            }
            // Otherwise the next client's command may overtake this one, and an XREAD of `$` would miss its entry.
            wait_until("as many clients are blocked as in Redis", || {
                let info: String = ask(&cluster, 1, &["INFO", "clients"]);
                info.contains(&format!("blocked_clients:{}\r\n", waiting.len())).then_some(())
            });
        }
    }
    assert!(waited > 50, "{waited} have waited and were served");
}
