//! A leader stays in office while a value takes many election timeouts to cross its links.
//!
//! A node that is starved of CPU causes elections too, so this test runs alone.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
};

use quorate_test_support::size::sample;

use crate::common::{Cluster, ENGINES, connect, free_address, pause, wait_until};

/// The speed of each connection, which is 8 MiB a second.
const BYTES_PER_MS: usize = 8 * 1024;
const VALUE_BYTES: usize = 16 << 20;

/// Passes connections on to a node, slowly.
struct SlowLink {
    address: SocketAddr,
    is_closed: Arc<AtomicBool>,
}

impl SlowLink {
    fn to(node: SocketAddr) -> SlowLink {
        let (address, is_closed) = (free_address(), Arc::new(AtomicBool::new(false)));
        let (listener, ends) = (TcpListener::bind(address).unwrap(), is_closed.clone());
        thread::spawn(move || {
            for caller in listener.incoming().flatten().take_while(|_| !ends.load(SeqCst)) {
                let Ok(callee) = TcpStream::connect(node) else { continue };
                for (from, to) in [(&caller, &callee), (&callee, &caller)] {
                    let (from, to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                    thread::spawn(move || copy_slowly(&from, &to).and(to.shutdown(Shutdown::Both)));
                }
            }
        });
        SlowLink { address, is_closed }
    }
}

impl Drop for SlowLink {
    fn drop(&mut self) {
        self.is_closed.store(true, SeqCst);
        let _ = TcpStream::connect(self.address);
    }
}

fn copy_slowly(mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
    to.set_nodelay(true)?;
    let mut buffer = vec![0; 16 * BYTES_PER_MS];
    while let length @ 1.. = from.read(&mut buffer)? {
        to.write_all(&buffer[..length])?;
        pause((length / BYTES_PER_MS) as u64);
    }
    Ok(())
}

#[test]
fn large_values_on_slow_links_do_not_depose_the_leader() {
    for engine in sample(ENGINES) {
        let mut cluster = Cluster::of(*engine, 3).fixed("the links of named nodes");
        let links: Vec<_> =
            cluster.configs.iter().map(|config| SlowLink::to(config.listen_peer)).collect();
        for config in &mut cluster.configs {
            config.log_bytes_max = 64 << 20;
            for (peer, link) in config.nodes.iter_mut().zip(&links) {
                peer.peer = link.address.to_string();
            }
        }
        cluster.start_all();
        // A busy machine may cause an election too, but not during every write.
        let is_calm = (0..3).any(|key| is_stored_without_election(&cluster, key));
        assert!(is_calm, "{}", cluster.describe());
    }
}

/// Writes a large value at the leader, while a follower has reads that wait for it.
fn is_stored_without_election(cluster: &Cluster, key: u8) -> bool {
    let leaders = || (0..3).map(|node| cluster.log(node).matches("leader").count()).sum::<usize>();
    let (leader, before) = (cluster.leader(), leaders());
    let mut writer = cluster.connect(leader);
    let write = thread::spawn(move || {
        redis::cmd("SET").arg(key).arg(vec![b'v'; VALUE_BYTES]).exec(&mut writer)
    });
    for node in [leader + 1, leader + 2] {
        wait_until("the follower serves the value", || {
            let mut reader = connect(cluster.resp(node % 3)).ok()?;
            let length = redis::cmd("STRLEN").arg(key).query(&mut reader);
            length.ok().filter(|length: &usize| *length == VALUE_BYTES)
        });
    }
    write.join().unwrap().is_ok() && leaders() == before
}
