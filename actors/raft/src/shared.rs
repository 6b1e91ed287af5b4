//! What a peer has in every role: its term and vote, its log, what is committed.

use std::collections::BTreeSet;

use quorate_protocol::{
    Configuration, Fenced, NodeId, Out,
    log::{Chosen, Event, Index, ProposalId},
    planted_bugs::{Bug, is_planted},
};

use crate::{
    config::Config,
    core::{Outbound, Peer, Timer, to},
    forwarding::Forwarding,
    log::Log,
    messages::{Entry, LogIndex, Match, Message, Payload, Record, Term},
};

/// Entries handed to the rsm in one message.
const CHOSEN_ENTRIES_MAX: usize = 512;

/// What a peer has in every role.
#[derive(Clone, Debug)]
pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) term: Term,
    pub(crate) voted_for: Option<NodeId>,
    /// The last term that is known to be durable here.
    pub(crate) term_written: Term,
    /// The last term of which a leader is known here, or that in which we started.
    pub(crate) term_led: Term,
    pub(crate) log: Log,
    pub(crate) commit: LogIndex,
    /// The next index to hand over, once somebody has subscribed.
    pub(crate) next: Option<Index>,
    pub(crate) forwarding: Forwarding,
    /// Offers that were taken up here in the present term, and not committed.
    pub(crate) offers: BTreeSet<ProposalId>,
    /// Machines whose link is known to be down.
    pub(crate) down: BTreeSet<NodeId>,
    /// Whose life is over, though it may still be named as a voter: it is not heard.
    pub(crate) fenced: Fenced,
    /// The voters among which this peer may decide alone (RAFT-10). Usually empty.
    pub(crate) alone: BTreeSet<NodeId>,
}

impl Shared {
    pub(crate) fn me(&self) -> NodeId {
        self.config.me
    }

    /// Whether the machine that a member lives on is known to be out of reach.
    pub(crate) fn is_down(&self, node: NodeId) -> bool {
        self.down.contains(&node.home())
    }

    /// Nobody leads: lets us campaign soon, when it is our turn to succeed `leader`.
    pub(crate) fn hurry(&self, leader: Option<NodeId>, out: &mut Out<Peer>) {
        let turn = self.configuration().turn(self.me(), leader, |node| self.is_down(node));
        let (at_least, at_most) = self.config.timing.hurry;
        let (after, spread) = (at_least * (turn + 1), at_most.saturating_sub(at_least));
        out.set_timer(Timer::Election, after, after + spread / 4);
    }

    /// Whether we may speak in our term before all is durable that was written since it began.
    pub(crate) fn is_term_written(&self) -> bool {
        self.term_written == self.term
    }

    /// The newest configuration in the log.
    pub(crate) fn configuration(&self) -> &Configuration {
        self.log.configuration().0
    }

    /// Enters a term, or votes in the present one, and remembers it.
    pub(crate) fn enter(&mut self, term: Term, voted_for: Option<NodeId>, out: &mut Out<Peer>) {
        assert!(
            term > self.term || (term == self.term && self.voted_for.is_none()),
            "RAFT-1: {term} for {voted_for:?} after {} for {:?}",
            self.term,
            self.voted_for
        );
        let is_new = term > self.term;
        if is_new {
            // Somebody else may lead by now: what becomes of the offers is not ours to say.
            for id in std::mem::take(&mut self.offers) {
                out.send_at_once(Outbound::Log(Event::Dropped { id }));
            }
        }
        (self.term, self.voted_for) = (term, voted_for);
        if is_new || !is_planted(Bug::VoteNotRecorded) {
            out.persist(Record::Voted { term, voted_for });
        }
        if is_new {
            // It comes when the term is durable.
            let (round, result) = (0, Match::Through(LogIndex(0)));
            out.send(to(self.me(), Message::Appended { term, round, result }));
        }
    }

    /// Cuts off what stands from `from` on, which a leader replaces.
    pub(crate) fn cut_off(&mut self, from: LogIndex) {
        assert!(from > self.commit, "RAFT-5: {from} is cut off, and {} is committed", self.commit);
        self.log.truncate(from);
    }

    /// Adds entries behind the last one, and remembers them.
    pub(crate) fn append(&mut self, entries: Vec<Entry>, out: &mut Out<Peer>) {
        let from = self.log.last().next();
        for entry in &entries {
            self.log.append(entry.clone());
        }
        out.persist(Record::Appended { from, entries });
    }

    /// Everything through `log_index` is committed: it is handed over, and nobody here waits for it
    /// any more.
    pub(crate) fn commit_through(&mut self, log_index: LogIndex, out: &mut Out<Peer>) {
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

    /// Gives the rsm what comes next. At once: a majority has it, whatever this disk does.
    pub(crate) fn hand_over(&mut self, out: &mut Out<Peer>) {
        let Some(mut next) = self.next else { return };
        let through = self.log.index_at(self.commit);
        if next <= self.log.base().index {
            return;
        }
        while next <= through {
            let mut entries = vec![];
            let mut log_index = self.log.place_of(next);
            let mut last = log_index;
            while log_index <= self.commit && entries.len() < CHOSEN_ENTRIES_MAX {
                if let Some(Payload::Command(proposal)) =
                    self.log.get(log_index).map(|e| &e.payload)
                {
                    assert!(
                        self.log.index_at(log_index) == next,
                        "RAFT-7: {next} is due, and {log_index} would be handed over"
                    );
                    entries.push(Chosen { index: next, proposal: Some(proposal.clone()) });
                    next = next.next();
                    last = log_index;
                }
                log_index = log_index.next();
            }
            // Use the position of the last command, not of later entries of the engine. So the index determines the
            // position, and a replica that has applied the index has the entry.
            let position = self.log.position(last);
            out.send_at_once(Outbound::Log(Event::Chosen { entries, position }));
        }
        self.next = Some(next);
    }

    pub(crate) fn hard_state(&self) -> Record {
        let (base, fenced) = (self.log.base().clone(), self.fenced.clone());
        Record::HardState { term: self.term, voted_for: self.voted_for, base, fenced }
    }
}
