//! The Paxos learner: tracks chosen values and delivers them in slot order.
//!
//! Paxos Made Simple (PMS), sections 2.3 and 3; Paxos Made Moderately Complex (PMMC).
//!
//! ```text
//!   acceptor    proposer           learner                 rsm       other learners
//!      | -- Voted ----------------> |                       |             |
//!      |           | -- Announce -> |   chosen through r3   |             |
//!      |           | <-- Known ---- |                       |             |
//!      |           | -- Decided --> |   (own node)          |             |
//!      |           | <- Decided --- | -- Chosen ----------> |             |
//!      |           |                | -- Learn ----------------------->   |   slots are missing
//!      |           |                | <- Taught -----------------------   |
//!      |           |                | -- Behind ----------> |             |   peers forgot them
//!      |           |                | <- Forget, Subscribe- |             |   checkpoint saved
//!      | <- Forget -----------------|                       |             |
//!      |           |                | -- Done ------------------------>   |   the library: min()
//! ```
//!
//! # Invariants
//! LEARNER-1. Each slot has one value, regardless of the source. Held by `chosen_values::insert`.
//! LEARNER-2. No vote stays buffered once its round is known to be chosen. Held by `votes::invariants`.
//! LEARNER-3. A log slot is forgotten only after this node's durable state covers it, but then even if other members
//!     need it. An instance of the labs' library is forgotten exactly when every member is done with it. Held by
//!     `core::on_log`.
//! LEARNER-4. The rsm receives slots in order and without gaps, as soon as their values and configurations are known.
//!     Held by `core::invariants`.
//! LEARNER-5. A log begins at slot 1. Held by `core::invariants`.
//! LEARNER-6. Configurations come from chosen values in order, or from a durable state. They never extend beyond the
//!     slots known to be chosen. Held by `core::invariants`.
//! LEARNER-7. A voter that was removed without a replacement stays outgoing until all values chosen with its vote are
//!     durable on this node. Held by `data_survives_faults_after_a_removed_member_has_stopped`.
//! LEARNER-8. The learner buffers only votes of the highest ballot that it has seen. So an announcement never marks the
//!     vote of another ballot as chosen. Held by `core::check` and `only-the-chosen-is-handed-over`.
//!
//! # Deviations
//! - Acceptors report only to their local learner, and the proposer announces chosen rounds by
//!   number. So an announcement takes a few bytes regardless of the values. The proposer acts as
//!   the distinguished learner of PMS 2.3.
//! - The learner drops the votes of older ballots when it sees a newer one. A chosen value among
//!   them is proposed again or fetched by slot.
//! - The learner has no durable state beyond its acceptor's votes and marks. If no learner knows a
//!   chosen slot, a node that needs it proposes for it again.
//! - A log that ends before a checkpoint continues after it, as the log interface requires. Its
//!   earlier slots stay until the rsm releases them, since other nodes may need them.
//! - Learners send the labs' `done` value only when it changes, and retry until it is acknowledged.
//!   A log does not need it: a lagging member fetches a checkpoint.

#[cfg(feature = "actor")]
mod actor;
mod chosen_values;
mod config;
mod core;
mod done_marks;
mod exchange;
mod fetches;
mod forget;
mod known_members;
mod members;
mod messages;
mod votes;

pub use crate::config::{Mode, Timing};
#[cfg(feature = "actor")]
pub use actor::{LearnerActor, Wiring};
pub use core::{Learner, Outbound, Timer};
pub use messages::*;
