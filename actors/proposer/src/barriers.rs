//! Read barriers at the leader. A majority first confirms the leader's ballot. A read is
//! linearizable once all slots chosen by then are applied (Raft thesis, 6.4; the same holds for
//! Paxos).
//!
//! ```text
//!   add -> queued -- begin --> in_flight -- confirm --> confirmed -- take_answers --> answered
//! ```

use std::collections::{BTreeMap, BTreeSet};

use quorate_acceptor::Slot;
use quorate_protocol::{NodeId, log::ProposalId};

/// Maximum Confirm requests in flight. Reads that arrive meanwhile share the next one.
const CONFIRMS_MAX: usize = 2;

/// The `seq` of a barrier that has no read and only probes for a leader.
pub(crate) const PROBE_SEQ: u64 = 0;

/// A Confirm request in flight, and the barriers that wait for it.
#[derive(Clone, Debug)]
struct Confirm {
    requests: Vec<(NodeId, ProposalId)>,
    acks: BTreeSet<NodeId>,
    /// The members that have not been asked yet.
    spared: Vec<NodeId>,
    from: Slot,
}

/// A leader's pending read barriers.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadBarriers {
    queued: Vec<(NodeId, ProposalId)>,
    in_flight: BTreeMap<u64, Confirm>,
    /// Confirmed barriers that wait for an earlier slot to be chosen. If they were answered now and
    /// no leader completed that slot, their reads would wait forever.
    confirmed: BTreeMap<NodeId, (ProposalId, Slot)>,
    last: u64,
    /// The majority that was the first to confirm the last request.
    witnesses: BTreeSet<NodeId>,
    own_answers: Vec<(ProposalId, Slot)>,
}

impl ReadBarriers {
    /// Queues a read barrier for `node`.
    pub(crate) fn add(&mut self, node: NodeId, id: ProposalId) {
        if !self.queued.contains(&(node, id)) {
            self.queued.push((node, id));
        }
    }

    /// Whether no barrier is queued, or confirmed and waiting for earlier slots.
    pub(crate) fn is_empty(&self) -> bool {
        self.queued.is_empty() && self.confirmed.is_empty()
    }

    /// Takes the barriers that are not yet part of a Confirm request.
    pub(crate) fn take_queued(&mut self) -> Vec<(NodeId, ProposalId)> {
        std::mem::take(&mut self.queued)
    }

    /// Starts a Confirm request for all queued barriers, if the limit allows, and returns its id.
    /// The reads will wait for all slots below `from`.
    pub(crate) fn begin(&mut self, from: Slot) -> Option<u64> {
        if self.queued.is_empty() || self.in_flight.len() >= CONFIRMS_MAX {
            return None;
        }
        assert!(
            self.in_flight.values().all(|earlier| earlier.from <= from),
            "PROPOSER-9: a barrier at slot {from} covers less than an earlier one"
        );
        self.last += 1;
        let (requests, acks) = (self.take_queued(), BTreeSet::new());
        let confirm = Confirm { requests, acks, spared: vec![], from };
        self.in_flight.insert(self.last, confirm);
        Some(self.last)
    }

    /// The majority that was the first to confirm the last request.
    pub(crate) fn witnesses(&self) -> &BTreeSet<NodeId> {
        &self.witnesses
    }

    /// Records that request `id` was not sent to these members.
    pub(crate) fn spare(&mut self, id: u64, members: Vec<NodeId>) {
        if let Some(confirm) = self.in_flight.get_mut(&id) {
            confirm.spared = members;
        }
    }

    /// Takes the members that each request in flight has spared.
    pub(crate) fn take_spared(&mut self) -> impl Iterator<Item = (u64, Vec<NodeId>)> {
        let sparing = self.in_flight.iter_mut().filter(|(_, confirm)| !confirm.spared.is_empty());
        sparing.map(|(id, confirm)| (*id, std::mem::take(&mut confirm.spared)))
    }

    /// The id of the latest Confirm request.
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// Records an acceptor's confirmation. Returns all confirmations so far, if the request is
    /// still in flight.
    pub(crate) fn on_ack(&mut self, id: u64, node: NodeId) -> Option<&BTreeSet<NodeId>> {
        let confirm = self.in_flight.get_mut(&id)?;
        confirm.acks.insert(node);
        Some(&confirm.acks)
    }

    /// Completes request `id`, which a majority has confirmed. All slots before `below` are chosen.
    /// Returns the remote barriers whose nodes must be told that the leader is alive: probes, and
    /// barriers that still wait for a slot to be chosen.
    pub(crate) fn confirm(
        &mut self,
        id: u64,
        me: NodeId,
        below: Slot,
    ) -> Vec<(NodeId, ProposalId)> {
        let Some(Confirm { mut requests, from, acks, .. }) = self.in_flight.remove(&id) else {
            return vec![];
        };
        self.witnesses = acks;
        let is_others = |(node, _): &(NodeId, ProposalId)| *node != me;
        let is_probe =
            |request: &(NodeId, ProposalId)| is_others(request) && request.1.seq == PROBE_SEQ;
        let needs_notice = |request: &&(NodeId, ProposalId)| {
            is_others(request) && (is_probe(request) || from > below)
        };
        let to_notify = requests.iter().filter(needs_notice).copied().collect();
        requests.retain(|request| !is_probe(request));
        self.confirmed.extend(requests.into_iter().map(|(node, id)| (node, (id, from))));
        to_notify
    }

    /// Takes the confirmed barriers whose earlier slots are all chosen. Barriers from `me` are kept
    /// for [`take_own_answers`](Self::take_own_answers).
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

    /// Takes the completed barriers of the local rsm.
    pub(crate) fn take_own_answers(&mut self) -> Vec<(ProposalId, Slot)> {
        std::mem::take(&mut self.own_answers)
    }

    /// Whether a Confirm request with an id up to `through` is in flight.
    pub(crate) fn is_asking(&self, through: u64) -> bool {
        self.in_flight.range(..=through).next().is_some()
    }

    /// Returns the in-flight Confirm ids up to `through` that `node` has not acknowledged.
    pub(crate) fn owed_by(&self, node: NodeId, through: u64) -> impl Iterator<Item = u64> {
        let owed = self.in_flight.range(..=through).filter(move |(_, c)| !c.acks.contains(&node));
        owed.map(|(id, _)| *id)
    }
}
