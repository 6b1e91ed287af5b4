//! Shared code of the key/value lab suites: recording clerks, the final linearizability check, and
//! tests common to all editions.

#![allow(dead_code, unreachable_pub, reason = "each test binary uses its own part of this")]

use std::time::Duration;

use quorate_node::config::Engine;
use quorate_protocol::NodeId;
use quorate_sim::{Client, Entrance, Record, Recorded, World, kv_scenario::Row};
use quorate_test_support::size::{sample_in_turn, sized};
use tokio::time::timeout;

const SECOND: Duration = Duration::from_secs(1);

/// Defines one test per row: lab name, number of clerks and servers, flags, and snapshot threshold
/// in bytes.
macro_rules! rows {
    ($($(#[$doc:meta])* $test:ident: $scenario:ident, $name:literal, $clerks:literal clerks,
       $servers:literal servers, [$($is:ident),*], $maxraftstate:expr;)*) => {$(
        $(#[$doc])*
        #[test]
        fn $test() {
            let row = quorate_sim::kv_scenario::Row {
                name: $name,
                clerks: $clerks,
                servers: $servers,
                maxraftstate: $maxraftstate,
                ..Default::default()
            };
            $(let row = quorate_sim::kv_scenario::Row { $is: true, ..row };)*
            $scenario(row);
        }
    )*};
}
pub(crate) use rows;

/// The two kinds of clerks that the editions have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edition {
    /// Until 2020: Put, Append and Get. A retry takes effect once.
    Sessions,
    /// Since 2024: Get, and Put at a version, which may end as ErrMaybe.
    Versions,
}

/// A simulated cluster whose clerks record their history.
#[derive(Clone)]
pub struct Lab {
    pub world: World,
    record: Record,
    edition: Edition,
}

/// Runs a test and checks that its history is linearizable. Also fails if the checker exceeds its
/// budget.
pub async fn judged(world: World, edition: Edition, test: impl AsyncFn(Lab)) {
    let lab = Lab { record: Record::new(&world), world, edition };
    test(lab.clone()).await;
    lab.record.check();
}

/// Odd seeds go through the gateways, and even ones use the labs' clerks. In a soak, each seed does both.
pub fn entrances_of_seed(seed: u64) -> &'static [Entrance] {
    let both = &[Entrance::Clerk, Entrance::Gateway];
    sized(&both[seed as usize % 2..][..1], both)
}

/// Like [`entrances_of_seed`], while the engines take turns. Two seeds thus reach both engines and both entrances.
pub fn entrances(seed: u64, engine: Engine) -> &'static [Entrance] {
    if sample_in_turn(&Engine::ALL, seed as usize).contains(&engine) {
        entrances_of_seed(seed)
    } else {
        &[]
    }
}

/// Runs a lab test with both entrances and engines, and checks its history.
pub fn row(row: Row, edition: Edition, test: impl AsyncFn(Lab)) {
    row.run_through(entrances, async |world| judged(world, edition, &test).await);
}

impl Lab {
    /// A clerk that knows these servers.
    pub fn clerk(&self, servers: Vec<NodeId>) -> Recorded {
        let client = match self.edition {
            Edition::Sessions => Client::new(&self.world, servers),
            Edition::Versions => Client::sessionless(&self.world, servers),
        };
        self.record.client(client)
    }

    /// A clerk that knows all servers.
    pub fn full(&self) -> Recorded {
        self.clerk(self.world.servers())
    }

    /// A clerk that knows all servers, in random order.
    pub fn shuffled(&self) -> Recorded {
        self.clerk(self.world.shuffled())
    }

    /// Returns one clerk per server, each pinned to that server.
    pub fn pinned(&self) -> Vec<Recorded> {
        self.world.servers().into_iter().map(|server| self.clerk(vec![server])).collect()
    }

    /// Runs the edition's Put. A versioned Put starts at `version` and retries at later ones.
    /// Returns the new version, if known.
    async fn put(&self, clerk: &Recorded, key: &str, value: &str, version: u64) -> Option<u64> {
        match self.edition {
            Edition::Sessions => {
                clerk.put(key, value).await;
                None
            }
            Edition::Versions => Some(clerk.put_at_least_once(key, value, version).await),
        }
    }
}

/// The value of a key: "" when absent.
pub async fn value(clerk: &Recorded, key: &str) -> String {
    let value = clerk.get(key).await.map(|found| found.value).unwrap_or_default();
    String::from_utf8_lossy(&value).into_owned()
}

/// Asserts a key's value.
pub async fn check(clerk: &Recorded, key: &str, expected: &str) {
    assert_eq!(value(clerk, key).await, expected, "Get({key})");
}

/// Asserts a key's value, and its version if given.
pub async fn check_at(clerk: &Recorded, key: &str, value: &str, version: Option<u64>) {
    let found = clerk.get(key).await.map(|found| (found.value, found.version.0));
    let version = version.or(found.as_ref().map(|(_, version)| *version)).unwrap_or_default();
    assert_eq!(found, Some((value.to_string().into(), version)), "Get({key})");
}

/// Progress in majority; no progress in minority; completion after heal. The Put and the Get must
/// finish within 3 s after the labs' 1 s sleep. The labs do not really wait for the Get.
pub fn one_partition(one: Row, edition: Edition) {
    row(one, edition, async |lab| {
        let world = &lab.world;
        let all = lab.shuffled();
        let first = lab.put(&all, "1", "13", 0).await;
        let leader = world.leader().await.expect("somebody has carried out the Put");
        let mut rest = world.servers();
        rest.retain(|node| *node != leader);
        let minority = vec![leader, rest.remove(0)];
        world.net.partition(vec![minority.clone(), rest.clone()]);
        let majority = lab.clerk(rest);
        let second = lab.put(&majority, "1", "14", first.unwrap_or_default()).await;
        check_at(&majority, "1", "14", second).await;

        let (a, b) = (lab.clerk(minority.clone()), lab.clerk(minority));
        let put = {
            let lab = lab.clone();
            world.spawn(async move { lab.put(&a, "1", "15", second.unwrap_or_default()).await })
        };
        let get = world.spawn(async move { value(&b, "1").await });
        world.sleep_ms(1000).await;
        assert!(!put.is_finished(), "a Put was carried out by a minority");
        assert!(!get.is_finished(), "a Get was carried out by a minority");
        check_at(&majority, "1", "14", second).await;
        let third = lab.put(&majority, "1", "16", second.unwrap_or_default()).await;
        check_at(&majority, "1", "16", third).await;
        assert!(!put.is_finished() && !get.is_finished());

        world.net.heal();
        world.sleep_ms(1000).await;
        let last = timeout(3 * SECOND, put).await.expect("the Put completes within 1 s + 3 s");
        let last = last.expect("and succeeds");
        let got = timeout(3 * SECOND, get).await.expect("the Get completes within 1 s + 3 s");
        let got = got.expect("and succeeds");
        assert!(got == "16" || got == "15", "the Get was answered {got:?}");
        check_at(&all, "1", "15", last).await;
        one.check_sizes(world).await;
    });
}

/// A server that lagged behind catches up by a snapshot.
pub fn snapshot_rpc(rpc: Row, edition: Edition) {
    row(rpc, edition, async |lab| {
        let world = &lab.world;
        let nodes: Vec<NodeId> = world.servers();
        let pair = |a: usize, b: usize| vec![nodes[a], nodes[b]];
        // Every key is put once.
        let version = Some(1);
        let all = lab.shuffled();
        lab.put(&all, "a", "A", 0).await;
        check_at(&all, "a", "A", version).await;

        world.net.partition(vec![pair(0, 1), vec![nodes[2]]]);
        let clerk = lab.clerk(pair(0, 1));
        for i in 0..50 {
            lab.put(&clerk, &i.to_string(), &i.to_string(), 0).await;
        }
        world.sleep_ms(1000).await;
        lab.put(&clerk, "b", "B", 0).await;
        // The majority has discarded most of its log.
        rpc.check_sizes(world).await;

        // Form a majority that depends on the lagging server.
        world.net.partition(vec![pair(0, 2), vec![nodes[1]]]);
        let clerk = lab.clerk(pair(0, 2));
        lab.put(&clerk, "c", "C", 0).await;
        lab.put(&clerk, "d", "D", 0).await;
        for (key, value) in [("a", "A"), ("b", "B"), ("1", "1"), ("49", "49")] {
            check_at(&clerk, key, value, version).await;
        }
        // The server that lagged also serves reads.
        check_at(&lab.clerk(vec![nodes[2]]), "49", "49", version).await;

        world.net.heal();
        lab.put(&all, "e", "E", 0).await;
        for (key, value) in [("c", "C"), ("d", "D"), ("e", "E"), ("1", "1")] {
            check_at(&all, key, value, version).await;
        }
        rpc.check_sizes(world).await;
    });
}

/// Runs 1000 sequential operations. Requires at least 30 per second, and at most 0.5 s each. `one`
/// receives a clerk and the operation's number.
pub async fn speed(lab: &Lab, one: impl AsyncFn(&Recorded, u64)) -> Recorded {
    const OPERATIONS: u32 = 1000;
    let clerk = lab.full();
    assert_eq!(clerk.get("x").await, None);
    let began = lab.world.elapsed();
    for n in 0..OPERATIONS {
        let asked = lab.world.elapsed();
        one(&clerk, n.into()).await;
        let took = lab.world.elapsed() - asked;
        assert!(took < Duration::from_millis(500), "{took:?} for operation {n}");
    }
    let mean = (lab.world.elapsed() - began) / OPERATIONS;
    assert!(mean <= Duration::from_micros(33_300), "{mean:?} for one operation");
    clerk
}
