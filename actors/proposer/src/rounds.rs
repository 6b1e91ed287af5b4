//! The rounds of a lead: the Accept messages, their votes, and what is chosen.

use std::collections::{BTreeMap, BTreeSet};

use quorate_acceptor::{Entry, Round, Slot};
use quorate_protocol::{
    NodeId,
    planted_bugs::{Bug, is_planted},
};

use crate::config::Limits;

/// So many may be under way whatever their size: nobody waits for one long value alone.
const FEW: usize = 2;
/// Rounds repeated to one member at one time.
const RESEND_ROUNDS_MAX: usize = 16;

/// An Accept message that was sent, or is about to be.
#[derive(Clone, Debug)]
struct Sent {
    entries: Vec<Entry>,
    /// Of the values in it when it was made.
    bytes: usize,
    /// What the message said to be chosen.
    carried: Round,
    votes: BTreeSet<NodeId>,
    chosen: bool,
    /// The nodes that forwarded a proposal of this round, and wait for the result.
    waiters: BTreeSet<NodeId>,
}

fn bytes_of(entries: &[Entry]) -> usize {
    entries.iter().filter_map(|(_, value)| value.as_ref()).map(|p| p.command.len()).sum()
}

/// What has become of a slot that a round has a value for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// No round that is kept has one.
    Unknown,
    /// Votes are missing. The asking node is informed once they arrive.
    UnderWay,
    /// It is chosen.
    Chosen,
}

/// All rounds that are not chosen, or not accepted by everybody.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rounds {
    kept: BTreeMap<Round, Sent>,
    /// Not chosen yet: how many, and bytes of their values.
    in_flight: usize,
    bytes_in_flight: usize,
    last: Round,
    last_sent: Round,
    /// Every round through this one is chosen.
    through: Round,
}

impl Rounds {
    /// The number of the last one.
    pub(crate) fn last(&self) -> Round {
        self.last
    }

    /// Through which round everything is chosen.
    pub(crate) fn through(&self) -> Round {
        self.through
    }

    /// Whether another one may be sent. What waits for room forms the next one together.
    pub(crate) fn has_room(&self, limits: &Limits) -> bool {
        self.in_flight < limits.rounds_in_flight_max
            && (self.in_flight < FEW || self.bytes_in_flight < limits.bytes_in_flight_max)
    }

    /// Gives a round its number, without sending it.
    pub(crate) fn add(&mut self, entries: Vec<Entry>, waiters: BTreeSet<NodeId>) -> Round {
        self.last = self.last.next();
        self.in_flight += 1;
        let (bytes, votes) = (bytes_of(&entries), BTreeSet::new());
        self.bytes_in_flight += bytes;
        let sent = Sent { entries, bytes, carried: Round(0), votes, chosen: false, waiters };
        self.kept.insert(self.last, sent);
        self.last
    }

    /// Those that were added and not sent.
    pub(crate) fn unsent(&self) -> Vec<Round> {
        let unsent = self.kept.range(self.last_sent.next()..).filter(|(_, sent)| !sent.chosen);
        unsent.map(|(round, _)| *round).collect()
    }

    /// A round is sent, and says what is chosen: its entries.
    pub(crate) fn send(&mut self, round: Round) -> Option<Vec<Entry>> {
        self.last_sent = self.last_sent.max(round);
        let sent = self.kept.get_mut(&round)?;
        sent.carried = self.through;
        Some(sent.entries.clone())
    }

    /// Whether a round is known and not chosen.
    pub(crate) fn is_open(&self, round: Round) -> bool {
        self.kept.get(&round).is_some_and(|sent| !sent.chosen)
    }

    /// A member votes in a round that is kept. Answers what that message said to be chosen, and whether the vote came
    /// twice.
    pub(crate) fn vote(&mut self, round: Round, node: NodeId) -> Option<(Round, bool)> {
        let sent = self.kept.get_mut(&round)?;
        Some((sent.carried, !sent.votes.insert(node)))
    }

    /// The voters of a round.
    pub(crate) fn votes(&self, round: Round) -> Option<&BTreeSet<NodeId>> {
        self.kept.get(&round).map(|sent| &sent.votes)
    }

    /// A majority has voted in a round: its entries.
    pub(crate) fn choose(&mut self, round: Round) -> Vec<Entry> {
        let Some(sent) = self.kept.get_mut(&round).filter(|sent| !sent.chosen) else {
            return vec![];
        };
        sent.chosen = true;
        self.in_flight -= 1;
        self.bytes_in_flight -= sent.bytes;
        sent.entries.clone()
    }

    /// Advances the chosen prefix, and returns its last slot and the waiting nodes.
    pub(crate) fn advance(&mut self) -> (Option<Slot>, BTreeSet<NodeId>) {
        let (mut last, mut waiters) = (None, BTreeSet::new());
        let passes = |sent: &&mut Sent| sent.chosen || is_planted(Bug::ProgressPastAGap);
        while let Some(sent) = self.kept.get_mut(&self.through.next()).filter(passes) {
            self.through = self.through.next();
            waiters.append(&mut sent.waiters);
            last = last.max(sent.entries.last().map(|(slot, _)| *slot));
        }
        (last, waiters)
    }

    /// Somebody wants a slot of the labs' library that has a value: what has become of that.
    pub(crate) fn wait_for(&mut self, slot: Slot, node: Option<NodeId>) -> Standing {
        let holds = |sent: &&mut Sent| sent.entries.iter().any(|(s, _)| *s == slot);
        match self.kept.values_mut().find(holds) {
            Some(sent) if !sent.chosen => {
                sent.waiters.extend(node);
                Standing::UnderWay
            }
            Some(_) => Standing::Chosen,
            None => Standing::Unknown,
        }
    }

    /// Drops what all of so many members have, and the oldest beyond `kept_max`.
    pub(crate) fn drop_known(&mut self, members: usize, kept_max: usize) {
        while let Some((round, sent)) = self.kept.first_key_value() {
            let is_known = sent.votes.len() == members || self.kept.len() > kept_max;
            if *round > self.through || !is_known {
                break;
            }
            self.kept.pop_first();
        }
    }

    /// Forgets the slots below. A node that still needs one asks, and is told how to get it.
    pub(crate) fn forget(&mut self, below: Slot, members: &[NodeId]) {
        for sent in self.kept.values_mut().filter(|sent| sent.chosen) {
            sent.entries.retain(|(slot, _)| *slot >= below);
            if sent.entries.is_empty() {
                sent.votes.extend(members);
            }
        }
    }

    /// Whether a member has not voted in a round through this one.
    pub(crate) fn owed_by(&self, node: NodeId, through: Round) -> bool {
        self.kept.range(..=through).any(|(_, sent)| !sent.votes.contains(&node))
    }

    /// Bytes of what not all of so many members have.
    pub(crate) fn bytes_owed(&self, members: usize) -> u64 {
        let owed = self.kept.values().filter(|sent| sent.votes.len() < members);
        owed.map(|sent| sent.bytes as u64).sum()
    }

    /// What to repeat to a member: the first rounds through this one in which it has not voted.
    pub(crate) fn repeat(&self, node: NodeId, through: Round) -> Vec<(Round, Vec<Entry>)> {
        let owed = self.kept.range(..=through).filter(|(_, sent)| !sent.votes.contains(&node));
        owed.take(RESEND_ROUNDS_MAX).map(|(round, sent)| (*round, sent.entries.clone())).collect()
    }

    /// Whose votes were counted, from the newest round on downwards, but for rounds of which all is forgotten: nobody
    /// needs to vote there.
    pub(crate) fn counted(&self) -> impl Iterator<Item = (Round, &BTreeSet<NodeId>)> {
        let kept = self.kept.iter().rev().filter(|(_, sent)| !sent.entries.is_empty());
        kept.map(|(round, sent)| (*round, &sent.votes))
    }

    /// What is chosen behind a round that is not.
    pub(crate) fn chosen_ahead(&self) -> impl Iterator<Item = Vec<Entry>> {
        let ahead = self.kept.range(self.through.next()..).filter(|(_, sent)| sent.chosen);
        ahead.map(|(_, sent)| sent.entries.clone())
    }

    pub(crate) fn invariants(&self) {
        // Once through them: there are many while a member is away.
        let (mut open, mut bytes) = (0, 0);
        for (round, sent) in self.kept.iter().filter(|(_, sent)| !sent.chosen) {
            let is_above = *round > self.through;
            assert!(is_above, "PROPOSER-5: round {round} is below `through` and not chosen");
            (open, bytes) = (open + 1, bytes + sent.bytes);
        }
        assert_eq!(open, self.in_flight, "PROPOSER-4: rounds under way");
        assert_eq!(bytes, self.bytes_in_flight, "PROPOSER-4: bytes under way");
        assert!(
            self.through <= self.last,
            "PROPOSER-5: chosen through a round that was never sent"
        );
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::log::{Proposal, ProposalId};

    use super::*;

    #[test]
    fn many_rounds_are_under_way_if_they_are_small() {
        let limits = Limits::default();
        let under_way = |bytes: usize| {
            let mut rounds = Rounds::default();
            while rounds.has_room(&limits) {
                let id = ProposalId { node: NodeId(1), life: 1, seq: rounds.last().0 + 1 };
                let value = Proposal::new(id, vec![0; bytes].into());
                rounds.add(vec![(Slot(id.seq), Some(value))], BTreeSet::new());
            }
            rounds.invariants();
            rounds.last().0 as usize
        };
        assert_eq!(under_way(1), limits.rounds_in_flight_max);
        assert_eq!(under_way(limits.bytes_in_flight_max / 8), 8);
        assert_eq!(under_way(limits.bytes_in_flight_max), FEW);
    }
}
