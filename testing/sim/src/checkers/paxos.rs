//! The rules of Paxos (Lamport, *Paxos Made Simple*, 2001: P1a, P2b, P2c).

use std::collections::{BTreeMap, BTreeSet};

use quorate_acceptor::{
    Acceptor, Answer, Ballot, Entry, Membership, Message, Round, Slot, Value, VoterState, foreseen,
    is_own, ruler,
};
use quorate_proposer::Proposer;
use quorate_protocol::{
    Configuration, NodeId,
    log::{Event, Index, ProposalId, Testimony},
};

use quorate_raft::{LogIndex, Term};

use super::{
    members::{Members, Testimonies, has_majority, has_majority_or},
    violation::{Checked, broken, s},
    window::Window,
};

/// The number of a proposer's newest rounds to check after each step. It exceeds the number in
/// flight.
const ROUNDS_LOOKED_AT: usize = 8;

/// A ballot higher than all others.
const LAST: Ballot = Ballot { round: u64::MAX, proposer: None };

type Id = Option<ProposalId>;

fn id(value: &Value) -> Id {
    value.as_ref().map(|proposal| proposal.id)
}

/// The promise and votes that an acceptor has reported and must remember.
#[derive(Default)]
struct Commitments {
    promised: Ballot,
    votes: Window<Slot, Ballot>,
}

/// An acceptor's state after its last step.
#[derive(Default)]
struct Observation {
    promised: Ballot,
    forgotten: Slot,
    recovers: bool,
    waits: bool,
}

pub(super) struct Checker {
    commitments: BTreeMap<NodeId, Commitments>,
    observed: BTreeMap<NodeId, Observation>,
    /// The acceptors that have promised each ballot.
    promises: Window<Ballot, BTreeSet<NodeId>>,
    /// The acceptors that have answered each round with a vote, or with a reply that makes a vote
    /// unnecessary.
    answered: Window<(Ballot, Round), BTreeSet<NodeId>>,
    /// The acceptors that have reported each vote.
    voters: Window<(Slot, Ballot), BTreeSet<NodeId>>,
    proposed: Window<(Slot, Ballot), Id>,
    chosen: Window<Slot, (Id, Ballot)>,
    /// An exclusive upper bound on all chosen slots.
    bound: Slot,
    /// The configurations derived from the chosen values.
    membership: Membership,
    /// Configurations that are chosen, and that `membership` does not know.
    configurations: BTreeMap<Slot, Value>,
    testimonies: Testimonies<Ballot>,
}

impl Checker {
    /// Creates the checker for a group with this initial configuration.
    pub(super) fn new(formed: Configuration) -> Self {
        Checker {
            commitments: BTreeMap::new(),
            observed: BTreeMap::new(),
            promises: Window::default(),
            answered: Window::default(),
            voters: Window::default(),
            proposed: Window::default(),
            chosen: Window::default(),
            bound: Slot::default(),
            membership: Membership::formed(formed),
            configurations: BTreeMap::new(),
            testimonies: Testimonies::default(),
        }
    }

    /// Returns the voters of a slot. Uses the latest configuration for the library's instances, and
    /// for slots too far ahead to be proposed.
    fn voters(&self, slot: Slot) -> Configuration {
        let membership = &self.membership;
        let position = match slot < membership.known() {
            true => membership.at(Index(slot.0.saturating_sub(1))),
            false => membership.newest(),
        };
        let last = Slot(foreseen(&position).0 - 1);
        ruler(&position, slot.min(last)).0
    }

    /// Updates the configurations from a chosen value.
    fn advance(&mut self, members: &mut Members) -> Checked {
        let membership = &mut self.membership;
        while self.chosen.get(&membership.known()).is_some() {
            let value = self.configurations.remove(&membership.known()).flatten();
            let slot = membership.known();
            match membership.learn(&value) {
                Err(error) => return broken("configurations-can-be-read", error.to_string()),
                // A configuration that is not yet in force appears as joint until the earlier slots
                // are chosen too.
                Ok(is_new) if is_new || members.newest().is_joint() => {
                    let newest = membership.newest().configuration;
                    members.on_chosen(&newest, (LogIndex(slot.0), Term::default()))?;
                }
                Ok(_) => {}
            }
        }
        Ok(())
    }

    pub(super) fn on_restart(&mut self, node: NodeId) {
        self.observed.entry(node).or_default().recovers = true;
    }

    /// Records that a machine starts, in any generation.
    pub(super) fn on_start(&mut self, machine: NodeId) {
        let here = self.observed.iter_mut().filter(|(node, _)| node.machine() == machine);
        here.for_each(|(_, observed)| observed.recovers = true);
    }

    /// A machine has lost its disk.
    pub(super) fn on_wiped(&mut self, machine: NodeId) {
        self.observed.retain(|node, _| node.machine() != machine);
    }

    pub(super) fn on_other_disk(&mut self, node: NodeId) {
        self.commitments.remove(&node);
        self.observed.remove(&node);
    }

    /// The last slot whose votes a server has discarded.
    pub(super) fn forgotten(&self, machine: NodeId) -> Index {
        let here = self.observed.iter().filter(|(node, _)| node.machine() == machine);
        let first = here.map(|(_, observed)| observed.forgotten.0).max().unwrap_or_default();
        Index(first.saturating_sub(1))
    }

    pub(super) fn on_acceptor(&mut self, node: NodeId, core: &Acceptor) -> Checked {
        let observed = self.observed.entry(node).or_default();
        let (promised, forgotten) = (core.promised(), core.forgotten());
        if std::mem::take(&mut observed.recovers) {
            // Only sent messages count. Other state may not have become durable.
            if let Some(commitments) = self.commitments.get(&node) {
                recovered(node, core, commitments)?;
            }
        } else {
            if promised < observed.promised {
                let text =
                    format!("{node} lowered its promise from {} to {promised}", observed.promised);
                return broken("promises-never-fall", text);
            }
            if forgotten < observed.forgotten {
                let text = format!(
                    "{node} lowered its truncation point from {} to {forgotten}",
                    observed.forgotten
                );
                return broken("forgotten-stays-forgotten", text);
            }
        }
        (observed.promised, observed.forgotten, observed.waits) =
            (promised, forgotten, core.waits());
        Ok(())
    }

    pub(super) fn on_proposer(&mut self, node: NodeId, core: &Proposer) -> Checked {
        for (ballot, round, votes) in core.counted().take(ROUNDS_LOOKED_AT) {
            let answered = self.answered.get(&(ballot, round));
            let silent = |voter: &&NodeId| answered.is_none_or(|all| !all.contains(*voter));
            if self.answered.is_beyond(&(ballot, round)) {
                continue;
            }
            if let Some(voter) = votes.iter().find(silent) {
                let text = format!("{node} counts {voter} for round {round} of {ballot}");
                return broken("only-what-was-said-is-counted", text);
            }
        }
        Ok(())
    }

    pub(super) fn on_answer(&mut self, node: NodeId, answer: &Answer) -> Checked {
        if let Answer::Accepted { ballot, round } | Answer::Forgotten { ballot, round, .. } = answer
        {
            self.answered.or_default((*ballot, *round)).insert(node);
        }
        let (Answer::Promise { ballot, .. }
        | Answer::Accepted { ballot, .. }
        | Answer::Confirmed { ballot, .. }) = answer
        else {
            return Ok(());
        };
        let commitments = self.commitments.entry(node).or_default();
        if *ballot < commitments.promised {
            let text = format!("{node} sends {answer}, but has promised {}", commitments.promised);
            return broken("promises-are-kept", text);
        }
        if matches!(answer, Answer::Promise { .. }) {
            self.promises.or_default(*ballot).insert(node);
        }
        if !matches!(answer, Answer::Confirmed { .. }) {
            // `Confirmed` reports that no higher ballot is promised. It is not itself a promise.
            commitments.promised = *ballot;
        }
        Ok(())
    }

    pub(super) fn on_vote(
        &mut self,
        node: NodeId,
        ballot: Ballot,
        entries: &[Entry],
        members: &mut Members,
    ) -> Checked {
        for (slot, voted) in entries {
            let value = id(voted);
            self.commitments.entry(node).or_default().votes.insert(*slot, ballot);
            if let Some(known) = self.proposed.get(&(*slot, ballot))
                && *known != value
            {
                let text = format!(
                    "{node} votes for {} at slot {slot} in {ballot}, but the proposal was {}",
                    s(value),
                    s(*known)
                );
                return broken("votes-are-for-proposals", text);
            }
            let is_new = self.voters.or_default((*slot, ballot)).insert(node);
            if !is_new || self.chosen.get(slot).is_some_and(|(known, _)| *known == value) {
                continue;
            }
            let configuration = self.voters(*slot);
            let voters = self.voters.get(&(*slot, ballot));
            if !has_majority(&configuration, |node| voters.is_some_and(|all| all.contains(&node))) {
                continue;
            }
            match self.chosen.get(slot) {
                Some((known, before)) if *known != value => {
                    let text = format!(
                        "{} is chosen for slot {slot} in {ballot}, but {} was chosen in {before}",
                        s(value),
                        s(*known)
                    );
                    return broken("one-value-per-slot", text);
                }
                Some(_) => {}
                None => self.choose(*slot, voted, ballot, members)?,
            }
        }
        Ok(())
    }

    fn choose(
        &mut self,
        slot: Slot,
        value: &Value,
        ballot: Ballot,
        members: &mut Members,
    ) -> Checked {
        self.chosen.insert(slot, (id(value), ballot));
        if id(value).is_some_and(is_own) {
            self.configurations.insert(slot, value.clone());
        }
        self.bound = self.bound.max(slot.next());
        self.advance(members)
    }

    pub(super) fn on_proposal(&mut self, node: NodeId, message: &Message) -> Checked {
        let Message::Accept { ballot, entries, .. } = message else { return Ok(()) };
        if ballot.proposer.is_none_or(|proposer| proposer.node != node) {
            return broken("ballots-are-owned", format!("{node} proposes in {ballot}"));
        }
        for (slot, _) in entries.first().into_iter().chain(entries.last()) {
            let configuration = self.voters(*slot);
            let promises = self.promises.get(ballot);
            let promised = |node| promises.is_some_and(|all| all.contains(&node));
            let alone = |voters: &BTreeSet<NodeId>| {
                promised(node) && self.testimonies.may_decide_alone(node, voters, ballot)
            };
            if !has_majority_or(&configuration, promised, alone) && !self.promises.is_beyond(ballot)
            {
                let count = promises.map_or(0, BTreeSet::len);
                let text = format!(
                    "{node} proposes for slot {slot} in {ballot}, which {count} have promised, and \
                     {configuration} rule"
                );
                return broken("a-majority-promises", text);
            }
        }
        for (slot, value) in entries {
            let value = id(value);
            match self.proposed.get(&(*slot, *ballot)) {
                Some(known) if *known != value => {
                    let text = format!(
                        "{node} proposes {} for slot {slot} in {ballot}, but it proposed {} before",
                        s(value),
                        s(*known)
                    );
                    return broken("one-value-per-ballot", text);
                }
                _ => self.proposed.insert((*slot, *ballot), value),
            }
            if let Some((known, before)) = self.chosen.get(slot)
                && before < ballot
                && *known != value
            {
                let text = format!(
                    "{node} proposes {} for slot {slot} in {ballot}, while {} is chosen since \
                     {before}",
                    s(value),
                    s(*known)
                );
                return broken("no-proposal-against-the-chosen", text);
            }
        }
        Ok(())
    }

    /// The ballot in which `node` has chosen the value alone, if a testimony allowed that.
    fn is_chosen_alone(&self, node: NodeId, slot: Slot, value: Id) -> Option<Ballot> {
        let configuration = self.voters(slot);
        let own = self.voters.0.range((slot, Ballot::NONE)..=(slot, LAST));
        let mut ballots = own.filter(|(_, voters)| voters.contains(&node)).map(|(key, _)| key.1);
        ballots.find(|ballot| {
            let is_own = ballot.proposer.is_some_and(|proposer| proposer.node == node);
            let alone =
                |voters: &BTreeSet<NodeId>| self.testimonies.may_decide_alone(node, voters, ballot);
            self.proposed.get(&(slot, *ballot)) == Some(&value)
                && is_own
                && has_majority_or(&configuration, |_| false, alone)
        })
    }

    pub(super) fn on_testified(&mut self, testimony: &Testimony) {
        if let Ok(known) = testimony.decode::<VoterState>() {
            self.testimonies.on_testified(testimony.by, testimony.lost, known.promised);
        }
    }

    pub(super) fn on_decided(
        &mut self,
        node: NodeId,
        entries: &[Entry],
        members: &mut Members,
    ) -> Checked {
        for (slot, value) in entries {
            if self.chosen.get(slot).is_none()
                && let Some(ballot) = self.is_chosen_alone(node, *slot, id(value))
            {
                self.choose(*slot, value, ballot, members)?;
            }
            let known = self.chosen.get(slot).map(|(known, _)| *known);
            if known != Some(id(value)) && !self.chosen.is_beyond(slot) {
                let text = format!(
                    "{node} announces {} at slot {slot}, but {} is chosen",
                    s(id(value)),
                    known.map_or_else(|| "nothing".into(), s)
                );
                return broken("only-the-chosen-is-announced", text);
            }
        }
        Ok(())
    }

    /// Whether a machine's acceptor counts towards a quorum. One that joined later does not count
    /// until it has all previously chosen values (ACCEPTOR-5). Always true for a Raft group: new
    /// members catch up first, and this checker sees no chosen slots.
    pub(super) fn counts(&self, machine: NodeId) -> bool {
        let mut here = self.observed.iter().filter(|(node, _)| node.machine() == machine);
        self.bound == Slot::default()
            || here.next_back().is_some_and(|(_, observed)| !observed.waits)
    }

    pub(super) fn on_event(&mut self, node: NodeId, event: &Event) -> Checked {
        let Event::Chosen { entries, .. } = event else { return Ok(()) };
        for entry in entries {
            let (slot, value) = (Slot(entry.index.0), entry.proposal.as_ref().map(|p| p.id));
            // The engine's internal entries do not reach the state machine.
            let for_machine = |known: Id| known.filter(|id| !is_own(*id));
            let known = self.chosen.get(&slot).map(|(known, _)| for_machine(*known));
            if known.is_some_and(|known| known != value) {
                let known = s(known.flatten());
                let text =
                    format!("{node} delivers {} at slot {slot}, but {known} is chosen", s(value));
                return broken("only-the-chosen-is-handed-over", text);
            }
            if known.is_none() && slot >= self.bound {
                let text = format!("{node} delivers slot {slot}, which no majority has accepted");
                return broken("only-the-chosen-is-handed-over", text);
            }
        }
        Ok(())
    }
}

/// Checks that a recovered acceptor has the promise and votes that it reported.
fn recovered(node: NodeId, core: &Acceptor, commitments: &Commitments) -> Checked {
    let promised = core.promised();
    if promised < commitments.promised {
        let text = format!(
            "{node} recovers with promise {promised}, but it reported {}",
            commitments.promised
        );
        return broken("what-was-said-is-remembered", text);
    }
    for (slot, ballot) in commitments.votes.0.range(core.forgotten()..) {
        let held = core.votes().get(slot).map(|vote| vote.ballot);
        if held.is_none_or(|held| held < *ballot) {
            let held = held.unwrap_or_default();
            let text = format!(
                "{node} recovers with vote {held} for slot {slot}, but it reported {ballot}"
            );
            return broken("what-was-said-is-remembered", text);
        }
    }
    Ok(())
}
