//! Neither blocked clients nor proposers that miss a slot may stall the service.
#![cfg(debug_assertions)]

use std::time::Duration;

use quorate_node::config::Engine;
use quorate_protocol::{
    FeatureLevel,
    planted_bugs::{Bug, plant},
};
use quorate_sim::{
    Client, ENGINES, Options,
    chaos::{Schedule, play},
    run,
};

/// Returns the maximum put latency of a clerk with twenty blocked clients, while a follower is
/// down.
fn longest_put(engine: Engine) -> Duration {
    run(1, Options { engine, expects_loss: false, ..Options::servers(3) }, async |world| {
        world.servers().into_iter().for_each(|node| world.install(node, FeatureLevel::NEWEST));
        world.start_all(false);
        let first = Client::new(&world, world.servers());
        while first.redis(&[b"rpush", b"other", b"v"], 0).await.is_none() {}
        let (leader, mut servers) =
            (world.leader().await.expect("it has answered"), world.servers());
        servers.sort_by_key(|node| *node != leader);
        world.kill(servers[1]);
        let client = Client::new(&world, servers);
        for number in 0..20 {
            let client = client.clone();
            world.spawn(async move { client.wait_for(&format!("q{number}")).await });
            world.sleep_ms(30).await;
        }
        let mut longest = Duration::ZERO;
        for _ in 0..300 {
            let begun = world.elapsed();
            client.put("k", "v").await;
            longest = longest.max(world.elapsed() - begun);
            world.sleep_ms(10).await;
        }
        longest
    })
}

#[test]
fn blocked_clients_delay_no_put_while_a_node_is_down() {
    for engine in ENGINES {
        let longest = longest_put(engine);
        assert!(longest < Duration::from_millis(20), "{engine}: {longest:?}");
        plant(Some(Bug::WaitIsAnOperation));
        let planted = longest_put(engine);
        plant(None);
        assert!(planted >= Duration::from_millis(500), "{engine}: {planted:?}");
    }
}

/// The seed decides whether a slot is missing on all nodes.
#[test]
#[ignore = "long"]
fn simulator_detects_duelling_proposers_before_a_client_times_out() {
    let text = include_str!("../regressions/large-promises-outlast-their-campaigns.json");
    let schedule = |seed| Schedule { seed, ..Schedule::parse(text).unwrap() };
    plant(Some(Bug::RepairsDuel));
    let failure = (1..=30).find_map(|seed| Some((seed, play(&schedule(seed)).err()?)));
    plant(None);
    let (seed, failed) = failure.expect("no seed finds the planted bug");
    assert_eq!(failed.violation.rule, "elections-end");
    assert!(play(&schedule(seed)).is_ok(), "seed {seed} fails without the bug too");
}
