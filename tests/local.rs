//! The README's cluster on real processes. It is the quick tier's sample of `tests/processes/`.

use std::{
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
};

use serde_json::Value as Json;

/// A running `quorate local`. Its nodes stop with it.
struct Local(Child);

impl Drop for Local {
    fn drop(&mut self) {
        let _ = Command::new("sh").args(["-c", &format!("kill -INT {}", self.0.id())]).status();
        let _ = self.0.wait();
    }
}

fn quorate(line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(line.split(' ')).stdin(Stdio::null());
    command
}

#[track_caller]
fn succeeds(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
}

async fn keeps_its_writes(engine: &str) {
    let start =
        quorate(&format!("local --json --port 0 --engine {engine}")).stdout(Stdio::piped()).spawn();
    let mut local = Local(start.unwrap());
    let lines = BufReader::new(local.0.stdout.as_mut().unwrap()).lines();
    let mut events = lines.map(|line| serde_json::from_str::<Json>(&line.unwrap()).unwrap());
    let nodes =
        events.find(|event| event["event"] == "ready").expect("the cluster starts")["nodes"].take();
    let of = |node: usize, port: &str| nodes[node - 1][port].as_str().unwrap();
    let count_at = async |node| {
        let client = quorate_client::Client::connect(of(node, "resp")).await.unwrap();
        client.incr("count", 1).await.unwrap()
    };
    assert_eq!([count_at(1).await, count_at(2).await, count_at(3).await], [1, 2, 3]);
    succeeds(&mut quorate(&format!("crash {} n2/g1/rsm", of(2, "debug"))));
    assert_eq!(count_at(2).await, 4);
    succeeds(Command::new("sh").args(["-c", &format!("kill -KILL {}", nodes[0]["pid"])]));
    assert_eq!([count_at(2).await, count_at(3).await], [5, 6]);
}

#[tokio::test]
async fn local_cluster_survives_a_crashed_actor_and_a_killed_node_on_paxos() {
    keeps_its_writes("paxos").await;
}

#[tokio::test]
async fn local_cluster_survives_a_crashed_actor_and_a_killed_node_on_raft() {
    keeps_its_writes("raft").await;
}
