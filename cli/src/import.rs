//! `quorate import`: copies a running Redis, or one of its files, into an empty store.

pub(crate) use quorate_tools::import::{Args, MARKER};
use quorate_tools::import::{ErrorKind, import};

use crate::exit::{Done, Failure, Kind};

/// Runs `quorate import`.
pub(crate) fn run(args: &Args) -> Done {
    import(args).map_err(|error| {
        let kind = match error.kind() {
            ErrorKind::Usage => Kind::Usage,
            ErrorKind::Unreachable => Kind::Unreachable,
            ErrorKind::Unfinished => Kind::Unknown,
            _ => Kind::Refused,
        };
        Failure::new(kind, error)
    })
}
