//! Nodes join a store at awkward moments, and change their addresses.

use crate::{
    common::{Cluster, ask, free_address},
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
