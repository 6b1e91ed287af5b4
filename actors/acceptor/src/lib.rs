//! The acceptor: remembers promises and votes, and never goes back on either.
//!
//! Paxos Made Simple (PMS), section 2.2; the acceptor of Paxos Made Moderately Complex (PMMC).
//!
//! ```text
//!   proposer        acceptor              learner (same node)
//!      | -- Prepare --> |      phase 1a: promise to ignore lower ballots?
//!      | <- Promise --- |      phase 1b: yes, and here is what I voted for
//!      | -- Accept ---> |      phase 2a: vote for these?
//!      | <- Accepted -- |      phase 2b: done, durably (or Forgotten: it is chosen, see below)
//!      |                | -- Voted --> |   learning by the acceptors' reports (PMS 2.3)
//!      | -- Confirm --> |      has a higher ballot been promised? (for reads)
//!      | <- Confirmed - |      no
//! ```
//!
//! # Invariants
//! ACCEPTOR-1. `promised` never decreases, across crashes too.
//! ACCEPTOR-2. No vote stands above `promised` (PMS section 2.2, P1a).
//! ACCEPTOR-3. Nothing is answered before every promise and vote it rests on is durable.
//! ACCEPTOR-4. The acceptor keeps, casts and reports no vote for a forgotten slot. It answers that the slot is
//!     forgotten.
//!
//! # Forgetting
//! The acceptor of a log forgets slots that its own node no longer needs, whatever other nodes need. A checkpoint of
//! this node covers all slots below `forgotten`. This is safe for these reasons:
//!
//! - A slot that is forgotten anywhere is chosen, since it was applied before.
//! - A majority that promises a ballot shares a member with the one that voted for the value of a
//!   chosen slot. That member shows its vote, or says that it has forgotten the slot; and nothing
//!   is proposed below what a counted promise has forgotten (PROPOSER-2 of the proposer).
//! - A proposer may have got its promises before the slot was chosen in a higher ballot. It must
//!   not take an acceptor that has forgotten the slot, perhaps without ever having voted there,
//!   for one that votes for its value: so the answer is Forgotten, never Accepted.
//!
//! ACCEPTOR-5. On a node that joined later, it promises, votes and confirms nothing until all that was chosen before
//!     its first slot is durable on that node. So each voter on the next change of members has that state, and the last
//!     original member may be replaced.
//! ACCEPTOR-6. An acceptor that has testified about a lost voter ignores that voter, also after restarts. It has
//!     promised a ballot above all that it knew, which no proposer uses: see the proposer's `sole_survivor.rs`.
//!
//! # Members
//! An acceptor answers every proposer. The proposer decides which answers count, by the configuration of the slot: see
//! [`Membership`].
//!
//! # Deviations
//! - One promise covers every slot (multi-decree), as PMMC does.
//! - An Accept of a higher ballot than promised is also a promise, as in PMMC.
//! - One Accept carries many slots, under a round number; Accepted names only the round.
//! - What the proposer says is chosen rides on Accept and is remembered with the vote, so that a
//!   restart knows it without asking.

mod actor;
mod core;
mod membership;
mod messages;

pub use crate::core::{Acceptor, Outbound, Timer};
pub use actor::{AcceptorActor, Wiring};
pub use membership::{
    ALPHA, Membership, NoConfiguration, configuration_of, configuration_proposal, foreseen,
    is_former, is_own, pending_until, ruler,
};
pub use messages::*;
