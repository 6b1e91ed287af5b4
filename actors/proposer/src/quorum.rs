//! The quorum of both phases.

use std::collections::BTreeSet;

use quorate_protocol::{
    NodeId,
    planted_bugs::{Bug, is_planted},
};

/// Whether the nodes that agree are a majority of the voters. Planted bugs add `extra` votes.
pub(crate) fn is_majority(
    voters: &BTreeSet<NodeId>,
    agree: &BTreeSet<NodeId>,
    extra: usize,
) -> bool {
    let extra = extra + usize::from(is_planted(Bug::PaxosQuorumTooSmall));
    quorate_protocol::is_majority(voters, |node| agree.contains(&node), extra)
}
