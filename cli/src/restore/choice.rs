//! The flags that choose keys of a backup, and say where they go.

use std::{collections::BTreeSet, ffi::OsString};

use clap::Args as ClapArgs;
use quorate_kvserver::{Database, commands::glob};

/// Any of these flags makes `quorate restore` mend a store that is in use.
#[derive(Debug, ClapArgs)]
#[command(next_help_heading = "Restoring into a store that is in use")]
#[group(id = "choice", conflicts_with = "go_on")]
pub(super) struct Args {
    /// Restore this key; may be repeated
    #[arg(long, value_name = "KEY")]
    key: Vec<OsString>,
    /// Restore the keys that match, as in KEYS; may be repeated
    #[arg(long, value_name = "PATTERN")]
    pattern: Vec<OsString>,
    /// Restore from this database only [default: all, or 0 with --into-db]
    #[arg(long, value_name = "N", value_parser = database)]
    db: Option<Database>,
    /// Store the keys in this database [default: their own]
    #[arg(long, value_name = "N", value_parser = database)]
    into_db: Option<Database>,
    /// Replace the keys that differ from the backup
    #[arg(long)]
    overwrite: bool,
    /// List what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
}

fn database(text: &str) -> Result<Database, String> {
    let database = text.parse().ok().and_then(Database::among_all);
    database.ok_or_else(|| format!("expected a number from 0 to {}", u8::MAX))
}

/// The keys to restore, and how.
pub(super) struct Choice {
    pub(super) keys: BTreeSet<Vec<u8>>,
    patterns: Vec<Vec<u8>>,
    from: Option<Database>,
    pub(super) into: Option<Database>,
    pub(super) overwrites: bool,
    pub(super) is_dry: bool,
}

impl Choice {
    /// Returns `None` if no flag is given.
    pub(super) fn of(args: Args) -> Option<Choice> {
        let Args { key, pattern, db, into_db, overwrite, dry_run } = args;
        let from = db.or(into_db.map(|_| Database::FIRST));
        let is_given = !key.is_empty() || !pattern.is_empty() || from.is_some();
        (is_given || overwrite || dry_run).then(|| Choice {
            keys: key.into_iter().map(OsString::into_encoded_bytes).collect(),
            patterns: pattern.into_iter().map(OsString::into_encoded_bytes).collect(),
            from,
            into: into_db,
            overwrites: overwrite,
            is_dry: dry_run,
        })
    }

    /// Whether it undoes a flush of database 0, which also drops the indexes.
    pub(super) fn takes_indexes(&self) -> bool {
        let is_all = self.keys.is_empty() && self.patterns.is_empty()
            || self.patterns.iter().any(|it| it == b"*");
        is_all && [self.from, self.into].into_iter().flatten().all(|it| it == Database::FIRST)
    }

    pub(super) fn takes(&self, database: Database, key: &[u8]) -> bool {
        let is_named = self.keys.is_empty() && self.patterns.is_empty()
            || self.keys.contains(key)
            || self.patterns.iter().any(|pattern| glob::fits(pattern, key, false));
        is_named && self.from.is_none_or(|from| from == database)
    }
}
