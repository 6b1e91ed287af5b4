//! A growing store archives itself under faults, and its moments are restored.

use quorate_sim::{
    ENGINES,
    archive::{play, play_restart},
    seeds,
};
use quorate_test_support::size::sized;

#[test]
#[ignore = "long"]
fn restored_moments_are_real_through_growth_kills_outages_and_expiry() {
    // In the further seeds, a timeline ends while a server still has entries of a dissolved group.
    for seed in seeds(sized(1, 4)).into_iter().chain(sized(vec![78], vec![23, 47, 78])) {
        let engine = ENGINES[(seed / 4 + seed) as usize % 2];
        let summary = play(engine, seed)
            .unwrap_or_else(|violation| panic!("{engine}, seed {seed}: {violation}"));
        assert!(
            summary.transfers > 100 && summary.moments > 10,
            "{engine}, seed {seed}: {summary:?}"
        );
    }
}

#[test]
#[ignore = "long"]
fn restart_of_all_servers_leaves_no_gap() {
    for seed in seeds(sized(1, 4)) {
        let engine = ENGINES[seed as usize % 2];
        let summary = play_restart(engine, seed)
            .unwrap_or_else(|violation| panic!("{engine}, seed {seed}: {violation}"));
        assert_eq!((summary.gaps, summary.bridges), (0, 1), "{engine}, seed {seed}");
    }
}

#[cfg(debug_assertions)]
#[test]
#[ignore = "long"]
fn simulator_finds_the_planted_bugs_of_the_archive() {
    use quorate_protocol::planted_bugs::{Bug, plant};

    // The seed's remainder by 4 says what the run does, 1 lets moments expire, and 3 restarts all servers.
    for (bug, first_seed, rule) in [
        (Bug::StampIgnoresCauses, 0, "moments-are-real"),
        (Bug::LoansLeftOpen, 0, "moments-are-real"),
        (Bug::LaggingGroupRestored, 4, "moments-are-real"),
        (Bug::FailedUploadCounted, 0, "archive-is-whole"),
        (Bug::NeededBaseExpired, 5, "archive-keeps-its-moments"),
        (Bug::BridgeIgnoresMoment, 3, "moments-are-real"),
    ] {
        plant(Some(bug));
        let found = (0..12).find_map(|run| play(ENGINES[1], first_seed + 4 * run).err());
        plant(None);
        assert!(found.as_ref().is_some_and(|found| found.rule == rule), "{bug}: {found:?}");
    }
}
