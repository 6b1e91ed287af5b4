//! Transfers snapshots between nodes, as files, a part at a time.
//!
//! Raft, section 7, has the leader send its snapshot in chunks (InstallSnapshot). Here the replica that needs one
//! fetches it, from any node that has one, and no engine is involved: it only reports that the replica is behind
//! ([`Behind`](quorate_protocol::log::Event::Behind)).
//!
//! ```text
//!   application      snapshots                    snapshots there      files (of each node)
//!      | -- Fetch -----> | -- Resume ------------------------------------> |   how far were we?
//!      |                 | -- Ask, from 0 ---------> | -- ReadPart ------> |
//!      |                 | <- Part ----------------- |                     |
//!      | <- Carried ---- | -- WritePart ---------------------------------> |   incoming-70
//!      |                 | -- Ask, from 262144 ----> |                     |
//!      |                 |          ...              |                     |
//!      |                 | -- Lacking -----------------------------------> |   which images are not here?
//!      |                 | -- AskImage, from 0 ----> | -- ReadPart ------> |   each of them, as above
//!      |                 |          ...              |                     |
//!      |                 | -- Adopt -------------------------------------> |   image-3-66
//!      |                 | -- Adopt -------------------------------------> |   checkpoint-70
//!      | <- Fetched ---- | -- Done ----------------> |   it may go         |
//!      | -- Kept ------> |   older ones may go       |                     |
//! ```
//!
//! # Invariants
//! SNAPSHOTS-1. A file gets the name of a checkpoint or image only after every checksum in it was found right,
//!     the sum over all of them included, and it is durable: parts of two files never become one. A
//!     checkpoint gets its name when all images that it names are here under theirs.
//! SNAPSHOTS-2. At most one part is on its way here and at most one is being written, so memory is bounded
//!     whatever the size of the file.
//! SNAPSHOTS-3. A transfer goes on where it stopped, after the loss of messages and the restart of either
//!     actor or either node: the length of the incoming file tells where, once its checksums
//!     were found right so far, and what is here of the images that its manifest names is not
//!     fetched again.
//! SNAPSHOTS-4. Older checkpoints than the application's newest stay only while they are fetched, one for each fetching
//!     node. One stays until that node is done, and at most two periods of [`Config::pin`] after its last request.
//!     After a start, the second newest stays for one period. An image stays only while one of these names it.
//! SNAPSHOTS-5. An answer counts only if it answers the last question: what is late or comes twice is
//!     without effect.
//!
//! # Deviations
//! - A checkpoint is a function of its index, the same bytes on every node, so another source can
//!   go on where one has stopped. Where that does not hold (SNAPSHOTS-1 finds it) the transfer begins anew.
//! - Any node may be asked for an image by name, whether its checkpoint lists it or not. A name stands for the same
//!   bytes everywhere.
//! - The file may be another one than was asked for, if it is newer: the source may have made it
//!   meanwhile and removed the other.
//!
//! # What is deliberately missing
//! - Meaning. A transfer knows names and bytes, and which images a manifest names; what they hold is the
//!   application's.

mod actor;
mod core;
mod fetch;
mod messages;
mod serve;
mod task;
mod transfer;

pub use crate::core::{Config, PART_BYTES, SnapshotTransfer, Timer};
pub use actor::{SnapshotTransferActor, Wiring};
pub use messages::*;
pub use task::{Outbound, Task};
