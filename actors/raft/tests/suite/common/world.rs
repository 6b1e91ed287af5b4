//! Runs Raft peers in the test world that both engines share. Journals lose unsynced records. Every
//! step checks the four multi-peer properties of Figure 3 and the guarantees of reads and offers.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::{Deref, DerefMut},
};

use quorate_protocol::{
    Change, Configuration, Core, Incarnation, Member, NodeId, Out,
    log::{Chosen, Event, Index, Position, ProposalId, Request},
};
use quorate_raft::{
    Config, Entry, Limits, LogIndex, Message, Outbound, Payload, Peer, Record, Status, Term, Timer,
};
use quorate_runtime::{Class, DurableCore, WireMessage as _};
use quorate_test_support::world::{Environment, Input, Packet, Reads, Rules, Simulation};

use super::{name, proposal, set, timing};

/// A model of the journal. Blocks become durable in order. Segments begin with a hard state and are
/// trimmed from the front.
#[derive(Default)]
struct Journal {
    segments: Vec<(Vec<Record>, u64)>,
    unsynced: VecDeque<(Vec<Record>, Record, Vec<Outbound>)>,
}

impl Journal {
    /// Makes the first `count` blocks durable in one segment. Returns the sends that waited for
    /// them.
    fn sync(&mut self, count: usize, begin_segment: bool) -> Vec<Outbound> {
        let mut released = vec![];
        let blocks: Vec<_> = self.unsynced.drain(..count).collect();
        let Some((_, hard_state, _)) = blocks.last() else { return released };
        if begin_segment || self.segments.is_empty() {
            self.segments.push((vec![hard_state.clone()], 0));
        }
        let (records, mark) = self.segments.last_mut().unwrap();
        for (block, _, sends) in blocks {
            *mark = block.iter().map(Peer::mark).max().unwrap_or(0).max(*mark);
            records.extend(block);
            released.extend(sends);
        }
        released
    }

    fn trim(&mut self, through: u64) {
        while self.segments.len() > 1 && self.segments[0].1 <= through {
            self.segments.remove(0);
        }
    }

    fn records(&self) -> Vec<Record> {
        self.segments.iter().flat_map(|(records, _)| records.clone()).collect()
    }
}

/// A message on the network.
#[derive(Clone)]
pub struct Wire(Message);

impl Packet for Wire {
    fn is_stopped(&self, rules: &Rules, from: NodeId, to: NodeId) -> bool {
        let is_deaf = rules.deaf.contains(&to) && self.0.class() == Class::Request;
        is_deaf || rules.cut.contains(&(from, to))
    }
}

/// One peer of a world, with its disk and its rsm.
pub struct Node {
    pub peer: Option<Peer>,
    formation: Configuration,
    epoch: u64,
    journal: Journal,
    fetching: bool,
    /// The proposals since the node started.
    proposed: Vec<u64>,
    /// The rsm's applied index, position and saved position.
    pub applied: u64,
    position: Position,
    pub saved: Position,
    /// All events delivered to the rsm since the node started.
    pub events: Vec<Event>,
    pub reads: Reads,
}

/// A group of peers.
pub struct World {
    env: Environment<Wire, Timer>,
    pub nodes: BTreeMap<NodeId, Node>,
    /// Number of commands between checkpoints.
    pub save_every: u64,
    pub delivered: BTreeMap<&'static str, u64>,
    /// The leader of each term.
    leaders: BTreeMap<Term, NodeId>,
    /// The previous term and payload of each entry, by log index and term.
    written: BTreeMap<(LogIndex, Term), (Option<Term>, Payload)>,
    /// Committed entries.
    pub committed: BTreeMap<LogIndex, Entry>,
    /// Delivered proposals.
    pub chosen: BTreeMap<Index, ProposalId>,
    /// By offer: the index and term that were promised, until it is dropped.
    offered: BTreeMap<ProposalId, (Index, u64)>,
}

impl World {
    pub fn new(seed: u64, nodes: &[u32]) -> World {
        let mut world = World {
            env: Environment::new(seed, 2000),
            nodes: BTreeMap::new(),
            save_every: u64::MAX,
            delivered: BTreeMap::new(),
            leaders: BTreeMap::new(),
            written: BTreeMap::new(),
            committed: BTreeMap::new(),
            chosen: BTreeMap::new(),
            offered: BTreeMap::new(),
        };
        for number in nodes {
            world.add(*number, Configuration::of(set(nodes)));
        }
        world
    }

    /// A node with an empty disk.
    pub fn add(&mut self, number: u32, formation: Configuration) {
        let saved = Position { configuration: formation.clone(), ..Position::default() };
        let new = Node {
            peer: None,
            formation,
            epoch: 0,
            journal: Journal::default(),
            fetching: false,
            proposed: vec![],
            applied: 0,
            position: saved.clone(),
            saved,
            events: vec![],
            reads: Reads::default(),
        };
        self.nodes.insert(NodeId(number), new);
        self.start(NodeId(number));
    }

    /// Starts a node from its disk.
    pub fn start(&mut self, id: NodeId) {
        let on = self.nodes.get_mut(&id).unwrap();
        let config = Config {
            me: id,
            formation: on.formation.clone(),
            limits: Limits {
                messages_in_flight_max: 4,
                entries_per_message_max: 8,
                ..Limits::default()
            },
            timing: timing(),
        };
        let peer = Peer::from_records(config, on.journal.records());
        on.peer = Some(peer.unwrap_or_else(|error| panic!("{id} cannot recover: {error}")));
        on.epoch += 1;
        self.env.spawn(id);
        on.events.clear();
        on.proposed.clear();
        on.applied = on.saved.index.0;
        on.position = on.saved.clone();
        let (saved, from) = (on.saved.clone(), on.saved.index.next());
        self.step(id, |peer, out| peer.start(out));
        if saved.index > Index(0) {
            let below = saved.index.next();
            self.tell(id, Request::Forget { saved, below });
        }
        self.tell(id, Request::Subscribe { from });
    }

    /// Kills a node. A random prefix of its unsynced blocks survives.
    pub fn kill(&mut self, id: NodeId) {
        let on = self.nodes.get_mut(&id).unwrap();
        let survive = self.env.crash(id, on.journal.unsynced.len());
        drop(on.journal.sync(survive, false));
        on.journal.unsynced.clear();
        on.peer = None;
        on.reads.abandon();
        on.fetching = false;
    }

    pub fn peer(&self, number: u32) -> &Peer {
        self.nodes[&NodeId(number)].peer.as_ref().expect("it runs")
    }

    pub fn tell(&mut self, id: NodeId, request: Request) {
        self.receive(id, id, Message::Log(request));
    }

    pub fn receive(&mut self, id: NodeId, from: NodeId, message: Message) {
        if self.runs(id) {
            self.step(id, |peer, out| peer.on_message(name(from), message, out));
        }
    }

    pub fn propose(&mut self, number: u32, seq: u64) {
        self.nodes.get_mut(&NodeId(number)).unwrap().proposed.push(seq);
        self.tell(NodeId(number), Request::Propose(proposal(number, seq)));
    }

    pub fn offer(&mut self, number: u32, seq: u64) {
        self.tell(NodeId(number), Request::Offer(proposal(number, seq)));
    }

    /// Requests a read barrier. The reply must cover everything chosen so far.
    pub fn read(&mut self, number: u32) {
        let through = self.chosen.last_key_value().map_or(0, |(index, _)| index.0);
        let id = NodeId(number);
        let on = self.nodes.get_mut(&id).unwrap();
        let (epoch, seq) = (on.epoch, on.reads.ask(through));
        self.tell(id, Request::ReadBarrier { id: ProposalId { node: id, life: epoch, seq } });
    }

    /// Asks the leader for a membership change. New members start with an empty disk.
    pub fn change(&mut self, change: Change) {
        let Some(leader) = self.leader() else { return };
        let configuration = self.peer(leader).status().configuration;
        for newcomer in configuration.after(&change).map(|next| next.voters).unwrap_or_default() {
            if !self.nodes.contains_key(&newcomer) {
                self.add(newcomer.0, Configuration::default());
            }
        }
        self.tell(NodeId(leader), Request::Reconfigure(change));
    }

    /// The identity under which a machine with the disk `incarnation` asks to join.
    pub fn member(&self, machine: u32, incarnation: u64) -> Member {
        let machine = NodeId(machine);
        let leader = self.leader().expect("somebody leads");
        let last = self.peer(leader).status().configuration.last_generation(machine);
        Member { node: machine.in_generation(last), incarnation: Incarnation(incarnation) }
    }

    /// Adds and removes machines one at a time until the members are exactly `machines`.
    pub fn pass_to(&mut self, machines: &[u32]) {
        for _ in 0..1000 {
            self.run_ms(10);
            let Some(leader) = self.leader() else { continue };
            let now = self.peer(leader).status().configuration;
            let is_voter =
                |machine: &u32| now.voters.iter().any(|node| node.machine().0 == *machine);
            let missing = machines.iter().find(|machine| !is_voter(machine));
            let surplus =
                now.members().into_iter().find(|node| !machines.contains(&node.machine().0));
            match (missing, surplus) {
                (Some(machine), _) => self.change(Change::Add(self.member(*machine, 1))),
                (None, Some(node)) => self.change(Change::Remove(node.machine())),
                (None, None) if now.is_joint() => {}
                (None, None) => return,
            }
        }
        panic!("the members are not these after 10 s: {machines:?}\n{}", self.describe());
    }

    pub fn leader(&self) -> Option<u32> {
        let leading = self.nodes.iter().filter_map(|(id, on)| Some((id, on.peer.as_ref()?)));
        let leading = leading.filter(|(_, peer)| peer.leads());
        leading.max_by_key(|(_, peer)| peer.term()).map(|(id, _)| id.0)
    }

    /// How many terms had a leader.
    pub fn terms_led(&self) -> usize {
        self.leaders.len()
    }

    /// Cuts every link between two sides.
    pub fn partition(&mut self, sides: &[&[u32]]) {
        self.rules.cut.clear();
        let all: Vec<NodeId> = self.nodes.keys().copied().collect();
        for from in &all {
            for to in &all {
                if !sides.iter().any(|side| side.contains(&from.0) && side.contains(&to.0)) {
                    self.rules.cut.insert((*from, *to));
                }
            }
        }
    }

    pub fn heal(&mut self) {
        self.rules.cut.clear();
        self.rules.deaf.clear();
    }

    fn step(&mut self, id: NodeId, step: impl FnOnce(&mut Peer, &mut Out<Peer>)) {
        let Some(on) = self.nodes.get_mut(&id) else { return };
        let mut out = Out { is_syncing: !on.journal.unsynced.is_empty(), ..Out::default() };
        let Some(peer) = on.peer.as_mut() else { return };
        let (commit, kept_from) = (peer.commit(), peer.kept_from());
        step(peer, &mut out);
        peer.invariants();
        assert!(peer.commit() >= commit, "RAFT-3: the commit of {id} decreases");
        let (hard_state, now_kept_from) = (peer.hard_state(), peer.kept_from());
        self.check(id, commit, &out.records);
        for (timer, request) in out.timers {
            self.set_timer(id, timer, request);
        }
        for alarm in out.alarms {
            self.alarms.push(format!("{id}: {alarm}"));
        }
        for outbound in out.sends_at_once {
            self.perform(id, outbound);
        }
        let on = self.nodes.get_mut(&id).unwrap();
        let mut released = vec![];
        if out.records.is_empty() && on.journal.unsynced.is_empty() {
            released = out.sends;
        } else {
            on.journal.unsynced.push_back((out.records, hard_state, out.sends));
            if now_kept_from > kept_from {
                // A trim syncs all earlier blocks.
                let count = on.journal.unsynced.len();
                released = on.journal.sync(count, false);
                on.journal.trim(now_kept_from - 1);
            }
        }
        if !on.journal.unsynced.is_empty() {
            self.want_sync(id);
        }
        if out.drain {
            self.want_drain(id);
        }
        for outbound in released {
            self.perform(id, outbound);
        }
    }

    fn perform(&mut self, id: NodeId, outbound: Outbound) {
        match outbound {
            Outbound::Peers(nodes, message) => {
                for to in nodes {
                    self.post(id, to, Wire(message.clone()));
                }
            }
            Outbound::Log(event) => self.on_event(id, event),
        }
    }

    /// Installs another node's snapshot, if it is recent enough.
    fn fetch(&mut self, id: NodeId, ask: NodeId, index: Index) {
        let theirs = self.nodes.get(&ask).map(|on| on.saved.clone());
        let on = self.nodes.get_mut(&id).unwrap();
        on.fetching = false;
        let Some(theirs) = theirs.filter(|saved| saved.index >= index) else { return };
        if theirs.index.0 <= on.applied {
            return;
        }
        on.applied = theirs.index.0;
        (on.position, on.saved) = (theirs.clone(), theirs.clone());
        let (saved, below) = (theirs.clone(), theirs.index.next());
        self.tell(id, Request::Forget { saved, below });
        self.tell(id, Request::Subscribe { from: theirs.index.next() });
    }

    /// Runs until all members follow one leader.
    pub fn elect(&mut self) -> u32 {
        self.run_until(10_000, "a leader", |world| {
            world.leader().is_some_and(|leader| {
                let peer = world.peer(leader);
                peer.commit() > LogIndex(0)
                    && peer.log().term_at(peer.commit()) == Some(peer.term())
            })
        });
        self.leader().unwrap()
    }

    /// Delivers an event to a node's rsm.
    fn on_event(&mut self, id: NodeId, event: Event) {
        let on = self.nodes.get_mut(&id).unwrap();
        on.events.push(event.clone());
        match event {
            Event::Chosen { entries, position } => {
                for Chosen { index, proposal } in entries {
                    let proposal = proposal.expect("only commands are handed over");
                    let chosen = *self.chosen.entry(index).or_insert(proposal.id);
                    assert_eq!(chosen, proposal.id, "State Machine Safety: {id} has {index}");
                    if let Some((promised, term)) = self.offered.get(&proposal.id) {
                        assert_eq!(*promised, index, "offered in {term}, chosen elsewhere");
                    }
                    let on = self.nodes.get_mut(&id).unwrap();
                    if index.0 > on.applied {
                        assert_eq!(index.0, on.applied + 1, "RAFT-7: a gap at {id}");
                        on.applied += 1;
                    }
                }
                let on = self.nodes.get_mut(&id).unwrap();
                if position.index.0 == on.applied {
                    on.position = position;
                }
                if on.applied >= on.saved.index.0.saturating_add(self.save_every)
                    && on.position.index.0 == on.applied
                {
                    on.saved = on.position.clone();
                    let saved = on.saved.clone();
                    // Sometimes a tail is kept.
                    let kept = self.below(3);
                    let below = Index((saved.index.0 + 1).saturating_sub(kept));
                    let message = Message::Log(Request::Forget { saved, below });
                    self.post(id, id, Wire(message));
                }
            }
            Event::Barrier { id: barrier, from } => on.reads.answer(id, barrier.seq, from),
            Event::Configured { .. } | Event::Save | Event::Testified(_) => {}
            Event::Behind { ask, index } => {
                if !on.fetching {
                    on.fetching = true;
                    let after_us = self.below(50_000);
                    self.schedule(after_us, id, Input::Fetched(ask, index));
                }
            }
            Event::Offered { id: offer, at: Some(log_index) } => {
                self.offered.insert(offer, log_index);
            }
            Event::Dropped { id: offer } => {
                self.offered.remove(&offer);
            }
            Event::ProposeAgain => {
                let applied =
                    Vec::from_iter(self.chosen.range(..=Index(on.applied)).map(|it| *it.1));
                on.proposed.retain(|seq| !applied.contains(&proposal(id.0, *seq).id));
                for seq in on.proposed.clone() {
                    self.tell(id, Request::Propose(proposal(id.0, seq)));
                }
            }
            Event::Offered { .. } | Event::Role { .. } | Event::SubscribeAgain => {}
        }
    }

    /// Checks the properties of Figure 3 that this step could violate.
    fn check(&mut self, id: NodeId, commit: LogIndex, records: &[Record]) {
        let Some(peer) = self.nodes[&id].peer.as_ref() else { return };
        let log = peer.log();
        for record in records {
            let Record::Appended { from, entries } = record else { continue };
            for (log_index, entry) in (from.0..).map(LogIndex).zip(entries) {
                let before = log.term_at(log_index.before());
                let new = (before, entry.payload.clone());
                let key = (log_index, entry.term);
                let old = self.written.entry(key).or_insert_with(|| new.clone());
                assert_eq!(old.1, new.1, "Log Matching: {id} at {log_index} of {}", entry.term);
                if let (Some(old), Some(new)) = (old.0, new.0) {
                    assert_eq!(old, new, "Log Matching: {id} before {log_index}");
                }
            }
        }
        for log_index in (commit.0.max(log.base().log_index) + 1..=peer.commit().0).map(LogIndex) {
            let Some(entry) = log.get(log_index) else { continue };
            let known = self.committed.entry(log_index).or_insert_with(|| entry.clone());
            assert_eq!(known, entry, "State Machine Safety: {id} at {log_index}");
        }
        if peer.leads() {
            let term = peer.term();
            let first = !self.leaders.contains_key(&term);
            let leader = *self.leaders.entry(term).or_insert(id);
            assert_eq!(leader, id, "Election Safety: two leaders in {term}");
            if first {
                for (log_index, entry) in self.committed.range(log.base_place().next()..) {
                    assert_eq!(
                        log.get(*log_index),
                        Some(entry),
                        "Leader Completeness: {id} at {log_index}"
                    );
                }
            }
        }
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
            Input::Message(from, Wire(message)) => {
                if from != node {
                    *self.delivered.entry(kind_of(&message)).or_default() += 1;
                }
                self.receive(node, from, message);
            }
            Input::Timer(timer) => self.step(node, |peer, out| peer.on_timer(timer, out)),
            Input::Synced => {
                let begin_segment = self.permille(300);
                let journal = &mut self.nodes.get_mut(&node).unwrap().journal;
                for outbound in journal.sync(journal.unsynced.len(), begin_segment) {
                    self.perform(node, outbound);
                }
            }
            Input::Drained => self.step(node, |peer, out| peer.on_drained(out)),
            Input::Fetched(ask, index) => self.fetch(node, ask, index),
        }
    }

    fn describe(&self) -> String {
        let nodes = self.nodes.iter().map(|(id, on)| match &on.peer {
            None => format!("{id} down"),
            Some(peer) => {
                let Status { term, role, leader, commit, last, base, configuration, .. } =
                    peer.status();
                format!(
                    "{id} {term} {role} leader={leader:?} base={base} commit={commit} \
                     last={last} applied={} members={configuration}",
                    on.applied
                )
            }
        });
        nodes.collect::<Vec<_>>().join("\n")
    }
}

fn kind_of(message: &Message) -> &'static str {
    use quorate_runtime::Message as _;
    Message::KINDS[message.kind()]
}
