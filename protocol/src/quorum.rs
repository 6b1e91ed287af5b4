//! The majority rule of both engines.

use std::collections::BTreeSet;

use crate::NodeId;

/// Whether more than half of the voters agree. `extra` adds votes, and is 0 unless a bug is
/// planted.
pub fn is_majority(
    voters: &BTreeSet<NodeId>,
    agrees: impl Fn(NodeId) -> bool,
    extra: usize,
) -> bool {
    let agreed = voters.iter().filter(|node| agrees(**node)).count();
    2 * (agreed + extra) > voters.len()
}
