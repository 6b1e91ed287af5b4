//! The Paxos acceptor: persists promises and votes, and never retracts either.
//!
//! Paxos Made Simple (PMS), section 2.2; the acceptor of Paxos Made Moderately Complex (PMMC).
//!
//! ```text
//!   proposer        acceptor              learner (same node)
//!      | -- Prepare --> |      phase 1a: promise to ignore lower ballots?
//!      | <- Promise --- |      phase 1b: yes, with the earlier votes
//!      | -- Accept ---> |      phase 2a: vote for these entries?
//!      | <- Accepted -- |      phase 2b: the votes are durable (or Forgotten, see below)
//!      |                | -- Voted --> |   learning from the acceptor's reports (PMS 2.3)
//!      | -- Confirm --> |      has a higher ballot been promised? (for reads)
//!      | <- Confirmed - |      no
//! ```
//!
//! # Invariants
//! ACCEPTOR-1. `promised` never decreases, even across crashes. Held by `core::check` and
//!     `what-was-said-is-remembered`.
//! ACCEPTOR-2. No vote has a ballot above `promised` (PMS section 2.2, P1a). Held by `core::invariants`.
//! ACCEPTOR-3. A reply is sent only after all promises and votes that it depends on are durable. Held by `core::check`
//!     and `what-was-said-is-remembered`.
//! ACCEPTOR-4. The acceptor keeps, casts and reports no vote for a forgotten slot. It replies that the slot is
//!     forgotten. Held by `core::on_accept` and `core::invariants`.
//!
//! # Forgetting
//! The acceptor of a log forgets slots that its own node no longer needs, even if other nodes still
//! need them. A local checkpoint covers all slots below `forgotten`. This is safe for these
//! reasons:
//!
//! - A slot that any node has forgotten is chosen, because that node applied it first.
//! - A majority that promises a ballot overlaps the majority that chose a slot. The common member
//!   reports either its vote or that it has forgotten the slot. A proposer never proposes for a
//!   slot that a counted promise reports as forgotten (PROPOSER-2).
//! - A proposer may have collected its promises before a higher ballot chose the slot. It must not
//!   count an acceptor that has forgotten the slot, possibly without ever voting there. So the
//!   reply is Forgotten, never Accepted.
//!
//! ACCEPTOR-5. On a node that joined later, the acceptor does not promise, vote or confirm until all values chosen
//!     before its first slot are durable on that node. So every voter on the next membership change has that state, and
//!     the last original member can be replaced. Held by `core::check_serves`.
//! ACCEPTOR-6. An acceptor that has testified about a lost voter ignores that voter, even after a restart. It has
//!     promised a ballot that exceeds all ballots it knew and that no proposer uses. See the proposer's
//!     `sole_survivor.rs`. Held by `core::check_serves`.
//!
//! # Members
//! An acceptor replies to every proposer, except to the campaign of a former member. The proposer
//! uses the slot's configuration to decide which replies count: see [`Membership`].
//!
//! # Deviations
//! - One promise covers every slot (multi-decree), as in PMMC.
//! - An Accept with a ballot above the promised one also acts as a promise, as in PMMC.
//! - One Accept carries many slots under one round number. Accepted names only the round.
//! - An Accept also reports which rounds are chosen. The acceptor persists this with the vote, so a
//!   restarted node need not ask for it.
//! - The journal also gets the chosen values that the node missed and learned later, under the null ballot. A restarted
//!   learner gets them back, so that it can go on as a sole survivor. Nothing waits for that write.

#[cfg(feature = "actor")]
mod actor;
mod ballot_clock;
mod core;
mod membership;
mod messages;

pub use crate::core::{Acceptor, Outbound, Timer};
#[cfg(feature = "actor")]
pub use actor::{AcceptorActor, Wiring};
pub use membership::{
    ALPHA, Membership, NoConfiguration, configuration_of, configuration_proposal, foreseen,
    is_former, is_own, pending_until, ruler,
};
pub use messages::*;
