//! Tests that a connection's commands keep their order, however the clerk schedules them
//! (GATEWAY-2).

use quorate_clerk::Outcome;
use quorate_gateway::{Submission, Work};
use quorate_protocol::planted_bugs::{Bug, plant};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::{io::AsyncWriteExt, net::TcpStream};

use crate::{
    actor::{Scene, scene},
    common::{Server, output, request},
};

/// Whether a random pipeline gets the same replies as its commands sent one by one. The pipeline
/// arrives in random fragments. Writes execute in order, and reads at any time.
fn is_sequential(seed: u64) -> bool {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut command = |_| {
        request(&[
            ["INCR", "GET", "GET"][rng.random_range(..3usize)],
            ["a", "b"][rng.random_range(..2usize)],
        ])
    };
    let mut commands: Vec<Vec<u8>> = (0..60).map(&mut command).collect();
    let mut reference = Server::new();
    let expected: Vec<u8> = commands.iter().flat_map(|command| reference.send(command)).collect();

    let Server { mut store, mut connection, node, .. } = Server::new();
    let (mut open, mut replies) = (vec![], vec![]);
    loop {
        let count = rng.random_range(..=commands.len().min(8));
        connection.feed(&commands.drain(..count).flatten().collect::<Vec<u8>>());
        for Submission { seq, work } in connection.advance(&node) {
            let Work::Operate(op) = work else { panic!("{work:?}") };
            open.push((seq, op));
        }
        replies.extend(output(&mut connection));
        if open.is_empty() && commands.is_empty() {
            return replies == expected;
        }
        let first_write = open.iter().position(|(_, op)| !op.is_read());
        let free = (0..open.len()).filter(|at| open[*at].1.is_read() || Some(*at) == first_write);
        let free: Vec<usize> = free.collect();
        if !free.is_empty() {
            let (seq, op) = open.remove(free[rng.random_range(..free.len())]);
            connection.complete(seq, Outcome::Done(store.apply(&op)));
        }
    }
}

#[test]
fn pipelined_commands_get_the_same_replies_as_sequential_ones() {
    assert_eq!((0..100).find(|seed| !is_sequential(*seed)), None);
    plant(Some(Bug::ReadsBesideWrites));
    let is_found = (0..100).any(|seed| !is_sequential(seed));
    plant(None);
    assert!(is_found, "the planted error was not found");
}

/// Whether a subscriber gets a message while the write before it has no outcome.
fn is_published_early() -> bool {
    let mut is_early = false;
    scene(&[(1, 1)], async |mut subscriber| {
        let (gateway, address) =
            (subscriber.gateway.clone(), subscriber.stream.peer_addr().unwrap());
        let stream = TcpStream::connect(address).await.unwrap();
        let mut writer = Scene { gateway, stream };
        subscriber.command("SUBSCRIBE done").await;
        assert_eq!(writer.command("PING").await, "+PONG\r\n");
        writer.stream.write_all(b"PING\r\nSET late 1\r\nPUBLISH done x\r\n").await.unwrap();
        assert_eq!(writer.heard().await, "+PONG\r\n");
        is_early = subscriber.command("PING").await.contains("message");
        if !is_early {
            // A further operation makes the clerk execute the write.
            writer.stream.write_all(b"SET other 1\r\n").await.unwrap();
            assert!(subscriber.heard().await.contains("message"));
        }
    });
    is_early
}

#[test]
fn publish_waits_for_the_preceding_write() {
    assert!(!is_published_early());
    plant(Some(Bug::PublishedEarly));
    let is_found = is_published_early();
    plant(None);
    assert!(is_found, "the planted error was not found");
}
