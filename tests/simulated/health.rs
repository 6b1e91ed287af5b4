//! Whenever the judgement of health lets a node or a zone stop, every key stays writable without it.

use std::{collections::BTreeSet, time::Duration};

use quorate_clerk::Outcome;
use quorate_dashboard::{Report, Reports};
use quorate_kvserver::{Op, Reply, Value};
use quorate_node::config::Engine;
use quorate_protocol::{FeatureLevel, NodeId};
use quorate_sim::{
    Client, ENGINES, Growth, Options, World,
    chaos::{Resize, resize},
    for_each_seed, run,
};
use quorate_test_support::size::sized;
use tokio::time::timeout;

/// Enough for a key in each shard, as a rule.
const KEYS: usize = 60;
const PATIENCE: Duration = Duration::from_secs(60);

/// An error in the judgement. It is a pure function, so hiding a fact from it is the same as ignoring that fact.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Ignores {
    Nothing,
    FullDisks,
    CutLinks,
    DeadNodes,
}

/// Writes all keys, and returns whether that has worked in time.
async fn writes(world: &World, keys: usize) -> bool {
    let client = Client::new(world, world.servers());
    let all = async {
        for key in 0..keys {
            let set = Op::command(["set".into(), format!("key{key}"), "x".repeat(1000)]);
            while client.attempt(set.clone()).await != Some(Outcome::Done(Reply::Redis(Value::OK)))
            {
                world.sleep_ms(100).await;
            }
        }
    };
    timeout(PATIENCE, all).await.is_ok()
}

/// What `asker` learns from the nodes that it reaches.
async fn gather(world: &World, asker: NodeId, cuts: &BTreeSet<(NodeId, NodeId)>) -> Reports {
    let mut reports = Reports::default();
    let is_cut = |one, other| cuts.contains(&(one, other)) || cuts.contains(&(other, one));
    for node in world.servers() {
        let replicas = match world.runs(node) && !is_cut(asker, node) {
            true => timeout(Duration::from_secs(1), world.node(node).report()).await.ok().flatten(),
            false => None,
        };
        let unlinked =
            world.servers().into_iter().filter(|to| is_cut(node, *to) || !world.runs(*to));
        let report = replicas.map(|replicas| Report {
            replicas,
            unlinked: unlinked.collect(),
            lacks_reserve: false,
        });
        reports.nodes.insert(node, report);
        reports.zones.insert(node, (node.0 % 3).to_string());
    }
    reports
}

/// Returns whether all keys are writable after a stop that the judgement allows, if it allows one.
fn stop_under_faults(engine: Engine, seed: u64, ignores: Ignores) -> Option<bool> {
    let (servers, growth) =
        [(3, None), (5, None), (5, Some(Growth { shards: 16 }))][seed as usize % 3];
    run(seed, Options { engine, growth, ..Options::servers(servers) }, async |world| {
        world.servers().into_iter().for_each(|node| world.install(node, FeatureLevel::NEWEST));
        let joiners = growth.map_or(vec![], |_| vec![NodeId(4), NodeId(5)]);
        joiners.iter().for_each(|node| world.wipe(*node));
        world.start_all(false);
        assert!(writes(&world, KEYS).await);
        if growth.is_some() {
            resize(&world, &Vec::from_iter(joiners.into_iter().map(Resize::Add))).await.unwrap();
        }
        let (mut cuts, asker) = (BTreeSet::new(), world.shuffled()[0]);
        let before = gather(&world, asker, &cuts).await;
        let others = || Vec::from_iter(world.shuffled().into_iter().filter(|node| *node != asker));
        let mut returning = vec![];
        for _ in 0..1 + world.below(3) {
            let (node, other) = (others()[0], world.shuffled()[0]);
            match world.below(4) {
                0 => {
                    let disk = world.disk(other);
                    disk.set_bytes_max(Some(
                        disk.counters().bytes_stored + [300, 100_000][world.below(2) as usize],
                    ));
                }
                1 if node != other => _ = cuts.insert((node, other)),
                kind if world.runs(node) => {
                    world.kill(node);
                    returning.extend((kind == 2).then_some(node));
                }
                _ => {}
            }
        }
        world.net.set_cuts(cuts.clone());
        // These writes leave the dead nodes behind by more than a log, if the store still takes any.
        let _ = timeout(Duration::from_secs(10), writes(&world, 3 * KEYS)).await;
        returning.into_iter().for_each(|node| world.start(node, false));
        world.sleep_ms(world.below(3000)).await;

        let mut reports = gather(&world, asker, &cuts).await;
        let replicas = before.nodes.values().flatten().flat_map(|report| &report.replicas);
        let serving =
            replicas.filter(|it| it.shards.as_ref().is_some_and(|shards| shards.serving > 0));
        reports.planned = serving.map(|replica| replica.group).collect();
        for (node, report) in &mut reports.nodes {
            match (ignores, report) {
                (Ignores::FullDisks, Some(it)) => {
                    it.replicas.iter_mut().for_each(|it| it.status.figures.clear())
                }
                (Ignores::CutLinks, Some(it)) => it.unlinked.clear(),
                (Ignores::DeadNodes, Some(it)) => it.unlinked.retain(|to| world.runs(*to)),
                (Ignores::DeadNodes, silent) => silent.clone_from(&before.nodes[node]),
                _ => {}
            }
        }
        let zone =
            |number| Vec::from_iter(world.servers().into_iter().filter(|it| it.0 % 3 == number));
        let all = world.servers().into_iter().map(|node| vec![node]).chain((0..3).map(zone));
        let allowed = all.filter(|nodes| {
            nodes.iter().any(|it| world.runs(*it)) && reports.without(nodes).may_stop
        });
        let allowed = Vec::from_iter(allowed);
        let stopped = allowed.get(world.below(allowed.len().max(1) as u64) as usize)?;
        stopped.iter().filter(|node| world.runs(**node)).for_each(|node| world.kill(*node));
        Some(writes(&world, KEYS).await)
    })
}

#[test]
#[ignore = "long"]
fn every_key_stays_writable_after_a_stop_that_the_judgement_allows() {
    for_each_seed("health", sized(30, 150), |seed| {
        for engine in ENGINES {
            assert_ne!(stop_under_faults(engine, seed, Ignores::Nothing), Some(false), "{engine}");
        }
    });
    assert!(
        (0..10).filter_map(|seed| stop_under_faults(Engine::Raft, seed, Ignores::Nothing)).count()
            >= 3
    );
}

#[test]
#[ignore = "long"]
fn planted_errors_in_the_judgement_are_found() {
    for ignores in [Ignores::FullDisks, Ignores::CutLinks, Ignores::DeadNodes] {
        // Three nodes have the least to spare.
        let is_found =
            (0..300).any(|seed| stop_under_faults(Engine::Raft, 3 * seed, ignores) == Some(false));
        assert!(is_found, "{ignores:?}");
    }
}
