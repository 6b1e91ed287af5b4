//! Durable storage, on real and simulated disks.
//!
//! A node persists every promise, vote and acknowledgement here before sending it. The storage
//! logic is plain synchronous code without clocks, threads or mailboxes. Two actors on top of it
//! own a node's files: `JournalActor` does group commit, and `FilesActor` handles whole files. Each
//! has its own thread, so a long checkpoint never blocks a vote. A long request runs in separately
//! synced steps of 1 to 8 MiB, so other requests and journal syncs on the same disk do not
//! wait for all of it.
//!
//! ```text
//!   layout    the identity and layout of the data directory
//!   journal   ordered records, group commit, torn tails; relies only on DISK-1 to DISK-5, and DISK-7
//!   extent    the journal segments that must exist
//!   tracked   a journal together with its extent
//!   shared    the journal in which several groups commit with one write and one sync
//!   files     atomic, streamed files; relies only on DISK-1 to DISK-5
//!   images    checkpoints: images of parts of a state, and the manifest that references them
//!   cold      single values, read from those images and cached; pages of large collections
//!   inspect   read-only verification of a directory that is not in use
//!   scrub     background verification of rarely read files
//!   disk      the only access to files: trait `Disk`
//!   real sim  the real file system; an in-memory one that loses, tears and fails writes
//! ```
//!
//! # Invariants
//! [`disk`] defines the disk guarantees DISK-1 to DISK-7. [`journal`] defines JOURNAL-1 to
//! JOURNAL-7, `extent` defines EXTENT-1 to EXTENT-3, and `shared` defines SHARED-1 to SHARED-4.
//!
//! # Non-goals
//! - Retries. After a failed write or sync the journal rejects all calls, and the node exits. Only
//!   a write to a full disk is retried, because it changed nothing: `JournalActor` keeps the
//!   unacknowledged records and reports the full disk. A file that does not fit is abandoned.
//! - Interpreting data. Records, preambles and images are opaque bytes that their owners encode and
//!   merge.

mod actor;
mod cold;
pub mod disk;
mod extent;
pub mod files;
mod files_actor;
pub mod images;
mod inspect;
pub mod journal;
pub mod layout;
mod messages;
mod numbered;
mod parts;
pub mod pins;
pub mod place;
mod quarantine;
mod reading;
pub mod real;
mod scrub;
mod shared;
pub mod sim;
mod simulated_full_disk;
mod small_file;
mod subscribers;
mod tracked;

pub use actor::{JournalActor, JournalTimer, RESERVE_SEGMENTS, WAITING_BYTES_MAX};
pub use cold::{ColdTier, Intake, Pins, scratch::Scratch};
pub use disk::{DirLock, Disk, DiskError, DiskFile, Kind, remove_leftovers};
pub use files::{
    AtomicReader, Cursor, FileError, Sink, Stamp, read_atomic, remove_atomic, stamp, write_atomic,
    write_atomic_with,
};
pub use files_actor::{FilesActor, FilesTimer, SAVE_PAUSE, STEP_BYTES};
pub use images::{CHECKPOINT_FORMAT, Head, HeadError, Image, manifest_head};
pub use inspect::{Inspection, Peek, inspect, peek};
pub use journal::{Committed, Journal, JournalError, JournalOptions, JournalStats};
pub use layout::{DEBUG_TOKEN_FILE, DataDir, Expected, Identity, LayoutError, Numbered};
pub use messages::{
    Consumer, ContentError, FileEvent, FilesMessage, JournalEvent, JournalMessage, Reader, Room,
    Writer,
};
pub use pins::{PINS_FORMAT, encode_pins, read_pins};
pub use quarantine::{PROTECTED, set_aside, was_set_aside};
pub use real::RealDisk;
pub use scrub::{Damage, SCRUB_PAUSE, Scrub};
pub use shared::look_group;
pub use sim::{SimCounters, SimDisk};
pub use simulated_full_disk::{FullDiskSwitch, SwitchableDisk};
pub use small_file::write_file;
pub use subscribers::{JournalSubscribers, SyncTimes};
