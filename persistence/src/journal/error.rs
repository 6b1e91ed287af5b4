//! The errors of a journal.

use std::{fmt, path::PathBuf};

use super::segment::COMMIT_BYTES_MAX;
use crate::disk::DiskError;

/// Why a journal cannot be opened or written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JournalError {
    /// The disk failed or is full.
    Disk(DiskError),
    /// Committed data is damaged or missing.
    Corrupt {
        /// The segment file.
        file: PathBuf,
        /// The byte offset of the damaged block or header.
        offset: u64,
        /// A description of the corruption.
        what: &'static str,
    },
    /// A newer version of the program has written the file.
    NewerFormat {
        /// The segment file.
        file: PathBuf,
        /// The format of the file.
        found: u32,
        /// The newest format that this version reads.
        known: u32,
    },
    /// The records of one commit take more than [`COMMIT_BYTES_MAX`].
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

impl From<DiskError> for JournalError {
    fn from(error: DiskError) -> JournalError {
        JournalError::Disk(error)
    }
}

impl fmt::Display for JournalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            JournalError::Disk(error) => error.fmt(f),
            JournalError::Corrupt { file, offset, what } => {
                write!(f, "{} is corrupt at offset {offset}: {what}", file.display())
            }
            JournalError::NewerFormat { file, found, known } => write!(
                f,
                "{} has journal format {found}, this version knows formats up to {known}: \
                 use the newer version",
                file.display()
            ),
            JournalError::TooLarge { bytes } => {
                write!(f, "{bytes} bytes in one commit, at most {COMMIT_BYTES_MAX} are possible")
            }
        }
    }
}

impl std::error::Error for JournalError {}
