//! Helpers for testing peers without actors: message and record builders, a single peer, and a
//! small group.

#![allow(dead_code, unreachable_pub, reason = "each test binary uses its own part of this")]

mod solo;
mod world;

use std::{collections::BTreeSet, time::Duration};

use quorate_protocol::{
    Configuration, Fenced, GroupId, Name, NodeId, Role,
    log::{Proposal, ProposalId},
};
use quorate_raft::{Config, Entry, Limits, LogIndex, Match, Message, Payload, Peer, Term, Timing};

pub use solo::{Solo, StepOutput};
pub use world::World;

pub const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

pub fn timing() -> Timing {
    Timing {
        heartbeat: ms(50),
        election: (ms(150), ms(300)),
        linger: ms(5),
        retry: ms(100),
        resend_after: 1,
        hurry: (ms(20), ms(40)),
    }
}

pub fn node(number: u32) -> NodeId {
    NodeId(number)
}

pub fn set(numbers: &[u32]) -> BTreeSet<NodeId> {
    numbers.iter().copied().map(NodeId).collect()
}

pub fn name(node: NodeId) -> Name {
    Name::new(node, GroupId(1), Role::Raft)
}

pub fn config(me: u32, voters: &[u32]) -> Config {
    Config {
        me: NodeId(me),
        formation: Configuration::of(set(voters)),
        limits: Limits::default(),
        timing: timing(),
    }
}

pub fn proposal(node: u32, seq: u64) -> Proposal {
    let id = ProposalId { node: NodeId(node), life: 1, seq };
    Proposal::new(id, format!("{node}.{seq}").into_bytes().into())
}

/// An entry of this term: a command if it has a number, otherwise a no-op.
pub fn entry(term: u64, seq: Option<u64>) -> Entry {
    let payload = seq.map_or(Payload::NoOp, |seq| Payload::Command(proposal(9, seq)));
    Entry { term: Term(term), payload }
}

/// Entries of these terms, each a command; two logs with equal terms have equal entries.
pub fn entries(terms: &[u64]) -> Vec<Entry> {
    let numbered = terms.iter().zip(1..);
    numbered.map(|(term, log_index)| entry(*term, Some(term * 1000 + log_index))).collect()
}

/// The terms of a peer's log, from its base on.
pub fn terms(peer: &Peer) -> Vec<u64> {
    let log = peer.log();
    (log.base().log_index + 1..=log.last().0)
        .map(|log_index| log.term_at(LogIndex(log_index)).unwrap().0)
        .collect()
}

pub fn vote(term: u64, pre_vote: bool, granted: bool) -> Message {
    Message::Vote { term: Term(term), pre_vote, granted, fenced: Fenced::default() }
}

pub fn request_vote(term: u64, (last_term, last): (u64, u64), pre_vote: bool) -> Message {
    Message::RequestVote {
        term: Term(term),
        last_log_index: LogIndex(last),
        last_log_term: Term(last_term),
        pre_vote,
        transfer: false,
    }
}

pub fn append(
    term: u64,
    (prev, prev_term): (u64, u64),
    entries: Vec<Entry>,
    leader_commit: u64,
) -> Message {
    Message::AppendEntries {
        term: Term(term),
        prev_log_index: LogIndex(prev),
        prev_log_term: Term(prev_term),
        entries,
        leader_commit: LogIndex(leader_commit),
        round: 1,
    }
}

pub fn appended(term: u64, round: u64, through: u64) -> Message {
    Message::Appended { term: Term(term), round, result: Match::Through(LogIndex(through)) }
}
