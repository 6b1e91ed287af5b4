//! ACCEPTOR-5: a new member does not promise, vote or confirm until its state is durable.

use quorate_acceptor::{
    Acceptor, Answer, Ballot, Message, Outbound, Progress, Record, Round, Slot,
};
use quorate_protocol::{Core, GroupId, Incarnation, Member, Name, NodeId, Out, Role};

fn ballot() -> Ballot {
    Ballot::new(1, Member { node: NodeId(1), incarnation: Incarnation(1) })
}

fn say(acceptor: &mut Acceptor, message: Message) -> (Vec<Outbound>, Vec<Record>) {
    let mut out = Out::default();
    let from = Name::new(NodeId(1), GroupId(1), Role::Proposer);
    acceptor.on_message(from, message, &mut out);
    acceptor.invariants();
    let said = out.sends_at_once.into_iter().chain(out.sends);
    (said.collect(), out.records)
}

fn questions() -> [Message; 3] {
    let (ballot, round, progress) = (ballot(), Round(1), Progress::default());
    [
        Message::Prepare { ballot, from: Slot(1) },
        Message::Accept { ballot, round, entries: vec![(Slot(1), None)], progress },
        Message::Confirm { ballot, id: 1 },
    ]
}

#[test]
fn new_acceptor_does_not_vote_until_its_state_is_durable() {
    let mut newcomer = Acceptor::recover([]).of_newcomer();
    for question in questions() {
        let (said, written) = say(&mut newcomer, question);
        assert!(said.is_empty() && written.is_empty(), "{said:?} {written:?}");
    }
    // The local proposer still gets a reply: no ballot is promised.
    let (said, _) = say(&mut newcomer, Message::AskPromised);
    assert!(matches!(
        said[..],
        [Outbound::Answer(_, Answer::Promised { promised: Ballot::NONE, .. })]
    ));
    let (_, written) = say(&mut newcomer, Message::Intact);
    assert!(matches!(written[..], [Record::HardState { intact: true, .. }]), "{written:?}");
    let mut restarted = Acceptor::recover(written).of_newcomer();
    for acceptor in [&mut newcomer, &mut restarted] {
        for question in questions() {
            assert!(!say(acceptor, question).0.is_empty());
        }
    }
    // The intact flag survives a segment rollover.
    let mut later = Acceptor::recover([restarted.hard_state()]).of_newcomer();
    assert!(!say(&mut later, Message::Confirm { ballot: ballot(), id: 2 }).0.is_empty());
    // A founding member does not wait.
    assert!(!say(&mut Acceptor::recover([]), questions()[0].clone()).0.is_empty());
}
