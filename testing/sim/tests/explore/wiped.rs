//! A model of disk loss with the real Paxos acceptor and proposer cores, whose learners know
//! nothing. The machine that loses its disk returns as a new member, whose answers must not count.
//! As a planted bug, it returns as the same member, with the highest promise that its peers report.
//! It may also relay testimonies between its peers.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    time::Duration,
};

use bytes::Bytes;
use quorate_acceptor::{
    Acceptor, Answer, Ballot, Message as ToAcceptor, Outbound as AcceptorOutbound, Record, Slot,
    VoterState as Testified,
};
use quorate_learner::{Message as ToLearner, Mode, Notice};
use quorate_proposer::{
    Config, Limits, Message as ToProposer, Outbound as ProposerOutbound, Proposer, Timer, Timing,
};
use quorate_protocol::{
    Configuration, Core as _, Fenced, GroupId, Incarnation, Member, Name, NodeId, Role, encode,
    log::{Event, Position, Proposal, ProposalId, Request, Testimony},
};
use stateright::Property;

use super::{
    driven_core::DrivenCore,
    paxos::id_of,
    world::{Effects, Engine, HashedCow, State, World},
};

/// Machines of which one may lose its disk.
pub struct Wiped {
    pub nodes: Vec<NodeId>,
    /// Whether the wiped machine resumes its old identity once all peers have reported their
    /// promises.
    pub naive: bool,
    /// Whether and how the wiped machine relays testimonies between the other two.
    pub carries: Option<Carries>,
}

/// How testimonies are relayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Carries {
    /// Unchanged.
    All,
    /// A planted bug: without the votes.
    NoVotes,
}

/// A machine.
#[derive(Clone, Debug)]
pub struct Node {
    /// The node id, including its generation.
    me: NodeId,
    acceptor: HashedCow<DrivenCore<Acceptor>>,
    proposer: HashedCow<DrivenCore<Proposer>>,
    /// The peers that have not yet reported their promise, and the highest promise so far.
    asks: BTreeSet<NodeId>,
    reported: Ballot,
}

/// A message between machines, with the sender's generation.
#[derive(Clone, Debug)]
pub struct Wire {
    from: NodeId,
    what: Body,
}

#[derive(Clone, Debug)]
enum Body {
    Acceptor(ToAcceptor),
    Proposer(ToProposer),
    /// Requests the receiver's promised ballot.
    Ask,
    /// The reply to `Ask`.
    Report(Ballot),
    /// A newcomer's request for a testimony.
    Testify,
    /// The reply to `Testify`.
    Testimony(Testimony),
}

impl fmt::Display for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({}) ", self.from)?;
        match &self.what {
            Body::Acceptor(message) => message.fmt(f),
            Body::Proposer(message) => message.fmt(f),
            Body::Ask => f.write_str("what have you promised?"),
            Body::Report(ballot) => write!(f, "promised {ballot}"),
            Body::Testify => f.write_str("testify"),
            Body::Testimony(testimony) => {
                write!(f, "{testimony}: {:?}", testimony.decode::<Testified>())
            }
        }
    }
}

/// The disk of a machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disk;

/// The values that a proposer announces as chosen.
pub struct News(Vec<(Slot, Option<ProposalId>)>);

/// All values that any proposer has announced as chosen.
#[derive(Clone, Debug, Default)]
pub struct Judge(BTreeMap<Slot, Option<ProposalId>>);

/// Goals that at least one run must reach.
pub const CHOSEN: &str = "something is chosen";
pub const CHOSEN_AFTER: &str = "something is chosen, and a disk was lost";

fn name(node: NodeId) -> Name {
    Name::new(node, GroupId(1), Role::Outside)
}

impl Wiped {
    fn proposer(&self, me: NodeId) -> Proposer {
        let ms = Duration::from_millis(1);
        let timing =
            Timing { retry: ms, campaign: ms, backoff_max: ms, linger: ms, resend: ms, hurry: ms };
        Proposer::new(Config {
            me: Member { node: me, incarnation: Incarnation(1) },
            formation: self.formation(),
            mode: Mode::Log,
            limits: Limits { rounds_left_free: 1, ..Limits::default() },
            timing,
        })
    }

    fn formation(&self) -> Configuration {
        Configuration::of(self.nodes.iter().copied())
    }

    /// Handles a message and all local messages that it causes.
    fn receive(&self, node: &mut Node, from: NodeId, what: Body, fx: &mut Effects<Self>) {
        let mut queue = VecDeque::from([(from, what)]);
        loop {
            let Some((from, what)) = queue.pop_front() else {
                if !node.proposer.drain() {
                    return;
                }
                let outgoing = node.proposer.change().drained();
                self.proposer_says(node, outgoing, &mut queue, fx);
                continue;
            };
            match what {
                // The acceptor has not yet recovered its promise.
                Body::Acceptor(_) if !node.asks.is_empty() => {}
                Body::Acceptor(message) => {
                    let acceptor = node.acceptor.change();
                    let mut outgoing =
                        acceptor.step(|core, out| core.on_message(name(from), message, out));
                    // Syncs are instant in this model. A disk is either intact or lost.
                    outgoing.extend(acceptor.sync().1);
                    acceptor.forget_disk();
                    for outgoing in outgoing {
                        if let AcceptorOutbound::Answer(to, answer) = outgoing {
                            let what = Body::Proposer(ToProposer::Answer(answer));
                            self.say(node, to, what, &mut queue, fx);
                        }
                    }
                }
                Body::Proposer(message) => {
                    let proposer = node.proposer.change();
                    let outgoing =
                        proposer.step(|core, out| core.on_message(name(from), message, out));
                    self.proposer_says(node, outgoing, &mut queue, fx);
                }
                Body::Ask => {
                    let promised = node.acceptor.core.promised();
                    self.say(node, from, Body::Report(promised), &mut queue, fx);
                }
                Body::Testify => {
                    // Let the proposer time out first.
                    let proposer = node.proposer.change();
                    let outgoing = proposer.step(|core, out| core.on_timer(Timer::Resend, out));
                    self.proposer_says(node, outgoing, &mut queue, fx);
                    let request = Request::Testify { lost: from.machine() };
                    queue.push_back((node.me, Body::Proposer(ToProposer::Log(request))));
                }
                Body::Testimony(testimony) if testimony.lost.machine() == node.me.machine() => {
                    let others = [testimony.by, testimony.lost];
                    let third = self.nodes.iter().find(|node| !others.contains(node));
                    let testimony = self.carried(testimony);
                    let to = *third.expect("there are three");
                    self.say(node, to, Body::Testimony(testimony), &mut queue, fx);
                }
                Body::Testimony(testimony) => {
                    let receive = ToProposer::Log(Request::TakeTestimony(testimony));
                    queue.push_back((node.me, Body::Proposer(receive)));
                }
                Body::Report(promised) => {
                    node.reported = node.reported.max(promised);
                    if node.asks.remove(&from) && node.asks.is_empty() {
                        let acceptor = Acceptor::recover([Record::Promised(node.reported)]);
                        node.acceptor = HashedCow::new(DrivenCore::new(acceptor, vec![]));
                    }
                }
            }
        }
    }

    fn carried(&self, testimony: Testimony) -> Testimony {
        let mut known = testimony.decode::<Testified>().expect("an acceptor has said it");
        match self.carries {
            Some(Carries::NoVotes) => known.votes.clear(),
            Some(Carries::All) | None => {}
        }
        Testimony { known: encode(&known), ..testimony }
    }

    fn rounds_max(&self) -> u64 {
        if self.carries.is_some() { 4 } else { 1 }
    }

    fn proposer_says(
        &self,
        node: &Node,
        outgoing: Vec<ProposerOutbound>,
        queue: &mut VecDeque<(NodeId, Body)>,
        fx: &mut Effects<Self>,
    ) {
        for outgoing in outgoing {
            match outgoing {
                ProposerOutbound::Acceptors(to, message) => {
                    for to in to {
                        self.say(node, to, Body::Acceptor(message.clone()), queue, fx);
                    }
                }
                ProposerOutbound::Learner(_, ToLearner::Decided { entries }) => {
                    let ids = entries.iter().map(|(slot, value)| (*slot, id_of(value)));
                    fx.news.push(News(ids.collect()));
                }
                ProposerOutbound::Log(Event::Testified(testimony)) => {
                    let to = testimony.lost;
                    self.say(node, to, Body::Testimony(testimony), queue, fx);
                }
                ProposerOutbound::Learner(..)
                | ProposerOutbound::Proposer(..)
                | ProposerOutbound::Log(_) => {}
            }
        }
    }

    /// A message to any generation of a machine reaches its current generation.
    fn say(
        &self,
        node: &Node,
        to: NodeId,
        what: Body,
        queue: &mut VecDeque<(NodeId, Body)>,
        fx: &mut Effects<Self>,
    ) {
        match to.machine() == node.me.machine() {
            true => queue.push_back((node.me, what)),
            false => fx.sends.push((to.machine(), Wire { from: node.me, what })),
        }
    }
}

impl Engine for Wiped {
    type Node = Node;
    type Wire = Wire;
    type Timer = ();
    type Input = ProposalId;
    type Part = Disk;
    type News = News;
    type Judge = Judge;

    fn boot(&self, me: NodeId, fx: &mut Effects<Self>) -> Node {
        let mut node = Node {
            me,
            acceptor: HashedCow::new(DrivenCore::new(Acceptor::recover([]), vec![])),
            proposer: HashedCow::new(DrivenCore::new(self.proposer(me), vec![])),
            asks: BTreeSet::new(),
            reported: Ballot::NONE,
        };
        let position = Position { configuration: self.formation(), ..Position::default() };
        let (below, known) = (Slot(1), Slot(1));
        for message in [
            ToProposer::Answer(Answer::Promised {
                promised: Ballot::NONE,
                fenced: Fenced::default(),
            }),
            ToProposer::Notice(Notice::Members(position)),
            ToProposer::Notice(Notice::Decided { slots: vec![], below, known }),
        ] {
            self.receive(&mut node, me, Body::Proposer(message), fx);
        }
        node
    }

    fn deliver(&self, node: &mut Node, _: NodeId, wire: &Wire, fx: &mut Effects<Self>) {
        self.receive(node, wire.from, wire.what.clone(), fx);
    }

    fn ask(&self, node: &mut Node, input: &ProposalId, fx: &mut Effects<Self>) {
        let proposal = Proposal::new(*input, Bytes::new());
        let message = ToProposer::Log(Request::Propose(proposal));
        self.receive(node, node.me, Body::Proposer(message), fx);
    }

    fn timers(&self, _: &Node) -> Vec<()> {
        vec![]
    }

    fn fire(&self, _: &mut Node, (): &(), _: &mut Effects<Self>) {}

    fn unsynced(&self, _: &Node) -> usize {
        0
    }

    fn sync(&self, _: &mut Node, _: &mut Effects<Self>) {}

    fn crashes(&self, _: &Node) -> Vec<(Disk, usize)> {
        vec![(Disk, 0)]
    }

    fn crash(&self, node: &mut Node, Disk: &Disk, _: usize, fx: &mut Effects<Self>) {
        node.acceptor = HashedCow::new(DrivenCore::new(Acceptor::recover([]), vec![]));
        let others = self.nodes.iter().copied().filter(|other| *other != node.me);
        if !self.naive {
            let others: Vec<NodeId> = others.filter(|_| self.carries.is_some()).collect();
            node.me = node.me.in_generation(1);
            let asks =
                others.into_iter().map(|to| (to, Wire { from: node.me, what: Body::Testify }));
            return fx.sends.extend(asks);
        }
        node.asks = others.collect();
        let asks = node.asks.iter().map(|to| (*to, Wire { from: node.me, what: Body::Ask }));
        fx.sends.extend(asks);
    }

    fn settle(&self, node: &mut Node) {
        node.acceptor.settle();
        node.proposer.settle();
    }

    fn within(&self, node: &Node) -> bool {
        let max = self.rounds_max();
        node.acceptor.core.promised().round <= max && node.proposer.core.highest().round <= max
    }

    fn learn(&self, judge: &mut Judge, node: NodeId, News(chosen): News) {
        for (slot, value) in chosen {
            let known = judge.0.entry(slot).or_insert(value);
            assert!(*known == value, "{node}: two values are chosen in slot {slot}");
        }
    }

    fn asked(&self, _: &mut Judge, _: &ProposalId) {}

    fn judge(&self, _: &Judge, _: NodeId, _: &Node) {}

    fn goals(&self) -> Vec<Property<World<Self>>> {
        vec![
            Property::sometimes(CHOSEN, |_, state: &State<Self>| !state.judge.0.is_empty()),
            Property::sometimes(CHOSEN_AFTER, |world: &World<Self>, state: &State<Self>| {
                state.has_crashed(world) && !state.judge.0.is_empty()
            }),
        ]
    }
}
