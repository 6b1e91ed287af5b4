//! The follower: replies to the leader and replicates its log (sections 5.2, 5.3 and 7).

use quorate_protocol::{
    NodeId, Out,
    log::{Event, Position},
    planted_bugs::{Bug, is_planted},
};

use crate::{
    core::{Peer, Role},
    messages::{Entry, LogIndex, Match, Message, Term},
    outputs::{Outbound, Timer, to},
    shared::Shared,
};

/// Follower state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Follower {
    /// The leader, once known.
    pub(crate) leader: Option<NodeId>,
    /// Whether the leader has sent a message within the shortest election timeout.
    pub(crate) has_leader_contact: bool,
    /// The log is known to match the leader's through this index.
    matched: LogIndex,
    /// The highest round received.
    round: u64,
}

impl Follower {
    pub(crate) fn of(leader: Option<NodeId>) -> Self {
        Follower { leader, ..Follower::default() }
    }

    /// Called when a snapshot has replaced the log through `log_index`. Notifies the waiting leader
    /// once that is durable.
    pub(crate) fn installed(
        &mut self,
        shared: &mut Shared,
        log_index: LogIndex,
        out: &mut Out<Peer>,
    ) {
        // A snapshot covers only committed entries, so every leader has them (section 5.4).
        self.matched = log_index;
        if let Some(leader) = self.leader {
            shared.answer(leader, self.round, Match::Through(log_index), out);
        }
    }

    pub(crate) fn invariants(&self, shared: &Shared) {
        // A faulty leader can break this assertion by replacing its own entries.
        debug_assert!(
            self.matched <= shared.log.last() || is_planted(Bug::MatchedCutOff),
            "RAFT-12: {} is acknowledged, but the log ends at {}",
            self.matched,
            shared.log.last()
        );
    }
}

impl Peer {
    /// Handles any message from a leader. Returns whether this peer follows the sender.
    pub(crate) fn on_leader(
        &mut self,
        from: NodeId,
        term: Term,
        round: u64,
        out: &mut Out<Self>,
    ) -> bool {
        if term < self.shared.term {
            // Reply with the current term so that the stale leader steps down. Use round 0: the
            // sender may lead this term by the time the reply arrives, and must not mistake an old
            // round for a current one.
            let (term, result) = (self.shared.term, Match::Through(LogIndex(0)));
            let round = if is_planted(Bug::DeposedRoundAnswered) { round } else { 0 };
            out.send(to(from, Message::Appended { term, round, result }));
            return false;
        }
        if term == self.shared.term && self.leads() {
            out.alarm(format!("{from} leads in {term}, and so does this node"));
            return false;
        }
        if term > self.shared.term || !matches!(self.role, Role::Follower(_)) {
            self.follow(term, Some(from), out);
        }
        self.shared.alone.clear();
        let Role::Follower(follower) = &mut self.role else { return false };
        match follower.leader {
            Some(leader) if leader != from => {
                out.alarm(format!("{from} leads in {term}, and so does {leader}"));
                return false;
            }
            Some(_) => {}
            None => {
                follower.leader = Some(from);
                self.shared.refresh(out);
            }
        }
        follower.has_leader_contact = true;
        follower.round = follower.round.max(round);
        self.shared.last_leader_term = term;
        let quiet = self.shared.config.timing.election.0;
        out.set_timer(Timer::Election, quiet, quiet);
        true
    }

    pub(crate) fn on_append_entries(
        &mut self,
        from: NodeId,
        prev: (LogIndex, Term),
        entries: Vec<Entry>,
        (leader_commit, round): (LogIndex, u64),
        out: &mut Out<Self>,
    ) {
        let Role::Follower(follower) = &mut self.role else { return };
        if out.is_syncing && entries.is_empty() && self.shared.is_term_durable() {
            // Acknowledge the round immediately, so that quorum checks and reads do not wait for
            // the disk. The reply below reports the durable match index.
            let (term, result) = (self.shared.term, Match::Through(LogIndex(0)));
            out.send_at_once(to(from, Message::Appended { term, round, result }));
        }
        let Some(result) = self.shared.accept(from, prev, entries, out) else { return };
        let result = match result {
            Match::Through(log_index) => {
                follower.matched = follower.matched.max(log_index);
                // Do not commit past the match index: later entries may differ from the leader's.
                let through = match is_planted(Bug::CommitsBeyondTheMatch) {
                    true => self.shared.log.last(),
                    false => follower.matched,
                };
                self.shared.commit_through(leader_commit.min(through), out);
                Match::Through(follower.matched)
            }
            other => other,
        };
        self.shared.answer(from, round, result, out);
    }

    pub(crate) fn on_install_snapshot(
        &mut self,
        from: NodeId,
        position: Position,
        round: u64,
        out: &mut Out<Self>,
    ) {
        let Role::Follower(follower) = &mut self.role else { return };
        let (shared, log_index) = (&mut self.shared, LogIndex(position.log_index));
        let has = shared.log.term_at(log_index) == Some(Term(position.term));
        let result = if has || log_index <= shared.commit {
            // Section 7: this peer already has everything that the snapshot covers.
            follower.matched = follower.matched.max(log_index);
            shared.commit_through(log_index, out);
            Match::Through(follower.matched)
        } else {
            let index = position.index;
            out.send_at_once(Outbound::Log(Event::Behind { ask: from, index }));
            Match::Fetching
        };
        shared.answer(from, round, result, out);
    }

    pub(crate) fn on_timeout_now(&mut self, from: NodeId, term: Term, out: &mut Out<Self>) {
        let Role::Follower(follower) = &self.role else { return };
        if term == self.shared.term && follower.leader.is_none_or(|leader| leader == from) {
            self.campaign(true, out);
        }
    }

    pub(crate) fn on_election_timer(&mut self, out: &mut Out<Self>) {
        let (at_least, at_most) = self.shared.config.timing.election;
        match &mut self.role {
            Role::Leader(_) => {}
            Role::Follower(follower) if follower.has_leader_contact => {
                // The minimum election timeout has expired. Accept other campaigns from now on, and
                // campaign after a random part of the remaining timeout.
                follower.has_leader_contact = false;
                out.set_timer(Timer::Election, std::time::Duration::ZERO, at_most - at_least);
            }
            // A peer whose disk is full or stuck cannot win. Each further term would only end the others' campaigns.
            Role::Candidate(candidate) if candidate.awaits_own_vote(&self.shared) => {
                candidate.vote_for_itself(&self.shared, out);
                self.arm_election(out);
            }
            Role::Follower(_) | Role::Candidate(_) => self.pre_campaign(out),
        }
    }
}

impl Shared {
    /// Makes the log match the leader's through the last of `entries` (section 5.3). Returns the
    /// match result, or `None` if no correct leader could have sent the message.
    fn accept(
        &mut self,
        from: NodeId,
        (prev_log_index, prev_log_term): (LogIndex, Term),
        mut entries: Vec<Entry>,
        out: &mut Out<Peer>,
    ) -> Option<Match> {
        if prev_log_index > self.log.last() {
            let (conflict_term, conflict_index) = (None, self.log.last().next());
            return Some(Match::Conflict { prev_log_index, conflict_term, conflict_index });
        }
        let hard_state = self.log.term_at(prev_log_index);
        if let Some(term) = hard_state.filter(|term| *term != prev_log_term) {
            if prev_log_index <= self.commit {
                out.alarm(format!(
                    "{from} has {prev_log_term} at {prev_log_index}, where {term} is committed"
                ));
                return None;
            }
            let conflict_index = self.log.first_of_term(prev_log_index);
            let conflict_term = Some(term);
            return Some(Match::Conflict { prev_log_index, conflict_term, conflict_index });
        }
        let end = LogIndex(prev_log_index.0 + entries.len() as u64);
        // Entries covered by the base are committed, so they match.
        let log_indexes = (prev_log_index.0 + 1..).map(LogIndex);
        let same = log_indexes.zip(&entries).take_while(|(log_index, entry)| {
            let term = self.log.term_at(*log_index);
            let kept = term.is_some() && is_planted(Bug::ConflictKept);
            *log_index < self.log.base_place() || term == Some(entry.term) || kept
        });
        let new = entries.split_off(same.count());
        if new.is_empty() && end >= self.commit && is_planted(Bug::MatchedCutOff) {
            self.cut_off(end.next());
        }
        if let Some(first) = new.first() {
            let log_index = LogIndex(end.0 - new.len() as u64).next();
            let before = self.log.term_at(log_index.before()).unwrap_or_default();
            let terms = std::iter::once(before).chain(new.iter().map(|entry| entry.term));
            if !terms.is_sorted() || new.last().is_some_and(|entry| entry.term > self.term) {
                out.alarm(format!("{from} sent entries with decreasing or future terms"));
                return None;
            }
            if log_index <= self.commit {
                let term = first.term;
                out.alarm(format!(
                    "{from} tried to replace committed entry {log_index} with one of {term}"
                ));
                return None;
            }
            self.cut_off(log_index);
            self.append(new, out);
        }
        Some(Match::Through(end.max(self.log.base_place())))
    }
}
