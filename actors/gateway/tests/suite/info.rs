//! Node information in INFO, HELLO and CONFIG GET.

use std::collections::BTreeMap;

use quorate_gateway::{GroupSummary, Keys, KeyspaceStats, NodeInfo, Persistence, Redirect};
use quorate_kvserver::Database;
use quorate_protocol::{GroupId, NodeId};

use crate::{
    actor::scene,
    common::{
        Server, node,
        redis::{Ours, Redis},
        request, sharded, status,
    },
};

fn fields(server: &mut Server, section: &str) -> BTreeMap<String, String> {
    let text = server.command(&format!("INFO {section}"));
    let pairs = text.split("\\r\\n").filter_map(|line| line.split_once(':'));
    pairs.map(|(name, value)| (name.to_string(), value.to_string())).collect()
}

/// In cluster mode, clients route keys themselves and use only database 0.
#[test]
fn node_reports_cluster_mode_only_if_it_redirects_clients() {
    for (redirect, mode, enabled, word) in
        [(Redirect::Never, "standalone", "0", "no"), (Redirect::Always, "cluster", "1", "yes")]
    {
        for node in [node(), sharded()] {
            let mut server = Server::of(NodeInfo { redirect, ..node });
            assert_eq!(fields(&mut server, "server")["redis_mode"], mode);
            assert_eq!(fields(&mut server, "cluster")["cluster_enabled"], enabled);
            let greeting = format!("$4\\r\\nmode\\r\\n${}\\r\\n{mode}\\r\\n", mode.len());
            assert!(server.command("HELLO 2").contains(&greeting));
            let config = server.command("CONFIG GET cluster-enabled");
            assert!(config.ends_with(&format!("\\r\\n{word}\\r\\n")), "{config}");
            assert!(server.command("CLUSTER SLOTS").starts_with('*'), "the command still answers");
        }
    }
}

#[test]
fn info_keyspace_lists_every_non_empty_database() {
    let mut server = Server::new();
    assert_eq!(server.node.replicas.keyspace().databases.len(), usize::from(Database::COUNT));
    let mut held = KeyspaceStats::default();
    held.databases[0] = Keys { count: 5, expires: 1 };
    held.databases[15] = Keys { count: 2, expires: 2 };
    let group = GroupSummary { held, ready: true, ..GroupSummary::default() };
    let mut now = status(&[]);
    now.groups = [1, 2].map(|id| (GroupId(id), group)).into();
    server.node.on_status(&now);
    let lines = "# Keyspace\ndb0:keys=10,expires=2\ndb15:keys=4,expires=4\n";
    let expected = format!("${}\n{lines}\n", lines.len() + 3);
    server.transcript(&[("INFO keyspace", &expected)]);
}

#[test]
fn info_keyspace_covers_all_groups_except_on_a_redirecting_leader() {
    // This node has a replica of g1, which owns all shards, and none of g2.
    for (redirect, leader, count) in
        [(Redirect::Never, 1, 35), (Redirect::Always, 1, 5), (Redirect::Always, 2, 35)]
    {
        let mut server = Server::sharded(4);
        server.node.redirect = redirect;
        server.node.on_status(&status(&[(1, leader)]));
        let keys = |(group, count)| (GroupId(group), vec![Keys { count, expires: 0 }]);
        server.node.replicas.on_counted([(1, 5), (2, 30)].map(keys).into());
        let answer = server.command("INFO keyspace");
        assert!(answer.contains(&format!("db0:keys={count},")), "{redirect:?}: {answer}");
    }
}

#[test]
fn info_persistence_reports_snapshots_and_log_in_redis_fields() {
    let mut server = Server::new();
    server.node.replicas.on_started(5_000_000);
    server.node.now_us = 9_000_000;
    let persistence = |snapshots, entries, is_full| {
        let persistence = Persistence { snapshots, entries, log_bytes: 77, is_full };
        let mut now = status(&[(1, 2)]);
        now.groups.values_mut().for_each(|group| group.persistence = persistence);
        now
    };
    for (now, expected) in [
        (persistence(0, 3, false), ["3", "5", "0", "ok", "77"]),
        (persistence(0, 4, true), ["4", "5", "0", "err", "77"]),
        (persistence(1, 0, false), ["0", "9", "1", "ok", "77"]),
    ] {
        server.node.on_status(&now);
        let fields = fields(&mut server, "persistence");
        let names = [
            "rdb_changes_since_last_save",
            "rdb_last_save_time",
            "rdb_saves",
            "aof_last_write_status",
            "aof_current_size",
        ];
        assert_eq!(names.map(|name| &*fields[name]), expected);
    }
}

/// WAIT returns the number of replicas that are guaranteed to have a write.
#[test]
fn connected_slaves_counts_reachable_replicas_of_the_same_group() {
    let mut server = Server::new();
    let replicas = |server: &mut Server| fields(server, "replication")["connected_slaves"].clone();
    assert_eq!(replicas(&mut server), "2");
    assert_eq!(server.command("WAIT 0 100"), ":1\\r\\n");
    server.node.on_peer(NodeId(3), false);
    assert_eq!(replicas(&mut server), "1");
    // Two of the other three nodes share this node's group.
    let mut server = Server::sharded(4);
    assert_eq!(replicas(&mut server), "2");
}

#[test]
fn errorstats_counts_errors_by_prefix() {
    let mut server = Server::new();
    for (line, word) in [
        ("LPUSH l a", ""),
        ("INCR l", "WRONGTYPE"),
        ("ACL SETUSER reader on nopass +get +info ~*", ""),
        ("AUTH reader x", ""),
        ("SET a b", "NOPERM"),
        ("XGROUP CREATE x g 0", "NOPERM"),
    ] {
        let answer = server.command(line);
        assert_eq!(answer.starts_with('-'), !word.is_empty(), "{line}: {answer}");
        assert!(answer.trim_start_matches('-').starts_with(word), "{line}: {answer}");
    }
    server.node.counters.errors = server.connection.tally().errors;
    let fields = fields(&mut server, "errorstats");
    let expected = [("errorstat_NOPERM", "count=2"), ("errorstat_WRONGTYPE", "count=1")];
    assert_eq!(fields, expected.map(|(name, count)| (name.into(), count.into())).into());
}

/// Redis distinguishes insertions and deletions from updates. Quorate reports all as updates.
#[test]
fn getkeysandflags_matches_redis() {
    let Some(mut redis) = Redis::start() else { return };
    let mut ours = Ours::new();
    for line in [
        "GET a",
        "SET a b",
        "SET a b GET",
        "INCR a",
        "MSET a 1 b 2",
        "COPY a b",
        "BITOP NOT a b",
        "ZUNIONSTORE a 1 b",
        "EVAL x 2 a b c",
        "XREAD STREAMS a b 0 0",
        "NONE a",
    ] {
        let line = format!("COMMAND GETKEYSANDFLAGS {line}");
        let asked = request(&line.split(' ').collect::<Vec<_>>());
        let (found, expected) = (ours.send(&asked), redis.send(&asked, 1));
        assert_eq!(found.escape_ascii().to_string(), expected.escape_ascii().to_string(), "{line}");
    }
}

#[test]
fn idle_clients_are_disconnected_after_the_timeout() {
    use std::time::Duration;
    use tokio::{io::AsyncReadExt, net::TcpStream, time::sleep};

    scene(&[(100, 1), (101, 1)], async |mut scene| {
        let address = scene.stream.peer_addr().unwrap();
        let mut others = vec![];
        for line in ["PING", "SUBSCRIBE c", "MONITOR"] {
            let stream = TcpStream::connect(address).await.unwrap();
            let mut other = crate::actor::Scene { gateway: scene.gateway.clone(), stream };
            other.command(line).await;
            others.push(other);
        }
        sleep(Duration::from_secs(1000)).await;
        assert_eq!(others[0].command("PING").await, "+PONG\r\n", "at first nobody has to speak");
        assert_eq!(scene.command("CONFIG SET timeout 10").await, "+OK\r\n");
        let timeout = scene.command("CONFIG GET timeout").await;
        assert_eq!(timeout, "*2\r\n$7\r\ntimeout\r\n$2\r\n10\r\n");
        for _ in 0..5 {
            sleep(Duration::from_secs(8)).await;
            assert_eq!(scene.command("PING").await, "+PONG\r\n", "it speaks");
        }
        assert_eq!(others[0].stream.read(&mut [0]).await.unwrap(), 0, "it was silent");
        assert_eq!(scene.command("CONFIG SET timeout 0").await, "+OK\r\n");
        let heard = scene.command("PUBLISH c hello").await;
        assert_eq!(heard, ":1\r\n", "a silent subscriber stays connected");
        let monitors = scene.command("CLIENT LIST").await.matches("flags=O").count();
        assert_eq!(monitors, 1);
    });
}
