//! Phase 1: gathering promises, and the votes that come with them.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_acceptor::{Ballot, Message as ToAcceptor, Slot, Vote};
use quorate_protocol::{
    Configuration, LeaderClock, NodeId,
    log::{Position, ProposalId},
    planted_bugs::{Bug, is_planted},
};

use crate::{messages::PendingProposal, outputs::Outbound, quorum::is_majority};

/// One campaign for one ballot.
#[derive(Clone, Debug)]
pub(crate) struct Campaign {
    ballot: Ballot,
    /// The first slot whose votes are requested.
    first: Slot,
    /// The configuration of slot `first`. Only its voters' promises count.
    configuration: Configuration,
    /// The latest position whose configuration is known; `None` in the labs' library.
    position: Option<Position>,
    /// For each acceptor, the slot ranges covered by the Promise parts received so far.
    covered: BTreeMap<NodeId, BTreeMap<Slot, Option<Slot>>>,
    promised: BTreeSet<NodeId>,
    /// Per slot, the vote in the highest ballot.
    votes: BTreeMap<Slot, Vote>,
    /// At least one acceptor has forgotten its votes for the slots below this one.
    forgotten: Slot,
    /// The log clock that each acceptor has reported.
    clocks: BTreeMap<NodeId, LeaderClock>,
    tries: u32,
    /// Requests that other nodes forwarded during the campaign.
    forwarded: Vec<(NodeId, Vec<PendingProposal>, Option<ProposalId>)>,
}

/// Maximum Forward messages buffered during a campaign. Senders retry any that are dropped.
const FORWARDED_MAX: usize = 64;

impl Campaign {
    pub(crate) fn new(
        ballot: Ballot,
        first: Slot,
        configuration: Configuration,
        position: Option<Position>,
    ) -> Self {
        Campaign {
            ballot,
            first,
            configuration,
            position,
            covered: BTreeMap::new(),
            promised: BTreeSet::new(),
            votes: BTreeMap::new(),
            forgotten: Slot(0),
            clocks: BTreeMap::new(),
            tries: 0,
            forwarded: vec![],
        }
    }

    pub(crate) fn ballot(&self) -> Ballot {
        self.ballot
    }

    pub(crate) fn first(&self) -> Slot {
        self.first
    }

    pub(crate) fn configuration(&self) -> &Configuration {
        &self.configuration
    }

    pub(crate) fn forgotten(&self) -> Slot {
        self.forgotten
    }

    /// Whether a promise reported a vote for `slot` in `ballot` or a higher one.
    pub(crate) fn has_vote(&self, slot: Slot, ballot: Ballot) -> bool {
        self.votes.get(&slot).is_some_and(|vote| vote.ballot >= ballot)
    }

    pub(crate) fn on_forgotten(&mut self, below: Slot) {
        self.forgotten = self.forgotten.max(below);
    }

    pub(crate) fn on_counted(&mut self, from: NodeId, time_ms: u64, now: Duration) {
        self.clocks.entry(from).or_default().keep_time(time_ms, now);
    }

    /// Returns the slowest clock among the acceptors that have promised, or a stopped clock if one
    /// of them has none. Each entry that a former leader got chosen has a vote from one of these
    /// acceptors, so this clock expires no key early (RSM-9).
    pub(crate) fn clock(&self, now: Duration) -> LeaderClock {
        let clocks =
            self.promised.iter().map(|node| self.clocks.get(node).copied().unwrap_or_default());
        clocks.min_by_key(|clock| clock.timestamp_ms(now)).unwrap_or_default()
    }

    /// Returns the Prepare message from `me` to the acceptors on `nodes`.
    pub(crate) fn prepare(&self, me: NodeId, nodes: Vec<NodeId>) -> Outbound {
        assert!(
            self.promised_by(me) || nodes == [me],
            "PROPOSER-1: {} would leave this node before the local acceptor has promised it",
            self.ballot
        );
        Outbound::Acceptors(nodes, ToAcceptor::Prepare { ballot: self.ballot, from: self.first })
    }

    pub(crate) fn promised(&self) -> &BTreeSet<NodeId> {
        &self.promised
    }

    pub(crate) fn promised_by(&self, node: NodeId) -> bool {
        self.promised.contains(&node)
    }

    /// Whether Prepare was retried and no other node has promised.
    pub(crate) fn is_unanswered(&self) -> bool {
        self.tries > 0 && self.promised.len() <= 1
    }

    pub(crate) fn again(&mut self) -> u32 {
        self.tries += 1;
        self.tries
    }

    pub(crate) fn on_forward(
        &mut self,
        from: NodeId,
        proposals: Vec<PendingProposal>,
        barrier: Option<ProposalId>,
    ) {
        if self.forwarded.len() < FORWARDED_MAX {
            self.forwarded.push((from, proposals, barrier));
        }
    }

    pub(crate) fn take_forwarded(
        &mut self,
    ) -> Vec<(NodeId, Vec<PendingProposal>, Option<ProposalId>)> {
        std::mem::take(&mut self.forwarded)
    }

    /// Panics unless `me` has won this campaign, and may propose from slot `first` on.
    pub(crate) fn check_won(&self, me: NodeId, first: Slot, alone: bool) {
        let Campaign { ballot, promised, forgotten, configuration, .. } = self;
        let voters = &configuration.voters;
        assert!(self.promised_by(me), "PROPOSER-1: {ballot} leads without the local promise");
        match alone {
            true => assert!(voters.len() == 3, "PROPOSER-8: {ballot} leads alone among {voters:?}"),
            false => assert!(
                is_majority(voters, promised, 0),
                "PROPOSER-7: {ballot} leads with the promises of {promised:?} among {voters:?}"
            ),
        }
        assert!(first >= self.first, "PROPOSER-2: phase 1 did not ask for slot {first}");
        assert!(
            first >= *forgotten || is_planted(Bug::NoOpWhereForgotten),
            "PROPOSER-2: {ballot} begins at slot {first}, but a voter has forgotten the slots below {forgotten}"
        );
    }

    pub(crate) fn invariants(&self, me: NodeId) {
        let (promised, voters) = (&self.promised, &self.configuration.voters);
        assert!(
            voters.contains(&me) && promised.is_subset(voters),
            "PROPOSER-7: {me} counts the promises of {promised:?} among {voters:?}"
        );
    }

    /// Returns the highest vote of each slot, the configuration and the position.
    pub(crate) fn into_parts(self) -> (BTreeMap<Slot, Vote>, Configuration, Option<Position>) {
        (self.votes, self.configuration, self.position)
    }

    /// Records one part of a promise, and returns whether it completed the promise. Parts may be
    /// duplicated, reordered, or split differently across replies. A promise is complete once its
    /// parts cover every slot from `first` onwards.
    pub(crate) fn on_promise(
        &mut self,
        node: NodeId,
        (from, below): (Slot, Option<Slot>),
        votes: Vec<(Slot, Vote)>,
    ) -> bool {
        for (slot, vote) in votes {
            let best = self.votes.entry(slot).or_insert_with(|| vote.clone());
            if vote.ballot > best.ballot && !is_planted(Bug::HighestVoteIgnored) {
                *best = vote;
            }
        }
        let parts = self.covered.entry(node).or_default();
        let known = parts.entry(from).or_insert(below);
        if let Some(end) = *known
            && below.is_none_or(|below| below > end)
        {
            *known = below;
        }
        let mut reached = self.first;
        loop {
            let next = parts.range(..=reached).map(|(_, below)| *below);
            // `None` means that the range has no upper bound, so it sorts highest.
            match next.max_by_key(|below| below.map_or(u64::MAX, |slot| slot.0)) {
                Some(None) => return self.promised.insert(node),
                Some(Some(below)) if below > reached => reached = below,
                _ => return false,
            }
        }
    }
}
