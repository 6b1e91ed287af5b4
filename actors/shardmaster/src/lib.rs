//! The shardmaster: a replicated machine that assigns shards to groups.
//!
//! It is the shardmaster of 6.824 (2015, Lab 4A; the shard controller of 2016-2020): a state machine
//! on `rsm`, with either engine beneath. A configuration names the groups of the cluster, the nodes
//! of each, and the group of every shard. Each change makes the next one; all former ones stay.
//!
//! ```text
//!   admin ── Join, Leave, Move ──▶ rsm ── log ──▶ the machine on every replica
//!   clerks, kvservers ── Query ──▶      ── barrier ──▶
//! ```
//!
//! The service (`ShardMasterActor`) stands in front of the machine. Calls are carried out once, by the sessions of the
//! rsm; a request for the next configuration waits until there is one.
//!
//! # Invariants
//! SHARDMASTER-1. Configurations are numbered without gaps from 0, and none ever changes.
//! SHARDMASTER-2. Every shard has a group of the same configuration, or group 0 where there are no groups.
//! SHARDMASTER-3. After a Join or a Leave no group has two shards more than another, and no shard has moved that
//!     could have stayed: there are as few moves as balance allows.
//! SHARDMASTER-4. The same commands in the same order give the same configurations: nothing here depends on an
//!     unordered map, on time or on chance.
//!
//! # Deviations
//! - An impossible change is refused, and makes no configuration: a Join of a member or of a group without nodes, and a
//!   Leave of or a Move to an unknown group. The labs ignore these, or make an equal configuration.
//! - A Leave of the last group is refused unless the caller allows the data to go. The labs' tests always do.
//! - The number of shards is agreed on by the first command, [`Command::Form`], and is the same for
//!   ever: a key must have the same shard on all nodes.

mod actor;
mod balance;
mod machine;
mod messages;
mod service;

pub use actor::{Askers, ShardMasterActor};
pub use balance::rebalance;
pub use machine::ShardMaster;
pub use messages::{Command, Configuration, Refusal, Reply, SHARDS_MAX, ShardId};
pub use service::{Message, Notice};
