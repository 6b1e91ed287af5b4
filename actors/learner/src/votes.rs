//! Buffers the local acceptor's votes until their rounds are announced as chosen.

use std::collections::BTreeMap;

use quorate_acceptor::{Ballot, Entry, Round, Slot, Vote};
use quorate_protocol::planted_bugs::{Bug, is_planted};

/// The newest ballot and its votes.
#[derive(Clone, Debug)]
pub(crate) struct Votes {
    /// Votes of the newest ballot that are not known to be chosen, by round.
    voted: BTreeMap<Round, Vec<Entry>>,
    /// The highest ballot seen. All its rounds up to and including `through` are chosen.
    ballot: Ballot,
    through: Round,
}

impl Votes {
    pub(crate) fn new() -> Self {
        Votes { voted: BTreeMap::new(), ballot: Ballot::NONE, through: Round(0) }
    }

    pub(crate) fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Records a ballot, and returns whether it exceeds all earlier ones.
    pub(crate) fn observe_ballot(&mut self, ballot: Ballot) -> bool {
        if ballot <= self.ballot {
            return false;
        }
        self.ballot = ballot;
        self.through = Round(0);
        // The values voted for in older ballots will be proposed again, or fetched by slot.
        if !is_planted(Bug::FormerVotesKept) {
            self.voted.clear();
        }
        true
    }

    /// Buffers a vote of the newest ballot, or returns its entries if its round is chosen already.
    pub(crate) fn on_vote(
        &mut self,
        ballot: Ballot,
        round: Round,
        entries: Vec<Entry>,
    ) -> Option<Vec<Entry>> {
        if ballot != self.ballot {
            return None;
        }
        let next = self.through.next();
        if round < next || (round == next && is_planted(Bug::VoteTakenForChosen)) {
            return Some(entries);
        }
        self.voted.insert(round, entries);
        None
    }

    /// Buffers the votes that the acceptor recalled, and returns the entries known to be chosen. `marks`
    /// holds the last chosen round of each ballot.
    pub(crate) fn on_recalled(
        &mut self,
        votes: Vec<(Slot, Vote)>,
        marks: &BTreeMap<Ballot, Round>,
    ) -> Vec<Entry> {
        let mut known = vec![];
        for (slot, vote) in votes {
            let through = marks.get(&vote.ballot).copied().unwrap_or_default();
            let announced = if vote.ballot == self.ballot { self.through } else { Round(0) };
            if vote.round <= through.max(announced) {
                known.push((slot, vote.value));
            } else if vote.ballot == self.ballot {
                self.voted.entry(vote.round).or_default().push((slot, vote.value));
            }
        }
        let mark = marks.get(&self.ballot).copied().unwrap_or_default();
        known.extend(self.chosen_through(mark));
        known
    }

    /// Marks the newest ballot's rounds through `round` as chosen, and returns their buffered
    /// entries.
    pub(crate) fn chosen_through(&mut self, round: Round) -> Vec<Entry> {
        if round <= self.through {
            return vec![];
        }
        self.through = round;
        let rest = self.voted.split_off(&round.next());
        std::mem::replace(&mut self.voted, rest).into_values().flatten().collect()
    }

    /// Drops the votes for the slots before `min`.
    pub(crate) fn forget(&mut self, min: Slot) {
        for entries in self.voted.values_mut() {
            entries.retain(|(slot, _)| *slot >= min);
        }
        self.voted.retain(|_, entries| !entries.is_empty());
    }

    pub(crate) fn invariants(&self) {
        assert!(
            self.voted.first_key_value().is_none_or(|(round, _)| *round > self.through),
            "LEARNER-2: a chosen round is still buffered"
        );
    }
}
