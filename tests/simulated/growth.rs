//! A growing store on virtual time: faults during its moves, and the load that an added server
//! takes off the others.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use quorate_clerk::Message as ToClerk;
use quorate_node::config::Engine;
use quorate_protocol::{FeatureLevel, GroupId, NodeId};
use quorate_shardmaster::Site;
use quorate_sim::{
    Client, ENGINES, Growth, Options, World,
    chaos::{
        Ask, Fault, Op, Plan, Resize, Schedule, Step, play, play_traced, resize, schedule::Action,
    },
    run, seeds,
};
use quorate_test_support::size::{sample, sized};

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
#[ignore = "long"]
fn groups_are_created_moved_and_removed_under_faults() {
    for (engine, seed) in ENGINES
        .into_iter()
        .flat_map(|engine| seeds(sized(1, 3)).into_iter().map(move |seed| (engine, seed)))
    {
        let schedule = draw(engine, seed, "network,crashes,kills,power,wipes,transfers");
        assert_eq!(Schedule::parse(&schedule.to_json()), Ok(schedule.clone()));
        if let Err(failed) = play(&schedule) {
            panic!("{engine}, seed {seed}: {} after {:?}", failed.violation, failed.at);
        }
    }
}

/// Counts the messages between servers for a thousand puts: those that the busiest server receives,
/// and the total.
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
        sites: vec![],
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
    for (from, to) in during
        .filter_map(|line| line.way)
        .map(|(from, to)| (from.node.machine(), to.node.machine()))
    {
        if from != to && from.0.max(to.0) <= servers {
            *received.entry(to).or_default() += 1;
        }
    }
    (received.values().copied().max().unwrap(), received.values().sum())
}

#[test]
#[ignore = "long"]
fn busiest_server_gets_fewer_messages_with_nine_servers_than_with_three() {
    for &engine in sample(&ENGINES) {
        let three = messages(engine, 3);
        for servers in sized(&[9][..], &[6, 9]) {
            let more = messages(engine, *servers);
            println!("{engine}, (busiest, all) for 3 and {servers} servers: {three:?} {more:?}");
            assert!(more.0 < three.0, "{engine}: {three:?}, and {more:?} with {servers} servers");
        }
    }
}

/// Commands on one key and on keys of several groups. Each `#` becomes a number.
const COMMANDS: [&str; 9] = [
    "incr n#",
    "get k#",
    "mset k# 1 k# 1 k# 1",
    "mget k# k# k# k#",
    "lpush l# 1",
    "rpoplpush l# l#",
    "sadd s# 1",
    "sunionstore s# s# s#",
    "set e# 1 px 200",
];

/// Sends commands for ever, and records those that take too long.
async fn time_commands(world: World, mut chance: u64, slow: Rc<RefCell<Vec<String>>>) {
    /// A clerk tries another server after half a second. No change may delay a command that long.
    const LIMIT: Duration = Duration::from_millis(450);
    let client = Client::new(&world, (1..=3).map(NodeId).collect());
    // A node's clerk gets configurations from the local shardmaster. This clerk must ask for them.
    let (clerk, clock) = (client.clerk().clone(), world.clone());
    world.spawn(async move {
        loop {
            clerk.send(clerk.name(), ToClerk::Nodes(GroupId(0), (1..=3).map(NodeId).collect()));
            clerk.send(clerk.name(), ToClerk::MasterStarted);
            clock.sleep_ms(20).await;
        }
    });
    let mut draw = |below: u64| {
        chance = chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (chance >> 33) % below
    };
    loop {
        let words = COMMANDS[draw(COMMANDS.len() as u64) as usize].split(' ');
        let words: Vec<String> =
            words.map(|word| word.replace('#', &draw(40).to_string())).collect();
        let (args, begun): (Vec<&[u8]>, _) =
            (words.iter().map(|word| word.as_bytes()).collect(), world.elapsed());
        client.redis(&args, 1).await.expect("the store has the feature level");
        let took = world.elapsed() - begun;
        if took > LIMIT {
            slow.borrow_mut().push(format!("{words:?} at {begun:.3?} took {took:.0?}"));
        }
        world.sleep_ms(100).await;
    }
}

/// Grows a store to six servers, splits it, and shrinks it again, so that replicas leave servers and return to them.
/// Returns the commands that took too long.
async fn slow_commands(world: World, seed: u64) -> Vec<String> {
    world.servers().into_iter().for_each(|node| world.install(node, FeatureLevel::NEWEST));
    let joiners = [4, 5, 6].map(NodeId);
    joiners.into_iter().for_each(|node| world.wipe(node));
    world.start_all(false);
    let client = Client::new(&world, (1..=3).map(NodeId).collect());
    while client.redis(&[b"lpush", b"l0", b"1"], 1).await.is_none() {
        // The group is not at the feature level yet.
        world.sleep_ms(50).await;
    }
    let slow = Rc::default();
    for number in 0..8 {
        world.spawn(time_commands(world.clone(), seed + number, Rc::clone(&slow)));
    }
    for changes in [
        &joiners.map(Resize::Add)[..],
        &[Resize::Groups(8)],
        &[Resize::Groups(0), Resize::Remove(NodeId(4)), Resize::Remove(NodeId(5))],
        &[Resize::Remove(NodeId(6))],
    ] {
        resize(&world, changes).await.unwrap();
    }
    slow.take()
}

#[test]
#[ignore = "long"]
fn fault_free_placement_changes_cause_no_command_timeouts() {
    for &engine in sample(&ENGINES) {
        for seed in seeds(if engine == Engine::Raft { sized(1, 3) } else { 1 }) {
            let growth = Some(Growth { shards: 16 });
            let options = Options { engine, growth, expects_loss: false, ..Options::servers(6) };
            run(seed, options, async |world| {
                let slow = slow_commands(world, seed).await;
                assert!(slow.is_empty(), "{engine}, seed {seed}: {slow:#?}");
            });
        }
    }
}

/// PLACEMENT-8. Each zone is cut off in turn, for longer than a node may be silent.
#[test]
#[ignore = "long"]
fn six_and_seven_servers_in_three_zones_lose_each_zone_in_turn() {
    const CUT_MS: u64 = 8000;
    for &(engine, servers) in sample(&[(Engine::Paxos, 6), (Engine::Raft, 7)]) {
        let nodes = || (1..=servers).map(NodeId);
        let resize = |at_ms, change| Step { at_ms, action: Action::Resize(change) };
        let cut = |zone: u32| {
            let (inside, outside) = nodes().partition(|node| node.0 % 3 == zone);
            let fault = Fault::Partition { sets: vec![inside, outside], ms: CUT_MS };
            Step { at_ms: 20_000 + u64::from(zone) * 2 * CUT_MS, action: Action::Fault(fault) }
        };
        let append = |number| {
            let ask = Ask { client: number as usize % 4, key: number % 16, op: Op::Append, number };
            Step { at_ms: 15_000 + number * 250, action: Action::Ask(ask) }
        };
        let changes =
            nodes().map(Resize::Add).chain([Resize::LostAfter(4)]).map(|it| resize(0, it));
        let mut steps = Vec::from_iter(changes.chain((0..3).map(cut)).chain((0..200).map(append)));
        steps.sort_by_key(|step| step.at_ms);
        let schedule = Schedule {
            servers,
            clients: vec![true; 4],
            keys: 16,
            sites: nodes().map(|node| Site::new(Some(format!("z{}", node.0 % 3)), 0)).collect(),
            steps,
            ..draw(engine, 1, "none")
        };
        let played = play(&schedule).unwrap_or_else(|failed| panic!("{engine}: {failed:?}"));
        assert_eq!((played.faults, played.unanswered), (3, 0));
    }
}
