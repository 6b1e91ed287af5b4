//! The replicated store with Put, Append and Get: 6.824 2016-20, Lab 3, on every engine.
//!
//! Test names follow the 2020 edition: 3A keeps the whole log, and 3B takes snapshots. Clerks have
//! sessions, so a retry takes effect once.
//!
//! The log may reach 8 times the snapshot threshold. Strict tests use the pre-2020 factor of 2. The
//! others cannot: a restarted server may hold accepted but unapplied entries, and twenty clerks can
//! exceed that bound with a single entry.

use std::{cell::Cell, rc::Rc, time::Duration};

use crate::labs::{Edition, Lab, check, one_partition, rows, snapshot_rpc, value};
use quorate_sim::{Recorded, World, kv_scenario::Row};
use quorate_test_support::size::sized;
use tokio::task::JoinHandle;

/// The log size in bytes that triggers a snapshot in Lab 3B.
const MAXRAFTSTATE: u64 = 1000;
/// The number of keys in tests with random keys.
const KEYS: u64 = 15;

/// How long an iteration lasts.
fn work_time() -> Duration {
    Duration::from_secs(sized(2, 5))
}

/// Runs a lab test with clerks that have sessions.
fn row(row: Row, test: impl AsyncFn(Lab)) {
    crate::labs::row(row, Edition::Sessions, test);
}

fn token(clerk: usize, n: u64) -> String {
    format!("x {clerk} {n} y")
}

/// Checks that each of a clerk's tokens appears in the value once, and in order.
fn check_tokens(value: &str, clerk: usize, count: u64) {
    let mut rest = value;
    for n in 0..count {
        let token = token(clerk, n);
        let Some(place) = rest.find(&token) else {
            panic!("`{token}` is lost or out of order in `{value}`");
        };
        rest = &rest[place + token.len()..];
    }
    // A duplicate would add another match of this prefix.
    let all = value.matches(&format!("x {clerk} ")).count() as u64;
    assert_eq!(all, count, "tokens of {clerk} in `{value}`");
}

/// Appends to and checks a private key until `stop` is set. Returns the number of tokens.
async fn clerk(world: World, me: usize, client: Recorded, stop: Rc<Cell<bool>>) -> u64 {
    let (key, mut count, mut expected) = (me.to_string(), 0, String::new());
    client.put(&key, "").await;
    while !stop.get() {
        // Under faults it gets few turns, which could all be reads.
        if world.permille(500) || count == 0 {
            let token = token(me, count);
            client.append(&key, &token).await;
            expected += &token;
            count += 1;
        } else {
            check(&client, &key, &expected).await;
        }
    }
    count
}

/// The common scenario.
fn generic(generic: Row) {
    row(generic, async |lab| {
        let judge = lab.shuffled();
        for _ in 0..sized(2, 3) {
            let work = |me, stop| clerk(lab.world.clone(), me, lab.shuffled(), stop);
            let counts = generic.iterate(&lab.world, work_time(), work).await;
            for (me, count) in counts.into_iter().enumerate() {
                assert!(count > 0, "clerk {me} has never got anything done");
                let value = value(&judge, &me.to_string()).await;
                check_tokens(&value, me, count);
                let length: usize = (0..count).map(|n| token(me, n).len()).sum();
                assert_eq!(value.len(), length, "something else is in `{value}`");
            }
            generic.check_sizes(&lab.world).await;
        }
    });
}

/// Runs a clerk on random keys, with 50% Appends and 5% Puts.
async fn random_clerk(world: World, me: usize, client: Recorded, stop: Rc<Cell<bool>>) {
    let mut n = 0;
    while !stop.get() {
        let key = world.below(KEYS).to_string();
        let token = token(me, n);
        match world.below(1000) {
            0..500 => client.append(&key, &token).await,
            500..550 => client.put(&key, &token).await,
            _ => drop(client.get(&key).await),
        }
        n += 1;
    }
}

/// The common scenario with random keys.
fn linearizable(linearizable: Row) {
    row(linearizable, async |lab| {
        for iteration in 0..sized(2, 3) {
            let work = |i, stop| {
                let me = iteration * linearizable.clerks + i;
                random_clerk(lab.world.clone(), me, lab.shuffled(), stop)
            };
            linearizable.iterate(&lab.world, work_time(), work).await;
            linearizable.check_sizes(&lab.world).await;
        }
    });
}

rows! {
    /// One client.
    test_basic_3a: generic, "TestBasic3A", 1 clerks, 5 servers, [], None;
    /// Many clients.
    #[ignore = "long"]
    test_concurrent_3a: generic, "TestConcurrent3A", 5 clerks, 5 servers, [], None;
    /// Unreliable net, many clients.
    test_unreliable_3a: generic, "TestUnreliable3A", 5 clerks, 5 servers, [is_unreliable], None;
    /// Partitions, one client.
    #[ignore = "long"]
    test_many_partitions_one_client_3a:
        generic, "TestManyPartitionsOneClient3A", 1 clerks, 5 servers, [has_partitions], None;
    /// Partitions, many clients.
    #[ignore = "long"]
    test_many_partitions_many_clients_3a:
        generic, "TestManyPartitionsManyClients3A", 5 clerks, 5 servers, [has_partitions], None;
    /// Restarts, one client.
    #[ignore = "long"]
    test_persist_one_client_3a:
        generic, "TestPersistOneClient3A", 1 clerks, 5 servers, [has_restarts], None;
    /// Restarts, many clients.
    #[ignore = "long"]
    test_persist_concurrent_3a:
        generic, "TestPersistConcurrent3A", 5 clerks, 5 servers, [has_restarts], None;
    /// Unreliable net, restarts, many clients.
    #[ignore = "long"]
    test_persist_concurrent_unreliable_3a:
        generic, "TestPersistConcurrentUnreliable3A", 5 clerks, 5 servers,
        [is_unreliable, has_restarts], None;
    /// Restarts, partitions, many clients.
    #[ignore = "long"]
    test_persist_partition_3a:
        generic, "TestPersistPartition3A", 5 clerks, 5 servers, [has_restarts, has_partitions],
        None;
    /// Unreliable net, restarts, partitions, many clients.
    test_persist_partition_unreliable_3a:
        generic, "TestPersistPartitionUnreliable3A", 5 clerks, 5 servers,
        [is_unreliable, has_restarts, has_partitions], None;
    /// Unreliable net, restarts, partitions, linearizability checks.
    #[ignore = "long"]
    test_persist_partition_unreliable_linearizable_3a:
        linearizable, "TestPersistPartitionUnreliableLinearizable3A", 15 clerks, 7 servers,
        [is_unreliable, has_restarts, has_partitions, has_random_keys], None;
    /// Restarts, snapshots, one client.
    #[ignore = "long"]
    test_snapshot_recover_3b:
        generic, "TestSnapshotRecover3B", 1 clerks, 5 servers, [has_restarts, is_strict],
        Some(MAXRAFTSTATE);
    /// Restarts, snapshots, many clients.
    #[ignore = "long"]
    test_snapshot_recover_many_clients_3b:
        generic, "TestSnapshotRecoverManyClients3B", 20 clerks, 5 servers, [has_restarts],
        Some(MAXRAFTSTATE);
    /// Unreliable net, snapshots, many clients.
    #[ignore = "long"]
    test_snapshot_unreliable_3b:
        generic, "TestSnapshotUnreliable3B", 5 clerks, 5 servers, [is_unreliable, is_strict],
        Some(MAXRAFTSTATE);
    /// Unreliable net, restarts, snapshots, many clients.
    #[ignore = "long"]
    test_snapshot_unreliable_recover_3b:
        generic, "TestSnapshotUnreliableRecover3B", 5 clerks, 5 servers,
        [is_unreliable, has_restarts], Some(MAXRAFTSTATE);
    /// Unreliable net, restarts, partitions, snapshots, many clients.
    #[ignore = "long"]
    test_snapshot_unreliable_recover_concurrent_partition_3b:
        generic, "TestSnapshotUnreliableRecoverConcurrentPartition3B", 5 clerks, 5 servers,
        [is_unreliable, has_restarts, has_partitions], Some(MAXRAFTSTATE);
    /// Unreliable net, restarts, partitions, snapshots, linearizability checks.
    #[ignore = "long"]
    test_snapshot_unreliable_recover_concurrent_partition_linearizable_3b:
        linearizable, "TestSnapshotUnreliableRecoverConcurrentPartitionLinearizable3B",
        15 clerks, 7 servers, [is_unreliable, has_restarts, has_partitions, has_random_keys],
        Some(MAXRAFTSTATE);
}

/// Concurrent append to the same key, unreliable.
#[test]
fn test_unreliable_one_key_3a() {
    let name = "TestUnreliableOneKey3A";
    let one_key = Row { name, servers: 3, is_unreliable: true, ..Row::default() };
    row(one_key, async |lab| {
        let all = lab.shuffled();
        all.put("k", "").await;
        let work = |me| {
            let client = lab.shuffled();
            lab.world.spawn(async move {
                for n in 0..10 {
                    client.append("k", &token(me, n)).await;
                }
            })
        };
        let clerks: Vec<JoinHandle<()>> = (0..5).map(work).collect();
        for clerk in clerks {
            clerk.await.expect("a client of this row failed");
        }
        let value = value(&all, "k").await;
        let mut length = 0;
        for me in 0..5 {
            check_tokens(&value, me, 10);
            length += (0..10).map(|n| token(me, n).len()).sum::<usize>();
        }
        assert_eq!(value.len(), length, "something else is in `{value}`");
        one_key.check_sizes(&lab.world).await;
    });
}

/// Progress in majority; no progress in minority; completion after heal.
#[test]
fn test_one_partition_3a() {
    let row = Row { name: "TestOnePartition3A", servers: 5, ..Row::default() };
    one_partition(row, Edition::Sessions);
}

/// A server that lagged behind catches up by a snapshot.
#[test]
fn test_snapshot_rpc_3b() {
    let maxraftstate = Some(MAXRAFTSTATE);
    let name = "TestSnapshotRPC3B";
    let row = Row { name, servers: 3, maxraftstate, is_strict: true, ..Row::default() };
    snapshot_rpc(row, Edition::Sessions);
}

/// Snapshot size is reasonable, including client sessions.
#[test]
#[ignore = "long"]
fn test_snapshot_size_3b() {
    let maxraftstate = Some(MAXRAFTSTATE);
    let name = "TestSnapshotSize3B";
    let size = Row { name, servers: 3, maxraftstate, is_strict: true, ..Row::default() };
    row(size, async |lab| {
        let client = lab.shuffled();
        for _ in 0..200 {
            client.put("x", "0").await;
            check(&client, "x", "0").await;
            client.put("x", "1").await;
            check(&client, "x", "1").await;
        }
        size.check_sizes(&lab.world).await;
        let size = lab.world.snapshot_size();
        assert!(size > 0 && size <= 500, "{size} bytes of snapshot");
    });
}

/// 1000 Appends, one after the other.
fn speed(name: &'static str, maxraftstate: Option<u64>) {
    let speed = Row { name, servers: 3, maxraftstate, ..Row::default() };
    row(speed, async |lab| {
        let append = async |clerk: &Recorded, n| clerk.append("x", &token(0, n)).await;
        let clerk = crate::labs::speed(&lab, append).await;
        check_tokens(&value(&clerk, "x").await, 0, 1000);
        speed.check_sizes(&lab.world).await;
    });
}

/// Ops complete fast enough (editions after 2020).
#[test]
#[ignore = "long"]
fn test_speed_3a() {
    speed("TestSpeed3A", None);
}

/// Ops complete fast enough, with snapshots (editions after 2020).
#[test]
#[ignore = "long"]
fn test_speed_3b() {
    speed("TestSpeed3B", Some(MAXRAFTSTATE));
}
