//! The learner's membership state: configurations, observed nodes and the last reported values.

use std::collections::{BTreeMap, BTreeSet};

use quorate_acceptor::{Membership, Slot};
use quorate_protocol::{Configuration, NodeId, log::Position};

use crate::config::Mode;

/// The learner's view of the members.
#[derive(Clone, Debug)]
pub(crate) struct Members {
    /// The initial members: the founders, or the members at the time when this node joined.
    pub(crate) initial: Configuration,
    /// Whether the learner is in log mode and the initial members are the founders.
    pub(crate) formed: bool,
    /// The known configurations of the log. `None` on a node that joined later, until it learns where the log begins.
    pub(crate) membership: Option<Membership>,
    /// All members of the newest configuration.
    pub(crate) nodes: Vec<NodeId>,
    /// The latest observed generation of each machine. After a restart, all members of the known
    /// configuration may have been replaced.
    pub(crate) observed: BTreeMap<NodeId, NodeId>,
    /// The position at which this node's durable state ends.
    pub(crate) saved: Option<Position>,
    /// Whether the membership has changed since it was last reported.
    pub(crate) needs_report: bool,
    /// The slot at which the newest configuration takes effect, if it was pending when last
    /// reported.
    pub(crate) pending: Option<Slot>,
    /// The configuration last reported to the rsm.
    pub(crate) reported_configuration: Option<Configuration>,
}

impl Members {
    /// Creates the view. `initial` counts as the founding configuration only if neither it nor `me`
    /// has a generation.
    pub(crate) fn new(me: NodeId, initial: Configuration, mode: Mode) -> Self {
        let formed = mode == Mode::Log && initial.lives.is_empty() && me.generation() == 0;
        let mut members = Members {
            formed,
            nodes: initial.members().into_iter().collect(),
            initial,
            membership: None,
            observed: BTreeMap::new(),
            saved: None,
            needs_report: true,
            pending: None,
            reported_configuration: None,
        };
        members.begin();
        members
    }

    /// Resets the membership to the saved position, or else to the founding configuration.
    pub(crate) fn begin(&mut self) {
        self.needs_report = true;
        self.membership = match &self.saved {
            Some(saved) => Some(Membership::after(saved.clone())),
            None => self.formed.then(|| Membership::formed(self.initial.clone())),
        };
    }

    /// Returns the initial members.
    pub(crate) fn initial(&self) -> BTreeSet<NodeId> {
        self.initial.members()
    }

    /// Records `node` as a current or former participant in the group.
    pub(crate) fn observe_node(&mut self, node: NodeId) {
        let last = self.observed.entry(node.machine()).or_insert(node);
        *last = node.max(*last);
    }

    /// Returns the peers to ask: the members and all observed nodes, each in its latest generation.
    pub(crate) fn others(&self, me: NodeId) -> Vec<NodeId> {
        let mut last = self.observed.clone();
        for node in &self.nodes {
            let known = last.entry(node.machine()).or_insert(*node);
            *known = (*known).max(*node);
        }
        last.into_values().filter(|node| node.machine() != me.machine()).collect()
    }

    /// All members of the newest configuration.
    pub(crate) fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    /// Whether the nodes that agree are a majority of the newest configuration.
    pub(crate) fn has_quorum(&self, agrees: impl Fn(NodeId) -> bool) -> bool {
        match &self.membership {
            Some(membership) => membership.newest().configuration.has_quorum(agrees),
            None => self.initial.has_quorum(agrees),
        }
    }

    pub(crate) fn replace(&mut self, position: Position) {
        self.membership = Some(Membership::after(position));
        self.needs_report = true;
    }
}
