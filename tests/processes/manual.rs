//! Runs the manual's commands verbatim against the binary under test.

use std::{path::Path, process::Command, time::Duration};

use quorate_test_support::tools::skip;

use crate::common::{quorate, run_within};

/// The single-machine commands include benchmarks and simulations of a few seconds.
#[test]
fn single_machine_commands_of_the_manual_work() {
    follow("packaging/one-machine.sh");
}

#[test]
fn no_secret_shows_in_traffic_arguments_logs_files_or_ports() {
    follow("packaging/secrets.sh");
}

fn follow(script: &str) {
    let has_namespaces =
        Command::new("unshare").args(["--map-root-user", "--net", "true"]).status();
    if !has_namespaces.is_ok_and(|status| status.success()) {
        return skip("this system lets only root make namespaces");
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join(script);
    let mut follow = Command::new(script);
    let (code, out, err) =
        run_within(Duration::from_secs(600), follow.arg(quorate().get_program()));
    assert_eq!(code, Some(0), "{out}\n{err}");
}
