//! The archiver: copies each group's log, and from time to time its state, to the store's archive.
//!
//! ```text
//!   rsm             archiver                  other archivers      a thread for each job
//!    | -- entries ---> | keeps them               |                       |
//!    | <- Stamp ------ | if the group is idle     |                       |
//!    |                 | <------- Report -------> | twice a second        |
//!    |                 | -- a segment or a part ------------------------> | blocks on the archive
//!    |                 | <- Done ---------------------------------------- |
//! ```
//!
//! Every node has an archiver, and every replica gives it its entries. A group's leader writes them. If it does not, another
//! replica takes over. Entries that wait for long move to a bounded *spool* on the node's disk. If no node has a group's next
//! entry any more, the store begins a new timeline, and the archive has a gap. After a restart of all nodes it begins one too.
//! That one continues the last, if each group's last archived entry is in the log or the spool of some replica.
//!
//! The operator's latest [`Decision`] spreads from node to node, and each keeps it in a file. It is in no group's log,
//! because its credentials and its key would then be in every snapshot, and in the archive itself.
//!
//! # Invariants
//! ARCHIVER-1. No replica ever waits for the archiver, and the archiver never waits for a disk or a service while it
//!     runs. Held by `absent_directory_is_reported_and_stalls_no_client`.
//! ARCHIVER-2. A group's progress counts only files that are durable in the archive, with no hole between them. Held by
//!     `jobs::write_log` and `archive-is-whole`.
//! ARCHIVER-3. A timeline gets files only once a majority of the nodes has saved its name. So after a restart, a
//!     timeline that no node knows is that of a copy. Held by `core::start`.
//! ARCHIVER-4. A node continues a timeline only if it has begun it, or has heard of it from a running node. Held by
//!     `timelines::begin` and `other_store_or_copy_cannot_write_to_the_archive`.

mod actor;
mod config;
mod core;
mod jobs;
mod limits;
mod messages;
mod saved;
mod tail;

pub use actor::Archiver;
pub use config::{Config, Job, Wiring};
pub use limits::Limits;
pub use messages::{Decided, Local, Message, Report, follow};
pub use saved::Decision;
