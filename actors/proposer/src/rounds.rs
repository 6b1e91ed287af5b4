//! A leader's rounds: the Accept messages, their votes and the chosen prefix.

use std::collections::{BTreeMap, BTreeSet};

use quorate_acceptor::{Entry, Round, Slot};
use quorate_protocol::{
    NodeId,
    planted_bugs::{Bug, is_planted},
};

use crate::config::Limits;

/// This many rounds may be in flight regardless of size, so one large value does not block all
/// others.
const ROUNDS_IN_FLIGHT_MIN: usize = 2;
/// Maximum rounds resent to one member at a time.
const RESEND_ROUNDS_MAX: usize = 16;

/// An Accept message that was sent, or is about to be.
#[derive(Clone, Debug)]
struct RoundState {
    entries: Vec<Entry>,
    /// The size of the values when the round was created.
    bytes: usize,
    /// The chosen round that the message announced.
    carried: Round,
    votes: BTreeSet<NodeId>,
    chosen: bool,
    /// The nodes that forwarded a proposal of this round, and wait for the result.
    waiters: BTreeSet<NodeId>,
}

fn bytes_of(entries: &[Entry]) -> usize {
    entries.iter().filter_map(|(_, value)| value.as_ref()).map(|p| p.command.len()).sum()
}

/// The status of a slot in the retained rounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SlotStatus {
    /// No retained round contains the slot.
    Unknown,
    /// Votes are missing. The asking node is informed once they arrive.
    InFlight,
    /// It is chosen.
    Chosen,
}

/// The rounds that are not yet chosen, or not yet accepted by every member.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rounds {
    kept: BTreeMap<Round, RoundState>,
    /// The number of rounds not yet chosen. `bytes_in_flight` is the size of their values.
    in_flight: usize,
    bytes_in_flight: usize,
    last: Round,
    last_sent: Round,
    /// Every round through this one is chosen.
    through: Round,
}

impl Rounds {
    /// The latest round.
    pub(crate) fn last(&self) -> Round {
        self.last
    }

    /// Every round through this one is chosen.
    pub(crate) fn through(&self) -> Round {
        self.through
    }

    /// Whether the limits allow another round. Proposals that must wait are batched into the next
    /// round.
    pub(crate) fn has_room(&self, limits: &Limits) -> bool {
        self.in_flight < limits.rounds_in_flight_max
            && (self.in_flight < ROUNDS_IN_FLIGHT_MIN
                || self.bytes_in_flight < limits.bytes_in_flight_max)
    }

    /// Gives a round its number, without sending it.
    pub(crate) fn add(&mut self, entries: Vec<Entry>, waiters: BTreeSet<NodeId>) -> Round {
        self.last = self.last.next();
        self.in_flight += 1;
        let (bytes, votes) = (bytes_of(&entries), BTreeSet::new());
        self.bytes_in_flight += bytes;
        let sent = RoundState { entries, bytes, carried: Round(0), votes, chosen: false, waiters };
        self.kept.insert(self.last, sent);
        self.last
    }

    /// Returns the rounds that were added but not yet sent.
    pub(crate) fn unsent(&self) -> Vec<Round> {
        let unsent = self.kept.range(self.last_sent.next()..).filter(|(_, sent)| !sent.chosen);
        unsent.map(|(round, _)| *round).collect()
    }

    /// Marks a round as sent with the chosen prefix `carried`, and returns its entries.
    pub(crate) fn send(&mut self, round: Round, carried: Round) -> Option<Vec<Entry>> {
        self.last_sent = self.last_sent.max(round);
        let sent = self.kept.get_mut(&round)?;
        sent.carried = carried;
        Some(sent.entries.clone())
    }

    /// Whether a round is known and not chosen.
    pub(crate) fn is_open(&self, round: Round) -> bool {
        self.kept.get(&round).is_some_and(|sent| !sent.chosen)
    }

    /// Records a vote in a retained round. Returns the chosen round that its Accept announced, and
    /// whether the vote is a duplicate.
    pub(crate) fn vote(&mut self, round: Round, node: NodeId) -> Option<(Round, bool)> {
        let sent = self.kept.get_mut(&round)?;
        Some((sent.carried, !sent.votes.insert(node)))
    }

    /// The voters of a round.
    pub(crate) fn votes(&self, round: Round) -> Option<&BTreeSet<NodeId>> {
        self.kept.get(&round).map(|sent| &sent.votes)
    }

    /// Marks a round as chosen and returns its entries.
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
        let passes = |sent: &&mut RoundState| sent.chosen || is_planted(Bug::ProgressPastAGap);
        while let Some(sent) = self.kept.get_mut(&self.through.next()).filter(passes) {
            self.through = self.through.next();
            waiters.append(&mut sent.waiters);
            last = last.max(sent.entries.last().map(|(slot, _)| *slot));
        }
        (last, waiters)
    }

    /// Returns the status of an instance of the labs' library. Registers `node` as a waiter if the
    /// instance is in flight.
    pub(crate) fn wait_for(&mut self, slot: Slot, node: Option<NodeId>) -> SlotStatus {
        let holds = |sent: &&mut RoundState| sent.entries.iter().any(|(s, _)| *s == slot);
        match self.kept.values_mut().find(holds) {
            Some(sent) if !sent.chosen => {
                sent.waiters.extend(node);
                SlotStatus::InFlight
            }
            Some(_) => SlotStatus::Chosen,
            None => SlotStatus::Unknown,
        }
    }

    /// Drops chosen rounds, oldest first. A round is dropped if all `members` have accepted it, or
    /// if more than `kept_max` rounds remain.
    pub(crate) fn drop_known(&mut self, members: usize, kept_max: usize) {
        while let Some((round, sent)) = self.kept.first_key_value() {
            let is_known = sent.votes.len() == members || self.kept.len() > kept_max;
            if *round > self.through || !is_known {
                break;
            }
            self.kept.pop_first();
        }
    }

    /// Drops the chosen entries before `below`. A node that still needs one must fetch it.
    pub(crate) fn forget(&mut self, below: Slot, members: &[NodeId]) {
        for sent in self.kept.values_mut().filter(|sent| sent.chosen) {
            sent.entries.retain(|(slot, _)| *slot >= below);
            if sent.entries.is_empty() {
                sent.votes.extend(members);
            }
        }
    }

    /// Whether the vote of `node` is missing in any round up to `through`.
    pub(crate) fn owed_by(&self, node: NodeId, through: Round) -> bool {
        self.kept.range(..=through).any(|(_, sent)| !sent.votes.contains(&node))
    }

    /// Returns the size of the rounds that fewer than `members` nodes have accepted.
    pub(crate) fn bytes_owed(&self, members: usize) -> u64 {
        let owed = self.kept.values().filter(|sent| sent.votes.len() < members);
        owed.map(|sent| sent.bytes as u64).sum()
    }

    /// Returns the rounds to resend: the oldest ones up to `through` that lack the vote of `node`.
    pub(crate) fn repeat(&self, node: NodeId, through: Round) -> Vec<(Round, Vec<Entry>)> {
        let owed = self.kept.range(..=through).filter(|(_, sent)| !sent.votes.contains(&node));
        owed.take(RESEND_ROUNDS_MAX).map(|(round, sent)| (*round, sent.entries.clone())).collect()
    }

    /// Returns the votes counted for each round, newest first. Skips fully forgotten rounds, which
    /// need no votes.
    pub(crate) fn counted(&self) -> impl Iterator<Item = (Round, &BTreeSet<NodeId>)> {
        let kept = self.kept.iter().rev().filter(|(_, sent)| !sent.entries.is_empty());
        kept.map(|(round, sent)| (*round, &sent.votes))
    }

    /// Returns the entries of the rounds that are chosen after a gap.
    pub(crate) fn chosen_ahead(&self) -> impl Iterator<Item = Vec<Entry>> {
        let ahead = self.kept.range(self.through.next()..).filter(|(_, sent)| sent.chosen);
        ahead.map(|(_, sent)| sent.entries.clone())
    }

    pub(crate) fn invariants(&self) {
        // Use a single pass: many rounds are retained while a member is down.
        let (mut open, mut bytes) = (0, 0);
        for (round, sent) in self.kept.iter().filter(|(_, sent)| !sent.chosen) {
            let is_above = *round > self.through;
            assert!(is_above, "PROPOSER-5: round {round} is below `through` and not chosen");
            (open, bytes) = (open + 1, bytes + sent.bytes);
        }
        assert_eq!(open, self.in_flight, "PROPOSER-4: wrong count of rounds in flight");
        assert_eq!(bytes, self.bytes_in_flight, "PROPOSER-4: wrong count of bytes in flight");
        assert!(
            self.through <= self.last,
            "PROPOSER-5: chosen through a round that was never sent"
        );
        assert!(
            self.through == self.last || self.kept.contains_key(&self.through.next()),
            "PROPOSER-5: round {} is dropped before it is announced as chosen",
            self.through.next()
        );
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::log::{Proposal, ProposalId};

    use super::*;

    #[test]
    fn rounds_in_flight_are_bounded_by_count_and_by_bytes() {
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
        assert_eq!(under_way(limits.bytes_in_flight_max), ROUNDS_IN_FLIGHT_MIN);
    }
}
