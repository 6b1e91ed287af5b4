//! Logs in at a debug port of this machine, once it has refused a request.
//!
//! Any user can listen on a free port, and name any file in a refusal. So a token goes only to the address that it begins with,
//! and the store's password is never sent.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use quorate_persistence::DEBUG_TOKEN_FILE;
use serde::Deserialize;

use crate::tcp::reached;

/// A longer file is no token.
const TOKEN_BYTES_MAX: u64 = 256;

/// The body of a response with the status 401 or 403.
#[derive(Default, Deserialize)]
pub(super) struct Refusal {
    token_file: Option<PathBuf>,
}

/// Returns the `Authorization` header for the debug port at `peer`, if this user can read its node's token.
pub(super) fn authorization(refusal: &Refusal, peer: SocketAddr) -> Option<String> {
    token_for(refusal.token_file.as_ref()?, peer).map(|token| format!("Bearer {token}"))
}

fn token_for(file: &Path, peer: SocketAddr) -> Option<String> {
    let is_short = |found: fs::Metadata| found.is_file() && found.len() <= TOKEN_BYTES_MAX;
    let may_be_token = file.ends_with(DEBUG_TOKEN_FILE) && file.metadata().is_ok_and(is_short);
    let token = may_be_token.then(|| fs::read_to_string(file).ok())??;
    (reached(token.split_once('/')?.0.parse().ok()?) == peer).then_some(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_goes_only_to_the_port_of_its_node() {
        let dir = tempfile::tempdir().unwrap();
        for (name, listen, peer, is_sent) in [
            (DEBUG_TOKEN_FILE, "127.0.0.1:7101", "127.0.0.1:7101", true),
            (DEBUG_TOKEN_FILE, "0.0.0.0:7101", "127.0.0.1:7101", true),
            (DEBUG_TOKEN_FILE, "127.0.0.1:7101", "127.0.0.1:7102", false),
            (DEBUG_TOKEN_FILE, "127.0.0.1:7101", "127.0.0.2:7101", false),
            (DEBUG_TOKEN_FILE, "127.0.0.1:7101", "[::1]:7101", false),
            ("url", "127.0.0.1:7101", "127.0.0.1:7101", false),
        ] {
            let (file, token) = (dir.path().join(name), format!("{listen}/secret"));
            fs::write(&file, &token).unwrap();
            assert_eq!(
                token_for(&file, peer.parse().unwrap()),
                is_sent.then_some(token),
                "{name} {peer}"
            );
        }
    }
}
