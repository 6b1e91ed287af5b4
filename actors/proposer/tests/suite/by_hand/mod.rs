//! Helpers that drive a core manually, one message at a time, and return its output.

#![allow(dead_code, unreachable_pub, reason = "each test binary uses its own part of this")]

use std::time::Duration;

use quorate_acceptor::{Answer, Ballot, Report, Round, Slot, Vote};
use quorate_learner::{Learner, Message as ToLearner, Mode, Notice, Timing as LearnerTiming};
use quorate_proposer::{Config, Limits, Message, Outbound, Proposer, Timing};
use quorate_protocol::{
    Configuration, Core, Fenced, GroupId, Incarnation, Member, Name, NodeId, Out, Role,
    log::{Index, Position, Proposal, ProposalId, Request},
};

pub const N1: NodeId = NodeId(1);
pub const N2: NodeId = NodeId(2);
pub const N3: NodeId = NodeId(3);
pub const N4: NodeId = NodeId(4);

pub fn of(voters: &[u32]) -> Configuration {
    Configuration::of(voters.iter().copied().map(NodeId))
}

pub fn at(index: u64, configuration: Configuration) -> Position {
    Position { index: Index(index), log_index: index, term: 0, configuration }
}

/// Returns a position at which the configuration from slot `entry` is pending.
pub fn pending(index: u64, entry: u64, voters: Configuration, outgoing: &[u32]) -> Position {
    let outgoing = of(outgoing).voters;
    Position { term: entry, ..at(index, Configuration { outgoing, ..voters }) }
}

pub fn member(node: NodeId, incarnation: u64) -> Member {
    Member { node, incarnation: Incarnation(incarnation) }
}

pub fn command(node: NodeId, seq: u64) -> Proposal {
    Proposal::new(ProposalId { node, life: 1, seq }, vec![seq as u8; 4].into())
}

pub fn name(node: NodeId) -> Name {
    Name::new(node, GroupId(1), Role::Outside)
}

pub fn drained<C: Core>(core: &mut C, mut out: Out<C>) -> Vec<C::Outbound> {
    while std::mem::take(&mut out.drain) {
        core.on_drained(&mut out);
    }
    core.invariants();
    assert!(out.alarms.is_empty(), "{:?}", out.alarms);
    out.sends
}

pub fn say<C: Core>(core: &mut C, from: NodeId, message: C::Inbound) -> Vec<C::Outbound> {
    let mut out = Out::default();
    core.on_message(name(from), message, &mut out);
    drained(core, out)
}

pub fn wake<C: Core>(core: &mut C, timer: C::Timer) -> Vec<C::Outbound> {
    let mut out = Out::default();
    core.on_timer(timer, &mut out);
    drained(core, out)
}

/// Returns a proposer whose learner is at `position`.
pub fn proposer(me: NodeId, position: Position) -> Proposer {
    let ms = Duration::from_millis;
    let timing = Timing {
        retry: ms(100),
        campaign: ms(100),
        backoff_max: ms(700),
        linger: ms(5),
        resend: ms(40),
        hurry: ms(20),
    };
    let (formation, limits) = (of(&[1, 2, 3]), Limits::default());
    let me = member(me, 1);
    let mut proposer = Proposer::new(Config { me, formation, mode: Mode::Log, limits, timing });
    proposer.start(&mut Out::default());
    say(
        &mut proposer,
        me.node,
        Message::Answer(Answer::Promised { promised: Ballot::NONE, fenced: Fenced::default() }),
    );
    knows(&mut proposer, me.node, position);
    proposer
}

/// Reports `position` to a proposer, as its learner would.
pub fn knows(proposer: &mut Proposer, me: NodeId, position: Position) -> Vec<Outbound> {
    let known = Slot(position.index.0 + 1);
    let mut said = say(proposer, me, Message::Notice(Notice::Members(position)));
    let decided = Notice::Decided { slots: vec![], below: known, known };
    said.extend(say(proposer, me, Message::Notice(decided)));
    said
}

pub fn promise(ballot: Ballot, votes: Vec<(Slot, Vote)>) -> Message {
    let (from, below, forgotten) = (Slot(1), None, Slot(0));
    Message::Answer(Answer::Promise { ballot, from, below, votes, forgotten })
}

pub fn accepted(ballot: Ballot, round: u64) -> Message {
    Message::Answer(Answer::Accepted { ballot, round: Round(round) })
}

/// Returns a leader that was elected with promises from `voters`.
pub fn leader(me: NodeId, position: Position, voters: &[NodeId]) -> Proposer {
    let mut leader = proposer(me, position);
    say(&mut leader, me, Message::Log(Request::Propose(command(me, 1))));
    let ballot = leader.highest();
    for voter in voters {
        say(&mut leader, *voter, promise(ballot, vec![]));
    }
    assert!(leader.leads());
    leader
}

/// A learner that has just started, and whose acceptor has not answered yet.
pub fn fresh_learner(me: NodeId, told: Configuration) -> Learner {
    let ms = Duration::from_millis;
    let timing = LearnerTiming {
        fetch_after: ms(10),
        fetch_after_max: ms(500),
        done_after: ms(10),
        done_after_max: ms(2000),
    };
    Learner::new(me, told, Mode::Log, timing)
}

/// Builds the acceptor's reply to Recall.
pub fn recalled(votes: Vec<(Slot, Vote)>, forgotten: u64) -> ToLearner {
    let (marks, forgotten) = (vec![], Slot(forgotten));
    ToLearner::Report(Report::Recalled { votes, marks, forgotten })
}

/// Returns a learner whose acceptor has never voted and whose rsm has subscribed from `next`.
pub fn learner(me: NodeId, told: Configuration, next: u64) -> Learner {
    let mut learner = fresh_learner(me, told);
    say(&mut learner, me, recalled(vec![], 0));
    say(&mut learner, me, ToLearner::Log(Request::Subscribe { from: Index(next) }));
    learner
}
