//! A promise never decreases, even across crashes (ACCEPTOR-1). The acceptor persists a higher
//! promise before it replies.

use quorate_acceptor::{
    Acceptor, Answer, Ballot, Entry, Message, Outbound, Progress, Record, Report, Round, Slot,
};
use quorate_protocol::{
    Core, GroupId, Incarnation, Member, Name, NodeId, Out, Role,
    log::{Proposal, ProposalId},
};

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);

fn ballot(round: u64, node: NodeId) -> Ballot {
    Ballot::new(round, Member { node, incarnation: Incarnation(1) })
}

fn entries(slots: impl IntoIterator<Item = u64>) -> Vec<Entry> {
    let proposal = |slot| {
        let id = ProposalId { node: N1, life: 1, seq: slot };
        (Slot(slot), Some(Proposal::new(id, vec![slot as u8; 10].into())))
    };
    slots.into_iter().map(proposal).collect()
}

fn accept(ballot: Ballot, round: u64, slots: impl IntoIterator<Item = u64>) -> Message {
    let progress = Progress::default();
    Message::Accept { ballot, round: Round(round), entries: entries(slots), progress }
}

/// An acceptor and its persisted records. It may crash after any step.
#[derive(Default)]
struct Node {
    acceptor: Acceptor,
    disk: Vec<Record>,
}

impl Node {
    /// Handles one message and returns the replies. Asserts that a crash now would lose no promise.
    fn hear(&mut self, from: NodeId, message: Message) -> Vec<Answer> {
        let mut out = Out::default();
        let name = Name::new(from, GroupId(1), Role::Proposer);
        self.acceptor.on_message(name, message, &mut out);
        self.acceptor.invariants();
        self.disk.append(&mut out.records);
        let recovered = Acceptor::recover(self.disk.clone());
        recovered.invariants();
        assert_eq!(
            recovered.promised(),
            self.acceptor.promised(),
            "ACCEPTOR-1: a crash takes it back"
        );
        let answer = |said| match said {
            Outbound::Answer(_, answer) => Some(answer),
            Outbound::Heard(_) | Outbound::Report(_) => None,
        };
        out.sends.into_iter().filter_map(answer).collect()
    }
}

/// Every entry of the Accept is forgotten: no vote is cast, but its ballot is promised.
#[test]
fn accept_for_forgotten_slots_persists_its_ballot_as_a_promise() {
    let (first, second) = (ballot(1, N1), ballot(2, N2));
    let mut node = Node::default();
    node.hear(N1, accept(first, 1, 1..=3));
    node.hear(N1, Message::Forget { below: Slot(4) });
    let said = node.hear(N2, accept(second, 1, 2..=3));
    assert_eq!(
        said,
        [Answer::Forgotten { ballot: second, round: Round(1), below: Slot(4) }],
        "no vote is cast"
    );
    assert_eq!(node.acceptor.promised(), second);

    // The acceptor still rejects the lower ballot after a restart.
    node.acceptor = Acceptor::recover(node.disk.clone());
    let said = node.hear(N1, accept(first, 2, 4..=4));
    assert_eq!(said, [Answer::Nack { refused: first, promised: second }]);
}

/// A duplicate message is persisted once, whether it yields votes or only a promise.
#[test]
fn a_repeated_accept_writes_nothing() {
    let mut node = Node::default();
    let mut written_once = |message: Message| {
        let before = node.disk.len();
        node.hear(N1, message.clone());
        let written = node.disk.len();
        assert!(written > before, "{message} is remembered");
        node.hear(N1, message);
        assert_eq!(node.disk.len(), written);
    };
    written_once(accept(ballot(1, N1), 1, 1..=3));
    written_once(Message::Forget { below: Slot(4) });
    written_once(accept(ballot(2, N1), 1, 1..=3));
}

#[test]
fn missed_values_are_recorded_but_are_no_votes() {
    let mut node = Node::default();
    node.hear(N1, accept(ballot(1, N1), 1, 2..=2));
    node.hear(N1, Message::Forget { below: Slot(2) });
    assert_eq!(node.hear(N1, accept(Ballot::NONE, 0, 1..=3)), []);
    let Some(Record::Voted { entries: recorded, .. }) = node.disk.last() else {
        panic!("nothing is recorded: {:?}", node.disk);
    };
    assert_eq!(*recorded, entries([3]));
    for acceptor in [&node.acceptor, &Acceptor::recover(node.disk.clone())] {
        assert_eq!(Vec::from_iter(acceptor.votes().keys()), [&Slot(2)]);
    }
}

#[test]
fn restarted_acceptor_recalls_missed_values_until_they_are_forgotten() {
    let mut node = Node::default();
    node.hear(N1, accept(ballot(1, N1), 1, 2..=2));
    node.hear(N1, accept(Ballot::NONE, 0, 1..=3));
    let recalled = |node: &mut Node| {
        node.acceptor = Acceptor::recover(node.disk.clone());
        let mut out = Out::default();
        let learner = Name::new(N1, GroupId(1), Role::Learner);
        node.acceptor.on_message(learner, Message::Recall, &mut out);
        let [Outbound::Report(Report::Recalled { votes, .. })] = &out.sends[..] else {
            panic!("nothing is recalled");
        };
        Vec::from_iter(votes.iter().map(|(slot, vote)| (slot.0, vote.ballot)))
    };
    assert_eq!(recalled(&mut node), [(1, Ballot::NONE), (2, ballot(1, N1)), (3, Ballot::NONE)]);
    node.hear(N1, Message::Forget { below: Slot(3) });
    assert_eq!(recalled(&mut node), [(3, Ballot::NONE)]);
}

/// Testifying raises the promised round. At the maximum round, it would lower the promise instead.
#[test]
fn acceptor_sends_no_testimony_after_promising_the_maximum_ballot() {
    let mut node = Node::default();
    let last = ballot(u64::MAX, N2);
    node.hear(N2, Message::Prepare { ballot: last, from: Slot(1) });
    assert_eq!(node.hear(N1, Message::Testify { lost: N2, above: 1000 }), []);
    assert_eq!(node.acceptor.promised(), last);
}
