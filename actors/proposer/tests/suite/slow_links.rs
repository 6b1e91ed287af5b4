//! Values that fill a link depose neither a leader nor a candidate.

use quorate_acceptor::{Answer, Ballot, Slot};
use quorate_learner::Notice;
use quorate_proposer::{Message, Outbound, Proposer, Timer};
use quorate_protocol::{NodeId, WireMessage, log::Request};

use crate::by_hand::{N1, N2, N3, at, command, member, of, promise, proposer, say, wake};

/// Returns a proposer that has a proposal, and has seen `ballot`.
fn waiting(me: NodeId, ballot: Ballot) -> Proposer {
    let mut proposer = proposer(me, at(0, of(&[1, 2, 3])));
    say(&mut proposer, me, Message::Answer(Answer::heard(ballot)));
    say(&mut proposer, me, Message::Log(Request::Propose(command(me, 1))));
    proposer
}

#[test]
fn probe_overtakes_the_values_that_are_sent_again() {
    let mut follower = waiting(N2, Ballot::new(1, member(N1, 1)));
    // The first timeout began before the proposal.
    assert_eq!(wake(&mut follower, Timer::Retry), []);
    let said = wake(&mut follower, Timer::Retry);
    let forwards = said.iter().filter_map(|said| match said {
        Outbound::Proposer(N1, message @ Message::Forward { proposals, barrier, .. }) => {
            Some((proposals.len(), barrier.is_some(), message.is_urgent()))
        }
        _ => None,
    });
    assert_eq!(Vec::from_iter(forwards), [(0, true, true), (1, false, false)]);
}

#[test]
fn follower_waits_for_as_long_as_a_candidate_gets_parts_of_promises() {
    let mut candidate = waiting(N1, Ballot::NONE);
    let ballot = candidate.highest();
    say(&mut candidate, N1, promise(ballot, vec![]));
    let mut follower = waiting(N2, ballot);
    for slot in 1..20 {
        let (from, below) = (Slot(slot), Some(Slot(slot + 1)));
        let part = Answer::Promise { ballot, from, below, votes: vec![], forgotten: Slot(0) };
        for said in say(&mut candidate, N3, Message::Answer(part)) {
            if let Outbound::Proposer(N2, message) = said {
                say(&mut follower, N1, message);
            }
        }
        wake(&mut follower, Timer::Retry);
        say(&mut follower, N2, Message::Notice(Notice::Missing { from: Slot(1), before: None }));
        assert_eq!(follower.highest(), ballot, "after part {slot}");
    }
    wake(&mut follower, Timer::Retry);
    assert_eq!(follower.highest(), ballot, "it may be cut off");
    say(&mut follower, N3, Message::Answer(Answer::Confirmed { ballot, id: 0 }));
    wake(&mut follower, Timer::Retry);
    assert!(follower.highest() > ballot);
}
