//! State common to all roles: term, vote, log and commit index.

use std::collections::BTreeSet;

use quorate_protocol::{
    Configuration, Fenced, LeaderClock, NodeId, Out,
    log::{Chosen, Event, Index, ProposalId},
    planted_bugs::{Bug, is_planted},
};

use crate::{
    config::Config,
    forwarding::Forwarding,
    log::Log,
    messages::{Entry, LogIndex, Match, Message, Payload, Record, Term},
    outputs::{Outbound, RaftCore, Timer, to},
};
use quorate_protocol::log::CHOSEN_BYTES_MAX;

/// Maximum number of entries delivered to the rsm in one message.
const CHOSEN_ENTRIES_MAX: usize = 512;

/// State common to all roles.
#[derive(Clone, Debug)]
pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) term: Term,
    pub(crate) voted_for: Option<NodeId>,
    /// The last term that is known to be durable here.
    pub(crate) durable_term: Term,
    /// The latest term with a known leader, or the term at startup.
    pub(crate) last_leader_term: Term,
    pub(crate) log: Log,
    /// The term of the last command, and a copy of that leader's clock. The copy never runs ahead
    /// of the original, so a new leader can continue it (RSM-9).
    pub(crate) clock: (Term, LeaderClock),
    pub(crate) commit: LogIndex,
    /// The next index to deliver. `None` until the rsm subscribes.
    pub(crate) next: Option<Index>,
    pub(crate) forwarding: Forwarding,
    /// Uncommitted offers that this peer appended in the current term.
    pub(crate) offers: BTreeSet<ProposalId>,
    /// Machines whose link is known to be down.
    pub(crate) down: BTreeSet<NodeId>,
    /// Nodes declared lost. Their messages are ignored, even if they are still listed as voters.
    pub(crate) fenced: Fenced,
    /// The three voters, if this peer continues as their sole survivor (RAFT-10). Otherwise empty.
    pub(crate) alone: BTreeSet<NodeId>,
}

impl Shared {
    pub(crate) fn me(&self) -> NodeId {
        self.config.me
    }

    /// Whether the machine that hosts `node` is known to be unreachable.
    pub(crate) fn is_down(&self, node: NodeId) -> bool {
        self.down.contains(&node.machine())
    }

    /// Schedules an early election when there is no leader. The delay depends on this peer's rank
    /// among the successors of `leader`.
    pub(crate) fn hurry(&self, leader: Option<NodeId>, out: &mut Out<impl RaftCore>) {
        let turn = self.configuration().turn(self.me(), leader, |node| self.is_down(node));
        let (at_least, at_most) = self.config.timing.hurry;
        let (after, spread) = (at_least * (turn + 1), at_most.saturating_sub(at_least));
        out.set_timer(Timer::Election, after, after + spread / 4);
    }

    /// Whether the current term is durable. If so, messages in this term need not wait for later
    /// records.
    pub(crate) fn is_term_durable(&self) -> bool {
        self.durable_term == self.term
    }

    /// The newest configuration in the log.
    pub(crate) fn configuration(&self) -> &Configuration {
        self.log.configuration().0
    }

    /// Enters a term or votes in the current one, and persists the change.
    pub(crate) fn enter(
        &mut self,
        term: Term,
        voted_for: Option<NodeId>,
        out: &mut Out<impl RaftCore>,
    ) {
        assert!(
            term > self.term || (term == self.term && self.voted_for.is_none()),
            "RAFT-1: {term} for {voted_for:?} after {} for {:?}",
            self.term,
            self.voted_for
        );
        let is_new = term > self.term;
        if is_new {
            // Another peer may be leader now, so the outcome of the offers is unknown.
            for id in std::mem::take(&mut self.offers) {
                out.send_at_once(Outbound::Log(Event::Dropped { id }));
            }
        }
        (self.term, self.voted_for) = (term, voted_for);
        if is_new || !is_planted(Bug::VoteNotRecorded) {
            out.persist(Record::Voted { term, voted_for });
        }
        if is_new {
            // The peer learns from this message to itself that the term is durable.
            let (round, result) = (0, Match::Through(LogIndex(0)));
            out.send(to(self.me(), Message::Appended { term, round, result }));
        }
    }

    /// Truncates the log at `from`, so that the leader's entries can replace the rest.
    pub(crate) fn cut_off(&mut self, from: LogIndex) {
        assert!(
            from > self.commit,
            "RAFT-5: {from} is truncated, but {} is committed",
            self.commit
        );
        self.log.truncate(from);
    }

    /// Appends and persists entries.
    pub(crate) fn append(&mut self, entries: Vec<Entry>, out: &mut Out<impl RaftCore>) {
        let from = self.log.last().next();
        for entry in &entries {
            let last_term = self.log.last_term();
            assert!(
                last_term <= entry.term && entry.term <= self.term,
                "RAFT-2: an entry of {} follows one of {last_term} in {}",
                entry.term,
                self.term
            );
            self.log.append(entry.clone());
            if let Payload::Command(proposal) = &entry.payload {
                if entry.term != self.clock.0 {
                    // Start a new copy of the clock. This leader's clock may lag the former
                    // leader's, and keeping the faster one would expire keys early.
                    self.clock = (entry.term, LeaderClock::default());
                }
                if proposal.time_ms > 0 {
                    self.clock.1.keep_time(proposal.time_ms, out.now);
                }
            }
        }
        out.persist(Record::Appended { from, entries });
    }

    /// Advances the commit index to `log_index`, delivers the entries and clears their pending
    /// requests.
    pub(crate) fn commit_through(&mut self, log_index: LogIndex, out: &mut Out<impl RaftCore>) {
        if log_index <= self.commit {
            return;
        }
        assert!(
            log_index <= self.log.last(),
            "RAFT-3: {log_index} is committed, and not in the log"
        );
        for log_index in self.commit.0 + 1..=log_index.0 {
            if let Some(Payload::Command(proposal)) =
                self.log.get(LogIndex(log_index)).map(|e| &e.payload)
            {
                self.forwarding.pending.settle(proposal.id);
                self.offers.remove(&proposal.id);
            }
        }
        self.commit = log_index;
        self.hand_over(out);
    }

    /// Delivers committed entries to the rsm. This does not wait for the local disk, because a
    /// majority has them.
    pub(crate) fn hand_over(&mut self, out: &mut Out<impl RaftCore>) {
        let Some(mut next) = self.next else { return };
        let through = self.log.index_at(self.commit);
        if next <= self.log.base().index {
            return;
        }
        while next <= through {
            let (mut entries, mut bytes) = (vec![], 0);
            let mut log_index = self.log.place_of(next);
            let mut last = log_index;
            while log_index <= self.commit
                && entries.len() < CHOSEN_ENTRIES_MAX
                && bytes < CHOSEN_BYTES_MAX
            {
                if let Some(Payload::Command(proposal)) =
                    self.log.get(log_index).map(|e| &e.payload)
                {
                    assert!(
                        self.log.index_at(log_index) == next,
                        "RAFT-7: {next} is next, but {log_index} would be delivered"
                    );
                    entries.push(Chosen { index: next, proposal: Some(proposal.clone()) });
                    bytes += proposal.command.len();
                    next = next.next();
                    last = log_index;
                }
                log_index = log_index.next();
            }
            // Report the position of the last command, not that of a later no-op or configuration.
            // Then each index has one position on all replicas.
            let position = self.log.position(last);
            assert!(
                entries.last().is_some_and(|entry| entry.index == position.index),
                "RAFT-7: the commands before {next} would be delivered with the position {position}"
            );
            out.send_at_once(Outbound::Log(Event::Chosen { entries, position }));
        }
        self.next = Some(next);
    }

    pub(crate) fn hard_state(&self) -> Record {
        let (base, fenced) = (self.log.base().clone(), self.fenced.clone());
        Record::HardState { term: self.term, voted_for: self.voted_for, base, fenced }
    }
}
