//! Redis clients that read and write at random and record their history.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    thread,
    time::Instant,
};

use quorate_history::{
    Blob, Budget, History, Input, Operation, Outcome, Output, Verdict, check_within,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{connect, now, pause};

/// The shared history and settings of a test's clients.
pub struct Load {
    pub begin: Instant,
    pub ops: Mutex<Vec<Operation>>,
    pub stop: AtomicBool,
    pub acknowledged: AtomicU64,
    /// Counts of errors that guarantee no execution, by error code.
    pub refused: Mutex<BTreeMap<String, u64>>,
    /// Counts of unknown outcomes, by error.
    pub unknown: Mutex<BTreeMap<String, u64>>,
    /// The time of the latest acknowledged write, in microseconds since `begin`.
    pub last_ack: AtomicU64,
    /// Each client's pause between operations, in milliseconds.
    pub pace_ms: AtomicU64,
    /// One value in ten is padded with up to this many bytes.
    pub value_bytes_max: AtomicU64,
}

impl Load {
    pub fn new() -> Arc<Load> {
        Arc::new(Load {
            begin: now(),
            ops: Mutex::default(),
            stop: AtomicBool::new(false),
            acknowledged: AtomicU64::new(0),
            refused: Mutex::default(),
            unknown: Mutex::default(),
            last_ack: AtomicU64::new(0),
            pace_ms: AtomicU64::new(0),
            value_bytes_max: AtomicU64::new(0),
        })
    }

    pub fn micros(&self) -> u64 {
        self.begin.elapsed().as_micros() as u64
    }
}

pub fn blob(text: &str) -> Blob {
    text.as_bytes().into()
}

/// Padding for long values.
const FILLER: &str = "~";

/// Returns a unique name that includes the padding length, and the padded value.
fn value(name: &str, bytes: usize) -> (String, String) {
    let name = format!("{name}:{bytes} ");
    let long = format!("{name}{}", FILLER.repeat(bytes));
    (name, long)
}

/// Checks the length of a value's padding and strips it.
fn names(found: &str) -> String {
    let names = found.replace(FILLER, "");
    let of = |name: &str| name.rsplit_once(':').and_then(|(_, bytes)| bytes.parse::<usize>().ok());
    let announced: usize = names.split_whitespace().filter_map(of).sum();
    assert_eq!(found.len() - names.len(), announced, "bytes of a value are lost: {names}");
    names
}

/// Whether an error guarantees that the command was not executed.
pub fn certainly_not(error: &redis::RedisError) -> bool {
    matches!(error.code(), Some("CLUSTERDOWN" | "TRYAGAIN" | "REFUSED" | "MISCONF" | "ERR"))
}

/// Runs a client that reads and writes a few keys through any available node. Values include `id`
/// and `seed`, so they are unique across rounds.
pub fn client(load: Arc<Load>, id: u64, nodes: Vec<SocketAddr>, seed: u64, keys: u64) {
    let mut rng = StdRng::seed_from_u64(seed ^ id);
    let mut connection = None;
    let mut node = id as usize;
    let mut count = 0;
    while !load.stop.load(SeqCst) {
        let Some(open) = &mut connection else {
            node += 1;
            connection = connect(nodes[node % nodes.len()]).ok();
            if connection.is_none() {
                pause(10);
            }
            continue;
        };
        count += 1;
        let pace = load.pace_ms.load(SeqCst);
        if pace > 0 {
            pause(pace);
        }
        let number = rng.random_range(0..keys);
        let key = format!("key{number}");
        let longest = load.value_bytes_max.load(SeqCst);
        let bytes = match longest > 0 && rng.random_ratio(1, 10) {
            // Every order of magnitude is equally likely.
            true => longest >> rng.random_range(0..=longest.ilog2()),
            false => 0,
        };
        let (name, long) = value(&format!("{id}.{seed:x}.{count}"), bytes as usize);
        let invoked = load.micros();
        let (input, result) = match rng.random_range(0..100) {
            0..40 => {
                let read = redis::cmd("GET").arg(&key).query::<Option<String>>(open);
                let read = read.map(|value| match value {
                    Some(value) => Output::Value { value: blob(&names(&value)), version: None },
                    None => Output::Absent,
                });
                (Input::Get, read)
            }
            40..70 => {
                let put = redis::cmd("SET").arg(&key).arg(&long).query::<()>(open);
                (Input::Put { value: blob(&name) }, put.map(|()| Output::Done))
            }
            // A key gets appends or deletes, never both. With unknown outcomes, the mix is slow to
            // check.
            70.. if number % 2 == 0 => {
                let (name, _) = value(&format!("{id}.{seed:x}.{count}"), 0);
                let append = redis::cmd("APPEND").arg(&key).arg(&name).query::<u64>(open);
                (Input::Append { value: blob(&name) }, append.map(|_| Output::Done))
            }
            _ => {
                let delete = redis::cmd("DEL").arg(&key).query::<u64>(open);
                (Input::Delete, delete.map(|n| Output::Deleted { present: n == 1 }))
            }
        };
        let at = load.micros();
        let outcome = match result {
            Ok(output) => {
                if !matches!(input, Input::Get) {
                    load.acknowledged.fetch_add(1, SeqCst);
                    load.last_ack.fetch_max(at, SeqCst);
                }
                Outcome::Returned { at, output }
            }
            Err(error) if certainly_not(&error) => {
                let code = error.code().unwrap_or_default().to_string();
                let first = || {
                    println!("the first refusal of its kind, at {} ms: {error}", at / 1000);
                    0
                };
                *load.refused.lock().unwrap().entry(code).or_insert_with(first) += 1;
                pause(5);
                continue;
            }
            Err(error) => {
                connection = None;
                let said = error.code().map_or_else(|| "connection lost".into(), str::to_string);
                *load.unknown.lock().unwrap().entry(said).or_default() += 1;
                Outcome::Unknown
            }
        };
        let op = Operation { client: id, key: blob(&key), input, invoked, outcome };
        load.ops.lock().unwrap().push(op);
    }
}

pub fn clients(
    load: &Arc<Load>,
    count: u64,
    nodes: &[SocketAddr],
    seed: u64,
    keys: u64,
) -> Vec<thread::JoinHandle<()>> {
    (0..count)
        .map(|id| {
            let (load, nodes) = (load.clone(), nodes.to_vec());
            thread::spawn(move || client(load, id, nodes, seed, keys))
        })
        .collect()
}

pub fn judge(load: &Load) {
    let ops = std::mem::take(&mut *load.ops.lock().unwrap());
    let count = ops.len();
    match check_within(&History { ops }, Budget::default()) {
        Verdict::Linearizable => println!("{count} operations: linearizable"),
        Verdict::Violation(window) => panic!("not linearizable:\n{}", window.text()),
        verdict => panic!("{verdict:?}"),
    }
}
