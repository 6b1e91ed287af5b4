//! Handles a damaged data directory: the node moves it aside and rejoins its groups with an empty
//! one.

use std::{
    io::{self, Write},
    path::Path,
};

use quorate_persistence::{Disk, Inspection, inspect, set_aside};

use crate::error::NodeError;

/// If this many inspections all differ, the next start of the node tries again.
const INSPECTIONS_MAX: usize = 10;
/// More faults in one message would bury its advice.
const NAMED_MAX: usize = 3;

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
    let inspections = (0..INSPECTIONS_MAX).filter_map(|_| inspect(disk, dir, &mut |_| {}).ok());
    confirmed(inspections).as_ref().map(summary)
}

/// Names the first faults, and counts the others.
fn summary(Inspection { damage, .. }: &Inspection) -> String {
    let named = damage.iter().take(NAMED_MAX).map(ToString::to_string);
    let others =
        (damage.len() > NAMED_MAX).then(|| format!("and {} more", damage.len() - NAMED_MAX));
    Vec::from_iter(named.chain(others)).join("; ")
}

/// Returns the corruption that two inspections in a row find. Other threads are still writing, so
/// any one of them may also take a file that is being replaced for a damaged one.
fn confirmed(inspections: impl Iterator<Item = Inspection>) -> Option<Inspection> {
    let mut last = vec![];
    let mut corrupt = inspections.take_while(|found| found.is_corrupt);
    corrupt.find(|found| std::mem::replace(&mut last, found.damage.clone()) == found.damage)
}

#[cfg(test)]
mod tests {
    use quorate_persistence::Damage;

    use super::*;

    fn finding(files: &[&str]) -> Inspection {
        let damage = |file: &&str| Damage { path: file.into(), offset: 0, what: "bad".into() };
        let damage = files.iter().map(damage).collect();
        Inspection { damage, is_corrupt: !files.is_empty(), ..Inspection::default() }
    }

    #[test]
    fn file_that_is_being_replaced_does_not_hide_real_damage() {
        let passes = [&["journal"][..], &["journal", "peers"], &["journal"], &["journal"]];
        assert_eq!(confirmed(passes.into_iter().map(finding)), Some(finding(&["journal"])));
    }

    #[test]
    fn message_names_only_the_first_damaged_files() {
        let [few, many] = [3, 200].map(|count| summary(&finding(&vec!["image"; count])));
        assert_eq!(few.matches("image").count(), 3);
        assert_eq!(many, format!("{few}; and 197 more"));
    }

    #[test]
    fn file_that_is_being_replaced_is_not_damage() {
        let passes = [&["peers"][..], &[], &["peers"]];
        assert_eq!(confirmed(passes.into_iter().map(finding)), None);
    }
}
