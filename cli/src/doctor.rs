//! `quorate doctor`: diagnoses a machine and its node, and suggests fixes.

use std::path::PathBuf;

use clap::Args as ClapArgs;
use quorate_tools::doctor::{Section, examine, show, to_json};

use crate::exit::{Done, Failure};
use crate::{discovery, output};

/// The exit codes, for --help.
pub(crate) const HELP: &str = "Exit codes: 0 nothing is wrong, though there may be warnings; \
    1 something is wrong; 2 usage, or there is nothing to examine";

/// `quorate doctor`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// The node's configuration [default: /etc/quorate/node.toml, or else the `quorate local`
    /// cluster on port 7001]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// Runs `quorate doctor`.
pub(crate) fn run(args: &Args) -> Done {
    let sections = examine(args.config.as_deref(), &discovery::local_clients())
        .map_err(|error| Failure::usage(error).in_json(args.json))?;
    let text = match args.json {
        true => to_json(&sections).to_string(),
        false => show(&sections, output::colours()),
    };
    let _ = output::say(text.trim_end());
    match sections.iter().any(Section::is_wrong) {
        true => Err(Failure::refused("something is wrong").silent()),
        false => Ok(()),
    }
}
