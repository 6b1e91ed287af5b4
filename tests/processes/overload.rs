//! Crowds and long commands cause no error and no election.

use quorate_node::config::Engine;
use serde_json::Value as Json;

use crate::{
    common::{Cluster, metric, on_each_engine, on_either_engine, quorate, run, scrape, wait_until},
    inspect::inject,
};

/// Three nodes with the default deadline.
fn started(engine: Engine) -> Cluster {
    let mut cluster = Cluster::of(engine, 3).fixed("the threads of one node");
    cluster.configs.iter_mut().for_each(|config| config.request_deadline_ms = 1800);
    cluster.ready()
}

fn sum(cluster: &Cluster, name: &str) -> f64 {
    (0..3).map(|node| metric(&scrape(cluster.debug(node)), &format!("quorate_{name}"), "")).sum()
}

fn set(cluster: &Cluster, node: usize) -> redis::RedisResult<()> {
    redis::cmd("SET").arg("k").arg(node).query(&mut cluster.connect(node))
}

#[test]
fn command_of_five_seconds_causes_no_error_and_no_election() {
    on_each_engine(|engine| {
        let cluster = started(engine);
        (0..3).for_each(|node| wait_until("a write", || set(&cluster, node).ok()));
        let changes = sum(&cluster, "rsm_leader_changes_total");
        for node in 0..3 {
            inject(cluster.debug(node), &format!("stall?actor=n{}/g1/rsm&ms=5000", node + 1));
        }
        set(&cluster, 0).expect("the write waits");
        (1..3).for_each(|node| set(&cluster, node).expect("the others go on"));
        assert_eq!(sum(&cluster, "rsm_leader_changes_total"), changes);
    });
}

#[test]
fn leader_whose_replica_hangs_is_replaced() {
    on_each_engine(|engine| {
        let cluster = started(engine);
        let leader = cluster.leader();
        inject(cluster.debug(leader), &format!("stall?actor=n{}/g1/rsm&ms=60000", leader + 1));
        let others = [1, 2].map(|step| (leader + step) % 3);
        let leads = |node| metric(&scrape(cluster.debug(node)), "quorate_group_leads", "") > 0.0;
        // An idle Paxos group elects nobody.
        wait_until("another leader", || {
            set(&cluster, others[0]).ok().and(others.into_iter().find(|node| leads(*node)))
        });
    });
}

#[test]
fn crowd_of_scripts_waits_and_each_call_counts_once() {
    on_either_engine(|engine| {
        let cluster = started(engine);
        let nodes = Vec::from_iter((0..3).map(|node| cluster.resp(node).to_string())).join(",");
        let script = "for i = 1, 200 do redis.call('hincrby', KEYS[1], i, 1) end";
        let (code, out, err) = run(quorate()
            .args([
                "bench",
                "--node",
                &nodes,
                "--clients=600",
                "--seconds=2",
                "--warmup=0",
                "--json",
            ])
            .arg(format!("--command=EVAL \"{script}\" 1 h")));
        assert_eq!(code, Some(0), "{err}");
        let report: Json = serde_json::from_str(&out).unwrap();
        assert_eq!(report["errors"], serde_json::json!({}), "{report}");
        let counts: Vec<f64> = redis::cmd("HVALS").arg("h").query(&mut cluster.connect(0)).unwrap();
        let calls = answered_writes(&cluster);
        assert!(calls >= 600.0 && counts == [calls; 200], "{calls}: {counts:?}");
        assert!(sum(&cluster, "gateway_waited_seconds_total") > 1.0);
    });
}

fn answered_writes(cluster: &Cluster) -> f64 {
    let name = "quorate_gateway_command_duration_seconds_count";
    (0..3).map(|node| metric(&scrape(cluster.debug(node)), name, "write")).sum()
}
