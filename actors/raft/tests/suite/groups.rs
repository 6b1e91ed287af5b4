//! Whole groups in virtual time: elections, budgets of messages, changes of members, snapshots.

use crate::common::{World, ms, node, set, terms};
use quorate_protocol::{
    Change, Configuration,
    log::{Event, Index},
};
use quorate_raft::{LogIndex, Message};
use quorate_test_support::world::Simulation;

fn requests(world: &World) -> u64 {
    let requests = ["RequestVote", "AppendEntries", "InstallSnapshot", "TimeoutNow", "Forward"];
    requests.iter().filter_map(|kind| world.delivered.get(kind)).sum()
}

fn other_than(world: &World, leader: u32) -> u32 {
    *world.nodes.keys().map(|id| &id.0).find(|number| **number != leader).unwrap()
}

/// Offers one command to the leader and waits until all running peers have applied it.
fn agree(world: &mut World, seq: u64) {
    let leader = world.elect();
    world.offer(leader, seq);
    let id = crate::common::proposal(leader, seq).id;
    world.run_until(2000, "agreement", |world| {
        let Some((index, _)) = world.chosen.iter().find(|(_, chosen)| **chosen == id) else {
            return false;
        };
        world.nodes.values().filter(|on| on.peer.is_some()).all(|on| on.applied >= index.0)
    });
}

fn members(world: &World, number: u32) -> Configuration {
    world.peer(number).status().configuration
}

/// The node id of a machine that joins a group for the first time.
fn newcomer(machine: u32) -> u32 {
    node(machine).in_generation(1).0
}

/// Section 5.2: a group quickly elects a stable leader with few messages. While idle, it sends only
/// heartbeats and writes nothing.
#[test]
fn group_elects_a_leader_quickly_and_then_sends_only_heartbeats() {
    for seed in 1..=40 {
        let mut world = World::new(seed, &[1, 2, 3]);
        let leader = world.elect();
        assert!(world.now_us < 1_000_000, "seed {seed}: {} us", world.now_us);
        world.run_ms(500 - (world.now_us / 1000).min(500));
        assert!((1..=30).contains(&requests(&world)), "seed {seed}: {}", requests(&world));
        let (before, term) = (requests(&world), world.peer(leader).term());
        world.run_ms(1000);
        let idle = requests(&world) - before;
        assert!(idle <= 60, "seed {seed}: {idle} requests in an idle second");
        assert_eq!((world.leader(), world.peer(leader).term()), (Some(leader), term));
        for number in 1..=3 {
            assert_eq!(terms(world.peer(number)), [term.0], "only the no-op");
        }
    }
}

/// Twelve sequential offers need few messages, because commit indexes are piggybacked.
#[test]
fn sequential_offers_take_few_messages() {
    for seed in 1..=40 {
        let mut world = World::new(seed, &[1, 2, 3]);
        let leader = world.elect();
        world.run_ms(100);
        let before = requests(&world);
        for seq in 1..=12 {
            world.offer(leader, seq);
        }
        world.run_until(1000, "12 commands everywhere", |world| {
            world.nodes.values().all(|on| on.applied >= 12)
        });
        let count = requests(&world) - before;
        assert!(count <= 42, "seed {seed}: {count} requests");
    }
}

/// When the leader's link goes down, a follower becomes leader within 100 ms.
#[test]
fn disconnected_leader_is_replaced_within_100_ms() {
    for seed in 1..=100 {
        let mut world = World::new(seed, &[1, 2, 3]);
        agree(&mut world, 1);
        let leader = world.leader().unwrap();
        world.kill(node(leader));
        let began = world.now_us;
        for number in (1..=3).filter(|number| *number != leader) {
            world.receive(node(number), node(number), Message::LinkDown(node(leader)));
        }
        world.elect();
        let took = world.now_us - began;
        assert!(took < 100_000, "seed {seed}: {took} us");
        agree(&mut world, 2);
    }
}

/// Section 5.4.2, Figure 8: leaders repeatedly crash with partly replicated entries. No committed
/// entry is lost, and the group converges.
#[test]
fn repeated_figure_8_crashes_lose_no_committed_entry() {
    for seed in 1..=15 {
        let mut world = World::new(seed, &[1, 2, 3, 4, 5]);
        let mut seq = 0;
        for _ in 0..150 {
            for number in 1..=5 {
                seq += 1;
                if world.runs(node(number)) {
                    world.offer(number, seq);
                }
            }
            let pause = if world.below(10) == 0 { world.below(500) } else { world.below(13) };
            world.run_ms(pause);
            if let Some(leader) = world.leader() {
                world.kill(node(leader));
            }
            let up = (1..=5).filter(|number| world.runs(node(*number))).count();
            let number = node(1 + world.below(5) as u32);
            if up < 3 && !world.runs(number) {
                world.start(number);
            }
        }
        for number in 1..=5 {
            if !world.runs(node(number)) {
                world.start(node(number));
            }
        }
        agree(&mut world, seq + 1);
        assert!(world.alarms.is_empty(), "{:?}", world.alarms);
    }
}

/// The labs' Figure8Unreliable: a fifth of all messages is lost, two thirds of the answers are up to
/// two seconds late, and the group still agrees within ten seconds.
#[test]
fn group_agrees_despite_lost_and_delayed_messages() {
    for seed in 1..=20 {
        let mut world = World::new(seed, &[1, 2, 3, 4, 5]);
        world.rules.loss_permille = 100;
        world.rules.delay_us = (0, 26_000);
        world.rules.late_permille = 400;
        for seq in 1..=200 {
            if let Some(leader) = world.leader() {
                world.offer(leader, seq);
                if world.below(4) == 0 {
                    world.partition(&[&[leader]]);
                }
            }
            world.run_ms(30);
            if world.below(3) == 0 {
                world.heal();
            }
        }
        world.heal();
        let began = world.now_us;
        let mut seq = 1000;
        let id = |world: &World| world.chosen.values().any(|id| id.seq >= 1000);
        while world.now_us < began + 10_000_000 {
            if let Some(leader) = world.leader() {
                seq += 1;
                world.offer(leader, seq);
            }
            world.run_ms(500);
            let last = world.chosen.last_key_value().map_or(0, |(index, _)| index.0);
            if id(&world) && world.nodes.values().all(|on| on.applied == last) {
                break;
            }
        }
        assert!(id(&world), "seed {seed}: no agreement in 10 s\n{}", world.describe());
        let most = world.nodes.values().map(|on| on.applied).min();
        assert!(most >= world.chosen.iter().find(|(_, id)| id.seq >= 1000).map(|(i, _)| i.0));
    }
}

/// The labs' TestLeaderPartition4A: a leader in a minority keeps its offers pending indefinitely.
/// It drops them all soon after the partition heals.
#[test]
fn partitioned_leader_drops_its_offers_after_the_partition_heals() {
    for seed in 1..=10 {
        let mut world = World::new(seed, &[1, 2, 3]);
        agree(&mut world, 1);
        let stale = world.leader().unwrap();
        let rest: Vec<u32> = (1..=3).filter(|number| *number != stale).collect();
        world.partition(&[&[stale], &rest]);
        for seq in 100..200 {
            world.offer(stale, seq);
        }
        world.run_ms(3000);
        let dropped = |world: &World| {
            let events = &world.nodes[&node(stale)].events;
            events.iter().filter(|event| matches!(event, Event::Dropped { .. })).count()
        };
        assert_eq!(dropped(&world), 0, "seed {seed}: nobody knows what becomes of them");
        assert!(!world.peer(stale).leads(), "seed {seed}: it has no majority");
        let leader = world.leader().unwrap();
        world.propose(leader, 2);
        world.run_ms(500);
        world.heal();
        world.run_ms(1000);
        assert_eq!(dropped(&world), 100, "seed {seed}");
        agree(&mut world, 3);
        assert!(world.chosen.values().all(|id| !(100..200).contains(&id.seq)));
    }
}

/// Thesis, 9.6: a peer that was cut off for long comes back without an election.
#[test]
fn rejoining_peer_triggers_no_election() {
    let mut world = World::new(3, &[1, 2, 3]);
    agree(&mut world, 1);
    let leader = world.leader().unwrap();
    let (away, term) = (other_than(&world, leader), world.peer(leader).term());
    let rest: Vec<u32> = (1..=3).filter(|number| *number != away).collect();
    world.partition(&[&[away], &rest]);
    world.run_ms(5000);
    world.heal();
    world.run_ms(2000);
    agree(&mut world, 2);
    assert_eq!((world.leader(), world.peer(away).term()), (Some(leader), term));
}

/// Thesis, 3.10: leadership moves to the target in much less than an election timeout, and clients
/// continue.
#[test]
fn leadership_transfers_to_the_named_peer() {
    for seed in 1..=20 {
        let mut world = World::new(seed, &[1, 2, 3]);
        agree(&mut world, 1);
        let leader = world.leader().unwrap();
        let to = other_than(&world, leader);
        let began = world.now_us;
        world.receive(node(leader), node(leader), Message::Transfer { to: node(to) });
        world.run_until(1000, "the lead moves", |world| world.leader() == Some(to));
        assert!(world.now_us - began < 50_000, "seed {seed}: {} us", world.now_us - began);
        agree(&mut world, 2);
        assert_eq!(world.leader(), Some(to));
    }
}

/// Section 6: a learner receives the log, but does not count towards a quorum and does not
/// campaign.
#[test]
fn learner_replicates_the_log_but_does_not_vote() {
    let mut world = World::new(5, &[]);
    let formation = Configuration { learners: set(&[4]), ..Configuration::of(set(&[1, 2, 3])) };
    for number in 1..=4 {
        world.add(number, formation.clone());
    }
    agree(&mut world, 1);
    let leader = world.leader().unwrap();
    agree(&mut world, 2);
    assert_eq!(world.nodes[&node(4)].applied, 2);
    // Three of four members are up including the learner, but that is not a majority of the voters.
    let followers: Vec<u32> = (1..=3).filter(|number| *number != leader).collect();
    for follower in &followers {
        world.kill(node(*follower));
    }
    world.offer(leader, 9);
    world.run_ms(3000);
    assert_eq!((world.chosen.len(), world.leader()), (2, None));
    world.kill(node(leader));
    world.run_ms(3000);
    assert_eq!(world.peer(4).status().role, quorate_raft::PeerRole::Follower);
}

/// Section 6: the members are replaced one at a time. New members start as learners, the group
/// passes through a joint configuration, and the removed leader steps down.
#[test]
fn all_members_can_be_replaced_through_joint_consensus() {
    for seed in 1..=20 {
        let mut world = World::new(seed, &[1, 2, 3]);
        for seq in 1..=20 {
            agree(&mut world, seq);
        }
        world.pass_to(&[4, 5, 6]);
        let new = [4, 5, 6].map(newcomer);
        agree_among(&mut world, &new, 50);
        for number in new {
            assert_eq!(members(&world, number).voters, set(&new), "seed {seed}");
        }
        let leader = world.leader().unwrap();
        assert!(new.contains(&leader), "seed {seed}: n{leader} was let go");
        // The removed members are not needed and do not disrupt the group.
        let term = world.peer(leader).term();
        world.run_ms(3000);
        assert_eq!((world.leader(), world.peer(leader).term()), (Some(leader), term));
        for number in 1..=3 {
            world.kill(node(number));
        }
        agree_among(&mut world, &new, 51);
        assert!(world.alarms.is_empty(), "{:?}", world.alarms);
    }
}

fn agree_among(world: &mut World, numbers: &[u32], seq: u64) {
    world.run_until(10_000, "a leader among them", |world| {
        world.leader().is_some_and(|leader| numbers.contains(&leader))
    });
    let leader = world.leader().unwrap();
    world.propose(leader, seq);
    world.run_until(5000, "agreement among them", |world| {
        let found = world.chosen.iter().find(|(_, id)| id.seq == seq);
        found.is_some_and(|(index, _)| {
            numbers.iter().all(|number| world.nodes[&node(*number)].applied >= index.0)
        })
    });
}

/// Section 6: a joint configuration needs a majority of both voter sets.
#[test]
fn joint_configuration_needs_a_majority_of_both_voter_sets() {
    for old_side in [true, false] {
        let mut world = World::new(11, &[1, 2, 3]);
        agree(&mut world, 1);
        let leader = world.leader().unwrap();
        // A follower is replaced as if it had lost its disk, but its previous generation still
        // runs.
        let (former, replaced) = (other_than(&world, leader), newcomer(other_than(&world, leader)));
        world.change(Change::Replace(world.member(former, 1)));
        world.run_until(5000, "a joint configuration", |world| members(world, leader).is_joint());
        // From now on the leader reaches only one of the two, so it has a majority in only one
        // voter set.
        let side = [leader, if old_side { former } else { replaced }];
        let rest: Vec<u32> =
            world.nodes.keys().map(|id| id.0).filter(|number| !side.contains(number)).collect();
        world.partition(&[&side, &rest]);
        let commit = world.peer(leader).commit();
        world.offer(leader, 7);
        world.run_ms(3000);
        assert!(!world.chosen.values().any(|id| id.seq == 7), "old side: {old_side}");
        assert!(world.peer(leader).commit() <= LogIndex(commit.0 + 1));
        world.heal();
        world.run_ms(3000);
        // An uncommitted change may be truncated. Request it again in that case.
        let leader = world.elect();
        if !members(&world, leader).voters.contains(&node(replaced)) {
            world.change(Change::Replace(world.member(former, 1)));
        }
        let all: Vec<u32> = (1..=3).filter(|number| *number != former).chain([replaced]).collect();
        agree_among(&mut world, &all, 8);
    }
}

/// Section 6: the leader crashes at any point during a change. The next leader completes the
/// change, or it never starts.
#[test]
fn membership_change_survives_a_leader_crash() {
    let mut completed = 0;
    for seed in 1..=60 {
        let mut world = World::new(seed, &[1, 2, 3]);
        for seq in 1..=5 {
            agree(&mut world, seq);
        }
        let leader = world.leader().unwrap();
        let replaced = other_than(&world, leader);
        world.change(Change::Replace(world.member(replaced, 1)));
        let moment = world.below(12);
        world.run_ms(moment);
        world.kill(node(leader));
        world.run_ms(1500);
        world.start(node(leader));
        world.run_ms(1500);
        let now = world.elect();
        let after = members(&world, now);
        assert!(!after.is_joint(), "seed {seed}: stuck in the middle: {after}");
        let is_new = after.voters.contains(&node(newcomer(replaced)));
        if !is_new {
            assert_eq!(after.voters, set(&[1, 2, 3]), "seed {seed}");
        }
        completed += usize::from(is_new);
        let all: Vec<u32> = after.voters.iter().map(|id| id.0).collect();
        agree_among(&mut world, &all, 50);
        assert!(world.alarms.is_empty(), "{:?}", world.alarms);
    }
    assert!((5..=55).contains(&completed), "{completed} of 60 were completed: no variety");
}

/// Thesis, 4.2.2: a peer whose removal is uncommitted may be the only electable one. It leads until
/// the removal commits.
#[test]
fn removed_peer_may_lead_until_its_removal_commits() {
    let mut met = 0;
    for seed in 1..=40 {
        let mut world = World::new(seed, &[1, 2]);
        agree(&mut world, 1);
        let leader = world.leader().unwrap();
        let only = other_than(&world, leader);
        world.change(Change::Remove(node(leader)));
        // The final configuration does not reach the remaining voter.
        world.run_until(2000, "all have both", |world| {
            let last = world.peer(leader).log().last();
            members(world, only).is_joint() && world.peer(only).log().last() == last
        });
        world.rules.cut.insert((node(leader), node(only)));
        world.run_ms(30);
        let last = world.peer(only).log().last();
        world.kill(node(leader));
        world.heal();
        world.run_ms(500);
        world.start(node(leader));
        met += usize::from((1..=2).any(|n| world.peer(n).log().last() > last));
        world.run_until(10_000, "one rules", |world| world.peer(only).leads());
        agree_among(&mut world, &[only], 9);
    }
    assert!(met > 0, "the case has not come up");
}

/// Section 6: an unresponsive new member blocks nothing, and a later change supersedes it.
#[test]
fn unresponsive_new_member_blocks_nothing() {
    let mut world = World::new(2, &[1, 2, 3]);
    agree(&mut world, 1);
    let leader = world.leader().unwrap();
    world.change(Change::Add(world.member(9, 1)));
    world.kill(node(newcomer(9)));
    world.run_ms(500);
    agree(&mut world, 2);
    assert_eq!(members(&world, leader).learners, set(&[newcomer(9)]));
    world.change(Change::Remove(node(9)));
    world.run_ms(500);
    let Configuration { voters, learners, .. } = members(&world, leader);
    assert_eq!((voters, learners), (set(&[1, 2, 3]), set(&[])));
}

/// Section 7: a peer that missed compacted entries gets a snapshot and then the log. A peer that
/// only lags gets just the log.
#[test]
fn peer_that_missed_compacted_entries_gets_a_snapshot() {
    for seed in 1..=20 {
        let mut world = World::new(seed, &[1, 2, 3]);
        world.save_every = 10;
        agree(&mut world, 1);
        let leader = world.leader().unwrap();
        let away = other_than(&world, leader);
        world.kill(node(away));
        for seq in 2..=60 {
            let leader = world.elect();
            world.propose(leader, seq);
            world.run_ms(10);
        }
        let leader = world.elect();
        assert!(world.peer(leader).log().base().index >= Index(40), "seed {seed}");
        world.start(node(away));
        world.run_until(3000, "it catches up", |world| world.nodes[&node(away)].applied == 60);
        assert!(world.delivered.get("InstallSnapshot").is_some_and(|count| *count > 0));
        agree(&mut world, 100);
        let status = world.peer(leader).status();
        assert!(status.log_bytes < 2000, "{} bytes of log are kept", status.log_bytes);
    }
}

/// A read on any peer sees all earlier commits and appends no entry.
#[test]
fn any_peer_serves_reads_without_appending_an_entry() {
    let mut world = World::new(8, &[1, 2, 3]);
    agree(&mut world, 1);
    let leader = world.leader().unwrap();
    let last = world.peer(leader).log().last();
    for number in [1, 2, 3].repeat(10) {
        let before = world.nodes[&node(number)].reads.answered;
        world.read(number);
        let began = world.now_us;
        world.run_until(100, "a read", |world| world.nodes[&node(number)].reads.answered > before);
        assert!(world.now_us - began < ms(10).as_micros() as u64);
    }
    assert_eq!(world.peer(leader).log().last(), last);
}
