//! The progress of an incoming transfer.
//!
//! ```text
//! manifest     Resume? -> Ask, Write ...      -> Look      lists the missing images
//! each image   Resume? -> AskImage, Write ... -> Adopt
//! manifest                                    -> Adopt     last of all
//! ```

use std::collections::{BTreeSet, VecDeque};

use quorate_persistence::{Image, Numbered, Stamp};
use quorate_protocol::{NodeId, log::Index};

use crate::messages::Part;

/// The local file operation that a transfer is waiting for.
#[derive(Clone, Debug, Default)]
pub(crate) enum FileOperation {
    #[default]
    Nothing,
    Resuming {
        task: u64,
    },
    Writing {
        task: u64,
        part: Part,
        sync: bool,
    },
    /// Listing the manifest's missing images.
    Looking {
        task: u64,
    },
    Adopting {
        task: u64,
    },
}

impl FileOperation {
    pub(crate) fn task(&self) -> Option<u64> {
        match self {
            FileOperation::Nothing => None,
            FileOperation::Resuming { task }
            | FileOperation::Writing { task, .. }
            | FileOperation::Looking { task }
            | FileOperation::Adopting { task } => Some(*task),
        }
    }
}

/// A transfer to this node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fetch {
    /// The minimum acceptable checkpoint index.
    pub(crate) min_index: Index,
    pub(crate) source: NodeId,
    /// All nodes that were asked. They pin the files until they receive Done.
    pub(crate) sources: BTreeSet<NodeId>,
    /// The index of the manifest being fetched, and its stamp once a part has arrived.
    pub(crate) file: Option<(Index, Option<Stamp>)>,
    /// The missing images, once the manifest is complete. The first is being fetched.
    pub(crate) images: Option<VecDeque<Image>>,
    /// Size of the completed files, and of all files to fetch.
    pub(crate) before: u64,
    pub(crate) all: u64,
    /// Bytes written of the current file.
    pub(crate) end: u64,
    pub(crate) unsynced: u64,
    pub(crate) operation: FileOperation,
    /// The number of the pending request.
    pub(crate) pending_request: Option<u64>,
    /// The request that was pending when the timer was set.
    pub(crate) request_at_last_tick: Option<u64>,
    /// A part that arrived while the previous one was being written.
    pub(crate) next: Option<Part>,
    /// Number of request timeouts since the last reply.
    pub(crate) timeouts: u32,
    /// Number of consecutive sources that lacked the current image.
    pub(crate) gone: usize,
}

impl Fetch {
    pub(crate) fn new(min_index: Index, source: NodeId) -> Self {
        Fetch { min_index, source, ..Fetch::default() }
    }

    /// The offset of the first byte not yet received.
    pub(crate) fn next_offset(&self) -> u64 {
        match (&self.next, &self.operation) {
            (Some(part), _) | (None, FileOperation::Writing { part, .. }) => {
                part.offset + part.bytes.len() as u64
            }
            _ => self.end,
        }
    }

    /// The image being fetched.
    pub(crate) fn image(&self) -> Option<Image> {
        self.images.as_ref().and_then(|images| images.front().copied())
    }

    /// The file being fetched, its stamp if known, and its final name.
    pub(crate) fn target(&self) -> Option<(Numbered, Option<Stamp>, Numbered)> {
        if let Some(image) = self.image() {
            let Image { part, index, .. } = image;
            let file = Numbered::IncomingImage { part, index };
            return Some((file, Some(image.stamp()), image.file()));
        }
        let (Index(index), stamp) = self.file?;
        Some((Numbered::Incoming(index), stamp, Numbered::Checkpoint(index)))
    }

    /// Size of the file being fetched.
    pub(crate) fn total(&self) -> Option<u64> {
        self.target().and_then(|(_, stamp, _)| stamp).map(|stamp| stamp.bytes)
    }

    /// Received and total bytes.
    pub(crate) fn progress(&self) -> Option<(u64, u64)> {
        let total = self.total()?;
        match self.images {
            None => Some((self.end, total)),
            Some(_) => Some((self.before + self.image().map_or(0, |_| self.end), self.all)),
        }
    }

    /// Starts another checkpoint from the beginning.
    pub(crate) fn begin(&mut self, file: Option<(Index, Option<Stamp>)>) {
        (self.file, self.images, self.gone) = (file, None, 0);
        self.begin_file();
    }

    /// Starts another file from the beginning.
    pub(crate) fn begin_file(&mut self) {
        (self.end, self.unsynced) = (0, 0);
        (self.operation, self.next) = (FileOperation::Nothing, None);
    }
}
