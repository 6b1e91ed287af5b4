//! Model checks that explore every run of the production cores in small worlds.
//!
//! Each test explores one world, as defined in `explore`. A message arrives at any time, repeatedly
//! or never. Timers fire in any order. A crash loses unsynced records. A world that is too large
//! for a test is explored up to `QUORATE_MODEL_STATES`, shortest runs first. `docs/internals/testing.md`
//! explains how to explore it fully.

mod exactly_once;
mod explore;
mod transcripts;

use std::collections::BTreeSet;

use explore::{
    paxos::{
        AFTER_A_CRASH, ALL_CHOSEN, APPLIED, CHOSEN, CHOSEN_TWICE, Input, Part, Paxos, Planted,
        READ, Timer, id,
    },
    raft::{self, Planted as RaftPlanted, Raft},
    wiped::{self, Carries, Wiped},
    world::{Engine, NOTHING_BROKEN, World},
};
use quorate_learner::Timer as LearnerTimer;
use quorate_proposer::Timer as ProposerTimer;
use quorate_protocol::NodeId;
use quorate_raft::Timer as RaftTimer;
use stateright::{Checker, HasDiscoveries, Model};
use transcripts::Stage;

/// The number of transitions to explore per world, unless `QUORATE_MODEL_STATES` overrides it.
const STATES: usize = 40_000;
/// The limit for a world with a planted error, which is found much earlier.
const STATES_PLANTED: usize = 1_000_000;

/// The exploration limit. A non-default limit selects depth-first search, which needs less memory.
fn states_max() -> usize {
    let asked = std::env::var("QUORATE_MODEL_STATES").ok();
    asked.map_or(STATES, |text| text.parse().expect("QUORATE_MODEL_STATES is a number"))
}

/// Explores a world. Asserts that no invariant breaks and that some run reaches each goal.
fn explore<E: Engine>(name: &str, world: World<E>, goals: &[&'static str]) -> usize {
    let max = states_max();
    let builder = world.checker().target_state_count(max);
    match max {
        STATES => judge(name, builder.spawn_bfs().join(), goals, max),
        _ => judge(name, builder.threads(2).spawn_dfs().join(), goals, max),
    }
}

/// Explores a world exhaustively. It must be small enough for every test run.
fn explore_whole<E: Engine>(name: &str, world: World<E>, goals: &[&'static str]) -> usize {
    let max = STATES_PLANTED;
    let checker = world.checker().target_state_count(max).spawn_dfs().join();
    let steps = checker.state_count();
    assert!(steps < max, "{name}: {steps} steps, and that was not all");
    judge(name, checker, goals, max)
}

fn judge<E: Engine>(
    name: &str,
    checker: impl Checker<World<E>>,
    goals: &[&'static str],
    max: usize,
) -> usize {
    let (steps, states) = (checker.state_count(), checker.unique_state_count());
    let whole = if steps < max { "all of it" } else { "a part of it" };
    let depth = checker.max_depth();
    println!("{name}: {states} states, {steps} steps, depth {depth}, {whole}");
    if let Some(path) = checker.discovery(NOTHING_BROKEN) {
        panic!("a run that must not be:\n{}", checker.model().tell(path));
    }
    // A partial depth-first search may not reach the goals.
    let goals = if max == STATES || steps < max { goals } else { &[] };
    for goal in goals {
        assert!(checker.discovery(goal).is_some(), "no run reaches this: {goal}");
    }
    states
}

/// Explores a world with a planted error and returns the violation.
fn find<E: Engine>(world: World<E>) -> String {
    let checker = world
        .checker()
        .target_state_count(STATES_PLANTED)
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    let path = checker.discovery(NOTHING_BROKEN).expect("the planted error is found");
    let told = checker.model().tell(path);
    println!("found after {} states:\n{told}", checker.unique_state_count());
    told.lines().last().unwrap_or_default().trim().to_string()
}

fn set<const N: usize>(nodes: [u32; N]) -> BTreeSet<NodeId> {
    nodes.map(NodeId).into()
}

fn put(node: u32, seq: u64) -> (NodeId, Input) {
    (NodeId(node), Input::Put(id(node, seq)))
}

fn read(node: u32, seq: u64) -> (NodeId, Input) {
    (NodeId(node), Input::Read(id(node, seq)))
}

/// Cuts the link between two nodes in both directions.
fn cut(one: u32, other: u32) -> BTreeSet<(NodeId, NodeId)> {
    BTreeSet::from([(NodeId(one), NodeId(other)), (NodeId(other), NodeId(one))])
}

/// Builds three Paxos nodes. Only the nodes in `awake` run a proposer and a learner.
fn paxos(awake: &[u32], rounds_max: u64) -> Paxos {
    let nodes: Vec<NodeId> = (1..=3).map(NodeId).collect();
    let sleeps = |node: &NodeId| !awake.contains(&node.0);
    Paxos {
        acceptor_only: nodes.iter().copied().filter(sleeps).collect(),
        nodes,
        rounds_max,
        timers: vec![],
        parts: vec![],
        rounds_in_flight_max: 2,
        planted: None,
    }
}

fn world(engine: Paxos, inputs: Vec<(NodeId, Input)>) -> World<Paxos> {
    let nodes = engine.nodes.clone();
    let (mortal, slow_disks) = (set([]), set([]));
    let (cut, copies) = (BTreeSet::new(), None);
    World {
        nodes,
        engine,
        inputs,
        timers: 0,
        crashes: 0,
        copies,
        cut,
        mortal,
        slow_disks,
        outcomes: Default::default(),
    }
}

/// Three peers. The election timer may fire on the peers in `campaigns`, within the world's timer
/// budget.
fn raft(campaigns: &[u32], terms_max: u64) -> Raft {
    let nodes: Vec<NodeId> = (1..=3).map(NodeId).collect();
    let timers = campaigns.iter().map(|node| (NodeId(*node), RaftTimer::Election)).collect();
    Raft {
        nodes,
        terms_max,
        places_max: 4,
        timers,
        loses_disk: false,
        carries: false,
        counts_unsynced: false,
        planted: None,
    }
}

fn raft_world(engine: Raft, timers: u32, inputs: Vec<(NodeId, Input)>) -> World<Raft> {
    let nodes = engine.nodes.clone();
    let (mortal, slow_disks) = (set([]), set([]));
    // Limit the deliveries per message. Each duplicate reply may start a new numbered round, which
    // adds states.
    let (cut, copies) = (BTreeSet::new(), Some(2));
    World {
        nodes,
        engine,
        inputs,
        timers,
        crashes: 0,
        copies,
        cut,
        mortal,
        slow_disks,
        outcomes: Default::default(),
    }
}

#[test]
fn paxos_is_safe_with_one_proposer_that_writes_and_reads() {
    let goals = [CHOSEN, ALL_CHOSEN, READ, APPLIED];
    let world = || world(paxos(&[1], 1), vec![put(1, 1), read(1, 2)]);
    let states = explore("one proposer", world(), &goals);
    // Exploration is deterministic.
    assert_eq!(explore("one proposer, again", world(), &goals), states);
    assert!(states > 1_000, "{states} states: little happens here");
}

#[test]
fn paxos_is_safe_with_two_proposers_competing_for_one_slot() {
    let world = world(paxos(&[1, 2], 1), vec![put(1, 1), put(2, 1)]);
    explore("two proposers", world, &[CHOSEN, ALL_CHOSEN, APPLIED, CHOSEN_TWICE]);
}

/// Always explored exhaustively. Each message arrives at any time, at most once.
#[test]
fn paxos_is_safe_with_two_proposers_and_no_duplicate_messages() {
    let world = world(paxos(&[1, 2], 1), vec![put(1, 1), put(2, 1)]);
    explore_whole("two proposers, once", World { copies: Some(1), ..world }, &[CHOSEN]);
}

#[test]
fn paxos_is_safe_with_two_proposers_partitioned_from_each_other() {
    let world = world(paxos(&[1, 2], 2), vec![put(1, 1), put(2, 1)]);
    let engine = Paxos { timers: vec![Timer::Proposer(ProposerTimer::Retry)], ..world.engine };
    let world = World { cut: cut(1, 2), timers: 2, engine, ..world };
    explore("two proposers apart", world, &[CHOSEN, APPLIED, CHOSEN_TWICE]);
}

#[test]
fn paxos_is_safe_with_a_read_and_a_write_at_different_nodes() {
    let world = world(paxos(&[1, 2], 1), vec![put(1, 1), read(2, 2)]);
    explore("a put and a read", world, &[CHOSEN, APPLIED, READ]);
}

#[test]
fn paxos_is_safe_when_the_leader_crashes_and_leads_again() {
    let engine = Paxos { parts: vec![Part::Node], ..paxos(&[1], 2) };
    let world = World {
        crashes: 1,
        mortal: set([1]),
        slow_disks: set([1]),
        ..world(engine, vec![put(1, 1), put(1, 2)])
    };
    explore("a leader crashes", world, &[CHOSEN, AFTER_A_CRASH, APPLIED]);
}

#[test]
fn paxos_is_safe_when_an_acceptor_crashes_during_competing_proposals() {
    let engine = Paxos { parts: vec![Part::Node], ..paxos(&[1, 2], 1) };
    let world = World {
        crashes: 1,
        mortal: set([3]),
        slow_disks: set([3]),
        ..world(engine, vec![put(1, 1), put(2, 1)])
    };
    explore("an acceptor crashes", world, &[CHOSEN, AFTER_A_CRASH]);
}

#[test]
fn paxos_is_safe_when_any_single_actor_crashes() {
    let engine =
        Paxos { parts: vec![Part::Acceptor, Part::Proposer, Part::Learner], ..paxos(&[1], 2) };
    let world = World {
        crashes: 1,
        mortal: set([1]),
        slow_disks: set([1]),
        ..world(engine, vec![put(1, 1)])
    };
    explore("actors crash", world, &[CHOSEN, AFTER_A_CRASH, APPLIED]);
}

#[test]
fn paxos_is_safe_when_a_proposer_replaces_an_unresponsive_leader() {
    let engine = Paxos { timers: vec![Timer::Proposer(ProposerTimer::Retry)], ..paxos(&[1, 2], 2) };
    let world = World { timers: 2, ..world(engine, vec![put(1, 1), put(2, 1)]) };
    explore("a proposer takes over", world, &[CHOSEN, ALL_CHOSEN]);
}

#[test]
fn paxos_is_safe_when_a_learner_fetches_missing_slots() {
    let timers = vec![Timer::Proposer(ProposerTimer::Linger), Timer::Learner(LearnerTimer::Fetch)];
    let engine = Paxos { timers, ..paxos(&[1, 2], 1) };
    let world = World { timers: 3, ..world(engine, vec![put(1, 1)]) };
    explore("a learner asks", world, &[CHOSEN, APPLIED]);
}

#[test]
fn model_detects_an_acceptor_that_forgets_its_promise() {
    let planted = Some(Planted::PromisesForgotten);
    let engine = Paxos { parts: vec![Part::Node], planted, ..paxos(&[1, 2], 1) };
    let world = World { crashes: 1, mortal: set([3]), ..world(engine, vec![put(1, 1), put(2, 1)]) };
    let broken = find(world);
    assert!(broken.contains("has promised"), "{broken}");
}

#[test]
fn model_detects_a_driver_that_sends_before_syncing() {
    let engine = Paxos { planted: Some(Planted::SpokenEarly), ..paxos(&[1], 1) };
    let world = World { slow_disks: set([1, 2, 3]), ..world(engine, vec![put(1, 1)]) };
    let broken = find(world);
    assert!(broken.contains("not chosen"), "{broken}");
}

#[test]
fn model_detects_a_paxos_vote_counted_twice() {
    let engine = Paxos { planted: Some(Planted::VoteCountedTwice), ..paxos(&[1], 1) };
    let broken = find(world(engine, vec![put(1, 1)]));
    assert!(broken.contains("not chosen"), "{broken}");
}

#[test]
fn model_detects_a_promise_counted_twice() {
    let engine = Paxos { planted: Some(Planted::PromiseCountedTwice), ..paxos(&[1, 2], 1) };
    let broken = find(world(engine, vec![put(1, 1), put(2, 1)]));
    assert!(broken.contains("P2"), "{broken}");
}

#[test]
fn model_detects_a_phase_1_that_overlooks_votes() {
    let engine = Paxos { planted: Some(Planted::VotesOverlooked), ..paxos(&[1, 2], 1) };
    let broken = find(world(engine, vec![put(1, 1), put(2, 1)]));
    assert!(broken.contains("P2"), "{broken}");
}

#[test]
fn model_detects_a_read_without_quorum_confirmation() {
    let engine = Paxos { planted: Some(Planted::ReadUnconfirmed), ..paxos(&[1, 2], 1) };
    let broken = find(world(engine, vec![put(1, 1), put(2, 1), read(1, 2)]));
    assert!(broken.contains("a read"), "{broken}");
}

/// Three acceptors, of which the third may lose its disk once, and two ballots.
fn wiped(naive: bool) -> World<Wiped> {
    let nodes: Vec<NodeId> = (1..=3).map(NodeId).collect();
    World {
        engine: Wiped { nodes: nodes.clone(), naive, carries: None },
        nodes,
        inputs: vec![(NodeId(1), id(1, 1)), (NodeId(2), id(2, 1))],
        timers: 0,
        crashes: 1,
        copies: Some(1),
        cut: cut(1, 2),
        mortal: set([3]),
        slow_disks: set([]),
        outcomes: Default::default(),
    }
}

/// Always explored exhaustively. Messages from the old generation may arrive at any time, and
/// messages to it also reach the new one.
#[test]
fn paxos_is_safe_when_a_wiped_node_rejoins_as_a_new_generation() {
    let goals = [wiped::CHOSEN, wiped::CHOSEN_AFTER];
    explore_whole("a lost disk", wiped(false), &goals);
}

/// Like `wiped`, but the newcomer relays testimonies between the other two, which cannot reach each
/// other.
fn carried(carries: Carries) -> World<Wiped> {
    let world = wiped(false);
    let engine = Wiped { carries: Some(carries), ..world.engine };
    // One value is chosen, and the next is not.
    let inputs = vec![(NodeId(1), id(1, 1)), (NodeId(1), id(1, 2)), (NodeId(2), id(2, 1))];
    World { engine, inputs, ..world }
}

#[test]
fn paxos_is_safe_when_one_of_two_partitioned_survivors_leads_alone() {
    let goals = [wiped::CHOSEN, wiped::CHOSEN_AFTER];
    explore("going on alone", carried(Carries::All), &goals);
}

#[test]
fn model_detects_a_testimony_that_omits_its_votes() {
    let broken = find(carried(Carries::NoVotes));
    assert!(broken.contains("two values"), "{broken}");
}

#[test]
fn model_detects_a_wiped_acceptor_that_recovers_promises_from_peers() {
    let broken = find(wiped(true));
    assert!(broken.contains("two values"), "{broken}");
}

#[test]
fn raft_is_safe_with_one_leader_that_writes_and_reads() {
    let world = raft_world(raft(&[1], 1), 1, vec![put(1, 1), read(1, 2)]);
    explore("a Raft leader", world, &[raft::COMMITTED, raft::READ]);
}

/// Always explored exhaustively: every order of two campaigns in one term, with any message loss.
#[test]
fn raft_is_safe_when_two_peers_campaign_in_one_term() {
    let engine = Raft { places_max: 1, ..raft(&[1, 2], 1) };
    let world = World { copies: Some(1), ..raft_world(engine, 2, vec![]) };
    let states = explore_whole("two campaigns, one term", world, &[]);
    assert!(states > 30_000, "{states} states: little happens here");
}

/// Always explored exhaustively: every run in which one leader tries to commit a command.
#[test]
fn raft_is_safe_in_every_run_of_a_single_commit() {
    let engine = Raft { places_max: 2, ..raft(&[1], 1) };
    let world = World { copies: Some(1), ..raft_world(engine, 1, vec![put(1, 1)]) };
    explore_whole("a Raft leader commits", world, &[raft::COMMITTED]);
}

#[test]
fn raft_is_safe_when_two_peers_campaign_over_two_terms() {
    let world = raft_world(raft(&[1, 2], 2), 3, vec![put(1, 1)]);
    explore("two campaigns", world, &[raft::COMMITTED]);
}

#[test]
fn raft_is_safe_across_a_leader_change() {
    let world = World { cut: cut(1, 2), ..raft_world(raft(&[1, 2], 2), 3, vec![put(2, 1)]) };
    explore("elections", world, &[raft::NEXT_LEADER, raft::COMMITTED]);
}

#[test]
fn raft_is_safe_when_a_follower_crashes() {
    let world = World {
        crashes: 1,
        mortal: set([2]),
        slow_disks: set([2]),
        ..raft_world(raft(&[1], 1), 1, vec![put(1, 1)])
    };
    explore("a Raft peer crashes", world, &[raft::COMMITTED, raft::AFTER_A_CRASH]);
}

/// Two campaigns in one term, and a voter that loses its disk.
fn lost_raft_disk(planted: Option<RaftPlanted>) -> World<Raft> {
    let engine = Raft { places_max: 1, loses_disk: true, planted, ..raft(&[1, 2], 1) };
    let world = raft_world(engine, 2, vec![]);
    World { copies: Some(1), crashes: 1, mortal: set([3]), cut: cut(1, 2), ..world }
}

/// Messages from the old generation may arrive at any time, and messages to it also reach the new
/// one.
#[test]
fn raft_is_safe_when_a_wiped_node_rejoins_as_a_new_generation() {
    explore_whole("a lost disk on Raft", lost_raft_disk(None), &[raft::LED_AFTER]);
}

#[test]
fn model_detects_a_wiped_raft_peer_that_keeps_its_id() {
    let broken = find(lost_raft_disk(Some(RaftPlanted::LostDiskKeepsItsName)));
    assert!(broken.contains("votes for"), "{broken}");
}

/// A voter loses its disk. Its replacement relays testimonies between the other two voters, which
/// cannot reach each other.
fn carried_on_raft(planted: Option<RaftPlanted>) -> World<Raft> {
    let world = lost_raft_disk(planted);
    let mut engine = Raft { carries: true, terms_max: 4, ..world.engine };
    // The leader notices that it has lost its quorum.
    engine.timers.push((NodeId(1), RaftTimer::Quorum));
    World { timers: 5, engine, ..world }
}

#[test]
fn raft_is_safe_when_one_of_two_partitioned_survivors_leads_alone() {
    explore("going on alone on Raft", carried_on_raft(None), &[raft::LED_AFTER]);
}

#[test]
fn model_detects_a_testimony_that_omits_the_log() {
    let broken = find(carried_on_raft(Some(RaftPlanted::LogNotTestified)));
    assert!(broken.contains("committed"), "{broken}");
}

/// Entries count before they are synced. A node acknowledges an entry that the leader commits,
/// loses power, and is then contacted by a third node that lacks the entry.
fn unsynced_on_raft(planted: Option<RaftPlanted>) -> World<Raft> {
    let engine = Raft { places_max: 1, counts_unsynced: true, planted, ..raft(&[1, 3], 2) };
    let world = raft_world(engine, 3, vec![]);
    World { copies: Some(1), crashes: 1, mortal: set([2]), cut: cut(1, 3), ..world }
}

/// Acknowledging unsynced entries is safe if a node loses its membership after a power loss. That
/// cost is why Quorate syncs before it replies. See docs/internals/decisions.md.
#[test]
fn raft_is_safe_if_a_peer_that_lost_unsynced_entries_gets_a_new_id() {
    explore_whole("unsynced entries count", unsynced_on_raft(None), &[raft::LED_AFTER]);
}

#[test]
fn model_detects_a_raft_peer_that_loses_entries_and_keeps_its_id() {
    let broken = find(unsynced_on_raft(Some(RaftPlanted::LostEntriesKeepTheName)));
    assert!(broken.contains("committed"), "{broken}");
}

fn planted(planted: RaftPlanted, campaigns: &[u32]) -> Raft {
    Raft { planted: Some(planted), ..raft(campaigns, 1) }
}

#[test]
fn model_detects_a_raft_peer_that_forgets_its_vote() {
    let engine = planted(RaftPlanted::VotesForgotten, &[1, 2]);
    let world = World { crashes: 1, mortal: set([3]), ..raft_world(engine, 2, vec![]) };
    let broken = find(world);
    assert!(broken.contains("votes for"), "{broken}");
}

#[test]
fn model_detects_a_raft_peer_that_replies_before_syncing() {
    let engine = planted(RaftPlanted::SpokenEarly, &[1]);
    let slow_disks = set([2, 3]);
    let broken = find(World { slow_disks, ..raft_world(engine, 1, vec![put(1, 1)]) });
    assert!(broken.contains("for committed"), "{broken}");
}

#[test]
fn model_detects_a_raft_vote_counted_twice() {
    let engine = planted(RaftPlanted::VoteCountedTwice, &[1, 2]);
    let broken = find(raft_world(engine, 2, vec![]));
    assert!(broken.contains("two leaders"), "{broken}");
}

#[test]
fn model_detects_a_raft_acknowledgement_counted_twice() {
    let engine = planted(RaftPlanted::AppendedCountedTwice, &[1]);
    let broken = find(raft_world(engine, 1, vec![put(1, 1)]));
    assert!(broken.contains("for committed"), "{broken}");
}

#[test]
fn paxos_scenarios_match_their_transcripts() {
    transcripts::tell("paxos", || {
        let timers = [ProposerTimer::Retry, ProposerTimer::Campaign].map(Timer::Proposer);
        let parts = vec![Part::Node];
        Stage::new(Paxos { timers: timers.into(), parts, ..paxos(&[1, 2, 3], u64::MAX) })
    });
}

#[test]
fn raft_scenarios_match_their_transcripts() {
    transcripts::tell("raft", || {
        let timers = |node| [RaftTimer::Election, RaftTimer::Heartbeat].map(|timer| (node, timer));
        let timers = (1..=3).map(NodeId).flat_map(timers).collect();
        Stage::new(Raft { timers, ..raft(&[], u64::MAX) })
    });
}
