//! Sole survivor recovery. Two of three voters remain and cannot reach each other, but the
//! replacement for the third has reached both. `quorate_proposer` has the safety argument and a
//! diagram; its ballots correspond to terms.
//!
//! A voter that testifies enters a term far above any that it knows, and ignores the lost voter
//! from then on. The other survivor must never have been in such a term, and its log must be at
//! least as up to date (section 5.4.1). The testimony then counts as the first voter's vote for
//! every later term and entry. No election succeeds without both, so neither loses an entry. The
//! survivor accepts no client requests until the replacement is a voter or the first voter replies,
//! because they would be stored on only one disk.

use std::collections::BTreeSet;

use quorate_protocol::{
    Configuration, NodeId, Out,
    log::{Event, Testimony},
    planted_bugs::{Bug, is_planted},
};

use crate::{
    core::{Peer, Role},
    messages::{Term, VoterState},
    outputs::Outbound,
    shared::Shared,
};

/// Returns the set of three voters that contains all of `among`, if any. In a joint configuration,
/// this may be the outgoing set.
fn three<'a>(configuration: &'a Configuration, among: &[NodeId]) -> Option<&'a BTreeSet<NodeId>> {
    let all = [&configuration.voters, &configuration.outgoing];
    all.into_iter()
        .find(|voters| voters.len() == 3 && among.iter().all(|node| voters.contains(node)))
}

impl Shared {
    /// Whether the nodes that agree may decide: a majority, or this peer alone (RAFT-10).
    pub(crate) fn has_quorum(&self, agrees: impl Fn(NodeId) -> bool) -> bool {
        let alone = |voters: &BTreeSet<NodeId>| {
            !voters.is_empty() && self.alone == *voters && agrees(self.me())
        };
        self.configuration().has_quorum_or(&agrees, alone)
    }

    /// Whether this peer is the sole survivor and the configuration is not yet joint.
    pub(crate) fn is_alone(&self) -> bool {
        let configuration = self.configuration();
        !self.alone.is_empty() && !configuration.is_joint() && configuration.voters == self.alone
    }
}

impl Peer {
    /// Produces a testimony. Called when one voter has lost its disk and the other is unreachable.
    pub(crate) fn on_testify(&mut self, lost: NodeId, out: &mut Out<Self>) {
        let me = self.shared.me();
        // Only a candidate that got no replies testifies. Any other peer has a leader, or may soon
        // find one.
        let is_left = match &self.role {
            Role::Candidate(candidate) => candidate.is_unanswered(&self.shared),
            Role::Follower(_) | Role::Leader(_) => false,
        };
        let may_lead = self.shared.has_quorum(|node| node == me);
        let is_one_of_three = three(self.shared.configuration(), &[me, lost]).is_some();
        if !is_left || may_lead || lost == me || !is_one_of_three {
            return;
        }
        self.shared.fenced.fence(lost);
        self.shared.alone.clear();
        let above = self.shared.config.limits.terms_left_free;
        let term = Term(self.shared.term.0.saturating_add(above));
        self.follow(term, None, out);
        out.persist(self.shared.hard_state());
        let Shared { log, fenced, .. } = &self.shared;
        let (last_log_index, last_log_term) = (log.last(), log.last_term());
        let known = VoterState { term, last_log_index, last_log_term, fenced: fenced.clone() };
        let known = quorate_protocol::encode(&known);
        out.send(Outbound::Log(Event::Testified(Testimony { by: me, lost, known })));
    }

    /// Handles the other survivor's testimony. If it is valid, this peer continues alone.
    pub(crate) fn on_testimony(&mut self, testimony: &Testimony, out: &mut Out<Self>) {
        let VoterState { term, last_log_index, last_log_term, fenced } =
            match testimony.decode::<VoterState>() {
                Ok(known) => known,
                Err(error) => return out.alarm(error.to_string()),
            };
        let shared = &mut self.shared;
        let (by, lost, me) = (testimony.by, testimony.lost, shared.me());
        let is_malformed = by == me || lost == me || by == lost;
        // A disk that was declared lost may have reappeared.
        let is_over = fenced.holds(me) || shared.fenced.holds(by);
        let voters = three(shared.configuration(), &[me, by, lost])
            .filter(|_| !is_malformed && !is_over)
            .cloned();
        let ours = (shared.log.last_term(), shared.log.last());
        let has_all =
            ours >= (last_log_term, last_log_index) || is_planted(Bug::TestimonyNotCompared);
        // The testimony's term must exceed the local term. Otherwise the two peers have been in
        // contact since the testimony, or each has testified to the other.
        if let Some(voters) = voters
            && has_all
            && term > shared.term
        {
            shared.fenced.fence(lost);
            shared.alone = voters;
            self.follow(term, None, out);
        }
    }
}
