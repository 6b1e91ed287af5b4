//! What a node does with a damaged data directory: it sets it aside, and joins its groups again with an empty one.

use std::{
    io::{self, Write},
    path::Path,
};

use quorate_persistence::{Disk, inspect, set_aside};

/// Writes to standard error, which may be closed. `eprintln!` would panic then, and the node would neither end nor
/// heal.
pub(crate) fn say(text: &str) {
    let _ = writeln!(io::stderr(), "quorate: {text}");
}

/// Sets a damaged directory aside; says so.
pub(crate) fn heal(disk: &dyn Disk, dir: &Path, damage: &str) -> Result<String, String> {
    let aside = set_aside(disk, dir).map_err(|error| {
        format!(
            "{damage}; and the directory cannot be set aside: {error}. Move what is in it elsewhere, and start \
             the node without `bootstrap = true` (or `initial = true`)"
        )
    })?;
    Ok(format!(
        "{damage}. The directory is kept as {}; with an empty one the node is taken in again by its groups. \
         Should they have no majority, see `quorate recover --help`",
        aside.display()
    ))
}

/// After something fatal: if the directory is damaged, or the others have expelled it, it is set aside. The next start
/// heals the node.
pub(crate) fn heal_if_damaged(disk: &dyn Disk, dir: &Path, expulsion: Option<&String>) {
    let Some(damage) = expulsion.cloned().or_else(|| damage(disk, dir)) else { return };
    match heal(disk, dir, &damage) {
        Ok(said) => say(&format!("{said}. Start the node again")),
        Err(said) => say(&said),
    }
}

/// What is on the disk that was not written.
fn damage(disk: &dyn Disk, dir: &Path) -> Option<String> {
    let look = || inspect(disk, dir, &mut |_| {}).ok().filter(|found| found.is_corrupt);
    // Other threads still write, and a file that is read meanwhile may look torn: damage is there each
    // time.
    let inspection =
        look().filter(|first| look().is_some_and(|again| again.damage == first.damage))?;
    Some(inspection.damage.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
}
