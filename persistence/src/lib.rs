//! Persistence: what must outlive a crash, and the disks that it is kept on.
//!
//! Nothing is said before it is durable, so everything that a node promises, votes or
//! acknowledges passes through here first. This crate holds the rules of keeping it, as plain
//! synchronous code: no clock, no thread, no mailbox. The two actors that own a node's files stand
//! on top: `JournalActor` with group commit, on a thread of its own, and `FilesActor` for whole
//! files, on another, so that a long checkpoint never stands in the way of a vote. A long request
//! is carried out in steps of some megabytes, each synced by itself: what is asked for meanwhile
//! does not wait for the whole, and nor does the journal's next sync on the same disk.
//!
//! ```text
//!   layout    whose directory is it, what lies where
//!   journal   records in order, group commit, torn tails   \  both stand on DISK-1 to DISK-5
//!   extent    which segments of the journals must be there
//!   files     the old content or the new, piece by piece   /  of `disk`, and on nothing else
//!   images    checkpoints: images of parts of a state, and the manifest that names them
//!   inspect   looks at a directory that nobody uses, and changes nothing
//!   scrub     reads again what nobody has read for long
//!   disk      the only access to files: trait `Disk`
//!   real sim  the file system of the machine; one in memory that loses, tears and fails
//! ```
//!
//! # Invariants
//! [`disk`] has DISK-1 to DISK-5, the promises of a disk. [`journal`] has JOURNAL-1 to JOURNAL-5, and `extent` has
//! EXTENT-1 and EXTENT-2.
//!
//! # What is deliberately missing
//! - Retries. After a failed write or sync the journal refuses everything; the node ends. Only a full disk is tried
//!   again, because then nothing has changed: `JournalActor` keeps the unacknowledged records and reports the full
//!   disk; a file that does not fit is given up.
//! - Meaning. Records, preambles and images are bytes; their owners encode and merge them.

mod actor;
pub mod disk;
mod extent;
pub mod files;
mod files_actor;
pub mod images;
mod inspect;
pub mod journal;
pub mod layout;
mod messages;
pub mod pins;
mod quarantine;
pub mod real;
mod scrub;
pub mod sim;
mod simulated_full_disk;

pub use actor::{
    Due, JournalActor, JournalSubscribers, RESERVE_SEGMENTS, SyncTimes, WAITING_BYTES_MAX,
};
pub use disk::{DirLock, Disk, DiskError, DiskFile, Kind, remove_leftovers};
pub use files::{
    AtomicReader, Cursor, FileError, Sink, Stamp, read_atomic, remove_atomic, stamp, write_atomic,
    write_atomic_with,
};
pub use files_actor::{Due as FilesDue, FilesActor, SAVE_PAUSE, STEP_BYTES};
pub use images::{CHECKPOINT_FORMAT, Head, Image, manifest_head};
pub use inspect::{Inspection, Peek, inspect, peek};
pub use journal::{Committed, Journal, JournalError, JournalOptions, JournalStats};
pub use layout::{DataDir, Expected, Identity, LayoutError, Numbered};
pub use messages::{FileEvent, FilesMessage, JournalEvent, JournalMessage, Reader, Room, Writer};
pub use pins::{PINS_FORMAT, encode_pins, read_pins};
pub use quarantine::{PROTECTED, set_aside, was_set_aside};
pub use real::RealDisk;
pub use scrub::{Damage, SCRUB_PAUSE, Scrub};
pub use sim::{SimCounters, SimDisk};
pub use simulated_full_disk::{FullDiskSwitch, SwitchableDisk};
