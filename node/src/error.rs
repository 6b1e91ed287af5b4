//! Why a node cannot start or go on, and why a directory cannot be recovered.

use std::{
    fmt::Display,
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use quorate_persistence::{DiskError, FileError, JournalError, LayoutError};
use quorate_protocol::{Unreadable, log::Index};
use quorate_runtime::Fatal;
use rand::rand_core::OsError;

use crate::config::ConfigError;

/// An error within this crate. Its message says what happened, then what to do.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NodeError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(transparent)]
    Layout(#[from] LayoutError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    RaftLog(#[from] quorate_raft::BrokenLog),
    #[error(transparent)]
    Tls(#[from] quorate_tls::TlsError),
    #[error(transparent)]
    Apply(#[from] quorate_rsm::core::ApplyError),
    /// The error of a public function that was released with text as its error.
    #[error("{0}")]
    Text(String),
    /// A file is intact, but its decoder refuses it.
    #[error("{path}: {why}")]
    Content { path: PathBuf, why: String },

    // What the system denies.
    #[error("{path} cannot be read: {error}")]
    Unreadable { path: PathBuf, error: io::Error },
    #[error("the limit of open files cannot be read: {0}")]
    FileLimit(io::Error),
    #[error("no randomness from the system: {0}")]
    NoRandomness(OsError),
    #[error("a thread could not be started")]
    NoThread,
    #[error("{key} {address} is in use by another program; stop it, or choose another address")]
    AddressInUse { key: &'static str, address: SocketAddr },
    #[error("{key} {address} cannot be used: {error}")]
    Bind { key: &'static str, address: SocketAddr, error: io::Error },
    #[error(
        "{damage}; and the directory cannot be set aside: {error}. Move its contents elsewhere, and start \
         the node without `bootstrap = true` (or `initial = true`)"
    )]
    NotSetAside { damage: String, error: DiskError },

    // Settings that cannot work.
    #[error("cannot set up encryption ([tls]): {0}")]
    Encryption(Box<NodeError>),
    #[error("{0}; or write `protected_mode = false` if only your own machines reach it")]
    Exposed(String),
    #[error("node {0} is not in `nodes`; add it")]
    NotListed(u32),
    #[error("`{0}` is not a valid listen address; set `listen_peer`")]
    ListenAddress(String),

    // What ends a running node.
    #[error("the links are set once")]
    LinksSetTwice,
    #[error("{0}")]
    Fatal(Fatal),
    /// The group has removed the node, for this reason.
    #[error("{0}")]
    Removed(String),

    // Logs that cannot be recovered.
    #[error("record {at} cannot be read ({error}); was it written by another version of quorate?")]
    Record { at: usize, error: Unreadable },
    #[error(
        "the log begins at {first}, and the newest checkpoint ends before {next}: the entries between are in a \
         checkpoint that is gone. Choose another survivor, or an older copy of this directory"
    )]
    Gap { next: Index, first: Index },
}

impl NodeError {
    pub(crate) fn content(path: &Path, why: impl Display) -> NodeError {
        NodeError::Content { path: path.into(), why: why.to_string() }
    }
}

/// The public functions were released with text as their error.
impl From<NodeError> for String {
    fn from(error: NodeError) -> String {
        error.to_string()
    }
}
