//! Finds running nodes that do not reach each other.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_dashboard::{Answers, LinkState, NodeState};

use super::{cures, finding::Finding};
use crate::{clock, http};

/// A node that has just started is dialled within this time.
const DIALS: Duration = Duration::from_millis(1500);

/// Examines the cluster of the node with this debug URL.
pub(super) fn examine(url: &str) -> Vec<Finding> {
    let look = || http::get(url, "/debug/v1/nodes").map(broken).unwrap_or_default();
    let first = look();
    if first.is_empty() {
        return vec![];
    }
    clock::pause(DIALS);
    let finding = |(one, other): &(u32, u32)| {
        Finding::wrong(
            "links",
            format!("n{one} and n{other} are running, but do not reach each other"),
            cures::READ_LOGS,
        )
    };
    first.intersection(&look()).map(finding).collect()
}

/// The pairs of answering nodes whose link is down, the lower number first.
fn broken(answers: Answers<NodeState>) -> BTreeSet<(u32, u32)> {
    let states = answers.nodes.into_iter().filter_map(|one| Some((one.node.0, one.view?)));
    let states = Vec::from_iter(states);
    let down = states.iter().flat_map(|(from, state)| {
        let down = state.links.iter().filter(|link| link.state == LinkState::Down);
        down.map(|link| (link.to.0.min(*from), link.to.0.max(*from)))
    });
    let has_answered = |node: &u32| states.iter().any(|(other, _)| other == node);
    down.filter(|(one, other)| has_answered(one) && has_answered(other)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn node(node: u32, down: &[u32]) -> Value {
        let link =
            |to| json!({ "to": to, "state": "down", "sent": 0, "dropped": 0, "queued_bytes": 0 });
        json!({
            "node": node, "clients": "", "commands": 0, "allows_faults": false, "frozen": false,
            "stuck": [], "links": Vec::from_iter(down.iter().map(link)),
        })
    }

    #[test]
    fn a_broken_link_counts_once_and_only_between_running_nodes() {
        let silent = json!({ "node": 4, "error": "no answer" });
        let nodes = [node(1, &[4]), node(2, &[3, 4]), node(3, &[2, 4]), silent];
        let answers = json!({ "version": 1, "cluster": "c", "node": 1, "nodes": nodes });
        assert_eq!(broken(serde_json::from_value(answers).unwrap()), [(2, 3)].into());
    }
}
