//! The learner's view of the members: their configurations, the nodes that it has heard, and what it has reported.

use std::collections::{BTreeMap, BTreeSet};

use quorate_acceptor::{Membership, Slot};
use quorate_protocol::{Configuration, NodeId, log::Position};

use crate::config::Mode;

/// What a learner knows of the members.
#[derive(Clone, Debug)]
pub(crate) struct Members {
    /// The initial members: the founders, or the members at the time when this node joined.
    pub(crate) told: Configuration,
    /// Whether the group was formed with them, and this is its log.
    pub(crate) formed: bool,
    /// The known configurations of the log. `None` on a node that joined later, until it learns where the log begins.
    pub(crate) membership: Option<Membership>,
    /// Everybody in the newest configuration.
    pub(crate) nodes: Vec<NodeId>,
    /// By machine, the last life that we have heard of: after a restart the members that we know may all
    /// be dead.
    pub(crate) heard: BTreeMap<NodeId, NodeId>,
    /// The durable state of this node ends there.
    pub(crate) saved: Option<Position>,
    /// It has changed since it was told.
    pub(crate) news: bool,
    /// The slot from which the newest configuration rules, if it did not when that was told.
    pub(crate) pending: Option<Slot>,
    /// What the rsm was told.
    pub(crate) configured_told: Option<Configuration>,
}

impl Members {
    /// A configuration with generations is not the founding one, and no founder starts with such a configuration.
    pub(crate) fn new(me: NodeId, told: Configuration, mode: Mode) -> Self {
        let formed = mode == Mode::Log && told.lives.is_empty() && me.life() == 0;
        let mut members = Members {
            formed,
            nodes: told.members().into_iter().collect(),
            told,
            membership: None,
            heard: BTreeMap::new(),
            saved: None,
            news: true,
            pending: None,
            configured_told: None,
        };
        members.begin();
        members
    }

    /// Begins anew with what this node has by itself.
    pub(crate) fn begin(&mut self) {
        self.news = true;
        self.membership = match &self.saved {
            Some(saved) => Some(Membership::after(saved.clone())),
            None => self.formed.then(|| Membership::formed(self.told.clone())),
        };
    }

    /// The members as they were told to us at first.
    pub(crate) fn told(&self) -> BTreeSet<NodeId> {
        self.told.members()
    }

    /// A node has a part in the group, or had one.
    pub(crate) fn heard_from(&mut self, node: NodeId) {
        let last = self.heard.entry(node.home()).or_insert(node);
        *last = node.max(*last);
    }

    /// The nodes to ask: the members and all others that were heard, each machine in its last generation.
    pub(crate) fn others(&self, me: NodeId) -> Vec<NodeId> {
        let mut last = self.heard.clone();
        for node in &self.nodes {
            let known = last.entry(node.home()).or_insert(*node);
            *known = (*known).max(*node);
        }
        last.into_values().filter(|node| node.home() != me.home()).collect()
    }

    /// All members of the newest configuration.
    pub(crate) fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    /// Whether the nodes that agree are a majority of the newest configuration.
    pub(crate) fn has_quorum(&self, agrees: impl Fn(NodeId) -> bool) -> bool {
        match &self.membership {
            Some(membership) => membership.newest().configuration.has_quorum(agrees),
            None => self.told.has_quorum(agrees),
        }
    }

    pub(crate) fn replace(&mut self, position: Position) {
        self.membership = Some(Membership::after(position));
        self.news = true;
    }
}
