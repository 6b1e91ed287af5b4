//! Each test checks one claim of the paper on a single peer and cites its section.

use crate::common::{
    Solo, append, appended, config, entries, entry, node, proposal, request_vote, terms, vote,
};
use quorate_protocol::{
    Configuration, Fenced, TimerRequest,
    log::{Event, Index, Position, Proposal, ProposalId, Request},
};
use quorate_raft::{LogIndex, Match, Message, Outbound, Peer, PeerRole, Record, Term, Timer};

const THREE: &[u32] = &[1, 2, 3];
const FIVE: &[u32] = &[1, 2, 3, 4, 5];

fn follower() -> Solo {
    Solo::with_log(1, THREE, 3, &[1, 2, 3])
}

/// A leader of term 4 with a durable log. No follower has acknowledged its no-op yet.
fn leader(voters: &[u32], log: &[u64]) -> Solo {
    let mut solo = Solo::with_log(1, voters, 3, log);
    let majority = &voters[1..=voters.len() / 2];
    let output = solo.elect(majority);
    solo.durable(&output);
    assert_eq!(solo.peer.term(), Term(4));
    solo
}

fn granted(output: &crate::common::StepOutput, to: u32) -> Option<bool> {
    output.to(to).iter().find_map(|message| match message {
        Message::Vote { granted, .. } => Some(*granted),
        _ => None,
    })
}

fn appends_to(output: &crate::common::StepOutput, to: u32) -> Vec<(u64, usize, u64)> {
    let appends = output.to(to).into_iter().filter_map(|message| match message {
        Message::AppendEntries { prev_log_index, entries, leader_commit, .. } => {
            Some((prev_log_index.0, entries.len(), leader_commit.0))
        }
        _ => None,
    });
    appends.collect()
}

fn round_of(output: &crate::common::StepOutput, to: u32) -> u64 {
    let rounds = output.to(to).into_iter().filter_map(|message| match message {
        Message::AppendEntries { round, .. } => Some(round),
        _ => None,
    });
    rounds.max().expect("something was sent")
}

fn result_of(output: &crate::common::StepOutput, to: u32) -> Match {
    let results = output.to(to).into_iter().filter_map(|message| match message {
        Message::Appended { result, .. } => Some(result),
        _ => None,
    });
    results.last().expect("an answer")
}

fn barrier(seq: u64) -> Request {
    Request::ReadBarrier { id: ProposalId { node: node(1), life: 1, seq } }
}

fn barriers(output: &crate::common::StepOutput) -> Vec<(u64, u64)> {
    let events = output.events().into_iter().filter_map(|event| match event {
        Event::Barrier { id, from } => Some((id.seq, from.0)),
        _ => None,
    });
    events.collect()
}

fn position(index: u64, log_index: u64, term: u64) -> Position {
    Position {
        index: Index(index),
        log_index,
        term,
        configuration: Configuration::of(crate::common::set(THREE)),
    }
}

// Terms and elections: sections 5.1 and 5.2.

/// Section 5.1: a request from an old term is rejected with the current term.
#[test]
fn request_from_an_old_term_is_rejected() {
    let mut solo = follower();
    let output = solo.receive(2, append(2, (3, 3), vec![], 0));
    assert!(matches!(output.to(2)[..], [Message::Appended { term: Term(3), round: 0, .. }]));
    assert_eq!(granted(&solo.receive(2, request_vote(2, (9, 9), false)), 2), Some(false));
    assert_eq!(solo.peer.term(), Term(3));
}

/// Section 5.1: a peer that sees a higher term enters it as a follower.
#[test]
fn peer_that_sees_a_higher_term_becomes_a_follower() {
    let mut solo = leader(THREE, &[1]);
    solo.receive(2, appended(9, 0, 0));
    assert_eq!((solo.peer.term(), solo.peer.status().role), (Term(9), PeerRole::Follower));
    let mut solo = follower();
    solo.timer(Timer::Election);
    solo.receive(2, append(7, (3, 3), vec![], 0));
    assert_eq!((solo.peer.term(), solo.peer.leader()), (Term(7), Some(node(2))));
}

/// Section 5.2: a follower campaigns after a timeout. It first runs a pre-vote (thesis, 9.6), which
/// leaves its term unchanged.
#[test]
fn follower_campaigns_after_an_election_timeout() {
    let mut solo = follower();
    let output = solo.timer(Timer::Election);
    assert!(output.records.is_empty());
    assert_eq!(solo.peer.term(), Term(3));
    let expected = request_vote(4, (3, 3), true);
    assert_eq!(output.messages(), [(node(2), expected.clone()), (node(3), expected)]);
    let output = solo.receive(3, vote(4, true, true));
    assert_eq!(solo.peer.term(), Term(4));
    assert_eq!(output.records, [Record::Voted { term: Term(4), voted_for: Some(node(1)) }]);
    assert_eq!(output.to(2), [request_vote(4, (3, 3), false)]);
    assert!(output.at_once.iter().all(|o| !matches!(o, Outbound::Peers(..))), "before the disk");
}

/// Section 5.2: a majority elects a leader, which sends its first message immediately. Its own vote
/// counts once it is durable.
#[test]
fn candidate_with_a_majority_becomes_leader() {
    let mut solo = Solo::with_log(1, FIVE, 3, &[1, 2, 3]);
    solo.timer(Timer::Election);
    solo.receive(2, vote(4, true, true));
    let campaign = solo.receive(3, vote(4, true, true));
    solo.receive(2, vote(4, false, true));
    solo.receive(2, vote(4, false, true));
    solo.receive(3, vote(4, false, true));
    assert!(!solo.peer.leads(), "two votes of five, one of them twice");
    let output = solo.durable(&campaign);
    assert!(solo.peer.leads());
    for other in 2..=5 {
        assert_eq!(appends_to(&output, other), [(3, 1, 0)], "n{other}");
    }
}

/// Section 5.2: one vote in a term, also after a crash.
#[test]
fn peer_votes_once_per_term_even_after_a_crash() {
    let mut solo = follower();
    let output = solo.receive(2, request_vote(4, (3, 3), false));
    assert_eq!(granted(&output, 2), Some(true));
    assert_eq!(granted(&solo.receive(3, request_vote(4, (3, 9), false)), 3), Some(false));
    assert_eq!(granted(&solo.receive(2, request_vote(4, (3, 3), false)), 2), Some(true), "again");
    let mut records = vec![Record::Appended { from: LogIndex(1), entries: entries(&[1, 2, 3]) }];
    records.extend(solo.records.clone());
    let mut again = Solo::new(1, THREE, records);
    assert_eq!(granted(&again.receive(3, request_vote(4, (3, 9), false)), 3), Some(false));
    assert_eq!(granted(&again.receive(2, request_vote(4, (3, 3), false)), 2), Some(true));
}

/// Section 5.2: a vote is answered only once it is durable.
#[test]
fn vote_is_sent_only_once_it_is_durable() {
    let output = follower().receive(2, request_vote(4, (3, 3), false));
    assert!(!output.records.is_empty());
    let at_once = output.at_once.iter().any(|outbound| matches!(outbound, Outbound::Peers(..)));
    assert!(!at_once, "{:?}", output.at_once);
}

/// Section 5.2: a candidate that hears the leader of its term follows it.
#[test]
fn a_candidate_yields_to_the_leader_of_its_term() {
    let mut solo = follower();
    solo.timer(Timer::Election);
    solo.receive(2, vote(4, true, true));
    solo.receive(3, append(4, (3, 3), vec![], 0));
    assert_eq!((solo.peer.term(), solo.peer.leader()), (Term(4), Some(node(3))));
}

/// Section 5.2: a term has one leader. A second leader raises an alarm and is ignored.
#[test]
fn second_leader_in_a_term_raises_an_alarm() {
    let mut solo = follower();
    solo.receive(2, append(3, (3, 3), vec![], 0));
    let output = solo.receive(3, append(3, (3, 3), vec![entry(3, Some(1))], 4));
    assert!(output.messages().is_empty() && solo.alarms.len() == 1, "{:?}", solo.alarms);
    let mut solo = leader(THREE, &[1]);
    solo.receive(3, append(4, (1, 1), vec![], 0));
    assert!(solo.peer.leads() && solo.alarms.len() == 1);
}

/// Section 5.4.1: no vote for a log that is less up to date: the later last term wins, then the
/// longer log.
#[test]
fn peer_denies_its_vote_to_a_less_up_to_date_log() {
    for (last, yes) in
        [((3, 3), true), ((3, 4), true), ((4, 1), true), ((3, 2), false), ((2, 9), false)]
    {
        for pre_vote in [true, false] {
            let output = follower().receive(2, request_vote(5, last, pre_vote));
            assert_eq!(granted(&output, 2), Some(yes), "{last:?}, pre-vote {pre_vote}");
        }
    }
}

/// Section 5.2: timeouts are drawn from a range, so that votes are rarely split.
#[test]
fn election_timeouts_are_drawn_from_a_range() {
    let solo = follower();
    let timing = crate::common::timing();
    let (at_least, at_most) = timing.election;
    assert_eq!(solo.timers[&Timer::Election], TimerRequest::Within { at_least, at_most });
    assert!(timing.heartbeat * 3 <= at_least && at_least * 2 <= at_most);
}

/// End of section 6: a peer ignores campaigns for the minimum timeout after a leader's message, so
/// removed members cannot disrupt it. Leadership transfers are exempt (thesis, 3.10).
#[test]
fn peer_ignores_vote_requests_while_it_hears_from_a_leader() {
    let mut solo = follower();
    solo.receive(2, append(3, (3, 3), vec![], 0));
    assert!(solo.receive(3, request_vote(9, (9, 9), false)).messages().is_empty());
    assert_eq!(granted(&solo.receive(3, request_vote(9, (9, 9), true)), 3), Some(false));
    assert_eq!(solo.peer.term(), Term(3));
    // The shortest timeout is over.
    solo.timer(Timer::Election);
    assert_eq!(granted(&solo.receive(3, request_vote(9, (9, 9), true)), 3), Some(true));
    assert_eq!(granted(&solo.receive(3, request_vote(9, (9, 9), false)), 3), Some(true));
    let mut solo = leader(THREE, &[1]);
    solo.receive(3, request_vote(9, (9, 9), false));
    assert!(solo.peer.leads());
    let asked = Message::RequestVote {
        term: Term(9),
        last_log_index: LogIndex(9),
        last_log_term: Term(9),
        pre_vote: false,
        transfer: true,
    };
    assert_eq!(granted(&solo.receive(3, asked), 3), Some(true));
}

// Replication: section 5.3.

/// Section 5.3 and thesis, 10.2.1: the leader sends entries before they are durable locally. Its
/// own copy counts only once it is durable.
#[test]
fn leader_replicates_entries_in_parallel_with_its_own_write() {
    let mut solo = leader(FIVE, &[1]);
    let output = solo.receive(1, Message::Log(Request::Offer(proposal(1, 1))));
    assert_eq!(
        output.events(),
        [Event::Offered { id: proposal(1, 1).id, at: Some((Index(2), 4)) }]
    );
    let mut sent = 0;
    for other in 2..=5 {
        solo.receive(other, appended(4, 1, 2));
        sent += usize::from(solo.peer.commit() == LogIndex(2));
    }
    assert!(sent > 0, "the no-op is committed");
    // Two of five peers have the command. The leader's copy would be the third.
    solo.receive(2, appended(4, 2, 3));
    solo.receive(3, appended(4, 2, 3));
    assert_eq!(solo.peer.commit(), LogIndex(2), "not durable here");
    solo.durable(&output);
    assert_eq!(solo.peer.commit(), LogIndex(3));
}

/// Section 5.3: an entry on a majority is committed, delivered, and announced with a later message.
#[test]
fn entry_on_a_majority_is_committed() {
    let mut solo = leader(THREE, &[]);
    solo.receive(1, Message::Log(Request::Subscribe { from: Index(1) }));
    solo.receive(2, appended(4, 1, 1));
    let output = solo.receive(1, Message::Log(Request::Propose(proposal(1, 7))));
    assert_eq!(appends_to(&output, 2), [(1, 1, 0)], "no follower waits for the commit");
    assert_eq!(appends_to(&solo.timer(Timer::Linger), 2), [(1, 0, 1)]);
    solo.durable(&output);
    let output = solo.receive(2, appended(4, 2, 2));
    let chosen = output.events().into_iter().find_map(|event| match event {
        Event::Chosen { entries, position } => Some((entries, position)),
        _ => None,
    });
    let (chosen, position) = chosen.expect("it is handed over");
    assert_eq!((chosen.len(), chosen[0].index), (1, Index(1)), "the no-op does not count");
    assert_eq!(position.to_string(), "1@2t4");
    assert_eq!(appends_to(&solo.timer(Timer::Linger), 2), [(2, 0, 2)]);
}

#[test]
fn entries_at_a_steady_pace_carry_the_commit_index_and_postpone_its_own_message() {
    let mut solo = leader(THREE, &[]);
    for through in 1..5 {
        solo.timers.remove(&Timer::Linger);
        solo.receive(2, appended(4, 1, through));
        solo.receive(3, appended(4, 1, through));
        assert!(solo.timers.contains_key(&Timer::Linger), "the timer counts from this commit");
        solo.now += std::time::Duration::from_millis(5);
        let output = solo.receive(1, Message::Log(Request::Propose(proposal(1, through))));
        assert_eq!(appends_to(&output, 2), [(through, 1, through)]);
        solo.durable(&output);
    }
}

/// A transaction on several groups ends with an entry that the leader proposes.
#[test]
fn idle_leader_tells_the_last_forwarder_of_the_next_commit_at_once() {
    let mut solo = leader(THREE, &[]);
    solo.receive(2, appended(4, 1, 1));
    solo.receive(3, appended(4, 1, 1));
    let forward = Message::Forward { proposals: vec![proposal(3, 7)], barrier: None };
    let own = Message::Log(Request::Propose(proposal(1, 7)));
    for (from, message, through) in [(3, forward, 2), (1, own, 3)] {
        let output = solo.receive(from, message);
        solo.durable(&output);
        let output = solo.receive(3, appended(4, 1, through));
        assert_eq!(appends_to(&output, 3), [(through, 0, through)]);
        assert_eq!(appends_to(&output, 2), []);
    }
}

/// Section 5.3: a follower accepts entries only if the previous entry matches. Otherwise it reports
/// where the conflicting term starts.
#[test]
fn follower_appends_only_if_the_previous_entry_matches() {
    let conflict = |output: &crate::common::StepOutput| match result_of(output, 2) {
        Match::Conflict { conflict_term, conflict_index, .. } => (conflict_term, conflict_index.0),
        other => panic!("{other}"),
    };
    let mut solo = Solo::with_log(1, THREE, 5, &[1, 2, 2, 2, 3]);
    let output = solo.receive(2, append(5, (9, 5), vec![entry(5, Some(1))], 0));
    assert_eq!(conflict(&output), (None, 6));
    let output = solo.receive(2, append(5, (4, 4), vec![entry(5, Some(1))], 0));
    assert_eq!(conflict(&output), (Some(Term(2)), 2));
    assert_eq!(terms(&solo.peer), [1, 2, 2, 2, 3], "nothing was cut off");
    let output = solo.receive(2, append(5, (1, 1), vec![entry(5, Some(1))], 0));
    assert_eq!(result_of(&output, 2), Match::Through(LogIndex(2)));
    assert_eq!(terms(&solo.peer), [1, 5]);
}

/// Figure 2: a follower truncates only at a conflict. A delayed, shorter message truncates nothing.
#[test]
fn delayed_append_entries_truncates_nothing() {
    let mut solo = Solo::with_log(1, THREE, 5, &[]);
    let all = entries(&[4, 4, 5, 5]);
    solo.receive(2, append(5, (0, 0), all.clone(), 0));
    let output = solo.receive(2, append(5, (0, 0), all[..2].to_vec(), 0));
    assert_eq!(result_of(&output, 2), Match::Through(LogIndex(4)), "what is known stays known");
    let output = solo.receive(2, append(5, (1, 4), vec![], 0));
    assert!(output.records.is_empty());
    assert_eq!(terms(&solo.peer), [4, 4, 5, 5]);
}

/// Figure 2: a follower commits up to the minimum of the leader's commit index and its own match
/// index.
#[test]
fn follower_commits_only_entries_that_match_its_leader() {
    let mut solo = Solo::with_log(1, THREE, 5, &[4, 4, 4]);
    solo.receive(2, append(5, (1, 4), vec![], 3));
    assert_eq!(solo.peer.commit(), LogIndex(1), "the rest may be another leader's");
    solo.receive(2, append(5, (1, 4), vec![entry(5, Some(1))], 3));
    assert_eq!((solo.peer.commit(), terms(&solo.peer)), (LogIndex(2), vec![4, 5]));
}

/// Section 5.4.3: committed entries are never replaced. An attempt raises an alarm.
#[test]
fn committed_entries_are_never_replaced() {
    let mut solo = Solo::with_log(1, THREE, 5, &[]);
    solo.receive(2, append(5, (0, 0), entries(&[4, 4]), 2));
    let before = solo.records.len();
    assert!(solo.receive(2, append(5, (1, 4), vec![entry(5, Some(9))], 3)).messages().is_empty());
    assert!(solo.receive(2, append(5, (2, 5), vec![], 2)).messages().is_empty());
    assert_eq!((solo.alarms.len(), solo.records.len()), (2, before));
    assert_eq!(terms(&solo.peer), [4, 4]);
}

/// A follower's reply waits for its disk, so match_index covers only durable entries (section 5.3).
#[test]
fn follower_acknowledges_entries_only_once_they_are_durable() {
    let mut solo = follower();
    let output = solo.receive(2, append(3, (3, 3), vec![entry(3, Some(1))], 4));
    let at_once = |outbound: &Outbound| matches!(outbound, Outbound::Peers(..));
    assert!(!output.at_once.iter().any(at_once));
    assert_eq!(result_of(&output, 2), Match::Through(LogIndex(4)));
}

/// Relays messages between a leader and a follower until both are idle. Returns the number of
/// AppendEntries.
fn relay(leader: &mut Solo, follower: &mut Solo, first: &crate::common::StepOutput) -> usize {
    let mut open: Vec<Message> = first.to(follower.me.0);
    let mut count = 0;
    while !open.is_empty() {
        let mut next = vec![];
        for message in open {
            count += usize::from(matches!(message, Message::AppendEntries { .. }));
            let output = follower.receive(leader.me.0, message);
            for answer in output.to(leader.me.0) {
                next.extend(leader.receive(follower.me.0, answer).to(follower.me.0));
            }
        }
        open = next;
        assert!(count < 100, "they talk for ever");
    }
    count
}

/// Figure 7: whatever a follower's log is like, the new leader makes it the same as its own.
#[test]
fn figure_7_follower_logs_converge_to_the_leaders_log() {
    let log = [1, 1, 1, 4, 4, 5, 5, 6, 6, 6];
    let followers: [&[u64]; 6] = [
        &[1, 1, 1, 4, 4, 5, 5, 6, 6],
        &[1, 1, 1, 4],
        &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6],
        &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7],
        &[1, 1, 1, 4, 4, 4, 4],
        &[1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3],
    ];
    for other in followers {
        let mut leader = Solo::with_log(1, THREE, 7, &log);
        let mut follower = Solo::with_log(2, THREE, 7, other);
        let output = leader.elect(&[3]);
        let count = relay(&mut leader, &mut follower, &output);
        assert_eq!(terms(&follower.peer), terms(&leader.peer), "{other:?}");
        assert_eq!(terms(&leader.peer), [&log[..], &[8]].concat());
        assert!(count <= 5, "{count} messages for {other:?}");
        assert!(leader.alarms.is_empty() && follower.alarms.is_empty());
    }
}

/// Section 5.3, at its end: one message for each conflicting term, not for each entry.
#[test]
fn leader_backtracks_one_conflicting_term_per_message() {
    let stale: Vec<u64> = std::iter::repeat_n(2, 500).chain(std::iter::repeat_n(3, 500)).collect();
    let good: Vec<u64> = std::iter::repeat_n(1, 3).chain(std::iter::repeat_n(4, 800)).collect();
    let mut leader = Solo::with_log(1, THREE, 5, &good);
    let mut follower = Solo::with_log(2, THREE, 5, &[&good[..3], &stale].concat());
    let output = leader.elect(&[3]);
    let count = relay(&mut leader, &mut follower, &output);
    assert_eq!(terms(&follower.peer), terms(&leader.peer));
    assert!(count <= 5, "{count} messages");
}

/// Late, duplicate or reordered replies never reduce a follower's progress.
#[test]
fn stale_replies_never_reduce_follower_progress() {
    let mut solo = leader(THREE, &[1, 1, 1]);
    solo.receive(2, appended(4, 1, 4));
    assert_eq!(solo.peer.commit(), LogIndex(4));
    let conflict = |prev: u64| Message::Appended {
        term: Term(4),
        round: 1,
        result: Match::Conflict {
            prev_log_index: LogIndex(prev),
            conflict_term: None,
            conflict_index: LogIndex(1),
        },
    };
    for stale in [conflict(3), conflict(4), appended(4, 1, 0), appended(4, 1, 2)] {
        let output = solo.receive(2, stale);
        assert!(appends_to(&output, 2).iter().all(|(prev, ..)| *prev >= 4), "sent again");
    }
    let output = solo.receive(1, Message::Log(Request::Offer(proposal(1, 1))));
    assert_eq!(appends_to(&output, 2), [(4, 1, 0)]);
    solo.receive(2, appended(4, 1, 2));
    solo.timer(Timer::Heartbeat);
    assert_eq!(appends_to(&solo.timer(Timer::Heartbeat), 2), [(4, 1, 4)], "from where it is");
    solo.receive(2, appended(4, 2, 99));
    assert_eq!(solo.alarms.len(), 1, "more than there is");
    assert_eq!(solo.peer.commit(), LogIndex(4));
}

/// A bounded number of messages may be in flight to one follower (section 5.3; thesis, 10.2.2).
#[test]
fn window_bounds_the_messages_in_flight_to_a_follower() {
    let mut solo = leader(THREE, &[]);
    solo.receive(2, appended(4, 1, 1));
    let max = config(1, THREE).limits.messages_in_flight_max;
    let mut sent = 0;
    for seq in 1..=max as u64 + 12 {
        let output = solo.receive(1, Message::Log(Request::Offer(proposal(1, seq))));
        sent += appends_to(&output, 2).len();
        assert!(appends_to(&output, 3).is_empty(), "n3 is probed, and has not answered");
    }
    assert_eq!(sent, max);
    let output = solo.receive(2, appended(4, 2, 2));
    assert_eq!(
        appends_to(&output, 2),
        [(max as u64 + 1, 12, 0)],
        "what has gathered goes together"
    );
}

/// A few large entries also fill the window.
#[test]
fn window_bounds_the_bytes_in_flight_to_a_follower() {
    let mut solo = leader(THREE, &[]);
    solo.receive(2, appended(4, 1, 1));
    let length = config(1, THREE).limits.bytes_in_flight_max as usize / 4;
    let mut sent = 0;
    for seq in 1..=10 {
        let long = Proposal::new(proposal(1, seq).id, vec![b'x'; length].into());
        sent += appends_to(&solo.receive(1, Message::Log(Request::Offer(long))), 2).len();
    }
    assert_eq!(sent, 4);
}

/// Unacknowledged entries are resent, starting after the match index.
#[test]
fn leader_resends_unacknowledged_entries() {
    let mut solo = leader(THREE, &[]);
    solo.receive(2, appended(4, 1, 1));
    for seq in 1..=3 {
        solo.receive(1, Message::Log(Request::Offer(proposal(1, seq))));
    }
    let output = solo.timer(Timer::Heartbeat);
    assert_eq!(appends_to(&output, 2), [(1, 0, 1)], "they may be on their way");
    let output = solo.timer(Timer::Heartbeat);
    assert_eq!(appends_to(&output, 2), [(1, 3, 1)]);
}

/// Messages queue behind each other on the link, so each reply restarts the timeout of the rest.
#[test]
fn each_reply_restarts_the_resend_timeout() {
    let mut solo = leader(THREE, &[]);
    solo.receive(2, appended(4, 1, 1));
    for seq in 1..=3 {
        solo.receive(1, Message::Log(Request::Offer(proposal(1, seq))));
    }
    solo.timer(Timer::Heartbeat);
    solo.receive(2, appended(4, 2, 2));
    let output = solo.timer(Timer::Heartbeat);
    assert_eq!(appends_to(&output, 2), [(2, 0, 1)], "the rest may be on its way");
    let output = solo.timer(Timer::Heartbeat);
    assert_eq!(appends_to(&output, 2), [(2, 2, 1)]);
}

// Commitment: section 5.4.2.

/// Figure 8 (c): an entry of an earlier term is not committed by counting, only with one of the
/// leader's own (d).
#[test]
fn figure_8_entries_of_earlier_terms_are_not_committed_by_counting() {
    let mut solo = leader(FIVE, &[1, 2]);
    for other in [2, 3, 4] {
        solo.receive(other, appended(4, 1, 2));
    }
    assert_eq!(solo.peer.commit(), LogIndex(0), "four of five have it");
    solo.receive(2, appended(4, 1, 3));
    assert_eq!(solo.peer.commit(), LogIndex(0));
    solo.receive(3, appended(4, 1, 3));
    assert_eq!(solo.peer.commit(), LogIndex(3));
}

// Quorum and leases: thesis, 6.2 and 9.6.

/// Thesis, 6.2: a leader that loses its quorum steps down without changing its term. Its offers
/// stay pending until the next term, because they may still commit.
#[test]
fn a_leader_without_quorum_steps_down() {
    let mut solo = leader(THREE, &[1]);
    solo.receive(1, Message::Log(Request::Offer(proposal(1, 1))));
    solo.receive(2, appended(4, 1, 2));
    solo.timer(Timer::Quorum);
    assert!(solo.peer.leads(), "n2 has answered");
    let output = solo.timer(Timer::Quorum);
    assert!(!solo.peer.leads());
    assert_eq!(output.events(), [Event::Role { leader: None }]);
    assert_eq!((solo.peer.term(), output.records.len()), (Term(4), 0));
    let output = solo.receive(2, append(6, (2, 4), vec![], 0));
    assert!(output.events().contains(&Event::Dropped { id: proposal(1, 1).id }));
}

/// Thesis, 9.6: a partitioned peer fails its pre-votes and keeps its term.
#[test]
fn a_peer_that_is_cut_off_keeps_its_term() {
    let mut solo = follower();
    for _ in 0..50 {
        solo.timer(Timer::Election);
        solo.timer(Timer::Heartbeat);
    }
    assert_eq!((solo.peer.term(), solo.records.len()), (Term(3), 0));
}

/// A pre-vote is not binding. It may be granted to several peers and is not persisted (thesis,
/// 9.6).
#[test]
fn pre_vote_is_neither_binding_nor_persisted() {
    let mut solo = follower();
    for other in [2, 3] {
        let output = solo.receive(other, request_vote(4, (3, 3), true));
        assert_eq!((granted(&output, other), output.records.len()), (Some(true), 0));
    }
}

// Clients: section 8.

/// Section 8: a follower forwards a proposal to each new leader until it commits.
#[test]
fn follower_forwards_proposals_to_the_leader() {
    let mut solo = Solo::with_log(1, THREE, 4, &[]);
    let output = solo.receive(1, Message::Log(Request::Propose(proposal(1, 1))));
    assert!(output.messages().is_empty(), "nobody leads");
    let forward = |output: &crate::common::StepOutput, to| {
        let forwards = output.to(to).into_iter().filter_map(|message| match message {
            Message::Forward { proposals, .. } => Some(proposals.len()),
            _ => None,
        });
        forwards.sum::<usize>()
    };
    assert_eq!(forward(&solo.receive(2, append(4, (0, 0), vec![], 0)), 2), 1);
    assert_eq!(forward(&solo.receive(2, append(4, (0, 0), vec![], 0)), 2), 0, "once");
    assert_eq!(forward(&solo.receive(3, append(5, (0, 0), vec![], 0)), 3), 1);
    assert_eq!(forward(&solo.timer(Timer::Retry), 3), 1, "it may be lost");
    let proposal = quorate_raft::Payload::Command(proposal(1, 1));
    let entry = quorate_raft::Entry { term: Term(5), payload: proposal };
    solo.receive(3, append(5, (0, 0), vec![entry], 1));
    assert_eq!(forward(&solo.timer(Timer::Retry), 3), 0);
}

/// The leader ignores a duplicate of an uncommitted proposal.
#[test]
fn leader_ignores_a_duplicate_proposal() {
    let mut solo = leader(THREE, &[]);
    let forward =
        Message::Forward { proposals: vec![proposal(2, 1), proposal(2, 2)], barrier: None };
    solo.receive(2, forward.clone());
    solo.receive(2, forward);
    assert_eq!(solo.peer.log().last(), LogIndex(3));
}

/// The follower that forwarded a proposal learns of its commit immediately. Others learn later.
#[test]
fn forwarding_follower_learns_of_the_commit_immediately() {
    let mut solo = leader(THREE, &[]);
    solo.receive(2, appended(4, 1, 1));
    solo.receive(3, appended(4, 1, 1));
    let forward = Message::Forward { proposals: vec![proposal(2, 1)], barrier: None };
    let output = solo.receive(2, forward);
    solo.durable(&output);
    let output = solo.receive(3, appended(4, 2, 2));
    assert_eq!(appends_to(&output, 2), [(1, 0, 2)]);
    assert!(appends_to(&output, 3).is_empty());
}

/// Only a leader accepts an offer, and it reports the offer's index.
#[test]
fn only_the_leader_accepts_an_offer() {
    let offer = Message::Log(Request::Offer(proposal(1, 1)));
    let output = follower().receive(1, offer.clone());
    assert_eq!(output.events(), [Event::Offered { id: proposal(1, 1).id, at: None }]);
    let output = leader(THREE, &[1, 2]).receive(1, offer);
    let at = Some((Index(3), 4));
    assert_eq!(output.events(), [Event::Offered { id: proposal(1, 1).id, at }]);
}

/// Section 8: a leader answers a read only after it has committed an entry of its own term, and
/// after a majority has acknowledged a heartbeat round that began after the read arrived.
#[test]
fn reads_wait_for_a_commit_in_the_current_term_and_a_heartbeat_round() {
    let mut solo = leader(THREE, &[1, 1]);
    let output = solo.receive(1, Message::Log(barrier(1)));
    assert!(output.messages().is_empty() && barriers(&output).is_empty(), "nothing of term 4 yet");
    let output = solo.receive(2, appended(4, 1, 3));
    let round = round_of(&output, 3);
    assert!(barriers(&output).is_empty());
    assert!(barriers(&solo.receive(3, appended(4, round - 1, 3))).is_empty(), "an older round");
    assert_eq!(barriers(&solo.receive(3, appended(4, round, 3))), [(1, 3)]);
}

/// A reply to a stale leader carries round 0. The receiver may lead the reply's term by then, and
/// must not count the reply for that term.
#[test]
fn reply_to_a_stale_leader_does_not_confirm_a_read() {
    let mut solo = follower();
    let stale = Message::AppendEntries {
        term: Term(2),
        prev_log_index: LogIndex(0),
        prev_log_term: Term(0),
        entries: vec![],
        leader_commit: LogIndex(0),
        round: 1000,
    };
    let output = solo.receive(2, stale);
    assert!(matches!(output.to(2)[..], [Message::Appended { round: 0, .. }]));
}

/// Reads that come together share a round; those of followers are answered over the network.
#[test]
fn concurrent_reads_share_one_heartbeat_round() {
    let mut solo = leader(THREE, &[]);
    solo.receive(2, appended(4, 1, 1));
    let asked = solo.step(|peer, out| {
        use quorate_protocol::Core as _;
        for seq in 1..=5 {
            let id = ProposalId { node: node(3), life: 8, seq };
            let forward = Message::Forward { proposals: vec![], barrier: Some(id) };
            peer.on_message(crate::common::name(node(3)), forward, out);
            peer.on_message(crate::common::name(node(1)), Message::Log(barrier(seq)), out);
        }
    });
    assert_eq!(appends_to(&asked, 2).len(), 1, "one round");
    let round = round_of(&asked, 2);
    let output = solo.receive(2, appended(4, round, 1));
    assert_eq!(barriers(&output), [(5, 1)]);
    let id = ProposalId { node: node(3), life: 8, seq: 5 };
    assert!(output.to(3).contains(&Message::Barrier { id, from: Index(1) }));
}

/// A leader whose followers both have its log. Node 3 has confirmed its first read.
fn leader_with_a_witness() -> Solo {
    let mut solo = leader(THREE, &[]);
    for follower in [2, 3] {
        solo.receive(follower, appended(4, 1, 1));
    }
    let asked = solo.receive(1, Message::Log(barrier(1)));
    assert_eq!(round_of(&asked, 2), round_of(&asked, 3));
    assert_eq!(barriers(&solo.receive(3, appended(4, round_of(&asked, 3), 1))), [(1, 1)]);
    solo
}

fn asked_followers(output: &crate::common::StepOutput) -> Vec<u32> {
    [2, 3].into_iter().filter(|follower| !appends_to(output, *follower).is_empty()).collect()
}

#[test]
fn read_asks_only_the_quickest_majority_until_that_falls_silent() {
    let mut solo = leader_with_a_witness();
    let asked = solo.receive(1, Message::Log(barrier(2)));
    assert_eq!(asked_followers(&asked), [3]);
    assert!(barriers(&asked).is_empty());
    let late = solo.timer(Timer::Linger);
    assert_eq!(barriers(&solo.receive(2, appended(4, round_of(&late, 2), 1))), [(2, 1)]);
    assert_eq!(asked_followers(&solo.receive(1, Message::Log(barrier(3)))), [2]);
}

#[test]
fn read_asks_all_followers_if_the_quickest_is_down_or_stores_entries() {
    let mut solo = leader_with_a_witness();
    solo.receive(1, Message::LinkDown(node(3)));
    assert_eq!(asked_followers(&solo.receive(1, Message::Log(barrier(2)))), [2]);
    let mut solo = leader_with_a_witness();
    solo.receive(1, Message::Log(Request::Propose(proposal(1, 1))));
    assert_eq!(asked_followers(&solo.receive(1, Message::Log(barrier(2)))), [2, 3]);
}

/// A peer alone in its group leads, commits and reads by itself.
#[test]
fn single_peer_group_leads_commits_and_reads_alone() {
    let mut solo = Solo::new(1, &[1], vec![]);
    let campaign = solo.timer(Timer::Election);
    assert!(!solo.peer.leads(), "its vote is not durable");
    let output = solo.durable(&campaign);
    solo.durable(&output);
    let output = solo.receive(1, Message::Log(Request::Offer(proposal(1, 1))));
    solo.durable(&output);
    assert_eq!(solo.peer.commit(), LogIndex(2));
    assert_eq!(barriers(&solo.receive(1, Message::Log(barrier(1)))), [(1, 2)]);
}

// Leadership transfer: thesis, 3.10.

/// Thesis, 3.10: the leader stops appending, lets the target catch up, then sends TimeoutNow. It
/// resumes if the transfer times out.
#[test]
fn leadership_transfer_waits_for_the_target_to_catch_up() {
    let mut solo = leader(THREE, &[1]);
    let now = |output: &crate::common::StepOutput| {
        output.to(2).contains(&Message::TimeoutNow { term: Term(4) })
    };
    let output = solo.receive(1, Message::Transfer { to: node(2) });
    assert!(!now(&output), "it lacks an entry");
    let output = solo.receive(1, Message::Log(Request::Offer(proposal(1, 1))));
    assert_eq!(output.events(), [Event::Offered { id: proposal(1, 1).id, at: None }]);
    assert!(now(&solo.receive(2, appended(4, 1, 2))));
    assert!(now(&solo.timer(Timer::Heartbeat)), "it may be lost");
    solo.receive(1, Message::Log(Request::Propose(proposal(1, 2))));
    assert_eq!(solo.peer.log().last(), LogIndex(2));
    solo.timer(Timer::Transfer);
    assert_eq!(solo.peer.log().last(), LogIndex(3), "it leads on");
}

#[test]
fn leadership_is_not_transferred_to_a_disconnected_node() {
    let (down, transfer) = (Message::LinkDown(node(2)), Message::Transfer { to: node(2) });
    for messages in [[down.clone(), transfer.clone()], [transfer, down]] {
        let mut solo = leader(THREE, &[1]);
        messages.into_iter().for_each(|message| _ = solo.receive(1, message));
        solo.receive(1, Message::Log(Request::Propose(proposal(1, 1))));
        assert_eq!(solo.peer.log().last(), LogIndex(3));
    }
}

/// Thesis, 3.10: TimeoutNow starts an election immediately, without a pre-vote.
#[test]
fn timeout_now_starts_an_election_without_a_pre_vote() {
    let mut solo = follower();
    solo.receive(2, append(3, (3, 3), vec![], 0));
    let output = solo.receive(2, Message::TimeoutNow { term: Term(3) });
    assert_eq!(solo.peer.term(), Term(4));
    let asks = output.to(3);
    assert!(matches!(asks[..], [Message::RequestVote { pre_vote: false, transfer: true, .. }]));
    let mut solo = follower();
    solo.receive(2, append(3, (3, 3), vec![], 0));
    assert!(solo.receive(2, Message::TimeoutNow { term: Term(2) }).messages().is_empty(), "stale");
}

// Snapshots: section 7.

/// Section 7: a follower that needs compacted entries gets InstallSnapshot with every heartbeat.
/// Replication resumes once it has a snapshot.
#[test]
fn leader_offers_a_snapshot_to_a_follower_that_needs_compacted_entries() {
    let mut solo = leader(THREE, &[1, 1, 1]);
    solo.receive(2, appended(4, 1, 4));
    solo.receive(1, Message::Log(Request::Forget { saved: position(3, 4, 4), below: Index(4) }));
    // The base is a command entry, so a peer that has applied it needs only later entries.
    assert_eq!(solo.peer.log().base().to_string(), "3@3t1");
    let conflict = Message::Appended {
        term: Term(4),
        round: 1,
        result: Match::Conflict {
            prev_log_index: LogIndex(3),
            conflict_term: None,
            conflict_index: LogIndex(1),
        },
    };
    let offers = |output: &crate::common::StepOutput| {
        output.to(3).iter().filter(|m| matches!(m, Message::InstallSnapshot { .. })).count()
    };
    assert_eq!(offers(&solo.receive(3, conflict)), 1);
    assert_eq!(offers(&solo.timer(Timer::Heartbeat)), 1);
    let fetching = Message::Appended { term: Term(4), round: 2, result: Match::Fetching };
    assert_eq!(offers(&solo.receive(3, fetching)), 0);
    solo.receive(1, Message::Log(Request::Offer(proposal(1, 1))));
    let output = solo.receive(3, appended(4, 2, 4));
    assert_eq!(appends_to(&output, 3), [(4, 1, 4)]);
}

/// Section 7: a snapshot past the end of the log replaces the log. The leader is notified once that
/// is durable.
#[test]
fn snapshot_beyond_the_last_entry_replaces_the_log() {
    let mut solo = Solo::with_log(1, THREE, 5, &[1, 2, 2]);
    solo.receive(1, Message::Log(Request::Subscribe { from: Index(1) }));
    let offer = Message::InstallSnapshot { term: Term(5), position: position(7, 9, 4), round: 3 };
    let output = solo.receive(2, offer.clone());
    assert_eq!(result_of(&output, 2), Match::Fetching);
    assert!(output.events().contains(&Event::Behind { ask: node(2), index: Index(7) }));
    let saved = position(8, 10, 5);
    let output =
        solo.receive(1, Message::Log(Request::Forget { saved: saved.clone(), below: Index(9) }));
    assert_eq!(output.records, [Record::Installed { base: saved }]);
    assert!(output.to(2).contains(&appended(5, 3, 10)));
    assert!(output.once_durable.iter().any(|outbound| matches!(outbound, Outbound::Peers(..))));
    assert_eq!((terms(&solo.peer), solo.peer.commit()), (vec![], LogIndex(10)));
    assert_eq!(
        result_of(&solo.receive(2, offer), 2),
        Match::Through(LogIndex(10)),
        "no need any more"
    );
    let output = solo.receive(2, append(5, (10, 5), vec![entry(5, Some(1))], 11));
    let chosen = output.events().into_iter().find_map(|event| match event {
        Event::Chosen { entries, .. } => Some(entries[0].index),
        _ => None,
    });
    assert_eq!(chosen, Some(Index(9)));
}

#[test]
fn follower_forwards_only_what_is_proposed_again_after_a_snapshot() {
    let mut solo = Solo::with_log(1, THREE, 5, &[]);
    solo.receive(2, append(5, (0, 0), vec![], 0));
    let propose = |seq| Message::Log(Request::Propose(proposal(1, seq)));
    solo.receive(1, propose(1));
    solo.receive(1, propose(2));
    let installed = Request::Forget { saved: position(8, 10, 5), below: Index(9) };
    assert!(solo.receive(1, Message::Log(installed)).events().contains(&Event::ProposeAgain));
    solo.receive(1, propose(2));
    let forward = Message::Forward { proposals: vec![proposal(1, 2)], barrier: None };
    assert!(solo.receive(3, append(6, (10, 5), vec![], 10)).to(3).contains(&forward));
}

/// Section 7: a snapshot of a log prefix preserves later entries. A snapshot older than the base
/// changes nothing.
#[test]
fn snapshot_of_a_log_prefix_keeps_later_entries() {
    let mut solo = Solo::with_log(1, THREE, 5, &[1, 1, 2, 2]);
    let forget = |saved, below| Message::Log(Request::Forget { saved, below: Index(below) });
    solo.receive(1, forget(position(3, 3, 2), 3));
    assert_eq!(solo.peer.commit(), LogIndex(3), "what is saved is committed");
    assert_eq!(
        (solo.peer.log().base().log_index, terms(&solo.peer)),
        (2, vec![2, 2]),
        "a tail is kept"
    );
    solo.receive(1, forget(position(3, 3, 2), 4));
    assert_eq!((solo.peer.log().base().log_index, terms(&solo.peer)), (3, vec![2]));
    let output = solo.receive(1, forget(position(1, 1, 1), 2));
    assert!(output.records.is_empty());
    assert!(solo.alarms.is_empty());
}

/// A snapshot from a higher term advances the peer's term (section 5.1).
#[test]
fn snapshot_from_a_higher_term_advances_the_term() {
    let mut solo = follower();
    let saved = position(8, 10, 6);
    solo.receive(1, Message::Log(Request::Forget { saved, below: Index(9) }));
    assert_eq!((solo.peer.term(), solo.peer.log().last_term()), (Term(6), Term(6)));
}

/// An rsm that needs locally compacted entries is referred to another node.
#[test]
fn rsm_that_needs_compacted_entries_is_referred_to_another_node() {
    let mut solo = Solo::with_log(1, THREE, 5, &[1, 1, 2, 2]);
    let saved = position(3, 3, 2);
    solo.receive(1, Message::Log(Request::Forget { saved, below: Index(4) }));
    let output = solo.receive(1, Message::Log(Request::Subscribe { from: Index(2) }));
    let behind = Event::Behind { ask: node(2), index: Index(3) };
    assert_eq!(output.events(), [behind, Event::Role { leader: None }]);
}

// Crash recovery: the persistent state of Figure 2.

fn hard_state(term: u64, base: Position) -> Record {
    Record::HardState { term: Term(term), voted_for: None, base, fenced: Fenced::default() }
}

fn of(from: u64, terms: &[u64]) -> Record {
    Record::Appended { from: LogIndex(from), entries: entries(terms) }
}

/// A segment begins with a hard state that may be newer than the records after it.
#[test]
fn recovery_tolerates_records_older_than_the_hard_state() {
    let base = position(100, 100, 1);
    let records =
        vec![hard_state(2, base), of(98, &[1, 1, 1, 1]), hard_state(2, position(100, 100, 1))];
    let peer = Peer::from_records(config(1, THREE), records).unwrap();
    assert_eq!((peer.log().base().log_index, peer.log().last()), (100, LogIndex(101)));
}

/// Recovery does not restore discarded entries after an installed snapshot's log index.
#[test]
fn recovery_does_not_revive_entries_discarded_by_a_snapshot() {
    let base = position(55, 55, 9);
    let records = vec![
        hard_state(9, base.clone()),
        of(51, &[3; 10]),
        Record::Installed { base: base.clone() },
        of(56, &[9, 9]),
    ];
    let before = Peer::from_records(config(1, THREE), records[..3].to_vec()).unwrap();
    assert_eq!(before.log().last(), LogIndex(55));
    let peer = Peer::from_records(config(1, THREE), records).unwrap();
    assert_eq!((terms(&peer), peer.log().last()), (vec![9, 9], LogIndex(57)));
    assert_eq!(peer.log().base(), &base);
}

/// A segment may be missing if a snapshot covers all of it. Recovery detects any other gap.
#[test]
fn recovery_detects_a_missing_entry() {
    let start = hard_state(2, position(50, 50, 1));
    let covered = vec![start.clone(), of(80, &[1; 30]), hard_state(2, position(100, 100, 1))];
    assert_eq!(Peer::from_records(config(1, THREE), covered).unwrap().log().last(), LogIndex(109));
    let missing = vec![start, of(80, &[1; 30])];
    let error = Peer::from_records(config(1, THREE), missing).err().unwrap();
    assert_eq!(error.to_string(), "the log ends at 50, but the next entry is at 80");
    let falling = vec![hard_state(2, position(0, 0, 0)), of(1, &[2, 1])];
    assert!(Peer::from_records(config(1, THREE), falling).is_err());
}

/// An append overwrites existing entries (section 5.3), also during recovery.
#[test]
fn later_append_overwrites_earlier_entries_during_recovery() {
    let records = vec![hard_state(5, position(0, 0, 0)), of(1, &[1, 1, 1, 1]), of(3, &[5])];
    let peer = Peer::from_records(config(1, THREE), records).unwrap();
    assert_eq!(terms(&peer), [1, 1, 5]);
    assert_eq!(peer.commit(), LogIndex(0), "what is committed is learnt anew");
}
