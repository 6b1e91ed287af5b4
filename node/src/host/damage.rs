//! Handles a damaged data directory: the node moves it aside and rejoins its groups with an empty
//! one.

use std::{
    io::{self, Write},
    path::Path,
};

use quorate_persistence::{Disk, inspect, set_aside};

use crate::error::NodeError;

/// Writes to standard error, ignoring failures. `eprintln!` panics if the stream is closed, which
/// would prevent both exit and repair.
pub(crate) fn say(text: &str) {
    let _ = writeln!(io::stderr(), "quorate: {text}");
}

/// Moves a damaged directory aside. Returns a message for the operator.
pub(crate) fn heal(disk: &dyn Disk, dir: &Path, damage: &str) -> Result<String, NodeError> {
    let aside = set_aside(disk, dir)
        .map_err(|error| NodeError::NotSetAside { damage: damage.into(), error })?;
    Ok(format!(
        "{damage}. The directory is kept as {}; with an empty one the node rejoins its groups. \
         If they have no majority, see `quorate recover --help`",
        aside.display()
    ))
}

/// After a fatal error, moves the directory aside if it is damaged or the peers have expelled it.
/// The node rejoins on its next start.
pub(crate) fn heal_if_damaged(disk: &dyn Disk, dir: &Path, expulsion: Option<&String>) {
    // Peers may notice a lost segment before the journal does. Prefer the error that names the
    // file.
    let Some(damage) = damage(disk, dir).or_else(|| expulsion.cloned()) else { return };
    match heal(disk, dir, &damage) {
        Ok(message) => say(&format!("{message}. Start the node again")),
        Err(error) => say(&error.to_string()),
    }
}

/// Describes any corruption in the directory.
fn damage(disk: &dyn Disk, dir: &Path) -> Option<String> {
    let look = || inspect(disk, dir, &mut |_| {}).ok().filter(|found| found.is_corrupt);
    // Other threads are still writing, so a file may look torn. Real damage shows up in both
    // passes.
    let inspection =
        look().filter(|first| look().is_some_and(|again| again.damage == first.damage))?;
    Some(inspection.damage.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
}
