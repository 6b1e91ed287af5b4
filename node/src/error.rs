//! Why a node cannot start or continue.

use std::{
    fmt::Display,
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use quorate_membership::RecordError;
use quorate_persistence::{DiskError, FileError, JournalError, LayoutError};
use quorate_runtime::Fatal;
use rand::rngs::SysError;

use crate::config::ConfigError;

/// Why the content of a node's members file or replica list cannot be decoded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FormatError {
    /// The content is malformed.
    #[error("no {what} can be read from it: {error}")]
    Malformed {
        /// What the file should hold.
        what: &'static str,
        /// The decoder's error.
        error: rmp_serde::decode::Error,
    },
    /// A newer version wrote it.
    #[error(
        "it has format {format}, this version knows formats up to {newest}: use the newer version"
    )]
    Newer {
        /// The format of the file.
        format: u32,
        /// The newest format that this version reads.
        newest: u32,
    },
}

/// Why a node's members file, replica list or membership record cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StateFileError {
    /// The file cannot be read.
    #[error(transparent)]
    File(#[from] FileError),
    /// The members file or replica list at this path is intact, but cannot be decoded.
    #[error("{0}: {1}")]
    Format(PathBuf, FormatError),
    /// The membership record at this path is intact, but cannot be decoded.
    #[error("{0}: {1}")]
    Record(PathBuf, RecordError),
}

/// Why a node cannot start its replicas.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HostingError {
    /// A file of the data directory cannot be used.
    #[error(transparent)]
    File(#[from] StateFileError),
    /// The thread of a group does not run.
    #[error("a thread could not be started")]
    NoThread,
}

/// The limit of open files is too low to run a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this process may open {limit} files, and a node needs {needed} at least: raise the hard limit \
     (`ulimit -Hn`, or LimitNOFILE= of its service)"
)]
#[non_exhaustive]
pub struct FileLimitError {
    /// The limit of this process.
    pub limit: u64,
    /// The lowest limit that suffices.
    pub needed: u64,
}

/// A port that other machines reach without authentication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {}", self.risk(), self.advice())]
#[non_exhaustive]
pub enum OpenPort {
    /// The links between nodes listen here, and do not require TLS.
    Peer(SocketAddr),
    /// The debug endpoints listen here, and have no token.
    Debug(SocketAddr),
}

impl OpenPort {
    /// Describes what an unauthenticated client can do through the port.
    pub fn risk(&self) -> String {
        match self {
            OpenPort::Peer(address) => {
                format!("any program that reaches listen_peer {address} can take part as a node")
            }
            OpenPort::Debug(address) => {
                format!("any program that reaches listen_debug {address} can read all stored data")
            }
        }
    }

    /// Says how to protect the port.
    pub fn advice(&self) -> &'static str {
        match self {
            OpenPort::Peer(_) => {
                "encrypt the links, [tls] with nodes = \"require\" (`quorate certs` creates the certificates)"
            }
            OpenPort::Debug(_) => "set `debug_token`, or listen on loopback",
        }
    }
}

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
    Tls(#[from] quorate_tls::TlsError),
    #[error(transparent)]
    StateFile(#[from] StateFileError),
    #[error(transparent)]
    Hosting(#[from] HostingError),
    #[error(transparent)]
    TooFewFiles(#[from] FileLimitError),
    /// A file is intact, but its decoder refuses it.
    #[error("{path}: {why}")]
    Content { path: PathBuf, why: String },
    #[error("{name} is {value:?}: set it to a number from 0 to {max}, or unset it")]
    Variable { name: &'static str, value: String, max: usize },

    // Errors from the operating system.
    #[error("{path} cannot be read: {error}")]
    Unreadable { path: PathBuf, error: io::Error },
    #[error("the limit of open files cannot be read: {0}")]
    FileLimit(io::Error),
    #[error("no randomness from the system: {0}")]
    NoRandomness(SysError),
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

    #[error("the node has halted: {0}")]
    Halted(String),

    // Invalid settings.
    #[error("cannot set up encryption ([tls]): {0}")]
    Encryption(Box<NodeError>),
    #[error("{0}; or write `protected_mode = false` if only your own machines reach it")]
    Exposed(OpenPort),
    #[error("node {0} is not in `nodes`; add it")]
    NotListed(u32),
    #[error("`{0}` is not a valid listen address; set `listen_peer`")]
    ListenAddress(String),

    // Errors that stop a running node.
    #[error("the links are set once")]
    LinksSetTwice,
    #[error("the replica begins once")]
    ReplicaStartedTwice,
    #[error("{0}")]
    Fatal(Fatal),
    /// The group has removed the node, for this reason.
    #[error("{0}")]
    Removed(String),
}

impl NodeError {
    pub(crate) fn content(path: &Path, why: impl Display) -> NodeError {
        NodeError::Content { path: path.into(), why: why.to_string() }
    }
}
