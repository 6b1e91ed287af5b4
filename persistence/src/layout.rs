//! The identity and layout of a node's data directory.
//!
//! ```text
//! <dir>/lock                     held by the one process that uses the directory
//! <dir>/identity                 cluster, node, incarnation: written once, before all other data
//! <dir>/debug-token              the secret that opens the debug port during this run, as text
//! <dir>/peers                    the accepted incarnations of the other nodes
//! <dir>/lineage                  this directory's runs and the peers' last known positions
//! <dir>/place                    says, as text, which file it is itself, so that a copy of the directory shows
//! <dir>/halted                   why the node must not start, as text, until an operator has decided
//! <dir>/members                  the last known members and their addresses
//! <dir>/replicas                 the groups that this node has replicas of, once the store is sharded
//! <dir>/journal-g<N>-<first>-<last>   the segments that the journal of group N must have
//! <dir>/journal-shared-<first>-<last> the same for the shared journal
//! <dir>/journal/                 the shared journal: the newest records of groups that synced together
//! <dir>/groups/g<N>/member       this directory's member id in group N, if it joined later
//! <dir>/groups/g<N>/journal/     the journal of group N
//! <dir>/groups/g<N>/checkpoint/  its checkpoints, each an atomic file named after an index:
//!     checkpoint-<index>         complete, with all its images; the newest one is used
//!     image-<part>-<index>       a part of the state, referenced by checkpoints
//!     incoming-<index>           a checkpoint being received from another node
//!     incoming-image-<part>-<index>   an image being received
//! <dir>/damaged-<N>/             quarantined data, no longer used
//! ```
//! A directory without an identity is blank. A blank node may start as a founder only if its
//! cluster is not yet formed, which only the caller knows. A node that lost its disk has forgotten
//! its promises, so its new directory is not a founder. It becomes a member only when its groups
//! admit it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_protocol::GroupId;
use serde::{Deserialize, Serialize};

use crate::disk::{DirLock, Disk, DiskError, Kind, list_or_empty, remove_leftovers};
use crate::extent::{self, Owner};
use crate::files::{FileError, read_atomic, write_atomic};
use crate::journal::{JournalError, commits};
pub use crate::numbered::Numbered;
use crate::pins::read_pins;
use crate::quarantine;

/// The identity format of a new directory. This version also reads format 1, in which every
/// directory is a founder.
pub const IDENTITY_FORMAT: u32 = 2;
/// The identity format of a directory with a shared journal, and the newest that this version
/// reads. Only the format number differs. It locks out older versions, which would miss the votes
/// in the shared journal.
pub const IDENTITY_FORMAT_SHARED: u32 = 3;

pub(crate) const IDENTITY_FILE: &str = "identity";
const LINEAGE_FILE: &str = "lineage";
/// The file that shows whether the directory was copied.
pub(crate) const PLACE_FILE: &str = "place";
/// The file that keeps a node from starting.
pub const HALTED_FILE: &str = "halted";
/// The file that lists a node's replicas in a sharded store.
pub const REPLICAS_FILE: &str = "replicas";

/// The file with the secret that opens a running node's debug port.
pub const DEBUG_TOKEN_FILE: &str = "debug-token";

/// The atomic file with the settings of the store's archive.
pub const ARCHIVE_FILE: &str = "archive";

/// The directory for log entries that the archive has not taken yet.
pub const SPOOL_DIR: &str = "spool";

/// The owner of a data directory. Only [`DataDir::fork`] changes the owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// Format of this record: [`IDENTITY_FORMAT`] or [`IDENTITY_FORMAT_SHARED`].
    pub format: u32,
    /// The cluster.
    pub cluster_id: String,
    /// The node's number in the cluster.
    pub node: u32,
    /// The random id of this data directory.
    pub incarnation: u64,
    /// Whether the directory was made when the cluster was formed.
    #[serde(default = "yes")]
    pub founder: bool,
    /// Addresses in the log that belong to the original cluster, if this directory is a fork.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub foreign: Vec<String>,
}

/// The default for `founder`. All directories that predate the field are founders.
fn yes() -> bool {
    true
}

impl Identity {
    /// Reads the identity of `dir`, if it has one, without validating or changing the directory.
    ///
    /// # Errors
    /// Fails if the identity is unreadable.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Identity>, FileError> {
        let file = dir.join(IDENTITY_FILE);
        let bytes = read_atomic(disk, &file)?;
        bytes.map(|bytes| decode(&file, &bytes)).transpose()
    }

    /// Durably raises the identity of `dir`, if it has one, to [`IDENTITY_FORMAT_SHARED`].
    pub(crate) fn mark_shared(disk: &dyn Disk, dir: &Path) -> Result<(), FileError> {
        match Identity::read(disk, dir)? {
            Some(identity) if identity.format < IDENTITY_FORMAT_SHARED => {
                let identity = Identity { format: IDENTITY_FORMAT_SHARED, ..identity };
                identity.write(disk, &dir.join(IDENTITY_FILE))
            }
            _ => Ok(()),
        }
    }

    fn write(&self, disk: &dyn Disk, file: &Path) -> Result<(), FileError> {
        let bytes = rmp_serde::to_vec_named(self).expect("numbers and strings can be encoded");
        write_atomic(disk, file, &bytes).map(drop)
    }
}

/// The node that wants to use a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expected {
    /// The cluster that the directory must belong to.
    pub cluster_id: String,
    /// The node that the directory must belong to.
    pub node: u32,
    /// A random incarnation, used only if the directory is created now.
    pub incarnation: u64,
    /// Whether the cluster is being formed. If so, a blank directory becomes a founder.
    pub initial: bool,
}

/// A data directory, locked by this process until dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    identity: Identity,
    created: bool,
    _lock: DirLock,
}

impl DataDir {
    /// Opens or creates the data directory `path` and locks it. Removes leftovers of interrupted
    /// writes.
    ///
    /// # Errors
    /// Each [`LayoutError`] message includes the remedy.
    pub fn open(
        disk: &Arc<dyn Disk>,
        path: &Path,
        expected: &Expected,
    ) -> Result<DataDir, LayoutError> {
        let disk = disk.as_ref();
        let refused = |error| LayoutError::of(path, error);
        match disk.kind(path).map_err(refused)? {
            Some(Kind::File) => return Err(LayoutError::NotADirectory { path: path.into() }),
            Some(Kind::Dir) | None => disk.create_dir_all(path).map_err(refused)?,
        }
        let lock = disk.lock(path).map_err(refused)?;
        sweep(disk, path).map_err(refused)?;
        let file = path.join(IDENTITY_FILE);
        let unusable = |error| LayoutError::of_file(path, error);
        let (identity, created) = match read_atomic(disk, &file).map_err(unusable)? {
            Some(bytes) => (decode(&file, &bytes).map_err(LayoutError::File)?, false),
            None => (create(disk, path, &file, expected)?, true),
        };
        refuse_old_checkpoints(disk, path)?;
        check_names(disk, path)?;
        let path = path.to_path_buf();
        if identity.cluster_id != expected.cluster_id {
            let (found, expected) = (identity.cluster_id, expected.cluster_id.clone());
            return Err(LayoutError::OtherCluster { path, found, expected });
        }
        if identity.node != expected.node {
            let (found, expected) = (identity.node, expected.node);
            return Err(LayoutError::OtherNode { path, found, expected });
        }
        Ok(DataDir { path, identity, created, _lock: lock })
    }

    /// Returns the directory's identity.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns whether `open` created the directory.
    pub fn is_new(&self) -> bool {
        self.created
    }

    /// The directory itself.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The atomic file with the last known members and their addresses.
    pub fn members(&self) -> PathBuf {
        self.path.join("members")
    }

    /// The atomic file used to detect copied directories. See `quorate-cluster`.
    pub fn lineage(&self) -> PathBuf {
        self.path.join(LINEAGE_FILE)
    }

    /// Returns the total number of commits in all journals, including discarded ones.
    ///
    /// # Errors
    /// Fails if a journal is unreadable.
    pub fn commits(&self, disk: &dyn Disk) -> Result<u64, JournalError> {
        DataDir::commits_in(disk, &self.path, |group| self.journal(group.0))
    }

    /// Like [`DataDir::commits`], for the data directory `path`. `dir` returns a group's journal
    /// directory.
    ///
    /// # Errors
    /// Fails if a journal is unreadable.
    pub fn commits_in(
        disk: &dyn Disk,
        path: &Path,
        dir: impl Fn(GroupId) -> PathBuf,
    ) -> Result<u64, JournalError> {
        let names = list_or_empty(disk, &path.join("groups"))?;
        let groups = names.iter().filter_map(|name| name.strip_prefix('g')?.parse().ok());
        let mut counts = extent::discarded(disk, path)?;
        for group in groups.map(GroupId) {
            let count = counts.entry(Owner::Group(group)).or_default();
            *count = commits(disk, &dir(group))?.max(*count);
        }
        Ok(counts.values().sum::<u64>() + commits(disk, &DataDir::shared_journal_in(path))?)
    }

    /// Assigns the directory to another cluster. `foreign` lists addresses that do not belong to
    /// that cluster.
    ///
    /// # Errors
    /// Fails if the identity cannot be written. It is then unchanged.
    pub fn fork(
        self,
        disk: &dyn Disk,
        cluster_id: String,
        foreign: Vec<String>,
    ) -> Result<(), FileError> {
        let mut identity = Identity { cluster_id, ..self.identity };
        identity.foreign.extend(foreign);
        identity.write(disk, &self.path.join(IDENTITY_FILE))
    }

    /// The atomic file with the last known users.
    pub fn users(&self) -> PathBuf {
        self.path.join("users")
    }

    /// Replaces the file [`DEBUG_TOKEN_FILE`], which only this process' user can read. A token ends with its process, so it
    /// needs no sync.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn write_debug_token(&self, disk: &dyn Disk, token: &str) -> Result<(), DiskError> {
        let path = self.path.join(DEBUG_TOKEN_FILE);
        // On a full disk, the new file needs the block of the old one.
        if disk.exists(&path)? {
            disk.remove(&path)?;
        }
        let mut file = disk.create_temp(&self.path)?;
        file.write_at(0, token.as_bytes())?;
        file.persist(&path).map(drop)
    }

    /// The directory of everything that belongs to `group`.
    pub fn group(&self, group: u32) -> PathBuf {
        self.path.join("groups").join(format!("g{group}"))
    }

    /// The atomic file with this directory's member id in `group`, unless the directory is a
    /// founder.
    pub fn member(&self, group: u32) -> PathBuf {
        self.group(group).join("member")
    }

    /// The directory of the journal of `group`.
    pub fn journal(&self, group: u32) -> PathBuf {
        DataDir::journal_in(&self.path, group)
    }

    /// Returns the journal directory of `group` in the data directory `path`.
    pub fn journal_in(path: &Path, group: u32) -> PathBuf {
        path.join("groups").join(format!("g{group}")).join("journal")
    }

    /// Returns the directory of the shared journal in the data directory `path`.
    pub fn shared_journal_in(path: &Path) -> PathBuf {
        path.join("journal")
    }

    /// The directory of the checkpoints of `group`.
    pub fn checkpoint(&self, group: u32) -> PathBuf {
        self.group(group).join("checkpoint")
    }

    /// The atomic file of the pins, see [`read_pins`].
    pub fn peers(&self) -> PathBuf {
        self.path.join("peers")
    }
}

/// Rejects the old layout, which had a single file in place of the checkpoint directory.
fn refuse_old_checkpoints(disk: &dyn Disk, path: &Path) -> Result<(), LayoutError> {
    let refused = |error| LayoutError::of(path, error);
    let groups = path.join("groups");
    let names = list_or_empty(disk, &groups).map_err(refused)?;
    for path in names.iter().map(|name| groups.join(name).join("checkpoint")) {
        if disk.kind(&path).map_err(refused)? == Some(Kind::File) {
            return Err(LayoutError::OldCheckpoint { path });
        }
    }
    Ok(())
}

/// Checks the other files that name the directory and its peers. If one is damaged, the directory counts as lost.
fn check_names(disk: &dyn Disk, path: &Path) -> Result<(), LayoutError> {
    let refused = |error| LayoutError::of_file(path, error);
    read_pins(disk, &path.join("peers")).map_err(refused)?;
    read_atomic(disk, &path.join(LINEAGE_FILE)).map_err(refused)?;
    read_atomic(disk, &path.join(REPLICAS_FILE)).map_err(refused)?;
    let groups = path.join("groups");
    let names = list_or_empty(disk, &groups).map_err(|error| LayoutError::of(path, error))?;
    for group in names.iter().map(|name| groups.join(name)) {
        if disk.kind(&group).map_err(|error| LayoutError::of(path, error))? == Some(Kind::Dir) {
            read_atomic(disk, &group.join("member")).map_err(refused)?;
        }
    }
    Ok(())
}

/// Removes leftover temporary files from all directories where this crate creates them.
fn sweep(disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
    let groups = path.join("groups");
    let names = list_or_empty(disk, &groups)?;
    let mut removed = remove_leftovers(disk, path)? + remove_leftovers(disk, &groups)?;
    let shared = DataDir::shared_journal_in(path);
    if disk.kind(&shared)? == Some(Kind::Dir) {
        removed += remove_leftovers(disk, &shared)?;
    }
    for group in names.iter().map(|name| groups.join(name)) {
        for dir in [group.clone(), group.join("journal"), group.join("checkpoint")] {
            if disk.kind(&dir)? == Some(Kind::Dir) {
                removed += remove_leftovers(disk, &dir)?;
            }
        }
    }
    if removed > 0 {
        tracing::info!(dir = %path.display(), removed, "removed left-over temporary files");
    }
    Ok(())
}

/// Writes this node's identity into a blank directory.
fn create(
    disk: &dyn Disk,
    path: &Path,
    file: &Path,
    expected: &Expected,
) -> Result<Identity, LayoutError> {
    quarantine::finish(disk, path).map_err(|error| LayoutError::of(path, error))?;
    let names = disk.list(path).map_err(|error| LayoutError::of(path, error))?;
    // A lineage save may have been in flight when the directory was set aside.
    let is_data =
        |name: &String| !quarantine::is_no_data(name) && name != LINEAGE_FILE && name != PLACE_FILE;
    if let Some(found) = names.into_iter().find(is_data) {
        return Err(LayoutError::NoIdentity { path: path.into(), found });
    }
    let identity = Identity {
        format: IDENTITY_FORMAT,
        cluster_id: expected.cluster_id.clone(),
        node: expected.node,
        incarnation: expected.incarnation,
        founder: expected.initial,
        foreign: vec![],
    };
    identity.write(disk, file).map_err(|error| LayoutError::of_file(path, error))?;
    Ok(identity)
}

fn decode(file: &Path, bytes: &[u8]) -> Result<Identity, FileError> {
    /// The prefix common to all identity formats.
    #[derive(Deserialize)]
    struct Format {
        format: u32,
    }
    let unreadable = |_| FileError::Corrupt {
        file: file.to_path_buf(),
        offset: 0,
        what: "no identity can be read from it",
    };
    let Format { format } = rmp_serde::from_slice(bytes).map_err(unreadable)?;
    if format > IDENTITY_FORMAT_SHARED {
        let (file, known) = (file.to_path_buf(), IDENTITY_FORMAT_SHARED);
        return Err(FileError::NewerFormat { file, found: format, known });
    }
    rmp_serde::from_slice(bytes).map_err(unreadable)
}

/// The reason why a data directory cannot be used. The message includes the remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    /// Another process holds the directory.
    #[error(
        "the data directory {path} is in use by another process: stop that one, or give \
         this node a directory of its own"
    )]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The directory, or the file system, cannot be written.
    #[error(
        "the data directory {path} cannot be written ({text}): make it writable for the \
         user that runs the node, or choose another one"
    )]
    NotWritable {
        /// The directory.
        path: PathBuf,
        /// The operating system's error message.
        text: String,
    },
    /// The path is a file.
    #[error("the data directory {path} is, or lies below, a file: choose another path")]
    NotADirectory {
        /// The path.
        path: PathBuf,
    },
    /// The directory belongs to a node of another cluster.
    #[error(
        "the data directory {path} belongs to cluster {found}, this node to {expected}: \
         choose the directory of this cluster, or an empty one. `quorate fork` gives a copy to a new cluster"
    )]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// The cluster it belongs to.
        found: String,
        /// The cluster of this node.
        expected: String,
    },
    /// The directory belongs to another node.
    #[error(
        "the data directory {path} belongs to node {found}, this is node {expected}: \
         choose the directory of this node, or start as node {found}"
    )]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// The node it belongs to.
        found: u32,
        /// This node.
        expected: u32,
    },
    /// The directory is not empty, but has no identity.
    #[error(
        "the directory {path} holds {found:?} but no identity: choose an empty directory, \
         or, if it is a data directory, set it aside and let the node rejoin"
    )]
    NoIdentity {
        /// The directory.
        path: PathBuf,
        /// The first entry found in it.
        found: String,
    },
    /// A checkpoint has the location and the unsupported format of an earlier version.
    #[error(
        "{path} is a checkpoint of format 2 or older, which this version cannot read: start \
         the version that wrote it, or set the data directory aside"
    )]
    OldCheckpoint {
        /// The file.
        path: PathBuf,
    },
    /// The identity cannot be read or written.
    #[error(transparent)]
    File(FileError),
}

impl LayoutError {
    fn of(path: &Path, error: DiskError) -> LayoutError {
        use io::ErrorKind::{NotADirectory, PermissionDenied, ReadOnlyFilesystem};
        let path = path.to_path_buf();
        match &error {
            DiskError::InUse { .. } => LayoutError::InUse { path },
            DiskError::Failed { kind: PermissionDenied | ReadOnlyFilesystem, text, .. } => {
                LayoutError::NotWritable { path, text: text.clone() }
            }
            DiskError::Failed { kind: NotADirectory, .. } => LayoutError::NotADirectory { path },
            _ => LayoutError::File(FileError::Disk(error)),
        }
    }

    fn of_file(path: &Path, error: FileError) -> LayoutError {
        match error {
            FileError::Disk(error) => LayoutError::of(path, error),
            error => LayoutError::File(error),
        }
    }
}
