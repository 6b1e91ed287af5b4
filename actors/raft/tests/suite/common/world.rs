//! A small group of peers without actors, in virtual time. The network drops, duplicates and
//! reorders messages. Journals lose unsynced records. Every step checks the four multi-peer
//! properties of Figure 3 and the guarantees of reads and offers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_protocol::{
    Change, Configuration, Core, Incarnation, Member, NodeId, Out, TimerRequest,
    log::{Chosen, Event, Index, Position, ProposalId, Request},
};
use quorate_raft::{
    Config, Entry, Limits, LogIndex, Message, Outbound, Payload, Peer, Record, Status, Term, Timer,
};
use quorate_runtime::{Class, DurableCore, WireMessage as _};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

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

enum ScheduledEvent {
    Deliver { from: NodeId, to: NodeId, message: Message },
    Timer { node: NodeId, version: u64, timer: Timer },
    Sync { node: NodeId, epoch: u64 },
    Drain { node: NodeId, epoch: u64 },
    Fetch { node: NodeId, epoch: u64, ask: NodeId, index: Index },
}

/// One peer of a world, with its disk and its rsm.
pub struct Node {
    pub peer: Option<Peer>,
    formation: Configuration,
    epoch: u64,
    timers: BTreeMap<Timer, u64>,
    journal: Journal,
    syncing: bool,
    draining: bool,
    fetching: bool,
    /// The rsm's applied index, position and saved position.
    pub applied: u64,
    position: Position,
    pub saved: Position,
    /// All events delivered to the rsm since the node started.
    pub events: Vec<Event>,
    /// Pending barriers by number, each with the minimum valid `from` index.
    barriers: BTreeMap<u64, u64>,
    pub barriers_answered: u64,
    asked: u64,
}

/// Network faults.
pub struct Rules {
    pub loss_permille: u64,
    pub duplicates_permille: u64,
    pub delay_us: (u64, u64),
    /// Messages per thousand that are delayed by up to two seconds.
    pub late_permille: u64,
    pub cut: BTreeSet<(NodeId, NodeId)>,
    /// Nodes that receive only replies.
    pub deaf: BTreeSet<NodeId>,
}

impl Rules {
    fn stops(&self, from: NodeId, to: NodeId, message: &Message) -> bool {
        let is_deaf = self.deaf.contains(&to) && message.class() == Class::Request;
        from != to && (is_deaf || self.cut.contains(&(from, to)))
    }
}

/// A group of peers.
pub struct World {
    pub now_us: u64,
    queue: BTreeMap<(u64, u64), ScheduledEvent>,
    seq: u64,
    pub rng: ChaCha8Rng,
    pub nodes: BTreeMap<NodeId, Node>,
    pub rules: Rules,
    /// Maximum duration of a journal sync.
    pub sync_us_max: u64,
    /// Number of commands between checkpoints.
    pub save_every: u64,
    pub alarms: Vec<String>,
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
            now_us: 0,
            queue: BTreeMap::new(),
            seq: 0,
            rng: ChaCha8Rng::seed_from_u64(seed),
            nodes: BTreeMap::new(),
            rules: Rules {
                loss_permille: 0,
                duplicates_permille: 0,
                delay_us: (100, 1000),
                late_permille: 0,
                cut: BTreeSet::new(),
                deaf: BTreeSet::new(),
            },
            sync_us_max: 2000,
            save_every: u64::MAX,
            alarms: vec![],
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
            timers: BTreeMap::new(),
            journal: Journal::default(),
            syncing: false,
            draining: false,
            fetching: false,
            applied: 0,
            position: saved.clone(),
            saved,
            events: vec![],
            barriers: BTreeMap::new(),
            barriers_answered: 0,
            asked: 0,
        };
        self.nodes.insert(NodeId(number), new);
        self.start(NodeId(number));
    }

    fn push(&mut self, at: u64, due: ScheduledEvent) {
        self.seq += 1;
        self.queue.insert((at, self.seq), due);
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.rng.random_range(0..bound)
    }

    fn permille(&mut self, permille: u64) -> bool {
        self.below(1000) < permille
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
        on.events.clear();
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
        let survive = {
            let unsynced = self.nodes[&id].journal.unsynced.len() as u64;
            self.below(unsynced + 1) as usize
        };
        let on = self.nodes.get_mut(&id).unwrap();
        drop(on.journal.sync(survive, false));
        on.journal.unsynced.clear();
        on.peer = None;
        on.timers.clear();
        on.barriers.clear();
        (on.syncing, on.draining, on.fetching) = (false, false, false);
    }

    pub fn runs(&self, id: NodeId) -> bool {
        self.nodes[&id].peer.is_some()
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
        self.tell(NodeId(number), Request::Propose(proposal(number, seq)));
    }

    pub fn offer(&mut self, number: u32, seq: u64) {
        self.tell(NodeId(number), Request::Offer(proposal(number, seq)));
    }

    /// Requests a read barrier. The reply must cover everything chosen so far.
    pub fn read(&mut self, number: u32) {
        let through = self.chosen.last_key_value().map_or(0, |(index, _)| index.0);
        let id = NodeId(number);
        let epoch = self.nodes[&id].epoch;
        let on = self.nodes.get_mut(&id).unwrap();
        on.asked += 1;
        let seq = on.asked;
        on.barriers.insert(seq, through + 1);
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

    /// Adds and removes machines, one after the other, until these are the members.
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
        self.want_sync(id);
        let on = self.nodes.get_mut(&id).unwrap();
        let (epoch, drains) = (on.epoch, out.drain && !on.draining);
        on.draining |= out.drain;
        if drains {
            let now = self.now_us;
            self.push(now, ScheduledEvent::Drain { node: id, epoch });
        }
        for outbound in released {
            self.perform(id, outbound);
        }
    }

    fn want_sync(&mut self, id: NodeId) {
        let on = self.nodes.get_mut(&id).unwrap();
        if !on.syncing && !on.journal.unsynced.is_empty() {
            on.syncing = true;
            let epoch = on.epoch;
            let at = self.now_us + self.below(self.sync_us_max + 1);
            self.push(at, ScheduledEvent::Sync { node: id, epoch });
        }
    }

    fn set_timer(&mut self, node: NodeId, timer: Timer, request: TimerRequest) {
        self.seq += 1;
        let version = self.seq;
        let on = self.nodes.get_mut(&node).unwrap();
        match request {
            TimerRequest::Cancel => drop(on.timers.remove(&timer)),
            TimerRequest::Within { at_least, at_most } => {
                on.timers.insert(timer, version);
                let range = at_least.as_micros() as u64..=at_most.as_micros() as u64;
                let at = self.now_us + self.rng.random_range(range);
                self.push(at, ScheduledEvent::Timer { node, version, timer });
            }
        }
    }

    fn perform(&mut self, id: NodeId, outbound: Outbound) {
        match outbound {
            Outbound::Peers(nodes, message) => {
                for to in nodes {
                    self.post(id, to, message.clone());
                }
            }
            Outbound::Log(event) => self.on_event(id, event),
        }
    }

    fn post(&mut self, from: NodeId, to: NodeId, message: Message) {
        if from == to {
            let now = self.now_us;
            return self.push(now, ScheduledEvent::Deliver { from, to, message });
        }
        let Rules { loss_permille, duplicates_permille, delay_us, late_permille, .. } = self.rules;
        if self.rules.stops(from, to, &message) || self.permille(loss_permille) {
            return;
        }
        let copies = 1 + u64::from(self.permille(duplicates_permille));
        for _ in 0..copies {
            let late = self.permille(late_permille);
            let range = if late { 200_000..=2_000_000 } else { delay_us.0..=delay_us.1 };
            let at = self.now_us + self.rng.random_range(range);
            let message = message.clone();
            self.push(at, ScheduledEvent::Deliver { from, to, message });
        }
    }

    /// Runs one event. Returns `false` if none is left.
    fn advance(&mut self) -> bool {
        let Some(((at, _), due)) = self.queue.pop_first() else { return false };
        self.now_us = self.now_us.max(at);
        match due {
            ScheduledEvent::Deliver { from, to, message } => {
                if !self.rules.stops(from, to, &message) && self.nodes.contains_key(&to) {
                    if from != to && self.runs(to) {
                        let kind = kind_of(&message);
                        *self.delivered.entry(kind).or_default() += 1;
                    }
                    self.receive(to, from, message);
                }
            }
            ScheduledEvent::Timer { node, version, timer } => {
                let on = self.nodes.get_mut(&node).unwrap();
                if on.timers.get(&timer) == Some(&version) {
                    on.timers.remove(&timer);
                    self.step(node, |peer, out| peer.on_timer(timer, out));
                }
            }
            ScheduledEvent::Sync { node, epoch } => {
                let begin_segment = self.permille(300);
                let on = self.nodes.get_mut(&node).unwrap();
                if on.epoch == epoch && on.syncing {
                    on.syncing = false;
                    let count = on.journal.unsynced.len();
                    for outbound in on.journal.sync(count, begin_segment) {
                        self.perform(node, outbound);
                    }
                    self.want_sync(node);
                }
            }
            ScheduledEvent::Drain { node, epoch } => {
                let on = self.nodes.get_mut(&node).unwrap();
                if on.epoch == epoch && on.draining {
                    on.draining = false;
                    self.step(node, |peer, out| peer.on_drained(out));
                }
            }
            ScheduledEvent::Fetch { node, epoch, ask, index } => {
                self.fetch(node, epoch, ask, index)
            }
        }
        true
    }

    /// Installs another node's snapshot, if it is recent enough.
    fn fetch(&mut self, id: NodeId, epoch: u64, ask: NodeId, index: Index) {
        let theirs = self.nodes.get(&ask).map(|on| on.saved.clone());
        let on = self.nodes.get_mut(&id).unwrap();
        if on.epoch != epoch || !on.fetching {
            return;
        }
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

    pub fn run_ms(&mut self, ms: u64) {
        let until = self.now_us + ms * 1000;
        while self.queue.first_key_value().is_some_and(|((at, _), _)| *at <= until) {
            self.advance();
        }
        self.now_us = until;
    }

    /// Runs until `done` holds, for at most `ms`.
    pub fn run_until(&mut self, ms: u64, what: &str, mut done: impl FnMut(&World) -> bool) {
        let until = self.now_us + ms * 1000;
        while !done(self) {
            assert!(self.now_us < until, "not within {ms} ms: {what}; {}", self.describe());
            assert!(self.advance(), "nothing happens any more, and not yet: {what}");
        }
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

    pub fn describe(&self) -> String {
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
                    let now = self.now_us;
                    let message = Message::Log(Request::Forget { saved, below });
                    self.push(now, ScheduledEvent::Deliver { from: id, to: id, message });
                }
            }
            Event::Barrier { id: barrier, from } => {
                let later = on.barriers.split_off(&(barrier.seq + 1));
                for (_, least) in std::mem::replace(&mut on.barriers, later) {
                    assert!(from.0 >= least, "a read at {id} misses what was chosen: {from}");
                    on.barriers_answered += 1;
                }
            }
            Event::Configured { .. } | Event::Save | Event::Testified(_) => {}
            Event::Behind { ask, index } => {
                if !on.fetching {
                    on.fetching = true;
                    let epoch = on.epoch;
                    let at = self.now_us + self.below(50_000);
                    self.push(at, ScheduledEvent::Fetch { node: id, epoch, ask, index });
                }
            }
            Event::Offered { id: offer, at: Some(log_index) } => {
                self.offered.insert(offer, log_index);
            }
            Event::Dropped { id: offer } => {
                self.offered.remove(&offer);
            }
            Event::Offered { .. }
            | Event::Role { .. }
            | Event::SubscribeAgain
            | Event::ProposeAgain => {}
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

fn kind_of(message: &Message) -> &'static str {
    use quorate_runtime::Message as _;
    Message::KINDS[message.kind()]
}
