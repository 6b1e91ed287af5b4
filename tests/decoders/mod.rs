//! Fuzz targets: the decoders of untrusted input, and their properties.

#![allow(dead_code, unused_imports, reason = "each of the two users has its own part of this")]

mod archives;
mod disk;
mod documents;
mod imports;
mod loans;
mod nodes;
mod people;
mod redis;

use crate::damage::Target;

/// Calls a macro with the names of all decoders.
macro_rules! for_all {
    ($callback:ident) => {
        $callback! {
            requests answers connections dumps rdb_files append_only_files
            frames acceptors proposers learners rafts memberships snapshots kvservers clerks monitors placements
            known_votes known_logs
            votes terms pins lineages rosters journal_begins journal_ends journal_sealed atomic_files identities machines
            checkpoints images deltas backups
            archive_files archive_names segments archivers
            configurations histories names faults scripts users json_paths queries
        }
    };
}
pub(crate) use for_all;

macro_rules! names {
    ($($name:ident)*) => {
        /// The names of all decoders.
        pub(crate) const NAMES: &[&str] = &[$(stringify!($name)),*];
    };
}
for_all!(names);

/// Looks up a decoder by name.
pub(crate) fn target(name: &str) -> Option<Target> {
    Some(match name {
        "requests" => redis::requests(),
        "answers" => redis::answers(),
        "connections" => redis::connections(),
        "dumps" => redis::dumps(),
        "rdb_files" => imports::rdb_files(),
        "append_only_files" => imports::append_only_files(),
        "frames" => nodes::frames_and_handshakes(),
        "acceptors" => nodes::acceptors(),
        "proposers" => nodes::proposers(),
        "learners" => nodes::learners(),
        "rafts" => nodes::rafts(),
        "memberships" => nodes::memberships(),
        "known_votes" => nodes::known_votes(),
        "known_logs" => nodes::known_logs(),
        "snapshots" => nodes::snapshots(),
        "kvservers" => nodes::kvservers(),
        "clerks" => nodes::clerks(),
        "monitors" => nodes::monitors(),
        "placements" => nodes::placements(),
        "votes" => nodes::votes(),
        "terms" => nodes::terms(),
        "pins" => disk::pins(),
        "lineages" => disk::lineages(),
        "rosters" => disk::rosters(),
        "journal_begins" => disk::journal(true, false),
        "journal_ends" => disk::journal(false, false),
        "journal_sealed" => disk::journal(false, true),
        "atomic_files" => disk::atomic_files(),
        "identities" => disk::identities(),
        "machines" => disk::machines(),
        "checkpoints" => disk::checkpoints(),
        "images" => disk::images(),
        "deltas" => disk::deltas(),
        "backups" => disk::backups(),
        "archive_files" => archives::files(),
        "archive_names" => archives::names(),
        "segments" => archives::segments(),
        "archivers" => archives::archivers(),
        "configurations" => people::configurations(),
        "histories" => people::histories(),
        "names" => people::names(),
        "faults" => people::faults(),
        "scripts" => people::scripts(),
        "users" => people::users(),
        "json_paths" => documents::json_paths(),
        "queries" => documents::queries(),
        _ => return None,
    })
}
