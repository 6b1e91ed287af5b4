//! The learner: knows what is chosen, and hands it over in slot order.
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
//!      |           |                | -- Learn ----------------------->   |   missed some
//!      |           |                | <- Taught -----------------------   |
//!      |           |                | -- Behind ----------> |             |   they have forgotten
//!      |           |                | <- Forget, Subscribe- |             |   a checkpoint is there
//!      | <- Forget -----------------|                       |             |
//!      |           |                | -- Done ------------------------>   |   the library: min()
//! ```
//!
//! # Invariants
//! LEARNER-1. One value per slot, whatever the source.
//! LEARNER-2. What is known to be chosen does not wait.
//! LEARNER-3. Of a log nothing is forgotten before it is part of a state that is durable on this node; then
//!     it is, whatever the other members need. Of the labs' instances nothing is kept that every
//!     member has done with, and nothing is forgotten before.
//! LEARNER-4. The rsm gets slots in order and without gaps, as soon as their values and configurations are known.
//! LEARNER-5. A log begins at slot 1.
//! LEARNER-6. Configurations come from chosen values in order, or from a durable state. They never reach beyond what is
//!     known to be chosen.
//! LEARNER-7. A voter that was removed without a replacement is outgoing until all that was chosen with its vote is
//!     durable on this node.
//!
//! # Deviations
//! - Acceptors report to their own learner only, and the proposer says what is chosen by round
//!   number: an announcement costs a few bytes whatever was chosen (PMS 2.3 has acceptors tell a
//!   distinguished learner; that one is the proposer here).
//! - Votes of an older ballot than the newest seen are dropped: a chosen one among them is proposed
//!   again, or is asked for by slot.
//! - A learner's knowledge is not durable, beyond its acceptor's votes and marks. If no learner knows a chosen slot, a
//!   node that needs it proposes for it again.
//! - A log that ends before a checkpoint continues after it, as the log interface requires. Its earlier slots stay
//!   until the rsm releases them, since other nodes may need them.
//! - The labs' `done` travels between learners when it changes, never otherwise, and is repeated
//!   until heard. A log has no need of it: a member that was away fetches a checkpoint.

mod actor;
mod config;
mod core;
mod exchange;
mod forget;
mod known_members;
mod members;
mod messages;

pub use crate::config::{Mode, Timing};
pub use actor::{LearnerActor, Wiring};
pub use core::{Learner, Outbound, Timer};
pub use messages::*;
