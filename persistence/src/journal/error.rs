//! The errors of a journal.

use std::path::PathBuf;

use super::segment::COMMIT_BYTES_MAX;
use crate::disk::DiskError;

/// Why a journal cannot be opened or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JournalError {
    /// The disk failed or is full.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Committed data is damaged or missing.
    #[error("{file} is corrupt at offset {offset}: {what}")]
    Corrupt {
        /// The segment file.
        file: PathBuf,
        /// The byte offset of the damaged block or header.
        offset: u64,
        /// A description of the corruption.
        what: &'static str,
    },
    /// A newer version of the program has written the file.
    #[error(
        "{file} has journal format {found}, this version knows formats up to {known}: \
         use the newer version"
    )]
    NewerFormat {
        /// The segment file.
        file: PathBuf,
        /// The format of the file.
        found: u32,
        /// The newest format that this version reads.
        known: u32,
    },
    /// The records of one commit take more than [`COMMIT_BYTES_MAX`].
    #[error("{bytes} bytes in one commit, at most {COMMIT_BYTES_MAX} are possible")]
    TooLarge {
        /// The size that the commit would have, in bytes.
        bytes: usize,
    },
}

impl JournalError {
    /// Returns whether the disk was full. In that case nothing has changed, and the commit may be
    /// retried.
    pub fn is_full(&self) -> bool {
        matches!(self, JournalError::Disk(error) if error.is_full())
    }
}
