//! Tests gaps below a chosen slot. The missing slots may never be announced, so the learner must
//! fetch them or have its proposer fill them.

use quorate_acceptor::{
    ALPHA, Answer, Ballot, Entry, Message as ToAcceptor, Progress, Report, Round, Slot, Vote,
};
use quorate_learner::{Message as ToLearner, Notice, Outbound as LearnerSays, Timer};
use quorate_proposer::{Message, Outbound};
use quorate_protocol::{
    NodeId,
    log::{Chosen, Event, Index, ProposalId, Request},
};

use crate::by_hand::{
    N1, N2, N3, accepted, at, fresh_learner, knows, learner, member, of, promise, proposer, say,
    wake,
};

fn no_ops(slots: std::ops::Range<u64>) -> Vec<Entry> {
    slots.map(|slot| (Slot(slot), None)).collect()
}

fn handed_over(said: &[LearnerSays]) -> Vec<u64> {
    let entries = said.iter().filter_map(|said| match said {
        LearnerSays::Log(Event::Chosen { entries, .. }) => Some(entries),
        _ => None,
    });
    entries.flatten().map(|Chosen { index, .. }| index.0).collect()
}

#[test]
fn learner_fetches_missing_slots_below_a_chosen_slot() {
    let mut learner = learner(N1, of(&[1, 2, 3]), 1);
    say(&mut learner, N1, ToLearner::Decided { entries: no_ops(4..6) });
    let mut said = wake(&mut learner, Timer::Fetch);
    let mut asked = vec![];
    for _ in 0..8 {
        let question = said.iter().find_map(|said| match said {
            LearnerSays::Learner(to, ToLearner::Learn { from, below }) => {
                Some((*to, *from, *below))
            }
            _ => None,
        });
        let (to, from, below) = question.expect("it asks again");
        assert_eq!((from, below), (Slot(1), Slot(6)));
        asked.push(to);
        let (entries, forgotten, before) = (vec![], Slot(0), None);
        say(&mut learner, to, ToLearner::Taught { from, entries, forgotten, before });
        said = wake(&mut learner, Timer::Fetch);
        if said.contains(&LearnerSays::Proposer(N1, Notice::Gap)) {
            assert!([N2, N3].iter().all(|other| asked.contains(other)), "{asked:?}");
            return;
        }
    }
    panic!("nobody knows, and nobody is to see to it");
}

/// Any leader recovers the chosen slots and fills the rest.
#[test]
fn log_gap_makes_the_proposer_campaign_if_there_is_no_leader() {
    let mut proposer = proposer(N1, at(0, of(&[1, 2, 3])));
    let said = say(&mut proposer, N1, Message::Notice(Notice::Gap));
    let campaigns =
        |said: &Outbound| matches!(said, Outbound::Acceptors(_, ToAcceptor::Prepare { .. }));
    assert!(said.iter().any(campaigns), "nobody has ever led: {said:?}");
}

/// Phase 1 recovers slots beyond the known configuration window. The learner receives them all from
/// peers before they are proposed again. So no round of this leader marks them as chosen.
#[test]
fn read_does_not_wait_for_slots_already_learned_from_peers() {
    let mut leader = proposer(N1, at(0, of(&[1, 2, 3])));
    let barrier = ProposalId { node: N1, life: 1, seq: 7 };
    say(&mut leader, N1, Message::Log(Request::ReadBarrier { id: barrier }));
    let ballot = leader.highest();
    let former = Ballot { round: 1, proposer: Some(member(N3, 1)) };
    let shown = ALPHA + 50;
    let vote = |slot| (Slot(slot), Vote { ballot: former, round: Round(slot), value: None });
    say(&mut leader, N1, promise(ballot, vec![]));
    say(&mut leader, N2, promise(ballot, (1..=shown).map(vote).collect()));
    assert!(leader.leads());

    let mut said = knows(&mut leader, N1, at(shown, of(&[1, 2, 3])));
    for node in [N1, N2] {
        said.extend(say(&mut leader, node, accepted(ballot, 1)));
        let confirmed = Answer::Confirmed { ballot, id: 1 };
        said.extend(say(&mut leader, node, Message::Answer(confirmed)));
    }
    let answer = Event::Barrier { id: barrier, from: Index(shown + 1) };
    assert!(said.contains(&Outbound::Log(answer)), "{said:?}");
}

/// The rsm received slot 1 before the learner restarted. That slot determines the members, and may
/// exist only in a checkpoint.
#[test]
fn learner_delivers_chosen_slots_once_it_knows_the_members() {
    let formed = of(&[1, 2, 3]);
    let taught = |node: NodeId| {
        let (from, entries, forgotten) = (Slot(1), vec![], Slot(0));
        let before = Some(at(1, of(&[1, 2, 3])));
        (node, ToLearner::Taught { from, entries, forgotten, before })
    };
    let saved = Request::Forget { saved: at(1, formed), below: Index(1) };
    for (from, message) in [taught(N2), (N1, ToLearner::Log(saved))] {
        let mut learner = learner(N1, of(&[1, 2, 3]), 2);
        let said = say(&mut learner, N1, ToLearner::Decided { entries: no_ops(2..5) });
        assert_eq!(handed_over(&said), [0; 0], "it is not known who the members are");
        assert_eq!(handed_over(&say(&mut learner, from, message)), [2, 3, 4]);
    }
}

/// An acceptor marks a round as chosen as soon as it learns of it. It may reply to Recall before it
/// reports a vote of that round.
#[test]
fn restarted_learner_recovers_a_chosen_slot_from_its_acceptor() {
    let mut learner = fresh_learner(N1, of(&[1, 2, 3]));
    let ballot = Ballot { round: 1, proposer: Some(member(N2, 1)) };
    let (entries, progress) = (no_ops(1..2), Progress { through: Round(0), below: Slot(1) });
    let voted = Report::Voted { ballot, round: Round(1), entries, progress };
    say(&mut learner, N1, ToLearner::Report(voted));
    assert_eq!(learner.below(), Slot(1), "one vote decides nothing");
    let (votes, marks, forgotten) = (vec![], vec![(ballot, Round(1))], Slot(0));
    say(&mut learner, N1, ToLearner::Report(Report::Recalled { votes, marks, forgotten }));
    assert_eq!(learner.below(), Slot(2));
}
