//! CLUSTER, redirections and SHARDS, byte for byte. A line feed in an expected answer stands for
//! `\r\n`. Key `a` is in hash slot 15495, `b` in 3300, `foo` in 12182.

use crate::common::{Server, connection, node, output, request, sharded, status, words_of};
use quorate_clerk::{Outcome, Refusal};
use quorate_gateway::{NodeInfo, Redirect, Seq, Submission, Work};
use quorate_kvserver::{Reply, Value};
use quorate_protocol::{GroupId, NodeId};
use quorate_shardmaster::{Command, Reply as Administered, ShardId};

const MOVED: &str = "-MOVED 15495 192.0.2.7:7002\n";
const NOT_AN_INTEGER: &str = "-ERR value is not an integer or out of range\n";

fn redirecting(node: NodeInfo) -> Server {
    Server::of(NodeInfo { redirect: Redirect::Always, ..node })
}

#[test]
fn cluster_subcommands_describe_an_unsharded_store() {
    const SHARD: &str = "*1\n*4\n$5\nslots\n*2\n:0\n:16383\n$5\nnodes\n*3\n";
    let mut server = Server::new();
    server.transcript(&[
        ("CLUSTER", "-ERR wrong number of arguments for 'cluster' command\n"),
        ("CLUSTER FOO", "-ERR unknown subcommand 'FOO'. Try CLUSTER HELP.\n"),
        ("CLUSTER MYID", "$40\n0000000000000000000000000000000000000001\n"),
        ("CLUSTER KEYSLOT {a}b", ":15495\n"),
        ("CLUSTER KEYSLOT", "-ERR wrong number of arguments for 'cluster|keyslot' command\n"),
    ]);
    let shards = server.command("CLUSTER SHARDS");
    assert!(shards.starts_with(&SHARD.replace('\n', "\\r\\n")), "{shards}");
    assert_eq!(shards.matches("$6\\r\\nmaster").count(), 1);
    assert_eq!(shards.matches("$7\\r\\nreplica\\r\\n").count(), 2);

    // All replicas follow the leader. Their lines match CLUSTER NODES.
    let nodes = server.command("CLUSTER NODES");
    let leader = "0000000000000000000000000000000000000002";
    let replicas = server.command(&format!("CLUSTER REPLICAS {leader}"));
    assert!(replicas.starts_with("*2\\r\\n$"), "{replicas}");
    let lines: Vec<&str> =
        replicas.split("\\r\\n").filter(|line| line.contains(" slave ")).collect();
    assert!(lines.iter().all(|line| nodes.contains(line)), "{lines:?} in {nodes}");
    assert_eq!(server.command(&format!("CLUSTER SLAVES {leader}")), replicas);
    server.transcript(&[
        ("CLUSTER REPLICAS none", "-ERR Unknown node none\n"),
        (
            "CLUSTER REPLICAS 0000000000000000000000000000000000000003",
            "-ERR The specified node is not a master\n",
        ),
    ]);

    // The leader and another node are down, so the slots map to this node.
    server.node.on_peer(NodeId(2), false);
    server.node.on_peer(NodeId(3), false);
    let slots = "*1\n*3\n:0\n:16383\n\
        *4\n$9\n192.0.2.7\n:7001\n$40\n0000000000000000000000000000000000000001\n*0\n";
    server.transcript(&[("CLUSTER SLOTS", slots)]);
    let nodes = server.command("CLUSTER NODES");
    assert!(nodes.contains(":7001@17001 myself,master - 0 0 1 connected 0-16383\\n"), "{nodes}");
    let follows = "slave,fail 0000000000000000000000000000000000000001 0 0 1 disconnected\\n";
    assert!(nodes.contains(&format!(":7002@17002 {follows}")), "{nodes}");
    let info = server.command("CLUSTER INFO");
    for field in ["state:fail", "slots_assigned:16384", "slots_ok:0", "slots_fail:16384", "size:1"]
    {
        assert!(info.contains(&format!("cluster_{field}\\r\\n")), "{info}");
    }
}

/// Three groups on four nodes. This node knows g1's leader, and only a replica of each other group.
#[test]
fn cluster_subcommands_describe_a_sharded_store() {
    const ID: &str = "$40\n000000000000000000000000000000000000000";
    let mut server = Server::sharded(4);
    let info = server.command("CLUSTER INFO");
    for field in ["state:ok", "slots_ok:16384", "known_nodes:4", "size:1", "current_epoch:1"] {
        assert!(info.contains(&format!("cluster_{field}\\r\\n")), "{info}");
    }
    server.transcript(&[("SHARDS JOIN g2 g3", ":2\n"), ("SHARDS MOVE s0 g3", ":3\n")]);
    server.configure();
    server.node.on_status(&status(&[(1, 2)]));
    let node = |n: u32| format!("*4\n$9\n192.0.2.7\n:{}\n{ID}{n}\n*0\n", 7000 + n);
    let slots = [
        format!("*4\n*3\n:0\n:4095\n{}", node(4)),
        format!("*5\n:4096\n:8191\n{}{}{}", node(2), node(1), node(3)),
        format!("*4\n:8192\n:12287\n{}{}", node(2), node(3)),
        format!("*3\n:12288\n:16383\n{}", node(4)),
    ];
    server.transcript(&[("CLUSTER SLOTS", &slots.concat())]);
    let nodes = server.command("CLUSTER NODES");
    let follows = "myself,slave 0000000000000000000000000000000000000002 0 0 1 connected\\n";
    assert!(nodes.contains(&format!("7001@17001 {follows}")), "{nodes}");
    assert!(nodes.contains("7002@17002 master - 0 1700000012345 1 connected 4096-12287\\n"));
    assert!(nodes.contains("1 connected 0-4095 12288-16383\\n"), "{nodes}");
    let shards = server.command("CLUSTER SHARDS");
    let first = "*3\n*4\n$5\nslots\n*4\n:0\n:4095\n:12288\n:16383\n$5\nnodes\n*1\n";
    assert!(shards.starts_with(&first.replace('\n', "\\r\\n")), "{shards}");
    assert_eq!(
        shards.matches("$7\\r\\nreplica\\r\\n").count(),
        3,
        "g1 has two, and g2 one that leads nothing"
    );
    let info = server.command("CLUSTER INFO");
    assert!(info.contains("cluster_size:3\\r\\ncluster_current_epoch:3\\r\\n"), "{info}");

    // g3's only node goes down. g3 owns a quarter of the slots, plus a quarter that moved to it.
    server.node.on_peer(NodeId(4), false);
    server.transcript(&[
        (
            "SET b 1",
            "-CLUSTERDOWN no majority of replicas could be reached; the command was not executed\n",
        ),
        ("SET foo 1", "+OK\n"),
        (
            "DBSIZE",
            "-CLUSTERDOWN no majority of replicas could be reached; the command was not executed\n",
        ),
        ("CLUSTER COUNTKEYSINSLOT 12182", ":1\n"),
    ]);
    let info = server.command("CLUSTER INFO");
    let expected = "cluster_state:fail\\r\\ncluster_slots_assigned:16384\\r\\n\
        cluster_slots_ok:8192\\r\\ncluster_slots_pfail:0\\r\\ncluster_slots_fail:8192\\r\\n";
    assert!(info.contains(expected), "{info}");
}

/// A new leader's gateway learns of its election up to a second late.
#[test]
fn dbsize_and_flushall_follow_the_slot_map_while_no_leader_is_known() {
    let mut server = Server::sharded(4);
    server.transcript(&[("SHARDS JOIN g2 g3", ":2\n"), ("SHARDS MOVE s0 g3", ":3\n")]);
    server.configure();
    server.node.on_status(&status(&[]));
    // Only g1 has a replica here. It has `c` and `g`.
    server.transcript(&[("MSET c 1 g 2 b 3 foo 4", "+OK\n")]);
    server.node.redirect = Redirect::Always;
    server.transcript(&[("DBSIZE", ":2\n"), ("FLUSHALL", "+OK\n")]);
    server.node.redirect = Redirect::Never;
    server.transcript(&[("DBSIZE", ":0\n")]);
}

/// Cluster clients query all leaders and combine the results.
#[test]
fn keyspace_commands_cover_only_the_led_groups_in_redirect_mode() {
    let mut server = Server::sharded(4);
    server.transcript(&[("SHARDS JOIN g2 g3", ":2\n"), ("SHARDS MOVE s0 g3", ":3\n")]);
    server.configure();
    // This node leads slots 4096 to 8191. `c` and `g` are in 7365 and 7233, `b` in 3300.
    server.node.on_status(&status(&[(1, 1)]));
    server.transcript(&[
        ("MSET c 1 g 2 b 3 foo 4", "+OK\n"),
        ("DBSIZE", ":4\n"),
        ("SCAN 0", &format!("*2\n$14\n{}\n*1\n$1\nb\n", 4096_u64 << 32)),
        ("CLUSTER GETKEYSINSLOT 7365 9", "*1\n$1\nc\n"),
        ("CLUSTER GETKEYSINSLOT 7365 0", "*0\n"),
        ("CLUSTER GETKEYSINSLOT 7365 -1", "-ERR Invalid slot or number of keys\n"),
        ("CLUSTER GETKEYSINSLOT 16384 1", "-ERR Invalid slot or number of keys\n"),
    ]);
    server.node.redirect = Redirect::Always;
    let end = (8192_u64 << 32).to_string();
    server.transcript(&[
        ("DBSIZE", ":2\n"),
        ("KEYS *", "*2\n$1\ng\n$1\nc\n"),
        ("SCAN 0", &format!("*2\n$14\n{end}\n*2\n$1\ng\n$1\nc\n")),
        (&format!("SCAN {end}"), "*2\n$1\n0\n*0\n"),
        ("SCAN x", "-ERR invalid cursor\n"),
        ("FLUSHALL", "+OK\n"),
        ("DBSIZE", ":0\n"),
    ]);
    server.node.redirect = Redirect::Never;
    server.transcript(&[("DBSIZE", ":2\n"), ("FLUSHDB", "+OK\n"), ("DBSIZE", ":0\n")]);
}

#[test]
fn unowned_slots_stay_in_the_slot_map_and_fail_the_cluster_state() {
    let mut server = Server::sharded(2);
    server.transcript(&[("SHARDS LEAVE 1 eventhelast", ":2\n")]);
    server.configure();
    let info = server.command("CLUSTER INFO");
    let expected = "cluster_state:fail\\r\\ncluster_slots_assigned:0\\r\\ncluster_slots_ok:0\\r\\n\
        cluster_slots_pfail:0\\r\\ncluster_slots_fail:0\\r\\n";
    assert!(info.contains(expected) && info.contains("cluster_size:0\\r\\n"), "{info}");
    assert!(server.command("CLUSTER SLOTS").starts_with("*1\\r\\n*3\\r\\n:0\\r\\n:16383\\r\\n"));
    // The clerk finds the owner, since it may have newer information.
    server.transcript(&[("SET a 1", "+OK\n")]);
}

#[test]
fn countkeysinslot_counts_the_keys_of_one_slot() {
    let mut server = Server::new();
    server.transcript(&[
        ("MSET a 1 {a}b 2 b 3", "+OK\n"),
        ("CLUSTER COUNTKEYSINSLOT 15495", ":2\n"),
        ("CLUSTER COUNTKEYSINSLOT 3300", ":1\n"),
        ("CLUSTER COUNTKEYSINSLOT 0", ":0\n"),
        ("CLUSTER COUNTKEYSINSLOT 16383", ":0\n"),
        ("CLUSTER COUNTKEYSINSLOT 16384", "-ERR Invalid slot\n"),
        ("CLUSTER COUNTKEYSINSLOT 81031", "-ERR Invalid slot\n"),
        ("CLUSTER COUNTKEYSINSLOT -1", "-ERR Invalid slot\n"),
        ("CLUSTER COUNTKEYSINSLOT x", NOT_AN_INTEGER),
        ("CLUSTER COUNTKEYSINSLOT 01", NOT_AN_INTEGER),
        (
            "CLUSTER COUNTKEYSINSLOT",
            "-ERR wrong number of arguments for 'cluster|countkeysinslot' command\n",
        ),
        (
            "COMMAND INFO cluster|countkeysinslot",
            "*1\n*10\n$23\ncluster|countkeysinslot\n:3\n*1\n+stale\n:0\n:0\n:0\n*1\n+@slow\n*0\n\
             *0\n*0\n",
        ),
    ]);
}

#[test]
fn follower_replies_moved_in_redirect_mode() {
    let mut server = redirecting(node());
    server.transcript(&[
        ("GET a", MOVED),
        ("SET a 1", MOVED),
        ("SET a 1 FOO", MOVED),
        ("SET a", "-ERR wrong number of arguments for 'set' command\n"),
        ("MGET {a}1 {a}2 a", MOVED),
        ("MSET a 1 {a}2 2", MOVED),
        ("MSET a b {a}1 c", MOVED),
        ("VPUT a x 0", MOVED),
        // Any node serves commands with keys of several hash slots, or without keys.
        ("DEL a b", ":0\n"),
        ("MGET a b", "*2\n$-1\n$-1\n"),
        ("PING", "+PONG\n"),
        ("DBSIZE", ":0\n"),
        ("CLUSTER COUNTKEYSINSLOT 15495", ":0\n"),
        ("COMMAND GETKEYS GET a", "*1\n$1\na\n"),
        ("ASKING", "+OK\n"),
    ]);
    server.node.counters.errors = server.connection.tally().errors;
    server.transcript(&[(
        "INFO errorstats",
        "$62\n# Errorstats\nerrorstat_ERR:count=1\n\
         errorstat_MOVED:count=7\n\n",
    )]);
    assert_eq!(server.node.counters.errors.moved(), 7);
    assert!(server.store.is_empty());
    // Any node accepts keys restored from a backup.
    server.transcript(&[("VRESTORE a x 3", ":3\n")]);

    // As soon as this node leads, or no leader is known, it answers.
    server.node.on_status(&status(&[(1, 1)]));
    server.transcript(&[("SET a 1", "+OK\n")]);
    server.node.on_status(&status(&[(1, 3)]));
    server.transcript(&[("GET a", "-MOVED 15495 192.0.2.7:7003\n")]);
    server.node.on_status(&status(&[(1, 0)]));
    server.transcript(&[("GET a", "$1\n1\n")]);
    server.node.on_status(&status(&[(1, 2)]));
    server.node.on_peer(NodeId(2), false);
    server.transcript(&[("GET a", "$1\n1\n")]);
}

#[test]
fn clients_are_not_redirected_by_default() {
    let mut server = Server::new();
    server.transcript(&[
        ("MSET a 1 b 2", "+OK\n"),
        ("MGET a b", "*2\n$1\n1\n$1\n2\n"),
        ("DEL a b", ":2\n"),
    ]);
}

#[test]
fn replicas_answer_reads_after_readonly() {
    let mut server = redirecting(node());
    server.transcript(&[
        ("READONLY", "+OK\n"),
        ("GET a", "$-1\n"),
        ("MGET {a}1 {a}2", "*2\n$-1\n$-1\n"),
        ("SET a 1", MOVED),
        ("GETDEL a", MOVED),
    ]);
    assert!(server.command("CLIENT INFO").contains(" flags=r "));
    server.transcript(&[
        ("READWRITE", "+OK\n"),
        ("GET a", MOVED),
        ("READONLY", "+OK\n"),
        ("RESET", "+RESET\n"),
        ("GET a", MOVED),
    ]);
    assert!(server.command("CLIENT INFO").contains(" flags=N "));

    // g2 has no replica here; the leader of g1 is another node.
    let mut server = redirecting(sharded());
    server.administer(Command::Form { shards: 2 });
    server.transcript(&[("SHARDS JOIN 1 2", ":1\n"), ("READONLY", "+OK\n")]);
    server.configure();
    server.node.on_status(&status(&[(1, 2), (2, 3)]));
    server.transcript(&[("GET b", "$-1\n"), ("GET a", "-MOVED 15495 192.0.2.7:7003\n")]);
    // The node forwards the request instead of redirecting to a guessed leader.
    server.node.on_status(&status(&[(1, 2)]));
    server.transcript(&[("GET a", "$-1\n")]);
}

/// The successor may still redirect to this node, and a client gives up after a few redirects.
#[test]
fn former_leader_serves_its_slots_for_two_seconds() {
    let mut server = redirecting(sharded());
    server.administer(Command::Form { shards: 2 });
    server.transcript(&[("SHARDS JOIN g1 g2", ":1\n")]);
    server.configure();
    server.node.on_status(&status(&[(1, 1), (2, 3)]));
    server.node.on_status(&status(&[(1, 2), (2, 3)]));
    server.transcript(&[("GET b", "$-1\n"), ("GET a", "-MOVED 15495 192.0.2.7:7003\n")]);
    server.node.now_us += 2_000_000;
    server.transcript(&[("GET b", "-MOVED 3300 192.0.2.7:7002\n")]);
}

/// GATEWAY-1: redirects keep their position among delayed replies.
#[test]
fn redirects_keep_their_position_in_the_pipeline() {
    let mut server = redirecting(sharded());
    server.administer(Command::Form { shards: 2 });
    server.transcript(&[("SHARDS JOIN g1 g2", ":1\n")]);
    server.configure();
    server.node.on_status(&status(&[(1, 1), (2, 3)]));
    server.connection = connection();
    let c = &mut server.connection;
    for line in
        ["INCR b", "GET a", "SHARDS QUERY 9", "INCR b", "GET foo", "SHARDS MOVE 0 2", "PING"]
    {
        c.feed(&request(&line.split(' ').collect::<Vec<_>>()));
    }
    let submissions = c.advance(&server.node);
    let asked = submissions.iter().map(|Submission { seq, work }| match work {
        Work::Operate(op) => (seq.0, words_of(op)),
        work => (seq.0, format!("{work:?}")),
    });
    let administer = |command| format!("{:?}", Work::Administer(command));
    let expected = [
        (0, "INCR b".into()),
        (2, administer(Command::Query { number: Some(9) })),
        (3, "INCR b".into()),
        (5, administer(Command::Move { shard: ShardId(0), group: GroupId(2) })),
    ];
    assert_eq!(asked.collect::<Vec<_>>(), expected, "nothing here is in another's way");
    let done = |number| Outcome::Done(Reply::Redis(Value::Integer(number)));
    let number = |number| Outcome::Done(Administered::Done { number });
    c.administered(Seq(5), number(2));
    c.complete(Seq(3), done(2));
    // Outcomes of the wrong kind are ignored.
    c.administered(Seq(0), number(99));
    c.complete(Seq(2), done(99));
    assert_eq!(output(c), b"");
    c.complete(Seq(0), done(1));
    let text = "-MOVED 15495 192.0.2.7:7003\r\n";
    assert_eq!(output(c), format!(":1\r\n{text}").into_bytes());
    c.administered(Seq(2), Outcome::Refused(Refusal::NotReady));
    c.advance(&server.node);
    let expected = "-REFUSED TRYAGAIN the node is not ready; the command was not executed, \
        but others of its pipeline may be\r\n:2\r\n\
        -MOVED 12182 192.0.2.7:7003\r\n:2\r\n+PONG\r\n";
    assert_eq!(output(c), expected.as_bytes());
}

#[test]
fn shards_subcommands_change_and_report_the_configuration() {
    const ROOM: &str = "-ERR wrong number of arguments for";
    let mut server = Server::sharded(8);
    server.transcript(&[
        ("SHARDS", &format!("{ROOM} 'shards' command\n")),
        ("SHARDS FOO", "-ERR unknown subcommand 'FOO'. Try SHARDS HELP.\n"),
        ("SHARDS JOIN", &format!("{ROOM} 'shards|join' command\n")),
        ("SHARDS JOIN g9", "-ERR no node has a replica of g9; configured are g1, g2, g3\n"),
        ("SHARDS JOIN g2 g9", "-ERR no node has a replica of g9; configured are g1, g2, g3\n"),
        ("SHARDS JOIN g0", "-ERR no node has a replica of g0; configured are g1, g2, g3\n"),
        ("SHARDS JOIN x", "-ERR 'x' is not a group: write g2 or 2\n"),
        ("SHARDS JOIN g", "-ERR 'g' is not a group: write g2 or 2\n"),
        ("SHARDS JOIN g02", "-ERR 'g02' is not a group: write g2 or 2\n"),
        ("SHARDS JOIN -1", "-ERR '-1' is not a group: write g2 or 2\n"),
        ("SHARDS JOIN 4294967296", "-ERR '4294967296' is not a group: write g2 or 2\n"),
        ("SHARDS JOIN 1", "-ERR g1 is a member already\n"),
        ("SHARDS JOIN 3 G2", ":2\n"),
        ("SHARDS LEAVE g3", ":3\n"),
        ("SHARDS LEAVE g3", "-ERR g3 is not a member; `quorate shards query` lists them\n"),
        (
            "SHARDS LEAVE g1 2",
            "-ERR nobody would be left to have the data: let another group join first\n",
        ),
        ("SHARDS LEAVE EVENTHELAST", "-ERR name a group\n"),
        ("SHARDS LEAVE 1 EVENTHELAST x", "-ERR 'EVENTHELAST' is not a group: write g2 or 2\n"),
        ("SHARDS MOVE s0 g2", ":4\n"),
        ("SHARDS MOVE 7 1", ":5\n"),
        ("SHARDS MOVE s8 g2", "-ERR there is no s8; `quorate shards query` lists them\n"),
        ("SHARDS MOVE s0 g7", "-ERR g7 is not a member; `quorate shards query` lists them\n"),
        ("SHARDS MOVE g0 g2", "-ERR 'g0' is not a shard: write s2 or 2\n"),
        ("SHARDS MOVE s65536 g2", "-ERR 's65536' is not a shard: write s2 or 2\n"),
        ("SHARDS MOVE s0", &format!("{ROOM} 'shards|move' command\n")),
        ("SHARDS QUERY x", NOT_AN_INTEGER),
        ("SHARDS QUERY -1", NOT_AN_INTEGER),
        ("SHARDS QUERY 1 2", &format!("{ROOM} 'shards|query' command\n")),
        (
            "SHARDS QUERY 1",
            "*8\n$6\nnumber\n:1\n$6\nshards\n:8\n$6\ngroups\n*1\n*3\n:1\n*3\n:1\n:2\n:3\n:8\n\
             $6\nowners\n*1\n*3\n:0\n:7\n:1\n",
        ),
        (
            "SHARDS QUERY 0",
            "*8\n$6\nnumber\n:0\n$6\nshards\n:8\n$6\ngroups\n*0\n$6\nowners\n*1\n*3\n:0\n:7\n:0\n",
        ),
    ]);
    server.configure();
    assert_eq!(server.node.topology.configuration().number, 5);
    let query = server.command("SHARDS QUERY");
    assert!(query.starts_with("*8\\r\\n$6\\r\\nnumber\\r\\n:5\\r\\n"), "{query}");
    // g1 owned shards 0 to 3 of eight. Then shard 0 moved to g2, and shard 7 to g1.
    let groups = "*2\n*3\n:1\n*3\n:1\n:2\n:3\n:4\n*3\n:2\n*3\n:2\n:3\n:4\n:4\n";
    assert!(query.contains(&groups.replace('\n', "\\r\\n")), "{query}");
    assert!(server.command("SHARDS HELP").starts_with("*25\\r\\n+SHARDS <subcommand> "));
    server.command("HELLO 3");
    assert_eq!(server.command("SHARDS QUERY"), query.replacen("*8", "%4", 1));
}

#[test]
fn shards_command_is_refused_on_an_unsharded_store() {
    let error = "-ERR this cluster is not divided into shards\n";
    Server::new().transcript(&[
        ("SHARDS JOIN g1", error),
        ("SHARDS LEAVE x", error),
        ("SHARDS MOVE s0 g1", error),
        ("SHARDS QUERY", error),
    ]);
}

#[test]
fn each_shardmaster_outcome_maps_to_its_reply() {
    let not = "; the command was not executed";
    let unknown = "INDETERMINATE the outcome is unknown: the change may have been made, or may still \
                   be; SHARDS QUERY shows it once it has taken effect";
    for (outcome, answer) in [
        (Outcome::Done(Administered::Done { number: 7 }), ":7".to_string()),
        (Outcome::Unknown, format!("-{unknown}")),
        (
            Outcome::Refused(Refusal::NoQuorum),
            format!("-CLUSTERDOWN no majority of replicas could be reached{not}"),
        ),
        (Outcome::Refused(Refusal::Busy), format!("-TRYAGAIN too many operations under way{not}")),
    ] {
        let mut server = Server::sharded(2);
        server.connection.feed(&request(&["SHARDS", "MOVE", "0", "1"]));
        let [Submission { seq, .. }] = server.connection.advance(&server.node)[..] else {
            panic!("one call")
        };
        server.connection.administered(seq, outcome);
        server.connection.advance(&server.node);
        assert_eq!(output(&mut server.connection), format!("{answer}\r\n").into_bytes());
    }
    // After a clerk restart, a query is refused and a change has an unknown outcome.
    let mut server = Server::sharded(2);
    for words in [&["SHARDS", "QUERY"][..], &["SHARDS", "MOVE", "0", "1"]] {
        server.connection.feed(&request(words));
    }
    assert_eq!(server.connection.advance(&server.node).len(), 2);
    server.connection.abandon();
    server.connection.advance(&server.node);
    let expected = format!(
        "-REFUSED TRYAGAIN the node is not ready{not}, but others of its pipeline may be\r\n-{unknown}\r\n"
    );
    assert_eq!(output(&mut server.connection), expected.into_bytes());
}
