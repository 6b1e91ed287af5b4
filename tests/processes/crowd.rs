//! Connections at three nodes subscribe, track, wait, pause and disconnect. Each gets what it gets from one Redis.
//!
//! Each step runs on Redis first, which tells what to wait for. `QUORATE_RANDOM=50000` sets the number of steps, and
//! `QUORATE_SEED=n` the first seed. The manual's table of differences says what the steps avoid, and what `Leeway` allows.

mod steps;
mod wire;

use std::collections::{BTreeMap, BTreeSet};

use quorate_node::config::Engine;
use quorate_test_support::servers::Version;

use self::{
    steps::{Step, Steps},
    wire::{CLIENTS, Heard, Lane, Side},
};
use crate::{
    common::{Cluster, redis_server::Redis},
    differential::shared::setting,
    groups::settled,
    growth::await_level,
};

const STEPS_PER_SEED: u64 = 250;

/// What a step may do differently.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Leeway {
    None,
    /// Several groups report its changes, in any order.
    Groups,
}

/// Puts what a client has heard into the form that is compared.
fn comparable(mut heard: Heard, leeway: Leeway) -> Heard {
    for (lane, frames) in &mut heard {
        // Redis visits the patterns of a message in a random order.
        let message =
            |frame: &str| Some(frame.split_once("pmessage ")?.1.split_once(' ')?.1.to_owned());
        frames
            .chunk_by_mut(|one, next| message(one).is_some() && message(one) == message(next))
            .for_each(<[_]>::sort);
        if *lane == Lane::Events && leeway == Leeway::Groups {
            frames.sort();
        }
    }
    heard
}

/// Plays one seed, and counts what the clients have heard. Returns the number of its steps.
fn play(
    sides: &mut [Side; 2],
    seed: u64,
    has_groups: bool,
    counts: &mut BTreeMap<String, u64>,
) -> Result<u64, String> {
    sides.iter_mut().for_each(Side::reset);
    let (mut steps, mut story) = (Steps::new(seed, has_groups), String::new());
    for played in 0..STEPS_PER_SEED {
        let [redis, ours] = &mut *sides;
        let step = steps.next(&redis.busy());
        story += &format!("{step}\n");
        let leeway = if has_groups && step.spans_groups() { Leeway::Groups } else { Leeway::None };
        let was_busy = redis.busy();
        redis.run(&step);
        let expected = redis.hear(&step, None);
        let woken = was_busy.iter().zip(redis.busy()).filter(|(was, is)| **was && !is).count();
        if step.races_with(woken, was_busy.iter().filter(|it| **it).count()) {
            return Ok(played + 1);
        }
        ours.run(&step);
        let found = ours.hear(&step, Some(&expected));
        for (client, (expected, found)) in expected.into_iter().zip(found).enumerate() {
            let lanes = expected.keys().filter(|lane| **lane != Lane::Replies || was_busy[client]);
            lanes.for_each(|lane| *counts.entry(format!("{lane:?}")).or_default() += 1);
            let [expected, found] = [expected, found].map(|it| comparable(it, leeway));
            if expected != found {
                return Err(format!(
                    "{story}seed {seed}, client {client}\nRedis: {expected:?}\nours:  {found:?}"
                ));
            }
        }
        if let Step::Reconnect(_) | Step::Pause(_) = step {
            *counts.entry(step.to_string().chars().take(5).collect()).or_default() += 1;
        }
    }
    Ok(STEPS_PER_SEED)
}

fn matches_redis(cluster: &Cluster, nodes: [usize; 3], first_seed: u64) {
    let Some(redis) = Redis::of(Version::REDIS, &[]) else { return };
    nodes.into_iter().for_each(|node| await_level(cluster.debug(node)));
    let has_groups = cluster.configs[0].sharding.is_some();
    let mut sides =
        [Side::new([redis.address; 3], false), Side::new(nodes.map(|it| cluster.resp(it)), true)];
    let (steps, first_seed) =
        (setting("QUORATE_RANDOM").unwrap_or(2000), setting("QUORATE_SEED").unwrap_or(first_seed));
    let mut counts = BTreeMap::new();
    let (mut seeds, mut played) = (first_seed.., 0);
    while played < steps {
        let outcome = play(&mut sides, seeds.next().unwrap(), has_groups, &mut counts);
        played += outcome.unwrap_or_else(|difference| panic!("{difference}"));
    }
    println!("{steps} steps of {CLIENTS} clients: {counts:?}");
    let kinds =
        BTreeSet::from(["Events", "Invalidations", "Messages", "Replies", "pause", "recon"]);
    assert_eq!(
        BTreeSet::from_iter(counts.keys().map(String::as_str)),
        kinds,
        "the steps no longer cover these"
    );
}

#[test]
fn clients_at_three_nodes_hear_what_they_hear_from_redis() {
    let cluster = Cluster::of(Engine::Paxos, 3).fixed("one group").ready();
    matches_redis(&cluster, [0, 1, 2], 0);
}

#[test]
fn clients_of_two_groups_hear_what_they_hear_from_redis() {
    // The first and the last node each lack a replica of one group.
    let mut cluster = Cluster::of(Engine::Raft, 4).sharded(2, 2);
    for sharding in cluster.configs.iter_mut().flat_map(|config| &mut config.sharding) {
        (sharding.groups[0].nodes, sharding.groups[1].nodes) = (vec![1, 2, 3], vec![2, 3, 4]);
    }
    cluster.start_all();
    settled(&cluster);
    matches_redis(&cluster, [0, 1, 3], 1000);
}
