//! Placement: spreads groups, replicas, leaders and shards over the nodes of a sharded store.
//!
//! Each node runs one placement actor. It surveys the node's replicas and reports them to all nodes. The shardmaster's
//! log holds the [`Plan`](quorate_shardmaster::Plan), so the actor needs no durable state. It has these duties:
//!
//! ```text
//!   on every node            start the replicas that the plan names; drop those of dissolved groups     core.rs
//!   on a group's leader      admit and remove members until they are those of the plan                  members.rs
//!                            tell the group how much memory its neighbours use                         memory.rs
//!   on the leader of g0      compute the plan's next step from the reports, and submit it               planner.rs
//!                            spread the store when one group is not enough                              demand.rs
//! ```
//!
//! A replica moves in four steps. The plan names the new node. The group admits that node as a
//! learner, which copies the state. The plan then drops the old node, so that clerks stop using it.
//! Finally the group swaps the two in one membership change, and the old node deletes its files.
//!
//! # Invariants
//! PLACEMENT-1. A revision takes effect only on the plan and the configuration that it was computed from. Held by
//!     `revision_needs_the_newest_plan_and_a_whole_split`.
//! PLACEMENT-2. A voter is removed only in exchange for a learner that has caught up, or when all planned nodes are
//!     voters and a majority of them is responsive. This also applies to the voter of a lost node, since the node may
//!     return. Held by `replacements-keep-the-voters`,
//!     `voter_is_removed_only_after_its_successor_votes_and_a_majority_is_up` and
//!     `one_change_swaps_a_voter_for_a_learner_that_has_the_state`.
//! PLACEMENT-3. A group is deleted only when every group has adopted a configuration without it, no shard is in
//!     transit, and no loan concerns it. Held by `core::invariants` and
//!     `groups_are_created_moved_and_removed_under_faults`.
//! PLACEMENT-4. A node counts as lost only if a majority of the nodes has not heard from it for the plan's
//!     `lost_after_s`, and enough nodes remain for all replicas. Held by
//!     `dead_node_is_removed_only_if_a_majority_agrees_and_enough_nodes_remain`.
//! PLACEMENT-5. A data directory is a founder of a group at most once. Each later replica epoch has a different
//!     incarnation, so the directory never votes under a member id whose promises it has deleted. The node's `replicas`
//!     file counts the epochs. Held by `returning_replica_never_votes_under_its_former_id`.
//! PLACEMENT-6. A new group gets shards only when it may borrow keys. Until then, a script that touches a key of
//!     another shard would fail halfway. Held by `new_group_gets_no_shard_before_it_can_borrow_keys`.
//! PLACEMENT-7. A move begins only if it pushes no node above the memory limit. The exception is a cache that has lost
//!     a node: it may evict keys to make room. The shards that move together fit on their nodes' disks. Held by
//!     `full_store_spreads_to_new_nodes_within_the_memory_limit` and `shards_that_move_together_fit_on_the_disks`.
//! PLACEMENT-8. A group's replicas come to rest in as many zones as possible. No move for balance undoes that, and the
//!     silence of a whole zone starts no move. Held by `replicas_spread_over_the_zones_in_any_order_of_joining` and
//!     `silence_is_excused_only_while_a_whole_zone_is_silent`.

#[cfg(feature = "actor")]
mod actor;
mod balance;
mod core;
mod demand;
mod disks;
mod families;
mod key_report;
mod load;
mod members;
mod memory;
mod messages;
mod overview;
mod planner;
mod progress;
mod sites;
#[cfg(test)]
mod tests;

pub use crate::core::{Config, Placer, Timer};
#[cfg(feature = "actor")]
pub use actor::PlacementActor;
pub use demand::SHARDS;
pub use key_report::{Family, HotKey};
pub use messages::{
    MemoryReport, Message, Order, Outbound, ReplicaReport, Report, Resources, ShardsReport, Size,
    Survey,
};
pub use progress::{GroupLoad, Move, NodeLoad, Progress};
