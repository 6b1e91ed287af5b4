//! The rsm's requests to the files actor, the snapshot transfer and the engine's log.

use std::{path::PathBuf, sync::Arc};

use quorate_persistence::{ColdTier, FileEvent, FilesMessage, Numbered};
use quorate_protocol::{
    Name,
    cold::Pager,
    log::{Index, Request as ToEngine},
};
use quorate_runtime::{Sender, ledger::Charge};
use quorate_snapshots::Message as ToSnapshots;

use super::config::Config;
use crate::machine::OpenImage;

const SLICE_PART: u64 = 4;
const SLICE_BYTES_MAX: u64 = 512 << 10;

/// The settings and addresses that all parts of the actor use. They never change.
pub(crate) struct Ports {
    pub(crate) me: Name,
    pub(crate) config: Config,
    pub(crate) files: Sender<FilesMessage>,
    pub(crate) snapshots: Sender<ToSnapshots>,
    pub(crate) log: Sender<ToEngine>,
    /// The rsm's own mailbox, for the files actor's replies.
    pub(crate) reply: Sender<FileEvent>,
    /// `Some` if the node keeps values on disk.
    pub(crate) cold: Option<ColdTier>,
    /// The account of the log that waits for a checkpoint.
    pub(crate) unsaved: Charge,
}

impl Ports {
    pub(crate) fn path(&self, checkpoint: Index) -> PathBuf {
        Numbered::Checkpoint(checkpoint.0).path(&self.config.checkpoints)
    }

    /// The usual bytes of the log. A node's replicas share an allowance, unless the log is never shortened.
    pub(crate) fn log_bytes_max(&self) -> u64 {
        match (&self.cold, self.config.log_bytes_max) {
            (Some(tier), own) => own.min(tier.log_bytes_max()),
            (None, u64::MAX) => u64::MAX,
            (None, own) => own.min(self.unsaved.share() / 2),
        }
    }

    /// The bytes of entries that a node with values on disk applies or spools at a time.
    pub(crate) fn slice_bytes(&self) -> u64 {
        SLICE_BYTES_MAX.min(self.log_bytes_max() / SLICE_PART)
    }

    /// Returns the way to this replica's images, if values may stay in them.
    pub(crate) fn open_image(&self) -> Option<OpenImage> {
        let (tier, dir) = (self.cold.clone()?, self.config.checkpoints.clone());
        Some(Arc::new(move |part, index| tier.open(&dir, part, index)))
    }

    pub(crate) fn pager(&self) -> Option<Arc<dyn Pager>> {
        Some(Arc::new(self.cold.clone()?))
    }

    pub(crate) fn files(&self, message: FilesMessage) {
        self.files.send(self.me, message);
    }

    pub(crate) fn snapshots(&self, message: ToSnapshots) {
        self.snapshots.send(self.me, message);
    }

    pub(crate) fn log(&self, request: ToEngine) {
        self.log.send(self.me, request);
    }

    /// Asks whether the work on a checkpoint is still running. A crash of the files actor loses it.
    pub(crate) fn probe(&self, checkpoint: Index) {
        self.files(FilesMessage::Ask {
            path: self.path(checkpoint),
            id: checkpoint.0,
            reply: self.reply.clone(),
        });
    }
}
