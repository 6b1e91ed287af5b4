//! The Raft model: a peer on each node, with a minimal rsm that proposes and applies.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    time::Duration,
};

use bytes::Bytes;
use quorate_protocol::{
    Configuration, Core as _, GroupId, Name, NodeId, Role, encode,
    log::{Event, Index, Proposal, ProposalId, Request, Testimony},
};
use quorate_raft::{
    Config, Entry, Limits, LogIndex, Message, Outbound, Payload, Peer, Record, Term, Timer, Timing,
    VoterState as Testified,
};
use quorate_runtime::DurableCore as _;
use stateright::Property;

use super::{
    driven_core::{DrivenCore, Explored},
    paxos::{Input, change, id_of, shown},
    world::{Effects, Engine, HashedCow, State, World},
};

fn config(me: NodeId, nodes: &[NodeId]) -> Config {
    // Durations do not matter, since the model fires timers at any time.
    let ms = Duration::from_millis(1);
    let timing = Timing {
        heartbeat: ms,
        election: (ms, ms),
        linger: ms,
        retry: ms,
        resend_after: 1,
        hurry: (ms, ms),
    };
    let formation = Configuration::of(nodes.iter().copied());
    Config { me, formation, limits: Limits { terms_left_free: 1, ..Limits::default() }, timing }
}

impl Explored for Peer {
    fn memory(records: &[Record]) -> String {
        // The node id and the peers do not affect the recovered state.
        format!("{:?}", Peer::from_records(config(NodeId(0), &[]), records.to_vec()))
    }
}

/// A deliberately planted bug. The model must find each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// The term is persisted, but the vote is not.
    VotesForgotten,
    /// Sends do not wait for the disk.
    SpokenEarly,
    /// Each vote counts for the voter and for the next node.
    VoteCountedTwice,
    /// A follower's acknowledgement counts for the next node too.
    AppendedCountedTwice,
    /// A node that has lost its disk restarts with its old id, in the term that its peers report.
    LostDiskKeepsItsName,
    /// A node keeps its id after a power loss, although it acknowledged unsynced entries.
    LostEntriesKeepTheName,
    /// A relayed testimony claims an empty log.
    LogNotTestified,
    /// A relayed testimony claims the term `terms_max - 1`, which its author need not have entered.
    TermNotTestified,
}

/// A group of Raft peers.
pub struct Raft {
    pub nodes: Vec<NodeId>,
    /// The highest term to explore.
    pub terms_max: u64,
    /// The maximum log length.
    pub places_max: u64,
    /// The timers that may fire, and their nodes.
    pub timers: Vec<(NodeId, Timer)>,
    /// Whether a crash destroys the disk. The machine then returns as a new member that is not yet
    /// admitted.
    pub loses_disk: bool,
    /// Whether the wiped machine relays testimonies between the other two.
    pub carries: bool,
    /// Whether written entries count towards a majority before they are synced. Terms and votes are
    /// still synced. In this mode a crash is a power loss, and the machine returns as a new member.
    pub counts_unsynced: bool,
    pub planted: Option<Planted>,
}

/// A node.
#[derive(Clone, Debug)]
pub struct Node {
    me: NodeId,
    peer: HashedCow<DrivenCore<Peer>>,
    /// The rsm's state: pending proposals, the pending read, and applied entries.
    wanted: BTreeMap<ProposalId, Proposal>,
    reading: Option<ProposalId>,
    applied: Vec<ProposalId>,
}

/// A message to a peer, with the sender's generation, or an event for the local rsm.
#[derive(Clone, Debug)]
pub enum Wire {
    Peer(NodeId, Message),
    Log(Event),
    /// A newcomer's request for a testimony.
    Testify(NodeId),
    Testimony(Testimony),
}

impl fmt::Display for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // The route already identifies the machine.
            Wire::Peer(from, message) if from.generation() == 0 => message.fmt(f),
            Wire::Peer(from, message) => write!(f, "({from}) {message}"),
            Wire::Log(event) => write!(f, "{event:?}"),
            Wire::Testify(lost) => write!(f, "testify of {lost}"),
            Wire::Testimony(testimony) => {
                write!(f, "{testimony}: {:?}", testimony.decode::<Testified>())
            }
        }
    }
}

/// An event that a step reports to the checker.
pub enum News {
    Durable(NodeId, Record),
    Leads(NodeId, Term),
    /// A peer considers this entry committed.
    Committed(LogIndex, Term, Option<ProposalId>),
    Applied(Index, ProposalId),
    Answered(ProposalId, Index),
}

/// The checker's record of the run so far.
#[derive(Clone, Debug, Default)]
pub struct Judge {
    asked: BTreeSet<ProposalId>,
    /// The leader of each term.
    leaders: BTreeMap<Term, NodeId>,
    /// The vote of each node in each term, once it is durable.
    votes: BTreeMap<(NodeId, Term), NodeId>,
    /// The highest term that was ever durable.
    terms: BTreeMap<NodeId, Term>,
    /// The durable log of each node.
    logs: BTreeMap<NodeId, Vec<(Term, Option<ProposalId>)>>,
    /// Every entry that any node has considered committed.
    committed: BTreeMap<LogIndex, (Term, Option<ProposalId>)>,
    applied: BTreeMap<Index, ProposalId>,
    /// How far any node had applied when each read was requested.
    reads: BTreeMap<ProposalId, Index>,
    has_read: bool,
}

fn command(entry: &Entry) -> Option<ProposalId> {
    match &entry.payload {
        Payload::Command(proposal) => Some(proposal.id),
        Payload::NoOp | Payload::Configuration(_) => None,
    }
}

struct Run<'a> {
    raft: &'a Raft,
    me: NodeId,
    queue: VecDeque<(NodeId, Wire)>,
    fx: &'a mut Effects<Raft>,
}

impl<'a> Run<'a> {
    fn new(raft: &'a Raft, me: NodeId, fx: &'a mut Effects<Raft>) -> Self {
        Run { raft, me, queue: VecDeque::new(), fx }
    }

    fn say(&mut self, outgoing: Vec<Outbound>) {
        for outbound in outgoing {
            match outbound {
                Outbound::Peers(nodes, message) => {
                    for node in nodes {
                        let wire = Wire::Peer(self.me, message.clone());
                        // A message to any generation of a machine reaches its current generation.
                        match node.machine() == self.me.machine() {
                            true => self.queue.push_back((self.me, wire)),
                            false => self.fx.sends.push((node.machine(), wire)),
                        }
                    }
                }
                Outbound::Log(event) => self.queue.push_back((self.me, Wire::Log(event))),
            }
        }
    }

    /// Runs until the mailbox is empty and the core does not wait for `on_drained`. Then reports
    /// the peer's state to the checker.
    fn go(&mut self, node: &mut Node) {
        loop {
            while let Some((_, wire)) = self.queue.pop_front() {
                match wire {
                    Wire::Peer(from, message) => self.handle(node, from, message),
                    Wire::Log(event) => self.on_event(node, event),
                    Wire::Testify(lost) => self.ask(Request::Testify { lost }),
                    Wire::Testimony(testimony) if testimony.lost.machine() == node.me.machine() => {
                        let others = [testimony.by, testimony.lost];
                        let third = self.raft.nodes.iter().find(|node| !others.contains(node));
                        let to = *third.expect("there are three");
                        let testimony = self.raft.carried(testimony);
                        self.fx.sends.push((to, Wire::Testimony(testimony)));
                    }
                    Wire::Testimony(testimony) => self.ask(Request::TakeTestimony(testimony)),
                }
            }
            if !node.peer.drain() {
                break;
            }
            let outgoing = node.peer.change().drained();
            self.say(outgoing);
        }
        let core = &node.peer.core;
        if core.leads() {
            self.fx.news.push(News::Leads(node.me, core.term()));
        }
        for log_index in (1..=core.commit().0).map(LogIndex) {
            let entry = core.log().get(log_index).expect("nothing is forgotten here");
            self.fx.news.push(News::Committed(log_index, entry.term, command(entry)));
        }
    }

    fn handle(&mut self, node: &mut Node, from: NodeId, message: Message) {
        let mut senders = vec![from];
        let counts_twice = matches!(
            (&message, self.raft.planted),
            (Message::Vote { .. }, Some(Planted::VoteCountedTwice))
                | (Message::Appended { .. }, Some(Planted::AppendedCountedTwice))
        );
        if counts_twice {
            let log_index = self.raft.nodes.iter().position(|n| *n == from).unwrap_or(0);
            senders.push(self.raft.nodes[(log_index + 1) % self.raft.nodes.len()]);
        }
        for from in senders {
            let name = Name::new(from, GroupId(1), Role::Outside);
            let message = message.clone();
            let outgoing = node.peer.change().step(|core, out| core.on_message(name, message, out));
            self.say(outgoing);
        }
        if self.raft.planted == Some(Planted::SpokenEarly) {
            let outgoing = node.peer.change().speak_early();
            self.say(outgoing);
        }
    }

    fn ask(&mut self, request: Request) {
        self.queue.push_back((self.me, Wire::Peer(self.me, Message::Log(request))));
    }

    /// Handles an engine event in the rsm.
    fn on_event(&mut self, node: &mut Node, event: Event) {
        match event {
            Event::Chosen { entries, position } => {
                for chosen in entries {
                    let due = Index(node.applied.len() as u64 + 1);
                    assert_eq!(chosen.index, due, "handed over out of order");
                    let id = id_of(&chosen.proposal).expect("Raft hands over commands only");
                    node.applied.push(id);
                    node.wanted.remove(&id);
                    self.fx.news.push(News::Applied(chosen.index, id));
                }
                assert_eq!(position.index.0, node.applied.len() as u64, "a wrong position");
            }
            Event::Barrier { id, from } => {
                let is_answered =
                    |open: &mut ProposalId| open.life == id.life && open.seq <= id.seq;
                let read = node.reading.take_if(is_answered);
                self.fx.news.extend(read.map(|read| News::Answered(read, from)));
            }
            Event::SubscribeAgain => {
                let from = Index(node.applied.len() as u64 + 1);
                self.ask(Request::Subscribe { from });
            }
            Event::ProposeAgain => {
                let wanted: Vec<Proposal> = node.wanted.values().cloned().collect();
                wanted.into_iter().for_each(|proposal| self.ask(Request::Propose(proposal)));
                if let Some(id) = node.reading {
                    self.ask(Request::ReadBarrier { id });
                }
            }
            Event::Testified(testimony) => {
                self.fx.sends.push((testimony.lost, Wire::Testimony(testimony)));
            }
            _ => {}
        }
    }
}

impl Raft {
    fn carried(&self, testimony: Testimony) -> Testimony {
        let mut known = testimony.decode::<Testified>().expect("a peer has said it");
        match self.planted {
            Some(Planted::LogNotTestified) => {
                (known.last_log_index, known.last_log_term) = (LogIndex(0), Term(0));
            }
            Some(Planted::TermNotTestified) => known.term = Term(self.terms_max - 1),
            _ => {}
        }
        Testimony { known: encode(&known), ..testimony }
    }

    /// Restarts the machine from `disk`.
    fn come_back(&self, node: &mut Node, disk: Vec<Record>, fx: &mut Effects<Self>) {
        let core = Peer::from_records(config(node.me, &self.nodes), disk.clone());
        let core = core.unwrap_or_else(|error| panic!("the disk cannot be read: {error}"));
        node.peer = HashedCow::new(DrivenCore::new(core, disk));
        // Waiting clients lose their connections, and the state machine is rebuilt from the log.
        node.wanted.clear();
        node.reading = None;
        node.applied.clear();
        let mut run = Run::new(self, node.me, fx);
        let outgoing = node.peer.change().step(|core, out| core.start(out));
        run.say(outgoing);
        run.go(node);
    }
}

impl Engine for Raft {
    type Node = Node;
    type Wire = Wire;
    type Timer = Timer;
    type Input = Input;
    type Part = ();
    type News = News;
    type Judge = Judge;

    fn boot(&self, me: NodeId, fx: &mut Effects<Self>) -> Node {
        let core = Peer::from_records(config(me, &self.nodes), vec![]).expect("a blank disk");
        let peer = HashedCow::new(DrivenCore::new(core, vec![]));
        let (wanted, applied) = (BTreeMap::new(), vec![]);
        let mut node = Node { me, peer, wanted, reading: None, applied };
        let mut run = Run::new(self, me, fx);
        let outgoing = node.peer.change().step(|core, out| core.start(out));
        run.say(outgoing);
        run.go(&mut node);
        node
    }

    fn deliver(&self, node: &mut Node, from: NodeId, wire: &Wire, fx: &mut Effects<Self>) {
        let mut run = Run::new(self, node.me, fx);
        run.queue.push_back((from, wire.clone()));
        run.go(node);
    }

    fn ask(&self, node: &mut Node, input: &Input, fx: &mut Effects<Self>) {
        let mut run = Run::new(self, node.me, fx);
        match *input {
            Input::Put(id) => {
                let proposal = Proposal::new(id, Bytes::new());
                node.wanted.insert(id, proposal.clone());
                run.ask(Request::Propose(proposal));
            }
            Input::Read(id) => {
                node.reading = Some(id);
                run.ask(Request::ReadBarrier { id });
            }
            Input::Remove(_) | Input::Replace(_) => {
                run.ask(Request::Reconfigure(change(*input).expect("it is one")));
            }
        }
        run.go(node);
    }

    fn timers(&self, node: &Node) -> Vec<Timer> {
        let timers = node.peer.timers().copied();
        timers.filter(|timer| self.timers.contains(&(node.me, *timer))).collect()
    }

    fn fire(&self, node: &mut Node, timer: &Timer, fx: &mut Effects<Self>) {
        let mut run = Run::new(self, node.me, fx);
        let outgoing = node.peer.change().fire(*timer);
        run.say(outgoing);
        run.go(node);
    }

    fn unsynced(&self, node: &Node) -> usize {
        node.peer.unsynced()
    }

    fn sync(&self, node: &mut Node, fx: &mut Effects<Self>) {
        let is_entry = |record: &Record| matches!(record, Record::Appended { .. });
        let peer = node.peer.change();
        let (records, outgoing) = match self.counts_unsynced && peer.waits_for().all(is_entry) {
            true => peer.write(),
            false => peer.sync(),
        };
        fx.news.extend(records.into_iter().map(|record| News::Durable(node.me, record)));
        let mut run = Run::new(self, node.me, fx);
        run.say(outgoing);
        run.go(node);
    }

    fn crashes(&self, node: &Node) -> Vec<((), usize)> {
        match self.counts_unsynced {
            true => vec![((), node.peer.written())],
            false => vec![((), node.peer.unsynced())],
        }
    }

    fn crash(&self, node: &mut Node, _: &(), survive: usize, fx: &mut Effects<Self>) {
        if self.counts_unsynced {
            if self.planted != Some(Planted::LostEntriesKeepTheName) {
                return self.wipe(node, fx);
            }
            let disk = (*node.peer).clone().lose_power(survive);
            return self.come_back(node, disk, fx);
        }
        let (mut disk, new) = (*node.peer).clone().crash(survive);
        fx.news.extend(new.into_iter().map(|record| News::Durable(node.me, record)));
        if self.loses_disk {
            let term = node.peer.core.term();
            disk.clear();
            match self.planted {
                Some(Planted::LostDiskKeepsItsName) => {
                    disk.push(Record::Voted { term, voted_for: None });
                }
                _ => {
                    let lost = node.me;
                    node.me = node.me.in_generation(1);
                    let others = self.nodes.iter().filter(|other| self.carries && **other != lost);
                    fx.sends.extend(others.map(|other| (*other, Wire::Testify(lost))));
                }
            }
        }
        if self.planted == Some(Planted::VotesForgotten) {
            for record in &mut disk {
                if let Record::Voted { voted_for, .. } = record {
                    *voted_for = None;
                }
            }
        }
        self.come_back(node, disk, fx);
    }

    fn wipe(&self, node: &mut Node, fx: &mut Effects<Self>) {
        node.me = node.me.in_generation(1);
        self.come_back(node, vec![], fx);
    }

    fn summary(&self, node: &Node) -> String {
        let status = node.peer.core.status();
        let role = format!("{:?}", status.role).to_lowercase();
        let applied = shown(node.applied.iter().copied());
        format!(
            "{} {role}, log through {}, committed {}, applied {}, members {}",
            status.term, status.last, status.commit, applied, status.configuration
        )
    }

    fn settle(&self, node: &mut Node) {
        node.peer.settle();
    }

    fn within(&self, node: &Node) -> bool {
        let core = &node.peer.core;
        core.term().0 <= self.terms_max && core.log().last().0 <= self.places_max
    }

    fn asked(&self, judge: &mut Judge, input: &Input) {
        match input {
            Input::Put(id) => {
                judge.asked.insert(*id);
            }
            Input::Read(id) => {
                let applied = judge.applied.last_key_value().map_or(Index(0), |(index, _)| *index);
                judge.reads.insert(*id, applied);
            }
            Input::Remove(_) | Input::Replace(_) => {}
        }
    }

    fn learn(&self, judge: &mut Judge, node: NodeId, news: News) {
        match news {
            News::Durable(member, record) => durable(judge, member, record),
            News::Leads(member, term) => {
                let leader = *judge.leaders.entry(term).or_insert(member);
                assert!(leader == member, "{term} has two leaders, {leader} and {member}");
            }
            News::Committed(log_index, term, id) => {
                let known = *judge.committed.entry(log_index).or_insert((term, id));
                assert!(
                    known == (term, id),
                    "{node} has another entry of {term} committed at {log_index}"
                );
                let has = |log: &Vec<(Term, Option<ProposalId>)>| {
                    log.get(log_index.0 as usize - 1) == Some(&(term, id))
                };
                let holders = judge.logs.values().filter(|log| has(log)).count();
                // A sole survivor needs no majority.
                assert!(
                    holders > self.nodes.len() / 2 || (self.carries && holders > 0),
                    "{node} takes {log_index} for committed, {holders} have it"
                );
            }
            News::Applied(index, id) => {
                let known = *judge.applied.entry(index).or_insert(id);
                assert!(known == id, "{node} applies {id} at {index}, where {known} was");
                assert!(judge.asked.contains(&id), "{node} applies {id}, which was never proposed");
            }
            News::Answered(id, from) => {
                let applied = judge.reads.get(&id).copied().unwrap_or_default();
                assert!(from > applied, "a read from {from} misses what was applied at {applied}");
                judge.has_read |= applied > Index(0);
            }
        }
    }

    fn judge(&self, judge: &Judge, node: NodeId, now: &Node) {
        let (term, durable) = (now.peer.core.term(), judge.terms.get(&now.me).copied());
        assert!(
            durable.is_none_or(|durable| term >= durable),
            "RAFT-1: {node} goes back to {term}"
        );
        if let Some(alarm) = now.peer.alarms.first() {
            panic!("{node} raises an alarm: {alarm}");
        }
    }

    fn goals(&self) -> Vec<Property<World<Self>>> {
        vec![
            Property::sometimes(COMMITTED, |_, state: &State<Self>| {
                !state.judge.applied.is_empty()
            }),
            Property::sometimes(NEXT_LEADER, |_, state: &State<Self>| {
                let leaders: BTreeSet<NodeId> = state.judge.leaders.values().copied().collect();
                leaders.len() > 1
            }),
            Property::sometimes(READ, |_, state: &State<Self>| state.judge.has_read),
            Property::sometimes(APPLIED, |_, state: &State<Self>| {
                !state.judge.applied.is_empty()
                    && state
                        .nodes
                        .iter()
                        .all(|node| node.applied.len() == state.judge.applied.len())
            }),
            Property::sometimes(LED_AFTER, |world: &World<Self>, state: &State<Self>| {
                state.has_crashed(world) && !state.judge.leaders.is_empty()
            }),
            Property::sometimes(AFTER_A_CRASH, |world: &World<Self>, state: &State<Self>| {
                state.has_crashed(world) && !state.judge.applied.is_empty()
            }),
        ]
    }
}

/// Checks a durable record: one vote per term, one entry per index and term, and no decreasing
/// term.
fn durable(judge: &mut Judge, node: NodeId, record: Record) {
    match record {
        Record::Voted { term, voted_for } => {
            let known = judge.terms.entry(node).or_default();
            assert!(term >= *known, "RAFT-1: {node} writes {term} after {known}");
            *known = term;
            let Some(candidate) = voted_for else { return };
            let known = *judge.votes.entry((node, term)).or_insert(candidate);
            assert!(known == candidate, "{node} votes for {known} and {candidate} in {term}");
        }
        Record::Appended { from, entries } => {
            let log = judge.logs.entry(node).or_default();
            log.truncate(from.0 as usize - 1);
            log.extend(entries.iter().map(|entry| (entry.term, command(entry))));
        }
        Record::HardState { .. } | Record::Installed { .. } => {}
    }
    for (log_index, entry) in judge.logs.get(&node).into_iter().flatten().enumerate() {
        for log in judge.logs.values() {
            let other = log.get(log_index);
            assert!(
                other.is_none_or(|other| other.0 != entry.0 || other == entry),
                "two entries of {} at {}",
                entry.0,
                log_index + 1
            );
        }
    }
}

/// Goals that at least one run must reach.
pub const LED_AFTER: &str = "somebody leads, and something has crashed";
pub const COMMITTED: &str = "a command is committed";
pub const NEXT_LEADER: &str = "one leader follows another";
pub const READ: &str = "a read is answered that must see something";
pub const APPLIED: &str = "everybody has applied all that is committed";
pub const AFTER_A_CRASH: &str = "something is committed, and something has crashed";
