//! `quorate view`: opens a saved trace, or a simulator's schedule, in the page.

use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;

use clap::Args as ClapArgs;
use quorate_runtime::TraceBatch;
use quorate_sim::chaos::{Schedule, play_recorded};
use serde_json::json;

use crate::exit::{Done, Failure, print};
use crate::output::thousands;

/// The maximum size of a trace. A browser cannot hold a longer string.
const BYTES_MAX: u64 = 256 << 20;

/// `quorate view`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// A file of `quorate trace --out` or of a failed test, or a schedule of `quorate sim`
    file: PathBuf,
    /// The port on 127.0.0.1 to serve the page at [default: a free one]
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    port: u16,
    /// Play a schedule with this planted bug; only debug builds have them
    #[arg(long, value_name = "BUG")]
    plant: Option<String>,
    /// Print the page's address as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Runs `quorate view`.
pub(crate) fn run(args: &Args) -> Done {
    let (trace, events) =
        load(args).map_err(|why| Failure::usage(format!("{}: {why}", args.file.display())))?;
    let refused =
        |error| Failure::refused(format!("the page cannot be served: {error}; see --port"));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port)).map_err(refused)?;
    let url = format!("http://{}/", listener.local_addr().map_err(refused)?);
    let count = thousands(events as u64);
    let text = format!("Open {url} to step through {count} events. Ctrl-C ends it.");
    let _ = print(args.json, &json!({ "url": url, "events": events }), &text);
    quorate_dashboard::serve_replay(listener, trace.into()).map_err(refused)
}

/// Returns the trace as the page reads it, and the number of its events.
fn load(args: &Args) -> Result<(String, usize), Failure> {
    let too_large = || {
        Failure::usage(format!(
            "a trace may have {} MiB; record less, or use filters",
            BYTES_MAX >> 20
        ))
    };
    if fs::metadata(&args.file).map_err(Failure::usage)?.len() > BYTES_MAX {
        return Err(too_large());
    }
    let text = fs::read_to_string(&args.file).map_err(|error| {
        Failure::usage(format!("{error}; expected a trace or a schedule in UTF-8"))
    })?;
    let text = text.trim_start_matches('\u{feff}');
    if text.trim_start().starts_with("{\"version\"") {
        return count(text).map(|events| (text.into(), events));
    }
    let schedule = Schedule::parse(text)
        .map_err(|error| Failure::usage(format!("not a trace, and {error}")))?;
    args.plant.as_deref().map(plant).transpose()?;
    let (_, events) = play_recorded(&schedule);
    let trace = quorate_sim::trace_file(&events);
    if trace.len() as u64 > BYTES_MAX { Err(too_large()) } else { Ok((trace, events.len())) }
}

/// Checks each line of a trace, and counts the events.
fn count(trace: &str) -> Result<usize, Failure> {
    let lines = trace.lines().zip(1..).filter(|(line, _)| !line.trim().is_empty());
    let events = lines.map(|(line, number)| match serde_json::from_str::<TraceBatch>(line) {
        Ok(batch) if batch.version == TraceBatch::default().version => Ok(batch.events.len()),
        Ok(batch) => Err(Failure::usage(format!(
            "line {number} has version {}; open it with a newer quorate",
            batch.version
        ))),
        Err(error) => {
            Err(Failure::usage(format!("line {number} is damaged ({error}); remove that line")))
        }
    });
    events.sum()
}

#[cfg(debug_assertions)]
fn plant(name: &str) -> Done {
    use quorate_protocol::planted_bugs::{Bug, plant};
    let bug = Bug::ALL.iter().find(|bug| bug.name() == name);
    let unknown = format!("no bug `{name}`; protocol/src/planted_bugs.rs lists them");
    plant(Some(*bug.ok_or(Failure::usage(unknown))?));
    Ok(())
}

#[cfg(not(debug_assertions))]
fn plant(_: &str) -> Done {
    Err(Failure::usage("this build has no planted bugs; use `cargo run -- view`"))
}
