//! Nodes join a store at awkward moments, and change their addresses.

use std::net::SocketAddr;

use crate::{
    common::{Cluster, ask, free_address, on_either_engine, quorate, run, wait_until},
    growth::{await_level, check_stock, fill, join, operate, progress, settled},
};

#[test]
fn the_placement_is_not_settled_while_a_node_joins() {
    let cluster = Cluster::new(3).fixed("joining").ready();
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
fn two_nodes_can_swap_their_addresses() {
    let mut cluster = Cluster::new(5).fixed("joining").ready();
    let home = cluster.resp(0).to_string();
    let [fourth, fifth] = [3, 4].map(|node| cluster.configs[node].listen_peer);
    let replace = |node: &str, peer: SocketAddr| {
        let (code, _, said) =
            run(quorate().args(["members", "replace", node, &peer.to_string(), "--node", &home]));
        if code == Some(0) { Ok(()) } else { Err(said) }
    };
    let register = |nodes: [&str; 2]| {
        for (node, peer) in nodes.into_iter().zip([fourth, fifth]) {
            wait_until("the address is registered", || replace(node, peer).ok());
        }
    };
    let refusal = replace("4", cluster.configs[0].listen_peer).unwrap_err();
    assert!(refusal.contains("n1 is at"), "{refusal}");
    // Swap the addresses while both nodes are down. The others learn them from the log.
    (3..5).for_each(|node| cluster.kill(node));
    register(["5", "4"]);
    (cluster.configs[3].listen_peer, cluster.configs[4].listen_peer) = (fifth, fourth);
    (3..5).for_each(|node| cluster.start(node));
    cluster.wait_ready();
    // Swap back without a log entry. The others find both nodes at their configured addresses.
    (3..5).for_each(|node| cluster.kill(node));
    (cluster.configs[3].listen_peer, cluster.configs[4].listen_peer) = (fourth, fifth);
    (3..5).for_each(|node| cluster.start(node));
    cluster.wait_ready();
    register(["4", "5"]);
}

#[test]
fn same_join_command_readmits_a_node_after_disk_loss() {
    on_either_engine(|engine| {
        let cluster = Cluster::of(engine, 3).fixed("joining").ready();
        let home = cluster.resp(0);
        await_level(cluster.debug(0));
        fill(home, 1000);
        let mut four = join(&cluster, home, &["four"]).remove(0);
        settled(home, 4);
        four.kill();
        std::fs::remove_dir_all(&four.dir).unwrap();
        wait_until("the node counts as silent", || {
            let said = operate(home, &["shards", "status"]);
            said.contains("n4 is silent").then_some(())
        });
        four.start(home);
        assert_eq!(four.wait_member(cluster.debug(0)), 4);
        settled(home, 4);
        check_stock(four.resp, 1000);
    });
}
