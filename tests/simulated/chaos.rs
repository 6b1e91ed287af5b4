//! Runs clusters as `quorate sim` does, with faults in the network, processes, disks, clocks and
//! clients. `docs/internals/testing.md` explains how to debug a failure.

use std::{collections::BTreeSet, fs, path::Path, process::Command, time::Duration};

use quorate_node::config::Engine;
use quorate_protocol::{NodeId, Role};
use quorate_sim::{
    chaos::{
        Fault, Kind, Plan, Profile, Schedule, play, play_traced, schedule::Action, transcript,
    },
    for_each_seed,
};
use quorate_test_support::size::{sample_in_turn, sized};

fn plan(engine: Engine, seed: u64, faults: &str) -> Plan {
    let faults = faults.parse().expect("a profile");
    Plan { engine, seed, steps: 300, faults, servers: None, groups: 0, grows: false }
}

fn swarm(engine: Engine) {
    for_each_seed(&format!("chaos on {engine}"), sized(4, 100), |seed| {
        if let Err(failed) = play(&Schedule::draw(&plan(engine, seed, "swarm"))) {
            panic!("after {:?}: {}", failed.at, failed.violation);
        }
    });
}

/// Multi-Paxos.
#[test]
#[ignore = "long"]
fn paxos_survives_a_swarm_of_faults() {
    swarm(Engine::Paxos);
}

/// Raft.
#[test]
#[ignore = "long"]
fn raft_survives_a_swarm_of_faults() {
    swarm(Engine::Raft);
}

fn sharded(engine: Engine) {
    for_each_seed(&format!("chaos of groups on {engine}"), sized(2, 60), |seed| {
        let groups = 2 + (seed % 3) as u32;
        if let Err(failed) = play(&Schedule::draw(&Plan { groups, ..plan(engine, seed, "swarm") }))
        {
            panic!("after {:?}: {}", failed.at, failed.violation);
        }
    });
}

/// Multi-Paxos, while groups join and leave and shards move.
#[test]
#[ignore = "long"]
fn sharded_paxos_survives_a_swarm_of_faults() {
    sharded(Engine::Paxos);
}

/// The same on Raft.
#[test]
#[ignore = "long"]
fn sharded_raft_survives_a_swarm_of_faults() {
    sharded(Engine::Raft);
}

/// Each kind of fault by itself, and all together.
#[test]
#[ignore = "long"]
fn both_engines_survive_every_fault_profile() {
    let kinds = Profile::HELP.rsplit_once("any of ").expect("the help names them").1;
    let kinds = kinds.split(',').map(str::trim).take_while(|word| !word.contains(' '));
    let mut profiles: Vec<&str> = kinds.collect();
    assert!(profiles.len() >= 18, "{profiles:?}");
    profiles.extend(["all", "none", "network", "process", "disk"]);
    for (turn, profile) in profiles.iter().enumerate() {
        for &engine in sample_in_turn(&Engine::ALL, turn) {
            // Clients without sessions never retry, so pick a schedule in which all have one.
            let mut drawn = (1..).map(|seed| Schedule::draw(&plan(engine, seed, profile)));
            let all = |schedule: &Schedule| schedule.clients.iter().all(|session| *session);
            let schedule = drawn.find(all).expect("some seed has only sessions");
            let played = play(&schedule);
            let played = played.unwrap_or_else(|failed| panic!("{profile}: {}", failed.violation));
            assert!(played.answered > 100, "{profile} on {engine}: {played:?}");
            let has_faults = !["none", "loads", "newest", "transfers"].contains(profile);
            assert_eq!(has_faults, schedule.faults() > 0, "{profile}");
            assert_eq!(played.faults == 0, schedule.faults() == 0, "{profile}: {played:?}");
        }
    }
}

/// Replays schedules that once violated an invariant.
#[test]
#[ignore = "long"]
fn regression_schedules_pass() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/regressions");
    let mut played = 0;
    for file in fs::read_dir(&dir).expect("the directory is there") {
        let path = file.expect("it can be listed").path();
        let name = path.display();
        let text = fs::read_to_string(&path).expect("it can be read");
        let schedule = Schedule::parse(&text).unwrap_or_else(|error| panic!("{name}: {error}"));
        if let Err(failed) = play(&schedule) {
            panic!("{name}: {} after {:?}", failed.violation, failed.at);
        }
        played += 1;
    }
    assert!(played >= 4, "only {played} schedules are in {}", dir.display());
}

/// A schedule survives a JSON round trip. Invalid input is rejected with a reason.
#[test]
fn schedules_round_trip_through_json() {
    for engine in Engine::ALL {
        let mut kinds = BTreeSet::new();
        for seed in 1..=9 {
            let schedule = Schedule::draw(&plan(engine, seed, "all"));
            // Each server adds three upgrade steps.
            let upgrades = schedule
                .steps
                .iter()
                .filter(|step| matches!(step.action, Action::Fault(Fault::Upgrade { .. })));
            let upgrades = upgrades.count();
            assert_eq!(upgrades, 3 * schedule.servers as usize);
            assert_eq!(schedule.steps.len() - upgrades, 300);
            assert_eq!(Schedule::parse(&schedule.to_json()), Ok(schedule.clone()));
            kinds.extend(schedule.steps.iter().filter_map(|step| match &step.action {
                Action::Fault(fault) => fault.to_string().split(' ').next().map(str::to_string),
                Action::Ask(_) | Action::Change(_) | Action::Resize(_) => None,
            }));
        }
        assert!(kinds.len() > 10, "{} kinds", kinds.len());
    }
    let drawn = |seed| Schedule::draw(&plan(Engine::Paxos, seed, "all")).to_json();
    let good = (7..).map(drawn).find(|text| text.contains("\"node\":1")).expect("some seed has n1");
    let refused = |from: &str, to: &str| {
        assert!(good.contains(from), "{from}");
        Schedule::parse(&good.replacen(from, to, 1)).expect_err(to).to_string()
    };
    assert!(refused("\"format\":1", "\"format\":2").contains("format 2"));
    assert!(refused("\"engine\":\"paxos\"", "\"engine\":\"zab\"").contains("zab"));
    assert!(refused("\"keys\":", "\"keys\":0,\"kez\":").contains("kez"));
    assert!(refused("\"client\":0", "\"client\":99").contains("99 as a client"));
    assert!(refused("\"node\":1", "\"node\":77").contains("77 as a server"));
    assert!(refused("\"at_ms\":", "\"at_ms\":99999999").contains("step"));
    let mut big = Schedule::parse(&good).expect("it was good");
    big.servers = 1_000_000;
    assert!(Schedule::parse(&big.to_json()).is_err());
    for text in ["", "{", "[]", "null", "\u{0}", &"[".repeat(100_000)] {
        assert!(Schedule::parse(text).is_err());
    }
}

/// Any subset of the steps is a valid schedule.
#[test]
fn any_subset_of_steps_is_a_valid_schedule() {
    for engine in Engine::ALL {
        let whole = Schedule::draw(&plan(engine, 11, "all"));
        for keep in [2, 3, 5] {
            let mut part = whole.clone();
            let mut place = 0;
            part.steps.retain(|_| {
                place += 1;
                place % keep == 0
            });
            if let Err(failed) = play(&part) {
                panic!("{keep} on {engine}: {}", failed.violation);
            }
        }
    }
}

/// The transcript shows nodes side by side, with their messages and faults.
#[test]
fn transcript_shows_nodes_side_by_side_with_messages_and_faults() {
    let mut schedule = Schedule::draw(&Plan { servers: Some(3), ..plan(Engine::Paxos, 1, "none") });
    schedule.steps.truncate(4);
    let fault = Fault::Power { nodes: vec![NodeId(2)], down_ms: 50 };
    schedule.steps.push(quorate_sim::chaos::Step {
        at_ms: schedule.steps[3].at_ms + 400,
        action: Action::Fault(fault),
    });
    let (played, lines) = play_traced(&schedule);
    assert!(played.is_ok());
    let drawn = transcript(&lines, 3, 10_000);
    println!("{drawn}");
    let head = drawn.lines().next().expect("a headline");
    assert!(head.contains("n1     n2     n3     c1"), "{head}");
    let kill = drawn.lines().find(|line| line.ends_with("kill n2")).expect("the kill is shown");
    assert!(kill.contains("│      ╳      │"), "{kill}");
    let has = |arrow, message| drawn.lines().any(|it| it.contains(arrow) && it.contains(message));
    let (right, left) = ("o──────>", "<──────o");
    let is_answered = |there, back| has(there, "Accept ") && has(back, "Accepted ");
    assert!(is_answered(right, left) || is_answered(left, right));
    let at = |line: &&str| line.split_whitespace().next().map(str::to_string);
    let times: Vec<f64> =
        drawn.lines().skip(1).filter_map(|line| at(&line)?.parse().ok()).collect();
    assert!(times.len() > 50 && times.is_sorted(), "time goes down");
    let short = transcript(&lines, 3, 20);
    assert!(short.lines().count() <= 22 && short.contains("lines are left out"), "{short}");
}

/// Names in `--faults`.
#[test]
fn fault_profile_names_are_parsed_and_printed() {
    for text in ["swarm", "none", "loss", "cuts,crashes", "power,power-points,disk-errors"] {
        assert_eq!(text.parse::<Profile>().expect(text).to_string(), text);
    }
    let disk: Profile = "disk".parse().expect("a profile");
    let kinds =
        [Kind::Power, Kind::PowerPoints, Kind::DiskErrors, Kind::FullDisks, Kind::SlowDisks];
    let kinds = kinds.into_iter().chain([Kind::Wipes]);
    assert_eq!(disk, Profile::Kinds(kinds.collect()));
    let error = "loss,earthquake".parse::<Profile>().expect_err("there are none");
    assert!(error.contains("`earthquake`") && error.contains("slow-links"), "{error}");
}

fn sim(args: &[&str]) -> (i32, String, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_quorate")).arg("sim").args(args).output();
    let output = output.expect("the binary runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code().unwrap_or(-1), text(&output.stdout), text(&output.stderr))
}

/// Two processes produce the same trace for the same seed, and different traces for different
/// seeds.
#[test]
fn sim_command_gives_the_same_trace_for_a_seed_in_every_process() {
    for engine in ["paxos", "raft"] {
        let hash = |seed: &str| {
            let (code, out, err) = sim(&["--engine", engine, "--seed", seed, "--json"]);
            assert_eq!((code, err.as_str()), (0, ""), "{out}");
            let story: serde_json::Value = serde_json::from_str(&out).expect("an answer in JSON");
            assert!(story["events"].as_u64().expect("a number") > 1000, "{out}");
            story["trace"].as_str().expect("a hash").to_string()
        };
        let first = hash("7");
        assert_eq!(first, hash("7"), "{engine}");
        assert_ne!(first, hash("8"), "{engine}");
    }
}

/// Runs the CLI with a few seeds, an invalid file and invalid arguments.
#[test]
fn sim_command_reports_its_runs_and_rejects_invalid_input() {
    let (code, out, _) = sim(&["--seeds", "2", "--steps", "50", "--jobs", "1"]);
    assert!(code == 0 && out.contains("no violation; 4 seeds"), "{out}");
    let (code, _, err) = sim(&["--replay", "Cargo.toml"]);
    assert!(code == 2 && err.contains("Cargo.toml: not a schedule"), "{err}");
    let (code, _, err) = sim(&["--replay", "nowhere.json"]);
    assert!(code == 2 && err.contains("nowhere.json cannot be read"), "{err}");
    // A bad output directory is reported before the run.
    let (code, out, err) = sim(&["--seeds", "1", "--out", "Cargo.toml/runs"]);
    assert!(
        code == 2 && out.is_empty() && err.contains("Cargo.toml/runs cannot be created"),
        "{err}"
    );
    for wrong in [
        ["--faults", "earthquake"],
        ["--soak", "0"],
        ["--soak", "NaN"],
        ["--steps", "0"],
        ["--servers", "10"],
        ["--engine", "zab"],
    ] {
        let (code, _, err) = sim(&wrong);
        assert!(code == 2 && err.contains(wrong[1]), "{wrong:?}: {err}");
    }
    let (code, _, err) = sim(&["--soak", "1", "--replay", "x.json"]);
    assert!(code == 2 && err.contains("cannot be used with"), "{err}");
}

/// Crashing an actor that the engine does not have is a no-op.
#[test]
fn crashing_a_nonexistent_actor_is_a_no_op() {
    let mut schedule = Schedule::draw(&plan(Engine::Raft, 5, "none"));
    for step in &mut schedule.steps {
        let (node, role) = (NodeId(1), Role::Acceptor);
        let mode = quorate_runtime::CrashMode::Now;
        step.action = Action::Fault(Fault::Crash { node, role, mode });
    }
    let played = play(&schedule).expect("nothing happens");
    assert_eq!((played.faults, played.answered), (0, 0));
    assert!(played.simulated < Duration::from_secs(200));
}
