//! `quorate rotate-ca`: replaces the CA with which the nodes issue their certificates.
//!
//! First each node gets the new CA, and trusts both. Once all have it, each stops trusting the former one. A node works with
//! any other in either step, so the command may end at any time, and goes on when it is run again.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use clap::Args as ClapArgs;
use quorate_dashboard::{AuthorityChange, AuthorityFiles};
use quorate_tls::{Authority, Fingerprint, KeyPair};
use quorate_tools::{login, members};
use serde_json::json;

use crate::exit::{Done, Failure};
use crate::node_url::{self, NodeUrl, Trust};
use crate::output::say;
use crate::{clock, encryption, http, remote};

const RETRY: Duration = Duration::from_millis(500);
const LIMIT: Duration = Duration::from_secs(12);
const AGAIN: &str = "run the same command again: it goes on";

/// `quorate rotate-ca`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// Client address or URL of any node
    #[arg(long, value_name = "HOST:PORT")]
    #[arg(default_value = node_url::default_address(), value_parser = node_url::address)]
    node: String,
    /// Do not wait for nodes that are down. Each then needs a copy of another node's ca.crt and ca.key
    #[arg(long)]
    now: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Reads or changes a node's files. Returns `None` if the node cannot answer now.
fn ask(address: &str, change: Option<&AuthorityChange>) -> Result<Option<AuthorityFiles>, Failure> {
    match http::post(
        &http::of_node(address),
        "/debug/authority",
        json!(change).to_string().as_bytes(),
    ) {
        Ok(answer) if answer.status == 200 => {
            serde_json::from_str(&answer.body).map_err(Failure::refused)
        }
        Ok(answer) if answer.status < 500 => {
            Err(Failure::refused(format!("{address}: {}", answer.reason())))
        }
        _ => Ok(None),
    }
}

/// The client address and the files of each member.
type Members = BTreeMap<i64, (String, Option<AuthorityFiles>)>;

fn look(node: &str) -> Result<Members, Failure> {
    let list = remote::ask(node, LIMIT, &["MEMBERS", "LIST"])
        .map_err(|error| Failure::of_request(error, AGAIN))?;
    let groups = members::read(&list)
        .ok_or(Failure::refused(format!("{node} does not list its members")))?;
    let all = groups.into_iter().flat_map(|group| group.members).filter(|it| it.role != "expected");
    let addresses = BTreeMap::from_iter(all.map(|member| (member.number, member.client)));
    addresses.into_iter().map(|(number, at)| Ok((number, (at.clone(), ask(&at, None)?)))).collect()
}

fn authority(files: &AuthorityFiles) -> Result<(Authority, String), Failure> {
    let authority =
        Authority::from_pem(files.ca.as_bytes(), files.key.as_bytes()).map_err(Failure::refused)?;
    let certificate = authority.certificate().unwrap_or_default();
    Ok((authority, certificate))
}

/// Returns the CA of an unfinished rotation, or else a new one.
fn target(members: &Members) -> Result<KeyPair, Failure> {
    let mut all = members.values().filter_map(|(_, files)| files.as_ref());
    for files in all.clone() {
        let (authority, certificate) = authority(files)?;
        if authority.is_successor() && files.ca != certificate && files.ca.starts_with(&certificate)
        {
            return Ok(KeyPair { certificate, key: files.key.clone() });
        }
    }
    let files =
        all.next().ok_or(Failure::unreachable(format!("no node has a majority; {AGAIN}")))?;
    authority(files)?.0.successor().map_err(Failure::refused)
}

/// Gives each member the files that `next` makes of its own. Returns those that have not answered.
fn give(
    members: Members,
    next: impl Fn(&AuthorityFiles) -> Result<AuthorityFiles, Failure>,
) -> Result<Vec<String>, Failure> {
    let mut silent = vec![];
    for (number, (address, files)) in members {
        let change = files.as_ref().map(&next).transpose()?.zip(files);
        let is_done = match change {
            Some((next, files)) if next == files => true,
            Some((next, files)) => {
                ask(&address, Some(&AuthorityChange { former_key: files.key, next }))?.is_some()
            }
            None => false,
        };
        silent.extend((!is_done).then(|| format!("n{number}")));
    }
    Ok(silent)
}

/// Runs `quorate rotate-ca`.
pub(crate) fn run(Args { node, now, json }: &Args) -> Done {
    if encryption::config().is_none() {
        return Err(Failure::usage(
            "this sends the CA's key, so it needs TLS: use the cluster's quorate:// URL, or --ca",
        ));
    }
    let KeyPair { certificate, key } = target(&look(node)?)?;
    // A token on the exposed disk would fetch the new key.
    crate::setup::token::revoke_all(node)?;
    let both = |files: &AuthorityFiles| match files.key == key {
        true => Ok(files.clone()),
        false => {
            Ok(AuthorityFiles { ca: certificate.clone() + &authority(files)?.1, key: key.clone() })
        }
    };
    // A node that has returned meanwhile gets both first, since it must be able to start with either key.
    let only = |files: &AuthorityFiles| match files.key == key {
        true => Ok(AuthorityFiles { ca: certificate.clone(), key: key.clone() }),
        false => both(files),
    };
    let (mut has_all, mut last) = (false, String::new());
    let silent = loop {
        let members = look(node)?;
        let is_done =
            members.values().flat_map(|(_, files)| files).all(|files| files.ca == certificate);
        let silent = if has_all { give(members, only)? } else { give(members, both)? };
        if silent.is_empty() || *now {
            if is_done && has_all {
                break silent;
            }
            has_all = true;
            continue;
        }
        let text = format!(
            "waiting for {}. Until then, the former CA still admits nodes; see --now",
            silent.join(" and ")
        );
        if std::mem::replace(&mut last, text.clone()) != text {
            let _ = writeln!(io::stderr(), "{text}");
        }
        clock::pause(RETRY);
    };
    let fingerprint = Fingerprint::of_pem(certificate.as_bytes()).map_err(Failure::refused)?[0];
    let mut url = NodeUrl::new(node.clone(), Trust::Pinned(fingerprint));
    // Any other output may be a log.
    let shows_secrets = *json || io::stdout().is_terminal();
    url.login = login::current()
        .map(|(user, password)| (user, if shows_secrets { password } else { b"PASSWORD".into() }));
    let mut text = format!(
        "The CA is replaced, and the former one and its tokens admit no node. Clients work with either until the next rotation. \
         Give them the new ca.crt of any node, or this URL:\n\n  {url}\n\n\
         The passwords stay. If a machine that had one has left, change it: `CONFIG SET requirepass NEW`."
    );
    if !silent.is_empty() {
        text += &format!(
            "\n\nBefore {} can return, copy ca.crt and ca.key there from another node.",
            silent.join(" and ")
        );
    }
    let answer = json!({ "url": url.to_string(), "fingerprint": fingerprint.to_string(), "ca": certificate, "left_out": silent });
    say(&if *json { answer.to_string() } else { text }).map_err(Failure::refused)
}
