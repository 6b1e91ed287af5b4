//! Every test run repeats some of the suites on a grown store, a growing one, and one with values on disk.

use std::{env, process::Command, time::Duration};

use quorate_test_support::size::sized;

use crate::{
    common::{
        Cluster, run_within,
        shape::{SWITCH, Shape},
        wait_until,
    },
    growth::progress,
};

/// Runs some of this binary's tests in a child process, because the variable applies to a whole
/// process. Outside a soak, only the `small` first ones run.
fn run_on((variable, shape): (&str, &str), small: usize, tests: &[&str]) {
    let tests = sized(&tests[..small], tests);
    let mut program = Command::new(env::current_exe().unwrap());
    program
        .env(variable, shape)
        .args(["--test-threads", "1", "--include-ignored", "--exact"])
        .args(tests);
    let (code, out, err) = run_within(Duration::from_secs(1800), &mut program);
    assert_eq!(code, Some(0), "{variable}={shape}\n{out}{err}");
    assert!(out.contains(&format!("ok. {} passed", tests.len())), "a name is wrong:\n{out}");
    assert!(!err.contains("keeps its shape") && !err.contains("not growing"), "{err}");
}

#[test]
fn store_has_the_selected_shape() {
    let cluster = Cluster::started(3);
    let size = || progress(cluster.resp(0)).map(|now| (now.nodes.len(), now.groups.len()));
    match Shape::selected() {
        Shape::Fixed => assert_eq!(size(), None),
        Shape::Grown => assert_eq!(size(), Some((5, 5))),
        Shape::Growing => {
            for nodes in [5, 3, 5] {
                wait_until("the nodes change", || size().filter(|now| now.0 == nodes));
            }
        }
    }
}

#[test]
fn sample_of_the_tests_passes_on_a_grown_store() {
    run_on(
        (SWITCH, "grown"),
        2,
        &[
            "shapes::store_has_the_selected_shape",
            "client::every_client_library_command_works",
            "differential::replies_to_two_clients_match_redis_on_paxos",
            "messages::loaded_script_is_available_after_its_client_switches_nodes",
            "backup::backup_keeps_databases_ttls_and_functions",
        ],
    );
}

#[test]
fn sample_of_the_tests_passes_on_a_growing_store() {
    run_on(
        (SWITCH, "growing"),
        1,
        &[
            "differential::replies_to_two_clients_match_redis_on_raft",
            "client::retry_after_a_lost_reply_executes_once",
            "order::subscriber_sees_writes_pipelined_before_the_publish",
        ],
    );
}

#[test]
fn client_libraries_work_while_the_nodes_cache_no_value() {
    run_on(
        ("QUORATE_SETTINGS", "values_on_disk = true\nmemory_bytes = 1"),
        1,
        &["libraries::node_js_libraries_work_against_the_store"],
    );
}
