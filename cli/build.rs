//! Embeds the commit in release builds. Other builds omit it, so that a commit does not trigger a
//! rebuild.

use std::{env, path::Path, process::Command};

/// This file changes with each commit.
const LOG: &str = ".git/logs/HEAD";

fn main() {
    println!("cargo:rerun-if-changed=cli/build.rs");
    if env::var("PROFILE").is_ok_and(|profile| profile == "release") && Path::new(LOG).exists() {
        println!("cargo:rerun-if-changed={LOG}");
        let described = Command::new("git").args(["describe", "--always", "--dirty"]).output();
        if let Ok(result) = described
            && result.status.success()
        {
            println!(
                "cargo:rustc-env=QUORATE_COMMIT={}",
                String::from_utf8_lossy(&result.stdout).trim()
            );
        }
    }
}
