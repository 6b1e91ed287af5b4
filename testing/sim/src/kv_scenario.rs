//! The scenario shared by most of the labs' fault-tolerant key/value tests (6.824 2016-20, Lab 3;
//! 6.5840 2026, Lab 4): clients run while the network is partitioned and all servers are killed and
//! restarted.

use std::{cell::Cell, rc::Rc, time::Duration};

use quorate_node::config::Engine;

use crate::{
    gateways::Entrance,
    options::Options,
    seeds::for_each_seed,
    world::{ENGINES, World, run},
};

/// The range of network latency in milliseconds. The labs' networks add no delay to real processing
/// time. A few milliseconds give clients a similar throughput.
const DELAY_MS: (u64, u64) = (1, 5);
/// The time limit for one row, as in the labs.
const ROW_MAX: Duration = Duration::from_secs(120);
/// Time for a restarted server to hear from its leader: an election and a heartbeat.
const LEADER_CONTACT_MAX: Duration = Duration::from_secs(2);

/// The parameters of one test, a row in the labs' tables.
#[derive(Clone, Copy, Debug, Default)]
pub struct Row {
    /// The name of the test.
    pub name: &'static str,
    /// The number of concurrent clients.
    pub clerks: usize,
    /// The number of servers.
    pub servers: u32,
    /// Whether the network loses requests and answers.
    pub is_unreliable: bool,
    /// Whether all servers are killed and started again.
    pub has_restarts: bool,
    /// Whether the network splits in two, differently every second.
    pub has_partitions: bool,
    /// Bytes of log at which a snapshot is due; `None` for never.
    pub maxraftstate: Option<u64>,
    /// Whether the clients share many keys, drawn at random.
    pub has_random_keys: bool,
    /// Whether the log is limited to 2 times `maxraftstate`, as before 2020, instead of 8 times.
    pub is_strict: bool,
}

impl Row {
    /// Runs `test` for this row in a new world for every engine and seed. With odd seeds, reads use
    /// barriers. With even seeds they go through the log, as in the labs.
    pub fn run(self, test: impl AsyncFn(World)) {
        self.run_through(|_, _| &[Entrance::Clerk], test);
    }

    /// Like [`Row::run`], with the entrances that each seed and engine select.
    pub fn run_through(
        self,
        entrances: fn(u64, Engine) -> &'static [Entrance],
        test: impl AsyncFn(World),
    ) {
        for_each_seed(self.name, 2, |seed| {
            for (entrance, engine) in ENGINES
                .into_iter()
                .flat_map(|engine| entrances(seed, engine).iter().map(move |it| (it, engine)))
            {
                let log_bytes_max = self.maxraftstate.unwrap_or(u64::MAX);
                let options = Options {
                    engine,
                    log_bytes_max,
                    reads_in_log: seed.is_multiple_of(2),
                    ..Options::servers(self.servers)
                };
                run(seed, options, async |world| {
                    let (at_least, at_most) = DELAY_MS;
                    let ms = Duration::from_millis;
                    world.net.set_delay(ms(at_least), ms(at_most));
                    world.net.set_lossy(self.is_unreliable);
                    entrance.start_all(&world).await;
                    test(world.clone()).await;
                    assert!(world.elapsed() < ROW_MAX, "{}: {:?}", self.name, world.elapsed());
                });
            }
        });
    }

    /// Runs one iteration. Each client works until the stop flag is set, then finishes its pending
    /// operation. `clerk` receives the client's number and the flag.
    ///
    /// # Panics
    /// If a client panics.
    pub async fn iterate<T: 'static, F: Future<Output = T> + 'static>(
        &self,
        world: &World,
        work: Duration,
        clerk: impl Fn(usize, Rc<Cell<bool>>) -> F,
    ) -> Vec<T> {
        let stop = Rc::new(Cell::new(false));
        let clerks: Vec<_> =
            (0..self.clerks).map(|i| world.spawn(clerk(i, stop.clone()))).collect();
        let ended = Rc::new(Cell::new(false));
        let mut partitioner = None;
        if self.has_partitions {
            world.sleep_ms(1000).await;
            partitioner = Some(world.spawn(world.clone().repartition(ended.clone())));
        }
        tokio::time::sleep(work).await;
        stop.set(true);
        ended.set(true);
        if let Some(partitioner) = partitioner {
            partitioner.await.expect("it only waits");
            // A request sent to a minority completes only after its servers reconnect.
            world.sleep_ms(1000).await;
        }
        if self.has_restarts {
            world.restart_all().await;
        }
        let mut results = vec![];
        for clerk in clerks {
            results.push(clerk.await.expect("a client of this row failed"));
        }
        results
    }

    /// Checks the labs' size bounds. The log is at most 8 times the snapshot threshold, or 2 times
    /// for a strict row. If snapshots are disabled, none may exist.
    ///
    /// # Panics
    /// If a bound is broken.
    pub async fn check_sizes(&self, world: &World) {
        match self.maxraftstate {
            Some(max) => {
                let times = if self.is_strict { 2 } else { 8 };
                // A restarted server may hold a large batch of entries that it does not yet know to
                // be committed.
                let restarted = tokio::time::Instant::now();
                let mut size = world.log_size().await;
                while self.has_restarts
                    && size > times * max
                    && restarted.elapsed() < LEADER_CONTACT_MAX
                {
                    world.sleep_ms(10).await;
                    size = world.log_size().await;
                }
                assert!(size <= times * max, "{}: {size} bytes of log, {times} x {max}", self.name);
            }
            None => {
                let size = world.snapshot_size();
                assert_eq!(size, 0, "{}: a snapshot, though there must be none", self.name);
            }
        }
    }
}
