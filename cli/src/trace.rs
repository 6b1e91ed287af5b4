//! `quorate trace`: prints or saves the steps of all actors of a cluster.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use clap::Args as ClapArgs;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_runtime::{EventView, TraceBatch};
use serde_json::json;

use crate::exit::{Done, Failure};
use crate::inspect::{self, time};
use crate::output::{say, thousands};
use crate::{clock, discovery, http, node_url, pipe};

/// `quorate trace`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// Client address or URL of any node [default: QUORATE_URL]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', value_parser = node_url::address)]
    node: Vec<String>,
    /// The debug URL of any node [default: the `quorate local` cluster on port 7001]
    #[arg(long, value_name = "URL")]
    debug: Option<String>,
    /// Save the trace for `quorate view`, instead of printing it
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Stop after this time [default: at Ctrl-C]
    #[arg(long)]
    seconds: Option<u64>,
    /// Only the actors of this node, such as 2
    #[arg(long, value_name = "NUMBER")]
    on: Option<u32>,
    /// Only the actors of this group
    #[arg(long)]
    group: Option<u32>,
    /// Only the actors of this role, such as raft
    #[arg(long)]
    role: Option<String>,
    /// Only the messages of this kind, such as Accept
    #[arg(long)]
    kind: Option<String>,
    /// The most events a second from each node; beyond it, those of the slowest commands are kept
    #[arg(long, value_name = "N", default_value_t = 1000)]
    rate: usize,
    /// Print each batch of events as one line of JSON; with --out, the summary
    #[arg(long)]
    pub(crate) json: bool,
}

/// Runs `quorate trace`.
pub(crate) fn run(args: &Args) -> Done {
    let number = |number: Option<u32>| number.map(|number| number.to_string());
    let filters = [
        ("node", number(args.on)),
        ("group", number(args.group)),
        ("role", args.role.clone()),
        ("kind", args.kind.clone()),
    ];
    let mut path = format!("/debug/v1/trace?rate={}", args.rate);
    for (name, value) in filters.iter().filter_map(|(name, value)| Some((name, value.as_ref()?))) {
        path += &format!("&{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC));
    }
    let urls = discovery::urls(args.debug.iter().cloned().collect(), &args.node);
    let stream =
        inspect::first(&urls, |url| http::stream(url, &path)).map_err(Failure::unreachable)?;
    let name = args.out.as_ref().map_or(String::new(), |path| path.display().to_string());
    let unwritable = |error| {
        Failure::usage(format!("{name} cannot be written: {error}; name another file with --out"))
    };
    // It has the names of keys.
    let private =
        |path: &PathBuf| File::options().write(true).create_new(true).mode(0o600).open(path);
    let create = |path: &PathBuf| pipe::writer(path)?.map_or_else(|| private(path), Ok);
    let mut file = args.out.as_ref().map(create).transpose().map_err(unwritable)?;
    let (begun, mut first_us, mut events, mut lost) = (clock::now(), None, 0, 0);
    let broken = |why: String| Failure::unreachable(format!("the trace has ended: {why}"));
    for (number, line) in BufReader::new(stream).lines().enumerate() {
        let line = line.map_err(|error| broken(error.to_string()))?;
        let Some(json) = line.strip_prefix("data: ") else { continue };
        let batch: TraceBatch =
            serde_json::from_str(json).map_err(|error| broken(error.to_string()))?;
        (events, lost) = (events + batch.events.len() as u64, lost + batch.lost);
        if let Some(file) = &mut file {
            // One write for each line, so that Ctrl-C leaves a whole file.
            file.write_all(format!("{json}\n").as_bytes()).map_err(unwritable)?;
            if number == 0 {
                let _ = writeln!(
                    io::stderr(),
                    "recording; Ctrl-C ends it, and `quorate view {}` shows it",
                    crate::output::quoted(&name.to_string())
                );
            }
        } else if print(&batch, args.json.then_some(json), &mut first_us).is_err() {
            return Ok(());
        }
        if args.seconds.is_some_and(|seconds| begun.elapsed().as_secs() >= seconds) {
            break;
        }
    }
    if file.is_some() {
        let answer = json!({ "file": name, "events": events, "lost": lost });
        let (events, lost) = (thousands(events), thousands(lost));
        let text = format!("{name} has {events} events; {lost} were left out");
        let _ = crate::exit::print(args.json, &answer, &text);
    }
    Ok(())
}

fn print(batch: &TraceBatch, json: Option<&str>, first_us: &mut Option<u64>) -> io::Result<()> {
    if let Some(json) = json {
        return say(json);
    }
    if batch.lost > 0 {
        say(&format!(
            "({} events are left out; see --rate and the filters)",
            thousands(batch.lost)
        ))?;
    }
    batch
        .events
        .iter()
        .try_for_each(|event| say(&line(event, *first_us.get_or_insert(event.at_us))))
}

fn line(event: &EventView, first_us: u64) -> String {
    let (us, actor) =
        (event.at_us.saturating_sub(first_us), event.actor.as_deref().unwrap_or_default());
    let from = event.from.as_ref().map_or(String::new(), |from| format!("{from} → "));
    // Text from a client must not send control sequences to the terminal.
    let text = event.text.replace(char::is_control, "\u{fffd}");
    let times = format!("waited {}, ran {}", time(event.wait_us), time(event.run_us));
    format!("{:>4}.{:06} {from}{actor}  {text}  ({times})", us / 1_000_000, us % 1_000_000)
}
