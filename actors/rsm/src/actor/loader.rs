//! Loads checkpoints: the replica's own at startup, and another replica's after falling behind.
//!
//! ```text
//!   engine          rsm                            snapshots    files
//!     |              | -- List, Read --------------------------> |   at the start: the newest one
//!     |              | <- Restored ----------------------------- |   decoded on the I/O thread
//!     | <- Forget -- |
//!     | <- Subscribe |
//!     |                ...
//!     | -- Behind -> | -- Fetch ------------------> |            |
//!     |              | <- Fetched ----------------- |            |
//!     |              | -- Read --------------------------------> |
//!     |              | <- Restored ----------------------------- |   installed if it is newer
//!     | <- Forget, Subscribe
//! ```

use quorate_persistence::{FilesMessage, Numbered};
use quorate_protocol::{NodeId, log::Index};
use quorate_runtime::Sender;
use quorate_snapshots::Message as ToSnapshots;

use super::{log_bound::Loading, ports::Ports};
use crate::{
    checkpoint::CheckpointReader, machine::ReplicatedMachine, messages::Status, replica::Restored,
};

/// The pending read request to the files actor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Reading {
    #[default]
    Nothing,
    /// The list of checkpoints.
    Listing,
    /// The checkpoint of this index.
    File(Index),
}

/// State for loading checkpoints: the local one at startup, and fetched ones later.
pub(crate) struct Loader<M: ReplicatedMachine> {
    /// The rsm's own mailbox.
    receiver: Sender<Restored<M>>,
    /// The pending read request to the files actor.
    reading: Reading,
    /// Set when the next entries are compacted: a node with a checkpoint, and the index that it
    /// must cover.
    behind: Option<(NodeId, Index)>,
    /// Received and total bytes of that checkpoint.
    fetch_progress: Option<(u64, u64)>,
    /// Whether a peer's spool has the next entries, so that no checkpoint is needed.
    is_spooled: bool,
    /// Number of checkpoints installed from other replicas.
    count: u64,
}

impl<M: ReplicatedMachine> Loader<M> {
    pub(crate) fn new(receiver: Sender<Restored<M>>) -> Self {
        Loader {
            receiver,
            reading: Reading::Nothing,
            behind: None,
            fetch_progress: None,
            is_spooled: false,
            count: 0,
        }
    }

    /// Lists the checkpoints on disk. This is the first step at startup.
    pub(crate) fn list(&mut self, ports: &Ports) {
        self.reading = Reading::Listing;
        ports.files(FilesMessage::List {
            dir: ports.config.checkpoints.clone(),
            reply: ports.reply.clone(),
        });
    }

    /// Reads the newest checkpoint in a listing. Returns true if the replica starts empty.
    pub(crate) fn on_listed(&mut self, names: &[String], ports: &Ports) -> bool {
        if self.reading != Reading::Listing {
            return false;
        }
        let numbers = names.iter().filter_map(|name| match Numbered::of(name) {
            Some(Numbered::Checkpoint(index)) => Some(Index(index)),
            _ => None,
        });
        match numbers.max() {
            Some(index) => self.read(index, ports),
            None => self.reading = Reading::Nothing,
        }
        self.reading == Reading::Nothing
    }

    pub(crate) fn read(&mut self, index: Index, ports: &Ports) {
        self.reading = Reading::File(index);
        let reader = Box::new(CheckpointReader::new(
            self.receiver.clone(),
            ports.open_image(),
            ports.pager(),
        ));
        let path = ports.path(index);
        ports.files(FilesMessage::Read { path, id: index.0, reader, reply: ports.reply.clone() });
    }

    pub(crate) fn is_reading(&self, index: Index) -> bool {
        self.reading == Reading::File(index)
    }

    /// The checkpoint that is being read.
    pub(crate) fn reading(&self) -> Option<Index> {
        if let Reading::File(index) = self.reading { Some(index) } else { None }
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.behind.is_some()
    }

    pub(crate) fn set_spooled(&mut self, is_spooled: bool, ports: &Ports) {
        if std::mem::replace(&mut self.is_spooled, is_spooled) == is_spooled || !self.is_behind() {
            return;
        }
        self.log_lag(ports);
        if is_spooled {
            self.fetch_progress = None;
            ports.snapshots(ToSnapshots::Enough);
        }
    }

    fn log_lag(&self, ports: &Ports) {
        let (Some((from, index)), group) = (self.behind, ports.me.group) else { return };
        match self.is_spooled {
            true => {
                tracing::info!(%group, %index, "the log is too far ahead: replaying a peer's spool")
            }
            false => {
                tracing::info!(%group, %index, "the log is too far ahead: fetching a snapshot of {from}")
            }
        }
    }

    pub(crate) fn end_reading(&mut self) {
        self.reading = Reading::Nothing;
    }

    /// Fetches a checkpoint that covers `index`, once no other is being read.
    pub(crate) fn fetch(&mut self, from: NodeId, index: Index, ports: &Ports) {
        if self.behind.replace((from, index)).is_none() {
            self.log_lag(ports);
        }
        if self.reading == Reading::Nothing && !self.is_spooled {
            ports.snapshots(ToSnapshots::Fetch { from, index });
        }
    }

    pub(crate) fn set_progress(&mut self, progress: Option<(u64, u64)>) {
        self.fetch_progress = self.behind.and(progress);
    }

    pub(crate) fn on_installed(&mut self, index: Index, ports: &Ports) {
        self.count += 1;
        let from = self.behind.map_or_else(String::new, |(from, _)| format!(" of {from}"));
        tracing::info!(group = %ports.me.group, %index, "installed a snapshot{from}");
    }

    /// Cancels the fetch if the replica has caught up.
    pub(crate) fn on_progress(&mut self, next: Index, ports: &Ports) {
        if self.behind.take_if(|(_, index)| *index < next).is_some() {
            self.fetch_progress = None;
            ports.snapshots(ToSnapshots::Enough);
        }
    }

    pub(super) fn loading(&self) -> Loading {
        match (self.reading, self.behind) {
            (Reading::Nothing, None) => Loading::No,
            (Reading::Nothing, Some(_)) if !self.is_spooled => {
                Loading::Fetching(self.fetch_progress.map(|(done, _)| done))
            }
            _ => Loading::Reading,
        }
    }

    /// Resends the pending request or queries its status, since it may have been lost.
    pub(crate) fn retry(&mut self, is_starting: bool, ports: &Ports) {
        match (self.reading, self.behind) {
            (Reading::File(index), _) => ports.probe(index),
            _ if is_starting => self.list(ports),
            (_, Some((from, index))) => self.fetch(from, index, ports),
            (_, None) => {}
        }
    }

    pub(crate) fn report(&self, status: Status) -> Status {
        Status { installed: self.count, fetched: self.fetch_progress, ..status }
    }
}
