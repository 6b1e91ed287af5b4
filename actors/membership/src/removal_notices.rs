//! Notifies removed machines. They no longer get the log, so they may not know of their removal.

use std::collections::BTreeMap;

use quorate_protocol::{Configuration, NodeId};

/// Maximum number of notices to a removed member that is still reachable.
const REMOVAL_NOTICES_MAX: u32 = 8;

/// The number of notices sent to each removed machine.
#[derive(Clone, Debug, Default)]
pub(crate) struct RemovalNotices(BTreeMap<NodeId, u32>);

impl RemovalNotices {
    /// Follows a change of members. Returns whether it has removed a machine other than `me`.
    pub(crate) fn on_change(
        &mut self,
        me: NodeId,
        former: &Configuration,
        now: &Configuration,
    ) -> bool {
        let gone = former.members().into_iter().map(NodeId::machine);
        let gone: Vec<NodeId> =
            gone.filter(|machine| *machine != me && now.member_at(*machine).is_none()).collect();
        self.0.retain(|machine, _| now.member_at(*machine).is_none());
        self.0.extend(gone.iter().map(|machine| (*machine, 0)));
        !gone.is_empty()
    }

    /// Counts a round of notices. Returns its receivers, and how many retry intervals to wait.
    pub(crate) fn next_round(&mut self) -> Option<(Vec<NodeId>, u32)> {
        self.0.retain(|_, notices| *notices < REMOVAL_NOTICES_MAX);
        let to: Vec<NodeId> = self.0.keys().copied().collect();
        let most = self.0.values().copied().max()?;
        self.0.values_mut().for_each(|notices| *notices += 1);
        Some((to, 1 << most))
    }

    pub(crate) fn forget(&mut self, machine: NodeId) {
        self.0.remove(&machine);
    }
}
