//! RAFT-10: two of three voters survive but cannot reach each other.

use crate::common::{Solo, append, appended, node, proposal, request_vote, vote};
use quorate_protocol::{
    Fenced,
    log::{Event, Request, Testimony},
    planted_bugs::{Bug, plant},
};
use quorate_raft::{LogIndex, Message, Record, Term, Timer, VoterState};

const THREE: &[u32] = &[1, 2, 3];

fn ask(solo: &mut Solo, request: Request) -> crate::common::StepOutput {
    let me = solo.me.0;
    solo.receive(me, Message::Log(request))
}

/// A voter whose election timer has expired.
fn left(me: u32, term: u64, log: &[u64]) -> Solo {
    let mut solo = Solo::with_log(me, THREE, term, log);
    solo.timer(Timer::Election);
    solo
}

/// Returns a voter's testimony about n3, which must wait for the disk.
fn testify(solo: &mut Solo) -> Option<Testimony> {
    let output = ask(solo, Request::Testify { lost: node(3) });
    assert!(output.at_once.iter().all(|o| !format!("{o:?}").contains("Testified")), "too early");
    output.events().into_iter().find_map(|event| match event {
        Event::Testified(testimony) => Some(testimony),
        _ => None,
    })
}

/// Whether a voter becomes leader and commits without messages from other peers.
fn goes_alone(solo: &mut Solo) -> bool {
    let campaign = solo.timer(Timer::Election);
    let lead = solo.durable(&campaign);
    solo.durable(&lead);
    let committed = solo.peer.commit() == solo.peer.log().last();
    assert_eq!(solo.peer.leads(), committed, "it leads, and commits nothing");
    committed
}

#[test]
fn peer_leads_alone_only_if_its_log_covers_the_testimony() {
    let testimony = testify(&mut left(1, 3, &[1, 2])).expect("it testifies");
    for (term, log, expected) in [
        (4, &[1, 2, 4][..], true),
        (3, &[1, 2], true),
        // The log is not up to date.
        (4, &[1], false),
        (4, &[1, 1, 1, 1], false),
        // n2 may have been leader after n1 testified, counting n1 and n3.
        (2_000_000, &[1, 2, 4], false),
    ] {
        let mut solo = left(2, term, log);
        ask(&mut solo, Request::TakeTestimony(testimony.clone()));
        assert_eq!(goes_alone(&mut solo), expected, "{log:?} in {term}");
    }
    if cfg!(debug_assertions) {
        let mut lacks = left(2, 4, &[1]);
        plant(Some(Bug::TestimonyNotCompared));
        ask(&mut lacks, Request::TakeTestimony(testimony.clone()));
        plant(None);
        assert!(goes_alone(&mut lacks), "the planted error is found here");
    }
    // A peer with a different set of voters ignores the testimony.
    let mut stranger = Solo::with_log(2, &[2, 3, 4], 4, &[1, 2, 4]);
    ask(&mut stranger, Request::TakeTestimony(testimony.clone()));
    assert!(!goes_alone(&mut stranger));
    let garbage = Testimony { known: vec![7; 9].into(), ..testimony };
    let mut solo = left(2, 4, &[1, 2, 4]);
    ask(&mut solo, Request::TakeTestimony(garbage));
    assert_eq!(solo.alarms.len(), 1);
    assert!(!goes_alone(&mut solo));
}

#[test]
fn only_one_of_two_testifying_peers_leads_alone() {
    let (mut one, mut two) = (left(1, 3, &[1, 2]), left(2, 4, &[1, 2]));
    let (first, second) = (testify(&mut one).unwrap(), testify(&mut two).unwrap());
    ask(&mut one, Request::TakeTestimony(second));
    ask(&mut two, Request::TakeTestimony(first.clone()));
    assert!(goes_alone(&mut one) && !goes_alone(&mut two));
    // A sole survivor stays leader and no longer testifies.
    one.timer(Timer::Quorum);
    assert!(one.peer.leads(), "it needs nobody");
    assert_eq!(testify(&mut one), None, "a leader needs no testimony");
}

/// A disk that was believed to be lost may be back.
#[test]
fn testimonies_about_two_different_members_let_no_peer_lead_alone() {
    let of = |solo: &mut Solo, lost: u32| {
        let output = ask(solo, Request::Testify { lost: node(lost) });
        output.events().into_iter().find_map(|event| match event {
            Event::Testified(testimony) => Some(testimony),
            _ => None,
        })
    };
    // n2 has testified that n1 is lost, and n1 testifies that n3 is lost.
    let mut two = left(2, 4, &[1, 2]);
    of(&mut two, 1).expect("it testifies");
    let late = testify(&mut left(1, 5_000_000, &[1, 2])).unwrap();
    ask(&mut two, Request::TakeTestimony(late.clone()));
    assert!(!goes_alone(&mut two));
    let mut other = left(2, 4, &[1, 2]);
    ask(&mut other, Request::TakeTestimony(late));
    assert!(goes_alone(&mut other), "it has not");
    // n1 testified that n2 is lost, then that n3 is lost. n2 has returned.
    let mut one = left(1, 3, &[1, 2]);
    of(&mut one, 2).expect("it testifies");
    one.timer(Timer::Election);
    let both = testify(&mut one).unwrap();
    let mut two = left(2, 4, &[1, 2]);
    ask(&mut two, Request::TakeTestimony(both));
    assert!(!goes_alone(&mut two));
}

#[test]
fn vote_of_a_peer_fenced_by_another_voter_does_not_count() {
    for (buries, wins) in [(false, true), (true, false)] {
        let mut solo = Solo::with_log(4, &[1, 2, 3, 4], 3, &[1]);
        solo.timer(Timer::Election);
        let mut fenced = Fenced::default();
        if buries {
            fenced.fence(node(3));
        }
        let (term, pre_vote, granted) = (Term(4), true, true);
        solo.receive(1, Message::Vote { term, pre_vote, granted, fenced });
        solo.receive(3, vote(4, true, true));
        assert_eq!(solo.peer.term() == Term(4), wins, "it campaigns");
    }
}

#[test]
fn lone_leader_appends_no_client_command_until_another_voter_replies() {
    let testimony = testify(&mut left(1, 3, &[1, 2])).unwrap();
    let mut solo = left(2, 4, &[1, 2, 4]);
    ask(&mut solo, Request::TakeTestimony(testimony));
    assert!(goes_alone(&mut solo));
    let last = solo.peer.log().last();
    ask(&mut solo, Request::Propose(proposal(2, 1)));
    ask(&mut solo, Request::Offer(proposal(2, 2)));
    assert_eq!(solo.peer.log().last(), last);
    let term = solo.peer.term().0;
    let output = solo.receive(1, appended(term, 1, last.0));
    assert!(solo.peer.log().last() > last, "n1 is back");
    // n1 may disconnect again. One disk is not enough to commit.
    solo.durable(&output);
    assert_eq!(solo.peer.commit(), last);
    solo.receive(1, appended(term, 2, solo.peer.log().last().0));
    assert_eq!(solo.peer.commit(), solo.peer.log().last());
}

#[test]
fn fenced_peer_is_ignored_even_after_a_restart() {
    let mut solo = left(1, 3, &[1, 2]);
    testify(&mut solo).unwrap();
    let term = solo.peer.term().0;
    let hard_state = solo.records.last().cloned().unwrap();
    assert!(matches!(&hard_state, Record::HardState { fenced, .. } if fenced.holds(node(3))));
    let voted = Record::Voted { term: Term(3), voted_for: None };
    let entries = Record::Appended { from: LogIndex(1), entries: crate::common::entries(&[1, 2]) };
    let restarted = Solo::new(1, THREE, vec![voted, entries, hard_state]);
    for mut solo in [solo, restarted] {
        assert_eq!(solo.peer.term().0, term);
        let output = solo.receive(3, request_vote(term + 1, (9, 9), false));
        assert!(output.messages().is_empty() && solo.peer.term().0 == term);
        assert!(solo.receive(3, append(term + 1, (2, 2), vec![], 0)).messages().is_empty());
        // The lost voter's pre-vote and vote do not count.
        solo.timer(Timer::Election);
        solo.receive(3, vote(term + 1, true, true));
        assert_eq!(solo.peer.term().0, term);
        solo.receive(2, vote(term + 1, true, true));
        assert_eq!(solo.peer.term().0, term + 1, "n2 is heard");
    }
}

#[test]
fn peer_does_not_testify_with_a_live_leader_or_right_after_starting() {
    let mut solo = Solo::with_log(1, THREE, 3, &[1, 2]);
    assert_eq!(testify(&mut solo), None, "it has just begun");
    solo.receive(2, append(3, (2, 2), vec![], 0));
    assert_eq!(testify(&mut solo), None, "n2 leads");
    let mut five = Solo::with_log(1, &[1, 2, 3, 4, 5], 3, &[1]);
    five.timer(Timer::Election);
    assert_eq!(testify(&mut five), None, "four are left of five");
    let known = testify(&mut left(1, 3, &[1, 2]))
        .map(|testimony| testimony.decode::<VoterState>().unwrap());
    let known = known.expect("nobody answers it");
    assert_eq!((known.last_log_index, known.last_log_term), (LogIndex(2), Term(2)));
    assert!(known.term > Term(1000), "far above all that it knows of");
}
