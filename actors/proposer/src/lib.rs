//! The proposer: campaigns for a ballot when it must, and then gets values chosen.
//!
//! Paxos Made Simple (PMS), sections 2.2 and 3; leader and commander of Paxos Made Moderately
//! Complex (PMMC), in one role.
//!
//! ```text
//!   rsm      proposer                     acceptors                 other proposers
//!    | Propose -> |                            |                           |
//!    |            | -- Forward ----------------------------------------->  |   it leads
//!    |            | <- Redirect -----------------------------------------  |   no, somebody else
//!    |            | -- Prepare --------------> |   phase 1a: own acceptor, then the others
//!    |            | <- Promise --------------- |   phase 1b: a majority: we lead
//!    |            | -- Accept ---------------> |   phase 2a: a round of any number of slots
//!    |            | <- Accepted -------------- |   phase 2b: a majority: chosen
//!    |            | -- Confirm --------------> |   do we still lead? (on behalf of reads)
//! ```
//!
//! # Invariants
//! PROPOSER-1. A ballot is sent to others only after the local acceptor has promised it durably; a proposer that starts
//!     surpasses what that acceptor has promised. So no ballot is used twice.
//! PROPOSER-2. One value per slot and ballot. A slot with votes is proposed the value of the highest one, and
//!     none is proposed below what a counted promise has forgotten, or counted where it is forgotten.
//! PROPOSER-3. A leader has heard of no higher ballot.
//! PROPOSER-4. The number of rounds under way is bounded.
//! PROPOSER-5. What is announced as chosen was accepted by a majority, round by round without gaps.
//! PROPOSER-6. Only a leader gives a slot to an offer, which is placed once. The offer's sender hears when that lead
//!     ends. After that only phase 1 can bring the offer up again (PROPOSER-2).
//! PROPOSER-7. A lead is of one configuration. Only promises and votes of its voters count, and nothing is proposed
//!     for a slot unless it is known that they rule it.
//! PROPOSER-8. If one of three voters is lost for good, a survivor that knows what the other one knew may choose alone:
//!     see `sole_survivor.rs`.
//!
//! # Members
//! A configuration that is chosen in slot i rules from i + ALPHA on (`quorate_acceptor::Membership`). So a leader runs
//! at most ALPHA slots ahead of what its learner knows. When it has had one chosen it fills the slots below i + ALPHA
//! with no-ops, and campaigns anew, among the new voters, once all of them are chosen. A leader that has lost its vote
//! steps down, and asks a voter to campaign.
//!
//! What a configuration has chosen is durable with its voters. The next voters learn it, which does not make it
//! durable. So a member that joined later does not vote until it has saved all of it (ACCEPTOR-5). Any majority that
//! agrees on the next change then has what was chosen.
//!
//! # Reads
//! A read is linearizable at an index if every write that was acknowledged before the read lies below it. The leader
//! answers with the first slot above all that is chosen and all that phase 1 found. That includes slots after a gap,
//! which a learner may fill from another ballot. It first waits until a majority confirms that it has promised nothing
//! higher: had another proposer completed phase 1, a member of that majority would refuse. It also waits until all
//! slots below are chosen, so the reader only has to learn them, even if this lead ends.
//!
//! No acceptor here refuses the leader of other voters. But it could begin only when a newer configuration was chosen,
//! by our voters. In a higher ballot than ours: then some member of our majority refuses. In ours: then we know. In a
//! lower one: then our phase 1 has shown it, or that something is forgotten which we do not know. So nothing is
//! answered while there may be a configuration that we have not taken account of, or while one is pending.
//!
//! # Deviations
//! - No heartbeats. An idle group sends nothing, and the next request reveals a dead leader.
//! - A node forwards its requests once, and then campaigns for them. Only that node repeats them, so the leader owes
//!   nothing beyond its own ballot.
//! - Chosen rounds are announced by number, with the next Accept or after a short pause, until they are acknowledged. A
//!   round that all have acknowledged is forgotten.

mod actor;
mod barriers;
mod campaign;
mod config;
mod configuration_window;
mod core;
mod leader;
mod members;
mod messages;
mod notices;
mod phases;
mod proposal_queue;
mod repair;
mod rounds;
mod sole_survivor;
mod timeouts;

pub use crate::core::{Outbound, Proposer, Timer};
pub use actor::{ProposerActor, Wiring};
pub use config::{Config, Limits, Timing};
pub use messages::*;
