//! The file that lists a node's replicas, once the store is divided. Before, the node's settings name them.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use quorate_persistence::{Disk, layout::REPLICAS_FILE, read_atomic};
use quorate_protocol::{Configuration, Division, GroupId};
use serde::{Deserialize, Serialize};

/// The format of the file that this version writes, and the newest that it reads.
pub const REPLICA_LIST_FORMAT: u32 = 1;

/// The groups that a data directory takes part in.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaList {
    /// The division of the store. There is no file without one.
    pub division: Option<Division>,
    /// Each group with its first members.
    pub groups: BTreeMap<GroupId, Configuration>,
    /// How often the directory has left each group (PLACEMENT-5).
    pub stays: BTreeMap<GroupId, u32>,
    /// The groups that it has left, and may still have files of.
    pub discarded: BTreeSet<GroupId>,
}

#[derive(Serialize, Deserialize)]
struct Content<T> {
    format: u32,
    list: T,
}

impl ReplicaList {
    /// How often the directory has left a group.
    pub fn stay(&self, group: GroupId) -> u32 {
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
    pub fn decode(bytes: &[u8]) -> Result<ReplicaList, String> {
        let unreadable = |error| format!("no replicas can be read from it: {error}");
        let Content::<serde::de::IgnoredAny> { format, .. } =
            rmp_serde::from_slice(bytes).map_err(unreadable)?;
        if format > REPLICA_LIST_FORMAT {
            return Err(format!(
                "it has format {format}, this version knows formats up to {REPLICA_LIST_FORMAT}: use the newer version"
            ));
        }
        rmp_serde::from_slice(bytes).map(|Content { list, .. }| list).map_err(unreadable)
    }

    /// Reads the list of the data directory `dir`; `None` if it has none.
    ///
    /// # Errors
    /// The file cannot be read or decoded.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<ReplicaList>, String> {
        let path = dir.join(REPLICAS_FILE);
        let bytes = read_atomic(disk, &path).map_err(|error| error.to_string())?;
        let list = bytes.map(|bytes| ReplicaList::decode(&bytes)).transpose();
        list.map_err(|why| format!("{}: {why}", path.display()))
    }
}
