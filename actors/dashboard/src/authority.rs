//! The bodies of `POST /debug/authority`, by which `quorate rotate-ca` reads and replaces a node's CA.
//! Only the client port has it.

use std::{error::Error, sync::Arc};

use serde::{Deserialize, Serialize};

/// The content of a node's `ca.crt` and `ca.key`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorityFiles {
    /// The CAs that it trusts.
    pub ca: String,
    /// The key of the one with which it issues its certificate.
    pub key: String,
}

/// New files for a node that still has `former_key`.
#[derive(Serialize, Deserialize)]
pub struct AuthorityChange {
    /// The key that the caller has read.
    pub former_key: String,
    /// The new files.
    pub next: AuthorityFiles,
}

/// Makes a change, if there is one, and returns the files.
pub type ChangeAuthority = Arc<
    dyn Fn(Option<AuthorityChange>) -> Result<AuthorityFiles, Box<dyn Error + Send + Sync>>
        + Send
        + Sync,
>;
