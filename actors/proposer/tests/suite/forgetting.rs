//! Tests slots that only some acceptors have forgotten. No such slot gets a second value, and a
//! node that needs one is referred to a checkpoint.

use crate::by_hand::{N1, N2, N3, at, member, of, say};
use quorate_acceptor::{
    Acceptor, Answer, Ballot, Entry, Message as ToAcceptor, Outbound as AcceptorSays, Progress,
    Round, Slot, Vote,
};
use quorate_learner::{Learner, Message as ToLearner, Outbound as LearnerSays};
use quorate_proposer::{Message, Outbound, Proposer};
use quorate_protocol::{
    NodeId,
    log::{Event, Index, Position, Proposal, ProposalId, Request},
    planted_bugs::{Bug, plant},
};

fn ballot(round: u64, node: NodeId) -> Ballot {
    Ballot::new(round, member(node, 1))
}

fn proposal(seq: u64) -> Proposal {
    let id = ProposalId { node: N1, life: 1, seq };
    Proposal::new(id, vec![seq as u8; 10].into())
}

/// Returns a position in a log whose members have never changed.
fn formed(index: u64) -> Position {
    at(index, of(&[1, 2, 3]))
}

fn proposer() -> Proposer {
    crate::by_hand::proposer(N1, formed(0))
}

fn promise(ballot: Ballot, votes: Vec<(Slot, Vote)>, forgotten: u64) -> Message {
    let (from, below) = (Slot(1), None);
    let forgotten = Slot(forgotten);
    Message::Answer(Answer::Promise { ballot, from, below, votes, forgotten })
}

/// Returns the ballot, round and slots of every Accept in the output.
fn accepts(said: &[Outbound]) -> Vec<(Ballot, Round, Vec<u64>)> {
    let accept = |said: &Outbound| match said {
        Outbound::Acceptors(_, ToAcceptor::Accept { ballot, round, entries, .. }) => {
            Some((*ballot, *round, entries.iter().map(|(slot, _)| slot.0).collect()))
        }
        _ => None,
    };
    said.iter().filter_map(accept).collect()
}

#[test]
fn acceptor_casts_no_vote_in_forgotten_slots() {
    let mut acceptor = Acceptor::recover([]);
    say(&mut acceptor, N1, ToAcceptor::Forget { below: Slot(10) });
    let mut accept = |round, slots: &[u64]| {
        let entries: Vec<Entry> =
            slots.iter().map(|slot| (Slot(*slot), Some(proposal(*slot)))).collect();
        let (ballot, round, progress) = (ballot(1, N1), Round(round), Progress::default());
        say(&mut acceptor, N1, ToAcceptor::Accept { ballot, round, entries, progress })
    };
    let answered = |said: &[AcceptorSays]| match &said[0] {
        AcceptorSays::Answer(_, answer) => answer.clone(),
        other => panic!("{other:?}"),
    };
    let forgotten =
        |round| Answer::Forgotten { ballot: ballot(1, N1), round: Round(round), below: Slot(10) };
    assert_eq!(answered(&accept(1, &[8, 9])), forgotten(1));
    assert_eq!(answered(&accept(2, &[9, 10])), forgotten(2));
    let accepted = Answer::Accepted { ballot: ballot(1, N1), round: Round(3) };
    assert_eq!(answered(&accept(3, &[11])), accepted);
    let voted: Vec<u64> = acceptor.votes().keys().map(|slot| slot.0).collect();
    assert_eq!(voted, [10, 11]);
    let bytes = acceptor.bytes();
    assert!((20..200).contains(&bytes), "{bytes} bytes for two votes");
    say(&mut acceptor, N1, ToAcceptor::Forget { below: Slot(12) });
    assert_eq!(acceptor.bytes(), 0);
}

/// n1 leads in ballot 1 and proposes for slot 1. Meanwhile n2 and n3 choose a different value in
/// ballot 2, and n3 checkpoints and forgets the slot. If n3 replied Accepted, n1 would count that
/// and its own vote as a majority.
#[test]
fn reply_for_a_trimmed_slot_does_not_count_as_a_vote() {
    let mut proposer = proposer();
    let said = say(&mut proposer, N1, Message::Log(Request::Propose(proposal(1))));
    let first = proposer.highest();
    assert!(matches!(&said[0], Outbound::Acceptors(to, ToAcceptor::Prepare { .. }) if *to == [N1]));
    say(&mut proposer, N1, promise(first, vec![], 0));
    let said = say(&mut proposer, N2, promise(first, vec![], 0));
    assert_eq!(accepts(&said), [(first, Round(1), vec![1])]);
    let accepted = Answer::Accepted { ballot: first, round: Round(1) };
    say(&mut proposer, N1, Message::Answer(accepted));

    let answer = Answer::Forgotten { ballot: first, round: Round(1), below: Slot(10) };
    let said = say(&mut proposer, N3, Message::Answer(answer));
    let decides = |said: &Outbound| {
        matches!(said, Outbound::Learner(_, ToLearner::Decided { .. } | ToLearner::Inform { .. }))
    };
    assert!(!said.iter().any(decides), "{said:?}");
    assert!(!proposer.leads(), "a higher ballot has been at work");

    // The next campaign learns of the forgotten slots and starts after them.
    let second = proposer.highest();
    assert!(second > first);
    say(&mut proposer, N1, promise(second, vec![(Slot(1), vote(first, 1))], 0));
    let said = say(&mut proposer, N3, promise(second, vec![(Slot(11), vote(first, 7))], 10));
    assert!(proposer.leads());
    assert_eq!(accepts(&said), [(second, Round(1), vec![10, 11]), (second, Round(2), vec![12])]);
    let inform = |said: &Outbound| {
        let below = Slot(10);
        matches!(said, Outbound::Learner(N1, ToLearner::Inform { progress, .. })
            if *progress == Progress { through: Round(0), below })
    };
    assert!(said.iter().any(inform), "our own learner is behind, and must hear of it");
}

/// A vote for an earlier ballot arrives after the proposer leads again. Round numbers restart in
/// each ballot, so the vote would count for the wrong round.
#[test]
fn vote_for_an_earlier_ballot_does_not_count() {
    let chooses = |bug| {
        plant(bug);
        let mut proposer = proposer();
        say(&mut proposer, N1, Message::Log(Request::Propose(proposal(1))));
        let first = proposer.highest();
        for node in [N1, N2] {
            say(&mut proposer, node, promise(first, vec![], 0));
        }
        let answer = Answer::Forgotten { ballot: first, round: Round(1), below: Slot(1) };
        say(&mut proposer, N3, Message::Answer(answer));
        let second = proposer.highest();
        assert!(second > first && !proposer.leads());
        for node in [N1, N2] {
            say(&mut proposer, node, promise(second, vec![(Slot(1), vote(first, 1))], 0));
        }
        assert!(proposer.leads());
        let accepted = |ballot| Message::Answer(Answer::Accepted { ballot, round: Round(1) });
        say(&mut proposer, N1, accepted(second));
        let said = say(&mut proposer, N3, accepted(first));
        plant(None);
        said.iter().any(|said| matches!(said, Outbound::Learner(_, ToLearner::Decided { .. })))
    };
    assert!(!chooses(None));
    if cfg!(debug_assertions) {
        assert!(chooses(Some(Bug::FormerVoteCounted)));
    }
}

fn vote(ballot: Ballot, seq: u64) -> Vote {
    Vote { ballot, round: Round(1), value: Some(proposal(seq)) }
}

/// A Forgotten reply for a round that is already chosen is harmless.
#[test]
fn reply_for_a_trimmed_slot_is_harmless_once_the_value_is_chosen() {
    let mut proposer = proposer();
    say(&mut proposer, N1, Message::Log(Request::Propose(proposal(1))));
    let ballot = proposer.highest();
    say(&mut proposer, N1, promise(ballot, vec![], 0));
    say(&mut proposer, N2, promise(ballot, vec![], 0));
    for node in [N1, N2] {
        say(&mut proposer, node, Message::Answer(Answer::Accepted { ballot, round: Round(1) }));
    }
    let answer = Answer::Forgotten { ballot, round: Round(1), below: Slot(2) };
    say(&mut proposer, N3, Message::Answer(answer));
    assert!(proposer.leads());
}

/// A slot recovered in phase 1 is not yet accepted, but a later slot is. The learner may know the
/// first from another ballot, and the second is then applied and acknowledged. So a read must wait
/// for both.
#[test]
fn read_waits_for_slots_chosen_beyond_a_gap() {
    let mut proposer = proposer();
    say(&mut proposer, N1, Message::Log(Request::Propose(proposal(1))));
    let ballot = proposer.highest();
    say(&mut proposer, N1, promise(ballot, vec![(Slot(1), vote(Ballot::NONE, 7))], 0));
    let said = say(&mut proposer, N2, promise(ballot, vec![], 0));
    assert_eq!(accepts(&said), [(ballot, Round(1), vec![1]), (ballot, Round(2), vec![2])]);
    for node in [N1, N2] {
        say(&mut proposer, node, Message::Answer(Answer::Accepted { ballot, round: Round(2) }));
    }
    let id = ProposalId { node: N1, life: 1, seq: 1 };
    let said = say(&mut proposer, N1, Message::Log(Request::ReadBarrier { id }));
    let asked = said.iter().find_map(|said| match said {
        Outbound::Acceptors(_, ToAcceptor::Confirm { id, .. }) => Some(*id),
        _ => None,
    });
    let confirmed = Answer::Confirmed { ballot, id: asked.expect("it asks") };
    say(&mut proposer, N1, Message::Answer(confirmed.clone()));
    let said = say(&mut proposer, N3, Message::Answer(confirmed));
    // No reply yet: if this leader failed after replying, no node would have a reason to fill the
    // gap.
    let answers = |said: &Outbound| matches!(said, Outbound::Log(Event::Barrier { .. }));
    assert!(!said.iter().any(answers), "{said:?}");
    let accepted = Answer::Accepted { ballot, round: Round(1) };
    say(&mut proposer, N1, Message::Answer(accepted.clone()));
    let said = say(&mut proposer, N2, Message::Answer(accepted));
    assert!(said.contains(&Outbound::Log(Event::Barrier { id, from: Index(3) })), "{said:?}");
}

fn learner() -> Learner {
    crate::by_hand::learner(N1, of(&[1, 2, 3]), 1)
}

fn entries(slots: std::ops::RangeInclusive<u64>) -> Vec<Entry> {
    slots.map(|slot| (Slot(slot), Some(proposal(slot)))).collect()
}

fn forget(saved: u64, below: u64) -> ToLearner {
    let saved = formed(saved);
    ToLearner::Log(Request::Forget { saved, below: Index(below) })
}

#[test]
fn learner_trims_its_log_at_its_checkpoint_despite_lagging_peers() {
    let mut learner = learner();
    say(&mut learner, N1, ToLearner::Decided { entries: entries(1..=20) });
    let said = say(&mut learner, N1, forget(15, 11));
    assert!(said.contains(&LearnerSays::Acceptor(ToAcceptor::Forget { below: Slot(11) })));
    assert_eq!((learner.forgotten(), learner.below()), (Slot(11), Slot(21)));
    let others = |said: &LearnerSays| matches!(said, LearnerSays::Learner(..));
    assert!(!said.iter().any(others), "nobody else is told: {said:?}");
    // A request for forgotten slots returns the forgotten boundary and no entries.
    let said = say(&mut learner, N2, ToLearner::Learn { from: Slot(5), below: Slot(21) });
    let (from, forgotten) = (Slot(5), Slot(11));
    let before = Some(formed(10));
    let taught = ToLearner::Taught { from, entries: vec![], forgotten, before };
    assert_eq!(said, [LearnerSays::Learner(N2, taught)]);
    let said = say(&mut learner, N2, ToLearner::Learn { from: Slot(11), below: Slot(13) });
    let taught = ToLearner::Taught {
        from: Slot(11),
        entries: entries(11..=12),
        forgotten,
        before: Some(formed(10)),
    };
    assert_eq!(said, [LearnerSays::Learner(N2, taught)]);
}

#[test]
fn lagging_learner_requests_a_checkpoint_and_resumes_after_it() {
    let mut learner = learner();
    say(&mut learner, N1, ToLearner::Decided { entries: entries(1..=3) });
    let (from, entries_of_none) = (Slot(4), vec![]);
    let taught = ToLearner::Taught {
        from,
        entries: entries_of_none,
        forgotten: Slot(11),
        before: Some(formed(10)),
    };
    let said = say(&mut learner, N2, taught.clone());
    let behind = Event::Behind { ask: N2, index: Index(10) };
    assert_eq!(said, [LearnerSays::Log(behind)]);
    // Slots chosen meanwhile are not delivered until the gap is filled.
    let said = say(&mut learner, N1, ToLearner::Decided { entries: entries(16..=17) });
    assert!(!said.iter().any(|said| matches!(said, LearnerSays::Log(_))), "{said:?}");
    say(&mut learner, N1, forget(15, 16));
    let said = say(&mut learner, N1, ToLearner::Log(Request::Subscribe { from: Index(16) }));
    let chosen = said.iter().find_map(|said| match said {
        LearnerSays::Log(Event::Chosen { entries, position }) => {
            Some((entries.iter().map(|chosen| chosen.index.0).collect(), position.index.0))
        }
        _ => None,
    });
    assert_eq!(chosen, Some((vec![16, 17], 17)));
    // The learner ignores a stale reply from before the checkpoint.
    assert_eq!(say(&mut learner, N2, taught), []);
}
