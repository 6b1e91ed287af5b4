//! Tests every crash point of long scripts against the states that the disk may keep.
//!
//! A script drives a journal (write, sync, prepare, roll, trim, reopen) and, on the same disk, the
//! files actor (Save in steps, Remove, WritePart, Resume, Adopt, Read). The test cuts the power at
//! each disk operation. It then recovers once per surviving subset of the unsynced parts: written
//! sectors, truncations and name changes.
//!
//! With up to [`ALL_OF`] parts, it tries every subset. With more, it tries none, all, each
//! chronological prefix, each part alone, each part missing (for [`EACH_OF`] evenly spread parts),
//! and [`SAMPLE`] random subsets.
//!
//! [`model::Model::recovered`] checks the result. The `CRASH_SCRIPTS` environment variable sets the
//! number of random scripts that run besides the handwritten one.

mod model;
mod play;

use std::collections::BTreeSet;

use quorate_persistence::{JournalError, JournalOptions, SimDisk};
use quorate_test_support::size::{sample_in_turn, sized};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::{OPTIONS, REUSED, ZERO_FILLED, open_with};
use model::Model;
use play::{Op, drawn, made_by_hand, play};

/// Maximum number of unsynced parts for an exhaustive search: 256 subsets.
const ALL_OF: usize = 8;
/// Number of parts that are each tried alone, missing, and as the end of a prefix.
const EACH_OF: usize = 16;
/// Number of random subsets when there are too many to try all.
const SAMPLE: usize = 24;
/// Number of operations in a random script.
const OPS: usize = 80;

/// Coverage statistics.
#[derive(Default, Debug)]
struct Figures {
    points: usize,
    crashes: usize,
    /// Crash points that were searched exhaustively.
    exhausted: usize,
    flips: usize,
    found: usize,
}

/// Returns the subsets of surviving parts to try.
fn choices(parts: usize, rng: &mut ChaCha8Rng) -> Vec<BTreeSet<usize>> {
    if parts <= ALL_OF {
        let all = 0..1_usize << parts;
        return all.map(|mask| (0..parts).filter(|part| mask >> part & 1 == 1).collect()).collect();
    }
    let mut found: Vec<BTreeSet<usize>> = vec![BTreeSet::new(), (0..parts).collect()];
    for part in (0..parts).step_by(parts.div_ceil(EACH_OF)) {
        found.push((0..part).collect());
        found.push(BTreeSet::from([part]));
        found.push((0..parts).filter(|other| *other != part).collect());
    }
    for _ in 0..SAMPLE {
        let odds = rng.random_range(0.1..0.9);
        found.push((0..parts).filter(|_| rng.random_bool(odds)).collect());
    }
    found
}

/// Returns the disk after a power cycle that keeps the parts in `kept`.
fn after(disk: &SimDisk, kept: &BTreeSet<usize>) -> SimDisk {
    let disk = disk.fork();
    disk.crash_keeping(|part| kept.contains(&part));
    disk.restart();
    disk
}

/// Checks recovery from each crash outcome of `stopped`.
fn crash_every_way(
    stopped: &SimDisk,
    known: &Model,
    options: JournalOptions,
    seed: u64,
    figures: &mut Figures,
) {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let parts = stopped.unsynced_parts();
    figures.points += 1;
    figures.exhausted += usize::from(parts <= ALL_OF);
    for (number, kept) in choices(parts, &mut rng).iter().enumerate() {
        figures.crashes += 1;
        let disk = after(stopped, kept);
        let mut known = known.clone();
        let first = known.recovered(&disk, options);
        // Recovered records must survive another crash.
        let lost = after(&disk, &BTreeSet::new());
        assert_eq!(first, known.recovered(&lost, options), "a second recovery differs");
        if number % 8 == 0 {
            flip(&disk, &known, options, rng.random(), figures);
            // Continue from the recovered state.
            let onward = drawn(rng.random(), 6);
            let mut known = play(&disk, known, options, &onward);
            known.recovered(&after(&disk, &BTreeSet::new()), options);
        }
    }
}

/// Flips one durable bit. Recovery must either lose nothing or report the damaged location.
fn flip(disk: &SimDisk, known: &Model, options: JournalOptions, seed: u64, figures: &mut Figures) {
    let (good, disk) = (disk.fork(), disk.fork());
    disk.reseed(seed);
    let Some((file, offset)) = disk.rot() else { return };
    figures.flips += 1;
    let (_, records) = open_with(&good, options).unwrap();
    let is_segment = file.extension().is_some_and(|it| it == "seg");
    match open_with(&disk, options) {
        Ok((_, found)) => assert_eq!(found, records, "a bit at {offset} of {file:?} not found"),
        Err(JournalError::Corrupt { file: named, .. }) if is_segment => {
            assert_eq!(named, file);
            figures.found += 1;
        }
        Err(other) => panic!("a bit at {offset} of {file:?}: {other}"),
    }
    if !is_segment {
        figures.found += usize::from(known.finds_damage(&disk, &file, offset));
    }
}

/// Runs a script repeatedly, stopping it at each disk operation in turn.
fn explore(script: &[Op], options: JournalOptions, seed: u64, figures: &mut Figures) {
    for operations in 0.. {
        let disk = SimDisk::new(seed);
        disk.crash_after(operations);
        let known = play(&disk, Model::default(), options, script);
        let stopped = disk.is_stopped();
        crash_every_way(&disk, &known, options, seed ^ operations, figures);
        // Kill only the process. The next one sees the unsynced data, and then the power fails.
        let disk = disk.fork();
        disk.kill();
        let mut seen = known.clone();
        let first = seen.recovered(&disk, options);
        for kept in choices(disk.unsynced_parts(), &mut ChaCha8Rng::seed_from_u64(operations)) {
            let lost = after(&disk, &kept);
            assert_eq!(first, seen.clone().recovered(&lost, options), "seen, then lost");
        }
        if !stopped {
            return;
        }
    }
}

/// Returns the number of random scripts.
fn scripts() -> u64 {
    std::env::var("CRASH_SCRIPTS").map_or(sized(1, 3), |number| number.parse().expect("a number"))
}

fn every_crash_point(options: JournalOptions, first_seed: u64) {
    let mut figures = Figures::default();
    explore(&made_by_hand(), options, first_seed, &mut figures);
    for seed in (first_seed..).take(scripts() as usize) {
        explore(&drawn(seed, sized(OPS / 4, OPS)), options, seed, &mut figures);
    }
    println!("{figures:?}");
    assert!(
        figures.points > sized(100, 300) && figures.crashes > sized(1000, 5000),
        "too few to mean anything: {figures:?}"
    );
    assert!(figures.found > sized(15, 50), "too few bits were found: {figures:?}");
}

#[test]
fn crash_at_any_scripted_operation_loses_nothing_acknowledged() {
    every_crash_point(OPTIONS, 100);
}

#[test]
#[ignore = "long"]
fn crash_at_any_scripted_operation_with_zero_fill_loses_no_commit() {
    every_crash_point(ZERO_FILLED, 200);
}

/// Injects each kind of failure at each operation. The process exits, another starts, and later the
/// power fails.
#[test]
fn failure_of_any_scripted_operation_loses_nothing_acknowledged() {
    let fail: [fn(&SimDisk, u64); 3] = [
        |disk, at| disk.fail_after(at, std::io::ErrorKind::Other),
        SimDisk::fail_sync_after,
        SimDisk::fail_dir_sync_after,
    ];
    let (mut figures, mut ended) = (Figures::default(), 0);
    for (kind, fail) in fail.iter().enumerate() {
        for &options in sample_in_turn(&[OPTIONS, ZERO_FILLED, REUSED], kind) {
            for at in 0.. {
                let disk = SimDisk::new(at);
                fail(&disk, at);
                let known = play(&disk, Model::default(), options, &made_by_hand());
                if !known.ended {
                    break;
                }
                ended += 1;
                disk.kill();
                if kind == 2 {
                    // The disk is now read-only, and the next process gets that error.
                    match open_with(&disk.fork(), options) {
                        Err(error) => assert!(error.to_string().contains("read-only"), "{error}"),
                        Ok((_, records)) => assert!(records.is_empty(), "no journal was made yet"),
                    }
                    crash_every_way(&disk, &known, options, at, &mut figures);
                    continue;
                }
                let mut seen = known.clone();
                let first = seen.recovered(&disk, options);
                let mut rng = ChaCha8Rng::seed_from_u64(at);
                for kept in choices(disk.unsynced_parts(), &mut rng) {
                    figures.crashes += 1;
                    let lost = after(&disk, &kept);
                    assert_eq!(first, seen.clone().recovered(&lost, options), "seen, then lost");
                }
            }
        }
    }
    println!("{ended} runs ended by a failure, {figures:?}");
    assert!(ended > sized(100, 300), "{ended} failures are too few to mean anything");
}
