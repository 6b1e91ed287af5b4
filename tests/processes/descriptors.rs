//! Clients beyond the open-file limit get an explicit error, and the node keeps serving.

use std::{
    io::{Read, Write},
    net::TcpStream,
    time::Duration,
};

use crate::common::{Cluster, wait_until};

/// Connects clients and sends PING on each. Returns the served connections and the number refused.
fn connect(cluster: &Cluster, clients: usize) -> (Vec<TcpStream>, usize) {
    let (mut served, mut refused) = (vec![], 0);
    for client in 0..clients {
        let mut stream = TcpStream::connect(cluster.resp(0)).expect("the node listens");
        stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a time limit");
        // A refused connection may be closed already.
        let _ = stream.write_all(b"PING\r\n");
        let mut answer = [0; 100];
        match stream.read(&mut answer) {
            Ok(read) if answer[..read].starts_with(b"+PONG") => served.push(stream),
            Ok(read) if answer[..read].starts_with(b"-ERR max number of clients reached") => {
                refused += 1
            }
            other => panic!("client {client}: {other:?}\n{}", cluster.log(0)),
        }
    }
    (served, refused)
}

#[test]
fn clients_beyond_the_open_file_limit_are_refused_and_the_node_serves() {
    let mut cluster = Cluster::new(1).fixed("one node's descriptors");
    cluster.configs[0].clients_max = 10_000;
    cluster.start_with_files(0, 512, 512);
    cluster.wait_ready();
    let said = cluster.log(0);
    assert!(said.contains("at most 256 clients can be connected"), "{said}");
    let (served, refused) = connect(&cluster, 600);
    assert!(
        (250..=256).contains(&served.len()) && served.len() + refused == 600,
        "{}",
        served.len()
    );
    // Descriptors remain for the disk and the debug endpoints.
    let mut first = served.into_iter().next().expect("somebody is served");
    first.write_all(b"SET k v\r\n").expect("it is connected");
    let mut answer = [0; 5];
    first.read_exact(&mut answer).expect("an answer");
    assert_eq!(&answer, b"+OK\r\n");
    // A closed connection frees its slot.
    wait_until("a place", || {
        redis::cmd("GET").arg("k").query::<String>(&mut cluster.connect(0)).ok()
    });
}

#[test]
fn node_serves_clients_beyond_the_soft_open_file_limit() {
    let mut cluster = Cluster::new(1).fixed("one node's descriptors");
    cluster.start_with_files(0, 300, 4096);
    cluster.wait_ready();
    let (served, refused) = connect(&cluster, 700);
    assert_eq!((served.len(), refused), (700, 0));
}
