//! MEMBERS: lists and changes the nodes. The calls go to the node's membership actor.

use quorate_kvserver::canonical_i64;
use quorate_protocol::{Address, GroupId, Incarnation, NodeId, log::Index};

use super::spec::{Call, Spec};
use super::{
    Action, GroupMembers, Manage, MemberView, MembershipOutcome, action::ParseResult, error, token,
    users,
};
use crate::resp::Value;

/// Maximum address length. Addresses are stored in the log and in every node's memory.
const ADDRESS_BYTES_MAX: usize = 256;

pub(super) const COMMANDS: &[Spec] = &[Spec::container("members", "cluster", SUBCOMMANDS)
    .since("0.1.0")
    .says("", "Lists and changes the cluster's nodes")];

const SUBCOMMANDS: &[Spec] = &[
    sub("members|add", -4, add).says(
        "number peer-address [client-address]",
        "Expects a node that was prepared by hand, which becomes a member when it starts",
    ),
    sub("members|checksum", -3, checksum).says(
        "group [index]",
        "Has all replicas take a checksum of their data, or returns the one taken at an index",
    ),
    sub("members|enroll", 5, enroll).since("0.1.1").says(
        "ticket peer-address client-address",
        "Like JOIN, and also returns what the node needs for TLS",
    ),
    Spec::help("members|help", "cluster").since("0.1.0"),
    sub("members|join", 5, join).says(
        "ticket peer-address client-address",
        "Assigns a number to a joining node and returns this node's settings",
    ),
    sub("members|keep", 3, keep)
        .since("0.1.1")
        .says("number", "Cancels the removal of a node that still has replicas"),
    sub("members|list", 2, list).says("", "Lists the members of each group on this node"),
    sub("members|remove", 3, remove).says("number", "Removes a node from the cluster permanently"),
    sub("members|replace", -3, replace).says(
        "number [peer-address [client-address]]",
        "Sets the address of the machine that replaces a member",
    ),
    sub("members|url", 2, |_| Ok(Action::Manage(Manage::Url)))
        .since("0.1.1")
        .says("", "Returns this node's URL, with the fingerprint of its CA"),
];

const fn sub(name: &'static str, arity: i32, run: fn(&mut Call<'_>) -> ParseResult) -> Spec {
    Spec::new(name, arity, "cluster", run).flags("admin noscript loading stale").since("0.1.0")
}

/// Parses a node number with an optional `n` prefix.
fn node(call: &Call<'_>) -> Result<NodeId, Value> {
    let text = call.arg(2);
    let digits = match text.split_first() {
        Some((b'n' | b'N', digits)) => digits,
        _ => text,
    };
    let number = canonical_i64(digits).and_then(|number| u32::try_from(number).ok());
    let number = number.filter(|number| (1..=NodeId::NUMBER_MAX).contains(number));
    number.map(NodeId).ok_or_else(|| {
        let shown = String::from_utf8_lossy(&text[..text.len().min(128)]);
        let most = NodeId::NUMBER_MAX;
        Value::error(format!("ERR '{shown}' is not a node: write n4 or 4, from 1 to {most}"))
    })
}

/// Parses `host:port`.
fn host_and_port(call: &Call<'_>, at: usize) -> Result<String, Value> {
    let bytes = call.arg(at);
    let text = std::str::from_utf8(bytes).ok().filter(|text| text.len() <= ADDRESS_BYTES_MAX);
    let parts = text.and_then(|text| text.rsplit_once(':'));
    let is_right = parts.is_some_and(|(host, port)| {
        let is_plain = |c: char| !c.is_whitespace() && !c.is_control() && c != ',' && c != '"';
        !host.is_empty() && host.chars().all(is_plain) && port.parse::<u16>().is_ok_and(|p| p > 0)
    });
    match text.filter(|_| is_right) {
        Some(text) => Ok(text.to_string()),
        None => {
            let shown = String::from_utf8_lossy(&bytes[..bytes.len().min(128)]);
            Err(Value::error(format!("ERR '{shown}' is not an address: write HOST:PORT")))
        }
    }
}

/// Parses the peer address and the optional client address.
fn address(call: &Call<'_>, at: usize) -> Result<Address, Value> {
    if call.len() > at + 2 {
        return Err(error::wrong_arity(call.spec.name));
    }
    let peer = host_and_port(call, at)?;
    let client = match call.len() > at + 1 {
        true => host_and_port(call, at + 1)?,
        false => String::new(),
    };
    Ok(Address { peer, client })
}

fn list(_: &mut Call<'_>) -> ParseResult {
    Ok(Action::Manage(Manage::List))
}

fn checksum(call: &mut Call<'_>) -> ParseResult {
    fn number<T: TryFrom<i64>>(text: &[u8]) -> Result<T, Value> {
        let number = canonical_i64(text).and_then(|number| T::try_from(number).ok());
        number.ok_or_else(|| {
            error::fixed("ERR the group and the index must be non-negative integers")
        })
    }
    let index = match call.len() {
        3 => None,
        4 => Some(Index(number(call.arg(3))?)),
        _ => return Err(error::wrong_arity(call.spec.name)),
    };
    Ok(Action::Manage(Manage::Checksum(GroupId(number(call.arg(2))?), index)))
}

fn add(call: &mut Call<'_>) -> ParseResult {
    Ok(Action::Manage(Manage::Add(node(call)?, address(call, 3)?)))
}

fn remove(call: &mut Call<'_>) -> ParseResult {
    Ok(Action::Manage(Manage::Remove(node(call)?)))
}

fn keep(call: &mut Call<'_>) -> ParseResult {
    Ok(Action::Manage(Manage::Keep(node(call)?)))
}

fn replace(call: &mut Call<'_>) -> ParseResult {
    let at = if call.len() > 3 { Some(address(call, 3)?) } else { None };
    Ok(Action::Manage(Manage::Replace(node(call)?, at)))
}

fn join(call: &mut Call<'_>) -> ParseResult {
    Ok(Action::Manage(Manage::Join(ticket(call)?, address(call, 3)?)))
}

fn enroll(call: &mut Call<'_>) -> ParseResult {
    let now_s = call.node.clock_us / 1_000_000;
    if token::expiry(&call.session.identity.name()).is_some_and(|expires| expires <= now_s) {
        return Err(error::fixed(
            "ERR the token has expired: `quorate token create` makes a new one",
        ));
    }
    if call.session.skips_tls {
        return Err(error::fixed("ERR the reply has secrets: connect with TLS"));
    }
    // The user may have been revoked while this node could not hear of it.
    if let Some(first) = users::ask_first(call) {
        return first;
    }
    Ok(Action::Manage(Manage::Enroll(ticket(call)?, address(call, 3)?)))
}

fn ticket(call: &Call<'_>) -> Result<Incarnation, Value> {
    let text = std::str::from_utf8(call.arg(2)).ok().filter(|text| text.len() == 16);
    let ticket =
        text.and_then(|text| u64::from_str_radix(text, 16).ok()).filter(|ticket| *ticket > 0);
    let Some(ticket) = ticket else {
        return Err(error::fixed(
            "ERR the ticket must have 16 hexadecimal digits, drawn at random; `quorate node --join` does so",
        ));
    };
    Ok(Incarnation(ticket))
}

/// Converts the outcome of a membership request to a reply.
pub(crate) fn managed(managed: MembershipOutcome) -> Value {
    let state =
        |word: &'static str, members| Value::Array(vec![Value::bulk(word), Value::bulk(members)]);
    match managed {
        MembershipOutcome::Members(groups) => Value::Array(groups.iter().map(describe).collect()),
        MembershipOutcome::Checksum(None) => Value::NullArray,
        MembershipOutcome::Checksum(Some((index, crc))) => {
            Value::Array(vec![Value::count(index.0), Value::Integer(crc.into())])
        }
        MembershipOutcome::Done(members) => state("done", members),
        MembershipOutcome::AlreadySo(members) => state("already", members),
        MembershipOutcome::Leaving(members) => state("leaving", members),
        MembershipOutcome::Placement(json) => Value::bulk(json),
        MembershipOutcome::NoPlacement => Value::Null,
        MembershipOutcome::Joined(node, settings) => {
            Value::Array(vec![Value::Integer(node.machine().0.into()), Value::bulk(settings)])
        }
        MembershipOutcome::Refused(why) => Value::error(format!("ERR {why}; nothing was changed")),
        MembershipOutcome::NoQuorum => error::fixed(
            "CLUSTERDOWN no majority of replicas could be reached; the command was not executed",
        ),
        MembershipOutcome::Unknown => error::fixed(
            "INDETERMINATE the outcome is unknown: the change may have been made, or may still be; \
             MEMBERS LIST shows it once it has taken effect",
        ),
    }
}

/// Describes a group: its number, its leader (0: unknown), the answering node and its applied index. Each member has
/// its number, generation, role, peer and client address, and whether it answers.
fn describe(group: &GroupMembers) -> Value {
    let number = |node: NodeId| Value::Integer(node.machine().0.into());
    let member = |member: &MemberView| {
        Value::Array(vec![
            number(member.node),
            Value::Integer(member.node.generation().into()),
            Value::bulk(member.role),
            Value::bulk(member.peer.clone()),
            Value::bulk(member.client.clone()),
            Value::Integer(member.reachable.into()),
        ])
    };
    Value::Array(vec![
        Value::Integer(group.group.into()),
        number(group.leader.unwrap_or_default()),
        number(group.node),
        Value::count(group.applied),
        Value::Array(group.members.iter().map(member).collect()),
    ])
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{NodeInfo, Session, cmd};

    fn read(words: &str) -> Action {
        let args = words.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let mut session = Session::new(1, String::new(), String::new(), 0);
        cmd::read(args, &mut session, &NodeInfo::default())
    }

    #[test]
    fn members_subcommands_are_parsed_or_rejected_with_a_reason() {
        let at = |peer: &str, client: &str| Address { peer: peer.into(), client: client.into() };
        let four = NodeId(4);
        for (words, call) in [
            ("MEMBERS LIST", Manage::List),
            ("members add n4 h:1", Manage::Add(four, at("h:1", ""))),
            ("MEMBERS ADD 4 h:1 h:2", Manage::Add(four, at("h:1", "h:2"))),
            ("MEMBERS REMOVE 4", Manage::Remove(four)),
            ("MEMBERS REPLACE 4", Manage::Replace(four, None)),
            ("MEMBERS REPLACE 4 [::1]:5", Manage::Replace(four, Some(at("[::1]:5", "")))),
            (
                "MEMBERS JOIN 00000000000000ff h:1 h:2",
                Manage::Join(Incarnation(255), at("h:1", "h:2")),
            ),
        ] {
            assert_eq!(read(words), Action::Manage(call), "{words}");
        }
        for (words, part) in [
            ("MEMBERS ADD 0 h:1", "is not a node"),
            ("MEMBERS ADD 65536 h:1", "is not a node"),
            ("MEMBERS ADD 4 h", "is not an address"),
            ("MEMBERS ADD 4 h:0", "is not an address"),
            ("MEMBERS ADD 4 h:70000", "is not an address"),
            ("MEMBERS ADD 4 a,b:7", "is not an address"),
            ("MEMBERS ADD 4 h:1 h:2 h:3", "wrong number of arguments"),
            ("MEMBERS JOIN 0000000000000000 h:1 h:2", "16 hexadecimal digits"),
            ("MEMBERS JOIN 1 h:1 h:2", "16 hexadecimal digits"),
        ] {
            let Action::Answer(Value::Error(text)) = read(words) else { panic!("{words}") };
            let text = String::from_utf8_lossy(&text).into_owned();
            assert!(text.contains(part), "{words}: {text}");
        }
    }
}
