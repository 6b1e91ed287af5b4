//! The differential test on real nodes, with two clients at different nodes.
//!
//! `QUORATE_RANDOM=100000` sets the number of commands, and `QUORATE_SEED=n` the first seed.

#[path = "../../actors/gateway/tests/suite/differential/mod.rs"]
pub(crate) mod shared;

use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
};

use quorate_gateway::AnswerDecoder;
use quorate_kvserver::Value;
use quorate_node::config::Engine;
use quorate_test_support::servers::Version;

use self::shared::{Options, Server, compare, setting};
use crate::{
    common::{Cluster, PATIENCE, metric, redis_server::Redis, scrape, shape::Shape},
    growth::{await_level, operate},
};

/// Events that every run must produce. If one is missing, the generator no longer covers it.
const EVENTS: [&str; 9] = [
    "aborted by the other",
    "committed beside the other",
    "served by the other",
    "heard from the other",
    "acl|setuser",
    "NOPERM",
    "function|load",
    "fcall",
    "OOM",
];

/// Connections to two nodes, opened on first use.
pub(crate) struct Sockets {
    nodes: [SocketAddr; 2],
    open: BTreeMap<usize, (TcpStream, AnswerDecoder)>,
}

impl Sockets {
    pub(crate) fn to(nodes: [SocketAddr; 2]) -> Sockets {
        Sockets { nodes, open: BTreeMap::new() }
    }
}

impl Server for Sockets {
    fn reset(&mut self) {
        self.open.clear();
    }

    fn ask(&mut self, connection: usize, requests: &[u8], replies: usize) -> Vec<Value> {
        let node = self.nodes[connection % 2];
        let (socket, decoder) = self.open.entry(connection).or_insert_with(|| {
            let socket = TcpStream::connect(node).expect("it listens");
            socket.set_nodelay(true).expect("a socket");
            socket.set_read_timeout(Some(PATIENCE)).expect("a socket");
            (socket, AnswerDecoder::default())
        });
        socket.write_all(requests).expect("it is sent");
        let (mut all, mut part) = (vec![], [0; 16 * 1024]);
        while all.len() < replies {
            match decoder.decode().expect("a reply") {
                Some(reply) => all.push(reply),
                None => match socket.read(&mut part) {
                    Ok(read @ 1..) => decoder.buffer().extend_from_slice(&part[..read]),
                    end => panic!(
                        "connection {connection} to {node} sends {}\nand gets {all:?}, then {end:?}",
                        requests.escape_ascii()
                    ),
                },
            }
        }
        all
    }
}

fn matches(version: Version, engine: Engine, first_seed: u64) {
    if let Some(redis) = Redis::of(version, &[]) {
        compare_with(&redis, version, &Cluster::started_on(engine, 3), first_seed);
    }
}

fn compare_with(redis: &Redis, version: Version, cluster: &Cluster, first_seed: u64) {
    (0..2).for_each(|node| await_level(cluster.debug(node)));
    if cluster.shape == Shape::Grown {
        // Pause moves, because a seed cannot replay moves that the load triggers. The growing store
        // covers moves.
        operate(cluster.resp(0), &["shards", "pause"]);
    }
    let [mut theirs, mut ours] =
        [[redis.address; 2], [cluster.resp(0), cluster.resp(1)]].map(Sockets::to);
    let wanted = setting("QUORATE_RANDOM").unwrap_or(500);
    let first_seed = setting("QUORATE_SEED").unwrap_or(first_seed);
    let (mut unused, mut used, mut again) = (first_seed.., vec![], 0);
    let next_seed = |tried| {
        if tried < wanted {
            used.extend(unused.next());
            return used.last().copied();
        }
        // The same seeds run again until a growing store has both grown and shrunk.
        let growth = cluster.growth.as_ref().filter(|_| cluster.shape == Shape::Growing)?;
        again += 1;
        (growth.changes() < 2).then(|| used[again % used.len()])
    };
    // Where Valkey's rights and memory limits differ from those of Redis, we follow Redis.
    let has_two_clients = version != Version::VALKEY;
    let options = Options {
        is_valkey: version == Version::VALKEY,
        spreads_keys: true,
        has_two_clients,
        shrink_steps_max: 300,
    };
    let done = compare(&mut theirs, &mut ours, options, next_seed);
    for event in if has_two_clients { &EVENTS[..] } else { &["hsetex", "msetex"] } {
        assert!(done.get(*event).is_some_and(|count| *count > 0), "no {event:?} in {done:?}");
    }
}

#[test]
fn replies_to_two_clients_match_redis_on_paxos() {
    matches(Version::REDIS, Engine::Paxos, 0);
}

#[test]
fn replies_to_two_clients_match_redis_on_raft() {
    matches(Version::REDIS, Engine::Raft, 1000);
}

#[test]
fn replies_to_its_own_commands_match_valkey() {
    matches(Version::VALKEY, Engine::Raft, 2000);
}

#[test]
fn replies_match_redis_while_the_nodes_cache_no_value() {
    let Some(redis) = Redis::of(Version::REDIS, &[]) else { return };
    let cluster = Cluster::of(Engine::Raft, 3).with_values_on_disk(1).ready();
    compare_with(&redis, Version::REDIS, &cluster, 3000);
    let count = |name| metric(&scrape(cluster.debug(0)), name, "");
    assert!(count("quorate_store_cache_misses_total") > 0.0, "no command has read the disk");
    assert_eq!(count("quorate_store_cache_hits_total"), 0.0);
}
