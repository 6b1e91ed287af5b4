//! Nodes leave a grown store without reducing any group's fault tolerance.

use std::net::SocketAddr;

use quorate_node::config::Engine;

use crate::{
    common::{Cluster, connect, joiner::status, on_each_engine, wait_until},
    growth::{await_level, check_stock, fill, join, operate, settled},
};

const KEYS: u64 = 2000;

/// Whether a node knows of a group that has a learner, or fewer than three voters.
fn sees_replacement(debug: SocketAddr) -> bool {
    let groups = status(debug).and_then(|status| status["groups"].as_array().cloned());
    groups.unwrap_or_default().iter().any(|group| {
        let count = |role: &str| group["members"][role].as_array().map_or(0, Vec::len);
        count("learners") > 0 || count("voters") < 3
    })
}

fn loses_a_disk_during_a_replacement(engine: Engine) {
    let mut cluster = Cluster::of(engine, 3).fixed("removals").ready();
    let home = cluster.resp(0);
    await_level(cluster.debug(0));
    fill(home, KEYS);
    let mut joiners = join(&cluster, home, &["four", "five"]);
    settled(home, 5);
    operate(home, &["shards", "set", "lost-after", "5"]);
    joiners[0].kill();
    let victim = wait_until("a group replaces the lost node", || {
        (0..3).find(|node| sees_replacement(cluster.debug(*node)))
    });
    cluster.wipe(victim);
    cluster.start(victim);
    let via = cluster.resp((victim + 1) % 3);
    joiners[0].start(via);
    wait_until("all groups serve", || redis::cmd("DBSIZE").exec(&mut connect(via).ok()?).ok());
    settled(via, 4);
    check_stock(via, KEYS);
}

#[test]
fn a_group_survives_a_lost_disk_while_it_replaces_a_lost_node() {
    on_each_engine(loses_a_disk_during_a_replacement);
}

#[test]
fn the_last_node_cannot_leave_and_removals_can_be_cancelled() {
    let cluster = Cluster::new(3).fixed("removals").ready();
    let home = cluster.resp(0);
    await_level(cluster.debug(0));
    operate(home, &["shards", "divide"]);
    operate(home, &["shards", "pause"]);
    (0..3).for_each(|node| _ = settled(cluster.resp(node), 3));
    // Each node is asked for its own removal, and all at the same time.
    let remove = |node: usize| {
        let reply =
            redis::cmd("MEMBERS").arg("REMOVE").arg(node + 1).exec(&mut cluster.connect(node));
        reply.err().map(|error| error.to_string())
    };
    let refusals: Vec<String> = std::thread::scope(|scope| {
        let threads = [0, 1, 2].map(|node| scope.spawn(move || remove(node)));
        threads.into_iter().filter_map(|thread| thread.join().unwrap()).collect()
    });
    assert!(matches!(&refusals[..], [one] if one.contains("the last node")), "{refusals:?}");
    let kept = ["1", "2", "3"].map(|node| operate(home, &["members", "keep", node]));
    assert_eq!(kept.iter().filter(|said| said.contains("nothing changed")).count(), 1, "{kept:?}");
    operate(home, &["shards", "resume"]);
    assert!(settled(home, 3).nodes.iter().all(|node| !node.leaving));
}
