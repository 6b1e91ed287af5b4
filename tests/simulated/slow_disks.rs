//! Slow syncs, on both engines. The leader is not deposed, and a write takes only a few syncs
//! regardless of concurrency and size.

use std::time::Duration;

use quorate_clerk::Outcome;
use quorate_kvserver::{Op, Reply, Value};
use quorate_sim::{Client, ENGINES, Options, World, for_each_seed, run};
use tokio::{
    task::spawn_local,
    time::{Instant, timeout},
};

const CLIENTS: usize = 12;
const WRITES: usize = 3;
/// A link carries 100 MB/s, one message at a time.
const BYTES_PER_MS: u64 = 100_000;

/// Returns the maximum write latency of many concurrent clients.
async fn longest_write(world: &World, bytes: usize) -> Duration {
    let write = |number: usize| {
        let servers = world.servers();
        let client = Client::new(world, vec![servers[number % servers.len()]]);
        spawn_local(async move {
            let mut longest = Duration::ZERO;
            for write in 0..WRITES {
                let (key, value) = (format!("k{number}").into(), vec![write as u8; bytes]);
                let put = Op::command([b"set".to_vec(), key, value]);
                let begun = Instant::now();
                let outcome = client.run(put).await;
                assert_eq!(outcome, Outcome::Done(Reply::Redis(Value::OK)));
                longest = longest.max(begun.elapsed());
            }
            longest
        })
    };
    let clients: Vec<_> = (0..CLIENTS).map(write).collect();
    let mut longest = Duration::ZERO;
    for client in clients {
        longest = longest.max(client.await.expect("a client ends"));
    }
    longest
}

#[test]
fn slow_disks_cost_a_few_syncs_per_write_and_depose_no_leader() {
    for_each_seed("slow disks", 1, |seed| {
        for (engine, sync_ms) in
            ENGINES.into_iter().flat_map(|engine| [(engine, 300), (engine, 600)])
        {
            let options = Options {
                engine,
                expects_loss: false,
                keep_trace: true,
                log_bytes_max: 64 << 20,
                ..Options::servers(3)
            };
            run(seed, options, async |world| {
                world.start_all(false);
                world.net.set_bandwidth(Some(BYTES_PER_MS));
                let sync = Duration::from_millis(sync_ms);
                for node in world.servers() {
                    world.disk(node).set_sync_delay(sync..=sync * 5 / 4);
                }
                let begun = Instant::now();
                let client = Client::new(&world, world.servers());
                let written = timeout(sync * 20, client.append("k", "first")).await;
                assert!(
                    written.is_ok(),
                    "{engine}, {sync:?}: nothing is written\n{}",
                    world.trace.tail(200)
                );
                let first = begun.elapsed();
                let leader = world.leader().await;
                let small = longest_write(&world, 10).await;
                let large = longest_write(&world, 1_000_000).await;
                assert!(first < sync * 20, "{engine}, {sync:?}: the first write took {first:?}");
                assert!(small < sync * 5, "{engine}, {sync:?}: a small write took {small:?}");
                assert!(large < sync * 8, "{engine}, {sync:?}: a large write took {large:?}");
                assert_eq!(
                    world.leader().await,
                    leader,
                    "{engine}, {sync:?}: the leader was deposed"
                );
            });
        }
    });
}
