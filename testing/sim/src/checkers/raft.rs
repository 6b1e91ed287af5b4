//! The rules of Raft (Ongaro & Ousterhout, *In Search of an Understandable Consensus Algorithm*,
//! 2014, figure 3).

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::{
    NodeId,
    log::{Event, Index, ProposalId, Testimony},
};
use quorate_raft::{
    Entry, LogIndex, Match, Message, Payload, Peer, ReplyWithRequests, Term, VoterState,
};

use super::{
    members::{Members, Testimonies, has_majority_or},
    violation::{Checked, broken, s},
    window::Window,
};

type Id = Option<ProposalId>;

fn id(entry: &Entry) -> Id {
    match &entry.payload {
        Payload::Command(proposal) => Some(proposal.id),
        Payload::NoOp | Payload::Configuration(_) => None,
    }
}

/// The term, votes and entries that a peer has reported and must remember.
#[derive(Default)]
struct Commitments {
    term: Term,
    votes: Window<Term, NodeId>,
    /// The last log index that it has acknowledged to each term's leader.
    holds: Window<Term, LogIndex>,
}

/// A peer's state after its last step.
#[derive(Default)]
struct Observation {
    term: Term,
    commit: LogIndex,
    last: (LogIndex, Term),
    leads: Option<Term>,
    base: Index,
    recovers: bool,
}

struct Committed {
    term: Term,
    id: Id,
    /// The term of the leader that committed it.
    by: Term,
}

#[derive(Default)]
pub(super) struct Checker {
    commitments: BTreeMap<NodeId, Commitments>,
    observed: BTreeMap<NodeId, Observation>,
    leaders: Window<Term, NodeId>,
    /// The highest round that each leader has begun.
    rounds: Window<(Term, NodeId), u64>,
    /// Each entry ever seen, with the term of the one before it.
    entries: Window<(LogIndex, Term), (Id, Option<Term>)>,
    committed: Window<LogIndex, Committed>,
    /// The highest log index that is committed.
    through: LogIndex,
    testimonies: Testimonies<Term>,
}

impl Checker {
    pub(super) fn on_restart(&mut self, node: NodeId) {
        let observed = self.observed.entry(node).or_default();
        *observed = Observation { recovers: true, ..Observation::default() };
    }

    /// Records that a machine starts, in any generation.
    pub(super) fn on_start(&mut self, machine: NodeId) {
        let here = self.observed.iter_mut().filter(|(node, _)| node.machine() == machine);
        here.for_each(|(_, it)| *it = Observation { recovers: true, ..Observation::default() });
    }

    /// A machine has lost its disk.
    pub(super) fn on_wiped(&mut self, machine: NodeId) {
        self.observed.retain(|node, _| node.machine() != machine);
    }

    pub(super) fn on_other_disk(&mut self, node: NodeId) {
        self.commitments.remove(&node);
        self.observed.remove(&node);
    }

    /// The last log index that a server has discarded.
    pub(super) fn forgotten(&self, machine: NodeId) -> Index {
        let here = self.observed.iter().filter(|(node, _)| node.machine() == machine);
        here.map(|(_, observed)| observed.base).max().unwrap_or_default()
    }

    pub(super) fn on_peer(&mut self, node: NodeId, peer: &Peer, members: &mut Members) -> Checked {
        let observed = self.observed.entry(node).or_default();
        if std::mem::take(&mut observed.recovers)
            && let Some(commitments) = self.commitments.get(&node)
        {
            recovered(node, peer, commitments, &self.committed)?;
        }
        let (term, commit, log) = (peer.term(), peer.commit(), peer.log());
        if term < observed.term {
            let text = format!("{node} went back from {} to {term}", observed.term);
            return broken("terms-never-fall", text);
        }
        if commit < observed.commit {
            let text =
                format!("{node} lowered its commit index from {} to {commit}", observed.commit);
            return broken("commit-never-falls", text);
        }
        let former = std::mem::replace(&mut observed.commit, commit);
        (observed.term, observed.base) = (term, log.base().index);
        let last = (log.last(), log.last_term());
        let former_last = observed.last.0;
        if last != observed.last {
            observed.last = last;
            matching(node, peer, &mut self.entries)?;
        }
        if peer.leads() && observed.leads != Some(term) {
            observed.leads = Some(term);
            self.on_leader(node, peer, members)?;
        }
        for (member, commitments) in self.commitments.iter().filter(|_| peer.leads()) {
            let acked = commitments.holds.get(&term).copied().unwrap_or_default();
            if let Some(counted) = peer.match_index(*member).filter(|counted| *counted > acked) {
                let text = format!(
                    "{node}, leader of {term}, counts {member} through {counted}, but it reported {acked}"
                );
                return broken("only-what-was-said-is-counted", text);
            }
        }
        if commit > self.through {
            self.on_committed(node, peer, former_last, members)?;
        }
        if commit > former {
            let first = former.next().max(log.base_place().next());
            for log_index in (first.0..=commit.0).map(LogIndex) {
                let (Some(entry), Some(known)) =
                    (log.get(log_index), self.committed.get(&log_index))
                else {
                    continue;
                };
                if (entry.term, id(entry)) != (known.term, known.id) {
                    let text = format!(
                        "{node} has {} of {} committed at {log_index}, but the committed entry is {} of {}",
                        s(id(entry)),
                        entry.term,
                        s(known.id),
                        known.term
                    );
                    return broken("one-entry-per-index", text);
                }
            }
        }
        Ok(())
    }

    /// Election Safety and Leader Completeness.
    fn on_leader(&mut self, node: NodeId, peer: &Peer, members: &Members) -> Checked {
        let (term, log) = (peer.term(), peer.log());
        match self.leaders.get(&term) {
            Some(other) if *other != node => {
                let text = format!("{node} and {other} both lead {term}");
                return broken("one-leader-per-term", text);
            }
            _ => self.leaders.insert(term, node),
        }
        let voted = |voter: NodeId| {
            // The votes of a founder whose disk was swapped are unknown.
            let commitments = self.commitments.get(&voter);
            commitments.map_or(voter.generation() == 0, |commitments| {
                commitments.votes.get(&term) == Some(&node)
            }) && members.counts_in(voter, term)
        };
        let alone = |voters: &BTreeSet<NodeId>| {
            voted(node) && self.testimonies.may_decide_alone(node, voters, &term)
        };
        if !has_majority_or(log.configuration().0, voted, alone) {
            let text = format!("{node} leads {term} without the votes of a majority");
            return broken("a-majority-elects", text);
        }
        for (log_index, known) in self.committed.0.range(log.base_place().next()..) {
            if known.by < term && log.term_at(*log_index) != Some(known.term) {
                let text = format!(
                    "{node} leads {term} without entry {log_index}, which was committed in {}",
                    known.by
                );
                return broken("leaders-hold-all-that-is-committed", text);
            }
        }
        Ok(())
    }

    /// Checks a commit index that no peer has reached before. The log ended at `former_last` before this step.
    fn on_committed(
        &mut self,
        node: NodeId,
        peer: &Peer,
        former_last: LogIndex,
        members: &mut Members,
    ) -> Checked {
        let (term, commit, log) = (peer.term(), peer.commit(), peer.log());
        let holds = |voter: NodeId| {
            let commitments = self.commitments.get(&voter);
            commitments
                .and_then(|commitments| commitments.holds.get(&term))
                .is_some_and(|log_index| *log_index >= commit)
                && members.counts_at(voter, commit)
        };
        let alone = |voters: &BTreeSet<NodeId>| {
            holds(node) && self.testimonies.may_decide_alone(node, voters, &term)
        };
        // A commit lets the leader append the next configuration in the same step. Check the commit
        // against the earlier configuration.
        let (configuration, _) = log.configuration_at(former_last.max(commit));
        if !peer.leads() || !has_majority_or(configuration, holds, alone) {
            let text = format!(
                "{node} commits entry {commit} in {term}: no majority of {configuration} holds it"
            );
            return broken("a-majority-holds-what-is-committed", text);
        }
        if log.term_at(commit) != Some(term) {
            let of = log.term_at(commit).unwrap_or_default();
            let text =
                format!("{node}, leader of {term}, commits entry {commit} of {of} by counting");
            return broken("only-entries-of-ones-own-term-are-counted", text);
        }
        let first = self.through.next().max(log.base_place().next());
        for log_index in (first.0..=commit.0).map(LogIndex) {
            if let Some(entry) = log.get(log_index) {
                let committed = Committed { term: entry.term, id: id(entry), by: term };
                self.committed.insert(log_index, committed);
                if let Payload::Configuration(next) = &entry.payload {
                    members.on_chosen(next, (log_index, term))?;
                }
            }
        }
        self.through = commit;
        Ok(())
    }

    pub(super) fn on_testified(&mut self, testimony: &Testimony) {
        if let Ok(known) = testimony.decode::<VoterState>() {
            self.testimonies.on_testified(testimony.by, testimony.lost, known.term);
        }
    }

    pub(super) fn on_message(&mut self, node: NodeId, to: &[NodeId], message: &Message) -> Checked {
        let (term, vote) = match message {
            Message::Vote { term, pre_vote: false, granted, .. } => {
                (*term, to.first().filter(|_| *granted).copied())
            }
            Message::RequestVote { term, pre_vote: false, .. } => (*term, Some(node)),
            Message::Appended { term, result, round }
            | Message::Appeal(ReplyWithRequests { term, result, round, .. }) => {
                let leader = to.first().copied().unwrap_or(node);
                self.on_answer(node, leader, (*term, *round), *result)?;
                (*term, None)
            }
            // Ignore relayed messages here. If the relay altered one, the leader that counts it
            // will violate another rule.
            Message::PassOn { of, appeal } if *of == node => {
                let ReplyWithRequests { term, result, round, .. } = appeal;
                let leader = self.leaders.get(term).copied().unwrap_or(node);
                self.on_answer(node, leader, (*term, *round), *result)?;
                (*term, None)
            }
            Message::AppendEntries { term, round, .. }
            | Message::InstallSnapshot { term, round, .. } => {
                let begun = self.rounds.or_default((*term, node));
                *begun = (*begun).max(*round);
                (*term, None)
            }
            _ => return Ok(()),
        };
        let commitments = self.commitments.entry(node).or_default();
        if let Some(vote) = vote {
            match commitments.votes.get(&term) {
                Some(former) if *former != vote => {
                    let text = format!(
                        "{node} votes for {vote} in {term}, but already voted for {former}"
                    );
                    return broken("one-vote-per-term", text);
                }
                _ => commitments.votes.insert(term, vote),
            }
        }
        commitments.term = commitments.term.max(term);
        Ok(())
    }

    /// Checks a follower's reply to its leader.
    fn on_answer(
        &mut self,
        node: NodeId,
        leader: NodeId,
        (term, round): (Term, u64),
        result: Match,
    ) -> Checked {
        let begun = self.rounds.get(&(term, leader)).copied().unwrap_or_default();
        if round > begun && !self.rounds.is_beyond(&(term, leader)) {
            let text = format!(
                "{node} answers round {round} to {leader}, which has begun {begun} in {term}"
            );
            return broken("answers-are-to-questions", text);
        }
        if let Match::Through(log_index) = result {
            let holds = self.commitments.entry(node).or_default().holds.or_default(term);
            *holds = (*holds).max(log_index);
        }
        Ok(())
    }

    pub(super) fn on_event(&mut self, node: NodeId, event: &Event) -> Checked {
        let Event::Chosen { position, .. } = event else { return Ok(()) };
        if LogIndex(position.log_index) > self.through {
            let text = format!("{node} delivers entries through {}", position.log_index);
            return broken("only-the-committed-is-handed-over", text);
        }
        Ok(())
    }
}

/// Checks Log Matching, backwards from the last entry to one that was already checked.
fn matching(
    node: NodeId,
    peer: &Peer,
    entries: &mut Window<(LogIndex, Term), (Id, Option<Term>)>,
) -> Checked {
    let log = peer.log();
    let mut log_index = log.last();
    while let Some(entry) = log.get(log_index) {
        let new = (id(entry), log.term_at(log_index.before()));
        match entries.get(&(log_index, entry.term)) {
            Some(known) if known.0 != new.0 || (known.1 != new.1 && log_index > LogIndex(1)) => {
                let text = format!("{node} has another entry of {} at {log_index}", entry.term);
                return broken("logs-match", text);
            }
            Some(_) => break,
            None if entries.is_beyond(&(log_index, entry.term)) => break,
            None => entries.insert((log_index, entry.term), new),
        }
        log_index = log_index.before();
    }
    Ok(())
}

/// Checks that a recovered peer has the term, vote and entries that it reported.
fn recovered(
    node: NodeId,
    peer: &Peer,
    commitments: &Commitments,
    committed: &Window<LogIndex, Committed>,
) -> Checked {
    let (term, log) = (peer.term(), peer.log());
    let rule = "what-was-said-is-remembered";
    if term < commitments.term {
        return broken(
            rule,
            format!("{node} recovers in {term}, but sent messages in {}", commitments.term),
        );
    }
    if let Some(vote) = commitments.votes.get(&term)
        && peer.voted_for() != Some(*vote)
    {
        return broken(rule, format!("{node} recovers without its vote for {vote} in {term}"));
    }
    if let Some(log_index) = commitments.holds.get(&term)
        && log.last() < *log_index
    {
        let last = log.last();
        return broken(
            rule,
            format!("{node} recovers with {last} entries of {term}, but it reported {log_index}"),
        );
    }
    for (log_index, known) in committed.0.range(log.base_place().next()..) {
        let acknowledged =
            commitments.holds.get(&known.by).is_some_and(|through| through >= log_index);
        if acknowledged && log.term_at(*log_index) != Some(known.term) {
            let text = format!(
                "{node} recovers without entry {log_index}, which is committed, and which it said in \
                 {} to hold",
                known.by
            );
            return broken(rule, text);
        }
    }
    Ok(())
}
