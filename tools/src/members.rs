//! The members of each group, as the nodes report them.

pub mod content;

use std::time::Duration;

use quorate_client::Value;

use crate::remote::{RequestError, ask};

/// The reply timeout. The node's own deadline expires first.
pub const LIMIT: Duration = Duration::from_secs(12);
/// The timeout for querying each member's progress.
const LOOK: Duration = Duration::from_secs(2);

const LIST: [&str; 2] = ["MEMBERS", "LIST"];

/// A group member as reported by MEMBERS LIST.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The node's number.
    pub number: i64,
    /// The member's generation. It rises when the node returns with an empty directory.
    pub generation: i64,
    /// Such as `voter`, `learner`, `leaving` or `expected`.
    pub role: String,
    /// The address for other nodes.
    pub peer: String,
    /// The address for clients; empty if it is unknown.
    pub client: String,
    /// Whether the reporting node reaches it.
    pub reachable: bool,
    /// The member's applied index, if it reported one.
    pub applied: Option<i64>,
    /// The checksum of the member's data, taken at the same index on all members.
    pub checksum: Option<i64>,
}

/// A group as reported by one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Group {
    /// The group's number.
    pub group: i64,
    /// The node that leads, or 0.
    pub leader: i64,
    /// The reporting node.
    pub node: i64,
    /// That node's applied index.
    pub applied: i64,
    /// The members, including those that are only expected.
    pub members: Vec<Member>,
}

/// Parses a reply to MEMBERS LIST.
pub fn read(answer: &Value) -> Option<Vec<Group>> {
    use Value::{Array, Bytes, Integer};
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).ok();
    let member = |value: &Value| {
        let Array(fields) = value else { return None };
        let [
            Integer(number),
            Integer(generation),
            Bytes(role),
            Bytes(peer),
            Bytes(client),
            Integer(reachable),
        ] = &fields[..]
        else {
            return None;
        };
        Some(Member {
            number: *number,
            generation: *generation,
            role: text(role)?,
            peer: text(peer)?,
            client: text(client)?,
            reachable: *reachable == 1,
            applied: None,
            checksum: None,
        })
    };
    let group = |value: &Value| {
        let Array(fields) = value else { return None };
        let [Integer(group), Integer(leader), Integer(node), Integer(applied), Array(ref members)] =
            fields[..]
        else {
            return None;
        };
        let members = members.iter().map(member).collect::<Option<_>>()?;
        Some(Group { group, leader, node, applied, members })
    };
    let Array(groups) = answer else { return None };
    groups.iter().map(group).collect()
}

/// Queries each member for its applied index, and adds the groups that only other nodes host.
fn look(groups: &mut Vec<Group>) {
    let mut clients: Vec<String> = groups
        .iter()
        .flat_map(|group| &group.members)
        .map(|member| member.client.clone())
        .filter(|client| !client.is_empty())
        .collect();
    clients.sort();
    clients.dedup();
    let threads = clients.into_iter().map(|client| {
        std::thread::spawn(move || ask(&client, LOOK, &LIST).ok().and_then(|answer| read(&answer)))
    });
    let threads: Vec<_> = threads.collect();
    let reported = threads.into_iter().filter_map(|thread| thread.join().ok().flatten()).flatten();
    for reported in reported.collect::<Vec<Group>>() {
        if groups.iter().all(|group| group.group != reported.group) {
            groups.push(reported.clone());
            groups.sort_by_key(|group| group.group);
        }
        let known = groups.iter_mut().filter(|group| group.group == reported.group);
        for member in known.flat_map(|group| &mut group.members) {
            if member.number == reported.node {
                member.applied = Some(reported.applied);
            }
        }
    }
}

/// Fetches all groups of the store through a node, with each member's progress.
///
/// # Errors
/// The request failed, or the reply is malformed.
pub(crate) fn groups(node: &str) -> Result<Vec<Group>, RequestError> {
    parse_and_query(&ask(node, LIMIT, &LIST)?)
}

/// Parses a reply to MEMBERS LIST, and asks each member for its progress and its checksum.
pub fn parse_and_query(answer: &Value) -> Result<Vec<Group>, RequestError> {
    let mut groups = read(answer).ok_or_else(|| RequestError::Malformed(answer.clone()))?;
    look(&mut groups);
    groups.iter_mut().for_each(content::compare);
    Ok(groups)
}

/// Returns how far a member lags behind the most advanced one.
pub fn lag(group: &Group, member: &Member) -> Option<i64> {
    let most = group.members.iter().filter_map(|member| member.applied).max()?;
    member.applied.map(|applied| most - applied)
}

/// Returns a member's name, such as `n3` or `n3.1`.
pub fn name(member: &Member) -> String {
    match member.generation {
        0 => format!("n{}", member.number),
        generation => format!("n{}.{generation}", member.number),
    }
}
