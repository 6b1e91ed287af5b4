//! What a node's file says about the archive.

use std::{collections::BTreeSet, path::Path};

use quorate_archive::{Setting, Timeline};
use quorate_persistence::{Disk, FileError, layout::ARCHIVE_FILE, read_atomic};
use quorate_protocol::NodeId;
use serde::{Deserialize, Serialize};

/// The format of the file that this version writes, and the newest that it reads.
const FORMAT: u32 = 1;
const TIMELINES_MAX: usize = 64;

/// Orders decisions: when one was made, and on which node.
pub(crate) type Version = (u64, NodeId);

/// An operator's decision to start or stop the archive. The latest one holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    pub(crate) version: Version,
    /// A random name by which the store knows its own archives; empty before the first.
    pub(crate) owner: String,
    /// The setting, and the id of the archive that it names; `None` if the store has none.
    pub(crate) archive: Option<(Setting, String)>,
}

impl Decision {
    pub(crate) fn archive_id(&self) -> Option<&str> {
        self.archive.as_ref().map(|(_, id)| id.as_str())
    }
}

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Saved {
    format: u32,
    cluster: String,
    pub(crate) decision: Decision,
    /// The store's latest timelines (ARCHIVER-3).
    pub(crate) timelines: BTreeSet<Timeline>,
}

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("it has another format than {FORMAT}")]
    Format,
}

impl Saved {
    pub(crate) fn new(cluster: &str) -> Saved {
        Saved { format: FORMAT, cluster: cluster.into(), ..Saved::default() }
    }

    /// Reads the file. That of another cluster counts as none.
    pub(crate) fn load(disk: &dyn Disk, dir: &Path, cluster: &str) -> Result<Saved, LoadError> {
        let Some(bytes) = read_atomic(disk, &dir.join(ARCHIVE_FILE))? else {
            return Ok(Saved::new(cluster));
        };
        match rmp_serde::from_slice::<Saved>(&bytes).ok().filter(|saved| saved.format == FORMAT) {
            Some(saved) if saved.cluster == cluster => Ok(saved),
            Some(_) => Ok(Saved::new(cluster)),
            None => Err(LoadError::Format),
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        rmp_serde::to_vec_named(self).expect("numbers and strings can be encoded")
    }

    pub(crate) fn remember(&mut self, timelines: impl IntoIterator<Item = Timeline>) {
        self.timelines.extend(timelines);
        while self.timelines.len() > TIMELINES_MAX {
            self.timelines.pop_first();
        }
    }
}
