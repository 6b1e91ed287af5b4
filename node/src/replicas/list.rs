//! The file that lists a node's replicas under automatic placement. Before that, the node's
//! settings list them.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use quorate_persistence::{Disk, layout::REPLICAS_FILE, read_atomic};
use quorate_protocol::{Configuration, Division, GroupId};
use serde::{Deserialize, Serialize};

use crate::error::{FormatError, StateFileError};

/// The format of the file that this version writes, and the newest that it reads.
pub const REPLICA_LIST_FORMAT: u32 = 1;

/// The groups that have a replica in a data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaList {
    /// The members at the time when the store was sharded. The file exists only from then on.
    pub division: Option<Division>,
    /// Each group with its first members.
    pub groups: BTreeMap<GroupId, Configuration>,
    /// The replica epoch of each group: how often the directory has left it (PLACEMENT-5).
    pub stays: BTreeMap<GroupId, u32>,
    /// The groups that the node has left, whose files may still exist.
    pub discarded: BTreeSet<GroupId>,
}

#[derive(Serialize, Deserialize)]
struct Content<T> {
    format: u32,
    list: T,
}

impl ReplicaList {
    /// The replica epoch of a group: how often the directory has left it.
    pub fn replica_epoch(&self, group: GroupId) -> u32 {
        self.stays.get(&group).copied().unwrap_or_default()
    }

    /// Encodes the list for its file.
    pub fn encode(&self) -> Vec<u8> {
        let content = Content { format: REPLICA_LIST_FORMAT, list: self };
        rmp_serde::to_vec_named(&content).expect("numbers and strings can be encoded")
    }

    /// Decodes the file.
    ///
    /// # Errors
    /// The content is malformed or has a newer format.
    pub fn from_bytes(bytes: &[u8]) -> Result<ReplicaList, FormatError> {
        let unreadable = |error| FormatError::Malformed { what: "replicas", error };
        let Content::<serde::de::IgnoredAny> { format, .. } =
            rmp_serde::from_slice(bytes).map_err(unreadable)?;
        if format > REPLICA_LIST_FORMAT {
            return Err(FormatError::Newer { format, newest: REPLICA_LIST_FORMAT });
        }
        rmp_serde::from_slice(bytes).map(|Content { list, .. }| list).map_err(unreadable)
    }

    /// Reads the list of the data directory `dir`; `None` if it has none.
    ///
    /// # Errors
    /// The file cannot be read or decoded.
    pub fn load(disk: &dyn Disk, dir: &Path) -> Result<Option<ReplicaList>, StateFileError> {
        let path = dir.join(REPLICAS_FILE);
        let bytes = read_atomic(disk, &path)?;
        let list = bytes.map(|bytes| ReplicaList::from_bytes(&bytes)).transpose();
        list.map_err(|error| StateFileError::Format(path, error))
    }
}
