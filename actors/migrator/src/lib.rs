//! Moves shards between groups: one migrator on each replica.
//!
//! 6.824 2015, Lab 4B. The logs of the two groups hold all decisions and all pieces, so a migrator has no state that
//! matters. It looks at its replica's state, takes the next step, and looks again.
//!
//! ```text
//!   shardmaster      migrator of g2              rsm of g2        migrator of g1         rsm of g1
//!      | <- Await 6 --- |                        |                  |                  |
//!      | -- Told 7 ---> | -- Configure 7 ------> |                  | (has it as well) |
//!      |                | <- s3 comes from g1 -- |                  |                  |
//!      |                | -- Pull s3 ---------------------------->  | -- GiveUp s3 --> |  unserved
//!      |                | <- Pulled: a piece ---------------------- | <- Piece ------- |
//!      |                | -- Receive ----------> |                  |                  |
//!      |                |     ... until the last piece: served      |                  |
//!      |                | -- Received s3 ------------------------>  | -- Delete s3 --> |
//! ```
//!
//! # Invariants
//! MIGRATOR-1. A piece is put into the log only if its checksum is right and it is what was asked for.
//! MIGRATOR-2. A shard is deleted only when a replica of the other group has applied all of it, so that it is
//!     chosen there.
//! MIGRATOR-3. At most [`Config::transfers`] shards are asked for at one time, each with a few pieces on
//!     their way: a shard that waits for its turn is served by its giver, and memory is bounded.
//! MIGRATOR-4. An answer counts only if it answers the last question about its shard.
//!
//! # Who acts
//! The leader's migrator acts. Without a leader, or without progress for a while, any migrator does. Each step may be
//! repeated, since the log applies it once.
//!
//! # Deviations
//! - The labs poll for configurations and freeze every shard of a change at once. Here the shardmaster
//!   tells, and a shard is frozen when its turn has come.
//! - A group takes over a configuration only when all shards that the last one brought are there: one
//!   whose giver is dead for good waits, and serves what it has.

mod actor;
mod core;
mod messages;
mod pulls;
mod serve;

pub use crate::core::{Config, Migrator, Outbound, PIECE_BYTES, Timer};
pub use actor::{MigratorActor, Wiring};
pub use messages::Message;
