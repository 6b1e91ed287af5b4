//! Finds secrets that have left the cluster, or may: passwords in plaintext, and the CA's key on a removed machine.

use std::{collections::BTreeSet, time::Duration};

use quorate_client::Value;

use super::{cures, finding::Finding};
use crate::{members, remote::ask};

const ABOUT: &str = "secrets";
const LIMIT: Duration = Duration::from_secs(2);

/// `nodes` are those that accept plaintext from other machines, each with the hosts that have used it.
pub(super) fn judge_plaintext(nodes: &[(u32, &str)]) -> Option<Finding> {
    let names = Vec::from_iter(nodes.iter().map(|(node, _)| format!("n{node}"))).join(", ");
    let hosts = BTreeSet::from_iter(nodes.iter().flat_map(|(_, hosts)| hosts.split_whitespace()));
    let clients = match Vec::from_iter(hosts).join(", ") {
        hosts if hosts.is_empty() => "none has used it since their start".into(),
        hosts => format!("these have used it: {hosts}"),
    };
    let text = format!(
        "clients on other machines may send passwords and data to {names} in plaintext; {clients}"
    );
    (!nodes.is_empty()).then(|| Finding::wrong(ABOUT, text, cures::REQUIRE_TLS))
}

/// The last text of a reply.
fn last_text(node: &str, words: &[&str]) -> Option<String> {
    let Value::Array(mut parts) = ask(node, LIMIT, words).ok()? else { return None };
    let Value::Bytes(text) = parts.pop()? else { return None };
    String::from_utf8(text).ok()
}

/// Finds the nodes that are no longer members, and have not deleted the key of today's CA.
pub(super) fn examine_authority(node: &str) -> Option<Finding> {
    let list = last_text(node, &["CONFIG", "GET", "ca-holders"])?;
    let (fingerprint, holders) = list.split_once(' ')?;
    let holders = BTreeSet::from_iter(holders.split(' '));
    let members = members::groups(node).ok()?.into_iter().flat_map(|group| group.members);
    let members = BTreeSet::from_iter(members.map(|member| format!("n{}", member.number)));
    let is_exposed = |name: &&str| {
        !name.starts_with('-')
            && !members.contains(*name)
            && !holders.contains(&*format!("-{name}"))
    };
    let exposed = Vec::from_iter(holders.iter().copied().filter(is_exposed)).join(" and ");
    let text = format!(
        "{exposed} did not answer at its removal, so its disk still has the key that admits nodes"
    );
    (!exposed.is_empty() && last_text(node, &["MEMBERS", "URL"])?.ends_with(fingerprint))
        .then(|| Finding::wrong(ABOUT, text, cures::REPLACE_SECRETS))
}
