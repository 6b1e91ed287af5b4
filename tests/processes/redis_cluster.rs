//! Third-party Redis Cluster clients against real processes, with `redirect = "never"` and
//! `"always"`: the `redis` crate, redis-py, redis-cli and redis-benchmark.

use quorate_test_support::size::{sample_in_turn, sized};
use quorate_test_support::tools::installed;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    process::Command,
    time::Duration,
};

use crate::{
    common::{
        Cluster,
        clients::{output_of, python},
        connect, run, wait_until,
    },
    growth::{join, settled},
};
use quorate_kvserver::HashSlot;
use quorate_node::config::{Engine, Redirect};
use redis::{
    Commands, ErrorKind, ServerErrorKind, Value,
    cluster::{ClusterClient, ClusterConnection, cluster_pipe},
    cluster_read_routing::RandomReplicaStrategy,
    cluster_routing::{RoutingInfo, SingleNodeRoutingInfo},
};

/// Both redirect modes, each unsharded and with three groups.
const KINDS: [(Redirect, u32); 4] =
    [(Redirect::Never, 0), (Redirect::Always, 0), (Redirect::Never, 3), (Redirect::Always, 3)];
const MOVED: ErrorKind = ErrorKind::Server(ServerErrorKind::Moved);

/// The stores that each client meets. The first and the last differ in both settings.
fn kinds() -> Vec<(Redirect, u32)> {
    sized(vec![KINDS[0], KINDS[3]], KINDS.into())
}

/// Starts a cluster and waits until its nodes agree on the leaders.
pub(crate) fn launch(mut cluster: Cluster, (redirect, groups): (Redirect, u32)) -> Cluster {
    if groups > 0 {
        cluster = cluster.sharded(groups, 64);
    }
    for config in &mut cluster.configs {
        config.redirect = redirect;
    }
    cluster.start_all();
    // Write to every group so that its leader is known. Use one key at a time, because the client
    // does not follow redirects for commands that it splits.
    let mut client = cluster_client(&cluster).build().unwrap().get_connection().unwrap();
    for number in 0..30 {
        let key = format!("begin:{number}");
        client.set::<_, _, ()>(&key, "v").unwrap();
        assert_eq!(client.del::<_, usize>(&key).unwrap(), 1);
    }
    agreed(&cluster);
    for i in 0..3 {
        wait_until("no node serves the slots that it has just handed over", || {
            let (map, mut node) = (slots(cluster.resp(i))?, cluster.connect(i));
            let mut keys = (0..100).map(|number| format!("begin:{number}"));
            let is_own =
                |key: &str| redirect == Redirect::Never || nodes_of(&map, key).0 == cluster.resp(i);
            keys.all(|key| node.exists::<_, ()>(&key).is_ok() == is_own(&key)).then_some(())
        });
        let two =
            || redis::cmd("SUNION").arg("begin:0").arg("begin:1").exec(&mut cluster.connect(i));
        wait_until("commands may span hash slots", || two().ok());
    }
    cluster
}

/// Like `launch`, with stable leaders.
pub(crate) fn started(engine: Engine, kind: (Redirect, u32)) -> Cluster {
    launch(Cluster::of(engine, 3).at_rest("redirections are counted against one slot map"), kind)
}

/// Like `launch`, with every replica and every leader on the test's three nodes.
fn three_nodes(engine: Engine, kind: (Redirect, u32)) -> Cluster {
    launch(Cluster::of(engine, 3).fixed("the leaders among three nodes"), kind)
}

/// Ranges of hash slots, each with the addresses of its leader and of the other nodes that answer reads.
type Map = Vec<(i64, i64, Vec<SocketAddr>)>;

/// Waits until all running nodes report the same slot map.
fn agreed(cluster: &Cluster) -> Map {
    wait_until("all nodes agree on who leads", || {
        let running = (0..cluster.configs.len()).filter(|i| cluster.running[*i].is_some());
        let maps: Option<Vec<Map>> = running.map(|i| slots(cluster.resp(i))).collect();
        maps.filter(|maps| maps.windows(2).all(|two| two[0] == two[1]))?.pop()
    })
}

fn items(value: &Value) -> Option<&[Value]> {
    if let Value::Array(items) = value { Some(items) } else { None }
}

/// Returns a node's CLUSTER SLOTS.
fn slots(node: SocketAddr) -> Option<Map> {
    let mut connection = connect(node).ok()?;
    let answer: Value = redis::cmd("CLUSTER").arg("SLOTS").query(&mut connection).ok()?;
    let address = |node: &Value| {
        let [Value::BulkString(host), Value::Int(port), ..] = items(node)? else { return None };
        format!("{}:{port}", String::from_utf8_lossy(host)).parse().ok()
    };
    let read = |range: &Value| {
        let [Value::Int(start), Value::Int(end), nodes @ ..] = items(range)? else { return None };
        let mut nodes: Vec<SocketAddr> = nodes.iter().map(address).collect::<Option<_>>()?;
        nodes[1..].sort();
        Some((*start, *end, nodes))
    };
    items(&answer)?.iter().map(read).collect()
}

/// Returns a key's leader and read replicas.
fn nodes_of<'a>(map: &'a Map, key: &str) -> (SocketAddr, &'a [SocketAddr]) {
    let slot = i64::from(HashSlot::of(key.as_bytes()).number());
    let range = map.iter().find(|(start, end, _)| (*start..=*end).contains(&slot));
    let (_, _, nodes) = range.expect("there is no gap");
    (nodes[0], &nodes[1..])
}

/// The addresses of all running nodes, with those that have joined a grown store.
fn all_nodes(cluster: &Cluster) -> BTreeSet<SocketAddr> {
    let running = (0..cluster.configs.len()).filter(|i| cluster.running[*i].is_some());
    let ranges = cluster.growth.iter().flat_map(|_| agreed(cluster));
    running.map(|i| cluster.resp(i)).chain(ranges.flat_map(|(_, _, nodes)| nodes)).collect()
}

/// Counts the error replies that begin with `word`, over all nodes.
fn errors(cluster: &Cluster, word: &str) -> u64 {
    let of = |node: SocketAddr| -> u64 {
        let mut connection = wait_until("a connection", || connect(node).ok());
        let info: String = redis::cmd("INFO").arg("errorstats").query(&mut connection).unwrap();
        let field = format!("errorstat_{word}:count=");
        let counted = info.lines().find_map(|line| line.strip_prefix(&field)?.trim().parse().ok());
        counted.unwrap_or(0)
    };
    all_nodes(cluster).into_iter().map(of).sum()
}

/// Counts error replies with a prefix, relative to a baseline.
struct Count(&'static str, u64);

impl Count {
    fn from_now(cluster: &Cluster, word: &'static str) -> Count {
        Count(word, errors(cluster, word))
    }

    fn now(&self, cluster: &Cluster) -> u64 {
        errors(cluster, self.0) - self.1
    }
}

fn cluster_client(cluster: &Cluster) -> redis::cluster::ClusterClientBuilder {
    let urls = cluster.configs.iter().map(|config| format!("redis://{}", config.listen_resp));
    ClusterClient::builder(urls)
        .connection_timeout(Duration::from_secs(2))
        .response_timeout(Duration::from_secs(20))
}

#[test]
fn redirect_replies_are_correct_on_the_wire() {
    for (turn, kind) in KINDS.into_iter().enumerate() {
        for &engine in sample_in_turn(&Engine::ALL, turn + turn / 2) {
            redirections(&three_nodes(engine, kind), kind.0);
        }
    }
}

/// Requests every key from every node. A follower serves or redirects the request.
fn redirections(cluster: &Cluster, redirect: Redirect) {
    let map = agreed(cluster);
    let counts = ["MOVED", "CROSSSLOT"].map(|word| Count::from_now(cluster, word));
    let keys: Vec<String> = (0..100).map(|number| format!("wire:{number}")).collect();
    let mut moved = 0;
    for i in 0..3 {
        let (me, mut node) = (cluster.resp(i), cluster.connect(i));
        for key in &keys {
            let (leader, _) = nodes_of(&map, key);
            let answer = node.set::<_, _, ()>(key, "v");
            moved += moved_to(leader, redirect == Redirect::Never || leader == me, key, answer);
        }
        node.mset::<_, _, ()>(&[("wire:0", "v"), ("wire:1", "v")])
            .expect("any node serves several slots");
    }
    for i in 0..3 {
        let (me, mut node) = (cluster.resp(i), cluster.connect(i));
        // Any node serves commands without keys. In a sharded store, each leader counts only its
        // own keys.
        let own = keys.iter().filter(|key| nodes_of(&map, key).0 == me).count();
        let is_part =
            redirect == Redirect::Always && map.iter().any(|(_, _, nodes)| nodes[0] == me);
        let counted = redis::cmd("DBSIZE").query::<usize>(&mut node).unwrap();
        assert_eq!(counted, if is_part { own } else { keys.len() });
        // Replicas serve reads, and each node has a replica of every group.
        redis::cmd("READONLY").exec(&mut node).unwrap();
        for key in &keys {
            assert_eq!(node.get::<_, String>(key).unwrap(), "v");
        }
    }
    let always = redirect == Redirect::Always;
    if always {
        assert_eq!(
            agreed(cluster),
            map,
            "others have come to lead meanwhile: the counts say nothing"
        );
    }
    assert_eq!(moved > 0, always);
    let expected = [moved, 0];
    assert_eq!(counts.map(|count| count.now(cluster)), expected);
}

/// Checks that a request was served or redirected as expected. Returns 1 for a redirect.
fn moved_to(leader: SocketAddr, here: bool, key: &str, answer: redis::RedisResult<()>) -> u64 {
    if here {
        answer.unwrap();
        return 0;
    }
    let error = answer.expect_err("it is another's");
    assert_eq!(error.kind(), MOVED, "{error}");
    let slot = HashSlot::of(key.as_bytes()).number();
    assert_eq!(error.redirect_node(), Some((leader.to_string().as_str(), slot)));
    1
}

/// A node redirects to a group's leader even if it has no replica of that group. A cluster client
/// sums the replies of the leaders in one slot map.
#[test]
fn every_node_of_a_grown_store_knows_all_leaders() {
    let cluster = three_nodes(Engine::Raft, (Redirect::Always, 0));
    let mut client = cluster_client(&cluster).build().unwrap().get_connection().unwrap();
    (0..200).for_each(|key| client.set::<_, _, ()>(key, "v").unwrap());
    let joiners = join(&cluster, cluster.resp(0), &["four", "five"]);
    settled(cluster.resp(0), 5);
    let founders = (0..3).map(|i| cluster.resp(i));
    let nodes: Vec<SocketAddr> = founders.chain(joiners.iter().map(|one| one.resp)).collect();
    // Gateways learn of the last handover up to a second late, and may all agree on the map before it.
    let (map, leaders) = wait_until("all nodes have one slot map, in which each leads", || {
        let map = slots(nodes[0])?;
        let leaders: BTreeSet<SocketAddr> = map.iter().map(|(_, _, nodes)| nodes[0]).collect();
        let is_agreed = nodes.iter().all(|node| slots(*node).as_ref() == Some(&map));
        (is_agreed && leaders.len() == nodes.len()).then_some((map, leaders))
    });
    let count = |node| redis::cmd("DBSIZE").query::<u64>(&mut connect(node).unwrap()).unwrap();
    assert_eq!(leaders.into_iter().map(count).sum::<u64>(), 200);
    for node in nodes {
        let mut connection = connect(node).unwrap();
        for key in (0..200).map(|key| key.to_string()) {
            let (leader, _) = nodes_of(&map, &key);
            let is_right = |answer: redis::RedisResult<()>| match answer {
                Ok(()) => leader == node,
                Err(error) => error.redirect_node().is_some_and(|(to, _)| to == leader.to_string()),
            };
            wait_until(&format!("{node} sends {key} to {leader}"), || {
                is_right(connection.set(&key, "v")).then_some(())
            });
        }
    }
}

/// A frozen process keeps its connections open, so only a request to the group reveals the failure.
#[test]
fn clients_are_not_sent_to_a_frozen_leader_for_long() {
    for engine in Engine::ALL {
        let cluster = three_nodes(engine, (Redirect::Always, 0));
        let (leader, _) = nodes_of(&agreed(&cluster), "k");
        let frozen = (0..3).find(|i| cluster.resp(*i) == leader).expect("it is one of ours");
        let process = cluster.running[frozen].as_ref().expect("it runs").child.id();
        let stopped = Command::new("kill").args(["-STOP", &process.to_string()]).status();
        assert!(stopped.expect("there is kill").success());
        let begun = crate::common::now();
        wait_until("somebody else leads", || {
            let others = (0..3).filter(|i| *i != frozen);
            let answers = others.map(|i| cluster.connect(i).set::<_, _, ()>("k", "v"));
            answers.into_iter().any(|answer| answer.is_ok()).then_some(())
        });
        assert!(begun.elapsed() < Duration::from_secs(10), "{:?} on {engine}", begun.elapsed());
    }
}

#[test]
fn redis_crate_cluster_client_follows_the_slot_map() {
    for kind @ (redirect, _) in kinds() {
        let cluster = started(Engine::Paxos, kind);
        let moved = Count::from_now(&cluster, "MOVED");
        let mut client = cluster_client(&cluster).build().unwrap().get_connection().unwrap();
        several_slots(&mut client);
        assert_eq!(moved.now(&cluster), 0, "the map is right");
        wrong_nodes(&cluster, redirect, &mut client);

        let moved = Count::from_now(&cluster, "MOVED");
        let readers = cluster_client(&cluster).read_routing_strategy(RandomReplicaStrategy);
        let mut reader = readers.build().unwrap().get_connection().unwrap();
        for number in 0..100 {
            assert_eq!(reader.get::<_, u32>(format!("crate:{number}")).unwrap(), number);
        }
        assert_eq!(moved.now(&cluster), 0, "replicas answer reads after READONLY");
    }
}

/// The client splits MSET, MGET and DEL by slot, and a pipeline by node.
fn several_slots(client: &mut ClusterConnection) {
    let pairs: Vec<(String, u32)> = (0..100).map(|n| (format!("crate:{n}"), n)).collect();
    let keys: Vec<&String> = pairs.iter().map(|(key, _)| key).collect();
    client.mset::<_, _, ()>(&pairs).unwrap();
    let values: Vec<Option<u32>> = client.mget(&keys).unwrap();
    assert_eq!(values, (0..100).map(Some).collect::<Vec<_>>());
    assert_eq!(client.exists::<_, usize>(&keys).unwrap(), 100);
    assert_eq!(client.del::<_, usize>(&keys[..30]).unwrap(), 30);
    let values: Vec<Option<u32>> = client.mget(&keys).unwrap();
    assert!(values[..30].iter().all(Option::is_none) && values[30..].iter().all(Option::is_some));
    let mut pipe = cluster_pipe();
    for (key, number) in &pairs {
        pipe.set(key, number - number % 2).ignore().incr(key, number % 2);
    }
    let sums: Vec<u32> = pipe.query(client).unwrap();
    assert_eq!(sums, (0..100).collect::<Vec<_>>(), "answers in the order of the pipeline");
}

/// Requests every key from every node. The client must follow redirects.
fn wrong_nodes(cluster: &Cluster, redirect: Redirect, client: &mut ClusterConnection) {
    let (map, moved) = (agreed(cluster), Count::from_now(cluster, "MOVED"));
    let mut elsewhere = 0;
    for address in cluster.configs.iter().map(|config| config.listen_resp) {
        let (host, port) = (address.ip().to_string(), address.port());
        let node = SingleNodeRoutingInfo::ByAddress { host, port };
        let here = || RoutingInfo::SingleNode(node.clone());
        for number in 0..20 {
            let key = format!("crate:{number}");
            let get = redis::cmd("GET").arg(&key).clone();
            let value = client.route_command(&get, here()).unwrap();
            assert_eq!(value, Value::BulkString(number.to_string().into_bytes()));
            elsewhere += u64::from(nodes_of(&map, &key).0 != address);
        }
        let two = redis::cmd("MGET").arg("crate:0").arg("crate:1").clone();
        assert_eq!(items(&client.route_command(&two, here()).unwrap()).unwrap().len(), 2);
    }
    let expected = if redirect == Redirect::Always { elsewhere } else { 0 };
    assert!(elsewhere > 0);
    assert_eq!(moved.now(cluster), expected, "one for each that was asked of another");
}

/// The leader is killed, returns as a follower and redirects a client with a stale slot map. This
/// client does not try other nodes while the leader is down. The test uses Raft: a Paxos node with
/// a request and no known leader could become leader again.
#[test]
fn the_redis_crate_follows_the_leader() {
    let mut cluster = three_nodes(Engine::Raft, (Redirect::Always, 0));
    let mut client = cluster_client(&cluster).build().unwrap().get_connection().unwrap();
    client.set::<_, _, ()>("follow", "before").unwrap();
    let (former, _) = nodes_of(&agreed(&cluster), "follow");
    let killed = (0..3).find(|i| cluster.resp(*i) == former).expect("one of ours");
    cluster.kill(killed);
    wait_until("another leads", || {
        // Try both survivors, because one redirects to the other.
        [1, 2].iter().find_map(|step| {
            let mut other = connect(cluster.resp((killed + step) % 3)).ok()?;
            other.set::<_, _, ()>("follow", "meanwhile").ok()
        })
    });
    cluster.start(killed);
    cluster.wait_ready();
    let (leader, _) = nodes_of(&agreed(&cluster), "follow");
    assert_ne!(leader, former, "a follower that has come back");
    let moved = Count::from_now(&cluster, "MOVED");
    assert_eq!(client.get::<_, String>("follow").unwrap(), "meanwhile");
    assert_eq!(moved.now(&cluster), 1);
    client.set::<_, _, ()>("follow", "after").unwrap();
    assert_eq!(client.get::<_, String>("follow").unwrap(), "after");
    assert_eq!(moved.now(&cluster), 1, "it has learned where to go");
}

#[test]
fn redis_py_cluster_client_works_with_and_without_redirects() {
    let Some(python) = python() else { return };
    for kind @ (redirect, _) in kinds() {
        let cluster = started(Engine::Raft, kind);
        let word = if redirect == Redirect::Always { "always" } else { "never" };
        let script =
            concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/redis_cluster/cluster_client.py");
        let nodes = all_nodes(&cluster).into_iter().map(|node| node.to_string());
        let moved = Count::from_now(&cluster, "MOVED");
        let told = output_of(Command::new(&python).arg(script).arg(word).args(nodes));
        let counts: BTreeMap<String, u64> = serde_json::from_str(told.trim()).unwrap();
        let count = |word: &str| counts.get(word).copied().unwrap_or(0);
        let sent = redirect == Redirect::Always;
        assert_eq!((count("MOVED") > 0, count("CROSSSLOT")), (sent, 0), "{counts:?}");
        assert_eq!(moved.now(&cluster), count("MOVED"));
    }
}

#[test]
fn redis_cli_works_with_and_without_redirects() {
    if !installed("redis-cli") {
        return;
    }
    for kind @ (redirect, _) in kinds() {
        let cluster = started(Engine::Paxos, kind);
        let (map, moved) = (agreed(&cluster), Count::from_now(&cluster, "MOVED"));
        let always = redirect == Redirect::Always;
        let mut elsewhere = 0;
        for i in 0..3 {
            let address = cluster.resp(i);
            let cli = |args: &[&str]| {
                let mut command = Command::new("redis-cli");
                let out = output_of(command.args(at(address)).args(args));
                out.trim_end().to_string()
            };
            for number in 0..5 {
                let key = format!("cli:{number}");
                let (leader, _) = nodes_of(&map, &key);
                let value = format!("{i}");
                assert!(cli(&["-c", "SET", &key, &value]).ends_with("OK"));
                let got = cli(&["-c", "GET", &key]);
                assert!(got.ends_with(&value), "{got}");
                let slot = HashSlot::of(key.as_bytes()).number();
                let plain = cli(&["GET", &key]);
                if always && leader != address {
                    assert_eq!(plain, format!("MOVED {slot} {leader}"));
                    elsewhere += 3;
                } else {
                    assert_eq!(plain, value);
                }
            }
            let two = cli(&["MGET", "cli:0", "cli:1"]);
            assert_eq!(two, format!("{i}\n{i}"));
        }
        assert_eq!(moved.now(&cluster), elsewhere, "followed, or shown, once each");
        assert_eq!(elsewhere > 0, always);
    }
}

#[test]
fn redis_benchmark_works_with_and_without_redirects() {
    if !installed("redis-benchmark") {
        return;
    }
    for kind @ (redirect, _) in kinds() {
        let cluster = started(Engine::Paxos, kind);
        let (map, moved) = (agreed(&cluster), Count::from_now(&cluster, "MOVED"));
        let leaders: BTreeSet<SocketAddr> = map.iter().map(|(_, _, nodes)| nodes[0]).collect();
        for address in cluster.configs.iter().map(|config| config.listen_resp) {
            let tests = ["SET", "GET", "INCR", "MSET (10 keys)"];
            let mut clustered = benchmark(address, &["--cluster", "-t", "set,get,incr,mset"]);
            if leaders.len() > 1 {
                check_speeds(&output_of(&mut clustered), &tests);
                continue;
            }
            // redis-benchmark finds a single leader and rejects that as a cluster.
            let (code, out, err) = run(&mut clustered);
            assert_eq!(code, Some(1));
            assert!(format!("{out}{err}").contains("Invalid cluster: 1 node(s)."), "{out}{err}");
            // Without cluster mode it sends everything to one node, and its MSET spans slots.
            if redirect == Redirect::Never {
                let mut plain = benchmark(address, &["-t", "set,get,incr,mset"]);
                check_speeds(&output_of(&mut plain), &tests);
            } else if leaders.contains(&address) {
                let mut plain = benchmark(address, &["-t", "set,get,incr"]);
                check_speeds(&output_of(&mut plain), &tests[..3]);
            }
        }
        assert_eq!(moved.now(&cluster), 0, "it asks who leads");
        let written: usize = redis::cmd("DBSIZE").query(&mut cluster.connect(0)).unwrap();
        assert!(written > 100, "SET and INCR have written {written} keys");
    }
}

/// Returns the host and port options of the Redis tools.
fn at(address: SocketAddr) -> [String; 4] {
    ["-h".into(), address.ip().to_string(), "-p".into(), address.port().to_string()]
}

fn benchmark(address: SocketAddr, options: &[&str]) -> Command {
    let mut command = Command::new("redis-benchmark");
    command.args(at(address)).args(options);
    command.args(["-n", sized("300", "600"), "-c", "6", "-r", "300", "--csv"]);
    command
}

/// Asserts that the benchmark output has a result for each test.
fn check_speeds(out: &str, tests: &[&str]) {
    for test in tests {
        let line = out.lines().find(|line| line.starts_with(&format!("\"{test}\"")));
        let speed = line.and_then(|line| line.split('"').nth(3)?.parse::<f64>().ok());
        assert!(speed.is_some_and(|speed| speed > 0.0), "{test}:\n{out}");
    }
}
