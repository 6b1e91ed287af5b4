//! Read barriers at the leader: a read is linearizable once everything is applied that was chosen when a
//! majority confirmed the leader's ballot (thesis of Raft, 6.4; the same holds for Paxos).
//!
//! ```text
//!   add -> wanted -- begin --> asked -- confirm --> confirmed -- take_answers --> answered
//! ```

use std::collections::{BTreeMap, BTreeSet};

use quorate_acceptor::Slot;
use quorate_protocol::{NodeId, log::ProposalId};

/// Questions about our ballot under way at one time; reads that come meanwhile share the next.
const CONFIRMS_MAX: usize = 2;

/// The number of a barrier without a read. It only probes for a leader.
pub(crate) const NOBODYS: u64 = 0;

/// A question about our ballot, on behalf of reads.
#[derive(Clone, Debug)]
struct Confirm {
    asks: Vec<(NodeId, ProposalId)>,
    acks: BTreeSet<NodeId>,
    from: Slot,
}

/// The read barriers that a leader has been asked for.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadBarriers {
    wanted: Vec<(NodeId, ProposalId)>,
    asked: BTreeMap<u64, Confirm>,
    /// Confirmed barriers above a slot that is not chosen yet. If they were answered and no leader followed, their
    /// reads would wait for ever.
    confirmed: BTreeMap<NodeId, (ProposalId, Slot)>,
    last: u64,
    own_answers: Vec<(ProposalId, Slot)>,
}

impl ReadBarriers {
    /// A node wants to know from where on its reads are linearizable.
    pub(crate) fn add(&mut self, node: NodeId, id: ProposalId) {
        if !self.wanted.contains(&(node, id)) {
            self.wanted.push((node, id));
        }
    }

    /// Whether no node waits for a question, or for what is below a confirmed barrier.
    pub(crate) fn is_empty(&self) -> bool {
        self.wanted.is_empty() && self.confirmed.is_empty()
    }

    /// Those that no question was begun for.
    pub(crate) fn take_wanted(&mut self) -> Vec<(NodeId, ProposalId)> {
        std::mem::take(&mut self.wanted)
    }

    /// Begins a question for all that wait, if there is room for one; its number. Reads will wait for everything
    /// below `from`.
    pub(crate) fn begin(&mut self, from: Slot) -> Option<u64> {
        if self.wanted.is_empty() || self.asked.len() >= CONFIRMS_MAX {
            return None;
        }
        self.last += 1;
        let confirm = Confirm { asks: self.take_wanted(), acks: BTreeSet::new(), from };
        self.asked.insert(self.last, confirm);
        Some(self.last)
    }

    /// The number of the last question.
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// An acceptor confirms our ballot: all that have, if the question is open.
    pub(crate) fn on_ack(&mut self, id: u64, node: NodeId) -> Option<&BTreeSet<NodeId>> {
        let confirm = self.asked.get_mut(&id)?;
        confirm.acks.insert(node);
        Some(&confirm.acks)
    }

    /// A majority has confirmed it. Answers which nodes but `me` are to hear that somebody leads: they wanted to know
    /// just that, or have to wait, since only what is `below` is chosen.
    pub(crate) fn confirm(
        &mut self,
        id: u64,
        me: NodeId,
        below: Slot,
    ) -> Vec<(NodeId, ProposalId)> {
        let Some(Confirm { mut asks, from, .. }) = self.asked.remove(&id) else { return vec![] };
        let is_others = |(node, _): &(NodeId, ProposalId)| *node != me;
        let is_nobodys = |ask: &(NodeId, ProposalId)| is_others(ask) && ask.1.seq == NOBODYS;
        let is_told =
            |ask: &&(NodeId, ProposalId)| is_others(ask) && (is_nobodys(ask) || from > below);
        let told = asks.iter().filter(is_told).copied().collect();
        asks.retain(|ask| !is_nobodys(ask));
        self.confirmed.extend(asks.into_iter().map(|(node, id)| (node, (id, from))));
        told
    }

    /// The confirmed barriers below which everything is chosen. Those of `me` are kept for
    /// [`take_own_answers`](Self::take_own_answers).
    pub(crate) fn take_answers(
        &mut self,
        me: NodeId,
        below: Slot,
    ) -> Vec<(NodeId, ProposalId, Slot)> {
        let mut answers = vec![];
        self.confirmed.retain(|node, (id, from)| {
            match *node == me {
                _ if *from > below => return true,
                true => self.own_answers.push((*id, *from)),
                false => answers.push((*node, *id, *from)),
            }
            false
        });
        answers
    }

    /// The answers for our own rsm.
    pub(crate) fn take_own_answers(&mut self) -> Vec<(ProposalId, Slot)> {
        std::mem::take(&mut self.own_answers)
    }

    /// Whether a question up to this number is open.
    pub(crate) fn is_asking(&self, through: u64) -> bool {
        self.asked.range(..=through).next().is_some()
    }

    /// The open questions up to this number that a member has not answered.
    pub(crate) fn owed_by(&self, node: NodeId, through: u64) -> impl Iterator<Item = u64> {
        let owed = self.asked.range(..=through).filter(move |(_, c)| !c.acks.contains(&node));
        owed.map(|(id, _)| *id)
    }
}
