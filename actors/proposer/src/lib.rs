//! The Paxos proposer: campaigns for a ballot when needed, and then gets values chosen.
//!
//! Paxos Made Simple (PMS), sections 2.2 and 3. It combines the leader and commander of Paxos Made
//! Moderately Complex (PMMC).
//!
//! ```text
//!   rsm      proposer                     acceptors                 other proposers
//!    | Propose -> |                            |                           |
//!    |            | -- Forward ----------------------------------------->  |   to the leader
//!    |            | <- Redirect -----------------------------------------  |   not the leader
//!    |            | -- Prepare --------------> |   phase 1a: local acceptor, then the others
//!    |            | <- Promise --------------- |   phase 1b: a majority makes it the leader
//!    |            | -- Accept ---------------> |   phase 2a: a round of any number of slots
//!    |            | <- Accepted -------------- |   phase 2b: a majority chooses the round
//!    |            | -- Confirm --------------> |   still the leader? (for reads)
//! ```
//!
//! # Invariants
//! PROPOSER-1. A ballot is sent to other nodes only after the local acceptor has durably promised it. A restarted
//!     proposer starts above that acceptor's promise. So no ballot is used twice. Held by `campaign::prepare` and
//!     `ballots::begin`.
//! PROPOSER-2. A ballot proposes one value per slot: that of the highest vote, if there are votes. It proposes nothing
//!     for a slot that a counted promise reports as forgotten, and counts no vote from an acceptor that has forgotten
//!     the slot. Held by `leader::check_slots` and `no-proposal-against-the-chosen`.
//! PROPOSER-3. A leader or candidate has seen no higher ballot. Held by `core::invariants`.
//! PROPOSER-4. The number of rounds in flight is bounded. Held by `rounds::invariants` and
//!     `rounds_in_flight_are_bounded_by_count_and_by_bytes`.
//! PROPOSER-5. A majority has accepted every round that is announced as chosen, without gaps. Held by
//!     `rounds::invariants` and `only-the-chosen-is-announced`.
//! PROPOSER-6. Only a leader assigns a slot to an offer, and only once. The sender is notified when that leadership
//!     ends. After that, only phase 1 can recover the offer (PROPOSER-2). Held by `core::invariants` and
//!     `offer_is_appended_at_one_index_or_reported_as_dropped`.
//! PROPOSER-7. A leader serves one configuration. It counts only the promises and votes of that configuration's voters,
//!     and proposes only for slots known to belong to it. Held by `campaign::check_won` and `leader::check_slots`.
//! PROPOSER-8. If one of three voters is permanently lost, a survivor that has the other survivor's state may choose
//!     values alone: see `sole_survivor.rs`. Held by `core::invariants`.
//! PROPOSER-9. A read barrier covers every slot that the leader has recovered or chosen. It is answered only after all
//!     those slots are chosen. Held by `barriers::begin` and `leader::answer`.
//!
//! # Members
//! A configuration chosen in slot i takes effect at i + ALPHA (`quorate_acceptor::Membership`). So
//! a leader runs at most ALPHA slots ahead of its learner. After a configuration is chosen, the
//! leader fills the slots below i + ALPHA with no-ops. Once those are chosen, it campaigns among
//! the new voters. A leader that is no longer a voter steps down and asks a voter to campaign.
//!
//! Chosen values are durable on the voters that chose them. Later voters learn these values, but
//! learning does not persist them. So a new member does not vote until it has saved them all
//! (ACCEPTOR-5). Any majority that agrees on the next change then holds the chosen values.
//! A further member is a learner first, and fetches the state while no majority needs it. So it
//! only has to save the last slots when it becomes a voter.
//!
//! # Reads
//! A read is linearizable at an index if all writes acknowledged before the read lie below that
//! index. The leader returns the first slot above all slots that are chosen or were recovered in
//! phase 1. That includes slots after a gap, which a learner may fill from another ballot.
//!
//! The leader first waits for a majority to confirm that it has promised no higher ballot. If
//! another proposer had completed phase 1, a member of that majority would refuse. The leader also
//! waits until all earlier slots are chosen. The reader then only has to learn them, even if this
//! leader fails.
//!
//! This check does not directly detect the leader of a different configuration. But such a leader
//! exists only if the current voters chose a newer configuration, in one of three ways:
//!
//! - In a higher ballot. Then a member of the confirming majority refuses.
//! - In this ballot. Then this leader knows of it.
//! - In a lower ballot. Then phase 1 reported either the entry, or forgotten slots that this node
//!   has not learned.
//!
//! So the leader answers no read while a configuration is pending or an unprocessed one may exist.
//!
//! # Deviations
//! - There are no heartbeats. An idle group sends nothing, and the next request detects a dead
//!   leader.
//! - A follower gives up on a silent leader only once another voter has answered it.
//! - A candidate repeats its ballot to the other voters with each part of a large promise, so that they keep waiting for it.
//! - A node forwards its requests once, and then campaigns for them. Only that node retries them,
//!   so a leader has no obligations after its ballot ends.
//! - The leader announces chosen rounds by number, with the next Accept or after a short delay,
//!   until they are acknowledged. It discards a round once all members have acknowledged it.

#[cfg(feature = "actor")]
mod actor;
mod ballots;
mod barriers;
mod campaign;
mod config;
mod configuration_window;
mod core;
mod known_slots;
mod leader;
mod members;
mod messages;
mod notices;
mod outputs;
mod peers;
mod phases;
mod positions;
mod proposal_queue;
mod quorum;
mod reconfiguration;
mod recovered_values;
mod repair;
mod retries;
mod rounds;
mod sole_survivor;
mod timeouts;

pub use crate::core::Proposer;
#[cfg(feature = "actor")]
pub use actor::{ProposerActor, Wiring};
pub use config::{Config, Limits, Timing};
pub use messages::*;
pub use outputs::{Outbound, Timer};
