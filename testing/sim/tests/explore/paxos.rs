//! The Paxos model: each node's acceptor, proposer and learner, wired as in `node`, with a minimal
//! rsm that proposes and applies.
//!
//! Messages between the actors of one node are handled within the step that caused them.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    time::Duration,
};

use bytes::Bytes;
use quorate_acceptor::{
    Acceptor, Answer, Ballot, Message as ToAcceptor, Outbound as AcceptorOutbound, Record, Slot,
    Value, is_own,
};
use quorate_learner::{
    Learner, Message as ToLearner, Mode, Outbound as LearnerOutbound, Timer as LearnerTimer,
};
use quorate_proposer::{
    Config, Limits, Message as ToProposer, Outbound as ProposerOutbound, Proposer,
    Timer as ProposerTimer, Timing,
};
use quorate_protocol::{
    Change, Configuration, GroupId, Incarnation, Member, Name, Never, NodeId, Role,
    log::{Event, Index, Proposal, ProposalId, Request},
};
use stateright::Property;

use super::{
    driven_core::{DrivenCore, Explored},
    world::{Effects, Engine, HashedCow, State, World},
};

impl Explored for Acceptor {
    fn memory(records: &[Record]) -> String {
        format!("{:?}", Acceptor::recover(records.iter().cloned()))
    }
}

impl Explored for Proposer {
    fn memory(_: &[Never]) -> String {
        String::new()
    }
}

impl Explored for Learner {
    fn memory(_: &[Never]) -> String {
        String::new()
    }
}

/// A deliberately planted bug. The model must find each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// The acceptor does not persist its promises.
    PromisesForgotten,
    /// Sends do not wait for the disk.
    SpokenEarly,
    /// The proposer counts each vote for the voter and for the next node.
    VoteCountedTwice,
    /// The proposer counts its own promise for the next node too, and leads with that alone.
    PromiseCountedTwice,
    /// The proposer ignores the votes in a promise.
    VotesOverlooked,
    /// The leader answers a read without confirming its ballot: its own confirmation counts as a
    /// majority.
    ReadUnconfirmed,
}

/// Three Paxos nodes, or as many as the world has.
pub struct Paxos {
    pub nodes: Vec<NodeId>,
    /// Nodes that run only an acceptor. Messages to their other actors are dropped.
    pub acceptor_only: BTreeSet<NodeId>,
    /// The highest ballot round to explore.
    pub rounds_max: u64,
    /// The timers that may fire.
    pub timers: Vec<Timer>,
    /// The parts that may crash.
    pub parts: Vec<Part>,
    /// Maximum number of Accept messages in flight.
    pub rounds_in_flight_max: usize,
    pub planted: Option<Planted>,
}

/// A node.
#[derive(Clone, Debug)]
pub struct Node {
    me: NodeId,
    acceptor: HashedCow<DrivenCore<Acceptor>>,
    proposer: HashedCow<DrivenCore<Proposer>>,
    learner: HashedCow<DrivenCore<Learner>>,
    /// The rsm's state: pending proposals, the pending read, and applied entries.
    wanted: BTreeMap<ProposalId, Proposal>,
    reading: Option<ProposalId>,
    applied: Vec<Option<ProposalId>>,
}

/// A message between nodes, or between the actors of one.
#[derive(Clone, Debug)]
pub enum Wire {
    Acceptor(ToAcceptor),
    Proposer(ToProposer),
    Learner(ToLearner),
    Log(Event),
}

impl fmt::Display for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Wire::Acceptor(message) => message.fmt(f),
            Wire::Proposer(message) => message.fmt(f),
            Wire::Learner(message) => message.fmt(f),
            Wire::Log(event) => write!(f, "{event:?}"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timer {
    Proposer(ProposerTimer),
    Learner(LearnerTimer),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The process.
    Node,
    /// One actor crashes and restarts, while the process keeps running.
    Acceptor,
    Proposer,
    Learner,
}

/// The incarnation of a node after it loses its disk.
const WIPED: Incarnation = Incarnation(2);

/// A request from a client or an operator.
#[derive(Clone, Copy, Debug)]
pub enum Input {
    Put(ProposalId),
    Read(ProposalId),
    /// Remove a machine from the group.
    Remove(NodeId),
    /// Readmit a member that has returned with an empty disk.
    Replace(NodeId),
}

/// The membership change that an input requests, if any.
pub fn change(input: Input) -> Option<Change> {
    match input {
        Input::Put(_) | Input::Read(_) => None,
        Input::Remove(node) => Some(Change::Remove(node)),
        Input::Replace(node) => Some(Change::Replace(Member { node, incarnation: WIPED })),
    }
}

/// An event that a step reports to the checker.
pub enum News {
    Durable(Record),
    Applied(Index, Option<ProposalId>),
    /// A read barrier: all lower slots must be applied before the read.
    Answered(ProposalId, Slot),
}

/// The votes for one slot: the value and the voters of each ballot.
type Votes = BTreeMap<Ballot, (Option<ProposalId>, BTreeSet<NodeId>)>;

/// The checker's record of the run so far.
#[derive(Clone, Debug, Default)]
pub struct Judge {
    asked: BTreeSet<ProposalId>,
    /// Every vote that was ever durable.
    votes: BTreeMap<Slot, Votes>,
    chosen: BTreeMap<Slot, Option<ProposalId>>,
    /// The highest promise that was ever durable.
    promised: BTreeMap<NodeId, Ballot>,
    /// The first slot that no node has applied. Clients may have replies for all lower slots.
    applied: Slot,
    /// The value of `applied` when each read was requested.
    reads: BTreeMap<ProposalId, Slot>,
    /// Whether a read that must observe a write was answered.
    has_read: bool,
}

/// The id of an input that is submitted at `node`.
pub fn id(node: u32, seq: u64) -> ProposalId {
    ProposalId { node: NodeId(node), life: 1, seq }
}

fn name(node: NodeId) -> Name {
    Name::new(node, GroupId(1), Role::Outside)
}

/// A proposal with an empty command. Only its id matters.
fn proposal(id: ProposalId) -> Proposal {
    Proposal::new(id, Bytes::new())
}

pub fn id_of(value: &Value) -> Option<ProposalId> {
    value.as_ref().map(|proposal| proposal.id)
}

impl Paxos {
    fn proposer(&self, me: NodeId) -> Proposer {
        // Durations do not matter, since the model fires timers at any time.
        let ms = Duration::from_millis(1);
        let timing =
            Timing { retry: ms, campaign: ms, backoff_max: ms, linger: ms, resend: ms, hurry: ms };
        let limits =
            Limits { rounds_in_flight_max: self.rounds_in_flight_max, ..Limits::default() };
        Proposer::new(Config {
            me: Member { node: me, incarnation: Incarnation(1) },
            formation: Configuration::of(self.nodes.iter().copied()),
            mode: Mode::Log,
            limits,
            timing,
        })
    }

    fn learner(&self, me: NodeId) -> Learner {
        let ms = Duration::from_millis(1);
        let timing = quorate_learner::Timing {
            fetch_after: ms,
            fetch_after_max: ms,
            done_after: ms,
            done_after_max: ms,
        };
        let formation = Configuration::of(self.nodes.iter().copied());
        Learner::new(me, formation, Mode::Log, timing)
    }

    fn next(&self, node: NodeId) -> NodeId {
        let place = self.nodes.iter().position(|n| *n == node).unwrap_or(0);
        self.nodes[(place + 1) % self.nodes.len()]
    }

    fn quorum(&self) -> usize {
        self.nodes.len() / 2 + 1
    }

    /// Runs the actors' startup steps, as their `started` methods do.
    fn start(&self, node: &mut Node, parts: &[Part], fx: &mut Effects<Self>) {
        let mut run = Run::new(self, node.me, fx);
        if !self.acceptor_only.contains(&node.me) {
            for part in parts {
                match part {
                    Part::Learner => {
                        let outgoing = node.learner.change().step(Learner::start);
                        run.learner(outgoing);
                    }
                    Part::Proposer => {
                        let outgoing = node.proposer.change().step(Proposer::start);
                        run.proposer(outgoing);
                    }
                    Part::Acceptor | Part::Node => {}
                }
            }
        }
        run.go(node);
    }
}

/// Routes the messages within a node during one step.
struct Run<'a> {
    paxos: &'a Paxos,
    me: NodeId,
    queue: VecDeque<(NodeId, Wire)>,
    fx: &'a mut Effects<Paxos>,
}

impl<'a> Run<'a> {
    fn new(paxos: &'a Paxos, me: NodeId, fx: &'a mut Effects<Paxos>) -> Self {
        Run { paxos, me, queue: VecDeque::new(), fx }
    }

    fn to(&mut self, node: NodeId, wire: Wire) {
        if node == self.me {
            self.queue.push_back((self.me, wire));
        } else if !self.paxos.acceptor_only.contains(&node) || matches!(wire, Wire::Acceptor(_)) {
            self.fx.sends.push((node, wire));
        }
    }

    fn acceptor(&mut self, outgoing: Vec<AcceptorOutbound>) {
        for outbound in outgoing {
            match outbound {
                AcceptorOutbound::Answer(node, answer) => {
                    self.to(node, Wire::Proposer(ToProposer::Answer(answer)));
                }
                AcceptorOutbound::Heard(ballot) => {
                    self.to(self.me, Wire::Proposer(ToProposer::Answer(Answer::heard(ballot))));
                }
                AcceptorOutbound::Report(report) => {
                    self.to(self.me, Wire::Learner(ToLearner::Report(report)));
                } // The model does not track log sizes.
            }
        }
    }

    fn proposer(&mut self, outgoing: Vec<ProposerOutbound>) {
        for outbound in outgoing {
            match outbound {
                ProposerOutbound::Acceptors(nodes, message) => {
                    for node in nodes {
                        self.to(node, Wire::Acceptor(message.clone()));
                    }
                }
                ProposerOutbound::Learner(node, message) => self.to(node, Wire::Learner(message)),
                ProposerOutbound::Proposer(node, message) => self.to(node, Wire::Proposer(message)),
                ProposerOutbound::Log(event) => self.to(self.me, Wire::Log(event)),
            }
        }
    }

    fn learner(&mut self, outgoing: Vec<LearnerOutbound>) {
        for outbound in outgoing {
            match outbound {
                // Learned values go only to the journal, where no role reads them.
                LearnerOutbound::Acceptor(ToAcceptor::Accept { .. }) => {}
                LearnerOutbound::Acceptor(message) => self.to(self.me, Wire::Acceptor(message)),
                LearnerOutbound::Learner(node, message) => self.to(node, Wire::Learner(message)),
                LearnerOutbound::Proposer(node, notice) => {
                    self.to(node, Wire::Proposer(ToProposer::Notice(notice)));
                }
                LearnerOutbound::Log(event) => self.to(self.me, Wire::Log(event)),
            }
        }
    }

    /// Runs until the mailboxes are empty and no core waits for `on_drained`.
    fn go(&mut self, node: &mut Node) {
        loop {
            while let Some((from, wire)) = self.queue.pop_front() {
                self.handle(node, from, wire);
            }
            if node.proposer.drain() {
                let outgoing = node.proposer.change().drained();
                self.proposer(outgoing);
            } else {
                return;
            }
        }
    }

    fn handle(&mut self, node: &mut Node, from: NodeId, wire: Wire) {
        use quorate_protocol::Core as _;
        let asleep = self.paxos.acceptor_only.contains(&self.me);
        match wire {
            Wire::Acceptor(message) => {
                let outgoing = node
                    .acceptor
                    .change()
                    .step(|core, out| core.on_message(name(from), message, out));
                self.acceptor(outgoing);
                if self.paxos.planted == Some(Planted::SpokenEarly) {
                    let outgoing = node.acceptor.change().speak_early();
                    self.acceptor(outgoing);
                }
            }
            _ if asleep => {}
            Wire::Proposer(message) => {
                let as_well =
                    self.planted(&message).then(|| (self.paxos.next(from), message.clone()));
                let message = self.overlook(message);
                for (from, message) in [(from, message)].into_iter().chain(as_well) {
                    let outgoing = node
                        .proposer
                        .change()
                        .step(|core, out| core.on_message(name(from), message, out));
                    self.proposer(outgoing);
                }
            }
            Wire::Learner(message) => {
                let outgoing = node
                    .learner
                    .change()
                    .step(|core, out| core.on_message(name(from), message, out));
                self.learner(outgoing);
            }
            Wire::Log(event) => self.on_event(node, event),
        }
    }

    /// Whether the planted bug counts this answer for the next node too.
    fn planted(&self, message: &ToProposer) -> bool {
        use quorate_acceptor::Answer;
        matches!(
            (self.paxos.planted, message),
            (Some(Planted::VoteCountedTwice), ToProposer::Answer(Answer::Accepted { .. }))
                | (Some(Planted::PromiseCountedTwice), ToProposer::Answer(Answer::Promise { .. }))
                | (Some(Planted::ReadUnconfirmed), ToProposer::Answer(Answer::Confirmed { .. }))
        )
    }

    fn overlook(&self, mut message: ToProposer) -> ToProposer {
        if let ToProposer::Answer(quorate_acceptor::Answer::Promise { votes, .. }) = &mut message
            && self.paxos.planted == Some(Planted::VotesOverlooked)
        {
            votes.clear();
        }
        message
    }

    /// Handles an engine event in the rsm.
    fn on_event(&mut self, node: &mut Node, event: Event) {
        match event {
            Event::Chosen { entries, position } => {
                for chosen in entries {
                    let id = id_of(&chosen.proposal);
                    let due = Index(node.applied.len() as u64 + 1);
                    assert_eq!(chosen.index, due, "handed over out of order");
                    node.applied.push(id);
                    id.map(|id| node.wanted.remove(&id));
                    self.fx.news.push(News::Applied(chosen.index, id));
                }
                assert_eq!(position.index.0, node.applied.len() as u64, "a wrong position");
            }
            Event::Barrier { id, from } => {
                let is_answered =
                    |open: &mut ProposalId| open.life == id.life && open.seq <= id.seq;
                let read = node.reading.take_if(is_answered);
                self.fx.news.extend(read.map(|read| News::Answered(read, Slot(from.0))));
            }
            Event::SubscribeAgain => {
                let from = Index(node.applied.len() as u64 + 1);
                self.to(self.me, Wire::Learner(ToLearner::Log(Request::Subscribe { from })));
            }
            Event::ProposeAgain => {
                for proposal in node.wanted.values() {
                    let request = Request::Propose(proposal.clone());
                    self.to(self.me, Wire::Proposer(ToProposer::Log(request)));
                }
                if let Some(id) = node.reading {
                    let request = Request::ReadBarrier { id };
                    self.to(self.me, Wire::Proposer(ToProposer::Log(request)));
                }
            }
            _ => {}
        }
    }
}

/// The commands that were applied, by their numbers.
pub fn shown(applied: impl IntoIterator<Item = ProposalId>) -> String {
    let applied: Vec<String> = applied.into_iter().map(|id| id.seq.to_string()).collect();
    if applied.is_empty() { "nothing".into() } else { applied.join(" ") }
}

impl Engine for Paxos {
    type Node = Node;
    type Wire = Wire;
    type Timer = Timer;
    type Input = Input;
    type Part = Part;
    type News = News;
    type Judge = Judge;

    fn boot(&self, me: NodeId, fx: &mut Effects<Self>) -> Node {
        let mut node = Node {
            me,
            acceptor: HashedCow::new(DrivenCore::new(Acceptor::recover([]), vec![])),
            proposer: HashedCow::new(DrivenCore::new(self.proposer(me), vec![])),
            learner: HashedCow::new(DrivenCore::new(self.learner(me), vec![])),
            wanted: BTreeMap::new(),
            reading: None,
            applied: vec![],
        };
        self.start(&mut node, &[Part::Learner, Part::Proposer], fx);
        node
    }

    fn deliver(&self, node: &mut Node, from: NodeId, wire: &Wire, fx: &mut Effects<Self>) {
        let mut run = Run::new(self, node.me, fx);
        run.queue.push_back((from, wire.clone()));
        run.go(node);
    }

    fn ask(&self, node: &mut Node, input: &Input, fx: &mut Effects<Self>) {
        let mut run = Run::new(self, node.me, fx);
        let request = match input {
            Input::Put(id) => {
                node.wanted.insert(*id, proposal(*id));
                Request::Propose(proposal(*id))
            }
            Input::Read(id) => {
                node.reading = Some(*id);
                Request::ReadBarrier { id: *id }
            }
            Input::Remove(_) | Input::Replace(_) => {
                Request::Reconfigure(change(*input).expect("it is one"))
            }
        };
        run.to(node.me, Wire::Proposer(ToProposer::Log(request)));
        run.go(node);
    }

    fn timers(&self, node: &Node) -> Vec<Timer> {
        let proposer = node.proposer.timers().map(|timer| Timer::Proposer(*timer));
        let learner = node.learner.timers().map(|timer| Timer::Learner(*timer));
        proposer.chain(learner).filter(|timer| self.timers.contains(timer)).collect()
    }

    fn fire(&self, node: &mut Node, timer: &Timer, fx: &mut Effects<Self>) {
        let mut run = Run::new(self, node.me, fx);
        match timer {
            Timer::Proposer(timer) => {
                let outgoing = node.proposer.change().fire(*timer);
                run.proposer(outgoing);
            }
            Timer::Learner(timer) => {
                let outgoing = node.learner.change().fire(*timer);
                run.learner(outgoing);
            }
        }
        run.go(node);
    }

    fn unsynced(&self, node: &Node) -> usize {
        node.acceptor.unsynced()
    }

    fn sync(&self, node: &mut Node, fx: &mut Effects<Self>) {
        let (records, outgoing) = node.acceptor.change().sync();
        fx.news.extend(records.into_iter().map(News::Durable));
        if self.parts.is_empty() {
            node.acceptor.change().forget_disk();
        }
        let mut run = Run::new(self, node.me, fx);
        run.acceptor(outgoing);
        run.go(node);
    }

    fn crashes(&self, node: &Node) -> Vec<(Part, usize)> {
        let survive = |part: &Part| match part {
            Part::Node => node.acceptor.unsynced(),
            // The journal is a separate actor, so its pending records still reach the disk.
            _ => 0,
        };
        self.parts.iter().map(|part| (*part, survive(part))).collect()
    }

    fn crash(&self, node: &mut Node, part: &Part, survive: usize, fx: &mut Effects<Self>) {
        let me = node.me;
        if matches!(part, Part::Node | Part::Acceptor) {
            let survive = if *part == Part::Node { survive } else { node.acceptor.unsynced() };
            let (mut disk, new) = (*node.acceptor).clone().crash(survive);
            fx.news.extend(new.into_iter().map(News::Durable));
            if self.planted == Some(Planted::PromisesForgotten) {
                disk.retain(|record| !matches!(record, Record::Promised(_)));
            }
            node.acceptor =
                HashedCow::new(DrivenCore::new(Acceptor::recover(disk.iter().cloned()), disk));
        }
        if matches!(part, Part::Node | Part::Learner) {
            node.learner = HashedCow::new(DrivenCore::new(self.learner(me), vec![]));
        }
        if matches!(part, Part::Node | Part::Proposer) {
            node.proposer = HashedCow::new(DrivenCore::new(self.proposer(me), vec![]));
        }
        if *part == Part::Node {
            // Waiting clients lose their connections, and the state machine is rebuilt from the
            // log.
            node.wanted.clear();
            node.reading = None;
            node.applied.clear();
        }
        let parts = match part {
            Part::Node => &[Part::Learner, Part::Proposer][..],
            part => &[*part],
        };
        self.start(node, parts, fx);
    }

    fn wipe(&self, node: &mut Node, fx: &mut Effects<Self>) {
        let acceptor = Acceptor::recover([]).of_newcomer();
        node.me = node.me.in_generation(1);
        node.acceptor = HashedCow::new(DrivenCore::new(acceptor, vec![]));
        self.crash(node, &Part::Learner, 0, fx);
        self.crash(node, &Part::Proposer, 0, fx);
        node.applied.clear();
    }

    fn summary(&self, node: &Node) -> String {
        let (proposer, acceptor) = (&node.proposer.core, &node.acceptor.core);
        let role = if proposer.leads() { "leads" } else { "follows" };
        let applied = shown(node.applied.iter().flatten().copied());
        format!("promised {}, {role}, applied {applied}", acceptor.promised())
    }

    fn settle(&self, node: &mut Node) {
        node.acceptor.settle();
        node.proposer.settle();
        node.learner.settle();
    }

    fn within(&self, node: &Node) -> bool {
        node.acceptor.core.promised().round <= self.rounds_max
            && node.proposer.core.highest().round <= self.rounds_max
    }

    fn asked(&self, judge: &mut Judge, input: &Input) {
        match input {
            Input::Put(id) => {
                judge.asked.insert(*id);
            }
            Input::Read(id) => {
                judge.reads.insert(*id, judge.applied);
            }
            Input::Remove(_) | Input::Replace(_) => {}
        }
    }

    fn learn(&self, judge: &mut Judge, node: NodeId, news: News) {
        match news {
            News::Durable(Record::Promised(ballot)) => {
                let promised = judge.promised.entry(node).or_default();
                *promised = (*promised).max(ballot);
            }
            News::Durable(
                Record::HardState { promised: ballot, .. }
                | Record::StandingWithout { promised: ballot, .. },
            ) => {
                let promised = judge.promised.entry(node).or_default();
                *promised = (*promised).max(ballot);
            }
            News::Durable(Record::Voted { ballot, entries, .. }) => {
                let promised = judge.promised.entry(node).or_default();
                assert!(
                    ballot >= *promised,
                    "{node} votes in {ballot} and has promised {promised}"
                );
                *promised = ballot;
                for (slot, value) in entries {
                    self.vote(judge, node, ballot, slot, id_of(&value));
                }
            }
            News::Applied(index, id) => {
                // The rsm does not see the engine's internal entries.
                let chosen = judge.chosen.get(&Slot(index.0));
                assert!(
                    chosen.map(|id| id.filter(|id| !is_own(*id))) == Some(id),
                    "{node} applies {id:?} at {index}, which is not chosen"
                );
                judge.applied = judge.applied.max(Slot(index.0).next());
            }
            News::Answered(id, from) => {
                let above = judge.reads.get(&id).copied().unwrap_or_default();
                assert!(from >= above, "a read from {from} misses what was applied below {above}");
                judge.has_read |= above > Slot(0);
            }
        }
    }

    fn judge(&self, judge: &Judge, node: NodeId, now: &Node) {
        let promised = now.acceptor.core.promised();
        // A node that has lost its disk has no promise and no vote.
        let durable = judge.promised.get(&node).filter(|_| now.me == node);
        let durable = durable.copied().unwrap_or_default();
        assert!(
            promised >= durable,
            "ACCEPTOR-1: {node} has promised {durable} and goes back to {promised}"
        );
        for (slot, value) in now.learner.core.chosen() {
            assert!(
                judge.chosen.get(slot) == Some(&id_of(value)),
                "{node} learns what is not chosen in slot {slot}"
            );
        }
        let alarms = [&now.acceptor.alarms, &now.proposer.alarms, &now.learner.alarms];
        if let Some(alarm) = alarms.into_iter().flatten().next() {
            panic!("{node} raises an alarm: {alarm}");
        }
    }

    fn goals(&self) -> Vec<Property<World<Self>>> {
        vec![
            Property::sometimes(CHOSEN, |_, state: &State<Self>| !state.judge.chosen.is_empty()),
            Property::sometimes(ALL_CHOSEN, |_, state: &State<Self>| {
                let chosen: BTreeSet<_> = state.judge.chosen.values().flatten().collect();
                !chosen.is_empty() && chosen.len() == state.judge.asked.len()
            }),
            Property::sometimes(CHOSEN_TWICE, |world: &World<Self>, state: &State<Self>| {
                let quorum = world.engine.quorum();
                state.judge.votes.values().any(|votes| {
                    votes.values().filter(|(_, voters)| voters.len() >= quorum).count() > 1
                })
            }),
            Property::sometimes(READ, |_, state: &State<Self>| state.judge.has_read),
            Property::sometimes(APPLIED, |world: &World<Self>, state: &State<Self>| {
                let awake =
                    |node: &&HashedCow<Node>| !world.engine.acceptor_only.contains(&node.me);
                let applied = |node: &HashedCow<Node>| node.applied.len();
                let all = state.judge.chosen.len();
                all > 0 && state.nodes.iter().filter(awake).all(|node| applied(node) == all)
            }),
            Property::sometimes(AFTER_A_CRASH, |world: &World<Self>, state: &State<Self>| {
                state.has_crashed(world) && !state.judge.chosen.is_empty()
            }),
        ]
    }
}

/// Goals that at least one run must reach.
pub const CHOSEN: &str = "something is chosen";
pub const ALL_CHOSEN: &str = "everything that was asked is chosen";
pub const CHOSEN_TWICE: &str = "a value is chosen again in a higher ballot";
pub const READ: &str = "a read is answered that must see something";
pub const APPLIED: &str = "everybody has applied all that is chosen";
pub const AFTER_A_CRASH: &str = "something is chosen, and something has crashed";

impl Paxos {
    /// Checks a durable vote: one value per slot, and a chosen value stays chosen (PMS, P2).
    fn vote(
        &self,
        judge: &mut Judge,
        node: NodeId,
        ballot: Ballot,
        slot: Slot,
        value: Option<ProposalId>,
    ) {
        assert!(
            value.is_none_or(|id| judge.asked.contains(&id) || is_own(id)),
            "slot {slot}: {value:?} was never proposed"
        );
        let votes = judge.votes.entry(slot).or_default();
        let (known, voters) = votes.entry(ballot).or_insert((value, BTreeSet::new()));
        assert!(*known == value, "slot {slot}: two values in ballot {ballot}");
        voters.insert(node);
        let chosen = votes.iter().find(|(_, (_, voters))| voters.len() >= self.quorum());
        let Some((first, (chosen, _))) = chosen else { return };
        assert!(
            votes.range(first..).all(|(_, (value, _))| value == chosen),
            "P2: slot {slot} is chosen in {first}, and another value after"
        );
        assert!(
            judge.chosen.insert(slot, *chosen).is_none_or(|before| before == *chosen),
            "slot {slot}: two values are chosen"
        );
    }
}
