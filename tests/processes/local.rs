//! `quorate local` with lost directories, moved nodes, and nodes that are started or stopped
//! externally.

use std::{
    fs,
    io::{BufRead, BufReader},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::mpsc::{Receiver, channel},
};

use crate::common::{PATIENCE, connect, free_address, quorate, read_until, run, wait_until};
use quorate_node::config::{Engine, NodeConfig};
use serde_json::{Value as Json, json};
use tempfile::TempDir;

/// A running `quorate local`. Its nodes stop with it.
struct Local {
    child: Child,
    events: Receiver<Json>,
    /// The events received so far.
    past_events: Vec<Json>,
}

impl Drop for Local {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Local {
    fn start(dir: &Path, more: &[&str]) -> Local {
        let mut command = quorate();
        command.args(["local", "--json", "--dir"]).arg(dir).args(more);
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let (send, events) = channel();
        let out = BufReader::new(child.stdout.take().unwrap());
        std::thread::spawn(move || {
            for line in out.lines().map_while(Result::ok) {
                let _ = send.send(serde_json::from_str(&line).unwrap_or(json!({ "odd": line })));
            }
        });
        Local { child, events, past_events: vec![] }
    }

    /// Waits for an event that matches `wanted`.
    fn wait_for_event(&mut self, what: &str, wanted: impl Fn(&Json) -> bool) -> Json {
        loop {
            let Ok(event) = self.events.recv_timeout(PATIENCE) else {
                panic!("not heard: {what}; but {:#?}", self.past_events);
            };
            self.past_events.push(event.clone());
            if wanted(&event) {
                return event;
            }
        }
    }

    fn ready(&mut self) -> Json {
        self.wait_for_event("ready", |event| event["event"] == "ready")
    }

    fn note(&mut self, part: &str) -> String {
        let note = self
            .wait_for_event(part, |event| event["text"].as_str().is_some_and(|t| t.contains(part)));
        note["text"].as_str().unwrap().to_string()
    }

    /// Sends Ctrl-C and waits for the exit.
    fn stop(mut self) {
        signal("-INT", self.child.id());
        let status = wait_until("it stops", || self.child.try_wait().unwrap());
        assert!(status.success(), "{status} {:#?}", self.past_events);
    }
}

fn signal(which: &str, pid: u32) {
    assert!(Command::new("kill").args([which, &pid.to_string()]).status().unwrap().success());
}

/// A node started outside `quorate local`.
struct ExternalNode(Child);

impl Drop for ExternalNode {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn by_hand(config: &Path) -> ExternalNode {
    let mut command = quorate();
    command.args(["node", "--config"]).arg(config).stdin(Stdio::null()).stdout(Stdio::null());
    ExternalNode(command.stderr(Stdio::null()).spawn().unwrap())
}

fn config_file(dir: &Path, node: usize) -> PathBuf {
    dir.join(format!("n{node}")).join("node.toml")
}

fn resp(dir: &Path, node: usize) -> SocketAddr {
    NodeConfig::read(&config_file(dir, node)).unwrap().listen_resp
}

fn pid(ready: &Json, node: usize) -> u32 {
    ready["nodes"][node - 1]["pid"].as_u64().unwrap() as u32
}

fn get(via: SocketAddr, key: &str) -> Option<String> {
    wait_until(&format!("GET {key} of {via}"), || {
        redis::cmd("GET").arg(key).query(&mut connect(via).ok()?).ok()
    })
}

fn set(via: SocketAddr, key: &str, value: &str) {
    wait_until(&format!("SET {key} at {via}"), || {
        redis::cmd("SET").arg(key).arg(value).exec(&mut connect(via).ok()?).ok()
    });
}

/// One of three nodes cannot create its directory at bootstrap, and the other two serve. One of
/// them later loses its directory. It must not return as a founder, or the two empty nodes would
/// form a majority.
fn what_was_acknowledged_outlives_a_founder_that_came_late(engine: Engine) {
    let home = TempDir::new().unwrap();
    let dir = home.path();
    let identity = json!({
        "cluster_id": format!("late-{engine}"), "nodes": 3, "engine": engine, "formed": false,
    });
    fs::write(dir.join("local.json"), identity.to_string()).unwrap();
    fs::create_dir(dir.join("n3")).unwrap();
    fs::write(dir.join("n3/data"), "in its way").unwrap();
    let mut local = Local::start(dir, &["--port", "0"]);
    local.ready();
    let initial = |node| NodeConfig::read(&config_file(dir, node)).unwrap().bootstrap;
    assert_eq!([1, 2, 3].map(initial), [false, false, true]);
    set(resp(dir, 1), "precious", "one");
    local.stop();
    fs::remove_file(dir.join("n3/data")).unwrap();
    fs::remove_dir_all(dir.join("n1/data")).unwrap();
    let mut local = Local::start(dir, &[]);
    local.ready();
    for node in 1..=3 {
        assert_eq!(get(resp(dir, node), "precious").as_deref(), Some("one"), "of node {node}");
    }
    assert_eq!([1, 2, 3].map(initial), [false; 3]);
    local.stop();
}

#[test]
fn acknowledged_writes_survive_a_late_starting_founder_on_paxos() {
    what_was_acknowledged_outlives_a_founder_that_came_late(Engine::Paxos);
}

#[test]
fn acknowledged_writes_survive_a_late_starting_founder_on_raft() {
    what_was_acknowledged_outlives_a_founder_that_came_late(Engine::Raft);
}

/// After an address change, the node restarts at the new address and counts toward the majority.
#[test]
fn node_with_a_changed_address_is_found_after_a_restart() {
    let home = TempDir::new().unwrap();
    let dir = home.path();
    let mut local = Local::start(dir, &["--port", "0"]);
    local.ready();
    let clients = [1, 2, 3].map(|node| resp(dir, node));
    let peer = free_address();
    let told = ["members", "replace", "3", &peer.to_string(), "--node", &clients[0].to_string()];
    let (code, out, err) = run(quorate().args(told));
    assert_eq!(code, Some(0), "{out}{err}");
    local.stop();
    let mut local = Local::start(dir, &[]);
    let ready = local.ready();
    assert_eq!(ready["absent"], json!([]));
    assert_eq!(ready["nodes"][2]["peer"], peer.to_string());
    assert_eq!([1, 2, 3].map(|node| resp(dir, node)), clients, "clients find them where they were");
    // The moved node is one of the two survivors.
    signal("-KILL", pid(&ready, 1));
    set(clients[1], "k", "a");
    assert_eq!(get(clients[2], "k").as_deref(), Some("a"));
    local.stop();
}

/// `local` does not start a node that joined later. It reports the node as missing, and the
/// majority serves.
#[test]
fn local_cluster_is_ready_with_a_majority_and_lists_the_missing_nodes() {
    let home = TempDir::new().unwrap();
    let dir = home.path().join("local");
    let mut local = Local::start(&dir, &["--port", "0"]);
    local.ready();
    let via = resp(&dir, 1).to_string();
    let mut join = quorate();
    join.args(["node", "--json", "--join", &via, "--dir"]).arg(home.path().join("four"));
    let mut four = ExternalNode(join.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap());
    read_until(four.0.stdout.take().unwrap(), "it is a member", |line| {
        line.contains(r#""event":"member""#).then_some(())
    });
    local.stop();
    drop(four);
    let mut local = Local::start(&dir, &[]);
    let ready = local.ready();
    let absent = ready["absent"].as_array().unwrap();
    let named = absent.iter().any(|line| line.as_str().unwrap().starts_with("n4 at "));
    let missing = absent.iter().filter(|line| line.to_string().contains("is a member too"));
    assert!(named && missing.count() == 1, "{absent:?}");
    (1..=3).for_each(|node| _ = get(resp(&dir, node), "k"));
    set(resp(&dir, 2), "k", "a");
    local.stop();
}

/// Some nodes are started externally. `local` must report the state that the nodes report, not a
/// count of its children.
#[test]
fn local_cluster_reports_the_state_of_externally_started_nodes() {
    let home = TempDir::new().unwrap();
    let dir = home.path();
    let mut local = Local::start(dir, &["--port", "0"]);
    let ready = local.ready();
    signal("-KILL", pid(&ready, 1));
    local.note("reads and writes are answered");
    let first = by_hand(&config_file(dir, 1));
    get(resp(dir, 1), "k");
    signal("-KILL", pid(&ready, 2));
    local.note("reads and writes are answered");
    set(resp(dir, 3), "k", "a");
    signal("-KILL", pid(&ready, 3));
    let note = local.note("n1 runs, n2 does not run, n3 does not run");
    assert!(note.contains("are not answered"), "{note}");
    assert!(note.contains("quorate recover --help"), "{note}");
    let _third = by_hand(&config_file(dir, 3));
    local.note("answered again");
    assert_eq!(get(resp(dir, 1), "k").as_deref(), Some("a"));
    local.stop();
    // The external nodes keep running, and the next `local` leaves them alone.
    let mut local = Local::start(dir, &[]);
    let ready = local.ready();
    assert_eq!(
        (&ready["nodes"][0]["pid"], &ready["nodes"][2]["pid"]),
        (&json!(null), &json!(null))
    );
    drop(first);
    set(resp(dir, 2), "k", "b");
    local.stop();
}

/// Two of three disks are lost. `local` reports this promptly, with advice, and stops no node.
#[test]
fn local_cluster_reports_a_lost_majority_and_stops_no_node() {
    let home = TempDir::new().unwrap();
    let dir = home.path();
    let mut local = Local::start(dir, &["--port", "0"]);
    local.ready();
    local.stop();
    fs::rename(dir.join("n1/data"), dir.join("elsewhere")).unwrap();
    fs::remove_dir_all(dir.join("n2/data")).unwrap();
    let mut local = Local::start(dir, &[]);
    let note = local.note("n1 has an empty directory, n2 has an empty directory, n3 runs");
    assert!(note.contains("are not answered") && note.contains("quorate recover --help"), "{note}");
    assert!(local.child.try_wait().unwrap().is_none(), "it goes on");
    local.stop();
    // Restore one of the lost directories.
    fs::remove_dir_all(dir.join("n1/data")).unwrap();
    fs::rename(dir.join("elsewhere"), dir.join("n1/data")).unwrap();
    let mut local = Local::start(dir, &[]);
    local.ready();
    local.stop();
}

#[test]
fn resumed_local_cluster_keeps_the_keys_that_its_operator_has_set() {
    let home = TempDir::new().unwrap();
    let file = config_file(home.path(), 1);
    let lines = ["memory_bytes = 1153433600\n", "feature_level_max = 13\n", "log = \"warn\"\n"];
    let run_once = || {
        let mut local = Local::start(home.path(), &["--port", "0", "--nodes", "1"]);
        local.ready();
        local.stop();
        std::fs::read_to_string(&file).unwrap()
    };
    std::fs::write(&file, lines.concat() + &run_once()).unwrap();
    let resumed = run_once();
    assert!(lines.iter().all(|line| resumed.contains(line)), "{resumed}");

    let too_old = resumed.replace("feature_level_max = 13", "feature_level_max = 5");
    std::fs::write(&file, &too_old).unwrap();
    let (code, _, said) = run(quorate().args(["local", "--port", "0", "--dir"]).arg(home.path()));
    assert!(code != Some(0) && said.contains("Set it to 13 or remove it"), "{said}");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), too_old);
}

#[test]
fn cli_works_against_a_cluster_in_redirect_mode() {
    let dir = TempDir::new().unwrap();
    let mut local = Local::start(
        &dir.path().join("d"),
        &["--port", "0", "--redirect", "always", "--groups", "2"],
    );
    let ready = local.ready();
    let of_nodes = |field: &str| -> Vec<String> {
        ready["nodes"]
            .as_array()
            .unwrap()
            .iter()
            .map(|node| node[field].as_str().unwrap().into())
            .collect()
    };
    let says = |words: &[&str]| {
        let (code, out, err) = run(quorate().args(words));
        assert_eq!(code, Some(0), "{words:?}: {err}");
        out.trim().to_string()
    };
    let (nodes, keys) = (of_nodes("resp"), ["a", "b", "c", "d"]);
    for node in &nodes {
        keys.iter().for_each(|key| _ = says(&["append", key, "x", "--node", node]));
    }
    let backup = dir.path().join("backup").display().to_string();
    says(&["backup", "--out", &backup, "--debug", &of_nodes("debug").join(",")]);
    keys.iter().for_each(|key| _ = says(&["delete", key, "--node", &nodes[0]]));
    says(&["restore", &backup, "--node", &nodes[0]]);
    for node in &nodes {
        assert_eq!(keys.map(|key| says(&["get", key, "--node", node])), ["xxx"; 4]);
    }
    local.stop();
}

/// `cargo install --git` ignores `.cargo/config.toml`, so the settings must come from the source.
#[test]
fn binary_gives_jemalloc_its_settings() {
    let (_, _, said) =
        run(quorate().arg("--version").env("_RJEM_MALLOC_CONF", "confirm_conf:true"));
    let from_source = said.lines().find(|line| line.contains("global variable malloc_conf)"));
    assert!(from_source.is_some_and(|line| line.contains("dirty_decay_ms:1000")), "{said}");
    assert!(!said.contains("Invalid conf"), "{said}");
}
