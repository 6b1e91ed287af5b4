//! Checks for external programs that tests need.
//!
//! If a program is missing, the test reports a skip and passes. With `QUORATE_TOOLS=required`, as
//! in CI, the test fails instead.

use std::{env, io::Write, process::Command, thread};

/// Returns whether a program is installed. Reports a skip if it is not.
pub fn installed(program: &str) -> bool {
    let found = Command::new(program).arg("--version").output().is_ok_and(|o| o.status.success());
    if !found {
        skip(&format!("{program} is not installed"));
    }
    found
}

/// Reports that the current test skips its checks, and why.
///
/// # Panics
/// If `QUORATE_TOOLS=required`.
pub fn skip(why: &str) {
    let required = env::var("QUORATE_TOOLS").is_ok_and(|value| value == "required");
    assert!(!required, "{why}, and QUORATE_TOOLS=required");
    let line = format!("SKIPPED {}: {why}\n", thread::current().name().unwrap_or("a test"));
    // The test runner hides what `eprintln!` prints in a test that passes.
    let _ = std::io::stderr().write_all(line.as_bytes());
}
