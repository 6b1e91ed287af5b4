//! The errors of an archive.

use quorate_persistence::{DiskError, FileError};
use quorate_protocol::GroupId;

use crate::{ARCHIVE_FORMAT, Span, Timeline};

/// Why an archive cannot be written or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ArchiveError {
    /// The directory reports an error.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A node's own file about the archive cannot be written.
    #[error(transparent)]
    Saving(#[from] FileError),
    /// The S3 service refuses a request, or does not answer.
    #[error("cannot {doing} {name} at S3: {why}")]
    Service {
        /// The request, as a verb.
        doing: &'static str,
        /// The object or prefix.
        name: String,
        /// The service's error, or that of the connection.
        why: String,
    },
    /// The place is written wrongly.
    #[error("{0}")]
    Location(&'static str),
    /// The directory shares a disk with a node's data, which needs the rest of the room.
    #[error(
        "the archive is on this node's own disk, and leaves it the last {0} MiB: make room, keep fewer days, or start \
         the archive in another place"
    )]
    OwnDisk(u64),
    /// The place has no archive.
    #[error("there is no archive.json: the place is no archive, or is not mounted on this machine")]
    Absent,
    /// The place has other files.
    #[error("the place has other files, such as {0}: name an empty directory or prefix")]
    NotEmpty(String),
    /// The place has the archive of another store.
    #[error("the place has the archive of another store: name an empty directory or prefix")]
    OtherStore,
    /// A copy of this store has written to the archive, or this store is the copy.
    #[error(
        "a copy of this store has written to the archive, or this store is the copy: \
         `quorate archive start` with an empty place gives it an archive of its own"
    )]
    Copy,
    /// Wrong clocks have stamped the archive's latest entries.
    #[error(
        "the archive has moments of the future, because clocks were ahead: start it in a new place"
    )]
    Future,
    /// A newer version has written the archive.
    #[error(
        "it has archive format {0}, and this version knows formats up to {ARCHIVE_FORMAT}: use the newer version"
    )]
    Newer(u32),
    /// The archive is encrypted, and no key was given.
    #[error("the archive is encrypted: name the file with its key by --encryption-key")]
    NoKey,
    /// Another key encrypts the archive.
    #[error("the archive is encrypted with another key")]
    WrongKey,
    /// A key was given for an archive without one.
    #[error(
        "the archive is not encrypted: leave out the key, or name an empty place for a new archive"
    )]
    NotEncrypted,
    /// A key is too short.
    #[error("a key needs at least 32 random characters; `openssl rand -hex 32` makes one")]
    ShortKey,
    /// Compression or encryption has failed.
    #[error("a file cannot be compressed or encrypted")]
    Unsealable,
    /// A file is missing or damaged.
    #[error("{0} {1}")]
    File(String, Damage),
    /// An intact file has content that this version cannot use.
    #[error("{0} cannot be replayed: {1}")]
    Content(String, String),
    /// The archive lacks the moment. It has these spans.
    #[error("the archive lacks that moment")]
    NoMoment(Vec<Span>),
    /// The store went on after the last of these spans, in a timeline that has no moment.
    #[error(
        "the store went on after the archive's newest moment, but its fresh copy is not complete"
    )]
    Unfinished(Vec<Span>),
    /// Several timelines have the moment.
    #[error("several timelines have that moment")]
    Ambiguous(Vec<Timeline>),
    /// The moment lies in a span, but the logs of these groups end before it.
    #[error("a group that had keys at that moment is not archived that far")]
    Incomplete(Vec<GroupId>),
}

/// What is wrong with a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Damage {
    /// It does not exist.
    #[error("is missing")]
    Missing,
    /// It is shorter than it says.
    #[error("is cut off")]
    Cut,
    /// Its checksum is wrong.
    #[error("was changed, or comes from another archive")]
    Changed,
}

/// Turns the failure of a write to a full directory into `false`.
pub(crate) fn is_done(result: Result<(), ArchiveError>) -> Result<bool, ArchiveError> {
    match result {
        Err(ArchiveError::Disk(error)) if error.is_full() => Ok(false),
        result => result.map(|()| true),
    }
}
