//! `quorate import`: copies a running Redis, or one of its files, into an empty store.

use quorate_tools::import::import;
pub(crate) use quorate_tools::import::{Args, MARKER};

use crate::exit::Done;

/// Runs `quorate import`.
pub(crate) fn run(args: &Args) -> Done {
    import(args).map_err(|failure| failure.in_json(args.json))
}
