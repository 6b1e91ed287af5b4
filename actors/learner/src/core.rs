//! The rules of the learner.

use std::collections::BTreeMap;

use quorate_acceptor::{
    Ballot, Entry, Message as ToAcceptor, Progress, Report, Round, Slot, Value, is_own,
};
use quorate_protocol::{
    Configuration, Core, Name, Never, NodeId, Out,
    log::{Chosen, Event, Index, Proposal, Request},
    planted_bugs::{Bug, is_planted},
};

use crate::{
    chosen_values::ChosenValues,
    config::{Mode, Timing},
    done_marks::DoneMarks,
    fetches::Fetches,
    known_members::Members,
    messages::{Fate, Library, Message, Notice, View},
    votes::Votes,
};
use quorate_protocol::log::CHOSEN_BYTES_MAX;

/// Maximum entries in one reply to Learn.
pub(crate) const TAUGHT_ENTRIES_MAX: usize = 512;
/// Maximum bytes of values in one reply to Learn.
pub(crate) const TAUGHT_BYTES_MAX: usize = 1024 * 1024;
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
    pub(crate) values: ChosenValues,
    pub(crate) votes: Votes,
    pub(crate) fetches: Fetches,
    /// The highest claim that everything below a slot is chosen, and the node that made it.
    pub(crate) claimed: (Slot, NodeId),
    /// The next slot to deliver; `None` until the rsm subscribes.
    pub(crate) next: Option<Slot>,
    pub(crate) done: DoneMarks,
}

/// The state of a learner before a step.
#[derive(Clone, Copy, Debug)]
struct StepStart {
    ballot: Ballot,
    forgotten: Slot,
    below: Slot,
    next: Option<Slot>,
}

impl StepStart {
    fn of(learner: &Learner) -> Self {
        let (forgotten, below) = (learner.forgotten(), learner.below());
        StepStart { ballot: learner.votes.ballot(), forgotten, below, next: learner.next }
    }

    /// Checks the step that began with this state. Only a subscription may move the delivery
    /// position backwards.
    fn check(self, learner: &Learner, is_subscription: bool) {
        let end = StepStart::of(learner);
        assert!(end.ballot >= self.ballot, "LEARNER-8: {end:?} follows {self:?}");
        assert!(end.forgotten >= self.forgotten, "LEARNER-3: {end:?} follows {self:?}");
        assert!(
            is_subscription || (end.below >= self.below && end.next >= self.next),
            "LEARNER-4: {end:?} follows {self:?}"
        );
    }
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
            values: ChosenValues::new(first),
            votes: Votes::new(),
            fetches: Fetches::default(),
            claimed: (first, me),
            next: None,
            done: DoneMarks::default(),
        }
    }

    /// The labs' status(seq), min() and max(), from local knowledge only.
    pub fn view(&self, slot: Slot) -> View {
        View { fate: self.fate(slot), min: self.forgotten(), bound: self.bound() }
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
        self.values.below()
    }

    /// The known chosen values that are not yet forgotten.
    pub fn chosen(&self) -> &BTreeMap<Slot, Value> {
        self.values.by_slot()
    }

    /// First slot that is not forgotten: the labs' min().
    pub fn forgotten(&self) -> Slot {
        self.values.forgotten()
    }

    /// One past the highest slot seen: the labs' max() plus 1.
    pub fn bound(&self) -> Slot {
        self.values.bound()
    }

    /// Returns the status of an instance, as known on this node.
    pub fn fate(&self, slot: Slot) -> Fate {
        match self.chosen().get(&slot) {
            _ if slot < self.forgotten() => Fate::Forgotten,
            Some(value) => Fate::Decided(value.clone()),
            None => Fate::Pending,
        }
    }

    pub(crate) fn others(&self) -> Vec<NodeId> {
        self.members.others(self.me)
    }

    /// Records `entries` as chosen, and reports the new ones to the local proposer.
    pub(crate) fn decide(&mut self, entries: impl IntoIterator<Item = Entry>, out: &mut Out<Self>) {
        let new_slots = self.values.insert(entries);
        if new_slots.is_empty() {
            return;
        }
        self.learn_members(out);
        let (below, known) = (self.below(), self.known_to_proposer());
        out.send(Outbound::Proposer(self.me, Notice::Decided { slots: new_slots, below, known }));
    }

    /// Returns the half-open range of slots that are ready for the rsm, if any.
    fn ready_range(&self) -> Option<(Slot, Slot)> {
        let (next, membership) = (self.next?, self.members.membership.as_ref()?);
        let below = self.below().min(membership.known());
        // A position includes its configuration.
        let is_ready = next.0 > membership.base().index.0 && next < below;
        (is_ready && self.chosen().contains_key(&next)).then_some((next, below))
    }

    /// Delivers the slots that a new value or configuration has made ready.
    fn hand_over(&mut self, out: &mut Out<Self>) {
        let (Some((mut next, below)), Some(membership)) =
            (self.ready_range(), &self.members.membership)
        else {
            return;
        };
        while next < below {
            let (mut batch, mut bytes) = (vec![], 0);
            while next < below && batch.len() < CHOSEN_ENTRIES_MAX && bytes < CHOSEN_BYTES_MAX {
                let Some(value) = self.chosen().get(&next) else {
                    panic!("LEARNER-4: slot {next} is in the chosen prefix, but has no value");
                };
                let for_machine = |proposal: &&Proposal| !is_own(proposal.id);
                let proposal = value.as_ref().filter(for_machine).cloned();
                bytes += proposal.as_ref().map_or(0, |it| it.command.len());
                batch.push(Chosen { index: Index(next.0), proposal });
                next = next.next();
            }
            let position = membership.at(Index(next.0 - 1));
            out.send(Outbound::Log(Event::Chosen { entries: batch, position }));
        }
        self.next = Some(next);
        self.want_saved(out);
    }

    fn on_ballot(&mut self, ballot: Ballot, out: &mut Out<Self>) {
        if self.votes.observe_ballot(ballot) {
            self.members.observe_node(ballot.proposer.map_or(self.me, |proposer| proposer.node));
            out.send(Outbound::Proposer(self.me, Notice::Ballot(ballot)));
        }
    }

    /// Handles a progress report from the proposer of `ballot`.
    fn on_progress(&mut self, ballot: Ballot, progress: Progress, out: &mut Out<Self>) {
        self.on_ballot(ballot, out);
        if ballot == self.votes.ballot() || is_planted(Bug::ProgressOfAnyBallot) {
            let entries = self.votes.chosen_through(progress.through);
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
                    self.values.observe_slot(*slot);
                }
                if let Some(entries) = self.votes.on_vote(ballot, round, entries) {
                    self.decide(entries, out);
                }
                self.on_progress(ballot, progress, out);
            }
            Report::Recalled { .. } if self.recalled => {}
            Report::Recalled { votes, marks, forgotten } => {
                self.recalled = true;
                out.cancel_timer(Timer::Recall);
                let marks: BTreeMap<Ballot, Round> = marks.into_iter().collect();
                // Peers may have sent values for forgotten slots before the acceptor replied.
                self.values.drop_below(forgotten);
                self.votes.forget(self.forgotten());
                self.claimed.0 = self.claimed.0.max(self.below());
                if let Some(newest) = votes.iter().map(|(_, vote)| vote.ballot).max() {
                    self.on_ballot(newest, out);
                }
                for (slot, _) in &votes {
                    self.values.observe_slot(*slot);
                }
                let known = self.votes.on_recalled(votes, &marks);
                self.decide(known, out);
                self.want_fetch(out);
                // Report even if nothing is new: the proposer and the rsm are waiting for this
                // learner.
                self.report_decided(out);
                out.send(Outbound::Proposer(self.me, Notice::Recalled));
                out.send(Outbound::Log(Event::SubscribeAgain));
            }
        }
    }

    fn report_decided(&mut self, out: &mut Out<Self>) {
        let slots = self.chosen().range(self.below()..);
        let slots = slots.map(|(slot, v)| (*slot, v.as_ref().map(|p| p.id))).collect();
        self.learn_members(out);
        self.report_members(out);
        let (below, known) = (self.below(), self.known());
        out.send(Outbound::Proposer(self.me, Notice::Decided { slots, below, known }));
        out.send(Outbound::Proposer(self.me, Notice::Forgotten { below: self.forgotten() }));
    }

    fn on_log(&mut self, request: Request, out: &mut Out<Self>) {
        match request {
            Request::Subscribe { from } => {
                let from = Slot(from.0);
                if from < self.forgotten() {
                    out.alarm(format!(
                        "asked for slot {from}, forgotten below {}",
                        self.forgotten()
                    ));
                }
                self.next = Some(from);
                // A checkpoint may be ahead of the local acceptor's votes. The rsm may also need
                // slots that are no longer known here: it restarted before saving them, and this
                // learner restarted too.
                let (reached, known) = (self.below(), self.known());
                self.values.resume_at(from);
                if self.below() < reached && self.claimed.0 < reached {
                    self.claimed = (reached, self.me);
                }
                self.on_subscribed(from, out);
                if (self.below(), self.known()) > (reached, known) {
                    self.report_decided(out);
                }
                self.want_fetch(out);
            }
            // Forget even slots that peers need, since they can fetch the state (LEARNER-3). If the
            // known slots end before `saved`, Subscribe resumes after it. The votes in between
            // remain useful to peers.
            Request::Forget { saved, below } => {
                debug_assert!(
                    below <= saved.index.next(),
                    "LEARNER-3: slots would be forgotten below {below}, but the state ends at {saved}"
                );
                let (reached, known) = (self.below(), self.known());
                self.forget_below(Slot(below.0), out);
                self.on_saved(saved, out);
                if (self.below(), self.known()) > (reached, known) {
                    self.report_decided(out);
                }
            }
            Request::Propose(_)
            | Request::Offer(_)
            | Request::KeepTime { .. }
            | Request::ReadBarrier { .. }
            | Request::Reconfigure(_)
            | Request::PreferLeader(_)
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
        let start = StepStart::of(self);
        let is_subscription = matches!(message, Message::Log(Request::Subscribe { .. }));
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
                let own = self.done.of(self.me);
                let answer = Message::DoneToo { heard: below, below: own };
                out.send(Outbound::Learner(from.node, answer));
            }
            Message::DoneToo { heard: acked, below } => {
                self.done.on_ack(from.node, acked);
                self.on_done_there(from.node, below, out);
            }
            Message::AskDecided if self.recalled => self.report_decided(out),
            // The reply follows once the local acceptor has replied to Recall.
            Message::AskDecided => {}
            Message::Log(request) => self.on_log(request, out),
            Message::Library(Library::Done(slot)) => self.on_done_here(slot.next(), out),
        }
        self.hand_over(out);
        start.check(self, is_subscription);
    }

    fn on_timer(&mut self, timer: Timer, out: &mut Out<Self>) {
        match timer {
            Timer::Fetch => self.fetch(out),
            Timer::Done => self.send_done(out),
            Timer::Recall => self.start(out),
        }
    }

    fn summary(&self) -> String {
        format!("chosen below slot {}, seen below {}", self.below(), self.bound())
    }

    fn invariants(&self) {
        self.votes.invariants();
        self.values.invariants();
        assert!(
            self.next.is_none_or(|next| next <= self.below()),
            "LEARNER-4: delivered slots beyond the chosen prefix"
        );
        assert_eq!(
            self.ready_range(),
            None,
            "LEARNER-4: ready slots were not delivered to the rsm"
        );
        if let Some(membership) = &self.members.membership {
            let (base, known) = (membership.base().index, membership.known());
            debug_assert!(
                base.0 < known.0,
                "LEARNER-6: the members begin at {base}, but are known below {known}"
            );
        }
        if self.mode == Mode::Log {
            assert!(self.below().0 >= 1, "LEARNER-5: a log begins at 1");
            assert!(
                self.known() <= self.below(),
                "LEARNER-6: the members are known below {}, but the chosen values only below {}",
                self.known(),
                self.below()
            );
        }
    }
}
