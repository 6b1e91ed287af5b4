//! Which of a group's nodes keep their values on disk.
//!
//! All replicas must refuse and evict alike. So the memory limit counts values until the log says that all nodes keep them on
//! disk. It counts them again only once no node does. So neither a join nor one node's setting evicts anything.

use std::collections::BTreeMap;

use quorate_protocol::NodeId;
use serde::{Deserialize, Serialize};

use crate::{OPERATION_BYTES_MAX, shards::Command};

/// A node, whether it keeps values on disk, and its limit for loans.
type Setting = (NodeId, bool, Option<u64>);

/// What the nodes have announced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored")]
pub(crate) struct Storage {
    /// Each node's setting. It is empty until one keeps values on disk.
    settings: BTreeMap<NodeId, bool>,
    /// Whether all members had the setting at one time, and some have had it ever since.
    was_unanimous: bool,
    /// The nodes whose memory allows smaller loans than usual.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    loan_limits: BTreeMap<NodeId, u64>,
}

/// The forms that checkpoints have.
#[derive(Deserialize)]
#[serde(untagged)]
enum Stored {
    Limited(BTreeMap<NodeId, bool>, bool, BTreeMap<NodeId, u64>),
    Whole(BTreeMap<NodeId, bool>, bool),
    Settings(BTreeMap<NodeId, bool>),
}

impl From<Stored> for Storage {
    fn from(stored: Stored) -> Storage {
        let (settings, was_unanimous, loan_limits) = match stored {
            Stored::Limited(settings, was_unanimous, limits) => (settings, was_unanimous, limits),
            Stored::Whole(settings, was_unanimous) => (settings, was_unanimous, [].into()),
            Stored::Settings(settings) => (settings, false, [].into()),
        };
        Storage { settings, was_unanimous, loan_limits }
    }
}

impl Storage {
    pub(crate) fn is_on_disk(&self) -> bool {
        self.was_unanimous || !self.settings.is_empty() && self.settings.values().all(|it| *it)
    }

    /// The bytes that one operation may move between groups.
    pub(crate) fn loan_bytes_max(&self) -> usize {
        self.loan_limits.values().map(|bytes| *bytes as usize).fold(OPERATION_BYTES_MAX, usize::min)
    }

    /// The bytes that the edit lists of moving collections may have, if a node is small.
    pub(crate) fn edit_bytes_max(&self) -> Option<u64> {
        self.loan_limits.values().min().map(|bytes| bytes.saturating_mul(2))
    }

    /// Returns a member's announcement, if one is due.
    pub(crate) fn news(
        &self,
        (node, is_on_disk, loan_bytes_max): Setting,
        members: &dyn Fn() -> Vec<NodeId>,
    ) -> Option<Command> {
        let is_known = self.settings.get(&node) == Some(&is_on_disk)
            && self.loan_limits.get(&node) == loan_bytes_max.as_ref();
        let is_settled = if is_on_disk { self.was_unanimous } else { !self.is_on_disk() };
        if is_known && is_settled || !is_on_disk && self.settings.is_empty() {
            return None;
        }
        let members = members();
        let gone = Vec::from_iter(self.settings.keys().filter(|it| !members.contains(it)).copied());
        let agrees = |other: &NodeId| *other == node || self.settings.get(other) == Some(&true);
        let is_unanimous = is_on_disk && members.iter().all(agrees);
        (members.contains(&node) && (!is_known || !gone.is_empty() || is_unanimous))
            .then_some(Command::Storage { node, is_on_disk, gone, is_unanimous, loan_bytes_max })
    }

    /// Records an announcement. A member that is forgotten by mistake speaks again.
    pub(crate) fn record(
        &mut self,
        (node, is_on_disk, loan_bytes_max): Setting,
        gone: &[NodeId],
        is_unanimous: bool,
    ) {
        self.settings.retain(|other, _| !gone.contains(other));
        self.settings.insert(node, is_on_disk);
        self.loan_limits.retain(|other, _| *other != node && !gone.contains(other));
        self.loan_limits.extend(loan_bytes_max.map(|bytes| (node, bytes)));
        self.was_unanimous =
            (self.was_unanimous || is_unanimous) && self.settings.values().any(|it| *it);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets these members speak until all is said. Returns the number of announcements.
    fn settle(storage: &mut Storage, settings: &[(u32, bool)]) -> usize {
        let (members, mut count) = (|| settings.iter().map(|(node, _)| NodeId(*node)).collect(), 0);
        for (node, is_on_disk) in settings.repeat(3) {
            if let Some(Command::Storage { node, gone, is_unanimous, .. }) =
                storage.news((NodeId(node), is_on_disk, None), &members)
            {
                storage.record((node, is_on_disk, None), &gone, is_unanimous);
                count += 1;
            }
        }
        count
    }

    #[test]
    fn storage_is_decoded_from_all_forms() {
        use quorate_protocol::{decode, encode};
        let mut storage = Storage::default();
        for limit in [None, Some(7)] {
            storage.record((NodeId(1), true, limit), &[], true);
            assert_eq!(decode::<Storage>(&encode(&storage)).unwrap(), storage);
        }
        assert_eq!(
            decode::<Storage>(&encode(&storage.settings)).unwrap().settings,
            storage.settings
        );
    }

    #[test]
    fn smallest_member_limits_the_loans() {
        let (mut storage, members) = (Storage::default(), || vec![NodeId(1), NodeId(2)]);
        let limits = [(1, Some(9)), (2, Some(7)), (2, None), (1, None)].map(|(node, limit)| {
            let setting = (NodeId(node), true, limit);
            assert!(storage.news(setting, &members).is_some());
            storage.record(setting, &[], true);
            assert!(storage.news(setting, &members).is_none());
            storage.loan_bytes_max()
        });
        assert_eq!(limits, [9, 7, 9, OPERATION_BYTES_MAX]);
    }

    #[test]
    fn group_changes_its_storage_only_with_its_last_member() {
        let storage = &mut Storage::default();
        for (settings, wanted) in [
            (&[(1, false), (2, false)][..], (0, false)),
            (&[(1, false), (2, true)], (2, false)),
            (&[(1, true), (2, true)], (1, true)),
            (&[(1, true), (2, true), (3, false)], (1, true)),
            (&[(1, false), (2, true), (3, false)], (1, true)),
            (&[(1, false), (3, false)], (1, false)),
            (&[(1, true), (3, false)], (1, false)),
            (&[(1, true)], (1, true)),
        ] {
            assert_eq!((settle(storage, settings), storage.is_on_disk()), wanted, "{settings:?}");
        }
        assert!(
            storage.news((NodeId(3), false, None), &|| vec![NodeId(1)]).is_none(),
            "it has left"
        );
    }
}
