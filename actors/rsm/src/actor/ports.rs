//! The rsm's requests to the files actor, the snapshot transfer and the engine's log.

use std::path::PathBuf;

use quorate_persistence::{FileEvent, FilesMessage, Numbered};
use quorate_protocol::{
    Name,
    log::{Index, Request as ToEngine},
};
use quorate_runtime::Sender;
use quorate_snapshots::Message as ToSnapshots;

use super::config::Config;

/// The settings and addresses that all parts of the actor use. They never change.
pub(crate) struct Ports {
    pub(crate) me: Name,
    pub(crate) config: Config,
    pub(crate) files: Sender<FilesMessage>,
    pub(crate) snapshots: Sender<ToSnapshots>,
    pub(crate) log: Sender<ToEngine>,
    /// The rsm's own mailbox, for the files actor's replies.
    pub(crate) reply: Sender<FileEvent>,
}

impl Ports {
    pub(crate) fn path(&self, checkpoint: Index) -> PathBuf {
        Numbered::Checkpoint(checkpoint.0).path(&self.config.checkpoints)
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
