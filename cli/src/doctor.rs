//! `quorate doctor`: diagnoses a machine and its node, and suggests fixes.

use std::path::{Path, PathBuf};

use clap::Args as ClapArgs;
use quorate_tools::doctor::{INSTALLED, Section, examine, examine_remote, show, to_json};

use crate::exit::{Done, Failure};
use crate::{discovery, node_url, output, setup};

/// The exit codes, for --help.
pub(crate) const HELP: &str = "Exit codes: 0 nothing is wrong, though there may be warnings; \
    1 something is wrong; 2 usage, or there is nothing to examine";

/// `quorate doctor`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// The node's configuration [default: /etc/quorate/node.toml, or else the `quorate local`
    /// cluster on port 7001, or else quorate-node/node.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Examine only the cluster, through this node, from any machine [default: QUORATE_URL, unless a node is installed]
    #[arg(long, value_name = "HOST:PORT", value_parser = node_url::address, conflicts_with = "config")]
    node: Option<String>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Runs `quorate doctor`.
pub(crate) fn run(args: &Args) -> Done {
    let has_own = args.config.is_some() || Path::new(INSTALLED).exists();
    let sections = match args.node.clone().or(discovery::of_url().filter(|_| !has_own)) {
        Some(node) => examine_remote(&node).map(|section| vec![section]).map_err(Failure::refused),
        None => {
            let of = |config: Option<&Path>| examine(config, &discovery::local_clients());
            let fallback = setup::default_config().filter(|_| !has_own);
            of(args.config.as_deref())
                .or_else(|error| fallback.map_or(Err(error), |config| of(Some(&config))))
                .map_err(Failure::usage)
        }
    }?;

    let _ = output::say_styled(&match args.json {
        true => to_json(&sections).to_string(),
        false => show(&sections, output::colours()).trim_end().into(),
    });
    match sections.iter().any(Section::is_wrong) {
        true => Err(Failure::refused("something is wrong").silent()),
        false => Ok(()),
    }
}
