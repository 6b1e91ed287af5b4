//! Transfers snapshots between nodes, as files, a part at a time.
//!
//! In Raft, section 7, the leader sends its snapshot in chunks (InstallSnapshot). Here a lagging
//! replica fetches the snapshot from any node that has one. The engine only reports that the
//! replica is behind ([`Behind`](quorate_protocol::log::Event::Behind)).
//!
//! ```text
//!   application      snapshots                    snapshots there      files (of each node)
//!      | -- Fetch -----> | -- Resume ------------------------------------> |   find the resume offset
//!      |                 | -- Ask, from 0 ---------> | -- ReadPart ------> |
//!      |                 | <- Part ----------------- |                     |
//!      | <- Carried ---- | -- WritePart ---------------------------------> |   incoming-70
//!      |                 | -- Ask, from 262144 ----> |                     |
//!      |                 |          ...              |                     |
//!      |                 | -- Lacking -----------------------------------> |   list missing images
//!      |                 | -- AskImage, from 0 ----> | -- ReadPart ------> |   each of them, as above
//!      |                 |          ...              |                     |
//!      |                 | -- Adopt -------------------------------------> |   image-3-66
//!      |                 | -- Adopt -------------------------------------> |   checkpoint-70
//!      | <- Fetched ---- | -- Done ----------------> |   unpin it          |
//!      | -- Kept ------> |   delete older ones       |                     |
//! ```
//!
//! # Invariants
//! SNAPSHOTS-1. A file gets its final checkpoint or image name only once it is durable and all its checksums are
//!     verified, including the whole-file checksum. So parts of two files are never mixed. A checkpoint gets its final
//!     name only after all of its images have theirs. Held by `core::invariants` and
//!     `different_checkpoints_with_the_same_name_are_never_mixed`.
//! SNAPSHOTS-2. At most one part is in flight and at most one is being written, so memory is bounded whatever the size
//!     of the file. Held by `core::invariants`.
//! SNAPSHOTS-3. A transfer resumes after lost messages and after a restart of either actor or node. It continues at the
//!     end of the incoming file's verified prefix. Images already received are not fetched again. Held by
//!     `checkpoint_transfer_resumes_after_either_side_restarts`,
//!     `restarted_receiver_fetches_only_the_incomplete_chunk_again` and `only_missing_images_are_fetched`.
//! SNAPSHOTS-4. Checkpoints older than the application's latest are kept only while they are fetched, one per fetching
//!     node. Each is kept until that node is done, and at most two periods of [`Config::pin`] after its last request.
//!     After a start, the second newest is kept for one period. An image is kept only while a retained checkpoint lists
//!     it. Held by `source_deletes_a_superseded_checkpoint_once_its_transfer_ends`,
//!     `receiver_switches_to_a_newer_checkpoint_when_the_old_one_is_deleted`,
//!     `second_newest_checkpoint_is_kept_for_one_period_after_a_start` and `only_missing_images_are_fetched`.
//! SNAPSHOTS-5. Only a reply to the latest request counts. Late and duplicate replies have no effect. Held by
//!     `late_and_duplicate_replies_have_no_effect`.
//!
//! # Deviations
//! - Without deltas, a checkpoint has the same bytes on every node, so another source can
//!   resume a transfer. If the bytes differ, SNAPSHOTS-1 detects it and the transfer restarts.
//! - Any node may be asked for an image by name, even if its checkpoint does not list the image. A
//!   name identifies the same bytes on every node.
//! - The source may send a newer checkpoint than requested, because it may have replaced the older
//!   one in the meantime.
//!
//! # What is deliberately missing
//! - Interpreting content. A transfer knows only names, bytes, and the images that a manifest
//!   lists. The application interprets them.

#[cfg(feature = "actor")]
mod actor;
mod core;
mod fetch;
mod messages;
mod serve;
mod task;
mod transfer;

pub use crate::core::{Config, PART_BYTES, SnapshotTransfer, Timer};
#[cfg(feature = "actor")]
pub use actor::{SnapshotTransferActor, Wiring};
pub use messages::*;
pub use task::{Outbound, Task};
