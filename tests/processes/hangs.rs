//! A node that has one hanging thread does not pass for healthy.

use std::{
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    time::Duration,
};

use quorate_node::config::Engine;

use crate::{
    common::{Cluster, ask, http_get, wait_until},
    doctor::{examine, wrong},
    groups::settled,
    inspect::inject,
};

#[test]
fn readiness_and_doctors_notice_a_hanging_thread() {
    for actor in ["gateway", "clerk", "g1/rsm"] {
        let cluster = Cluster::new(3).fixed("the threads of one node").ready();
        wait_until("n1 is ready", || http_get(cluster.debug(0), "/readyz"));
        inject(cluster.debug(0), &format!("stall?actor=n1/{actor}&ms=60000"));
        wait_until(actor, || http_get(cluster.debug(0), "/readyz").is_none().then_some(()));
        for at in [0, 1] {
            wait_until(&format!("doctor {at} notices {actor}"), || {
                let mut found = wrong(&examine(&cluster, at).1).into_iter();
                found.find(|text| text.contains("n1") && text.contains("hangs"))
            });
        }
    }
}

/// Sends a command and two `PING`. Returns whether an invalidation has come by their replies.
fn is_invalidated(client: &mut BufReader<TcpStream>, command: &str) -> bool {
    let mut is_invalidated = false;
    for command in [command, ""] {
        client.get_mut().write_all(format!("{command}\r\nPING\r\n").as_bytes()).unwrap();
        for line in client.lines().map(Result::unwrap).take_while(|line| line != "+PONG") {
            is_invalidated |= line == "invalidate";
        }
    }
    is_invalidated
}

#[test]
fn hanging_replica_leaves_no_cache_stale() {
    // n1 relays the group's changes to n4.
    let mut cluster = Cluster::of(Engine::Raft, 4).sharded(1, 1);
    for config in &mut cluster.configs {
        config.sharding.as_mut().unwrap().groups[0].nodes = vec![1, 2, 3];
        config.group_threads = 1;
    }
    cluster.start_all();
    settled(&cluster);
    let clients = [0, 3].map(|node| {
        let mut client = BufReader::new(TcpStream::connect(cluster.resp(node)).unwrap());
        client.get_ref().set_read_timeout(Some(Duration::from_secs(15))).unwrap();
        is_invalidated(&mut client, "HELLO 3\r\nCLIENT TRACKING ON");
        wait_until("the key is cached", || (!is_invalidated(&mut client, "GET k")).then_some(()));
        client
    });
    inject(cluster.debug(0), "stall?actor=n1/g1/rsm&ms=60000");
    ask::<()>(&cluster, 1, &["SET", "k", "new"]);
    for client in clients {
        assert!(client.lines().any(|line| line.expect("an invalidation comes") == "invalidate"));
    }
}
