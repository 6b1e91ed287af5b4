//! Moves shards between groups. Each replica runs one migrator.
//!
//! See 6.824 2015, Lab 4B. The logs of the two groups hold all decisions and all chunks, so a
//! migrator needs no durable state. It reads its replica's state, takes the next step, and repeats.
//!
//! ```text
//!   shardmaster      migrator of g2              rsm of g2        migrator of g1         rsm of g1
//!      | <- Await 6 --- |                        |                  |                  |
//!      | -- Told 7 ---> | -- Configure 7 ------> |                  | (has it as well) |
//!      |                | <- s3 comes from g1 -- |                  |                  |
//!      |                | -- Pull s3 ---------------------------->  | -- Round 1 ----> |  served
//!      |                | <- Pulled: a chunk ---------------------- | <- Piece ------- |
//!      |                | -- Receive ----------> |                  |                  |
//!      |                |     ... further rounds, each with the changes during the one before
//!      |                | -- Pull s3, round 4 ------------------->  | -- Round 4 ----> |  little is left:
//!      |                | <- Pulled: a chunk ---------------------- | <- Piece ------- |  unserved
//!      |                | -- Receive ----------> |                  |                  |
//!      |                |     ... until the last chunk: served      |                  |
//!      |                | -- Received s3 ------------------------>  | -- Delete s3 --> |
//! ```
//!
//! # Invariants
//! MIGRATOR-1. A chunk is submitted to the log only if its checksum is valid and it matches the request. Held by
//!     `mismatched_pull_reply_is_retried_at_another_node`.
//! MIGRATOR-2. A shard is deleted only after a replica of the destination group has applied all of it, which proves
//!     that it is chosen there. Held by `shard_is_not_confirmed_before_its_last_chunk_is_applied`,
//!     `destination_confirms_only_shards_that_it_has_applied` and
//!     `source_deletes_a_shard_once_the_destination_confirms_it`.
//! MIGRATOR-3. At most [`Config::transfers`] shards are pulled at once, each with a few chunks in flight. This bounds
//!     memory, and the source group keeps serving the waiting shards. Held by `core::invariants`.
//! MIGRATOR-4. A reply is accepted only if it matches the latest request for its shard. Held by
//!     `mismatched_pull_reply_is_retried_at_another_node`.
//! MIGRATOR-5. A round is requested only after the previous round is applied. The source group therefore serves a shard
//!     until the destination has all earlier rounds. Held by
//!     `next_copy_round_is_requested_once_the_previous_one_is_applied`.
//! MIGRATOR-6. The timeout of a transfer doubles whenever a chunk proves slower than it. Held by
//!     `chunk_that_takes_many_timeouts_still_arrives`.
//!
//! # Which migrator acts
//! Normally the leader's migrator drives the transfers. Any migrator may do so if there is no
//! leader, or no progress for a while. Steps are safe to repeat, since the log applies each only
//! once.
//!
//! # Deviations
//! - The labs poll for configurations and freeze all moving shards at once. Here the shardmaster
//!   pushes configurations, and a shard is frozen only for the last round of its transfer.
//! - A group without shards skips the configurations that give it none.
//! - A group adopts a configuration only after it has received all shards of the previous one. If a
//!   source group is permanently down, the group waits and serves the shards it has.

#[cfg(feature = "actor")]
mod actor;
mod configurations;
mod core;
mod messages;
mod patience;
mod pulls;
mod serve;

pub use crate::core::{CHUNK_BYTES, Config, Migrator, Outbound, Timer};
#[cfg(feature = "actor")]
pub use actor::{MigratorActor, Wiring};
pub use messages::{Message, TAKES_ROUNDS};
