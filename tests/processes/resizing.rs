//! A cache that is four fifths full grows from three nodes to six, splits its shards, and shrinks again. No client of any
//! node gets an error, and no key is evicted.
//!
//! `QUORATE_RUNS=10` repeats the scenario.

use std::{
    env,
    net::SocketAddr,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

use quorate_node::config::Engine;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{
    common::{
        Cluster, ask, connect,
        joiner::{Joiner, REMOVED},
        now, pause,
    },
    growth::{await_level, check_stock, fill, operate, settled, with_default_deadline},
};

const LIMIT: &str = "5000000";
/// These keys fill 80% of the limit.
const KEYS: u64 = 23_500;
const CLIENTS: usize = 30;
const PACE_MS: u64 = 50;

/// Pipelines that cover every family of commands. Each `#` becomes a random number, so the keys fall into all groups.
const PIPELINES: &[&str] = &[
    "INCR n#",
    "GET k#",
    "SET e# 1 PX 200",
    "MSET k# 1 k# 1 k# 1 k# 1",
    "MGET k# k# k# k#",
    "SET k# 1; SET k# 1; SET k# 1; GET k#",
    "SETBIT b# # 1; BITOP OR b# b# b#",
    "LPUSH l# 1",
    "LMOVE l# l# LEFT RIGHT",
    "BLPOP l# l# 0.05",
    "HSET h# f# 1",
    "SADD s# #; SUNIONSTORE s# s# s#",
    "ZADD z# 1 m#",
    "GEOADD g# 13.# 38.# m#",
    "PFADD p# #",
    "XADD x# MAXLEN 5 * a 1",
    "COPY k# c# REPLACE; EXPIRE c# 1000",
    "EVAL redis.call('incr',KEYS[1])return(redis.call('get',ARGV[1])) 1 n# k#",
    "FCALL read 1 k#",
    "MULTI; INCR n#; SADD s# 1; GET k#; EXEC",
    "WATCH k#; MULTI; INCR n#; EXEC",
    "PUBLISH c 1",
    "SCAN 0 COUNT 10",
    "DBSIZE",
    "INFO",
];

const LIBRARY: &str = "#!lua name=story
redis.register_function('read', function(keys) return redis.call('get', keys[1]) end)";

fn pipeline(text: &str, rng: &mut StdRng) -> redis::Pipeline {
    let mut parts = text.split('#');
    let first = parts.next().unwrap_or_default().to_string();
    let text = parts.fold(first, |text, part| format!("{text}{}{part}", rng.random_range(0..40)));
    let mut pipeline = redis::pipe();
    for command in text.split(';') {
        pipeline.add_command(redis::Cmd::new()).arg(command.split_whitespace().collect::<Vec<_>>());
    }
    pipeline
}

/// What the clients share.
struct Clients {
    /// A node that stays.
    home: SocketAddr,
    /// The nodes that may close their connections.
    leaving: Mutex<Vec<SocketAddr>>,
    errors: Mutex<Vec<String>>,
    stop: AtomicBool,
}

/// Stops the clients, also when the test fails.
struct Running<'a>(&'a Clients);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.stop.store(true, SeqCst);
    }
}

impl Clients {
    /// Runs a client. It uses node `own` as soon as that node listens, until the node closes the
    /// connection. At other times it uses `home`. Returns the number of pipelines and the longest
    /// wait.
    fn run(&self, id: usize, own: SocketAddr) -> (u64, Duration) {
        let mut rng = StdRng::seed_from_u64(id as u64);
        let (mut at, mut connection) = (self.home, connect(self.home).unwrap());
        let (mut has_moved, mut counted, mut longest) = (false, 0, Duration::ZERO);
        let counter = format!("INCR own{id}");
        for turn in 0.. {
            if self.stop.load(SeqCst) {
                return (turn, longest);
            }
            if !has_moved && let Ok(opened) = connect(own) {
                (at, connection, has_moved) = (own, opened, true);
            }
            // The counter shows that a command was executed if, and only if, it has a reply.
            let counts = turn % 2 == 0;
            let text =
                if counts { &counter } else { PIPELINES[rng.random_range(0..PIPELINES.len())] };
            let begun = now();
            let replies = pipeline(text, &mut rng).query::<Vec<redis::Value>>(&mut connection);
            let took = begun.elapsed();
            longest = longest.max(took);
            let fail = |what: String| {
                self.errors.lock().unwrap().push(format!("{text} at {at} after {took:.1?}: {what}"))
            };
            match replies {
                Ok(replies) if counts => {
                    let [redis::Value::Int(count)] = replies[..] else { panic!("{replies:?}") };
                    if count != std::mem::replace(&mut counted, count) + 1 {
                        fail(format!("the counter jumps to {count}"));
                    }
                }
                Ok(_) => {}
                Err(error)
                    if error.is_connection_dropped()
                        && self.leaving.lock().unwrap().contains(&at) =>
                {
                    (at, connection) = (self.home, connect(self.home).unwrap());
                }
                Err(error) => fail(error.to_string()),
            }
            pause(PACE_MS);
        }
        unreachable!("the story ends")
    }
}

fn story(engine: Engine) {
    let (mut cluster, begun) =
        (with_default_deadline(Cluster::of(engine, 3).fixed("growth")), now());
    let home = cluster.resp(2);
    await_level(cluster.debug(2));
    let limit = ["CONFIG", "SET", "maxmemory", LIMIT, "maxmemory-policy", "allkeys-lru"];
    ask::<()>(&cluster, 2, &limit);
    ask::<()>(&cluster, 2, &["FUNCTION", "LOAD", LIBRARY]);
    fill(home, KEYS);
    let mut joiners = ["four", "five", "six"].map(|name| Joiner::new(&cluster, name));
    let founders = (0..3).map(|node| cluster.resp(node));
    let nodes: Vec<SocketAddr> = founders.chain(joiners.iter().map(|one| one.resp)).collect();
    let (leaving, errors, stop) = Default::default();
    let clients = &Clients { home, leaving, errors, stop };
    let results: Vec<(u64, Duration)> = thread::scope(|scope| {
        let running = Running(clients);
        let own = nodes.iter().cycle().take(CLIENTS).enumerate();
        let threads: Vec<_> =
            own.map(|(id, own)| scope.spawn(move || clients.run(id, *own))).collect();
        joiners.iter_mut().for_each(|joiner| joiner.start(home));
        crate::growth::ask_for_groups(home);
        assert_eq!(settled(home, 6).groups.len(), 6);
        operate(home, &["shards", "set", "groups", "12"]);
        let now = settled(home, 6);
        assert!(now.groups.len() == 12 && now.shards > 64, "{now:#?}");
        operate(home, &["shards", "set", "groups", "0"]);
        clients.leaving.lock().unwrap().extend([cluster.resp(0), joiners[0].resp, joiners[1].resp]);
        for joiner in &mut joiners[..2] {
            let number = joiner.wait_member(cluster.debug(2));
            operate(home, &["members", "remove", &number.to_string()]);
            assert_eq!(joiner.ended(), Some(REMOVED));
        }
        operate(home, &["members", "remove", "1"]);
        assert_eq!(cluster.running[0].take().unwrap().wait(), Some(REMOVED));
        assert_eq!(settled(home, 3).groups.len(), 1);
        drop(running);
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    let pipelines: u64 = results.iter().map(|(pipelines, _)| pipelines).sum();
    let longest = results.iter().map(|(_, longest)| *longest).max().unwrap_or_default();
    let took = begun.elapsed();
    println!("{engine}: {pipelines} pipelines in {took:.1?}; the longest took {longest:.1?}");
    let errors = clients.errors.lock().unwrap();
    assert!(errors.is_empty(), "the nodes are {nodes:?}, and clients got errors: {errors:#?}");
    check_stock(home, KEYS);
}

fn repeat(engine: Engine) {
    let runs = env::var("QUORATE_RUNS").map_or(1, |runs| runs.parse().unwrap());
    (0..runs).for_each(|_| story(engine));
}

#[test]
#[ignore = "manual: it needs the machine for itself"]
fn a_full_cache_grows_and_shrinks_without_an_error_on_paxos() {
    repeat(Engine::Paxos);
}

#[test]
#[ignore = "manual: it needs the machine for itself"]
fn a_full_cache_grows_and_shrinks_without_an_error_on_raft() {
    repeat(Engine::Raft);
}
