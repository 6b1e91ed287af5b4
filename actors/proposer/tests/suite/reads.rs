//! Tests whom a leader asks to confirm a read.

use quorate_acceptor::{Answer, Message as ToAcceptor};
use quorate_proposer::{Message, Outbound, Proposer, Timer};
use quorate_protocol::{
    NodeId,
    log::{Event, ProposalId, Request},
};

use crate::by_hand::{N1, N2, N3, accepted, at, command, leader, of, say, wake};

fn asked(said: &[Outbound]) -> Vec<NodeId> {
    let to = said.iter().filter_map(|said| match said {
        Outbound::Acceptors(to, ToAcceptor::Confirm { .. }) => Some(to.clone()),
        _ => None,
    });
    let mut all: Vec<NodeId> = to.flatten().collect();
    all.sort();
    all
}

/// Begins a read, and returns whom the leader asks.
fn read(leader: &mut Proposer, seq: u64) -> Vec<NodeId> {
    let id = ProposalId { node: N1, life: 9, seq };
    asked(&say(leader, N1, Message::Log(Request::ReadBarrier { id })))
}

/// Returns whether the confirmation ends a read.
fn confirm(leader: &mut Proposer, from: NodeId, id: u64) -> bool {
    let answer = Answer::Confirmed { ballot: leader.highest(), id };
    let said = say(leader, from, Message::Answer(answer));
    said.iter().any(|said| matches!(said, Outbound::Log(Event::Barrier { .. })))
}

fn accept(leader: &mut Proposer, from: NodeId, round: u64) -> Vec<Outbound> {
    let ballot = leader.highest();
    say(leader, from, accepted(ballot, round))
}

/// A leader whose first round all have accepted. N3 has confirmed its first read.
fn leader_with_a_witness() -> Proposer {
    let mut leader = leader(N1, at(0, of(&[1, 2, 3])), &[N1, N2]);
    for node in [N1, N2, N3] {
        accept(&mut leader, node, 1);
    }
    assert_eq!(read(&mut leader, 1), [N1, N2, N3]);
    assert_eq!([N1, N3].map(|node| confirm(&mut leader, node, 1)), [false, true]);
    leader
}

#[test]
fn read_asks_only_the_quickest_majority_until_that_falls_silent() {
    let mut leader = leader_with_a_witness();
    assert_eq!(read(&mut leader, 2), [N1, N3]);
    assert!(!confirm(&mut leader, N1, 2));
    assert_eq!(asked(&wake(&mut leader, Timer::Linger)), [N2]);
    assert!(confirm(&mut leader, N2, 2));
    assert_eq!(read(&mut leader, 3), [N1, N2]);
}

#[test]
fn read_asks_all_members_if_the_quickest_is_down_or_stores_votes() {
    let write = Message::Log(Request::Propose(command(N1, 2)));
    for hindrance in [Message::LinkDown(N3), write] {
        let mut leader = leader_with_a_witness();
        say(&mut leader, N1, hindrance);
        assert_eq!(read(&mut leader, 2), [N1, N2, N3]);
    }
}

#[test]
fn writes_do_not_postpone_asking_the_spared_members() {
    let mut leader = leader_with_a_witness();
    assert_eq!(read(&mut leader, 2), [N1, N3]);
    say(&mut leader, N1, Message::Log(Request::Propose(command(N1, 2))));
    accept(&mut leader, N1, 2);
    assert_eq!(asked(&accept(&mut leader, N2, 2)), [N2]);
}
