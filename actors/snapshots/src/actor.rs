//! The actor of a snapshot transfer.

use std::path::PathBuf;

use quorate_persistence::{FileEvent, FilesMessage};
use quorate_protocol::{Name, Out};
use quorate_runtime::{Effects, Peers, PlainActor, PlainCore, Sender};

use crate::{
    core::SnapshotTransfer,
    messages::{Event, Message},
    task::{Outbound, Task},
};

/// The actors that a snapshot transfer sends messages to.
#[derive(Clone)]
pub struct Wiring {
    /// The group's checkpoint directory.
    pub dir: PathBuf,
    /// The node's files actor.
    pub files: Sender<FilesMessage>,
    /// The snapshot transfers of its group on the other nodes.
    pub peers: Peers<Message>,
    /// The actor that wants checkpoints.
    pub application: Sender<Event>,
    /// This actor's own address, for replies from the files actor.
    pub events: Sender<FileEvent>,
}

/// The actor that runs a [`SnapshotTransfer`].
pub type SnapshotTransferActor = PlainActor<SnapshotTransfer, Wiring>;

impl PlainCore for SnapshotTransfer {
    fn start(&mut self, out: &mut Out<Self>) {
        SnapshotTransfer::start(self, out);
    }
}

impl Wiring {
    fn message(&self, task: Task) -> FilesMessage {
        let reply = self.events.clone();
        let dir = &self.dir;
        match task {
            Task::List => FilesMessage::List { dir: dir.clone(), reply },
            Task::Resume { task, file } => {
                FilesMessage::Resume { path: file.path(dir), id: task, reply }
            }
            Task::Write { task, file, offset, bytes, sync } => {
                let path = file.path(dir);
                FilesMessage::WritePart { path, id: task, offset, bytes, sync, reply }
            }
            Task::Look { task, file } => {
                FilesMessage::Lacking { path: file.path(dir), id: task, reply }
            }
            Task::Adopt { task, file, stamp, to } => {
                let (path, to) = (file.path(dir), to.path(dir));
                FilesMessage::Adopt { path, stamp, to, id: task, reply }
            }
            Task::Check { task, file } => {
                FilesMessage::Ask { path: file.path(dir), id: task, reply }
            }
            Task::Read { task, file, offset, bytes_max } => {
                FilesMessage::ReadPart { path: file.path(dir), id: task, offset, bytes_max, reply }
            }
            Task::Remove(files) => {
                let paths = files.into_iter().map(|file| file.path(dir)).collect();
                FilesMessage::Remove { paths }
            }
            Task::Sweep => FilesMessage::Sweep { dir: dir.clone() },
        }
    }
}

impl Effects<SnapshotTransfer> for Wiring {
    fn perform(&mut self, me: Name, outbound: Outbound) {
        match outbound {
            Outbound::Peer(node, message) => self.peers.send(me, node, message),
            Outbound::Files(task) => self.files.send(me, self.message(task)),
            Outbound::Application(event) => {
                if let Event::Failed { why } = &event {
                    tracing::warn!(actor = %me, "cannot fetch a snapshot now, trying again: {why}");
                }
                self.application.send(me, event);
            }
        }
    }
}
