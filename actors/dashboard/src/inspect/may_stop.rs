//! Decides whether the store can do without a node for a while.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::NodeId;

use crate::status::GroupStatus;

/// A replica counts as caught up within this many entries of the furthest. The answers are not of one moment.
const LAG_MAX: u64 = 1000;

/// The links that do not carry messages, each from one node to another.
pub(super) type Broken = BTreeSet<(String, String)>;

/// Says why `node` may not stop. `replicas` are those of all nodes that have answered.
pub(super) fn objection(node: NodeId, replicas: &[GroupStatus], broken: &Broken) -> Option<String> {
    let mut groups: BTreeMap<u32, Vec<&GroupStatus>> = BTreeMap::new();
    for replica in replicas.iter().filter(|replica| replica.members.is_some()) {
        groups.entry(replica.group).or_default().push(replica);
    }
    if groups.is_empty() {
        return Some("no node has reported its replicas".into());
    }
    // The shardmaster's group comes last, since the others hold the keys.
    groups.values().rev().find_map(|replicas| of_group(&node.to_string(), replicas, broken))
}

/// `n3.1` is a later generation of n3.
fn machine(voter: &str) -> &str {
    voter.split('.').next().unwrap_or(voter)
}

fn of_group(node: &str, replicas: &[&GroupStatus], broken: &Broken) -> Option<String> {
    let furthest = replicas.iter().max_by_key(|replica| replica.status.applied)?;
    let (members, group) = (furthest.members.as_ref()?, furthest.group);
    let is_own = |voter: &&String| machine(voter) == node;
    let is_linked = |one: &str, other: &str| {
        let [one, other] = [one, other].map(|voter| machine(voter).to_string());
        !broken.contains(&(one.clone(), other.clone())) && !broken.contains(&(other, one))
    };
    let is_current = |voter: &&String| {
        replicas.iter().any(|one| {
            one.members.as_ref().is_some_and(|own| own.me.as_ref() == Some(voter))
                && one.status.ready
                && one.status.fetched.is_none()
                && one.status.applied + LAG_MAX >= furthest.status.applied
        })
    };
    // While the members change, the former voters need their majority too.
    let all = [&members.voters, &members.outgoing].into_iter();
    all.filter(|voters| voters.iter().any(|voter| is_own(&voter))).find_map(|voters| {
        let (up, down): (Vec<&String>, Vec<&String>) =
            voters.iter().filter(|voter| !is_own(voter)).partition(is_current);
        let down: Vec<&str> = down.into_iter().map(String::as_str).collect();
        // A leader needs links to a majority.
        let reach = |leader: &&String| up.iter().filter(|other| is_linked(leader, other)).count();
        let why = match down[..] {
            _ if 2 * up.len() > voters.len() => {
                let names = Vec::from_iter(up.iter().map(|voter| machine(voter)));
                format!("{} do not all reach each other", names.join(" and "))
            }
            [] => "it has fewer than three voters".into(),
            [one] => format!("{one} is down or behind"),
            _ => format!("{} are down or behind", down.join(" and ")),
        };
        (2 * up.iter().map(reach).max().unwrap_or(0) <= voters.len())
            .then(|| format!("g{group} would have no majority, since {why}"))
    })
}

#[cfg(test)]
mod tests {
    use quorate_rsm::Status;

    use super::*;
    use crate::status::Members;

    fn replica(me: &str, voters: &str, applied: u64) -> GroupStatus {
        let voters = voters.split(' ').map(String::from).collect();
        let members = Some(Members { me: Some(me.into()), voters, ..Members::default() });
        let status = Status { applied, ready: true, ..Status::default() };
        GroupStatus { group: 1, status, members, shards: None }
    }

    #[test]
    fn a_node_may_stop_only_if_the_other_voters_are_a_current_majority() {
        let of = |me| replica(me, "n1 n2 n3", 5000);
        let why =
            |node, replicas: &[GroupStatus]| objection(NodeId(node), replicas, &Broken::new());
        assert_eq!(why(1, &[of("n1"), of("n2"), of("n3")]), None);
        let lacking = Some("g1 would have no majority, since n3 is down or behind".to_string());
        assert_eq!(why(1, &[of("n1"), of("n2")]), lacking);
        assert_eq!(why(1, &[of("n1"), of("n2"), replica("n3", "n1 n2 n3", 7)]), lacking);
        assert_eq!(why(1, &[of("n1"), of("n2"), of("n3.1")]), lacking, "it has a new disk");
        assert_eq!(why(3, &[of("n1"), of("n2")]), None, "it is down already");
        assert_eq!(why(4, &[of("n1"), of("n2")]), None, "it has no replica");
        assert!(why(1, &[replica("n1", "n1", 0)]).is_some() && why(1, &[]).is_some());
    }

    #[test]
    fn a_node_may_not_stop_if_the_other_voters_do_not_reach_each_other() {
        let replicas = ["n1", "n2", "n3.1"].map(|me| replica(me, "n1 n2 n3.1", 0));
        let broken = Broken::from([("n3".into(), "n2".into())]);
        let why = "g1 would have no majority, since n2 and n3 do not all reach each other";
        assert_eq!(objection(NodeId(1), &replicas, &broken).as_deref(), Some(why));
        assert_eq!(objection(NodeId(2), &replicas, &broken), None);
    }

    #[test]
    fn former_voters_count_while_the_members_change() {
        let mut replicas = ["n1", "n2", "n4"].map(|me| replica(me, "n1 n2 n4", 0));
        assert_eq!(objection(NodeId(1), &replicas, &Broken::new()), None);
        for members in replicas.iter_mut().flat_map(|replica| &mut replica.members) {
            members.outgoing = ["n1", "n2", "n3"].map(String::from).into();
        }
        assert!(objection(NodeId(1), &replicas, &Broken::new()).is_some());
    }
}
