//! A store that grows, on virtual time: faults during its moves, and what a further server saves.

use std::{collections::BTreeMap, time::Duration};

use quorate_node::config::Engine;
use quorate_protocol::NodeId;
use quorate_sim::{
    ENGINES, Growth,
    chaos::{Ask, Op, Plan, Resize, Schedule, Step, play, play_traced, schedule::Action},
    seeds,
};

fn draw(engine: Engine, seed: u64, faults: &str) -> Schedule {
    let faults = faults.parse().expect("faults by their names");
    Schedule::draw(&Plan {
        engine,
        seed,
        steps: 200,
        faults,
        servers: None,
        groups: 0,
        grows: true,
    })
}

#[test]
fn groups_are_made_moved_and_dissolved_under_faults() {
    for (engine, seed) in
        ENGINES.into_iter().flat_map(|engine| seeds(3).into_iter().map(move |seed| (engine, seed)))
    {
        let schedule = draw(engine, seed, "network,crashes,kills,power,wipes,transfers");
        assert_eq!(Schedule::parse(&schedule.to_json()), Ok(schedule.clone()));
        if let Err(failed) = play(&schedule) {
            panic!("{engine}, seed {seed}: {} after {:?}", failed.violation, failed.at);
        }
    }
}

/// The messages that the busiest server gets from other servers for a thousand puts, and those of all servers.
fn messages(engine: Engine, servers: u32) -> (u64, u64) {
    const BEGIN_MS: u64 = 15_000;
    const GAP_MS: u64 = 2;
    let add = |node| Step { at_ms: 0, action: Action::Resize(Resize::Add(NodeId(node))) };
    let put = |number| {
        let ask = Ask { client: number as usize % 8, key: number % 250, op: Op::Put, number };
        Step { at_ms: BEGIN_MS + number * GAP_MS, action: Action::Ask(ask) }
    };
    let schedule = Schedule {
        servers,
        clients: vec![true; 8],
        keys: 250,
        log_bytes_max: None,
        expects_loss: false,
        sync_ms_max: 0,
        growth: Some(Growth { shards: 64 }),
        steps: (1..=servers).map(add).chain((0..1000).map(put)).collect(),
        ..draw(engine, 1, "none")
    };
    let (played, lines) = play_traced(&schedule);
    played.unwrap();
    let begin = lines.iter().find(|line| line.text.contains("asks #")).unwrap().at;
    let during = lines
        .iter()
        .filter(|line| (begin..begin + Duration::from_millis(1000 * GAP_MS)).contains(&line.at));
    let mut received: BTreeMap<NodeId, u64> = BTreeMap::new();
    for (from, to) in
        during.filter_map(|line| line.way).map(|(from, to)| (from.node.home(), to.node.home()))
    {
        if from != to && from.0.max(to.0) <= servers {
            *received.entry(to).or_default() += 1;
        }
    }
    (received.values().copied().max().unwrap(), received.values().sum())
}

#[test]
fn the_busiest_of_nine_servers_gets_fewer_messages_than_that_of_three() {
    for engine in ENGINES {
        let [three, six, nine] = [3, 6, 9].map(|servers| messages(engine, servers));
        println!("{engine}, (busiest, all) for 3, 6 and 9 servers: {three:?} {six:?} {nine:?}");
        assert!(six.0 < three.0 && nine.0 < three.0, "{engine}: {three:?} {six:?} {nine:?}");
    }
}
