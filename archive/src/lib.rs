//! A store's archive: the log of each group, and from time to time its whole state. Any moment in it can be restored.
//!
//! ```text
//! archive.json                             whose archive it is, and whether it is encrypted
//! timelines/<timeline>                     says that the timeline has a base, so that its loss is noticed
//! <timeline>/g1/log/<last>-<first>-<stamp> a segment: the entries first to last
//! <timeline>/g1/bases/<index>-<stamp>-<id> a base: the group's state at an index; it is written after its parts
//! <timeline>/g1/parts/<index>-<id>-<n>     the content of a base
//! <timeline>/kept/<stamp>                  earlier moments have expired
//! ```
//!
//! Files never change. Each is compressed and sealed under its name. Segments may overlap, because an index has the same
//! entry on every replica. So any node may write any segment, and the service needs no locks or conditional writes.
//!
//! Every entry has the stamp of its proposer's hybrid clock. A *moment* holds each group's entries before the first one
//! with a later stamp.
//!
//! # Invariants
//! ARCHIVE-1. An entry's stamp lies between the sending and the acknowledgement of its writes, up to the differences of
//!     the nodes' clocks. It is never below that of an entry which caused it. So a moment holds the causes of all that
//!     it holds. Held by `restore::replay_groups` and `moments-are-real`.
//! ARCHIVE-2. A moment is restored only if the groups that are archived beyond it form a whole store. Held by
//!     `moments-are-real`.
//! ARCHIVE-3. One *timeline* has the files of one uninterrupted life of a store. Nodes know it only in memory, so a
//!     copy of their disks never adds to it. Held by `other_store_or_copy_cannot_write_to_the_archive`.
//! ARCHIVE-4. Expiry keeps each group's newest base before the oldest kept moment, and the log after it. Held by
//!     `expiry::trim` and `archive-keeps-its-moments`.
//! ARCHIVE-5. A group's first base may be a *bridge*, which has no parts. It stands for the group in an earlier
//!     timeline, up to an entry that the store has too. That timeline does not expire before the bridge. Held by
//!     `bridge::put_bridge` and `restart_leaves_no_gap_and_the_earlier_timeline_stays_while_it_is_needed`.

mod archive;
mod bridge;
mod catalog;
mod credentials;
mod error;
mod expiry;
mod history;
mod limits;
mod names;
mod place;
mod recent;
mod replay;
mod restore;
mod s3;
mod seal;
mod status;
mod verify;

pub use archive::{Archive, BaseWriter, Entry, Mention, Segment};
pub use bridge::Ending;
pub use catalog::Span;
pub use error::{ArchiveError, Damage};
pub use history::{Change, KeyFilter};
pub use limits::KEEP_MS_MIN;
pub use names::{BaseName, SegmentName, Timeline};
pub use place::{Directory, Location, Place};
pub use restore::Moment;
pub use s3::{Bucket, S3};
pub use seal::{Key, Sealer};
pub use status::{Setting, State, Status};
pub use verify::Verdict;

/// The format of the archives that this version writes, and the newest that it reads.
pub const ARCHIVE_FORMAT: u32 = 1;
