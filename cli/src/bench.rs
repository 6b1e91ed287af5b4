//! `quorate bench`: throughput and latency, as clients see them.

use std::path::PathBuf;

use clap::Args as ClapArgs;
use quorate_tools::bench::{Error, Load, Template, measure, measure_commands};

use crate::exit::{Done, Failure, Kind};
use crate::node_url;
use crate::output;

/// `quorate bench`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// Nodes to spread the clients over; separate them with commas or repeat the option
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    #[arg(default_value = node_url::default_address(), value_parser = node_url::address)]
    node: Vec<String>,
    /// Operations that each client sends per batch
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=10_000))]
    pipeline: u16,
    /// Record every invocation and completion as JSON lines, for `quorate check`
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Send this command, such as 'HSET __key__ field __value__'. Each __key__ is a random key. If you repeat the option, one
    /// operation sends all commands
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["history", "workload", "reads"])]
    command: Vec<Template>,
    #[command(flatten)]
    load: Load,
}

/// Runs `quorate bench`.
pub(crate) fn run(args: Args) -> Done {
    let Args { node, pipeline, history, command, load } = args;
    let json = load.json;
    let report = match command.is_empty() {
        true => measure(node, load, pipeline, history),
        false => measure_commands(node, load, pipeline, command),
    };
    let report = report.map_err(|error| {
        let kind = match error {
            Error::FillWithHistory | Error::HistoryFile(..) | Error::Random(_) => Kind::Usage,
            Error::Fill(_) | Error::FillRefused(..) => Kind::Unreachable,
            _ => Kind::Refused,
        };
        Failure::new(kind, error).in_json(json)
    })?;
    let text = if json { report.to_json().to_string() } else { report.to_text() };
    let _ = output::say(text.trim_end());
    match report.nothing_done() {
        Some(_) if json => Err(Failure::unreachable("").silent()),
        Some(text) => Err(Failure::unreachable(text)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    #[test]
    fn bench_accepts_nodes_as_lists_or_as_repeated_flags() {
        let line = Line::try_parse_from(["bench", "--node", "a:1,b:2", "--node", "c:3"]).unwrap();
        assert_eq!(line.args.node, ["a:1", "b:2", "c:3"]);
        let line = Line::try_parse_from(["bench"]).unwrap();
        assert_eq!(line.args.node, ["127.0.0.1:7001"]);
    }
}
