//! The rules of the learner.

use crate::config::{Mode, Timing};
use std::collections::{BTreeMap, BTreeSet};

use quorate_acceptor::{
    Ballot, Entry, Message as ToAcceptor, Progress, Report, Round, Slot, Value, is_own,
};
use quorate_protocol::{
    Configuration, Core, Name, Never, NodeId, Out,
    log::{Chosen, Event, Index, Proposal, Request},
    planted_bugs::{Bug, is_planted},
};

use crate::{
    known_members::Members,
    messages::{Fate, Library, Message, Notice, View},
};

/// Maximum entries in one reply to Learn.
pub(crate) const TAUGHT_ENTRIES_MAX: usize = 512;
/// Maximum bytes of values in one reply to Learn.
pub(crate) const TAUGHT_BYTES_MAX: usize = 1024 * 1024;
/// A peer's reply that it has forgotten a slot expires after this many passes over all peers.
pub(crate) const FORGETFUL_ROUNDS: usize = 4;
/// Maximum entries delivered to the rsm in one message.
const CHOSEN_ENTRIES_MAX: usize = 512;

/// The learner's timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// Ask for missing slots.
    Fetch,
    /// Send Done to peers.
    Done,
    /// Retry Recall: the local acceptor has not replied.
    Recall,
}

/// The learner's outgoing messages, by receiver.
#[derive(Clone, Debug, PartialEq)]
pub enum Outbound {
    /// To the acceptor of this node.
    Acceptor(ToAcceptor),
    /// To the learner on that node.
    Learner(NodeId, Message),
    /// To the proposer on that node.
    Proposer(NodeId, Notice),
    /// To the rsm of this node.
    Log(Event),
}

/// The learner of one group on one node.
#[derive(Clone, Debug)]
pub struct Learner {
    pub(crate) me: NodeId,
    pub(crate) members: Members,
    pub(crate) mode: Mode,
    pub(crate) timing: Timing,
    /// Whether the local acceptor has replied to Recall.
    pub(crate) recalled: bool,
    /// The known chosen values that are not yet forgotten.
    pub(crate) chosen: BTreeMap<Slot, Value>,
    /// Every slot below is known to be chosen.
    pub(crate) below: Slot,
    /// One past the highest slot seen.
    pub(crate) bound: Slot,
    /// Votes of the newest ballot that are not known to be chosen, by round.
    pub(crate) voted: BTreeMap<Round, Vec<Entry>>,
    /// The highest ballot seen. All its rounds up to and including `through` are chosen.
    pub(crate) ballot: Ballot,
    pub(crate) through: Round,
    /// The highest claim that everything below a slot is chosen, and the node that made it.
    pub(crate) claimed: (Slot, NodeId),
    pub(crate) fetches: u32,
    pub(crate) fetch_armed: bool,
    /// The nodes that were asked for `below` and do not know it either.
    pub(crate) ignorant: BTreeSet<NodeId>,
    /// The nodes that were asked for `below` and have forgotten it, so a checkpoint is needed.
    pub(crate) forgetful: BTreeSet<NodeId>,
    /// The next slot to deliver; `None` until the rsm subscribes.
    pub(crate) next: Option<Slot>,
    /// The labs' library only: per node, first slot that it still needs.
    pub(crate) done: BTreeMap<NodeId, Slot>,
    /// For each peer, the highest Done from this node that it has acknowledged.
    pub(crate) done_acks: BTreeMap<NodeId, Slot>,
    pub(crate) done_tries: u32,
    pub(crate) forgotten: Slot,
}

impl Learner {
    /// Creates an empty learner. It recovers its state from the local acceptor: see
    /// [`Learner::start`].
    ///
    /// `initial` holds the founding members or, on a node that joined later, the members at that time.
    /// Such a node assumes no configuration for any slot until it learns how the log begins or has
    /// a checkpoint.
    pub fn new(me: NodeId, initial: Configuration, mode: Mode, timing: Timing) -> Self {
        let first = match mode {
            Mode::Log => Slot(1),
            Mode::Instances => Slot(0),
        };
        Learner {
            me,
            members: Members::new(me, initial, mode),
            mode,
            timing,
            recalled: false,
            chosen: BTreeMap::new(),
            below: first,
            bound: Slot(0),
            voted: BTreeMap::new(),
            ballot: Ballot::NONE,
            through: Round(0),
            claimed: (first, me),
            fetches: 0,
            fetch_armed: false,
            ignorant: BTreeSet::new(),
            forgetful: BTreeSet::new(),
            next: None,
            done: BTreeMap::new(),
            done_acks: BTreeMap::new(),
            done_tries: 0,
            forgotten: Slot(0),
        }
    }

    /// The labs' status(seq), min() and max(), from local knowledge only.
    pub fn view(&self, slot: Slot) -> View {
        View { fate: self.fate(slot), min: self.forgotten, bound: self.bound }
    }

    /// Requests the local acceptor's votes. Retries until the reply arrives, because an actor crash
    /// can lose either message.
    pub fn start(&mut self, out: &mut Out<Self>) {
        out.send(Outbound::Acceptor(ToAcceptor::Recall));
        let after = self.timing.fetch_after_max;
        out.set_timer(Timer::Recall, after, after * 2);
    }

    /// Every slot below is known to be chosen.
    pub fn below(&self) -> Slot {
        self.below
    }

    /// The known chosen values that are not yet forgotten.
    pub fn chosen(&self) -> &BTreeMap<Slot, Value> {
        &self.chosen
    }

    /// First slot that is not forgotten: the labs' min().
    pub fn forgotten(&self) -> Slot {
        self.forgotten
    }

    /// One past the highest slot seen: the labs' max() plus 1.
    pub fn bound(&self) -> Slot {
        self.bound
    }

    /// Returns the status of an instance, as known on this node.
    pub fn fate(&self, slot: Slot) -> Fate {
        match self.chosen.get(&slot) {
            _ if slot < self.forgotten => Fate::Forgotten,
            Some(value) => Fate::Decided(value.clone()),
            None => Fate::Pending,
        }
    }

    pub(crate) fn others(&self) -> Vec<NodeId> {
        self.members.others(self.me)
    }

    pub(crate) fn observe_slot(&mut self, slot: Slot) {
        self.bound = self.bound.max(slot.next());
    }

    /// Records `entries` as chosen, and reports the new ones to the local proposer.
    pub(crate) fn decide(&mut self, entries: impl IntoIterator<Item = Entry>, out: &mut Out<Self>) {
        let mut new_slots = vec![];
        for (slot, value) in entries {
            self.observe_slot(slot);
            if slot < self.forgotten {
                continue;
            }
            if let Some(known) = self.chosen.get(&slot) {
                assert_eq!(
                    known.as_ref().map(|p| p.id),
                    value.as_ref().map(|p| p.id),
                    "LEARNER-1: two values chosen for slot {slot}"
                );
                continue;
            }
            new_slots.push((slot, value.as_ref().map(|proposal| proposal.id)));
            self.chosen.insert(slot, value);
        }
        if new_slots.is_empty() {
            return;
        }
        while self.chosen.contains_key(&self.below) {
            self.below = self.below.next();
        }
        self.learn_members(out);
        let (below, known) = (self.below, self.known_to_proposer());
        out.send(Outbound::Proposer(self.me, Notice::Decided { slots: new_slots, below, known }));
    }

    /// Returns the half-open range of slots that are ready for the rsm, if any.
    fn ready_range(&self) -> Option<(Slot, Slot)> {
        let (next, membership) = (self.next?, self.members.membership.as_ref()?);
        let below = self.below.min(membership.known());
        // A position includes its configuration.
        let is_ready = next.0 > membership.base().index.0 && next < below;
        (is_ready && self.chosen.contains_key(&next)).then_some((next, below))
    }

    /// Delivers the slots that a new value or configuration has made ready.
    fn hand_over(&mut self, out: &mut Out<Self>) {
        let (Some((mut next, below)), Some(membership)) =
            (self.ready_range(), &self.members.membership)
        else {
            return;
        };
        while next < below {
            let mut batch = vec![];
            while next < below && batch.len() < CHOSEN_ENTRIES_MAX {
                let Some(value) = self.chosen.get(&next) else { break };
                let for_machine = |proposal: &&Proposal| !is_own(proposal.id);
                let proposal = value.as_ref().filter(for_machine).cloned();
                batch.push(Chosen { index: Index(next.0), proposal });
                next = next.next();
            }
            if batch.is_empty() {
                break;
            }
            let position = membership.at(Index(next.0 - 1));
            out.send(Outbound::Log(Event::Chosen { entries: batch, position }));
        }
        self.next = Some(next);
        self.want_saved(out);
    }

    fn on_ballot(&mut self, ballot: Ballot, out: &mut Out<Self>) {
        if ballot > self.ballot {
            self.ballot = ballot;
            self.members.observe_node(ballot.proposer.map_or(self.me, |proposer| proposer.node));
            self.through = Round(0);
            // Votes of older ballots are proposed again, or asked for by slot.
            if !is_planted(Bug::FormerVotesKept) {
                self.voted.clear();
            }
            out.send(Outbound::Proposer(self.me, Notice::Ballot(ballot)));
        }
    }

    /// Marks the newest ballot's rounds through `round` as chosen, and returns their buffered
    /// entries.
    fn chosen_through(&mut self, round: Round) -> Vec<Entry> {
        if round <= self.through {
            return vec![];
        }
        self.through = round;
        let rest = self.voted.split_off(&round.next());
        std::mem::replace(&mut self.voted, rest).into_values().flatten().collect()
    }

    /// Handles a progress report from the proposer of `ballot`.
    fn on_progress(&mut self, ballot: Ballot, progress: Progress, out: &mut Out<Self>) {
        self.on_ballot(ballot, out);
        if ballot == self.ballot || is_planted(Bug::ProgressOfAnyBallot) {
            let entries = self.chosen_through(progress.through);
            self.decide(entries, out);
        }
        if let Some(proposer) = ballot.proposer
            && progress.below > self.claimed.0
        {
            self.claimed = (progress.below, proposer.node);
        }
        self.want_fetch(out);
    }

    fn on_report(&mut self, report: Report, out: &mut Out<Self>) {
        match report {
            Report::Voted { ballot, round, entries, progress } => {
                self.on_ballot(ballot, out);
                for (slot, _) in &entries {
                    self.observe_slot(*slot);
                }
                if ballot == self.ballot {
                    let next = self.through.next();
                    if round < next || (round == next && is_planted(Bug::VoteTakenForChosen)) {
                        self.decide(entries, out);
                    } else {
                        self.voted.insert(round, entries);
                    }
                }
                self.on_progress(ballot, progress, out);
            }
            Report::Recalled { .. } if self.recalled => {}
            Report::Recalled { votes, marks, forgotten } => {
                self.recalled = true;
                out.cancel_timer(Timer::Recall);
                let marks: BTreeMap<Ballot, Round> = marks.into_iter().collect();
                self.forgotten = self.forgotten.max(forgotten);
                // Peers may have sent values for forgotten slots before the acceptor replied.
                self.drop_forgotten();
                self.below = self.below.max(self.forgotten);
                self.claimed.0 = self.claimed.0.max(self.below);
                self.observe_slot(Slot(forgotten.0.saturating_sub(1)));
                if let Some(newest) = votes.iter().map(|(_, vote)| vote.ballot).max() {
                    self.on_ballot(newest, out);
                }
                let mut known = vec![];
                for (slot, vote) in votes {
                    self.observe_slot(slot);
                    let through = marks.get(&vote.ballot).copied().unwrap_or_default();
                    let heard = if vote.ballot == self.ballot { self.through } else { Round(0) };
                    if vote.round <= through.max(heard) {
                        known.push((slot, vote.value));
                    } else if vote.ballot == self.ballot {
                        self.voted.entry(vote.round).or_default().push((slot, vote.value));
                    }
                }
                let mark = marks.get(&self.ballot).copied().unwrap_or_default();
                known.extend(self.chosen_through(mark));
                self.decide(known, out);
                self.want_fetch(out);
                // Report even if nothing is new: the proposer and the rsm are waiting for this
                // learner.
                self.tell_decided(out);
                out.send(Outbound::Proposer(self.me, Notice::Recalled));
                out.send(Outbound::Log(Event::SubscribeAgain));
            }
        }
    }

    fn tell_decided(&mut self, out: &mut Out<Self>) {
        let slots = self.chosen.range(self.below..);
        let slots = slots.map(|(slot, v)| (*slot, v.as_ref().map(|p| p.id))).collect();
        self.learn_members(out);
        self.tell_members(out);
        let (below, known) = (self.below, self.known());
        out.send(Outbound::Proposer(self.me, Notice::Decided { slots, below, known }));
        out.send(Outbound::Proposer(self.me, Notice::Forgotten { below: self.forgotten }));
    }

    fn on_log(&mut self, request: Request, out: &mut Out<Self>) {
        match request {
            Request::Subscribe { from } => {
                let from = Slot(from.0);
                if from < self.forgotten {
                    out.alarm(format!("asked for slot {from}, forgotten below {}", self.forgotten));
                }
                self.next = Some(from);
                // A checkpoint may be ahead of the local acceptor's votes. The rsm may also need
                // slots that are no longer known here: it restarted before saving them, and this
                // learner restarted too.
                let (reached, known) = (self.below, self.known());
                self.below = from.max(self.forgotten);
                while self.chosen.contains_key(&self.below) {
                    self.below = self.below.next();
                }
                self.observe_slot(Slot(from.0.saturating_sub(1)));
                if self.below < reached && self.claimed.0 < reached {
                    self.claimed = (reached, self.me);
                }
                self.on_subscribed(from, out);
                if (self.below, self.known()) > (reached, known) {
                    self.tell_decided(out);
                }
                self.want_fetch(out);
            }
            // Forget even slots that peers need, since they can fetch the state (LEARNER-3). If the
            // known slots end before `saved`, Subscribe resumes after it. The votes in between
            // remain useful to peers.
            Request::Forget { saved, below } => {
                let (reached, known) = (self.below, self.known());
                self.forget_below(Slot(below.0), out);
                self.on_saved(saved, out);
                if (self.below, self.known()) > (reached, known) {
                    self.tell_decided(out);
                }
            }
            Request::Propose(_)
            | Request::Offer(_)
            | Request::KeepTime { .. }
            | Request::ReadBarrier { .. }
            | Request::Reconfigure(_)
            | Request::Testify { .. }
            | Request::TakeTestimony(_) => {
                out.alarm("the learner was asked to propose".into());
            }
        }
    }
}

impl Core for Learner {
    type Inbound = Message;
    type Outbound = Outbound;
    type Timer = Timer;
    type Record = Never;

    fn on_message(&mut self, from: Name, message: Message, out: &mut Out<Self>) {
        self.members.observe_node(from.node);
        match message {
            Message::Report(report) => self.on_report(report, out),
            Message::Announce { ballot, progress } => {
                self.on_progress(ballot, progress, out);
                out.send(Outbound::Proposer(from.node, Notice::Known { ballot, progress }));
            }
            Message::Inform { ballot, progress } => self.on_progress(ballot, progress, out),
            Message::Decided { entries } => self.decide(entries, out),
            Message::Learn { from: first, below } => self.on_learn(from.node, first, below, out),
            Message::Teach { node, slots } => self.teach(node, slots, out),
            Message::Taught { from: first, entries, forgotten, before } => {
                self.on_taught(from.node, first, (entries, forgotten, before), out);
            }
            Message::Done { below } => {
                self.on_done_there(from.node, below, out);
                let own = self.done.get(&self.me).copied().unwrap_or_default();
                let answer = Message::DoneToo { heard: below, below: own };
                out.send(Outbound::Learner(from.node, answer));
            }
            Message::DoneToo { heard, below } => {
                let known = self.done_acks.entry(from.node).or_default();
                *known = (*known).max(heard);
                self.on_done_there(from.node, below, out);
            }
            Message::AskDecided if self.recalled => self.tell_decided(out),
            // The reply follows once the local acceptor has replied to Recall.
            Message::AskDecided => {}
            Message::Log(request) => self.on_log(request, out),
            Message::Library(Library::Done(slot)) => self.on_done_here(slot.next(), out),
        }
        self.hand_over(out);
    }

    fn on_timer(&mut self, timer: Timer, out: &mut Out<Self>) {
        match timer {
            Timer::Fetch => self.fetch(out),
            Timer::Done => self.tell_done(out),
            Timer::Recall => self.start(out),
        }
    }

    fn invariants(&self) {
        assert!(
            self.voted.first_key_value().is_none_or(|(round, _)| *round > self.through),
            "LEARNER-2: a chosen round is still buffered"
        );
        assert!(
            self.chosen.first_key_value().is_none_or(|(slot, _)| *slot >= self.forgotten),
            "LEARNER-3: a forgotten slot is kept"
        );
        assert!(
            self.next.is_none_or(|next| next <= self.below),
            "LEARNER-4: delivered slots beyond the chosen prefix"
        );
        assert_eq!(
            self.ready_range(),
            None,
            "LEARNER-4: ready slots were not delivered to the rsm"
        );
        if self.mode == Mode::Log {
            assert!(self.below.0 >= 1, "LEARNER-5: a log begins at 1");
            assert!(
                self.known() <= self.below,
                "LEARNER-6: the members are known below {}, but the chosen values only below {}",
                self.known(),
                self.below
            );
        }
    }
}
