//! The shardmaster: a replicated state machine that assigns shards to groups.
//!
//! It is the shardmaster of 6.824 (2015, Lab 4A; the shard controller of 2016-2020), and runs on
//! `rsm` with either engine. A configuration lists the cluster's groups, their nodes and the owner
//! of each shard. Each change creates a new configuration, and all earlier ones are retained.
//!
//! ```text
//!   admin ── Join, Leave, Move ──▶ rsm ── log ──▶ the machine on every replica
//!   clerks, kvservers ── Query ──▶      ── barrier ──▶
//! ```
//!
//! The machine also holds the [`Plan`], which says on which nodes the groups are. The placement actor computes each
//! change of it, and [`Command::Revise`] stores the change unless another came first.
//!
//! `ShardMasterActor` serves requests to the state machine. The rsm's sessions ensure that each
//! call executes once. A request for the next configuration waits until it exists.
//!
//! # Invariants
//! SHARDMASTER-1. Configurations are immutable once the number of shards is set, and numbered from 0 without gaps. Held
//!     by `sm_02_historical_queries`.
//! SHARDMASTER-2. Every shard belongs to a group of the same configuration, or to group 0 if there are no groups. Held
//!     by `sm_01_basic_leave_join`.
//! SHARDMASTER-3. After a Join or a Leave, the groups' shard counts differ by at most one. As few shards move as this
//!     balance allows. Held by `no_balanced_assignment_has_fewer_moves`.
//! SHARDMASTER-4. The same commands in the same order produce the same configurations. Nothing depends on an unordered
//!     map, time or randomness. Held by `test_the_next_leader_has_the_same_configuration` and
//!     `cores_and_messages_use_no_io_clock_or_randomness`.
//! SHARDMASTER-5. The number of shards changes only by whole multiples. A clerk gets a configuration with more shards
//!     only after every group has split, because groups keep their sessions by shard. Held by
//!     `revision_needs_the_newest_plan_and_a_whole_split` and `split_ends_only_when_every_group_has_adopted_it`.
//!
//! # Deviations
//! - An invalid change is refused and creates no configuration: a Join of a member or of a group
//!   without nodes, and a Leave or Move that names an unknown group. The labs ignore these, or
//!   create an identical configuration.
//! - A Leave of the last group is refused unless the caller accepts the data loss. The labs' tests
//!   always do.
//! - The first command, [`Command::Form`], sets the number of shards, because a key must map to the same
//!   shard on all nodes.

mod actor;
mod balance;
mod machine;
mod messages;
mod plan;
mod replicated;
mod service;

pub use actor::{Askers, ShardMasterActor};
pub use balance::rebalance;
pub use machine::ShardMaster;
pub use messages::{Command, Configuration, Refusal, Reply, SHARDS_MAX, ShardId};
pub use plan::{
    GROUPS_MAX, LOST_AFTER_S, Placement, Plan, REPLICAS_MAX, ReplicaMove, Setting, Site, Stage,
};
pub use service::{Message, Notice};
