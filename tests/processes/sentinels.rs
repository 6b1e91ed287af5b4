//! Sentinel clients fail over to another node when the master dies.

use std::{
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Command, Stdio},
};

use quorate_node::config::Engine;
use redis::sentinel::{SentinelClient, SentinelServerType};

use crate::common::{
    Cluster,
    clients::{node_js, python},
    connect, free_address, on_each_engine, wait_until,
};

/// The master name that clients ask for.
const NAME: &str = "cache";

/// Starts three nodes that agree on a master. Also returns the master's index.
fn started(engine: Engine) -> (Cluster, usize) {
    let mut cluster = Cluster::of(engine, 3).fixed("a master among three nodes");
    for config in &mut cluster.configs {
        config.listen_sentinel = Some(free_address());
    }
    cluster.start_all();
    let master = agreed(&cluster);
    (cluster, master)
}

/// Waits until all running nodes report the same live master.
fn agreed(cluster: &Cluster) -> usize {
    let is_running = |i: &usize| cluster.running[*i].is_some();
    wait_until("all nodes name one master", || {
        let asked = (0..3).filter(is_running).map(|i| {
            let mut node = connect(cluster.resp(i)).ok()?;
            redis::cmd("SET").arg("k").arg("v").exec(&mut node).ok()?;
            let ask = redis::cmd("SENTINEL").arg("GET-MASTER-ADDR-BY-NAME").arg(NAME).clone();
            let (host, port): (String, u16) = ask.query(&mut node).ok()?;
            let is_it = |i: &usize| cluster.resp(*i).to_string() == format!("{host}:{port}");
            (0..3).find(is_it).filter(is_running)
        });
        let named: Vec<Option<usize>> = asked.collect();
        named[0].filter(|first| named.iter().all(|other| *other == Some(*first)))
    })
}

/// Jedis, go-redis and Redisson do not poll. They wait for this message.
#[test]
fn sentinel_subscribers_are_notified_of_the_new_master() {
    on_each_engine(|engine| {
        let (mut cluster, master) = started(engine);
        let others: Vec<usize> = (0..3).filter(|i| *i != master).collect();
        let mut clients: Vec<redis::Connection> =
            others.iter().map(|i| cluster.connect(*i)).collect();
        let mut listeners: Vec<redis::PubSub<'_>> =
            clients.iter_mut().map(|client| client.as_pubsub()).collect();
        for listener in &mut listeners {
            listener.set_read_timeout(Some(std::time::Duration::from_secs(60))).unwrap();
            listener.subscribe("+switch-master").unwrap();
        }
        let former = cluster.resp(master);
        cluster.kill(master);
        let next = cluster.resp(agreed(&cluster));
        let place = |at: std::net::SocketAddr| format!("{} {}", at.ip(), at.port());
        for mut listener in listeners {
            // A node may report itself until it knows the leader.
            let mut from = place(former);
            while from != place(next) {
                let message: String = listener.get_message().unwrap().get_payload().unwrap();
                let words = message.strip_prefix(&format!("{NAME} {from} "));
                // The default name is announced too.
                if !message.starts_with("mymaster ") {
                    from = words.expect(&message).to_string();
                }
            }
        }
    });
}

/// The crate verifies that a sentinel has the sentinel role.
#[test]
fn the_redis_crate_finds_the_next_master() {
    let (mut cluster, master) = started(Engine::Paxos);
    let sentinels = cluster.configs.iter().filter_map(|config| config.listen_sentinel);
    let sentinels: Vec<String> = sentinels.map(|at| format!("redis://{at}")).collect();
    let at = |sentinels, name: &str| {
        SentinelClient::build(sentinels, name.into(), None, SentinelServerType::Master).unwrap()
    };
    let mut client = at(sentinels, "mymaster");
    let mut ask = || -> redis::RedisResult<u64> {
        redis::cmd("INCR").arg("count").query(&mut client.get_connection()?)
    };
    assert_eq!(ask().unwrap(), 1);
    cluster.kill(master);
    assert!(wait_until("the next master", || ask().ok()) > 1);
    // A data port does not have the sentinel role.
    let node = format!("redis://{}", cluster.resp((master + 1) % 3));
    assert!(at(vec![node], "mymaster").get_connection().is_err());
}

/// Runs a client that writes before and after the master is killed. It prints the master's port,
/// then `ok`.
fn follows(program: &mut Command) {
    let (mut cluster, _) = started(Engine::Raft);
    let addresses = cluster.configs.iter().map(|config| config.listen_resp.to_string());
    let program =
        program.arg("mymaster").args(addresses).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = program.spawn().unwrap();
    let mut said = BufReader::new(child.stdout.take().unwrap()).lines();
    let port = said.next().expect("it has a master").unwrap();
    let master = (0..3).find(|i| cluster.resp(*i).port().to_string() == port).expect(&port);
    cluster.kill(master);
    writeln!(child.stdin.take().unwrap(), "it is gone").unwrap();
    assert_eq!(said.next().expect("it goes on").unwrap(), "ok");
    assert!(child.wait().unwrap().success());
}

fn script(name: &str) -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/processes/sentinels").join(name)
}

#[test]
fn redis_py_finds_the_next_master() {
    let Some(python) = python() else { return };
    follows(Command::new(python).arg(script("sentinel.py")));
}

#[test]
fn clients_for_node_js_find_the_next_master() {
    let Some(modules) = node_js() else { return };
    for client in ["ioredis", "node-redis"] {
        follows(Command::new("node").arg(script("sentinel.mjs")).arg(&modules).arg(client));
    }
}
