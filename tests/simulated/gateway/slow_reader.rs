//! A client that reads a long reply slowly keeps its connection.

use std::{future::poll_fn, task::Poll};

use quorate_sim::Options;

use super::{Redis, on_each_engine};

#[test]
fn client_that_reads_a_long_reply_slowly_counts_as_active() {
    const BYTES: usize = 2 << 20;
    on_each_engine(Options::servers(1), async |world| {
        let [slow, idle] = &mut [1, 1].map(|node| Redis::at(world, node));
        slow.run(&format!("SETRANGE long {} x; CONFIG SET timeout 3", BYTES - 1)).await;
        slow.send("GET long").await;
        let (began, mut reply) = (world.elapsed(), Box::pin(slow.receive()));
        // Each poll reads what fits into the connection.
        let text = loop {
            world.sleep_ms(1500).await;
            if let Poll::Ready(reply) = poll_fn(|cx| Poll::Ready(reply.as_mut().poll(cx))).await {
                break reply;
            }
        };
        drop(reply);
        assert_eq!(slow.ask("PING").await, "PONG");
        assert!(text.len() == BYTES && (world.elapsed() - began).as_secs() > 9);
        assert_eq!(idle.0.receive().await, None);
    });
}
