//! One node of a grown store answers an operator for all nodes and groups.

use std::{fs, net::SocketAddr, process::Command};

use quorate_kvserver::backup::Decoder;
use serde_json::Value as Json;

use crate::{
    common::{
        Cluster, ask, ask_many, http_get, http_post, joiner::Joiner, quorate, run, wait_until,
    },
    doctor::{examine, wrong},
};

fn json(words: &[&str]) -> Json {
    let (code, out, err) = run(quorate().args(words).arg("--json"));
    assert_eq!(code, Some(0), "{words:?}: {out}{err}");
    serde_json::from_str(&out).unwrap()
}

fn placement(debug: SocketAddr) -> Option<Json> {
    serde_json::from_str(&http_get(debug, "/debug/placement")?).ok()
}

fn numbers(list: &Json) -> Vec<u64> {
    list.as_array().unwrap().iter().map(|number| number.as_u64().unwrap()).collect()
}

/// Waits until `quorate doctor` on a founder reports this fault.
#[track_caller]
fn diagnose(cluster: &Cluster, i: usize, text: &str) -> Vec<String> {
    wait_until(text, || {
        let found = wrong(&examine(cluster, i).1);
        found.iter().any(|finding| finding.contains(text)).then_some(found)
    })
}

#[test]
fn backup_and_doctor_reach_all_groups_through_one_node() {
    let mut cluster = Cluster::new(3).fixed("growth").ready();
    let mut joiners = ["four", "five", "six"].map(|name| Joiner::new(&cluster, name));
    for joiner in &mut joiners {
        joiner.start(cluster.resp(0));
        joiner.wait_member(cluster.debug(0));
    }
    crate::growth::ask_for_groups(cluster.resp(0));
    let plan = wait_until("the store has spread", || {
        let plan = placement(cluster.debug(0))?;
        (plan["settled"] == true && plan["groups"].as_array()?.len() == 6).then_some(plan)
    });
    let groups: Vec<Vec<u64>> =
        plan["groups"].as_array().unwrap().iter().map(|group| numbers(&group["nodes"])).collect();
    // Each group's backup then takes several messages.
    let set = |key| redis::cmd("SET").arg(key).arg(vec![b'v'; 20_000]).take();
    ask_many::<()>(&mut cluster.connect(0), (0..200).map(set)).unwrap();
    let url = format!("http://{}", cluster.debug(0));

    ask::<()>(&cluster, 0, &["EXPIRE", "7", "10000"]);
    for node in 0..3 {
        wait_until("INFO counts the keys of all groups", || {
            let keyspace: String = ask(&cluster, node, &["INFO", "keyspace"]);
            keyspace.contains("db0:keys=200,expires=1\r").then_some(())
        });
    }

    let status = wait_until("all nodes answer", || {
        let status = json(&["status", "--debug", &url]);
        status["nodes"].as_array()?.iter().all(|node| node["up"] == true).then_some(status)
    });
    assert_eq!(status["nodes"].as_array().unwrap().len(), 6, "{status}");
    let list = json(&["members", "list", "--node", &cluster.resp(0).to_string()]);
    assert_eq!(list["groups"].as_array().unwrap().len(), 7, "{list}");

    ask::<()>(&cluster, 0, &["CONFIG", "SET", "maxmemory", "100000"]);
    diagnose(&cluster, 0, "maxmemory: n4 has reached its limit");
    ask::<()>(&cluster, 0, &["CONFIG", "SET", "maxmemory", "0"]);
    for is_full in [true, false] {
        let answer = http_post(cluster.debug(1), &format!("/debug/disk?full={is_full}")).unwrap();
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        if is_full {
            diagnose(&cluster, 0, "the disk of n2 is full");
        }
    }

    // Pick two nodes of a group that has no replica on n1. One of them is not a founder.
    let mut victims = groups
        .into_iter()
        .find(|nodes| !nodes.contains(&1) && nodes.iter().any(|node| *node > 3))
        .unwrap();
    victims.sort();
    let pid = |node: u64| match node as usize {
        node @ ..=3 => cluster.pid(node - 1),
        node => joiners[node - 4].child.as_ref().unwrap().id(),
    };
    let signal = |name: &str| {
        let pids = victims[1..].iter().map(|node| pid(*node).to_string());
        assert!(Command::new("kill").arg(name).args(pids).status().unwrap().success());
    };
    signal("-STOP");
    diagnose(&cluster, 0, "majority: 4 of 6 nodes are up, and too few of g");
    wait_until("n1 is not ready", || http_get(cluster.debug(0), "/readyz").is_none().then_some(()));
    signal("-CONT");
    let mut kill = |cluster: &mut Cluster, node: u64| match node as usize {
        node @ ..=3 => cluster.kill(node - 1),
        node => joiners[node - 4].kill(),
    };
    kill(&mut cluster, victims[2]);
    let path = cluster.dir.path().join("backup");
    json(&["backup", "--debug", &url, "--out", path.to_str().unwrap()]);
    let (mut decoder, _) = Decoder::begin(fs::File::open(&path).unwrap()).unwrap();
    while decoder.next_block().unwrap().is_some() {}
    assert_eq!(decoder.read().keys, 200);
    wait_until("n1 is ready", || http_get(cluster.debug(0), "/readyz"));

    kill(&mut cluster, victims[1]);
    let found = diagnose(&cluster, 0, "majority: 4 of 6 nodes are up, and too few of g");
    let down = format!("nodes: n{} does not answer", victims[2]);
    assert!(found.iter().any(|finding| finding.starts_with(&down)), "{found:?}");
    wait_until("n1 is not ready", || http_get(cluster.debug(0), "/readyz").is_none().then_some(()));
}
