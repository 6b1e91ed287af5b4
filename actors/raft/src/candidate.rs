//! Elections: the pre-vote (thesis, 9.6), the campaign (section 5.2), and voting in any role.

use std::collections::BTreeMap;

use quorate_protocol::{
    Fenced, NodeId, Out,
    planted_bugs::{Bug, is_planted},
};

use crate::{
    core::{Peer, Role},
    leader::Leader,
    messages::{LogIndex, Message, Term},
    outputs::{Outbound, Timer, to},
    shared::Shared,
};

/// Candidate state.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    /// The campaign's term. In a pre-vote, this is the current term plus one.
    term: Term,
    pre_vote: bool,
    /// The leader requested this campaign to transfer leadership.
    transfer: bool,
    /// The answer of each voter.
    votes: BTreeMap<NodeId, bool>,
    /// The nodes that any voter in `votes` has fenced, and so ignores.
    fenced: Fenced,
}

impl Candidate {
    /// Requests votes from the voters that have not replied. A reply counts no matter how late it
    /// arrives.
    pub(crate) fn solicit(&self, shared: &Shared, out: &mut Out<Peer>) {
        let configuration = shared.configuration();
        let open = |node: &NodeId| {
            configuration.votes(*node) && *node != shared.me() && !self.votes.contains_key(node)
        };
        let nodes: Vec<NodeId> = configuration.members().into_iter().filter(open).collect();
        let request = Message::RequestVote {
            term: self.term,
            last_log_index: shared.log.last(),
            last_log_term: shared.log.last_term(),
            pre_vote: self.pre_vote,
            transfer: self.transfer,
        };
        match nodes.is_empty() {
            true => {}
            // A pre-vote is not binding, so neither the request nor its reply waits for the disk.
            false if self.pre_vote => out.send_at_once(Outbound::Peers(nodes, request)),
            false => out.send(Outbound::Peers(nodes, request)),
        }
        let again = shared.config.timing.heartbeat;
        out.set_timer(Timer::Heartbeat, again, again);
    }

    /// Like any vote, its own counts only once it is durable, so it sends that to itself as a message.
    pub(crate) fn vote_for_itself(&self, shared: &Shared, out: &mut Out<Peer>) {
        let (term, fenced) = (self.term, Fenced::default());
        out.send(to(shared.me(), Message::Vote { term, pre_vote: false, granted: true, fenced }));
    }

    /// Whether its term may not be durable yet.
    pub(crate) fn awaits_own_vote(&self, shared: &Shared) -> bool {
        !self.votes.contains_key(&shared.me())
    }

    /// Whether no other node has replied.
    pub(crate) fn is_unanswered(&self, shared: &Shared) -> bool {
        self.votes.keys().all(|node| *node == shared.me())
    }

    fn has_won(&self, shared: &Shared) -> bool {
        shared.has_quorum(|node| self.votes.get(&node) == Some(&true) && !self.fenced.holds(node))
    }

    /// Whether the candidate can no longer win, assuming that unreachable nodes stay unreachable.
    fn has_lost(&self, shared: &Shared) -> bool {
        let may_vote = |node: NodeId| match self.votes.get(&node) {
            Some(granted) => *granted,
            None => !shared.is_down(node),
        };
        !shared.has_quorum(may_vote)
    }

    pub(crate) fn invariants(&self, shared: &Shared) {
        let Shared { term, voted_for, .. } = *shared;
        let is_current = match self.pre_vote {
            true => self.term == term.next(),
            false => self.term == term && voted_for == Some(shared.me()),
        };
        assert!(is_current, "RAFT-8: {self:?} campaigns in {term}, with a vote for {voted_for:?}");
    }
}

impl Shared {
    /// Whether this peer may become leader: it is a voter, or its removal is not yet known to be
    /// committed. In the latter case, it may be the only peer whose log is up to date enough to
    /// lead (thesis, 4.2.2).
    fn may_campaign(&self) -> bool {
        let (newest, log_index) = self.log.configuration();
        let former = self.log.configuration_at(log_index.before()).0;
        newest.votes(self.me()) || (log_index > self.commit && former.votes(self.me()))
    }

    /// Whether a log with this last entry is at least as up to date as the local log (section
    /// 5.4.1).
    fn is_up_to_date(&self, last_log_term: Term, last_log_index: LogIndex) -> bool {
        (last_log_term, last_log_index) >= (self.log.last_term(), self.log.last())
            || is_planted(Bug::LogsNotCompared)
    }
}

impl Peer {
    /// Handles a vote or pre-vote request.
    pub(crate) fn on_request_vote(
        &mut self,
        from: NodeId,
        term: Term,
        (last_log_term, last_log_index): (Term, LogIndex),
        (pre_vote, transfer): (bool, bool),
        out: &mut Out<Self>,
    ) {
        // A peer with a live leader does not help to depose it (end of section 6; thesis, 4.2.3).
        let content = match &self.role {
            Role::Follower(follower) => follower.has_leader_contact,
            Role::Candidate(_) => false,
            Role::Leader(_) => true,
        };
        let up_to_date = self.shared.is_up_to_date(last_log_term, last_log_index);
        if pre_vote {
            let granted = term > self.shared.term && !content && up_to_date;
            let answer = if granted { term } else { self.shared.term };
            let fenced = self.shared.fenced.clone();
            if let Role::Leader(leader) = &self.role
                && term == self.shared.term.next()
            {
                leader.on_pre_vote(&self.shared, from, out);
            }
            out.send_at_once(to(from, Message::Vote { term: answer, pre_vote, granted, fenced }));
            return;
        }
        if term > self.shared.term {
            if content && !transfer {
                return;
            }
            self.follow(term, None, out);
        }
        let free = self.shared.voted_for.is_none_or(|node| node == from)
            || is_planted(Bug::TwoVotesInATerm);
        let granted = term == self.shared.term && free && up_to_date && from != self.shared.me();
        if granted {
            if self.shared.voted_for.is_none() {
                self.shared.enter(term, Some(from), out);
            }
            // RAFT-10: another peer may become leader.
            self.shared.alone.clear();
            self.arm_election(out);
        }
        let (term, fenced) = (self.shared.term, self.shared.fenced.clone());
        out.send(to(from, Message::Vote { term, pre_vote, granted, fenced }));
    }

    /// Starts a pre-vote. It persists nothing and changes no term, so a partitioned peer does not
    /// disrupt the group when it reconnects.
    pub(crate) fn pre_campaign(&mut self, out: &mut Out<Self>) {
        let me = self.shared.me();
        if !self.shared.may_campaign() {
            return;
        }
        let votes = BTreeMap::from([(me, true)]);
        let term = self.shared.term.next();
        let fenced = Fenced::default();
        let candidate = Candidate { term, pre_vote: true, transfer: false, votes, fenced };
        candidate.solicit(&self.shared, out);
        let has_won = candidate.has_won(&self.shared);
        self.role = Role::Candidate(candidate);
        self.arm_election(out);
        if has_won {
            self.campaign(false, out);
        }
    }

    /// Starts an election.
    pub(crate) fn campaign(&mut self, transfer: bool, out: &mut Out<Self>) {
        let me = self.shared.me();
        if !self.shared.may_campaign() {
            return;
        }
        let term = self.shared.term.next();
        self.shared.enter(term, Some(me), out);
        let (votes, fenced) = (BTreeMap::new(), Fenced::default());
        let candidate = Candidate { term, pre_vote: false, transfer, votes, fenced };
        candidate.vote_for_itself(&self.shared, out);
        candidate.solicit(&self.shared, out);
        self.role = Role::Candidate(candidate);
        self.arm_election(out);
    }

    pub(crate) fn on_vote(
        &mut self,
        from: NodeId,
        term: Term,
        (pre_vote, granted): (bool, bool),
        fenced: &Fenced,
        out: &mut Out<Self>,
    ) {
        if term > self.shared.term && !(pre_vote && granted) {
            return self.follow(term, None, out);
        }
        let Role::Candidate(candidate) = &mut self.role else { return };
        // A refused pre-vote comes with the voter's own term.
        let is_answer = candidate.pre_vote == pre_vote
            && (candidate.term == term
                || is_planted(Bug::FormerTermVoteCounted)
                || (pre_vote && !granted && term.next() == candidate.term));
        if !is_answer {
            return;
        }
        candidate.votes.insert(from, granted);
        candidate.fenced.fence_all(fenced);
        if candidate.has_won(&self.shared) {
            match pre_vote {
                true => self.campaign(false, out),
                false => self.lead(out),
            }
        } else if !pre_vote && candidate.has_lost(&self.shared) {
            // The vote is split. Retry after a short random delay instead of a full election
            // timeout.
            self.shared.hurry(None, out);
        }
    }

    fn lead(&mut self, out: &mut Out<Self>) {
        assert!(
            matches!(&self.role, Role::Candidate(it) if !it.pre_vote && it.has_won(&self.shared)),
            "RAFT-8: {:?} has won no election",
            self.role
        );
        out.cancel_timer(Timer::Election);
        self.shared.last_leader_term = self.shared.term;
        self.shared.stop_retry(out);
        let leader = Leader::new(&mut self.shared, out);
        self.role = Role::Leader(Box::new(leader));
        self.shared.refresh(out);
        out.want_drained();
    }
}
