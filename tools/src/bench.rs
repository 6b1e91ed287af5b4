//! Measures throughput and latency, as clients see them.
//!
//! All clients run on one thread, because the load generator often shares the machine with the
//! measured system. Each batch costs one write and one read.

mod client;
mod history;
mod pace;
mod plan;
mod progress;
mod report;
mod template;

use std::cell::RefCell;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use quorate_client::{Value, encode};
use tokio::task::{JoinSet, LocalSet};

use self::client::Shared;
use self::history::History;
pub use self::plan::Load;
use self::plan::{Source, key};
pub use self::report::Report;
use self::report::Tally;
pub use self::template::{Template, TemplateError};
use crate::clock;
use crate::remote::{Client, RequestError};

/// After the run, pending replies are awaited until none has come for this long.
const GRACE: Duration = Duration::from_secs(12);
/// The number of keys per batch during `--fill`.
const FILL: u64 = 256;
/// The reply timeout during `--fill`.
const FILL_LIMIT: Duration = Duration::from_secs(60);

/// Why a benchmark has no report.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Two options conflict.
    #[error("--fill cannot be used with --history, which needs keys that start out absent")]
    FillWithHistory,
    /// The history's file cannot be created.
    #[error("{0} cannot be written: {1}")]
    HistoryFile(PathBuf, io::Error),
    /// The system gives no random number for the history's keys.
    #[error(transparent)]
    Random(#[from] rand::rngs::SysError),
    /// The runtime cannot start.
    #[error(transparent)]
    Runtime(io::Error),
    /// A request of `--fill` has failed.
    #[error(transparent)]
    Fill(#[from] RequestError),
    /// The node sent this error reply during `--fill`.
    #[error("{0}: {1}")]
    FillRefused(String, String),
    /// A write to the history has failed.
    #[error("the history is incomplete: {0}")]
    HistoryIncomplete(io::Error),
}

/// Runs `load` against `nodes` in batches of `pipeline` operations, and records them in `history`.
pub fn measure(
    nodes: Vec<String>,
    load: Load,
    pipeline: u16,
    history: Option<PathBuf>,
) -> Result<Report, Error> {
    run(nodes, load, pipeline, history, vec![])
}

/// Like [`measure`]. Each operation sends all `commands`, unless there are none.
pub fn measure_commands(
    nodes: Vec<String>,
    load: Load,
    pipeline: u16,
    commands: Vec<Template>,
) -> Result<Report, Error> {
    run(nodes, load, pipeline, None, commands)
}

fn run(
    nodes: Vec<String>,
    load: Load,
    pipeline: u16,
    history: Option<PathBuf>,
    commands: Vec<Template>,
) -> Result<Report, Error> {
    if history.is_some() && load.fill {
        return Err(Error::FillWithHistory);
    }
    let history = history.map(|path| History::create(&path)).transpose()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(Error::Runtime)?;
    if load.fill {
        fill(&nodes[0], &load)?;
    }
    LocalSet::new().block_on(&runtime, async move {
        let from = clock::now() + load.warmed();
        let until = from + load.measured();
        let tally = Rc::new(RefCell::new(Tally::new(from, until)));
        let history = history.map(RefCell::new);
        let shared =
            Rc::new(Shared { nodes, load, pipeline, commands, tally: tally.clone(), history });
        let progress = tokio::task::spawn_local(progress::show(tally.clone(), shared.load.clone()));
        let mut clients = JoinSet::new();
        for number in 0..shared.load.clients {
            clients.spawn_local(client::run(shared.clone(), number.into()));
        }
        let (mut deadline, mut done) = (until, None);
        while !clients.is_empty() && done != Some(tally.borrow().done()) {
            let all = async { while clients.join_next().await.is_some() {} };
            done = (deadline > until).then(|| tally.borrow().done());
            // The loop finds the clients that have not ended by then.
            let _ = tokio::time::timeout_at(deadline.into(), all).await;
            deadline += GRACE;
        }
        progress.abort();
        let _ = progress.await;
        (0..clients.len()).for_each(|_| tally.borrow_mut().record_error("no answer"));
        clients.shutdown().await;
        let shared = Rc::into_inner(shared).expect("the clients are gone");
        let finished = shared.history.map_or(Ok(()), |history| history.into_inner().finish());
        finished.map_err(Error::HistoryIncomplete)?;
        drop(shared.tally);
        let tally = Rc::into_inner(tally).expect("all clients have ended").into_inner();
        let mut report = tally.report("quorate", &shared.load, pipeline);
        report.commands = shared.commands.iter().map(|command| command.text().into()).collect();
        Ok(report)
    })
}

/// Writes every key once.
fn fill(node: &str, load: &Load) -> Result<(), Error> {
    let mut client = Client::connect(node, FILL_LIMIT)?;
    let mut source = Source::new(load, u64::MAX);
    for first in (0..load.keys).step_by(FILL as usize) {
        let (mut out, batch) = (Vec::new(), first..load.keys.min(first + FILL));
        for number in batch.clone() {
            encode(&[b"SET", &key(number), source.value()], &mut out);
        }
        let answers = client.ask_all(&out, (batch.end - batch.start) as usize);
        for answer in answers? {
            match answer {
                Value::Bytes(status) if status == b"OK" => {}
                Value::Error(text) => return Err(Error::FillRefused(node.into(), text)),
                other => return Err(RequestError::Unexpected(node.into(), other, "SET").into()),
            }
        }
    }
    Ok(())
}
