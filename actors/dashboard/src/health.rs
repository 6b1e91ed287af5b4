//! The one judgement of health: what each group can do now, and without some nodes. It is a pure function of the nodes' reports.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::NodeId;
use serde::{Deserialize, Serialize};

use crate::status::GroupStatus;

/// A replica counts as caught up within this many entries of the furthest. The answers are not of one moment.
const LAG_MAX: u64 = 1000;

/// What a group can do. Each variant is better than those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Ability {
    /// It has no majority.
    Nothing,
    /// Too few of its replicas have answered the node that was asked, but they may serve.
    Unknown,
    /// It serves reads and deletions. Too many of its disks are full for other writes.
    Read,
    /// It serves all commands.
    Write,
}

/// The answer of `/debug/v1/health`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Health {
    /// The groups, by number. Group 0 is the shardmaster's.
    pub groups: Vec<GroupHealth>,
    /// The nodes, by number.
    pub nodes: Vec<NodeHealth>,
    /// What the loss of each zone would do.
    pub zones: BTreeMap<String, Verdict>,
}

/// What a group can do.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupHealth {
    /// Its number.
    pub group: u32,
    /// Whether it serves any keys.
    pub has_keys: bool,
    /// What it can do.
    pub can: Ability,
    /// Why it cannot do more.
    pub why: Option<String>,
}

/// The state of a node, and what its loss would do.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeHealth {
    /// Its number.
    pub node: NodeId,
    /// Whether it has answered.
    pub answers: bool,
    /// Its zone, if it is known to have one.
    pub zone: Option<String>,
    /// Whether its disk is full. `None` if it has not answered.
    pub disk_full: Option<bool>,
    /// Whether it may stop.
    #[serde(flatten)]
    pub verdict: Verdict,
}

/// Whether the store can do without some nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Verdict {
    /// Whether every key stays writable.
    pub may_stop: bool,
    /// Why not.
    pub why: Option<String>,
    /// The group that this concerns.
    pub group: Option<u32>,
    /// Whether a group would lose anything that it still can do.
    pub harms: bool,
}

/// What one node has told.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Its replicas.
    pub replicas: Vec<GroupStatus>,
    /// The nodes to which it has no link.
    pub unlinked: BTreeSet<NodeId>,
    /// Whether it has too little space even for its journals.
    pub lacks_reserve: bool,
}

/// What is known of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Reports {
    /// Each node's report, if it has answered.
    pub nodes: BTreeMap<NodeId, Option<Report>>,
    /// The zones, also of silent nodes.
    pub zones: BTreeMap<NodeId, String>,
    /// The groups to which a sharded store's plan gives shards.
    pub planned: BTreeSet<u32>,
}

/// What a voter adds to its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    Stopped,
    Silent,
    Behind,
    Full,
    Able,
}

/// `n3.1` is a later generation of n3.
fn machine(voter: &str) -> NodeId {
    let number = voter.trim_start_matches('n').split('.').next();
    NodeId(number.and_then(|number| number.parse().ok()).unwrap_or(0))
}

fn names(nodes: &[NodeId]) -> String {
    Vec::from_iter(nodes.iter().map(ToString::to_string)).join(" and ")
}

/// Whether so many of a group's voters can decide.
pub(crate) fn is_majority(some: usize, voters: usize) -> bool {
    2 * some > voters
}

impl Report {
    fn is_disk_full(&self) -> bool {
        self.lacks_reserve || self.replicas.iter().any(GroupStatus::is_disk_full)
    }
}

impl Reports {
    /// Judges the groups, and the loss of each node and zone.
    pub fn judge(&self) -> Health {
        let node = |(node, report): (&NodeId, &Option<Report>)| NodeHealth {
            node: *node,
            answers: report.is_some(),
            zone: self.zones.get(node).cloned(),
            disk_full: report.as_ref().map(Report::is_disk_full),
            verdict: self.without(&[*node]),
        };
        let mut zones: BTreeMap<&String, Vec<NodeId>> = BTreeMap::new();
        self.zones.iter().for_each(|(node, zone)| zones.entry(zone).or_default().push(*node));
        Health {
            groups: self.groups().into_iter().map(|group| self.group(group, &[])).collect(),
            nodes: self.nodes.iter().map(node).collect(),
            zones: zones
                .into_iter()
                .map(|(zone, nodes)| (zone.clone(), self.without(&nodes)))
                .collect(),
        }
    }

    /// Says whether these nodes may stop together.
    pub fn without(&self, stopped: &[NodeId]) -> Verdict {
        let mut verdict = Verdict { may_stop: true, why: None, group: None, harms: false };
        if self.groups().is_empty() {
            let why = Some("no node has reported its replicas".into());
            return Verdict { may_stop: false, why, group: None, harms: true };
        }
        // The shardmaster's group comes last, since the others hold the keys.
        for group in self.groups().into_iter().rev() {
            let (now, then) = (self.group(group, &[]), self.group(group, stopped));
            let votes = self
                .voters(group)
                .iter()
                .flat_map(|it| it.iter())
                .any(|it| stopped.contains(&machine(it)));
            let needed = if then.has_keys { Ability::Write } else { Ability::Read };
            if then.can >= needed || !then.has_keys && !votes {
                continue;
            }
            verdict.harms |= votes && (then.can < now.can || then.can < Ability::Read);
            let what = match (then.can, then.can < now.can) {
                (Ability::Read, true) => "would refuse writes",
                (Ability::Read, false) => "refuses writes",
                (Ability::Unknown, false) => "may have no majority",
                _ if votes => "would have no majority",
                _ => "has no majority",
            };
            verdict.may_stop = false;
            verdict.group.get_or_insert(group);
            verdict
                .why
                .get_or_insert(format!("g{group} {what}, since {}", then.why.unwrap_or_default()));
        }
        verdict
    }

    fn all_replicas(&self) -> impl Iterator<Item = &GroupStatus> {
        let replicas = self.nodes.values().flatten().flat_map(|report| &report.replicas);
        replicas.filter(|replica| replica.members.is_some())
    }

    fn groups(&self) -> BTreeSet<u32> {
        self.all_replicas()
            .map(|replica| replica.group)
            .chain(self.planned.iter().copied())
            .collect()
    }

    fn furthest(&self, group: u32) -> Option<&GroupStatus> {
        self.all_replicas().filter(|it| it.group == group).max_by_key(|it| it.status.applied)
    }

    /// While the members change, the former voters need their majority too.
    fn voters(&self, group: u32) -> Vec<&[String]> {
        let members = self.furthest(group).and_then(|replica| replica.members.as_ref());
        let all = members.into_iter().flat_map(|it| [&it.voters[..], &it.outgoing[..]]);
        all.filter(|voters| !voters.is_empty()).collect()
    }

    fn group(&self, group: u32, stopped: &[NodeId]) -> GroupHealth {
        let Some(furthest) = self.furthest(group) else {
            let why = Some("none of its replicas answers".into());
            return GroupHealth { group, has_keys: true, can: Ability::Unknown, why };
        };
        let serves = |it: &crate::Shards| it.serving > 0 || !it.moving.is_empty();
        let has_keys = self.planned.contains(&group)
            || group > 0 && furthest.shards.as_ref().is_none_or(serves);
        let each = self.voters(group).into_iter().map(|voters| {
            let standing =
                |voter: &String| (machine(voter), self.standing(voter, furthest, stopped));
            self.ability(group, &Vec::from_iter(voters.iter().map(standing)))
        });
        let (can, why) = each.min().unwrap_or((Ability::Unknown, None));
        GroupHealth { group, has_keys, can, why }
    }

    fn standing(&self, voter: &String, furthest: &GroupStatus, stopped: &[NodeId]) -> Standing {
        let is_current = |one: &GroupStatus| {
            one.group == furthest.group
                && one.members.as_ref().is_some_and(|own| own.me.as_ref() == Some(voter))
                && one.status.ready
                && one.status.fetched.is_none()
                && one.status.applied + LAG_MAX >= furthest.status.applied
        };
        match self.nodes.get(&machine(voter)).and_then(Option::as_ref) {
            _ if stopped.contains(&machine(voter)) => Standing::Stopped,
            None => Standing::Silent,
            Some(report) if !report.replicas.iter().any(is_current) => Standing::Behind,
            Some(report) if report.is_disk_full() => Standing::Full,
            Some(_) => Standing::Able,
        }
    }

    fn ability(&self, group: u32, voters: &[(NodeId, Standing)]) -> (Ability, Option<String>) {
        let those = |is_wanted: &dyn Fn(Standing) -> bool| {
            Vec::from_iter(voters.iter().filter(|(_, it)| is_wanted(*it)).map(|(node, _)| *node))
        };
        let decide = |nodes: Vec<NodeId>| is_majority(self.linked(nodes), voters.len());
        let (current, full) =
            (those(&|it| it >= Standing::Full), those(&|it| it == Standing::Full));
        if decide(those(&|it| it == Standing::Able)) {
            return (Ability::Write, None);
        }
        if decide(current.clone()) {
            let why = match full[..] {
                [one] => format!("the disk of {one} is full"),
                _ => format!("the disks of {} are full", names(&full)),
            };
            return (Ability::Read, Some(why));
        }
        let down = those(&|it| matches!(it, Standing::Silent | Standing::Behind));
        let why = match down[..] {
            _ if is_majority(current.len(), voters.len()) => {
                format!("{} do not all reach each other", names(&current))
            }
            [] if voters.len() < 3 => "it has fewer than three voters".into(),
            [] => format!("{} vote in it", names(&those(&|it| it == Standing::Stopped))),
            [one] => format!("{one} is down or behind"),
            _ => format!("{} are down or behind", names(&down)),
        };
        // A voter that is silent for the node that was asked may still serve the others.
        let own = self.all_replicas().filter(|replica| replica.group == group);
        let is_hidden = own.flat_map(|replica| &replica.members).any(|members| members.majority)
            && is_majority(those(&|it| it == Standing::Silent).len() + current.len(), voters.len())
            && !is_majority(current.len(), voters.len())
            && those(&|it| it == Standing::Stopped).is_empty();
        (if is_hidden { Ability::Unknown } else { Ability::Nothing }, Some(why))
    }

    /// The size of a subset of these nodes in which all reach each other. It may not be the largest.
    fn linked(&self, mut nodes: Vec<NodeId>) -> usize {
        let lacks = |from: NodeId, to: NodeId| {
            self.nodes[&from].as_ref().is_some_and(|it| it.unlinked.contains(&to))
        };
        loop {
            let broken = |one: &NodeId| {
                nodes.iter().filter(|other| lacks(*one, **other) || lacks(**other, *one)).count()
            };
            match nodes.iter().copied().max_by_key(broken).filter(|worst| broken(worst) > 0) {
                Some(worst) => nodes.retain(|node| *node != worst),
                None => return nodes.len(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_rsm::Status;

    use super::*;
    use crate::status::Members;

    /// Each name is a node that answers, and a replica of g1 with these voters.
    fn reports(answering: &str, voters: &str) -> Reports {
        let voters: Vec<String> = voters.split(' ').map(String::from).collect();
        let mut nodes = BTreeMap::from_iter(voters.iter().map(|voter| (machine(voter), None)));
        for me in answering.split(' ') {
            let members =
                Some(Members { me: Some(me.into()), voters: voters.clone(), ..Members::default() });
            let status = Status { applied: 5000, ready: true, ..Status::default() };
            let replicas = vec![GroupStatus { group: 1, status, members, shards: None }];
            nodes.insert(machine(me), Some(Report { replicas, ..Report::default() }));
        }
        Reports { nodes, ..Reports::default() }
    }

    impl Reports {
        fn of(&mut self, node: u32) -> &mut Report {
            self.nodes.get_mut(&NodeId(node)).unwrap().as_mut().unwrap()
        }

        fn why(&self, node: u32) -> Option<String> {
            self.without(&[NodeId(node)]).why
        }
    }

    #[test]
    fn node_may_stop_only_if_the_other_voters_are_a_current_majority() {
        let (mut all, two) = (reports("n1 n2 n3", "n1 n2 n3"), reports("n1 n2", "n1 n2 n3"));
        assert_eq!(all.why(1), None);
        let lacking = Some("g1 would have no majority, since n3 is down or behind".to_string());
        assert_eq!(two.why(1), lacking);
        all.of(3).replicas[0].status.applied = 7;
        assert_eq!(all.why(1), lacking);
        assert_eq!(reports("n1 n2 n3.1", "n1 n2 n3").why(1), lacking, "it has a new disk");
        assert_eq!(two.why(3), None, "it is down already");
        assert_eq!(two.why(4), None, "it has no replica");
        assert!(reports("n1", "n1").why(1).is_some() && Reports::default().why(1).is_some());
    }

    #[test]
    fn node_may_not_stop_if_the_other_voters_do_not_reach_each_other() {
        let mut all = reports("n1 n2 n3.1", "n1 n2 n3.1");
        all.of(3).unlinked.insert(NodeId(2));
        let why = "g1 would have no majority, since n2 and n3 do not all reach each other";
        assert_eq!((all.why(1).as_deref(), all.why(2)), (Some(why), None));
    }

    #[test]
    fn former_voters_count_while_the_members_change() {
        let mut all = reports("n1 n2 n4", "n1 n2 n4");
        assert_eq!(all.why(1), None);
        for node in [1, 2, 4] {
            all.of(node).replicas[0].members.as_mut().unwrap().outgoing =
                ["n1", "n2", "n3"].map(String::from).into();
        }
        assert!(all.why(1).is_some());
    }

    #[test]
    fn full_disk_counts_against_writes() {
        let mut all = reports("n1 n2 n3", "n1 n2 n3");
        all.of(3).lacks_reserve = true;
        let verdict = all.without(&[NodeId(2)]);
        assert_eq!(verdict.why.unwrap(), "g1 would refuse writes, since the disk of n3 is full");
        assert!(verdict.harms && all.why(3).is_none());
        all.of(2).lacks_reserve = true;
        assert_eq!(all.judge().groups[0].can, Ability::Read);
        assert!(matches!(all.without(&[NodeId(2)]), Verdict { may_stop: false, harms: false, .. }));
    }

    #[test]
    fn group_that_does_not_answer_is_unknown() {
        let mut all = Reports { planned: [1, 2].into(), ..reports("n1 n2 n3", "n1 n2 n3") };
        assert_eq!(
            all.why(1).unwrap(),
            "g2 may have no majority, since none of its replicas answers"
        );
        all = reports("n1", "n1 n2 n3");
        assert_eq!(all.judge().groups[0].can, Ability::Nothing);
        all.of(1).replicas[0].members.as_mut().unwrap().majority = true;
        assert_eq!(all.judge().groups[0].can, Ability::Unknown);
    }

    #[test]
    fn dead_zone_counts_against_the_loss_of_another() {
        let zones = (1..).map(NodeId).zip(["a", "b", "c"].map(String::from)).collect();
        let health = Reports { zones, ..reports("n2 n3", "n1 n2 n3") }.judge();
        assert_eq!(
            Vec::from_iter(health.zones.values().map(|it| it.may_stop)),
            [true, false, false]
        );
    }
}
