//! The names of checkpoints and their images.

use std::{
    fmt,
    path::{Path, PathBuf},
};

/// A parsed file name in a checkpoint directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Numbered {
    /// A complete checkpoint at this index.
    Checkpoint(u64),
    /// A checkpoint being received from another node.
    Incoming(u64),
    /// An image: a part of the state as of the entry that last changed it.
    Image {
        /// The part number.
        part: u32,
        /// The index of that entry.
        index: u64,
    },
    /// An image being received from another node.
    IncomingImage {
        /// The part number.
        part: u32,
        /// The index of that entry.
        index: u64,
    },
}

impl fmt::Display for Numbered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Numbered::Checkpoint(index) => write!(f, "checkpoint-{index}"),
            Numbered::Incoming(index) => write!(f, "incoming-{index}"),
            Numbered::Image { part, index } => write!(f, "image-{part}-{index}"),
            Numbered::IncomingImage { part, index } => write!(f, "incoming-image-{part}-{index}"),
        }
    }
}

impl Numbered {
    /// The file's path in the directory of checkpoints.
    pub fn path(self, dir: &Path) -> PathBuf {
        dir.join(self.to_string())
    }

    /// Parses a file name. Returns `None` for any other file.
    pub fn of(name: &str) -> Option<Numbered> {
        let (kind, digits) = name.rsplit_once('-')?;
        let index: u64 = digits.parse().ok()?;
        let found = match kind {
            "checkpoint" => Numbered::Checkpoint(index),
            "incoming" => Numbered::Incoming(index),
            _ => match kind.rsplit_once('-')? {
                ("image", part) => Numbered::Image { part: part.parse().ok()?, index },
                ("incoming-image", part) => {
                    Numbered::IncomingImage { part: part.parse().ok()?, index }
                }
                _ => return None,
            },
        };
        // Reject non-canonical names such as `checkpoint-007` and `checkpoint-+7`.
        (name == found.to_string()).then_some(found)
    }
}
