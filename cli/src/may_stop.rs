//! `quorate may-stop`: says whether the store can do without a node now.

use std::io::{self, Write};
use std::time::Duration;

use clap::Args as ClapArgs;
use serde::{Deserialize, Serialize};

use crate::exit::{Done, Failure};
use crate::output::say;
use crate::{clock, http, node_url};

const RETRY: Duration = Duration::from_millis(200);

/// The exit codes, for --help.
pub(crate) const HELP: &str = "Exit codes: 0 the node may stop; 1 it may not; 2 usage or configuration; 4 no node has answered";

/// `quorate may-stop`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// The node, as n2 or 2 [default: the one that is asked]
    number: Option<String>,
    /// Client address or URL of any node
    #[arg(long, value_name = "HOST:PORT")]
    #[arg(default_value = node_url::default_address(), value_parser = node_url::address)]
    node: String,
    /// Ask this debug URL instead, which needs no login on the node's machine
    #[arg(long, value_name = "URL")]
    debug: Option<String>,
    /// Wait until the node may stop
    #[arg(long)]
    wait: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// The answer of `/debug/v1/may-stop`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Verdict {
    node: u32,
    may_stop: bool,
    why: Option<String>,
    #[serde(default, skip_serializing)]
    harms: Option<bool>,
}

impl Verdict {
    /// Whether the stop makes nothing worse. Waiting would not end a state such as full disks.
    pub(crate) fn is_harmless(&self) -> bool {
        self.may_stop || self.harms == Some(false)
    }
}

/// Asks the debug endpoints at `url` about a node.
pub(crate) fn ask(url: &str, number: Option<u32>) -> Result<Verdict, Failure> {
    let query = number.map(|number| format!("?node={number}")).unwrap_or_default();
    let answer = http::request("GET", url, &format!("/debug/v1/may-stop{query}"));
    let answer = answer.map_err(Failure::unreachable)?;
    serde_json::from_str(&answer.body).map_err(|_| {
        let text = format!("{url}: {}", answer.reason());
        if answer.status >= 500 { Failure::unreachable(text) } else { Failure::usage(text) }
    })
}

/// Runs `quorate may-stop`.
pub(crate) fn run(args: &Args) -> Done {
    let number = args.number.as_ref().map(|text| text.trim_start_matches(['n', 'N']).parse());
    let number = number.transpose().map_err(|_| Failure::usage("name a node as n2 or 2"))?;
    let url = args.debug.clone().unwrap_or_else(|| http::of_node(&args.node));
    let mut last = String::new();
    loop {
        let verdict = ask(&url, number)?;
        let text = match &verdict.why {
            None => format!("n{} may stop", verdict.node),
            Some(why) => format!("n{} may not stop: {why}", verdict.node),
        };
        if verdict.may_stop || !args.wait {
            let _ = say(&if args.json { serde_json::json!(verdict).to_string() } else { text });
            return verdict.may_stop.then_some(()).ok_or(Failure::refused("").silent());
        }
        if last != text {
            let _ = writeln!(io::stderr(), "{text}; waiting");
            last = text;
        }
        clock::pause(RETRY);
    }
}
