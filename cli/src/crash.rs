//! `quorate crash`: makes an actor panic, so that it restarts from durable state.

use clap::Args as ClapArgs;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::json;

use crate::exit::{Done, Failure, print};
use crate::http;

/// `quorate crash`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// The node's debug URL, such as http://127.0.0.1:7101
    debug_url: String,
    /// The actor's name, as GET /debug/actors lists it
    actor: String,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Runs `quorate crash`.
pub(crate) fn run(args: Args) -> Done {
    let Args { debug_url, actor, json } = args;
    let path = format!("/debug/actors/{}/crash", escape(&actor));
    let answer = http::request("POST", &debug_url, &path).map_err(Failure::unreachable)?;
    match answer.status {
        200..300 => {
            let answer = json!({ "actor": actor, "crashed": true });
            let _ = print(json, &answer, &format!("{actor} was asked to crash"));
            Ok(())
        }
        status => {
            let body = answer.body.trim();
            Err(Failure::refused(format!("the node has refused: {status} {body}")))
        }
    }
}

/// Percent-encodes a name for a URL path.
fn escape(name: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'/');
    utf8_percent_encode(name, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actor_names_are_url_escaped() {
        assert_eq!(escape("g1.acceptor-2"), "g1.acceptor-2");
        assert_eq!(escape("n1/g1 x?"), "n1/g1%20x%3F");
    }
}
