//! Runs the three Paxos roles in the test world that both engines share. Disks lose unsynced
//! writes. Machines lose their disks and rejoin in a new generation.
//!
//! An oracle derives the chosen values from the durable votes and each slot's configuration. Every
//! learned value, delivered entry and read is checked against it.

#![allow(dead_code, unreachable_pub, reason = "each test binary uses its own part of this")]

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::{Deref, DerefMut},
    time::Duration,
};

use quorate_acceptor::{
    Acceptor, Answer, Ballot, Membership, Message as ToAcceptor, Outbound as AcceptorSays, Record,
    Slot, Value, foreseen, ruler,
};
use quorate_learner::{
    Learner, Message as ToLearner, Mode, Notice, Outbound as LearnerSays, Timer as LearnerTimer,
    Timing as LearnerTiming,
};
use quorate_proposer::{
    Config, Limits, Message as ToProposer, Outbound as ProposerSays, Proposer,
    Timer as ProposerTimer, Timing,
};
use quorate_protocol::{
    Change, Configuration, Core, GroupId, Incarnation, Member, Name, NodeId, Out, Role,
    log::{Chosen, Event, Index, Position, Proposal, ProposalId, Request},
};
use quorate_test_support::world::{Environment, Input, Packet, Reads, Rules, Simulation};

mod operator;

pub const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

pub fn timing() -> Timing {
    Timing {
        retry: ms(100),
        campaign: ms(100),
        backoff_max: ms(700),
        linger: ms(5),
        resend: ms(40),
        hurry: ms(20),
    }
}

pub fn learner_timing() -> LearnerTiming {
    LearnerTiming {
        fetch_after: ms(10),
        fetch_after_max: ms(100),
        done_after: ms(10),
        done_after_max: ms(2000),
    }
}

pub fn name(node: NodeId) -> Name {
    Name::new(node, GroupId(1), Role::Outside)
}

pub fn member(node: NodeId, incarnation: u64) -> Member {
    Member { node, incarnation: Incarnation(incarnation) }
}

pub fn id_of(value: &Value) -> Option<ProposalId> {
    value.as_ref().map(|proposal| proposal.id)
}

/// A message from the network or from another local role.
#[derive(Clone, Debug)]
pub enum Wire {
    Acceptor(ToAcceptor),
    Proposer(ToProposer),
    Learner(ToLearner),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    Proposer(ProposerTimer),
    Learner(LearnerTimer),
}

impl Packet for Wire {
    /// A cut separates machines, in all their generations.
    fn is_stopped(&self, rules: &Rules, from: NodeId, to: NodeId) -> bool {
        rules.cut.contains(&(from.machine(), to.machine()))
    }
}

struct Roles {
    acceptor: Acceptor,
    proposer: Proposer,
    learner: Learner,
}

/// One generation of a node, with its disk and its rsm.
pub struct Node {
    roles: Option<Roles>,
    incarnation: Incarnation,
    told: Configuration,
    /// The number of process starts.
    epoch: u64,
    disk: Vec<Record>,
    unsynced: VecDeque<(Vec<Record>, Vec<AcceptorSays>)>,
    /// The rsm's pending proposals. Its applied and saved positions follow.
    pub wanted: BTreeMap<ProposalId, Proposal>,
    pub applied: u64,
    position: Position,
    pub saved: Position,
    pub configured: Option<Configuration>,
    pub reads: Reads,
}

/// The acceptor of a node, from its disk.
fn recovered(id: NodeId, disk: &[Record]) -> Acceptor {
    let acceptor = Acceptor::recover(disk.iter().cloned());
    if id.generation() > 0 { acceptor.of_newcomer() } else { acceptor }
}

impl Node {
    pub fn proposer(&self) -> Option<&Proposer> {
        self.roles.as_ref().map(|roles| &roles.proposer)
    }

    pub fn learner(&self) -> Option<&Learner> {
        self.roles.as_ref().map(|roles| &roles.learner)
    }
}

/// The votes of one slot: the value and the voters of each ballot.
type Votes = BTreeMap<Ballot, (Value, BTreeSet<NodeId>)>;

/// A group.
pub struct World {
    env: Environment<Wire, Timer>,
    pub nodes: BTreeMap<NodeId, Node>,
    pub save_every: u64,
    /// Members that lost their disks and never return under the same id.
    pub lost: BTreeSet<NodeId>,
    votes: BTreeMap<Slot, Votes>,
    pub chosen: BTreeMap<Slot, Value>,
    oracle: Membership,
    /// The highest index that any node has applied.
    applied: u64,
    /// The operator's requested change, until it completes.
    pub change: Option<Change>,
    pub changes_made: u64,
}

impl World {
    pub fn new(seed: u64, machines: u32) -> World {
        let formation = Configuration::of((1..=machines).map(NodeId));
        let mut world = World {
            env: Environment::new(seed, 1000),
            nodes: BTreeMap::new(),
            save_every: u64::MAX,
            lost: BTreeSet::new(),
            votes: BTreeMap::new(),
            chosen: BTreeMap::new(),
            oracle: Membership::formed(formation.clone()),
            applied: 0,
            change: None,
            changes_made: 0,
        };
        for machine in 1..=machines {
            world.add(NodeId(machine), Incarnation(1), formation.clone());
        }
        world
    }

    /// Starts a node with an empty disk and the given initial members.
    pub fn add(&mut self, node: NodeId, incarnation: Incarnation, told: Configuration) {
        let new = Node {
            roles: None,
            incarnation,
            told,
            epoch: 0,
            disk: vec![],
            unsynced: VecDeque::new(),
            wanted: BTreeMap::new(),
            applied: 0,
            position: Position::default(),
            saved: Position::default(),
            configured: None,
            reads: Reads::default(),
        };
        self.nodes.insert(node, new);
        self.start(node);
    }

    fn new_proposer(&self, id: NodeId) -> Proposer {
        let on = &self.nodes[&id];
        Proposer::new(Config {
            me: Member { node: id, incarnation: on.incarnation },
            formation: on.told.clone(),
            mode: Mode::Log,
            limits: Limits::default(),
            timing: timing(),
        })
    }

    fn new_learner(&self, id: NodeId) -> Learner {
        Learner::new(id, self.nodes[&id].told.clone(), Mode::Log, learner_timing())
    }

    pub fn proposer(&self, id: NodeId) -> &Proposer {
        self.nodes[&id].proposer().expect("it runs")
    }

    /// Starts a node from its disk.
    pub fn start(&mut self, id: NodeId) {
        assert!(!self.lost.contains(&id), "{id} is dead for ever");
        let (proposer, learner) = (self.new_proposer(id), self.new_learner(id));
        let on = self.nodes.get_mut(&id).unwrap();
        let acceptor = recovered(id, &on.disk);
        on.roles = Some(Roles { acceptor, proposer, learner });
        on.epoch += 1;
        self.env.spawn(id);
        on.applied = on.saved.index.0;
        on.position = on.saved.clone();
        self.learner_step(id, Learner::start);
        self.proposer_step(id, Proposer::start);
    }

    /// Kills a node. A random prefix of its unsynced records survives.
    pub fn kill(&mut self, id: NodeId) {
        let on = self.nodes.get_mut(&id).unwrap();
        on.unsynced.truncate(self.env.crash(id, on.unsynced.len()));
        let survives: Vec<Record> =
            on.unsynced.drain(..).flat_map(|(records, _)| records).collect();
        on.disk.extend(survives.iter().cloned());
        on.roles = None;
        on.reads.abandon();
        self.durable(id, survives);
    }

    /// Restarts one role in place.
    pub fn restart_role(&mut self, id: NodeId, role: u64) {
        let (proposer, learner) = (self.new_proposer(id), self.new_learner(id));
        let on = self.nodes.get_mut(&id).unwrap();
        let Some(roles) = &mut on.roles else { return };
        match role {
            0 => {
                // The journal is a separate actor, so its queued records still reach the disk.
                let all: Vec<Record> =
                    on.unsynced.drain(..).flat_map(|(records, _)| records).collect();
                on.disk.extend(all.iter().cloned());
                roles.acceptor = recovered(id, &on.disk);
                self.durable(id, all);
            }
            1 => {
                roles.proposer = proposer;
                self.cancel_timers(id, |timer| matches!(timer, Timer::Proposer(_)));
                self.proposer_step(id, Proposer::start);
            }
            _ => {
                roles.learner = learner;
                self.cancel_timers(id, |timer| matches!(timer, Timer::Learner(_)));
                self.learner_step(id, Learner::start);
            }
        }
    }

    pub fn want(&mut self, id: NodeId, seq: u64) {
        let proposal =
            Proposal::new(ProposalId { node: id, life: 1, seq }, seq.to_be_bytes().to_vec().into());
        let on = self.nodes.get_mut(&id).unwrap();
        on.wanted.insert(proposal.id, proposal.clone());
        self.ask(id, Request::Propose(proposal));
    }

    /// Requests a read barrier. The reply must cover all entries applied so far.
    pub fn read(&mut self, id: NodeId) {
        let applied = self.applied;
        let on = self.nodes.get_mut(&id).unwrap();
        let (epoch, seq) = (on.epoch + 1000, on.reads.ask(applied));
        self.ask(id, Request::ReadBarrier { id: ProposalId { node: id, life: epoch, seq } });
    }

    pub fn ask(&mut self, id: NodeId, request: Request) {
        if self.runs(id) {
            let message = match request {
                Request::Subscribe { .. } | Request::Forget { .. } => {
                    Wire::Learner(ToLearner::Log(request))
                }
                request => Wire::Proposer(ToProposer::Log(request)),
            };
            self.post(id, id, message);
        }
    }

    fn take<C: Core>(&mut self, id: NodeId, out: Out<C>, of: fn(C::Timer) -> Option<Timer>) {
        for (timer, request) in out.timers {
            if let Some(timer) = of(timer) {
                self.set_timer(id, timer, request);
            }
        }
        for alarm in out.alarms {
            self.alarms.push(format!("{id}: {alarm}"));
        }
        if out.drain {
            self.want_drain(id);
        }
    }

    fn proposer_step(&mut self, id: NodeId, step: impl FnOnce(&mut Proposer, &mut Out<Proposer>)) {
        let mut out = Out::default();
        let roles = self.nodes.get_mut(&id).and_then(|on| on.roles.as_mut());
        let Some(roles) = roles else { return };
        step(&mut roles.proposer, &mut out);
        roles.proposer.invariants();
        let said = std::mem::take(&mut out.sends);
        self.take(id, out, |timer| Some(Timer::Proposer(timer)));
        for outbound in said {
            match outbound {
                ProposerSays::Acceptors(nodes, message) => {
                    for to in nodes {
                        self.post(id, to, Wire::Acceptor(message.clone()));
                    }
                }
                ProposerSays::Learner(to, message) => self.post(id, to, Wire::Learner(message)),
                ProposerSays::Proposer(to, message) => self.post(id, to, Wire::Proposer(message)),
                ProposerSays::Log(event) => self.on_event(id, event),
            }
        }
    }

    fn learner_step(&mut self, id: NodeId, step: impl FnOnce(&mut Learner, &mut Out<Learner>)) {
        let mut out = Out::default();
        let roles = self.nodes.get_mut(&id).and_then(|on| on.roles.as_mut());
        let Some(roles) = roles else { return };
        step(&mut roles.learner, &mut out);
        roles.learner.invariants();
        let said = std::mem::take(&mut out.sends);
        self.take(id, out, |timer| Some(Timer::Learner(timer)));
        for outbound in said {
            match outbound {
                LearnerSays::Acceptor(message) => self.post(id, id, Wire::Acceptor(message)),
                LearnerSays::Learner(to, message) => self.post(id, to, Wire::Learner(message)),
                LearnerSays::Proposer(to, notice) => {
                    if let Notice::Decided { slots, .. } = &notice {
                        self.check_learnt(id, slots);
                    }
                    self.post(id, to, Wire::Proposer(ToProposer::Notice(notice)));
                }
                LearnerSays::Log(event) => self.on_event(id, event),
            }
        }
    }

    fn check_learnt(&self, id: NodeId, slots: &[(Slot, Option<ProposalId>)]) {
        for (slot, value) in slots {
            let chosen = self.chosen.get(slot).map(id_of);
            assert_eq!(chosen, Some(*value), "{id} learns what is not chosen in slot {slot}");
        }
    }

    fn acceptor_step(&mut self, id: NodeId, from: NodeId, message: ToAcceptor) {
        let mut out = Out::default();
        let on = self.nodes.get_mut(&id).unwrap();
        let Some(roles) = on.roles.as_mut() else { return };
        roles.acceptor.on_message(name(from), message, &mut out);
        roles.acceptor.invariants();
        let (records, said) = (std::mem::take(&mut out.records), std::mem::take(&mut out.sends));
        let at_once = records.is_empty() && on.unsynced.is_empty();
        if !at_once {
            on.unsynced.push_back((records, said.clone()));
        }
        self.acceptor_says(id, std::mem::take(&mut out.sends_at_once));
        self.take(id, out, |_| None);
        if at_once { self.acceptor_says(id, said) } else { self.want_sync(id) }
    }

    fn acceptor_says(&mut self, id: NodeId, said: Vec<AcceptorSays>) {
        for outbound in said {
            match outbound {
                AcceptorSays::Answer(to, answer) => {
                    self.post(id, to, Wire::Proposer(ToProposer::Answer(answer)));
                }
                AcceptorSays::Heard(ballot) => {
                    self.post(id, id, Wire::Proposer(ToProposer::Answer(Answer::heard(ballot))));
                }
                AcceptorSays::Report(report) => {
                    self.post(id, id, Wire::Learner(ToLearner::Report(report)));
                }
            }
        }
    }

    /// Updates the oracle with newly durable votes.
    fn durable(&mut self, id: NodeId, records: Vec<Record>) {
        for record in records {
            let Record::Voted { ballot, entries, .. } = record else { continue };
            if ballot == Ballot::NONE {
                continue;
            }
            for (slot, value) in entries {
                let votes = self.votes.entry(slot).or_default();
                let (known, voters) =
                    votes.entry(ballot).or_insert_with(|| (value.clone(), BTreeSet::new()));
                assert_eq!(id_of(known), id_of(&value), "two values in {ballot}, slot {slot}");
                voters.insert(id);
                self.judge(slot);
            }
        }
        while let Some(value) = self.chosen.get(&self.oracle.known()) {
            if self.oracle.learn(value).expect("configurations can be read") {
                self.changes_made += 1;
            }
            let newest = Slot(self.oracle.known().0 + quorate_acceptor::ALPHA - 1);
            self.judge(newest);
        }
    }

    fn judge(&mut self, slot: Slot) {
        let position = self.oracle.newest();
        let known = self.oracle.known();
        if slot >= foreseen(&position) || (slot < known && self.chosen.contains_key(&slot)) {
            // An earlier slot is already chosen. Later majorities must choose the same value.
            if slot < known {
                self.judge_again(slot);
            }
            return;
        }
        let (configuration, _) = ruler(&position, slot);
        let Some(votes) = self.votes.get(&slot) else { return };
        for (ballot, (value, voters)) in votes {
            if !configuration.has_quorum(|node| voters.contains(&node)) {
                continue;
            }
            let chosen = self.chosen.entry(slot).or_insert_with(|| value.clone());
            assert_eq!(
                id_of(chosen),
                id_of(value),
                "two values are chosen in slot {slot}, one of them in {ballot}"
            );
        }
    }

    /// Asserts that every majority of the slot's configuration chose the same value.
    fn judge_again(&self, slot: Slot) {
        let (configuration, _) = ruler(&self.oracle.at(Index(slot.0 - 1)), slot);
        for (ballot, (value, voters)) in &self.votes[&slot] {
            if configuration.has_quorum(|node| voters.contains(&node)) {
                let chosen = &self.chosen[&slot];
                assert_eq!(id_of(chosen), id_of(value), "slot {slot}: chosen anew in {ballot}");
            }
        }
    }

    fn post(&mut self, from: NodeId, to: NodeId, wire: Wire) {
        // Learn is addressed to a machine, so deliver it to the latest generation.
        let to = match &wire {
            Wire::Learner(ToLearner::Learn { .. }) if from != to => {
                let lives = self.nodes.keys().filter(|node| node.machine() == to.machine());
                lives.max().copied().unwrap_or(to)
            }
            _ => to,
        };
        self.env.post(from, to, wire);
    }

    /// Delivers a message directly, without network faults.
    pub fn deliver(&mut self, to: NodeId, from: NodeId, wire: Wire) {
        match wire {
            Wire::Acceptor(message) => self.acceptor_step(to, from, message),
            Wire::Proposer(message) => {
                self.proposer_step(to, |core, out| core.on_message(name(from), message, out));
            }
            Wire::Learner(message) => {
                self.learner_step(to, |core, out| core.on_message(name(from), message, out));
            }
        }
    }

    /// Installs another node's checkpoint, if it reaches `index`.
    fn fetch(&mut self, id: NodeId, ask: NodeId, index: Index) {
        let theirs = self.nodes.get(&ask).map(|on| on.saved.clone());
        let on = self.nodes.get_mut(&id).unwrap();
        let Some(theirs) = theirs.filter(|saved| saved.index >= index) else { return };
        if theirs.index.0 <= on.applied {
            return;
        }
        on.applied = theirs.index.0;
        (on.position, on.saved) = (theirs.clone(), theirs.clone());
        self.settle(id);
        self.subscribe(id);
    }

    /// Removes the pending proposals that a checkpoint includes. A real rsm finds them in its
    /// state; this one uses the oracle.
    fn settle(&mut self, id: NodeId) {
        let applied = self.nodes[&id].applied;
        let held: Vec<ProposalId> =
            self.chosen.range(..=Slot(applied)).filter_map(|(_, value)| id_of(value)).collect();
        let on = self.nodes.get_mut(&id).unwrap();
        held.iter().for_each(|held| drop(on.wanted.remove(held)));
    }

    fn subscribe(&mut self, id: NodeId) {
        let on = &self.nodes[&id];
        let (saved, from) = (on.saved.clone(), Index(on.applied + 1));
        if saved.index > Index(0) {
            let below = saved.index.next();
            self.ask(id, Request::Forget { saved, below });
        }
        self.ask(id, Request::Subscribe { from });
    }

    fn on_event(&mut self, id: NodeId, event: Event) {
        let on = self.nodes.get_mut(&id).unwrap();
        match event {
            Event::Chosen { entries, position } => {
                for Chosen { index, proposal } in entries {
                    if index.0 != on.applied + 1 {
                        continue;
                    }
                    on.applied = index.0;
                    let value = self.chosen.get(&Slot(index.0)).expect("it is chosen");
                    let for_machine = id_of(value).filter(|id| id.seq > 0);
                    assert_eq!(proposal.as_ref().map(|p| p.id), for_machine, "{id} at {index}");
                    if let Some(proposal) = proposal {
                        on.wanted.remove(&proposal.id);
                    }
                    self.applied = self.applied.max(index.0);
                }
                assert_eq!(position, self.oracle.at(position.index), "{id}: a wrong position");
                if position.index.0 == on.applied {
                    on.position = position;
                }
                let on = &self.nodes[&id];
                let is_ready =
                    on.position.index.0 >= on.saved.index.0.saturating_add(self.save_every);
                if is_ready && on.position.index.0 == on.applied {
                    self.save(id);
                }
            }
            Event::Barrier { id: read, from } => {
                if read.life == on.epoch + 1000 {
                    on.reads.answer(id, read.seq, from);
                }
            }
            Event::Configured { configuration } => {
                on.configured = Some(configuration);
            }
            Event::Save => {
                if on.position.index > on.saved.index && on.position.index.0 == on.applied {
                    self.save(id);
                }
            }
            Event::Behind { ask, index } => self.schedule(5000, id, Input::Fetched(ask, index)),
            Event::SubscribeAgain => self.subscribe(id),
            Event::ProposeAgain => {
                let open: Vec<Proposal> = on.wanted.values().cloned().collect();
                for proposal in open {
                    self.ask(id, Request::Propose(proposal));
                }
                let on = &self.nodes[&id];
                if let Some(seq) = on.reads.newest() {
                    let epoch = on.epoch + 1000;
                    self.ask(
                        id,
                        Request::ReadBarrier { id: ProposalId { node: id, life: epoch, seq } },
                    );
                }
            }
            Event::Role { .. }
            | Event::Offered { .. }
            | Event::Dropped { .. }
            | Event::Testified(_) => {}
        }
    }

    /// Saves a checkpoint, and keeps the log since the previous checkpoint.
    fn save(&mut self, id: NodeId) {
        let on = self.nodes.get_mut(&id).unwrap();
        let below = on.saved.index.next();
        on.saved = on.position.clone();
        let saved = on.saved.clone();
        self.ask(id, Request::Forget { saved, below });
    }

    /// Returns the newest chosen configuration.
    pub fn members(&self) -> Configuration {
        self.oracle.newest().configuration
    }

    /// Returns the running members.
    pub fn live(&self) -> Vec<NodeId> {
        self.members().members().into_iter().filter(|id| self.runs(*id)).collect()
    }
}

impl Deref for World {
    type Target = Environment<Wire, Timer>;

    fn deref(&self) -> &Self::Target {
        &self.env
    }
}

impl DerefMut for World {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.env
    }
}

impl Simulation for World {
    type Message = Wire;
    type Timer = Timer;

    fn handle(&mut self, node: NodeId, input: Input<Wire, Timer>) {
        match input {
            Input::Message(from, wire) => self.deliver(node, from, wire),
            Input::Timer(Timer::Proposer(timer)) => {
                self.proposer_step(node, |core, out| core.on_timer(timer, out));
            }
            Input::Timer(Timer::Learner(timer)) => {
                self.learner_step(node, |core, out| core.on_timer(timer, out));
            }
            Input::Synced => {
                for (records, said) in
                    std::mem::take(&mut self.nodes.get_mut(&node).unwrap().unsynced)
                {
                    self.nodes.get_mut(&node).unwrap().disk.extend(records.iter().cloned());
                    self.durable(node, records);
                    self.acceptor_says(node, said);
                }
            }
            Input::Drained => self.proposer_step(node, |core, out| core.on_drained(out)),
            Input::Fetched(ask, index) => self.fetch(node, ask, index),
        }
    }

    fn describe(&self) -> String {
        let nodes = self.nodes.iter().map(|(id, on)| match &on.roles {
            None => format!("{id} down"),
            Some(Roles { acceptor, proposer, learner }) => format!(
                "{id} promised={} leads={} highest={} open={} below={} known={} applied={} \
                 saved={} wanted={}",
                acceptor.promised(),
                proposer.leads(),
                proposer.highest(),
                proposer.open(),
                learner.below(),
                learner.known(),
                on.applied,
                on.saved.index,
                on.wanted.len()
            ),
        });
        let nodes: Vec<String> = nodes.collect();
        let now = self.oracle.newest();
        format!("{} at {now}, change {:?}\n{}", now.configuration, self.change, nodes.join("\n"))
    }
}
