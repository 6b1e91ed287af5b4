//! A learner's attempts to fetch missing slots: when to ask, which node, and when to give up.

use std::{collections::BTreeSet, time::Duration};

use quorate_protocol::NodeId;

use crate::{config::Timing, known_members::Members};

/// A peer's reply that it has forgotten a slot expires after this many passes over all peers.
const FORGETFUL_ROUNDS: usize = 4;

/// The attempts since the last progress, and their results.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fetches {
    attempts: u32,
    is_armed: bool,
    /// The nodes that were asked for the first missing slot and do not know it either.
    ignorant: BTreeSet<NodeId>,
    /// The nodes that were asked for the first missing slot and have trimmed it, so a checkpoint is
    /// needed.
    forgetful: BTreeSet<NodeId>,
}

impl Fetches {
    /// Returns the delay for the fetch timer, or `None` if the timer is running.
    pub(crate) fn arm(&mut self, timing: &Timing) -> Option<Duration> {
        if std::mem::replace(&mut self.is_armed, true) {
            return None;
        }
        let after = timing.fetch_after * (1 << self.attempts.min(8));
        Some(after.min(timing.fetch_after_max))
    }

    pub(crate) fn disarm(&mut self) {
        self.is_armed = false;
    }

    /// Returns the machine to ask: `first` if there is one, then each of `others` in turn.
    pub(crate) fn target(&self, first: Option<NodeId>, others: &[NodeId]) -> Option<NodeId> {
        match self.attempts as usize {
            0 if first.is_some() => first,
            n if !others.is_empty() => Some(others[n % others.len()]),
            _ => None,
        }
    }

    /// Counts an attempt among `peers` machines. Returns whether no learner seems to know the slot.
    pub(crate) fn count_attempt(&mut self, me: NodeId, members: &Members, peers: usize) -> bool {
        let earlier = self.attempts as usize;
        self.attempts += 1;
        if earlier.is_multiple_of((peers * FORGETFUL_ROUNDS).max(1)) {
            self.forgetful.clear();
        }
        let ignorant = |node| node == me || self.ignorant.contains(&node);
        earlier > peers && members.has_quorum(ignorant) && self.forgetful.is_empty()
    }

    /// Records that `node` does not know the slot.
    pub(crate) fn on_unknown(&mut self, node: NodeId) {
        self.ignorant.insert(node);
    }

    /// Records that `node` has the slot only in a checkpoint.
    pub(crate) fn on_forgotten(&mut self, node: NodeId) {
        self.forgetful.insert(node);
    }

    /// Discards the attempts and their results, because the slot is no longer missing.
    pub(crate) fn reset(&mut self) {
        self.attempts = 0;
        self.ignorant.clear();
        self.forgetful.clear();
    }
}
