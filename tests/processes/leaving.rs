//! A stopping node answers its clients before it exits. A removed node's directory records the
//! removal.

use std::{
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    process::{Command, Stdio},
    thread,
};

use quorate_test_support::size::sized;

use crate::{
    common::{
        Cluster, PATIENCE, ask,
        clients::python,
        joiner::{REMOVED, status},
        on_each_engine, wait_until,
    },
    growth::operate,
};

const CLIENTS: usize = 8;
const PIPELINE: u64 = 3;

/// Sends pipelines of `INCR` until the node closes the connection. Returns the number of replies.
fn count_up(mut stream: &TcpStream, key: &str) -> u64 {
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let pipeline = format!("INCR {key}\r\n").repeat(PIPELINE as usize);
    let (mut replies, mut count) = (BufReader::new(stream).lines(), 0);
    loop {
        if count % PIPELINE == 0 && stream.write_all(pipeline.as_bytes()).is_err() {
            return count;
        }
        let Some(Ok(reply)) = replies.next() else { return count };
        count += 1;
        assert_eq!(reply, format!(":{count}"));
    }
}

/// Calls `stop` while the last node has busy clients, and one that is blocked.
fn check_clients_of_stopping_node(cluster: &Cluster, stop: impl FnOnce()) {
    let node = cluster.configs.len() - 1;
    let keys: Vec<String> = (0..CLIENTS).map(|client| format!("counter:{client}")).collect();
    let mut blocked = cluster.connect(node);
    blocked.set_read_timeout(Some(PATIENCE)).unwrap();
    let pop = redis::cmd("BLPOP").arg("queue").arg(0).get_packed_command();
    blocked.send_packed_command(&pop).unwrap();
    let counts: Vec<u64> = thread::scope(|scope| {
        let start = |key| {
            let stream = TcpStream::connect(cluster.resp(node)).unwrap();
            scope.spawn(move || count_up(&stream, key))
        };
        let clients: Vec<_> = keys.iter().map(|key| start(key)).collect();
        for key in &keys {
            wait_until("the client counts", || ask::<Option<u64>>(cluster, 0, &["GET", key]));
        }
        stop();
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    });
    assert!(blocked.recv_response().unwrap_err().is_connection_dropped());
    for (key, count) in keys.iter().zip(counts) {
        assert_eq!(
            ask::<u64>(cluster, 0, &["GET", key]),
            count,
            "an executed command has no reply"
        );
        assert_eq!(count % PIPELINE, 0, "a pipeline was interrupted");
    }
}

#[test]
fn a_removed_node_answers_its_clients_before_it_closes_their_connections() {
    on_each_engine(|engine| {
        let mut cluster = Cluster::started_on(engine, 3);
        let remove = || _ = operate(cluster.resp(0), &["members", "remove", "3"]);
        check_clients_of_stopping_node(&cluster, remove);
        assert_eq!(cluster.running[2].take().unwrap().wait(), Some(REMOVED));
    });
}

#[test]
fn a_terminated_node_answers_its_clients_before_it_closes_their_connections() {
    let mut cluster = Cluster::started(3);
    let pid = cluster.pid(2).to_string();
    let terminate = || assert!(Command::new("kill").arg(&pid).status().unwrap().success());
    check_clients_of_stopping_node(&cluster, terminate);
    assert_eq!(cluster.running[2].take().unwrap().wait(), Some(0));
}

/// GATEWAY-11. The library sends a whole pipeline again if its connection closes.
#[test]
fn redis_py_counts_no_increment_twice_through_planned_restarts() {
    let Some(python) = python() else { return };
    let mut cluster = Cluster::started(3);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/libraries/resending.py");
    let mut program = Command::new(python);
    program
        .args([script, &cluster.resp(2).to_string()])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let program = program.spawn().unwrap();
    let stored =
        |cluster: &Cluster, key: &str| ask::<Option<u64>>(cluster, 0, &["GET", key]).unwrap_or(0);
    for _ in 0..sized(3, 20) {
        let before = stored(&cluster, "count:20000:False");
        wait_until("a long pipeline runs", || {
            (stored(&cluster, "count:20000:False") > before).then_some(())
        });
        assert!(Command::new("kill").arg(cluster.pid(2).to_string()).status().unwrap().success());
        assert_eq!(cluster.running[2].take().unwrap().wait(), Some(0));
        cluster.start(2);
        cluster.wait_ready();
    }
    let output = String::from_utf8(program.wait_with_output().unwrap().stdout).unwrap();
    assert_eq!(output.lines().count(), 4, "{output}");
    for line in output.lines() {
        let [key, asked, confirmed] = Vec::from_iter(line.split(' '))[..] else { panic!("{line}") };
        let (possible, count) =
            (confirmed.parse().unwrap()..=asked.parse().unwrap(), stored(&cluster, key));
        assert!(
            count > 0 && possible.contains(&count),
            "{key} is {count}, and not in {possible:?}"
        );
    }
}

#[test]
fn the_directory_of_a_removed_node_never_reports_ready() {
    let mut cluster = Cluster::started(3);
    operate(cluster.resp(0), &["members", "remove", "3"]);
    assert_eq!(cluster.running[2].take().unwrap().wait(), Some(REMOVED));
    let before = cluster.log(2).len();
    // Stop the other nodes. Without their confirmation of the removal, this node keeps running
    // during the checks.
    (0..2).for_each(|node| cluster.kill(node));
    cluster.start(2);
    let status = wait_until("the replica recovers", || {
        status(cluster.debug(2)).filter(|status| status["groups"][0]["ready"] == true)
    });
    assert_eq!(status["ready"], false);
    (0..2).for_each(|node| cluster.start(node));
    assert_eq!(cluster.running[2].take().unwrap().wait(), Some(REMOVED));
    let said = cluster.log(2).split_off(before);
    assert!(!said.contains("is ready") && said.contains("it was removed"), "{said}");
}
