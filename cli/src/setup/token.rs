//! `quorate token`: creates, lists and revokes the tokens with which machines join.

use std::time::Duration;

use clap::{Args as ClapArgs, Subcommand};
use quorate_client::Value;
use quorate_gateway::cmd::token::{RULES, expiry, name};
use quorate_tools::login;
use serde_json::json;

use super::{random, secret};
use crate::exit::{Done, Failure};
use crate::node_url::{self, NodeUrl};
use crate::output::{say, table};
use crate::remote::{Client, RequestError};

/// The default lifetime of a token: one day.
pub(super) const SECONDS: u64 = 24 * 60 * 60;
/// The reply timeout. The node's own deadline expires first.
pub(super) const LIMIT: Duration = Duration::from_secs(12);

/// `quorate token`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    #[command(subcommand)]
    what: Action,
    /// Client address or URL of a node
    #[arg(long, global = true, value_name = "HOST:PORT")]
    #[arg(default_value = node_url::default_address(), value_parser = node_url::address)]
    node: String,
    /// Print the result as JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Print the command with which further machines join
    Create {
        /// The time after which the token expires
        #[arg(long, value_name = "N", default_value_t = SECONDS)]
        #[arg(value_parser = clap::value_parser!(u64).range(1..=3650 * SECONDS))]
        seconds: u64,
    },
    /// List the tokens that have not expired
    List,
    /// Make a token useless. The nodes that have joined with it stay
    Revoke {
        /// Its name, as `list` shows it, or its URL
        token: String,
    },
}

/// Whether this process logs in with a token.
pub(super) fn is_in_use() -> bool {
    login::current().is_some_and(|(user, _)| expiry(&user).is_some())
}

/// Runs `quorate token`.
pub(crate) fn run(args: &Args) -> Done {
    let text = answer(args).map_err(|failure| failure.in_json(args.json))?;
    say(text.trim_end()).map_err(Failure::refused)
}

fn answer(Args { what, node, json }: &Args) -> Result<String, Failure> {
    let node = &mut Client::connect(node, LIMIT).map_err(failed)?;
    let (value, text) = match what {
        Action::Create { seconds } => {
            let own = texts(ask(node, &[b"MEMBERS", b"URL"])?).pop().unwrap_or_default();
            let url = create(node, &own.parse().map_err(Failure::refused)?, *seconds)?;
            (json!({ "url": url.to_string(), "seconds": seconds }), line(&url, false))
        }
        Action::List => {
            let (now_s, mut all) = tokens(node)?;
            all.retain(|(_, expires)| *expires > now_s);
            let row =
                |(name, expires): &(String, u64)| vec![name.clone(), (expires - now_s).to_string()];
            let entry =
                |(name, expires): &(String, u64)| json!({ "name": name, "expires": expires });
            let text = table(&["token", "seconds left"], &Vec::from_iter(all.iter().map(row)));
            (json!({ "tokens": Vec::from_iter(all.iter().map(entry)) }), text)
        }
        Action::Revoke { token } => {
            let of_url = token.parse::<NodeUrl>().ok().and_then(|url| url.login);
            let name = of_url.map_or(token.as_bytes().to_vec(), |(user, _)| user);
            if expiry(&name).is_none()
                || ask(node, &[b"ACL", b"DELUSER", &name])? != Value::Integer(1)
            {
                return Err(Failure::refused("there is no such token; see `quorate token list`"));
            }
            let name = String::from_utf8_lossy(&name);
            (json!({ "revoked": name }), format!("{name} is revoked"))
        }
    };
    Ok(if *json { value.to_string() } else { text })
}

/// The command that joins with a token. `echo` is part of the shell, so no process has the token as an argument.
pub(super) fn line(url: &NodeUrl, needs_sudo: bool) -> String {
    format!("echo {} | {}quorate join", quoted(url), if needs_sudo { "sudo " } else { "" })
}

/// Quotes a URL for a shell, if it has the brackets of an IPv6 address.
pub(super) fn quoted(url: &NodeUrl) -> String {
    if url.address.contains('[') { format!("'{url}'") } else { url.to_string() }
}

/// Creates a token for the node at `url`, and removes those that have expired.
pub(super) fn create(node: &mut Client, url: &NodeUrl, seconds: u64) -> Result<NodeUrl, Failure> {
    let (now_s, all) = tokens(node)?;
    for (name, _) in all.iter().filter(|(_, expires)| *expires <= now_s) {
        ask(node, &[b"ACL", b"DELUSER", name.as_bytes()])?;
    }
    let (name, password) = (name(now_s + seconds, &format!("{:04x}", random()? as u16)), secret()?);
    let rule = format!(">{password}");
    let words = ["ACL", "SETUSER", &name].into_iter().chain(RULES).chain([&*rule]);
    ask(node, &Vec::from_iter(words.map(str::as_bytes)))?;
    Ok(url.as_user(&name, password.as_bytes()))
}

/// Revokes all tokens.
pub(crate) fn revoke_all(node: &str) -> Done {
    let node = &mut Client::connect(node, LIMIT).map_err(failed)?;
    for (name, _) in tokens(node)?.1 {
        ask(node, &[b"ACL", b"DELUSER", name.as_bytes()])?;
    }
    Ok(())
}

/// Returns the node's Unix time, and each token with the time at which it expires.
fn tokens(node: &mut Client) -> Result<(u64, Vec<(String, u64)>), Failure> {
    let now_s = texts(ask(node, &[b"TIME"])?).first().and_then(|seconds| seconds.parse().ok());
    let names = texts(ask(node, &[b"ACL", b"USERS"])?).into_iter();
    let all = names.filter_map(|name| expiry(name.as_bytes()).map(|expires| (name, expires)));
    Ok((now_s.ok_or(Failure::refused("the node does not tell its time"))?, all.collect()))
}

fn texts(reply: Value) -> Vec<String> {
    let Value::Array(items) = reply else { return vec![] };
    let text =
        |item| if let Value::Bytes(text) = item { String::from_utf8(text).ok() } else { None };
    items.into_iter().filter_map(text).collect()
}

/// Sends a command. An error reply is a failure.
pub(super) fn ask(node: &mut Client, words: &[&[u8]]) -> Result<Value, Failure> {
    match node.ask(words).map_err(failed)? {
        Value::Error(text) => Err(failed(RequestError::Reply(text))),
        reply => Ok(reply),
    }
}

fn failed(error: RequestError) -> Failure {
    Failure::of_request(error, "`quorate token list` shows the tokens")
}
