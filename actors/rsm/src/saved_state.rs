//! Where a replica stands with its checkpoints, and with those of others that it takes over.

use std::time::Duration;

use quorate_persistence::Image;
use quorate_protocol::{
    NodeId,
    log::{Index, Position},
};

/// What is being read from the files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Reading {
    #[default]
    Nothing,
    /// Which checkpoints are there.
    Listing,
    /// The checkpoint of this index.
    File(Index),
}

/// The checkpoints of this replica.
pub(crate) struct Checkpoints {
    /// Bytes of the log since the last one was begun.
    pub(crate) bytes_since: u64,
    /// Of the state since then: they are in no checkpoint but the last one, or in none.
    pub(crate) garbage_bytes: u64,
    /// The one that is being written.
    pub(crate) saving: Option<Position>,
    /// Uptime of the node when that was begun.
    pub(crate) begun: Duration,
    /// Bytes of the log that it takes the place of.
    pub(crate) generation_bytes: u64,
    /// The newest that is durable here.
    pub(crate) last: Position,
    /// The images of that, by part.
    pub(crate) images: Vec<Image>,
    /// From where on the log is kept, though it is older.
    pub(crate) kept_from: Index,
    /// No generation of the log stays behind the last one, or the one that is being written.
    pub(crate) lets_go: bool,
    /// Others fetch one, and need the log behind it next.
    pub(crate) is_fetched: bool,
    /// How many were made here.
    pub(crate) taken: u64,
}

impl Default for Checkpoints {
    fn default() -> Self {
        Checkpoints {
            bytes_since: 0,
            garbage_bytes: 0,
            saving: None,
            begun: Duration::ZERO,
            generation_bytes: 0,
            last: Position::default(),
            images: vec![],
            kept_from: Index(1),
            lets_go: false,
            is_fetched: false,
            taken: 0,
        }
    }
}

/// States that are read from a checkpoint: our own at the start, those of others later.
#[derive(Default)]
pub(crate) struct Install {
    /// What is being read from the files.
    pub(crate) reading: Reading,
    /// Set when the next entries are forgotten: a node with a checkpoint, and the index that it must cover.
    pub(crate) behind: Option<(NodeId, Index)>,
    /// Bytes of it that have come, and how many there are.
    pub(crate) carried: Option<(u64, u64)>,
    /// How many were taken over.
    pub(crate) count: u64,
}
