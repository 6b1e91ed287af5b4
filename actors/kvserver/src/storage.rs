//! Which of a group's nodes keep their values on disk.
//!
//! All replicas must refuse and evict alike. So the memory limit counts values unless the log says that no node keeps them in
//! memory. A node that has not spoken yet changes nothing, so a join evicts nothing.

use std::collections::BTreeMap;

use quorate_protocol::NodeId;
use serde::{Deserialize, Serialize};

/// What each node has announced. It is empty until one keeps values on disk. Requires feature level 5.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Storage(BTreeMap<NodeId, bool>);

impl Storage {
    pub(crate) fn is_on_disk(&self) -> bool {
        !self.0.is_empty() && self.0.values().all(|is_on_disk| *is_on_disk)
    }

    /// If a member has something to announce, returns the nodes to forget with it.
    pub(crate) fn news(
        &self,
        node: NodeId,
        is_on_disk: bool,
        members: &dyn Fn() -> Vec<NodeId>,
    ) -> Option<Vec<NodeId>> {
        let is_known = self.0.get(&node) == Some(&is_on_disk);
        if is_known && (!is_on_disk || self.is_on_disk()) || !is_on_disk && self.0.is_empty() {
            return None;
        }
        let members = members();
        let gone: Vec<NodeId> = self.0.keys().filter(|it| !members.contains(it)).copied().collect();
        (members.contains(&node) && !(is_known && gone.is_empty())).then_some(gone)
    }

    /// Records an announcement. A member that is forgotten by mistake speaks again.
    pub(crate) fn record(&mut self, node: NodeId, is_on_disk: bool, gone: &[NodeId]) {
        self.0.retain(|other, _| !gone.contains(other));
        self.0.insert(node, is_on_disk);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets these members speak until all is said. Returns the number of announcements.
    fn settle(storage: &mut Storage, settings: &[(u32, bool)]) -> usize {
        let (members, mut count) = (|| settings.iter().map(|(node, _)| NodeId(*node)).collect(), 0);
        for (node, is_on_disk) in settings.repeat(3) {
            if let Some(gone) = storage.news(NodeId(node), is_on_disk, &members) {
                storage.record(NodeId(node), is_on_disk, &gone);
                count += 1;
            }
        }
        count
    }

    #[test]
    fn group_is_on_disk_while_no_member_keeps_values_in_memory() {
        let storage = &mut Storage::default();
        for (settings, wanted) in [
            (&[(1, false), (2, false)][..], (0, false)),
            (&[(1, false), (2, true)], (2, false)),
            (&[(1, true), (2, true)], (1, true)),
            (&[(1, true), (2, true), (3, false)], (1, false)),
            (&[(1, true), (2, true)], (1, true)),
        ] {
            assert_eq!((settle(storage, settings), storage.is_on_disk()), wanted, "{settings:?}");
        }
        assert_eq!(storage.news(NodeId(3), false, &|| vec![NodeId(1)]), None, "it has left");
    }
}
