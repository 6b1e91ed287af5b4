//! State for writing local checkpoints and installing those of other replicas.

use std::time::Duration;

use quorate_persistence::Image;
use quorate_protocol::{
    NodeId,
    log::{Index, Position},
};

/// The pending read request to the files actor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Reading {
    #[default]
    Nothing,
    /// The list of checkpoints.
    Listing,
    /// The checkpoint of this index.
    File(Index),
}

/// The checkpoints of this replica.
pub(crate) struct Checkpoints {
    /// Log bytes since the last checkpoint started.
    pub(crate) bytes_since: u64,
    /// State bytes discarded since then. At most the last checkpoint still contains them.
    pub(crate) garbage_bytes: u64,
    /// The checkpoint being written.
    pub(crate) saving: Option<Position>,
    /// Node uptime when that checkpoint started.
    pub(crate) started_at: Duration,
    /// Log bytes that the checkpoint replaces.
    pub(crate) generation_bytes: u64,
    /// The latest durable checkpoint.
    pub(crate) last: Position,
    /// The images of `last`, sorted by part.
    pub(crate) images: Vec<Image>,
    /// The first retained log index. It may precede the checkpoint.
    pub(crate) kept_from: Index,
    /// Discard all of the log that the last checkpoint, or the one being written, covers.
    pub(crate) discards_log: bool,
    /// Other replicas are fetching a checkpoint and will need the log after it.
    pub(crate) is_fetched: bool,
    /// Number of checkpoints taken locally.
    pub(crate) taken: u64,
}

impl Default for Checkpoints {
    fn default() -> Self {
        Checkpoints {
            bytes_since: 0,
            garbage_bytes: 0,
            saving: None,
            started_at: Duration::ZERO,
            generation_bytes: 0,
            last: Position::default(),
            images: vec![],
            kept_from: Index(1),
            discards_log: false,
            is_fetched: false,
            taken: 0,
        }
    }
}

/// State for loading checkpoints: the local one at startup, and fetched ones later.
#[derive(Default)]
pub(crate) struct Install {
    /// The pending read request to the files actor.
    pub(crate) reading: Reading,
    /// Set when the next entries are compacted: a node with a checkpoint, and the index that it
    /// must cover.
    pub(crate) behind: Option<(NodeId, Index)>,
    /// Received and total bytes of that checkpoint.
    pub(crate) fetch_progress: Option<(u64, u64)>,
    /// Number of checkpoints installed from other replicas.
    pub(crate) count: u64,
}
