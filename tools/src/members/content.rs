//! Compares replicas by checksums taken at the same log index.

use quorate_client::Value;

use super::{Group, LIMIT, Member, name};
use crate::remote::ask;

/// What to do when replicas differ.
pub const REMEDY: &str = "keep copies of all data directories, and find out which replica has the right data. \
    Then start each node that has wrong data with an empty directory, one at a time";

/// Returns a log index and the member's checksum at that index.
fn checksum(member: &Member, group: i64, index: Option<i64>) -> Option<(i64, i64)> {
    let mut words = vec!["MEMBERS".to_string(), "CHECKSUM".to_string(), group.to_string()];
    words.extend(index.map(|index| index.to_string()));
    let Value::Array(parts) = ask(&member.client, LIMIT, &words).ok()? else { return None };
    let [Value::Integer(index), Value::Integer(crc)] = parts[..] else { return None };
    Some((index, crc))
}

/// Fills in the checksums of the members that answer.
pub(super) fn compare(group: &mut Group) {
    let (number, all) = (group.group, group.members.len());
    let answers = |member: &&mut Member| member.reachable && member.applied.is_some();
    let members: Vec<&mut Member> = group.members.iter_mut().filter(answers).collect();
    // A checksum request needs a majority, and a comparison needs two members.
    if members.len() < 2 || 2 * members.len() <= all {
        return;
    }
    let furthest = members.iter().max_by_key(|member| member.applied);
    let Some((index, _)) = furthest.and_then(|member| checksum(member, number, None)) else {
        return;
    };
    std::thread::scope(|scope| {
        for member in members {
            scope.spawn(move || {
                let found = checksum(member, number, Some(index));
                member.checksum = found.filter(|(at, _)| *at == index).map(|(_, crc)| crc);
            });
        }
    });
}

/// Whether a member's checksum matches the majority of those compared; `None` if it was not
/// compared.
pub(crate) fn is_same(group: &Group, member: &Member) -> Option<bool> {
    let (own, all) = (member.checksum?, group.members.iter().filter_map(|member| member.checksum));
    let (same, all) = (all.clone().filter(|crc| *crc == own).count(), all.count());
    (all > 1).then_some(2 * same > all)
}

/// Returns the result of the comparison as a label.
pub fn word(group: &Group, member: &Member) -> Option<&'static str> {
    is_same(group, member).map(|is_same| if is_same { "same" } else { "differs" })
}

/// Says which replicas of a group differ, if any do.
pub fn difference(group: &Group) -> Option<String> {
    let differing = group.members.iter().filter(|member| is_same(group, member) == Some(false));
    let names = differing.map(name).collect::<Vec<_>>().join(", ");
    (!names.is_empty()).then(|| {
        format!("replicas of g{} hold different data at the same index: {names}", group.group)
    })
}
