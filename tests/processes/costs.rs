//! Work that the store saves: rounds in a pipeline, copies of long strings, and the replay of endless scripts.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    time::Duration,
};

use redis::Commands;

use crate::common::{Cluster, ask, now, quorate, run, wait_until};

/// A connection that sends inline commands, and reads lines.
struct Wire(BufReader<TcpStream>);

impl Wire {
    fn to(cluster: &Cluster) -> Wire {
        let socket = TcpStream::connect(cluster.resp(0)).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        Wire(BufReader::new(socket))
    }

    /// Sends commands that end with `;` in one write, and checks the first words of the next lines, apart from lengths.
    #[track_caller]
    fn check(&mut self, commands: &str, expected: &str) {
        self.0.get_mut().write_all(commands.replace(';', "\r\n").as_bytes()).unwrap();
        let lines = self.0.by_ref().lines().map(Result::unwrap);
        let lines = lines.filter(|line| !line.starts_with(['*', '$']) || line.ends_with("-1"));
        let words = lines.map(|line| line.split(' ').next().unwrap().to_owned());
        let words = Vec::from_iter(words.take(expected.split_whitespace().count()));
        assert_eq!(words.join(" "), expected.trim(), "{commands:.200}");
    }
}

fn one_group() -> Cluster {
    let cluster = Cluster::new(1).fixed("one group").ready();
    // The gateway learns the feature level a moment after the store. Only then does it accept this class, which sends nothing.
    let class = redis::cmd("CONFIG").arg(&["SET", "notify-keyspace-events", "a"]).take();
    wait_until("the gateway knows the level", || class.exec(&mut cluster.connect(0)).ok());
    cluster
}

#[test]
fn pipeline_of_blocking_commands_takes_few_rounds_and_stops_at_one_that_blocks() {
    let cluster = one_group();
    let (mut wire, before) = (Wire::to(&cluster), cluster.entries(0));
    wire.check(&"RPUSH l x;BLPOP l 0;".repeat(200), &":1 l x ".repeat(200));
    assert!(cluster.entries(0) < before + 50, "{} entries", cluster.entries(0) - before);

    wire.check(
        "RPUSH l a;BLPOP l 0;INCR n;BLPOP l 0;INCR n;LPOP;BLMOVE l m LEFT LEFT 0.05;GET n;",
        ":1 l a :1",
    );
    let blocked = || ask::<String>(&cluster, 0, &["INFO", "clients"]).contains("blocked_clients:1");
    wait_until("it blocks", || blocked().then_some(()));
    assert_eq!(ask::<u32>(&cluster, 0, &["GET", "n"]), 1);
    let _: u32 = ask(&cluster, 0, &["RPUSH", "l", "b"]);
    wire.check("", "l b :2 -ERR *-1 2");

    // A full store still gives its elements.
    wire.check("RPUSH l a b;CONFIG SET maxmemory 1;", ":2 +OK");
    wire.check("BLPOP l 0;RPUSH l c;BLPOP l 0;", "l a -OOM l b");
}

#[test]
fn pipeline_of_changes_of_users_takes_few_rounds_and_each_command_sees_those_before_it() {
    let cluster = one_group();
    let (mut wire, before) = (Wire::to(&cluster), cluster.entries(0));
    let changes =
        String::from_iter((0..200).map(|n| format!("ACL SETUSER u{n} on >secret +@all ~*;")));
    wire.check(&changes, &"+OK ".repeat(200));
    assert!(cluster.entries(0) < before + 50, "{} entries", cluster.entries(0) - before);
    wire.check(
        "ACL DRYRUN u1 GET k;ACL DELUSER u1;ACL DELUSER u2;ACL GETUSER u1;AUTH u2 secret;",
        "+OK :1 :1 $-1 -WRONGPASS",
    );
    wire.check(
        "AUTH u3 secret;ACL SETUSER u4 off;ACL SETUSER u3 -acl;ACL DELUSER u5;",
        "+OK +OK +OK -NOPERM",
    );
}

#[test]
fn reads_of_users_share_their_rounds_with_the_writes_around_them() {
    let cluster = one_group();
    let (mut wire, before) = (Wire::to(&cluster), cluster.entries(0));
    let commands = "SET k v;ACL USERS;SET k w;QUORATE.ORDER ON;";
    wire.check(&commands.repeat(200), &"+OK default +OK +OK ".repeat(200));
    assert!(cluster.entries(0) < before + 50, "{} entries", cluster.entries(0) - before);
}

#[test]
fn pipelined_watch_comes_before_the_commands_behind_it() {
    let cluster = one_group();
    let mut wire = Wire::to(&cluster);
    wire.check("WATCH a;WATCH b;SET b 1;MULTI;INCR n;EXEC;", "+OK +OK +OK +OK +QUEUED *-1");
    wire.check(
        "WATCH b;UNWATCH;SET b 2;WATCH a;MULTI;INCR n;EXEC;",
        "+OK +OK +OK +OK +OK +QUEUED :1",
    );
    wire.check("WATCH a;MULTI;INCR n;", "+OK +OK +QUEUED");
    let _: () = ask(&cluster, 0, &["SET", "a", "1"]);
    wire.check("EXEC;", "*-1");
}

#[test]
fn watch_and_reads_without_a_key_share_their_rounds_with_the_writes_around_them() {
    let cluster = one_group();
    let (mut wire, before) = (Wire::to(&cluster), cluster.entries(0));
    let commands =
        String::from_iter((1..=200).map(|n| format!("SET k{n} v;DBSIZE;WATCH k{n};UNWATCH;")));
    wire.check(&commands, &String::from_iter((1..=200).map(|n| format!("+OK :{n} +OK +OK "))));
    assert!(cluster.entries(0) < before + 50, "{} entries", cluster.entries(0) - before);
    wire.check("SET a 1;WATCH a absent;SET b 1;MULTI;INCR n;EXEC;", "+OK +OK +OK +OK +QUEUED :1");
    wire.check("SET a 1;WATCH a;SET a 1;MULTI;INCR n;EXEC;", "+OK +OK +OK +OK +QUEUED *-1");
    wire.check(
        "SET a 1;WATCH new;SET new 1;DEL new;MULTI;INCR n;EXEC;",
        "+OK +OK +OK :1 +OK +QUEUED *-1",
    );
}

#[test]
fn pipeline_of_watched_transactions_takes_few_rounds_whatever_stands_before_each_multi() {
    let cluster = one_group();
    let (mut wire, before) = (Wire::to(&cluster), cluster.entries(0));
    let three = "WATCH k;GET w;SET u 1;MULTI;SET k 1;EXEC;WATCH u;WATCH k;DEL k;MULTI;SET w 1;EXEC;MULTI;DEL u;EXEC;";
    wire.check(
        &three.repeat(100),
        &"+OK $-1 +OK +OK +QUEUED +OK +OK +OK :1 +OK +QUEUED *-1 +OK +QUEUED :1 ".repeat(100),
    );
    assert!(cluster.entries(0) < before + 50, "{} entries", cluster.entries(0) - before);

    // A write without effect changes no version, and a refused command aborts its transaction.
    wire.check("SET a 1;WATCH a;SETNX a 2;MULTI;INCR a;EXEC;", "+OK +OK :0 +OK +QUEUED :2");
    wire.check(
        "WATCH a;GET a;MULTI;INCR a b;INCR a;EXEC;GET a;",
        "+OK 2 +OK -ERR +QUEUED -EXECABORT 2",
    );
    // A full store executes the requests one by one.
    wire.check("CONFIG SET maxmemory 1;", "+OK");
    wire.check("WATCH a;SET b 1;MULTI;DEL a;EXEC;", "+OK -OOM +OK +QUEUED :1");
}

#[test]
fn watch_outlasts_the_round_that_a_blocked_command_ends() {
    let cluster = one_group();
    let mut wire = Wire::to(&cluster);
    for (changed, reply) in [("other", "+OK"), ("a", "*-1")] {
        wire.check("WATCH a;BLPOP l 0;MULTI;SET n 1;EXEC;", "+OK");
        let blocked =
            || ask::<String>(&cluster, 0, &["INFO", "clients"]).contains("blocked_clients:1");
        wait_until("it blocks", || blocked().then_some(()));
        let _: () = ask(&cluster, 0, &["SET", changed, "1"]);
        let _: u32 = ask(&cluster, 0, &["RPUSH", "l", "x"]);
        wire.check("", &format!("l x +OK +QUEUED {reply}"));
    }
}

#[test]
fn endless_script_is_undone_and_does_not_run_again_at_a_restart() {
    let mut cluster = Cluster::new(1).fixed("one group");
    // The tests' size would cause a checkpoint anyway.
    cluster.configs[0].log_bytes_max = 64 << 20;
    let mut cluster = cluster.ready();
    let limit = redis::cmd("CONFIG").arg(&["SET", "script-max-steps", "500000000"]).take();
    wait_until("the level", || limit.exec(&mut cluster.connect(0)).ok());
    let saves = || ask::<redis::InfoDict>(&cluster, 0, &["INFO"]).get::<u64>("rdb_saves");
    let (before, begun) = (saves(), now());
    Wire::to(&cluster)
        .check("EVAL \"redis.call('set', 'k', 1) while true do end\" 0;GET k;", "-ERR $-1");
    let took = begun.elapsed();
    wait_until("a checkpoint", || (saves() > before).then_some(()));
    cluster.kill(0);
    cluster.start_all();
    assert_eq!(ask::<Option<u32>>(&cluster, 0, &["GET", "k"]), None);
    let used = ask::<redis::InfoDict>(&cluster, 0, &["INFO", "cpu"]).get::<f64>("used_cpu_user");
    assert!(used.unwrap() < took.as_secs_f64() / 3.0, "{used:?} s, and the script took {took:?}");
}

#[test]
fn long_string_and_swapped_databases_pass_through_a_backup() {
    let (cluster, dir) = (Cluster::new(3).sharded(2, 16).ready(), tempfile::tempdir().unwrap());
    let raise = redis::cmd("CONFIG").arg(&["SET", "databases", "40"]).take();
    wait_until("the level", || raise.exec(&mut cluster.connect(0)).ok());
    let edits = "SELECT 39;SETBIT bits 400000000 1;SETRANGE bits 20000000 hello;SET k far;SELECT 0;SET k near;";
    Wire::to(&cluster).check(edits, "+OK :0 :50000001 +OK +OK +OK");
    wait_until("the swap", || {
        redis::cmd("SWAPDB").arg(0).arg(39).exec(&mut cluster.connect(0)).ok()
    });
    let (file, copy) = (dir.path().join("backup"), one_group());
    let (node, to) = (cluster.resp(0).to_string(), copy.resp(0).to_string());
    for words in [["backup", "--node", &node, "--out"], ["restore", "--json", "--node", &to]] {
        let (code, _, errors) = run(quorate().args(words).arg(&file));
        assert_eq!(code, Some(0), "{errors}");
    }
    for store in [&cluster, &copy] {
        let reads = "GETRANGE bits 20000000 20000004;STRLEN bits;BITCOUNT bits;GET k;SELECT 39;GET k;DBSIZE;SELECT 40;";
        Wire::to(store).check(reads, "hello :50000001 :22 far +OK near :1 -ERR");
        assert_eq!(store.connect(0).getbit("bits", 400_000_000), Ok(true));
    }
}
