//! The names of checkpoints and their images.

use std::path::{Path, PathBuf};

use derive_more::Display;

/// A parsed file name in a checkpoint directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Display)]
pub enum Numbered {
    /// A complete checkpoint at this index.
    #[display("checkpoint-{_0}")]
    Checkpoint(u64),
    /// A checkpoint being received from another node.
    #[display("incoming-{_0}")]
    Incoming(u64),
    /// An image: a part of the state as of the entry that last changed it.
    #[display("image-{part}-{index}")]
    Image {
        /// The part number.
        part: u32,
        /// The index of that entry.
        index: u64,
    },
    /// An image being received from another node.
    #[display("incoming-image-{part}-{index}")]
    IncomingImage {
        /// The part number.
        part: u32,
        /// The index of that entry.
        index: u64,
    },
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
