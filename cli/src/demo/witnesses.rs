//! Clients that read and write throughout the demo, and record their history.

use std::sync::{Arc, Mutex, PoisonError, atomic::AtomicBool, atomic::Ordering::Relaxed};
use std::time::{Duration, Instant};

use quorate_client::Client;
use quorate_history::{History, Input, Moments, Operation, Outcome, Output};
use tokio::runtime::Runtime;

use crate::clock;
use crate::exit::Failure;

/// Each client's pause between two operations.
const PACE: Duration = Duration::from_millis(10);

struct Shared {
    begun: Instant,
    is_stopped: AtomicBool,
    moments: Mutex<Moments>,
}

impl Shared {
    fn now(&self) -> u64 {
        let mut moments = self.moments.lock().unwrap_or_else(PoisonError::into_inner);
        moments.take(self.begun.elapsed().as_micros() as u64)
    }
}

pub(super) struct Witnesses {
    shared: Arc<Shared>,
    threads: Vec<std::thread::JoinHandle<Result<Vec<Operation>, Failure>>>,
}

impl Witnesses {
    /// Starts one client for each list of addresses.
    pub(super) fn start(addresses: impl Iterator<Item = String>) -> Witnesses {
        let shared = Arc::new(Shared {
            begun: clock::now(),
            is_stopped: AtomicBool::new(false),
            moments: Mutex::default(),
        });
        let start = |(nodes, name): (String, u64)| {
            let shared = shared.clone();
            std::thread::spawn(move || runtime()?.block_on(work(&nodes, name, &shared)))
        };
        Witnesses { threads: addresses.zip(1..).map(start).collect(), shared }
    }

    /// Stops the clients, and returns what they saw.
    pub(super) fn finish(self) -> Result<History, Failure> {
        self.shared.is_stopped.store(true, Relaxed);
        let ops =
            self.threads.into_iter().map(|thread| thread.join().expect("a client does not panic"));
        Ok(History { ops: ops.collect::<Result<Vec<_>, _>>()?.concat() })
    }
}

pub(super) fn runtime() -> Result<Runtime, Failure> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Failure::refused)
}

async fn work(nodes: &str, name: u64, shared: &Shared) -> Result<Vec<Operation>, Failure> {
    let client = Client::connect(nodes).await.map_err(Failure::refused)?;
    let mut ops = vec![];
    for turn in (0u64..).take_while(|_| !shared.is_stopped.load(Relaxed)) {
        let (key, value, invoked) =
            (format!("witness:{}", turn / 2 % 3), format!("{name}.{turn}"), shared.now());
        let (input, output) = if turn % 2 == 0 {
            (
                Input::Put { value: value.as_bytes().into() },
                client.set(&key, &value).await.map(|()| Output::Done),
            )
        } else {
            let output = |value: Vec<u8>| Output::Value { value: value[..].into(), version: None };
            (Input::Get, client.get(&key).await.map(|found| found.map_or(Output::Absent, output)))
        };
        let outcome = output
            .map_or(Outcome::Unknown, |output| Outcome::Returned { at: shared.now(), output });
        ops.push(Operation { client: name, key: key.as_bytes().into(), input, invoked, outcome });
        tokio::time::sleep(PACE).await;
    }
    Ok(ops)
}
