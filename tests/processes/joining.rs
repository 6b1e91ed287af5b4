//! Nodes join a store at awkward moments, and change their addresses.

use quorate_protocol::FeatureLevel;

use crate::{
    common::{Cluster, ask, free_address, joiner::Joiner, wait_until},
    growth::{await_level, operate, progress},
};

#[test]
fn the_placement_is_not_settled_while_a_node_joins() {
    let cluster = Cluster::started(3);
    await_level(cluster.debug(0));
    operate(cluster.resp(0), &["shards", "divide"]);
    let [peer, client] = [free_address(), free_address()].map(|address| address.to_string());
    ask::<()>(&cluster, 0, &["MEMBERS", "JOIN", "00000000000000a1", &peer, &client]);
    assert!(!progress(cluster.resp(0)).unwrap().settled);
    operate(cluster.resp(0), &["members", "remove", "4"]);
    let said = operate(cluster.resp(1), &["shards", "status", "--wait"]);
    assert!(said.contains("nothing moves"), "{said}");
}

#[test]
fn a_node_that_joins_during_an_upgrade_becomes_no_fourth_replica() {
    let mut cluster = Cluster::new(3);
    // It stands for a node of the former version.
    cluster.configs[2].feature_level_max = Some(FeatureLevel(3));
    cluster.start_all();
    let home = cluster.resp(0);
    let mut four = Joiner::new(&cluster, "four");
    four.start(home);
    wait_until("the node asks", || {
        let has_asked =
            ["joining.json", "node.toml"].iter().any(|file| four.dir.join(file).exists());
        has_asked.then_some(())
    });
    cluster.kill(2);
    cluster.configs[2].feature_level_max = None;
    cluster.start(2);
    let plan = wait_until("the store is divided", || {
        // On a slow machine the join is refused before the level rises.
        if four.child.as_mut()?.try_wait().unwrap().is_some() {
            four.start(home);
        }
        progress(home)
    });
    assert_eq!(plan.replicas, 3);
}
