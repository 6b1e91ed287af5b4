//! Validates the checkers: the simulator must find every planted bug.
//!
//! `cargo test --test simulated planted -- --nocapture` prints a table of bug, engine, faults,
//! seeds tried, seconds and violation. See `docs/internals/testing.md`. Release builds have no planted bugs,
//! so `--release` runs nothing.
//!
//! A search first tries the run recorded in `planted.seeds`. If that no longer exposes the bug, it
//! starts from the first run, which takes minutes. `QUORATE_PLANTED_SEEDS=write` updates the file.
#![cfg(debug_assertions)]

use std::{
    collections::BTreeMap,
    env, fs,
    path::Path,
    sync::Mutex,
    thread,
    time::{Duration, Instant},
};

use quorate_node::config::Engine;
use quorate_protocol::planted_bugs::{Bug, plant};
use quorate_sim::{
    ENGINES,
    chaos::{Plan, Profile, Schedule, play, play_traced, shrink, transcript},
    seeds,
};

/// Steps of one run: operations and faults together.
const STEPS: usize = 300;
/// Fault profiles, used in turn. A swarm alone is slow to find bugs that need a combination of
/// faults.
const FAULTS: [&str; 7] = [
    "swarm",
    "slow-links,delays,cuts",
    "power,power-points",
    "crashes",
    "kills,partitions,checkpoints",
    "loss,delays,partitions",
    "upgrades",
];
/// Runs per engine without a planted bug. They must report no violation.
const CLEAN: u64 = 40;
/// The search time per bug. `QUORATE_PLANTED_SECONDS` overrides it. Searches share the CPU with
/// each other and with other tests.
const BUDGET: Duration = Duration::from_secs(300);

/// Returns the engines that a bug affects.
fn engines(bug: Bug) -> &'static [Engine] {
    match bug {
        _ if bug < Bug::TwoVotesInATerm => &[Engine::Paxos],
        _ if bug < Bug::DuplicatesApplied => &[Engine::Raft],
        _ => &ENGINES,
    }
}

/// Bugs that need a store that grows.
const OF_GROWTH: [Bug; 4] = [
    Bug::SplitForgetsSessions,
    Bug::ReturningReplicaVotes,
    Bug::DissolvedTooEarly,
    Bug::VoterLeavesFirst,
];

/// Returns the number of groups for a turn, and whether the store grows. Shard bugs need a sharded store.
fn groups(bug: Bug, turn: u64) -> (u32, bool) {
    if OF_GROWTH.contains(&bug) {
        return (0, true);
    }
    if bug < Bug::GivenUpShardServed || (Bug::BlankKeepsItsName..Bug::KeyLentTwice).contains(&bug) {
        (0, false)
    } else {
        (2 + (turn % 2) as u32, false)
    }
}

/// Bugs that random simulation rarely or never triggers. Dedicated tests find them: persistence's
/// `scrub.rs`, rsm's `own_batches.rs` and `liveness.rs`, the proposer's `forgetting.rs` and
/// `alone.rs`, the gateway's `order.rs`, `migrator.rs`, `order.rs`, `stalls.rs` and `full_store.rs` here,
/// the exactly-once model, and the model of loans.
const ELSEWHERE: [Bug; 22] = [
    Bug::ReadsBesideWrites,
    Bug::PublishedEarly,
    Bug::ShardsOvertakeEachOther,
    Bug::ReadsOvertakeEachOther,
    Bug::MemoryInEqualParts,
    Bug::LoansDeadlock,
    Bug::RenumberedBatchRefused,
    Bug::WaitIsAnOperation,
    Bug::RepairsDuel,
    Bug::BatchesOutliveASnapshot,
    Bug::ExhaustionTakenForDamage,
    Bug::RemovalTakenForDamage,
    Bug::LargeCommandsShareABatch,
    Bug::FormerVoteCounted,
    Bug::DeletedWhenFetched,
    Bug::TestimonyNotCompared,
    Bug::LeaderCountsBeforeItsTime,
    Bug::ReplicaDecidesWhatIsDue,
    Bug::LostVersionForgotten,
    Bug::TransactionCutShort,
    Bug::ScriptDrawsAlone,
    Bug::DoneAndRefusedForMemory,
];

fn faults(turn: u64) -> &'static str {
    FAULTS[turn as usize % FAULTS.len()]
}

fn draw(engine: Engine, turn: u64, (groups, grows): (u32, bool), faults: &str) -> Schedule {
    let faults =
        if groups > 0 && faults != "swarm" { &format!("{faults},transfers") } else { faults };
    let profile: Profile = faults.parse().expect("faults by their names");
    let plan = Plan {
        engine,
        seed: turn + 1,
        steps: STEPS,
        faults: profile,
        servers: None,
        groups,
        grows,
    };
    Schedule::draw(&plan)
}

/// Plays a schedule with `bug` planted. Returns the violation, if any.
fn finding(schedule: &Schedule, bug: Option<Bug>) -> Option<String> {
    plant(bug);
    let played = play(schedule);
    plant(None);
    // An inconclusive history check does not count.
    let failed = played.err().filter(|failed| failed.violation.unjudged.is_none());
    failed.map(|failed| failed.violation.to_string())
}

/// Returns the violation that a schedule causes without any planted bug.
fn wrong(schedule: &Schedule, faults: &str) -> Option<String> {
    let (engine, seed) = (schedule.engine, schedule.seed);
    finding(schedule, None).map(|finding| format!("{engine}, seed {seed}, {faults}: {finding}"))
}

/// Prints a line of the table.
fn print(bug: &str, [engine, faults]: [&str; 2], [seeds, seconds, finding]: [&str; 3]) {
    let finding: String = finding.lines().next().unwrap_or_default().chars().take(120).collect();
    println!("{bug:<27} {engine:<6} {faults:<30} {seeds:>5} {seconds:>6}  {finding}");
}

/// The file that records which run exposes each bug.
const SEEDS: &str = "tests/simulated/planted.seeds";

/// Returns the recorded run numbers by bug name, in the numbering of `search`.
fn known_runs() -> BTreeMap<&'static str, u64> {
    let run = |line: &'static str| {
        let (name, run) = line.split_once(' ')?;
        Some((name, run.parse().ok()?))
    };
    include_str!("planted.seeds").lines().filter_map(run).collect()
}

/// Returns the recorded run that exposes this bug.
fn known(bug: Bug) -> Option<u64> {
    known_runs().get(bug.name()).copied()
}

/// Records the runs found. Keeps the entries of bugs that were not searched for.
fn write_seeds(searches: &[Search]) {
    let mut runs = known_runs();
    runs.extend(searches.iter().filter_map(|search| Some((search.bug.name(), search.found?))));
    let lines: String = runs.iter().map(|(name, run)| format!("{name} {run}\n")).collect();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(SEEDS);
    fs::write(path, lines).expect("the seeds can be written");
}

/// The result of a search.
struct Search {
    bug: Bug,
    /// The run that exposed the bug.
    found: Option<u64>,
    /// Violations that occurred without a planted bug.
    wrongs: Vec<String>,
}

/// Searches for a run that exposes `bug` within `budget`, and prints a table row.
#[expect(clippy::disallowed_methods, reason = "how long a search takes is measured")]
fn search(bug: Bug, budget: Duration) -> Search {
    let begun = Instant::now();
    let engines = engines(bug);
    let mut wrongs = vec![];
    let mut seeds = 0;
    let mut runs = known(bug).into_iter().chain(0..);
    let found = loop {
        let run = runs.next().filter(|_| begun.elapsed() < budget);
        let Some(run) = run else { break None };
        let turn = run / engines.len() as u64;
        let engine = engines[run as usize % engines.len()];
        let faults = faults(turn);
        let schedule = draw(engine, turn, groups(bug, turn), faults);
        seeds += 1;
        let Some(finding) = finding(&schedule, Some(bug)) else { continue };
        // Confirm that the planted bug caused the violation.
        match wrong(&schedule, faults) {
            None => break Some((run, schedule.engine.to_string(), faults, finding)),
            Some(wrong) => wrongs.push(wrong),
        }
    };
    let run = found.as_ref().map(|(run, ..)| *run);
    let (_, engine, faults, finding) = found.unwrap_or((0, String::new(), "", "NOTHING".into()));
    let took = format!("{:.1}", begun.elapsed().as_secs_f64());
    print(bug.name(), [&engine, faults], [&seeds.to_string(), &took, &finding]);
    Search { bug, found: run, wrongs }
}

#[test]
fn simulator_finds_no_violation_without_a_planted_bug() {
    let turns = seeds(CLEAN).into_iter().map(|seed| seed.saturating_sub(1));
    let clean = turns.flat_map(|turn| {
        let groups = if turn % 4 == 3 { 2 } else { 0 };
        let faults = FAULTS.into_iter().chain(["loads"]).nth(turn as usize % (FAULTS.len() + 1));
        let faults = faults.unwrap_or_default();
        ENGINES.map(|engine| (draw(engine, turn, (groups, false), faults), faults))
    });
    let wrongs: Vec<String> = clean.filter_map(|(run, faults)| wrong(&run, faults)).collect();
    assert!(wrongs.is_empty(), "{}", wrongs.join("\n"));
}

#[test]
fn simulator_finds_every_planted_bug() {
    let seconds = env::var("QUORATE_PLANTED_SECONDS").ok();
    let budget = seconds.map_or(BUDGET, |text| {
        Duration::from_secs(text.parse().expect("QUORATE_PLANTED_SECONDS is a number"))
    });
    let bugs: Vec<Bug> = match env::var("QUORATE_PLANTED") {
        Ok(names) => names.split(',').map(|name| name.parse().expect("its name")).collect(),
        Err(_) => Bug::ALL.iter().copied().filter(|bug| !ELSEWHERE.contains(bug)).collect(),
    };
    print("error", ["engine", "faults"], ["seeds", "s", "said"]);
    let next = Mutex::new(bugs.into_iter());
    let work = || {
        let one = || next.lock().ok()?.next();
        std::iter::from_fn(one).map(|bug| search(bug, budget)).collect::<Vec<_>>()
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let searches: Vec<Search> = thread::scope(|scope| {
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("no search panics")).collect()
    });
    let wrongs: Vec<&str> = searches.iter().flat_map(|s| &s.wrongs).map(String::as_str).collect();
    assert!(wrongs.is_empty(), "found with nothing planted:\n{}", wrongs.join("\n"));
    if env::var("QUORATE_PLANTED_SEEDS").is_ok_and(|what| what == "write") {
        write_seeds(&searches);
    }
    let missed =
        searches.iter().filter(|search| search.found.is_none()).map(|search| search.bug.name());
    assert_eq!(missed.collect::<Vec<_>>(), [""; 0], "not found");
}

/// A shrunk schedule still exposes the bug: directly, after a JSON round trip, and in its
/// transcript.
#[test]
fn shrunk_schedule_still_exposes_the_bug() {
    for bug in [Bug::PromiseNotRecorded, Bug::VoteNotRecorded, Bug::DuplicatesApplied] {
        let engine = engines(bug)[0];
        let known = known(bug).map(|run| run / engines(bug).len() as u64);
        let turns = known.into_iter().chain(0..);
        let mut runs = turns.map(|turn| draw(engine, turn, (0, false), faults(turn)));
        let long = runs.find(|run| finding(run, Some(bug)).is_some()).expect("some turn shows it");
        plant(Some(bug));
        let failed = play(&long).expect_err("one schedule is one run");
        let rule = failed.violation.rule;
        let mut attempts = 0;
        let short = shrink(&long, &rule, |_| {
            attempts += 1;
            true
        });
        let again = Schedule::parse(&short.to_json()).expect("what is written can be read");
        let (played, lines) = play_traced(&again);
        plant(None);
        assert_eq!(played.expect_err("it still fails").violation.rule, rule, "{}", bug.name());
        let (before, after) = (long.steps.len(), short.steps.len());
        println!("{}: {rule} with {after} of {before} steps, {attempts} attempts", bug.name());
        assert!(after <= before / 5, "{after} of {before} steps are left");
        let drawn = transcript(&lines, short.servers, 10_000);
        assert!(drawn.contains(&format!("VIOLATION {rule}")), "{drawn}");
        assert!(play(&again).is_ok(), "without the error nothing is wrong");
    }
}
