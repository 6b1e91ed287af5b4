//! Many clients write large values concurrently. All are stored, small writes keep working, and no
//! backlog remains afterwards.

use std::{thread, time::Duration};

use quorate_node::config::Engine;

use crate::common::{Cluster, connect, now, on_either_engine};

const CLIENTS: usize = 12;
const WRITES: usize = 3;
const BYTES: usize = 1_000_000;

fn large_values_are_stored(engine: Engine) {
    let mut cluster = Cluster::of(engine, 3);
    // Use the default. The test configuration would checkpoint after every few writes.
    cluster.configs.iter_mut().for_each(|config| config.log_bytes_max = 64 << 20);
    cluster.start_all();
    let write = |client: usize| {
        let mut connection = connect(cluster.resp(client % 3)).expect("the node listens");
        for number in 0..WRITES {
            let value = vec![b'a' + number as u8; BYTES];
            let set = redis::cmd("SET").arg(client).arg(value).exec(&mut connection);
            set.unwrap_or_else(|error| panic!("client {client}, write {number}: {error}"));
        }
    };
    thread::scope(|scope| {
        let clients: Vec<_> =
            (0..CLIENTS).map(|client| scope.spawn(move || write(client))).collect();
        let mut small = cluster.connect(0);
        while clients.iter().any(|client| !client.is_finished()) {
            redis::cmd("SET").arg("small").arg("v").exec(&mut small).expect("a small write");
        }
    });
    let begun = now();
    redis::cmd("SET").arg("after").arg("v").exec(&mut cluster.connect(1)).expect("a write");
    assert!(begun.elapsed() < Duration::from_secs(5), "{:?} after the load", begun.elapsed());
    let mut connection = cluster.connect(2);
    for client in 0..CLIENTS {
        let found: Vec<u8> = redis::cmd("GET").arg(client).query(&mut connection).expect("a read");
        assert!(found == vec![b'a' + WRITES as u8 - 1; BYTES], "the last value of client {client}");
    }
    for node in 0..3 {
        assert!(!cluster.log(node).contains("too long"), "{}", cluster.log(node));
    }
}

#[test]
fn large_values_from_many_clients_are_stored() {
    on_either_engine(large_values_are_stored);
}
