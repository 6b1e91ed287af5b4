//! `quorate fork`: turns a copy of a node's directory into a node of a new cluster.

use std::path::PathBuf;

use clap::Args as ClapArgs;
use quorate_node::config::NodeConfig;
use serde_json::json;

use crate::exit::{Done, Failure, print};

/// `quorate fork`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// The configuration of the copy: its directory, its addresses, and a new `cluster_id`
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Runs `quorate fork`.
pub(crate) fn run(args: &Args) -> Done {
    let config = NodeConfig::read(&args.config).map_err(Failure::usage)?;
    let former = quorate_node::fork_directory(&config).map_err(Failure::refused)?;
    let NodeConfig { node, cluster_id, dir, .. } = &config;
    let answer = json!({ "node": node, "dir": dir, "cluster": cluster_id, "former": former });
    let text = format!(
        "{} now belongs to cluster `{cluster_id}`, and no longer to `{former}`. Do the same for the other nodes of \
             the copy, then start them: quorate node --config {}",
        dir.display(),
        args.config.display()
    );
    let _ = print(args.json, &answer, &text);
    Ok(())
}
