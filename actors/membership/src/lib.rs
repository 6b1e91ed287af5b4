//! Membership: a node joins its group, and the group adds, replaces and removes nodes.
//!
//! 2015 Lab 5. A node that has lost its disk has forgotten its promises and votes, so its member id
//! can never be used again. The node asks to join, and gets a new member id: the same machine in
//! its next generation. A majority of intact members must agree on this in the group's log. That is
//! necessary and sufficient.
//!
//! ```text
//!   n3, blank                  n1                       engine of n1
//!      | -- JoinRequest -----------> | -- Reconfigure -------> |   only the leader acts
//!      |                          | <- Configured --------- |   chosen: n3 rejoins as n3.1
//!      | -- JoinRequest -----------> |                         |
//!      | <- Members n1,n2,n3.1 -- |
//!      |  on disk: I am n3.1
//!      |  starts its engine
//! ```
//!
//! An operator adds, moves and removes machines through any node. That node sends the change to all
//! peers, retries until it is chosen, and replies. A log entry assigns a number to a joining
//! machine and marks it as expected. Only then may the machine request admission, like a blank
//! node.
//!
//! Nodes also report full disks to each other. One full disk is harmless, because entries are still
//! durable on a majority. When fewer than a majority have free space, every node refuses writes.
//! The last bytes of a disk are reserved for promises, which reads need too.
//!
//! # Invariants
//! MEMBERSHIP-1. An engine starts only under a member id that its group has assigned to this directory, and only after
//!     the id is on disk. A directory that was created when the group was formed uses the plain node number. Held by
//!     `core::invariants` and `only-the-named-act`.
//! MEMBERSHIP-2. A directory that crashes before it saves its member id gets the same id again, and no other directory
//!     ever gets that id. A join request names the latest generation that its sender knows, which it wants to replace.
//!     A delayed request from a directory that has since been lost therefore replaces no member. A directory that has
//!     an id never asks for a later one. Held by `a-life-is-given-once`,
//!     `blank_node_persists_its_assigned_id_before_starting_its_replica` and
//!     `delayed_join_request_from_a_lost_disk_replaces_no_member`.
//! MEMBERSHIP-3. A member whose generation has ended is notified, and its node stops. The notice waits until the
//!     removal is chosen and the configuration is no longer joint, since the member's vote may be needed until then. If
//!     a machine is removed without a replacement, it and its operator also wait until a majority of the remaining
//!     members confirms. A member confirms once it has persisted everything that was chosen with the machine's vote
//!     (Paxos: LEARNER-7; Raft: a node that commits the removal has the log before it). Held by
//!     `removed_member_runs_until_the_others_confirm_its_removal` and
//!     `removal_completes_when_a_majority_of_remaining_members_confirms_it`.
//! MEMBERSHIP-4. A machine that is not a member becomes one only if the log expects it. Held by
//!     `expected_machine_is_admitted_when_it_asks_to_join`.
//! MEMBERSHIP-5. A change is reported as done when a majority has agreed on it. It is reported as refused when it was
//!     never proposed or is impossible. Otherwise its outcome is reported as unknown. Held by
//!     `membership_change_is_reported_as_done_once_chosen_or_else_as_unknown` and
//!     `removal_of_an_unknown_last_or_quorum_critical_member_is_refused`.
//!
//! MEMBERSHIP-6. The feature level of the group is raised only to a level that every member has reported as supported
//!     within the last few seconds: see `feature_level.rs`. A group that is created in a running cluster starts at the
//!     level that its creation requires. Held by `feature_level_rises_only_when_all_members_support_it_at_once`.
//! MEMBERSHIP-7. An added member is a learner until it has the group's state. Held by
//!     `added_member_begins_as_a_learner`.
//!
//! When one of three members loses its disk, the other two may never be up at the same time. The
//! newcomer then relays the state of one to the other, which can continue with it: see
//! `sole_survivor.rs`.
//!
//! # Deviations
//! - Lab 5 lets a replica with an empty disk rejoin once it has heard from a majority of intact
//!   replicas. Asking them for their promises is not enough: a ballot that counted a promise from
//!   the old generation may complete its quorum after they have replied. So each member that a
//!   newcomer asks also makes a new promise.

#[cfg(feature = "actor")]
mod actor;
pub mod core;
mod disk_space;
mod feature_level;
mod join_requests;
mod messages;
mod peers;
mod pending_change;
mod record;
mod removal_notices;
mod sole_survivor;

pub use crate::core::{Config, MembershipState, Timer};
#[cfg(feature = "actor")]
pub use actor::{Membership, MembershipActor, Message, Outbound, Raise, Replica, Wiring, recorded};
pub use messages::{ChangeOutcome, Inbound};
pub use record::{MembershipRecord, RecordError};
