//! Stops a node that could give wrong answers, and keeps it from starting until an operator has decided.

use std::{fs, io, path::Path, time::Duration};

use quorate_cluster::Halt;
use quorate_persistence::{layout::HALTED_FILE, write_file};

use crate::{
    config::{NodeConfig, TlsMode},
    error::NodeError,
};

/// A claim proves nothing, so only a store of this age heeds one. Otherwise anybody at its peer port could stop it.
const NEW_FOR: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Whether the node has founded a protected cluster lately.
fn is_newly_founded(config: &NodeConfig) -> bool {
    let founded = fs::metadata(config.dir.join(quorate_persistence::PROTECTED));
    let age = founded.and_then(|file| file.modified()).map(|at| at.elapsed().unwrap_or_default());
    config.tls.as_ref().is_some_and(|tls| tls.nodes == TlsMode::Require)
        && age.is_ok_and(|age| age < NEW_FOR)
}

/// Saves the reason, and returns the message. `None` means that the node goes on.
pub(crate) fn record(config: &NodeConfig, why: Halt) -> Option<String> {
    let path = config.dir.join(HALTED_FILE);
    let text = match why {
        Halt::Claimed(_) if !is_newly_founded(config) => return None,
        Halt::Claimed(by) => format!(
            "a node at {by} expects a member of another cluster at this address, so this new store must not serve. Mount the disk \
             of the former node, and run `quorate start`. If that disk is lost, run `quorate join` in an empty directory. If the \
             other cluster is obsolete, stop its nodes, and delete {}",
            path.display()
        ),
        Halt::Forked { witness, outdated } => format!(
            "this node has formed a majority with an older copy of the directory of {outdated}, and may lack writes that {witness} \
             has. To keep those, stop all nodes, run `quorate recover` on the directory of {witness}, and restore its backup into \
             a new cluster. To keep this node's data instead, empty the directory of {witness}, and delete {}",
            path.display()
        ),
    };
    if let Err(error) = write_file(&path, text.as_bytes(), 0o644, None) {
        tracing::warn!("{} cannot be written: {error}", path.display());
    }
    Some(text)
}

/// Fails if the node has halted.
pub(crate) fn check(dir: &Path) -> Result<(), NodeError> {
    let path = dir.join(HALTED_FILE);
    match fs::read_to_string(&path) {
        Ok(text) => Err(NodeError::Halted(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(NodeError::Unreadable { path, error }),
    }
}
