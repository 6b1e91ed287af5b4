//! PROPOSER-8: two of three voters survive but cannot reach each other.

use crate::by_hand::{N1, N2, N3, at, command, member, name, of, proposer, say, wake};
use quorate_acceptor::{
    Acceptor, Answer, Ballot, Message as ToAcceptor, Outbound as AcceptorSays, Progress, Record,
    Round, Slot, VoterState,
};
use quorate_proposer::{Message, Outbound, Proposer, Timer};
use quorate_protocol::{
    Core, NodeId, Out,
    log::{Event, Request, Testimony},
    planted_bugs::{Bug, plant},
};

/// A proposer and its acceptor, with an instant disk. No other node replies.
struct Voter {
    me: NodeId,
    acceptor: Acceptor,
    proposer: Proposer,
    records: Vec<Record>,
    testified: Vec<Testimony>,
}

impl Voter {
    /// Creates a voter with votes for `slots` in a ballot of n1. It knows that all slots before
    /// `first` are chosen.
    fn new(me: NodeId, round: u64, slots: std::ops::RangeInclusive<u64>, first: u64) -> Voter {
        let entries = slots.map(|slot| (Slot(slot), Some(command(N1, slot)))).collect();
        let (ballot, through) = (Ballot::new(round, member(N1, 1)), Round(0));
        let voted = Record::Voted { ballot, round: Round(1), entries, through };
        let acceptor = Acceptor::recover([voted.clone()]);
        let proposer = proposer(me, at(first - 1, of(&[1, 2, 3])));
        let mut voter = Voter { me, acceptor, proposer, records: vec![voted], testified: vec![] };
        let said = say(&mut voter.acceptor, me, ToAcceptor::AskPromised);
        voter.answers(said);
        voter
    }

    fn answers(&mut self, said: Vec<AcceptorSays>) {
        for said in said {
            if let AcceptorSays::Answer(to, answer) = said
                && to == self.me
            {
                self.hear(self.me, Message::Answer(answer));
            }
        }
    }

    fn hear(&mut self, from: NodeId, message: Message) {
        let said = say(&mut self.proposer, from, message);
        self.go_on(said);
    }

    fn go_on(&mut self, said: Vec<Outbound>) {
        for said in said {
            match said {
                Outbound::Acceptors(to, message) if to.contains(&self.me) => {
                    let mut out = Out::default();
                    self.acceptor.on_message(name(self.me), message, &mut out);
                    self.records.append(&mut out.records);
                    self.answers(out.sends);
                }
                Outbound::Log(Event::Testified(testimony)) => self.testified.push(testimony),
                _ => {}
            }
        }
    }

    /// Proposes a command and fires the timers, so the voter detects that it is isolated.
    fn left(mut self) -> Voter {
        let wanted = Message::Log(Request::Propose(command(self.me, 99)));
        self.hear(self.me, wanted);
        for _ in 0..3 {
            for timer in [Timer::Retry, Timer::Campaign, Timer::Resend] {
                let said = wake(&mut self.proposer, timer);
                self.go_on(said);
            }
        }
        self
    }

    fn testify(&mut self) -> Option<Testimony> {
        self.testify_of(N3)
    }

    fn testify_of(&mut self, lost: NodeId) -> Option<Testimony> {
        self.hear(self.me, Message::Log(Request::Testify { lost }));
        self.testified.pop()
    }

    fn told(mut self, testimony: &Testimony) -> Voter {
        self.hear(self.me, Message::Log(Request::TakeTestimony(testimony.clone())));
        self.left()
    }
}

#[test]
fn proposer_leads_alone_only_if_it_has_all_testified_votes() {
    // n1 has votes of round 5 in slots 3 and 4.
    let mut first = Voter::new(N1, 5, 3..=4, 3).left();
    let testimony = first.testify().expect("it testifies");
    assert!(!first.proposer.leads());
    for (round, slots, known, expected) in [
        (5, 3..=4, 3, true),
        (6, 3..=9, 3, true),
        // n2 knows that those slots are chosen.
        (6, 8..=9, 8, true),
        // n2 has no vote in slot 4, or an older one.
        (6, 3..=3, 3, false),
        (4, 3..=4, 3, false),
        // n2 has begun ballots since n1 testified, and they may have counted n3.
        (2_000_000, 3..=4, 3, false),
    ] {
        let voter = Voter::new(N2, round, slots.clone(), known).told(&testimony);
        assert_eq!(voter.proposer.leads(), expected, "round {round}, {slots:?}, known {known}");
    }
    if cfg!(debug_assertions) {
        plant(Some(Bug::TestimonyNotCompared));
        let lacks = Voter::new(N2, 6, 3..=3, 3).told(&testimony);
        plant(None);
        assert!(lacks.proposer.leads(), "the planted error is found here");
    }
    let garbage = Testimony { known: vec![7; 9].into(), ..testimony };
    let mut voter = Voter::new(N2, 6, 3..=4, 3);
    let mut out = Out::default();
    voter.proposer.on_message(name(N2), Message::Log(Request::TakeTestimony(garbage)), &mut out);
    assert_eq!(out.alarms.len(), 1);
    assert!(!voter.left().proposer.leads());
}

#[test]
fn only_one_of_two_testifying_proposers_leads_alone() {
    let mut one = Voter::new(N1, 5, 3..=4, 3).left();
    let mut two = Voter::new(N2, 50, 3..=4, 3).left();
    let (first, second) = (one.testify().unwrap(), two.testify().unwrap());
    let (one, two) = (one.told(&second), two.told(&first));
    assert!(!one.proposer.leads() && !two.proposer.leads(), "n2 has later votes, and n1 a promise");
    // n2 has nothing that n1 lacks.
    let mut two = Voter::new(N2, 5, 3..=4, 3).left();
    let second = loop {
        two = two.left();
        let testimony = two.testify().unwrap();
        if testimony.decode::<VoterState>().unwrap().promised > one.proposer.highest() {
            break testimony;
        }
    };
    let mut one = one.told(&second);
    let two = two.told(&first);
    assert!(one.proposer.leads() && !two.proposer.leads());
    assert_eq!(one.testify(), None, "it is not left any more");
}

/// A disk that was believed to be lost may be back.
#[test]
fn testimonies_about_two_different_members_let_no_proposer_lead_alone() {
    // n2 has testified that n1 is lost, and n1 testifies that n3 is lost.
    let mut two = Voter::new(N2, 5, 3..=4, 3).left();
    two.testify_of(N1).expect("it testifies");
    let late = Voter::new(N1, 5_000_000, 3..=4, 3).left().testify().unwrap();
    assert!(!two.told(&late).proposer.leads());
    assert!(Voter::new(N2, 5_000_000, 3..=4, 3).told(&late).proposer.leads(), "it has not");
    // n1 has testified about n2 and then about n3. n2 returns.
    let mut one = Voter::new(N1, 5, 3..=4, 3).left();
    one.testify_of(N2).expect("it testifies");
    let both = one.left().testify().unwrap();
    assert!(!Voter::new(N2, 5, 3..=4, 3).told(&both).proposer.leads());
}

#[test]
fn lone_leader_proposes_no_client_command_until_another_voter_replies() {
    let testimony = Voter::new(N1, 5, 3..=4, 3).left().testify().unwrap();
    let mut voter = Voter::new(N2, 5, 3..=4, 3).told(&testimony);
    assert!(voter.proposer.leads());
    let wanted = command(N2, 99);
    let voted = |voter: &Voter| {
        let votes = voter.acceptor.votes().values();
        votes.filter(|vote| vote.value.as_ref() == Some(&wanted)).count()
    };
    assert_eq!(voted(&voter), 0);
    let ballot = voter.proposer.highest();
    voter.hear(N1, Message::Answer(Answer::Accepted { ballot, round: Round(1) }));
    assert_eq!(voted(&voter), 1, "n1 is back");
}

#[test]
fn fenced_member_is_ignored_even_after_a_restart() {
    let mut voter = Voter::new(N1, 5, 3..=4, 3).left();
    voter.testify().unwrap();
    let ballot = Ballot::new(9_000_000, member(N3, 1));
    let prepare = || ToAcceptor::Prepare { ballot, from: Slot(1) };
    let accept = || {
        let (round, progress) = (Round(1), Progress::default());
        ToAcceptor::Accept { ballot, round, entries: vec![(Slot(5), None)], progress }
    };
    let mut restarted = Acceptor::recover(voter.records.clone());
    for acceptor in [&mut voter.acceptor, &mut restarted] {
        assert!(say(acceptor, N3, prepare()).is_empty() && say(acceptor, N3, accept()).is_empty());
        assert_eq!(say(acceptor, N2, prepare()).len(), 1, "n2 is heard");
    }
    // A restarted proposer learns from its acceptor that n3 is fenced, and ignores n3's promise.
    let mut proposer = proposer(N1, at(2, of(&[1, 2, 3])));
    let told = say(&mut restarted, N1, ToAcceptor::AskPromised);
    let [AcceptorSays::Answer(_, told)] = &told[..] else { panic!("{told:?}") };
    say(&mut proposer, N1, Message::Answer(told.clone()));
    say(&mut proposer, N1, Message::Log(Request::Propose(command(N1, 1))));
    while proposer.highest().proposer != Some(member(N1, 1)) {
        wake(&mut proposer, Timer::Retry);
    }
    let ballot = proposer.highest();
    let promise = || {
        let (from, below, votes, forgotten) = (Slot(1), None, vec![], Slot(0));
        Message::Answer(Answer::Promise { ballot, from, below, votes, forgotten })
    };
    for (from, leads) in [(N1, false), (N3, false), (N2, true)] {
        say(&mut proposer, from, promise());
        assert_eq!(proposer.leads(), leads, "{from} has promised");
    }
}

#[test]
fn proposer_testifies_only_after_failing_to_reach_a_majority() {
    assert_eq!(Voter::new(N1, 5, 3..=4, 3).testify(), None, "it has asked for nothing");
    let mut leader = Voter::new(N1, 5, 3..=4, 3).left();
    let ballot = leader.proposer.highest();
    let (from, below, votes, forgotten) = (Slot(3), None, vec![], Slot(0));
    leader.hear(N2, Message::Answer(Answer::Promise { ballot, from, below, votes, forgotten }));
    assert!(leader.proposer.leads());
    assert_eq!(leader.testify(), None, "it has just begun to lead");
    assert!(leader.left().testify().is_some(), "nobody votes");
}
