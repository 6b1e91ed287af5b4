//! Membership: a node joins its group, and the group adds, replaces and removes nodes.
//!
//! 2015 Lab 5. A node that has lost its disk has forgotten its promises and votes, so that member is gone for good. The
//! node asks to join, and becomes a member under a new name: the same machine in its next generation. A majority of
//! intact members must agree on this in the group's log. That is necessary and sufficient.
//!
//! ```text
//!   n3, blank                  n1                       engine of n1
//!      | -- JoinRequest -----------> | -- Reconfigure -------> |   only who leads does something
//!      |                          | <- Configured --------- |   chosen: n3 lives on as n3.1
//!      | -- JoinRequest -----------> |                         |
//!      | <- Members n1,n2,n3.1 -- |
//!      |  on disk: I am n3.1
//!      |  begins its engine
//! ```
//!
//! An operator adds, moves and removes machines through any node, which asks all others,
//! says it again until it is chosen, and answers. A machine that joins is given a number, and is
//! expected, by an entry of the log; only then it may ask to be taken in, as a blank one does.
//!
//! Nodes tell each other, too, when the disk of one is full. One is no harm: what is agreed on
//! with the others is durable on a majority. When fewer than a majority have room to spare, writes are
//! refused on every node: the last bytes of a disk are for promises, without which there would be no
//! reads either.
//!
//! # Invariants
//! MEMBERSHIP-1. An engine begins only under a name that its group has given to this directory, and after that is on
//!     the disk; or, in a directory that was made when the group was formed, under the plain number.
//! MEMBERSHIP-2. A directory that crashes before it saves its name gets the same name again, and no other directory
//!     ever gets it. A join request names the generation that it replaces, as far as it knows. So a delayed request
//!     from a directory that was lost too replaces no member.
//! MEMBERSHIP-3. A member whose generation has ended is told so, and its node stops. This waits until the removal is
//!     chosen and rules alone, since its vote may be needed until then. A machine that is removed without a replacement
//!     also waits, as does its operator, until a majority of the remaining members confirms. Each confirms once all
//!     that was agreed with the machine's vote is durable there (Paxos: LEARNER-7; Raft: a node that commits the
//!     removal has the log before it).
//! MEMBERSHIP-4. A machine that is no member becomes one only if the log expects it.
//! MEMBERSHIP-5. A change is reported as made when a majority has agreed on it. It is reported as not made when it was
//!     never proposed or is impossible. Otherwise its outcome is reported as unknown.
//!
//! MEMBERSHIP-6. The feature level of the group is raised only to what every member has said to support within the last
//!     seconds: see `feature_level.rs`.
//!
//! Of three members two are left where one has lost its disk, and those may be up at different times
//! only. Then the newcomer carries what one of them knows to the other, which may go on with that: see
//! `sole_survivor.rs`.
//!
//! # Deviations
//! - Lab 5 lets a blank replica return when it has heard from a majority of intact ones. It is not enough to ask them
//!   what was promised: a ballot that counted a promise of the old generation may finish its quorum after they have
//!   answered. So each member that a newcomer asks makes a promise itself.

mod actor;
mod core;
mod disk_space;
mod feature_level;
mod messages;
mod operator;
mod pending_change;
mod record;
mod sole_survivor;

pub use crate::core::{Config, Membership, MembershipState, Outbound, Timer};
pub use actor::{MembershipActor, Wiring, recorded};
pub use messages::{ChangeOutcome, Message, Raise, Replica};
pub use record::MembershipRecord;
