//! Partly broken links: a peer receives replies but no requests (the labs' deaf servers), or a link
//! works in one direction only. The leader stays, and no request starves.

use std::collections::BTreeSet;

use crate::common::{Solo, World, append, appended, entry, node, proposal, request_vote};
use quorate_protocol::log::{Index, ProposalId, Request};
use quorate_raft::{LogIndex, Match, Message, Payload, ReplyWithRequests, Term, Timer};
use quorate_runtime::{Class, WireMessage as _};
use quorate_test_support::size::sized;
use quorate_test_support::world::Simulation;

/// A group of three with a leader that all follow, and its followers.
fn group(seed: u64) -> (World, u32, [u32; 2]) {
    let mut world = World::new(seed, &[1, 2, 3]);
    let leader = world.elect();
    world.run_ms(500);
    assert_eq!(world.leader(), Some(leader));
    let rest: Vec<u32> = (1..=3).filter(|number| *number != leader).collect();
    (world, leader, [rest[0], rest[1]])
}

fn has(world: &World, number: u32, proposer: u32, seq: u64) -> bool {
    let id = proposal(proposer, seq).id;
    let found = world.chosen.iter().find(|(_, chosen)| **chosen == id);
    found.is_some_and(|(index, _)| world.nodes[&node(number)].applied >= index.0)
}

/// The number of distinct chosen proposals. A proposal that was forwarded twice may be chosen
/// twice.
fn distinct(world: &World) -> usize {
    world.chosen.values().collect::<BTreeSet<_>>().len()
}

fn answered(world: &World, number: u32) -> u64 {
    world.nodes[&node(number)].reads.answered
}

/// Runs one write and one read on node `number`, each within `within_ms`.
fn write_and_read(world: &mut World, number: u32, seq: u64, within_ms: u64) {
    world.propose(number, seq);
    world.run_until(within_ms, "a write", |world| has(world, number, number, seq));
    let before = answered(world, number);
    world.read(number);
    world.run_until(within_ms, "a read", |world| answered(world, number) > before);
}

fn delivered(world: &World, kind: &str) -> u64 {
    world.delivered.get(kind).copied().unwrap_or_default()
}

/// Counts the messages that are sent only when requests starve.
fn detours(world: &World) -> u64 {
    delivered(world, "Appeal") + delivered(world, "PassOn")
}

/// A leader that receives no requests stays leader. Followers attach writes and reads to their
/// replies. The first request detects the fault; each later one takes about one heartbeat.
#[test]
fn leader_that_receives_only_replies_still_serves_its_followers() {
    for seed in 1..=20 {
        let (mut world, leader, followers) = group(seed);
        let term = world.peer(leader).term();
        world.rules.deaf.insert(node(leader));
        let forwards = delivered(&world, "Forward");
        for number in followers {
            write_and_read(&mut world, number, 1, 1000);
        }
        for seq in 2..=40 {
            for number in followers {
                write_and_read(&mut world, number, seq, 500);
            }
        }
        assert_eq!(delivered(&world, "Forward"), forwards, "it is deaf");
        assert!(delivered(&world, "Appeal") > 100, "seed {seed}");
        assert_eq!((world.leader(), world.peer(leader).term()), (Some(leader), term));
        assert!(world.alarms.is_empty(), "{:?}", world.alarms);
    }
}

/// A follower receives from the leader but cannot send to it. Another follower relays its requests
/// and acknowledgements, even if its log lags by more than a window.
#[test]
fn follower_that_cannot_reach_the_leader_relays_through_another_follower() {
    for seed in 1..=20 {
        let (mut world, leader, [cut, other]) = group(seed);
        let term = world.peer(leader).term();
        // The follower misses entries, but heartbeats resume before it campaigns.
        world.rules.cut.insert((node(leader), node(cut)));
        for seq in 1000..1100 {
            world.offer(leader, seq);
        }
        world.run_ms(100);
        world.heal();
        world.rules.cut.insert((node(cut), node(leader)));
        write_and_read(&mut world, cut, 1, 5000);
        for seq in 2..=20 {
            write_and_read(&mut world, cut, seq, 1500);
            write_and_read(&mut world, other, seq, 100);
        }
        assert_eq!(distinct(&world), 139, "seed {seed}: 100, and 20, and 19");
        assert!(delivered(&world, "PassOn") > 0, "seed {seed}");
        assert_eq!((world.leader(), world.peer(leader).term()), (Some(leader), term));
        assert!(world.alarms.is_empty(), "{:?}", world.alarms);
    }
}

/// A follower tries relays in turn. It can reach only one of three.
#[test]
fn follower_tries_relays_until_it_finds_a_reachable_one() {
    for seed in 1..=20 {
        let mut world = World::new(seed, &[1, 2, 3, 4, 5]);
        let leader = world.elect();
        world.run_ms(500);
        let term = world.peer(leader).term();
        let mut others: Vec<u32> = (1..=5).filter(|number| *number != leader).collect();
        let cut = others.remove(world.below(4) as usize);
        let reached = others[world.below(3) as usize];
        for number in (1..=5).filter(|number| *number != reached) {
            world.rules.cut.insert((node(cut), node(number)));
        }
        write_and_read(&mut world, cut, 1, 10_000);
        write_and_read(&mut world, cut, 2, 500);
        assert_eq!((world.leader(), world.peer(leader).term()), (Some(leader), term));
        assert!(world.alarms.is_empty(), "{:?}", world.alarms);
    }
}

/// A follower that receives no requests starts a pre-vote and gets the log in the reply. It stays a
/// follower, no term changes, and its reads and writes succeed.
#[test]
fn follower_that_receives_only_replies_still_gets_the_log() {
    for seed in 1..=20 {
        let (mut world, leader, [deaf, other]) = group(seed);
        let term = world.peer(leader).term();
        world.rules.deaf.insert(node(deaf));
        for seq in 1..=20 {
            write_and_read(&mut world, other, seq, 100);
        }
        let before = answered(&world, deaf);
        world.read(deaf);
        world.run_until(3000, "a read", |world| answered(world, deaf) > before);
        for seq in 1..=5 {
            write_and_read(&mut world, deaf, seq, 2000);
        }
        assert_eq!(distinct(&world), 25, "seed {seed}");
        assert_eq!((world.leader(), world.peer(leader).term()), (Some(leader), term));
        assert_eq!(world.peer(deaf).term(), term);
    }
}

/// If a deaf follower needs compacted entries, the reply names the snapshot to fetch.
#[test]
fn follower_that_receives_only_replies_still_gets_a_snapshot() {
    for seed in 1..=10 {
        let (mut world, leader, [deaf, other]) = group(seed);
        world.save_every = 10;
        world.kill(node(deaf));
        for seq in 1..=60 {
            write_and_read(&mut world, other, seq, 100);
        }
        assert!(world.peer(leader).log().base().index >= Index(40), "seed {seed}");
        world.rules.deaf.insert(node(deaf));
        world.start(node(deaf));
        world.run_until(5000, "it catches up", |world| has(world, deaf, other, 60));
        assert_eq!(world.leader(), Some(leader));
    }
}

/// Healthy links cause no retries or detours. Detours stop after a link heals.
#[test]
fn healthy_links_cause_no_retries_or_relaying() {
    for seed in 1..=sized(1, 10) {
        let (mut world, leader, followers) = group(seed);
        for seq in 1..=50 {
            for number in followers {
                write_and_read(&mut world, number, seq, 50);
            }
        }
        assert_eq!(detours(&world), 0, "seed {seed}: nothing starves");
        world.rules.deaf.insert(node(leader));
        for number in followers {
            write_and_read(&mut world, number, 51, 1000);
        }
        world.heal();
        assert!(detours(&world) > 0, "seed {seed}");
        let work = |world: &mut World, seqs: std::ops::Range<u64>| {
            for seq in seqs {
                for number in followers {
                    write_and_read(world, number, seq, 50);
                    world.run_ms(5);
                }
            }
        };
        work(&mut world, 100..500);
        let before = detours(&world);
        work(&mut world, 500..600);
        assert_eq!(detours(&world), before, "seed {seed}: the leader hears well");
    }
}

// Tests of a single peer.

const THREE: &[u32] = &[1, 2, 3];

/// A follower of n2 in term 4 with pending requests, after `retries` retries. A heartbeat preceded
/// each retry.
fn starving(retries: u32) -> Solo {
    let mut solo = Solo::with_log(1, THREE, 4, &[]);
    solo.receive(2, append(4, (0, 0), vec![], 0));
    solo.receive(1, Message::Log(Request::Propose(proposal(1, 1))));
    let id = ProposalId { node: node(1), life: 1, seq: 7 };
    solo.receive(1, Message::Log(Request::ReadBarrier { id }));
    for _ in 0..retries {
        solo.receive(2, append(4, (0, 0), vec![], 0));
        solo.timer(Timer::Retry);
    }
    solo
}

fn appeal() -> ReplyWithRequests {
    ReplyWithRequests {
        term: Term(4),
        round: 1,
        result: Match::Through(LogIndex(0)),
        proposals: vec![proposal(1, 1)],
        barrier: Some(ProposalId { node: node(1), life: 1, seq: 7 }),
    }
}

/// After three failed retries, requests are attached to one reply to the leader, not to each. Once
/// they complete, replies are plain again.
#[test]
fn follower_piggybacks_unanswered_requests_on_a_reply_to_the_leader() {
    let beat = append(4, (0, 0), vec![], 0);
    assert_eq!(starving(2).receive(2, beat.clone()).to(2), [appended(4, 1, 0)]);
    let mut solo = starving(3);
    assert_eq!(solo.receive(2, beat.clone()).to(2), [Message::Appeal(appeal())]);
    assert_eq!(solo.receive(2, beat.clone()).to(2), [appended(4, 1, 0)], "said once");
    assert!(solo.timer(Timer::Retry).to(2).is_empty(), "a Forward is not heard");
    assert_eq!(solo.receive(2, beat).to(2), [Message::Appeal(appeal())], "it may be lost");
    let mut done = entry(4, None);
    done.payload = Payload::Command(proposal(1, 1));
    let message = append(4, (0, 0), vec![done], 1);
    assert_eq!(solo.receive(2, message).to(2), [appended(4, 1, 1)]);
    solo.timer(Timer::Retry);
    let id = ProposalId { node: node(1), life: 1, seq: 7 };
    solo.receive(2, Message::Barrier { id, from: Index(2) });
    assert_eq!(solo.receive(2, append(4, (1, 4), vec![], 1)).to(2), [appended(4, 1, 1)]);
}

/// A new leader resets the route to direct.
#[test]
fn new_leader_resets_the_route_to_direct() {
    let mut solo = starving(3);
    let output = solo.receive(3, append(5, (0, 0), vec![], 0));
    assert!(output.to(3).contains(&appended(5, 1, 0)));
    assert!(output.to(3).iter().any(|message| matches!(message, Message::Forward { .. })));
}

/// If attaching requests to replies fails too, the follower relays both through another follower.
#[test]
fn follower_uses_a_relay_if_piggybacking_fails() {
    let mut solo = starving(6);
    let output = solo.receive(2, append(4, (0, 0), vec![], 0));
    assert_eq!(output.to(2), [appended(4, 1, 0)]);
    assert_eq!(output.to(3), [Message::PassOn { of: node(1), appeal: appeal() }]);
    // Match results are relayed too, because the leader may not receive them otherwise.
    let output = solo.receive(2, append(4, (3, 4), vec![], 0));
    let [Message::PassOn { appeal: passed, .. }] = &output.to(3)[..] else { panic!("one") };
    assert!(matches!(passed.result, Match::Conflict { prev_log_index: LogIndex(3), .. }));
    assert!(passed.proposals.is_empty() && passed.barrier.is_none(), "said once");
}

/// A silent leader causes no detour, because the follower will eventually campaign.
#[test]
fn silent_leader_causes_no_relaying() {
    let mut solo = starving(0);
    solo.timer(Timer::Election);
    for _ in 0..10 {
        solo.timer(Timer::Retry);
    }
    assert_eq!(solo.receive(2, append(4, (0, 0), vec![], 0)).to(2)[0], appended(4, 1, 0));
}

/// A follower relays only messages that come from the original sender, so they cannot loop.
#[test]
fn follower_relays_a_message_for_one_hop_only() {
    let message = Message::PassOn { of: node(1), appeal: appeal() };
    let mut solo = Solo::with_log(3, THREE, 4, &[]);
    assert!(solo.receive(1, message.clone()).messages().is_empty(), "it knows no leader");
    solo.receive(2, append(4, (0, 0), vec![], 0));
    assert_eq!(solo.receive(1, message.clone()).messages(), [(node(2), message.clone())]);
    assert!(solo.receive(2, message).messages().is_empty(), "it has been passed on");
    let stranger = Message::PassOn { of: node(9), appeal: appeal() };
    assert!(solo.receive(9, stranger).messages().is_empty());
}

/// A leader treats an Appeal, relayed or not, as a reply and a Forward from the original sender.
#[test]
fn leader_attributes_a_relayed_message_to_its_original_sender() {
    for passed_on in [false, true] {
        let mut solo = Solo::with_log(1, THREE, 3, &[]);
        let output = solo.elect(&[2]);
        solo.durable(&output);
        let id = ProposalId { node: node(3), life: 1, seq: 7 };
        let appeal = ReplyWithRequests {
            result: Match::Through(LogIndex(1)),
            proposals: vec![proposal(3, 1)],
            barrier: Some(id),
            ..appeal()
        };
        let output = match passed_on {
            false => solo.receive(3, Message::Appeal(appeal)),
            true => solo.receive(2, Message::PassOn { of: node(3), appeal }),
        };
        solo.durable(&output);
        assert_eq!(solo.peer.match_index(node(3)), Some(LogIndex(1)));
        assert_eq!((solo.peer.commit(), solo.peer.log().last()), (LogIndex(1), LogIndex(2)));
        let rounds = output.to(2).into_iter().filter_map(|message| match message {
            Message::AppendEntries { round, .. } => Some(round),
            _ => None,
        });
        let output = solo.receive(2, appended(4, rounds.max().expect("a round"), 1));
        assert!(output.to(3).contains(&Message::Barrier { id, from: Index(1) }));
    }
}

/// A leader rejects the pre-vote of a follower in its term and sends the missing entries. Both
/// messages are replies. No read depends on the acknowledgement.
#[test]
fn leader_answers_a_pre_vote_with_the_missing_entries() {
    let mut solo = Solo::with_log(1, THREE, 3, &[1, 2]);
    let output = solo.elect(&[2]);
    solo.durable(&output);
    let output = solo.receive(3, request_vote(5, (2, 2), true)).to(3);
    let [append @ Message::AppendEntries { round: 0, .. }, refusal] = &output[..] else {
        panic!("{output:?}")
    };
    assert_eq!((append.class(), refusal.class()), (Class::Answer, Class::Answer));
    assert_eq!(*refusal, crate::common::vote(4, true, false));
    let mut follower = Solo::with_log(3, THREE, 4, &[1, 2]);
    let answer = follower.receive(1, append.clone());
    assert_eq!(answer.to(1), [appended(4, 0, 3)]);
    assert_eq!(follower.peer.leader(), Some(node(1)));
    // A peer in another term gets only the rejection, which carries the leader's term.
    assert_eq!(solo.receive(3, request_vote(4, (2, 2), true)).to(3).len(), 1);
    assert_eq!(solo.receive(9, request_vote(5, (2, 2), true)).to(9).len(), 1, "no member");
}
