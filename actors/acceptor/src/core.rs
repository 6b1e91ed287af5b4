//! The rules of the acceptor.

use std::collections::BTreeMap;

use quorate_protocol::{
    Configuration, Core, Durability, DurableCore, Fenced, Name, NodeId, Out,
    planted_bugs::{Bug, is_planted},
};

use crate::{
    ballot_clock::BallotClock,
    membership::is_former,
    messages::{
        Answer, Ballot, Entry, Message, Progress, Record, Report, Round, Slot, Value, Vote,
        VoterState,
    },
};

/// Maximum bytes of values in one part of a Promise.
const PROMISE_PART_BYTES_MAX: usize = 1024 * 1024;
/// Encoded size of a vote without its value: slot, ballot, round and proposal id.
const VOTE_BYTES: u64 = 48;

/// The acceptor of one group on one node.
#[derive(Clone, Debug, Default)]
pub struct Acceptor {
    promised: Ballot,
    votes: BTreeMap<Slot, Vote>,
    /// Chosen values that the local learner got from a peer. They are no votes: only that learner recalls them.
    learned: BTreeMap<Slot, Value>,
    /// For each ballot that still has votes here, the round through which all rounds are chosen.
    marks: BTreeMap<Ballot, Round>,
    /// Votes below this slot are discarded. This node's durable state covers those slots.
    forgotten: Slot,
    /// Total size of the retained votes.
    bytes: u64,
    /// Whether this node joined later and has not yet persisted the values chosen before it became
    /// a voter (ACCEPTOR-5).
    waits: bool,
    /// Whether those earlier values are durable here. This flag is persisted.
    intact: bool,
    /// Lost members that this acceptor ignores, even if a configuration lists them as voters
    /// (ACCEPTOR-6).
    fenced: Fenced,
    /// The current configuration, once a member has been removed. Not persisted.
    members: Option<Box<Configuration>>,
    /// A copy of the leader's log clock. Not persisted.
    clock: BallotClock,
}

/// The acceptor's outgoing messages, by receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outbound {
    /// To the proposer on the given node.
    Answer(NodeId, Answer),
    /// To the local proposer: a proposer is campaigning with this ballot.
    Heard(Ballot),
    /// To the local learner.
    Report(Report),
}

/// The acceptor's timers. Only the actor sets one, during recovery; the core sets none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// The journal has not answered.
    Open,
}

/// The state of an acceptor before a step.
#[derive(Clone, Copy, Debug)]
struct StepStart {
    promised: Ballot,
    forgotten: Slot,
    waits: bool,
    records: usize,
    sends_at_once: usize,
}

impl StepStart {
    fn of(acceptor: &Acceptor, out: &Out<Acceptor>) -> Self {
        let Acceptor { promised, forgotten, waits, .. } = *acceptor;
        let (records, sends_at_once) = (out.records.len(), out.sends_at_once.len());
        StepStart { promised, forgotten, waits, records, sends_at_once }
    }

    /// Checks the step that began with this state.
    fn check(self, acceptor: &Acceptor, out: &Out<Acceptor>) {
        let end = StepStart::of(acceptor, out);
        let is_recorded = end.records > self.records;
        if end.promised != self.promised && !is_planted(Bug::AcceptBelowPromise) {
            assert!(end.promised > self.promised, "ACCEPTOR-1: {end:?} follows {self:?}");
            assert!(
                is_recorded || is_planted(Bug::PromiseNotRecorded),
                "ACCEPTOR-1: the promise {} has no record",
                end.promised
            );
        }
        if end.forgotten != self.forgotten {
            assert!(end.forgotten > self.forgotten, "ACCEPTOR-4: {end:?} follows {self:?}");
            assert!(
                is_recorded,
                "ACCEPTOR-4: slots are forgotten below {} without a record",
                end.forgotten
            );
        }
        assert!(
            end.waits == self.waits || is_recorded,
            "ACCEPTOR-5: the wait ends without a record"
        );
        for outbound in &out.sends_at_once[self.sends_at_once..] {
            assert!(
                matches!(
                    outbound,
                    Outbound::Heard(_) | Outbound::Answer(_, Answer::Confirmed { .. })
                ),
                "ACCEPTOR-3: {outbound:?} does not wait for the disk"
            );
        }
    }
}

fn value_bytes(value: &Value) -> usize {
    value.as_ref().map_or(0, |proposal| proposal.command.len())
}

fn vote_bytes(vote: &Vote) -> u64 {
    value_bytes(&vote.value) as u64 + VOTE_BYTES
}

impl Acceptor {
    /// Rebuilds an acceptor from `records`, in the order in which they became durable.
    pub fn recover(records: impl IntoIterator<Item = Record>) -> Self {
        let mut acceptor = Acceptor::default();
        for record in records {
            acceptor.remember(record);
        }
        let forgotten = acceptor.forgotten;
        acceptor.forget(forgotten);
        acceptor
    }

    fn remember(&mut self, record: Record) {
        match record {
            Record::HardState { promised, marks, forgotten, intact } => {
                self.intact |= intact;
                self.stand(promised, marks, forgotten);
            }
            Record::StandingWithout { promised, marks, forgotten, fenced } => {
                self.intact = true;
                self.fenced.fence_all(&fenced);
                self.stand(promised, marks, forgotten);
            }
            Record::Promised(ballot) => self.promised = self.promised.max(ballot),
            Record::Voted { ballot: Ballot::NONE, entries, .. } => self.learned.extend(entries),
            Record::Voted { ballot, round, entries, through } => {
                self.promised = self.promised.max(ballot);
                self.mark(ballot, through);
                for (slot, value) in entries {
                    self.vote(slot, Vote { ballot, round, value });
                }
            }
        }
    }

    fn stand(&mut self, promised: Ballot, marks: Vec<(Ballot, Round)>, forgotten: Slot) {
        self.promised = self.promised.max(promised);
        if !is_planted(Bug::ForgottenLostWithSegment) {
            self.forgotten = self.forgotten.max(forgotten);
        }
        for (ballot, through) in marks {
            self.mark(ballot, through);
        }
    }

    /// Stores a vote, and returns the ballot of the vote that it replaces.
    fn vote(&mut self, slot: Slot, vote: Vote) -> Ballot {
        self.bytes += vote_bytes(&vote);
        let Some(former) = self.votes.insert(slot, vote) else { return Ballot::NONE };
        self.bytes -= vote_bytes(&former);
        former.ballot
    }

    fn mark(&mut self, ballot: Ballot, through: Round) {
        if through > Round(0) {
            let mark = self.marks.entry(ballot).or_default();
            *mark = (*mark).max(through);
        }
    }

    /// Marks the node as having joined later. The acceptor then waits (ACCEPTOR-5), unless its
    /// records show that it is intact.
    pub fn of_newcomer(self) -> Self {
        Acceptor { waits: !self.intact, ..self }
    }

    /// Returns all persistent state except the votes, as a record.
    pub fn hard_state(&self) -> Record {
        let marks = self.marks.iter().map(|(ballot, round)| (*ballot, *round)).collect();
        let Acceptor { promised, forgotten, intact, .. } = *self;
        match self.fenced.is_empty() {
            true => Record::HardState { promised, marks, forgotten, intact },
            false => {
                let fenced = self.fenced.clone();
                Record::StandingWithout { promised, marks, forgotten, fenced }
            }
        }
    }

    /// The highest ballot promised.
    pub fn promised(&self) -> Ballot {
        self.promised
    }

    /// Whether the acceptor still ignores proposers, because the values chosen before it became a
    /// voter are not yet durable here (ACCEPTOR-5).
    pub fn waits(&self) -> bool {
        self.waits
    }

    /// First slot whose votes are kept.
    pub fn forgotten(&self) -> Slot {
        self.forgotten
    }

    /// The retained votes.
    pub fn votes(&self) -> &BTreeMap<Slot, Vote> {
        &self.votes
    }

    /// Approximate encoded size of the retained votes, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Panics unless the acceptor may answer the proposer on `node`.
    fn check_serves(&self, node: NodeId) {
        assert!(!self.waits, "ACCEPTOR-5: a newcomer answers {node} before its state is durable");
        assert!(!self.fenced.holds(node), "ACCEPTOR-6: the lost voter {node} gets an answer");
    }

    fn on_prepare(&mut self, from: NodeId, ballot: Ballot, slot: Slot, out: &mut Out<Self>) {
        self.check_serves(from);
        if ballot < self.promised && !is_planted(Bug::PromiseBelowPromise) {
            return self.nack(from, ballot, out);
        }
        // A repeated Prepare is answered again, since the first answer may have been lost.
        if ballot > self.promised {
            self.promised = ballot;
            // Notify the local proposer before the sync, so it does not start a competing campaign.
            out.send_at_once(Outbound::Heard(ballot));
            if !is_planted(Bug::PromiseNotRecorded) {
                out.persist(Record::Promised(ballot));
            }
        }
        if let Some(time_ms) = self.clock.now_ms(out.now) {
            out.send(Outbound::Answer(from, Answer::Counted { ballot, time_ms }));
        }
        let forgotten = self.forgotten;
        let (mut first, mut votes, mut bytes) = (slot, vec![], 0);
        let shown = if is_planted(Bug::FirstVoteNotShown) { slot.next() } else { slot };
        for (slot, vote) in self.votes.range(shown..) {
            bytes += value_bytes(&vote.value);
            if bytes > PROMISE_PART_BYTES_MAX && !votes.is_empty() {
                let (from_slot, votes) = (first, std::mem::take(&mut votes));
                let below = Some(*slot);
                let answer = Answer::Promise { ballot, from: from_slot, below, votes, forgotten };
                out.send(Outbound::Answer(from, answer));
                first = *slot;
                bytes = value_bytes(&vote.value);
            }
            votes.push((*slot, vote.clone()));
        }
        let answer = Answer::Promise { ballot, from: first, below: None, votes, forgotten };
        out.send(Outbound::Answer(from, answer));
    }

    fn on_accept(
        &mut self,
        from: NodeId,
        (ballot, round): (Ballot, Round),
        mut entries: Vec<Entry>,
        progress: Progress,
        out: &mut Out<Self>,
    ) {
        self.check_serves(from);
        if ballot < self.promised && !is_planted(Bug::AcceptBelowPromise) {
            return self.nack(from, ballot, out);
        }
        let rises = ballot > self.promised;
        self.promised = ballot;
        // ACCEPTOR-4. A forgotten slot is chosen, possibly in a higher ballot and with a different
        // value. The proposer must not count a vote for it.
        let asked = entries.len();
        entries.retain(|(slot, _)| *slot >= self.forgotten);
        let forgotten = entries.len() < asked;
        let through = match is_planted(Bug::OwnRoundTakenForChosen) {
            true => round,
            false => progress.through,
        };
        let id = |value: &Value| value.as_ref().map(|proposal| proposal.id);
        let voted = |slot: &Slot| self.votes.get(slot).filter(|vote| vote.ballot == ballot);
        if let Some((slot, _)) = entries
            .iter()
            .find(|(slot, value)| voted(slot).is_some_and(|vote| id(&vote.value) != id(value)))
        {
            out.alarm(format!("{from} proposes two values for slot {slot} in ballot {ballot}"));
            return;
        }
        let known = |(slot, _): &Entry| {
            let lower = is_planted(Bug::LowerVoteKept) && self.votes.contains_key(slot);
            voted(slot).is_some() || lower
        };
        if !entries.iter().all(known) {
            for (slot, value) in &entries {
                assert!(
                    *slot >= self.forgotten,
                    "ACCEPTOR-4: a vote for the forgotten slot {slot}"
                );
                let former = self.vote(*slot, Vote { ballot, round, value: value.clone() });
                assert!(
                    former <= ballot || is_planted(Bug::AcceptBelowPromise),
                    "ACCEPTOR-2: a vote of {ballot} replaces one of {former} in slot {slot}"
                );
            }
            let stamps = entries.iter().filter_map(|(_, value)| Some(value.as_ref()?.time_ms));
            self.clock.follow(ballot, stamps.max().unwrap_or(0), out.now);
            let entries = entries.clone();
            out.persist(Record::Voted { ballot, round, entries, through });
        } else if rises {
            // ACCEPTOR-1. There is no new vote, but the higher promise must still be persisted.
            out.persist(Record::Promised(ballot));
        }
        debug_assert!(
            entries
                .iter()
                .all(|(slot, _)| self.votes.get(slot).is_some_and(|vote| vote.ballot == ballot))
                || is_planted(Bug::LowerVoteKept),
            "ACCEPTOR-3: round {round} of {ballot} is answered without a vote for each slot"
        );
        self.mark(ballot, through);
        let below = self.forgotten;
        let answer = match forgotten {
            true => Answer::Forgotten { ballot, round, below },
            false => Answer::Accepted { ballot, round },
        };
        out.send(Outbound::Answer(from, answer));
        out.send(Outbound::Report(Report::Voted { ballot, round, entries, progress }));
    }

    /// Records the chosen values that the journal lacks.
    fn on_learned(&mut self, mut entries: Vec<Entry>, out: &mut Out<Self>) {
        let id = |value: &Value| value.as_ref().map(|proposal| proposal.id);
        entries.retain(|(slot, value)| {
            *slot >= self.forgotten
                && self.votes.get(slot).is_none_or(|vote| id(&vote.value) != id(value))
        });
        if !entries.is_empty() {
            self.learned.extend(entries.iter().cloned());
            let (ballot, round, through) = (Ballot::NONE, Round(0), Round(0));
            out.persist(Record::Voted { ballot, round, entries, through });
        }
    }

    fn on_confirm(&mut self, from: NodeId, ballot: Ballot, id: u64, out: &mut Out<Self>) {
        self.check_serves(from);
        if ballot < self.promised && !is_planted(Bug::ConfirmsTheDeposed) {
            return self.nack(from, ballot, out);
        }
        // This reply need not wait for the disk, which speeds up reads and leader probes. A promise
        // to another proposer counts only once it is durable, and `promised` includes it by then.
        out.send_at_once(Outbound::Answer(from, Answer::Confirmed { ballot, id }));
    }

    /// Fences `lost`, raises the promise and reports the votes (ACCEPTOR-6).
    fn on_testify(&mut self, from: NodeId, lost: NodeId, above: u64, out: &mut Out<Self>) {
        assert!(!self.waits, "ACCEPTOR-5: a newcomer testifies before its state is durable");
        let round = self.promised.round.saturating_add(above);
        // This ballot exceeds all ballots of earlier rounds and belongs to no proposer.
        let promised = Ballot { round, proposer: None };
        if promised < self.promised {
            // ACCEPTOR-1. Only a faulty peer uses the last round.
            return out.alarm(format!("no ballot above {} is left for a testimony", self.promised));
        }
        self.promised = promised;
        self.fenced.fence(lost);
        out.persist(self.hard_state());
        let mut votes: Vec<(Slot, Slot, Ballot)> = vec![];
        for (slot, vote) in &self.votes {
            match votes.last_mut() {
                Some((_, last, ballot)) if last.next() == *slot && *ballot == vote.ballot => {
                    *last = *slot;
                }
                _ => votes.push((*slot, *slot, vote.ballot)),
            }
        }
        let Acceptor { promised, forgotten, fenced, .. } = self;
        let (promised, forgotten, fenced) = (*promised, *forgotten, fenced.clone());
        let known = VoterState { promised, forgotten, votes, fenced };
        out.send(Outbound::Answer(from, Answer::Testified { lost, known }));
    }

    fn nack(&mut self, from: NodeId, refused: Ballot, out: &mut Out<Self>) {
        let promised = self.promised;
        out.send(Outbound::Answer(from, Answer::Nack { refused, promised }));
    }

    fn recall(&self, out: &mut Out<Self>) {
        let mut votes = self.votes.clone();
        // Round 0 of each ballot counts as chosen.
        let chosen =
            |value: &Value| Vote { ballot: Ballot::NONE, round: Round(0), value: value.clone() };
        votes.extend(self.learned.iter().map(|(slot, value)| (*slot, chosen(value))));
        let votes = votes.into_iter().collect();
        let marks = self.marks.iter().map(|(ballot, round)| (*ballot, *round)).collect();
        let forgotten = self.forgotten;
        out.send(Outbound::Report(Report::Recalled { votes, marks, forgotten }));
    }

    fn forget(&mut self, below: Slot) {
        self.forgotten = self.forgotten.max(below);
        self.learned = self.learned.split_off(&self.forgotten);
        let kept = self.votes.split_off(&self.forgotten);
        let gone = std::mem::replace(&mut self.votes, kept);
        self.bytes -= gone.values().map(vote_bytes).sum::<u64>();
        // Drop the marks of ballots older than every retained vote.
        if let Some(oldest) = self.votes.values().map(|vote| vote.ballot).min() {
            self.marks = self.marks.split_off(&oldest);
        }
    }
}

impl Core for Acceptor {
    type Inbound = Message;
    type Outbound = Outbound;
    type Timer = Timer;
    type Record = Record;

    fn on_message(&mut self, from: Name, message: Message, out: &mut Out<Self>) {
        let start = StepStart::of(self, out);
        match message {
            Message::Accept { ballot: Ballot::NONE, entries, .. } => self.on_learned(entries, out),
            // ACCEPTOR-5, ACCEPTOR-6.
            Message::Prepare { .. } | Message::Accept { .. } | Message::Confirm { .. }
                if self.waits || self.fenced.holds(from.node) => {}
            // Ignore former members. Otherwise a removed node that restarts would depose the
            // leader.
            Message::Prepare { .. }
                if self.members.as_ref().is_some_and(|now| is_former(now, from.node)) => {}
            Message::Members(members) => self.members = Some(members),
            Message::Testify { .. } if self.waits => {}
            Message::Testify { lost, above } => self.on_testify(from.node, lost, above, out),
            Message::Prepare { ballot, from: slot } => {
                self.on_prepare(from.node, ballot, slot, out);
            }
            Message::Accept { ballot, round, entries, progress } => {
                self.on_accept(from.node, (ballot, round), entries, progress, out);
            }
            Message::KeepTime { ballot, time_ms } if ballot >= self.promised => {
                self.clock.follow(ballot, time_ms, out.now);
            }
            Message::KeepTime { .. } => {}
            Message::Confirm { ballot, id } => self.on_confirm(from.node, ballot, id, out),
            Message::AskPromised => {
                let (promised, fenced) = (self.promised, self.fenced.clone());
                out.send(Outbound::Answer(from.node, Answer::Promised { promised, fenced }));
            }
            Message::Recall => self.recall(out),
            Message::Forget { below } if below > self.forgotten => {
                self.forget(below);
                // Persist this before the journal drops the votes. Otherwise, after a restart, the
                // slots would appear to have never had a vote.
                out.persist(self.hard_state());
            }
            Message::Forget { .. } => {}
            Message::Intact if self.waits => {
                (self.waits, self.intact) = (false, true);
                out.persist(self.hard_state());
            }
            Message::Intact => {}
            Message::Journal(_) => {}
        }
        start.check(self, out);
    }

    fn on_timer(&mut self, Timer::Open: Timer, _: &mut Out<Self>) {}

    fn summary(&self) -> String {
        let last = self.votes.keys().next_back().unwrap_or(&self.forgotten);
        format!("promised {}, {} votes through slot {last}", self.promised, self.votes.len())
    }

    fn invariants(&self) {
        let ends = [self.votes.first_key_value(), self.votes.last_key_value()];
        for (slot, vote) in ends.into_iter().flatten() {
            assert!(
                vote.ballot <= self.promised,
                "ACCEPTOR-2: slot {slot} voted in {} above promise {}",
                vote.ballot,
                self.promised
            );
            assert!(
                *slot >= self.forgotten,
                "ACCEPTOR-4: slot {slot} kept below {}",
                self.forgotten
            );
        }
    }
}

impl DurableCore for Acceptor {
    /// Whether the node joined after its group was formed.
    type Config = bool;

    fn recover(newcomer: &bool, records: Vec<Record>) -> Result<Self, String> {
        let acceptor = Acceptor::recover(records);
        Ok(if *newcomer { acceptor.of_newcomer() } else { acceptor })
    }

    fn hard_state(&self) -> Record {
        Acceptor::hard_state(self)
    }

    fn mark(record: &Record) -> u64 {
        record.mark().0
    }

    fn kept_from(&self) -> u64 {
        self.forgotten.0
    }

    fn from_journal(message: Message) -> Result<Durability, Message> {
        match message {
            Message::Journal(event) => Ok(event),
            other => Err(other),
        }
    }

    fn open_timer() -> Timer {
        Timer::Open
    }
}
