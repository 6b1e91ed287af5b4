//! Operator commands: memory limits, the slow log and client pauses.

use std::time::Duration;

use crate::common::{Cluster, ask_many, now, wait_until};

fn ask<T: redis::FromRedisValue>(
    connection: &mut redis::Connection,
    line: &str,
) -> redis::RedisResult<T> {
    let mut words = line.split(' ');
    let mut command = redis::cmd(words.next().expect("a command"));
    words.for_each(|word| {
        command.arg(word);
    });
    command.query(connection)
}

/// A field of INFO at a node.
fn info(connection: &mut redis::Connection, field: &str) -> u64 {
    let text: String = ask(connection, "INFO").expect("the node answers");
    let value = text.lines().find_map(|line| line.strip_prefix(&format!("{field}:")));
    value.expect("the field is there").parse().expect("a number")
}

#[test]
fn maxmemory_holds_on_every_node_and_after_a_restart() {
    let mut cluster = Cluster::new(3).fixed("one group's eviction").ready();
    wait_until("the group takes new commands", || {
        ask::<()>(&mut cluster.connect(0), "CONFIG SET maxmemory 2mb maxmemory-policy allkeys-lru")
            .ok()
    });
    let value = vec![b'v'; 1000];
    let fill = |cluster: &Cluster, keys: std::ops::Range<u32>| {
        let commands = keys.map(|key| redis::cmd("SET").arg(key).arg(&value).take());
        ask_many::<()>(&mut cluster.connect(1), commands).expect("there is room");
    };
    fill(&cluster, 0..4000);
    let held = |cluster: &Cluster, node: usize| -> u64 {
        let mut connection = cluster.connect(node);
        ask::<u64>(&mut connection, "DBSIZE").expect("the node answers") * 1064
    };
    wait_until("the oldest have gone", || (held(&cluster, 2) <= 2 << 20).then_some(()));
    assert!(held(&cluster, 0) > 3 << 19, "no more went than had to");
    wait_until("each node tells", || {
        (0..3).all(|node| info(&mut cluster.connect(node), "evicted_keys") > 1900).then_some(())
    });
    cluster.kill(0);
    cluster.start(0);
    let limit = |cluster: &Cluster| -> Vec<String> {
        wait_until("it is back", || ask(&mut cluster.connect(0), "CONFIG GET maxmemory").ok())
    };
    assert_eq!(limit(&cluster), ["maxmemory", "2097152"]);
    let mut connection = cluster.connect(0);
    ask::<()>(&mut connection, "CONFIG SET maxmemory-policy noeviction maxmemory 1mb").unwrap();
    let refused = ask::<()>(&mut connection, "SET more 1").unwrap_err();
    assert_eq!(refused.code(), Some("OOM"), "{refused}");
    ask::<()>(&mut connection, "FLUSHALL").unwrap();
    ask::<()>(&mut connection, "SET more 1").unwrap();
}

#[test]
fn slowlog_records_slow_commands() {
    let cluster = Cluster::new(1).fixed("every command that one node gets").ready();
    let mut connection = cluster.connect(0);
    for line in [
        "CLIENT SETNAME me",
        "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 3 latency-monitor-threshold 1",
        "SET a 1",
        "MSET b 1 c 2",
    ] {
        ask::<()>(&mut connection, line).unwrap();
    }
    // Pipeline both commands, so that the write waits for the whole pause.
    let paused = [vec!["CLIENT", "PAUSE", "50", "WRITE"], vec!["SET", "a", "2"]];
    let paused = paused.map(|words| redis::cmd(words[0]).arg(&words[1..]).take());
    ask_many::<()>(&mut connection, paused).unwrap();
    type Entry = (u64, u64, u64, Vec<String>, String, String);
    let slow: Vec<Entry> = ask(&mut connection, "SLOWLOG GET").unwrap();
    let commands: Vec<String> = slow.iter().map(|entry| entry.3.join(" ")).collect();
    assert_eq!(commands, ["SET a 2", "CLIENT PAUSE 50 WRITE", "MSET b 1 c 2"]);
    assert!(slow[0].0 == 4 && slow[0].2 >= 49_000 && slow[0].5 == "me", "{slow:?}");
    let latest: Vec<(String, u64, u64, u64)> = ask(&mut connection, "LATENCY LATEST").unwrap();
    assert!(latest.len() == 1 && latest[0].0 == "command" && latest[0].3 >= 49, "{latest:?}");
    assert_eq!(ask::<u64>(&mut connection, "LATENCY RESET").unwrap(), 1);
    // Disable the slow log, or it would record the next commands too.
    ask::<()>(&mut connection, "CONFIG SET slowlog-log-slower-than -1").unwrap();
    ask::<()>(&mut connection, "SLOWLOG RESET").unwrap();
    assert_eq!(ask::<u64>(&mut connection, "SLOWLOG LEN").unwrap(), 0);
}

#[test]
fn paused_clients_wait_and_then_resume() {
    let cluster = Cluster::started(1);
    let (mut operator, mut client) = (cluster.connect(0), cluster.connect(0));
    ask::<()>(&mut client, "SET a 1").unwrap();
    ask::<()>(&mut operator, "CLIENT PAUSE 60000 WRITE").unwrap();
    let begun = now();
    assert_eq!(ask::<u64>(&mut client, "GET a").unwrap(), 1, "reads go on");
    let writer = std::thread::spawn(move || ask::<()>(&mut client, "SET a 2"));
    // The write must still be paused.
    assert_eq!(ask::<u64>(&mut operator, "GET a").unwrap(), 1);
    ask::<()>(&mut operator, "CLIENT UNPAUSE").unwrap();
    writer.join().expect("it ends").unwrap();
    assert!(begun.elapsed() < Duration::from_secs(30));
    assert_eq!(ask::<u64>(&mut operator, "GET a").unwrap(), 2);
    let begun = now();
    ask::<()>(&mut operator, "CLIENT PAUSE 300").unwrap();
    assert_eq!(ask::<u64>(&mut operator, "GET a").unwrap(), 2);
    assert!(
        begun.elapsed() >= Duration::from_millis(250),
        "everybody waits for the time that was said"
    );
}
