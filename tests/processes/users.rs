//! Users, passwords and protected mode, with real nodes.

use std::{
    io::{ErrorKind, Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use quorate_node::config::Engine;
use quorate_test_support::size::sample;

use crate::{
    common::redis_server::Redis,
    common::{Cluster, http_post_json, now, on_either_engine, quorate, run, wait_until},
};

fn ask(
    address: SocketAddr,
    login: Option<(&str, &str)>,
    words: &[&str],
) -> redis::RedisResult<redis::Value> {
    let mut client = crate::common::connect(address)?;
    if let Some((user, password)) = login {
        redis::cmd("AUTH").arg(user).arg(password).query::<()>(&mut client)?;
    }
    redis::cmd(words[0]).arg(&words[1..]).query(&mut client)
}

fn code(result: redis::RedisResult<redis::Value>) -> String {
    result.expect_err("it is refused").code().unwrap_or_default().to_string()
}

/// A user change applies on all nodes, and survives restarts and disk loss.
#[test]
fn acl_changes_reach_all_nodes_and_survive_restarts_and_disk_loss() {
    for &engine in sample(&Engine::ALL) {
        let mut cluster = Cluster::started_on(engine, 3);
        let nodes: Vec<SocketAddr> = (0..3).map(|i| cluster.resp(i)).collect();
        ask(nodes[0], None, &["SET", "shop:a", "1"]).expect("there is no password yet");
        let rules = ["ACL", "SETUSER", "shop", "on", ">p1", "~shop:*", "+@read", "-@dangerous"];
        ask(nodes[0], None, &rules).expect("a user is made");
        // A login reads from the store, so it works on every node at once.
        let shop = Some(("shop", "p1"));
        for node in &nodes {
            ask(*node, shop, &["GET", "shop:a"]).expect("it may");
            assert_eq!(code(ask(*node, shop, &["GET", "other"])), "NOPERM");
            assert_eq!(code(ask(*node, shop, &["SET", "shop:a", "2"])), "NOPERM");
        }
        ask(nodes[1], None, &["CONFIG", "SET", "requirepass", "p0"]).expect("a password is set");
        assert_eq!(code(ask(nodes[1], None, &["GET", "shop:a"])), "NOAUTH");
        let everywhere = |cluster: &Cluster, what: &str| {
            for i in 0..3 {
                wait_until(&format!("node {} asks for a password {what}", i + 1), || {
                    let refused = ask(cluster.resp(i), None, &["GET", "shop:a"]).err()?;
                    (refused.code() == Some("NOAUTH")).then_some(())
                });
                let admin = Some(("default", "p0"));
                wait_until("who has it is served", || {
                    ask(cluster.resp(i), admin, &["GET", "shop:a"]).ok()
                });
            }
        };
        everywhere(&cluster, "soon");
        (0..3).for_each(|i| cluster.kill(i));
        (0..3).for_each(|i| cluster.start(i));
        everywhere(&cluster, "after a restart");
        cluster.wipe(2);
        cluster.start(2);
        everywhere(&cluster, "after its disk was lost");
        // The `quorate` commands authenticate too.
        let get = |password: &str| {
            let node = cluster.resp(0).to_string();
            run(quorate()
                .args(["get", "shop:a", "--node", &node])
                .env("QUORATE_PASSWORD", password))
        };
        assert_eq!(get("p0").0, Some(0));
        let (code, out, err) = get("");
        assert!(code != Some(0) && (out + &err).contains("QUORATE_PASSWORD"));
    }
}

/// A node that listens beyond loopback refuses to start unprotected, unless its configuration
/// explicitly allows it.
#[test]
fn new_clusters_are_protected_beyond_loopback() {
    let mut cluster = Cluster::of(Engine::Raft, 1);
    let config = &mut cluster.configs[0];
    config.listen_peer.set_ip([0, 0, 0, 0].into());
    let (code, _, refused) = run(quorate().args(["node", "--config"]).arg(cluster.config_file(0)));
    assert_eq!(code, Some(1), "{refused}");
    assert!(refused.contains("nodes = \"require\""), "{refused}");
    assert!(refused.contains("protected_mode = false"), "{refused}");
    assert!(!cluster.configs[0].dir.exists(), "nothing is left of it");
}

/// A connection that may end at any time.
struct Client(TcpStream);

impl Client {
    fn new(address: SocketAddr) -> Client {
        let stream = TcpStream::connect(address).expect("it listens");
        stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a socket");
        Client(stream)
    }

    /// Connects and logs in.
    fn of(address: SocketAddr, user: &str) -> Client {
        let mut client = Client::new(address);
        assert_eq!(client.ask(&format!("AUTH {user} p")), "+OK\r\n");
        client
    }

    fn send(&mut self, line: &str) {
        // The connection may be closed.
        let _ = self.0.write_all(format!("{line}\r\n").as_bytes());
    }

    /// Reads until `text` arrives. Returns `false` if the connection closes first.
    fn read_until(&mut self, text: &str) -> bool {
        let (mut received, mut part) = (vec![], [0; 4096]);
        while !String::from_utf8_lossy(&received).contains(text) {
            match self.0.read(&mut part) {
                Ok(0) => return false,
                Ok(length) => received.extend_from_slice(&part[..length]),
                Err(error) if error.kind() == ErrorKind::ConnectionReset => return false,
                Err(error) => panic!("{error}: no {text:?} in {}", received.escape_ascii()),
            }
        }
        true
    }

    /// Returns the reply, which must fit in one read. It is empty if the connection is closed.
    fn ask(&mut self, line: &str) -> String {
        self.send(line);
        let mut answer = [0; 4096];
        let length = match self.0.read(&mut answer) {
            Err(error) if error.kind() == ErrorKind::ConnectionReset => 0,
            read => read.unwrap_or_else(|error| panic!("no answer to {line}: {error}")),
        };
        String::from_utf8_lossy(&answer[..length]).into_owned()
    }
}

/// Pairs of a waiting command and a command that wakes it.
const WAITS: [(&str, &str); 8] = [
    ("SUBSCRIBE news", "PUBLISH news given"),
    ("PSUBSCRIBE news*", "PUBLISH news given"),
    ("SSUBSCRIBE news", "SPUBLISH news given"),
    ("MONITOR", "ECHO given"),
    ("BLPOP {q}list 0", "RPUSH {q}list given"),
    ("BZPOPMIN {q}board 0", "ZADD {q}board 1 given"),
    ("XREAD BLOCK 0 STREAMS {q}stream $", "XADD {q}stream * given 1"),
    ("CLIENT NO-EVICT OFF", "PING"),
];

/// Changes to the user while its clients wait.
const CHANGES: [&str; 10] = [
    "ACL DELUSER bob",
    "ACL SETUSER bob resetchannels",
    "ACL SETUSER bob resetchannels &news",
    "ACL SETUSER bob resetchannels &news*",
    "ACL SETUSER bob resetpass",
    "ACL SETUSER bob off",
    "ACL SETUSER bob resetkeys",
    "ACL SETUSER bob -@all",
    "ACL SETUSER bob reset",
    "ACL SETUSER bob >other",
];

/// Returns which clients survive each change, and which data they leave unconsumed.
fn who_goes_on(changed_at: SocketAddr, waiting_at: SocketAddr) -> Vec<String> {
    let (mut admin, mut other) = (Client::new(changed_at), Client::new(waiting_at));
    let mut all = vec![];
    for change in CHANGES {
        admin.ask("FLUSHALL");
        let made = admin.ask("ACL SETUSER bob reset on >p allkeys allchannels +@all");
        assert_eq!(made, "+OK\r\n");
        let waiting = WAITS.map(|(wait, _)| {
            let mut client = Client::of(waiting_at, "bob");
            client.send(wait);
            client
        });
        wait_until("all of them wait", || {
            let list = other.ask("CLIENT LIST");
            let listen = ["sub=1 ", "psub=1 ", "ssub=1 ", "flags=O ", "cmd=client|no-evict "];
            let listens = listen.iter().all(|word| list.contains(&format!(" {word}")));
            let blocked = other.ask("INFO clients").contains("blocked_clients:3\r\n");
            (listens && blocked).then_some(())
        });
        assert!(admin.ask(change).starts_with(['+', ':']));
        for ((wait, gives), mut client) in WAITS.into_iter().zip(waiting) {
            other.ask(gives);
            if gives == "PING" {
                client.send("AUTH nobody given");
            }
            let goes_on = client.read_until(if gives == "PING" { "WRONGPASS" } else { "given" });
            all.push(format!("{change}: {wait} goes on: {goes_on}"));
        }
        let left = ["EXISTS {q}list", "EXISTS {q}board"].map(|asked| other.ask(asked));
        all.push(format!("{change}: {left:?}"));
    }
    all
}

#[test]
fn deleted_user_is_disconnected_as_in_redis() {
    let Some(redis) = Redis::start() else { return };
    let theirs = who_goes_on(redis.address, redis.address);
    assert!(theirs.iter().any(|line| line.ends_with("true")), "{theirs:#?}");
    // MONITOR shows all keys, so here it ends with the right to them.
    let theirs = Vec::from_iter(theirs.into_iter().map(|line| {
        let ends = ["resetkeys", "-@all", "reset"].map(|it| format!("bob {it}: MONITOR"));
        if ends.iter().any(|it| line.contains(it)) { line.replace("true", "false") } else { line }
    }));
    on_either_engine(|engine| {
        let cluster = Cluster::started_on(engine, 3);
        for (changed_at, waiting_at) in [(0, 0), (0, 1), (2, 1)] {
            let ours = who_goes_on(cluster.resp(changed_at), cluster.resp(waiting_at));
            assert_eq!(ours, theirs, "on {engine}, changed at {changed_at}");
        }
        // A user that deletes itself still gets the reply.
        let (mut admin, node) = (Client::new(cluster.resp(0)), cluster.resp(1));
        admin.ask("ACL SETUSER bob on >p allkeys +@all");
        let mut bob = Client::of(node, "bob");
        assert!(bob.ask("ACL DELUSER bob").starts_with(":1\r\n"));
        assert_eq!(bob.ask("PING"), "");
    });
}

/// After the acknowledgement, no node applies the old rules.
#[test]
fn acknowledged_acl_change_is_enforced_on_every_node() {
    on_either_engine(|engine| {
        let cluster = Cluster::started_on(engine, 3);
        let mut slow = 0;
        for round in 0..60 {
            let (changed_at, other) = (round % 3, cluster.resp((round + 1 + round / 3 % 2) % 3));
            let mut admin = Client::new(cluster.resp(changed_at));
            let made = admin.ask("ACL SETUSER bob reset on >p allkeys +@all");
            assert_eq!(made, "+OK\r\n");
            let mut bob = Client::of(other, "bob");
            assert_eq!(bob.ask("SET k v"), "+OK\r\n");
            let (change, begun) = (["-set", ">q <p", "resetkeys"][round / 6 % 3], now());
            assert_eq!(admin.ask(&format!("ACL SETUSER bob {change}")), "+OK\r\n");
            slow += u32::from(begun.elapsed() >= Duration::from_secs(2));
            let (login, set) = (Client::new(other).ask("AUTH bob p"), bob.ask("SET k v"));
            match change {
                ">q <p" => assert!(login.starts_with("-WRONGPASS") && set == "+OK\r\n", "{login}"),
                _ => assert!(login == "+OK\r\n" && set.starts_with("-NOPERM"), "{change}: {set}"),
            }
            assert_eq!(admin.ask("ACL DELUSER bob"), ":1\r\n");
            assert_eq!(bob.ask("PING"), "", "{round}");
        }
        // Each case occurs at least three times. Fewer slow changes come from a busy machine.
        assert!(slow < 3, "{slow} changes have waited for a node in vain");
    });
}

/// A change waits a bounded time for an unreachable node. That node serves no client until it has
/// refreshed its users.
#[test]
fn node_with_stale_acls_serves_no_client() {
    on_either_engine(|engine| {
        let cluster = Cluster::of(engine, 3).fixed("the links between three nodes").ready();
        let (mut admin, late) = (Client::new(cluster.resp(0)), cluster.resp(2));
        let faults = |body: &str| {
            for node in 0..3 {
                wait_until("links are cut, or healed", || {
                    let answer = http_post_json(cluster.debug(node), "/debug/faults", body)?;
                    answer.starts_with("HTTP/1.1 200").then_some(())
                });
            }
        };
        for is_frozen in [true, false] {
            let made = admin.ask("ACL SETUSER bob reset on >p allkeys allchannels +@all");
            assert_eq!(made, "+OK\r\n");
            let mut clients: Vec<Client> = (0..6).map(|_| Client::of(late, "bob")).collect();
            assert_eq!(clients[0].ask("SET k v"), "+OK\r\n");
            clients[0].send("SUBSCRIBE news");
            assert!(clients[0].read_until(":1\r\n"));
            clients[1].send("BLPOP list 0");
            // Wait until the command blocks. A command still in flight to the log was authorized
            // while bob existed.
            wait_until("it waits", || {
                let clients = clients[2].ask("INFO clients");
                clients.contains("blocked_clients:1\r\n").then_some(())
            });
            match is_frozen {
                true => cluster.freeze(2, true),
                false => {
                    let cut = |from: u32, to: u32| {
                        format!(r#"{{"from": {from}, "to": {to}, "switches": {{"cut": true}}}}"#)
                    };
                    let cuts = [cut(1, 3), cut(3, 1), cut(2, 3), cut(3, 2)].join(", ");
                    faults(&format!(r#"{{"links": [{cuts}]}}"#));
                }
            }
            let begun = now();
            assert_eq!(admin.ask("ACL DELUSER bob"), ":1\r\n");
            let took = begun.elapsed();
            println!("{engine}: a change took {took:?} without the third node");
            assert!(took < Duration::from_secs(10), "{took:?}");
            assert_eq!(admin.ask("RPUSH list x"), ":1\r\n");
            for (client, asked) in
                clients[2..].iter_mut().zip(["GET k", "PUBLISH news x", "MONITOR"])
            {
                client.send(asked);
            }
            match is_frozen {
                true => cluster.freeze(2, false),
                false => {
                    for client in &mut clients[2..5] {
                        assert!(client.read_until("CLUSTERDOWN"), "the node is alone");
                    }
                    faults("{}");
                }
            }
            for (number, client) in clients.iter_mut().enumerate() {
                // The node refuses all clients until it reaches its peers.
                let refused = wait_until("it knows who was removed", || {
                    let answer = client.ask("GET k");
                    (!answer.contains("CLUSTERDOWN")).then_some(answer)
                });
                assert_eq!(refused, "", "client {number}, frozen: {is_frozen}");
            }
            assert_eq!(admin.ask("LLEN list"), ":1\r\n", "nobody has taken it");
            admin.ask("DEL list");
        }
    });
}

#[test]
fn one_acl_selector_must_allow_both_a_command_and_its_channel() {
    let cluster = Cluster::started(1);
    let mut client = cluster.connect(0);
    let mut run =
        |line: &str| redis::Cmd::new().arg(line.split(' ').collect::<Vec<_>>()).exec(&mut client);
    run("ACL SETUSER u on >p +eval &a (+publish &b)").unwrap();
    run("AUTH u p").unwrap();
    for publish in ["PUBLISH", "EVAL redis.call('publish',ARGV[1],ARGV[2]) 0"] {
        run(&format!("{publish} b text")).unwrap();
        let error = run(&format!("{publish} a text")).unwrap_err().to_string();
        assert!(error.contains("channel"), "{error}");
    }
}
