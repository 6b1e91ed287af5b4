//! Checks that the store survives the loss of any zone.

use std::collections::{BTreeMap, BTreeSet};

use quorate_dashboard::{Answers, Located, Replicas};
use quorate_placement::Progress;

use super::finding::Finding;
use crate::http;

const ABOUT: &str = "zones";

/// Examines the cluster of the node with this debug URL. A store without zones has no findings.
pub(super) fn examine(url: &str) -> Vec<Finding> {
    let nodes = http::get::<Answers<Located>>(url, "/debug/v1/nodes");
    let groups = http::get::<Answers<Replicas>>(url, "/debug/v1/groups");
    let (Ok(nodes), Ok(groups)) = (nodes, groups) else { return vec![] };
    // A sharded store remembers the zones of silent nodes.
    let plan = http::get::<Option<Progress>>(url, "/debug/placement").ok().flatten();
    let mut zones: Zones = plan
        .into_iter()
        .flat_map(|plan| plan.zones)
        .map(|(node, zone)| (node, Some(zone)))
        .collect();
    zones.extend(nodes.nodes.into_iter().filter_map(|one| Some((one.node.0, one.view?.zone))));
    let mut replicas = Vec::from_iter(
        groups.nodes.into_iter().flat_map(|one| one.view).flat_map(|it| it.replicas),
    );
    replicas.sort_by_key(|replica| replica.status.status.applied);
    // `n3.1` is a later generation of n3.
    let number = |voter: &String| voter.trim_start_matches('n').split('.').next()?.parse().ok();
    let voters = replicas.into_iter().filter_map(|replica| {
        Some((
            replica.status.group,
            replica.status.members?.voters.iter().filter_map(number).collect(),
        ))
    });
    judge(&zones, &voters.collect())
}

/// The zone of each node of which it is known whether it has one.
type Zones = BTreeMap<u32, Option<String>>;

fn judge(zones: &Zones, groups: &BTreeMap<u32, Vec<u32>>) -> Vec<Finding> {
    let names: BTreeSet<&str> = zones.values().flatten().map(String::as_str).collect();
    if names.is_empty() {
        return vec![];
    }
    let mut findings = vec![];
    for (node, _) in zones.iter().filter(|(_, zone)| zone.is_none()) {
        findings.push(Finding::look(
            ABOUT,
            format!("n{node} has no zone"),
            "set `zone` in its node.toml, and restart it",
        ));
    }
    for name in &names {
        let is_there =
            |node: &&u32| zones.get(node).is_some_and(|zone| zone.as_deref() == Some(name));
        let depends =
            |voters: &Vec<u32>| 2 * voters.iter().filter(is_there).count() >= voters.len();
        let with_keys = groups.iter().filter(|(group, voters)| **group != 0 && depends(voters));
        let with_keys = Vec::from_iter(with_keys.map(|(group, _)| format!("g{group}"))).join(", ");
        if !with_keys.is_empty() {
            let text = format!("{with_keys} would have no majority without zone {name}");
            let advice = match names.len() {
                ..3 => "run nodes in three zones",
                _ => {
                    "the store moves replicas apart while all nodes are up and have room: see `quorate shards`"
                }
            };
            findings.push(Finding::look(ABOUT, text, advice));
        } else if groups.get(&0).is_some_and(depends) {
            let text = format!(
                "zone {name} has at least half of the nodes, so nothing could move without it"
            );
            findings.push(Finding::look(ABOUT, text, "add nodes in the other zones"));
        }
    }
    if findings.is_empty() {
        let names = Vec::from_iter(names).join(", ");
        findings.push(Finding::well(
            ABOUT,
            format!("each group keeps its majority without any one of {names}"),
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is the zone of a node, and `-` is none.
    fn texts(zones: &str, voters: [u32; 3]) -> Vec<String> {
        let zone = |letter: char| (letter != '-').then(|| letter.to_string());
        let zones: Zones = (1..).zip(zones.chars().map(zone)).collect();
        let groups = [(0, zones.keys().copied().collect()), (1, voters.into())].into();
        judge(&zones, &groups).into_iter().map(|finding| finding.text).collect()
    }

    #[test]
    fn doctor_names_the_zones_that_the_store_depends_on() {
        assert!(texts("---", [1, 2, 3]).is_empty());
        assert_eq!(
            texts("abc", [1, 2, 3]),
            ["each group keeps its majority without any one of a, b, c"]
        );
        assert_eq!(texts("ab-", [1, 2, 3]), ["n3 has no zone"]);
        assert_eq!(texts("abcab", [1, 2, 4]), ["g1 would have no majority without zone a"]);
        assert!(texts("abca", [1, 2, 3])[0].contains("half of the nodes"));
    }
}
