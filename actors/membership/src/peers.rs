//! A node's view of the other machines in its group.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::{Change, Configuration, NodeId};

/// Which machines can be reached, and which configurations they have reported.
#[derive(Clone, Debug)]
pub(crate) struct Peers {
    me: NodeId,
    /// Machines that peers have reported as members.
    reported_members: BTreeSet<NodeId>,
    /// The last non-joint configuration that each machine has reported.
    reported: BTreeMap<NodeId, Configuration>,
    /// Which machines can be reached.
    up: BTreeSet<NodeId>,
}

impl Peers {
    pub(crate) fn new(me: NodeId) -> Self {
        let (reported_members, reported, up) = Default::default();
        Peers { me: me.machine(), reported_members, reported, up }
    }

    pub(crate) fn reaching(self, up: BTreeSet<NodeId>) -> Self {
        Peers { up, ..self }
    }

    /// This machine.
    pub(crate) fn me(&self) -> NodeId {
        self.me
    }

    pub(crate) fn on_reached(&mut self, machine: NodeId, up: bool) {
        if up {
            self.up.insert(machine);
        } else {
            self.up.remove(&machine);
        }
    }

    pub(crate) fn reachable(&self) -> &BTreeSet<NodeId> {
        &self.up
    }

    /// Whether a node is on this machine or can be reached.
    pub(crate) fn answers(&self, node: NodeId) -> bool {
        node.machine() == self.me || self.up.contains(&node.machine())
    }

    /// Records a peer's `Members` message.
    pub(crate) fn on_members(&mut self, from: NodeId, configuration: &Configuration) {
        // The leader may be a member that this node did not know yet.
        let members = configuration.members().into_iter().map(NodeId::machine);
        self.reported_members = members.collect();
        self.note(from, configuration);
    }

    /// The other machines that may be members.
    pub(crate) fn others(&self, at_startup: &[NodeId], now: &Configuration) -> Vec<NodeId> {
        let members = now.members();
        let machines = at_startup.iter().chain(&self.reported_members).copied().chain(members);
        let machines: BTreeSet<NodeId> = machines.map(NodeId::machine).collect();
        let me = self.me;
        machines.into_iter().filter(|node| *node != me).collect()
    }

    /// Records the configuration that a node's engine reports. The node may be this one.
    pub(crate) fn note(&mut self, machine: NodeId, configuration: &Configuration) {
        if !configuration.is_joint() {
            self.reported.insert(machine.machine(), configuration.clone());
        }
    }

    /// Whether a majority of the remaining members has confirmed the removal of a machine (MEMBERSHIP-3).
    pub(crate) fn is_dispensable(&self, machine: NodeId, now: &Configuration) -> bool {
        let knows = |reported: &Configuration| {
            reported.member_at(machine).is_none()
                && reported.last_generation(machine) >= now.last_generation(machine)
        };
        now.member_at(machine).is_none()
            && now.has_quorum(|node| self.reported.get(&node.machine()).is_some_and(knows))
    }

    /// Returns an error text if removing a machine is unsafe now, because the reachable nodes are
    /// not a majority of the current or of the remaining members.
    pub(crate) fn danger_without(&self, machine: NodeId, now: &Configuration) -> Option<String> {
        let me = self.me;
        let answers = |node: NodeId| self.answers(node);
        let rest = now.voters.iter().copied().filter(|node| node.machine() != machine);
        let rest = Configuration::of(rest);
        if rest.voters.is_empty() || now.member_at(machine).is_none() {
            // Removing the last voter has a more specific error.
            return None;
        }
        let silent: Vec<String> =
            rest.voters.iter().filter(|node| !answers(**node)).map(ToString::to_string).collect();
        let safe = rest.has_quorum(answers) && now.has_quorum(answers);
        (!safe).then(|| {
            format!(
                "without {machine} the members would be {rest}, and of those {} cannot be reached from {me}: \
                 no majority would be left. Start them first, or remove them instead",
                silent.join(" and ")
            )
        })
    }

    /// Whether the change removes a machine that the group may still need.
    pub(crate) fn awaits_removal_notice(&self, change: &Change, now: &Configuration) -> bool {
        matches!(change, Change::Remove(node) if !self.is_dispensable(*node, now))
    }
}
