//! Finds the replicas of a node that catch up from a snapshot. Their lag in entries may be small, since entries can be large.

use quorate_dashboard::{GroupStatus, NodeStatus};

use super::{finding::Finding, others::LAG};
use crate::http;

/// Asks the node with these debug endpoints. The doctor reports elsewhere if it does not answer.
pub(super) fn examine(url: &str) -> Vec<Finding> {
    let status: Option<NodeStatus> = http::get(url, "/debug/status").ok();
    status.iter().flat_map(|status| &status.groups).filter_map(judge).collect()
}

fn judge(replica: &GroupStatus) -> Option<Finding> {
    let (done, total) = replica.status.fetched?;
    let text = format!(
        "this node's replica of g{} is catching up, and has {} of {} MiB of its snapshot",
        replica.group,
        done >> 20,
        total >> 20
    );
    Some(Finding::look(
        LAG,
        text,
        "it may not vote until then: ask `quorate may-stop` before you stop another node",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doctor_warns_of_a_replica_that_fetches_a_snapshot() {
        let mut replica = GroupStatus::default();
        assert!(judge(&replica).is_none());
        replica.status.fetched = Some((3 << 20, 9 << 20));
        assert!(judge(&replica).unwrap().text.contains("3 of 9 MiB"));
    }
}
