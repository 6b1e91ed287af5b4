//! Tests that a node stops on a signal. The test has its own binary, since a signal reaches the
//! whole process.

use std::{
    future::pending,
    net::TcpListener,
    process::{Command, id},
};

use quorate_node::{config::NodeConfig, process::run};

#[test]
fn signal_sent_as_the_node_becomes_ready_stops_it() {
    let dir = tempfile::tempdir().unwrap();
    let free = || TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let (peer, resp, debug) = (free(), free(), free());
    let config = format!(
        r#"
            cluster_id = "signals"
            node = 1
            dir = {:?}
            initial = true
            listen_peer = "{peer}"
            listen_resp = "{resp}"
            listen_debug = "{debug}"

            [[nodes]]
            node = 1
            peer = "{peer}"
            resp = "{resp}"
        "#,
        dir.path()
    );
    let config = NodeConfig::of_toml(&config).unwrap();
    let interrupt = |_| {
        let sent = Command::new("kill").args(["-INT", &id().to_string()]).status().unwrap();
        assert!(sent.success());
    };
    assert_eq!(run(config, interrupt, pending(), None), Ok(()));
}
