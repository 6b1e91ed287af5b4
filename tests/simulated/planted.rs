//! Validates the checkers: the simulator must find every planted bug.
//!
//! `tests/planted/` has a schedule for each bug. A change of timing elsewhere may keep a schedule from exposing its bug
//! under the stored seed, so the test tries the following seeds too, and then draws fresh schedules. It counts runs and
//! not seconds, so its result does not depend on the machine. See `docs/internals/testing.md`.
//!
//! Release builds have no planted bugs, so `--release` runs nothing.
#![cfg(debug_assertions)]

use std::{
    collections::BTreeSet,
    env, fs,
    path::{Path, PathBuf},
    sync::Mutex,
    thread,
};

use quorate_node::config::Engine;
use quorate_protocol::planted_bugs::{Bug, plant};
use quorate_sim::{
    ENGINES,
    chaos::{Failed, Plan, Profile, Schedule, play, play_traced, shrink, transcript},
    seeds,
};
use quorate_test_support::size::sized;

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
/// The number of seeds under which a stored schedule is replayed.
const REPLAYS: u64 = 100;
/// The number of fresh schedules to try after the replays. The rarest bugs show in one schedule of
/// several hundred.
const DRAWS: u64 = 5_000;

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
    if !(Bug::GivenUpShardServed..Bug::DeletionNotInDelta).contains(&bug)
        || (Bug::BlankKeepsItsName..Bug::KeyLentTwice).contains(&bug)
    {
        (0, false)
    } else {
        (2 + (turn % 2) as u32, false)
    }
}

/// Bugs that random simulation rarely or never triggers. Dedicated tests find them: persistence's
/// `scrub.rs` and `reuse.rs`, rsm's `own_batches.rs` and `liveness.rs`, the proposer's `forgetting.rs` and
/// `alone.rs`, the gateway's `order.rs`, `migrator.rs`, `archive.rs`, `catch_up.rs`, `order.rs`, `stalls.rs` and `full_store.rs` here,
/// the kvserver's `loans.rs`, the exactly-once model, and the model of loans.
const ELSEWHERE: [Bug; 39] = [
    Bug::DeferredWriteOvertaken,
    Bug::LogNotSpooled,
    Bug::ReusedBeforeSync,
    Bug::StampIgnoresCauses,
    Bug::LoansLeftOpen,
    Bug::LaggingGroupRestored,
    Bug::FailedUploadCounted,
    Bug::NeededBaseExpired,
    Bug::BridgeIgnoresMoment,
    Bug::FamilyForgetsSessions,
    Bug::FamiliesStayBehind,
    Bug::FamilyGathersMovingKeys,
    Bug::WithdrawnWhileExecuting,
    Bug::RepeatsGoLast,
    Bug::FrozenKeyForgotten,
    Bug::ReadsBesideWrites,
    Bug::PublishedEarly,
    Bug::ShardsOvertakeEachOther,
    Bug::ReadsOvertakeEachOther,
    Bug::LongReadTakenInOrder,
    Bug::AcknowledgedByShard,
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

/// Plays a schedule with `bug` planted. Returns the failure, if any.
fn finding(schedule: &Schedule, bug: Option<Bug>) -> Option<Failed> {
    plant(bug);
    let played = play(schedule);
    plant(None);
    // An inconclusive history check does not count.
    played.err().filter(|failed| failed.violation.unjudged.is_none())
}

/// Asserts that a schedule causes no violation without a planted bug.
fn assert_clean(schedule: &Schedule) {
    if let Some(failed) = finding(schedule, None) {
        panic!("found with nothing planted: {}\n{}", failed.violation, schedule.to_json());
    }
}

/// Returns the bugs that have a schedule. Those in batches, searches and waiters come last, and have tests of their own.
fn simulated_bugs() -> impl Iterator<Item = Bug> {
    Bug::ALL.iter().copied().filter(|bug| !ELSEWHERE.contains(bug) && *bug < Bug::PartsReversed)
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/planted")
}

fn file(bug: Bug) -> PathBuf {
    folder().join(format!("{}.json", bug.name()))
}

fn stored(bug: Bug) -> Option<Schedule> {
    let text = fs::read_to_string(file(bug)).ok()?;
    Some(Schedule::parse(&text).unwrap_or_else(|error| panic!("{}: {error}", bug.name())))
}

/// Returns the stored schedule under each of its seeds.
fn replays(bug: Bug) -> impl Iterator<Item = Schedule> {
    stored(bug).into_iter().flat_map(|stored| {
        (0..REPLAYS).map(move |n| Schedule { seed: stored.seed + n, ..stored.clone() })
    })
}

/// Returns fresh schedules, with the bug's engines and all fault profiles in turn.
fn draws(bug: Bug) -> impl Iterator<Item = Schedule> {
    let engines = engines(bug);
    (0..DRAWS).map(move |run| {
        let turn = run / engines.len() as u64;
        draw(engines[run as usize % engines.len()], turn, groups(bug, turn), faults(turn))
    })
}

/// Searches for a run that exposes `bug`, and prints a row of the table.
fn search(bug: Bug) -> Option<(Schedule, Failed)> {
    let mut runs = replays(bug).chain(draws(bug)).zip(1..);
    let (failed, schedule, runs) =
        runs.find_map(|(run, count)| Some((finding(&run, Some(bug))?, run, count)))?;
    // The stored schedule was clean when it was stored.
    if runs > 1 || (bug as usize).is_multiple_of(sized(8, 1)) {
        assert_clean(&schedule);
    }
    let (engine, steps) = (schedule.engine.to_string(), schedule.steps.len());
    println!("{:<28} {engine:<6} {steps:>5} {runs:>5}  {}", bug.name(), failed.violation.rule);
    Some((schedule, failed))
}

/// Shrinks a schedule that exposes `bug` for at most `attempts` runs, and stores it.
fn store(bug: Bug, schedule: Schedule, failed: &Failed, attempts: u64) {
    let mut until_failure = schedule.clone();
    until_failure.steps.retain(|step| u128::from(step.at_ms) <= failed.at.as_millis());
    let long = if finding(&until_failure, Some(bug)).is_some() { until_failure } else { schedule };
    let mut attempts = 0..attempts;
    plant(Some(bug));
    let short = shrink(&long, &failed.violation.rule, |_| attempts.next().is_some());
    plant(None);
    assert_clean(&short);
    fs::write(file(bug), short.to_json()).expect("the schedule can be written");
}

#[test]
fn stored_schedules_match_the_planted_bugs() {
    let with_schedule = simulated_bugs().filter(|bug| stored(*bug).is_some());
    let files = fs::read_dir(folder()).expect("the folder is there");
    let files: BTreeSet<PathBuf> = files.map(|file| file.expect("it is listed").path()).collect();
    assert_eq!(files, with_schedule.map(file).collect(), "a schedule has no bug");
    let missing: Vec<Bug> = simulated_bugs().filter(|bug| !files.contains(&file(*bug))).collect();
    assert_eq!(missing, [], "QUORATE_PLANTED_SHRINK stores their schedules");
}

#[test]
#[ignore = "long"]
fn simulator_finds_no_violation_without_a_planted_bug() {
    for turn in seeds(sized(4, CLEAN)).into_iter().map(|seed| seed.saturating_sub(1)) {
        let groups = if turn % 4 == 3 { 2 } else { 0 };
        let faults = FAULTS.into_iter().chain(["loads"]).nth(turn as usize % (FAULTS.len() + 1));
        for engine in ENGINES {
            assert_clean(&draw(engine, turn, (groups, false), faults.unwrap_or_default()));
        }
    }
}

/// Plays the run that exposes `bug` without it. So it fails if the product itself has that bug.
fn assert_absent(bug: Bug) {
    assert_clean(&search(bug).expect("the bug is found").0);
}

#[test]
#[ignore = "long"]
fn returning_replica_never_votes_under_its_former_id() {
    assert_absent(Bug::ReturningReplicaVotes);
}

#[test]
#[ignore = "long"]
fn value_stays_in_memory_until_its_file_is_durable() {
    assert_absent(Bug::DroppedBeforeDurable);
}

#[test]
#[ignore = "long"]
fn restarted_server_reuses_no_serial_of_its_session() {
    assert_absent(Bug::SerialsReused);
}

#[test]
#[ignore = "long"]
fn simulator_finds_every_planted_bug() {
    let attempts = env::var("QUORATE_PLANTED_SHRINK").ok();
    let attempts = attempts.map(|text| text.parse().expect("QUORATE_PLANTED_SHRINK is a number"));
    let bugs: Vec<Bug> = match env::var("QUORATE_PLANTED") {
        Ok(names) => names.split(',').map(|name| name.parse().expect("its name")).collect(),
        Err(_) => simulated_bugs().collect(),
    };
    println!("{:<28} engine steps  runs  rule", "bug");
    let is_missed = |bug: &Bug| {
        let Some((schedule, failed)) = search(*bug) else { return true };
        if let Some(attempts) = attempts {
            store(*bug, schedule, &failed, attempts);
        }
        false
    };
    let next = Mutex::new(bugs.into_iter());
    let work = || {
        let one = || next.lock().ok()?.next();
        std::iter::from_fn(one).filter(is_missed).collect::<Vec<_>>()
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let missed: Vec<Bug> = thread::scope(|scope| {
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("no search panics")).collect()
    });
    assert_eq!(missed, [], "not found");
}

#[test]
#[ignore = "long"]
fn simulator_finds_the_bugs_that_are_planted_in_batches() {
    for bug in [
        Bug::PartsReversed,
        Bug::PartsRunTwice,
        Bug::KeysNotHeld,
        Bug::JointRepeated,
        Bug::SessionUnchecked,
        Bug::SessionCheckedEarly,
    ] {
        let schedules = (0..DRAWS).map(|turn| {
            draw(ENGINES[turn as usize % 2], turn, (3, false), "newest,loss,delays,partitions")
        });
        let found =
            schedules.zip(1..).find_map(|(run, runs)| Some((finding(&run, Some(bug))?, run, runs)));
        let (failed, schedule, runs) = found.unwrap_or_else(|| panic!("{bug:?} was not found"));
        println!("{bug:?}: {} after {runs} runs", failed.violation.rule);
        assert_eq!(failed.violation.rule, "transfers-are-serializable", "{bug:?}");
        assert_clean(&schedule);
    }
}

/// A shrunk schedule still exposes the bug: directly, after a JSON round trip, and in its
/// transcript.
#[test]
#[ignore = "long"]
fn shrunk_schedule_still_exposes_the_bug() {
    let bugs = [Bug::VoteNotRecorded, Bug::PromiseNotRecorded, Bug::DuplicatesApplied];
    for bug in bugs.into_iter().take(sized(1, bugs.len())) {
        let mut runs = draws(bug).filter(|run| run.engine == engines(bug)[0]);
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
